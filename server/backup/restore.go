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

	"starling/client"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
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
	// overflows counts the keys with the outcome overflowed.
	overflows atomic.Int64
}

func (j *job) restore(ctx context.Context, id string) (err error) {
	m, bad, err := j.readManifest(ctx, id)
	if err = cmp.Or(err, j.reportBadFiles(ctx, bad)); err != nil {
		return err
	}

	r := &restoreRun{
		cluster:  newCluster(j),
		manifest: m,
		restorer: datatype.Restorer{NowMS: j.opts.Now().UnixMilli()},
	}
	_, _ = rand.Read(r.restorer.Salt[:]) // crypto/rand.Read never fails.
	if m.Cluster == j.opts.Cluster() {
		r.restorer.EarliestMS = r.restorer.NowMS
	}
	if err := r.checkUsers(ctx); err != nil {
		return err
	}
	if err := r.findUsed(ctx); err != nil {
		return err
	}
	if err := r.catchUpLinks(ctx); err != nil {
		return err
	}

	if err := r.advanceEpoch(); err != nil {
		return err
	}

	known, err := j.changeBuckets(ctx, r.declare) // This also propagates the new epoch.
	if err != nil {
		return err
	}

	r.refreshDestinations(known)
	if err := r.markRestored(ctx); err != nil {
		return err
	}

	r.noteEarlyLeases(ctx, known)
	r.beginSummary()
	r.noteInDoubt(m.Backup, "A rewind does not delete them. Restore an earlier backup to fill in the missing keys.")

	// The users come last, so that the applications find their data when their tokens start to
	// work. They are restored even if some keys are not.
	defer func() { err = errors.Join(err, r.restoreUsers(ctx)) }()
	defer j.update(func(s *client.BackupJob) { s.Failed = s.Unrestored() })
	defer r.noteMissed("Anti-entropy will bring them up to date.")

	parts := m.Parts()
	j.update(func(s *client.BackupJob) {
		s.Total = len(parts)
		if j.request.Rewind {
			s.Total += j.partitions()
		}
	})

	// Restore all readable parts, even if others are damaged.
	bad, err = j.eachPart(ctx, parts, r.restorePart)
	if err = cmp.Or(err, j.reportBadFiles(ctx, bad), r.overflowError()); err != nil || !j.request.Rewind {
		return err
	}
	return r.deleteKeysNotInBackup(ctx)
}

