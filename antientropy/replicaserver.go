package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"starling/ring"
	"starling/store"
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

// A ComparisonTracker records the results of comparisons that peers initiate, and decides whether
// to admit them. [Exchanger] implements it.
type ComparisonTracker interface {
	// RecordComparison records whether the partition's Merkle root on this node was equal to the
	// root on peer, which is another owner.
	RecordComparison(peer ring.NodeID, partition uint32, equal bool)
	// Admits reports whether peer may compare the partition's Merkle root now. If begins is true,
	// it reports instead whether peer may start a repair of the partition. Neither is allowed while
	// exchanges of the partition are suspended. Only an owner may start a repair, and only if no
	// other is in progress. The partition is then reserved for that peer until the roots are equal,
	// the peer goes down or the reservation expires.
	Admits(peer ring.NodeID, partition uint32, begins bool) bool
}

// ReplicaServerOptions configures a [ReplicaServer]. All fields are required.
type ReplicaServerOptions struct {
	// Replica holds this node's data.
	Replica           *replica.Replica
	ComparisonTracker ComparisonTracker
}

// ReplicaServer serves the exchanges that other owners initiate. The size of every reply is
// limited, regardless of the request.
type ReplicaServer struct{ opts ReplicaServerOptions }

// NewReplicaServer validates the options and returns a ReplicaServer.
func NewReplicaServer(o ReplicaServerOptions) (*ReplicaServer, error) {
	if o.Replica == nil || o.ComparisonTracker == nil {
		return nil, errors.New("antientropy: Replica and ComparisonTracker must be set")
	}
	return &ReplicaServer{opts: o}, nil
}

// ErrTooLarge is returned for a request that exceeds the message limits.
var ErrTooLarge = errors.New("antientropy: request too large")

// HandleCompare compares each root in the request with the local root. A partition that cannot be
// read gets [CompareRejected].
func (s *ReplicaServer) HandleCompare(ctx context.Context, req CompareRequest) ([]Comparison, error) {
	if err := req.checkLimits(); err != nil {
		return nil, err
	}

	listable := MaxListedBytes
	replies := make([]Comparison, len(req.Roots))
	for i := range req.Roots {
		replies[i] = s.compare(ctx, &req, i, &listable)
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}

	return replies, nil
}

func (req *CompareRequest) checkLimits() error {
	sketches := len(req.Sketches)
	switch {
	case len(req.Roots) > MaxRoots:
		return fmt.Errorf("%w: %d roots; the limit is %d", ErrTooLarge, len(req.Roots), MaxRoots)
	case sketches > MaxSketches || sketches > 0 && sketches != len(req.Roots):
		return fmt.Errorf("%w: %d sketches for %d roots; must be none, or one per root and at most %d",
			ErrTooLarge, sketches, len(req.Roots), MaxSketches)
	}

	return nil
}

// compare compares the i-th root of the request with the local root. listable is the remaining byte
// budget for keys in the reply.
func (s *ReplicaServer) compare(ctx context.Context, req *CompareRequest, i int, listable *int) Comparison {
	remote := &req.Roots[i]
	// Check the placement hash before reading any data. Purges rely on this order.
	pl, err := s.checkReadable(remote.PartitionVersion)
	if err != nil {
		return Comparison{}
	}

	owner := slices.Contains(pl.Owners, req.From)
	if !s.opts.ComparisonTracker.Admits(req.From, remote.Partition, req.Inner && owner) {
		return Comparison{Result: CompareBusy}
	}

	root, err := s.opts.Replica.Root(remote.Partition)
	if err != nil {
		return Comparison{}
	}

	c := Comparison{Result: CompareEqual}
	if root != remote.Root {
		if c, err = s.describeDifference(ctx, req, i, listable); err != nil {
			return Comparison{}
		}
	}
	if owner {
		s.opts.ComparisonTracker.RecordComparison(req.From, remote.Partition, c.Result == CompareEqual)
	}

	return c
}

