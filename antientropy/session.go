package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// A session compares this node's replicas with one peer and transfers objects between the two. The
// caller decides what to transfer and how fast: the [Exchanger] fetches and pushes, the
// [Bootstrapper] only fetches, and the [Reclaimer] stores nothing.
//
// A request fails with [replica.ErrStaleRing] if the peer has a different placement, and with
// errPeer if anything else is wrong with the peer or its reply.
type session struct {
	replica *replica.Replica
	// index supplies the trees and keys to compare. It is the replica or a cache of it.
	index   indexReader
	peers   rpc.Caller
	peer    ring.NodeID
	timeout time.Duration // for each request
	// isTransfer makes merge omit the journal entries; see [store.Write.Transferred].
	isTransfer bool
	// yield throttles the session by sleeping after it has worked for the given duration.
	yield func(ctx context.Context, worked time.Duration) error
}

// errPeer means that a peer did not respond or sent an invalid reply.
var errPeer = errors.New("peer request failed")

// call sends one request to the peer.
func (s *session) call[Q, A any](ctx context.Context, m *rpc.Method[Q, A], req Q) (A, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	reply, err := m.Call(ctx, s.peers, s.peer, req)
	return reply, peerError(err)
}

// peerError wraps the error of a request in errPeer, unless the peer rejected the placement.
func peerError(err error) error {
	if err == nil || errors.Is(err, replica.ErrStaleRing) {
		return err
	}
	return fmt.Errorf("%w: %w", errPeer, err)
}

// compare returns the peer's comparison result for each root.
func (s *session) compare(ctx context.Context, req CompareRequest) ([]Comparison, error) {
	if len(req.Roots) == 0 {
		return nil, nil
	}

	replies, err := s.call(ctx, compareMethod, req)
	if err == nil && len(replies) != len(req.Roots) {
		err = fmt.Errorf("%w: %w: %d verdicts for %d roots", errPeer, errBadReply, len(replies), len(req.Roots))
	}
	return replies, err
}

// equal reports which partitions have the same root on both nodes. A partition that is unreadable
// or rejected does not count as equal.
func (s *session) equal(ctx context.Context, versions []ring.PartitionVersion) (map[uint32]bool, error) {
	same := map[uint32]bool{}
	for versions := range slices.Chunk(versions, MaxRoots) {
		req := CompareRequest{From: s.replica.Self()}
		for _, c := range versions {
			if root, err := s.index.Root(c.Partition); err == nil {
				req.Roots = append(req.Roots, PartitionRoot{PartitionVersion: c, Root: root})
			}
		}

		replies, err := s.compare(ctx, req)
		if err != nil {
			return nil, err
		}

		for i, a := range replies {
			same[req.Roots[i].Partition] = a.Result == CompareEqual
		}
	}

	return same, nil
}

const (
	// salts is the number of times that a full comparison is repeated, each time with a new salt. A
	// single pass misses a differing leaf with probability 2^-32.
	salts = 2
	// allInner is the bit mask that selects all inner nodes.
	allInner = 1<<merkle.Fanout - 1
)

// shipFunc executes the plan for one page of keys.
type shipFunc func(context.Context, *keyPlan) error

// walkAfter calls [session.walk] for a partition, using a new random salt. It omits the keys up to
// and including after, and the skipped leaves.
func (s *session) walkAfter(
	ctx context.Context, version ring.PartitionVersion, after KeyPosition, skipped LeafSet, ship shipFunc,
) error {
	began := time.Now()
	tree, err := readTree(s.index, version.Partition)
	if err != nil {
		return fmt.Errorf("antientropy: partition %d: %w", version.Partition, err)
	}

	req := KeysRequest{
		PartitionVersion: version,
		Salt:             rand.Uint64(),
		Inner:            skipped.otherInnerNodes(),
		Skipped:          skipped,
		After:            after,
		MaxKeys:          MaxKeysPage,
	}
	req.Leaves = tree.LeafDigests(req.Salt, req.Inner)
	if err := s.yield(ctx, time.Since(began)); err != nil {
		return err
	}
	return s.walk(ctx, req, ship)
}

// walk iterates over the keys of the leaves that differ, and calls ship for each page.
//
// The peer lists a page's keys before ship reads any local object. Dropping an old replica is safe
// only in that order; see the package comment.
func (s *session) walk(ctx context.Context, req KeysRequest, ship shipFunc) error {
	for req.Inner != 0 {
		page, err := s.call(ctx, keysMethod, req)
		if err != nil {
			return err
		}

		plan, err := s.plan(ctx, &req, &page)
		if err != nil {
			return err
		}
		if err := ship(ctx, &plan); err != nil || !plan.more {
			return err
		}
		req.After = plan.upTo
	}

	return nil
}

