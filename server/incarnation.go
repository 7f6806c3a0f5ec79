package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/codec"
	"starling/store/object"
	"starling/store/replica"
)

// This file implements the two-phase commit that starts a new incarnation of a bucket, for example
// when the bucket is dropped. A new incarnation starts empty, so writes to the old one are
// discarded. See [bucket.Prepared].
//
// Invariants:
//
//  1. This node commits an incarnation only after a majority of every partition's owners have
//     seen it prepared. Those owners suspend writes to the bucket, as do the members that they
//     gossip with. A commit that propagates slowly therefore cannot discard a long series of
//     writes.
//  2. This node commits exactly the incarnation number that it prepared. A later drop reads that
//     number from the majority and picks a higher one, so a delayed commit cannot discard writes
//     made after the later drop.
//  3. A declaration starts an incarnation if it makes a bucket linearizable or changes its
//     partition delimiter. This node commits that incarnation only after all members have seen it
//     prepared, and no replica or hint holds a key of the bucket. A majority is not enough: a
//     member that has not seen the change could acknowledge a write with w=1 or a sloppy quorum,
//     and the new incarnation would discard that write. A table needs only that majority, and
//     checks the members that respond. Invariant 6 keeps the absent members too few for a write
//     quorum, so every write that a quorum has acknowledged is on a member that responds.
//  4. All records of one incarnation agree on those two properties.
//  5. A declaration that starts an incarnation includes every acknowledged change to the bucket's
//     record. A member that has seen it prepared delays its own changes until it has ended.
//  6. A new incarnation starts to accept writes only if the members that may lack it are too few
//     for a write quorum. Their writes would otherwise be acknowledged after the bucket was created
//     again, and then be discarded with the old incarnation.
//  7. A linearizable bucket is dropped only after a majority of every partition's owners have
//     finished the transactions that it anchors.

// errSuperseded is returned when a bucket change conflicts with a concurrent change to the same
// bucket. The change may be retried.
var errSuperseded = fmt.Errorf("%w: another change of the bucket is in progress", rpc.ErrOverloaded)

// isDeclaration reports whether r, which starts an incarnation, is not from a drop.
func isDeclaration(r bucket.Record) bool { return r.Declared }

// startIncarnations applies a bucket change using two-phase commit, and returns the new registry.
// started lists the buckets for which the change starts a new incarnation. If it returns an error,
// the change never takes effect, unless the error came from saving the cluster map.
func (b bucketChanges) startIncarnations(
	ctx context.Context, change registryChange, started bucket.Registry, unresponsive []ring.NodeID,
) (bucket.Registry, error) {
	// Preparing suspends writes to the bucket, so fail early if too many members are already known
	// to be unresponsive.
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
			sleep.Wake(b.n.abandoned)
		}
	}()

	g := b.n.gossip.Load()
	prepared, err := b.prepare(started)
	if err != nil {
		return nil, err
	}

	missing := b.exchange(ctx, unresponsive)
	if err := b.checkQuorum(prepared, missing); err != nil {
		return nil, err
	}

	before := g.Map()
	for _, r := range prepared {
		if err := b.checkDeclaration(ctx, before, r, missing); err != nil {
			return nil, err
		}
		if err := b.finishTransactions(ctx, before, r, unresponsive); err != nil {
			return nil, err
		}
	}

	return g.UpdateBuckets(func(current bucket.Registry) (bucket.Registry, error) {
		next, err := change(current)
		if err != nil {
			return nil, err
		}

		next = slices.Clone(next)
		for i, r := range next {
			old := current.Find(r.Name)
			if r.Incarnation == old.Incarnation {
				continue
			}
			if r.Properties.NeedsNewIncarnation(prepared.Find(r.Name).Properties) {
				return nil, errSuperseded // The checks were made for other properties.
			}

			next[i].Incarnation = prepared.Find(r.Name).Incarnation
			if next[i].Incarnation <= old.Incarnation || old.Incarnation != before.Buckets.Find(r.Name).Incarnation {
				return nil, errSuperseded
			}
		}

		return next, nil
	})
}

