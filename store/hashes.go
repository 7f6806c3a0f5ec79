package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

// hashBytes is the size of the value of an index row.
const hashBytes = 8

// setIndex adds a write of r's index row, with the given object hash, to the batch.
func setIndex(b *pebble.Batch, r *row, hash uint64) {
	size := len(r.key) + keys.LeafBytes - keys.PartitionBytes
	op := b.SetDeferred(size, hashBytes)
	binary.BigEndian.PutUint64(op.Value, hash)
	finishOp(op, keys.AppendIndex(op.Key[:0], r.ref.Partition, merkle.LeafOf(r.hash), r.ref.Bucket, r.ref.Key), size)
}

// KeyHash is a key with the [object.Object.Hash] of its object.
type KeyHash struct {
	Ref  object.Ref
	Hash uint64
}

// LeafHashes holds the keys and object hashes of one Merkle leaf.
type LeafHashes struct {
	Leaf uint16
	Keys []KeyHash
}

// KeyHashes calls visit with the keys of each Merkle leaf whose sum differs from the entry in
// known, starting at leaf first. It stops when visit returns false. KeyHashes returns the number of
// bytes read.
//
// It uses the hashes in the index if they add up to the leaf's sum. Otherwise it reads the leaf's
// objects and rewrites their index rows. [Options.IndexHashes] therefore affects only the cost, not
// the result.
func (v View) KeyHashes(
	partition uint32, known *[merkle.Leaves]uint64, first uint16, visit func(LeafHashes) bool,
) (read int, err error) {
	err = v.withIterator(func(it *pebble.Iterator) error {
		h := hashReader{it: it, partition: partition}
		defer func() { read += h.read }()

		sums, err := h.readSums()
		if err != nil {
			return err
		}

		for leaf := first; leaf < merkle.Leaves; leaf++ {
			if sums[leaf] == known[leaf] {
				continue
			}

			keys, sum, err := h.readKeys(leaf)
			if err == nil && sum != sums[leaf] {
				err = h.rehash(keys, v.store.correctIndex)
			}
			if err != nil || !visit(LeafHashes{leaf, keys}) {
				return err
			}
		}

		return nil
	})

	return read, v.store.losses.partitionError("listing hashes", partition, err)
}

// hashReader reads a partition's leaves and index rows from one snapshot.
type hashReader struct {
	it        *pebble.Iterator
	partition uint32
	read      int // bytes
}

func (h *hashReader) readSums() (sums [merkle.Leaves]uint64, err error) {
	h.it.SetBounds(keys.PartitionRange(keys.KindLeaf, h.partition))
	err = visitRows(h.it, leafVisitor(func(n int, l merkle.Node) {
		sums[n] = l.Sum
		h.read += leafValueBytes
	}))
	return sums, err
}

func (h *hashReader) readKeys(leaf uint16) (hashes []KeyHash, sum uint64, err error) {
	h.it.SetBounds(keys.LeafRange(h.partition, leaf, object.Ref{}))
	err = visitRows(h.it, func(key, value []byte) error {
		ref, err := keys.ParseIndex(key)
		d := KeyHash{Ref: ref}
		if len(value) == hashBytes {
			d.Hash = binary.BigEndian.Uint64(value)
		}
		hashes = append(hashes, d)
		sum = sum + d.Hash
		h.read += len(key) + len(value)
		return err
	})

	return hashes, sum, err
}

// rehash recomputes hashes from their objects, and calls onStale for each one that was wrong.
func (h *hashReader) rehash(hashes []KeyHash, onStale func(object.Ref) error) error {
	h.it.SetBounds(keys.PartitionRange(keys.KindData, h.partition))
	for i, d := range hashes {
		o, err := seekObject(h.it, keys.AppendData(nil, d.Ref))
		if err == nil && o.Absent() {
			err = fmt.Errorf("%w: a key has an index row but no object", ErrCorrupt)
		}
		if err != nil {
			return err
		}

		h.read += o.Size()
		if hashes[i].Hash = o.Hash(d.Ref.Bucket, d.Ref.Key); hashes[i].Hash != d.Hash {
			if err := onStale(d.Ref); err != nil {
				return err
			}
		}
	}

	return nil
}

// correctIndex writes the hash of a key's current object to its index row.
func (s *Store) correctIndex(ref object.Ref) error {
	r, err := s.lock(ref)
	if err != nil {
		return err
	}
	defer s.release(r)

	if !r.old.Absent() && s.engine.space.Check() == nil {
		b := s.engine.db.NewBatch()
		setIndex(b, r, r.old.Hash(ref.Bucket, ref.Key))
		s.engine.applyNoSync(b)
	}
	return nil
}

// VisitLeaves calls visit for a bucket's objects in the Merkle leaves [from, to) of a partition,
// until visit returns false. Leaves are chosen by the hash of the whole key, so these objects are a
// fair sample of the bucket's objects in the partition.
func (s *Store) VisitLeaves(partition uint32, bucket string, from, to uint16, visit func(object.Entry) bool) error {
	err := s.Current().withIterator(func(index *pebble.Iterator) (err error) {
		data, err := index.Clone(pebble.CloneOptions{})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, data.Close()) }()

		visitKey := func(key, _ []byte) error {
			ref, err := keys.ParseIndex(key)
			if err != nil {
				return err
			}

			o, err := seekObject(data, keys.AppendData(nil, ref))
			if err == nil && !visit(object.Entry{Ref: ref, Object: o}) {
				return errStop
			}
			return err
		}

		for leaf := from; leaf < to && err == nil; leaf++ {
			start := keys.AppendIndex(nil, partition, leaf, bucket, "")
			index.SetBounds(start, object.PrefixEnd(start))
			err = visitRows(index, visitKey)
		}
		return err
	})

	if errors.Is(err, errStop) {
		return nil
	}
	return s.losses.partitionError("sampling objects", partition, err)
}

// seekUnlessExcluded is like seekObject, but first checks the key filter. A restore into an empty
// bucket thus needs almost no lookups.
func (s *Store) seekUnlessExcluded(it *pebble.Iterator, key []byte) (object.Object, error) {
	hash := keys.NameHash(key)
	_, gen := s.stripes[hash%stripeCount].cache.Get(hash, key)
	if s.isExcluded(hash, gen) {
		return object.Object{}, nil
	}

	o, err := seekObject(it, key)
	if o.Absent() && !gen.IsChanging() {
		s.filter.RecordMiss()
	}
	return o, err
}

func seekObject(it *pebble.Iterator, key []byte) (object.Object, error) {
	if !it.SeekPrefixGE(key) { // the comparer treats the whole key as the prefix
		return object.Object{}, it.Error()
	}

	value, err := it.ValueAndErr()
	if err != nil {
		return object.Object{}, err
	}
	return decode(bytes.Clone(value))
}
