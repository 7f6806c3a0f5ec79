package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"starling/antientropy"
	"starling/client/admin"
	"starling/gossip"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/words"
	"starling/ring"
	"starling/server/health/diagnosis"
	"starling/server/httpapi/adminapi"
)

// refreshTimeout bounds the map exchange before a member is removed. sampledPartitions is how many
// partitions are sampled to estimate the average object size.
const (
	refreshTimeout    = time.Second
	sampledPartitions = 32
)

// membership plans and applies membership changes.
type membership struct{ n *Node }

// Change implements [adminapi.Topology].
func (t membership) Change(ctx context.Context, req adminapi.ChangeRequest, plan topology.Plan) error {
	g := t.n.gossip.Load()
	if g == nil {
		return &adminapi.PreconditionError{Reason: "this node has not found its cluster yet"}
	}
	if err := t.check(ctx, req, plan); err != nil {
		return err
	}

	var err error
	switch req.Kind {
	case adminapi.ChangeLeave:
		err = g.AdvanceState(req.Nodes[0], state.Leaving)
	case adminapi.ChangeRemove:
		err = g.Remove(req.Nodes, req.Force)
	case adminapi.ChangeReplace:
		err = g.Replace(req.Nodes[0], req.Successor, req.Force)
	}
	if err != nil {
		return err
	}
	return t.n.apply()
}

// check returns an error if the change is impossible, or is unsafe and not forced.
func (t membership) check(ctx context.Context, req adminapi.ChangeRequest, plan topology.Plan) error {
	g := t.n.gossip.Load()
	remaining := req.Remaining(g.Map())
	if len(remaining) == 0 {
		return nil
	}

	// Force overrides every check, so report a possible loss of data before any lesser objection.
	if req.Kind != adminapi.ChangeLeave && !req.Force {
		if err := t.checkRemovable(ctx, g, remaining); err != nil {
			return err
		}
	}

	m := g.Map()
	if _, err := topology.Apply(m, req.Change(m)); err != nil {
		return err
	}

	if len(plan.Objections) > 0 && !req.Force {
		return &adminapi.PreconditionError{
			Reason: strings.Join(plan.Objections, ". ") + `, or proceed anyway with --force ("force": true)`,
		}
	}
	return nil
}

// checkRemovable returns an error if one of the members is alive, or if together they hold all
// in-sync replicas of a partition. It refreshes the map from all peers first, because a recently
// cleared in-sync bit can change the result.
func (t membership) checkRemovable(ctx context.Context, g *gossip.Gossip, ids []ring.NodeID) error {
	var names []string
	for _, id := range ids {
		member, _ := g.Map().Member(id)
		names = append(names, member.Name)
		if g.Alive(id) || t.n.observer.Link(id).Calling {
			return &adminapi.PreconditionError{
				Reason: fmt.Sprintf(
					"%[1]s is alive, or was a few seconds ago: "+
						"use `starling cluster leave %[1]s`, or stop it and try again",
					member.Name),
			}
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
	impact, err := topology.AssessRemoval(g.Map(), ids, g.Alive)
	if err != nil || len(impact.Lost) == 0 {
		return err
	}

	return &adminapi.PreconditionError{
		Reason: fmt.Sprintf("%s %s the last complete copy of %s",
			words.List(names), words.ChooseForm(len(names), "has", "have"), words.Count(len(impact.Lost), "partition")),
		Lost:   impact.Lost,
		AtRisk: impact.AtRisk,
	}
}

// Plan implements [adminapi.Topology].
func (t membership) Plan(ctx context.Context, c topology.Change) (topology.Plan, error) {
	before := cluster(t).Map()
	after, err := topology.Apply(before, c)
	if err != nil {
		return topology.Plan{}, err
	}

	poll := t.n.newSizePoll(before, t.n.local.View(), func(r state.Member) bool { return cluster(t).Alive(r.ID) })

	var disks map[ring.NodeID]topology.Disk
	var measuring sync.WaitGroup
	measuring.Go(func() { disks = poll.disks(ctx) })
	bytes := poll.sizes(ctx)
	measuring.Wait()

	// Gossip lists a member for some seconds after it has failed, and for as long as only its RPC
	// port is cut off. A member therefore counts as alive only if it has also reported its disk.
	hasResponded := func(id ring.NodeID) bool {
		_, ok := disks[id]
		return ok || id == t.n.id
	}

	return topology.NewPlan(before, after, topology.Facts{
		Alive:              hasResponded,
		Bytes:              func(partition int) int64 { return bytes[partition] },
		Disks:              disks,
		BytesPerSecond:     t.n.cfg.TransferBytesPerSecond,
		BusyBytesPerSecond: t.n.busyRate(),
	})
}

// SafeToStop implements [adminapi.Topology].
func (t membership) SafeToStop(ctx context.Context, ids []ring.NodeID) (topology.Safety, []admin.Finding, error) {
	health, err := t.n.observer.Health(ctx)
	if err != nil {
		return topology.Safety{}, nil, err
	}

	m := cluster(t).Map()
	statuses := t.n.coord.Statuses(ctx)

	var stopped []string
	isUp := map[ring.NodeID]bool{}
	for _, r := range m.Members {
		isUp[r.ID] = health.IsUp(r.Name)
		if slices.Contains(ids, r.ID) {
			stopped = append(stopped, r.Name)
		}
	}

	facts := topology.Facts{
		Alive:       func(id ring.NodeID) bool { return isUp[id] },
		HintTargets: map[ring.NodeID][]ring.NodeID{},
	}

	for _, r := range m.Members {
		s, responded := statuses[r.ID]
		if responded {
			facts.HintTargets[r.ID] = s.HintTargets
		}

		// Treat a live member as impaired if it cannot be relied on for a quorum, for example
		// because it has just restarted and receives no requests yet, or is about to stop.
		if isUp[r.ID] && (!responded || s.Draining || diagnosis.Impaired(health.Findings, r.Name, stopped...)) {
			facts.Impaired = append(facts.Impaired, r.ID)
		}
	}

	for _, id := range ids {
		if !isUp[id] && !t.n.observer.Link(id).State.Ended() {
			facts.MayBeRunning = append(facts.MayBeRunning, id)
		}
	}

	return topology.SafeToStop(m, ids, facts), health.Findings, nil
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
