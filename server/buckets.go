package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/bucket"
)

// partitions returns the number of partitions, or 0 if the node has no ring yet.
func (n *Node) partitions() int {
	if v := n.local.View(); v != nil {
		return v.Ring().Config().Partitions
	}
	return 0
}

// bucketChanges applies changes to the cluster's bucket registry.
type bucketChanges struct{ n *Node }

// changeRetryDelay is the delay before retrying a registry change, for example one that is waiting
// for the records of dropped buckets to be purged.
const changeRetryDelay = 10 * time.Millisecond

// exchangeTimeout bounds one exchange of cluster maps with all members during a bucket change.
const exchangeTimeout = 2 * time.Second

// registryChange computes the next registry from the current one, which it must not modify.
type registryChange = func(bucket.Registry) (bucket.Registry, error)

// ChangeBuckets implements [adminapi.Buckets]. The change takes effect on every member that
// exchanges maps with this node. Members that appear to be down are skipped. They receive the
// change when they return, before they serve requests.
//
// Callers must use the records of the returned registry, whose incarnations, versions and feed IDs
// may be higher than change has proposed.
func (b bucketChanges) ChangeBuckets(
	ctx context.Context, change registryChange,
) (bucket.Registry, []ring.NodeID, error) {
	if b.n.local.View() == nil {
		return nil, nil, rpc.ErrNotReady
	}

	g := b.n.gossip.Load()
	shouldRetry := func(err error) bool {
		if errors.Is(err, errSuperseded) || errors.Is(err, bucket.ErrClosing) {
			return true
		}
		return errors.Is(err, bucket.ErrFull) && slices.ContainsFunc(g.Map().Buckets, bucket.Record.IsUnused)
	}

	// Refresh the map first. A change based on a stale map would be overridden by newer changes.
	unresponsive := b.exchange(ctx, nil)
	before := g.Map().Buckets
	next, started, err := b.tryChange(ctx, change, unresponsive)
	for shouldRetry(err) {
		if sleep.For(ctx, changeRetryDelay) != nil {
			return nil, nil, err
		}
		next, started, err = b.tryChange(ctx, change, unresponsive)
	}

	if err == nil {
		err = b.n.apply()
	}
	if err != nil {
		return nil, nil, err
	}

	pending := b.exchange(context.WithoutCancel(ctx), unresponsive)
	if err = b.checkOneSided(before, next, pending); err == nil && len(started) > 0 {
		err = b.checkMajorities(pending)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", bucket.ErrUnconfirmed, err)
	}
	return next, pending, nil
}

// tryChange makes one attempt at a change. It returns the new registry and the records in it that
// start a new incarnation. The members in unresponsive are not contacted.
func (b bucketChanges) tryChange(
	ctx context.Context, change registryChange, unresponsive []ring.NodeID,
) (next, started bucket.Registry, err error) {
	next, err = b.n.gossip.Load().UpdateBuckets(func(current bucket.Registry) (bucket.Registry, error) {
		next, err := change(current)
		started = current.NewIncarnations(next)
		if err != nil || len(started) > 0 {
			return current, err
		}
		if b.racesWithDeclaration(current, next) {
			return nil, errSuperseded
		}

		err = cmp.Or(b.checkReuse(current, next, unresponsive), b.checkOneSided(current, next, unresponsive))
		if err != nil {
			return nil, fmt.Errorf("%w: %w", bucket.ErrNoQuorum, err)
		}
		return next, nil
	})
	if err == nil && len(started) > 0 {
		next, err = b.startIncarnations(ctx, change, started, unresponsive)
	}

	return next, started, err
}

// checkOneSided returns an error if next has declared a bucket, or changed its indexes, without a
// majority of the members. A merge keeps only one mode and one set of indexes, so only one side of
// a network partition may choose them.
func (b bucketChanges) checkOneSided(current, next bucket.Registry, missing []ring.NodeID) error {
	if 2*len(missing) < len(b.n.gossip.Load().Map().CurrentIDs()) {
		return nil
	}

	for _, r := range next {
		old := current.Find(r.Name)
		hasNewIndexes := r.Properties.Indexes != old.Properties.Indexes || r.Properties.Table != old.Properties.Table
		if r.Declared && (!old.Declared || hasNewIndexes) {
			return fmt.Errorf(
				"declaring %s or changing its indexes needs a majority of the members, and %s did not respond",
				r.Name, b.formatNames(missing))
		}
	}
	return nil
}

// MarkRewound implements [backup.Buckets].
func (b bucketChanges) MarkRewound(buckets []string, prefix string) error {
	g := b.n.gossip.Load()
	if err := g.Map().CheckFeatures(state.ScopedIDs); err != nil {
		return err
	}

	return g.Update(func(self *state.Member) {
		for _, name := range buckets {
			self.MarkRewound(name, prefix, b.n.clock.Now().UnixMilli())
		}
	})
}

// AcceptLoss implements [adminapi.Buckets].
func (b bucketChanges) AcceptLoss(ctx context.Context) (partitions int, pending []ring.NodeID, err error) {
	if b.n.local.View() == nil {
		return 0, nil, rpc.ErrNotReady
	}

	pending = b.exchange(ctx, nil)
	affected := make(map[int]bool)
	v := b.n.local.View()
	for p := range v.Ring().Config().Partitions {
		if v.MayHaveLostWrites(p) {
			affected[p] = true
		}
	}

	lostKeys := func(accept bool) (missing []ring.NodeID) {
		replies, missing := callAll(ctx, b.n, func(ctx context.Context, id ring.NodeID) ([]uint32, error) {
			if slices.Contains(pending, id) {
				return nil, rpc.ErrUnreachable
			}
			return b.n.healer.LostPartitions(ctx, id, accept)
		})

		for _, partitions := range replies {
			for _, p := range partitions {
				affected[int(p)] = true
			}
		}
		return missing
	}

	missing := lostKeys(false)
	if len(affected) == 0 {
		return 0, missing, nil
	}
	if err := b.n.gossip.Load().RecordLoss(b.n.backups.NameLostKeys(ctx, affected, missing)); err != nil {
		return 0, nil, err
	}

	acceptErr := b.n.gossip.Load().AcceptLosses()
	if err := errors.Join(acceptErr, b.n.apply()); err != nil {
		return 0, nil, err
	}

	// Distribute the new epoch before the members resume voting on the lost keys. Otherwise a key's
	// version could go backwards.
	pending = b.exchange(ctx, nil)
	pending = lostKeys(true)

	// A joining member may have accepted first, and then inherited the loss from an owner that had
	// not accepted it yet.
	pending = lostKeys(true)
	return len(affected), pending, nil
}

// exchange exchanges cluster maps with all other members except those in skip. It returns the
// members that did not confirm the exchange, including the skipped members and any new members that
// this node discovered during the exchange.
func (b bucketChanges) exchange(ctx context.Context, skip []ring.NodeID) (missing []ring.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()

	confirmed, _ := callAll(ctx, b.n, func(ctx context.Context, id ring.NodeID) (struct{}, error) {
		switch m := (members)(b); {
		case id == b.n.id:
			return struct{}{}, nil
		case !m.Alive(id) || slices.Contains(skip, id):
			return struct{}{}, rpc.ErrUnreachable
		default:
			return struct{}{}, m.Refresh(ctx, id)
		}
	})

	for _, id := range b.n.gossip.Load().Map().CurrentIDs() {
		if _, ok := confirmed[id]; !ok {
			missing = append(missing, id)
		}
	}

	return missing
}
