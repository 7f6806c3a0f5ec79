package observer

import (
	"github.com/prometheus/client_golang/prometheus"

	"starling/client"
	"starling/server/health/diagnosis"
)

var (
	findingDesc = prometheus.NewDesc("starling_finding",
		"1 for each current finding about the cluster, as this node judges it. The alerts are made of these.", []string{"finding", "subject", "severity"}, nil)
	findingsDesc = prometheus.NewDesc("starling_findings",
		"Current findings about the cluster, as this node judges it, by severity.", []string{"severity"}, nil)
)

// Describe implements [prometheus.Collector].
func (o *Observer) Describe(ch chan<- *prometheus.Desc) {
	ch <- findingDesc
	ch <- findingsDesc
}

// Collect implements [prometheus.Collector]. It shows the last judgement, so that a scrape
// waits for no other node.
func (o *Observer) Collect(ch chan<- prometheus.Metric) {
	counts := map[client.Severity]float64{}
	for _, f := range o.last().Findings {
		counts[f.Severity]++
		ch <- prometheus.MustNewConstMetric(findingDesc, prometheus.GaugeValue, 1, f.Name, f.Subject, string(f.Severity))
	}
	for _, s := range diagnosis.Severities {
		ch <- prometheus.MustNewConstMetric(findingsDesc, prometheus.GaugeValue, counts[s], string(s))
	}
}
