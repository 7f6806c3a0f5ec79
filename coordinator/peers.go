package coordinator

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"starling/coordinator/breaker"
	"starling/internal/rpc"
	"starling/ring"
)

const (
	// pingTimeout limits a ping to a peer that is not usable.
	pingTimeout = time.Second
	// hintsFullBackoff is how long to stop storing hints for a member after all nodes have run out
	// of space for them. Hints are dropped during this time.
	hintsFullBackoff = 500 * time.Millisecond
)

// peer holds the health and metrics of another member.
type peer struct {
	*peerMetrics
	mu sync.Mutex
	// health is guarded by mu.
	health *breaker.Peer
	// fullUntil is the end of this member's hintsFullBackoff. It is guarded by mu.
	fullUntil time.Time
	// slowUntil is the time until which consensus rounds do not wait for an optional vote from
	// this member, because it was recently slow. It is guarded by mu.
	slowUntil time.Time
}

// peer returns the record of a member, creating it if necessary.
func (c *Coordinator) peer(id ring.NodeID) *peer {
	if p, ok := c.peers.Load(id); ok {
		return p.(*peer)
	}
	p := &peer{peerMetrics: newPeerMetrics(c.opts.PeerName(id)), health: breaker.New(breaker.Config{})}
	actual, _ := c.peers.LoadOrStore(id, p)
	return actual.(*peer)
}

// OtherMembers returns all members except this node, in the order of the ring's member list.
func (c *Coordinator) OtherMembers() (ids []ring.NodeID) {
	if v := c.replica.View(); v != nil {
		for _, m := range v.Ring().Members() {
			if m.ID != c.self {
				ids = append(ids, m.ID)
			}
		}
	}
	return ids
}

// prunePeers drops the records of peers that are not in members or have been renamed.
func (c *Coordinator) prunePeers(members []ring.NodeID) {
	for key, p := range c.peers.Range {
		if id := key.(ring.NodeID); !slices.Contains(members, id) || p.(*peer).name != c.opts.PeerName(id) {
			c.peers.Delete(id)
		}
	}
}

// outcomeOf classifies the result of a call for the peer's circuit breaker. ctxEnded is true if the
// caller's context has ended.
func outcomeOf(err error, ctxEnded bool) breaker.Outcome {
	_, isQuorumErr := errors.AsType[*QuorumError](err)
	switch {
	case err == nil, isQuorumErr: // A QuorumError means that other nodes failed, not this peer.
		return breaker.OK
	case ctxEnded || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled):
		return breaker.Expired
	case errors.Is(err, rpc.ErrUnreachable):
		return breaker.Unreachable
	case errors.Is(err, rpc.ErrOverloaded):
		return breaker.Busy
	case errors.Is(err, rpc.ErrUnknown):
		return breaker.Lost
	default:
		return breaker.OK // A rejection still shows that the peer is responsive.
	}
}

// classOf maps request types to latency classes. Batched reads are not in the Read class, because
// their latency would distort the percentile that triggers hedging of single reads.
var classOf = [numOps]breaker.Class{
	opRead:           breaker.Read,
	opReplicate:      breaker.Write,
	opForward:        breaker.Write,
	opList:           breaker.List,
	opReadBatch:      breaker.Write,
	opReplicateBatch: breaker.Write,
	opForwardBatch:   breaker.Write,
	opSettle:         breaker.Write,
}

// trackCall runs call, a request to a peer, and records it in the peer's metrics and health.
// Requests in a batch are not recorded here, because their shared message is.
func (c *Coordinator) trackCall(ctx context.Context, to ring.NodeID, op int, call func() error) error {
	if batchOf(ctx) != nil {
		return call()
	}
	t := c.beginTiming(to, op)
	err := call()
	t.end(err, ctx.Err() != nil)
	return err
}

// timing tracks a message to a peer from when it is sent until the response arrives. If peer is
// nil, the request is part of a message that has its own timing.
type timing struct {
	c     *Coordinator
	to    ring.NodeID
	peer  *peer
	op    int
	began time.Time
}

