package wire

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Conn is the calling end of a connection.
type Conn struct {
	link
	onRetire func(reason error) // no longer for new calls; may run more than once
	// The pools are not shared: channels and timers of a test's bubble must not get into another.
	calls, waiters sync.Pool

	mu      sync.Mutex
	pending map[uint64]*call
	lastID  uint64
	retired error // why no new call is taken
	watched bool  // keepalive looks often: a call waits, or went unanswered
}

// Receiver takes the outcome of a call: the results of [Conn.Call]. It must not wait for anything,
// because it may be called by the goroutine that reads the replies to all others.
type Receiver interface {
	Receive(payload []byte, err error)
}

// call is one request that waits. Whoever takes it out of pending owns it, and finishes it.
type call struct {
	id, seq uint64 // of the request, and of its frame in the writer
	to      Receiver
	timer   *time.Timer // ends it at its deadline; nil until it has had one
	timed   bool
}

// waiter is the Receiver of [Conn.Call].
type waiter chan outcome

type outcome struct {
	payload []byte
	err     error
}

// Receive implements [Receiver].
func (w waiter) Receive(payload []byte, err error) { w <- outcome{payload, err} }

// Peer is what the other side said of itself.
func (c *Conn) Peer() Preface { return c.peer }

// Version is the protocol version that both sides speak.
func (c *Conn) Version() uint16 { return c.version }

// Call sends a request and waits for its reply, whose payload the caller owns.
// It takes req over. The errors are those of the package's first invariant: a
// [RemoteError] is the peer's own answer; of the rest only one that wraps
// [ErrLost] leaves open whether the request had an effect. When ctx ends, the
// error wraps ctx.Err and the peer is told to stop.
func (c *Conn) Call(ctx context.Context, method uint8, req *Buffer) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		req.Release()
		return nil, fmt.Errorf("wire: not sent: %w", err)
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

// Start is [Conn.Call] without a goroutine that waits. The receiver is called exactly once: by the
// deadline, unless that is zero, and perhaps before Start returns. The ID is for [Conn.Stop].
func (c *Conn) Start(deadline time.Time, method uint8, req *Buffer, to Receiver) (id uint64) {
	var timeout time.Duration
	if !deadline.IsZero() {
		if timeout = time.Until(deadline); timeout <= 0 {
			req.Release()
			to.Receive(nil, fmt.Errorf("wire: not sent: %w", context.DeadlineExceeded))
			return 0
		}
	}
	req.deadline = deadline
	return c.start(method, req, to, timeout)
}

// start begins a call that is stopped after timeout, unless that is 0.
func (c *Conn) start(method uint8, req *Buffer, to Receiver, timeout time.Duration) (id uint64) {
	c.mu.Lock()
	w, err := c.send(method, req)
	if err != nil {
		c.mu.Unlock()
		to.Receive(nil, err)
		return 0
	}
	defer c.mu.Unlock()
	switch w.to, w.timed = to, timeout > 0; {
	case !w.timed:
	case w.timer == nil:
		w.timer = time.AfterFunc(timeout, func() { c.Stop(w.id, context.DeadlineExceeded) })
	default:
		w.timer.Reset(timeout)
	}
	return w.id
}

// send queues a request, and enters it into the table of those that wait. mu is held.
func (c *Conn) send(method uint8, req *Buffer) (*call, error) {
	if err := c.admit(req); err != nil {
		req.Release()
		return nil, err
	}
	c.lastID++
	req.h = header{id: c.lastID, kind: kindRequest, method: method}
	seq, err := c.out.send(req)
	if err != nil {
		return nil, c.notSent(err)
	}
	if !c.watched {
		c.watched = true
		c.hurry()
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

// admit says why a request cannot be sent. mu is held.
func (c *Conn) admit(req *Buffer) error {
	switch {
	case req.payloadBytes() > c.opts.maxPayload:
		return fmt.Errorf("%w: request of %d bytes, at most %d", ErrTooLarge, req.payloadBytes(), c.opts.maxPayload)
	case c.retired != nil:
		return fmt.Errorf("%w: %w", ErrDown, c.retired)
	case len(c.pending) >= c.opts.MaxPending:
		c.opts.Metrics.refusedClient.Inc()
		return fmt.Errorf("%w: %d calls wait for this peer", ErrOverloaded, len(c.pending))
	}
	return nil
}

// take removes a call from the table; nil: somebody else did.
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

// finish hands over the outcome of a call that was taken.
func (c *Conn) finish(w *call, payload []byte, err error) {
	to := w.to
	if !w.timed || w.timer.Stop() { // or the timer could stop the next call in its place
		w.to = nil
		c.calls.Put(w)
	}
	to.Receive(payload, err)
}

func (c *Conn) notSent(err error) error {
	if errors.Is(err, ErrOverloaded) {
		c.opts.Metrics.refusedClient.Inc()
		return fmt.Errorf("%w: the send queue to this peer is full", err)
	}
	return fmt.Errorf("%w: %w", ErrDown, err)
}

// Stop ends a call with an error that wraps why, unless it has ended.
func (c *Conn) Stop(id uint64, why error) {
	w := c.take(id)
	switch {
	case w == nil:
	case c.out.withdraw(w.seq):
		c.finish(w, nil, fmt.Errorf("wire: not sent: %w", why))
	default:
		// Advice only: the peer that does not get it does work for nothing.
		_ = c.out.control(header{id: id, kind: kindCancel})
		c.finish(w, nil, fmt.Errorf("%w: %w", ErrLost, why))
	}
}

// ended is the end of a call whose connection ended first.
func (c *Conn) ended(seq uint64) error {
	if c.out.handed(seq) {
		return fmt.Errorf("%w: connection ended: %w", ErrLost, c.err)
	}
	return fmt.Errorf("%w: %w", ErrDown, c.err)
}

// retire takes the connection out of use for new calls; it ends with the last
// one that waits.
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

// failed runs when the link has ended: nobody waits any longer. Those that did
// hear of it when the pool has, so that who tries again gets another connection.
func (c *Conn) failed(err error) {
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
		c.finish(w, nil, c.ended(w.seq))
	}
}

// owing is for keepalive: whether the peer owes a sign of life, given whether
// it was heard since the look before. A call that its caller gave up leaves the
// question open: the next ones are to know.
func (c *Conn) owing(heard bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watched = len(c.pending) > 0 || !heard
	return c.watched
}

// run reads replies until the connection ends, and returns when all that
// belongs to it has.
func (c *Conn) run() {
	c.opts.Metrics.connsClient.Add(1)
	defer c.opts.Metrics.connsClient.Add(-1)
	c.wg.Add(1)
	go c.keepalive(c.owing)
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
			if err := c.out.control(header{kind: kindPong}); err != nil {
				return err
			}
		case kindGoAway:
			c.retire(ErrGoingAway)
		}
	}
}

// deliver hands a reply to its call. One that nobody waits for any more is
// dropped.
func (c *Conn) deliver(id uint64, payload []byte, err error) {
	if w := c.take(id); w != nil {
		c.finish(w, payload, err)
	}
}
