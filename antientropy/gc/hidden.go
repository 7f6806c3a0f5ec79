package gc

// This file prepares keys with hidden values for the purge. See "Hidden values" in
// docs/design/deletes.md.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/internal/sleep"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

const (
	// hiddenScanPeriod is the time in which all partitions are scanned for hidden values. The store
	// cannot index those values, because it does not know the modes of buckets.
	hiddenScanPeriod = 24 * time.Hour
	// hiddenScanKeys is the number of keys that the scan reads between two pauses.
	hiddenScanKeys = 256
)

// RunHiddenScan erases hidden values in the partitions that this node leads, until ctx is done. The
// node must have a ring. pressure returns the node's load from 0 to 1; see package throttle.
func (c *Collector) RunHiddenScan(ctx context.Context, pressure func() float64) error {
	partitions := c.opts.Local.opts.Replica.View().Ring().Config().Partitions
	interval := hiddenScanPeriod / time.Duration(partitions)

	// The time of day selects the first partition, so that a restart does not start the scan over.
	now := time.Now()
	next := int(now.Sub(now.Truncate(hiddenScanPeriod)) / interval)
	for range sleep.Ticks(ctx, interval) {
		partition := uint32(next % partitions)
		next++

		if err := c.scanForHidden(ctx, partition, pressure); err != nil && ctx.Err() == nil {
			c.opts.Logger.Warn("failed to erase the hidden values of deleted keys; will retry in a day",
				"partition", partition, "err", err)
		}
	}

	return nil
}

// scanForHidden erases the hidden values of one partition if this node leads it. It does nothing
// while a member is down, and skips the buckets whose link is down, because no purge could follow.
// An error in one bucket does not keep it from scanning the others. It returns the first error.
func (c *Collector) scanForHidden(ctx context.Context, partition uint32, pressure func() float64) error {
	members, _ := c.opts.MemberList.Members()
	local := c.opts.Local.opts.Replica
	isDown := func(id ring.NodeID) bool { return id != local.Self() && !c.opts.MemberList.Alive(id) }
	if slices.ContainsFunc(members, isDown) || !slices.Contains(c.ledPartitions(), partition) {
		return nil
	}

	linked := &linkedRound{r: c, buckets: local.Buckets()}
	var firstErr error
	for _, b := range linked.buckets.Buckets() {
		if !b.Properties.Mode.CanHideValues() || linked.weight(b.StoredName()) == 0 {
			continue
		}

		for after := (object.Ref{Partition: partition, Bucket: b.StoredName()}); after != (object.Ref{}); {
			start := time.Now()
			var err error
			if after, err = c.opts.Local.eraseHiddenAfter(b.Name, after); err != nil {
				firstErr = cmp.Or(firstErr, fmt.Errorf("bucket %s: %w", b.Name, err))
				break
			}
			if err := sleep.For(ctx, deletionClass.PauseAfter(time.Since(start), pressure())); err != nil {
				return err
			}
		}
	}

	return firstErr
}

// eraseHiddenAfter erases the hidden values among the next keys of the named bucket in one
// partition. It returns the last key that it has examined, or the zero Ref if no keys remain.
func (s *PurgeServer) eraseHiddenAfter(name string, after object.Ref) (last object.Ref, err error) {
	list, err := s.opts.Replica.List(after.Bucket, "")
	if err != nil {
		return last, err
	}

	entries, err := list.Read(after.Partition, object.Span{After: after.Key}, hiddenScanKeys)
	if err = errors.Join(err, list.Close()); err != nil {
		return last, err
	}

	for _, e := range entries {
		// Look up the mode for each key, because the bucket may be dropped or declared during
		// the scan.
		mode := s.opts.Replica.Buckets().Find(name).Properties.Mode
		if datatype.MayBeHidden(mode, e.Object, s.cutoffMS()) {
			if err := s.rewrite(mode, e.Ref, datatype.EraseHidden); err != nil {
				return last, err
			}
		}
	}

	if len(entries) == hiddenScanKeys {
		last = entries[len(entries)-1].Ref
	}
	return last, nil
}

// A rewriteFunc is [datatype.EraseHidden] or [datatype.JoinOutlived].
type rewriteFunc func(m datatype.Mode, o object.Object, dot version.Dot, beforeMS int64) (datatype.Update, bool)

// rewrite applies the update that fn returns, if any, to one key in the local replica. Anti-entropy
// carries the write to the other owners.
func (s *PurgeServer) rewrite(mode datatype.Mode, ref object.Ref, fn rewriteFunc) error {
	beforeMS := s.cutoffMS()
	result, err := s.opts.Replica.Update(ref, s.opts.Replica.PlacementHash(ref.Partition), object.OpID{},
		func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error) {
			if u, ok := fn(mode, o, dot, beforeMS); ok {
				return u.Supersedes, u.Sibling, nil
			}
			return nil, object.Sibling{}, datatype.ErrUnchanged
		})
	switch {
	case errors.Is(err, datatype.ErrUnchanged):
		return nil
	case err != nil:
		return err
	}

	return result.Wait()
}
