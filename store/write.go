package store

import (
	"errors"
	"fmt"
	"hash/maphash"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

// stripeCount is the number of lock stripes that keys are hashed to.
const stripeCount = 1024

// stripe serializes the read-merge-write cycles of the keys that hash to it.
type stripe struct {
	mu sync.Mutex
	// last is the Pebble sequence number of the last commit made under mu.
	last  uint64
	cache rowCache
	_     [24]byte // padding to prevent false sharing
}

// lockRows locks the stripe for changes to any of its rows. The caller must evict the changed rows
// from the cache before calling unlockRows.
func (s *stripe) lockRows() {
	s.mu.Lock()
	s.cache.begin()
}

func (s *stripe) unlockRows() {
	s.cache.endForgotten()
	s.mu.Unlock()
}

// row is a locked data row or hint row, together with its current object.
type row struct {
	ref    object.Ref
	target [targetBytes]byte // the hint's target, or zero for a data row
	key    []byte            // the row's Pebble key
	hash   uint64            // the nameHash of the bucket and key
	stripe *stripe
	old    stored
	// unlisted is true if old holds only a Paxos promise and has no purge candidate row yet. See
	// promises.go.
	unlisted bool
	// unread is true if old was matched in the hash cache instead of being read. It then has no
	// values, and its size is an underestimate.
	unread bool

	// These fields update the row cache after the batch is applied.
	next            cachedRow
	oldTag, nextTag tag
}

// isHint reports whether r is a hint row.
func (r *row) isHint() bool { return r.target != [targetBytes]byte{} }

var rowPool = sync.Pool{New: func() any { return new(row) }}

// lock locks a key and reads its data row. On success, the caller must pass the row to release.
func (s *Store) lock(ref object.Ref) (*row, error) { return s.lockExpecting(ref, object.Object{}) }

// lockExpecting is like lock, but skips the read if the hash cache shows that the stored object
// matches base. base is either an object without values, or absent.
func (s *Store) lockExpecting(ref object.Ref, base object.Object) (*row, error) {
	if err := s.intercept(CallWrite, ref); err != nil {
		return nil, err
	}
	r := rowPool.Get().(*row)
	r.ref, r.key = ref, appendDataKey(r.key[:0], ref)
	return s.lockRow(r, nameHash(r.key), base)
}

// lockHint is like lock, but for the key's hint for target.
func (s *Store) lockHint(target [targetBytes]byte, ref object.Ref) (*row, error) {
	if target == ([targetBytes]byte{}) {
		return nil, fmt.Errorf("%w: hint target must not be zero", ErrInvalid)
	}
	r := rowPool.Get().(*row)
	r.ref, r.target, r.key = ref, target, appendHintKey(r.key[:0], target, ref)
	return s.lockRow(r, nameHash(r.key[targetBytes:]), object.Object{})
}

// lockRow implements lockExpecting and lockHint for a row whose key is already set. A key's data
// row and hint rows share one lock.
func (s *Store) lockRow(r *row, hash uint64, base object.Object) (*row, error) {
	if !s.gate.enter() {
		r.free()
		return nil, ErrClosed
	}
	r.hash, r.stripe = hash, &s.stripes[hash%stripeCount]
	r.stripe.mu.Lock()
	err := s.checkRef(r.ref, hash)
	if err == nil && !r.isHint() {
		err = s.surveys.check(r.ref, true)
	}
	switch {
	case err != nil:
	case r.isHint():
		r.old, err = s.load(r.key)
	case !base.Absent() && s.hasCachedHash(r.key, hash, base.Hash(r.ref.Bucket, r.ref.Key)):
		r.old, r.unread = stored{Object: base, size: base.Size()}, true
	default:
		if r.old, _, err = s.loadData(r.key, hash); err == nil {
			r.unlisted, err = s.isUnlisted(r)
		}
	}
	if err != nil {
		s.release(r)
		return nil, err
	}
	return r, nil
}

// release unlocks the key and frees the row's resources.
func (s *Store) release(r *row) {
	r.stripe.mu.Unlock()
	_ = r.old.close() // only releases memory
	r.free()
	s.gate.leave()
}

// free resets the row and returns it to the pool.
func (r *row) free() {
	*r = row{key: r.key}
	rowPool.Put(r)
}

// detach returns o after copying any of its values that alias the stored object out of Pebble's
// memory.
func (r *row) detach(o object.Object) object.Object {
	if r.old.closer == nil {
		return o
	}
	old := r.old.Siblings
	for i := range o.Siblings {
		sib := &o.Siblings[i]
		for len(old) > 0 && old[0].Dot.Compare(sib.Dot) < 0 {
			old = old[1:]
		}
		if len(old) > 0 && old[0].Dot == sib.Dot {
			sib.Value = cloneValue(sib.Value)
		}
	}
	return o
}

func cloneValue(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return append(make([]byte, 0, len(b)), b...)
}

// Put assigns a new dot to sib and stores it, superseding the siblings that the context c covers.
// It is equivalent to [Store.Update] with a function that returns c and sib. If the sibling's
// operation is already stored or was recently superseded, Put changes nothing and returns the
// original dot.
//
// Put returns the errors of [object.Object.Update], or [ErrInvalid], [ErrDiskFull], [ErrCorrupt] or
// [ErrClosed]. On error, nothing has been written. See section 4.4 of the Dynamo paper; this
// implementation uses dotted version vectors.
func (s *Store) Put(ref object.Ref, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
	return s.Update(ref, sib.Op, constant(c, sib))
}

// UpdateFunc computes a write from the stored object and the dot assigned to the write. It returns
// the causal context to supersede and the new sibling. The store sets the sibling's dot and
// operation ID.
//
// The function runs under the key's lock, so it must be fast and must not call the store. It may be
// called more than once, each time with a different dot, and the last result is used. It must not
// modify o. It must not retain o or its values or use them in the sibling, because they alias
// Pebble's memory.
//
// UpdateFunc is an alias so that other packages can declare an Update method without importing this
// one.
type UpdateFunc = func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error)

