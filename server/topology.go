package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"starling/antientropy"
	"starling/client"
	"starling/gossip"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/words"
	"starling/ring"
	"starling/server/health/diagnosis"
	"starling/server/httpapi/admin"
)

// refreshTimeout bounds the map exchange before a member is removed, and sizesTimeout bounds the
// requests for partition sizes. sampledPartitions is how many partitions are sampled to estimate
// the average object size.
const (
	refreshTimeout    = time.Second
	sizesTimeout      = 2 * time.Second
	sampledPartitions = 32
)

// membership plans and applies membership changes.
type membership struct{ n *Node }

// Change implements [admin.Topology].
func (t membership) Change(ctx context.Context, req admin.ChangeRequest) error {
	g := t.n.gossip.Load()
	if g == nil {
		return &admin.PreconditionError{Reason: "this node has not found its cluster yet"}
	}
	if err := t.change(ctx, g, req); err != nil {
		return err
	}
	return t.n.apply()
}

func (t membership) change(ctx context.Context, g *gossip.Gossip, req admin.ChangeRequest) error {
	member, ok := g.Map().Member(req.Node)
	if !ok {
		return fmt.Errorf("%w: %v is not a member", topology.ErrChange, req.Node)
	}

	switch {
	case req.Kind == admin.ChangeLeave:
		if member.State >= state.Leaving {
			return nil
		}
		if _, err := topology.Apply(g.Map(), topology.Change{Leave: []ring.NodeID{req.Node}}); err != nil {
			return err
		}
		return g.AdvanceState(req.Node, state.Leaving)
	case member.State == state.Removed && (req.Kind == admin.ChangeRemove || member.Successor == req.Successor):
		if req.Force { // further data loss may have been discovered since the removal
			return g.Remove(req.Node, true)
		}
		return nil
	}

	if err := t.checkRemovable(ctx, g, member, req.Force); err != nil {
		return err
	}
	if req.Kind == admin.ChangeReplace {
		return g.Replace(req.Node, req.Successor, req.Force)
	}
	if _, err := topology.Apply(g.Map(), topology.Change{Remove: []ring.NodeID{req.Node}}); err != nil {
		return err
	}

	return g.Remove(req.Node, req.Force)
}

// checkRemovable returns an error if member is alive or holds the last in-sync replica of a
// partition, unless force is set. It refreshes the map from all peers first, because a recently
// cleared in-sync bit can change the result.
func (t membership) checkRemovable(ctx context.Context, g *gossip.Gossip, member state.Member, force bool) error {
	if force {
		return nil
	}

	if g.Alive(member.ID) || t.n.observer.Link(member.ID).Calling {
		return &admin.PreconditionError{
			Reason: fmt.Sprintf(
				"%s is alive, or was a few seconds ago: use `starling cluster leave`, or stop it and try again",
				member.Name),
		}
	}

	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()

	var requests sync.WaitGroup
	for _, p := range g.Peers() {
		requests.Go(func() {
			if err := members(t).Refresh(ctx, p.ID); err != nil {
				t.n.log.Debug("failed to refresh a peer's cluster map before a removal",
					"peer", t.n.peerName(p.ID), "err", err)
			}
		})
	}

	requests.Wait()
	impact, err := topology.AssessRemoval(g.Map(), member.ID, g.Alive)
	if err != nil || len(impact.Lost) == 0 {
		return err
	}

	return &admin.PreconditionError{
		Reason: fmt.Sprintf("%s has the last complete copy of %s",
			member.Name, words.Count(len(impact.Lost), "partition")),
		Lost:   impact.Lost,
		AtRisk: impact.AtRisk,
	}
}

// Plan implements [admin.Topology].
func (t membership) Plan(ctx context.Context, c topology.Change) (topology.Plan, error) {
	before := cluster(t).Map()
	after, err := topology.Apply(before, c)
	if err != nil {
		return topology.Plan{}, err
	}

	bytes := t.sizes(ctx)
	return topology.NewPlan(before, after, topology.Facts{
		Alive:              cluster(t).Alive,
		Bytes:              func(partition int) int64 { return bytes[partition] },
		BytesPerSecond:     t.n.cfg.TransferBytesPerSecond,
		BusyBytesPerSecond: t.n.busyRate(),
	})
}

