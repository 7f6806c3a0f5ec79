package store

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/bits"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/merkle"
	"starling/store/object"
)

// checkRef refuses a ref that is out of bounds. hash is that of its name.
func (s *Store) checkRef(ref object.Ref, hash uint64) error {
	switch {
	case ref.Partition >= MaxPartitions:
		return fmt.Errorf("%w: partition %d", ErrInvalid, ref.Partition)
	case ref.Bucket == "" || len(ref.Bucket) > MaxBucketBytes || strings.IndexByte(ref.Bucket, 0) >= 0:
		return fmt.Errorf("%w: bucket of %d bytes: 1 to %d, none zero", ErrInvalid, len(ref.Bucket), MaxBucketBytes)
	case ref.Key == "" || len(ref.Key) > MaxKeyBytes:
		return fmt.Errorf("%w: key of %d bytes: 1 to %d", ErrInvalid, len(ref.Key), MaxKeyBytes)
	}
	if q := s.opts.Partitions; q > 0 {
		if p := uint32(hash >> (64 - bits.TrailingZeros(uint(q)))); p != ref.Partition {
			return fmt.Errorf("%w: key of partition %d sent to %d", ErrInvalid, p, ref.Partition)
		}
	}
	return nil
}

// stored is the object of one row.
type stored struct {
	object.Object           // values share memory with the engine until close
	size          int       // of the row's value; 0: there is no row
	value         []byte    // of the row, if it is in the engine's memory
	closer        io.Closer // nil if nothing is in the engine's memory
}

// close gives the engine its memory back.
func (o *stored) close() error {
	if o.closer == nil {
		return nil
	}
	return wrap("reading an object", o.closer.Close())
}

// load reads the object under a row's key. Its values share memory with the
// engine until it is closed.
//
// It is an iterator's work, since the engine's Get does not ask the filters of the
// last level: a put of a new key would read a block to learn that there is none.
func (s *Store) load(key []byte) (stored, error) {
	s.loads.acquire()
	defer s.loads.release()
	it, err := s.db.NewIter(&pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly, UseL6Filters: true})
	if err != nil {
		return stored{}, wrap("reading an object", err)
	}
	if !it.SeekPrefixGE(key) { // the prefix of a key is all of it
		return stored{}, wrap("reading an object", it.Close())
	}
	b, err := it.ValueAndErr()
	if err != nil {
		return stored{}, errors.Join(wrap("reading an object", err), it.Close())
	}
	o, err := decode(b)
	if err != nil {
		return stored{}, errors.Join(err, it.Close())
	}
	return stored{o, len(b), b, it}, nil
}

// loadData is load for a data row, which may be cached or known to be absent.
// hash is that of its name.
func (s *Store) loadData(key []byte, hash uint64) (o stored, gen generation, err error) {
	value, gen := s.stripes[hash%stripeCount].cache.get(hash, key)
	switch {
	case value != nil:
		o.size = len(value)
		o.Object, err = decode(value)
	case gen.changing() || !s.filter.excludes(hash): // the filter hears of a key after its commit
		if o, err = s.load(key); o.size == 0 && !gen.changing() {
			s.filter.missed()
		}
	}
	return o, gen, s.lost(partitionOf(key), err)
}

// detach closes o and returns its object, with values that are not the engine's.
func (o *stored) detach() (object.Object, error) {
	if o.closer != nil {
		for i := range o.Siblings {
			o.Siblings[i].Value = cloneValue(o.Siblings[i].Value)
		}
	}
	return o.Object, o.close()
}

// read reads the object under a row's key, with values of its own. found tells
// whether there is a row.
func (s *Store) read(key []byte) (o object.Object, found bool, err error) {
	r, err := s.load(key)
	if err != nil {
		return object.Object{}, false, err
	}
	o, err = r.detach()
	return o, r.size > 0, err
}

