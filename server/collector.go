package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"starling/antientropy/gc"
	"starling/antientropy/purge"
	"starling/client/admin"
	"starling/gossip/state"
	"starling/ring"
	"starling/store/capacity"
)

const (
	// bumpsPerInterval is the maximum number of epoch increments per antientropy_interval. With the
	// default interval, that is one every 5s.
	bumpsPerInterval = 2
	// sweepsPerMinAge sets the pause between tombstone purge passes to
	// tombstones_min_age/sweepsPerMinAge, which is one minute by default. Without the pause, the
	// collector would constantly increment the epoch and rescan tombstones that are too young to
	// purge. The pause may delay a purge by the same amount.
	sweepsPerMinAge = 60
)

// assembleCollector creates the tombstone collector, the server that handles its requests, and the
// trimmer.
func (n *Node) assembleCollector() (err error) {
	n.purges, err = gc.NewPurgeServer(gc.PurgeServerOptions{
		Replica:      n.local,
		Boot:         n.store.Meta().Identity().Boot,
		Epoch:        epoch{n},
		BumpInterval: n.cfg.AntientropyInterval / bumpsPerInterval,
		MinAge:       n.cfg.TombstonesMinAge,
		SteadyNow:    n.clock.SteadyNow,
		Hold:         n.exchanger.Hold,
	})
	if err != nil {
		return err
	}

	n.collector, err = gc.NewCollector(gc.CollectorOptions{
		MemberList:    memberList{n},
		Local:         n.purges,
		Peers:         n.transport,
		Sites:         n.links,
		Interval:      n.cfg.AntientropyInterval,
		SweepPause:    n.cfg.TombstonesMinAge / sweepsPerMinAge,
		FlushInterval: n.flushInterval,
		PeerName:      n.peerName,
		Logger:        n.log,
		Metrics:       n.registry,
	})
	if err != nil {
		return err
	}

	n.trimmer = gc.NewTrimmer(gc.TrimmerOptions{
		Collector:    n.collector,
		DropsGarbage: n.cfg.AntientropyEnabled,
		DiskBytes:    func() int64 { return n.store.Stats().TotalBytes },
		Pressure:     n.pressure,
	})
	return nil
}

// flushInterval returns how long background work pauses between the rounds that make the members
// flush. It is 0 while any member is short of disk space, because the other members lead most of
// the purges that would free that space.
func (n *Node) flushInterval() time.Duration {
	if slices.ContainsFunc(n.observer.Last().Nodes, isShortOfSpace) {
		return 0
	}
	return n.store.FlushInterval()
}

func isShortOfSpace(node admin.NodeHealth) bool {
	v := node.Vitals
	return v != nil && capacity.Space{
		Free:  v.DiskFreeBytes,
		Total: v.DiskTotalBytes,
		Floor: v.DiskFloorBytes,
		Used:  v.DiskUsedBytes,
	}.IsShort()
}

// purgeBlockers returns the members that currently block the tombstone purge. The exchanger needs
// this indirection because it is created before the collector.
func (n *Node) purgeBlockers() []purge.Blocker { return n.collector.Blockers() }

// memberList provides the member list that the purge protocol needs.
type memberList struct{ n *Node }

func (l memberList) Alive(id ring.NodeID) bool { return members(l).Alive(id) }

func (l memberList) Members() (all []ring.NodeID, bumper ring.NodeID) {
	g := l.n.gossip.Load()
	if g == nil {
		return nil, bumper
	}

	for _, m := range g.Map().Members { // sorted by ID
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

// epoch increments the epoch of the cluster map.
type epoch struct{ n *Node }

// Bump publishes a higher epoch and exchanges maps with every member. A member responds only after
// it has saved and applied the merged map. A second exchange then records at every member that all
// of them have saved the epoch. From then on, every member rejects a stale copy of a data
// directory, which could hold keys that are about to be purged.
func (e epoch) Bump(ctx context.Context) (uint64, error) {
	g := e.n.gossip.Load()
	bumped := g.Map().Epoch() + 1
	if err := e.n.nextEpoch(bumped - 1); err != nil {
		return 0, err
	}

	saved, err := e.broadcast(ctx)
	if err != nil {
		return 0, err
	}
	if err := g.RecordSavedEpoch(bumped, saved); err != nil {
		return 0, err
	}
	if _, err := e.broadcast(ctx); err != nil {
		return 0, err
	}

	return bumped, nil
}

// nextEpoch publishes an epoch greater than above and puts it into effect.
func (n *Node) nextEpoch(above uint64) error {
	if err := n.gossip.Load().Update(func(self *state.Member) { self.Epoch = max(self.Epoch, above+1) }); err != nil {
		return err
	}
	return n.apply()
}

// broadcast exchanges maps with every member and returns their IDs. It fails if any member does not
// respond.
func (e epoch) broadcast(ctx context.Context) ([]ring.NodeID, error) {
	done, missing := callAll(ctx, e.n, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		if id == e.n.id {
			return struct{}{}, nil
		}
		return struct{}{}, members(e).Refresh(ctx, id)
	})
	if len(missing) > 0 {
		return nil, &gc.EpochError{Missing: missing, Err: errors.New("failed to exchange cluster maps")}
	}

	return slices.Collect(maps.Keys(done)), nil
}