// constant returns an UpdateFunc that always returns c and sib.
func constant(c version.Vector, sib object.Sibling) UpdateFunc {
	return func(object.Object, version.Dot) (version.Vector, object.Sibling, error) { return c, sib, nil }
}

// Update atomically applies fn to the stored object of a key and writes the result. If op is not
// zero and is already stored or was recently superseded, Update changes nothing, does not call fn,
// and returns the original dot. An error from fn is returned unchanged. The other errors are the
// same as for [Store.Put]. On error, nothing has been written.
func (s *Store) Update(ref object.Ref, op object.OpID, fn UpdateFunc) (object.WriteResult, error) {
	r, err := s.lock(ref)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer s.release(r)
	return s.update(r, op, fn)
}

// put implements Put for a locked row.
func (s *Store) put(r *row, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
	return s.update(r, sib.Op, constant(c, sib))
}

// update implements Update for a locked row.
func (s *Store) update(r *row, op object.OpID, fn UpdateFunc) (object.WriteResult, error) {
	if d, known := s.findRetry(r, op); known {
		s.counts.retries.Add(1)
		return s.unchanged(r, d), nil
	}
	c, sib, err := s.applyUpdate(r, fn)
	if err != nil {
		return object.WriteResult{}, err
	}
	sib.Op = op
	next, err := r.old.Update(c, sib, s.opts.Limits)
	if err != nil {
		if errors.Is(err, object.ErrDotReused) {
			s.retireActor(r)
		}
		return object.WriteResult{}, err
	}
	wait, err := s.commit(r, next)
	if err != nil {
		return object.WriteResult{}, err
	}
	if r.isHint() {
		s.actors.recordHintDot(r.key, sib.Dot)
	}
	w := object.WriteResult{Object: r.detach(next), Dot: sib.Dot, Changed: true, Wait: wait, OnDurable: s.onDurableFunc(next)}
	if isHashCacheable(r.old.Object) && canReplaceUnread(r.old.Object, next) {
		w.Base = r.old.WithoutValues()
	}
	return s.delay.apply(w), nil
}

