package store

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
)

// A damaged partition is repaired in place, key by key. The store first scans it to find the keys
// that cannot be read. The caller fetches those keys from other replicas, and Repair (repair.go)
// rewrites the damaged parts of the tables. All other keys can be read and written in the meantime.

// damageScan records which keys of a damaged partition exist and which are unreadable.
type damageScan struct {
	// keys holds every key that may have a row. The value is true if the row is unreadable. Reads
	// and writes of an unreadable key fail until the repair, so an object fetched from another
	// replica cannot become stale in the meantime.
	keys map[object.Ref]bool
	// listed is true once the keys from the sstables have been added to keys. complete is true if
	// that listing did not miss any keys because of damage.
	listed, complete bool
}

// damageScans holds the scans of the partitions that are awaiting repair.
type damageScans struct {
	any         atomic.Bool
	mu          sync.Mutex
	byPartition map[uint32]*damageScan
}

// with passes the scan of a partition to the callback while holding the lock. It reports whether
// the partition has a scan.
func (s *damageScans) with(partition uint32, use func(*damageScan)) bool {
	if !s.any.Load() {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	scan := s.byPartition[partition]
	if scan != nil {
		use(scan)
	}
	return scan != nil
}

// set starts the scan of a partition, or ends it if the scan is nil. The caller must hold all
// stripe locks.
func (s *damageScans) set(partition uint32, scan *damageScan) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byPartition == nil {
		s.byPartition = make(map[uint32]*damageScan)
	}

	s.byPartition[partition] = scan
	if scan == nil {
		delete(s.byPartition, partition)
	}
	s.any.Store(len(s.byPartition) > 0)
}

// check returns ErrCorrupt for a key that is known to be unreadable. If the caller may write the
// key, check adds it to the scan of its partition, so that the repair keeps it.
func (s *damageScans) check(ref object.Ref, writes bool) (err error) {
	s.with(ref.Partition, func(scan *damageScan) {
		if scan.keys[ref] {
			err = fmt.Errorf("%w: the key is in a damaged block, which has not been repaired yet",
				ErrCorrupt)
		} else if writes {
			scan.keys[ref] = false
		}
	})
	return err
}

// CompareRefs orders the keys of a partition as the store does: by bucket, then by key.
func CompareRefs(a, b object.Ref) int {
	return cmp.Or(cmp.Compare(a.Bucket, b.Bucket), cmp.Compare(a.Key, b.Key))
}

// ScanDamage returns the unreadable keys of a damaged partition. It checks the keys that the store
// can list itself, plus the keys in others. complete reports whether the store could list all its
// keys. If not, the caller should call ScanDamage again with the keys that other replicas hold.
// Each unreadable key is tried only once, because a read of a bad sector can be slow.
func (rp *Repairer) ScanDamage(
	ctx context.Context, partition uint32, others []object.Ref,
) (unreadable []object.Ref, complete bool, err error) {
	if !rp.engine.gate.enter() {
		return nil, false, ErrClosed
	}
	defer rp.engine.gate.leave()

	listed := false
	if !rp.scans.with(partition, func(scan *damageScan) { listed = scan.listed }) {
		unlock := rp.store.stripes.lockAll()
		rp.scans.set(partition, &damageScan{keys: make(map[object.Ref]bool)})
		unlock()
	}

	if !listed {
		var localRefs []object.Ref
		localRefs, complete, err = rp.ListKeysAfter(ctx, object.Ref{Partition: partition}, math.MaxInt)
		if err != nil {
			return nil, false, err
		}
		others = slices.Concat(localRefs, others)

		// A write that stored nothing may have added a key that no replica lists.
		rp.scans.with(partition, func(scan *damageScan) {
			others = slices.AppendSeq(others, maps.Keys(scan.keys))
		})

		slices.SortFunc(others, CompareRefs)
		others = slices.Compact(others)
	}

	for _, ref := range others {
		if err := errors.Join(ctx.Err(), rp.probe(partition, ref)); err != nil {
			return nil, false, err
		}
	}

	found := rp.scans.with(partition, func(scan *damageScan) {
		if !listed {
			scan.listed, scan.complete = true, complete
		}
		complete = scan.complete
		for ref, bad := range scan.keys {
			if bad {
				unreadable = append(unreadable, ref)
			}
		}
	})
	if !found {
		return nil, false, fmt.Errorf("store: partition %d was dropped during its scan", partition)
	}

	slices.SortFunc(unreadable, CompareRefs)
	return unreadable, complete, nil
}

