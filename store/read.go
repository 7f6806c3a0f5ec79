package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"starling/ring"
	"starling/store/internal/base"
	"starling/store/internal/cache"
	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

// Limits on partition numbers, bucket names and keys.
const (
	// MaxPartitions is the exclusive upper bound on partition numbers.
	MaxPartitions = 65536
	// MaxBucketBytes is the maximum length of a bucket name. A name must not be empty or contain a
	// zero byte.
	MaxBucketBytes = 512
	// MaxKeyBytes is the maximum length of a key. A key must not be empty.
	MaxKeyBytes = 4096
)

// checkRef returns ErrInvalid if ref violates a limit or names the wrong partition.
func (e *engine) checkRef(ref object.Ref) error {
	if err := cmp.Or(checkPartitionNumber(ref.Partition), checkBucketName(ref.Bucket)); err != nil {
		return err
	}
	if ref.Key == "" || len(ref.Key) > MaxKeyBytes {
		return fmt.Errorf("%w: key has %d bytes, must have 1 to %d", ErrInvalid, len(ref.Key), MaxKeyBytes)
	}

	if q := e.opts.Partitions; q > 0 {
		if p := uint32(ring.Partition(ref.Bucket, ref.Key, int(q))); p != ref.Partition {
			return fmt.Errorf("%w: key belongs to partition %d, not %d", ErrInvalid, p, ref.Partition)
		}
	}
	return nil
}

// loadedObject is an object that was read from a row.
type loadedObject struct {
	object.Object           // the values alias Pebble's memory until close is called
	size          int       // size of the row's value, or 0 if there is no row
	value         []byte    // the row's value, if it was read from Pebble
	closer        io.Closer // nil if no Pebble memory is referenced
}

// close releases the Pebble memory that o references.
func (o *loadedObject) close() error {
	if o.closer == nil {
		return nil
	}
	return base.Wrap("reading an object", o.closer.Close())
}

// load reads the object at a row key. Its values alias Pebble's memory until the result is closed.
//
// load uses an iterator because Pebble's Get skips the Bloom filters of the last level. With Get,
// every put of a new key would read a block only to find that the key is absent.
func (e *engine) load(key []byte) (loadedObject, error) {
	e.loads.acquire()
	defer e.loads.release()

	it, err := e.newPointIter()
	if err != nil {
		return loadedObject{}, base.Wrap("reading an object", err)
	}
	if !it.SeekPrefixGE(key) { // the comparer treats the whole key as the prefix
		return loadedObject{}, base.Wrap("reading an object", it.Close())
	}

	b, err := it.ValueAndErr()
	if err != nil {
		return loadedObject{}, errors.Join(base.Wrap("reading an object", err), it.Close())
	}

	o, err := decode(b)
	if err != nil {
		return loadedObject{}, errors.Join(err, it.Close())
	}
	return loadedObject{o, len(b), b, it}, nil
}

// newPointIter returns an iterator for looking up single rows with SeekPrefixGE.
func (e *engine) newPointIter() (*pebble.Iterator, error) {
	return e.db.NewIter(&pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly, UseL6Filters: true})
}

// loadData is like load for a data row, but first checks the row cache and the key filter. hash is
// the key's keys.NameHash.
func (s *Store) loadData(key []byte, hash uint64) (o loadedObject, gen cache.Generation, err error) {
	value, gen := s.stripes[hash%stripeCount].cache.Get(hash, key)
	switch {
	case value != nil:
		o.size = len(value)
		o.Object, err = decode(value)
	case !s.isExcluded(hash, gen):
		o, err = s.engine.load(key)
		if o.size == 0 && !gen.IsChanging() {
			s.filter.RecordMiss()
		}
	}

	return o, gen, s.losses.reportIfCorrupt(keys.PartitionOf(key), err)
}

// isExcluded reports whether the key filter shows that a key is absent. gen is the current
// generation of the key's stripe.
func (s *Store) isExcluded(hash uint64, gen cache.Generation) bool {
	return !gen.IsChanging() && s.filter.Excludes(hash) // a key is added to the filter only after its commit
}

// detach copies o's values out of Pebble's memory, closes o and returns the object.
func (o *loadedObject) detach() (object.Object, error) {
	if o.closer != nil {
		for i := range o.Siblings {
			o.Siblings[i].Value = cloneValue(o.Siblings[i].Value)
		}
	}
	return o.Object, o.close()
}

// read returns a copy of the object at a row key. found reports whether the row exists.
func (e *engine) read(key []byte) (o object.Object, found bool, err error) {
	r, err := e.load(key)
	if err != nil {
		return object.Object{}, false, err
	}
	o, err = r.detach()
	return o, r.size > 0, err
}

