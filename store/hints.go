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

	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

// PutHint is [Store.Put] into the hint for a target, the ID of a node that
// should have taken the write: for a coordinator that reaches no replica of the
// key at all. The dot is that of an actor of this hint alone. A put that is
// tried again gets the same dot as long as the hint knows of it.
//
// The errors are those of Put, and [ErrHintsFull] if the hint has to grow and
// there is no room. After an error nothing has been written.
func (s *Store) PutHint(target [16]byte, ref object.Ref, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
	if err := s.intercept(CallWriteHint, ref); err != nil {
		return object.WriteResult{}, err
	}
	r, err := s.lockHint(target, ref)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer s.release(r)
	return s.put(r, c, sib)
}

// MergeHint is [Store.Merge] into the hint for a target, the ID of a node that
// should have taken the object. A key has at most one hint for each target,
// however often it is written.
//
// The errors are those of Merge, and [ErrHintsFull] if the hint has to grow and
// there is no room. After an error nothing has been written.
func (s *Store) MergeHint(target [16]byte, ref object.Ref, o object.Object) (object.WriteResult, error) {
	if err := s.intercept(CallWriteHint, ref); err != nil {
		return object.WriteResult{}, err
	}
	r, err := s.lockHint(target, ref)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer s.release(r)
	return s.merge(r, o)
}

// Hinted is what the hints hold of one key, in the order of their targets. A
// hint that cannot be read is [ErrCorrupt] or another error, never left out.
// It costs next to nothing while the store has no hints.
func (s *Store) Hinted(ref object.Ref) ([]object.Hint, error) {
	targets := s.hints.targets()
	if len(targets) == 0 {
		return nil, nil
	}
	if !s.gate.enter() {
		return nil, ErrClosed
	}
	defer s.gate.leave()
	r := rows.Get().(*row)
	defer r.free()
	var hints []object.Hint
	for _, target := range targets {
		r.key = appendHintKey(r.key[:0], target, ref)
		if err := s.checkRef(ref, nameHash(r.key[targetBytes:])); err != nil {
			return nil, err
		}
		o, found, err := s.read(r.key)
		if err != nil {
			return nil, err
		}
		if found {
			hints = append(hints, object.Hint{Target: target, Ref: ref, Object: o})
		}
	}
	return hints, nil
}

// HintsIn reports whether the store has hints for keys of a partition, for
// whichever target. It costs next to nothing while the store has no hints.
func (s *Store) HintsIn(partition uint32) (bool, error) {
	if err := checkPartitionNumber(partition); err != nil {
		return false, err
	}
	if !s.gate.enter() {
		return false, ErrClosed
	}
	defer s.gate.leave()
	for _, target := range s.hints.targets() {
		it, err := s.db.NewIter(rangeOptions(appendHintPrefix(nil, target, partition), appendHintPrefix(nil, target, partition+1)))
		if err != nil {
			return false, wrap("looking for hints", err)
		}
		found := it.First()
		if err := errors.Join(it.Error(), it.Close()); err != nil || found {
			return found, wrap("looking for hints", err)
		}
	}
	return false, nil
}

// DropHint deletes the hint for a target whose object still has that
// [object.Object.Hash], and reports whether it did. If the hint is gone or has
// changed, nothing happens. The target's node need not be a member any more.
//
// The deletion gets to the disk with the next write that is synced: after a
// crash before that the hint is there again, to be delivered once more. A hint
// that cannot be read is [ErrCorrupt] and stays. Like [Store.Purge] it works on a
// full disk.
func (s *Store) DropHint(target [16]byte, ref object.Ref, hash uint64) (bool, error) {
	if err := s.mayDelete(); err != nil {
		return false, err
	}
	r, err := s.lockHint(target, ref)
	if err != nil {
		return false, err
	}
	defer s.release(r)
	if r.old.size == 0 || r.old.Hash(ref.Bucket, ref.Key) != hash {
		return false, nil
	}
	freed := hintTotals{hints: -1, bytes: -int64(len(r.key) + r.old.size)}
	b := s.db.NewBatch()
	_ = b.Delete(r.key, nil) // fails for indexed batches alone
	countHints(b, target, freed)
	countExpiry(b, r, object.Object{})
	s.actors.dropHint(r.key)
	s.removals.commit(func() { s.applyLazily(b) })
	s.hints.add(target, freed) // now, when the room is free
	s.garbage.add(hintGarbage, int64(r.old.size))
	s.counts.hintsDeleted.Add(1)
	return true, nil
}