// probe adds a key to the scan of its partition, and records whether it is readable.
func (rp *Repairer) probe(partition uint32, ref object.Ref) error {
	if ref.Partition != partition || rp.engine.checkRef(ref) != nil {
		return nil // the store cannot contain this key
	}

	stripe := rp.store.stripes.forKey(ref)
	stripe.mu.Lock()
	defer stripe.mu.Unlock()

	_, err := rp.readForRepair(ref)
	return ignoreCorrupt(err)
}

// readForRepair reads a key of a scanned partition, and records in the scan whether it is
// readable. The caller must hold the key's lock.
func (rp *Repairer) readForRepair(ref object.Ref) (object.Object, error) {
	if err := rp.scans.check(ref, true); err != nil {
		return object.Object{}, err
	}

	o, err := rp.engine.readNewest(ref)
	if errors.Is(err, ErrCorrupt) {
		rp.scans.with(ref.Partition, func(scan *damageScan) { scan.keys[ref] = true })
	}
	return o, err
}

// readNewest reads an object from the newest level that has its key. Unlike load, it succeeds if
// only an older version of the key is damaged.
func (e *engine) readNewest(ref object.Ref) (object.Object, error) {
	value, err := e.get(keys.AppendData(nil, ref))
	if err != nil || value == nil {
		return object.Object{}, base.Wrap("reading an object", err)
	}
	return decode(value)
}

// Salvage reads a key on behalf of a replica that is being repaired, and returns once the object is
// durable in this store. In a damaged partition, it can read some keys for which [Store.Get] fails.
// It returns [ErrCorrupt] if the key is unreadable or [LostKeys.Has] returns true for it.
func (rp *Repairer) Salvage(ref object.Ref) (object.Object, error) {
	if !rp.engine.gate.enter() {
		return object.Object{}, ErrClosed
	}
	defer rp.engine.gate.leave()

	if err := errors.Join(rp.engine.checkRef(ref), rp.scans.check(ref, false)); err != nil {
		return object.Object{}, err
	}

	stripe := rp.store.stripes.forKey(ref)
	stripe.mu.Lock()
	o, err := rp.engine.readNewest(ref)
	wait := rp.engine.waitFor(stripe.last)
	stripe.mu.Unlock()

	if err != nil {
		return o, rp.losses.reportIfCorrupt(ref.Partition, err)
	}
	if rp.lost.all.Load().covers(ref, o.Absent()) {
		return object.Object{}, errLostKey
	}
	return o, wait()
}

// ListKeysAfter lists up to limit keys that the store may hold in the partition of after, in the
// order of their index rows. It starts after that key, or at the beginning if its bucket is empty.
// It works on a damaged partition, and may then include keys that are gone. complete is false if
// damage hides some keys. Its memory use depends on limit, not on the size of the partition.
func (rp *Repairer) ListKeysAfter(
	ctx context.Context, after object.Ref, limit int,
) (refs []object.Ref, complete bool, err error) {
	partition := after.Partition
	if err := checkPartitionNumber(partition); err != nil {
		return nil, false, err
	}
	if !rp.engine.gate.enter() {
		return nil, false, ErrClosed
	}
	defer rp.engine.gate.leave()

	page := keyPage{rows: partitionRows(keys.KindIndex, partition), limit: limit}
	if after.Bucket != "" {
		page.rows.start = append(keys.IndexOf(after), 0)
	}

	if complete, err = rp.fillPage(ctx, partition, &page); err != nil {
		return nil, false, err
	}

	lost, unnamed := rp.lost.List()
	for _, ref := range lost {
		page.add(keys.IndexOf(ref))
	}

	page.truncate()
	for _, key := range page.keys {
		ref, _ := keys.ParseIndex(key) // add has parsed it before
		refs = append(refs, ref)
	}
	return refs, complete && !slices.Contains(unnamed, partition), nil
}

