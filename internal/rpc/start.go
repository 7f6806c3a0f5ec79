package rpc

import (
	"context"
	"time"

	"starling/internal/rpc/internal/wire"
	"starling/ring"
)

// Receiver receives the result of a call. Receive must not block, because it may run on the
// goroutine that reads all replies from the peer.
type Receiver[A any] interface {
	Receive(A, error)
}

// Pending is a handle for a call started by [Method.Start]. The zero value represents a finished
// call.
type Pending struct {
	conn   *wire.Conn
	id     uint64
	cancel context.CancelFunc // set if the call runs on its own goroutine
}

// Cancel fails the call as if its context had been cancelled. It does nothing if the call has
// finished.
func (p Pending) Cancel() {
	switch {
	case p.conn != nil:
		p.conn.Stop(p.id, context.Canceled)
	case p.cancel != nil:
		p.cancel()
	}
}

// Start is the asynchronous version of [Method.Call]. The receiver is called exactly once, possibly
// before Start returns, and no later than the deadline if that is non-zero. If a connection is
// already open, no goroutine waits for the reply, which makes Start cheaper than running Call in a
// goroutine.
func (m *Method[Q, A]) Start(c Caller, to ring.NodeID, deadline time.Time, q Q, r Receiver[A]) Pending {
	if t, ok := c.(*Transport); ok {
		if conn, at := t.existingConn(to, m.Endpoint); conn != nil {
			b := t.encode(m.Endpoint, func(dst []byte) []byte { return m.Request.Append(dst, q) })
			return Pending{
				conn: conn,
				id:   conn.Start(deadline, m.Number, b, &asyncCall[Q, A]{t, m, at, q, r}),
			}
		}
	}
	return m.startGoroutine(c, to, deadline, q, r)
}

// startGoroutine runs the call on a new goroutine.
func (m *Method[Q, A]) startGoroutine(c Caller, to ring.NodeID, deadline time.Time, q Q, r Receiver[A]) Pending {
	ctx, cancel := DetachedContext(context.Background(), deadline)
	go func() {
		defer cancel()
		r.Receive(m.Call(ctx, c, to, q))
	}()
	return Pending{cancel: cancel}
}

// DetachedContext returns a context that has the values of parent but is not cancelled with it. The
// context expires at deadline, unless deadline is zero.
func DetachedContext(parent context.Context, deadline time.Time) (context.Context, context.CancelFunc) {
	if deadline.IsZero() {
		return context.WithCancel(context.WithoutCancel(parent))
	}
	return context.WithDeadline(context.WithoutCancel(parent), deadline)
}

// SentAt takes a handler's context and returns the earliest time at which its request could have
// been sent. The result uses this node's monotonic clock and does not depend on any wall clock.
func SentAt(ctx context.Context) time.Time { return wire.SentAt(ctx) }

// existingConn returns the open connection for a request to a member, or nil if the request cannot
// be sent immediately.
func (t *Transport) existingConn(node ring.NodeID, e *Endpoint) (*wire.Conn, target) {
	to, err := t.resolve(target{node: node}, e)
	if err != nil {
		return nil, to
	}

	conn := t.pool.Lookup(to.addr, e.Class.wire(t.opts.Certs.Level()))
	if conn == nil || conn.Peer().Node != node {
		return nil, to
	}
	return conn, to
}

// asyncCall holds the state needed to decode the reply of a call started by [Method.Start].
type asyncCall[Q, A any] struct {
	transport *Transport
	method    *Method[Q, A]
	to        target
	request   Q
	receiver  Receiver[A]
}

// Receive implements [wire.Receiver].
func (c *asyncCall[Q, A]) Receive(payload []byte, err error) {
	var reply A
	err = c.transport.decode(context.Background(), c.to, c.method.Endpoint, payload, err, func(b []byte) (err error) {
		reply, err = c.method.read(b, c.request)
		return err
	})
	c.transport.clientRequests.count(c.method.Number, clientResult(err))
	c.receiver.Receive(reply, err)
}