// get returns a copy of the value at key, or nil if there is no such row. It reads only the newest
// level that has the key.
func (e *engine) get(key []byte) ([]byte, error) {
	value, closer, err := e.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	value = append([]byte{}, value...)
	return value, closer.Close()
}

// decode decodes a row's value. It returns ErrCorrupt if the value is malformed.
func decode(b []byte) (object.Object, error) {
	o, err := object.Decode(b)
	if err != nil {
		err = fmt.Errorf("%w: decoding an object: %w", ErrCorrupt, err)
	}
	return o, err
}

// Get returns the object of a key, or the zero object if the key does not exist. An unreadable row
// causes an error such as [ErrCorrupt], and is never reported as absent. The values may be shared
// with other readers and must not be modified.
func (s *Store) Get(ref object.Ref) (object.Object, error) {
	if err := s.engine.intercept(CallGet, ref); err != nil {
		return object.Object{}, err
	}
	if !s.engine.gate.enter() {
		return object.Object{}, ErrClosed
	}
	defer s.engine.gate.leave()

	s.engine.pacer.MarkUsed()
	r := rowPool.Get().(*row)
	defer rowPool.Put(r)

	r.key = keys.AppendData(r.key[:0], ref)
	hash := keys.NameHash(r.key)
	if err := s.engine.checkRef(ref); err != nil {
		return object.Object{}, err
	}
	if err := s.repairer.scans.check(ref, false); err != nil {
		return object.Object{}, err
	}

	o, gen, err := s.loadData(r.key, hash)
	if err != nil {
		return object.Object{}, err
	}
	if lost := s.lost.all.Load(); o.size == 0 && lost.covers(ref, true) {
		if lost.seals(ref) {
			return object.Object{}, ErrSealed
		}
		return object.Object{}, errLostKey
	}
	if o.value != nil {
		s.cacheRow(ref, r.key, o, gen)
	}

	return o.detach()
}

// cacheRow adds a data row that was read from Pebble, and its tag, to the caches. gen is the
// generation of the row's stripe from before the read. cacheRow returns false if the row is too
// large to be cached.
func (s *Store) cacheRow(ref object.Ref, key []byte, o loadedObject, gen cache.Generation) (fits bool) {
	hash := keys.NameHash(key)
	rows := &s.stripes[hash%stripeCount].cache
	var t cache.Tag
	if isHashCacheable(o.Object) {
		t = s.tagOf(key, o.Hash(ref.Bucket, ref.Key))
	}

	copied := rows.CopyOf(key, o.value)
	rows.Fill(hash, copied, t, gen)
	return !copied.IsZero()
}

