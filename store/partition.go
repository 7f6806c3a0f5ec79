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

	"starling/store/merkle"
	"starling/store/object"
)

// DropPartition removes all that the store holds of a partition, on disk when
// it returns. The partition's next put takes a new actor, and retries of puts
// that are gone are new puts. Hints for keys of the partition stay: they are
// other nodes', and may be the only copy of a write. The disk space comes back
// in the background. Like [Store.Purge] it works on a full disk.
func (s *Store) DropPartition(partition uint32) error {
	if err := s.intercept(CallDrop, object.Ref{Partition: partition}); err != nil {
		return err
	}
	if err := checkPartitionNumber(partition); err != nil {
		return err
	}
	if !s.gate.enter() {
		return ErrClosed
	}
	defer s.gate.leave()
	if err := s.mayDelete(); err != nil {
		return err
	}
	defer s.lockAll()()
	start, end := garbageRange(partition, partition)
	size, err := s.db.EstimateDiskUsage(start, end)
	if err != nil {
		size = 0 // a damaged table, of which the space comes back as it is replaced
	}
	s.states.of(partition).drops.Add(1)
	for i := range s.stripes {
		s.stripes[i].cache.forgetRows() // writers would wait for a search, and a hot row is back after one miss
	}
	b := s.db.NewBatch()
	for _, kind := range partitionKinds {
		start, end := partitionRange(kind, partition)
		_ = b.DeleteRange(start, end, nil) // fails for indexed batches alone
	}
	s.removals.commit(func() { s.saveRows(b) })
	for _, ref := range s.unlisted.keys() {
		if ref.Partition == partition {
			s.unlisted.remove(ref)
		}
	}
	s.states.of(partition).reset(merkle.Node{})
	s.actors.drop(partition)
	s.losses.forget(partition)
	s.surveys.set(partition, nil)
	s.garbage.add(partition, int64(size))
	return nil
}

// Checkpoint writes a copy of the store, as it is now, to a directory that
// must not exist, on the same file system. The copy shares files with the
// store where it can. A store opened from it has the same ID, is no clean
// stop, and so takes new actors. Nothing may be written meanwhile, or the copy of the log may have a hole.
func (s *Store) Checkpoint(dir string) error {
	if !s.gate.enter() {
		return ErrClosed
	}
	defer s.gate.leave()
	if err := s.db.Checkpoint(dir, pebble.WithFlushedWAL()); err != nil {
		return wrap("writing a checkpoint", err)
	}
	s.metaMu.Lock()
	defer s.metaMu.Unlock()
	save := func(name string, value []byte) error {
		var f slotFile
		err := f.open(s.opts.FS, dir, name)
		if err == nil {
			err = f.save(value)
		}
		return errors.Join(err, f.close())
	}
	return wrap("writing a checkpoint", errors.Join(save(positionsName, positionSet{}.encode()), save(recordsName, s.encodeRecords())))
}

// leafValueBytes is the size of the value of a leaf row.
const leafValueBytes = 16

func appendLeaf(dst []byte, l merkle.Node) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, l.Sum), l.Keys)
}

func decodeLeaf(b []byte) (merkle.Node, error) {
	if len(b) != leafValueBytes {
		return merkle.Node{}, fmt.Errorf("%w: leaf of %d bytes", ErrCorrupt, len(b))
	}
	return merkle.Node{Sum: binary.BigEndian.Uint64(b), Keys: binary.BigEndian.Uint64(b[8:])}, nil
}

// leafMerger adds leaf rows. Adding is associative and commutative, so the
// engine may combine updates in any grouping. The name is stored on disk.
var leafMerger = &pebble.Merger{
	Name: "starling.leaf.1",
	Merge: func(_, value []byte) (pebble.ValueMerger, error) {
		l, err := decodeLeaf(value)
		return &leafSum{l}, err
	},
}

// leafSum is the engine's accumulator of one leaf row.
type leafSum struct{ merkle.Node }

// MergeNewer adds an operand.
func (s *leafSum) MergeNewer(value []byte) error {
	l, err := decodeLeaf(value)
	s.Node = s.Plus(l)
	return err
}

// MergeOlder adds an operand; the order does not matter.
func (s *leafSum) MergeOlder(value []byte) error { return s.MergeNewer(value) }

