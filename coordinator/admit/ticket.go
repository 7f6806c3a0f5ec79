package admit

import (
	"cmp"
	"container/list"
	"context"
	"time"

	"github.com/cespare/xxhash/v2"
)

// A Ticket is the admission of one request. It is not safe for concurrent use, and must not be
// copied between Wait and Release.
type Ticket struct {
	c *Controller
	// Tenant is charged for the next call to Wait.
	Tenant Tenant
	// Waited is the time that the request has spent in the queue. It counts towards its timeout.
	Waited time.Duration

	work        Work
	need        usage
	lane        *account // nil unless the request is queued or admitted
	wasAdmitted bool
	transfers   time.Duration // time spent on client I/O since the admission

	// The remaining fields are guarded by c.mu.
	elem     *list.Element // in lane.queue, while the request is queued
	admitted chan struct{} // closed when a queued request is admitted
	lease    lease
	// isOnTrial is true if [Controller.startTrial] has admitted the request.
	isOnTrial bool
	// serial is the key of the work, and hasBusyKey is true if that key was busy on arrival.
	serial     serialKey
	hasBusyKey bool
}

// Ticket returns an empty ticket for a new request. The caller must release it.
func (c *Controller) Ticket(t Tenant) Ticket { return Ticket{c: c, Tenant: t} }

// Bytes returns the number of bytes that the ticket has reserved in the window.
func (t *Ticket) Bytes() int64 { return t.need[windowBytes] }

// Kind returns the kind of the latest work for which the request has sought admission.
func (t *Ticket) Kind() Kind { return t.work.Kind }

// Wait blocks until the request may do w, but at most for half of its timeout. If it returns one of
// this package's errors, or the error of ctx, the ticket is empty.
//
// An admitted request that needs more goes to the front of its lane. It keeps the bytes that it has
// reserved, but they are not counted while it waits, because otherwise such requests could fill the
// window and deadlock. After Release, a request such as a long listing takes turns with new ones.
func (t *Ticket) Wait(ctx context.Context, w Work, timeout time.Duration) error {
	c := t.c
	if w.Kind == RangeRead || w.Kind == Listing || w.Kind == Query {
		w.deadRows = t.meanDeadRows().Load()
	}

	need := w.need(c.LimitsMemory())
	if t.lane != nil && need[windowBytes] == 0 && need[load] <= 2*t.need[load] && need[listings] <= t.need[listings] {
		return nil // The first estimate was close enough.
	}
	if !t.wasAdmitted && c.IsLowOnMemory() {
		return ErrLowMemory
	}

	need[windowBytes] = min(need[windowBytes]+t.Bytes(), c.opts.Bytes)
	isQueued, err := c.enter(t, w, need)
	if isQueued {
		limit := timeout/2 - t.Waited
		if t.Bytes() > 0 {
			limit = min(limit, c.opts.MaxWait)
		}
		err = t.await(ctx, limit)
	}

	t.wasAdmitted = t.wasAdmitted || err == nil
	t.transfers = 0
	return err
}

// await waits up to limit for the admission of a queued request.
func (t *Ticket) await(ctx context.Context, limit time.Duration) error {
	defer func(began time.Time) {
		waited := time.Since(began)
		t.Waited += waited
		t.c.queuedMicros.Add(uint64(waited.Microseconds()))
	}(time.Now())

	timer := time.NewTimer(limit)
	defer timer.Stop()

	select {
	case <-t.admitted:
		return nil
	case <-timer.C:
	case <-ctx.Done():
	}

	c := t.c
	c.mu.Lock()
	defer c.mu.Unlock()

	if t.elem == nil {
		return nil
	}

	err := cmp.Or(ctx.Err(), c.shortageFor(t))
	c.dequeue(t)
	c.closeLane(t)
	return err
}

// EndScan reports that a page has been fetched. Another listing can then start while a slow client
// receives this page. deadRows is the number of deleted and expired rows that the owners have read.
// It cannot be known in advance, so the tenant's next pages are charged for its moving average.
func (t *Ticket) EndScan(deadRows int) {
	t.meanDeadRows().observe(int64(deadRows))

	c := t.c
	c.mu.Lock()
	defer c.mu.Unlock()

	t.lane.add(listings, -t.need[listings])
	t.need[listings] = 0
	c.admitQueued()
}

func (t *Ticket) meanDeadRows() *meanSize {
	hash := xxhash.Sum64String(t.Tenant.User)*31 + xxhash.Sum64String(t.Tenant.Bucket)
	return &t.c.tenantDeadRows[hash%uint64(len(t.c.tenantDeadRows))]
}

// Release ends the admitted work and resets Waited. The request may call Wait again.
func (t *Ticket) Release() {
	t.Waited = 0
	if t.lane == nil {
		return
	}

	c, now := t.c, time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	elapsed := now.Sub(t.lease.began) - t.transfers
	if t.Bytes() > 0 && !t.hasBusyKey {
		c.adjustWindow(t.Bytes(), t.lease.began, elapsed)
	}

	switch {
	case t.hasBusyKey:
		c.limiter.relax(now)
	case t.work.Kind != Watch && t.work.Kind != Census: // Their latency says little about the load.
		c.limiter.observe(t.lease, elapsed, now)
	}

	c.refund(t)
	c.admitShares(t.lane)
	c.closeLane(t)
	c.admitQueued()
}

// beginTransfer lets the lease of a bulk request end early while it waits for its client. A few
// slow uploads would otherwise make an idle node seem saturated.
func (t *Ticket) beginTransfer() {
	if t.need[load] < bulkCost {
		return
	}

	t.c.mu.Lock()
	defer t.c.mu.Unlock()

	t.lease.expires = time.Now().Add(slowTransfer - t.transfers)
	if t.transfers >= slowTransfer {
		t.c.endLease(t)
	}
}

// endTransfer excludes a transfer from the latency that adjusts the limits. It counts a bulk
// request as load again, because its work follows the upload.
func (t *Ticket) endTransfer(elapsed time.Duration) {
	t.transfers += elapsed
	if t.need[load] < bulkCost {
		return
	}

	t.c.mu.Lock()
	defer t.c.mu.Unlock()

	t.lease.expires = t.lease.began.Add(t.transfers + leaseTargets*t.lease.target)
	if t.lease.index < 0 {
		t.c.trackLease(t)
		t.lane.add(load, t.need[load])
	}
}