// decode reads an object out of a row's value.
func decode(b []byte) (object.Object, error) {
	o, err := object.Decode(b)
	if err != nil {
		err = fmt.Errorf("%w: decoding an object: %w", ErrCorrupt, err)
	}
	return o, err
}

// Get reads the object of a key; that of a key never heard of is the zero
// object. Rows that cannot be read are [ErrCorrupt] or another error, never an
// absent object. The values may be shared with other readers and must not be changed.
func (s *Store) Get(ref object.Ref) (object.Object, error) {
	if err := s.intercept(CallGet, ref); err != nil {
		return object.Object{}, err
	}
	if !s.gate.enter() {
		return object.Object{}, ErrClosed
	}
	defer s.gate.leave()
	s.pacer.use()
	r := rows.Get().(*row)
	defer rows.Put(r)
	r.key = appendDataKey(r.key[:0], ref)
	hash := nameHash(r.key)
	if err := s.checkRef(ref, hash); err != nil {
		return object.Object{}, err
	}
	if err := s.surveys.check(ref, false); err != nil {
		return object.Object{}, err
	}
	o, gen, err := s.loadData(r.key, hash)
	if err != nil {
		return object.Object{}, err
	}
	if o.size == 0 && s.lostKeys.Load().covers(ref, true) {
		return object.Object{}, errLostKey
	}
	if o.value != nil {
		cache := &s.stripes[hash%stripeCount].cache
		var t tag
		if recallable(o.Object) {
			t = s.tagOf(r.key, o.Hash(ref.Bucket, ref.Key))
		}
		cache.fill(hash, cache.copyOf(r.key, o.value), t, gen)
	}
	return o.detach()
}

// Scan ranges over the objects of a partition in the order of bucket, then
// key, starting behind after, or with the first if after is the zero Ref. It
// sees the partition as it was when the loop began. The first error ends it.
func (s *Store) Scan(partition uint32, after object.Ref) iter.Seq2[object.Entry, error] {
	start, end := rangeBehind(kindData, partition, after)
	return func(yield func(object.Entry, error) bool) {
		s.scan(partition, start, end, func(key, value []byte) error {
			ref, err := parseDataKey(key)
			if err != nil {
				return err
			}
			o, err := decode(cloneValue(value))
			if err != nil {
				return err
			}
			if !yield(object.Entry{Ref: ref, Object: o}, nil) {
				return errStop
			}
			return nil
		}, func(err error) { yield(object.Entry{}, err) })
	}
}

// LeafKeys ranges over the keys of one leaf of a partition, in the order of
// bucket, then key, as they were when the loop began. The first error ends it.
func (s *Store) LeafKeys(partition uint32, leaf uint16) iter.Seq2[object.Ref, error] {
	start, end := leafRange(partition, leaf, object.Ref{})
	return func(yield func(object.Ref, error) bool) {
		s.scan(partition, start, end, func(key, _ []byte) error {
			ref, err := parseIndexKey(key)
			if err != nil {
				return err
			}
			if !yield(ref, nil) {
				return errStop
			}
			return nil
		}, func(err error) { yield(object.Ref{}, err) })
	}
}

// leafRange is the range of the index rows of a leaf that come behind a key,
// all of them for the zero Ref.
func leafRange(partition uint32, leaf uint16, after object.Ref) (start, end []byte) {
	start = appendIndexPrefix(nil, partition, leaf)
	if after != (object.Ref{}) {
		start = append(appendName(start, after.Bucket, after.Key), 0) // the first key that is greater
	}
	_, end = partitionRange(kindIndex, partition)
	if leaf < merkle.Leaves-1 {
		end = appendIndexPrefix(nil, partition, leaf+1)
	}
	return start, end
}