// Finish gives the sum.
func (s *leafSum) Finish(bool) ([]byte, io.Closer, error) {
	return appendLeaf(make([]byte, 0, leafValueBytes), s.Node), nil, nil
}

// partitionState is what a store keeps in memory of one partition.
type partitionState struct {
	drops atomic.Uint64 // calls of DropPartition; it changes while the locks of all keys are held

	mu      sync.Mutex
	writing int // batches that may be readable and are not yet in the numbers below
	// sum is the partition's root once it is known. Until then it is what the
	// leaves have changed by since the store was opened.
	sum        merkle.Node
	known      bool
	hintWrites uint64 // see HintWrites
}

// begin announces a batch with rows of the partition. end must follow.
func (p *partitionState) begin() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing++
}

// end says that the announced batch can be read: what it changed the leaves by,
// and how many hints it wrote.
func (p *partitionState) end(change merkle.Node, hintWrites uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing--
	p.sum = p.sum.Plus(change)
	p.hintWrites += hintWrites
}

// reset sets the root after the partition was dropped or rebuilt. No batch may be announced.
func (p *partitionState) reset(root merkle.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sum, p.known = root, true
}

// statePage is how many partitions' states are made at a time, so that a store
// of few partitions needs few.
const statePage = 256

// partitionStates finds the state of a partition without a lock.
type partitionStates struct {
	pages [MaxPartitions / statePage]atomic.Pointer[[statePage]partitionState]
}

// of gives the state of a partition below MaxPartitions.
func (p *partitionStates) of(partition uint32) *partitionState {
	page := &p.pages[partition/statePage]
	if page.Load() == nil {
		page.CompareAndSwap(nil, new([statePage]partitionState))
	}
	return &page.Load()[partition%statePage]
}

// changed ranges over the partitions whose leaves have another sum than when the
// store was opened, or one that is known and not zero. All that got keys since some
// time are among them.
func (p *partitionStates) changed() iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for i := range p.pages {
			page := p.pages[i].Load()
			if page == nil {
				continue
			}
			for j := range page {
				st := &page[j]
				st.mu.Lock()
				sum := st.sum
				st.mu.Unlock()
				if sum != (merkle.Node{}) && !yield(uint32(i*statePage+j)) {
					return
				}
			}
		}
	}
}

