package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/datatype"
)

// restoreRun holds the state of a restore job.
type restoreRun struct {
	*cluster
	manifest *archive.Manifest
	// restorer is the template for the restorers of the destinations.
	restorer datatype.Restorer
	// destinations maps the stored name of each bucket in the backup to its destination bucket.
	destinations map[string]*destination
	// used is true for undeclared buckets that hold keys. The restore treats them as declared.
	used map[string]bool
	// overflows and blockedKeys count the keys with the outcomes overflowed and blocked.
	overflows, blockedKeys atomic.Int64
	// lostKeysRestored counts the keys that were restored only because they may have been lost.
	lostKeysRestored atomic.Int64

	failedMu sync.Mutex
	// failed holds the destinations that the restore skips, by name.
	failed map[string]*bucketError
}

// replayWarning is noted by a restore that undoes writes whose IDs stay in effect. Only a rewind
// can end them, because another restore also leaves writes that a retry must not repeat.
const replayWarning = "Warning: writes that this restore undoes keep their idempotency keys, so a replay with " +
	"the same keys is acknowledged but ignored. Replay the events since the backup with new idempotency keys, " +
	`for example by appending "-replay1" to each.`

func (j *job) restore(ctx context.Context, id string) (err error) {
	m, bad, err := j.readManifest(ctx, id)
	if err = cmp.Or(err, j.reportBadFiles(ctx, bad)); err != nil {
		return err
	}

	r := &restoreRun{
		cluster:      newCluster(j),
		manifest:     m,
		destinations: map[string]*destination{},
		used:         map[string]bool{},
		failed:       map[string]*bucketError{},
		restorer:     datatype.Restorer{NowMS: j.opts.Now().UnixMilli()},
	}
	_, _ = rand.Read(r.restorer.Salt[:]) // crypto/rand.Read never fails.
	if m.Cluster == j.opts.Cluster() {
		r.restorer.EarliestMS = r.restorer.NowMS
	}
	if err := r.checkUsers(ctx); err != nil {
		return err
	}
	if r.request.Overwrite && !r.request.Rewind {
		r.addNote(replayWarning)
	}

	known, err := r.prepareBuckets(ctx)
	if err != nil {
		return err
	}
	if err := r.markRestored(ctx); err != nil {
		return err
	}

	r.noteEarlyLeases(ctx, known)
	r.beginSummary()
	if m.Instant.IsZero() {
		r.addNote(notOneInstant)
	}
	r.noteInDoubt(m.Backup, "A rewind does not delete them.")

	// The users come last, so that the applications find their data when their tokens start to
	// work. They are restored even if some keys are not.
	defer func() { err = errors.Join(err, r.blockedError(), r.failedBucketsError(), r.restoreUsers(ctx)) }()
	defer j.update(func(s *admin.BackupJob) { s.Failed = s.Unrestored() })
	defer r.noteMissed("Anti-entropy will bring them up to date.")
	defer func() { err = errors.Join(err, r.endIdempotencyKeys(ctx)) }()

	parts := m.Parts()
	j.update(func(s *admin.BackupJob) {
		s.Total = len(parts)
		if j.request.Rewind {
			s.Total += j.partitions()
		}
	})

	// Restore all readable parts, even if others are damaged.
	bad, err = r.restoreParts(ctx, parts)
	r.noteConversion()
	if err = cmp.Or(err, j.reportBadFiles(ctx, bad), r.overflowError()); err != nil {
		return err
	}

	if j.request.Prefix != nil && j.report().TotalKeys == 0 {
		r.addNote("The backup has no key that starts with %q in the restored buckets.", *j.request.Prefix)
	}
	if j.request.Rewind {
		err = r.deleteKeysNotInBackup(ctx)
	}
	return cmp.Or(err, r.doubtError())
}

// endIdempotencyKeys lets the writes that a rewind has undone be replayed under their idempotency
// keys. It comes last, because the rewind may also have undone writes that arrived while it ran.
func (r *restoreRun) endIdempotencyKeys(ctx context.Context) error {
	if !r.request.Rewind || r.request.DryRun {
		return nil
	}

	var names []string
	for _, d := range r.destinations {
		names = append(names, d.Name)
	}

	switch err := r.opts.Buckets.MarkRewound(names, *cmp.Or(r.request.Prefix, new(""))); {
	case errors.Is(err, state.ErrFeatureOff):
		r.addNote(replayWarning)
		return nil
	case err != nil:
		return fmt.Errorf("record the rewind: %w", err)
	}

	_, err := r.changeBuckets(context.WithoutCancel(ctx), keepRegistry)
	time.Sleep(state.RewindSpread)
	return err
}

// beginSummary sets the number of keys that the restore must account for. It includes the keys of
// the buckets that are skipped because they were dropped.
func (r *restoreRun) beginSummary() {
	if r.request.Prefix != nil {
		return // Only the indexes show which keys match; see scanIndex.
	}

	r.update(func(s *admin.BackupJob) {
		for _, b := range r.manifest.Buckets {
			if r.destinations[r.manifest.Registry.Find(b.Name).StoredName()] != nil {
				s.TotalKeys += b.Keys
			} else if len(r.request.Buckets) == 0 {
				s.TotalKeys += b.Keys
				s.LeftDeleted += b.Keys
			}
		}
	})
}