// KeyDigests ranges over the keys of one leaf of a partition, in the order of
// bucket, then key, starting behind after, or with the first if after is the
// zero Ref. Each comes as it is when its turn is; what is written in the
// meantime may be in the range or not. The first error ends it.
func (s *Store) KeyDigests(partition uint32, leaf uint16, after object.Ref) iter.Seq2[object.Digest, error] {
	start, end := leafRange(partition, leaf, after)
	return func(yield func(object.Digest, error) bool) {
		var dataKey []byte
		s.scan(partition, start, end, func(key, _ []byte) error {
			if len(key) < leafBytes {
				return fmt.Errorf("%w: index key %x", ErrCorrupt, key)
			}
			if err := s.intercept(CallDigest, object.Ref{Partition: partition}); err != nil {
				return err
			}
			dataKey = append(appendPrefix(dataKey[:0], kindData, partition), key[leafBytes:]...)
			d, _, err := s.digest(dataKey)
			// A key that was purged since the loop began has no hash.
			if err == nil && d.Hash != 0 && !yield(d, nil) {
				return errStop
			}
			return err
		}, func(err error) { yield(object.Digest{}, err) })
	}
}

// Leaves gives the merkle.Leaves leaves of a partition, by number. They are exact:
// every batch that changes an object changes its leaf.
func (s *Store) Leaves(partition uint32) ([]merkle.Node, error) {
	leaves := make([]merkle.Node, merkle.Leaves)
	start, end := partitionRange(kindLeaf, partition)
	var failure error
	s.scan(partition, start, end, leafVisitor(func(n int, l merkle.Node) { leaves[n] = l }), func(err error) { failure = err })
	if failure != nil {
		return nil, failure
	}
	return leaves, nil
}

// leafVisitor visits the leaves of rows that hold some.
func leafVisitor(visit func(n int, l merkle.Node)) func(key, value []byte) error {
	return func(key, value []byte) error {
		l, err := decodeLeaf(value)
		if err != nil {
			return err
		}
		n := -1
		if len(key) == leafBytes {
			n = int(key[partitionBytes])<<8 | int(key[partitionBytes+1])
		}
		if n < 0 || n >= merkle.Leaves {
			return fmt.Errorf("%w: leaf row %x", ErrCorrupt, key)
		}
		visit(n, l)
		return nil
	}
}

// errStop ends a scan without a failure.
var errStop = errors.New("store: stop")

// scan calls visit for every row in a range of a partition's rows, in order
// and as they are now, until it returns an error. It calls fail at most once.
func (s *Store) scan(partition uint32, start, end []byte, visit func(key, value []byte) error, fail func(error)) {
	if err := s.intercept(CallScan, object.Ref{Partition: partition}); err != nil {
		fail(err)
		return
	}
	if !s.gate.enter() {
		fail(ErrClosed)
		return
	}
	defer s.gate.leave()
	if bytes.Compare(start, end) >= 0 {
		return
	}
	it, err := s.db.NewIter(rangeOptions(start, end))
	if err == nil {
		err = visitAll(it, visit)
	}
	if err != nil && !errors.Is(err, errStop) {
		fail(s.failed("scanning", partition, err))
	}
}

// visitAll visits the rows of an iterator and closes it.
func visitAll(it *pebble.Iterator, visit func(key, value []byte) error) (err error) {
	defer func() {
		if e := it.Close(); err == nil {
			err = e
		}
	}()
	return visitRows(it, visit)
}

// visitRows visits the rows within an iterator's bounds.
func visitRows(it *pebble.Iterator, visit func(key, value []byte) error) error {
	for ok := it.First(); ok; ok = it.Next() {
		value, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if err := visit(it.Key(), value); err != nil {
			return err
		}
	}
	return it.Error()
}

// KeyList reads the keys of one bucket as they were when it was opened,
// partition by partition, with one iterator that is moved from one to the next.
// It is for one goroutine, and must be closed: an open one holds up
// [Store.Close].
type KeyList struct {
	store *Store
	it    *pebble.Iterator
	// base is how the names of all keys with the prefix begin, end the first name
	// behind them.
	base, end []byte
	// lower and upper are the bounds of one read, for use again.
	lower, upper []byte
}

