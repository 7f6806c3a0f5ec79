package store

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/invariant"
	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

// Hints holds the writes that a store keeps for other nodes. It is safe for concurrent use.
//
// Hints tracks the totals for each target in memory and enforces the size limits. It mirrors the
// keys.KindTotals rows: every batch that changes a hint row updates both.
type Hints struct {
	store          *Store // hints take the same write path as objects
	engine         *engine
	max, maxTarget int64 // bytes

	stored, rejected, deleted atomic.Uint64 // hints since the store was opened

	mu       sync.Mutex
	all      hintTotals
	byTarget map[[keys.TargetBytes]byte]hintTotals // only targets that have hints, so the size limits bound the map
	sorted   atomic.Pointer[[][keys.TargetBytes]byte]
	// written holds, for a target in byTarget, the sorted partitions that have received hints since
	// the target last had none. Scan skips the other partitions, where Pebble would have to step
	// over the delivered hints until a compaction removes them. A target without an entry may have
	// hints in any partition.
	written map[[keys.TargetBytes]byte][]uint32
}

func newHints(s *Store) *Hints {
	h := &Hints{
		store:     s,
		engine:    s.engine,
		max:       s.opts.HintsMaxBytes,
		maxTarget: s.opts.HintsMaxTargetBytes,
		byTarget:  make(map[[keys.TargetBytes]byte]hintTotals),
		written:   make(map[[keys.TargetBytes]byte][]uint32),
	}
	h.sort()
	return h
}

// Put assigns a new dot to a sibling, which supersedes the siblings that the given context
// covers. Unlike [Store.Update], it writes to the hint for target, the ID of the node that should
// have received the write. A coordinator uses it when it cannot reach any replica of the key. The
// dot comes from an actor that is used only for this hint. A retried put gets the same dot as long
// as the hint still records the operation.
//
// Put returns the same errors as [Store.Update], or [ErrHintsFull] if the hint would exceed a size
// limit. On error, nothing has been written.
func (h *Hints) Put(
	target [16]byte, ref object.Ref, c version.Vector, sib object.Sibling,
) (object.WriteResult, error) {
	return h.Update(target, ref, sib.Op, constantUpdate(c, sib))
}

// Update is like [Hints.Put], but computes the write from the hint, as [Store.Update] does
// from a replica.
func (h *Hints) Update(
	target [16]byte, ref object.Ref, op object.OpID, fn UpdateFunc,
) (object.WriteResult, error) {
	if err := h.engine.intercept(CallWriteHint, ref); err != nil {
		return object.WriteResult{}, err
	}

	r, err := h.store.lockHint(target, ref)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer h.store.release(r)
	return h.store.update(r, op, fn)
}

// Merge is like [Store.Merge], but writes to the hint for target, the ID of the node that
// should have received the object. Repeated writes to a key are merged, so there is at most one
// hint per key and target.
//
// Merge returns the same errors as [Store.Merge], or [ErrHintsFull] if the hint would exceed a size
// limit. On error, nothing has been written.
func (h *Hints) Merge(target [16]byte, ref object.Ref, o object.Object) (object.WriteResult, error) {
	if err := h.engine.intercept(CallWriteHint, ref); err != nil {
		return object.WriteResult{}, err
	}

	r, err := h.store.lockHint(target, ref)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer h.store.release(r)
	return h.store.merge(r, o)
}

// ForKey returns all hints for a key, sorted by target. An unreadable hint is never skipped:
// it causes an error such as [ErrCorrupt]. The call is very cheap if the store has no hints.
func (h *Hints) ForKey(ref object.Ref) ([]object.Hint, error) {
	targets := h.targets()
	if len(targets) == 0 {
		return nil, nil
	}
	if !h.engine.gate.enter() {
		return nil, ErrClosed
	}
	defer h.engine.gate.leave()

	r := rowPool.Get().(*row)
	defer r.free()

	var hints []object.Hint
	for _, target := range targets {
		r.key = keys.AppendHint(r.key[:0], target, ref)
		if err := h.engine.checkRef(ref); err != nil {
			return nil, err
		}

		o, found, err := h.engine.read(r.key)
		if err != nil {
			return nil, err
		}
		if found {
			hints = append(hints, object.Hint{Target: target, Ref: ref, Object: o})
		}
	}

	return hints, nil
}

// HasPartition reports whether the store has any hint, for any target, in a partition. The call is
// very cheap if the store has no hints.
func (h *Hints) HasPartition(partition uint32) (bool, error) {
	if err := checkPartitionNumber(partition); err != nil {
		return false, err
	}
	if !h.engine.gate.enter() {
		return false, ErrClosed
	}
	defer h.engine.gate.leave()

	for _, target := range h.targets() {
		it, err := h.engine.db.NewIter(keys.RangeOptions(keys.AppendHintPrefix(nil, target, partition),
			keys.AppendHintPrefix(nil, target, partition+1)))
		if err != nil {
			return false, base.Wrap("reading hints", err)
		}
		found := it.First()
		if err := errors.Join(it.Error(), it.Close()); err != nil || found {
			return found, base.Wrap("reading hints", err)
		}
	}

	return false, nil
}

