// Package peers tracks the health of the other members, and of this node's disk. It decides which
// nodes receive requests, in which order they are tried, and when a slow node is bypassed. Its
// inputs are the failure detector and the outcomes of this node's own calls, which package breaker
// evaluates. None of its decisions changes the ownership of a key or the size of a quorum.
package peers

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/coordinator/breaker"
	"starling/internal/rpc"
	"starling/internal/workers"
	"starling/ring"
	"starling/store/replica"
)

const (
	// TickInterval is the time between calls to [Tracker.Tick]. These ticks account for most of the
	// CPU use of an idle node.
	TickInterval = 100 * time.Millisecond
	// HedgeBurst is the number of hedged reads allowed in a burst.
	HedgeBurst = 16
	// pingTimeout limits a ping to a peer that is not usable.
	pingTimeout = time.Second
	// HintsFullBackoff is how long to stop storing hints for a member after all nodes have run out
	// of space for them. Hints are dropped during this time.
	HintsFullBackoff = 500 * time.Millisecond
)

// Membership provides information about the other members.
type Membership interface {
	// Alive reports whether the failure detector considers the member up. It may be wrong.
	Alive(id ring.NodeID) bool
	// Refresh exchanges cluster maps with a member. If it returns nil, both nodes route requests by
	// the merged map.
	Refresh(ctx context.Context, id ring.NodeID) error
}

// Options configures a [Tracker]. Only Metrics may be nil.
type Options struct {
	Replica    *replica.Replica
	Peers      rpc.Caller
	Membership Membership
	// Tasks tracks the goroutines that send pings.
	Tasks *workers.Group
	// Hints is true if fallbacks may vote in place of the owners that are down.
	Hints bool
	// HedgePerMille is the number of hedged requests allowed per 1000 reads.
	HedgePerMille int
	// PeerName returns a peer's label in metrics and logs.
	PeerName func(ring.NodeID) string
	Logger   *slog.Logger
	Metrics  prometheus.Registerer
}

// A Tracker holds the health of all nodes as this node observes it. It is safe for concurrent use.
type Tracker struct {
	opts    Options
	self    ring.NodeID
	metrics metrics

	peers     sync.Map      // ring.NodeID → *peer
	suspects  sync.Map      // IDs of the peers that are checked on every tick; see pingSuspects
	rotation  atomic.Uint32 // rotates among equally good peers
	disk      diskMonitor
	quorum    quorumState
	roundTime atomic.Int64 // a time.Duration; see RoundTime

	hedgeMu sync.Mutex
	hedges  *breaker.Budget

	// Only Tick uses these fields. others lists the members of view, apart from this node.
	view   *ring.View
	others []ring.NodeID
	ticks  int
}

// New returns a tracker, and registers its metrics.
func New(o Options) *Tracker {
	t := &Tracker{opts: o, self: o.Replica.Self(), hedges: breaker.NewBudget(o.HedgePerMille, HedgeBurst)}
	t.metrics.init(o.Metrics, peerCollector{t})
	return t
}

// Tick checks the disk, and pings the peers that are not usable. One goroutine must call it every
// [TickInterval]. The pings end with ctx.
func (t *Tracker) Tick(ctx context.Context) {
	if v := t.opts.Replica.View(); v != t.view {
		t.view, t.others = v, t.OtherMembers()
		t.prunePeers(t.others)
	}

	t.disk.observe(t.opts.Replica.PendingWrites())
	t.pingSuspects(ctx, t.others, t.ticks)
	t.updateWriteQuorum()

	if t.ticks%(1+len(t.others)/checksPerTick) == 0 { // once for each rotation of pingSuspects
		t.updateRoundTime()
	}
	t.ticks++
}

// OtherMembers returns all members except this node, in the order of the ring's member list.
func (t *Tracker) OtherMembers() (ids []ring.NodeID) {
	if v := t.opts.Replica.View(); v != nil {
		for _, m := range v.Ring().Members() {
			if m.ID != t.self {
				ids = append(ids, m.ID)
			}
		}
	}
	return ids
}

// Refresh exchanges cluster maps with a peer that has rejected a request, and reports whether the
// exchange succeeded.
func (t *Tracker) Refresh(ctx context.Context, id ring.NodeID) bool {
	err := t.opts.Membership.Refresh(ctx, id)
	if err != nil {
		t.opts.Logger.Debug("coordinator: failed to exchange cluster maps after a peer rejected a request",
			"peer", t.opts.PeerName(id), "err", err)
	}
	return err == nil
}

