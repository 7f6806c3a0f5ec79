package admit

import (
	"container/list"
	"context"
	"time"
)

const (
	// While other requests wait, a client has transferGrace, and the time that its bytes take at
	// minTransferRate, to send its request and receive the response.
	transferGrace   = 2 * time.Second
	minTransferRate = 4 << 20 // bytes per second
	// contentionPoll is the time between two checks of a transfer that is overdue.
	contentionPoll = 250 * time.Millisecond
)

// A Ticket is one request's share of the window. It is for one goroutine at a time.
type Ticket struct {
	c           *Controller
	bytes       int64
	wasAdmitted bool
	admittedAt  time.Time
	transfers   time.Duration // spent on the client's connection since admittedAt
	// ReadOnly marks a request that writes nothing. Such requests pass the queue, one at a time,
	// while stalled writes occupy the window.
	ReadOnly bool
	// Waited is the time that the request has spent in the queue. It counts towards its timeout.
	Waited time.Duration
}

// Ticket returns an empty ticket for a new request. The caller must release it.
func (c *Controller) Ticket() Ticket { return Ticket{c: c} }

// Bytes returns the ticket's share of the window.
func (t *Ticket) Bytes() int64 { return t.bytes }

// Wait adds n bytes to the ticket when its turn has come. It returns false, and leaves the ticket
// empty, if the queue is full, ctx ends, or MaxWait or half of the request's timeout has passed.
//
// A request that was admitted before, such as a listing that needs its next page, goes to the front
// of the queue. Its bytes are not counted while it waits, or such requests could fill the window and
// wait for each other.
func (t *Ticket) Wait(ctx context.Context, n int64, timeout time.Duration) bool {
	c := t.c
	if c == nil || n <= smallBytes {
		return true
	}
	n = min(t.bytes+n, c.opts.Bytes)
	var w *waiter
	var place *list.Element
	c.mu.Lock()
	c.used -= t.bytes
	t.bytes = 0
	switch {
	case c.used < c.window: // The queue is empty, unless this ticket's own bytes had filled the window.
		c.take(n)
	case t.ReadOnly && c.isStalled():
		c.take(n)
	case t.wasAdmitted:
		w = &waiter{n, make(chan struct{})}
		place = c.waiters.PushFront(w)
	case c.waiters.Len() < c.opts.MaxWaiters:
		w = &waiter{n, make(chan struct{})}
		place = c.waiters.PushBack(w)
	default:
		c.mu.Unlock()
		return false
	}
	if w != nil {
		c.queuedAt = time.Now()
	}
	c.admitWaiters()
	c.mu.Unlock()
	if w != nil && !t.await(ctx, w, place, min(c.opts.MaxWait, timeout/2-t.Waited)) {
		return false
	}
	t.bytes, t.wasAdmitted, t.admittedAt, t.transfers = n, true, time.Now(), 0
	return true
}

// await reports whether w is admitted within limit. If not, it removes w from the queue.
func (t *Ticket) await(ctx context.Context, w *waiter, place *list.Element, limit time.Duration) bool {
	defer func(began time.Time) { t.Waited += time.Since(began) }(time.Now())
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-w.admitted:
		return true
	case <-timer.C:
	case <-ctx.Done():
	}
	t.c.mu.Lock()
	defer t.c.mu.Unlock()
	select {
	case <-w.admitted:
		return true
	default:
		t.c.waiters.Remove(place)
		return false
	}
}

// Release returns the ticket's bytes to the window and resets Waited. The request may call Wait again.
func (t *Ticket) Release() {
	t.Waited = 0
	if t.bytes == 0 {
		return
	}
	c := t.c
	c.mu.Lock()
	defer c.mu.Unlock()
	c.adjustWindow(t.bytes, t.admittedAt, time.Since(t.admittedAt)-t.transfers)
	c.used -= t.bytes
	t.bytes = 0
	c.admitWaiters()
}

// Transfer runs io, which reads from the client or writes to it. That time does not shrink the
// window. But a few slow clients could occupy the whole window, so Transfer calls abort if the
// request has used up its time for transfers while other requests wait. abort runs on another
// goroutine, never after Transfer has returned, and must make io return.
func (t *Ticket) Transfer(io, abort func()) {
	if t.bytes == 0 {
		io()
		return
	}
	began := time.Now()
	allowed := transferGrace + time.Duration(float64(t.bytes)/minTransferRate*float64(time.Second))
	c, finished, stopped := t.c, make(chan struct{}), make(chan struct{})
	overdue := time.AfterFunc(max(allowed-t.transfers, time.Millisecond), func() {
		defer close(stopped)
		for !c.isContended() {
			select {
			case <-finished:
				return
			case <-time.After(contentionPoll):
			}
		}
		abort()
	})
	defer func() {
		if close(finished); !overdue.Stop() {
			<-stopped
		}
		t.transfers += time.Since(began)
	}()
	io()
}
