package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"iter"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/merkle"
	"starling/store/object"
)

// hashBytes is the size of the value of an index row.
const hashBytes = 8

// setIndex adds to the batch the index row of a key whose object has that hash.
func setIndex(b *pebble.Batch, r *row, hash uint64) {
	size := len(r.key) + leafBytes - partitionBytes
	op := b.SetDeferred(size, hashBytes)
	binary.BigEndian.PutUint64(op.Value, hash)
	filled(op, appendIndexKey(op.Key[:0], r.ref.Partition, merkle.LeafOf(r.hash), r.ref.Bucket, r.ref.Key), size)
}

// KeyHash is a key with the [object.Object.Hash] of its object.
type KeyHash struct {
	Ref  object.Ref
	Hash uint64
}

// LeafHashes are the keys of one leaf.
type LeafHashes struct {
	Leaf uint16
	Keys []KeyHash
}

// KeyHashes calls visit, until that returns false, with the keys of each leaf from first on
// whose sum is not the known one. Each hash is that of a moment during the call. It returns
// how many bytes it read.
//
// The hashes are those of the index if they add up to the leaf. Otherwise the leaf's objects
// are read and its index rows are rewritten, so [Options.IndexHashes] decides only the cost.
func (s *Store) KeyHashes(partition uint32, known *[merkle.Leaves]uint64, first uint16, visit func(LeafHashes) bool) (read int, err error) {
	err = s.withIterator(func(it *pebble.Iterator) error {
		h := hashReader{it: it, partition: partition}
		defer func() { read += h.read }()
		sums, err := h.sums()
		if err != nil {
			return err
		}
		for leaf := first; leaf < merkle.Leaves; leaf++ {
			if sums[leaf] == known[leaf] {
				continue
			}
			keys, sum, err := h.keys(leaf)
			if err == nil && sum != sums[leaf] {
				keys, err = s.rehash(keys, &read)
			}
			if err != nil || !visit(LeafHashes{leaf, keys}) {
				return err
			}
		}
		return nil
	})
	return read, s.failed("listing hashes", partition, err)
}

// withIterator runs read with an iterator over all rows as they are now.
func (s *Store) withIterator(read func(*pebble.Iterator) error) error {
	if !s.gate.enter() {
		return ErrClosed
	}
	defer s.gate.leave()
	it, err := s.db.NewIter(&pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly})
	if err != nil {
		return err
	}
	return errors.Join(read(it), it.Close())
}

// hashReader reads the leaves and the index of a partition as of one moment.
type hashReader struct {
	it        *pebble.Iterator
	partition uint32
	read      int // bytes
}

func (h *hashReader) sums() (sums [merkle.Leaves]uint64, err error) {
	h.it.SetBounds(partitionRange(kindLeaf, h.partition))
	err = visitRows(h.it, leafVisitor(func(n int, l merkle.Node) {
		sums[n] = l.Sum
		h.read += leafValueBytes
	}))
	return sums, err
}

func (h *hashReader) keys(leaf uint16) (keys []KeyHash, sum uint64, err error) {
	h.it.SetBounds(leafRange(h.partition, leaf, object.Ref{}))
	err = visitRows(h.it, func(key, value []byte) error {
		ref, err := parseIndexKey(key)
		d := KeyHash{Ref: ref}
		if len(value) == hashBytes {
			d.Hash = binary.BigEndian.Uint64(value)
		}
		keys, sum = append(keys, d), sum+d.Hash
		h.read += len(key) + len(value)
		return err
	})
	return keys, sum, err
}

// rehash takes the hashes of keys from their objects, and corrects the index.
func (s *Store) rehash(keys []KeyHash, read *int) ([]KeyHash, error) {
	found := keys[:0]
	for _, d := range keys {
		r, err := s.lock(d.Ref)
		if err != nil {
			return nil, err
		}
		*read += r.old.size
		if hash := r.old.Hash(d.Ref.Bucket, d.Ref.Key); hash != 0 { // else it was purged just now
			if hash != d.Hash && s.space.check() == nil {
				b := s.db.NewBatch()
				setIndex(b, r, hash)
				s.applyLazily(b)
			}
			found = append(found, KeyHash{Ref: d.Ref, Hash: hash})
		}
		s.release(r)
	}
	return found, nil
}

// Objects ranges over the objects of some keys as they were when the loop began, the zero
// object for an absent key. Unlike [Store.Get] it displaces nothing from the row cache, and
// for keys in order it costs no more than a scan. The first error ends it.
func (s *Store) Objects(refs []object.Ref) iter.Seq2[object.Object, error] {
	return func(yield func(object.Object, error) bool) {
		wanted := true
		err := s.withIterator(func(it *pebble.Iterator) error {
			var key []byte
			for i := 0; i < len(refs) && wanted; i++ {
				key = appendDataKey(key[:0], refs[i])
				o, err := seekObject(it, key)
				if err != nil {
					return s.failed("reading objects", refs[i].Partition, err)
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

func seekObject(it *pebble.Iterator, key []byte) (object.Object, error) {
	if !it.SeekPrefixGE(key) { // the prefix of a key is all of it
		return object.Object{}, it.Error()
	}
	value, err := it.ValueAndErr()
	if err != nil {
		return object.Object{}, err
	}
	return decode(bytes.Clone(value))
}