// matchesPrefix reports whether the restore may write or delete a key.
func (r *restoreRun) matchesPrefix(key string) bool {
	return r.request.Prefix == nil || strings.HasPrefix(key, *r.request.Prefix)
}

func (r *restoreRun) shouldUndelete() bool  { return r.request.Undelete || r.request.Rewind }
func (r *restoreRun) shouldOverwrite() bool { return r.request.Overwrite || r.request.Rewind }

// storedName returns the current stored name of bucket b, or an error if b was dropped or no longer
// accepts this backup. The stored name can also change without a drop, when the cluster purges the
// record of an earlier drop. That happens only while the bucket is empty.
func (r *restoreRun) storedName(b *destination) (string, *bucketError) {
	current := r.opts.Replica.Buckets().Find(b.Name)
	if current.Incarnation > b.Incarnation || b.Declared && !current.Declared && !r.request.DryRun {
		return "", bucketErrorf(b.Name, "was dropped during the restore; to bring it back, name it with --bucket")
	}
	if current.Link.Exists() && b.restorer.Origin.IsForeign() {
		return "", bucketErrorf(b.Name,
			"was linked with another cluster during the restore, and now accepts only its own backups; "+
				"restore under another name with --bucket NAME=NEW")
	}

	return current.StoredName(), nil
}

// scanIndex reports whether a part has keys to restore. If the restore has a prefix, it also adds
// the matching keys to the summary.
func (r *restoreRun) scanIndex(ctx context.Context, p archive.Part) (isNeeded bool, _ error) {
	items, err := r.archive.Index(ctx, p)

	var keys int64
	for i, it := range items {
		if p.IsLive(i) && r.destinations[it.Bucket] != nil && r.matchesPrefix(it.Key) {
			isNeeded = true
			if !it.Deleted {
				keys++
			}
		}
	}

	if r.request.Prefix != nil {
		r.update(func(s *admin.BackupJob) { s.TotalKeys += keys })
	}
	return isNeeded, err
}

// maxNamesInMemory is the approximate number of key hashes, of 8 bytes each, that a rewind holds in
// memory at once.
const maxNamesInMemory = 16 << 20

// deleteKeysNotInBackup deletes the keys of the restored buckets that are not in the backup. It
// processes the cluster's partitions in ranges. The backup may be partitioned differently, so all
// of its indexes are read for each range.
func (r *restoreRun) deleteKeysNotInBackup(ctx context.Context) error {
	byStored := map[string]*destination{}
	storedAs := map[string]string{}
	for saved, b := range r.destinations {
		stored, err := r.storedName(b)
		if err != nil {
			r.failBucket(err)
			continue
		}
		byStored[stored], storedAs[saved] = b, stored
	}

	width := max(1, r.partitions()/int(1+r.manifest.Keys/maxNamesInMemory))
	for first := 0; first < r.partitions(); first += width {
		names, err := r.savedNames(ctx, storedAs, first, first+width)
		if err != nil {
			return err
		}

		err = r.runSteps(ctx, min(width, r.partitions()-first), func(ctx context.Context, i int) error {
			return r.deleteUnsaved(ctx, uint32(first+i), byStored, names)
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// deleteUnsaved deletes a partition's keys in the buckets of byStored, unless names has their hash.
func (r *restoreRun) deleteUnsaved(
	ctx context.Context, partition uint32, byStored map[string]*destination, names []uint64,
) error {
	for leaves := allLeaves(); !leaves.isEmpty(); leaves.advance() {
		present, err := r.list(ctx, partition, leaves, new(listing), nil)
		if err != nil {
			return err
		}

		var others []savedKey
		for ref := range present {
			_, saved := slices.BinarySearch(names, ring.Hash(ref.Bucket, ref.Key))
			if !saved && byStored[ref.Bucket] != nil {
				others = append(others, savedKey{dest: byStored[ref.Bucket], key: ref.Key})
			}
		}

		if err := r.restoreKeys(ctx, others); err != nil {
			return err
		}
	}

	return nil
}

// savedNames returns the sorted hashes of the backup's keys that fall into the cluster's partitions
// [first, end).
func (r *restoreRun) savedNames(
	ctx context.Context, storedAs map[string]string, first, end int,
) (names []uint64, err error) {
	var mu sync.Mutex
	parts := r.manifest.Parts()
	err = runConcurrently(ctx, len(parts), func(ctx context.Context, n int) error {
		items, err := r.archive.Index(ctx, parts[n])
		mu.Lock()
		defer mu.Unlock()

		for i, it := range items {
			stored, restored := storedAs[it.Bucket]
			p := ring.Partition(stored, it.Key, r.partitions())
			if restored && r.matchesPrefix(it.Key) && parts[n].IsLive(i) && first <= p && p < end {
				names = append(names, ring.Hash(stored, it.Key))
			}
		}
		return err
	})

	slices.Sort(names)
	return names, err
}
