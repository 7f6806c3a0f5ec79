package replica

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"starling/internal/invariant"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/table"
	"starling/store/version"
)

var (
	// ErrStaleRing is returned if the sender routed the request using a different ring than this
	// node's, or if the partition is not assigned to this node. The request had no effect. The
	// sender should exchange cluster maps with this node and retry.
	ErrStaleRing = errors.New("replica: placement differs from this node's ring")
	// ErrGone is returned for the stored name of a bucket that has been dropped. Anything that the
	// request may have written is deleted with the bucket. The bucket's next incarnation uses a
	// different stored name, until the cluster has forgotten the drop.
	ErrGone = errors.New("replica: the bucket was dropped")
	// ErrNoView is returned before the node has a ring. The request had no effect.
	ErrNoView = errors.New("replica: the node has no ring yet")
	// ErrLeaving is returned for a hint if the node is leaving the cluster. The request had no
	// effect.
	ErrLeaving = errors.New("replica: the node is leaving the cluster and does not accept new hints")
)

// Replica provides access to the data that this node stores. It embeds the store and overrides the
// methods whose results depend on the placement or on dropped buckets. Create it with [New]. Its
// methods are safe for concurrent use.
type Replica struct {
	*store.Store
	self ring.NodeID

	// gate is read-locked while a write checks its placement hash and is applied. It is
	// write-locked while the view or the buckets change.
	gate     sync.RWMutex
	holds    holds
	view     atomic.Pointer[ring.View]
	buckets  atomic.Pointer[bucket.Registry]
	prepared atomic.Pointer[bucket.Prepared]
	changes  atomic.Uint64 // number of changes to view, buckets and prepared
	drops    atomic.Uint64 // number of partition drops started; see RetryIfDropped
}

// New returns the Replica for the node self. It rejects all writes until [Replica.SetView] is
// called.
func New(self ring.NodeID, s *store.Store) *Replica { return &Replica{Store: s, self: self} }

// Self returns the ID of this node.
func (r *Replica) Self() ring.NodeID { return r.self }

// View returns the current ring view, or nil before the first call to SetView.
func (r *Replica) View() *ring.View { return r.view.Load() }

// SetView installs the view that all later writes are checked against. See guarantee 1 in the
// package comment.
func (r *Replica) SetView(v *ring.View) {
	r.gate.Lock()
	defer r.gate.Unlock()
	if r.view.Swap(v) != v {
		r.changes.Add(1)
	}
}

// Buckets returns the current bucket registry, or nil before the first call to SetBuckets.
func (r *Replica) Buckets() bucket.Registry {
	if g := r.buckets.Load(); g != nil {
		return *g
	}
	return nil
}

// Properties returns the properties of the bucket with the given stored name, according to this
// node's registry. An undeclared bucket has the default properties.
func (r *Replica) Properties(stored string) bucket.Properties {
	g := r.Buckets()
	switch {
	case stored == bucket.Tokens:
		return bucket.Properties{Mode: datatype.Linearizable}
	case len(g) == 0:
		return bucket.Properties{}
	}

	name, incarnation, ok := bucket.ParseStoredName(stored)
	if record := g.Find(name); ok && record.Incarnation == incarnation {
		return record.Properties
	}
	return bucket.Properties{}
}

// Schema returns the schema of a table, given its stored name, and nil for any other bucket.
func (r *Replica) Schema(stored string) *table.Schema {
	if !strings.HasSuffix(stored, tableSuffix) { // This spares most writes the lookup.
		return nil
	}

	props := r.Properties(stored)
	return props.Schema()
}

var tableSuffix = ring.WithDelimiter("", table.Delimiter)

