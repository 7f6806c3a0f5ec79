package store

import (
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/invariant"
	"starling/store/internal/actors"
	"starling/store/internal/cache"
	"starling/store/internal/keys"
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
	cache cache.Stripe
	_     [24]byte // padding to prevent false sharing
}

// lastCommit waits for any write in progress under the stripe's lock, and returns s.last.
func (s *stripe) lastCommit() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}

// lockRows locks the stripe for changes to any of its rows. The caller must evict the changed rows
// from the cache before calling unlockRows.
func (s *stripe) lockRows() {
	s.mu.Lock()
	s.cache.Begin()
}

func (s *stripe) unlockRows() {
	s.cache.EndBulkChange()
	s.mu.Unlock()
}

// stripes holds the locks and the caches of all keys.
type stripes [stripeCount]stripe

// forKey returns the stripe of a key.
func (s *stripes) forKey(ref object.Ref) *stripe {
	return &s[keys.NameHash(keys.AppendData(nil, ref))%stripeCount]
}

// lockAll locks all stripes and returns a function that unlocks them.
func (s *stripes) lockAll() (unlock func()) {
	for i := range s {
		s[i].lockRows()
	}

	return func() {
		for i := range s {
			s[i].unlockRows()
		}
	}
}

// lockKeys locks the stripes of the given data keys and returns a function that unlocks them. It
// locks in ascending order, to avoid deadlock (invariant 17).
func (s *stripes) lockKeys(dataKeys [][]byte) (unlock func()) {
	held := make([]uint64, len(dataKeys))
	for i, k := range dataKeys {
		held[i] = keys.NameHash(k) % stripeCount
	}

	slices.Sort(held)
	held = slices.Compact(held)
	for _, n := range held {
		s[n].lockRows()
	}

	return func() {
		for _, n := range held {
			s[n].unlockRows()
		}
	}
}

// row is a locked data row or hint row, together with its current object.
type row struct {
	ref    object.Ref
	target [keys.TargetBytes]byte // the hint's target, or zero for a data row
	key    []byte                 // the row's Pebble key
	hash   uint64                 // the keys.NameHash of the bucket and key
	stripe *stripe
	old    loadedObject
	// unlisted is true if old holds only a Paxos promise and has no purge candidate row yet. See
	// promises.go.
	unlisted bool
	// unread is true if old was matched in the hash cache instead of being read. It then has no
	// values, and its size is an underestimate.
	unread bool
	// journal is the journal of a data row's bucket, or nil.
	journal *journal
	cause   cause
	// ignoresSeal is [Write.FromOwner], and isNew is Write.isNew.
	ignoresSeal, isNew bool
	// extraDots is [Write.ExtraDots].
	extraDots int

	// These fields update the row cache after the batch is applied.
	next            cache.Row
	oldTag, nextTag cache.Tag
	// dueMS and dropAtMS are the times in the new candidate row and expiry row, or maxTimeMS if
	// there is no such row. They update the dueFloors after the batch is applied.
	dueMS, dropAtMS int64

	// result and err are the outcome of the row's write. planUpdate or planMerge sets them, and
	// commit completes them. Until then, result.Object may alias Pebble's memory.
	result object.WriteResult
	err    error
	// received is the object that a merge was given. For a put, it holds the unlistedRecords.
	received object.Object
	staged   stagedRow
}

// stagedRow describes the part of a batch that stores one row's new object.
type stagedRow struct {
	size   int         // of the row's new value
	change merkle.Node // to the row's Merkle leaf
	// entry is the offset of the row's journal entry, if hasEntry is true.
	entry    uint64
	hasEntry bool
}

// isHint reports whether r is a hint row.
func (r *row) isHint() bool { return r.target != [keys.TargetBytes]byte{} }

var rowPool = sync.Pool{New: func() any { return new(row) }}

// lock locks a key and reads its data row. On success, the caller must pass the row to release.
func (s *Store) lock(ref object.Ref) (*row, error) { return s.lockExpecting(ref, object.Object{}) }

// lockExpecting is like lock, but skips the read if the hash cache shows that the stored object
// matches base. base is either an object without values, or absent.
func (s *Store) lockExpecting(ref object.Ref, base object.Object) (*row, error) {
	if err := s.engine.intercept(CallWrite, ref); err != nil {
		return nil, err
	}

	r := rowPool.Get().(*row)
	r.ref = ref
	r.key = keys.AppendData(r.key[:0], ref)
	return s.lockRow(r, keys.NameHash(r.key), base)
}

