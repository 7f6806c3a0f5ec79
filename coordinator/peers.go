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

// Pings go to peers that a breaker keeps requests from.
const (
	pingTimeout = time.Second
	// fullPause is how long hints for a member are dropped without an attempt to
	// place them, after nobody had room for one.
	fullPause = 500 * time.Millisecond
)

// peer is what the coordinator knows of another member.
type peer struct {
	*peerMetrics
	mu sync.Mutex
	// health is guarded by mu.
	health *breaker.Peer
	// fullUntil: nobody had room for this member's hints; guarded by mu.
	fullUntil time.Time
	// tardyUntil: rounds do not wait for a vote of this member that they can do without; guarded by mu.
	tardyUntil time.Time
}

// peer finds a member's record.
func (c *Coordinator) peer(id ring.NodeID) *peer {
	if p, ok := c.peers.Load(id); ok {
		return p.(*peer)
	}
	p := &peer{peerMetrics: newPeerMetrics(c.opts.PeerName(id)), health: breaker.New(breaker.Config{})}
	actual, _ := c.peers.LoadOrStore(id, p)
	return actual.(*peer)
}

// Others lists the members but for this node, in the order of the ring's member list.
func (c *Coordinator) Others() (ids []ring.NodeID) {
	if v := c.replica.View(); v != nil {
		for _, m := range v.Ring().Members() {
			if m.ID != c.self {
				ids = append(ids, m.ID)
			}
		}
	}
	return ids
}

// forgetPeers drops the records of all but these members, and of those that were renamed.
func (c *Coordinator) forgetPeers(members []ring.NodeID) {
	for key, p := range c.peers.Range {
		if id := key.(ring.NodeID); !slices.Contains(members, id) || p.(*peer).name != c.opts.PeerName(id) {
			c.peers.Delete(id)
		}
	}
}

// outcomeOf says what an error of a call tells about the peer.
func outcomeOf(err error, gaveUp bool) breaker.Outcome {
	_, others := errors.AsType[*QuorumError](err)
	switch {
	case err == nil, others: // other nodes failed the peer
		return breaker.OK
	case gaveUp || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled):
		return breaker.Expired
	case errors.Is(err, rpc.ErrUnreachable):
		return breaker.Unreachable
	case errors.Is(err, rpc.ErrOverloaded):
		return breaker.Busy
	case errors.Is(err, rpc.ErrUnknown):
		return breaker.Lost
	default:
		return breaker.OK // a refusal is an answer
	}
}

// Messages of batches are no reads here: how long many keys take must not move
// the percentile by which single reads are hedged.
var classOf = [numOps]breaker.Class{opRead: breaker.Read, opReplicate: breaker.Write, opForward: breaker.Write, opList: breaker.List,
	opReadBatch: breaker.Write, opReplicateBatch: breaker.Write, opForwardBatch: breaker.Write, opClaim: breaker.Write}

// timed runs one request to a peer, counts it, and lets the peer's health
// learn from it. That of an operation of a batch is part of a message, for which
// that is done.
func (c *Coordinator) timed(ctx context.Context, to ring.NodeID, op int, call func() error) error {
	if batchOf(ctx) != nil {
		return call()
	}
	return c.timedAs(ctx, to, op, call)
}

// timedAs is timed for what is a message of its own.
func (c *Coordinator) timedAs(ctx context.Context, to ring.NodeID, op int, call func() error) error {
	t := c.beginTiming(to, op)
	err := call()
	t.end(err, ctx.Err() != nil)
	return err
}

// timing is a message to a peer from when it is sent until its answer.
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

func (t *timing) end(err error, gaveUp bool) {
	p, took := t.peer, time.Since(t.began)
	p.mu.Lock()
	before := p.health.Breaker()
	p.health.End(t.began.Add(took), classOf[t.op], took, outcomeOf(err, gaveUp))
	after := p.health.Breaker()
	p.mu.Unlock()
	if after != before {
		t.c.breakerMoved(t.to, before, after, err)
	}
	p.duration[t.op].Observe(took.Seconds())
	p.results[t.op][resultOf(err)].Inc()
}

func (c *Coordinator) breakerMoved(id ring.NodeID, before, after breaker.State, err error) {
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
	c.opts.Logger.Log(context.Background(), level, "coordinator: breaker of a peer", "peer", c.opts.PeerName(id),
		"from", before.String(), "to", after.String(), "err", err)
}