// SetBuckets installs a new bucket registry, and starts and stops the journals of its change
// feeds, its indexes and the meters of its quotas. See guarantee 2 in the package comment.
func (r *Replica) SetBuckets(g bucket.Registry) {
	r.gate.Lock()
	defer r.gate.Unlock()

	journals := map[string]store.JournalConfig{}
	for _, b := range g {
		if b.Feed != 0 {
			journals[b.StoredName()] = store.JournalConfig{
				ID:        b.Feed,
				Mode:      b.Properties.Mode,
				Retention: b.Properties.Changes,
			}
		}
	}

	r.Journals().Configure(journals, g.IsDropped)
	r.Indexes().Configure(g)
	r.Meters().Configure(g)
	r.buckets.Store(&g)
	r.changes.Add(1)
}

// SetPrepared sets the bucket incarnations that members have prepared but not committed. See
// guarantee 6 in the package comment.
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
	if p := r.prepared.Load(); p != nil && p.Suspends(stored) && !r.IsDropped(stored) {
		return fmt.Errorf("%w: bucket %q is suspended while a new incarnation is being committed",
			ErrStaleRing, stored)
	}
	return nil
}

// ChangeCount returns a counter that increases whenever the view or the bucket state changes. There
// is no point in retrying a rejected request until the counter has changed.
func (r *Replica) ChangeCount() uint64 { return r.changes.Load() }

// IsDropped reports whether the stored bucket name belongs to a dropped bucket, according to this
// node's registry.
func (r *Replica) IsDropped(stored string) bool { return r.Buckets().IsDropped(stored) }

// CheckBucket returns [ErrGone] if the stored bucket name belongs to a dropped bucket.
func (r *Replica) CheckBucket(stored string) error {
	if r.IsDropped(stored) {
		return fmt.Errorf("%w: %q", ErrGone, stored)
	}
	return nil
}

// IsLeaving reports whether this node is leaving the cluster in the current view.
func (r *Replica) IsLeaving() bool {
	v := r.View()
	return v != nil && v.IsDraining(r.self)
}

// Placement returns the placement of a partition in the current view. It returns [ErrNoView] if
// there is no view yet, and [store.ErrInvalid] if the partition does not exist.
func (r *Replica) Placement(partition uint32) (ring.Placement, error) {
	v := r.View()
	if v == nil {
		return ring.Placement{}, ErrNoView
	}

	pl, ok := v.LookupPlacement(partition)
	if !ok {
		return pl, fmt.Errorf("%w: partition %d does not exist", store.ErrInvalid, partition)
	}
	return pl, nil
}

// PlacementHash returns the placement hash of a partition in the current view.
func (r *Replica) PlacementHash(partition uint32) uint64 {
	return r.View().Placement(int(partition)).Hash
}

// Check returns the placement of a key after validating the sender's placement hash. It returns
// [ErrStaleRing] if this node's hash differs, and [ErrGone] if the bucket has been dropped.
func (r *Replica) Check(ref object.Ref, placementHash uint64) (ring.Placement, error) {
	pl, err := r.Placement(ref.Partition)
	switch {
	case err != nil:
		return pl, err
	case ring.Partition(ref.Bucket, ref.Key, r.View().Ring().Config().Partitions) != int(ref.Partition):
		return ring.Placement{}, fmt.Errorf("%w: key does not belong to partition %d",
			store.ErrInvalid, ref.Partition)
	case pl.Hash != placementHash:
		return pl, StaleRingError(ref.Partition)
	}

	return pl, r.CheckBucket(ref.Bucket)
}

// checkWrite is like Check, but also rejects writes to a closed bucket. The gate must be held. If
// the sender has already seen the bucket reopened or forgotten, ErrStaleRing makes it exchange
// cluster maps with this node and retry.
func (r *Replica) checkWrite(ref object.Ref, placementHash uint64) (ring.Placement, error) {
	pl, err := r.Check(ref, placementHash)
	if err == nil && r.Buckets().IsClosed(ref.Bucket) {
		err = fmt.Errorf("%w: dropped bucket %q is being removed from the cluster map",
			ErrStaleRing, ref.Bucket)
	}
	return pl, err
}

// StaleRingError returns an error that wraps [ErrStaleRing] and names the partition.
func StaleRingError(partition uint32) error {
	return fmt.Errorf("%w: partition %d", ErrStaleRing, partition)
}

