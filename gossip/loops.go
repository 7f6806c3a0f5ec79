package gossip

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"starling/gossip/state"
	"starling/internal/sleep"
	"starling/ring"
)

// Delays used by the background loops.
const (
	// publishPause is the minimum interval between two broadcasts of this node's map hash.
	publishPause = 50 * time.Millisecond
	// A node waits a random delay in this range before it fetches the map of a peer whose hash
	// differs. The peer may be about to receive the same change, and without a delay both nodes
	// would start an exchange.
	minDiffPause, maxDiffPause = 20 * time.Millisecond, 100 * time.Millisecond
	// A node waits a random delay in this range before it forwards a change received from another
	// node. A peer whose announced map hash matches this node's by then already has the change, and
	// is skipped.
	minSpreadPause, maxSpreadPause = 200 * time.Millisecond, 500 * time.Millisecond
	// batchPause batches changes in a large cluster, where handling each change requires a pass
	// over all peers.
	batchPause = 200 * time.Millisecond
	// announceRemovalTimeout limits the time spent notifying peers that this node has removed
	// itself.
	announceRemovalTimeout = 2 * time.Second
)

// spreadPeers is the number of random peers that a map change is sent to. Each of them forwards it
// in turn.
const spreadPeers = 8

// watchPeers reacts to changes in the peer table. It logs liveness changes, and schedules exchanges
// with peers whose map hash differs or whose confirmation of this node's identity is still needed.
func (g *Gossip) watchPeers(ctx context.Context) {
	before := map[ring.NodeID]Peer{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.table.dirty:
		}

		current := maps.Collect(g.table.each)
		g.logLiveness(before, current)
		largeCluster := isLarge(g.Map())
		for id, p := range current {
			switch {
			case g.needsConfirmation(id):
				g.sync.schedule(id, exchangeAlways, randomDuration(minDiffPause, maxDiffPause))
			case largeCluster:
				// Large clusters do not broadcast hashes, so the peer's hash is stale. If the peer
				// was down, either side may have missed a change.
				if before[id].Boot != p.Boot {
					sleep.Wake(g.toSpread)
				}
			case p.MapHash != g.MapHash():
				g.sync.schedule(id, exchangeIfDifferent, randomDuration(minDiffPause, maxDiffPause))
			}
		}

		before = current
		if largeCluster {
			_ = sleep.For(ctx, batchPause)
		}
	}
}

// logLiveness logs and counts the peers that came up or went down.
func (g *Gossip) logLiveness(before, current map[ring.NodeID]Peer) {
	for id, p := range current {
		if old, ok := before[id]; !ok || p.isAfter(old) || old.isAfter(p) {
			g.metrics.cameAlive.Inc()
			g.logger.Info("peer is alive", "peer", g.name(id), "id", id, "boot", p.Boot, "rpc", p.RPC)
		}
	}

	for id := range before {
		if _, ok := current[id]; !ok {
			g.metrics.wentDown.Inc()
			g.logger.Info("peer is down or has left", "peer", g.name(id), "id", id)
		}
	}
}

func (g *Gossip) name(id ring.NodeID) string {
	if r, ok := g.Map().Member(id); ok {
		return r.Name
	}
	return id.String() // the peer's record has not arrived yet
}

// spread pushes each map change to a few peers. It sends local changes immediately, and forwards
// other changes after a delay that lets the peers fetch them first.
func (g *Gossip) spread(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.toSpread:
		}

		local := g.changedLocally.Swap(false)
		m := g.Map()
		peers := g.table.sample(spreadPeers)
		if next, ok := g.nextPeer(m); ok {
			peers = append(peers, next)
		}

		for _, p := range peers {
			pause := time.Duration(0)
			if !local {
				pause = randomDuration(minSpreadPause, maxSpreadPause)
			}
			g.sync.schedule(p.ID, exchangeIfDifferent, pause)
		}

		if isLarge(m) {
			_ = sleep.For(ctx, batchPause)
		}
	}
}

// nextPeer returns the next live member after this node in ID order, wrapping around. Random
// selection alone misses one node in e^spreadPeers, which in a cluster of 1,000 nodes is one node
// every third change. Always sending to the next peer as well ensures that every node is reached.
func (g *Gossip) nextPeer(m state.Map) (Peer, bool) {
	self := slices.IndexFunc(m.Members, func(r state.Member) bool { return r.ID == g.self.ID })
	for i := range m.Members {
		if p, ok := g.table.peer(m.Members[(self+1+i)%len(m.Members)].ID); ok {
			return p, true
		}
	}
	return Peer{}, false
}

// announce publishes the map hash in this node's memberlist metadata after each change, as long as
// the map is small.
func (g *Gossip) announce(ctx context.Context, ml *memberlist.Memberlist) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.toAnnounce:
		}

		if isLarge(g.Map()) {
			return // records are never deleted, so the map stays large
		}

		// UpdateNode queues the broadcast and then waits for it to be sent. The wait is not needed,
		// so use a minimal timeout.
		if err := ml.UpdateNode(time.Millisecond); err != nil {
			g.logger.Debug("map hash broadcast is not complete", "err", err)
		}
		if sleep.For(ctx, publishPause) != nil {
			return
		}
	}
}

// exchangeAtRandom periodically exchanges maps with a random peer, to catch changes that the other
// mechanisms missed.
func (g *Gossip) exchangeAtRandom(ctx context.Context) {
	for sleep.For(ctx, jitter(g.opt.ExchangeInterval)) == nil {
		for _, p := range g.table.sample(1) {
			g.sync.schedule(p.ID, exchangeAlways, 0)
		}
	}
}

// renewLoop periodically republishes this node's record with a new version.
func (g *Gossip) renewLoop(ctx context.Context) {
	for sleep.For(ctx, jitter(g.opt.RenewInterval*time.Duration(len(g.Map().Members)))) == nil {
		if err := g.renew(); err != nil {
			g.logger.Warn("failed to renew this node's record", "err", err)
		}
	}
}

// announceRemoval pushes the map to live peers after this node has removed itself, because they
// will not be able to fetch it later.
func (g *Gossip) announceRemoval(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, announceRemovalTimeout)
	defer cancel()

	var wg sync.WaitGroup
	defer wg.Wait()

	for _, p := range g.table.sample(spreadPeers) {
		if p.MapHash == g.MapHash() {
			continue
		}
		wg.Go(func() {
			if _, err := g.opt.Exchanger.Exchange(ctx, p.ID, p.RPC, g.Map()); err != nil {
				g.logger.Warn("failed to notify peer of this node's removal",
					"peer", g.name(p.ID), "err", err)
			}
		})
	}
}
