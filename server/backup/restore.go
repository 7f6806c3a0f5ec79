package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"starling/client"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// restoration is a restore under way.
type restoration struct {
	*cluster
	manifest *archive.Manifest
	restorer datatype.Restorer
	// into has the buckets that are written to, by the stored names in the backup.
	into map[string]*bucket.Record
	// used has the buckets that are not declared but hold keys, and so count as declared.
	used map[string]bool
}

func (j *job) restore(ctx context.Context, id string) error {
	m, err := j.archive.Manifest(ctx, id, client.BackupComplete)
	if err != nil {
		return err
	}
	r := &restoration{cluster: newCluster(j), manifest: m, restorer: datatype.Restorer{NowMS: j.opts.Now().UnixMilli()}}
	_, _ = rand.Read(r.restorer.Salt[:]) // it never fails
	if m.Cluster == j.opts.Cluster() {
		r.restorer.EarliestMS = r.restorer.NowMS
	}
	if err := r.findUsed(ctx); err != nil {
		return err
	}
	if err := r.outnumber(); err != nil {
		return err
	}
	if _, err := j.changeBuckets(ctx, r.declare); err != nil { // which also spreads the epoch
		return err
	}
	defer r.noteMissed("Anti-entropy brings them up to date.")
	parts := m.Parts()
	j.update(func(s *client.BackupJob) {
		if s.Total = len(parts); j.request.Rewind {
			s.Total += j.partitions()
		}
	})
	// What can be read is restored, whatever else is damaged.
	var bad badFiles
	err = j.each(ctx, len(parts), func(ctx context.Context, i int) error { return bad.count(j, r.restorePart(ctx, parts[i])) })
	if err = cmp.Or(err, bad.err()); err != nil || !j.request.Rewind {
		return err
	}
	return r.deleteOthers(ctx)
}

// renaming splits NAME=NEW, or NAME.
func renaming(s string) (from, to string) {
	from, to, renamed := strings.Cut(s, "=")
	if !renamed {
		to = from
	}
	return from, to
}

// chosen lists the buckets to restore, as NAME or NAME=NEW, and those that are left out.
func (r *restoration) chosen(known bucket.Registry) (names, dropped []string) {
	if len(r.request.Buckets) > 0 {
		return r.request.Buckets, nil
	}
	for _, b := range r.manifest.Buckets {
		gone := known.IsDropped(r.manifest.Registry.Find(b.Name).StoredName())
		if here := known.Find(b.Name); r.manifest.Cluster != r.opts.Cluster() { // whose incarnations are others
			gone = here.Incarnation > 0 && !here.Declared
		}
		if gone && !r.undeletes() {
			dropped = append(dropped, b.Name)
		} else {
			names = append(names, b.Name)
		}
	}
	return names, dropped
}