// Scan iterates over a partition's objects, ordered by bucket and key. It starts after the given
// Ref, or at the beginning for the zero Ref. It uses a snapshot from the start of the iteration,
// and stops at the first error.
func (s *Store) Scan(partition uint32, after object.Ref) iter.Seq2[object.Entry, error] {
	start, end := keys.RangeAfter(keys.KindData, partition, after)
	return func(yield func(object.Entry, error) bool) {
		s.engine.scan(partition, start, end, func(key, value []byte) error {
			ref, err := keys.ParseData(key)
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

// KeyDigests iterates over the digests of the keys in one Merkle leaf of a partition, ordered by
// bucket and key. It starts after the given Ref, or at the beginning for the zero Ref. Each object
// is read when the iteration reaches it, and concurrent writes may or may not be included.
// Iteration stops at the first error.
func (s *Store) KeyDigests(partition uint32, leaf uint16, after object.Ref) iter.Seq2[object.Digest, error] {
	start, end := keys.LeafRange(partition, leaf, after)
	return func(yield func(object.Digest, error) bool) {
		var dataKey []byte
		s.engine.scan(partition, start, end, func(key, _ []byte) error {
			if len(key) < keys.LeafBytes {
				return fmt.Errorf("%w: malformed index key %x", ErrCorrupt, key)
			}
			if err := s.engine.intercept(CallDigest, object.Ref{Partition: partition}); err != nil {
				return err
			}

			dataKey = append(keys.AppendPrefix(dataKey[:0], keys.KindData, partition), key[keys.LeafBytes:]...)
			d, _, err := s.digest(dataKey)
			// A zero hash means that the key was purged after the iteration began.
			if err == nil && d.Hash != 0 && !yield(d, nil) {
				return errStop
			}
			return err
		}, func(err error) { yield(object.Digest{}, err) })
	}
}

// Leaves returns all [merkle.Leaves] leaves of a partition, indexed by leaf number. They are always
// exact, because every batch that changes an object also updates its leaf.
func (s *Store) Leaves(partition uint32) ([]merkle.Node, error) {
	leaves := make([]merkle.Node, merkle.Leaves)
	start, end := keys.PartitionRange(keys.KindLeaf, partition)
	var failure error
	s.engine.scan(partition, start, end, leafVisitor(func(n int, l merkle.Node) { leaves[n] = l }),
		func(err error) { failure = err })
	if failure != nil {
		return nil, failure
	}

	return leaves, nil
}

// leafVisitor returns a row visitor that decodes leaf rows and passes them to visit.
func leafVisitor(visit func(n int, l merkle.Node)) func(key, value []byte) error {
	return func(key, value []byte) error {
		l, err := decodeLeaf(value)
		if err != nil {
			return err
		}

		n := -1
		if len(key) == keys.LeafBytes {
			n = int(key[keys.PartitionBytes])<<8 | int(key[keys.PartitionBytes+1])
		}
		if n < 0 || n >= merkle.Leaves {
			return fmt.Errorf("%w: malformed leaf key %x", ErrCorrupt, key)
		}

		visit(n, l)
		return nil
	}
}

// errStop is returned by a visitor to end a scan early. It is not a failure.
var errStop = errors.New("store: stop")

// scan calls visit for each of a partition's rows in [start, end), in order and from one snapshot,
// until visit returns an error. It reports any error other than errStop by calling fail once.
func (e *engine) scan(partition uint32, start, end []byte, visit func(key, value []byte) error, fail func(error)) {
	if err := e.intercept(CallScan, object.Ref{Partition: partition}); err != nil {
		fail(err)
		return
	}
	if !e.gate.enter() {
		fail(ErrClosed)
		return
	}
	defer e.gate.leave()

	if bytes.Compare(start, end) >= 0 {
		return
	}

	err := visitDB(e.db, keys.RangeOptions(start, end), visit)
	if err != nil && !errors.Is(err, errStop) {
		fail(e.losses.partitionError("scanning", partition, err))
	}
}

// visitDB visits the rows of db that the options select.
func visitDB(db *pebble.DB, o *pebble.IterOptions, visit func(key, value []byte) error) error {
	it, err := db.NewIter(o)
	if err != nil {
		return err
	}
	return visitAll(it, visit)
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

// KeyList lists the keys of one bucket from a snapshot taken when it was opened. It reuses a single
// iterator for all partitions. A KeyList is not safe for concurrent use. It must be closed, or it
// blocks [Store.Close].
type KeyList struct {
	store          *Store
	it             *pebble.Iterator
	bucket, prefix string
	// end is the exclusive upper bound of the encoded names that match the prefix.
	end []byte
	// keptBytes is the argument of KeepValues.
	keptBytes int
	// lower and upper are reusable buffers for the iterator bounds.
	lower, upper []byte
}

// List returns a KeyList for the keys of a bucket that start with prefix, which may be empty.
func (s *Store) List(bucket, prefix string) (*KeyList, error) {
	if err := checkBucketName(bucket); err != nil {
		return nil, err
	}

	if !s.engine.gate.enter() {
		return nil, ErrClosed
	}

	it, err := s.engine.db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{keys.KindData},
		UpperBound: []byte{keys.KindData + 1},
		KeyTypes:   pebble.IterKeyTypePointsOnly,
	})
	if err != nil {
		s.engine.gate.leave()
		return nil, base.Wrap("opening a list of keys", err)
	}

	end := object.PrefixEnd(keys.AppendName(nil, bucket, prefix))
	return &KeyList{store: s, it: it, bucket: bucket, prefix: prefix, end: end}, nil
}

// Close releases the iterator. Any read errors have already been returned by Read.
func (l *KeyList) Close() error {
	defer l.store.engine.gate.leave()
	return base.Wrap("closing a list of keys", l.it.Close())
}

// KeepValues makes Read return whole objects if their encoding has at most maxBytes bytes.
func (l *KeyList) KeepValues(maxBytes int) { l.keptBytes = maxBytes }

// Read returns the first limit keys of a partition that are in span, in the span's order. Fewer
// than limit results mean that there are no more keys. The siblings have no content (see
// [object.Sibling.ClearContent]). A tombstone whose state can remove data from concurrent values
// has [object.OmittedStateType]. Like [Store.Get], Read returns [ErrCorrupt] instead of treating a
// key of [LostKeys.List] as absent.
func (l *KeyList) Read(partition uint32, span object.Span, limit int) ([]object.ListedEntry, error) {
	if err := checkPartitionNumber(partition); err != nil {
		return nil, err
	}

	if limit <= 0 || !l.setBounds(partition, span) {
		return nil, nil
	}

	first, next := l.it.First, l.it.Next
	if span.Reverse {
		first, next = l.it.Last, l.it.Prev
	}

	entries := make([]object.ListedEntry, 0, min(limit, 16))
	for ok := first(); ok; ok = len(entries) < limit && next() {
		e, err := l.entry(partition, l.bucket)
		if err != nil {
			return nil, l.store.losses.partitionError("listing", partition, err)
		}
		entries = append(entries, e)
	}

	if err := l.it.Error(); err != nil {
		return nil, l.store.losses.partitionError("listing", partition, err)
	}
	if l.omitsLostKey(partition, entries, len(entries) == limit, span.Reverse) {
		return nil, errLostKey
	}
	return entries, nil
}

// omitsLostKey reports whether a page that was read within the current bounds may pass over a lost
// key. A full page says nothing about the keys beyond its last entry.
func (l *KeyList) omitsLostKey(partition uint32, page []object.ListedEntry, isFull, isReverse bool) bool {
	lost := l.store.lost.all.Load()
	if lost == nil {
		return false
	}

	return lost.unnamed[partition] || slices.ContainsFunc(lost.sorted(), func(ref object.Ref) bool {
		if ref.Partition != partition || isFull && (ref.Key < page[len(page)-1].Ref.Key) == isReverse {
			return false
		}

		key := keys.AppendData(nil, ref)
		return bytes.Compare(l.lower, key) <= 0 && bytes.Compare(key, l.upper) < 0 &&
			!slices.ContainsFunc(page, func(e object.ListedEntry) bool { return e.Ref == ref })
	})
}

// setBounds limits the iterator to the keys of a partition that have the list's prefix and are in
// span. It returns false if there can be no such key.
func (l *KeyList) setBounds(partition uint32, span object.Span) bool {
	if span.ExcludesPrefix(l.prefix) {
		return false
	}

	l.lower = keys.AppendPrefix(l.lower[:0], keys.KindData, partition)
	l.lower = keys.AppendName(l.lower, l.bucket, max(l.prefix, span.After))
	if span.After >= l.prefix {
		l.lower = append(l.lower, 0) // the immediate successor
	}

	l.upper = keys.AppendPrefix(l.upper[:0], keys.KindData, partition)
	if span.Before != "" && strings.HasPrefix(span.Before, l.prefix) {
		l.upper = keys.AppendName(l.upper, l.bucket, span.Before)
	} else {
		l.upper = append(l.upper, l.end...)
	}

	if bytes.Compare(l.lower, l.upper) >= 0 {
		return false
	}
	l.it.SetBounds(l.lower, l.upper)
	return true
}

// entry decodes the row at the iterator's position.
func (l *KeyList) entry(partition uint32, bucket string) (object.ListedEntry, error) {
	value, err := l.it.ValueAndErr()
	if err != nil {
		return object.ListedEntry{}, err
	}

	o, err := l.decode(value)
	if err != nil {
		return object.ListedEntry{}, err
	}

	key := l.it.Key()
	if len(key) <= keys.PartitionBytes+len(bucket)+1 {
		return object.ListedEntry{}, fmt.Errorf("%w: malformed data key %x", ErrCorrupt, key)
	}

	ref := object.Ref{Partition: partition, Bucket: bucket, Key: string(key[keys.PartitionBytes+len(bucket)+1:])}
	return object.ListedEntry{Ref: ref, Object: o, OmittedBytes: len(value) - o.Size()}, nil
}

// decode returns an object that does not alias value. It omits the values unless they are kept.
func (l *KeyList) decode(value []byte) (object.Object, error) {
	if len(value) <= l.keptBytes {
		return decode(bytes.Clone(value))
	}

	o, err := decode(value)
	for i := range o.Siblings {
		s := &o.Siblings[i]
		// The state of a deleted register is never joined with another state.
		hasState := s.Tombstone && len(s.Value) > 0 && !o.IsRegister()
		isPending := s.IsPending()

		s.ClearContent()
		switch {
		case hasState:
			s.ContentType = object.OmittedStateType
		case isPending:
			s.ContentType = object.PendingType
		}
	}

	return o, err
}

// visitRange calls visit for each row in [start, end). The range may be empty.
func (e *engine) visitRange(start, end []byte, visit func(key, value []byte) error) error {
	if bytes.Compare(start, end) >= 0 {
		return nil
	}

	err := visitDB(e.db, &pebble.IterOptions{LowerBound: start, UpperBound: end}, visit)
	return base.Wrap("reading a range of rows", err)
}
