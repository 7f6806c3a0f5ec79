package httpapi

import (
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/client"
	"starling/coordinator"
	"starling/internal/throttle"
	"starling/internal/trace"
	"starling/server/health/traffic"
)

// op is the type of a request. It is used as the "op" label in metrics.
type op uint8

const (
	opGet op = iota
	opHead
	opPut
	opDelete
	opAdd
	opPatch
	opBatch
	opList
	opDeletePrefix
	opChanges
	opAdmin // any request that does not access keys
	numOps
)

var opNames = [numOps]string{
	"get", "head", "put", "delete", "add", "patch", "batch", "list", "delete_prefix", "changes", "admin",
}

// String returns the op's metric label.
func (o op) String() string { return opNames[o] }

// isWrite reports whether the op can modify keys.
func (o op) isWrite() bool {
	return o == opPut || o == opDelete || o == opAdd || o == opPatch || o == opBatch || o == opDeletePrefix
}

// opSet is a set of request types.
type opSet uint16

// opSetOf returns the set of ops.
func opSetOf(ops ...op) (s opSet) {
	for _, o := range ops {
		s |= 1 << o
	}
	return s
}

// has reports whether o is in s.
func (s opSet) has(o op) bool { return s&(1<<o) != 0 }

// Values of the "consistency" label, in addition to the consistency levels. labelNumbers is for
// requests that specify explicit replica counts. labelNone is for requests that have no consistency
// level or were rejected early.
const (
	labelNumbers = int(coordinator.LevelAny) + 1
	labelNone    = int(coordinator.LevelAny) + 2
	numLabels    = int(coordinator.LevelAny) + 3
)

func labelName(l int) string {
	switch l {
	case labelNumbers:
		return "numbers"
	case labelNone:
		return "none"
	default:
		return coordinator.Level(l).String()
	}
}

// Values of the "bound" label, which identifies the limit that caused a rejection.
const (
	limitRequests = iota
	limitBytes
	limitConnections
	limitWaiters
	limitSlowClients
	numLimits
)

var limitNames = [numLimits]string{"requests", "bytes", "connections", "waiters", "slow_clients"}

// metrics holds the Prometheus metrics of the HTTP API. Request counters are cached in handles,
// because looking up a counter by its labels costs more than incrementing it.
type metrics struct {
	requests  *prometheus.CounterVec
	handles   [numOps][numLabels][maxStatus - minStatus]atomic.Pointer[prometheus.Counter]
	durations [numOps]histogram
	rejected  [numLimits]prometheus.Counter
	// idleClosed counts idle connections that were closed to make room for new ones.
	idleClosed prometheus.Counter
	overdue    prometheus.Counter
	panics     prometheus.Counter
	siblings   prometheus.Histogram
	// batched counts the operations of batches; see countBatched.
	batched *prometheus.CounterVec
	// traffic holds the counters that this node reports to other members.
	traffic    [len(traffic.Counts{})]atomic.Uint64
	congestion *throttle.Congestion
}

// histogram is a Prometheus histogram that supports exemplars.
type histogram interface {
	prometheus.Observer
	prometheus.ExemplarObserver
}

// Statuses outside these bounds are counted as 500.
const minStatus, maxStatus = 200, 512

