package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"starling/coordinator"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/replica"
)

// This file starts new incarnations of buckets by two-phase commit. See [bucket.Prepared].
//
// Invariants:
//
//  1. This node commits an incarnation only while a majority of the owners of every partition has it
//     as prepared. If the commit then spreads late, it finds no long run of writes to discard, because
//     those owners have suspended writes, and gossip has passed that on to every member that they reach.
//  2. It commits exactly the incarnation that it prepared. A later drop learns of that number from the
//     majority and picks a higher one, so a late commit cannot discard what follows the later drop.
//  3. It commits a linearizable incarnation only while every member has it as prepared, and after it
//     has found no key in any replica or hint. A majority would not do: a member that is unaware of the
//     mode can acknowledge a write with w=1 or a sloppy quorum, which the new incarnation would discard.

// errSuperseded means that a concurrent change of the same bucket came first. The change may be retried.
var errSuperseded = fmt.Errorf("%w: another change of the bucket is in progress", rpc.ErrOverloaded)

func isLinearizable(r bucket.Record) bool { return r.Properties.Mode == datatype.Linearizable }

// startIncarnations prepares and commits a change that starts the incarnations in started. It returns
// the new registry. Unless saving the map fails, an error means that the change never takes effect.
func (b bucketChanges) startIncarnations(ctx context.Context, change registryChange, started bucket.Registry, unresponsive []ring.NodeID) (bucket.Registry, error) {
	// Preparing suspends writes, so skip it if the first exchange already lacked a quorum.
	if err := b.checkQuorum(started, unresponsive); err != nil {
		return nil, err
	}
	select {
	case b.n.preparing <- struct{}{}:
	case <-ctx.Done():
		return nil, errSuperseded
	}
	defer func() {
		<-b.n.preparing
		if err := b.withdraw(); err != nil {
			signal(b.n.abandoned)
		}
	}()

	g := b.n.gossip.Load()
	prepared, err := b.prepare(started)
	if err != nil {
		return nil, err
	}
	if err := b.checkQuorum(prepared, b.exchange(ctx, unresponsive)); err != nil {
		return nil, err
	}
	before := g.Map()
	for _, r := range prepared {
		if was := before.Buckets.Find(r.Name); isLinearizable(r) && !was.Declared {
			// A concurrent drop that picked the same incarnation would put ordinary keys into it.
			if slices.ContainsFunc(before.Prepared(), func(o bucket.Record) bool { return o.StoredName() == r.StoredName() && !isLinearizable(o) }) {
				return nil, errSuperseded
			}
			if err := b.checkEmpty(ctx, was); err != nil {
				return nil, err
			}
		}
	}
	return g.UpdateBuckets(func(current bucket.Registry) (bucket.Registry, error) {
		next, err := change(current)
		if err != nil {
			return nil, err
		}
		next = slices.Clone(next)
		for i, r := range next {
			was := current.Find(r.Name)
			if r.Incarnation == was.Incarnation {
				continue
			}
			next[i].Incarnation = prepared.Find(r.Name).Incarnation
			if next[i].Incarnation <= was.Incarnation || was.Incarnation != before.Buckets.Find(r.Name).Incarnation {
				return nil, errSuperseded
			}
		}
		return next, nil
	})
}

// prepare publishes the records in started as prepared by this node, and returns them. Their
// incarnations are raised above every change and every prepared incarnation that this node knows.
func (b bucketChanges) prepare(started bucket.Registry) (bucket.Registry, error) {
	g, prepared := b.n.gossip.Load(), slices.Clone(started)
	err := g.Update(func(self *state.Member) {
		m := g.Map() // the map cannot change during an update
		highest := m.Buckets.LastChange()
		for _, member := range m.Members { // even a removed member may have committed
			highest = max(highest, member.Prepared.LastChange())
		}
		for i := range prepared {
			prepared[i].Incarnation = max(prepared[i].Incarnation, highest+1)
		}
		self.Prepared = prepared
	})
	if err != nil {
		return nil, err
	}
	return prepared, b.n.apply()
}

// withdraw removes this node's prepared incarnations from the map, unless a change is in progress.
// It runs after every change, and after a start in case a crash has interrupted one.
func (b bucketChanges) withdraw() error {
	select {
	case b.n.preparing <- struct{}{}:
		defer func() { <-b.n.preparing }()
	default:
		return nil
	}
	g := b.n.gossip.Load()
	if self, _ := g.Map().Member(b.n.id); len(self.Prepared) == 0 {
		return nil
	}
	if err := g.Update(func(self *state.Member) { self.Prepared = nil }); err != nil {
		return err
	}
	return b.n.apply()
}

