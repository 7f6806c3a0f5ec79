package admit

import (
	"cmp"
	"container/list"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// The errors of [Ticket.Wait]. They are never wrapped.
var (
	// ErrBusy means that the tenant sends more work than its share of a saturated node.
	ErrBusy = errors.New("admit: the node is saturated")
	// ErrTooManyRequests means that [Options.Requests] is reached, and the tenant has its share.
	ErrTooManyRequests = errors.New("admit: too many requests are in progress")
	// ErrNoMemory means that the window has had no room for the request.
	ErrNoMemory = errors.New("admit: no memory is available for the request")
	// ErrLowMemory means that [Options.LowMemory] has returned true.
	ErrLowMemory = errors.New("admit: the process is close to its memory limit")
)

// leasePoll is how often leases are checked while requests are queued.
const leasePoll = 10 * time.Millisecond

// Options configures a [Controller]. No field may be negative.
type Options struct {
	// Requests limits the admitted requests, and Queued the queued requests. The default of each is
	// 1,024.
	Requests, Queued int
	// Waits and Feeds are the sizes of the two pools. The defaults are 1,024 and 64.
	Waits, Feeds int
	// Bytes limits the total size of all [Buffers], and separately of all [Hold] values. The window
	// is at most half of it, which leaves room for requests that grow after they are admitted. The
	// default is 256 MiB.
	Bytes int64

	// MinWindowBytes is the minimum size of the window. It is zero if there is no memory limit.
	MinWindowBytes int64
	// MaxWait is the maximum time that a request may wait for the window. It is the same for all
	// protocols, because otherwise only the requests with the longest timeouts would reach the
	// front of a full queue.
	MaxWait time.Duration
	// The window shrinks when an admitted request takes longer than TargetLatency.
	TargetLatency time.Duration
	// LowMemory, if set, reports whether the process is short of memory. While it returns true, all
	// new requests are rejected.
	LowMemory func() bool
	// IsCPUBusy, if set, is a function from [NewCPUMonitor].
	IsCPUBusy func() bool
}

// A Controller decides when requests are admitted. It is safe for concurrent use.
type Controller struct {
	queuedMicros atomic.Uint64

	// Waits holds the requests that wait for a change. Change feeds need a place in both pools.
	Waits, Feeds Pool

	opts                 Options
	minWindow, maxWindow int64
	meanRow              meanSize
	bucketRows           [1024]meanSize // by the hash of the bucket's name
	tenantDeadRows       [1024]meanSize // by the hash of the tenant

	mu                sync.Mutex
	requests, buffers ledger
	limiter           limiter
	leased            []*Ticket // the admitted requests that count as load
	isPolling         bool      // a call to pollLeases is scheduled
	// serialRequests counts the admitted and queued requests of each serial key.
	serialRequests map[serialKey]int

	window, held  int64 // bytes
	shrunkAt      time.Time
	windowTakenAt time.Time // when a large request was last admitted

	clients clientSet
}

// New returns a Controller whose window starts at its maximum size.
func New(o Options) *Controller {
	o.Requests, o.Queued = cmp.Or(o.Requests, 1024), cmp.Or(o.Queued, 1024)
	o.Waits, o.Feeds = cmp.Or(o.Waits, 1024), cmp.Or(o.Feeds, 64)
	o.Bytes = cmp.Or(o.Bytes, 256<<20)
	overhead := min(max(o.Bytes/2, minOverheadBytes), maxOverheadBytes)

	c := &Controller{
		Waits:          Pool{limit: o.Waits},
		Feeds:          Pool{limit: o.Feeds},
		opts:           o,
		minWindow:      min(o.MinWindowBytes, o.Bytes/2),
		maxWindow:      o.Bytes / 2,
		window:         o.Bytes / 2,
		limiter:        limiter{limit: restingLoad, checkCPU: o.IsCPUBusy},
		windowTakenAt:  time.Now(),
		serialRequests: map[serialKey]int{},
		clients: clientSet{
			origin: time.Now(),
			// One change can end thousands of waits, whose responses then take a moment to send.
			users:     overheadBudget{limit: overhead, grace: SlowTime},
			strangers: overheadBudget{limit: overhead},
		},
	}

	c.clients.users.lender = &c.Waits
	return c
}

// MaxRequests returns [Options.Requests].
func (c *Controller) MaxRequests() int { return c.opts.Requests }

// MaxBytes returns [Options.Bytes].
func (c *Controller) MaxBytes() int64 { return c.opts.Bytes }

// IsLowOnMemory returns the result of [Options.LowMemory].
func (c *Controller) IsLowOnMemory() bool { return c.opts.LowMemory != nil && c.opts.LowMemory() }

// Stats is a snapshot of a [Controller].
type Stats struct {
	// Requests and Queued count the admitted and the queued requests.
	Requests, Queued int64
	// BufferBytes is the total size of all [Buffers].
	BufferBytes int64
	// UsedBytes is the part of the window that tickets and holds have reserved.
	WindowBytes, UsedBytes int64
}

// QueuedMicros returns the total time that requests have spent in the queue, in microseconds.
func (c *Controller) QueuedMicros() uint64 { return c.queuedMicros.Load() }

// Stats returns the current state.
func (c *Controller) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()

	return Stats{
		Requests:    c.requests.root.used[slots],
		Queued:      c.requests.root.used[queued],
		BufferBytes: c.buffers.root.used[bufferBytes],
		WindowBytes: c.window,
		UsedBytes:   c.windowUsed(),
	}
}

