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
		"1 for the current state of each link to another cluster. All nodes of a cluster report the same links.",
		[]string{"link", "state"}, nil)
	lagSecondsDesc = prometheus.NewDesc("starling_link_lag_seconds",
		"Age of the oldest change of the other site that this cluster may lack. It grows while the link is down.",
		[]string{"link"}, nil)
	lagKeysDesc = prometheus.NewDesc("starling_link_lag_keys",
		"Estimated number of changes that the other site has reported, and this site has yet to merge.",
		[]string{"link"}, nil)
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
				"The sum over both sites is all traffic between them.",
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
	for _, l := range s.Snapshot() {
		ch <- prometheus.MustNewConstMetric(stateDesc, prometheus.GaugeValue, 1, l.ID, string(l.State))
		ch <- prometheus.MustNewConstMetric(lagSecondsDesc, prometheus.GaugeValue, l.LagSeconds, l.ID)
		ch <- prometheus.MustNewConstMetric(lagKeysDesc, prometheus.GaugeValue, float64(l.LagKeys), l.ID)
	}
	s.metrics.mergedKeys.Collect(ch)
	s.metrics.bytes.Collect(ch)
}