// peer holds the health and metrics of another member.
type peer struct {
	*peerMetrics
	mu sync.Mutex
	// health is guarded by mu.
	health *breaker.Peer
	// fullUntil is the end of this member's HintsFullBackoff. It is guarded by mu.
	fullUntil time.Time
	// slowUntil is the time until which consensus rounds do not wait for an optional vote from
	// this member, because it was recently slow. It is guarded by mu.
	slowUntil time.Time
}

// peer returns the record of a member, creating it if necessary.
func (t *Tracker) peer(id ring.NodeID) *peer {
	if p, ok := t.peers.Load(id); ok {
		return p.(*peer)
	}

	p := &peer{peerMetrics: newPeerMetrics(t.opts.PeerName(id)), health: breaker.New()}
	if !t.IsInZone(id) {
		// Otherwise a node that has just started would take the other zones for silent.
		p.health.AssumeDistant()
	}

	actual, _ := t.peers.LoadOrStore(id, p)
	return actual.(*peer)
}

// prunePeers drops the records of peers that are not in members or have been renamed.
func (t *Tracker) prunePeers(members []ring.NodeID) {
	for key, p := range t.peers.Range {
		if id := key.(ring.NodeID); !slices.Contains(members, id) || p.(*peer).name != t.opts.PeerName(id) {
			t.peers.Delete(id)
		}
	}
}

// A quorumError is the failure of a request that a peer has coordinated.
type quorumError interface {
	error
	MayHaveApplied() bool
}

