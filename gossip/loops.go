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

// Pauses of Run's loops.
const (
	// publishPause is between two announcements of this node's map hash.
	publishPause = 50 * time.Millisecond
	// The random pause before a peer's map is fetched because its hash differs: the peer may be about to hear what
	// this node knows, and both would ask each other.
	minDiffPause, maxDiffPause = 20 * time.Millisecond, 100 * time.Millisecond
	// The random pause before a map that was merged, not changed here, is passed on to peers that have not announced
	// the same hash by then.
	minSpreadPause, maxSpreadPause = 200 * time.Millisecond, 500 * time.Millisecond
	// batchPause lets changes pile up in a large cluster, where acting on each means a walk through all peers.
	batchPause = 200 * time.Millisecond
	// farewellTimeout bounds telling others that this node removed itself.
	farewellTimeout = 2 * time.Second
)

// spreadPeers is how many random peers a change of the map is given to. Each of them passes it on.
const spreadPeers = 8

// watch asks peers for their maps whose hash differs from this node's, and any that could vouch for it while none has;
// it logs and counts who comes and goes.
func (g *Gossip) watch(ctx context.Context) {
	before := map[ring.NodeID]Peer{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.table.dirty:
		}
		now := maps.Collect(g.table.each)
		g.logLiveness(before, now)
		isLarge := large(g.Map())
		for id, p := range now {
			switch {
			case g.needsVouch(id):
				g.sync.ask(id, always, between(minDiffPause, maxDiffPause))
			case isLarge:
				// Its hash is out of date. If it was away, either side may have missed a change.
				if before[id].Boot != p.Boot {
					wake(g.toSpread)
				}
			case p.MapHash != g.MapHash():
				g.sync.ask(id, ifDifferent, between(minDiffPause, maxDiffPause))
			}
		}
		if before = now; isLarge {
			_ = sleep.For(ctx, batchPause)
		}
	}
}

// logLiveness logs and counts who came and went.
func (g *Gossip) logLiveness(before, now map[ring.NodeID]Peer) {
	for id, p := range now {
		if old, ok := before[id]; !ok || old.Boot != p.Boot {
			g.metrics.cameAlive.Inc()
			g.logger.Info("peer is alive", "peer", g.name(id), "id", id, "boot", p.Boot, "rpc", p.RPC)
		}
	}
	for id := range before {
		if _, ok := now[id]; !ok {
			g.metrics.wentDown.Inc()
			g.logger.Info("peer is down or has left", "peer", g.name(id), "id", id)
		}
	}
}

func (g *Gossip) name(id ring.NodeID) string {
	if r, ok := g.Map().Member(id); ok {
		return r.Name
	}
	return id.String() // its record is on its way
}

// spread gives a changed map to some peers: at once if the change was made here, else after they had time to ask.
func (g *Gossip) spread(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.toSpread:
		}
		here := g.changedHere.Swap(false)
		m, peers := g.Map(), g.table.sample(spreadPeers)
		if next, ok := g.neighbour(m); ok {
			peers = append(peers, next)
		}
		for _, p := range peers {
			pause := time.Duration(0)
			if !here {
				pause = between(minSpreadPause, maxSpreadPause)
			}
			g.sync.ask(p.ID, ifDifferent, pause)
		}
		if large(m) {
			_ = sleep.For(ctx, batchPause)
		}
	}
}

// neighbour is the next live member after this one, in the circle of their IDs. Random picks alone miss one node in
// e^spreadPeers, which among a thousand is one in every third change; but everybody is somebody's neighbour.
func (g *Gossip) neighbour(m state.Map) (Peer, bool) {
	self := slices.IndexFunc(m.Members, func(r state.Member) bool { return r.ID == g.self.ID })
	for i := range m.Members {
		if p, ok := g.table.peer(m.Members[(self+1+i)%len(m.Members)].ID); ok {
			return p, true
		}
	}
	return Peer{}, false
}

// announce puts the hash of a small map into memberlist's meta data whenever it changed.
func (g *Gossip) announce(ctx context.Context, ml *memberlist.Memberlist) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.toAnnounce:
		}
		if large(g.Map()) {
			return // for good: a map never loses a record
		}
		// UpdateNode queues the broadcast at once and then waits for it to go out; nothing here depends on that.
		if err := ml.UpdateNode(time.Millisecond); err != nil {
			g.logger.Debug("announcing the map", "error", err)
		}
		if sleep.For(ctx, publishPause) != nil {
			return
		}
	}
}

// exchangeAtRandom is the net below: whatever was missed is caught here.
func (g *Gossip) exchangeAtRandom(ctx context.Context) {
	for sleep.For(ctx, jitter(g.opt.ExchangeInterval)) == nil {
		for _, p := range g.table.sample(1) {
			g.sync.ask(p.ID, always, 0)
		}
	}
}

// keepRenewing publishes this node's record anew from time to time.
func (g *Gossip) keepRenewing(ctx context.Context) {
	for sleep.For(ctx, jitter(g.opt.RenewInterval*time.Duration(len(g.Map().Members)))) == nil {
		if err := g.renew(); err != nil {
			g.logger.Warn("this node's record was not renewed", "error", err)
		}
	}
}

// farewell tells live peers that this node removed itself; they would never ask again.
func (g *Gossip) farewell(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, farewellTimeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, p := range g.table.sample(spreadPeers) {
		if p.MapHash == g.MapHash() {
			continue
		}
		wg.Go(func() {
			if _, err := g.opt.Exchanger.Exchange(ctx, p.RPC, g.Map()); err != nil {
				g.logger.Warn("a peer was not told of the removal", "peer", g.name(p.ID), "error", err)
			}
		})
	}
}
