package wire

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Conn is the client end of a connection.
type Conn struct {
	link
	// onRetire is called when the connection stops accepting new calls. It may run more than once.
	onRetire func(reason error)
	// These pools are per connection, because channels and timers created in one synctest bubble
	// must not be reused in another.
	calls, waiters sync.Pool

	mu      sync.Mutex
	pending map[uint64]*call
	lastID  uint64
	retired error // if non-nil, the reason why new calls are rejected
	// watched is set while the keepalive is in busy mode, because a call is pending or got no
	// reply.
	watched bool
}

// Receiver receives the result of a call, with the same meaning as the results of [Conn.Call].
// Receive must not block, because it may run on the goroutine that reads all replies on the
// connection.
type Receiver interface {
	Receive(payload []byte, err error)
}

// call is a pending request. The goroutine that removes it from Conn.pending owns it and must
// finish it.
type call struct {
	id, seq  uint64 // request ID, and the frame's sequence number in the writer
	to       Receiver
	timer    *time.Timer // stops the call at its deadline; created on first use
	hasTimer bool
}

// waiter is the Receiver used by [Conn.Call].
type waiter chan outcome

type outcome struct {
	payload []byte
	err     error
}

// Receive implements [Receiver].
func (w waiter) Receive(payload []byte, err error) { w <- outcome{payload, err} }

// Peer returns the preface that the remote node sent.
func (c *Conn) Peer() Preface { return c.peer }

// Call sends a request and waits for the reply. It takes ownership of req, and the caller owns the
// returned payload.
//
// An error returned by the peer is a [RemoteError]. Any other error means that the request had no
// effect, unless it wraps [ErrLost]. If ctx is done first, Call sends a cancellation to the peer
// and returns an error that wraps ctx.Err().
func (c *Conn) Call(ctx context.Context, method uint8, req *Buffer) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		req.Release()
		return nil, fmt.Errorf("wire: request not sent: %w", err)
	}

	w, ok := c.waiters.Get().(waiter)
	if !ok {
		w = make(waiter, 1)
	}
	defer c.waiters.Put(w)

	req.deadline, _ = ctx.Deadline()
	id := c.start(method, req, w, 0)
	select {
	case o := <-w:
		return o.payload, o.err
	case <-ctx.Done():
		c.Stop(id, ctx.Err())
		o := <-w
		return o.payload, o.err
	}
}

// Start is the asynchronous version of [Conn.Call]. The receiver is called exactly once, possibly
// before Start returns, and no later than the deadline if that is non-zero. The returned ID can be
// passed to [Conn.Stop].
func (c *Conn) Start(deadline time.Time, method uint8, req *Buffer, to Receiver) (id uint64) {
	var timeout time.Duration
	if !deadline.IsZero() {
		timeout = time.Until(deadline)
		if timeout <= 0 {
			req.Release()
			to.Receive(nil, fmt.Errorf("wire: request not sent: %w", context.DeadlineExceeded))
			return 0
		}
	}

	req.deadline = deadline
	return c.start(method, req, to, timeout)
}

// start starts a call. If timeout is non-zero, the call is stopped after that duration.
func (c *Conn) start(method uint8, req *Buffer, to Receiver, timeout time.Duration) (id uint64) {
	c.mu.Lock()
	w, err := c.send(method, req)
	if err != nil {
		c.mu.Unlock()
		to.Receive(nil, err)
		return 0
	}
	defer c.mu.Unlock()

	w.to, w.hasTimer = to, timeout > 0
	switch {
	case !w.hasTimer:
	case w.timer == nil:
		w.timer = time.AfterFunc(timeout, func() { c.Stop(w.id, context.DeadlineExceeded) })
	default:
		w.timer.Reset(timeout)
	}

	return w.id
}

// send queues a request and adds it to c.pending. c.mu must be held.
func (c *Conn) send(method uint8, req *Buffer) (*call, error) {
	if err := c.admit(req); err != nil {
		req.Release()
		return nil, err
	}

	c.lastID++
	req.h = header{id: c.lastID, kind: kindRequest, method: method, congestion: uint16(c.opts.Congestion.Level())}
	seq, err := c.out.send(req)
	if err != nil {
		return nil, c.notSentError(err)
	}
	if !c.watched {
		c.watched = true
		c.wakeKeepalive()
	}

	w, ok := c.calls.Get().(*call)
	if !ok {
		w = new(call)
	}

	w.id, w.seq = c.lastID, seq
	c.pending[w.id] = w
	c.opts.Metrics.pendingClient.Add(1)
	return w, nil
}