// beginSummary sets the number of keys that the restore must account for. It includes the keys of
// the buckets that are skipped because they were dropped.
func (r *restoreRun) beginSummary() {
	r.update(func(s *client.BackupJob) {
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

// parseRename parses a bucket argument of the form NAME=NEW or NAME. In the second case, to equals
// from.
func parseRename(s string) (from, to string) {
	from, to, renamed := strings.Cut(s, "=")
	if !renamed {
		to = from
	}
	return from, to
}

// selectBuckets returns the buckets to restore, as NAME or NAME=NEW, and the buckets that are
// skipped because they have been dropped.
func (r *restoreRun) selectBuckets(known bucket.Registry) (names, dropped []string) {
	if len(r.request.Buckets) > 0 {
		return r.request.Buckets, nil
	}

	for _, b := range r.manifest.Buckets {
		isDropped := known.IsDropped(r.manifest.Registry.Find(b.Name).StoredName())
		// Incarnations from another cluster are not comparable.
		if current := known.Find(b.Name); r.manifest.Cluster != r.opts.Cluster() {
			isDropped = current.Incarnation > 0 && !current.Declared
		}

		if isDropped && !r.shouldUndelete() {
			dropped = append(dropped, b.Name)
		} else {
			names = append(names, b.Name)
		}
	}

	return names, dropped
}

// findUsed fills r.used by checking for keys in the undeclared buckets whose properties the restore
// would change.
func (r *restoreRun) findUsed(ctx context.Context) error {
	known, err := r.changeBuckets(ctx, keepRegistry)
	if err != nil {
		return err
	}

	r.used = map[string]bool{}
	names, _ := r.selectBuckets(known)
	for _, name := range names {
		from, to := parseRename(name)
		if r.manifest.Registry.Find(from).Properties == (bucket.Properties{}) || known.Find(to).Declared {
			continue
		}

		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		empty, err := r.opts.Registers.Empty(ctx, known.Find(to).StoredName())
		cancel()
		if err != nil {
			return fmt.Errorf("check whether bucket %s is empty: %w", to, err)
		}
		r.used[to] = !empty
	}

	return nil
}

// declare chooses the destination of each bucket, and returns the registry updated with the
// restored properties.
func (r *restoreRun) declare(known bucket.Registry) (g bucket.Registry, err error) {
	names, dropped := r.selectBuckets(known)
	for _, name := range dropped {
		r.addNote("Bucket %s was skipped because it was dropped after the backup. Name it explicitly to restore it.",
			name)
	}

	g = known
	r.destinations = map[string]*destination{}
	for _, name := range names {
		from, to := parseRename(name)
		saved, present := r.manifest.Registry.Find(from), g.Find(to)
		want := clampQuorums(saved.Properties, r.opts.Replica.View().Ring().Config().Replicas)
		isClamped := want != saved.Properties

		// Declaring another delimiter would start a new, empty incarnation.
		inUse := present.Declared || r.used[to]
		if own := present.Properties.PartitionDelimiter; inUse && own != want.PartitionDelimiter {
			r.addNote("Bucket %s keeps partition_delimiter=%q, although the backup has %q.",
				to, own, want.PartitionDelimiter)
			want.PartitionDelimiter = own
		}

		switch {
		case inUse && present.Properties.Mode != want.Mode:
			return nil, fmt.Errorf(
				"bucket %s has conflicts=%s, but %s in the backup has conflicts=%s; restore under another name, "+
					"or drop it if you do not need its keys; "+
					"nothing was changed",
				to, present.Properties.Mode, from, want.Mode)
		case present.Link.Exists() && r.newDestination(saved, present).restorer.Origin.IsForeign():
			return nil, fmt.Errorf(
				"bucket %s has a link or an open invitation for a link, so it accepts only its own backups; "+
					"restore at the site that took the backup, or restore under another name; "+
					"remove the link only if you no longer need it, because that cannot be undone; "+
					"nothing was changed",
				to)
		case present.Properties == present.KeepingFeed(want) && (present.Declared || !saved.Declared):
		case inUse && !r.request.Rewind:
			r.addNote("Bucket %s keeps its current properties, which differ from those in the backup.", to)
		default:
			if isClamped {
				r.addNote("The quorums of bucket %s were lowered to this cluster's replication factor.", to)
			}
			if g, err = g.With(g.Declare(to, want, r.opts.Replica.Self())); err != nil {
				return nil, err
			}
		}

		if saved.Link.Number != 0 && present.Link.Number == 0 {
			r.addNote(
				"Bucket %s was linked with another cluster. The link is not restored, "+
					"and %s can only be linked with an empty bucket.",
				from, to)
		}
		r.destinations[saved.StoredName()] = r.newDestination(saved, g.Find(to))
	}

	if r.request.DryRun {
		return known, nil
	}
	return g, nil
}

// refreshDestinations replaces the records that declare has proposed with the committed records.
// The commit may have given a new incarnation a higher number, which the restore would
// otherwise mistake for a drop.
func (r *restoreRun) refreshDestinations(committed bucket.Registry) {
	if r.request.DryRun {
		return // A dry run commits nothing.
	}
	for stored, d := range r.destinations {
		name, _, _ := bucket.ParseStoredName(stored)
		r.destinations[stored] = r.newDestination(r.manifest.Registry.Find(name), committed.Find(d.Name))
	}
}

// clampQuorums returns p with its quorums lowered to at most the given number of replicas.
func clampQuorums(p bucket.Properties, replicas int) bucket.Properties {
	p.R = min(p.R, uint32(replicas))
	p.W = min(p.W, uint32(replicas))
	if slices.Index([]string{"one", "two", "three"}, p.Level) >= replicas {
		p.Level = "all"
	}
	return p
}

func (r *restoreRun) shouldUndelete() bool  { return r.request.Undelete || r.request.Rewind }
func (r *restoreRun) shouldOverwrite() bool { return r.request.Overwrite || r.request.Rewind }

// storedName returns the current stored name of bucket b, or an error if b was dropped or no longer
// accepts this backup. The stored name can also change without a drop, when the cluster purges the
// record of an earlier drop. That happens only while the bucket is empty.
func (r *restoreRun) storedName(b *destination) (string, error) {
	current := r.opts.Replica.Buckets().Find(b.Name)
	if current.Incarnation > b.Incarnation || b.Declared && !current.Declared && !r.request.DryRun {
		return "", fmt.Errorf("bucket %s was dropped during the restore", b.Name)
	}
	if current.Link.Exists() && b.restorer.Origin.IsForeign() {
		return "", fmt.Errorf(
			"bucket %s was linked with another cluster during the restore, and now accepts only its own backups; "+
				"restore under another name with --bucket NAME=NEW",
			b.Name)
	}

	return current.StoredName(), nil
}

func (r *restoreRun) restorePart(ctx context.Context, p archive.Part) error {
	// Check the index first, to avoid downloading a part that has none of the selected buckets.
	if len(r.destinations) < len(r.manifest.Buckets) {
		items, err := r.archive.Index(ctx, p)
		if !slices.ContainsFunc(items, func(it archive.Item) bool { return r.destinations[it.Bucket] != nil }) {
			return err
		}
	}

	entries, err := r.archive.Objects(ctx, p)
	if err := cmp.Or(err, r.limiter.wait(ctx, p.FileBytes)); err != nil {
		return err
	}

	var keys []savedKey
	for _, e := range entries {
		if b := r.destinations[e.Ref.Bucket]; b != nil {
			keys = append(keys, savedKey{b, e.Ref.Key, e.Object})
		}
	}

	return r.restoreKeys(ctx, keys)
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
			return err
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
			if restored && parts[n].IsLive(i) && first <= p && p < end {
				names = append(names, ring.Hash(stored, it.Key))
			}
		}
		return err
	})

	slices.Sort(names)
	return names, err
}