// WithPlacement calls do while holding the gate, so that the view cannot change. It returns
// [ErrStaleRing] if placementHash is not current, and [ErrGone] if the bucket has been dropped. do
// must not call the Replica's write methods.
func (r *Replica) WithPlacement(ref object.Ref, placementHash uint64, do func() error) error {
	r.enterGate()
	defer r.gate.RUnlock()
	if _, err := r.checkWrite(ref, placementHash); err != nil {
		return err
	}
	return do()
}

// Merge merges o into the local replica. The caller must have obtained placementHash before reading
// o. Merge returns [ErrStaleRing] if the hash is no longer current, and [ErrGone] if the bucket has
// been dropped. The caller is responsible for waiting until the result is durable.
func (r *Replica) Merge(ref object.Ref, placementHash uint64, o object.Object) (object.WriteResult, error) {
	return r.write(ref, placementHash, r.self, func() (object.WriteResult, error) { return r.Store.Merge(ref, o) })
}

// MergeVote is like [Replica.Merge] for a vote on a register. A vote can decide a new write, so a
// suspended bucket accepts only reads, for which o is absent, and the votes that only finish
// transactions.
func (r *Replica) MergeVote(
	ref object.Ref, placementHash uint64, o object.Object, isCleanup bool,
) (object.WriteResult, error) {
	return r.write(ref, placementHash, r.self, func() (object.WriteResult, error) {
		if err := r.CheckSuspended(ref.Bucket); err != nil && !o.Absent() && !isCleanup {
			return object.WriteResult{}, err
		}
		return r.Store.Merge(ref, o)
	})
}

// MergeOver is like [Replica.Merge] for an object that replaced base on another replica.
func (r *Replica) MergeOver(ref object.Ref, placementHash uint64, o, base object.Object) (object.WriteResult, error) {
	return r.write(ref, placementHash, r.self, func() (object.WriteResult, error) {
		return r.Store.MergeOver(ref, o, base)
	})
}

// A Write is one write of [Replica.Apply], with the placement hash that its sender used.
type Write struct {
	store.Write
	PlacementHash uint64
}

// Apply performs many writes to the local replica; see [store.Store.Apply]. Each write is checked
// as by [Replica.Update] or [Replica.Merge], and is committed before the gate is released.
func (r *Replica) Apply(writes []Write) {
	// Release the gate regularly. A new view waits for it, and all other writes wait for that view.
	for group := range slices.Chunk(writes, store.MaxGroupWrites) {
		r.applyGroup(group)
	}
}

func (r *Replica) applyGroup(writes []Write) {
	accepted := make([]*store.Write, 0, len(writes))
	r.enterGate()
	defer r.gate.RUnlock()

	for i := range writes {
		w := &writes[i]
		if w.Err = r.checkTarget(w.Ref, w.PlacementHash, r.self); w.Err == nil && w.Update != nil {
			w.Err = r.CheckSuspended(w.Ref.Bucket)
		}
		if w.Err == nil {
			accepted = append(accepted, &w.Write)
		}
	}
	r.Store.Apply(accepted)
}

// Update atomically replaces the local object with the result of calling update on it. It returns
// the same errors as [Replica.Merge], and any error from the store or from update.
func (r *Replica) Update(
	ref object.Ref, placementHash uint64, op object.OpID, update store.UpdateFunc,
) (object.WriteResult, error) {
	return r.write(ref, placementHash, r.self, func() (object.WriteResult, error) {
		if err := r.CheckSuspended(ref.Bucket); err != nil {
			return object.WriteResult{}, err
		}
		return r.Store.Update(ref, op, update)
	})
}

// MergeHint merges o into the hint that this node stores for target, which must be a replica of the
// partition. It returns the same errors as [Replica.Merge]. It also returns [ErrLeaving] if this
// node is leaving and is not itself a replica of the partition.
func (r *Replica) MergeHint(
	target ring.NodeID, ref object.Ref, placementHash uint64, o object.Object,
) (object.WriteResult, error) {
	return r.write(ref, placementHash, target, func() (object.WriteResult, error) {
		return r.Store.Hints().Merge(target, ref, o)
	})
}

