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
	"starling/internal/words"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/object"
)

const (
	// checkpointEvery is how much work a run loses when it dies.
	checkpointEvery = 10 * time.Second
	// farewellTimeout bounds the last checkpoint of a run that has failed.
	farewellTimeout = 2 * time.Second
	// A partition with more than maxSmallParts small parts inherits only the largest keptSmallParts.
	maxSmallParts, keptSmallParts = 16, 4
)

// creation is a run that makes a backup.
type creation struct {
	*cluster
	runID string
	// registry is that of the beginning, and only the stored names of the buckets asked for.
	registry  bucket.Registry
	only      []string
	inventory archive.Inventory
	filling   chan struct{} // a semaphore that bounds the partitions whose objects are being copied

	mu       sync.Mutex // guards what follows
	manifest archive.Manifest
	totals   totals
	dropped  map[string]bool // stored names, during the run
}

// totals counts keys and bytes by the stored name of their bucket.
type totals map[string]client.BackupBucket

func (t totals) add(stored string, keys, bytes int64) {
	t[stored] = client.BackupBucket{Keys: t[stored].Keys + keys, Bytes: t[stored].Bytes + bytes}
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
	c := &creation{cluster: newCluster(j), runID: archive.NewID(now), totals: totals{}, dropped: map[string]bool{}, filling: make(chan struct{}, workers)}
	if c.registry, err = j.changeBuckets(ctx, unchanged); err != nil {
		return err
	}
	c.manifest = archive.Manifest{Registry: c.registry, Backup: client.Backup{
		ID: c.runID, Cluster: j.opts.Cluster(), Node: j.selfName(), Scheduled: j.scheduled,
		Began: client.Time{Time: now}, Only: slices.Sorted(slices.Values(j.request.Buckets)),
	}}
	for _, name := range c.manifest.Only {
		c.only = append(c.only, c.registry.Find(name).StoredName())
	}
	if err := c.run(ctx); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), farewellTimeout)
		defer cancel()
		c.manifest.Error = err.Error()
		_ = j.archive.Checkpoint(ctx, c.snapshot()) // failing that, silence says the same
		return err
	}
	c.conclude()
	if err := j.archive.Finish(ctx, c.snapshot()); err != nil {
		return err
	}
	for i, stored := range c.only { // a misspelt name must not pass for a success
		if _, ok := c.totals[stored]; !ok {
			return fmt.Errorf("the backup was taken, but there is no bucket %s: it is not declared and has no keys; see starling bucket ls", c.manifest.Only[i])
		}
	}
	return nil
}

// run saves all partitions, and records its progress in the target.
func (c *creation) run(ctx context.Context) error {
	base, err := c.archive.Begin(ctx, c.snapshot().Backup, func(id string) bool { return !c.request.Full || id == c.request.Backup })
	if err != nil {
		return err
	}
	if c.inventory, err = c.archive.Inventory(ctx); err != nil {
		return err
	}
	if len(base) != c.partitions() {
		base = make([][]archive.Part, c.partitions())
	}
	c.manifest.Partitions = slices.Clone(base)
	c.update(func(s *client.BackupJob) { s.Backup, s.Total = c.runID, len(base) })
	g, ctx := errgroup.WithContext(ctx)
	saved := make(chan struct{})
	g.Go(func() error {
		defer close(saved)
		return c.eachUpTo(ctx, savers, len(base), func(ctx context.Context, p int) error { return c.save(ctx, uint32(p), base[p]) })
	})
	g.Go(func() error {
		for {
			select {
			case <-saved:
				return nil
			case <-time.After(checkpointEvery):
			}
			if err := c.archive.Checkpoint(ctx, c.snapshot()); err != nil {
				return err
			}
		}
	})
	return g.Wait()
}

// snapshot is the manifest as it is now.
func (c *creation) snapshot() archive.Manifest {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.manifest
	m.Updated, m.Partitions = client.Time{Time: c.opts.Now()}, slices.Clone(m.Partitions)
	for _, p := range m.Parts() {
		if m.StoredBytes += int64(p.FileBytes); strings.HasPrefix(p.Name, m.ID) {
			m.NewBytes += int64(p.FileBytes)
		}
	}
	return m
}

// wanted reports whether the objects under a stored name belong in the backup.
func (c *creation) wanted(stored string) bool {
	name, incarnation, _ := bucket.ParseStoredName(stored)
	return incarnation == c.registry.Find(name).Incarnation && (len(c.only) == 0 || slices.Contains(c.only, stored))
}