// finishTransactions implements invariant 7 for the bucket that the prepared record r replaces.
func (b bucketChanges) finishTransactions(
	ctx context.Context, m state.Map, r bucket.Record, unresponsive []ring.NodeID,
) error {
	old := m.Buckets.Resolve(r.Name)
	if !old.IsLinearizable() || !m.Required.Has(state.Transactions) {
		return nil
	}

	_, missing := callAll(ctx, b.n, func(ctx context.Context, id ring.NodeID) (none struct{}, _ error) {
		if slices.Contains(unresponsive, id) {
			return none, rpc.ErrUnreachable
		}
		return none, b.n.coord.Transactions.Drain(ctx, id, old.Stored)
	})
	if err := b.checkMajorities(missing); err != nil {
		return fmt.Errorf("%w: the transactions of %s could not be finished: %w", bucket.ErrNoQuorum, r.Name, err)
	}
	return nil
}

// checkDeclaration returns an error if the prepared record r is a declaration that must not be
// committed. m is the cluster map after all members but the absent ones have seen r.
func (b bucketChanges) checkDeclaration(ctx context.Context, m state.Map, r bucket.Record, absent []ring.NodeID) error {
	old := m.Buckets.Find(r.Name)
	if !isDeclaration(r) || !old.Properties.NeedsNewIncarnation(r.Properties) {
		return nil
	}

	// A concurrent drop or declaration may have prepared the same incarnation number. A declaration
	// with a lower number goes first, because r would otherwise replace its properties.
	isRival := func(o bucket.Record) bool {
		isEarlier := isDeclaration(o) && old.Incarnation < o.Incarnation && o.Incarnation < r.Incarnation
		differs := o.Properties.NeedsNewIncarnation(r.Properties) || o.Properties.Table != r.Properties.Table
		return o.Name == r.Name && (isEarlier || o.Incarnation == r.Incarnation && differs)
	}

	// An absent member's declaration has a lower number than r, and so cannot replace it.
	for _, member := range m.Members {
		if member.State != state.Removed && !slices.Contains(absent, member.ID) &&
			slices.ContainsFunc(member.Prepared, isRival) {
			return errSuperseded
		}
	}

	return b.checkEmpty(ctx, old, absent)
}

// racesWithDeclaration reports whether next changes a record that a prepared declaration is about
// to replace. See invariant 5.
func (b bucketChanges) racesWithDeclaration(current, next bucket.Registry) bool {
	return slices.ContainsFunc(b.n.gossip.Load().Map().Prepared(), func(r bucket.Record) bool {
		old := current.Find(r.Name)
		return isDeclaration(r) && r.Incarnation > old.Incarnation && next.Find(r.Name) != old
	})
}