// outcomeOf classifies the result of a call for the peer's circuit breaker. ctxEnded is true if the
// caller's context has ended.
func outcomeOf(err error, ctxEnded bool) breaker.Outcome {
	_, isQuorumErr := errors.AsType[quorumError](err)
	switch {
	case err == nil, isQuorumErr: // Other nodes have failed, not this peer.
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
	OpRead:           breaker.Read,
	OpReplicate:      breaker.Write,
	OpForward:        breaker.Write,
	OpList:           breaker.List,
	OpReadBatch:      breaker.Write,
	OpReplicateBatch: breaker.Write,
	OpForwardBatch:   breaker.Write,
	OpSettle:         breaker.Write,
}

// A Call tracks a message to a peer from when it is sent until the response arrives. The zero Call
// records nothing.
type Call struct {
	tracker *Tracker
	to      ring.NodeID
	peer    *peer
	op      Op
	began   time.Time
}

// Begin records that a message is being sent to a peer. The caller must call [Call.End].
func (t *Tracker) Begin(to ring.NodeID, op Op) Call {
	var onward time.Duration
	if op == OpForward || op == OpForwardBatch {
		onward = onwardRounds * t.RoundTime()
	}

	call := Call{t, to, t.peer(to), op, time.Now()}
	call.peer.mu.Lock()
	defer call.peer.mu.Unlock()
	call.peer.health.Begin(call.began, onward)
	return call
}

// End records the outcome of the call. ctxEnded is true if the caller's context has ended.
func (call *Call) End(err error, ctxEnded bool) {
	if call.peer == nil {
		return
	}

	p := call.peer
	elapsed := time.Since(call.began)
	now := call.began.Add(elapsed)

	p.mu.Lock()
	if err == nil && (call.op == OpRead || call.op == OpReplicate) {
		p.health.RecordRoundTrip(now, elapsed)
	}

	before := p.health.Breaker()
	p.health.End(now, classOf[call.op], elapsed, outcomeOf(err, ctxEnded))
	after := p.health.Breaker()
	p.mu.Unlock()

	if after != before {
		call.tracker.onBreakerChange(call.to, before, after, err)
	}

	call.tracker.metrics.recordCall(p.peerMetrics, call.op, ResultOf(err), elapsed)
}

func (t *Tracker) onBreakerChange(id ring.NodeID, before, after breaker.State, err error) {
	p := t.peer(id)
	p.breaker.Set(float64(after))
	if after == breaker.Open {
		p.opened.Inc()
		t.suspects.Store(id, nil)

		// The client whose write has just failed may send a read before the next tick.
		t.updateWriteQuorum()
	}

	level := slog.LevelDebug
	if after == breaker.Open || after == breaker.Closed {
		level = slog.LevelInfo
	}

	t.opts.Logger.Log(context.Background(), level, "coordinator: circuit breaker of a peer changed state",
		"peer", t.opts.PeerName(id),
		"from", before.String(), "to", after.String(), "err", err)
}

// IsUsable reports whether requests should be sent to a node now. It is always true for this node.
func (t *Tracker) IsUsable(id ring.NodeID) bool {
	if id == t.self {
		return true
	}

	alive := t.opts.Membership.Alive(id)
	p := t.peer(id)

	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Usable(time.Now(), alive)
}

// IsHalfOpen reports whether a node's circuit breaker is half open: the node has responded to a
// ping, and a trial request is in flight or may be sent.
func (t *Tracker) IsHalfOpen(id ring.NodeID) bool {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Breaker() == breaker.HalfOpen
}

// IsDown reports whether a node is known to be down. A node that responds slowly or reports
// overload is not down, and neither is a node that has just responded to a ping.
func (t *Tracker) IsDown(id ring.NodeID) bool { return !t.IsUsable(id) && !t.IsHalfOpen(id) }

// MayBeUp is the opposite of [Tracker.IsDown].
func (t *Tracker) MayBeUp(id ring.NodeID) bool { return !t.IsDown(id) }

// checksPerTick is the number of members whose health is checked in rotation on each tick. Members
// that are suspected to be down are checked in addition.
const checksPerTick = 16

// pingSuspects pings the members that a circuit breaker or the failure detector has marked
// unusable, so that they can recover without putting a client request at risk. It checks the
// suspects on every tick and the other members in rotation, so the cost of a tick does not grow
// with the cluster.
func (t *Tracker) pingSuspects(ctx context.Context, members []ring.NodeID, tick int) {
	for i := range min(len(members), checksPerTick) {
		t.checkPeer(ctx, members[(tick%len(members)*checksPerTick+i)%len(members)])
	}

	for key := range t.suspects.Range {
		if id := key.(ring.NodeID); !slices.Contains(members, id) || !t.checkPeer(ctx, id) {
			t.suspects.Delete(id) // If its breaker has just opened, the rotation adds it again.
		}
	}
}

// checkPeer pings a member if a ping is due, and reports whether the member should be checked again
// on the next tick.
func (t *Tracker) checkPeer(ctx context.Context, id ring.NodeID) (suspect bool) {
	alive := t.opts.Membership.Alive(id)
	p := t.peer(id)

	p.mu.Lock()
	due := p.health.ProbeDue(time.Now(), alive)
	suspect = !alive || p.health.Breaker() != breaker.Closed
	p.mu.Unlock()

	if suspect {
		t.suspects.LoadOrStore(id, nil)
	}
	if due && t.opts.Tasks.Start(1) {
		go t.ping(ctx, id)
	}
	return suspect
}

func (t *Tracker) ping(ctx context.Context, id ring.NodeID) {
	defer t.opts.Tasks.Done(1)
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	start := time.Now()
	err := rpc.Ping(ctx, t.opts.Peers, id)
	p := t.peer(id)

	p.mu.Lock()
	before := p.health.Breaker()
	p.health.RecordProbe(time.Now(), time.Since(start), err == nil)
	after := p.health.Breaker()
	p.mu.Unlock()

	if after != before {
		t.onBreakerChange(id, before, after, err)
	}
}

// HasRoomForHints reports whether to try storing a hint for id. It is false for HintsFullBackoff
// after MarkHintsFull.
func (t *Tracker) HasRoomForHints(id ring.NodeID) bool {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return !time.Now().Before(p.fullUntil)
}

// MarkHintsFull records that no node had space for a hint for id.
func (t *Tracker) MarkHintsFull(id ring.NodeID) {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fullUntil = time.Now().Add(HintsFullBackoff)
}

// Snapshot returns the current health of a peer.
func (t *Tracker) Snapshot(id ring.NodeID) breaker.Snapshot {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Snapshot(time.Now())
}

// HasRespondedWithin reports whether a peer has responded to a request during the last d.
func (t *Tracker) HasRespondedWithin(id ring.NodeID, d time.Duration) bool {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.health.RespondedAt()) <= d
}

// EarnHedge adds the share of one read to the budget for hedged reads.
func (t *Tracker) EarnHedge() {
	t.hedgeMu.Lock()
	defer t.hedgeMu.Unlock()
	t.hedges.Earn()
}

// TryHedge reports whether a read may send a hedged request, and counts the outcome. The request
// is charged to the budget, unless isFree is true.
func (t *Tracker) TryHedge(isFree bool) bool {
	t.hedgeMu.Lock()
	defer t.hedgeMu.Unlock()

	if !isFree && !t.hedges.Spend() {
		t.metrics.hedgesDenied.Inc()
		return false
	}

	t.metrics.hedges.Inc()
	return true
}
