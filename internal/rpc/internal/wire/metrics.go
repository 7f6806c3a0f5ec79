package wire

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Metrics holds the metrics shared by all connections of a node. Label values are resolved once, in
// NewMetrics.
type Metrics struct {
	framesIn, framesOut prometheus.Counter
	bytesIn, bytesOut   prometheus.Counter
	perWrite            prometheus.Histogram
	dialFailures        prometheus.Counter
	rejectedClient      prometheus.Counter
	rejectedServer      prometheus.Counter

	connsClient, connsServer     atomic.Int64
	pendingClient, runningServer atomic.Int64
}

// NewMetrics creates the metrics and registers them with reg, which may be nil.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	m := &Metrics{}
	frames := counterVec("frames_total", "Frames sent to and received from other nodes.", "direction")
	bytes := counterVec("bytes_total", "Bytes sent to and received from other nodes.", "direction")
	rejected := counterVec("refused_total", "Requests rejected because a bounded queue or table was full.", "side")
	m.framesIn = frames.WithLabelValues("in")
	m.framesOut = frames.WithLabelValues("out")
	m.bytesIn = bytes.WithLabelValues("in")
	m.bytesOut = bytes.WithLabelValues("out")
	m.rejectedClient = rejected.WithLabelValues("client")
	m.rejectedServer = rejected.WithLabelValues("server")

	m.perWrite = prometheus.NewHistogram(prometheus.HistogramOpts{
		Namespace:                       "starling",
		Subsystem:                       "rpc",
		Name:                            "frames_per_write",
		Help:                            "Number of frames per socket write, averaged over each flush.",
		Buckets:                         []float64{1, 2, 4, 8, 16, 32, 64, 128},
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  100,
		NativeHistogramMinResetDuration: time.Hour,
	})

	m.dialFailures = prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: "starling",
		Subsystem: "rpc",
		Name:      "dial_failures_total",
		Help:      "Failed attempts to connect to another node.",
	})

	if reg == nil {
		return m
	}

	reg.MustRegister(
		frames, bytes, rejected, m.perWrite, m.dialFailures,
		gauge("connections", "Open connections to other nodes.", "client", &m.connsClient),
		gauge("connections", "Open connections to other nodes.", "server", &m.connsServer),
		gauge("in_flight_requests", "Requests waiting for a reply (client) or running (server).",
			"client", &m.pendingClient),
		gauge("in_flight_requests", "Requests waiting for a reply (client) or running (server).",
			"server", &m.runningServer),
	)
	return m
}

func counterVec(name, help, label string) *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "starling",
		Subsystem: "rpc",
		Name:      name,
		Help:      help,
	}, []string{label})
}

func gauge(name, help, side string, v *atomic.Int64) prometheus.GaugeFunc {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace:   "starling",
		Subsystem:   "rpc",
		Name:        name,
		Help:        help,
		ConstLabels: prometheus.Labels{"side": side},
	}, func() float64 { return float64(v.Load()) })
}

// recordFlush updates the metrics after a batch has been written.
func (m *Metrics) recordFlush(frames, bytes, writes int) {
	if frames == 0 {
		return
	}
	m.framesOut.Add(float64(frames))
	m.bytesOut.Add(float64(bytes))
	m.perWrite.Observe(float64(frames) / float64(max(writes, 1)))
}

func (m *Metrics) recordRead(n int) { m.bytesIn.Add(float64(n)) }
