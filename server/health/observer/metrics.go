package observer

import (
	"github.com/prometheus/client_golang/prometheus"

	"starling/client/admin"
	"starling/server/health/diagnosis"
)

var (
	findingDesc = prometheus.NewDesc("starling_finding",
		"1 for each current health finding, as evaluated by this node. The alerts are based on this metric.",
		[]string{"finding", "subject", "severity"}, nil)
	findingsDesc = prometheus.NewDesc("starling_findings",
		"Number of current health findings, as evaluated by this node, by severity.", []string{"severity"}, nil)
)

// Describe implements [prometheus.Collector].
func (o *Observer) Describe(ch chan<- *prometheus.Desc) {
	ch <- findingDesc
	ch <- findingsDesc
}

// Collect implements [prometheus.Collector]. It reports the last evaluation, so a scrape never
// waits for other nodes.
func (o *Observer) Collect(ch chan<- prometheus.Metric) {
	counts := map[admin.Severity]float64{}
	for _, f := range o.Last().Findings {
		counts[f.Severity]++
		ch <- prometheus.MustNewConstMetric(findingDesc, prometheus.GaugeValue,
			1, f.Name, f.Subject, string(f.Severity))
	}

	for _, s := range diagnosis.Severities {
		ch <- prometheus.MustNewConstMetric(findingsDesc, prometheus.GaugeValue, counts[s], string(s))
	}
}
