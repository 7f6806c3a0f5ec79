package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/invariant"
	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

// DropPartition durably deletes all data of a partition. The partition's next put uses a new actor,
// and a retry of a deleted put is treated as a new put. Hints for the partition's keys are kept,
// because they belong to other nodes and may be the only copy of a write. Disk space is reclaimed
// in the background. Like [Store.Purge], DropPartition works on a full disk.
//
// The caller should call [Store.DropIndexedRows] first, or indexes may have to be rebuilt.
func (s *Store) DropPartition(partition uint32) error {
	if err := s.engine.intercept(CallDrop, object.Ref{Partition: partition}); err != nil {
		return err
	}
	if err := checkPartitionNumber(partition); err != nil {
		return err
	}
	if !s.engine.gate.enter() {
		return ErrClosed
	}
	defer s.engine.gate.leave()

	if err := s.engine.admitDelete(); err != nil {
		return err
	}
	defer s.stripes.lockAll()()

	if err := s.lost.CheckDroppable(partition); err != nil {
		return err
	}

	start, end := garbageRange(partition, partition)
	size, err := s.engine.db.EstimateDiskUsage(start, end)
	if err != nil {
		size = 0 // an sstable is damaged; its space is reclaimed when it is repaired
	}

	s.states.get(partition).drops.Add(1)
	for i := range s.stripes {
		// Clear the whole row cache. Searching it for the partition's rows would delay writers, and
		// hot rows are cached again after one miss.
		s.stripes[i].cache.EvictRows()
	}

	b := s.engine.db.NewBatch()
	for _, kind := range keys.PartitionKinds {
		start, end := keys.PartitionRange(kind, partition)
		_ = b.DeleteRange(start, end, nil) // can fail only for an indexed batch
		s.engine.countRangeDeletion(start, end)
	}

	for _, f := range s.followers {
		f.partitionDropped(b, partition)
	}

	s.engine.removals.commit(func() { s.engine.saveRows(b) })
	for _, ref := range s.promises.readKeys() {
		if ref.Partition == partition {
			s.promises.remove(ref)
		}
	}

	s.states.get(partition).reset(merkle.Node{})
	s.actors.Drop(partition)
	s.losses.forget(partition)
	s.repairer.scans.set(partition, nil)
	s.garbage.add(partition, int64(size))
	return nil
}

// leafValueBytes is the size of the value of a leaf row.
const leafValueBytes = 16

func appendLeaf(dst []byte, l merkle.Node) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, l.Sum), l.Keys)
}

func decodeLeaf(b []byte) (merkle.Node, error) {
	if len(b) != leafValueBytes {
		return merkle.Node{}, fmt.Errorf("%w: Merkle leaf has an invalid length of %d bytes",
			ErrCorrupt, len(b))
	}
	return merkle.Node{Sum: binary.BigEndian.Uint64(b), Keys: binary.BigEndian.Uint64(b[8:])}, nil
}

// leafMerger is the Pebble merge operator that sums leaf rows. Addition is associative and
// commutative, so Pebble may combine operands in any grouping. The name is stored on disk.
var leafMerger = &pebble.Merger{
	Name: "starling.leaf.1",
	Merge: func(_, value []byte) (pebble.ValueMerger, error) {
		l, err := decodeLeaf(value)
		return &leafSum{l}, err
	},
}

// leafSum accumulates the merge operands of one leaf row.
type leafSum struct{ merkle.Node }

// MergeNewer adds an operand.
func (s *leafSum) MergeNewer(value []byte) error {
	l, err := decodeLeaf(value)
	s.Node = s.Plus(l)
	return err
}

// MergeOlder adds an operand; the order does not matter.
func (s *leafSum) MergeOlder(value []byte) error { return s.MergeNewer(value) }

// Finish returns the encoded sum.
func (s *leafSum) Finish(bool) ([]byte, io.Closer, error) {
	return appendLeaf(make([]byte, 0, leafValueBytes), s.Node), nil, nil
}

// partitionState holds the in-memory state of one partition.
type partitionState struct {
	drops atomic.Uint64 // number of DropPartition calls; changed only with all stripe locks held
	// candidates bounds the times in the partition's purge candidate rows.
	candidates dueFloor

	mu sync.Mutex
	// writing is the number of in-flight batches. They may already be visible, but are not yet
	// reflected in the fields below.
	writing int
	// sum is the partition's Merkle root if known is true. Otherwise it is the total change to the
	// leaves since the store was opened.
	sum        merkle.Node
	known      bool
	hintWrites uint64 // see Hints.Writes
}