// lockHint is like lock, but for the key's hint for target.
func (s *Store) lockHint(target [keys.TargetBytes]byte, ref object.Ref) (*row, error) {
	if target == ([keys.TargetBytes]byte{}) {
		return nil, fmt.Errorf("%w: hint target must not be zero", ErrInvalid)
	}

	r := rowPool.Get().(*row)
	r.ref = ref
	r.target = target
	r.key = keys.AppendHint(r.key[:0], target, ref)
	return s.lockRow(r, keys.NameHash(r.key[keys.TargetBytes:]), object.Object{})
}

// lockRow implements lockExpecting and lockHint for a row whose key is already set. A key's data
// row and hint rows share one lock.
func (s *Store) lockRow(r *row, hash uint64, base object.Object) (*row, error) {
	if !s.engine.gate.enter() {
		r.free()
		return nil, ErrClosed
	}

	r.hash = hash
	r.stripe = &s.stripes[hash%stripeCount]
	r.stripe.mu.Lock()
	if err := s.readRow(r, base); err != nil {
		s.release(r)
		return nil, err
	}
	return r, nil
}

// readRow sets the current object and the journal of a row whose stripe is locked. base is as for
// lockExpecting.
func (s *Store) readRow(r *row, base object.Object) error {
	if !r.isHint() {
		r.journal = s.journals.find(r.ref.Bucket)
	}

	err := s.engine.checkRef(r.ref)
	if err == nil && !r.isHint() {
		err = s.repairer.scans.check(r.ref, false)
	}

	switch {
	case err != nil, r.isNew:
	case r.isHint():
		r.old, err = s.engine.load(r.key)
	case s.maySkipRead(r.ref, base) && s.hasCachedHash(r.key, r.hash, base.Hash(r.ref.Bucket, r.ref.Key)):
		r.old = loadedObject{Object: base, size: base.Size()}
		r.unread = true
	default:
		if r.old, _, err = s.loadData(r.key, r.hash); err == nil {
			r.unlisted, err = s.promises.isUnlisted(r)
		}
	}

	// Add the key only now. Each unreadable key that a scan has not probed would abort the repair.
	if err == nil && !r.isHint() {
		err = s.repairer.scans.check(r.ref, true)
	}
	return err
}

// maySkipRead reports whether a row that is known to equal base need not be read. An index needs
// the old values, to find the entries to delete, and a meter needs their size.
func (s *Store) maySkipRead(ref object.Ref, base object.Object) bool {
	return !base.Absent() && !s.indexes.Exist(ref.Bucket) && s.meters.Of(ref.Bucket) == nil
}

// release unlocks the key and frees the row's resources.
func (s *Store) release(r *row) {
	r.stripe.mu.Unlock()
	_ = r.old.close() // only releases memory
	r.free()
	s.engine.gate.leave()
}

// free resets the row and returns it to the pool.
func (r *row) free() {
	*r = row{key: r.key}
	rowPool.Put(r)
}

// detach returns o in a form that remains valid after the row is released. It copies the values of
// o that point into Pebble's memory.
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

// UpdateFunc computes a write from the stored object and the dot assigned to the write. It returns
// the causal context to supersede and the new sibling. The store sets the sibling's dot and
// operation ID.
//
// The function runs under the key's lock, so it must be fast and must not call the store. It may be
// called more than once, each time with a different dot, and the last result is used. It must not
// modify o. It must not retain o or its values or use them in the sibling, because they alias
// Pebble's memory. With [ErrOverQuota], it must also return the sibling that it has rejected.
//
// UpdateFunc is an alias so that other packages can declare an Update method without importing this
// one.
type UpdateFunc = func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error)

// constantUpdate returns an UpdateFunc that always returns c and sib.
func constantUpdate(c version.Vector, sib object.Sibling) UpdateFunc {
	return func(object.Object, version.Dot) (version.Vector, object.Sibling, error) { return c, sib, nil }
}

