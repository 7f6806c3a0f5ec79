package backup

// This file decides what a restore does with each key, and writes the result.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"starling/client/admin"
	"starling/internal/words"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// destination is a bucket of this cluster that a bucket of the backup is restored into.
type destination struct {
	bucket.Record
	// saved is the stored name of the bucket in the backup.
	saved    string
	restorer datatype.Restorer
}

// uniqueName returns a name that no other bucket of any cluster ever has.
func uniqueName(cluster string, b bucket.Record) string {
	return fmt.Sprintf("%s/%s/%d", cluster, b.StoredName(), b.Era)
}

func (r *restoreRun) newDestination(saved, present bucket.Record) *destination {
	if !saved.Declared {
		// A bucket gets its era only when it is declared, for example by adding a link. Its earlier
		// backups must still count as its own. They have the mode siblings, so a restore never
		// merges them.
		saved.Era = present.Era
	}

	d := &destination{present, saved.StoredName(), r.restorer}
	m := r.manifest
	d.restorer.Origin = datatype.NewOrigin(uniqueName(m.Cluster, saved),
		uniqueName(r.opts.Cluster(), present), m.ID, cmp.Or(m.Instant, m.Began).UnixMilli())
	return d
}

// savedKey is a key to restore. Its object is absent if the key is not in the backup.
type savedKey struct {
	dest   *destination
	key    string
	object object.Object
	// mayBeLost is set once the key has been found without a row in the backup's own bucket, and a
	// loss of data can explain that.
	mayBeLost bool
}

// wasPurged reports whether a key without a row was deleted or has expired. The backup's own bucket
// once had the key, so nothing else removes it, except for a loss.
func (k savedKey) wasPurged() bool { return !k.dest.restorer.Origin.IsForeign() && !k.mayBeLost }

// outcome is the action that a restore takes for one key.
type outcome int

const (
	ignored outcome = iota // The backup has no live value for the key, and nothing is deleted.
	equal
	kept
	skippedDeleted
	overflowed // The key keeps its value, and counts as failed.
	blocked    // The key awaits accept-loss, and counts as failed.
	merged
	restored
	deleted
)

// decide implements the decision table in docs/operate/backup.md for values that are not merged.
// known reports whether the cluster has any record of the key.
func (r *restoreRun) decide(k savedKey, want, have datatype.View, known bool) outcome {
	switch {
	case len(want.Live) == 0 && len(have.Live) > 0 && r.request.Rewind && !r.manifest.IsInDoubt(k.dest.saved, k.key):
		// A key in doubt may lack a value in the backup only because the cluster had lost it.
		return deleted
	case len(want.Live) == 0:
		return ignored
	case !known && !k.wasPurged():
		return restored
	case have.SameContent(want):
		return equal
	case len(have.Live) == 0 && !r.shouldUndelete():
		return skippedDeleted
	case len(have.Live) > 0 && !r.shouldOverwrite():
		return kept
	}

	return restored
}

// resolve returns the outcome for a key whose object in the cluster is stored, and the object that
// the key must have afterwards.
func (r *restoreRun) resolve(k savedKey, stored object.Object) (outcome, object.Object, error) {
	mode, restorer := k.dest.Properties.Mode, k.dest.restorer
	want := datatype.Read(mode, k.object, restorer.NowMS)
	have := datatype.Read(mode, stored, restorer.NowMS)
	result := r.decide(k, want, have, !isBlank(mode, stored))

	if len(want.Live) > 0 {
		switch next, merge := restorer.Merge(mode, stored, k.object); {
		case merge == datatype.AlreadyMerged && result == kept:
			result = equal
		case merge != datatype.Merged && merge != datatype.Overflows:
		case stored.Absent():
			return restored, next, nil
		case len(have.Live) > 0 && r.shouldOverwrite():
			// Write even an equal value. The write records the backup in the key, so that a later
			// restore does not add it.
			result = restored
		case merge == datatype.Overflows:
			result = overflowed
		case datatype.Read(mode, next, restorer.NowMS).SameContent(have):
			return equal, next, nil
		default:
			return merged, next, nil
		}
	}

	if result < restored {
		return result, stored, nil
	}

	next, err := restorer.Restore(mode, stored, k.object)
	return result, next, err
}

