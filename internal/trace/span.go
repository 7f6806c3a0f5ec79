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
	maxSpans = 128 // of one request at one node
	maxAttrs = 16  // of one span
)

// Record is what is known of a span.
type Record struct {
	ID, Parent SpanID
	Name       string
	// Node recorded the span. Peer is the node that it called, if any.
	Node, Peer string
	// StartNS is in nanoseconds since 1970. Duration is the time so far while the span runs.
	StartNS  int64
	Duration time.Duration
	// Outcome is one word, such as "ok" or "timeout", and empty while the span runs.
	Outcome string
	Failed  bool
	Attrs   []Attr
}

// Attr is one fact about a span.
type Attr struct{ Key, Value string }

// request holds the spans of one request at this node.
type request struct {
	tracer        *Tracer
	trace         ID
	sampled, kept bool
	began         time.Time

	mu      sync.Mutex // also guards the spans' fields
	spans   []*Span    // the first is the root
	open    int        // running spans and holds
	omitted int        // spans beyond maxSpans
}

// nowNS is the wall clock as if it had not been set since the request began.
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

// Span is one step of a request. A request that is not traced has nil spans, whose
// methods do nothing. A Span is safe for concurrent use.
type Span struct {
	req       *request
	rec       Record
	peer      ring.NodeID
	continued bool // by the peer
}

type spanKey struct{}

// From is the span that ctx carries, or nil.
func From(ctx context.Context) *Span {
	s, _ := ctx.Value(spanKey{}).(*Span)
	return s
}

// With is ctx carrying s. A nil s hides the span that ctx had.
func With(ctx context.Context, s *Span) context.Context {
	if s == From(ctx) {
		return ctx
	}
	return context.WithValue(ctx, spanKey{}, s)
}

// Start begins a step of s at this node. s may have ended.
func (s *Span) Start(name string) *Span {
	if s == nil {
		return nil
	}
	return s.req.start(name, "", s.rec.ID)
}

// Call begins a step of s that is a request to another node.
func (s *Span) Call(name string, to ring.NodeID) *Span {
	if s == nil {
		return nil
	}
	call := s.req.start(name, s.req.tracer.opts.PeerName(to), s.rec.ID)
	call.update(func() { call.peer = to })
	return call
}

// update runs f under the lock, unless s is nil.
func (s *Span) update(f func()) {
	if s != nil {
		s.req.mu.Lock()
		defer s.req.mu.Unlock()
		f()
	}
}

// Propagate gives what the peer of a call needs for [Tracer.Continue].
func (s *Span) Propagate() (p Parent) {
	s.update(func() {
		s.continued = true
		p = Parent{Trace: s.req.trace, Span: s.rec.ID, Sampled: s.req.sampled, Keep: s.req.kept}
	})
	return p
}

// Set adds or replaces an attribute of a running span. The value must not come
// from a key, a value or the text of an error.
func (s *Span) Set(key, value string) {
	s.update(func() {
		switch i := slices.IndexFunc(s.rec.Attrs, func(a Attr) bool { return a.Key == key }); {
		case s.rec.Outcome != "": // the exporter may be reading them
		case i >= 0:
			s.rec.Attrs[i].Value = value
		case len(s.rec.Attrs) < maxAttrs:
			s.rec.Attrs = append(s.rec.Attrs, Attr{key, value})
		}
	})
}

// SetInt is [Span.Set] for a number.
func (s *Span) SetInt(key string, n int) {
	if s != nil {
		s.Set(key, strconv.Itoa(n))
	}
}

// SetNode is [Span.Set] for the name of a node.
func (s *Span) SetNode(key string, id ring.NodeID) {
	if s != nil {
		s.Set(key, s.req.tracer.opts.PeerName(id))
	}
}

// Hold keeps the request from counting as complete until [Span.Release]. Call it
// before starting a goroutine that may begin spans after the client was answered.
func (s *Span) Hold() { s.update(func() { s.req.open++ }) }

// Release undoes one [Span.Hold].
func (s *Span) Release() { s.update(func() { s.req.open-- }) }

// End finishes the span. Call it once, with an outcome that is not empty.
func (s *Span) End(outcome string, failed bool) {
	s.update(func() {
		r := s.req
		s.rec.Outcome, s.rec.Failed, s.rec.Duration = outcome, failed, time.Duration(r.nowNS()-s.rec.StartNS)
		r.open--
		if r.sampled && r.tracer.exports() {
			r.tracer.enqueue(finished{Record: s.rec, trace: r.trace, root: s == r.spans[0]})
		}
	})
}