func (c *Coordinator) beginTiming(to ring.NodeID, op int) timing {
	t := timing{c, to, c.peer(to), op, time.Now()}
	t.peer.mu.Lock()
	defer t.peer.mu.Unlock()
	t.peer.health.Begin(t.began)
	return t
}

func (t *timing) end(err error, ctxEnded bool) {
	if t.peer == nil {
		return
	}

	p := t.peer
	elapsed := time.Since(t.began)

	p.mu.Lock()
	before := p.health.Breaker()
	p.health.End(t.began.Add(elapsed), classOf[t.op], elapsed, outcomeOf(err, ctxEnded))
	after := p.health.Breaker()
	p.mu.Unlock()

	if after != before {
		t.c.onBreakerChange(t.to, before, after, err)
	}

	t.c.metrics.recordCall(p.peerMetrics, t.op, resultOf(err), elapsed)
}

func (c *Coordinator) onBreakerChange(id ring.NodeID, before, after breaker.State, err error) {
	p := c.peer(id)
	p.breaker.Set(float64(after))
	if after == breaker.Open {
		p.opened.Inc()
		c.suspects.Store(id, nil)
	}

	level := slog.LevelDebug
	if after == breaker.Open || after == breaker.Closed {
		level = slog.LevelInfo
	}

	c.opts.Logger.Log(context.Background(), level, "coordinator: circuit breaker of a peer changed state",
		"peer", c.opts.PeerName(id),
		"from", before.String(), "to", after.String(), "err", err)
}

// isUsable reports whether requests should be sent to a node now. It is always true for this node.
func (c *Coordinator) isUsable(id ring.NodeID) bool {
	if id == c.self {
		return true
	}

	alive := c.opts.Membership.Alive(id)
	p := c.peer(id)

	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Usable(time.Now(), alive)
}

// isHalfOpen reports whether a node's circuit breaker is half open: the node has responded to a
// ping, and a trial request is in flight or may be sent.
func (c *Coordinator) isHalfOpen(id ring.NodeID) bool {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Breaker() == breaker.HalfOpen
}

// cost returns the expected cost of a request of the given class to a node. Lower is better. This
// node is cheapest, unless its disk hangs.
func (c *Coordinator) cost(id ring.NodeID, class breaker.Class) time.Duration {
	if id == c.self {
		if c.disk.hasHung(diskPatience) {
			return diskPatience
		}
		return -1
	}

	p, now := c.peer(id), time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	cost := p.health.Cost(now, class)
	if silence := p.health.Silence(now); silence >= minPatience {
		cost += silence
	}
	return cost
}

// readP95 returns a peer's 95th percentile read latency, or 0 if it is unknown.
func (c *Coordinator) readP95(id ring.NodeID) time.Duration {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.P95(time.Now(), breaker.Read)
}

// rankNodes returns the indexes of nodes in the order in which to try them: this node, the usable
// peers by cost, and then the unusable peers. Peers of equal cost rotate between calls. numUsable
// is the number of usable nodes.
func (c *Coordinator) rankNodes(nodes []ring.NodeID, class breaker.Class) (order []int, numUsable int) {
	type choice struct {
		node      int
		numUsable bool
		cost      time.Duration
	}

	choices := make([]choice, 0, 8) // on the stack
	offset := int(c.rotation.Add(1))
	for k := range nodes {
		i := (offset + k) % len(nodes)
		ch := choice{node: i, numUsable: c.isUsable(nodes[i])}
		if ch.numUsable {
			ch.cost = c.cost(nodes[i], class)
			numUsable++
		}
		choices = append(choices, ch)
	}

	slices.SortStableFunc(choices, func(a, b choice) int {
		switch {
		case a.numUsable != b.numUsable && a.numUsable:
			return -1
		case a.numUsable != b.numUsable:
			return 1
		case a.cost < b.cost:
			return -1
		case a.cost > b.cost:
			return 1
		default:
			return 0
		}
	})

	order = make([]int, len(nodes))
	for k, ch := range choices {
		order[k] = ch.node
	}

	return order, numUsable
}