// Drop deletes the key's hint for target if its [object.Object.Hash] still equals hash, and
// reports whether it did. It does nothing if the hint is missing or has changed. The target does
// not have to be a cluster member.
//
// The deletion becomes durable with the next synced write. If the node crashes before then, the
// hint reappears and is delivered again. An unreadable hint is kept, and Drop returns
// [ErrCorrupt]. Like [Store.Purge], Drop works on a full disk.
func (h *Hints) Drop(target [16]byte, ref object.Ref, hash uint64) (bool, error) {
	if err := h.engine.admitDelete(); err != nil {
		return false, err
	}

	r, err := h.store.lockHint(target, ref)
	if err != nil {
		return false, err
	}
	defer h.store.release(r)

	if r.old.size == 0 || r.old.Hash(ref.Bucket, ref.Key) != hash {
		return false, nil
	}

	freed := hintTotals{hints: -1, bytes: -int64(len(r.key) + r.old.size)}
	b := h.engine.db.NewBatch()
	_ = b.Delete(r.key, nil) // can fail only for an indexed batch
	countHints(b, target, freed)
	updateExpiry(b, r, object.Object{})
	h.store.actors.DropHint(r.key)
	h.engine.removals.commit(func() { h.engine.applyNoSync(b) })
	h.add(target, freed) // release the space only after the commit
	h.store.garbage.add(hintGarbage, int64(r.old.size))
	h.deleted.Add(1)
	return true, nil
}

// Writes returns the number of writes that have changed a hint in the partition since the store
// was opened. A write is counted before it returns and before Drop can delete the hint.
//
// Callers can use it to prove that a key had no hint during an interval. Call Writes and then
// [Hints.ForKey] at the start, and ForKey and then Writes at the end. If neither
// lookup finds a hint and the two counts are equal, the key had no hint in between.
func (h *Hints) Writes(partition uint32) uint64 {
	if partition >= MaxPartitions {
		return 0
	}
	p := h.store.states.get(partition)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.hintWrites
}

// count reserves space for changing the value of hint row r to size bytes, and adds the update
// of the target's totals to the batch.
func (h *Hints) count(b *pebble.Batch, r *row, size int) error {
	d := hintTotals{bytes: int64(size - r.old.size)}
	if r.old.size == 0 {
		d = hintTotals{hints: 1, bytes: int64(len(r.key) + size)}
	}
	if err := h.reserve(r.target, r.ref.Partition, d); err != nil {
		h.rejected.Add(1)
		return fmt.Errorf("%w: cannot add %d bytes for node %x", err, d.bytes, r.target)
	}

	countHints(b, r.target, d)
	return nil
}

// hintPageBytes is the amount of hint data that Scan reads at a time. A single hint may exceed it.
const hintPageBytes = 1 << 20

// Scan iterates over the hints for target that sort after the given Ref, ordered by partition,
// bucket and key. The Ref does not have to exist. A Ref with no bucket sorts before its partition's
// first hint, so the zero Ref starts at the beginning. Scan reads about 1 MiB ahead and holds no
// locks or iterators while the loop body runs, so the body may be slow. Concurrent writes may or
// may not be included.
//
// An unreadable hint does not end the iteration. It is yielded as an error, together with the
// target and the Ref reached so far. Continuing the loop, or starting a new one after that Ref,
// yields the remaining readable hints. A single error may represent several hints: all hints in a
// damaged block, the first hint after that block, and all hints between two damaged blocks of one
// partition. An error ends the iteration only if the store is closed or Pebble cannot create an
// iterator.
func (h *Hints) Scan(target [16]byte, after object.Ref) iter.Seq2[object.Hint, error] {
	return func(yield func(object.Hint, error) bool) {
		cursor := object.Hint{Target: target, Ref: after}
		var damage error // reported once the next readable position is known
		start := append(keys.AppendHint(nil, target, after), 0)
		end := keys.AppendHintPrefix(nil, target, MaxPartitions)

		for bytes.Compare(start, end) < 0 {
			p := h.readPage(start, end)
			for _, hint := range p.hints {
				cursor.Ref = hint.Ref
				if !yield(hint.Hint, hint.err) || damage != nil && !yield(cursor, damage) {
					return
				}
				damage = nil
			}

			if p.end != nil {
				yield(cursor, p.end)
				return
			}
			if damage == nil {
				damage = p.damage
			}
			start = p.next
		}

		if damage != nil {
			cursor.Ref = object.Ref{Partition: MaxPartitions} // sorts after all hints
			yield(cursor, damage)
		}
	}
}