// applyUpdate assigns a dot and calls fn on the locked row. The writer's context is known only
// after fn returns. If the context shows that the row has lost writes of the dot's actor,
// applyUpdate calls fn again with a dot from a new actor.
func (s *Store) applyUpdate(r *row, fn UpdateFunc) (version.Vector, object.Sibling, error) {
	var claimed version.Vector
	for {
		dot, err := s.nextDot(r, claimed)
		if err != nil {
			return nil, object.Sibling{}, err
		}
		seen, sib, err := fn(r.old.Object, dot)
		if err != nil {
			return nil, object.Sibling{}, err
		}
		sib.Dot = dot
		if !lostWrites(dot.Actor, r.old.Vector, seen) || !lostWrites(dot.Actor, claimed, seen) {
			return seen, sib, nil
		}
		claimed = version.Merge(claimed, seen)
	}
}

// nextDot returns a new dot for a row, from an actor that has lost none of its writes to that row.
func (s *Store) nextDot(r *row, claimed version.Vector) (version.Dot, error) {
	if r.isHint() {
		return s.actors.nextHintDot(r.key, r.ref.Partition, r.old.Vector, claimed)
	}
	return s.actors.nextDot(r.key, r.ref.Partition, r.old.Vector, claimed)
}

// retireActor retires the actor that assigns dots for a row.
func (s *Store) retireActor(r *row) {
	if r.isHint() {
		s.actors.dropHint(r.key)
	} else {
		s.actors.drop(r.ref.Partition)
	}
}

// findRetry reports whether the operation op has already been applied to the row, here or on
// another replica, and returns its dot. If the write has been superseded and its dot is no longer
// known, the dot is zero.
func (s *Store) findRetry(r *row, op object.OpID) (d version.Dot, known bool) {
	if op.IsZero() {
		return version.Dot{}, false
	}
	if d, known = r.old.FindOp(op); d.Seq > 0 {
		return d, true
	}
	// Check that the row covers the dot, because the row may have been dropped since the first
	// attempt.
	if old, ok := s.recent.find(s.recent.id(op, r.key)); ok && r.old.Vector.Covers(old) {
		return old, true
	}
	return version.Dot{}, known
}

// recordSuperseded adds the siblings that are in from but not in next to s.recent, so that retries
// of their puts are still recognized. The siblings in next need no entry, because they carry their
// own operation IDs.
func (s *Store) recordSuperseded(r *row, from, next object.Object) {
	kept := next.Siblings
	for i := range from.Siblings {
		sib := &from.Siblings[i]
		for len(kept) > 0 && kept[0].Dot.Compare(sib.Dot) < 0 {
			kept = kept[1:]
		}
		if (len(kept) == 0 || kept[0].Dot != sib.Dot) && !sib.Op.IsZero() {
			s.recent.add(s.recent.id(sib.Op, r.key), sib.Dot, next.Vector)
		}
	}
}

// Merge merges another replica's object into the stored object of a key. Like [object.Merge], it is
// idempotent, commutative and associative. [Options].Limits does not apply. Merge can fail with
// [ErrInvalid], [ErrDiskFull], [ErrCorrupt] or [ErrClosed], in which case nothing has been written.
func (s *Store) Merge(ref object.Ref, obj object.Object) (object.WriteResult, error) {
	return s.MergeOver(ref, obj, object.Object{})
}

// MergeOver is like [Store.Merge] for an object that replaced base on another replica, as reported
// by [object.WriteResult].Base. The result is the same, but if the hash cache shows that this store
// also holds base, MergeOver does not need to read the key.
func (s *Store) MergeOver(ref object.Ref, obj, base object.Object) (object.WriteResult, error) {
	if !canReplaceUnread(base, obj) {
		base = object.Object{}
	}
	r, err := s.lockExpecting(ref, base)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer s.release(r)
	s.actors.observe(r.key, ref.Partition, r.old.Vector, obj.Vector)
	return s.merge(r, obj)
}