// HintWrites counts the hints for keys of a partition that were written since
// the store was opened, whatever became of them: each that changed something
// counts once, before its writer gets the answer and before DropHint can delete
// it. So if two numbers are equal, the first read before a look at [Store.Hinted]
// and the second after another, and neither look found a hint of a key, then the
// key had none in between.
func (s *Store) HintWrites(partition uint32) uint64 {
	if partition >= MaxPartitions {
		return 0
	}
	p := s.states.of(partition)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.hintWrites
}

// countHint adds to the batch what keeps the totals of a hint row's target
// true, when the row's value gets that size, and takes the room for it.
func (s *Store) countHint(b *pebble.Batch, r *row, size int) error {
	d := hintTotals{bytes: int64(size - r.old.size)}
	if r.old.size == 0 {
		d = hintTotals{hints: 1, bytes: int64(len(r.key) + size)}
	}
	if err := s.hints.reserve(r.target, d); err != nil {
		s.counts.hintsRefused.Add(1)
		return fmt.Errorf("%w: %d more bytes for %x", err, d.bytes, r.target)
	}
	countHints(b, r.target, d)
	return nil
}

// hintPageBytes of hints are read at a time. A hint may be larger.
const hintPageBytes = 1 << 20

// Hints ranges over the hints for a target in the order of partition, bucket
// and key, starting behind after; after may be any place, and one without a
// bucket is that before its partition's first hint, so that the zero Ref is
// the start. It reads ahead by about a megabyte and holds nothing of the store
// while the loop's body runs, which may take its time: what is written in the
// meantime may be in the range or not.
//
// A hint that cannot be read does not end the range. It comes as an error,
// with the target and the Ref up to which the range has come: a loop that goes
// on, and another that starts behind that Ref, go on with the hints that can be
// read. The hints of a damaged block and the one behind it are a single error,
// and so is all between two such blocks in one partition. Only a closed store,
// and an engine that does not begin to read, end the range with their error.
func (s *Store) Hints(target [16]byte, after object.Ref) iter.Seq2[object.Hint, error] {
	return func(yield func(object.Hint, error) bool) {
		here := object.Hint{Target: target, Ref: after}
		var damage error // found, and to be told with the place behind it
		start, end := append(appendHintKey(nil, target, after), 0), appendHintPrefix(nil, target, MaxPartitions)
		for bytes.Compare(start, end) < 0 {
			p := s.hintPage(start, end)
			for _, h := range p.hints {
				here.Ref = h.Ref
				if !yield(h.Hint, h.err) || damage != nil && !yield(here, damage) {
					return
				}
				damage = nil
			}
			if p.end != nil {
				yield(here, p.end)
				return
			}
			if damage == nil {
				damage = p.damage
			}
			start = p.next
		}
		if damage != nil {
			here.Ref = object.Ref{Partition: MaxPartitions} // nothing is behind it
			yield(here, damage)
		}
	}
}

// hintPage is a part of the range over a target's hints.
type hintPage struct {
	hints  []readHint
	next   []byte // the key where the range goes on
	damage error  // rows between the last of hints and next cannot be read
	end    error  // the range cannot go on
}

// readHint is a hint, or its name with the error of decoding it.
type readHint struct {
	object.Hint
	err error
}

// hintPage reads a page of a target's hints from start on. end is behind all
// hints of the target.
func (s *Store) hintPage(start, end []byte) (p hintPage) {
	p.next = end
	if !s.gate.enter() {
		return hintPage{end: ErrClosed}
	}
	defer s.gate.leave()
	it, err := s.db.NewIter(rangeOptions(start, end))
	if err != nil {
		return hintPage{end: wrap("reading hints", err)}
	}
	defer func() { _ = it.Close() }() // its errors are those of the reads
	last, size := bytes.Clone(start), 0
	for ok := it.First(); ok; ok = it.Next() {
		if size >= hintPageBytes {
			p.next = bytes.Clone(it.Key())
			return p
		}
		value, err := it.ValueAndErr()
		if err != nil {
			break // it.Error has it too
		}
		last = append(last[:0], it.Key()...)
		size += len(last) + len(value)
		p.hints = append(p.hints, decodeHint(last, value))
	}
	if err := it.Error(); err != nil {
		p.damage = wrap("reading hints", err)
		p.next = behind(it, last, end)
	}
	return p
}

