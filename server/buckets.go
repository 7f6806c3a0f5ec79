package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/bucket"
)

// partitions is how many there are; 0 before the node has a ring.
func (n *Node) partitions() int {
	if v := n.copies.View(); v != nil {
		return v.Ring().Config().Partitions
	}
	return 0
}

// bucketChanges makes changes of what the cluster knows of buckets.
type bucketChanges struct{ n *Node }

// changePause is between two tries of a change that has to wait for buckets to be
// forgotten.
const changePause = 10 * time.Millisecond

// exchangeTime bounds one exchange of maps with all members during a change of buckets.
const exchangeTime = 2 * time.Second

// registryChange computes the next registry from the current one, which it must not modify.
type registryChange = func(bucket.Registry) (bucket.Registry, error)

// ChangeBuckets implements [httpapi.Buckets]. A member that exchanged maps with this
// node obeys the change. One that seems down is not asked: it learns of the
// change when it is back, before it serves.
func (b bucketChanges) ChangeBuckets(ctx context.Context, change registryChange) (bucket.Registry, []ring.NodeID, error) {
	if b.n.copies.View() == nil {
		return nil, nil, rpc.ErrNotReady
	}
	g := b.n.gossip.Load()
	// A change that is made of an old map would lose to those which that map lacks.
	silent := b.exchange(ctx, nil)
	next, started, err := b.tryChange(ctx, change, silent)
	for errors.Is(err, errSuperseded) || errors.Is(err, bucket.ErrClosing) || errors.Is(err, bucket.ErrFull) && slices.ContainsFunc(g.Map().Buckets, bucket.Record.Unused) {
		select {
		case <-time.After(changePause):
		case <-ctx.Done():
			return nil, nil, err
		}
		next, started, err = b.tryChange(ctx, change, silent)
	}
	if err == nil {
		err = b.n.apply()
	}
	if err != nil {
		return nil, nil, err
	}
	pending := b.exchange(context.WithoutCancel(ctx), silent)
	if len(started) > 0 {
		if err := b.checkMajorities(pending); err != nil {
			return nil, nil, fmt.Errorf("%w: %w", bucket.ErrUnconfirmed, err)
		}
	}
	return next, pending, nil
}

// tryChange makes one attempt at a change. It returns the new registry, and the records in it that
// start a new incarnation. silent are the members that are not worth asking.
func (b bucketChanges) tryChange(ctx context.Context, change registryChange, silent []ring.NodeID) (next, started bucket.Registry, err error) {
	next, err = b.n.gossip.Load().UpdateBuckets(func(current bucket.Registry) (bucket.Registry, error) {
		next, err := change(current)
		if started = current.NewIncarnations(next); len(started) > 0 {
			return current, err
		}
		return next, err
	})
	if err == nil && len(started) > 0 {
		next, err = b.startIncarnations(ctx, change, started, silent)
	}
	return next, started, err
}

// AcceptLoss implements [httpapi.Buckets].
func (b bucketChanges) AcceptLoss(ctx context.Context) (partitions int, pending []ring.NodeID, err error) {
	if b.n.copies.View() == nil {
		return 0, nil, rpc.ErrNotReady
	}
	pending = b.exchange(ctx, nil)
	affected := make(map[int]bool)
	v := b.n.copies.View()
	for p := range v.Ring().Config().Partitions {
		if _, doubted := slices.BinarySearch(v.PartitionsInDoubt(), p); doubted || v.LogLoss(p) == ring.MajorityLost {
			affected[p] = true
		}
	}
	lostKeys := func(accept bool) (missing []ring.NodeID) {
		answers, missing := ask(ctx, b.n, func(ctx context.Context, id ring.NodeID) ([]uint32, error) {
			if slices.Contains(pending, id) {
				return nil, rpc.ErrUnreachable
			}
			return b.n.healer.LostPartitions(ctx, id, accept)
		})
		for _, partitions := range answers {
			for _, p := range partitions {
				affected[int(p)] = true
			}
		}
		return missing
	}
	if missing := lostKeys(false); len(affected) == 0 {
		return 0, missing, nil
	}
	if err := errors.Join(b.n.gossip.Load().AcceptLosses(), b.n.apply()); err != nil {
		return 0, nil, err
	}
	// A member votes on lost keys again only under the new epoch, so that versions still grow.
	pending = b.exchange(ctx, nil)
	pending = lostKeys(true)
	return len(affected), pending, nil
}

// exchange exchanges maps with all other members except skip. It returns the members of the resulting
// map that have not confirmed the exchange, including skip and any that it has only now learned of.
func (b bucketChanges) exchange(ctx context.Context, skip []ring.NodeID) (missing []ring.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTime)
	defer cancel()
	confirmed, _ := ask(ctx, b.n, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		switch m := (members)(b); {
		case id == b.n.id:
			return struct{}{}, nil
		case !m.Alive(id) || slices.Contains(skip, id):
			return struct{}{}, rpc.ErrUnreachable
		default:
			return struct{}{}, m.Refresh(ctx, id)
		}
	})
	for _, m := range b.n.gossip.Load().Map().Members {
		if _, ok := confirmed[m.ID]; !ok && m.State != state.Removed {
			missing = append(missing, m.ID)
		}
	}
	return missing
}