// fillPage adds the keys of a partition to page, and reports whether they were all readable.
func (rp *Repairer) fillPage(ctx context.Context, partition uint32, page *keyPage) (complete bool, err error) {
	if !rp.losses.insideGap(page.rows.start, page.rows.end) {
		err := rp.engine.visitRange(page.rows.start, page.rows.end, func(key, _ []byte) error {
			if page.add(key); len(page.keys) == page.limit {
				return errStop
			}
			return nil
		})
		if err = ignoreStop(err); !errors.Is(err, ErrCorrupt) {
			return err == nil, err
		}
	}

	complete, err = rp.engine.visitTables(ctx, page.rows, neverFailing(func(key, _ []byte) { page.add(key) }))
	if complete || err != nil {
		return complete, err
	}

	// Every key has an index row and a data row, so either kind gives a complete list.
	return rp.engine.visitReadable(ctx, partitionRows(keys.KindData, partition), neverFailing(func(key, _ []byte) {
		if ref, err := keys.ParseData(key); err == nil {
			page.add(keys.IndexOf(ref))
		}
	}))
}

// A keyPage collects the first limit index keys in the range rows. They may be added in any order.
type keyPage struct {
	rows  gap
	limit int
	keys  [][]byte
}

func (p *keyPage) add(key []byte) {
	if _, err := keys.ParseIndex(key); err != nil || !p.rows.overlaps(keyRange(key)) {
		return
	}

	p.keys = append(p.keys, bytes.Clone(key))
	if len(p.keys)/2 >= p.limit {
		p.truncate()
	}
}

// truncate sorts the keys, and removes duplicates and the keys beyond the limit.
func (p *keyPage) truncate() {
	slices.SortFunc(p.keys, bytes.Compare)
	p.keys = slices.CompactFunc(p.keys, bytes.Equal)
	p.keys = p.keys[:min(len(p.keys), p.limit)]
}

// visitReadable visits the readable keys in a range, and reports whether the whole range was
// readable. If the range is damaged, keys may be visited out of order, more than once and without
// their values, and deleted keys may be included. Newer sstables are visited before older ones.
func (e *engine) visitReadable(ctx context.Context, g gap, visit func(key, _ []byte) error) (complete bool, err error) {
	if !e.losses.insideGap(g.start, g.end) {
		if err := e.visitRange(g.start, g.end, visit); !errors.Is(err, ErrCorrupt) {
			return err == nil, err
		}
	}

	return e.visitTables(ctx, g, visit)
}

// visitTables implements visitReadable for a damaged range. It reads each sstable separately,
// because a Pebble iterator stops at the first damaged sstable.
func (e *engine) visitTables(ctx context.Context, g gap, visit func(key, _ []byte) error) (complete bool, err error) {
	if err := e.flushWithTimeout(ctx); err != nil {
		return false, err
	}

	levels, err := e.db.SSTables(pebble.WithKeyRangeFilter(g.start, g.end))
	if err != nil {
		return false, base.Wrap("listing tables", err)
	}

	complete = true
	slices.Reverse(levels[0]) // Pebble lists the oldest sstable of level 0 first.
	for _, t := range slices.Concat(levels...) {
		start, end := intersect(g, gap{t.Smallest.UserKey, append(bytes.Clone(t.Largest.UserKey), 0)})
		err := e.visitTable(e.tablePath(t), gap{start, end}, visit)
		complete = complete && err == nil
		if ignoreCorrupt(err) != nil {
			return false, err
		}
	}

	return complete, nil
}

// visitTable visits the keys of an sstable within the range g. If the range has damaged blocks, it
// visits the keys before the first and after the last of them, and returns ErrCorrupt.
func (e *engine) visitTable(path string, g gap, visit func(key, _ []byte) error) error {
	r, err := e.openTable(path)
	if err != nil {
		return base.Wrap("opening "+path, err)
	}
	defer func() { _ = r.Close() }() // opened read-only

	it, err := r.NewIter(sstable.NoTransforms, g.start, g.end, sstable.AssertNoBlobHandles)
	if err != nil {
		return base.Wrap("reading "+path, err)
	}
	defer func() { _ = it.Close() }() // Close only repeats read errors

	for kv := it.SeekGE(g.start, 0); kv != nil; kv = it.Next() {
		if err := visit(kv.K.UserKey, nil); err != nil {
			return err
		}
	}

	damage := it.Error()
	if damage == nil {
		return nil
	}

	for kv := it.SeekLT(g.end, 0); kv != nil; kv = it.Prev() {
		if err := visit(kv.K.UserKey, nil); err != nil {
			return err
		}
	}

	return base.Wrap("reading "+path, damage)
}
