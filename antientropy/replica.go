package antientropy

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"starling/ring"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// indexReader reads the Merkle tree and key digests of a partition. It is implemented by
// [replica.Replica] and cachingReader.
type indexReader interface {
	Root(partition uint32) (merkle.Node, error)
	Leaves(partition uint32) ([]merkle.Node, error)
	KeyDigests(partition uint32, leaf uint16, after object.Ref) iter.Seq2[object.Digest, error]
}

// A Meter records the results of comparisons that peers initiate, and decides whether to admit
// them. [Exchanger] implements it.
type Meter interface {
	// Compared records whether the partition's Merkle root on this node was equal to the root on
	// peer, which is another owner.
	Compared(peer ring.NodeID, partition uint32, equal bool)
	// Admits reports whether peer may compare the partition's Merkle root now or, if begins is
	// true, start repairing it. Neither is allowed while exchanges of the partition are suspended.
	// Only an owner may start a repair, and only if no other is in progress. The partition is then
	// reserved for that peer until the roots are equal, the peer goes down or the reservation
	// expires.
	Admits(peer ring.NodeID, partition uint32, begins bool) bool
}

// ReplicaServerOptions configures a [ReplicaServer]. All fields are required.
type ReplicaServerOptions struct {
	// Replica holds this node's data.
	Replica *replica.Replica
	Meter   Meter
}

// ReplicaServer serves the exchanges that other owners initiate. The size of every reply is
// limited, regardless of the request.
type ReplicaServer struct{ opts ReplicaServerOptions }

// NewReplicaServer validates the options and returns a ReplicaServer.
func NewReplicaServer(o ReplicaServerOptions) (*ReplicaServer, error) {
	if o.Replica == nil || o.Meter == nil {
		return nil, errors.New("antientropy: Replica and Meter must be set")
	}
	return &ReplicaServer{opts: o}, nil
}

// ErrTooLarge is returned for a request that exceeds the message limits.
var ErrTooLarge = errors.New("antientropy: request too large")