// conclude enters the buckets and the members that were missed, once all partitions are saved.
func (c *creation) conclude() {
	m := &c.manifest
	// A bucket that was declared during the run may have objects in it that need its mode.
	records := map[string]bucket.Record{}
	for _, r := range slices.Concat(c.registry.Buckets(), c.opts.Replica.Buckets().Buckets()) {
		if c.wanted(r.StoredName()) {
			if records[r.Name] = r; r.Declared {
				c.totals.add(r.StoredName(), 0, 0)
			}
		}
	}
	m.Registry = slices.SortedFunc(maps.Values(records), func(a, b bucket.Record) int { return cmp.Compare(a.Name, b.Name) })
	for stored, b := range c.totals {
		if b.Name, _, _ = bucket.ParseStoredName(stored); c.dropped[stored] {
			c.note("The bucket %s was dropped meanwhile, and is not in the backup.", b.Name)
			continue
		}
		b.Conflicts = m.Registry.Find(b.Name).Properties.Mode.String()
		m.Buckets, m.Keys = append(m.Buckets, b), m.Keys+b.Keys
	}
	slices.SortFunc(m.Buckets, func(a, b client.BackupBucket) int { return cmp.Compare(a.Name, b.Name) })
	m.Epoch = c.opts.Replica.View().Epoch()
	m.Missed, m.MissedAtOnce = c.missedNames(), c.missedAtOnce
	c.noteMissed(fmt.Sprintf("The backup has every earlier write that more than %s held.", words.Count(c.missedAtOnce, "node")))
}

// save backs one partition up, on the basis of some parts.
func (c *creation) save(ctx context.Context, partition uint32, base []archive.Part) error {
	d := &draft{creation: c, partition: partition, inherited: map[object.Ref]uint64{}, totals: totals{}}
	known, err := d.inherit(ctx, base)
	if err != nil {
		return err
	}
	keys, err := c.list(ctx, partition, known, c.only)
	if err != nil {
		return err
	}
	maps.DeleteFunc(keys, func(ref object.Ref, _ uint64) bool { return !c.wanted(ref.Bucket) })
	if err := d.copyObjects(ctx, keys); err != nil {
		return err
	}
	parts := append(d.stillNeeded(keys), d.written...)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.manifest.Partitions[partition] = parts
	for stored, b := range d.totals {
		c.totals.add(stored, b.Keys, b.Bytes)
	}
	for stored := range c.totals {
		c.dropped[stored] = c.dropped[stored] || c.opts.Replica.Gone(stored)
	}
	return nil
}

// draft is one partition of a backup in the making.
type draft struct {
	*creation
	partition uint32
	old       []oldPart
	inherited map[object.Ref]uint64 // the hashes of what counts in old
	builder   archive.Builder
	written   []archive.Part
	totals    totals
}

// oldPart is a part of an earlier run.
type oldPart struct {
	archive.Part
	items []archive.Item
	// bytes are those of its items, and used of those that count.
	bytes, used int
}

func (d *draft) ref(it archive.Item) object.Ref {
	return object.Ref{Partition: d.partition, Bucket: it.Bucket, Key: it.Key}
}

// inherit reads the indexes of the base, and lists what is worth keeping of it.
func (d *draft) inherit(ctx context.Context, base []archive.Part) (*listing, error) {
	for _, p := range base {
		items, err := d.archive.Index(ctx, p)
		if err = cmp.Or(err, d.inventory.Check(p)); archive.BadFile(err) {
			d.note("%v. Its keys were backed up anew.", err)
			continue
		}
		if err := cmp.Or(err, d.pacer.pay(ctx, indexCost*p.HeadBytes)); err != nil {
			return nil, err
		}
		old := oldPart{Part: p, items: items}
		for i, it := range items {
			if old.bytes += it.Size(); p.Counts(i) {
				old.used += it.Size()
			}
		}
		d.old = append(d.old, old)
	}
	d.old = worthKeeping(d.old)
	known := new(listing)
	for _, p := range d.old {
		for i, it := range p.items {
			if p.Counts(i) {
				d.inherited[d.ref(it)] = it.Hash
				known.add(d.ref(it), it.Hash)
			}
		}
	}
	return known, nil
}