// Update atomically applies fn to the stored object of a key and writes the result. If op is not
// zero and is already stored or was recently superseded, Update changes nothing, does not call fn,
// and returns the original dot. An error from fn is returned unchanged. The other errors are the
// errors of [object.Object.Update], [ErrInvalid], [ErrDiskFull], [ErrCorrupt] and [ErrClosed]. On
// error, nothing has been written. See section 4.4 of the Dynamo paper; this implementation uses
// dotted version vectors.
//
// The new sibling gets the ID op. To store another attempt at a put that the key already knows,
// pass an ID from [object.OpID.ForRewrite], and let fn return a sibling with the original ID.
func (s *Store) Update(ref object.Ref, op object.OpID, fn UpdateFunc) (object.WriteResult, error) {
	r, err := s.lock(ref)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer s.release(r)
	return s.update(r, op, fn)
}

// update implements Update for a locked row.
func (s *Store) update(r *row, op object.OpID, fn UpdateFunc) (object.WriteResult, error) {
	r.result, r.err = s.planUpdate(r, op, fn)
	s.commit(r)
	return r.result, r.err
}

// planUpdate computes the result of an update of a locked row, without writing it.
func (s *Store) planUpdate(r *row, op object.OpID, fn UpdateFunc) (object.WriteResult, error) {
	if r.old.size == 0 && !r.isHint() && s.lost.rereadable.Load().covers(r.ref, true) {
		return object.WriteResult{}, errLostKey // see reread.go
	}
	if d, known := s.findRetry(r, op); known {
		s.counts.retries.Add(1)
		return s.unchangedResult(r, d), nil
	}

	c, sib, err := s.applyUpdate(r, fn)
	if err != nil && !errors.Is(err, ErrOverQuota) {
		return object.WriteResult{}, err
	}

	if !op.IsSamePut(sib.Op) {
		sib.Op = op
	}
	if s.isReplacedRetry(r, &sib) {
		invariant.Rare("store: a retry arrives after its key has forgotten the put")
		s.counts.retries.Add(1)
		return s.unchangedResult(r, version.Dot{}), nil
	}
	if err != nil { // A quota rejects only a write that is not a retry of an applied write.
		return object.WriteResult{}, err
	}

	next, err := r.old.Update(c, sib, s.opts.Limits)
	if err != nil {
		if errors.Is(err, object.ErrDotReused) {
			s.retireActor(r)
		}
		return object.WriteResult{}, err
	}

	r.received.Replaced = unlistedRecords(r.old.Object, next, c, &sib)
	if r.isHint() {
		// The owners never see this node's rows of evicted records, so the hint must carry them.
		next = next.RetainReplaced(r.received.Replaced)
	}

	w := object.WriteResult{Object: next, Dot: sib.Dot, Changed: true}
	if isHashCacheable(r.old.Object) && canReplaceUnread(r.old.Object, next) {
		w.Base = r.old.WithoutValues()
	}
	return w, nil
}

// applyUpdate assigns a dot and calls fn on the locked row. The writer's context is known only
// after fn returns. If the context shows that the row has lost writes of the dot's actor,
// applyUpdate calls fn again with a dot from a new actor.
func (s *Store) applyUpdate(r *row, fn UpdateFunc) (version.Vector, object.Sibling, error) {
	var remoteVector version.Vector
	for {
		dot, err := s.nextDot(r, remoteVector)
		if err != nil {
			return nil, object.Sibling{}, err
		}

		seen, sib, err := fn(r.old.Object, dot)
		if err != nil {
			return nil, sib, err
		}

		if r.extraDots == 0 {
			sib.Dot = dot
		}
		if !actors.HasLostWrites(dot.Actor, r.old.Vector, seen) ||
			!actors.HasLostWrites(dot.Actor, remoteVector, seen) {
			return seen, sib, nil
		}
		invariant.Rare("store: a context shows that an actor has lost writes")
		remoteVector = version.Merge(remoteVector, seen)
	}
}

// nextDot returns a new dot for a row, from an actor that has lost none of its writes to that row.
func (s *Store) nextDot(r *row, remoteVector version.Vector) (version.Dot, error) {
	if r.isHint() {
		return s.actors.NextHintDot(r.key, r.ref.Partition, r.old.Vector, remoteVector)
	}
	return s.actors.NextDot(r.key, r.ref.Partition, r.old.Vector, remoteVector, r.extraDots)
}

// retireActor retires the actor that assigns dots for a row.
func (s *Store) retireActor(r *row) {
	if r.isHint() {
		s.actors.DropHint(r.key)
	} else {
		s.actors.Drop(r.ref.Partition)
	}
}