// Root is the sum of a partition's leaves. It is added up once, and then follows
// every write. It has every write that returned before Root was called, a purge
// and a drop included; one that is under way it has wholly or not at all. The
// errors are [ErrInvalid], [ErrCorrupt] and [ErrClosed].
func (s *Store) Root(partition uint32) (merkle.Node, error) {
	if err := s.intercept(CallRoot, object.Ref{Partition: partition}); err != nil {
		return merkle.Node{}, err
	}
	if err := checkPartitionNumber(partition); err != nil {
		return merkle.Node{}, err
	}
	if !s.gate.enter() {
		return merkle.Node{}, ErrClosed
	}
	defer s.gate.leave()
	p := s.states.of(partition)
	p.mu.Lock()
	if p.known {
		defer p.mu.Unlock()
		return p.sum, nil
	}
	// While no batch is announced, what can be read and what was told of are
	// the same writes, so the sum over the leaves as they are now stands for
	// the changes up to here, and those that come later can be added to it.
	start, end := partitionRange(kindLeaf, partition)
	it, err := s.db.NewIter(rangeOptions(start, end))
	exact, changed := p.writing == 0, p.sum
	p.mu.Unlock()
	var root merkle.Node
	if err == nil {
		err = visitAll(it, leafVisitor(func(_ int, l merkle.Node) { root = root.Plus(l) }))
	}
	if err != nil {
		return merkle.Node{}, s.failed("adding up leaves", partition, err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if exact && !p.known {
		p.sum, p.known = p.sum.Plus(root).Minus(changed), true
	}
	return root, nil
}

// LeafOf gives the number of the Merkle leaf that a key lies in, and the leaf.
// The errors are those of [Store.Get].
func (s *Store) LeafOf(ref object.Ref) (leaf int, l merkle.Node, err error) {
	if !s.gate.enter() {
		return 0, merkle.Node{}, ErrClosed
	}
	defer s.gate.leave()
	hash := nameHash(appendDataKey(nil, ref))
	if err := s.checkRef(ref, hash); err != nil {
		return 0, merkle.Node{}, err
	}
	leaf = int(merkle.LeafOf(hash))
	l, err = s.readLeaf(appendLeafKey(nil, ref.Partition, merkle.LeafOf(hash)))
	return leaf, l, s.lost(ref.Partition, err)
}

// readLeaf reads one row that has the form of a leaf. One that is not there is
// zero.
func (s *Store) readLeaf(key []byte) (merkle.Node, error) {
	b, closer, err := s.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return merkle.Node{}, nil
	}
	if err != nil {
		return merkle.Node{}, wrap("reading a leaf", err)
	}
	l, err := decodeLeaf(b)
	return l, errors.Join(err, wrap("reading a leaf", closer.Close()))
}

// checkPartitionNumber refuses what is no number of a partition.
func checkPartitionNumber(partition uint32) error {
	if partition >= MaxPartitions {
		return fmt.Errorf("%w: partition %d", ErrInvalid, partition)
	}
	return nil
}

// sampleKeys is how many keys of a partition are looked at, at least, for the
// mean size of its objects.
const sampleKeys = 12

// Holds reports whether the store has rows of a partition: those of objects,
// tombstones included, or what counts them, which stays when all are purged.
// After [Store.DropPartition] it is false. Hints for keys of the partition are
// other nodes' and do not count. The errors are [ErrInvalid], [ErrCorrupt] and
// [ErrClosed].
func (s *Store) Holds(partition uint32) (held bool, err error) {
	if err := checkPartitionNumber(partition); err != nil {
		return false, err
	}
	// The index comes first because its rows are small, and finding a data row loads its value.
	for _, kind := range append([]byte{kindIndex}, partitionKinds[:]...) {
		start, end := partitionRange(kind, partition)
		s.scan(partition, start, end, func(_, _ []byte) error {
			held = true
			return errStop
		}, func(failure error) { err = failure })
		if held || err != nil {
			break
		}
	}
	return held, err
}

// PartitionBytes estimates the bytes of a partition's objects, encoded and with
// their names, which is what a copy of them takes to send: the number of keys,
// which is exact, times the mean size of some. These are the keys of the first
// leaves, 12 at least and as many leaves as it takes. The leaf comes from the
// hash of the name, so neither age nor name nor bucket decides who is among
// them. Up to 12 keys the figure is exact. It is far off where few objects hold
// most of the bytes. The errors are [ErrInvalid], [ErrCorrupt] and [ErrClosed].
func (s *Store) PartitionBytes(partition uint32) (int64, error) {
	root, err := s.Root(partition)
	if err != nil || root.Keys == 0 {
		return 0, err
	}
	var seen sizing
	start, end := partitionRange(kindIndex, partition)
	s.scan(partition, start, end, func(key, _ []byte) error { return seen.take(s, key) },
		func(failure error) { err = failure })
	if err != nil || seen.keys == 0 {
		return 0, err
	}
	return int64(float64(seen.bytes) / float64(seen.keys) * float64(root.Keys)), nil
}

// sizing adds up the data rows of some keys.
type sizing struct {
	keys, bytes int64
	leaf        uint16 // of the last key
	dataKey     []byte
}

// take adds the data row that an index row names, and ends the scan with the
// leaf in which the sample became large enough.
func (p *sizing) take(s *Store, indexKey []byte) error {
	if len(indexKey) < leafBytes {
		return fmt.Errorf("%w: index key %x", ErrCorrupt, indexKey)
	}
	leaf := binary.BigEndian.Uint16(indexKey[partitionBytes:])
	if p.keys >= sampleKeys && leaf != p.leaf {
		return errStop
	}
	p.leaf = leaf
	p.dataKey = append(appendPrefix(p.dataKey[:0], kindData, partitionOf(indexKey)), indexKey[leafBytes:]...)
	value, closer, err := s.db.Get(p.dataKey)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil // purged since the scan began
	}
	if err != nil {
		return err
	}
	p.keys++
	p.bytes += int64(len(value) + len(indexKey) - leafBytes)
	return closer.Close()
}
