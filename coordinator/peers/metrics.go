package peers

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/internal/rpc"
	"starling/store/replica"
)

// An Op is a type of request between nodes.
type Op uint8

// The types of request, which are the values of the op label.
const (
	OpRead Op = iota
	OpReplicate
	OpForward
	OpList
	OpReadBatch
	OpReplicateBatch
	OpForwardBatch
	OpSettle
	numOps
)

var opNames = [numOps]string{
	"read", "replicate", "forward", "list", "read_batch", "replicate_batch", "forward_batch", "settle",
}

// A Result classifies the outcome of a request.
type Result uint8

// Values of the result label of replica requests and the reason label of quorum failures.
const (
	ResultOK Result = iota
	ResultUnreachable
	ResultStaleRing
	ResultTimeout
	ResultCanceled
	ResultUnknown
	ResultOverloaded
	ResultOther
	numResults
)

var resultNames = [numResults]string{
	"ok", "unreachable", "stale_ring", "timeout", "canceled", "unknown", "overloaded", "error",
}

// String returns the value of the label.
func (r Result) String() string { return resultNames[r] }

// ResultOf classifies the error of a request, which may be nil.
func ResultOf(err error) Result {
	switch {
	case err == nil:
		return ResultOK
	case errors.Is(err, replica.ErrStaleRing):
		return ResultStaleRing
	case errors.Is(err, rpc.ErrUnreachable):
		return ResultUnreachable
	case errors.Is(err, context.Canceled):
		return ResultCanceled
	case errors.Is(err, context.DeadlineExceeded):
		return ResultTimeout
	case errors.Is(err, rpc.ErrOverloaded):
		return ResultOverloaded
	case errors.Is(err, rpc.ErrUnknown):
		return ResultUnknown
	default:
		return ResultOther
	}
}

type metrics struct {
	// results counts the requests to all peers.
	results [numOps][numResults]prometheus.Counter

	hedges, hedgesDenied prometheus.Counter
}

// peerMetrics caches the metric handles of one peer, so that the request path needs no label
// lookup. The number of these series in a cluster grows with the square of its size, so they have
// no label besides the peer.
type peerMetrics struct {
	name string
	// series holds collectors for this peer only, so that its metrics disappear when it is removed.
	series []prometheus.Collector

	requests, failures prometheus.Counter
	duration           prometheus.Observer
	breaker            prometheus.Gauge
	opened             prometheus.Counter
}

// init creates the metrics of the requests to all peers, and registers them together with perPeer.
func (m *metrics) init(reg prometheus.Registerer, perPeer prometheus.Collector) {
	auto := promauto.With(reg)
	m.hedges = auto.NewCounter(prometheus.CounterOpts{
		Name: "starling_hedged_reads_total",
		Help: "Hedged requests sent to an additional replica because another was unusually slow.",
	})
	m.hedgesDenied = auto.NewCounter(prometheus.CounterOpts{
		Name: "starling_hedges_denied_total",
		Help: "Hedged requests that were not sent because the hedging budget was exhausted.",
	})

	requests := auto.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_replica_requests_total",
		Help: "Requests sent to other replicas, by operation and result.",
	}, []string{"op", "result"})

	for op := range numOps {
		for r := range numResults {
			m.results[op][r] = requests.WithLabelValues(opNames[op], resultNames[r])
		}
	}

	if reg != nil {
		reg.MustRegister(perPeer)
	}
}

func newPeerMetrics(name string) *peerMetrics {
	p := &peerMetrics{name: name}
	counter := func(metric, help string) prometheus.Counter {
		vec := prometheus.NewCounterVec(prometheus.CounterOpts{Name: metric, Help: help}, []string{"peer"})
		p.series = append(p.series, vec)
		return vec.WithLabelValues(name)
	}

	p.requests = counter("starling_peer_requests_total", "Replica requests sent to a peer.")
	p.failures = counter("starling_peer_request_failures_total",
		"Replica requests to a peer that failed, unless they were canceled or used an outdated ring.")
	p.opened = counter("starling_peer_breaker_opened_total", "Number of times a peer's circuit breaker opened.")

	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:                            "starling_peer_request_duration_seconds",
		Help:                            "Latency of reads and writes sent to a peer, including batches.",
		Buckets:                         []float64{.001, .005, .025, .1, .5, 2.5},
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  100,
		NativeHistogramMinResetDuration: time.Hour,
	}, []string{"peer"})

	breakers := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "starling_peer_breaker",
		Help: "State of a peer's circuit breaker: 0 closed, 1 half open, 2 open.",
	}, []string{"peer"})

	p.duration = durations.WithLabelValues(name)
	p.breaker = breakers.WithLabelValues(name)
	p.series = append(p.series, durations, breakers)
	return p
}

// recordCall records a completed request to the peer p.
func (m *metrics) recordCall(p *peerMetrics, op Op, result Result, elapsed time.Duration) {
	m.results[op][result].Inc()

	p.requests.Inc()
	if result != ResultOK && result != ResultCanceled && result != ResultStaleRing {
		p.failures.Inc()
	}
	if op != OpList && op != OpSettle { // These can take long on a healthy peer.
		p.duration.Observe(elapsed.Seconds())
	}
}

// peerCollector exports the metrics of the peers that are currently members.
type peerCollector struct{ t *Tracker }

// Describe implements prometheus.Collector.
func (peerCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, s := range newPeerMetrics("").series {
		s.Describe(ch)
	}
}

// Collect implements prometheus.Collector.
func (pc peerCollector) Collect(ch chan<- prometheus.Metric) {
	seen := map[string]bool{} // Two nodes that join concurrently may briefly share a name.
	for _, id := range pc.t.OtherMembers() {
		if p := pc.t.peer(id); !seen[p.name] {
			seen[p.name] = true
			for _, s := range p.series {
				s.Collect(ch)
			}
		}
	}
}
