package link

import (
	"context"
	"net"

	"github.com/prometheus/client_golang/prometheus"
)

// The metrics name a link by its ID, because users who may read metrics may not be allowed to see
// buckets.
var (
	stateDesc = prometheus.NewDesc("starling_link_state",
		"1 for the current state of each link with each other site. All nodes of a cluster report the same links.",
		[]string{"link", "site", "state"}, nil)
	lagSecondsDesc = prometheus.NewDesc("starling_link_lag_seconds",
		"Age of the oldest change of the other site that this cluster may lack. It grows while the link is down.",
		[]string{"link", "site"}, nil)
	lagKeysDesc = prometheus.NewDesc("starling_link_lag_keys",
		"Estimated number of changes that the other site has reported, and this site has yet to merge.",
		[]string{"link", "site"}, nil)
)

type metrics struct {
	mergedKeys prometheus.Counter
	bytes      *prometheus.CounterVec
}

func newMetrics() metrics {
	return metrics{
		mergedKeys: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_link_merged_keys_total",
			Help: "Objects that this node has fetched from other clusters and merged.",
		}),
		bytes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_link_bytes_total",
			Help: "Bytes on the connections that this node has opened to other clusters, including HTTP and TLS. " +
				"The sum over all sites is all traffic between them.",
		},
			[]string{"direction"}),
	}
}

type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// countBytes returns a function like dial whose connections count their traffic.
func (m metrics) countBytes(dial dialFunc) dialFunc {
	in := m.bytes.WithLabelValues("in")
	out := m.bytes.WithLabelValues("out")
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return countingConn{conn, in, out}, nil
	}
}

type countingConn struct {
	net.Conn
	in, out prometheus.Counter
}

// Read implements [net.Conn].
func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.in.Add(float64(n))
	return n, err
}

// Write implements [net.Conn].
func (c countingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.out.Add(float64(n))
	return n, err
}

// Describe implements [prometheus.Collector].
func (s *Service) Describe(ch chan<- *prometheus.Desc) {
	ch <- stateDesc
	ch <- lagSecondsDesc
	ch <- lagKeysDesc
	s.metrics.mergedKeys.Describe(ch)
	s.metrics.bytes.Describe(ch)
}

// Collect implements [prometheus.Collector]. It never waits for other nodes.
func (s *Service) Collect(ch chan<- prometheus.Metric) {
	isReported := map[[2]string]bool{}
	for _, l := range s.Snapshot() {
		site := l.Site
		if isReported[[2]string{l.ID, site}] { // Two sites have the same name.
			site = l.SiteID
		}
		isReported[[2]string{l.ID, site}] = true

		ch <- prometheus.MustNewConstMetric(stateDesc, prometheus.GaugeValue, 1, l.ID, site, string(l.State))
		ch <- prometheus.MustNewConstMetric(lagSecondsDesc, prometheus.GaugeValue, l.LagSeconds, l.ID, site)
		ch <- prometheus.MustNewConstMetric(lagKeysDesc, prometheus.GaugeValue, float64(l.LagKeys), l.ID, site)
	}

	s.metrics.mergedKeys.Collect(ch)
	s.metrics.bytes.Collect(ch)
}
