package rpc

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"starling/internal/certs"
	"starling/internal/rpc/internal/wire"
	"starling/internal/sleep"
	"starling/ring"
)

// Class determines which connection a method uses. Bulk and latency-sensitive requests use separate
// connections so that they do not delay each other.
type Class uint8

const (
	// Interactive is for small, latency-sensitive requests.
	Interactive Class = iota
	// Bulk is for requests that carry pages of objects or data about thousands of keys. They can be
	// several MB in size and would delay quorum requests on the same connection. Their callers can
	// tolerate waiting behind another page.
	Bulk
	// Greeting is like Bulk, but is also allowed when one of the nodes has not joined a cluster.
	Greeting
	// Secret is like Interactive, but always uses mutual TLS, even if other traffic is unencrypted.
	Secret
)

func (c Class) wire(level certs.Level) wire.Class {
	switch {
	case c == Secret && level < certs.Prefer:
		return wire.Secret
	case c == Secret, c == Interactive:
		return wire.Interactive
	default:
		return wire.Bulk
	}
}

// Endpoint is the part of a [Method] that does not depend on its message types.
type Endpoint struct {
	// Number identifies the method on the wire and must never be reused. Name identifies it in
	// metrics and errors.
	Number uint8
	Name   string
	Class  Class

	append func(dst []byte, request any) []byte
	read   func(b []byte, request, reply any) error
}

// endpoints holds all declared methods, indexed by number. Entry 0 represents unknown methods.
var endpoints = [256]*Endpoint{{Name: "unknown"}}

// Endpoints returns the endpoints of all declared methods, ordered by number.
func Endpoints() []*Endpoint {
	var all []*Endpoint
	for _, e := range endpoints[1:] {
		if e != nil {
			all = append(all, e)
		}
	}
	return all
}

// declaredOrZero returns number if a method with that number has been declared, and 0 otherwise.
func declaredOrZero(number uint8) uint8 {
	if endpoints[number] == nil {
		return 0
	}
	return number
}

// Method is an RPC method with request type Q and reply type A. The package that defines the
// messages declares it as a package-level variable.
type Method[Q, A any] struct {
	*Endpoint
	Request Encoding[Q]
	Reply   Encoding[A]
	check   func(Q, A) error
}

// NewMethod declares a method. It panics if the number or the name is already in use.
func NewMethod[Q, A any](number uint8, name string, class Class, request Encoding[Q], reply Encoding[A]) *Method[Q, A] {
	for _, other := range Endpoints() {
		if other.Number == number || other.Name == name {
			panic(fmt.Sprintf("rpc: method %d (%s) conflicts with existing method %d (%s)",
				number, name, other.Number, other.Name))
		}
	}

	m := &Method[Q, A]{Request: request, Reply: reply}
	m.Endpoint = &Endpoint{
		Number: number,
		Name:   name,
		Class:  class,
		append: func(dst []byte, q any) []byte { return request.Append(dst, *q.(*Q)) },
		read:   func(b []byte, q, a any) (err error) { *a.(*A), err = m.read(b, *q.(*Q)); return err },
	}

	endpoints[number] = m.Endpoint
	return m
}

// WithReplyCheck sets a function that validates each reply against its request, and returns m. A
// reply that fails the check is treated as malformed.
func (m *Method[Q, A]) WithReplyCheck(check func(Q, A) error) *Method[Q, A] {
	m.check = check
	return m
}

// CheckLength returns [ErrMalformed] if a list in a reply has got elements but the request had
// want. noun names the elements in the error.
func CheckLength(noun string, got, want int) error {
	if got != want {
		return Malformed("reply has %d %s, want %d", got, noun, want)
	}
	return nil
}

// Caller sends requests to other members. It is implemented by [Transport], and by in-memory
// networks in tests. request and reply are pointers to the method's message types.
//
// If the request may have taken effect, the error wraps [ErrUnknown]. Any other error means that
// the request had no effect.
type Caller interface {
	Call(ctx context.Context, to ring.NodeID, method *Endpoint, request, reply any) error
}

// Call sends a request to a member.
func (m *Method[Q, A]) Call(ctx context.Context, c Caller, to ring.NodeID, q Q) (A, error) {
	if t, ok := c.(*Transport); ok {
		return m.callTransport(ctx, t, target{node: to}, q)
	}
	return m.callAny(ctx, c, to, q)
}