// PutHint applies a put to the hint that this node stores for target.
func (r *Replica) PutHint(
	target ring.NodeID, ref object.Ref, placementHash uint64, c version.Vector, s object.Sibling,
) (object.WriteResult, error) {
	return r.write(ref, placementHash, target, func() (object.WriteResult, error) {
		if err := r.CheckSuspended(ref.Bucket); err != nil {
			return object.WriteResult{}, err
		}
		return r.Store.Hints().Put(target, ref, c, s)
	})
}

// UpdateHint is like [Replica.Update] for the hint that this node stores for target.
func (r *Replica) UpdateHint(
	target ring.NodeID, ref object.Ref, placementHash uint64, update store.UpdateFunc,
) (object.WriteResult, error) {
	return r.write(ref, placementHash, target, func() (object.WriteResult, error) {
		if err := r.CheckSuspended(ref.Bucket); err != nil {
			return object.WriteResult{}, err
		}
		return r.Store.Hints().Update(target, ref, object.OpID{}, update)
	})
}

// write validates the placement and calls the write function under the gate. target is this node
// for a local write, or the intended replica for a hint.
func (r *Replica) write(
	ref object.Ref, placementHash uint64, target ring.NodeID, write func() (object.WriteResult, error),
) (object.WriteResult, error) {
	r.enterGate()
	defer r.gate.RUnlock()
	if err := r.checkTarget(ref, placementHash, target); err != nil {
		return object.WriteResult{}, err
	}
	return write()
}

// checkTarget returns an error unless this node may store a write for the replica target. The gate
// must be held.
func (r *Replica) checkTarget(ref object.Ref, placementHash uint64, target ring.NodeID) error {
	pl, err := r.checkWrite(ref, placementHash)
	switch {
	case err != nil:
		return err
	case !pl.IsReplica(target):
		return StaleRingError(ref.Partition)
	case target != r.self && !pl.IsReplica(r.self) && r.IsLeaving():
		return ErrLeaving
	}

	return nil
}

// Read returns the local object for a key. placementHash must identify a placement that assigns the
// partition to this node. Read returns [ErrStaleRing] if that placement is no longer current.
func (r *Replica) Read(ref object.Ref, placementHash uint64) (o object.Object, err error) {
	stale := r.RetryIfDropped(func() error {
		if r.PlacementHash(ref.Partition) != placementHash {
			return StaleRingError(ref.Partition)
		}
		o, err = r.Store.Get(ref)
		return nil
	})
	if stale != nil {
		return object.Object{}, stale
	}

	return o, err
}

// HasCachedHash reports whether [Replica.Read] is known to return an object with the given hash. A
// result of false is inconclusive.
func (r *Replica) HasCachedHash(ref object.Ref, placementHash, hash uint64) bool {
	drops := r.drops.Load() // see RetryIfDropped
	return r.PlacementHash(ref.Partition) == placementHash &&
		r.Store.HasCachedHash(ref, hash) && r.drops.Load() == drops
}

// RetryIfDropped calls read repeatedly until it fails or completes without a concurrent partition
// drop. read must check the placement hash first and then read from the store.
//
// Reads do not take the gate, so between the check and the read the view may change and the
// partition may be dropped. The read could then wrongly report a key as absent. The drop counter
// detects this. A drop increments it before deleting anything, so any drop that affected the read
// has been counted by the time the read ends. If the drop was counted even before the check, then
// its view was already installed and the check rejects the old hash.
func (r *Replica) RetryIfDropped(read func() error) error {
	for {
		drops := r.drops.Load()
		if err := read(); err != nil || r.drops.Load() == drops {
			return err
		}
		invariant.Rare("replica: a partition is dropped during a read")
	}
}

