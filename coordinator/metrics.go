package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/rpc"
	"starling/store"
	"starling/store/replica"
)

// Types of requests between nodes, used as the op label.
const (
	opRead = iota
	opReplicate
	opForward
	opList
	opReadBatch
	opReplicateBatch
	opForwardBatch
	opSettle
	numOps
)

var opNames = [numOps]string{
	"read", "replicate", "forward", "list", "read_batch", "replicate_batch", "forward_batch", "settle",
}

// Values of the result label of replica requests and the reason label of quorum failures.
const (
	resultOK = iota
	resultUnreachable
	resultStaleRing
	resultTimeout
	resultCanceled
	resultUnknown
	resultOverloaded
	resultOther
	numResults
)

var resultNames = [numResults]string{
	"ok", "unreachable", "stale_ring", "timeout", "canceled", "unknown", "overloaded", "error",
}

func resultOf(err error) int {
	switch {
	case err == nil:
		return resultOK
	case errors.Is(err, replica.ErrStaleRing):
		return resultStaleRing
	case errors.Is(err, rpc.ErrUnreachable):
		return resultUnreachable
	case errors.Is(err, context.Canceled):
		return resultCanceled
	case errors.Is(err, context.DeadlineExceeded):
		return resultTimeout
	case errors.Is(err, rpc.ErrOverloaded):
		return resultOverloaded
	case errors.Is(err, rpc.ErrUnknown):
		return resultUnknown
	default:
		return resultOther
	}
}

// roundKind is a kind of [register.Round].
type roundKind int

const (
	roundPrepare roundKind = iota
	roundAccept
	roundConfirm
	numRounds
)

var roundNames = [numRounds]string{"prepare", "accept", "confirm"}

type metrics struct {
	rounds   [numRounds]struct{ won, outvoted, failed prometheus.Counter }
	failures *prometheus.CounterVec

	// results and durations cover the requests to all peers.
	results   [numOps][numResults]prometheus.Counter
	durations [numOps]prometheus.Observer

	rerouted, hedges, hedgesDenied, abandoned      prometheus.Counter
	hintsPlaced, hintsLost, fallbackPuts, extended prometheus.Counter
	pauses, listRows, combined                     prometheus.Counter
	settled, duplicates                            prometheus.Counter
	repairsDone, repairsFailed, repairsDropped     prometheus.Counter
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

func newMetrics(reg prometheus.Registerer, peers prometheus.Collector) (*metrics, error) {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	repairs := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_read_repairs_total",
		Help: "Read repairs of stale owners, by result.",
	}, []string{"result"})

	m := &metrics{
		failures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_quorum_failures_total",
			Help: "Requests that did not reach their quorum, by operation and reason.",
		}, []string{"op", "reason"}),
		rerouted: counter("starling_requests_placed_anew_total",
			"Requests that were routed again because a replica had a different version of the ring."),
		hedges: counter("starling_hedged_reads_total",
			"Hedged requests sent to an additional replica because another was unusually slow."),
		hedgesDenied: counter("starling_hedges_denied_total",
			"Hedged requests that were not sent because the hedging budget was exhausted."),
		abandoned: counter("starling_forwards_abandoned_total",
			"Forwarded requests that were sent to another owner because the first owner was silent."),
		hintsPlaced: counter("starling_hints_placed_total",
			"Hints stored, on any node, for replicas that missed a write coordinated by this node."),
		hintsLost: counter("starling_hints_unplaced_total",
			"Hints that no node accepted. The put fails only if it needed the hint for its quorum. "+
				"Read repair and anti-entropy repair the replica."),
		fallbackPuts: counter("starling_puts_without_owner_total",
			"Puts that this node coordinated as a fallback because no owner could be reached."),
		extended: counter("starling_puts_extended_total",
			"Puts without a context that found other values at a replica, and needed a second round of "+
				"messages to replace them."),
		combined: counter("starling_writes_combined_total",
			"Edits that shared their read, commit and replication with other edits of the same key."),
		settled: counter("starling_edits_settled_total",
			"Edits of maps and counters that this node has settled, so that their keys no longer note their IDs."),
		duplicates: counter("starling_edit_duplicates_removed_total",
			"Duplicates of retried edits of maps and counters that this node has removed while settling."),
		pauses: counter("starling_process_pauses_total",
			"Process pauses of 500 ms or more. Puts that arrived during a pause were delayed or rejected."),
		listRows: counter("starling_list_rows_read_total",
			"Rows that this node read to list keys, including deleted and expired rows. "+
				"Counts listings that any node coordinates."),
		repairsDone:    repairs.WithLabelValues("done"),
		repairsFailed:  repairs.WithLabelValues("failed"),
		repairsDropped: repairs.WithLabelValues("dropped"),
	}

	reasons := slices.Concat(resultNames[resultOK+1:], []string{"not_visible", "hints_full", "too_few_owners", "gone"})
	for _, op := range []string{"get", "put", "list"} {
		for _, reason := range reasons {
			// Create the series now, because rate() misses a counter's first nonzero sample.
			m.failures.WithLabelValues(op, reason)
		}
	}

	rounds := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_register_rounds_total",
		Help: "Consensus rounds that this node started for keys in linearizable buckets, by kind (prepare, accept, " +
			"confirm) and result.",
	}, []string{"round", "result"})

	for kind, name := range roundNames {
		r := &m.rounds[kind]
		r.won = rounds.WithLabelValues(name, "won")
		r.outvoted = rounds.WithLabelValues(name, "outvoted")
		r.failed = rounds.WithLabelValues(name, "failed")
	}

	requests, durations := m.initReplicaMetrics()
	if reg == nil {
		return m, nil
	}

	collectors := []prometheus.Collector{
		peers, m.failures, m.rerouted, m.hedges, m.hedgesDenied, m.abandoned, m.hintsPlaced, m.hintsLost,
		m.fallbackPuts, m.extended, m.pauses, m.listRows, m.combined, m.settled, m.duplicates,
		repairs, rounds, requests, durations,
	}
	for _, c := range collectors {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}

	return m, nil
}

