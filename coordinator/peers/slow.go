package peers

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"starling/coordinator/breaker"
	"starling/internal/rpc"
	"starling/ring"
)

// A frozen node counts as down only after a second, and a node with a hung disk never does. This
// file recognizes both sooner, so that requests can prefer other nodes. A slow node still receives
// every replica write, and is still used if no other node can do the work.

const (
	// MinPatience is the shortest time for which a request waits for a node that it can do without.
	MinPatience = breaker.LongSilence
	// SlowFactor is how many times slower than the fastest owner a node must be to count as slow.
	SlowFactor = 4
	// DiskPatience is how long this node's disk must hang before the node passes its writes on.
	DiskPatience = 2 * TickInterval
	// SlowVoterPeriod is how long consensus rounds stop waiting for a replica after a late vote.
	SlowVoterPeriod = 2 * time.Second
)

// Responsiveness returns how long a peer has left all requests unanswered, and its recent write
// latency. Both exclude the usual time in the network, and are 0 for this node.
func (t *Tracker) Responsiveness(id ring.NodeID) (silence, latency time.Duration) {
	if id == t.self {
		return 0, 0
	}

	p, now := t.peer(id), time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	travel := (1 + onwardRounds) * t.RoundTime() // The writes may have been forwarded.
	return p.health.Silence(now), max(0, p.health.Latency(now, breaker.Write)-travel)
}

// IsSilent reports whether a peer has responded to no request for MinPatience, although a response
// was due.
func (t *Tracker) IsSilent(id ring.NodeID) bool {
	silence, _ := t.Responsiveness(id)
	return silence >= MinPatience
}

// UntilSilent returns how long to wait before calling [Tracker.IsSilent] again. The result is
// positive, and at most MinPatience.
func (t *Tracker) UntilSilent(id ring.NodeID) time.Duration {
	silence, _ := t.Responsiveness(id)
	return MinPatience - silence%MinPatience
}

// CanBypassSilent reports whether the awaited node is silent while one of the alternatives serves
// reads quickly for its distance, which rules out a general overload.
func (t *Tracker) CanBypassSilent(awaited ring.NodeID, alternatives []ring.NodeID) bool {
	isQuick := func(id ring.NodeID) bool {
		ch := t.evaluate(id, breaker.Read)
		return id != t.self && ch.tier == tierNear && ch.cost < MinPatience+SlowFactor*t.Distance(id)
	}
	return t.IsSilent(awaited) && slices.ContainsFunc(alternatives, isQuick)
}

// minHedgeDelay keeps scheduling jitter from triggering hedged requests.
const minHedgeDelay = time.Millisecond

// HedgeDelay returns how long to wait for a single read from a peer before another replica is
// queried. The delay follows the peer's 95th percentile, and ends once the peer would be silent.
func (t *Tracker) HedgeDelay(id ring.NodeID) time.Duration {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()

	p95, distance := p.health.P95(time.Now(), breaker.Read), p.health.Distance()
	if p95 == 0 {
		return distance + MinPatience
	}

	// A hedge to another zone takes a whole round, so it cannot overtake a slightly late response.
	round := t.RoundTime()
	if t.hasZone() {
		round = max(round, breaker.MinDistance)
	}
	return min(max(p95, distance, minHedgeDelay)+round/2, distance+MinPatience)
}

// Patience returns the delay beyond which one of the owners counts as slow. It follows the fastest
// owner, so that no owner counts as slow when all are overloaded.
func (t *Tracker) Patience(owners []ring.NodeID) time.Duration {
	fastest := time.Duration(-1)
	for _, id := range owners {
		if id == t.self || !t.IsUsable(id) {
			continue
		}

		if _, latency := t.Responsiveness(id); fastest < 0 || latency < fastest {
			fastest = latency
		}
	}

	return max(MinPatience, SlowFactor*fastest)
}

// IsSlow reports whether a peer is silent, or its latency has reached patience. The limit on
// silence is fixed, because a frozen owner delays the others and so raises the patience.
func (t *Tracker) IsSlow(id ring.NodeID, patience time.Duration) bool {
	silence, latency := t.Responsiveness(id)
	return silence >= MinPatience || latency >= patience
}

// AfterSilence calls f once a peer has been silent for patience, counting from now at the earliest.
// A peer that responds to other requests is only busy, and would still do work that is abandoned.
// The caller must end ctx, and should call stop.
func (t *Tracker) AfterSilence(
	ctx context.Context, id ring.NodeID, patience time.Duration, f func(),
) (stop func() bool) {
	var check func()
	check = func() {
		switch silence, _ := t.Responsiveness(id); {
		case ctx.Err() != nil:
		case silence >= patience:
			f()
		default:
			time.AfterFunc(patience-silence, check)
		}
	}

	return time.AfterFunc(patience, check).Stop
}

// RespondsToPing reports whether a node is usable and responds within patience, in addition to its
// distance. A request checks this before it moves away from a slow owner, which may itself be
// waiting for the next owner.
func (t *Tracker) RespondsToPing(ctx context.Context, id ring.NodeID, patience time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, t.Distance(id)+patience)
	defer cancel()

	return id == t.self || t.IsUsable(id) && rpc.Ping(ctx, t.opts.Peers, id) == nil
}

// A diskMonitor measures how long the store's oldest operation has been blocked. It counts ticks
// instead of time, so that a pause of the process does not look like a hung disk.
type diskMonitor struct {
	// commit and sync are the arguments of the previous call to observe.
	commit, sync uint64
	blockedTicks atomic.Int64
}

// observe takes the result of [store.Store.PendingWrites] once for each tick.
func (m *diskMonitor) observe(commit, sync uint64) {
	if commit != 0 && commit == m.commit || sync != 0 && sync == m.sync {
		m.blockedTicks.Add(1)
	} else {
		m.blockedTicks.Store(0)
	}
	m.commit, m.sync = commit, sync
}

// DiskHasHung reports whether this node's disk has been blocked for at least d.
func (t *Tracker) DiskHasHung(d time.Duration) bool {
	return time.Duration(t.disk.blockedTicks.Load())*TickInterval >= d
}

// IsSlowVoter reports whether a replica has been marked by [Tracker.SetSlowVoter] within the last
// SlowVoterPeriod.
func (t *Tracker) IsSlowVoter(id ring.NodeID) bool {
	if id == t.self {
		return false
	}
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().Before(p.slowUntil)
}

// SetSlowVoter records whether a peer has been late with its last vote.
func (t *Tracker) SetSlowVoter(id ring.NodeID, slow bool) {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slowUntil = (time.Time{})
	if slow {
		p.slowUntil = time.Now().Add(SlowVoterPeriod)
	}
}
