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

// stripeCount is how many locks the keys of a store share.
const stripeCount = 1024

// stripe guards the read-merge-write of the keys that fall into it.
type stripe struct {
	mu sync.Mutex
	// last is the engine's sequence number of the last commit under mu.
	last  uint64
	cache rowCache
	_     [24]byte // cache lines of its own
}

// lockRows locks the stripe for a change to any of its rows. The cache must be made to forget them.
func (s *stripe) lockRows() {
	s.mu.Lock()
	s.cache.begin()
}

func (s *stripe) unlockRows() {
	s.cache.endForgotten()
	s.mu.Unlock()
}

// row is a data row or a hint row under its key's lock, with the object that
// it holds.
type row struct {
	ref    object.Ref
	target [targetBytes]byte // of a hint row; zero for a data row
	key    []byte            // of the row
	hash   uint64            // of the name
	stripe *stripe
	old    stored
	// unlisted: old is a promise without its candidate row.
	unlisted bool
	// recalled: old was not read. It is bare, and its size is too small.
	recalled bool

	// For the cache, once the batch is applied.
	next            cachedRow
	oldTag, nextTag tag
}

// hint reports whether r is a hint row.
func (r *row) hint() bool { return r.target != [targetBytes]byte{} }

var rows = sync.Pool{New: func() any { return new(row) }}

// lock takes the key's lock and reads the object of its data row. It must be
// released unless there is an error.
func (s *Store) lock(ref object.Ref) (*row, error) { return s.lockExpecting(ref, object.Object{}) }

// lockExpecting is lock, but takes base for the row's object if the hash cache knows it to be that.
// base is bare, or absent.
func (s *Store) lockExpecting(ref object.Ref, base object.Object) (*row, error) {
	if err := s.intercept(CallWrite, ref); err != nil {
		return nil, err
	}
	r := rows.Get().(*row)
	r.ref, r.key = ref, appendDataKey(r.key[:0], ref)
	return s.lockRow(r, nameHash(r.key), base)
}

// lockHint does the same with the hint row of a key.
func (s *Store) lockHint(target [targetBytes]byte, ref object.Ref) (*row, error) {
	if target == ([targetBytes]byte{}) {
		return nil, fmt.Errorf("%w: hint for nobody", ErrInvalid)
	}
	r := rows.Get().(*row)
	r.ref, r.target, r.key = ref, target, appendHintKey(r.key[:0], target, ref)
	return s.lockRow(r, nameHash(r.key[targetBytes:]), object.Object{})
}