// HandleCompare compares each root in the request with the local root. A partition that cannot be
// read gets [VerdictRejected].
func (s *ReplicaServer) HandleCompare(ctx context.Context, req CompareRequest) ([]Comparison, error) {
	if err := req.checkLimits(); err != nil {
		return nil, err
	}
	listable := MaxListedBytes
	answers := make([]Comparison, len(req.Roots))
	for i := range req.Roots {
		answers[i] = s.compare(ctx, &req, i, &listable)
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
	return answers, nil
}

func (req *CompareRequest) checkLimits() error {
	sketches := len(req.Sketches)
	switch {
	case len(req.Roots) > MaxRoots:
		return fmt.Errorf("%w: %d roots", ErrTooLarge, len(req.Roots))
	case sketches > MaxSketches || sketches > 0 && sketches != len(req.Roots):
		return fmt.Errorf("%w: %d sketches for %d roots", ErrTooLarge, sketches, len(req.Roots))
	}
	return nil
}

// compare compares the i-th root of the request with the local root. listable is the remaining byte
// budget for keys in the reply.
func (s *ReplicaServer) compare(ctx context.Context, req *CompareRequest, i int, listable *int) Comparison {
	theirs := &req.Roots[i]
	// Check the placement hash before reading any data. Purges rely on this order.
	pl, err := s.checkReadable(theirs.PartitionVersion)
	if err != nil {
		return Comparison{}
	}
	owner := contains(pl.Owners, req.From)
	if !s.opts.Meter.Admits(req.From, theirs.Partition, req.Inner && owner) {
		return Comparison{Verdict: VerdictBusy}
	}
	root, err := s.opts.Replica.Root(theirs.Partition)
	if err != nil {
		return Comparison{}
	}
	c := Comparison{Verdict: VerdictEqual}
	if root != theirs.Root {
		if c, err = s.describeDifference(ctx, req, i, listable); err != nil {
			return Comparison{}
		}
	}
	if owner {
		s.opts.Meter.Compared(req.From, theirs.Partition, c.Verdict == VerdictEqual)
	}
	return c
}

// describeDifference builds the reply for a root that differs.
func (s *ReplicaServer) describeDifference(ctx context.Context, req *CompareRequest, i int, listable *int) (c Comparison, err error) {
	c.Verdict = VerdictDiffers
	if !req.Inner {
		return c, nil
	}
	partition := req.Roots[i].Partition
	tree, err := readTree(s.opts.Replica, partition)
	if err != nil {
		return c, err
	}
	if len(req.Sketches) > 0 {
		mine := tree.Sketch(req.Salt)
		if leaves, few := mine.Diff(&req.Sketches[i]); few {
			r := keyReader{store: s.opts.Replica, partition: partition, maxKeys: MaxKeysPage, maxBytes: *listable}
			if c.Leaves, err = r.leaves(ctx, leaves, KeyPosition{}); err != nil {
				return c, err
			}
			if !r.full() {
				c.Verdict, *listable = VerdictListed, r.maxBytes
				return c, nil
			}
		}
	}
	return Comparison{Verdict: VerdictDiffers, Inner: tree.InnerDigests(req.Salt)}, nil
}

// checkReadable returns the partition's placement if it matches c and this node may serve its data.
// Otherwise it returns [replica.ErrStaleRing].
func (s *ReplicaServer) checkReadable(c ring.PartitionVersion) (ring.Placement, error) {
	pl, ok := s.opts.Replica.View().LookupPlacement(c.Partition)
	if !ok || pl.Hash != c.PlacementHash || !mayServe(pl, s.opts.Replica.Self()) {
		return pl, fmt.Errorf("%w: partition %d", replica.ErrStaleRing, c.Partition)
	}
	return pl, nil
}

// checkOwned is like checkReadable, but also requires this node to be an owner.
func (s *ReplicaServer) checkOwned(c ring.PartitionVersion) (ring.Placement, error) {
	pl, err := s.checkReadable(c)
	if err == nil && !contains(pl.Owners, s.opts.Replica.Self()) {
		err = fmt.Errorf("%w: partition %d", replica.ErrStaleRing, c.Partition)
	}
	return pl, err
}

func readTree(s indexReader, partition uint32) (*merkle.Tree, error) {
	leaves, err := s.Leaves(partition)
	if err != nil {
		return nil, err
	}
	return merkle.Build(leaves)
}

// HandleKeys returns a page of the keys in the leaves that differ. The leaves may change between
// requests; each page reflects their current state.
func (s *ReplicaServer) HandleKeys(ctx context.Context, req KeysRequest) (KeysPage, error) {
	if _, err := s.checkReadable(req.PartitionVersion); err != nil {
		return KeysPage{}, err
	}
	tree, err := readTree(s.opts.Replica, req.Partition)
	if err != nil {
		return KeysPage{}, fmt.Errorf("antientropy: partition %d: %w", req.Partition, err)
	}
	leaves, err := tree.DiffLeaves(req.Salt, req.Inner, req.Leaves)
	if err != nil {
		return KeysPage{}, err
	}
	r := keyReader{store: s.opts.Replica, partition: req.Partition,
		maxKeys: int(min(max(req.MaxKeys, 1), MaxKeysPage)), maxBytes: MaxKeysBytes}
	page, err := r.leaves(ctx, leaves, req.After)
	if err != nil {
		return KeysPage{}, err
	}
	return KeysPage{Leaves: page, More: r.full()}, nil
}

// HandleFetch returns the objects for a prefix of req.Refs. It checks the placement hash before it
// reads them.
func (s *ReplicaServer) HandleFetch(ctx context.Context, req FetchRequest) (FetchPage, error) {
	if len(req.Refs) > MaxRefs {
		return FetchPage{}, fmt.Errorf("%w: %d keys", ErrTooLarge, len(req.Refs))
	}
	if _, err := s.checkReadable(req.PartitionVersion); err != nil {
		return FetchPage{}, err
	}
	limit := int(min(max(req.MaxBytes, MinPageBytes), MaxPageBytes))
	var page FetchPage
	for _, ref := range req.Refs {
		if ref.Partition != req.Partition {
			return FetchPage{}, fmt.Errorf("%w: key of another partition", errBadReply)
		}
		o, err := s.opts.Replica.Get(ref)
		if err = errors.Join(err, ctx.Err()); err != nil {
			return FetchPage{}, fmt.Errorf("antientropy: partition %d: %w", ref.Partition, err)
		}
		if limit -= sizeOf(ref, o); limit < 0 && len(page.Entries) > 0 {
			break
		}
		page.Done++
		if !o.Absent() {
			page.Entries = append(page.Entries, object.Entry{Ref: ref, Object: o})
		}
	}
	return page, nil
}

// sizeOf returns the size of an object and its key in bytes, for page size and rate limit
// accounting.
func sizeOf(ref object.Ref, o object.Object) int { return o.Size() + len(ref.Bucket) + len(ref.Key) }

// HandlePush merges objects and returns how many changed the replica. It waits until the merged
// objects are durable, even if another object was rejected or failed.
func (s *ReplicaServer) HandlePush(ctx context.Context, req PushRequest) (uint32, error) {
	if _, err := s.checkOwned(req.PartitionVersion); err != nil {
		return 0, err
	}
	if err := req.checkLimits(); err != nil {
		return 0, err
	}
	b := batch{replica: s.opts.Replica, placementHash: req.PlacementHash}
	var err error
	for _, e := range req.Entries {
		if err = ctx.Err(); err != nil {
			break
		}
		if _, err = b.apply(e); err != nil {
			break
		}
	}
	return uint32(b.changed), errors.Join(err, b.wait())
}

func (req *PushRequest) checkLimits() error {
	if len(req.Entries) > MaxRefs {
		return fmt.Errorf("%w: %d objects", ErrTooLarge, len(req.Entries))
	}
	bytes := 0
	for _, e := range req.Entries {
		if bytes > MaxPageBytes {
			return fmt.Errorf("%w: objects of %d bytes", ErrTooLarge, bytes)
		}
		if e.Ref.Partition != req.Partition {
			return fmt.Errorf("%w: key of another partition", errBadReply)
		}
		bytes += sizeOf(e.Ref, e.Object)
	}
	return nil
}

// A batch merges objects from another node into the local replica.
type batch struct {
	replica       *replica.Replica
	placementHash uint64
	changed       int
	waits         []func() error
}

// apply merges one object without waiting for it to be durable.
func (b *batch) apply(e object.Entry) (object.Object, error) {
	w, err := b.replica.Merge(e.Ref, b.placementHash, e.Object)
	if errors.Is(err, replica.ErrGone) {
		return e.Object, nil // The bucket was dropped, so there is nothing to store.
	}
	if err != nil {
		return object.Object{}, fmt.Errorf("merge object: %w", err)
	}
	b.waits = append(b.waits, w.Wait)
	if w.Changed {
		b.changed++
	}
	return w.Object, nil
}

// wait blocks until all merged objects are durable. It must be called only once.
func (b *batch) wait() error {
	var errs []error
	for _, wait := range b.waits {
		errs = append(errs, wait())
	}
	return errors.Join(errs...)
}

// A keyReader reads the keys of successive leaves until it reaches a limit on keys or bytes.
type keyReader struct {
	store             indexReader
	partition         uint32
	maxKeys, maxBytes int
}

// full reports whether the reader has reached a limit.
func (r *keyReader) full() bool { return r.maxKeys <= 0 || r.maxBytes <= 0 }

// leaves reads the given leaves, starting after a position, until the reader is full.
func (r *keyReader) leaves(ctx context.Context, numbers []uint16, after KeyPosition) (leaves []LeafKeys, err error) {
	for _, leaf := range numbers {
		switch {
		case leaf < after.Leaf:
			continue
		case r.full():
			return leaves, nil
		}
		keys, err := r.read(ctx, leaf, after)
		if err != nil {
			return nil, err
		}
		leaves = append(leaves, LeafKeys{Leaf: leaf, Keys: keys})
	}
	return leaves, nil
}

// read returns the keys of a leaf that follow a position, until the reader is full.
func (r *keyReader) read(ctx context.Context, leaf uint16, after KeyPosition) ([]object.Digest, error) {
	var from object.Ref
	if leaf == after.Leaf {
		from = after.Ref
	}
	var keys []object.Digest
	for k, err := range r.store.KeyDigests(r.partition, leaf, from) {
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return nil, fmt.Errorf("antientropy: partition %d, leaf %d: %w", r.partition, leaf, err)
		}
		keys = append(keys, k)
		r.maxKeys--
		r.maxBytes -= digestBytes(&k)
		if r.full() {
			break
		}
	}
	return keys, nil
}

// digestBytes returns the approximate encoded size of a digest.
func digestBytes(k *object.Digest) int {
	const fixed, dot = 24, 18
	return fixed + len(k.Ref.Bucket) + len(k.Ref.Key) + dot*len(k.Vector)
}
