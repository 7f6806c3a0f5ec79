package trace

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/rpc"
	"starling/ring"
)

const (
	// MaxKept is the maximum number of requests that a node keeps or waits for. At the limit, the
	// oldest is evicted.
	MaxKept = 32
	// CaptureTimeout is how long [Tracer.Capture] waits for a request.
	CaptureTimeout = time.Minute
)

// Options configures a [Tracer].
type Options struct {
	// Node and Version are this node's name and release.
	Node, Version string
	// Peers is used to fetch spans from the nodes that a request was forwarded to.
	Peers rpc.Caller
	// PeerName returns the name of a peer for use in spans. By default the node ID is used.
	PeerName func(ring.NodeID) string
	// Endpoint is the full URL that spans are posted to. If it is empty, spans are not exported.
	Endpoint string
	// Ratio is the sampling probability, from 0 to 1, for requests without a parent.
	Ratio float64
	// Transport is used to send spans to the endpoint. The default is [http.DefaultTransport].
	Transport http.RoundTripper
	// Logger defaults to slog.Default; Metrics may be nil.
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Tracer decides which requests are traced on a node, and keeps or exports their spans. On a nil
// Tracer, Begin and Continue return nil.
type Tracer struct {
	opts  Options
	queue chan finishedSpan // nil without an endpoint

	exported, failed, queueFull, overLimit prometheus.Counter

	capturing atomic.Bool // set if a slot may be waiting; lets requests skip mu otherwise
	mu        sync.Mutex
	slots     []slot // oldest first
}

// slot holds a request that is kept under a name, or a pending [Tracer.Capture] that is waiting for
// a request.
type slot struct {
	name  string
	req   *request // nil until a request arrives
	op    string   // operation to wait for; empty matches any operation
	until time.Time
}

func (s slot) waiting() bool { return s.req == nil && time.Now().Before(s.until) }

// New creates a tracer and registers its metrics. Spans are exported only while [Tracer.Run] is
// running.
func New(o Options) (*Tracer, error) {
	if o.PeerName == nil {
		o.PeerName = ring.NodeID.String
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	spans := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "starling_trace_spans_total",
		Help: "Sampled spans, by whether they were exported or why they were dropped."}, []string{"result"})
	if o.Metrics != nil {
		if err := o.Metrics.Register(spans); err != nil {
			return nil, fmt.Errorf("trace: register metrics: %w", err)
		}
	}
	t := &Tracer{
		opts: o, exported: spans.WithLabelValues("exported"), failed: spans.WithLabelValues("failed"),
		queueFull: spans.WithLabelValues("queue_full"), overLimit: spans.WithLabelValues("over_limit"),
	}
	if o.Endpoint != "" {
		t.queue = make(chan finishedSpan, maxQueued)
	}
	return t, nil
}

func (t *Tracer) exports() bool { return t.queue != nil }

// Begin starts the root span of a client request. It returns nil if the request is neither sampled
// nor kept. If keepAs is not empty, the trace is kept in memory under that name.
func (t *Tracer) Begin(op string, p Parent, keepAs string) *Span {
	if t == nil {
		return nil
	}
	if p.Span == 0 {
		p.Sampled = t.exports() && rand.Float64() < t.opts.Ratio
	} else {
		p.Sampled = t.exports() && p.Sampled
	}
	if keepAs == "" && !t.capturing.Load() {
		return t.startRoot(op, p)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	captures := func(s slot) bool { return s.waiting() && (s.op == "" || s.op == op) }
	p.Keep = keepAs != "" || slices.ContainsFunc(t.slots, captures)
	root := t.startRoot(op, p)
	for i, s := range t.slots {
		if p.Keep && captures(s) {
			t.slots[i].req = root.req
		}
	}
	if keepAs != "" {
		t.add(slot{name: keepAs, req: root.req})
	}
	t.capturing.Store(slices.ContainsFunc(t.slots, slot.waiting))
	return root
}

// Continue starts this node's first span for a request forwarded by another node. It returns nil if
// that node is not tracing the request.
func (t *Tracer) Continue(name string, p Parent) *Span {
	if t == nil {
		return nil
	}
	root := t.startRoot(name, p)
	if p.Keep {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.add(slot{name: p.Span.String(), req: root.req})
	}
	return root
}

func (t *Tracer) startRoot(name string, p Parent) *Span {
	if !p.Sampled && !p.Keep {
		return nil
	}
	if p.Span == 0 {
		p.Trace = newID()
	}
	r := &request{tracer: t, trace: p.Trace, sampled: p.Sampled, kept: p.Keep, began: time.Now()}
	return r.start(name, "", p.Span)
}

// Capture traces the next request that begins within [CaptureTimeout] and keeps the trace under
// name. If op is not empty, only a request with that operation matches.
func (t *Tracer) Capture(name, op string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.add(slot{name: name, op: op, until: time.Now().Add(CaptureTimeout)})
	t.capturing.Store(true)
}

// add adds a slot, replacing any slot with the same name. If there is no room, it evicts the oldest
// slot. t.mu must be held.
func (t *Tracer) add(s slot) {
	t.slots = slices.DeleteFunc(t.slots, func(old slot) bool { return old.name == s.name })
	if len(t.slots) == MaxKept {
		t.slots = slices.Delete(t.slots, 0, 1)
	}
	t.slots = append(t.slots, s)
}

// find returns the slot with the given name, or the zero slot if it does not exist.
func (t *Tracer) find(name string) slot {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.IndexFunc(t.slots, func(s slot) bool { return s.name == name }); i >= 0 {
		return t.slots[i]
	}
	return slot{}
}