// lockRow does what lockExpecting does for a row whose key is set. All rows of a key
// share one lock.
func (s *Store) lockRow(r *row, hash uint64, base object.Object) (*row, error) {
	if !s.gate.enter() {
		r.free()
		return nil, ErrClosed
	}
	r.hash, r.stripe = hash, &s.stripes[hash%stripeCount]
	r.stripe.mu.Lock()
	err := s.checkRef(r.ref, hash)
	if err == nil && !r.hint() {
		err = s.surveys.check(r.ref, true)
	}
	switch {
	case err != nil:
	case r.hint():
		r.old, err = s.load(r.key)
	case !base.Absent() && s.recalls(r.key, hash, base.Hash(r.ref.Bucket, r.ref.Key)):
		r.old, r.recalled = stored{Object: base, size: base.Size()}, true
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

// release gives back the key's lock and all that the row holds.
func (s *Store) release(r *row) {
	r.stripe.mu.Unlock()
	_ = r.old.close() // it only gives back memory
	r.free()
	s.gate.leave()
}

// free makes the row's memory fit for the next one.
func (r *row) free() {
	*r = row{key: r.key}
	rows.Put(r)
}

// own is o with every value that it has from the stored object copied out of
// the engine's memory.
func (r *row) own(o object.Object) object.Object {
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

// Put writes a sibling under a dot that it mints, superseding what the context
// c covers: it is [Store.Update] with a constant. If the operation of the sibling
// is stored already, or was stored lately, nothing changes and the answer bears
// the dot of the first time.
//
// The errors of [object.Object.Update] come through; others are [ErrInvalid],
// [ErrDiskFull], [ErrCorrupt] and [ErrClosed]. After an error nothing has been
// written. Section 4.4 of the Dynamo paper, with dotted version vectors.
func (s *Store) Put(ref object.Ref, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
	return s.Update(ref, sib.Op, constant(c, sib))
}

// Maker makes what a put writes of the object that a replica holds and the dot
// that the put gets: the context that it supersedes by, and the sibling, of which
// the dot and the operation are set by the store. It runs under the key's lock, so
// it must be quick and call no method of the store. It may run more than once, with
// another dot each time; the last result counts. The object must not be changed,
// and neither it nor its values may be kept or be part of the sibling: their memory
// is the engine's. It is an alias, so that others can declare Update without this package.
type Maker = func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error)

// constant makes the same of every object.
func constant(c version.Vector, sib object.Sibling) Maker {
	return func(object.Object, version.Dot) (version.Vector, object.Sibling, error) { return c, sib, nil }
}

// Update is a put of what make makes of the stored object, in one atomic step of
// the key. If the operation op, where it is not zero, is stored already, or was
// stored lately, nothing changes, make is not called, and the answer bears the dot
// of the first time. An error of make comes through as it is; the others are those
// of [Store.Put]. After an error nothing has been written.
func (s *Store) Update(ref object.Ref, op object.OpID, make Maker) (object.WriteResult, error) {
	r, err := s.lock(ref)
	if err != nil {
		return object.WriteResult{}, err
	}
	defer s.release(r)
	return s.update(r, op, make)
}

// put does what Put does with a row that is locked.
func (s *Store) put(r *row, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
	return s.update(r, sib.Op, constant(c, sib))
}

// update does what Update does with a row that is locked.
func (s *Store) update(r *row, op object.OpID, make Maker) (object.WriteResult, error) {
	if d, known := s.answered(r, op); known {
		s.counts.retries.Add(1)
		return s.unchanged(r, d), nil
	}
	c, sib, err := s.made(r, make)
	if err != nil {
		return object.WriteResult{}, err
	}
	sib.Op = op
	next, err := r.old.Update(c, sib, s.opts.Limits)
	if err != nil {
		if errors.Is(err, object.ErrDotReused) {
			s.forgetActor(r)
		}
		return object.WriteResult{}, err
	}
	wait, err := s.commit(r, next)
	if err != nil {
		return object.WriteResult{}, err
	}
	if r.hint() {
		s.actors.keep(r.key, sib.Dot)
	}
	w := object.WriteResult{Object: r.own(next), Dot: sib.Dot, Changed: true, Wait: wait, OnDurable: s.then(next)}
	if recallable(r.old.Object) && replaceable(r.old.Object, next) {
		w.Base = r.old.WithoutValues()
	}
	return s.delay.apply(w), nil
}

// made is what make makes of a locked row, with its dot. What the writer has seen
// of the key is known only then; if it is more of the dot's actor than the row
// shows, the dot has to come from one that has forgotten nothing.
func (s *Store) made(r *row, make Maker) (version.Vector, object.Sibling, error) {
	var claimed version.Vector
	for {
		dot, err := s.mint(r, claimed)
		if err != nil {
			return nil, object.Sibling{}, err
		}
		seen, sib, err := make(r.old.Object, dot)
		if err != nil {
			return nil, object.Sibling{}, err
		}
		sib.Dot = dot
		if !forgot(dot.Actor, r.old.Vector, seen) || !forgot(dot.Actor, claimed, seen) {
			return seen, sib, nil
		}
		claimed = version.Merge(claimed, seen)
	}
}

// mint makes a new dot for a row, by an actor that has forgotten nothing of it.
func (s *Store) mint(r *row, claimed version.Vector) (version.Dot, error) {
	if r.hint() {
		return s.actors.mintHint(r.key, r.ref.Partition, r.old.Vector, claimed)
	}
	return s.actors.mint(r.key, r.ref.Partition, r.old.Vector, claimed)
}

// forgetActor gives up the actor that would mint for a row.
func (s *Store) forgetActor(r *row) {
	if r.hint() {
		s.actors.dropHint(r.key)
	} else {
		s.actors.drop(r.ref.Partition)
	}
}

// answered looks for an earlier run of the same put in what the row knows: a
// sibling, stamped here or by another replica, or one that was superseded. The dot
// of the latter may have been forgotten; then it is zero.
func (s *Store) answered(r *row, op object.OpID) (d version.Dot, known bool) {
	if op.IsZero() {
		return version.Dot{}, false
	}
	if d, known = r.old.FindOp(op); d.Seq > 0 {
		return d, true
	}
	// A row that was dropped in between does not hold what was answered then.
	if old, ok := s.recent.find(s.recent.id(op, r.key)); ok && r.old.Vector.Covers(old) {
		return old, true
	}
	return version.Dot{}, known
}

// remember keeps the operations of those siblings of a row's object, or of one
// that was merged into it, that next no longer has. The siblings that it has
// answer for themselves, for as long as they are there.
func (s *Store) remember(r *row, from, next object.Object) {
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

// Merge takes in what another replica holds of a key. It is idempotent,
// commutative and associative, as [object.Merge] is, and has no limits: the
// errors are [ErrInvalid], [ErrDiskFull], [ErrCorrupt] and [ErrClosed], after
// which nothing has been written.
func (s *Store) Merge(ref object.Ref, obj object.Object) (object.WriteResult, error) {
	return s.MergeOver(ref, obj, object.Object{})
}

// MergeOver is [Store.Merge] of an object that has replaced base at another replica, as
// [object.Written].Base gives it. The outcome is the same, but where the store [Store.Recalls]
// that it has base too, it does not read the key.
func (s *Store) MergeOver(ref object.Ref, obj, base object.Object) (object.WriteResult, error) {
	if !replaceable(base, obj) {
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

// merge does what Merge does with a row that is locked.
func (s *Store) merge(r *row, obj object.Object) (object.WriteResult, error) {
	if obj.Equal(r.old.Object) { // no need to copy what the caller has
		return object.WriteResult{Object: obj, Wait: s.waitFor(r.stripe.last)}, nil
	}
	next := object.Merge(r.old.Object, obj)
	if next.Equal(r.old.Object) {
		s.remember(r, obj, next)
		return s.unchanged(r, version.Dot{}), nil
	}
	wait, err := s.commit(r, next)
	if err != nil {
		return object.WriteResult{}, err
	}
	s.remember(r, obj, next)
	return s.delay.apply(object.WriteResult{Object: r.own(next), Changed: true, Wait: wait, OnDurable: s.then(next)}), nil
}

// synchronous reports whether a write of the object waits for the disk. A vote must outlast
// a crash, whatever the durability of puts.
func (s *Store) synchronous(o object.Object) bool { return s.opts.Durability == Sync || o.IsRegister() }

// then is the Then of a write that has stored the object.
func (s *Store) then(o object.Object) func(func(error)) {
	if s.synchronous(o) {
		return s.thenSynced
	}
	return func(then func(error)) { then(nil) }
}

// unchanged is the answer to a write that the key holds already.
func (s *Store) unchanged(r *row, d version.Dot) object.WriteResult {
	return object.WriteResult{Object: r.own(r.old.Object), Dot: d, Wait: s.waitFor(r.stripe.last)}
}

// commit stores the new object of a row, with the rows that follow from it, in
// one batch. The error is [ErrHintsFull] or [ErrDiskFull]; then nothing was
// written.
func (s *Store) commit(r *row, next object.Object) (wait func() error, err error) {
	b, size, change, err := s.prepare(r, next)
	if err != nil {
		return nil, err
	}
	var seq uint64
	if s.synchronous(next) {
		seq, wait = s.applySynced(b)
	} else {
		seq, wait = s.apply(b)
	}
	s.applied(r, seq, change)
	if r.hint() {
		s.counts.hintsStored.Add(1)
	}
	if standingOf(next).tombstones {
		s.garbage.add(r.garbageOf(), int64(r.old.size-size))
	}
	s.remember(r, r.old.Object, next)
	return wait, nil
}

// prepare makes the batch that stores the new object of a row, and announces it to
// the partition: it is to be applied. size is that of the row's new value, change what
// the batch does to the leaf. The errors are those of commit.
func (s *Store) prepare(r *row, next object.Object) (b *pebble.Batch, size int, change merkle.Node, err error) {
	if err := s.admit(r.old.Object, next); err != nil {
		return nil, 0, change, err
	}
	b, size = s.db.NewBatch(), next.Size()
	if r.hint() {
		if err := s.countHint(b, r, size); err != nil {
			_ = b.Close() // it only gives back memory
			return nil, 0, change, err
		}
		countExpiry(b, r, next)
	} else {
		change = s.countData(b, r, next)
		if s.opts.IndexHashes && change.Keys == 0 {
			setIndex(b, r, next.Hash(r.ref.Bucket, r.ref.Key))
		}
	}
	op := b.SetDeferred(len(r.key), size)
	copy(op.Key, r.key)
	filled(op, next.Append(op.Value[:0]), size)
	// Keys that are written only once must not displace others. A promise has a sequel.
	if !r.hint() && (r.old.size > 0 || next.IsRegister() && len(next.Siblings) == 0) {
		r.next = r.stripe.cache.copyOf(r.key, op.Value)
	}
	s.announce(r)
	return b, size, change, nil
}

// announce precedes the commit of a batch that changes a row; applied must follow it.
func (s *Store) announce(r *row) {
	s.states.of(r.ref.Partition).begin()
	if !r.hint() {
		r.stripe.cache.begin()
	}
}

// applied takes note that the batch which changes a row, announced to its
// partition before, can be read now. Were it told earlier, Root could take the
// leaves without the batch for those with it.
func (s *Store) applied(r *row, seq uint64, change merkle.Node) {
	if seq > 0 {
		r.stripe.last = seq
	}
	hintWrites := uint64(0)
	if r.hint() {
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
	s.states.of(r.ref.Partition).end(change, hintWrites)
}

// countData adds to the batch what keeps a partition's leaves, index,
// candidates, counts and expiries true, and returns what it changes the leaf by.
// The row goes if next is absent.
func (s *Store) countData(b *pebble.Batch, r *row, next object.Object) (change merkle.Node) {
	partition, leaf := r.ref.Partition, merkle.LeafOf(r.hash)
	hash, oldHash := next.Hash(r.ref.Bucket, r.ref.Key), r.old.Hash(r.ref.Bucket, r.ref.Key)
	change = merkle.Node{Sum: hash - oldHash}
	if oldHash != 0 {
		r.oldTag = s.tagOf(r.key, oldHash)
	}
	if recallable(next) {
		r.nextTag = s.tagOf(r.key, hash)
	}
	indexBytes := len(r.key) + leafBytes - partitionBytes
	switch {
	case next.Absent():
		change.Keys--
		op := b.DeleteDeferred(indexBytes)
		filled(op, appendIndexKey(op.Key[:0], partition, leaf, r.ref.Bucket, r.ref.Key), indexBytes)
	case r.old.Absent():
		change.Keys++
		setIndex(b, r, hash)
	}
	op := b.MergeDeferred(leafBytes, leafValueBytes)
	appendLeafKey(op.Key[:0], partition, leaf)
	filled(op, appendLeaf(op.Value[:0], change), leafValueBytes)
	if !s.notePromise(b, r, next) {
		countStanding(b, r, standingOf(next))
	}
	countExpiry(b, r, next)
	return change
}

// filled finishes a record of a batch whose bytes were written in place, and
// so must be as many as was said.
func filled(op *pebble.DeferredBatchOp, written []byte, size int) {
	if len(written) != size {
		panic(fmt.Errorf("store: encoding of %d bytes where %d were counted", len(written), size))
	}
	_ = op.Finish() // fails for indexed batches alone
}

// recentPuts is how many superseded puts a store remembers to answer retries
// by. They take about 16 MiB.
const recentPuts = 1 << 17

// recent remembers the dots of puts by their operations when their values were
// superseded last, so that a retry of a put gets the same dot even then. It
// does not matter which replica stamped the put. A row answers a retry by it
// only if it covers the dot.
type recent struct {
	seed maphash.Seed

	mu   sync.Mutex
	dots map[putID]version.Dot
	ring []putID // in the order of arrival; the oldest is at next once it is full
	next int
}

// putID names a put to a row. The row's key takes part as a keyed hash, which a client cannot
// make collide.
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

// add remembers a put, and forgets the oldest when there are too many. Of two
// stampings it keeps the first, if that is one that the row covers.
func (r *recent) add(id putID, d version.Dot, covered version.Vector) {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, again := r.dots[id]
	if again && covered.Covers(first) {
		return
	}
	r.dots[id] = d
	switch {
	case again:
	case len(r.ring) < recentPuts:
		r.ring = append(r.ring, id)
	default:
		delete(r.dots, r.ring[r.next])
		r.ring[r.next] = id
		r.next = (r.next + 1) % recentPuts
	}
}