// plan compares a page of the peer's keys with the local ones.
func (s *session) plan(ctx context.Context, req *KeysRequest, page *KeysPage) (keyPlan, error) {
	remote, err := req.list(page)
	if err != nil {
		return keyPlan{}, fmt.Errorf("%w: %w", errPeer, err)
	}

	began := time.Now()
	local, err := req.listLocal(ctx, s.index, page)
	if err != nil {
		return keyPlan{}, err
	}

	plan := planKeys(local, remote)
	for _, leaf := range page.Leaves {
		if !plan.more || leaf.Leaf < plan.upTo.Leaf {
			plan.finishedLeaves = append(plan.finishedLeaves, leaf.Leaf)
		}
	}
	return plan, s.yield(ctx, time.Since(began))
}

// fetchPage fetches the objects for a prefix of refs, and checks that the reply contains no others.
// Objects that the peer no longer has are omitted.
func (s *session) fetchPage(
	ctx context.Context, version ring.PartitionVersion, refs []object.Ref, maxBytes int,
) (FetchPage, error) {
	req := FetchRequest{PartitionVersion: version, Refs: refs[:min(len(refs), MaxRefs)], MaxBytes: uint32(maxBytes)}
	page, err := s.call(ctx, fetchMethod, req)
	if err != nil {
		return page, err
	}
	return page, req.check(&page)
}

// merge merges fetched objects into the local replica and waits until they are durable. version
// must be the partition version used for the fetch. It returns the merged objects and the number of
// bytes received.
func (s *session) merge(
	version ring.PartitionVersion, entries []object.Entry,
) (merged []object.Entry, bytes int, err error) {
	options := store.Write{Transferred: s.isTransfer, FromOwner: true}
	if merged, _, err = mergeEntries(s.replica, version.PlacementHash, entries, options); err != nil {
		return nil, 0, err
	}
	for _, e := range entries {
		bytes += sizeOf(e.Ref, e.Object)
	}
	return merged, bytes, nil
}

// readPage is like fetchPage, but reads the local replica. It also returns the size of the objects.
func (s *session) readPage(refs []object.Ref, maxBytes int) (page FetchPage, bytes int, err error) {
	for _, ref := range refs {
		if len(page.Entries) == MaxRefs || bytes >= maxBytes {
			break
		}

		o, err := s.replica.Get(ref)
		if err != nil {
			return FetchPage{}, 0, err
		}
		if !o.Absent() {
			page.Entries = append(page.Entries, object.Entry{Ref: ref, Object: o})
			bytes += sizeOf(ref, o)
		}
		page.Done++
	}

	return page, bytes, nil
}

// send pushes objects to the peer, which merges them durably. It returns how many changed the
// peer's replica.
func (s *session) send(
	ctx context.Context, version ring.PartitionVersion, entries []object.Entry,
) (changed int, err error) {
	pl, _ := s.replica.View().LookupPlacement(version.Partition)
	isCurrent := pl.IsReplica(s.replica.Self()) && !slices.Contains(pl.Pending, s.replica.Self())
	req := PushRequest{PartitionVersion: version, Entries: entries, FromOldReplica: !isCurrent}

	n, err := s.call(ctx, pushMethod, req)
	return int(n), err
}

// errBadReply means that a peer's reply does not match the request.
var errBadReply = errors.New("malformed message")

// Compare orders positions by leaf, bucket, key.
func (p KeyPosition) Compare(o KeyPosition) int {
	return cmp.Or(cmp.Compare(p.Leaf, o.Leaf),
		cmp.Compare(p.Ref.Bucket, o.Ref.Bucket), cmp.Compare(p.Ref.Key, o.Ref.Key))
}

// listedKey is a key with its leaf.
type listedKey struct {
	leaf uint16
	object.Digest
}

func (k *listedKey) position() KeyPosition { return KeyPosition{Leaf: k.leaf, Ref: k.Ref} }

// A listing is one page of a replica's keys, sorted by Merkle leaf, bucket and key.
type listing struct {
	keys []listedKey
	// more is true if further keys may follow. In that case keys is not empty.
	more bool
}

// A keyPlan lists the transfers that make a range of keys equal on two replicas. Its lists are
// disjoint and sorted by leaf, bucket and key.
type keyPlan struct {
	// fetch holds the keys that are newer at the peer, and push those that are newer locally.
	// concurrent holds the keys with concurrent versions, which are fetched, merged and pushed
	// back.
	fetch, push, concurrent []object.Ref
	// upTo is the last position that the plan covers. It is set only if more is true.
	upTo KeyPosition
	more bool
	// finishedLeaves holds the differing leaves whose last keys the plan covers.
	finishedLeaves []uint16
}

