package rpc

import (
	"context"
	"time"

	"starling/internal/rpc/internal/wire"
	"starling/ring"
)

// Receiver takes the results of a call. It must not wait for anything, because it may be
// called by the goroutine that reads all replies of the peer.
type Receiver[A any] interface {
	Receive(A, error)
}

// Pending is a call that was started. The zero Pending is one that has ended.
type Pending struct {
	conn   *wire.Conn
	id     uint64
	cancel context.CancelFunc // of a call that has a goroutine
}

// Cancel ends the call as the cancellation of a context would, unless it has ended.
func (p Pending) Cancel() {
	switch {
	case p.conn != nil:
		p.conn.Stop(p.id, context.Canceled)
	case p.cancel != nil:
		p.cancel()
	}
}

// Start is [Method.Call] for a caller that goes on. The receiver is called exactly once: by the
// deadline, unless that is zero, and perhaps before Start returns. Over an open connection
// no goroutine waits for the reply, which is what makes this cheaper than a go statement.
func (m *Method[Q, A]) Start(c Caller, to ring.NodeID, deadline time.Time, q Q, r Receiver[A]) Pending {
	if t, ok := c.(*Transport); ok {
		if conn, at := t.open(to, m.Endpoint); conn != nil {
			b := t.encode(m.Endpoint, func(dst []byte) []byte { return m.Request.Append(dst, q) })
			return Pending{conn: conn, id: conn.Start(deadline, m.Number, b, &started[Q, A]{t, m, at, q, r})}
		}
	}
	return m.await(c, to, deadline, q, r)
}

// await has a goroutine make the call.
func (m *Method[Q, A]) await(c Caller, to ring.NodeID, deadline time.Time, q Q, r Receiver[A]) Pending {
	ctx, cancel := Until(context.Background(), deadline)
	go func() {
		defer cancel()
		r.Receive(m.Call(ctx, c, to, q))
	}()
	return Pending{cancel: cancel}
}

// Until returns a context with the values of parent, which ends at the deadline, unless that
// is zero, and not with its parent.
func Until(parent context.Context, deadline time.Time) (context.Context, context.CancelFunc) {
	if deadline.IsZero() {
		return context.WithCancel(context.WithoutCancel(parent))
	}
	return context.WithDeadline(context.WithoutCancel(parent), deadline)
}

// SentAt returns, for the context of a handler, the earliest time at which its request can have been
// sent. The result is on this node's monotonic clock, and does not depend on any wall clock.
func SentAt(ctx context.Context) time.Time { return wire.SentAt(ctx) }

// open is the connection for a request to a member, or nil if that cannot be sent at once.
func (t *Transport) open(node ring.NodeID, e *Endpoint) (*wire.Conn, target) {
	to, err := t.locate(target{node: node}, e)
	if err != nil {
		return nil, to
	}
	conn := t.pool.Open(to.addr, e.Class.wire(t.opts.Certs.Level()))
	if conn == nil || conn.Peer().Node != node {
		return nil, to
	}
	return conn, to
}

// started is a call on the wire.
type started[Q, A any] struct {
	transport *Transport
	method    *Method[Q, A]
	to        target
	request   Q
	receiver  Receiver[A]
}

// Receive implements [wire.Receiver].
func (s *started[Q, A]) Receive(payload []byte, err error) {
	var reply A
	err = s.transport.decode(context.Background(), s.to, s.method.Endpoint, payload, err, func(b []byte) (err error) {
		reply, err = s.method.read(b, s.request)
		return err
	})
	s.transport.called.count(s.method.Number, clientResult(err))
	s.receiver.Receive(reply, err)
}