// findRetry reports whether the operation op has already been applied to the row, here or on
// another replica, and returns its dot. If the write has been superseded and its dot is no longer
// known, the dot is zero.
func (s *Store) findRetry(r *row, op object.OpID) (d version.Dot, known bool) {
	if op.IsZero() {
		return version.Dot{}, false
	}

	d, known = r.old.FindOp(op)
	if d.Seq > 0 {
		return d, true
	}

	// Check that the row covers the dot, because the row may have been dropped since the first
	// attempt.
	if old, ok := s.recent.find(s.recent.id(op, r.key)); ok && r.old.Vector.Covers(old) {
		return old, true
	}
	return version.Dot{}, known
}

// recordSuperseded records in s.recent the siblings that a write has superseded, so that retries of
// their puts are still recognized. from and next are the objects before and after the write. The
// siblings in next need no entry, because they carry their own operation IDs.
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
// not associative, yet replicas converge. [Options].Limits does not apply. Merge can fail with
// [ErrInvalid], [ErrDiskFull], [ErrCorrupt] or [ErrClosed], in which case nothing has been written.
func (s *Store) Merge(ref object.Ref, obj object.Object) (object.WriteResult, error) {
	return s.MergeOver(ref, obj, object.Object{})
}

// MergeOver is like [Store.Merge] for an object that replaced base on another replica, as reported
// by [object.WriteResult].Base. The result is the same, but if the hash cache shows that this store
// also holds base, MergeOver does not need to read the key.
func (s *Store) MergeOver(ref object.Ref, obj, base object.Object) (object.WriteResult, error) {
	r, err := s.lockExpecting(ref, usableBase(base, obj))
	if err != nil {
		return object.WriteResult{}, err
	}
	defer s.release(r)
	return s.merge(r, obj)
}

// usableBase returns base if obj can be merged into it without reading the row, and otherwise an
// absent object.
func usableBase(base, obj object.Object) object.Object {
	if canReplaceUnread(base, obj) {
		return base
	}
	return object.Object{}
}

// merge implements Merge for a locked row.
func (s *Store) merge(r *row, obj object.Object) (object.WriteResult, error) {
	r.result = s.planMerge(r, obj)
	s.commit(r)
	return r.result, r.err
}

// planMerge computes the result of a merge into a locked row, without writing it.
func (s *Store) planMerge(r *row, obj object.Object) object.WriteResult {
	if invariant.Enabled {
		r.assertSameWrites(obj)
	}

	if !r.isHint() {
		s.actors.Observe(r.key, r.ref.Partition, r.old.Vector, obj.Vector)
	}
	if obj.Equal(r.old.Object) { // return the caller's object to avoid a copy
		return object.WriteResult{Object: obj, Wait: s.engine.waitFor(r.stripe.last)}
	}

	next := s.dropLateAttempts(r, object.Merge(r.old.Object, obj))
	if next.Equal(r.old.Object) {
		s.recordSuperseded(r, obj, next)
		return s.unchangedResult(r, version.Dot{})
	}

	r.received = obj
	return object.WriteResult{Object: next, Changed: true}
}

// needsSync reports whether a write of o to the row r must wait for a sync. Regardless of
// [Options].Durability, a crash must not undo a register's Paxos vote, nor a state that a change
// feed has delivered.
func (s *Store) needsSync(r *row, o object.Object) bool {
	return s.opts.Durability == Sync || o.IsRegister() || r.journal != nil
}

// onDurableFunc returns the OnDurable function for a write that stored o.
func (s *Store) onDurableFunc(r *row, o object.Object) func(func(error)) {
	if s.needsSync(r, o) {
		return s.engine.afterSync
	}
	return func(callback func(error)) { callback(nil) }
}

// unchangedResult returns the result of a write that the row already contains.
func (s *Store) unchangedResult(r *row, d version.Dot) object.WriteResult {
	return object.WriteResult{Object: r.detach(r.old.Object), Dot: d, Wait: s.engine.waitFor(r.stripe.last)}
}

// commit writes the planned results of locked rows, each in one batch with its derived rows. It
// skips the rows whose result is not a change. The rows must be in different stripes. If a row
// is rejected by prepare, commit sets its err and writes only the others.
func (s *Store) commit(rows ...*row) {
	for len(rows) > 0 {
		rows = s.commitBatch(rows)
	}
}