// merge implements Merge for a locked row.
func (s *Store) merge(r *row, obj object.Object) (object.WriteResult, error) {
	if obj.Equal(r.old.Object) { // return the caller's object to avoid a copy
		return object.WriteResult{Object: obj, Wait: s.waitFor(r.stripe.last)}, nil
	}
	next := object.Merge(r.old.Object, obj)
	if next.Equal(r.old.Object) {
		s.recordSuperseded(r, obj, next)
		return s.unchanged(r, version.Dot{}), nil
	}
	wait, err := s.commit(r, next)
	if err != nil {
		return object.WriteResult{}, err
	}
	s.recordSuperseded(r, obj, next)
	return s.delay.apply(object.WriteResult{Object: r.detach(next), Changed: true, Wait: wait, OnDurable: s.onDurableFunc(next)}), nil
}

// needsSync reports whether a write of o must wait for a sync. A register's Paxos vote must survive
// a crash regardless of [Options].Durability.
func (s *Store) needsSync(o object.Object) bool { return s.opts.Durability == Sync || o.IsRegister() }

// onDurableFunc returns the OnDurable function for a write that stored o.
func (s *Store) onDurableFunc(o object.Object) func(func(error)) {
	if s.needsSync(o) {
		return s.thenSynced
	}
	return func(then func(error)) { then(nil) }
}

// unchanged returns the result of a write that the row already contains.
func (s *Store) unchanged(r *row, d version.Dot) object.WriteResult {
	return object.WriteResult{Object: r.detach(r.old.Object), Dot: d, Wait: s.waitFor(r.stripe.last)}
}

// commit writes a row's new object and its derived rows in one batch. It can fail with
// [ErrHintsFull] or [ErrDiskFull], in which case nothing has been written.
func (s *Store) commit(r *row, next object.Object) (wait func() error, err error) {
	b, size, change, err := s.prepare(r, next)
	if err != nil {
		return nil, err
	}
	var seq uint64
	if s.needsSync(next) {
		seq, wait = s.applySynced(b)
	} else {
		seq, wait = s.apply(b)
	}
	s.endCommit(r, seq, change)
	if r.isHint() {
		s.counts.hintsStored.Add(1)
	}
	if purgeStatusOf(next).tombstones {
		s.garbage.add(r.garbageOf(), int64(r.old.size-size))
	}
	s.recordSuperseded(r, r.old.Object, next)
	return wait, nil
}

// prepare builds the batch that stores a row's new object, and calls beginCommit. The caller must
// apply the batch and call endCommit. size is the size of the row's new value, and change is the
// delta to its Merkle leaf. prepare returns the same errors as commit.
func (s *Store) prepare(r *row, next object.Object) (b *pebble.Batch, size int, change merkle.Node, err error) {
	if err := s.admit(r.old.Object, next); err != nil {
		return nil, 0, change, err
	}
	b, size = s.db.NewBatch(), next.Size()
	if r.isHint() {
		if err := s.countHint(b, r, size); err != nil {
			_ = b.Close() // only releases memory
			return nil, 0, change, err
		}
		updateExpiry(b, r, next)
	} else {
		change = s.updateDerivedRows(b, r, next)
		if s.opts.IndexHashes && change.Keys == 0 {
			setIndex(b, r, next.Hash(r.ref.Bucket, r.ref.Key))
		}
	}
	op := b.SetDeferred(len(r.key), size)
	copy(op.Key, r.key)
	finishOp(op, next.Append(op.Value[:0]), size)
	// Do not cache new keys, so that keys written only once do not evict others. Promises are the
	// exception, because another write follows shortly.
	if !r.isHint() && (r.old.size > 0 || next.IsRegister() && len(next.Siblings) == 0) {
		r.next = r.stripe.cache.copyOf(r.key, op.Value)
	}
	s.beginCommit(r)
	return b, size, change, nil
}

// beginCommit must be called before committing a batch that changes r. The caller must call
// endCommit afterwards.
func (s *Store) beginCommit(r *row) {
	s.states.get(r.ref.Partition).begin()
	if !r.isHint() {
		r.stripe.cache.begin()
	}
}