// DropPartition deletes the local replica of a partition. It returns [ErrStaleRing] if
// placementHash is not current or if the placement still assigns the partition to this node. If the
// placement changes during the call, some keys of buckets with indexes may have been deleted.
//
// No writes to the partition can run concurrently, because the view cannot change during a deletion
// and that view rejects all local writes to the partition. Reads that started under an earlier view
// never return partially deleted data; see [Replica.RetryIfDropped]. Hints belong to other nodes,
// so they are kept and can still be written.
func (r *Replica) DropPartition(partition uint32, placementHash uint64) error {
	// Deleting keys one by one takes long, so the gate is released between their batches.
	for after, isFirst := (object.Ref{}), true; isFirst || after != (object.Ref{}); isFirst = false {
		err := r.withDroppable(partition, placementHash, func() (err error) {
			after, err = r.Store.DropIndexedRows(partition, after)
			return err
		})

		if errors.Is(err, store.ErrCorrupt) { // A damaged partition can still be dropped as a whole.
			break
		} else if err != nil {
			return err
		}
	}

	return r.withDroppable(partition, placementHash, func() error { return r.Store.DropPartition(partition) })
}

// withDroppable calls drop under the gate, provided that the partition may be dropped.
func (r *Replica) withDroppable(partition uint32, placementHash uint64, drop func() error) error {
	r.enterGate()
	defer r.gate.RUnlock()

	pl, err := r.Placement(partition)
	if err != nil {
		return err
	}
	if pl.Hash != placementHash || pl.IsReplica(r.self) {
		return StaleRingError(partition)
	}

	r.drops.Add(1) // must happen before the first row is deleted
	return drop()
}

// Get returns the local object for a key without checking the placement. Keys in dropped buckets
// are reported as absent. For registers, see guarantee 5 in the package comment.
func (r *Replica) Get(ref object.Ref) (object.Object, error) {
	if r.IsDropped(ref.Bucket) {
		return object.Object{}, nil
	}

	o, err := r.Store.Get(ref)
	if err != nil || !o.IsRegister() {
		return o, err
	}

	w, err := r.Store.Merge(ref, object.Object{}) // a no-op merge, used to wait until the object is durable
	if err != nil {
		return object.Object{}, err
	}
	return w.Object, w.Wait()
}

// KeyDigests is like [store.Store.KeyDigests], but omits keys in dropped buckets.
func (r *Replica) KeyDigests(partition uint32, leaf uint16, after object.Ref) iter.Seq2[object.Digest, error] {
	return skipDropped(r, r.Store.KeyDigests(partition, leaf, after), func(d object.Digest) string {
		return d.Ref.Bucket
	})
}

// Scan iterates over the objects of a partition, omitting dropped buckets. For registers, see
// guarantee 5 in the package comment.
func (r *Replica) Scan(partition uint32, after object.Ref) iter.Seq2[object.Entry, error] {
	return func(yield func(object.Entry, error) bool) {
		bucketOf := func(e object.Entry) string { return e.Ref.Bucket }

		// One sync is enough, because the scan reads a snapshot taken when it started.
		synced := false
		for e, err := range skipDropped(r, r.Store.Scan(partition, after), bucketOf) {
			if err == nil && !synced && e.Object.IsRegister() {
				err = r.Sync()
				synced = true
			}
			if !yield(e, err) || err != nil {
				return
			}
		}
	}
}

// Candidates is like [store.Store.Candidates], but omits keys in dropped buckets, which are deleted
// without a purge.
func (r *Replica) Candidates(partition uint32, after object.Ref, dueBeforeMS int64) iter.Seq2[store.Candidate, error] {
	return skipDropped(r, r.Store.Candidates(partition, after, dueBeforeMS), func(c store.Candidate) string {
		return c.Ref.Bucket
	})
}

// skipDropped filters out the elements of all that belong to dropped buckets.
func skipDropped[T any](r *Replica, all iter.Seq2[T, error], bucketOf func(T) string) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for item, err := range all {
			if err == nil && r.IsDropped(bucketOf(item)) {
				continue
			}
			if !yield(item, err) {
				return
			}
		}
	}
}