// List opens the keys of a bucket that have a prefix, which may be empty.
func (s *Store) List(bucket, prefix string) (*KeyList, error) {
	if bucket == "" || len(bucket) > MaxBucketBytes || strings.IndexByte(bucket, 0) >= 0 {
		return nil, fmt.Errorf("%w: bucket of %d bytes: 1 to %d, none zero", ErrInvalid, len(bucket), MaxBucketBytes)
	}
	if !s.gate.enter() {
		return nil, ErrClosed
	}
	it, err := s.db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{kindData}, UpperBound: []byte{kindData + 1}, KeyTypes: pebble.IterKeyTypePointsOnly,
	})
	if err != nil {
		s.gate.leave()
		return nil, wrap("opening a list of keys", err)
	}
	base := appendName(nil, bucket, prefix)
	return &KeyList{store: s, it: it, base: base, end: behindPrefix(base)}, nil
}

// behindPrefix is the least name that is greater than all that begin with
// prefix, which has a byte that is not 0xff.
func behindPrefix(prefix []byte) []byte {
	end := bytes.Clone(prefix)
	for end[len(end)-1] == 0xff { // bytes.TrimRight would take any byte that is not UTF-8 for this one
		end = end[:len(end)-1]
	}
	end[len(end)-1]++
	return end
}

// Close gives the iterator back. Reads have reported its errors.
func (l *KeyList) Close() error {
	defer l.store.gate.leave()
	return wrap("closing a list of keys", l.it.Close())
}

// Read gives the first keys of a partition behind after, in byte order and at
// most limit: as many as there are, if it gives fewer. Their objects have the
// vector and the siblings, but of a sibling only what says whether it is there:
// its dot, its operation, its times and whether it is a tombstone.
func (l *KeyList) Read(partition uint32, after string, limit int) ([]object.Entry, error) {
	if err := checkPartitionNumber(partition); err != nil {
		return nil, err
	}
	bucket := l.base[:bytes.IndexByte(l.base, 0)]
	l.lower = append(appendPrefix(l.lower[:0], kindData, partition), l.base...)
	l.upper = append(appendPrefix(l.upper[:0], kindData, partition), l.end...)
	if prefix := l.base[len(bucket)+1:]; after >= string(prefix) && after != "" {
		l.lower = append(append(l.lower[:partitionBytes+len(bucket)+1], after...), 0) // the first key that is greater
	}
	if limit <= 0 || bytes.Compare(l.lower, l.upper) >= 0 {
		return nil, nil
	}
	entries := make([]object.Entry, 0, min(limit, 16))
	l.it.SetBounds(l.lower, l.upper)
	for ok := l.it.First(); ok && len(entries) < limit; ok = len(entries) < limit && l.it.Next() {
		e, err := l.entry(partition, string(bucket))
		if err != nil {
			return nil, l.store.failed("listing", partition, err)
		}
		entries = append(entries, e)
	}
	return entries, l.store.failed("listing", partition, l.it.Error())
}

// entry is the row under the iterator.
func (l *KeyList) entry(partition uint32, bucket string) (object.Entry, error) {
	value, err := l.it.ValueAndErr()
	if err != nil {
		return object.Entry{}, err
	}
	o, err := decode(value)
	if err != nil {
		return object.Entry{}, err
	}
	for i := range o.Siblings {
		s := &o.Siblings[i]
		*s = object.Sibling{Dot: s.Dot, Op: s.Op, Tombstone: s.Tombstone, ModifiedMS: s.ModifiedMS, ExpiresMS: s.ExpiresMS}
	}
	key := l.it.Key()
	if len(key) <= partitionBytes+len(bucket)+1 {
		return object.Entry{}, fmt.Errorf("%w: data key %x", ErrCorrupt, key)
	}
	return object.Entry{
		Ref:    object.Ref{Partition: partition, Bucket: bucket, Key: string(key[partitionBytes+len(bucket)+1:])},
		Object: o,
	}, nil
}
