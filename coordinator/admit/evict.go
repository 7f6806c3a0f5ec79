package admit

import (
	"cmp"
	"slices"
	"time"
)

// A reserve cannot protect against slow clients, because a few users can fill it too. Nor can a
// timeout, because a client can start again. A node therefore takes resources back from the
// requests that wait for their clients, but only when a limit has been reached.

// evict interrupts the I/O of a waiting client. s.mu must be held.
func (s *clientSet) evict(cl *Client) {
	s.remove(cl)
	cl.returned, cl.interrupted = make(chan struct{}), make(chan struct{})

	go func() {
		defer close(cl.interrupted)
		cl.conn.Interrupt(cl.returned)
	}()
}

// reclaimFor evicts slow clients if t lacks a slot or room in the window. c.mu must be held.
func (c *Controller) reclaimFor(t *Ticket) {
	if !c.hasSlotFor(t) {
		c.reclaim(claim{t.lane.parent, slots, 1, int64(c.opts.Requests)}, func() bool { return c.hasSlotFor(t) })
	}
	if !c.hasMemoryFor(t) {
		c.reclaim(claim{t.lane.parent, windowBytes, t.Bytes(), c.window}, func() bool { return c.hasMemoryFor(t) })
	}
}

// reclaimForQueued calls reclaimFor for the first request in each queue under a, and admits the
// request before a new one can take the room. c.mu must be held.
func (c *Controller) reclaimForQueued(a *account) {
	for a.queue.Len() > 0 {
		t := a.queue.Front().Value.(*Ticket)
		if c.reclaimFor(t); !c.isAdmissible(t) && !c.startTrial(t) {
			break
		}
		c.admit(t)
	}

	for _, child := range a.children {
		if child.used[queued] > 0 {
			c.reclaimForQueued(child)
		}
	}
}

// startTrial reports whether t may exceed the window because slow clients have filled it. Those
// clients make progress and should finish, but t may be prompt, which only an attempt can show. If
// t is slow too, it yields to the next request for its bucket. c.mu must be held.
func (c *Controller) startTrial(t *Ticket) bool {
	if c.hasMemoryFor(t) {
		return false
	}

	s := &c.clients
	s.mu.Lock()
	defer s.mu.Unlock()

	// The last quarter is left to light tenants.
	hasRoom := func() bool { return c.windowUsed() < c.opts.Bytes-c.opts.Bytes/4 }
	now, slowBytes := s.now(), int64(0)
	for _, cl := range slices.Backward(s.waiting) {
		switch holder := cl.holderOf(windowBytes); {
		case holder == nil || cl.waitedAt(now) < SlowTime:
		case holder == t.lane.parent && cl.Ticket.isOnTrial && !hasRoom():
			cl.forfeit()
			s.evict(cl)
		default:
			slowBytes += cl.Ticket.Bytes()
		}
	}

	t.isOnTrial = hasRoom() && c.windowUsed()-slowBytes < c.window
	if !c.isAdmissible(t) {
		t.isOnTrial = false
	}
	return t.isOnTrial
}

// A claim is the need of a bucket's account for n more of a resource that has reached its limit.
type claim struct {
	bucket   *account
	resource resource
	n, limit int64
}

// beats reports whether the claim may evict cl.
func (cm claim) beats(cl *Client, now time.Duration) bool {
	r, own := cm.resource, cm.bucket
	holder := cl.holderOf(r)
	if holder == nil || cl.waitedAt(now) < slowTransfer {
		return false
	}

	// A bucket's queued uploads would otherwise evict all of its admitted uploads whose bodies need
	// a round trip of more than startTime to begin.
	if r == windowBytes && holder == own {
		return cl.lagAt(now) >= stallTime
	}

	isSameUser := holder.parent == own.parent
	if !isSameUser {
		holder, own = holder.parent, own.parent
	}

	// A heavier tenant cannot disturb one that holds little, however bad that tenant's network is.
	if cl.isStalled(now) {
		return isSameUser && holder.used[r] >= own.used[r] || !holder.isWithinShare(r, 0, cm.limit/2)
	}
	return holder.used[r] > own.used[r]+cm.n && !holder.isWithinShare(r, 0, cm.limit)
}

