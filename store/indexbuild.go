package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/index"
	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
)

// Writes maintain an index from the moment that it is configured. Its build therefore only has to
// visit each key that was there before, once, under the key's lock. A write to a key that the build
// has not reached may delete entries that do not exist, and may omit entries that it takes to be
// unchanged. The build adds those.

// These constants limit one step of a build, because a step blocks writes to other keys in the same
// lock stripes.
const (
	buildRows  = 128
	buildBytes = 512 << 10 // of the objects, and of the entries; a single key may exceed it
	buildSeeks = 1024      // partitions in which the step looks for the bucket
)

// Unbuilt returns a channel that receives a value whenever [Indexes.Build] may have new work.
func (x *Indexes) Unbuilt() <-chan struct{} { return x.unbuilt }

// unready returns the indexes whose builds have not finished.
func (x *Indexes) unready() []*secondaryIndex {
	return x.list(func(ix *secondaryIndex) bool { return !ix.isReady() })
}

// Planned returns the indexes that wait for [Indexes.Admit], oldest first.
func (x *Indexes) Planned() (configs []index.Config) {
	for _, ix := range x.list((*secondaryIndex).isPlanned) {
		configs = append(configs, ix.Config)
	}
	return configs
}

// Admit starts the build of a planned index if fits is true. Otherwise it records that the index
// does not fit into the quota of its bucket.
func (x *Indexes) Admit(c index.Config, fits bool) {
	ix := x.find(c)
	if ix == nil || !ix.isPlanned() || !x.engine.gate.enter() {
		return
	}
	defer x.engine.gate.leave()

	if !fits {
		ix.pause.Store(new(PausedByQuota))
		return
	}

	unlock := x.store.stripes.lockAll()
	if x.isCurrent(ix) && ix.isPlanned() {
		progress := newBuild(c, false).buildProgress
		b, header := x.engine.db.NewBatch(), ix.header(progress)
		_ = b.Set(header.key, header.value, nil) // can fail only for an indexed batch
		x.engine.applyNoSync(b)

		ix.pause.Store(nil)
		ix.setProgress(progress)
		sleep.Wake(x.unbuilt)
	}
	unlock()
	x.store.meters.followIndexes()
}

// Build continues the builds of all indexes until they are ready, apart from planned ones. The
// builds take turns, so a small bucket does not wait for a large one. After each step, Build calls
// onStep with no locks held. If onStep returns an error, Build stops and returns that error. It
// must not run concurrently with itself.
//
// A build can fail with [ErrDiskFull], [ErrStalled], [ErrCorrupt] or [ErrClosed]. Build then
// finishes the others, and returns the error. The next call resumes the build, even after a crash.
func (x *Indexes) Build(onStep func() error) error {
	admitted := func() []*secondaryIndex { return slices.DeleteFunc(x.unready(), (*secondaryIndex).isPlanned) }
	return takeTurns(admitted, func(ix *secondaryIndex) error {
		if err := x.buildStep(ix); err != nil {
			return fmt.Errorf("building the index %s of bucket %s: %w", ix.Fields, ix.Bucket, err)
		}
		return nil
	}, onStep)
}

// buildStep adds the entries of the next keys of ix, and saves its progress in the same batch.
func (x *Indexes) buildStep(ix *secondaryIndex) error {
	e := x.engine
	if !e.gate.enter() {
		return ErrClosed
	}
	defer e.gate.leave()

	progress := *ix.progress.Load()
	dataKeys, next, err := e.readBucketKeys(ix.Bucket, progress.Next)
	if err != nil {
		return err
	}

	if len(dataKeys) > 0 { // An empty bucket needs no space.
		err = x.checkRoom(ix)
	}
	if err = cmp.Or(err, e.admitDelete()); err != nil {
		return err
	}

	// The extra key makes sure that one lock is held, which keeps ix from being dropped.
	defer x.store.stripes.lockKeys(append(slices.Clip(dataKeys), progress.Next))()
	if !x.isCurrent(ix) {
		return nil
	}

	b := e.db.NewBatch()
	n, err := x.addEntries(b, ix, dataKeys)
	if err != nil {
		return errors.Join(err, b.Close())
	}

	progress = buildProgress{Next: next, Keys: progress.Keys + int64(n)}
	if n < len(dataKeys) {
		progress.Next = dataKeys[n]
	}

	header := ix.header(progress)
	_ = b.Set(header.key, header.value, nil) // can fail only for an indexed batch
	ix.builtBytes += b.Len()
	e.applyNoSync(b)

	ix.pause.Store(nil)
	ix.setProgress(progress)
	if progress.Next == nil {
		e.log.Info("built an index", "bucket", ix.Bucket, "fields", ix.Fields, "keys", progress.Keys)
	}
	return nil
}

