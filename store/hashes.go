package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"iter"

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
// known, starting at leaf first. It stops when visit returns false. Each hash was current at some
// point during the call. KeyHashes returns the number of bytes read.
//
// It uses the hashes in the index if they add up to the leaf's sum. Otherwise it reads the leaf's
// objects and rewrites their index rows. [Options.IndexHashes] therefore affects only the cost, not
// the result.
func (s *Store) KeyHashes(
	partition uint32, known *[merkle.Leaves]uint64, first uint16, visit func(LeafHashes) bool,
) (read int, err error) {
	err = s.withIterator(func(it *pebble.Iterator) error {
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
				keys, err = s.rehash(keys, &read)
			}
			if err != nil || !visit(LeafHashes{leaf, keys}) {
				return err
			}
		}

		return nil
	})

	return read, s.losses.partitionError("listing hashes", partition, err)
}

// withIterator calls read with an iterator over a snapshot of all rows.
func (s *Store) withIterator(read func(*pebble.Iterator) error) error {
	if !s.engine.gate.enter() {
		return ErrClosed
	}
	defer s.engine.gate.leave()

	it, err := s.engine.db.NewIter(&pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly})
	if err != nil {
		return err
	}
	err = read(it)
	return errors.Join(err, it.Close())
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

// rehash recomputes the hashes of keys from their objects, and corrects stale index rows.
func (s *Store) rehash(keys []KeyHash, read *int) ([]KeyHash, error) {
	found := keys[:0]
	for _, d := range keys {
		r, err := s.lock(d.Ref)
		if err != nil {
			return nil, err
		}

		*read += r.old.size
		if hash := r.old.Hash(d.Ref.Bucket, d.Ref.Key); hash != 0 { // 0 means that the key was just purged
			if hash != d.Hash && s.engine.space.Check() == nil {
				b := s.engine.db.NewBatch()
				setIndex(b, r, hash)
				s.engine.applyNoSync(b)
			}
			found = append(found, KeyHash{Ref: d.Ref, Hash: hash})
		}
		s.release(r)
	}

	return found, nil
}

// Objects iterates over the objects of refs, using a snapshot from the start of the iteration. It
// yields the zero object for an absent key. Unlike [Store.Get], it does not fill the row cache. If
// refs is sorted, it is no more expensive than a scan. Iteration stops at the first error.
func (s *Store) Objects(refs []object.Ref) iter.Seq2[object.Object, error] {
	return func(yield func(object.Object, error) bool) {
		wanted := true
		err := s.withIterator(func(it *pebble.Iterator) error {
			var key []byte
			for i := 0; i < len(refs) && wanted; i++ {
				key = keys.AppendData(key[:0], refs[i])
				o, err := s.seekUnlessExcluded(it, key)
				if err != nil {
					return s.losses.partitionError("reading objects", refs[i].Partition, err)
				}
				wanted = yield(o, nil)
			}

			return nil
		})
		if err != nil && wanted {
			yield(object.Object{}, err)
		}
	}
}

// VisitLeaves calls visit for a bucket's objects in the Merkle leaves [from, to) of a partition,
// until visit returns false. Leaves are chosen by the hash of the whole key, so these objects are a
// fair sample of the bucket's objects in the partition.
func (s *Store) VisitLeaves(partition uint32, bucket string, from, to uint16, visit func(object.Entry) bool) error {
	err := s.withIterator(func(index *pebble.Iterator) (err error) {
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
