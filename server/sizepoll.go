package server

import (
	"context"
	"maps"
	"slices"
	"time"

	"starling/antientropy"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/rpc"
	"starling/ring"
)

// sizesTimeout bounds the requests for disk and partition sizes.
const sizesTimeout = 2 * time.Second

// A sizePoll collects the sizes of disks and partitions for a plan. It calls members by their
// addresses, because a node that is still starting may not call them by their IDs.
type sizePoll struct {
	n *Node
	// view is nil if the node has no placement yet. The poll then returns nothing.
	view *ring.View
	// addrs holds the RPC addresses of the members that may be queried.
	addrs map[ring.NodeID]string
}

func (n *Node) newSizePoll(m state.Map, v *ring.View, mayQuery func(state.Member) bool) sizePoll {
	addrs := map[ring.NodeID]string{}
	for _, r := range m.Members {
		if r.State != state.Removed && mayQuery(r) {
			addrs[r.ID] = r.RPC
		}
	}
	return sizePoll{n: n, view: v, addrs: addrs}
}

// disks returns the reports of the members that respond in time.
func (s sizePoll) disks(ctx context.Context) map[ring.NodeID]topology.Disk {
	if s.view == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()

	ids := slices.SortedFunc(maps.Keys(s.addrs), ring.NodeID.Compare)
	disks, _ := rpc.Gather(ctx, ids, func(ctx context.Context, id ring.NodeID) (topology.Disk, error) {
		return s.diskAt(ctx, id, s.partitionsNotInSync(id))
	})
	return disks
}

// partitionsNotInSync returns the partitions of which a member may hold a partial or old replica.
func (s sizePoll) partitionsNotInSync(id ring.NodeID) (partitions []uint32) {
	for pl := range s.view.Placements() {
		if !slices.Contains(pl.Owners, id) && !slices.Contains(pl.Outgoing, id) {
			partitions = append(partitions, uint32(pl.Partition))
		}
	}
	return partitions
}

// diskAt measures the disk of one member, and its replicas of the given partitions.
func (s sizePoll) diskAt(ctx context.Context, id ring.NodeID, partitions []uint32) (d topology.Disk, err error) {
	if id == s.n.id {
		d.Space, err = s.n.store.MeasureSpace()
	} else {
		d.Space, err = spaceMethod.CallAt(ctx, s.n.transport, s.addrs[id], id, struct{}{})
	}
	if err != nil || len(partitions) == 0 {
		return d, err
	}

	// Without these sizes, the plan only overestimates the space that the member needs.
	sizes, _ := s.sizesAt(ctx, id, partitions)

	d.Partial = map[int]int64{}
	for i, bytes := range sizes {
		if bytes > 0 {
			d.Partial[int(partitions[i])] = int64(bytes)
		}
	}
	return d, nil
}

// sizes returns the size of each partition in bytes, as reported by one live owner. If no owner
// responds in time, the partition is assumed to have the average size.
func (s sizePoll) sizes(ctx context.Context) []int64 {
	if s.view == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()

	sizes := make([]int64, s.view.Ring().Config().Partitions)
	isKnown := make([]bool, len(sizes))
	var reported, total int64

	// Each pass replaces the owners that have failed in the previous passes.
	for failed := []ring.NodeID(nil); ctx.Err() == nil; {
		byOwner := s.assignToOwners(isKnown, failed)
		if len(byOwner) == 0 {
			break
		}

		owners := slices.SortedFunc(maps.Keys(byOwner), ring.NodeID.Compare)
		replies, failures := rpc.Gather(ctx, owners, func(ctx context.Context, id ring.NodeID) ([]uint64, error) {
			return s.sizesAt(ctx, id, byOwner[id])
		})
		failed = append(failed, failures...)

		for owner, reply := range replies {
			for i, p := range byOwner[owner] {
				sizes[p], isKnown[p] = int64(reply[i]), true
				total += sizes[p]
				reported++
			}
		}
	}

	for p := range sizes {
		if !isKnown[p] {
			sizes[p] = total / max(reported, 1)
		}
	}
	return sizes
}

// assignToOwners picks one live owner for each partition whose size is unknown, and groups the
// partitions by owner. It rotates through the owner positions to spread the load.
func (s sizePoll) assignToOwners(isKnown []bool, failed []ring.NodeID) map[ring.NodeID][]uint32 {
	byOwner := map[ring.NodeID][]uint32{}
	for p := range isKnown {
		owners := s.view.Placement(p).Owners
		for i := 0; i < len(owners) && !isKnown[p]; i++ {
			if o := owners[(p+i)%len(owners)]; s.addrs[o] != "" && !slices.Contains(failed, o) {
				byOwner[o] = append(byOwner[o], uint32(p))
				break
			}
		}
	}

	return byOwner
}

// sizesAt returns the sizes of one member's replicas of the given partitions, in the same order.
func (s sizePoll) sizesAt(ctx context.Context, id ring.NodeID, partitions []uint32) (sizes []uint64, err error) {
	for chunk := range slices.Chunk(partitions, antientropy.MaxSizes) {
		req := antientropy.SizesRequest{Partitions: chunk}

		var reply antientropy.SizesReply
		if id == s.n.id {
			reply, err = s.n.transferServer.HandleSizes(ctx, req)
		} else {
			reply, err = antientropy.SizesMethod.CallAt(ctx, s.n.transport, s.addrs[id], id, req)
		}
		if err != nil {
			s.n.log.Debug("failed to fetch partition sizes", "peer", s.n.peerName(id), "err", err)
			return nil, err
		}

		sizes = append(sizes, reply.Bytes...)
	}

	return sizes, nil
}
