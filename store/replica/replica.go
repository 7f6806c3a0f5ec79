package replica

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/version"
)

var (
	// ErrStaleRing: the sender placed the key by another ring than this node's, or
	// the node keeps nothing of the partition. Nothing happened; exchange maps and
	// try again.
	ErrStaleRing = errors.New("replica: placement differs from this node's ring")
	// ErrGone: the bucket was dropped, and this is the name of its objects up
	// to then. What the request may have left behind is gone with the bucket. The
	// bucket's next incarnation has another name, until the cluster has forgotten that
	// it was dropped.
	ErrGone = errors.New("replica: the bucket was dropped")
	// ErrNoView: the node has no ring yet. Nothing happened.
	ErrNoView = errors.New("replica: the node has no ring yet")
	// ErrLeaving: the node leaves the cluster and keeps no new hints. Nothing
	// happened.
	ErrLeaving = errors.New("replica: the node is leaving the cluster and keeps no new hints")
)

// Replica is this node's copies of keys. It embeds the store, and overrides the methods whose
// result depends on the placement or on dropped buckets. Create it with [New]. Its methods are
// safe for concurrent use.
type Replica struct {
	*store.Store
	self ring.NodeID

	// gate is held for reading while a placement is compared and a copy written,
	// for writing while the view or the buckets change.
	gate     sync.RWMutex
	view     atomic.Pointer[ring.View]
	buckets  atomic.Pointer[bucket.Registry]
	prepared atomic.Pointer[bucket.Prepared]
	changes  atomic.Uint64 // of the three
	drops    atomic.Uint64 // copies that were dropped, or are being; see Undisturbed
}

// New makes the replica of a node. It takes nothing before it has a view.
func New(self ring.NodeID, s *store.Store) *Replica { return &Replica{Store: s, self: self} }

// Self is the node.
func (r *Replica) Self() ring.NodeID { return r.self }

// View is the placement in force, nil before the first SetView.
func (r *Replica) View() *ring.View { return r.view.Load() }

// SetView makes v the placement of every later write. See guarantee 1.
func (r *Replica) SetView(v *ring.View) {
	r.gate.Lock()
	defer r.gate.Unlock()
	if r.view.Swap(v) != v {
		r.changes.Add(1)
	}
}

// Buckets is what this node knows of buckets, nil before the first SetBuckets.
func (r *Replica) Buckets() bucket.Registry {
	if g := r.buckets.Load(); g != nil {
		return *g
	}
	return nil
}

// SetBuckets makes g what this node knows of buckets. See guarantee 2.
func (r *Replica) SetBuckets(g bucket.Registry) {
	r.gate.Lock()
	defer r.gate.Unlock()
	r.buckets.Store(&g)
	r.changes.Add(1)
}

// SetPrepared sets the incarnations that members have prepared. See guarantee 6.
func (r *Replica) SetPrepared(p bucket.Prepared) {
	if old := r.prepared.Load(); old == nil && len(p) == 0 || old != nil && slices.Equal(*old, p) {
		return
	}
	r.gate.Lock()
	defer r.gate.Unlock()
	r.prepared.Store(&p)
	r.changes.Add(1)
}

// CheckSuspended returns [ErrStaleRing] while a later incarnation of the bucket is prepared but not
// yet committed, and otherwise nil.
func (r *Replica) CheckSuspended(stored string) error {
	if p := r.prepared.Load(); p != nil && p.Suspends(stored) && !r.Gone(stored) {
		return fmt.Errorf("%w: the bucket %q is about to get a new incarnation", ErrStaleRing, stored)
	}
	return nil
}

// Changes counts the views and registries of buckets that came into force: while it
// stays the same, what was refused will be refused again.
func (r *Replica) Changes() uint64 { return r.changes.Load() }

// Gone says whether objects that are stored under this bucket name belong to a
// bucket that was dropped, as far as this node knows.
func (r *Replica) Gone(stored string) bool { return r.Buckets().Gone(stored) }

// CheckBucket is [ErrGone] for a bucket that is gone.
func (r *Replica) CheckBucket(stored string) error {
	if r.Gone(stored) {
		return fmt.Errorf("%w: %q", ErrGone, stored)
	}
	return nil
}

// Leaving says whether the view in force has this node as one that leaves.
func (r *Replica) Leaving() bool {
	v := r.View()
	return v != nil && v.Draining(r.self)
}

// Placement is that of a partition in the view in force. It is [ErrNoView]
// before there is one, and [store.ErrInvalid] if there is no such partition.
func (r *Replica) Placement(partition uint32) (ring.Placement, error) {
	v := r.View()
	if v == nil {
		return ring.Placement{}, ErrNoView
	}
	pl, ok := v.At(partition)
	if !ok {
		return pl, fmt.Errorf("%w: there is no partition %d", store.ErrInvalid, partition)
	}
	return pl, nil
}