func decodeHint(key, value []byte) readHint {
	target, ref, err := parseHintKey(key)
	h := readHint{object.Hint{Target: target, Ref: ref}, err}
	if err == nil {
		h.Object, h.err = decode(cloneValue(value))
	}
	if h.err != nil {
		h.err = fmt.Errorf("hint for partition %d, bucket %q, key %q: %w", ref.Partition, ref.Bucket, ref.Key, h.err)
	}
	return h
}

// behind finds where a target's hints can be read again behind the row last, end
// if nowhere: it looks for the first such partition, and walks back from there
// to the damage, for a block may hold a part of a partition or many. The engine
// takes its time over every read of a damaged block, so there are few of them.
func behind(it *pebble.Iterator, last, end []byte) []byte {
	target, from := [targetBytes]byte(last[1:]), partitionOf(last[targetBytes:])
	first := from + 1 + damaged(MaxPartitions-1-from, func(n uint32) bool {
		it.SetBounds(appendHintPrefix(nil, target, from+n), end)
		it.First()
		return it.Error() == nil
	})
	found := appendHintPrefix(nil, target, first)
	it.SetBounds(append(bytes.Clone(last), 0), found)
	for ok := it.Last(); ok; ok = it.Prev() {
		if _, err := it.ValueAndErr(); err != nil {
			break
		}
		found = bytes.Clone(it.Key())
	}
	return found
}

// hintTotals counts hints, and the bytes of the keys and values of their rows.
type hintTotals struct{ hints, bytes int64 }

func (t hintTotals) plus(d hintTotals) hintTotals {
	return hintTotals{t.hints + d.hints, t.bytes + d.bytes}
}

// hints knows the totals of every target, as the rows of kindTotals do: each
// batch that changes hint rows changes both. It hands out the room for hints.
type hints struct {
	max, maxTarget int64 // bytes

	mu       sync.Mutex
	all      hintTotals
	byTarget map[[targetBytes]byte]hintTotals // those with hints; so there are no more than hints fit
	sorted   atomic.Pointer[[][targetBytes]byte]
}

func newHints(o Options) *hints {
	h := &hints{max: o.HintsMaxBytes, maxTarget: o.HintsMaxTargetBytes, byTarget: make(map[[targetBytes]byte]hintTotals)}
	h.sort()
	return h
}

// reserve counts a change of hint rows before it is committed, or answers
// [ErrHintsFull] if it would grow them beyond a bound.
func (h *hints) reserve(target [targetBytes]byte, d hintTotals) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.bytes > 0 && (h.all.bytes+d.bytes > h.max || h.byTarget[target].bytes+d.bytes > h.maxTarget) {
		return ErrHintsFull
	}
	h.change(target, d)
	return nil
}

// add counts a change of hint rows that needs no room.
func (h *hints) add(target [targetBytes]byte, d hintTotals) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.change(target, d)
}

// change does what add does. mu is held.
func (h *hints) change(target [targetBytes]byte, d hintTotals) {
	before := len(h.byTarget)
	h.all = h.all.plus(d)
	if t := h.byTarget[target].plus(d); t.hints == 0 {
		delete(h.byTarget, target)
	} else {
		h.byTarget[target] = t
	}
	if len(h.byTarget) != before {
		h.sort()
	}
}

// sort makes the list of targets anew. mu is held.
func (h *hints) sort() {
	list := slices.SortedFunc(maps.Keys(h.byTarget), func(a, b [targetBytes]byte) int { return bytes.Compare(a[:], b[:]) })
	h.sorted.Store(&list)
}

// targets lists the targets with hints in order, and takes no lock. A target
// is in the list before its first hint can be read, and until the last is gone.
func (h *hints) targets() [][targetBytes]byte { return *h.sorted.Load() }

// total counts the hints for all targets.
func (h *hints) total() hintTotals {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.all
}

// of counts the hints for a target.
func (h *hints) of(target [targetBytes]byte) hintTotals {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.byTarget[target]
}

// rows gives the rows that keep the totals, in order.
func (h *hints) rows() (rows []keyValue) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, target := range h.targets() {
		rows = append(rows, keyValue{totalsKey(target), totalsValue(h.byTarget[target])})
	}
	return rows
}

