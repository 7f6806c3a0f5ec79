package server

import (
	"context"
	"maps"
	"slices"
	"sync"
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
		return s.diskAt(ctx, id, s.view.PartitionsToBootstrap(id))
	})
	return disks
}

// diskAt measures the disk of one member, and its partial replicas of the pending partitions.
func (s sizePoll) diskAt(ctx context.Context, id ring.NodeID, pending []int) (d topology.Disk, err error) {
	if id == s.n.id {
		d.Space, err = s.n.store.MeasureSpace()
	} else {
		d.Space, err = spaceMethod.CallAt(ctx, s.n.transport, s.addrs[id], id, struct{}{})
	}
	if err != nil || len(pending) == 0 {
		return d, err
	}

	var req antientropy.SizesRequest
	for _, p := range pending {
		req.Partitions = append(req.Partitions, uint32(p))
	}

	reply, err := s.sizesAt(ctx, id, req)
	for _, bytes := range reply.Bytes {
		d.Copied += int64(bytes)
	}
	return d, err
}

// sizes returns the size of each partition in bytes, as reported by one live owner. If that owner
// does not respond, the partition is assumed to have the average size.
func (s sizePoll) sizes(ctx context.Context) []int64 {
	if s.view == nil {
		return nil
	}

	sizes := make([]int64, s.view.Ring().Config().Partitions)
	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()

	var unknown []uint32
	var reported, total int64
	var mu sync.Mutex
	var requests sync.WaitGroup
	for owner, partitions := range s.assignToOwners() {
		requests.Go(func() {
			reply, err := s.sizesAt(ctx, owner, antientropy.SizesRequest{Partitions: partitions})
			mu.Lock()
			defer mu.Unlock()

			if err != nil || len(reply.Bytes) != len(partitions) {
				unknown = append(unknown, partitions...)
				s.n.log.Debug("failed to fetch partition sizes",
					"peer", s.n.peerName(owner), "err", err)
				return
			}

			for i, p := range partitions {
				sizes[p] = int64(reply.Bytes[i])
				total += sizes[p]
				reported++
			}
		})
	}

	requests.Wait()
	for _, p := range unknown {
		sizes[p] = total / max(reported, 1)
	}
	return sizes
}

// assignToOwners picks one live owner for each partition and groups the partitions by owner. It
// rotates through the owner positions to spread the load.
func (s sizePoll) assignToOwners() map[ring.NodeID][]uint32 {
	byOwner := map[ring.NodeID][]uint32{}
	for p := range s.view.Ring().Config().Partitions {
		owners := s.view.Placement(p).Owners
		for i := range owners {
			if o := owners[(p+i)%len(owners)]; s.addrs[o] != "" {
				byOwner[o] = append(byOwner[o], uint32(p))
				break
			}
		}
	}

	return byOwner
}

func (s sizePoll) sizesAt(
	ctx context.Context, id ring.NodeID, req antientropy.SizesRequest,
) (antientropy.SizesReply, error) {
	if id == s.n.id {
		return s.n.transferServer.HandleSizes(ctx, req)
	}
	return antientropy.SizesMethod.CallAt(ctx, s.n.transport, s.addrs[id], id, req)
}
