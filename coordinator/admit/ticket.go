package admit

import (
	"container/list"
	"context"
	"time"
)

const (
	// While other requests are queued, a client must send its request and receive the response
	// within transferGrace plus the time needed to transfer the data at minTransferRate.
	transferGrace   = 2 * time.Second
	minTransferRate = 4 << 20 // bytes per second
	// contentionPoll is how often a transfer that has exceeded its time limit checks whether other
	// requests are queued.
	contentionPoll = 250 * time.Millisecond
)

// A Ticket is the memory reservation of one request. It is not safe for concurrent use.
type Ticket struct {
	c           *Controller
	bytes       int64
	wasAdmitted bool
	admittedAt  time.Time
	transfers   time.Duration // time spent on client I/O since admittedAt
	// ReadOnly marks a request that writes nothing. When stalled writes fill the window, read-only
	// requests bypass the queue one at a time.
	ReadOnly bool
	// Waited is the time that the request has spent in the queue. It counts towards its timeout.
	Waited time.Duration
}

// Ticket returns an empty ticket for a new request. The caller must release it.
func (c *Controller) Ticket() Ticket { return Ticket{c: c} }

// Bytes returns the number of bytes that the ticket has reserved.
func (t *Ticket) Bytes() int64 { return t.bytes }

// Wait blocks until the request is admitted, and then reserves n more bytes. It returns false and
// leaves the ticket empty if the queue is full, ctx is done, or the wait exceeds MaxWait or half of
// the request's timeout.
//
// A request that has been admitted before, such as a listing that needs its next page, goes to the
// front of the queue. Its existing reservation is released while it waits, because otherwise such
// requests could fill the window and deadlock.
func (t *Ticket) Wait(ctx context.Context, n int64, timeout time.Duration) bool {
	c := t.c
	if c == nil || n <= smallBytes {
		return true
	}

	n = min(t.bytes+n, c.opts.Bytes)
	var w *waiter
	var elem *list.Element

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
		elem = c.waiters.PushFront(w)
	case c.waiters.Len() < c.opts.MaxWaiters:
		w = &waiter{n, make(chan struct{})}
		elem = c.waiters.PushBack(w)
	default:
		c.mu.Unlock()
		return false
	}

	if w != nil {
		c.queuedAt = time.Now()
	}

	c.admitWaiters()
	c.mu.Unlock()

	if w != nil && !t.await(ctx, w, elem, min(c.opts.MaxWait, timeout/2-t.Waited)) {
		return false
	}

	t.bytes = n
	t.wasAdmitted = true
	t.admittedAt = time.Now()
	t.transfers = 0
	return true
}

// await reports whether w is admitted within limit. If not, it removes w from the queue.
func (t *Ticket) await(ctx context.Context, w *waiter, elem *list.Element, limit time.Duration) bool {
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
		t.c.waiters.Remove(elem)
		return false
	}
}

// Release returns the ticket's bytes to the window and resets Waited. The request may call Wait
// again.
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

// Transfer calls io, which reads from or writes to the client. The time spent in io is excluded
// from the latency used to adjust the window. To keep a few slow clients from occupying the whole
// window, Transfer calls abort if the request exceeds its I/O time limit while other requests are
// queued. abort must cause io to return. It runs on another goroutine, and never after Transfer has
// returned.
func (t *Ticket) Transfer(io, abort func()) {
	if t.bytes == 0 {
		io()
		return
	}

	began := time.Now()
	allowed := transferGrace + time.Duration(float64(t.bytes)/minTransferRate*float64(time.Second))
	c := t.c
	finished := make(chan struct{})
	stopped := make(chan struct{})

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
		close(finished)
		if !overdue.Stop() {
			<-stopped
		}
		t.transfers += time.Since(began)
	}()
	io()
}
