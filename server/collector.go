package server

import (
	"context"
	"errors"
	"maps"
	"slices"

	"starling/antientropy"
	"starling/antientropy/purge"
	"starling/gossip/state"
	"starling/ring"
)

const (
	// bumpsPerInterval is how often the epoch is bumped at most in an
	// antientropy_interval: 2 is every 5 s by default.
	bumpsPerInterval = 2
	// restsPerAge: keys stay up to a sixtieth of tombstones_min_age longer than they
	// have to, so that the epoch is bumped, and what is not due yet passed over,
	// every minute by default and not all the time.
	restsPerAge = 60
)

// assembleCollector makes the two sides of the purge.
func (n *Node) assembleCollector() (err error) {
	n.purges, err = antientropy.NewPurgeServer(antientropy.PurgeServerOptions{
		Replica: n.copies, Boot: n.store.Identity().Boot, Epoch: epoch{n}, BumpEvery: n.cfg.AntientropyInterval / bumpsPerInterval,
		MinAge: n.cfg.TombstonesMinAge, Now: n.clock.Verified, Hold: n.exchanger.Hold,
	})
	if err != nil {
		return err
	}
	n.collector, err = antientropy.NewCollector(antientropy.CollectorOptions{
		Roster: roster{n}, Local: n.purges, Peers: n.transport,
		Interval: n.cfg.AntientropyInterval, Rest: n.cfg.TombstonesMinAge / restsPerAge,
		PeerName: n.peerName, Logger: n.log, Metrics: n.registry,
	})
	return err
}

// purgeBlockers is what this node knows of who keeps keys from being purged. The
// exchanger, which reports it, is made before the collector.
func (n *Node) purgeBlockers() []purge.Blocker { return n.collector.Blockers() }

// roster is the cluster map in the terms of the purge.
type roster struct{ n *Node }

func (r roster) Alive(id ring.NodeID) bool { return members(r).Alive(id) }

func (r roster) Members() (all []ring.NodeID, bumper ring.NodeID) {
	g := r.n.gossip.Load()
	if g == nil {
		return nil, bumper
	}
	for _, m := range g.Map().Members { // by ID
		if m.State == state.Removed {
			continue
		}
		if m.State == state.Active && bumper.IsZero() {
			bumper = m.ID
		}
		all = append(all, m.ID)
	}
	return all, bumper
}

// epoch bumps the epoch of the cluster map.
type epoch struct{ n *Node }

// Bump publishes a higher epoch and exchanges maps with every member: an
// exchange is answered once the merged map is saved and routed by. Then it has
// every member know that all have saved it, so that an older copy of a data
// directory, with keys that are about to be purged, is refused by each of them.
func (f epoch) Bump(ctx context.Context) (uint64, error) {
	g := f.n.gossip.Load()
	bumped := g.Map().Epoch() + 1
	if err := f.n.nextEpoch(bumped - 1); err != nil {
		return 0, err
	}
	saved, err := f.spread(ctx)
	if err != nil {
		return 0, err
	}
	if err := g.RecordSavedEpoch(bumped, saved); err != nil {
		return 0, err
	}
	if _, err := f.spread(ctx); err != nil {
		return 0, err
	}
	return bumped, nil
}

// nextEpoch publishes an epoch above the given one, and routes by it.
func (n *Node) nextEpoch(above uint64) error {
	if err := n.gossip.Load().Update(func(self *state.Member) { self.Epoch = max(self.Epoch, above+1) }); err != nil {
		return err
	}
	return n.apply()
}

// spread exchanges maps with every member and lists them all.
func (f epoch) spread(ctx context.Context) ([]ring.NodeID, error) {
	done, missing := ask(ctx, f.n, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		if id == f.n.id {
			return struct{}{}, nil
		}
		return struct{}{}, members(f).Refresh(ctx, id)
	})
	if len(missing) > 0 {
		return nil, &antientropy.EpochError{Missing: missing, Err: errors.New("maps could not be exchanged")}
	}
	return slices.Collect(maps.Keys(done)), nil
}