// reclaim evicts the clients that cm beats until isEnough returns true, and reports whether it has.
// Their resources are free at once, although the requests take a moment to end. c.mu must be held.
func (c *Controller) reclaim(cm claim, isEnough func() bool) bool {
	s := &c.clients
	s.mu.Lock()
	defer s.mu.Unlock()

	now, r := s.now(), cm.resource
	var victims []*Client
	for _, cl := range s.waiting {
		if cm.beats(cl, now) {
			victims = append(victims, cl)
		}
	}
	if len(victims) == 0 {
		return false
	}

	// Stalled clients go first, starting with the heaviest user and bucket.
	order := func(a, b *Client) int {
		if isStalled := a.isStalled(now); isStalled != b.isStalled(now) {
			if isStalled {
				return -1
			}
			return 1
		}

		x, y := a.holderOf(r), b.holderOf(r)
		return cmp.Or(
			cmp.Compare(y.parent.used[r], x.parent.used[r]),
			cmp.Compare(y.used[r], x.used[r]),
			cmp.Compare(b.lagAt(now), a.lagAt(now)))
	}
	take := func(cl *Client) bool {
		cl.forfeit()
		s.evict(cl)
		return isEnough()
	}

	// One victim is usually enough, which saves the sorting.
	if take(slices.MinFunc(victims, order)) {
		return true
	}

	victims = slices.DeleteFunc(victims, func(cl *Client) bool { return !cm.beats(cl, now) })
	slices.SortFunc(victims, order)
	for _, cl := range victims {
		if cm.beats(cl, now) && take(cl) {
			return true
		}
	}
	return false
}

// holderOf returns the account of the bucket for which cl holds some of r, or nil if it holds none.
func (cl *Client) holderOf(r resource) *account {
	switch {
	case r == bufferBytes && cl.Buffers != nil:
		return cl.Buffers.account
	case cl.Ticket != nil && cl.Ticket.need[r] > 0:
		return cl.Ticket.lane.parent
	}
	return nil
}

// forfeit frees the resources of a waiting client. The request still releases them as usual.
func (cl *Client) forfeit() {
	if t := cl.Ticket; t != nil && t.lane != nil {
		cl.c.refund(t)
		t.need = usage{}
	}
	if b := cl.Buffers; b != nil && b.bytes > 0 {
		b.forfeited += b.bytes
		b.add(-b.bytes)
	}
}

const (
	// The limit of an overheadBudget is half of [Options.Bytes], within these bounds.
	minOverheadBytes, maxOverheadBytes = 4 << 20, 32 << 20
	// slotBytes is the overhead that the memory limit already allows for an admitted request.
	slotBytes = 64 << 10
	// waitBytes is the overhead that the memory limit allows for a place in [Controller.Waits].
	waitBytes = 40 << 10
	// searchInterval limits the CPU time of searches for victims that may find none.
	searchInterval = 25 * time.Millisecond
	// ShedConnections evicts one in shedDivisor slow requests, so that it need not search again for
	// each new connection.
	shedDivisor = 32
)

// An overheadBudget limits the total [Client.Overhead] of the clients that have waited for grace.
type overheadBudget struct {
	limit, used int64 // used includes the clients within their grace
	grace       time.Duration
	isScheduled bool // a timer will call enforce
	// Each free place of lender, unless it is nil, adds waitBytes to the limit. One change can end
	// all waits, whose responses need no more memory than the waits did.
	lender *Pool
}

func (s *clientSet) budgetOf(cl *Client) *overheadBudget {
	if cl.Stranger != "" {
		return &s.strangers
	}
	return &s.users
}