func newMetrics(reg prometheus.Registerer, s *Server) (*metrics, error) {
	m := &metrics{
		congestion: s.opts.Congestion,
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_http_requests_total",
			Help: "HTTP requests served, by operation, requested consistency and status code.",
		}, []string{"op", "consistency", "code"}),
		overdue: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_overdue_total",
			Help: "Key requests that received a timeout response while the node was still processing them.",
		}),
		idleClosed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_idle_connections_closed_total",
			Help: "Idle connections closed to make room for new ones.",
		}),
		panics: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_panics_total",
			Help: "Requests whose handler panicked.",
		}),
		siblings: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:                            "starling_http_siblings_per_read",
			Help:                            "Number of live siblings found per read; 0 if the key has no value.",
			Buckets:                         []float64{0, 1, 2, 3, 5, 10, 20, 50, 100},
			NativeHistogramBucketFactor:     1.1,
			NativeHistogramMaxBucketNumber:  100,
			NativeHistogramMinResetDuration: time.Hour,
		}),
	}

	m.batched = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_http_batch_operations_total",
		Help: "Operations in batch requests, by operation and status code.",
	}, []string{"op", "code"})

	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "starling_http_request_duration_seconds",
		Help: "Time from reading the request header to writing the response, " +
			"excluding the time spent receiving a value or waiting for a change.",
		Buckets: []float64{
			.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10,
		},
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  100,
		NativeHistogramMinResetDuration: time.Hour,
	}, []string{"op"})

	for o := range numOps {
		m.durations[o] = durations.WithLabelValues(o.String()).(histogram)
	}

	m.initFailureCounters()
	rejected := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_http_refused_total",
		Help: "Key requests and connections rejected because a limit was reached.",
	}, []string{"bound"})

	for i, name := range limitNames {
		m.rejected[i] = rejected.WithLabelValues(name)
	}

	if reg == nil {
		return m, nil
	}

	gauge := func(name, help string, read func() int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			return float64(read())
		})
	}

	admission := s.opts.Admission
	collectors := []prometheus.Collector{
		m.requests, durations, rejected, m.idleClosed, m.overdue, m.panics, m.siblings, m.batched,
		gauge("starling_http_inflight_requests", "Key requests in progress.",
			func() int64 { return admission.Stats().Requests }),
		gauge("starling_http_queued_requests", "HTTP requests and Redis commands that are waiting for admission.",
			func() int64 { return admission.Stats().Queued }),
		gauge("starling_http_inflight_bytes", "Bytes of values held by requests in progress.",
			func() int64 { return admission.Stats().BufferBytes }),
		gauge(
			"starling_http_waiting_requests",
			"Requests that are waiting for a key to change or following a change feed.",
			func() int64 { return int64(admission.Waits.Len()) },
		),
		limitGauge(
			"starling_http_waiting_requests_limit",
			"Maximum number of requests that wait for a key to change or follow a change feed. "+
				"Further requests are rejected.",
			int64(admission.Waits.Limit()),
		),
		gauge("starling_http_connections", "Open connections.", s.open.count.Load),
		limitGauge(
			"starling_http_inflight_requests_limit",
			"Maximum number of key requests in progress. Further requests are rejected.",
			int64(admission.MaxRequests()),
		),
		limitGauge(
			"starling_http_inflight_limit_bytes",
			"Maximum bytes of values held by requests in progress. Further requests are rejected.",
			admission.MaxBytes(),
		),
		limitGauge(
			"starling_http_connections_limit",
			"Maximum number of open connections. At the limit, a new connection replaces the longest-idle one, "+
				"or is rejected if none is idle.",
			int64(s.opts.MaxConnections),
		),
	}
	for _, c := range collectors {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}

	return m, nil
}

// limitGauge returns a constant gauge that exports a limit, so that dashboards can compare usage
// with it.
func limitGauge(name, help string, limit int64) prometheus.Collector {
	g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	g.Set(float64(limit))
	return g
}

// initFailureCounters exports the counters of failed requests with the value 0. Prometheus cannot
// compute a rate for a counter that first appears at its final value, so a short outage would
// otherwise be invisible.
func (m *metrics) initFailureCounters() {
	for o := range opAdmin {
		codes := []string{"500", "503", "504"}
		if o.isWrite() {
			codes = append(codes, "507")
		}

		for _, code := range codes {
			for label := range numLabels {
				m.requests.WithLabelValues(o.String(), labelName(label), code)
			}
			if _, ok := batchOpNames[client.OpKind(o.String())]; ok {
				m.batched.WithLabelValues(o.String(), code)
			}
		}
	}
}

// count records a request in the traffic counters and the congestion estimate.
func (m *metrics) count(r traffic.Request) {
	kind := throttle.Read
	if r.Write {
		kind = throttle.Write
		m.traffic[traffic.Writes].Add(1)
	} else {
		m.traffic[traffic.Reads].Add(1)
	}

	if r.Failed {
		m.traffic[traffic.Failed].Add(1)
	}

	if r.Bulk {
		kind = throttle.Bulk
	} else {
		m.traffic[traffic.Bucket(r.Duration)].Add(1)
	}
	m.congestion.Observe(kind, r.Duration)
}

// countRejection records that a request or connection was rejected because of the given limit.
func (m *metrics) countRejection(bound int) {
	m.rejected[bound].Inc()
	m.traffic[traffic.Rejected].Add(1)
	if bound == limitRequests || bound == limitBytes {
		m.congestion.ObserveOverload()
	}
}

// observeSiblings records the number of live siblings that a read found.
func (m *metrics) observeSiblings(siblings int) {
	m.siblings.Observe(float64(siblings))
	if siblings > traffic.ManySiblings {
		m.traffic[traffic.ManySiblingReads].Add(1)
	}
}

// observe records a completed request. If the request has a parent, its trace ID is attached
// to the duration as an exemplar.
func (m *metrics) observe(o op, label, status int, elapsed time.Duration, parent trace.Parent) {
	if status < minStatus || status >= maxStatus {
		status = 500
	}

	handle := &m.handles[o][label][status-minStatus]
	c := handle.Load()
	if c == nil {
		counter := m.requests.WithLabelValues(o.String(), labelName(label), strconv.Itoa(status))
		c = &counter
		handle.Store(c)
	}

	(*c).Inc()
	if o != opAdmin {
		m.count(traffic.Request{
			Write:    o.isWrite(),
			Bulk:     o == opBatch || o == opList || o == opDeletePrefix || o == opChanges,
			Failed:   status >= http.StatusInternalServerError,
			Duration: elapsed,
		})
	}

	if parent.Span != 0 {
		m.durations[o].ObserveWithExemplar(elapsed.Seconds(), prometheus.Labels{"trace_id": parent.Trace.String()})
		return
	}
	m.durations[o].Observe(elapsed.Seconds())
}