// endCommit updates the in-memory state after the batch that changes r has become visible. If it
// were called earlier, Root could assume that leaves read without the batch already include it.
func (s *Store) endCommit(r *row, seq uint64, change merkle.Node) {
	if seq > 0 {
		r.stripe.last = seq
	}
	hintWrites := uint64(0)
	if r.isHint() {
		hintWrites = 1
	} else {
		if r.old.size == 0 {
			s.filter.add(r.hash)
		}
		if r.unlisted {
			s.unlisted.remove(r.ref)
		}
		r.stripe.cache.end(r.hash, r.next, r.oldTag, r.nextTag)
	}
	s.states.get(r.ref.Partition).end(change, hintWrites)
}

// updateDerivedRows adds the changes to the batch that make the leaf, index, candidate, count and
// expiry rows match next. It returns the delta to the leaf. An absent next means that the row is
// being deleted.
func (s *Store) updateDerivedRows(b *pebble.Batch, r *row, next object.Object) (change merkle.Node) {
	partition, leaf := r.ref.Partition, merkle.LeafOf(r.hash)
	hash, oldHash := next.Hash(r.ref.Bucket, r.ref.Key), r.old.Hash(r.ref.Bucket, r.ref.Key)
	change = merkle.Node{Sum: hash - oldHash}
	if oldHash != 0 {
		r.oldTag = s.tagOf(r.key, oldHash)
	}
	if isHashCacheable(next) {
		r.nextTag = s.tagOf(r.key, hash)
	}
	indexBytes := len(r.key) + leafBytes - partitionBytes
	switch {
	case next.Absent():
		change.Keys--
		op := b.DeleteDeferred(indexBytes)
		finishOp(op, appendIndexKey(op.Key[:0], partition, leaf, r.ref.Bucket, r.ref.Key), indexBytes)
	case r.old.Absent():
		change.Keys++
		setIndex(b, r, hash)
	}
	op := b.MergeDeferred(leafBytes, leafValueBytes)
	appendLeafKey(op.Key[:0], partition, leaf)
	finishOp(op, appendLeaf(op.Value[:0], change), leafValueBytes)
	if !s.notePromise(b, r, next) {
		updatePurgeRows(b, r, purgeStatusOf(next))
	}
	updateExpiry(b, r, next)
	return change
}

// finishOp completes a deferred batch operation whose bytes were encoded in place. It panics if
// written does not have the reserved size.
func finishOp(op *pebble.DeferredBatchOp, written []byte, size int) {
	if len(written) != size {
		panic(fmt.Errorf("store: encoded %d bytes, but reserved %d", len(written), size))
	}
	_ = op.Finish() // can fail only for an indexed batch
}

// recentPuts is the number of superseded puts that the store remembers in order to recognize
// retries. They take about 16 MiB.
const recentPuts = 1 << 17

// recent maps the operation IDs of recently superseded puts to their dots, so that a retry still
// gets the original dot. It includes dots assigned by any replica. An entry is used only if the row
// covers its dot.
type recent struct {
	seed maphash.Seed

	mu   sync.Mutex
	dots map[putID]version.Dot
	ring []putID // in insertion order; once it is full, the oldest entry is at next
	next int
}

// putID identifies a put to a row. name is a seeded hash of the row's key, so clients cannot force
// collisions.
type putID struct {
	op   object.OpID
	name uint64
}

func newRecent() *recent {
	return &recent{seed: maphash.MakeSeed(), dots: make(map[putID]version.Dot)}
}

func (r *recent) id(op object.OpID, key []byte) putID {
	return putID{op, maphash.Bytes(r.seed, key)}
}

func (r *recent) find(id putID) (version.Dot, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d, ok := r.dots[id]
	return d, ok
}

// add records a put, and evicts the oldest entry if the table is full. If the put already has a
// dot, add keeps that dot as long as covered includes it.
func (r *recent) add(id putID, d version.Dot, covered version.Vector) {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, exists := r.dots[id]
	if exists && covered.Covers(first) {
		return
	}
	r.dots[id] = d
	switch {
	case exists:
	case len(r.ring) < recentPuts:
		r.ring = append(r.ring, id)
	default:
		delete(r.dots, r.ring[r.next])
		r.ring[r.next] = id
		r.next = (r.next + 1) % recentPuts
	}
}
