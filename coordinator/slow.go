package coordinator

import (
	"context"
	"errors"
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
	// minPatience is the shortest time for which a request waits for a node that it can do without.
	minPatience = breaker.LongSilence
	// slowFactor is how many times slower than the fastest owner a node must be to count as slow.
	slowFactor = 4
	// diskPatience is how long this node's disk must hang before the node passes its writes on.
	diskPatience = 2 * tickInterval
	// serialFactor extends both limits for Redis commands, which run one at a time only while they
	// all go to the same owner.
	serialFactor = 5
)

// ErrDiskHangs rejects a request that another node can serve sooner. Nothing was written.
var ErrDiskHangs = errors.New("coordinator: the node's disk does not respond")

// responsiveness returns how long a peer has left all requests unanswered, and its recent write
// latency. Both are 0 for this node.
func (c *Coordinator) responsiveness(id ring.NodeID) (silence, latency time.Duration) {
	if id == c.self {
		return 0, 0
	}

	p, now := c.peer(id), time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Silence(now), p.health.Latency(now, breaker.Write)
}

// isSilent reports whether a peer has responded to no request for minPatience.
func (c *Coordinator) isSilent(id ring.NodeID) bool {
	silence, _ := c.responsiveness(id)
	return silence >= minPatience
}

// canBypassSilent reports whether one of the nodes is silent while another serves reads quickly,
// which rules out a general overload.
func (c *Coordinator) canBypassSilent(nodes []ring.NodeID) bool {
	isQuick := func(id ring.NodeID) bool { return id != c.self && c.cost(id, breaker.Read) < minPatience }
	return slices.ContainsFunc(nodes, c.isSilent) && slices.ContainsFunc(nodes, isQuick)
}

// patience returns the delay beyond which one of the owners counts as slow. It follows the fastest
// owner, so that no owner counts as slow when all are overloaded.
func (c *Coordinator) patience(owners []ring.NodeID) time.Duration {
	fastest := time.Duration(-1)
	for _, id := range owners {
		if id == c.self || !c.isUsable(id) {
			continue
		}

		if _, latency := c.responsiveness(id); fastest < 0 || latency < fastest {
			fastest = latency
		}
	}

	return max(minPatience, slowFactor*fastest)
}

// isSlow reports whether a peer is silent, or its latency has reached patience. The limit on
// silence is fixed, because a frozen owner delays the others and so raises the patience.
func (c *Coordinator) isSlow(id ring.NodeID, patience time.Duration) bool {
	silence, latency := c.responsiveness(id)
	return silence >= minPatience || latency >= patience
}

// moveToEnd moves the matching elements to the end of list, keeps the order of both groups, and
// returns the number of other elements.
func moveToEnd[T any](list []T, matches func(T) bool) (others int) {
	for i, x := range list {
		if !matches(x) {
			copy(list[others+1:i+1], list[others:i])
			list[others] = x
			others++
		}
	}
	return others
}

// cancelIfSilent calls cancel once a peer has been silent for patience, counting from now at the
// earliest. A peer that responds to other requests is only busy, and would still do the canceled
// work. The caller must end ctx, and should call stop.
func (c *Coordinator) cancelIfSilent(
	ctx context.Context, cancel context.CancelFunc, id ring.NodeID, patience time.Duration,
) (stop func() bool) {
	return c.afterSilence(ctx, id, patience, func() {
		c.metrics.abandoned.Inc()
		cancel()
	})
}

// afterSilence is like cancelIfSilent, but calls f and does not count an abandoned forward.
func (c *Coordinator) afterSilence(
	ctx context.Context, id ring.NodeID, patience time.Duration, f func(),
) (stop func() bool) {
	var check func()
	check = func() {
		switch silence, _ := c.responsiveness(id); {
		case ctx.Err() != nil:
		case silence >= patience:
			f()
		default:
			time.AfterFunc(patience-silence, check)
		}
	}

	return time.AfterFunc(patience, check).Stop
}

// respondsToPing reports whether a node is usable and responds within patience. A request checks
// this before it moves away from a slow owner, which may itself be waiting for the next owner.
func (c *Coordinator) respondsToPing(ctx context.Context, id ring.NodeID, patience time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	return id == c.self || c.isUsable(id) && rpc.Ping(ctx, c.opts.Peers, id) == nil
}

// moveFirstToFront moves the first matching element, if there is one, to the front of list. It does
// not call matches if there is no choice.
func moveFirstToFront[T any](list []T, matches func(T) bool) {
	if len(list) < 2 {
		return
	}

	if i := slices.IndexFunc(list, matches); i > 0 {
		first := list[i]
		copy(list[1:], list[:i])
		list[0] = first
	}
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

// hasHung reports whether the disk has been blocked for at least d.
func (m *diskMonitor) hasHung(d time.Duration) bool {
	return time.Duration(m.blockedTicks.Load())*tickInterval >= d
}