// withdrawAbandoned withdraws the incarnations that a crash or a failed withdrawal has left prepared.
// It runs until ctx ends.
func (b bucketChanges) withdrawAbandoned(ctx context.Context) error {
	const recheckEvery, retryAfter = 30 * time.Second, 200 * time.Millisecond
	for wait := recheckEvery; sleep.OrWake(ctx, wait, b.n.abandoned) == nil; {
		wait = recheckEvery
		if err := b.withdraw(); err != nil {
			b.n.log.Debug("failed to withdraw an unfinished change of buckets", "err", err)
			wait = retryAfter
		}
	}
	return nil
}

// checkQuorum returns [bucket.ErrNoQuorum] unless the incarnations can start without the missing members.
func (b bucketChanges) checkQuorum(started bucket.Registry, missing []ring.NodeID) error {
	if len(missing) > 0 && slices.ContainsFunc(started, isLinearizable) {
		return fmt.Errorf("%w: making a bucket linearizable needs every member, and %s did not respond", bucket.ErrNoQuorum, b.names(missing))
	}
	if err := b.checkMajorities(missing); err != nil {
		return fmt.Errorf("%w: %w", bucket.ErrNoQuorum, err)
	}
	return nil
}

// checkMajorities returns an error unless every partition has a majority of owners that are not
// missing. A partition without owners passes, because it cannot acknowledge strict writes.
func (b bucketChanges) checkMajorities(missing []ring.NodeID) error {
	v, short := b.n.local.View(), 0
	for p := range b.n.partitions() {
		owners := v.Placement(p).Owners
		present := slices.DeleteFunc(slices.Clone(owners), func(id ring.NodeID) bool { return slices.Contains(missing, id) })
		if len(owners) > 0 && len(present) < ring.Majority(len(owners)) {
			short++
		}
	}
	if short > 0 {
		return fmt.Errorf("without %s, there is no majority of owners for %s", b.names(missing), words.Count(short, "partition"))
	}
	return nil
}

func (b bucketChanges) names(ids []ring.NodeID) string {
	var names []string
	for _, id := range ids {
		names = append(names, b.n.peerName(id))
	}
	slices.Sort(names)
	return words.List(names)
}

// checkEmpty returns nil if no hint and no owner holds a key of a bucket whose writes are suspended.
func (b bucketChanges) checkEmpty(ctx context.Context, r bucket.Record) error {
	// Check hints first, so that a hint delivered during the check is found at its owner.
	hinted, missing := callAll(ctx, b.n, func(ctx context.Context, id ring.NodeID) ([]string, error) {
		if id == b.n.id {
			return b.n.hintedBuckets(ctx, struct{}{})
		}
		return hintedBucketsMethod.Call(ctx, b.n.transport, id, struct{}{})
	})
	if len(missing) > 0 {
		return fmt.Errorf("%w: %s did not report on hints", bucket.ErrNoQuorum, b.names(missing))
	}
	for id, stored := range hinted {
		if slices.Contains(stored, r.StoredName()) {
			return fmt.Errorf("%w: %s holds hints with writes to %s", bucket.ErrNotEmpty, b.n.peerName(id), r.Name)
		}
	}
	switch empty, err := coordinator.Empty(ctx, b.n.lister.List, r.StoredName(), coordinator.LevelAll); {
	case errors.Is(err, replica.ErrGone):
		return errSuperseded
	case err != nil: // not wrapped, because a listing that timed out has changed nothing
		return fmt.Errorf("%w: listing %s at all owners: %v", bucket.ErrNoQuorum, r.Name, err)
	case !empty:
		return fmt.Errorf("%w: %s has keys", bucket.ErrNotEmpty, r.Name)
	}
	return nil
}

// hintedBucketsMethod returns the stored names of the buckets for which a member holds hints.
var hintedBucketsMethod = rpc.NewMethod(85, "hinted_buckets", rpc.Bulk, rpc.None,
	rpc.Message(func(c *rpc.Codec, names *[]string) { c.Texts(1, names, bucket.MaxMerged) }))

func (n *Node) hintedBuckets(context.Context, struct{}) ([]string, error) {
	stored, err := n.store.HintedBuckets()
	return slices.Collect(maps.Keys(stored)), err
}
