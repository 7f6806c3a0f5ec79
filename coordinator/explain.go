package coordinator

import (
	"context"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/datatype/register"
	"starling/store/object"
)

// Limits for diagnostic requests that go to all members.
const (
	statusTimeout      = 500 * time.Millisecond
	inspectTimeout     = 2 * time.Second
	maxParallelQueries = 16
)

// Explain reports what every replica and fallback stores for a key. A node that fails to respond is
// listed with its error. The only error that Explain itself returns is [rpc.ErrNotReady].
func (c *Coordinator) Explain(ctx context.Context, bucket, key string) (Explanation, error) {
	v := c.Replica.View()
	if v == nil {
		return Explanation{}, rpc.ErrNotReady
	}

	parts := v.Ring().Config().Partitions
	ref := object.Ref{Partition: uint32(ring.Partition(bucket, key, parts)), Bucket: bucket, Key: key}
	pl := v.Placement(int(ref.Partition))
	e := Explanation{Partition: int(ref.Partition), Quorum: v.ConsensusQuorum(pl), Replicas: listRoles(v, pl)}
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()

	forEach(len(e.Replicas), func(i int) {
		r := &e.Replicas[i]
		r.Reply, r.Err = c.inspect(ctx, r.Node, ref)
	})

	e.Agree = allAgree(e.Replicas)
	return e, nil
}

// listRoles lists a partition's nodes: owners, pending, outgoing, fallbacks.
func listRoles(v *ring.View, pl ring.Placement) []ExplainedReplica {
	var all []ExplainedReplica
	add := func(role Role, ids []ring.NodeID) {
		for _, id := range ids {
			all = append(all, ExplainedReplica{Node: id, Role: role})
		}
	}

	add(RoleOwner, pl.Owners)
	add(RolePending, pl.Pending)
	add(RoleOutgoing, pl.Outgoing)

	for id := range v.Fallbacks(pl.Partition) {
		if !pl.IsReplica(id) {
			add(RoleFallback, []ring.NodeID{id})
		}
	}

	return all
}

// allAgree reports whether every owner and pending node responded with the same object hash.
func allAgree(replicas []ExplainedReplica) bool {
	var hash uint64
	for i, r := range replicas {
		if r.Role != RoleOwner && r.Role != RolePending {
			continue
		}
		if r.Err != nil || i > 0 && r.Reply.Object.Hash != hash {
			return false
		}
		hash = r.Reply.Object.Hash
	}

	return true
}

func (c *Coordinator) inspect(ctx context.Context, id ring.NodeID, ref object.Ref) (InspectReply, error) {
	if id == c.Self {
		return c.HandleInspect(ctx, ref)
	}
	return inspectMethod.Call(ctx, c.opts.Peers, id, ref)
}

// HandleInspect describes this node's replica and hints for a key, whether or not the node owns it.
// For a dropped bucket the reply is empty, even if rows have yet to be deleted.
func (c *Coordinator) HandleInspect(_ context.Context, ref object.Ref) (InspectReply, error) {
	if c.Replica.IsDropped(ref.Bucket) {
		return InspectReply{}, nil
	}

	o, err := c.Replica.Get(ref)
	if err != nil {
		return InspectReply{}, err
	}

	reply := InspectReply{Object: describeObject(ref, o)}
	if c.opts.Hints {
		hints, err := c.Replica.Hints().ForKey(ref)
		if err != nil {
			return InspectReply{}, err
		}
		for _, h := range hints {
			reply.Hints = append(reply.Hints, HintInfo{
				Target: h.Target,
				Object: describeObject(ref, h.Object),
			})
		}
	}

	leaf, node, err := c.Replica.LeafOf(ref)
	reply.Leaf = leaf
	reply.LeafSum = node.Sum
	reply.LeafKeys = node.Keys
	return reply, err
}