// hintPage is one batch of results for Scan.
type hintPage struct {
	hints  []readHint
	next   []byte // the key at which the next page starts
	damage error  // set if the rows between the last hint and next are unreadable
	end    error  // set if the iteration cannot continue
}

// readHint holds a decoded hint, or only its target and Ref if decoding failed.
type readHint struct {
	object.Hint
	err error
}

// readPage reads one page of a target's hints, beginning at start. end must sort after all of the
// target's hints.
func (h *Hints) readPage(start, end []byte) (p hintPage) {
	if !h.engine.gate.enter() {
		return hintPage{end: ErrClosed}
	}
	defer h.engine.gate.leave()

	written := h.nextWrittenRange(start, end)
	p.next = written.end

	it, err := h.engine.db.NewIter(keys.RangeOptions(written.start, written.end))
	if err != nil {
		return hintPage{end: base.Wrap("reading hints", err)}
	}
	defer func() { _ = it.Close() }() // Close only repeats read errors

	last := bytes.Clone(written.start)
	size := 0
	for ok := it.First(); ok; ok = it.Next() {
		if size >= hintPageBytes {
			p.next = bytes.Clone(it.Key())
			return p
		}

		value, err := it.ValueAndErr()
		if err != nil {
			break // it.Error returns the same error
		}

		last = append(last[:0], it.Key()...)
		size += len(last) + len(value)
		p.hints = append(p.hints, decodeHint(last, value))
	}

	if err := it.Error(); err != nil {
		p.damage = base.Wrap("reading hints", err)

		// The damage may extend into later partitions, which the iterator's block filter excludes.
		it.SetOptions(keys.RangeOptions(written.start, end))
		p.next = skipDamagedHints(it, last, end)
	}
	return p
}

func decodeHint(key, value []byte) readHint {
	target, ref, err := keys.ParseHint(key)
	h := readHint{object.Hint{Target: target, Ref: ref}, err}
	if err == nil {
		h.Object, h.err = decode(cloneValue(value))
	}
	if h.err != nil {
		h.err = fmt.Errorf("hint for partition %d, bucket %q, key %q: %w",
			ref.Partition, ref.Bucket, ref.Key, h.err)
	}

	return h
}

// skipDamagedHints returns the first key after last from which the target's hints are readable
// again, or end if no readable hint follows. A block can hold part of a partition or many
// partitions, so it finds the next readable partition and then iterates backwards to the damage. It
// minimizes reads of damaged blocks, because Pebble is slow to fail them.
func skipDamagedHints(it *pebble.Iterator, last, end []byte) []byte {
	target := [keys.TargetBytes]byte(last[1:])
	from := keys.PartitionOf(last[keys.TargetBytes:])
	first := from + 1 + damagedSpan(MaxPartitions-1-from, func(n uint32) bool {
		it.SetBounds(keys.AppendHintPrefix(nil, target, from+n), end)
		it.First()
		return it.Error() == nil
	})

	found := keys.AppendHintPrefix(nil, target, first)
	it.SetBounds(append(bytes.Clone(last), 0), found)
	for ok := it.Last(); ok; ok = it.Prev() {
		if _, err := it.ValueAndErr(); err != nil {
			break
		}
		found = bytes.Clone(it.Key())
	}

	return found
}

// hintTotals holds a number of hints and the total size of their keys and values.
type hintTotals struct{ hints, bytes int64 }

func (t hintTotals) plus(d hintTotals) hintTotals {
	return hintTotals{t.hints + d.hints, t.bytes + d.bytes}
}

// reserve adds d to the target's totals before a change in the partition is committed. It returns
// [ErrHintsFull] if that would exceed a size limit.
func (h *Hints) reserve(target [keys.TargetBytes]byte, partition uint32, d hintTotals) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.bytes > 0 && (h.all.bytes+d.bytes > h.max || h.byTarget[target].bytes+d.bytes > h.maxTarget) {
		return ErrHintsFull
	}

	written, isTracked := h.written[target]
	i, isListed := slices.BinarySearch(written, partition)
	if !isListed && (isTracked || h.byTarget[target].hints == 0) {
		h.written[target] = slices.Insert(written, i, partition)
	}

	h.addLocked(target, d)
	return nil
}

// nextWrittenRange returns the first part of [start, end) that may hold hints, which is empty if
// there is none. start and end must be keys of the same target.
func (h *Hints) nextWrittenRange(start, end []byte) gap {
	target := [keys.TargetBytes]byte(start[1:])

	h.mu.Lock()
	defer h.mu.Unlock()

	written, isTracked := h.written[target]
	if !isTracked {
		return gap{start, end}
	}

	first, _ := slices.BinarySearch(written, keys.PartitionOf(start[keys.TargetBytes:]))
	if first == len(written) {
		return gap{end, end}
	}

	last := first
	for last+1 < len(written) && written[last+1] == written[last]+1 {
		last++
	}

	start, end = intersect(gap{start, end}, gap{
		keys.AppendHintPrefix(nil, target, written[first]),
		keys.AppendHintPrefix(nil, target, written[last]+1),
	})
	return gap{start, end}
}

