package httpapi

import (
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/client"
	"starling/coordinator"
	"starling/internal/trace"
	"starling/server/health/traffic"
)

// op is what a request asks for, the "op" label of the metrics.
type op uint8

const (
	opGet op = iota
	opHead
	opPut
	opDelete
	opAdd
	opBatch
	opList
	opAdmin // everything that is not about the keys of a bucket
	ops
)

var opNames = [ops]string{"get", "head", "put", "delete", "add", "batch", "list", "admin"}

// String is the op's label.
func (o op) String() string { return opNames[o] }

// write reports whether the op changes a key.
func (o op) write() bool { return o == opPut || o == opDelete || o == opAdd || o == opBatch }

// The consistency labels: those of the levels, one for requests that gave
// numbers, one for requests that have no consistency or were refused early.
const (
	labelNumbers = int(coordinator.LevelAny) + 1
	labelNone    = int(coordinator.LevelAny) + 2
	labels       = int(coordinator.LevelAny) + 3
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

// Why something was refused, the "bound" label.
const (
	refusedRequests = iota
	refusedBytes
	refusedConnections
	refusals
)

var refusalNames = [refusals]string{"requests", "bytes", "connections"}

// metrics are the numbers of the HTTP API. The handles of requests are found
// once and kept: looking one up costs more than counting.
type metrics struct {
	requests  *prometheus.CounterVec
	handles   [ops][labels][maxStatus - minStatus]atomic.Pointer[prometheus.Counter]
	durations [ops]histogram
	refused   [refusals]prometheus.Counter
	// idleClosed counts idle connections that made room for others.
	idleClosed prometheus.Counter
	overdue    prometheus.Counter
	panics     prometheus.Counter
	siblings   prometheus.Histogram
	// batched counts the operations of batches; see countBatched.
	batched *prometheus.CounterVec
	// traffic is what the node reports to the others.
	traffic [len(traffic.Counts{})]atomic.Uint64
}

// histogram is what the handles of a histogram are.
type histogram interface {
	prometheus.Observer
	prometheus.ExemplarObserver
}

// Statuses outside these bounds are counted as 500.
const minStatus, maxStatus = 200, 512

func newMetrics(reg prometheus.Registerer, s *Server) (*metrics, error) {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "starling_http_requests_total", Help: "Requests answered, by operation, consistency asked for and status.",
		}, []string{"op", "consistency", "code"}),
		overdue: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_overdue_total", Help: "Key requests answered at their deadline although the node was still working on them.",
		}),
		idleClosed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_idle_connections_closed_total", Help: "Idle connections closed to make room for new ones.",
		}),
		panics: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "starling_http_panics_total", Help: "Requests whose handler panicked.",
		}),
		siblings: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "starling_http_siblings_per_read", Help: "Live siblings that a read found, 0 for an absent key.",
			Buckets:                     []float64{0, 1, 2, 3, 5, 10, 20, 50, 100},
			NativeHistogramBucketFactor: 1.1, NativeHistogramMaxBucketNumber: 100, NativeHistogramMinResetDuration: time.Hour,
		}),
	}
	m.batched = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_http_batch_operations_total", Help: "Operations of batches, by operation and status.",
	}, []string{"op", "code"})
	durations := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "starling_http_request_duration_seconds", Help: "Time from reading the request header to writing the response.",
		Buckets:                     []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		NativeHistogramBucketFactor: 1.1, NativeHistogramMaxBucketNumber: 100, NativeHistogramMinResetDuration: time.Hour,
	}, []string{"op"})
	for o := range ops {
		m.durations[o] = durations.WithLabelValues(o.String()).(histogram)
	}
	m.expectFailures()
	refused := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_http_refused_total", Help: "Key requests and connections refused because a limit was reached.",
	}, []string{"bound"})
	for i, name := range refusalNames {
		m.refused[i] = refused.WithLabelValues(name)
	}
	gauge := func(name, help string, v *atomic.Int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(v.Load()) })
	}
	if reg == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{
		m.requests, durations, refused, m.idleClosed, m.overdue, m.panics, m.siblings, m.batched,
		gauge("starling_http_inflight_requests", "Key requests in progress.", &s.admission.requests),
		gauge("starling_http_inflight_bytes", "Bytes of values that requests in progress hold.", &s.admission.bytes),
		gauge("starling_http_connections", "Open connections.", &s.open.count),
		bound("starling_http_inflight_requests_limit", "Limit of key requests in progress; more are refused.", int64(s.opts.MaxInflight)),
		bound("starling_http_inflight_limit_bytes", "Limit of the bytes of values that requests in progress hold; more requests are refused.", s.opts.MaxInflightBytes),
		bound("starling_http_connections_limit", "Limit of open connections. The longest idle one makes room for a new one; if none is idle, more are refused.", int64(s.opts.MaxConnections)),
	} {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// bound is a gauge of a bound, for what is bounded to be compared with.
func bound(name, help string, limit int64) prometheus.Collector {
	g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	g.Set(float64(limit))
	return g
}

// expectFailures exposes the counters of failed requests at 0. A counter that first appears
// at its final value has no rate, which would hide a short outage.
func (m *metrics) expectFailures() {
	for o := range opAdmin {
		codes := []string{"500", "503", "504"}
		if o.write() {
			codes = append(codes, "507")
		}
		for _, code := range codes {
			for label := range labels {
				m.requests.WithLabelValues(o.String(), labelName(label), code)
			}
			if _, ok := batchOpNames[client.OpKind(o.String())]; ok {
				m.batched.WithLabelValues(o.String(), code)
			}
		}
	}
}

// count adds a request to the traffic.
func (m *metrics) count(r traffic.Request) {
	if r.Write {
		m.traffic[traffic.Writes].Add(1)
	} else {
		m.traffic[traffic.Reads].Add(1)
	}
	if r.Failed {
		m.traffic[traffic.Failed].Add(1)
	}
	if !r.Bulk {
		m.traffic[traffic.Bucket(r.Took)].Add(1)
	}
}

// refuse counts a request or a connection that is beyond a bound.
func (m *metrics) refuse(bound int) {
	m.refused[bound].Inc()
	m.traffic[traffic.Refused].Add(1)
}

// found counts a read by its live siblings.
func (m *metrics) found(siblings int) {
	m.siblings.Observe(float64(siblings))
	if siblings > traffic.ManySiblings {
		m.traffic[traffic.Crowded].Add(1)
	}
}

// observe counts one request that was answered with status. h has the headers of the
// request: its trace, if it bears one, becomes the exemplar of its duration.
func (m *metrics) observe(o op, label, status int, took time.Duration, h http.Header) {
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
		m.count(traffic.Request{Write: o.write(), Bulk: o == opBatch || o == opList, Failed: status >= http.StatusInternalServerError, Took: took})
	}
	if p := trace.ParseParent(h["Traceparent"]); p.Span != 0 {
		m.durations[o].ObserveWithExemplar(took.Seconds(), prometheus.Labels{"trace_id": p.Trace.String()})
		return
	}
	m.durations[o].Observe(took.Seconds())
}