// worthKeeping leaves out the parts that are mostly dead, and the smallest if there are many.
// Their keys are then unknown, and are backed up like new ones.
func worthKeeping(parts []oldPart) []oldPart {
	parts = slices.DeleteFunc(parts, func(p oldPart) bool { return 2*p.used < p.bytes })
	slices.SortStableFunc(parts, func(a, b oldPart) int { return b.bytes - a.bytes })
	small := slices.IndexFunc(parts, func(p oldPart) bool { return p.bytes < archive.PartBytes/2 })
	if small >= 0 && len(parts)-small > maxSmallParts {
		return parts[:small+keptSmallParts]
	}
	return parts
}

// copyObjects waits for a free slot in d.filling, and then fills the draft and writes its last part.
func (d *draft) copyObjects(ctx context.Context, keys map[object.Ref]uint64) error {
	if len(keys) == 0 {
		return nil
	}
	select {
	case d.filling <- struct{}{}:
		defer func() { <-d.filling }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := d.fill(ctx, keys); err != nil {
		return err
	}
	return d.flush(ctx, 1)
}

// fill adds the keys that are not inherited as they are to new parts. It leaves in keys the
// hash that each has in the backup, 0 if it is gone.
func (d *draft) fill(ctx context.Context, keys map[object.Ref]uint64) error {
	var agreed, doubtful []object.Ref
	for ref, hash := range keys {
		if hash == disputed {
			doubtful = append(doubtful, ref)
		} else if hash != d.inherited[ref] {
			agreed = append(agreed, ref)
		}
	}
	err := d.fetch(ctx, agreed, d.oneOwner, func(ref object.Ref, hash uint64) bool {
		if hash != keys[ref] {
			doubtful = append(doubtful, ref)
		}
		return hash == keys[ref]
	})
	if err != nil {
		return err
	}
	return d.fetch(ctx, doubtful, (*survey).places, func(ref object.Ref, hash uint64) bool {
		keys[ref] = hash
		return hash != 0 && hash != d.inherited[ref]
	})
}

// oneOwner is the place to read an object whose hash is known.
func (c *creation) oneOwner(v *survey, partition uint32) (places, error) {
	at, err := v.places(partition)
	if err != nil {
		return at, err
	}
	owner := at[keepersRows][0]
	if self := c.opts.Replica.Self(); slices.Contains(at[keepersRows], self) {
		owner = self
	}
	return places{keepersRows: []ring.NodeID{owner}}, nil
}

// fetch reads keys from some places, and adds the objects that take accepts.
func (d *draft) fetch(ctx context.Context, refs []object.Ref, from func(*survey, uint32) (places, error), take func(ref object.Ref, hash uint64) bool) error {
	slices.SortFunc(refs, byName)
	for len(refs) > 0 {
		var r reading
		err := d.step(ctx, func(v *survey) (err error) {
			r, err = d.read(ctx, v, refs[:min(len(refs), batchKeys)], func(p uint32) (places, error) { return from(v, p) })
			return err
		})
		if err != nil {
			return err
		}
		taken := int64(0)
		for i, o := range r.objects {
			if ref := refs[i]; take(ref, o.Hash(ref.Bucket, ref.Key)) {
				d.totals.count(d.builder.Add(ref, o))
				taken++
			}
		}
		d.update(func(s *client.BackupJob) { s.Keys += taken })
		if err := cmp.Or(d.flush(ctx, archive.PartBytes), d.pacer.payBulk(ctx, r.cost, r.bulk)); err != nil {
			return err
		}
		refs = refs[len(r.objects):]
	}
	return nil
}

// flush writes a part, if it has so many bytes.
func (d *draft) flush(ctx context.Context, least int) error {
	if d.builder.Bytes() < least {
		return nil
	}
	p, err := d.archive.WritePart(ctx, d.runID, &d.builder)
	d.written = append(d.written, p)
	return err
}

// stillNeeded returns the old parts without the keys that have other hashes now.
func (d *draft) stillNeeded(keys map[object.Ref]uint64) (parts []archive.Part) {
	for _, p := range d.old {
		p.Dead = slices.Clone(p.Dead) // a checkpoint may be reading it
		needed := false
		for i, it := range p.items {
			if p.Counts(i) && keys[d.ref(it)] == it.Hash {
				d.totals.count(it)
				needed = true
			} else {
				p.Strike(i)
			}
		}
		if needed {
			parts = append(parts, p.Part)
		}
	}
	return parts
}