// Stamp is the placement stamp of a partition in the view in force.
func (r *Replica) Stamp(partition uint32) uint64 { return r.View().Placement(int(partition)).Stamp }

// Check finds the placement of a key whose sender goes by this stamp. It is
// [ErrStaleRing] where this node goes by another, and [ErrGone] for a bucket that was
// dropped.
func (r *Replica) Check(ref object.Ref, stamp uint64) (ring.Placement, error) {
	pl, err := r.Placement(ref.Partition)
	switch {
	case err != nil:
		return pl, err
	case ring.Partition(ref.Bucket, ref.Key, r.View().Ring().Config().Partitions) != int(ref.Partition):
		return ring.Placement{}, fmt.Errorf("%w: the key is not of partition %d", store.ErrInvalid, ref.Partition)
	case pl.Stamp != stamp:
		return pl, StaleRing(ref.Partition)
	}
	return pl, r.CheckBucket(ref.Bucket)
}

// checkWrite is Check for who is about to write, under the gate. A peer that knows
// a closed bucket to be open again, or forgotten, exchanges maps with this node and
// asks once more.
func (r *Replica) checkWrite(ref object.Ref, stamp uint64) (ring.Placement, error) {
	pl, err := r.Check(ref, stamp)
	if err == nil && r.Buckets().Closed(ref.Bucket) {
		err = fmt.Errorf("%w: the bucket %q is about to be forgotten", ErrStaleRing, ref.Bucket)
	}
	return pl, err
}

// StaleRing is [ErrStaleRing] for a partition.
func StaleRing(partition uint32) error {
	return fmt.Errorf("%w: partition %d", ErrStaleRing, partition)
}

// Under runs do while the view in force has this stamp; it is [ErrStaleRing]
// otherwise, and [ErrGone] for a bucket that was dropped. do must not call the
// methods of the replica that write.
func (r *Replica) Under(ref object.Ref, stamp uint64, do func() error) error {
	r.gate.RLock()
	defer r.gate.RUnlock()
	if _, err := r.checkWrite(ref, stamp); err != nil {
		return err
	}
	return do()
}

// Merge merges an object into this node's copy while the view in force still has
// this stamp, which must have been read before the object was. It is
// [ErrStaleRing] otherwise, and [ErrGone] for a bucket that was dropped. The
// caller waits for the result to be durable.
func (r *Replica) Merge(ref object.Ref, stamp uint64, o object.Object) (object.Written, error) {
	return r.write(ref, stamp, r.self, func() (object.Written, error) { return r.Store.Merge(ref, o) })
}

// MergeOver is [Replica.Merge] of an object that has replaced base at another replica.
func (r *Replica) MergeOver(ref object.Ref, stamp uint64, o, base object.Object) (object.Written, error) {
	return r.write(ref, stamp, r.self, func() (object.Written, error) { return r.Store.MergeOver(ref, o, base) })
}

// Update puts what make makes of this node's copy, in one atomic step of the key.
// Its errors are those of [Replica.Merge], of the store and of make.
func (r *Replica) Update(ref object.Ref, stamp uint64, op object.OpID, make store.Maker) (object.Written, error) {
	return r.write(ref, stamp, r.self, func() (object.Written, error) {
		if err := r.CheckSuspended(ref.Bucket); err != nil {
			return object.Written{}, err
		}
		return r.Store.Update(ref, op, make)
	})
}

// MergeHint merges an object into the hint that this node keeps for another, which
// must be a replica of the partition. Its errors are those of [Replica.Merge], of the
// store, and [ErrLeaving], unless this node keeps the partition too.
func (r *Replica) MergeHint(target ring.NodeID, ref object.Ref, stamp uint64, o object.Object) (object.Written, error) {
	return r.write(ref, stamp, target, func() (object.Written, error) { return r.Store.MergeHint(target, ref, o) })
}

// PutHint is a put within the hint for another node.
func (r *Replica) PutHint(target ring.NodeID, ref object.Ref, stamp uint64, c version.Vector, s object.Sibling) (object.Written, error) {
	return r.write(ref, stamp, target, func() (object.Written, error) {
		if err := r.CheckSuspended(ref.Bucket); err != nil {
			return object.Written{}, err
		}
		return r.Store.PutHint(target, ref, c, s)
	})
}

// write writes this node's copy, or that of target.
func (r *Replica) write(ref object.Ref, stamp uint64, target ring.NodeID, write func() (object.Written, error)) (object.Written, error) {
	r.gate.RLock()
	defer r.gate.RUnlock()
	pl, err := r.checkWrite(ref, stamp)
	switch {
	case err != nil:
		return object.Written{}, err
	case !pl.Keeps(target):
		return object.Written{}, StaleRing(ref.Partition)
	case target != r.self && !pl.Keeps(r.self) && r.Leaving():
		return object.Written{}, ErrLeaving
	}
	return write()
}

