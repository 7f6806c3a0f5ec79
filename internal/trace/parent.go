package trace

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"

	"go.opentelemetry.io/otel/propagation"
	oteltrace "go.opentelemetry.io/otel/trace"
)

// ID identifies a trace. The zero value means no trace.
type ID = oteltrace.TraceID

func newID() (id ID) {
	binary.BigEndian.PutUint64(id[:8], max(1, rand.Uint64()))
	binary.BigEndian.PutUint64(id[8:], rand.Uint64())
	return id
}

// SpanID identifies a span within its trace. Zero means no span.
type SpanID uint64

// String returns the ID as 16 hex digits, or "" if it is zero.
func (id SpanID) String() string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", uint64(id))
}

func spanIDOf(c oteltrace.SpanContext) SpanID {
	id := c.SpanID()
	return SpanID(binary.BigEndian.Uint64(id[:]))
}

// Parent identifies the span in another process that caused a request. The zero value means that
// the request has no parent.
type Parent struct {
	Trace ID
	Span  SpanID
	// Sampled requests that the spans be exported. Keep requests that they be kept in memory for
	// the sender to fetch.
	Sampled, Keep bool
}

// context returns a context in which the SDK starts children of p. If p has no span, the SDK starts
// a root span with the trace ID of p.
func (p Parent) context() context.Context {
	c := oteltrace.SpanContextConfig{
		TraceID:    p.Trace,
		TraceFlags: oteltrace.TraceFlags(0).WithSampled(p.Sampled),
		Remote:     p.Span != 0,
	}
	binary.BigEndian.PutUint64(c.SpanID[:], uint64(p.Span))
	return oteltrace.ContextWithSpanContext(context.Background(), oteltrace.NewSpanContext(c))
}

// ParseParent parses the values of a W3C traceparent header. It returns the zero Parent unless
// there is exactly one valid value. It allocates only for a valid value.
func ParseParent(values []string) Parent {
	if len(values) != 1 {
		return Parent{}
	}

	ctx := propagation.TraceContext{}.Extract(context.Background(), (*parentCarrier)(&values[0]))
	c := oteltrace.SpanContextFromContext(ctx)
	return Parent{Trace: c.TraceID(), Span: spanIDOf(c), Sampled: c.IsSampled()}
}

// parentCarrier is a read-only [propagation.TextMapCarrier] that holds only a traceparent header.
// Unlike [propagation.HeaderCarrier], it does not allocate for each lookup.
type parentCarrier string

func (c *parentCarrier) Get(key string) string {
	if key == "traceparent" {
		return string(*c)
	}
	return ""
}

func (*parentCarrier) Set(_, _ string) {}

func (*parentCarrier) Keys() []string { return []string{"traceparent"} }