// commitBatch commits the first rows, and returns the others. Only index entries can make a batch
// too large for all rows of a group.
func (s *Store) commitBatch(rows []*row) (rest []*row) {
	objectBytes := 0
	for _, r := range rows {
		if r.result.Changed {
			objectBytes += r.result.Object.Size()
		}
	}

	b := s.engine.newBatch(objectBytes)
	needsSync := false
	for i, r := range rows {
		if b.Len() > objectBytes+maxGroupBytes {
			rows, rest = rows[:i], rows[i:]
			break
		}
		if !r.result.Changed {
			continue
		}

		next := r.result.Object
		if invariant.Enabled {
			r.assertChange()
		}
		if r.err = s.prepare(b, r, next); r.err != nil {
			r.result = object.WriteResult{}
			continue
		}

		needsSync = needsSync || s.needsSync(r, next)
	}

	var seq uint64
	var wait func() error
	switch {
	case b.Empty():
		_ = b.Close() // only releases memory
	case needsSync:
		seq, wait = s.engine.applySynced(b)
	default:
		s.engine.applyNoSync(b)
	}

	for _, r := range rows {
		switch {
		case !r.result.Changed:
		case s.needsSync(r, r.result.Object):
			s.finishWrite(r, seq, wait)
		default:
			s.finishWrite(r, 0, noWait)
		}
	}
	return rest
}

// finishWrite updates the in-memory state for a row that commit has written, and completes its
// result.
func (s *Store) finishWrite(r *row, seq uint64, wait func() error) {
	w, next := r.result, r.result.Object
	s.endCommit(r, seq, r.staged.change)
	if r.isHint() {
		s.hints.stored.Add(1)
		if w.Dot.Seq > 0 {
			s.actors.RecordHintDot(r.key, w.Dot)
		}
	}
	if purgeStatusOf(next).tombstones {
		s.garbage.add(r.garbageOf(), int64(r.old.size-r.staged.size))
	}

	s.recordSuperseded(r, r.old.Object, next)
	s.recordSuperseded(r, r.received, next)
	if r.cause == causePrune {
		r.result.Wait = wait
		return
	}

	s.reportChange(r, next)
	w.Object = r.detach(next)
	w.Wait = wait
	w.OnDurable = s.onDurableFunc(r, next)
	r.result = s.engine.delay.apply(w)
}

// prepare adds the operations that store a row's new object to b, sets r.staged, and calls
// beginCommit. The caller must apply the batch and call endCommit. prepare can fail with
// [ErrHintsFull], [ErrDiskFull] or [ErrCorrupt], in which case it has added nothing.
func (s *Store) prepare(b *pebble.Batch, r *row, next object.Object) error {
	if r.old.size == 0 && !r.isHint() && !r.ignoresSeal && s.lost.all.Load().seals(r.ref) {
		return ErrSealed
	}
	if err := s.engine.admit(r.old.Object, next); err != nil {
		return err
	}

	size := next.Size()
	r.staged = stagedRow{size: size}
	if r.isHint() {
		if err := s.hints.count(b, r, size); err != nil {
			return err
		}
		updateExpiry(b, r, next)
	} else {
		r.staged.change = s.updateDerivedRows(b, r, next)
		if s.opts.IndexHashes && r.staged.change.Keys == 0 {
			setIndex(b, r, next.Hash(r.ref.Bucket, r.ref.Key))
		}
	}

	s.saveEvicted(b, r, next)

	op := b.SetDeferred(len(r.key), size)
	copy(op.Key, r.key)
	finishOp(op, next.Append(op.Value[:0]), size)

	// Do not cache new keys, so that keys written only once do not evict others. Promises are the
	// exception, because another write follows shortly.
	if !r.isHint() && (r.old.size > 0 || next.IsRegister() && len(next.Siblings) == 0) {
		r.next = r.stripe.cache.CopyOf(r.key, op.Value)
	}

	s.beginCommit(r)
	return nil
}

// beginCommit announces that a batch which changes r is about to be committed. Pebble makes the
// batch visible before endCommit updates the state in memory. In between, the row cache must miss,
// and Root must not adopt the leaves that it reads (invariants 12 and 14). The caller must call
// endCommit afterwards.
func (s *Store) beginCommit(r *row) {
	s.states.get(r.ref.Partition).begin()
	if !r.isHint() {
		r.stripe.cache.Begin()
	}
}