// describeDifference builds the reply for a root that differs.
func (s *ReplicaServer) describeDifference(
	ctx context.Context, req *CompareRequest, i int, listable *int,
) (c Comparison, err error) {
	c.Result = CompareDiffers
	if !req.Inner {
		return c, nil
	}

	partition := req.Roots[i].Partition
	tree, err := readTree(s.opts.Replica, partition)
	if err != nil {
		return c, err
	}

	if len(req.Sketches) > 0 {
		local := tree.Sketch(req.Salt)
		if leaves, decoded := local.Diff(&req.Sketches[i]); decoded {
			r := keyReader{
				store:     s.opts.Replica,
				partition: partition,
				maxKeys:   MaxKeysPage,
				maxBytes:  *listable,
			}
			if c.Leaves, err = r.readLeaves(ctx, leaves, KeyPosition{}); err != nil {
				return c, err
			}
			if !r.isFull() {
				c.Result, *listable = CompareListed, r.maxBytes
				return c, nil
			}
		}
	}

	return Comparison{Result: CompareDiffers, Inner: tree.InnerDigests(req.Salt)}, nil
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
	if err == nil && !slices.Contains(pl.Owners, s.opts.Replica.Self()) {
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
	leaves = slices.DeleteFunc(leaves, req.Skipped.contains)

	r := keyReader{
		store:     s.opts.Replica,
		partition: req.Partition,
		maxKeys:   int(min(max(req.MaxKeys, 1), MaxKeysPage)),
		maxBytes:  MaxKeysBytes,
	}

	page, err := r.readLeaves(ctx, leaves, req.After)
	if err != nil {
		return KeysPage{}, err
	}
	return KeysPage{Leaves: page, More: r.isFull()}, nil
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

		limit -= sizeOf(ref, o)
		if limit < 0 && len(page.Entries) > 0 {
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
	if err := ctx.Err(); err != nil {
		return 0, err
	}

	options := store.Write{FromOwner: !req.FromOldReplica}
	_, changed, err := mergeEntries(s.opts.Replica, req.PlacementHash, req.Entries, options)
	return uint32(changed), err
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

// mergeEntries merges objects from another node into the local replica, and waits until they are
// durable. It returns the merged objects, and the number of keys that changed. If it returns an
// error, some objects may have been merged. options sets the flags of every write.
func mergeEntries(
	r *replica.Replica, placementHash uint64, entries []object.Entry, options store.Write,
) (merged []object.Entry, changed int, err error) {
	writes := make([]replica.Write, len(entries))
	for i, e := range entries {
		writes[i] = replica.Write{Write: options, PlacementHash: placementHash}
		writes[i].Ref, writes[i].Object = e.Ref, e.Object
	}

	r.Apply(writes)
	merged = slices.Clone(entries)
	for i := range writes {
		w := &writes[i]
		err = cmp.Or(err, awaitMerge(w))
		if w.Err == nil {
			merged[i].Object = w.Result.Object
		}
		if w.Result.Changed {
			changed++
		}
	}

	return merged, changed, err
}

// awaitMerge waits until an applied merge is durable, or returns the reason why it failed.
func awaitMerge(w *replica.Write) error {
	switch {
	case errors.Is(w.Err, replica.ErrGone):
		return nil // The bucket was dropped, so there is nothing to store.
	case w.Err != nil:
		return fmt.Errorf("merge object: %w", w.Err)
	}
	return w.Result.Wait()
}

// A keyReader reads the keys of successive leaves until it reaches a limit on keys or bytes.
type keyReader struct {
	store             indexReader
	partition         uint32
	maxKeys, maxBytes int
}

// isFull reports whether the reader has reached a limit.
func (r *keyReader) isFull() bool { return r.maxKeys <= 0 || r.maxBytes <= 0 }

// readLeaves reads the given leaves, starting after a position, until the reader is full.
func (r *keyReader) readLeaves(
	ctx context.Context, numbers []uint16, after KeyPosition,
) (leaves []LeafKeys, err error) {
	for _, leaf := range numbers {
		switch {
		case leaf < after.Leaf:
			continue
		case r.isFull():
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
		if r.isFull() {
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
