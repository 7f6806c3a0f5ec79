package trace

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"starling/ring"
)

const (
	maxSpans = 128 // per request and node
	maxAttrs = 16  // per span
)

// Record holds the data recorded for a span.
type Record struct {
	ID, Parent SpanID
	Name       string
	// Node is the node that recorded the span. Peer is the node that it called, if any.
	Node, Peer string
	// StartNS is the start time in Unix nanoseconds. While the span is running, Duration is the
	// time elapsed so far.
	StartNS  int64
	Duration time.Duration
	// Outcome is a single word such as "ok" or "timeout". It is empty while the span is running.
	Outcome string
	Failed  bool
	Attrs   []Attr
}

// Attr is a key-value attribute of a span.
type Attr struct{ Key, Value string }

// request holds the spans that this node has recorded for one request.
type request struct {
	tracer        *Tracer
	trace         ID
	sampled, kept bool
	began         time.Time

	mu      sync.Mutex // also guards the spans' fields
	spans   []*Span    // the first is the root
	open    int        // number of running spans and unreleased holds
	omitted int        // number of spans dropped because of maxSpans
}

// nowNS returns the current time in Unix nanoseconds, ignoring any wall clock adjustments since the
// request began.
func (r *request) nowNS() int64 { return r.began.UnixNano() + int64(time.Since(r.began)) }

func (r *request) start(name, peer string, parent SpanID) *Span {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.spans) == maxSpans {
		r.omitted++
		if r.sampled && r.tracer.exports() {
			r.tracer.overLimit.Inc()
		}
		return nil
	}
	s := &Span{req: r, rec: Record{ID: newSpanID(), Parent: parent, Name: name, Node: r.tracer.opts.Node, Peer: peer, StartNS: r.nowNS()}}
	r.spans = append(r.spans, s)
	r.open++
	return s
}

// Span represents one step of a request. Untraced requests use a nil *Span, whose methods are
// no-ops. A Span is safe for concurrent use.
type Span struct {
	req       *request
	rec       Record
	peer      ring.NodeID
	continued bool // whether the trace context was propagated to the peer
}

type spanKey struct{}

// From returns the span stored in ctx, or nil.
func From(ctx context.Context) *Span {
	s, _ := ctx.Value(spanKey{}).(*Span)
	return s
}

// With returns a context that carries s. If s is nil, the result hides any span stored in ctx.
func With(ctx context.Context, s *Span) context.Context {
	if s == From(ctx) {
		return ctx
	}
	return context.WithValue(ctx, spanKey{}, s)
}

// Start starts a child span of s for local work. It may be called after s has ended.
func (s *Span) Start(name string) *Span {
	if s == nil {
		return nil
	}
	return s.req.start(name, "", s.rec.ID)
}

// Call starts a child span of s for a request to another node.
func (s *Span) Call(name string, to ring.NodeID) *Span {
	if s == nil {
		return nil
	}
	call := s.req.start(name, s.req.tracer.opts.PeerName(to), s.rec.ID)
	call.update(func() { call.peer = to })
	return call
}

// update calls f with the request's lock held. It does nothing if s is nil.
func (s *Span) update(f func()) {
	if s != nil {
		s.req.mu.Lock()
		defer s.req.mu.Unlock()
		f()
	}
}

// Propagate returns the trace context that the called node passes to [Tracer.Continue].
func (s *Span) Propagate() (p Parent) {
	s.update(func() {
		s.continued = true
		p = Parent{Trace: s.req.trace, Span: s.rec.ID, Sampled: s.req.sampled, Keep: s.req.kept}
	})
	return p
}

// Set adds or replaces an attribute of a running span. The value must not be derived from a stored
// key, a stored value or an error message.
func (s *Span) Set(key, value string) {
	s.update(func() {
		switch i := slices.IndexFunc(s.rec.Attrs, func(a Attr) bool { return a.Key == key }); {
		case s.rec.Outcome != "": // the span has ended, and the exporter may be reading its attributes
		case i >= 0:
			s.rec.Attrs[i].Value = value
		case len(s.rec.Attrs) < maxAttrs:
			s.rec.Attrs = append(s.rec.Attrs, Attr{key, value})
		}
	})
}

// SetInt is like [Span.Set] for an integer value.
func (s *Span) SetInt(key string, n int) {
	if s != nil {
		s.Set(key, strconv.Itoa(n))
	}
}

// SetNode is like [Span.Set], with the name of a node as the value.
func (s *Span) SetNode(key string, id ring.NodeID) {
	if s != nil {
		s.Set(key, s.req.tracer.opts.PeerName(id))
	}
}

// Hold marks the request as still running until [Span.Release] is called. Call it before starting a
// goroutine that may start spans after the response has been sent to the client.
func (s *Span) Hold() { s.update(func() { s.req.open++ }) }

// Release undoes one [Span.Hold].
func (s *Span) Release() { s.update(func() { s.req.open-- }) }

// End finishes the span. It must be called exactly once, with a non-empty outcome.
func (s *Span) End(outcome string, failed bool) {
	s.update(func() {
		r := s.req
		s.rec.Outcome, s.rec.Failed, s.rec.Duration = outcome, failed, time.Duration(r.nowNS()-s.rec.StartNS)
		r.open--
		if r.sampled && r.tracer.exports() {
			r.tracer.enqueue(finishedSpan{Record: s.rec, trace: r.trace, root: s == r.spans[0]})
		}
	})
}