// begin registers an in-flight batch that writes to the partition. The caller must call end
// afterwards.
func (p *partitionState) begin() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing++
}

// end records that a batch registered by begin is now visible. change is its delta to the leaves,
// and hintWrites is the number of hints that it wrote.
func (p *partitionState) end(change merkle.Node, hintWrites uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing--
	p.sum = p.sum.Plus(change)
	p.hintWrites += hintWrites
}

// reset sets the root after the partition was dropped or rebuilt. No batch may be in flight.
func (p *partitionState) reset(root merkle.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if invariant.Enabled && p.writing != 0 {
		invariant.Failf("store: a root is reset while %d batches are in flight", p.writing)
	}
	p.sum, p.known = root, true
}

// statePage is the number of partition states allocated at a time. Allocating them on demand saves
// memory when there are few partitions.
const statePage = 256

// partitionStates is a lock-free table of partition states.
type partitionStates struct {
	pages [MaxPartitions / statePage]atomic.Pointer[[statePage]partitionState]
}

// get returns the state of a partition, which must be less than MaxPartitions.
func (p *partitionStates) get(partition uint32) *partitionState {
	page := &p.pages[partition/statePage]
	if page.Load() == nil {
		page.CompareAndSwap(nil, new([statePage]partitionState))
	}
	return &page.Load()[partition%statePage]
}

// all iterates over the states that have been allocated.
func (p *partitionStates) all() iter.Seq2[uint32, *partitionState] {
	return func(yield func(uint32, *partitionState) bool) {
		for i := range p.pages {
			page := p.pages[i].Load()
			if page == nil {
				continue
			}

			for j := range page {
				if !yield(uint32(i*statePage+j), &page[j]) {
					return
				}
			}
		}
	}
}

// changed iterates over the partitions whose sum is not zero. These include all partitions that
// have gained keys since the store was opened.
func (p *partitionStates) changed() iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for partition, st := range p.all() {
			st.mu.Lock()
			sum := st.sum
			st.mu.Unlock()
			if sum != (merkle.Node{}) && !yield(partition) {
				return
			}
		}
	}
}

// knownRoots returns the roots that are in memory, and that no batch in flight is changing.
func (p *partitionStates) knownRoots() map[uint32]merkle.Node {
	roots := map[uint32]merkle.Node{}
	for partition, st := range p.all() {
		st.mu.Lock()
		if st.known && st.writing == 0 {
			roots[partition] = st.sum
		}
		st.mu.Unlock()
	}
	return roots
}