// restoreKeys restores or deletes keys, except for those that lack the prefix or whose bucket has
// failed. Every write of a restore passes through it. It modifies the slice.
func (r *restoreRun) restoreKeys(ctx context.Context, keys []savedKey) error {
	keys = slices.DeleteFunc(keys, func(k savedKey) bool { return !r.matchesPrefix(k.key) || r.hasFailed(k.dest.Name) })

	// A key that was written by a failed attempt appears as equal on the retry, so keep the highest
	// outcome of all attempts.
	outcomes := make([]outcome, len(keys))
	for len(keys) > 0 {
		var n int
		var cost traffic
		err := r.step(ctx, func(v *inventory) (err error) {
			n, cost, err = r.restoreBatch(ctx, v, keys[:min(len(keys), batchKeys)], outcomes)
			return err
		})
		if failure, ok := errors.AsType[*bucketError](err); ok && ctx.Err() == nil {
			r.failBucket(failure)
			return r.restoreKeys(ctx, keys)
		}
		if err != nil {
			return err
		}

		r.count(keys[:n], outcomes)
		r.countInDoubt(keys[:n], outcomes)
		r.noteLostKeys(keys[:n], outcomes)
		r.noteOverflows(keys[:n], outcomes)
		r.noteBlockedKeys(keys[:n], outcomes)
		if err := r.limiter.waitForKeys(ctx, cost); err != nil {
			return err
		}
		keys, outcomes = keys[n:], outcomes[n:]
	}

	return nil
}

// count adds keys, whose writes have been acknowledged, to the job's summary.
func (r *restoreRun) count(keys []savedKey, outcomes []outcome) {
	r.update(func(s *admin.BackupJob) {
		counts := [...]*int64{
			equal:          &s.Equal,
			kept:           &s.Kept,
			skippedDeleted: &s.LeftDeleted,
			merged:         &s.Merged,
			restored:       &s.Keys,
			deleted:        &s.Deleted,
		}

		for i, k := range keys {
			o := outcomes[i]
			if counts[o] != nil {
				*counts[o]++
			}
			// A backup counts every key that has more than tombstones, even if it cannot be read.
			hasValue := slices.ContainsFunc(k.object.Siblings, func(s object.Sibling) bool { return !s.Tombstone })
			if hasValue && (o == ignored || o == deleted) {
				s.Expired++
			}
		}
	})
}

// maxNamedOverflows is how many overflowing keys a restore names in its notes.
const maxNamedOverflows = 20

// noteOverflows counts and names the keys that could not be merged because of an overflow.
func (r *restoreRun) noteOverflows(keys []savedKey, outcomes []outcome) {
	for i, k := range keys {
		if outcomes[i] == overflowed && r.overflows.Add(1) <= maxNamedOverflows {
			r.addNote(
				"The key %.200q of bucket %s keeps its value, because adding the number in the "+
					"backup would overflow 64 bits.",
				k.key, k.dest.Name)
		}
	}
}

// overflowError returns an error if any key could not be merged because of an overflow.
func (r *restoreRun) overflowError() error {
	n := r.overflows.Load()
	if n == 0 {
		return nil
	}

	return fmt.Errorf(
		"%s could not be merged without overflowing 64 bits; to read the saved values, "+
			"restore them into a new bucket with --bucket NAME=NEW",
		words.Count(n, "key"))
}

