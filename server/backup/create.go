package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/client"
	"starling/client/admin"
	"starling/internal/words"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/merkle"
	"starling/store/object"
)

const (
	// checkpointInterval is the time between checkpoints, which bounds the work lost in a crash.
	checkpointInterval = 10 * time.Second
	// finalCheckpointTimeout limits the time spent on the last checkpoint of a failed run.
	finalCheckpointTimeout = 2 * time.Second
	// If a partition has more than maxSmallParts small parts, only the largest keptSmallParts of
	// them are reused.
	maxSmallParts, keptSmallParts = 16, 4
)

// backupRun holds the state of a job that creates a backup.
type backupRun struct {
	*cluster
	runID string
	// registry is the bucket registry of the instant, or of the start of the run. onlyBuckets holds
	// the stored names of the requested buckets, and is empty for all buckets. declared holds the
	// records for the manifest, of which the last one with a name counts.
	registry, declared bucket.Registry
	onlyBuckets        []string
	inventory          *archive.Inventory
	// isSaved is true for each partition that some pass has completed.
	isSaved []bool
	// due holds the names of the inherited parts that this run verifies.
	due       map[string]bool
	copySlots chan struct{} // A semaphore that limits how many partitions copy objects concurrently.

	mu       sync.Mutex // Guards the fields below.
	manifest archive.Manifest
	totals   totals
	dropped  map[string]bool // The stored names of the buckets that were dropped during the run.
	suspects []archive.Part  // The inherited parts that could not be reused and are not yet marked as damaged.
}

// totals counts keys and bytes by the stored name of their bucket.
type totals map[string]admin.BackupBucket

func (t totals) add(stored string, keys, bytes int64) {
	t[stored] = admin.BackupBucket{Keys: t[stored].Keys + keys, Bytes: t[stored].Bytes + bytes}
}

func (t totals) count(it archive.Item) {
	if it.Deleted {
		t.add(it.Bucket, 0, int64(it.Bytes))
	} else {
		t.add(it.Bucket, 1, int64(it.Bytes))
	}
}

func (j *job) create(ctx context.Context) (err error) {
	now := j.opts.Now()
	c := &backupRun{
		cluster:   newCluster(j),
		runID:     archive.NewID(now),
		isSaved:   make([]bool, j.partitions()),
		copySlots: make(chan struct{}, workers),
	}

	if c.registry, err = j.changeBuckets(ctx, keepRegistry); err != nil {
		return err
	}

	c.manifest = archive.Manifest{
		Registry:   c.registry,
		BeganEpoch: j.opts.Replica.View().Epoch(),
		Backup: admin.Backup{
			ID:              c.runID,
			Cluster:         j.opts.Cluster(),
			Node:            j.selfName(),
			Scheduled:       j.scheduled,
			Began:           client.Time{Time: now},
			SelectedBuckets: slices.Sorted(slices.Values(j.request.Buckets)),
		},
	}
	c.useRegistry(c.registry)

	// If only some of the buckets are missing, the others are still saved and the error is reported
	// afterwards.
	names := c.manifest.SelectedBuckets
	if len(names) > 0 && !slices.ContainsFunc(names, func(name string) bool { return c.bucketMayExist(ctx, name) }) {
		return fmt.Errorf(
			"bucket %s does not exist (it is not declared and has no keys), so no backup was created; "+
				"see starling bucket ls",
			names[0])
	}

	if err := c.run(ctx); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalCheckpointTimeout)
		defer cancel()
		c.manifest.Error = err.Error()
		// Best effort: a run that stops writing checkpoints is also treated as failed.
		_ = j.archive.Checkpoint(ctx, c.snapshot())
		return err
	}

	c.finalizeManifest()
	c.saveUsers(ctx)
	if err := j.archive.Finish(ctx, c.snapshot()); err != nil {
		return err
	}

	for i, stored := range c.onlyBuckets { // Report a misspelled bucket name instead of succeeding silently.
		if _, ok := c.totals[stored]; !ok {
			return fmt.Errorf(
				"the backup completed, but bucket %s does not exist (it is not declared and has no keys); "+
					"see starling bucket ls",
				c.manifest.SelectedBuckets[i])
		}
	}

	// The schedule must not repeat such a backup, and health already reports the loss.
	if c.manifest.HasKeysInDoubt() && !j.scheduled {
		return fmt.Errorf("backup %s was saved, but it may lack keys that the cluster has lost; "+
			"resolve the loss that starling doctor reports, and take another backup", c.runID)
	}

	return nil
}