// admit returns an error if req cannot be sent. c.mu must be held.
func (c *Conn) admit(req *Buffer) error {
	switch {
	case req.payloadBytes() > c.opts.maxPayload:
		return fmt.Errorf("%w: request has %d bytes, limit is %d",
			ErrTooLarge, req.payloadBytes(), c.opts.maxPayload)
	case c.retired != nil:
		return fmt.Errorf("%w: %w", ErrDown, c.retired)
	case len(c.pending) >= c.opts.MaxPending:
		c.opts.Metrics.rejectedClient.Inc()
		return fmt.Errorf("%w: %d calls to this peer are pending", ErrOverloaded, len(c.pending))
	}

	return nil
}

// take removes a call from c.pending and returns it. It returns nil if the call has already been
// removed.
func (c *Conn) take(id uint64) *call {
	c.mu.Lock()
	w := c.pending[id]
	if w == nil {
		c.mu.Unlock()
		return nil
	}

	delete(c.pending, id)
	last := c.retired != nil && len(c.pending) == 0
	c.mu.Unlock()

	c.opts.Metrics.pendingClient.Add(-1)
	if last {
		c.fail(ErrClosed)
	}
	return w
}

// finish delivers the result of a call that has been removed from c.pending.
func (c *Conn) finish(w *call, payload []byte, err error) {
	to := w.to
	if !w.hasTimer || w.timer.Stop() { // if the timer has fired, it could stop the next call that reuses w
		w.to = nil
		c.calls.Put(w)
	}
	to.Receive(payload, err)
}

func (c *Conn) notSentError(err error) error {
	if errors.Is(err, ErrOverloaded) {
		c.opts.Metrics.rejectedClient.Inc()
		return fmt.Errorf("%w: the send queue to this peer is full", err)
	}
	return fmt.Errorf("%w: %w", ErrDown, err)
}

// Stop fails a call with an error that wraps cause. It does nothing if the call has already
// finished.
func (c *Conn) Stop(id uint64, cause error) {
	w := c.take(id)
	switch {
	case w == nil:
	case c.out.withdraw(w.seq):
		c.finish(w, nil, fmt.Errorf("wire: request not sent: %w", cause))
	default:
		// Cancellation is best effort. If the frame is lost, the peer only does unnecessary work.
		_ = c.out.sendControl(header{id: id, kind: kindCancel})
		c.finish(w, nil, fmt.Errorf("%w: %w", ErrLost, cause))
	}
}

// closedError returns the error for a call that was still pending when the connection closed.
func (c *Conn) closedError(seq uint64) error {
	if c.out.wasDequeued(seq) {
		return fmt.Errorf("%w: connection closed: %w", ErrLost, c.err)
	}
	return fmt.Errorf("%w: %w", ErrDown, c.err)
}

// retire stops the connection from accepting new calls. The connection is closed when its last
// pending call finishes.
func (c *Conn) retire(reason error) {
	c.mu.Lock()
	if c.retired == nil {
		c.retired = reason
	}

	idle := len(c.pending) == 0
	c.mu.Unlock()

	c.onRetire(reason)
	if idle {
		c.fail(ErrClosed)
	}
}

// onFailure fails all pending calls after the link has closed. It notifies the pool first, so that
// a caller that retries immediately gets a new connection.
func (c *Conn) onFailure(err error) {
	c.mu.Lock()
	if c.retired == nil {
		c.retired = err
	}

	waiting := c.pending
	c.pending = nil
	c.mu.Unlock()

	c.opts.Metrics.pendingClient.Add(-int64(len(waiting)))
	c.onRetire(err)
	for _, w := range waiting {
		c.finish(w, nil, c.closedError(w.seq))
	}
}

// awaitingPeer reports whether keepalive should stay in busy mode. received is true if data has
// arrived since the previous check. A cancelled call keeps the connection in busy mode until data
// arrives, so that a hung peer is detected even if every caller times out first.
func (c *Conn) awaitingPeer(received bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watched = len(c.pending) > 0 || !received
	return c.watched
}

// run reads replies until the connection closes, and then waits for the connection's goroutines to
// exit.
func (c *Conn) run() {
	c.opts.Metrics.connsClient.Add(1)
	defer c.opts.Metrics.connsClient.Add(-1)
	c.wg.Add(1)
	go c.keepalive(c.awaitingPeer)
	c.fail(c.read())
	c.wg.Wait()
}

func (c *Conn) read() error {
	for {
		h, payload, err := c.in.next()
		if err != nil {
			return err
		}

		c.opts.Metrics.framesIn.Inc()
		c.out.clock.observe(h.clock, time.Now())
		switch h.kind {
		case kindResponse:
			c.deliver(h.id, payload, nil)
		case kindError:
			c.deliver(h.id, nil, &RemoteError{Payload: payload})
		case kindPing:
			if err := c.out.sendControl(header{kind: kindPong}); err != nil {
				return err
			}
		case kindGoAway:
			c.retire(ErrGoingAway)
		}
	}
}

// deliver passes a reply to its call. The reply is dropped if the call is no longer pending.
func (c *Conn) deliver(id uint64, payload []byte, err error) {
	if w := c.take(id); w != nil {
		c.finish(w, payload, err)
	}
}