// CallAt sends a request to addr. If node is non-zero, the call fails unless that node is listening
// at addr. CallAt is used to reach nodes that are not members.
func (m *Method[Q, A]) CallAt(ctx context.Context, t *Transport, addr string, node ring.NodeID, q Q) (A, error) {
	return m.callTransport(ctx, t, target{addr, node}, q)
}

// callTransport is equivalent to [Transport.Call], but keeps the messages on the stack.
func (m *Method[Q, A]) callTransport(ctx context.Context, t *Transport, to target, q Q) (a A, err error) {
	err = t.call(ctx, to, m.Endpoint, func(dst []byte) []byte { return m.Request.Append(dst, q) },
		func(b []byte) (err error) { a, err = m.read(b, q); return err })
	return a, err
}

// read decodes and validates the reply to the request q.
func (m *Method[Q, A]) read(b []byte, q Q) (A, error) {
	a, err := m.Reply.Decode(b)
	if err == nil && m.check != nil {
		err = m.check(q, a)
	}
	if err != nil {
		var zero A
		return zero, err
	}

	return a, nil
}

func (m *Method[Q, A]) callAny(ctx context.Context, c Caller, to ring.NodeID, q Q) (a A, err error) {
	err = c.Call(ctx, to, m.Endpoint, &q, &a)
	return a, err
}

var pingMethod = NewMethod(1, "ping", Interactive, None, None)

// Ping performs an empty round trip to a member. Unlike other requests, it waits for a new
// connection even if the peer was hung or the previous dial timed out.
func Ping(ctx context.Context, c Caller, to ring.NodeID) error {
	_, err := pingMethod.Call(ctx, c, to, struct{}{})
	return err
}

// Handler serves the requests for one method.
type Handler struct {
	*Endpoint
	serve func(ctx context.Context, payload []byte, reply *wire.Buffer) error
	local func(ctx context.Context, request, reply any) error
}

// Handle returns a Handler that calls handle for each request. handle must return when its context
// is done.
func (m *Method[Q, A]) Handle(handle func(context.Context, Q) (A, error)) Handler {
	return m.HandleHeld(func(ctx context.Context, q Q) (A, Hold, error) {
		a, err := handle(ctx, q)
		return a, nil, err
	})
}

// Hold defers a reply until it calls release, which it must do exactly once. release does not
// block. If release is passed an error, that error is sent instead of the reply.
type Hold = func(release func(error))

// HandleHeld is like [Method.Handle] for replies that are computed before they may be sent, such as
// the reply to a write that has not been synced yet. No goroutine is blocked while the reply is
// deferred. The returned Hold may be nil.
func (m *Method[Q, A]) HandleHeld(handle func(context.Context, Q) (A, Hold, error)) Handler {
	return Handler{m.Endpoint,
		func(ctx context.Context, payload []byte, reply *wire.Buffer) error {
			q, err := m.Request.Decode(payload)
			if err != nil {
				return err
			}

			a, hold, err := handle(ctx, q)
			if err != nil {
				return err
			}

			reply.B = m.Reply.Append(reply.B, a)
			reply.Hold = hold
			return nil
		},
		func(ctx context.Context, request, reply any) error {
			a, hold, err := handle(ctx, *request.(*Q))
			*reply.(*A) = a
			if err != nil || hold == nil {
				return err
			}
			released := make(chan error, 1)
			hold(func(err error) { released <- err })
			return <-released
		},
	}
}

// Dispatch calls the handler for method directly, for use by an in-memory [Caller]. It returns
// [ErrNotReady] if there is no matching handler. Pings succeed without a handler.
func Dispatch(ctx context.Context, handlers []Handler, method *Endpoint, request, reply any) error {
	if method == pingMethod.Endpoint {
		return nil
	}

	for _, h := range handlers {
		if h.Endpoint == method {
			return h.local(ctx, request, reply)
		}
	}
	return notReady(method)
}

// WithDelay wraps handlers so that every reply is delayed, for use in tests. If the request's
// context is done first, the handler returns the context's error instead of the reply.
func WithDelay(handlers []Handler, delay time.Duration) []Handler {
	if delay <= 0 {
		return handlers
	}

	delayed := make([]Handler, len(handlers))
	for i, h := range handlers {
		delayed[i] = Handler{h.Endpoint, func(ctx context.Context, payload []byte, reply *wire.Buffer) error {
			err := h.serve(ctx, payload, reply)
			return cmp.Or(sleep.For(ctx, delay), err)
		}, h.local}
	}

	return delayed
}

func notReady(e *Endpoint) error {
	return fmt.Errorf("%w: this node does not serve %s yet", ErrNotReady, e.Name)
}