// bucketMayExist reports whether a bucket is declared or has keys. It also returns true if the keys
// cannot be listed, because a failed check must not prevent a backup.
func (br *backupRun) bucketMayExist(ctx context.Context, name string) bool {
	b := br.registry.Find(name)
	if b.Declared {
		return true
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	empty, err := br.opts.Registers.Empty(ctx, b.StoredName())
	return err != nil || !empty
}

// run saves all partitions, and records its progress in the target.
func (br *backupRun) run(ctx context.Context) error {
	base, err := br.archive.Begin(ctx, br.snapshot().Backup, func(id string) bool {
		return !br.request.Full || id == br.request.Backup
	})
	if err != nil {
		return err
	}
	if len(base) != br.partitions() {
		base = make([][]archive.Part, br.partitions())
	}

	br.manifest.Partitions = slices.Clone(base)
	if br.scheduled {
		br.due = selectDueParts(slices.Concat(base...), br.opts.Now(), br.opts.Schedule.Every)
	}

	br.update(func(s *admin.BackupJob) { s.Backup, s.Total = br.runID, len(base) })

	g, ctx := errgroup.WithContext(ctx)
	saved := make(chan struct{})
	g.Go(func() error {
		defer close(saved)
		// Even listing the parts can take minutes, in which the run must keep writing checkpoints.
		if err := br.saveAll(ctx); err != nil {
			return err
		}

		br.markInDoubt()
		if err := br.recordSuspects(ctx); err != nil {
			return err
		}

		m := br.snapshot()
		if err := br.checkStored(ctx, m.Parts()); err != nil {
			return err
		}
		return br.protect(ctx, m.Parts())
	})

	g.Go(func() error {
		for {
			select {
			case <-saved:
				return nil
			case <-time.After(checkpointInterval):
			}
			if err := br.archive.Checkpoint(ctx, br.snapshot()); err != nil {
				return err
			}
		}
	})

	return g.Wait()
}

// snapshot returns a copy of the current manifest with updated sizes and timestamp.
func (br *backupRun) snapshot() archive.Manifest {
	br.mu.Lock()
	defer br.mu.Unlock()

	m := br.manifest
	m.Updated = client.Time{Time: br.opts.Now()}
	m.Partitions = slices.Clone(m.Partitions)

	for _, p := range m.Parts() {
		m.StoredBytes += int64(p.FileBytes)
		if strings.HasPrefix(p.Name, m.ID) {
			m.NewBytes += int64(p.FileBytes)
		}
	}
	return m
}

// includesBucket reports whether the bucket with this stored name belongs in the backup.
func (br *backupRun) includesBucket(stored string) bool {
	name, incarnation, _ := bucket.ParseStoredName(stored)
	return stored != bucket.Tokens && incarnation == br.registry.Find(name).Incarnation &&
		(len(br.onlyBuckets) == 0 || slices.Contains(br.onlyBuckets, stored))
}

// finalizeManifest records the buckets and the missed members in the manifest. It is called after
// all partitions have been saved.
func (br *backupRun) finalizeManifest() {
	m := &br.manifest
	records := map[string]bucket.Record{}
	for _, r := range br.declared.Buckets() {
		if br.includesBucket(r.StoredName()) {
			if r.Link.Exists() {
				r.Link = r.Link.Removed() // A restore needs to know only that there was a link.
			}
			records[r.Name] = r
			if r.Declared {
				br.totals.add(r.StoredName(), 0, 0)
			}
		}
	}

	m.Registry = slices.SortedFunc(maps.Values(records), func(a, b bucket.Record) int {
		return cmp.Compare(a.Name, b.Name)
	})

	for stored, b := range br.totals {
		b.Name, _, _ = bucket.ParseStoredName(stored)
		if br.dropped[stored] {
			br.addNote("Bucket %s was dropped during the backup and is not included.", b.Name)
			continue
		}
		b.Conflicts = m.Registry.Find(b.Name).Properties.Mode.String()
		m.Buckets = append(m.Buckets, b)
		m.Keys = m.Keys + b.Keys
	}

	slices.SortFunc(m.Buckets, func(a, b admin.BackupBucket) int { return cmp.Compare(a.Name, b.Name) })
	m.Epoch = br.opts.Replica.View().Epoch()
	m.Unavailable = br.missedNames()
	m.MaxUnavailable = br.maxMissed
	br.noteMissed(fmt.Sprintf("The backup has every write that was stored on more than %s when it began.",
		words.Count(br.maxMissed, "node")))
}

// save backs up one partition, reusing the parts in base where possible.
func (br *backupRun) save(ctx context.Context, partition uint32, base []archive.Part) error {
	d := &partitionBackup{backupRun: br, partition: partition, totals: totals{}}
	defer d.releaseCopySlot()

	sizes, err := d.inherit(ctx, base)
	if err != nil {
		return err
	}

	for leaves := allLeaves(); !leaves.isEmpty(); leaves.advance() {
		leaves.shrink(sizes, br.rangeBytes())
		if err := d.saveRange(ctx, leaves); err != nil {
			return err
		}
	}
	if err := d.flush(ctx, 1); err != nil {
		return err
	}

	parts := append(d.liveParts(), d.written...)

	br.mu.Lock()
	defer br.mu.Unlock()

	br.manifest.Partitions[partition] = parts
	for stored, b := range d.totals {
		br.totals.add(stored, b.Keys, b.Bytes)
	}

	for stored := range br.totals { // A snapshot keeps a dropped bucket whole.
		br.dropped[stored] = br.dropped[stored] || br.instant == nil && br.opts.Replica.IsDropped(stored)
	}

	return nil
}

// partitionBackup holds the state of one partition while it is being backed up.
type partitionBackup struct {
	*backupRun
	partition uint32
	old       []oldPart
	inherited map[object.Ref]uint64 // The hashes of the live keys in old, within the current range.
	builder   archive.Builder
	written   []archive.Part
	totals    totals
	// hasCopySlot is true once the partition holds one of copySlots.
	hasCopySlot bool
}

// oldPart is a part written by an earlier run.
type oldPart struct {
	archive.Part
	// items is the part's index, or nil if the partition has too many keys to keep it in memory.
	items []archive.Item
	// keys and bytes are the number and total size of the items, and used is the size of the live
	// items.
	keys, bytes, used int
	// leaves includes the leaves of all live items.
	leaves leafRange
	// isNeeded is true once one of the items has been found to be current.
	isNeeded bool
}

// oldItem is a live item of an oldPart.
type oldItem struct {
	archive.Item
	part     *oldPart
	position int
	leaf     uint16
}

// partWeight returns the size that counts towards [archive.PartBytes]. It limits the number of keys
// too, because a restore decodes whole parts, and a small object takes far more memory than disk.
func partWeight(keys, bytes int) int { return max(bytes, keys*keyCost) }

func (p oldPart) weight() int { return partWeight(p.keys, p.bytes) }

func (b *partitionBackup) ref(it archive.Item) object.Ref {
	return object.Ref{Partition: b.partition, Bucket: it.Bucket, Key: it.Key}
}

// inherit reads the indexes of the parts in base, selects the parts to reuse, and returns the sizes
// of the live keys.
func (b *partitionBackup) inherit(ctx context.Context, base []archive.Part) (*leafSizes, error) {
	sizes := new(leafSizes)
	indexBytes := 0
	for _, p := range base {
		items, err := b.checkInherited(ctx, &p)
		if archive.IsBadFile(err) {
			continue
		}
		if err := cmp.Or(err, b.limiter.wait(ctx, indexCost*p.HeadBytes)); err != nil {
			return nil, err
		}

		p.Dead = slices.Clone(p.Dead) // A concurrent checkpoint may be reading the original.
		old := oldPart{Part: p, keys: len(items), leaves: leafRange{from: merkle.Leaves}}
		for i, it := range items {
			indexBytes += keyCost + len(it.Key)
			old.bytes += it.Size()
			if p.IsLive(i) {
				leaf := leafOf(b.ref(it))
				sizes.add(leaf, it.Key)
				old.leaves = leafRange{min(old.leaves.from, leaf), max(old.leaves.to, leaf+1)}
				old.used += it.Size()
			}
		}

		if indexBytes <= b.rangeBytes() {
			old.items = items
		}
		b.old = append(b.old, old)
	}

	b.old = selectReusable(b.old)
	return sizes, nil
}

// oldItems returns the live items of the reused parts that are in a range of leaves.
func (b *partitionBackup) oldItems(ctx context.Context, leaves *leafRange) (found []oldItem, err error) {
	for n := range b.old {
		p := &b.old[n]
		if p.leaves.to <= leaves.from || p.leaves.from >= leaves.to {
			continue
		}

		items := p.items
		if items == nil {
			items, err = b.archive.Index(ctx, p.Part)
			if err := cmp.Or(err, b.limiter.wait(ctx, indexCost*p.HeadBytes)); err != nil {
				return nil, err
			}
		}

		for i, it := range items {
			if leaf := leafOf(b.ref(it)); p.IsLive(i) && leaves.contains(leaf) {
				found = append(found, oldItem{it, p, i, leaf})
			}
		}
	}

	return found, nil
}

// saveRange copies the changed objects in a range of leaves, which it may shrink, and marks their
// items in the old parts as dead.
func (b *partitionBackup) saveRange(ctx context.Context, leaves *leafRange) error {
	items, err := b.oldItems(ctx, leaves)
	if err != nil {
		return err
	}

	known := new(listing)
	b.inherited = make(map[object.Ref]uint64, len(items))
	for _, it := range items {
		b.inherited[b.ref(it.Item)] = it.Hash
		known.add(b.ref(it.Item), it.Hash)
	}

	keys, err := b.list(ctx, b.partition, leaves, known, b.onlyBuckets)
	if err != nil {
		return err
	}

	maps.DeleteFunc(keys, func(ref object.Ref, _ uint64) bool { return !b.includesBucket(ref.Bucket) })
	if err := b.copyObjects(ctx, keys); err != nil {
		return err
	}

	for _, it := range items {
		switch {
		case !leaves.contains(it.leaf): // The item belongs to a later range.
		case keys[b.ref(it.Item)] == it.Hash:
			b.totals.count(it.Item)
			it.part.isNeeded = true
		default:
			it.part.MarkDead(it.position)
		}
	}

	return nil
}

// selectReusable drops the parts that are mostly dead and, if there are many small parts, the
// smallest ones. The keys of the dropped parts are backed up again like new keys.
func selectReusable(parts []oldPart) []oldPart {
	parts = slices.DeleteFunc(parts, func(p oldPart) bool { return 2*p.used < p.bytes })
	slices.SortStableFunc(parts, func(a, b oldPart) int { return cmp.Or(b.weight()-a.weight(), b.bytes-a.bytes) })
	small := slices.IndexFunc(parts, func(p oldPart) bool { return p.weight() < archive.PartBytes/2 })
	if small >= 0 && len(parts)-small > maxSmallParts {
		return parts[:small+keptSmallParts]
	}
	return parts
}

// copyObjects waits for a free slot in b.copySlots, and copies the changed objects. The partition
// keeps the slot until its last part has been written.
func (b *partitionBackup) copyObjects(ctx context.Context, keys map[object.Ref]uint64) error {
	if len(keys) > 0 && !b.hasCopySlot {
		select {
		case b.copySlots <- struct{}{}:
			b.hasCopySlot = true
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}

	return b.copyChanged(ctx, keys)
}

func (b *partitionBackup) releaseCopySlot() {
	if b.hasCopySlot {
		<-b.copySlots
	}
}

// copyChanged writes the keys that are new or have changed to new parts. It updates keys to hold
// each key's hash in the backup, or 0 if the key no longer exists.
func (b *partitionBackup) copyChanged(ctx context.Context, keys map[object.Ref]uint64) error {
	var agreed, disputedRefs []object.Ref
	for ref, hash := range keys {
		if hash == disputed {
			disputedRefs = append(disputedRefs, ref)
		} else if hash != b.inherited[ref] {
			agreed = append(agreed, ref)
		}
	}

	err := b.fetch(ctx, agreed, b.singleOwner, func(ref object.Ref, hash uint64) bool {
		if hash != keys[ref] {
			disputedRefs = append(disputedRefs, ref)
		}
		return hash == keys[ref]
	})
	if err != nil {
		return err
	}

	return b.fetch(ctx, disputedRefs, (*inventory).locate, func(ref object.Ref, hash uint64) bool {
		keys[ref] = hash
		return hash != 0 && hash != b.inherited[ref]
	})
}

// singleOwner selects one owner to read from, preferring this node. One replica is enough for an
// object whose hash all replicas agree on.
func (br *backupRun) singleOwner(v *inventory, partition uint32) (locations, error) {
	at, err := v.locate(partition)
	if err != nil {
		return at, err
	}

	owner := at[replicaRows][0]
	if self := br.opts.Replica.Self(); slices.Contains(at[replicaRows], self) {
		owner = self
	}
	return locations{replicaRows: []ring.NodeID{owner}}, nil
}

// fetch reads refs from the members that from selects, and adds each object for which accept
// returns true.
func (b *partitionBackup) fetch(
	ctx context.Context,
	refs []object.Ref,
	from func(*inventory, uint32) (locations, error),
	accept func(ref object.Ref, hash uint64) bool,
) error {
	slices.SortFunc(refs, object.Ref.Compare)
	for len(refs) > 0 {
		var r readResult
		err := b.step(ctx, func(v *inventory) (err error) {
			r, err = b.read(ctx, v, refs[:min(len(refs), batchKeys)], func(p uint32) (locations, error) {
				return from(v, p)
			})
			if err != nil {
				return err
			}
			return b.concludeTransactions(ctx, v, refs, r.objects)
		})
		if err != nil {
			return err
		}

		addedKeys := int64(0)
		for i, o := range r.objects {
			if ref := refs[i]; accept(ref, o.Hash(ref.Bucket, ref.Key)) {
				b.totals.count(b.builder.Add(ref, o))
				addedKeys++
			}
		}

		b.update(func(s *admin.BackupJob) { s.Keys += addedKeys })
		cost := r.bytes + keyCost*r.copies
		if err := cmp.Or(b.flush(ctx, archive.PartBytes), b.limiter.waitBulk(ctx, cost, r.bulk)); err != nil {
			return err
		}
		refs = refs[len(r.objects):]
	}

	return nil
}

// flush writes the buffered objects as a part if their [partWeight] is at least minBytes.
func (b *partitionBackup) flush(ctx context.Context, minBytes int) error {
	if partWeight(b.builder.Len(), b.builder.Bytes()) < minBytes {
		return nil
	}
	p, err := b.archive.WritePart(ctx, b.runID, &b.builder)
	p.Verified = b.opts.Now().Unix()
	b.written = append(b.written, p)
	return err
}

// liveParts returns the old parts that still have live keys.
func (b *partitionBackup) liveParts() (parts []archive.Part) {
	for _, p := range b.old {
		if p.isNeeded {
			parts = append(parts, p.Part)
		}
	}
	return parts
}