// Read reads this node's copy of a key under a stamp by which the node keeps the
// partition; it is [ErrStaleRing] once that is not the one in force.
func (r *Replica) Read(ref object.Ref, stamp uint64) (o object.Object, err error) {
	stale := r.Undisturbed(func() error {
		if r.Stamp(ref.Partition) != stamp {
			return StaleRing(ref.Partition)
		}
		o, err = r.Store.Get(ref)
		return nil
	})
	if stale != nil {
		return object.Object{}, stale
	}
	return o, err
}

// Recalls reports whether [Replica.Read] is known to give an object with that hash. False says nothing.
func (r *Replica) Recalls(ref object.Ref, stamp, hash uint64) bool {
	drops := r.drops.Load() // see Undisturbed
	return r.Stamp(ref.Partition) == stamp && r.Store.Recalls(ref, hash) && r.drops.Load() == drops
}

// Undisturbed runs read, which compares stamps and then reads copies, again and again
// until no copy was dropped meanwhile, or it fails. Reads do not take the gate, so the
// view may change between the comparison and the read, and the copy may even be
// dropped: then the answer could be an absence that no owner vouches for. A drop that
// has deleted anything before the read ended is counted by then. If it was counted
// before the comparison too, so was its view in force, and the stamp is refused.
func (r *Replica) Undisturbed(read func() error) error {
	for {
		drops := r.drops.Load()
		if err := read(); err != nil || r.drops.Load() == drops {
			return err
		}
	}
}

// DropPartition deletes this node's copy of a partition while the view in force has
// this stamp for it and the node keeps nothing of the partition under it. It is
// [ErrStaleRing], and nothing is deleted, where that is not so.
//
// No row of the copy is written meanwhile: under one view either everybody may write
// the copy or nobody. No read that began while the node kept the partition takes what
// is left for the copy; see [Replica.Undisturbed]. Hints are other nodes' copies: they
// stay, and are written as ever.
func (r *Replica) DropPartition(partition uint32, stamp uint64) error {
	r.gate.RLock()
	defer r.gate.RUnlock()
	pl, err := r.Placement(partition)
	if err != nil {
		return err
	}
	if pl.Stamp != stamp || pl.Keeps(r.self) {
		return StaleRing(partition)
	}
	r.drops.Add(1) // before the first row goes
	return r.Store.DropPartition(partition)
}

// Get reads this node's object of a key, whatever the placement. What is of a dropped
// bucket is absent. See guarantee 5 for registers.
func (r *Replica) Get(ref object.Ref) (object.Object, error) {
	if r.Gone(ref.Bucket) {
		return object.Object{}, nil
	}
	o, err := r.Store.Get(ref)
	if err != nil || !o.IsRegister() {
		return o, err
	}
	w, err := r.Store.Merge(ref, object.Object{}) // which changes nothing, and has a Wait
	if err != nil {
		return object.Object{}, err
	}
	return w.Object, w.Wait()
}

// KeyDigests are the store's without the keys of dropped buckets.
func (r *Replica) KeyDigests(partition uint32, leaf uint16, after object.Ref) iter.Seq2[object.Digest, error] {
	return without(r, r.Store.KeyDigests(partition, leaf, after), func(d object.Digest) string { return d.Ref.Bucket })
}

// Scan ranges over the objects of a partition without those of dropped buckets. See guarantee 5
// for registers.
func (r *Replica) Scan(partition uint32, after object.Ref) iter.Seq2[object.Entry, error] {
	return func(yield func(object.Entry, error) bool) {
		synced := false // once will do: the scan sees the partition as it was when it began
		for e, err := range without(r, r.Store.Scan(partition, after), func(e object.Entry) string { return e.Ref.Bucket }) {
			if err == nil && !synced && e.Object.IsRegister() {
				synced, err = true, r.Sync()
			}
			if !yield(e, err) || err != nil {
				return
			}
		}
	}
}

// Candidates are the store's without the keys of dropped buckets, which are deleted
// without a purge.
func (r *Replica) Candidates(partition uint32, after object.Ref, dueBeforeMS int64) iter.Seq2[store.Candidate, error] {
	return without(r, r.Store.Candidates(partition, after, dueBeforeMS), func(c store.Candidate) string { return c.Ref.Bucket })
}

// without leaves out what is of buckets that are gone.
func without[T any](r *Replica, all iter.Seq2[T, error], bucketOf func(T) string) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for one, err := range all {
			if err == nil && r.Gone(bucketOf(one)) {
				continue
			}
			if !yield(one, err) {
				return
			}
		}
	}
}