// findUsed looks for keys in the undeclared buckets that would get other properties.
func (r *restoration) findUsed(ctx context.Context) error {
	known, err := r.changeBuckets(ctx, unchanged)
	if err != nil {
		return err
	}
	r.used = map[string]bool{}
	names, _ := r.chosen(known)
	for _, name := range names {
		from, to := renaming(name)
		if r.manifest.Registry.Find(from).Properties == (bucket.Properties{}) || known.Find(to).Declared {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		empty, err := r.opts.Registers.Empty(ctx, known.Find(to).StoredName())
		if cancel(); err != nil {
			return fmt.Errorf("looking for keys in the bucket %s: %w", to, err)
		}
		r.used[to] = !empty
	}
	return nil
}

// declare decides where each bucket goes, and returns the registry with their properties.
func (r *restoration) declare(known bucket.Registry) (g bucket.Registry, err error) {
	names, dropped := r.chosen(known)
	for _, name := range dropped {
		r.note("The bucket %s was dropped since, and is left out: name it to restore it.", name)
	}
	g, r.into = known, map[string]*bucket.Record{}
	for _, name := range names {
		from, to := renaming(name)
		saved, present := r.manifest.Registry.Find(from), g.Find(to)
		want := within(saved.Properties, r.opts.Replica.View().Ring().Config().Replicas)
		switch inUse := present.Declared || r.used[to]; {
		case inUse && present.Properties.Mode != want.Mode:
			return nil, fmt.Errorf("the bucket %s has conflicts=%s, and %s in the backup has %s: drop it, or restore under another name; nothing was changed",
				to, present.Properties.Mode, from, want.Mode)
		case present.Properties == want && (present.Declared || !saved.Declared):
		case inUse && !r.request.Rewind:
			r.note("The bucket %s keeps its properties, which are not those in the backup.", to)
		default:
			if want != saved.Properties {
				r.note("The quorums of the bucket %s are lowered to this cluster's number of replicas.", to)
			}
			if g, err = g.With(g.Declare(to, want, r.opts.Replica.Self())); err != nil {
				return nil, err
			}
		}
		r.into[saved.StoredName()] = new(g.Find(to))
	}
	if r.request.DryRun {
		return known, nil
	}
	return g, nil
}

// within is p with quorums that so many replicas can meet.
func within(p bucket.Properties, replicas int) bucket.Properties {
	p.R, p.W = min(p.R, uint32(replicas)), min(p.W, uint32(replicas))
	if slices.Index([]string{"one", "two", "three"}, p.Level) >= replicas {
		p.Level = "all"
	}
	return p
}

func (r *restoration) undeletes() bool { return r.request.Undelete || r.request.Rewind }

// stored is the name that a bucket's objects have now. It changes without a drop when the cluster
// forgets an earlier one, which it does only while the bucket is empty.
func (r *restoration) stored(b *bucket.Record) (string, error) {
	now := r.opts.Replica.Buckets().Find(b.Name)
	if now.Incarnation > b.Incarnation || b.Declared && !now.Declared && !r.request.DryRun {
		return "", fmt.Errorf("the bucket %s was dropped during the restore", b.Name)
	}
	return now.StoredName(), nil
}

// savedKey is a key to restore. Its object is absent if the backup does not have it.
type savedKey struct {
	into   *bucket.Record
	key    string
	object object.Object
}

func (r *restoration) restorePart(ctx context.Context, p archive.Part) error {
	if len(r.into) < len(r.manifest.Buckets) { // the index may spare the download
		items, err := r.archive.Index(ctx, p)
		if !slices.ContainsFunc(items, func(it archive.Item) bool { return r.into[it.Bucket] != nil }) {
			return err
		}
	}
	entries, err := r.archive.Objects(ctx, p)
	if err := cmp.Or(err, r.pacer.pay(ctx, p.FileBytes)); err != nil {
		return err
	}
	var keys []savedKey
	for _, e := range entries {
		if b := r.into[e.Ref.Bucket]; b != nil {
			keys = append(keys, savedKey{b, e.Ref.Key, e.Object})
		}
	}
	return r.restoreKeys(ctx, keys)
}

// outcome is what a restore does with a key.
type outcome int

const (
	ignored outcome = iota // neither has a value, or the backup has none to give
	equal
	kept
	leftDeleted
	restored
	deleted
)

// decide is the table in docs/backup.md. known says whether the cluster has anything of the key.
func (r *restoration) decide(want, have datatype.View, known bool) outcome {
	switch {
	case len(want.Live) == 0 && len(have.Live) > 0 && r.request.Rewind:
		return deleted
	case len(want.Live) == 0:
		return ignored
	case !known:
		return restored
	case have.Same(want):
		return equal
	case len(have.Live) == 0 && !r.undeletes():
		return leftDeleted
	case len(have.Live) > 0 && !r.request.Overwrite && !r.request.Rewind:
		return kept
	}
	return restored
}

func (r *restoration) restoreKeys(ctx context.Context, keys []savedKey) error {
	// A key that a failed attempt has written looks equal to the next, so the highest outcome counts.
	outcomes := make([]outcome, len(keys))
	for done := 0; done < len(keys); {
		var n, cost int
		err := r.step(ctx, func(v *survey) (err error) {
			n, cost, err = r.restoreBatch(ctx, v, keys[done:min(len(keys), done+batchKeys)], outcomes[done:])
			return err
		})
		if err := cmp.Or(err, r.pacer.pay(ctx, cost)); err != nil {
			return err
		}
		done += n
	}
	r.update(func(s *client.BackupJob) {
		counts := [...]*int64{ignored: new(int64), equal: &s.Equal, kept: &s.Kept, leftDeleted: &s.LeftDeleted, restored: &s.Keys, deleted: &s.Deleted}
		for _, o := range outcomes {
			*counts[o]++
		}
	})
	return nil
}

// restoreBatch reads, decides and writes the first n of some keys, all under one survey's stamps.
func (r *restoration) restoreBatch(ctx context.Context, v *survey, keys []savedKey, outcomes []outcome) (n, cost int, err error) {
	refs := make([]object.Ref, len(keys))
	for i, k := range keys {
		stored, err := r.stored(k.into)
		if err != nil {
			return 0, 0, err
		}
		refs[i] = object.Ref{Partition: uint32(ring.Partition(stored, k.key, r.partitions())), Bucket: stored, Key: k.key}
	}
	present, err := r.read(ctx, v, refs, v.places)
	if err != nil {
		return 0, 0, err
	}
	var writes []object.Entry
	var registers []int
	for i, o := range present.objects {
		mode, nowMS := keys[i].into.Properties.Mode, r.restorer.NowMS
		if mode == datatype.Linearizable && !r.request.DryRun {
			registers = append(registers, i)
			continue
		}
		outcome := r.decide(datatype.Read(mode, keys[i].object, nowMS), datatype.Read(mode, o, nowMS), !o.Absent())
		if outcomes[i] = max(outcomes[i], outcome); outcome >= restored {
			if o, err = r.restorer.Restore(mode, o, keys[i].object); err != nil {
				return 0, 0, err
			}
		}
		// An earlier attempt may have reached fewer replicas than a quorum.
		if (outcome >= restored || present.uneven[i]) && !r.request.DryRun {
			writes = append(writes, object.Entry{Ref: refs[i], Object: o})
		}
	}
	if cost, err = r.write(ctx, v, writes); err != nil {
		return 0, 0, err
	}
	err = concurrently(ctx, len(registers), func(ctx context.Context, n int) error {
		i := registers[n]
		outcome, err := r.restoreRegister(ctx, refs[i], keys[i], register.Written(present.objects[i]))
		outcomes[i] = max(outcomes[i], outcome)
		return err
	})
	return len(present.objects), present.cost + cost, err
}

// write gives objects to all their replicas that take part, which must be a quorum.
func (r *restoration) write(ctx context.Context, v *survey, entries []object.Entry) (cost int, err error) {
	requests := map[ring.NodeID]writeRequest{}
	for _, e := range entries {
		pl := v.view.Placement(int(e.Ref.Partition))
		replicas := pl.AppendWriters(nil)
		if err := v.require(e.Ref.Partition, replicas, ring.Majority(len(pl.Owners))+pl.ExtraAcks()); err != nil {
			return 0, err
		}
		for _, id := range replicas {
			if q := requests[id]; v.missed[id] == nil {
				requests[id] = writeRequest{v.claim(q.Claims, e.Ref), append(q.Entries, e)}
				cost += keyCost + e.Object.Size()
			}
		}
	}
	_, errs := askAll(ctx, r.Service, writeMethod, slices.Collect(maps.Keys(requests)), func(id ring.NodeID) writeRequest { return requests[id] })
	return cost, cmp.Or(errs...)
}

// namesAtOnce is about how many of the backup's names a rewind holds in memory, 8 bytes each.
const namesAtOnce = 16 << 20

// deleteOthers deletes the keys of the restored buckets that the backup does not have. Its
// partitions need not be the cluster's, so all its indexes are read for each range of these.
func (r *restoration) deleteOthers(ctx context.Context) error {
	byStored, storedAs := map[string]*bucket.Record{}, map[string]string{}
	for saved, b := range r.into {
		stored, err := r.stored(b)
		if err != nil {
			return err
		}
		byStored[stored], storedAs[saved] = b, stored
	}
	width := max(1, r.partitions()/int(1+r.manifest.Keys/namesAtOnce))
	for first := 0; first < r.partitions(); first += width {
		names, err := r.savedNames(ctx, storedAs, first, first+width)
		if err != nil {
			return err
		}
		err = r.each(ctx, min(width, r.partitions()-first), func(ctx context.Context, i int) error {
			present, err := r.list(ctx, uint32(first+i), new(listing), nil)
			if err != nil {
				return err
			}
			var others []savedKey
			for ref := range present {
				if _, saved := slices.BinarySearch(names, ring.Hash(ref.Bucket, ref.Key)); !saved && byStored[ref.Bucket] != nil {
					others = append(others, savedKey{into: byStored[ref.Bucket], key: ref.Key})
				}
			}
			return r.restoreKeys(ctx, others)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// savedNames are the sorted hashes of the names that the backup's keys have in a range of the
// cluster's partitions.
func (r *restoration) savedNames(ctx context.Context, storedAs map[string]string, first, end int) (names []uint64, err error) {
	var mu sync.Mutex
	parts := r.manifest.Parts()
	err = concurrently(ctx, len(parts), func(ctx context.Context, n int) error {
		items, err := r.archive.Index(ctx, parts[n])
		mu.Lock()
		defer mu.Unlock()
		for i, it := range items {
			stored, restored := storedAs[it.Bucket]
			if p := ring.Partition(stored, it.Key, r.partitions()); restored && parts[n].Counts(i) && first <= p && p < end {
				names = append(names, ring.Hash(stored, it.Key))
			}
		}
		return err
	})
	slices.Sort(names)
	return names, err
}