// enforce evicts clients if b is exceeded. It frees an eighth more than necessary, so that it need
// not search again for the next request. s.mu must be held.
func (s *clientSet) enforce(b *overheadBudget) {
	if b.used <= b.limit || b.isScheduled {
		return
	}

	limit := b.limit
	if b.lender != nil {
		limit += int64(b.lender.Limit()-b.lender.Len()) * waitBytes
	}
	if b.used > limit {
		s.shrink(b, limit-limit/reserveDivisor)
	}

	if b.isScheduled = b.used > b.limit; b.isScheduled {
		time.AfterFunc(searchInterval, func() {
			s.mu.Lock()
			defer s.mu.Unlock()

			b.isScheduled = false
			s.enforce(b)
		})
	}
}

// shrink evicts clients of b until those past their grace use at most target. s.mu must be held.
func (s *clientSet) shrink(b *overheadBudget, target int64) {
	ranked, total := s.rank(b.grace, func(cl *Client) int64 {
		if s.budgetOf(cl) != b {
			return 0
		}
		return cl.charge
	})

	// The last client stays, because a single response may be larger than the limit.
	for ; total > target && len(ranked) > 1; ranked = ranked[1:] {
		total -= ranked[0].charge
		s.evict(ranked[0].Client)
	}
}

// A rankedClient is a client with the weight that its owner has left when it is the client's turn.
type rankedClient struct {
	*Client
	ownerWeight int64
}

// rank returns the clients that have a weight and have waited for grace, and their total weight.
// The order is such that each eviction hits the owner who then has the most, and that owner's
// slowest client. An owner is a user, a stranger, or else a bucket. s.mu must be held.
func (s *clientSet) rank(grace time.Duration, weigh func(*Client) int64) (ranked []rankedClient, total int64) {
	now := s.now()
	for _, cl := range s.waiting {
		if cl.waitedAt(now) >= grace && weigh(cl) > 0 {
			ranked = append(ranked, rankedClient{Client: cl})
		}
	}

	byLag := func(a, b rankedClient) int { return cmp.Compare(a.lagAt(now), b.lagAt(now)) }
	slices.SortFunc(ranked, byLag)

	weights := map[string]int64{}
	for i, cl := range ranked {
		// Rounding keeps a slightly larger header from making a prompt client the heaviest.
		owner, weight := cmp.Or(cl.Stranger, cl.Tenant.User, cl.Tenant.Bucket), weigh(cl.Client)
		weights[owner] += 1 + weight/slotBytes
		ranked[i].ownerWeight = weights[owner]
		total += weight
	}

	slices.SortFunc(ranked, func(a, b rankedClient) int {
		return cmp.Or(cmp.Compare(b.ownerWeight, a.ownerWeight), byLag(b, a))
	})
	return ranked, total
}

// ShedConnections makes room on a port that has no free connection. If more than keep of the port's
// requests are slow, it evicts some and returns their Conns, whose connections the caller must
// close. The type T identifies the port.
func ShedConnections[T Conn](c *Controller, keep int) (shed []T) {
	s := &c.clients
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.waiting) <= keep || s.now() < s.nextShed {
		return nil
	}

	ranked, _ := s.rank(SlowTime, func(cl *Client) int64 {
		if _, ok := cl.conn.(T); !ok {
			return 0
		}
		return 1
	})
	if len(ranked) <= keep {
		s.nextShed = s.now() + searchInterval
		return nil
	}

	for _, cl := range ranked[:1+(len(ranked)-keep)/shedDivisor] {
		s.evict(cl.Client)
		shed = append(shed, cl.conn.(T))
	}
	return shed
}

// EvictStalled evicts the clients that are at least lag behind the minimum rate, if match returns
// true for their tenant. It is for limits that the controller does not manage. match must not
// block.
func (c *Controller) EvictStalled(lag time.Duration, match func(Tenant) bool) {
	s := &c.clients
	s.mu.Lock()
	defer s.mu.Unlock()

	now := s.now()
	for _, cl := range slices.Backward(s.waiting) {
		if cl.lagAt(now) >= lag && match(cl.Tenant) {
			s.evict(cl)
		}
	}
}