// usable says whether requests go to a node now. This node always is.
func (c *Coordinator) usable(id ring.NodeID) bool {
	if id == c.self {
		return true
	}
	alive := c.opts.Membership.Alive(id)
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Usable(time.Now(), alive)
}

// tried says whether a node's breaker is half open: it has answered a ping, and
// the first request to it is under way or may be sent.
func (c *Coordinator) tried(id ring.NodeID) bool {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Breaker() == breaker.HalfOpen
}

// cost orders peers for requests of a class: the cheapest first.
func (c *Coordinator) cost(id ring.NodeID, class breaker.Class) time.Duration {
	if id == c.self {
		return -1
	}
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Cost(time.Now(), class)
}

// readP95 is the 95th percentile of a peer's answers to reads; 0: not known.
func (c *Coordinator) readP95(id ring.NodeID) time.Duration {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.P95(time.Now(), breaker.Read)
}

// preferred orders nodes, given by number, for requests of a class: this node,
// then the usable ones by cost, equals taking turns, then the others. usable is
// how many come before the others.
func (c *Coordinator) preferred(nodes []ring.NodeID, class breaker.Class) (order []int, usable int) {
	type choice struct {
		node   int
		usable bool
		cost   time.Duration
	}
	choices := make([]choice, 0, 8) // on the stack
	turn := int(c.turn.Add(1))
	for k := range nodes {
		i := (turn + k) % len(nodes)
		ch := choice{node: i, usable: c.usable(nodes[i])}
		if ch.usable {
			ch.cost = c.cost(nodes[i], class)
			usable++
		}
		choices = append(choices, ch)
	}
	slices.SortStableFunc(choices, func(a, b choice) int {
		switch {
		case a.usable != b.usable && a.usable:
			return -1
		case a.usable != b.usable:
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
	return order, usable
}

// checksPerBeat is how many members one beat checks, apart from the suspects.
const checksPerBeat = 16

// pingDue pings the members that breakers, or the failure detector, keep
// requests from, so that they are used again without a request at stake. It checks
// the suspects at every beat and the others in turns, so that a beat costs the same
// in a cluster of any size.
func (c *Coordinator) pingDue(ctx context.Context, members []ring.NodeID, beat int) {
	for i := range min(len(members), checksPerBeat) {
		c.checkPeer(ctx, members[(beat%len(members)*checksPerBeat+i)%len(members)])
	}
	for key := range c.suspects.Range {
		if id := key.(ring.NodeID); !slices.Contains(members, id) || !c.checkPeer(ctx, id) {
			c.suspects.Delete(id) // if its breaker has opened just now, its turn brings it back
		}
	}
}

// checkPeer pings a member if that is due, and reports whether it is a suspect.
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
	p.health.Probed(time.Now(), time.Since(start), err == nil)
	after := p.health.Breaker()
	p.mu.Unlock()
	if after != before {
		c.breakerMoved(id, before, after, err)
	}
}

// roomForHints says whether a hint for a node is worth trying.
func (c *Coordinator) roomForHints(id ring.NodeID) bool {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return !time.Now().Before(p.fullUntil)
}

// hintsFull notes that nobody had room for a hint for this node.
func (c *Coordinator) hintsFull(id ring.NodeID) {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fullUntil = time.Now().Add(fullPause)
}

// Peers is how the other members look from here, in the order of the ring's
// member list.
func (c *Coordinator) Peers() (peers []PeerStatus) {
	for _, id := range c.Others() {
		alive := c.opts.Membership.Alive(id)
		p, now := c.peer(id), time.Now()
		p.mu.Lock()
		s := p.health.Snapshot(now)
		usable := p.health.Usable(now, alive)
		p.mu.Unlock()
		peers = append(peers, PeerStatus{Node: id, Usable: usable, Breaker: s.Breaker, InFlight: s.InFlight,
			ReadP95: s.ReadP95, WriteP95: s.WriteP95})
	}
	return peers
}

// hedges is the budget of hedged reads.
type hedges struct {
	mu     *sync.Mutex
	budget *breaker.Budget
}

// hedgeBurst is how many hedges may come at once.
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