// add adds d to the target's totals without checking the size limits.
func (h *Hints) add(target [keys.TargetBytes]byte, d hintTotals) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if d.hints > 0 { // A start or a repair has found hints, whose partitions are unknown.
		delete(h.written, target)
	}
	h.addLocked(target, d)
}

// addLocked is like add, but the caller must hold h.mu.
func (h *Hints) addLocked(target [keys.TargetBytes]byte, d hintTotals) {
	before := len(h.byTarget)
	h.all = h.all.plus(d)
	if invariant.Enabled && (h.all.hints < 0 || h.all.bytes < 0) {
		invariant.Failf("store: the totals of the hints are negative: %+v", h.all)
	}

	if t := h.byTarget[target].plus(d); t.hints == 0 {
		delete(h.byTarget, target)
		delete(h.written, target)
	} else {
		h.byTarget[target] = t
	}

	if len(h.byTarget) != before {
		h.sort()
	}
}

// sort rebuilds the sorted list of targets. The caller must hold h.mu.
func (h *Hints) sort() {
	list := slices.SortedFunc(maps.Keys(h.byTarget), func(a, b [keys.TargetBytes]byte) int {
		return bytes.Compare(a[:], b[:])
	})
	h.sorted.Store(&list)
}

// targets returns the sorted targets that have hints, without locking. A target is listed before
// its first hint becomes visible, and until its last hint is deleted.
func (h *Hints) targets() [][keys.TargetBytes]byte { return *h.sorted.Load() }

// total returns the totals over all targets.
func (h *Hints) total() hintTotals {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.all
}

// forTarget returns the totals for one target.
func (h *Hints) forTarget(target [keys.TargetBytes]byte) hintTotals {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.byTarget[target]
}

// rows returns the keys.KindTotals rows for all targets, in key order.
func (h *Hints) rows() (rows []keyValue) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, target := range h.targets() {
		rows = append(rows, keyValue{keys.Totals(target), totalsValue(h.byTarget[target])})
	}
	return rows
}

// Totals returns the number and size of the hints for each target that has any, sorted by
// target. The totals are exact and include hint writes that are in progress.
func (h *Hints) Totals() []object.HintTotals {
	h.mu.Lock()
	defer h.mu.Unlock()

	totals := make([]object.HintTotals, 0, len(h.byTarget))
	for _, target := range h.targets() {
		t := h.byTarget[target]
		totals = append(totals, object.HintTotals{Target: target, Hints: t.hints, Bytes: t.bytes})
	}
	return totals
}

// countHints adds d to the target's stored hint totals, by writing a merge operation to b.
func countHints(b *pebble.Batch, target [keys.TargetBytes]byte, d hintTotals) {
	_ = b.Merge(keys.Totals(target), totalsValue(d), nil) // can fail only for an indexed batch
}

// totalsValue encodes t in the same format as a Merkle leaf, so that the same merge operator can
// sum both.
func totalsValue(t hintTotals) []byte {
	return appendLeaf(nil, merkle.Node{Sum: uint64(t.bytes), Keys: uint64(t.hints)})
}

// load reads the totals of all targets without reading the hints. It adds deletions of zero
// totals to the batch, which is safe only if there are no concurrent hint writes.
func (h *Hints) load(b *pebble.Batch) error {
	if h.hasDamagedTotals() {
		return h.restoreTotals(b)
	}

	err := visitDB(h.engine.db, keys.RangeOptions([]byte{keys.KindTotals}, []byte{keys.KindTotals + 1}),
		func(key, value []byte) error { return h.loadTotals(b, key, value) })
	return base.Wrap("reading hint totals", err)
}

func (h *Hints) loadTotals(b *pebble.Batch, key, value []byte) error {
	sum, err := decodeLeaf(value)
	if err != nil {
		return err
	}

	t := hintTotals{hints: int64(sum.Keys), bytes: int64(sum.Sum)}
	if len(key) != 1+keys.TargetBytes || t.hints < 0 || t.bytes < 0 || (t.hints == 0) != (t.bytes == 0) {
		return fmt.Errorf("%w: invalid hint totals %x at key %x", ErrCorrupt, value, key)
	}
	if t.hints == 0 {
		_ = b.Delete(key, nil) // can fail only for an indexed batch
		return nil
	}

	h.add([keys.TargetBytes]byte(key[1:]), t)
	return nil
}
