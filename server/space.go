package server

import (
	"context"
	"math"
	"slices"
	"time"

	"starling/antientropy"
	"starling/gossip/topology"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/capacity"
)

// resumeDelay is how long a disk must have had room before transfers resume. Compactions make the
// free space fluctuate, and each pause withdraws the node's handovers.
const resumeDelay = 2 * time.Second

// lacksTransferSpace reports whether this node must stop receiving partitions, so that its
// remaining space is left to client writes. It never blocks.
func (n *Node) lacksTransferSpace() bool {
	if space := n.store.Space(); space.IsKnown() && space.RoomForTransfers() < 0 && n.awaitsNewPartitions() {
		now := time.Now()
		n.lastShortage.Store(&now)
		return true
	}

	last := n.lastShortage.Load()
	return last != nil && time.Since(*last) < resumeDelay
}

// awaitsNewPartitions reports whether this node must bootstrap a partition that it does not store
// yet. Catching up after a lost log needs little space, and restores quorums, so it does not count.
func (n *Node) awaitsNewPartitions() bool {
	v := n.local.View()
	if v == nil {
		return false
	}

	self, _ := n.knownMap().Member(n.id)
	return slices.ContainsFunc(v.PartitionsToBootstrap(n.id), func(p int) bool { return !self.Losses.Behind.Get(p) })
}

// spaceMethod is the RPC that measures a member's disk.
var spaceMethod = rpc.NewMethod(88, "space", rpc.Interactive,
	rpc.Message(func(*rpc.Codec, *struct{}) {}), rpc.Message(codeSpace))

func codeSpace(c *rpc.Codec, s *capacity.Space) {
	c.Signed(1, &s.Free)
	c.Signed(2, &s.Total)
	rpc.Count(c, 3, &s.Floor, math.MaxInt64)
	rpc.Count(c, 4, &s.Used, math.MaxInt64)
	rpc.Count(c, 5, &s.Tables, math.MaxInt64)
	rpc.Count(c, 6, &s.Memtables, math.MaxInt64)
}

func (n *Node) handleSpace(context.Context, struct{}) (capacity.Space, error) {
	return n.store.MeasureSpace()
}

// disks returns the reports of the live members that respond in time.
func (t membership) disks(ctx context.Context) map[ring.NodeID]topology.Disk {
	v := t.n.local.View()
	if v == nil {
		return nil
	}

	var live []ring.NodeID
	for _, m := range v.Ring().Members() {
		if cluster(t).Alive(m.ID) {
			live = append(live, m.ID)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()

	disks, _ := rpc.Gather(ctx, live, func(ctx context.Context, id ring.NodeID) (topology.Disk, error) {
		return t.diskAt(ctx, id, v.PartitionsToBootstrap(id))
	})
	return disks
}

// diskAt measures the disk of one member, and its partial replicas of the pending partitions.
func (t membership) diskAt(ctx context.Context, id ring.NodeID, pending []int) (d topology.Disk, err error) {
	if id == t.n.id {
		d.Space, err = t.n.store.MeasureSpace()
	} else {
		d.Space, err = spaceMethod.Call(ctx, t.n.transport, id, struct{}{})
	}
	if err != nil || len(pending) == 0 {
		return d, err
	}

	var req antientropy.SizesRequest
	for _, p := range pending {
		req.Partitions = append(req.Partitions, uint32(p))
	}

	reply, err := t.sizesAt(ctx, id, req)
	for _, bytes := range reply.Bytes {
		d.Copied += int64(bytes)
	}
	return d, err
}