// initReplicaMetrics creates the metrics of the requests to all peers, and returns their
// collectors.
func (m *metrics) initReplicaMetrics() (*prometheus.CounterVec, *prometheus.HistogramVec) {
	requests := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_replica_requests_total",
		Help: "Requests sent to other replicas, by operation and result.",
	}, []string{"op", "result"})

	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:                            "starling_replica_request_duration_seconds",
		Help:                            "Latency of requests to other replicas, by operation.",
		Buckets:                         prometheus.ExponentialBuckets(0.0001, 2, 16),
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  100,
		NativeHistogramMinResetDuration: time.Hour,
	}, []string{"op"})

	for op := range numOps {
		m.durations[op] = durations.WithLabelValues(opNames[op])
		for r := range numResults {
			m.results[op][r] = requests.WithLabelValues(opNames[op], resultNames[r])
		}
	}

	return requests, durations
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
func (m *metrics) recordCall(p *peerMetrics, op, result int, elapsed time.Duration) {
	m.results[op][result].Inc()
	m.durations[op].Observe(elapsed.Seconds())

	p.requests.Inc()
	if result != resultOK && result != resultCanceled && result != resultStaleRing {
		p.failures.Inc()
	}
	if op != opList && op != opSettle { // These can take long on a healthy peer.
		p.duration.Observe(elapsed.Seconds())
	}
}

// peerCollector exports the metrics of the peers that are currently members.
type peerCollector struct{ c *Coordinator }

// Describe implements prometheus.Collector.
func (peerCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, s := range newPeerMetrics("").series {
		s.Describe(ch)
	}
}

// Collect implements prometheus.Collector.
func (pc peerCollector) Collect(ch chan<- prometheus.Metric) {
	seen := map[string]bool{} // Two nodes that join concurrently may briefly share a name.
	for _, id := range pc.c.OtherMembers() {
		if p := pc.c.peer(id); !seen[p.name] {
			seen[p.name] = true
			for _, s := range p.series {
				s.Collect(ch)
			}
		}
	}
}

func (m *metrics) round(kind roundKind, err error) {
	switch r := &m.rounds[kind]; {
	case err == nil:
		r.won.Inc()
	case errors.Is(err, ErrContended):
		r.outvoted.Inc()
	default:
		r.failed.Inc()
	}
}

// recordFailure counts a failed request and returns err. It ignores nil and failed conditions.
func (m *metrics) recordFailure(op string, err error) error {
	if _, rejected := errors.AsType[*ConditionError](err); err == nil || rejected {
		return err
	}

	var q *QuorumError
	reason := resultNames[resultOf(err)]
	switch {
	case errors.Is(err, ErrNotVisible):
		reason = "not_visible"
	case errors.Is(err, store.ErrHintsFull):
		reason = "hints_full"
	case errors.Is(err, ErrTooFewOwners):
		reason = "too_few_owners"
	case errors.Is(err, replica.ErrGone):
		reason = "gone"
	case errors.As(err, &q) && q.Timeout:
		reason = "timeout"
	}

	m.failures.WithLabelValues(op, reason).Inc()
	return err
}
