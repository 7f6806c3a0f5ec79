// Package metrics counts the requests of the HTTP API for Prometheus, for the health findings and
// for the throttling of background work. Label values come from fixed sets, never from a request.
// All methods are safe for concurrent use.
package metrics

import (
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/internal/throttle"
	"starling/internal/trace"
	"starling/server/health/traffic"
	"starling/server/httpapi/internal/op"
)

// Values of the "consistency" label, in addition to the consistency levels. LabelNumbers is for
// requests that specify explicit replica counts. LabelNone is for requests that have no consistency
// level or were rejected early.
const (
	LabelNumbers = int(coordinator.LevelAny) + 1
	LabelNone    = int(coordinator.LevelAny) + 2
	numLabels    = int(coordinator.LevelAny) + 3
)

// LabelName returns the text of a value of the "consistency" label.
func LabelName(l int) string {
	switch l {
	case LabelNumbers:
		return "numbers"
	case LabelNone:
		return "none"
	default:
		return coordinator.Level(l).String()
	}
}

// Values of the "bound" label, which identifies the limit that caused a rejection.
const (
	LimitRequests = iota
	LimitBytes
	LimitConnections
	LimitWaiters
	LimitSlowClients
	numLimits
)

// LimitOf returns the limit that caused an error of package admit.
func LimitOf(err error) int {
	if err == admit.ErrNoMemory || err == admit.ErrLowMemory {
		return LimitBytes
	}
	return LimitRequests
}

var limitNames = [numLimits]string{"requests", "bytes", "connections", "waiters", "slow_clients"}

// Metrics holds the Prometheus metrics of the HTTP API. Request counters are cached in handles,
// because looking up a counter by its labels costs more than incrementing it.
type Metrics struct {
	requests  *prometheus.CounterVec
	handles   [op.Count][numLabels][maxStatus - minStatus]atomic.Pointer[prometheus.Counter]
	durations [op.Count]histogram
	rejected  [numLimits]prometheus.Counter
	// IdleClosed counts idle connections that were closed to make room for new ones.
	IdleClosed prometheus.Counter
	Overdue    prometheus.Counter
	panics     prometheus.Counter
	siblings   prometheus.Histogram
	// batched counts the operations of batches; see CountBatched.
	batched *prometheus.CounterVec
	// traffic holds the counters that this node reports to other members.
	traffic    [len(traffic.Counts{})]atomic.Uint64
	congestion *throttle.Congestion
	collectors []prometheus.Collector
}

// histogram is a Prometheus histogram that supports exemplars.
type histogram interface {
	prometheus.Observer
	prometheus.ExemplarObserver
}

// Statuses outside these bounds are counted as 500.
const minStatus, maxStatus = 200, 512

// New returns metrics that also report to congestion, which may be nil.
func New(congestion *throttle.Congestion) *Metrics {
	m := &Metrics{
		congestion: congestion,
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_http_requests_total",
			Help: "HTTP requests served, by operation, requested consistency and status code. " +
				"Calls that share a request count separately. DynamoDB calls have the equivalent status of the " +
				"key API.",
		}, []string{"op", "consistency", "code"}),
		Overdue: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_overdue_total",
			Help: "Key requests that received a timeout response while the node was still processing them.",
		}),
		IdleClosed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_idle_connections_closed_total",
			Help: "Idle connections closed to make room for new ones.",
		}),
		panics: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_panics_total",
			Help: "HTTP requests and Redis commands whose handler panicked.",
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
		Help: "Operations in batch requests, by operation and status code. Shared requests are excluded.",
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

	for o := range op.Count {
		m.durations[o] = durations.WithLabelValues(o.String()).(histogram)
	}

	m.initFailureCounters()
	rejected := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_http_refused_total",
		Help: "Requests, Redis commands and HTTP connections rejected because a limit was reached.",
	}, []string{"bound"})

	for i, name := range limitNames {
		m.rejected[i] = rejected.WithLabelValues(name)
	}

	m.collectors = []prometheus.Collector{
		m.requests, durations, rejected, m.IdleClosed, m.Overdue, m.panics, m.siblings, m.batched,
	}
	return m
}