// SafeToStop implements [admin.Topology].
func (t membership) SafeToStop(ctx context.Context, id ring.NodeID) (topology.Safety, []client.Finding, error) {
	health, err := t.n.observer.Health(ctx)
	if err != nil {
		return topology.Safety{}, nil, err
	}

	m := cluster(t).Map()
	statuses := t.n.coord.Statuses(ctx)
	stopped, _ := m.Member(id)

	facts := topology.Facts{
		Alive: func(id ring.NodeID) bool {
			r, _ := m.Member(id)
			return health.IsUp(r.Name)
		},
		Hints: func(id ring.NodeID) (int64, bool) {
			s, ok := statuses[id]
			return s.Hints, ok
		},
	}

	for _, r := range m.Members {
		// Treat a live member as impaired if it cannot be relied on for a quorum, for example
		// because it has just restarted and receives no requests yet, or is about to stop.
		s, responded := statuses[r.ID]
		if r.ID != id && health.IsUp(r.Name) &&
			(!responded || s.Draining || diagnosis.Impaired(health.Findings, r.Name, stopped.Name)) {
			facts.Impaired = append(facts.Impaired, r.ID)
		}
	}

	safety := topology.SafeToStop(m, id, facts)
	// If the node is unreachable but not known to have exited, report the result as unknown. The
	// node may be about to return, or may be serving clients on the other side of a network
	// partition.
	missed := func(r topology.Reason) bool { return r.Kind == topology.KindDown && r.Partitions > 0 }
	if slices.ContainsFunc(safety.Reasons, missed) && !t.n.observer.Link(id).State.Ended() {
		safety = topology.Safety{
			Reasons: []topology.Reason{{
				Kind:       topology.KindUnknown,
				Partitions: safety.Reasons[0].Partitions,
				Detail: stopped.Name + " does not respond to " + health.Node +
					", but may be running, and partitions have no quorum without it.",
			}},
		}
	}

	return safety, health.Findings, nil
}

// busyRate estimates the bytes per second at which a node can transfer partitions while it serves
// clients. The estimate uses the average object size on this node, and is 0 if the node has no
// data.
func (n *Node) busyRate() int64 {
	v := n.local.View()
	if v == nil {
		return 0
	}

	// Sample the largest partitions, because partition keys may leave most others empty.
	counts := map[uint32]uint64{}
	var owned []uint32
	for p := range uint32(v.Ring().Config().Partitions) {
		if !slices.Contains(v.Placement(int(p)).Owners, n.id) {
			continue
		}
		if root, err := n.store.Root(p); err == nil {
			counts[p] = root.Keys
			owned = append(owned, p)
		}
	}
	slices.SortFunc(owned, func(a, b uint32) int { return cmp.Compare(counts[b], counts[a]) })

	var bytes, keys float64
	for _, p := range owned[:min(len(owned), sampledPartitions)] {
		if size, err := n.store.PartitionBytes(p); err == nil {
			bytes += float64(size)
			keys += float64(counts[p])
		}
	}

	if bytes == 0 || keys == 0 {
		return 0
	}
	return antientropy.BusyRate(n.cfg.TransferBytesPerSecond, bytes/keys)
}

// sizes returns the size of each partition in bytes, as reported by one live owner. The size is 0
// if that owner does not respond.
func (t membership) sizes(ctx context.Context) []int64 {
	v := t.n.local.View()
	if v == nil {
		return nil
	}

	sizes := make([]int64, v.Ring().Config().Partitions)
	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()

	var mu sync.Mutex
	var requests sync.WaitGroup
	for owner, partitions := range t.assignToOwners(v) {
		requests.Go(func() {
			reply, err := t.sizesAt(ctx, owner, antientropy.SizesRequest{Partitions: partitions})
			if err != nil || len(reply.Bytes) != len(partitions) {
				t.n.log.Debug("failed to fetch partition sizes",
					"peer", t.n.peerName(owner), "err", err)
				return
			}

			mu.Lock()
			defer mu.Unlock()

			for i, p := range partitions {
				sizes[p] = int64(reply.Bytes[i])
			}
		})
	}

	requests.Wait()
	return sizes
}

// assignToOwners picks one live owner for each partition and groups the partitions by owner. It
// rotates through the owner positions to spread the load.
func (t membership) assignToOwners(v *ring.View) map[ring.NodeID][]uint32 {
	byOwner := map[ring.NodeID][]uint32{}
	for p := range v.Ring().Config().Partitions {
		owners := v.Placement(p).Owners
		for i := range owners {
			if o := owners[(p+i)%len(owners)]; cluster(t).Alive(o) {
				byOwner[o] = append(byOwner[o], uint32(p))
				break
			}
		}
	}

	return byOwner
}

func (t membership) sizesAt(
	ctx context.Context, id ring.NodeID, req antientropy.SizesRequest,
) (antientropy.SizesReply, error) {
	if id == t.n.id {
		return t.n.transferServer.HandleSizes(ctx, req)
	}
	return antientropy.SizesMethod.Call(ctx, t.n.transport, id, req)
}
