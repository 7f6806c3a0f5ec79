package rpc

import (
	"context"
	"fmt"
	"time"

	"starling/internal/certs"
	"starling/internal/rpc/internal/wire"
	"starling/ring"
)

// Class keeps what fills a connection away from what somebody waits for: each has a
// connection of its own.
type Class uint8

const (
	// Interactive is what somebody waits for, and is small.
	Interactive Class = iota
	// Bulk is what carries objects, or says something of thousands of keys. That may
	// take some MB, which would delay a quorum behind it; and nobody who asks for such a
	// thing minds waiting behind a page of objects.
	Bulk
	// Greeting is Bulk, for nodes without a common cluster too.
	Greeting
	// Secret is Interactive, but sent and served over mutual TLS only, even while other traffic is plain.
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

// Endpoint is what a [Method] is without the types of its messages.
type Endpoint struct {
	// Number is that of the requests on the wire, never given anew, and Name what they
	// are called in metrics and errors.
	Number uint8
	Name   string
	Class  Class

	append func(dst []byte, request any) []byte
	read   func(b []byte, request, reply any) error
}

// endpoints are all methods of this program by number. The first stands for those that
// it has never heard of.
var endpoints = [256]*Endpoint{{Name: "unknown"}}

// Endpoints are those of all methods, by number.
func Endpoints() []*Endpoint {
	var all []*Endpoint
	for _, e := range endpoints[1:] {
		if e != nil {
			all = append(all, e)
		}
	}
	return all
}

// known is that number, or 0 for a method that this program has never heard of.
func known(number uint8) uint8 {
	if endpoints[number] == nil {
		return 0
	}
	return number
}

// Method is one kind of request between nodes, with its answer. The package that owns
// the messages has it as a variable.
type Method[Q, A any] struct {
	*Endpoint
	Request Encoding[Q]
	Reply   Encoding[A]
	check   func(Q, A) error
}

// NewMethod declares a method. A number or a name that is taken is a mistake in the
// program, and panics.
func NewMethod[Q, A any](number uint8, name string, class Class, request Encoding[Q], reply Encoding[A]) *Method[Q, A] {
	for _, other := range Endpoints() {
		if other.Number == number || other.Name == name {
			panic(fmt.Sprintf("rpc: method %d, %s, is declared already: %d, %s", number, name, other.Number, other.Name))
		}
	}
	m := &Method[Q, A]{Request: request, Reply: reply}
	m.Endpoint = &Endpoint{Number: number, Name: name, Class: class,
		append: func(dst []byte, q any) []byte { return request.Append(dst, *q.(*Q)) },
		read:   func(b []byte, q, a any) (err error) { *a.(*A), err = m.read(b, *q.(*Q)); return err },
	}
	endpoints[number] = m.Endpoint
	return m
}

// Checked refuses replies that do not fit their requests, as malformed ones.
func (m *Method[Q, A]) Checked(check func(Q, A) error) *Method[Q, A] {
	m.check = check
	return m
}

// SameLength is [ErrMalformed] for a list of a reply that is not as long as that of
// the request.
func SameLength(what string, got, want int) error {
	if got != want {
		return Malformed("%d %s, asked for %d", got, what, want)
	}
	return nil
}

// Caller carries requests to other members. [Transport] does; tests have networks in
// memory. request and reply are pointers to the messages of the method.
//
// The error of a call that may have had an effect wraps [ErrUnknown]; every other error
// means that nothing happened there.
type Caller interface {
	Call(ctx context.Context, to ring.NodeID, method *Endpoint, request, reply any) error
}

// Call sends a request to a member.
func (m *Method[Q, A]) Call(ctx context.Context, c Caller, to ring.NodeID, q Q) (A, error) {
	if t, ok := c.(*Transport); ok {
		return m.over(ctx, t, target{node: to}, q)
	}
	return m.callAny(ctx, c, to, q)
}

// CallAt sends a request to who answers at an address, which must be that node unless
// it is zero. It is for nodes that are no members, or not yet.
func (m *Method[Q, A]) CallAt(ctx context.Context, t *Transport, addr string, node ring.NodeID, q Q) (A, error) {
	return m.over(ctx, t, target{addr, node}, q)
}

// over does what [Transport.Call] does, with the messages on the stack.
func (m *Method[Q, A]) over(ctx context.Context, t *Transport, to target, q Q) (a A, err error) {
	err = t.call(ctx, to, m.Endpoint, func(dst []byte) []byte { return m.Request.Append(dst, q) },
		func(b []byte) (err error) { a, err = m.read(b, q); return err })
	return a, err
}

// read decodes the reply to a request.
func (m *Method[Q, A]) read(b []byte, q Q) (A, error) {
	a, err := m.Reply.Decode(b)
	if err == nil && m.check != nil {
		err = m.check(q, a)
	}
	if err != nil {
		var none A
		return none, err
	}
	return a, nil
}

func (m *Method[Q, A]) callAny(ctx context.Context, c Caller, to ring.NodeID, q Q) (a A, err error) {
	err = c.Call(ctx, to, m.Endpoint, &q, &a)
	return a, err
}

var pingMethod = NewMethod(1, "ping", Interactive, None, None)

// Ping is a round trip that asks nothing. Unlike other requests it waits for a dial to
// a peer that was hung or did not answer the last one.
func Ping(ctx context.Context, c Caller, to ring.NodeID) error {
	_, err := pingMethod.Call(ctx, c, to, struct{}{})
	return err
}

// Handler answers the requests of one method.
type Handler struct {
	*Endpoint
	serve func(ctx context.Context, payload []byte, reply *wire.Buffer) error
	local func(ctx context.Context, request, reply any) error
}

// Handle has a function answer the requests. It must end when its context does.
func (m *Method[Q, A]) Handle(handle func(context.Context, Q) (A, error)) Handler {
	return m.HandleHeld(func(ctx context.Context, q Q) (A, Hold, error) {
		a, err := handle(ctx, q)
		return a, nil, err
	})
}

// Hold keeps an answer back until it calls release, once, which does not block. An error is sent
// in place of the answer.
type Hold = func(release func(error))

// HandleHeld is [Method.Handle] for answers that are known before they may be sent, as that to a
// write is before its sync. No goroutine waits for them. The Hold may be nil.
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
			reply.B, reply.Hold = m.Reply.Append(reply.B, a), hold
			return nil
		},
		func(ctx context.Context, request, reply any) error {
			a, hold, err := handle(ctx, *request.(*Q))
			if *reply.(*A) = a; err != nil || hold == nil {
				return err
			}
			released := make(chan error, 1)
			hold(func(err error) { released <- err })
			return <-released
		},
	}
}

// Answer carries out a request of a [Caller] that has no wire, and fails with
// [ErrNotReady] if none of the handlers is for it. A ping needs none.
func Answer(ctx context.Context, handlers []Handler, method *Endpoint, request, reply any) error {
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

// Delayed holds every answer back, in tests. When the deadline comes first the answer is
// that, and not one that comes just in time.
func Delayed(handlers []Handler, delay time.Duration) []Handler {
	if delay <= 0 {
		return handlers
	}
	late := make([]Handler, len(handlers))
	for i, h := range handlers {
		late[i] = Handler{h.Endpoint, func(ctx context.Context, payload []byte, reply *wire.Buffer) error {
			err := h.serve(ctx, payload, reply)
			timer := time.NewTimer(delay)
			defer timer.Stop()
			select {
			case <-timer.C:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}, h.local}
	}
	return late
}

func notReady(e *Endpoint) error {
	return fmt.Errorf("%w: this node does not serve %s yet", ErrNotReady, e.Name)
}