// prepare is the first phase of the commit. It publishes the records in started in this node's
// member record, and returns them. It gives each record an incarnation number higher than any
// committed or prepared number in the cluster map.
func (b bucketChanges) prepare(started bucket.Registry) (bucket.Registry, error) {
	g := b.n.gossip.Load()
	prepared := slices.Clone(started)
	err := g.Update(func(self *state.Member) {
		m := g.Map() // the map cannot change during an update
		highest := m.LastBucketChange()

		// Include removed members, whose commits may not have reached this node yet.
		for _, member := range m.Members {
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

// withdraw clears this node's prepared bucket changes from the cluster map, which lets writes
// resume. It does nothing while a change is in progress. It runs after every change, and at startup
// in case a crash interrupted a change.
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

// withdrawAbandoned runs until ctx is done. It clears prepared bucket changes that were left in the
// cluster map by a crash or by a failed call to withdraw.
func (b bucketChanges) withdrawAbandoned(ctx context.Context) error {
	const recheckInterval, retryAfter = 30 * time.Second, 200 * time.Millisecond
	for wait := recheckInterval; sleep.OrWake(ctx, wait, b.n.abandoned) == nil; {
		wait = recheckInterval
		if err := b.withdraw(); err != nil {
			b.n.log.Debug("failed to withdraw an unfinished change of buckets", "err", err)
			wait = retryAfter
		}
	}

	return nil
}

// checkQuorum returns [bucket.ErrNoQuorum] if too many members are missing to commit the changes in
// started. A declaration needs all members, and a drop needs a majority of every
// partition's owners.
func (b bucketChanges) checkQuorum(started bucket.Registry, missing []ring.NodeID) error {
	needsAll := func(r bucket.Record) bool { return isDeclaration(r) && !r.Properties.IsTable() }
	if len(missing) > 0 && slices.ContainsFunc(started, needsAll) {
		return fmt.Errorf(
			"%w: changing partition_delimiter or making a bucket linearizable needs every member, "+
				"and %s did not respond",
			bucket.ErrNoQuorum, b.formatNames(missing))
	}

	current := b.n.gossip.Load().Map().Buckets
	if err := cmp.Or(b.checkMajorities(missing), b.checkReuse(current, started, missing)); err != nil {
		return fmt.Errorf("%w: %w", bucket.ErrNoQuorum, err)
	}
	return nil
}

// checkReuse returns an error if a record in next would violate invariant 6. That can be the
// declaration of a dropped bucket, or the drop of a bucket that was never declared.
func (b bucketChanges) checkReuse(current, next bucket.Registry, missing []ring.NodeID) error {
	if len(missing) == 0 {
		return nil
	}

	config := b.n.local.View().Ring().Config()
	for _, r := range next.Buckets() {
		old := current.Find(r.Name)
		if r.RefusesWrites || !old.RefusesWrites && r.Incarnation == old.Incarnation {
			continue
		}

		if config.KeepsMajority(len(missing)) || old.DroppedW > 0 && len(missing) >= int(old.DroppedW) {
			return fmt.Errorf("%s did not respond, and may still acknowledge writes to the dropped bucket %s",
				b.formatNames(missing), r.Name)
		}
	}
	return nil
}

// checkMajorities returns an error if the missing members leave any partition without a majority of
// its owners. Partitions that have no owners are ignored, because they cannot acknowledge strict
// quorum writes.
func (b bucketChanges) checkMajorities(missing []ring.NodeID) error {
	v := b.n.local.View()
	isPresent := func(id ring.NodeID) bool { return !slices.Contains(missing, id) }

	withoutMajority := 0
	for p := range b.n.partitions() {
		if pl := v.Placement(p); len(pl.Owners) > 0 && !pl.OwnerMajority().IsMetBy(isPresent) {
			withoutMajority++
		}
	}

	if withoutMajority > 0 {
		return fmt.Errorf("without %s, there is no majority of owners for %s",
			b.formatNames(missing), words.Count(withoutMajority, "partition"))
	}
	return nil
}

func (b bucketChanges) formatNames(ids []ring.NodeID) string {
	var names []string
	for _, id := range ids {
		names = append(names, b.n.peerName(id))
	}
	slices.Sort(names)
	return words.List(names)
}

// checkEmpty returns an error if any replica or hint holds a key of bucket r. Writes to the bucket
// must already be suspended. It does not ask the absent members.
func (b bucketChanges) checkEmpty(ctx context.Context, r bucket.Record, absent []ring.NodeID) error {
	// Check hints before replicas. In the opposite order, a hint that is delivered between the two
	// checks would be missed.
	if err := b.checkUnlistedKeys(ctx, r, absent); err != nil {
		return err
	}
	if len(absent) > 0 { // A listing cannot ask all owners, so the members check their rows again.
		return b.checkUnlistedKeys(ctx, r, absent)
	}

	switch empty, err := listing.IsBucketEmpty(ctx, b.n.lister.List, r.StoredName(), coordinator.LevelAll); {
	case errors.Is(err, replica.ErrGone):
		return errSuperseded
	// Do not wrap err. A wrapped timeout would be reported as an unknown outcome, but nothing has
	// changed.
	case err != nil:
		return fmt.Errorf("%w: listing %s at all owners: %v", bucket.ErrNoQuorum, r.Name, err)
	case !empty:
		return fmt.Errorf("%w: %s has keys", bucket.ErrNotEmpty, r.Name)
	}

	return nil
}

// checkUnlistedKeys returns an error if a member that is not absent reports bucket r to
// [hintedBucketsMethod].
func (b bucketChanges) checkUnlistedKeys(ctx context.Context, r bucket.Record, absent []ring.NodeID) error {
	hinted, missing := callAll(ctx, b.n, func(ctx context.Context, id ring.NodeID) ([]string, error) {
		if id == b.n.id {
			return b.n.hintedBuckets(ctx, struct{}{})
		}
		if slices.Contains(absent, id) {
			return nil, nil
		}
		return hintedBucketsMethod.Call(ctx, b.n.transport, id, struct{}{})
	})
	if len(missing) > 0 {
		return fmt.Errorf("%w: %s did not report on hints and unreadable keys",
			bucket.ErrNoQuorum, b.formatNames(missing))
	}

	for id, stored := range hinted {
		if slices.Contains(stored, r.StoredName()) {
			return fmt.Errorf("%w: %s has keys, hints or unreadable keys at %s",
				bucket.ErrNotEmpty, r.Name, b.n.peerName(id))
		}
	}

	return nil
}

// hintedBucketsMethod returns the stored names of the buckets for which a member holds hints or
// unreadable keys, and of the suspended buckets for which [Node.hasUnlistedKeys] is true.
var hintedBucketsMethod = rpc.NewMethod(85, "hinted_buckets", rpc.Bulk, rpc.None,
	rpc.Message(func(c *codec.Codec, names *[]string) { c.Texts(1, names, bucket.MaxMerged) }))

func (n *Node) hintedBuckets(ctx context.Context, _ struct{}) ([]string, error) {
	stored, err := n.store.Hints().Buckets()
	if err != nil {
		return nil, err
	}

	m := n.knownMap()
	for _, prepared := range m.Prepared() {
		r := m.Buckets.Find(prepared.Name)
		switch found, err := n.hasUnlistedKeys(ctx, r, prepared.Properties.IsTable()); {
		case err != nil:
			return nil, err
		case found:
			stored[r.StoredName()] = true
		}
	}

	return slices.Collect(maps.Keys(stored)), nil
}

// hasUnlistedKeys reports whether this node stores a live key of bucket r in a partition that it
// does not own, or whose owners are changing. A listing may miss such a key: an owner that was down
// during a join can return with the only replica of a write that it acknowledged with w=1. Before a
// table is created, every key counts, because a listing at all owners may not be possible.
func (n *Node) hasUnlistedKeys(ctx context.Context, r bucket.Record, isForTable bool) (_ bool, err error) {
	list, err := n.store.List(r.StoredName(), "")
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, list.Close()) }()

	isLive := func(e object.ListedEntry) bool {
		visible, certain := r.Properties.Mode.Type().Visible(e.Object, n.clock.Now().UnixMilli())
		return visible || !certain
	}

	v := n.local.View() // A node that has not been admitted has no view, but may have keys.
	for p := range int(n.knownMap().Settings.Partitions) {
		if !isForTable && v != nil && slices.Contains(v.Placement(p).Owners, n.id) && !v.Placement(p).IsMoving() {
			continue
		}

		for span := (object.Span{}); ctx.Err() == nil; {
			rows, err := list.Read(uint32(p), span, listing.MaxLimit)
			if found := slices.ContainsFunc(rows, isLive); found || err != nil {
				return found, err
			}
			if len(rows) < listing.MaxLimit {
				break
			}
			span = span.Past(rows[len(rows)-1].Ref.Key)
		}
	}

	return false, ctx.Err()
}