// checksPerTick is the number of members whose health is checked in rotation on each tick. Members
// that are suspected to be down are checked in addition.
const checksPerTick = 16

// pingSuspects pings the members that a circuit breaker or the failure detector has marked
// unusable, so that they can recover without putting a client request at risk. It checks the
// suspects on every tick and the other members in rotation, so the cost of a tick does not grow
// with the cluster.
func (c *Coordinator) pingSuspects(ctx context.Context, members []ring.NodeID, tick int) {
	for i := range min(len(members), checksPerTick) {
		c.checkPeer(ctx, members[(tick%len(members)*checksPerTick+i)%len(members)])
	}

	for key := range c.suspects.Range {
		if id := key.(ring.NodeID); !slices.Contains(members, id) || !c.checkPeer(ctx, id) {
			c.suspects.Delete(id) // If its breaker has just opened, the rotation adds it again.
		}
	}
}

// checkPeer pings a member if a ping is due, and reports whether the member should be checked again
// on the next tick.
func (c *Coordinator) checkPeer(ctx context.Context, id ring.NodeID) (suspect bool) {
	alive := c.opts.Membership.Alive(id)
	p := c.peer(id)

	p.mu.Lock()
	due := p.health.ProbeDue(time.Now(), alive)
	suspect = !alive || p.health.Breaker() != breaker.Closed
	p.mu.Unlock()

	if suspect {
		c.suspects.LoadOrStore(id, nil)
	}
	if due && c.tasks.start(1) {
		go c.ping(ctx, id)
	}
	return suspect
}

func (c *Coordinator) ping(ctx context.Context, id ring.NodeID) {
	defer c.tasks.done(1)
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	start := time.Now()
	err := rpc.Ping(ctx, c.opts.Peers, id)
	p := c.peer(id)

	p.mu.Lock()
	before := p.health.Breaker()
	p.health.RecordProbe(time.Now(), time.Since(start), err == nil)
	after := p.health.Breaker()
	p.mu.Unlock()

	if after != before {
		c.onBreakerChange(id, before, after, err)
	}
}

// hasRoomForHints reports whether to try storing a hint for id. It is false for hintsFullBackoff
// after markHintsFull.
func (c *Coordinator) hasRoomForHints(id ring.NodeID) bool {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return !time.Now().Before(p.fullUntil)
}

// markHintsFull records that no node had space for a hint for id.
func (c *Coordinator) markHintsFull(id ring.NodeID) {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fullUntil = time.Now().Add(hintsFullBackoff)
}

// Peers returns this node's view of the health of the other members, in the order of the ring's
// member list.
func (c *Coordinator) Peers() (peers []PeerStatus) {
	for _, id := range c.OtherMembers() {
		alive := c.opts.Membership.Alive(id)
		p := c.peer(id)
		now := time.Now()

		p.mu.Lock()
		s := p.health.Snapshot(now)
		usable := p.health.Usable(now, alive)
		p.mu.Unlock()

		peers = append(peers, PeerStatus{
			Node:     id,
			Usable:   usable,
			Breaker:  s.Breaker,
			InFlight: s.InFlight,
			ReadP95:  s.ReadP95,
			WriteP95: s.WriteP95,
		})
	}

	return peers
}

// hedges is the budget for hedged reads. It is safe for concurrent use.
type hedges struct {
	mu     *sync.Mutex
	budget *breaker.Budget
}

// hedgeBurst is the number of hedged reads allowed in a burst.
const hedgeBurst = 16

func newHedges(perMille int) hedges {
	return hedges{mu: new(sync.Mutex), budget: breaker.NewBudget(perMille, hedgeBurst)}
}

func (h hedges) earn() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.budget.Earn()
}

func (h hedges) spend() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.budget.Spend()
}

// hasRespondedWithin reports whether a peer has responded to a request during the last d.
func (c *Coordinator) hasRespondedWithin(id ring.NodeID, d time.Duration) bool {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.health.RespondedAt()) <= d
}
