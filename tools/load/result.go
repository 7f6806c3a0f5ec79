package load

import (
	"slices"
	"strconv"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Result is what a run measured. Its JSON is part of the command line's
// output.
type Result struct {
	Target          string  `json:"target"`
	Workload        string  `json:"workload"`
	Connections     int     `json:"connections"`
	Records         int     `json:"records"`
	ValueBytes      int     `json:"value_bytes"`
	DurationSeconds float64 `json:"duration_seconds"`
	// Ops were answered as they should be; Errors are all others.
	Ops          int64   `json:"ops"`
	OpsPerSecond float64 `json:"ops_per_second"`
	Errors       int64   `json:"errors"`
	// Rate is the operations a second that were asked for; 0 in a closed loop. Unsent of
	// them still waited for a connection one timeout after the end, and are in no latency.
	Rate   float64 `json:"rate,omitempty"`
	Unsent int64   `json:"unsent,omitempty"`
	// Operations is by the name of the operation.
	Operations map[string]OpResult `json:"operations"`
	// FirstError is the text of a failure of the transport, if there was one.
	FirstError string `json:"first_error,omitempty"`
}

// OpResult is what was measured of one kind of operation.
type OpResult struct {
	Ops          int64   `json:"ops"`
	OpsPerSecond float64 `json:"ops_per_second"`
	Errors       int64   `json:"errors"`
	// Statuses counts answers by HTTP status; "transport" are those that
	// never came. A read-modify-write counts by its last answer.
	Statuses map[string]int64 `json:"statuses"`
	// Latency is of all that was answered.
	Latency Latency `json:"latency_us"`
}

// Latency is a distribution in microseconds, with three significant digits.
type Latency struct {
	Mean float64 `json:"mean"`
	P50  int64   `json:"p50"`
	P90  int64   `json:"p90"`
	P99  int64   `json:"p99"`
	P999 int64   `json:"p999"`
	Max  int64   `json:"max"`
}

// longestLatency is what the histograms can hold; longer ones count as it.
const longestLatency = 2 * time.Minute

// maxStatus bounds the statuses that are told apart.
const maxStatus = 600

// tally is what one connection saw of one operation.
type tally struct {
	hist      *hdrhistogram.Histogram
	statuses  [maxStatus]int64
	transport int64
}

func newTally() *tally {
	return &tally{hist: hdrhistogram.New(1, longestLatency.Microseconds(), 3)}
}

// good tells an answer that did what was asked: siblings (300) are an answer
// to a read, and an echo server's 200 to a put.
func good(status int) bool { return status >= 200 && status <= 300 }

func (t *tally) add(r reply, err error, took time.Duration) {
	if err != nil {
		t.transport++
		return
	}
	t.statuses[min(max(r.status, 0), maxStatus-1)]++
	_ = t.hist.RecordValue(min(max(took, time.Microsecond), longestLatency).Microseconds()) // within its bounds
}

func (t *tally) merge(o *tally) {
	t.hist.Merge(o.hist)
	t.transport += o.transport
	for i, n := range o.statuses {
		t.statuses[i] += n
	}
}

func (t *tally) result(elapsed time.Duration) OpResult {
	r := OpResult{Errors: t.transport, Statuses: make(map[string]int64)}
	for status, n := range t.statuses {
		switch {
		case n == 0:
			continue
		case good(status):
			r.Ops += n
		default:
			r.Errors += n
		}
		r.Statuses[strconv.Itoa(status)] = n
	}
	if t.transport > 0 {
		r.Statuses["transport"] = t.transport
	}
	r.OpsPerSecond = perSecond(r.Ops, elapsed)
	if t.hist.TotalCount() > 0 {
		r.Latency = Latency{
			Mean: t.hist.Mean(),
			P50:  t.hist.ValueAtQuantile(50), P90: t.hist.ValueAtQuantile(90),
			P99: t.hist.ValueAtQuantile(99), P999: t.hist.ValueAtQuantile(99.9),
			Max: t.hist.Max(),
		}
	}
	return r
}

func perSecond(n int64, elapsed time.Duration) float64 {
	if elapsed <= 0 {
		return 0
	}
	return float64(n) / elapsed.Seconds()
}

// Request is one request of a client.
type Request struct {
	// Start is when it was due, since the trace's epoch; Took is the time from then to
	// the end of the answer, or until the client gave up.
	Start, Took time.Duration
	// Status is the HTTP status; 0: no answer came.
	Status uint16
	// Endpoint is the index of the endpoint that was asked last.
	Endpoint uint8
	// Put tells a put from a get.
	Put bool
	// Failed: it was not answered, or otherwise than it should be.
	Failed bool
	// Moved: an endpoint refused the connection, and the next one was asked.
	Moved bool
	// Stale: a get that lacked what was acknowledged before it began.
	Stale bool
}

// Trace has requests in no order.
type Trace struct {
	Epoch    time.Time
	Requests []Request
}

// Window is a part of a trace: what began at From or later and before Till.
type Window struct {
	Name       string
	From, Till time.Time
	// Only, if not nil, chooses among the requests.
	Only func(Request) bool
}

// Summary is what happened in a window.
type Summary struct {
	Requests, Failed, Stale int
	PerSecond               float64
	// P50, P99 and Max are of the latency of all its requests, those that
	// failed included; 0 where there are none.
	P50, P99, Max time.Duration
}

// SuccessPercent is the part of the requests that did not fail.
func (s Summary) SuccessPercent() float64 {
	if s.Requests == 0 {
		return 0
	}
	return 100 * float64(s.Requests-s.Failed) / float64(s.Requests)
}

// In are the requests of a window.
func (t Trace) In(w Window) []Request {
	from, till := w.From.Sub(t.Epoch), w.Till.Sub(t.Epoch)
	var in []Request
	for _, r := range t.Requests {
		if r.Start >= from && r.Start < till && (w.Only == nil || w.Only(r)) {
			in = append(in, r)
		}
	}
	return in
}

// Summarize measures a window.
func (t Trace) Summarize(w Window) Summary {
	in := t.In(w)
	s := Summary{Requests: len(in), PerSecond: perSecond(int64(len(in)), w.Till.Sub(w.From))}
	took := make([]time.Duration, len(in))
	for i, r := range in {
		took[i] = r.Took
		if r.Failed {
			s.Failed++
		}
		if r.Stale {
			s.Stale++
		}
	}
	slices.Sort(took)
	s.P50, s.P99, s.Max = quantile(took, 0.50), quantile(took, 0.99), quantile(took, 1)
	return s
}

// quantile of ascending values: the lowest that at least the part q of them
// does not exceed; 0 if there are none.
func quantile(sorted []time.Duration, q float64) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	rank := int(q * float64(len(sorted)))
	if float64(rank) < q*float64(len(sorted)) {
		rank++
	}
	return sorted[max(rank, 1)-1]
}