// All nodes build at once, so a build that took the last room would stop the writes to all buckets.
// It leaves half of the disk's floor, and at least minBuildMargin, unless it is still tiny.
const minBuildMargin, tinyBuildBytes = 16 << 20, 256 << 10

// checkRoom returns [ErrDiskFull] if the build of ix must pause.
func (x *Indexes) checkRoom(ix *secondaryIndex) error {
	u, err := x.engine.space.Usage(), x.engine.space.Check()
	needed := u.Floor + max(u.Floor/2, minBuildMargin)
	if err == nil && u.Free >= 0 && u.Free < needed && ix.builtBytes >= tinyBuildBytes {
		err = fmt.Errorf("%w: the build continues once %d bytes are free", ErrDiskFull, needed)
	}

	if err != nil {
		ix.pause.Store(new(PausedByDisk))
	}
	return err
}

// readBucketKeys returns the keys of a bucket's first data rows from the key from on, in any
// partitions. next is the key at which to continue, or nil if no row follows.
func (e *engine) readBucketKeys(bucket string, from []byte) (dataKeys [][]byte, next []byte, err error) {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: []byte{keys.KindData + 1}})
	if err != nil {
		return nil, nil, base.Wrap("reading a bucket", err)
	}

	size, seeks := 0, 0
	for ok := it.First(); ok; {
		key := it.Key()
		if len(dataKeys) == buildRows || size >= buildBytes || seeks == buildSeeks {
			next = bytes.Clone(key)
			break
		}

		partition := keys.PartitionOf(key)
		start, end := keys.BucketRange(keys.KindData, partition, bucket)
		if bytes.Compare(key, end) >= 0 {
			start, _ = keys.BucketRange(keys.KindData, partition+1, bucket)
		}
		if bytes.Compare(key, start) < 0 {
			ok, seeks = it.SeekGE(start), seeks+1
			continue
		}

		value := it.LazyValue()
		dataKeys, size = append(dataKeys, bytes.Clone(key)), size+value.Len()
		ok = it.Next()
	}

	return dataKeys, next, base.Wrap("reading a bucket", it.Close())
}

// addEntries adds the entries of the first n of the given data rows to b. The caller must hold
// their locks.
func (x *Indexes) addEntries(b *pebble.Batch, ix *secondaryIndex, dataKeys [][]byte) (n int, err error) {
	it, err := x.engine.db.NewIter(nil)
	if err != nil {
		return 0, base.Wrap("reading a bucket", err)
	}

	for ; n < len(dataKeys) && b.Len() < buildBytes && err == nil; n++ {
		if !it.SeekGE(dataKeys[n]) || !bytes.Equal(it.Key(), dataKeys[n]) {
			err = it.Error() // The row was purged before it was locked.
			continue
		}

		ref, keyErr := keys.ParseData(dataKeys[n])
		o, valueErr := decode(it.Value())
		err = x.engine.losses.reportIfCorrupt(ref.Partition, errors.Join(keyErr, valueErr))

		for _, e := range ix.layout.Entries(ref.Key, index.ValuesOf(ix.Mode, o)) {
			ix.setEntry(b, ref, e, o.DeadAtMS())
		}
	}

	return n, base.Wrap("reading a bucket", cmp.Or(err, it.Close()))
}

// DropIndexedRows deletes one batch of a partition's keys in buckets with indexes, together with
// their entries. It starts after the given Ref, or at the beginning for the zero Ref, and returns
// the Ref for the next call, which is zero if no such key is left.
//
// Entries are not sorted by partition, so [Store.DropPartition] cannot delete them. If it finds
// such keys, it must rebuild their indexes instead. DropIndexedRows has the same effect on actors
// as DropPartition, and returns the same errors.
func (s *Store) DropIndexedRows(partition uint32, after object.Ref) (next object.Ref, _ error) {
	if err := cmp.Or(checkPartitionNumber(partition), s.lost.CheckDroppable(partition)); err != nil {
		return next, err
	}

	all := s.indexes.all()
	if all == nil {
		return next, nil
	}

	for bucket, err := range s.Buckets(partition) {
		if err != nil {
			return next, err
		}
		if bucket < after.Bucket || all[bucket] == nil {
			continue
		}

		start, end := keys.BucketRange(keys.KindData, partition, bucket)
		if bucket == after.Bucket {
			start, _ = keys.RangeAfter(keys.KindData, partition, after)
		}

		s.actors.Drop(partition)
		if _, last, err := s.dropBatch(partition, start, end); err != nil {
			return next, err
		} else if last != nil {
			return keys.ParseData(last)
		}
	}

	return next, nil
}