// Register adds m to reg, unless reg is nil, along with gauges for admission and for open
// connections.
func (m *Metrics) Register(reg prometheus.Registerer, admission *admit.Controller, open func() int, maxOpen int) {
	if reg == nil {
		return
	}

	gauge := func(name, help string, read func() int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			return float64(read())
		})
	}

	gauges := []prometheus.Collector{
		gauge("starling_http_inflight_requests", "Key requests in progress, including Redis commands.",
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
		gauge("starling_http_connections", "Open connections.", func() int64 { return int64(open()) }),
		limitGauge(
			"starling_http_inflight_requests_limit",
			"Maximum number of key requests in progress. Further requests are rejected, except for a reserve of "+
				"an eighth.",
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
				"or is rejected if none is idle or slow.",
			int64(maxOpen),
		),
	}
	reg.MustRegister(append(gauges, m.collectors...)...)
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
func (m *Metrics) initFailureCounters() {
	for o := range op.Admin {
		codes := []string{"500", "503", "504"}
		if o.IsWrite() {
			codes = append(codes, "507")
		}

		for _, code := range codes {
			for label := range numLabels {
				m.requests.WithLabelValues(o.String(), LabelName(label), code)
			}
			if op.SetOf(op.Get, op.Put, op.Delete, op.Add, op.Patch).Has(o) {
				m.batched.WithLabelValues(o.String(), code)
			}
		}
	}
}

// Count records a request in the traffic counters and the congestion estimate.
func (m *Metrics) Count(r traffic.Request) {
	m.CountTraffic(r)

	switch {
	case r.Bulk:
		m.ObserveBulkLoad(r.Duration)
	case r.Write:
		m.congestion.Observe(throttle.Write, r.Duration)
	default:
		m.congestion.Observe(throttle.Read, r.Duration)
	}
}

// CountTraffic records a request, or one of its operations, in the counters from which the console
// and the health findings are computed.
func (m *Metrics) CountTraffic(r traffic.Request) {
	if r.Write {
		m.traffic[traffic.Writes].Add(1)
	} else {
		m.traffic[traffic.Reads].Add(1)
	}

	if r.Failed {
		m.traffic[traffic.Failed].Add(1)
	}
	if !r.Bulk {
		m.traffic[traffic.Bucket(r.Duration)].Add(1)
	}
}

// ObserveBulkLoad records a request for several keys in the congestion estimate. Its latency must
// not be compared with the latency of a request for one key.
func (m *Metrics) ObserveBulkLoad(elapsed time.Duration) {
	m.congestion.Observe(throttle.Bulk, elapsed)
}

// CountRejection records that a request or connection was rejected because of the given limit.
func (m *Metrics) CountRejection(bound int) {
	m.rejected[bound].Inc()
	m.traffic[traffic.Rejected].Add(1)
	if bound == LimitRequests || bound == LimitBytes {
		m.congestion.ObserveOverload()
	}
}

// ObserveSiblings records the number of live siblings that a read found.
func (m *Metrics) ObserveSiblings(siblings int) {
	m.siblings.Observe(float64(siblings))
	if siblings > traffic.ManySiblings {
		m.traffic[traffic.ManySiblingReads].Add(1)
	}
}

// Observe records a completed request in the Prometheus metrics. If the request has a parent, its
// trace ID is attached to the duration as an exemplar.
func (m *Metrics) Observe(o op.Kind, label, status int, elapsed time.Duration, parent trace.Parent) {
	if status < minStatus || status >= maxStatus {
		status = 500
	}

	handle := &m.handles[o][label][status-minStatus]
	c := handle.Load()
	if c == nil {
		counter := m.requests.WithLabelValues(o.String(), LabelName(label), strconv.Itoa(status))
		c = &counter
		handle.Store(c)
	}

	(*c).Inc()
	if parent.Span != 0 {
		m.durations[o].ObserveWithExemplar(elapsed.Seconds(), prometheus.Labels{"trace_id": parent.Trace.String()})
		return
	}
	m.durations[o].Observe(elapsed.Seconds())
}

// CountBatched records one batch operation in the metrics.
func (m *Metrics) CountBatched(o op.Kind, status int) {
	name := o.String()
	if o == op.Admin {
		name = "unknown"
	}
	m.batched.WithLabelValues(name, strconv.Itoa(status)).Inc()
}

// Traffic returns the key request counters, accumulated since m was created.
func (m *Metrics) Traffic() (c traffic.Counts) {
	for i := range c {
		c[i] = m.traffic[i].Load()
	}
	return c
}

// CountPanic records that a handler has panicked.
func (m *Metrics) CountPanic() {
	m.panics.Inc()
	m.traffic[traffic.Panics].Add(1)
}