// endCommit updates the in-memory state after the batch that changes r has become visible. If it
// were called earlier, Root could assume that leaves read without the batch already include it.
func (s *Store) endCommit(r *row, seq uint64, change merkle.Node) {
	if seq > 0 {
		r.stripe.last = seq
	}

	s.expiries.lower(r.dropAtMS)

	hintWrites := uint64(0)
	if r.isHint() {
		hintWrites = 1
	} else {
		s.states.get(r.ref.Partition).candidates.lower(r.dueMS)
		if r.old.size == 0 {
			s.filter.Add(r.hash)
		}
		if r.unlisted {
			s.promises.remove(r.ref)
		}
		r.stripe.cache.End(r.hash, r.next, r.oldTag, r.nextTag)
		if invariant.Enabled {
			r.assertCacheUpdated(s.engine)
		}
	}
	s.states.get(r.ref.Partition).end(change, hintWrites)

	if !r.isHint() {
		for _, f := range s.followers {
			f.rowCommitted(r)
		}
	}
}

// updateDerivedRows updates the rows that are derived from the data row r: its Merkle leaf, index
// row, purge candidate row, expiry row, the partition's counts and the rows of the followers. It
// adds the updates to b, and returns the change to the Merkle leaf. next is the row's new object,
// or an absent object if the row is being deleted.
func (s *Store) updateDerivedRows(b *pebble.Batch, r *row, next object.Object) (change merkle.Node) {
	partition := r.ref.Partition
	leaf := merkle.LeafOf(r.hash)
	hash := next.Hash(r.ref.Bucket, r.ref.Key)
	oldHash := r.old.Hash(r.ref.Bucket, r.ref.Key)
	change = merkle.Node{Sum: hash - oldHash}

	if oldHash != 0 {
		r.oldTag = s.tagOf(r.key, oldHash)
	}
	if isHashCacheable(next) {
		r.nextTag = s.tagOf(r.key, hash)
	}

	indexBytes := len(r.key) + keys.LeafBytes - keys.PartitionBytes
	switch {
	case next.Absent():
		change.Keys--
		op := b.DeleteDeferred(indexBytes)
		finishOp(op, keys.AppendIndex(op.Key[:0], partition, leaf, r.ref.Bucket, r.ref.Key), indexBytes)
	case r.old.Absent():
		change.Keys++
		setIndex(b, r, hash)
	}

	op := b.MergeDeferred(keys.LeafBytes, leafValueBytes)
	keys.AppendLeaf(op.Key[:0], partition, leaf)
	finishOp(op, appendLeaf(op.Value[:0], change), leafValueBytes)

	r.dueMS = maxTimeMS
	if !s.promises.recordPromise(b, r, next) {
		status := s.dateOnArrival(r, next)
		updatePurgeRows(b, r, status)
		r.dueMS = status.dueMS()
	}
	updateExpiry(b, r, next)
	s.rowChanged(b, r, next)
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

// maxRecentPuts is the number of superseded puts that the store remembers in order to recognize
// retries. They take about 16 MiB.
const maxRecentPuts = 1 << 17

// recentPutTable maps the operation IDs of recently superseded puts to their dots, so that a retry
// still gets the original dot. It includes dots assigned by any replica. An entry is used only if
// the row covers its dot.
type recentPutTable struct {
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

func newRecentPutTable() *recentPutTable {
	return &recentPutTable{seed: maphash.MakeSeed(), dots: make(map[putID]version.Dot)}
}

func (r *recentPutTable) id(op object.OpID, key []byte) putID {
	return putID{op, maphash.Bytes(r.seed, key)}
}

func (r *recentPutTable) find(id putID) (version.Dot, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d, ok := r.dots[id]
	return d, ok
}

// add records a put, and evicts the oldest entry if the table is full. If the table already has a
// dot for the put and the vector covered includes that dot, the entry is left unchanged.
func (r *recentPutTable) add(id putID, d version.Dot, covered version.Vector) {
	r.mu.Lock()
	defer r.mu.Unlock()

	first, exists := r.dots[id]
	if exists && covered.Covers(first) {
		return
	}

	r.dots[id] = d
	switch {
	case exists:
	case len(r.ring) < maxRecentPuts:
		r.ring = append(r.ring, id)
	default:
		delete(r.dots, r.ring[r.next])
		r.ring[r.next] = id
		r.next = (r.next + 1) % maxRecentPuts
	}
}
