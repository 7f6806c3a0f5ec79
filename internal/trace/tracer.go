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
	// MaxKept is how many requests a node keeps or waits for. The oldest makes room.
	MaxKept = 32
	// CatchFor is how long [Tracer.Catch] waits for a request.
	CatchFor = time.Minute
)

// Options configures a [Tracer].
type Options struct {
	// Node and Version are this node's name and release.
	Node, Version string
	// Peers fetches the spans of requests that other nodes continued.
	Peers rpc.Caller
	// PeerName labels a peer in spans; default its ID.
	PeerName func(ring.NodeID) string
	// Endpoint is the full URL that spans are posted to. If empty, none are exported.
	Endpoint string
	// Ratio, from 0 to 1, is the share of requests without a parent that are exported.
	Ratio float64
	// Transport reaches the endpoint; default [http.DefaultTransport].
	Transport http.RoundTripper
	// Logger defaults to slog.Default; Metrics may be nil.
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Tracer decides which requests of a node are traced, and keeps or exports their
// spans. A nil Tracer begins and continues none.
type Tracer struct {
	opts  Options
	queue chan finished // nil without an endpoint

	exported, failed, queueFull, overLimit prometheus.Counter

	catching atomic.Bool // a slot may be waiting; spares other requests the lock
	mu       sync.Mutex
	slots    []slot // oldest first
}

// slot is a request that is kept under a name, or the wait for one.
type slot struct {
	name  string
	req   *request // nil until one has come
	op    string   // what is waited for; empty for anything
	until time.Time
}

func (s slot) waiting() bool { return s.req == nil && time.Now().Before(s.until) }

// New makes a tracer and registers its metrics. It exports while [Tracer.Run] runs.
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
			return nil, fmt.Errorf("trace: metrics: %w", err)
		}
	}
	t := &Tracer{
		opts: o, exported: spans.WithLabelValues("exported"), failed: spans.WithLabelValues("failed"),
		queueFull: spans.WithLabelValues("queue_full"), overLimit: spans.WithLabelValues("over_limit"),
	}
	if o.Endpoint != "" {
		t.queue = make(chan finished, maxQueued)
	}
	return t, nil
}

func (t *Tracer) exports() bool { return t.queue != nil }

// Begin starts the root span of a client's request, or returns nil if nobody wants
// it. Unless keepAs is empty, the request is kept under that name.
func (t *Tracer) Begin(op string, p Parent, keepAs string) *Span {
	if t == nil {
		return nil
	}
	if p.Span == 0 {
		p.Sampled = t.exports() && rand.Float64() < t.opts.Ratio
	} else {
		p.Sampled = t.exports() && p.Sampled
	}
	if keepAs == "" && !t.catching.Load() {
		return t.root(op, p)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	catches := func(s slot) bool { return s.waiting() && (s.op == "" || s.op == op) }
	p.Keep = keepAs != "" || slices.ContainsFunc(t.slots, catches)
	root := t.root(op, p)
	for i, s := range t.slots {
		if p.Keep && catches(s) {
			t.slots[i].req = root.req
		}
	}
	if keepAs != "" {
		t.add(slot{name: keepAs, req: root.req})
	}
	t.catching.Store(slices.ContainsFunc(t.slots, slot.waiting))
	return root
}

// Continue starts this node's first span of a request that another node handed on,
// or returns nil if that node does not trace it.
func (t *Tracer) Continue(name string, p Parent) *Span {
	if t == nil {
		return nil
	}
	root := t.root(name, p)
	if p.Keep {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.add(slot{name: p.Span.String(), req: root.req})
	}
	return root
}

func (t *Tracer) root(name string, p Parent) *Span {
	if !p.Sampled && !p.Keep {
		return nil
	}
	if p.Span == 0 {
		p.Trace = newID()
	}
	r := &request{tracer: t, trace: p.Trace, sampled: p.Sampled, kept: p.Keep, began: time.Now()}
	return r.start(name, "", p.Span)
}

// Catch keeps, under name, the next request that begins within [CatchFor]: the next
// with this op, unless op is empty.
func (t *Tracer) Catch(name, op string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.add(slot{name: name, op: op, until: time.Now().Add(CatchFor)})
	t.catching.Store(true)
}

// add replaces the slot of the same name, or else the oldest if there is no room.
// The caller holds t.mu.
func (t *Tracer) add(s slot) {
	t.slots = slices.DeleteFunc(t.slots, func(old slot) bool { return old.name == s.name })
	if len(t.slots) == MaxKept {
		t.slots = slices.Delete(t.slots, 0, 1)
	}
	t.slots = append(t.slots, s)
}

// find is the slot of a name, or the zero slot.
func (t *Tracer) find(name string) slot {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.IndexFunc(t.slots, func(s slot) bool { return s.name == name }); i >= 0 {
		return t.slots[i]
	}
	return slot{}
}