// HintTotals counts the hints by target, sorted by target. Targets without
// hints are left out. The numbers are exact; a write of a hint that is under
// way counts already.
func (s *Store) HintTotals() []object.HintTotals {
	h := s.hints
	h.mu.Lock()
	defer h.mu.Unlock()
	totals := make([]object.HintTotals, 0, len(h.byTarget))
	for _, target := range h.targets() {
		t := h.byTarget[target]
		totals = append(totals, object.HintTotals{Target: target, Hints: t.hints, Bytes: t.bytes})
	}
	return totals
}

// countHints adds to the batch a change of a target's totals.
func countHints(b *pebble.Batch, target [targetBytes]byte, d hintTotals) {
	_ = b.Merge(totalsKey(target), totalsValue(d), nil) // fails for indexed batches alone
}

// totalsValue is the value of a row of totals. It has the form of a leaf's, so
// that the same merge operator adds it.
func totalsValue(t hintTotals) []byte {
	return appendLeaf(nil, merkle.Node{Sum: uint64(t.bytes), Keys: uint64(t.hints)})
}

// restoreHintTotals replaces damaged totals by counting the hints. If hints are damaged too, it keeps
// those before the first and after the last damaged block, as a repair would. It deletes the rest,
// because a hint that the totals omit could bring a purged key back.
func (s *Store) restoreHintTotals(b *pebble.Batch) error {
	unreadable := gap{[]byte{kindHint}, []byte{kindHint + 1}}
	it, err := s.db.NewIter(rangeOptions(unreadable.start, unreadable.end))
	if err != nil {
		return wrap("counting the hints", err)
	}
	defer func() { _ = it.Close() }() // Close repeats the error of the last read.
	totals := map[[targetBytes]byte]hintTotals{}
	count := func() {
		target := [targetBytes]byte(it.Key()[1:])
		totals[target] = totals[target].plus(hintTotals{hints: 1, bytes: int64(len(it.Key()) + len(it.Value()))})
	}
	for ok := it.First(); ok; ok = it.Next() {
		count()
		unreadable.start = append(bytes.Clone(it.Key()), 0)
	}
	discard := pebble.IsCorruptionError(it.Error())
	if discard {
		for ok := it.Last(); ok && bytes.Compare(it.Key(), unreadable.start) >= 0; ok = it.Prev() {
			count()
			unreadable.end = bytes.Clone(it.Key())
		}
	}
	if err := it.Error(); err != nil && !pebble.IsCorruptionError(err) {
		return wrap("counting the hints", err)
	}
	// The batch is not indexed, so its operations cannot fail.
	if discard {
		_ = b.DeleteRange(unreadable.start, unreadable.end, nil)
	}
	_ = b.DeleteRange([]byte{kindTotals}, []byte{kindTotals + 1}, nil)
	for target, t := range totals {
		_ = b.Set(totalsKey(target), totalsValue(t), nil)
		s.hints.add(target, t)
	}
	s.log.Error("the totals of the hints were damaged, and have been counted again", "hints_discarded", discard)
	return nil
}

// loadHints reads the totals of all targets, without the hints themselves. It
// adds to the batch the deletion of the totals that have come to nothing,
// which is safe only while no hint is written.
func (s *Store) loadHints(b *pebble.Batch) error {
	if s.isDamaged(kindTotals) {
		return s.restoreHintTotals(b)
	}
	it, err := s.db.NewIter(rangeOptions([]byte{kindTotals}, []byte{kindTotals + 1}))
	if err == nil {
		err = visitAll(it, func(key, value []byte) error { return s.loadTotals(b, key, value) })
	}
	return wrap("reading the totals of hints", err)
}

func (s *Store) loadTotals(b *pebble.Batch, key, value []byte) error {
	sum, err := decodeLeaf(value)
	if err != nil {
		return err
	}
	t := hintTotals{hints: int64(sum.Keys), bytes: int64(sum.Sum)}
	if len(key) != 1+targetBytes || t.hints < 0 || t.bytes < 0 || (t.hints == 0) != (t.bytes == 0) {
		return fmt.Errorf("%w: totals %x of hints under %x", ErrCorrupt, value, key)
	}
	if t.hints == 0 {
		_ = b.Delete(key, nil) // fails for indexed batches alone
		return nil
	}
	s.hints.add([targetBytes]byte(key[1:]), t)
	return nil
}