// Root returns a partition's Merkle root, which is the sum of its leaves. The root is computed once
// and then updated incrementally. It reflects every write, purge and drop that returned before the
// call. A concurrent write is included either fully or not at all. Root can fail with [ErrInvalid],
// [ErrCorrupt] or [ErrClosed].
func (s *Store) Root(partition uint32) (merkle.Node, error) {
	if err := s.engine.intercept(CallRoot, object.Ref{Partition: partition}); err != nil {
		return merkle.Node{}, err
	}
	if err := checkPartitionNumber(partition); err != nil {
		return merkle.Node{}, err
	}
	if !s.engine.gate.enter() {
		return merkle.Node{}, ErrClosed
	}
	defer s.engine.gate.leave()

	p := s.states.get(partition)
	p.mu.Lock()
	if p.known {
		defer p.mu.Unlock()
		return p.sum, nil
	}

	// If no batch is in flight, the iterator sees exactly the writes that p.sum includes. The sum
	// of the leaves can then replace the deltas accumulated so far, and later deltas can be added
	// to it.
	start, end := keys.PartitionRange(keys.KindLeaf, partition)
	it, err := s.engine.db.NewIter(keys.RangeOptions(start, end))
	exact, changed := p.writing == 0, p.sum
	p.mu.Unlock()

	var root merkle.Node
	if err == nil {
		err = visitAll(it, leafVisitor(func(_ int, l merkle.Node) { root = root.Plus(l) }))
	}
	if err != nil {
		return merkle.Node{}, s.losses.partitionError("summing Merkle leaves", partition, err)
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if exact && !p.known {
		p.sum = p.sum.Plus(root).Minus(changed)
		p.known = true
	}
	return root, nil
}

// LeafOf returns the index and value of the Merkle leaf that contains a key. It returns the same
// errors as [Store.Get].
func (s *Store) LeafOf(ref object.Ref) (leaf int, l merkle.Node, err error) {
	if !s.engine.gate.enter() {
		return 0, merkle.Node{}, ErrClosed
	}
	defer s.engine.gate.leave()

	hash := keys.NameHash(keys.AppendData(nil, ref))
	if err := s.engine.checkRef(ref); err != nil {
		return 0, merkle.Node{}, err
	}

	leaf = int(merkle.LeafOf(hash))
	l, err = s.engine.readLeaf(keys.AppendLeaf(nil, ref.Partition, merkle.LeafOf(hash)))
	return leaf, l, s.losses.reportIfCorrupt(ref.Partition, err)
}

// readLeaf reads a row that is encoded as a Merkle leaf. It returns the zero Node if the row does
// not exist.
func (e *engine) readLeaf(key []byte) (merkle.Node, error) {
	b, err := e.get(key)
	if err != nil || b == nil {
		return merkle.Node{}, base.Wrap("reading a leaf", err)
	}
	return decodeLeaf(b)
}

// checkPartitionNumber returns ErrInvalid if partition is out of range.
func checkPartitionNumber(partition uint32) error {
	if partition >= MaxPartitions {
		return fmt.Errorf("%w: partition %d is out of range", ErrInvalid, partition)
	}
	return nil
}

// sampleKeys is the minimum number of keys that PartitionBytes samples to estimate the mean object
// size.
const sampleKeys = 12

// HasPartition reports whether the store has any rows of a partition. These include objects,
// tombstones, and the leaf and count rows that remain after all keys are purged, but not hints,
// which belong to other nodes. It returns false after [Store.DropPartition]. HasPartition can fail
// with [ErrInvalid], [ErrCorrupt] or [ErrClosed].
func (s *Store) HasPartition(partition uint32) (held bool, err error) {
	if err := checkPartitionNumber(partition); err != nil {
		return false, err
	}

	// Check the index rows first. They are small, whereas seeking to a data row loads its value.
	for _, kind := range append([]byte{keys.KindIndex}, keys.PartitionKinds[:]...) {
		start, end := keys.PartitionRange(kind, partition)
		s.engine.scan(partition, start, end, func(_, _ []byte) error {
			held = true
			return errStop
		}, func(failure error) { err = failure })
		if held || err != nil {
			break
		}
	}

	return held, err
}

// PartitionBytes estimates the number of bytes needed to transfer a partition, counting encoded
// objects and their names. It multiplies the exact number of keys by the mean size of a sample. The
// sample consists of the first Merkle leaves that together hold at least 12 keys. Leaves are
// assigned by hash, so the sample is not biased by age, name or bucket.
//
// The result is exact for up to 12 keys, but can be far off if a few objects hold most of the
// bytes. PartitionBytes can fail with [ErrInvalid], [ErrCorrupt] or [ErrClosed].
func (s *Store) PartitionBytes(partition uint32) (int64, error) {
	root, err := s.Root(partition)
	if err != nil || root.Keys == 0 {
		return 0, err
	}

	var seen sizeSample
	start, end := keys.PartitionRange(keys.KindIndex, partition)
	s.engine.scan(partition, start, end, func(key, _ []byte) error { return seen.add(s, key) },
		func(failure error) { err = failure })
	if err != nil || seen.keys == 0 {
		return 0, err
	}
	return int64(float64(seen.bytes) / float64(seen.keys) * float64(root.Keys)), nil
}

// sizeSample accumulates the sizes of sampled data rows.
type sizeSample struct {
	keys, bytes int64
	leaf        uint16 // the leaf of the last sampled key
	dataKey     []byte
}

// add adds the data row that indexKey refers to. Once the sample is large enough, it returns
// errStop at the next leaf boundary.
func (ss *sizeSample) add(s *Store, indexKey []byte) error {
	if len(indexKey) < keys.LeafBytes {
		return fmt.Errorf("%w: malformed index key %x", ErrCorrupt, indexKey)
	}

	leaf := binary.BigEndian.Uint16(indexKey[keys.PartitionBytes:])
	if ss.keys >= sampleKeys && leaf != ss.leaf {
		return errStop
	}

	ss.leaf = leaf
	ss.dataKey = keys.AppendPrefix(ss.dataKey[:0], keys.KindData, keys.PartitionOf(indexKey))
	ss.dataKey = append(ss.dataKey, indexKey[keys.LeafBytes:]...)
	value, closer, err := s.engine.db.Get(ss.dataKey)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil // purged since the scan began
	}
	if err != nil {
		return err
	}

	ss.keys++
	ss.bytes += int64(len(value) + len(indexKey) - keys.LeafBytes)
	return closer.Close()
}
