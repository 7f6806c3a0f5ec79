package trace

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	oteltrace "go.opentelemetry.io/otel/trace"

	"starling/ring"
)

const (
	maxSpans = 128 // per request and node
	maxAttrs = 16  // per span
)

const (
	attrPrefix = "starling."
	outcomeKey = attribute.Key(attrPrefix + "outcome")
	peerKey    = attribute.Key(attrPrefix + "peer")
)

// Record is a copy of a span's data, as the trace view shows it.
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

// now returns the current time, ignoring any wall clock adjustments since the request began.
func (r *request) now() time.Time { return r.began.Add(time.Since(r.began)) }

// start starts a child of the span in parent. It returns nil if the request has too many spans.
func (r *request) start(parent context.Context, name string, kind oteltrace.SpanKind) *Span {
	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.spans) == maxSpans {
		r.omitted++
		if r.sampled && r.tracer.exports() {
			r.tracer.exporter.overLimit.Inc()
		}
		return nil
	}

	// The empty outcome reserves a place, so that the limit on attributes never drops the outcome.
	ctx, span := r.tracer.sdk.Start(parent, name,
		oteltrace.WithSpanKind(kind),
		oteltrace.WithTimestamp(r.now()),
		oteltrace.WithAttributes(outcomeKey.String("")))

	s := &Span{req: r, ctx: ctx, sdk: span.(sdktrace.ReadWriteSpan)} // See recordingSampler.
	r.spans = append(r.spans, s)
	r.open++
	return s
}

// Span represents one step of a request. Untraced requests use a nil *Span, whose methods are
// no-ops. A Span is safe for concurrent use.
type Span struct {
	req       *request
	sdk       sdktrace.ReadWriteSpan
	ctx       context.Context // carries sdk, as the parent of new spans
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
	return s.req.start(s.ctx, name, oteltrace.SpanKindInternal)
}

// Call starts a child span of s for a request to another node.
func (s *Span) Call(name string, to ring.NodeID) *Span {
	if s == nil {
		return nil
	}
	call := s.req.start(s.ctx, name, oteltrace.SpanKindClient)
	call.SetNode("peer", to)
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
		p = Parent{
			Trace:   s.req.trace,
			Span:    spanIDOf(s.sdk.SpanContext()),
			Sampled: s.req.sampled,
			Keep:    s.req.kept,
		}
	})
	return p
}

// Set adds or replaces an attribute of a running span. The value must not be derived from a stored
// key, a stored value or an error message.
func (s *Span) Set(key, value string) {
	s.update(func() { s.sdk.SetAttributes(attribute.String(attrPrefix+key, value)) })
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
		s.sdk.SetAttributes(outcomeKey.String(outcome))
		if failed {
			s.sdk.SetStatus(codes.Error, outcome)
		}
		s.sdk.End(oteltrace.WithTimestamp(s.req.now()))
		s.req.open--
	})
}

// record returns the current state of s. The request's lock must be held.
func (s *Span) record() Record {
	end := s.sdk.EndTime()
	if end.IsZero() {
		end = s.req.now()
	}

	rec := Record{
		ID:       spanIDOf(s.sdk.SpanContext()),
		Parent:   spanIDOf(s.sdk.Parent()),
		Name:     s.sdk.Name(),
		Node:     s.req.tracer.opts.Node,
		StartNS:  s.sdk.StartTime().UnixNano(),
		Duration: end.Sub(s.sdk.StartTime()),
		Failed:   s.sdk.Status().Code == codes.Error,
	}

	for _, a := range s.sdk.Attributes() {
		switch value := a.Value.AsString(); a.Key {
		case outcomeKey:
			rec.Outcome = value
		case peerKey:
			rec.Peer = value
		default:
			rec.Attrs = append(rec.Attrs, Attr{strings.TrimPrefix(string(a.Key), attrPrefix), value})
		}
	}

	return rec
}