func describeObject(ref object.Ref, o object.Object) ObjectInfo {
	d := ObjectInfo{
		Vector:   o.Vector,
		Hash:     o.Hash(ref.Bucket, ref.Key),
		Siblings: make([]SiblingInfo, len(o.Siblings)),
	}
	for i, s := range o.Siblings {
		d.Siblings[i] = SiblingInfo{
			Dot:        s.Dot,
			Bytes:      len(s.Value),
			ModifiedMS: s.ModifiedMS,
			ExpiresMS:  s.ExpiresMS,
			Tombstone:  s.Tombstone,
		}
	}

	if o.IsPending() {
		pending := register.PendingOf(o)
		if d.Commits = len(pending.Committed); pending.Holder != nil {
			d.HeldBy = pending.Holder.Coordinator
		}

		// The sibling has none of the value's attributes.
		d.Siblings[0].ModifiedMS, d.Siblings[0].Tombstone = 0, true
		for _, s := range register.VisibleValue(o).Siblings {
			info := &d.Siblings[0]
			info.ModifiedMS, info.ExpiresMS, info.Tombstone = s.ModifiedMS, s.ExpiresMS, false
		}
	}

	return d
}

// HandleStatus returns this node's status.
func (c *Coordinator) HandleStatus(context.Context) (NodeStatus, error) {
	s := NodeStatus{Draining: c.IsDraining()}
	for _, t := range c.Replica.Hints().Totals() {
		s.Hints += t.Hints
		s.HintBytes += t.Bytes
		if t.Hints > 0 && len(s.HintTargets) < ring.MaxMembers {
			s.HintTargets = append(s.HintTargets, t.Target)
		}
	}

	if v := c.Replica.View(); v != nil {
		s.Pending = len(v.PendingFor(c.Self))
	}
	if c.opts.Transfer != nil {
		s.TransferDone, s.TransferTotal = c.opts.Transfer()
	}
	if c.opts.LeaveBlocker != nil {
		s.Leaving = c.opts.LeaveBlocker()
	}

	return s, nil
}

// Statuses requests the status of every usable member, including this node. Members that do not
// respond in time are omitted.
func (c *Coordinator) Statuses(ctx context.Context) map[ring.NodeID]NodeStatus {
	v := c.Replica.View()
	if v == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	members := v.Ring().Members()
	var mu sync.Mutex
	all := make(map[ring.NodeID]NodeStatus, len(members))
	forEach(len(members), func(i int) {
		id := members[i].ID
		s, err := c.status(ctx, id)
		if err != nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		all[id] = s
	})

	return all
}

func (c *Coordinator) status(ctx context.Context, id ring.NodeID) (NodeStatus, error) {
	switch {
	case id == c.Self:
		return c.HandleStatus(ctx)
	case !c.Health.IsUsable(id):
		return NodeStatus{}, rpc.ErrUnreachable
	default:
		return statusMethod.Call(ctx, c.opts.Peers, id, struct{}{})
	}
}

// forEach calls do for 0 to n-1, with up to maxParallelQueries calls running concurrently, and
// waits for all of them.
func forEach(n int, do func(i int)) {
	var wg sync.WaitGroup
	free := make(chan struct{}, maxParallelQueries)
	for i := range n {
		free <- struct{}{}
		wg.Go(func() {
			defer func() { <-free }()
			do(i)
		})
	}
	wg.Wait()
}

// LacksWriteQuorum reports whether this node reaches too few members to accept any write at the
// default consistency. It is cheap enough to be called for every request.
func (c *Coordinator) LacksWriteQuorum() bool { return c.Health.LacksWriteQuorum() }

// Peers returns this node's view of the health of the other members, in the order of the ring's
// member list.
func (c *Coordinator) Peers() (all []PeerStatus) {
	for _, id := range c.Health.OtherMembers() {
		s := c.Health.Snapshot(id)
		all = append(all, PeerStatus{
			Node:     id,
			Usable:   c.Health.IsUsable(id),
			Breaker:  s.Breaker,
			InFlight: s.InFlight,
			ReadP95:  s.ReadP95,
			WriteP95: s.WriteP95,
		})
	}

	return all
}