// SlotsUsed returns the fraction of [Options.Requests] that is in use, from 0 to 1.
func (c *Controller) SlotsUsed() float64 {
	return min(1, float64(c.Stats().Requests)/float64(c.opts.Requests))
}

// IsLight reports whether t would have at most half of its share of the admitted and queued
// requests if it sent one more. It is also light within its share of floor requests.
func (c *Controller) IsLight(t Tenant, floor int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	bucket := c.requests.open(t.User, t.Bucket)
	defer c.requests.close(bucket)
	return bucket.isWithinShare(entries, 0, max(c.requests.root.used[entries]/2, int64(floor)))
}

// enter replaces the work of t, and admits, queues or rejects it.
func (c *Controller) enter(t *Ticket, w Work, need usage) (isQueued bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	isGrowing := t.lane != nil
	if isGrowing {
		c.refund(t)
		c.closeLane(t)
		defer c.admitQueued()
	}

	c.limiter.noteTenant(t.Tenant, c.isSaturated())
	t.work, t.need, t.isOnTrial = w, need, false
	c.openLane(t)
	c.reclaimFor(t)

	isFirst := isGrowing || t.lane.queue.Len() == 0 || c.passesStall(t)
	switch {
	case isFirst && c.isAdmissible(t):
		c.admit(t)
		return false, nil
	case t.wasAdmitted:
	case !c.hasSlotFor(t):
		err = ErrTooManyRequests
	case !c.requests.fits(t.lane, queued, 1, int64(c.opts.Queued)):
		err = c.shortageFor(t)
	}

	if err != nil {
		c.closeLane(t)
		return false, err
	}

	c.enqueue(t, isGrowing)
	return true, nil
}

// The remaining methods require c.mu, except for pollLeases.

func (c *Controller) isSaturated() bool { return c.requests.root.used[load] >= c.limiter.limit }

func (c *Controller) hasSlotFor(t *Ticket) bool {
	return c.requests.fits(t.lane, slots, t.need[slots], int64(c.opts.Requests))
}

func (c *Controller) isAdmissible(t *Ticket) bool {
	if t.need[censuses] > 0 && (t.lane.used[censuses] > 0 || c.requests.root.used[censuses] >= maxCensuses) {
		return false
	}

	return (!c.isSaturated() || t.lane.isWithinShare(load, t.need[load], c.limiter.limit)) &&
		c.hasSlotFor(t) && c.hasMemoryFor(t) && c.requests.fits(t.lane, listings, t.need[listings], maxListings)
}

// shortageFor returns the reason why t cannot be admitted.
func (c *Controller) shortageFor(t *Ticket) error {
	if !c.hasMemoryFor(t) {
		return ErrNoMemory
	}
	return ErrBusy
}