// restoreBatch restores the first n of keys. All reads and writes use the placement hashes of the
// inventory v.
func (r *restoreRun) restoreBatch(
	ctx context.Context, v *inventory, keys []savedKey, outcomes []outcome,
) (n int, cost traffic, err error) {
	refs := make([]object.Ref, len(keys))
	for i, k := range keys {
		stored, err := r.storedName(k.dest)
		if err != nil {
			return 0, cost, err
		}
		refs[i] = object.Ref{
			Partition: uint32(ring.Partition(stored, k.key, r.partitions())),
			Bucket:    stored,
			Key:       k.key,
		}
	}

	present, err := r.read(ctx, v, refs, v.locate)
	if err != nil {
		return 0, cost, err
	}

	writes := make([]object.Entry, 0, len(present.objects))
	var registers []int
	mayBeLost := r.lossCheck(v)
	for i, stored := range present.objects {
		if isBlank(keys[i].dest.Properties.Mode, stored) && !keys[i].dest.restorer.Origin.IsForeign() {
			keys[i].mayBeLost = mayBeLost(refs[i])
		}

		// Only the latest attempt decides whether a key is blocked. An earlier one may have counted
		// a write that the owners then refused.
		mode, now := keys[i].dest.Properties.Mode, r.restorer.NowMS
		if outcomes[i] == blocked {
			outcomes[i] = ignored
		}
		if v.awaitsAcceptLoss(refs[i], mode, present.refusedBy[i]) {
			want, have := datatype.Read(mode, keys[i].object, now), datatype.Read(mode, stored, now)
			if r.decide(keys[i], want, have, true) != ignored {
				outcomes[i] = blocked
			}
			continue
		}

		if mode == datatype.Linearizable && !r.request.DryRun {
			registers = append(registers, i)
			continue
		}

		outcome, next, err := r.resolve(keys[i], stored)
		if err != nil {
			return 0, cost, bucketErrorf(keys[i].dest.Name,
				"cannot take the key %.200q: %w; restore under another name with --bucket NAME=NEW", keys[i].key, err)
		}
		outcomes[i] = max(outcomes[i], outcome)

		// An earlier attempt may have reached fewer disks than a quorum. Skip a key only if its
		// replicas agree and have synced it, and a write quorum is available.
		isConfirmed := !present.unconfirmed[i] && (stored.Absent() || v.requireWriteQuorum(refs[i].Partition) == nil)
		if (!next.Equal(stored) || !isConfirmed) && !r.request.DryRun {
			writes = append(writes, object.Entry{Ref: refs[i], Object: next})
		}
	}

	if cost, err = r.write(ctx, v, writes); err != nil {
		return 0, cost, err
	}

	err = runConcurrently(ctx, len(registers), func(ctx context.Context, n int) error {
		i := registers[n]
		outcome, err := r.restoreRegister(ctx, refs[i], keys[i], register.HasWrites(present.objects[i]))
		outcomes[i] = max(outcomes[i], outcome)
		if err != nil {
			return bucketErrorf(keys[i].dest.Name, "is incomplete: %w; %s", err, retryAdvice)
		}
		return nil
	})

	return len(present.objects), traffic{present.bytes + cost.bytes, present.copies + cost.copies}, err
}

// isBlank reports whether an object records no write. A read can leave a row in a linearizable
// bucket.
func isBlank(mode datatype.Mode, o object.Object) bool {
	return o.Absent() || mode == datatype.Linearizable && !register.HasWrites(o)
}

// requireWriteQuorum returns errNoQuorum unless enough replicas of a partition are available for a
// write.
func (i *inventory) requireWriteQuorum(partition uint32) error {
	return i.require(partition, i.view.Placement(int(partition)).MajorityWrite())
}

// write sends each entry to all of its available replicas. It fails unless they form a quorum.
func (r *restoreRun) write(ctx context.Context, v *inventory, entries []object.Entry) (cost traffic, err error) {
	requests := map[ring.NodeID]writeRequest{}
	for i, e := range entries {
		replicas := v.view.Placement(int(e.Ref.Partition)).Writers()
		if err := v.requireWriteQuorum(e.Ref.Partition); err != nil {
			return cost, err
		}

		for _, id := range replicas {
			if q := requests[id]; v.missed[id] == nil {
				if q.Entries == nil {
					q.Entries = make([]object.Entry, 0, len(entries)-i)
				}
				requests[id] = writeRequest{v.appendVersion(q.Partitions, e.Ref), append(q.Entries, e)}
				cost.bytes, cost.copies = cost.bytes+e.Object.Size(), cost.copies+1
			}
		}
	}

	_, errs := callMembers(ctx, r.Service, writeMethod, slices.Collect(maps.Keys(requests)),
		func(id ring.NodeID) writeRequest { return requests[id] })
	return cost, cmp.Or(errs...)
}