// planKeys compares two listings over the range that both cover.
func planKeys(local, remote listing) keyPlan {
	var p keyPlan
	for _, side := range []listing{local, remote} {
		if !side.more {
			continue
		}
		if end := side.keys[len(side.keys)-1].position(); !p.more || end.Compare(p.upTo) < 0 {
			p.more, p.upTo = true, end
		}
	}

	a, b := local.keys, remote.keys
	for len(a) > 0 || len(b) > 0 {
		order := nextKey(a, b)
		first := b
		if order <= 0 {
			first = a
		}
		if p.more && first[0].position().Compare(p.upTo) > 0 {
			break
		}

		switch order {
		case -1:
			p.push = append(p.push, a[0].Ref)
			a = a[1:]
		case +1:
			p.fetch = append(p.fetch, b[0].Ref)
			b = b[1:]
		default:
			p.compare(&a[0].Digest, &b[0].Digest)
			a, b = a[1:], b[1:]
		}
	}

	return p
}

// nextKey compares the first keys of a and b. It returns -1 if a's key is smaller, +1 if b's key is
// smaller, and 0 if they are equal. At least one list must be non-empty.
func nextKey(a, b []listedKey) int {
	switch {
	case len(a) == 0:
		return +1
	case len(b) == 0:
		return -1
	}
	return a[0].position().Compare(b[0].position())
}

// compare adds a key that both replicas have to the plan, if the versions differ.
func (p *keyPlan) compare(local, remote *object.Digest) {
	below := remote.Vector.Descends(local.Vector)
	above := local.Vector.Descends(remote.Vector)
	switch {
	case local.Hash == remote.Hash:
	case below && !above:
		p.fetch = append(p.fetch, local.Ref)
	case above && !below:
		p.push = append(p.push, local.Ref)
	default:
		p.concurrent = append(p.concurrent, local.Ref)
	}
}

// differences returns the number of keys in the plan.
func (p *keyPlan) differences() int { return len(p.fetch) + len(p.push) + len(p.concurrent) }

// list validates a page against its request and flattens it into a listing.
func (req *KeysRequest) list(page *KeysPage) (listing, error) {
	l := listing{more: page.More}
	last := req.After
	for i := range page.Leaves {
		leaf := &page.Leaves[i]
		if i > 0 && leaf.Leaf <= page.Leaves[i-1].Leaf || !req.includesLeaf(leaf.Leaf) {
			return listing{}, fmt.Errorf("%w: leaf %d", errBadReply, leaf.Leaf)
		}

		for _, k := range leaf.Keys {
			key := listedKey{leaf.Leaf, k}
			if k.Ref.Partition != req.Partition || k.Hash == 0 || key.position().Compare(last) <= 0 {
				return listing{}, fmt.Errorf("%w: key of leaf %d", errBadReply, leaf.Leaf)
			}
			last = key.position()
			l.keys = append(l.keys, key)
		}
	}

	if len(l.keys) > MaxKeysPage || l.more && len(l.keys) == 0 {
		return listing{}, fmt.Errorf("%w: page of %d keys", errBadReply, len(l.keys))
	}
	return l, nil
}

// includesLeaf reports whether the request covers a leaf.
func (req *KeysRequest) includesLeaf(leaf uint16) bool {
	return leaf < merkle.Leaves && req.Inner>>(leaf/merkle.Fanout)&1 != 0 && leaf >= req.After.Leaf
}

// listLocal reads the local keys in the leaves of a peer's page, from the same start position.
func (req *KeysRequest) listLocal(ctx context.Context, store indexReader, page *KeysPage) (l listing, err error) {
	r := keyReader{store: store, partition: req.Partition, maxKeys: MaxKeysPage, maxBytes: MaxKeysBytes}
	for _, leaf := range page.Leaves {
		keys, err := r.read(ctx, leaf.Leaf, req.After)
		if err != nil {
			return listing{}, err
		}

		for _, k := range keys {
			l.keys = append(l.keys, listedKey{leaf.Leaf, k})
		}

		l.more = r.isFull()
		if l.more {
			break
		}
	}

	return l, nil
}

// check returns errPeer if the reply contains anything that was not requested.
func (req *FetchRequest) check(page *FetchPage) error {
	if page.Done == 0 || int64(page.Done) > int64(len(req.Refs)) {
		return fmt.Errorf("%w: %w: %d of %d keys", errPeer, errBadReply, page.Done, len(req.Refs))
	}

	requested := req.Refs[:page.Done]
	for _, entry := range page.Entries {
		for len(requested) > 0 && requested[0] != entry.Ref {
			requested = requested[1:]
		}
		if len(requested) == 0 {
			return fmt.Errorf("%w: %w: reply contains an object that was not requested",
				errPeer, errBadReply)
		}
		requested = requested[1:]
	}

	return nil
}