func (c *Controller) enqueue(t *Ticket, isGrowing bool) {
	switch queue := &t.lane.queue; {
	case isGrowing:
		t.elem = queue.PushFront(t)
	case t.wasAdmitted && queue.Len() > 0:
		t.elem = queue.InsertAfter(t, nextTurn(queue))
	default:
		t.elem = queue.PushBack(t)
	}

	t.admitted = make(chan struct{})
	t.lane.add(queued, 1)

	if !c.isPolling {
		c.isPolling = true
		time.AfterFunc(0, c.pollLeases)
	}
}

// nextTurn returns the element of a non-empty queue behind which a request waits for its next step.
// Such requests keep their order and alternate with new ones, so that neither group starves.
func nextTurn(queue *list.List) *list.Element {
	turn := queue.Back()
	for e := turn; e != nil && !e.Value.(*Ticket).wasAdmitted; e = e.Prev() {
		turn = e
	}
	return turn
}

func (c *Controller) dequeue(t *Ticket) {
	t.lane.queue.Remove(t.elem)
	t.lane.add(queued, -1)
	t.elem = nil
}

// admit charges t to its lane, and wakes it if it is queued.
func (c *Controller) admit(t *Ticket) {
	now := time.Now()
	t.lease = c.limiter.grant(t.work.Kind, t.need[load], c.requests.root.used[load], now)
	c.trackLease(t)

	turn := c.requests.root.lastTurn + 1
	for a := t.lane; a != nil; a = a.parent {
		a.lastTurn = turn
		for r, n := range t.need {
			a.used[r] += n
		}
	}

	if t.Bytes() > 0 {
		c.windowTakenAt = now
	}
	if t.elem != nil {
		c.dequeue(t)
		close(t.admitted)
	}
}

// refund undoes the charge of admit.
func (c *Controller) refund(t *Ticket) {
	c.endLease(t)
	for _, r := range [...]resource{slots, listings, censuses, windowBytes} {
		t.lane.add(r, -t.need[r])
	}
}

func (c *Controller) trackLease(t *Ticket) {
	t.lease.index = len(c.leased)
	c.leased = append(c.leased, t)
}

func (c *Controller) endLease(t *Ticket) {
	i, last := t.lease.index, len(c.leased)-1
	if i < 0 {
		return
	}

	c.leased[i] = c.leased[last]
	c.leased[i].lease.index = i
	c.leased[last] = nil
	c.leased = c.leased[:last]

	t.lease.index = -1
	t.lane.add(load, -t.need[load])
}

// admitQueued admits queued requests in a fair order until the node is saturated.
func (c *Controller) admitQueued() {
	for c.requests.root.used[queued] > 0 {
		if c.isSaturated() {
			c.limiter.round.isLimited = true
			return
		}

		t := c.nextAdmissible(&c.requests.root)
		if t == nil {
			return
		}
		c.admit(t)
	}
}

// admitShares admits the queued requests under a up to their shares, if the node is saturated. One
// expensive request would otherwise stop all other lanes until it ends.
func (c *Controller) admitShares(a *account) {
	for c.isSaturated() {
		t := c.nextAdmissible(a)
		if t == nil {
			return
		}
		c.admit(t)
	}
}

// nextAdmissible returns the queued request under a that should run next, or nil if none may run.
func (c *Controller) nextAdmissible(a *account) (next *Ticket) {
	if front := a.queue.Front(); front != nil && c.isAdmissible(front.Value.(*Ticket)) {
		return front.Value.(*Ticket)
	}

	var best *account
	for _, child := range a.children {
		if child.used[queued] == 0 || best != nil && !child.precedes(best) {
			continue
		}
		if t := c.nextAdmissible(child); t != nil {
			best, next = child, t
		}
	}
	return next
}

// pollLeases ends the expired leases, and repeats itself while requests are queued.
func (c *Controller) pollLeases() {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := time.Now()
	for i := len(c.leased) - 1; i >= 0; i-- {
		if t := c.leased[i]; t.lease.hasExpired(now) {
			c.endLease(t)
		}
	}

	c.admitQueued()
	c.admitShares(&c.requests.root) // Shares grow when other tenants leave.
	c.reclaimForQueued(&c.requests.root)

	if c.isPolling = c.requests.root.used[queued] > 0; c.isPolling {
		time.AfterFunc(leasePoll, c.pollLeases)
	}
}
