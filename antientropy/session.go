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
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// session compares this node's copies with those of one peer and ships objects between
// the two. Its users decide what to ship and how fast: the [Exchanger] ships in both
// directions, the [Bootstrapper] only fetches, and the [Reclaimer] only pushes.
//
// A request fails with [replica.ErrStaleRing] if the peer's placement differs from the
// claim, and with errPeer if anything else is wrong with the peer or its answer.
type session struct {
	replica *replica.Replica
	// index has the trees and keys that are compared: the replica, or a cache of it.
	index   copyReader
	peers   rpc.Caller
	peer    ring.NodeID
	timeout time.Duration // of one request
	// yield pauses after local work of the given duration.
	yield func(ctx context.Context, worked time.Duration) error
}

// errPeer: a peer did not answer, or not what it was asked for.
var errPeer = errors.New("antientropy: peer")

// call sends one request to the peer of a session.
func call[Q, A any](ctx context.Context, s *session, m *rpc.Method[Q, A], req Q) (A, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	answer, err := m.Call(ctx, s.peers, s.peer, req)
	return answer, peerError(err)
}

// peerError marks the error of a request as errPeer, unless the placement was refused.
func peerError(err error) error {
	if err == nil || errors.Is(err, replica.ErrStaleRing) {
		return err
	}
	return fmt.Errorf("%w: %w", errPeer, err)
}

// compare returns the peer's verdict on each root.
func (s *session) compare(ctx context.Context, req CompareRequest) ([]Comparison, error) {
	if len(req.Roots) == 0 {
		return nil, nil
	}
	answers, err := call(ctx, s, compareMethod, req)
	if err == nil && len(answers) != len(req.Roots) {
		err = fmt.Errorf("%w: %w: %d verdicts for %d roots", errPeer, errPage, len(answers), len(req.Roots))
	}
	return answers, err
}

// equal reports which partitions have the same root on both sides. One that cannot be
// read or is refused does not count as equal.
func (s *session) equal(ctx context.Context, claims []ring.PartitionVersion) (map[uint32]bool, error) {
	same := map[uint32]bool{}
	for claims := range slices.Chunk(claims, MaxRoots) {
		req := CompareRequest{From: s.replica.Self()}
		for _, c := range claims {
			if root, err := s.index.Root(c.Partition); err == nil {
				req.Roots = append(req.Roots, RootClaim{PartitionVersion: c, Root: root})
			}
		}
		answers, err := s.compare(ctx, req)
		if err != nil {
			return nil, err
		}
		for i, a := range answers {
			same[req.Roots[i].Partition] = a.Verdict == VerdictEqual
		}
	}
	return same, nil
}

const (
	// salts is how many times all keys are walked before two copies count as compared.
	// The digests of different leaves collide with a chance of 2^-32 under each salt.
	salts = 2
	// allInner has the bits of all inner nodes.
	allInner = 1<<merkle.Fanout - 1
)

// shipFunc carries out the plan for one page of keys.
type shipFunc func(context.Context, *keyPlan) error

// walkAll is [session.walk] over a whole partition, under a fresh salt.
func (s *session) walkAll(ctx context.Context, claim ring.PartitionVersion, ship shipFunc) error {
	began := time.Now()
	tree, err := readTree(s.index, claim.Partition)
	if err != nil {
		return fmt.Errorf("antientropy: partition %d: %w", claim.Partition, err)
	}
	req := KeysRequest{PartitionVersion: claim, Salt: rand.Uint64(), Inner: allInner, MaxKeys: MaxKeysPage}
	req.Leaves = tree.LeafDigests(req.Salt, req.Inner)
	if err := s.yield(ctx, time.Since(began)); err != nil {
		return err
	}
	return s.walk(ctx, req, ship)
}

// walk goes through the keys of the leaves that differ and calls ship for each page.
//
// The peer lists a page's keys before ship reads an object here. The safety of giving up
// a copy rests on that order; see the package comment.
func (s *session) walk(ctx context.Context, req KeysRequest, ship shipFunc) error {
	for req.Inner != 0 {
		page, err := call(ctx, s, keysMethod, req)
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
	theirs, err := req.list(page)
	if err != nil {
		return keyPlan{}, fmt.Errorf("%w: %w", errPeer, err)
	}
	began := time.Now()
	mine, err := req.mine(ctx, s.index, page)
	if err != nil {
		return keyPlan{}, err
	}
	return planKeys(mine, theirs), s.yield(ctx, time.Since(began))
}

// fetchPage gets the leading objects of refs and checks that the answer has no others.
// Those that the peer no longer has are left out.
func (s *session) fetchPage(ctx context.Context, claim ring.PartitionVersion, refs []object.Ref, maxBytes int) (FetchPage, error) {
	req := FetchRequest{PartitionVersion: claim, Refs: refs[:min(len(refs), MaxRefs)], MaxBytes: uint32(maxBytes)}
	page, err := call(ctx, s, fetchMethod, req)
	if err != nil {
		return page, err
	}
	return page, req.check(&page)
}

// merge merges objects under the claim that they were fetched with, and waits until they
// are durable. It returns what they became, and their size as they arrived.
func (s *session) merge(claim ring.PartitionVersion, entries []object.Entry) (merged []object.Entry, bytes int, err error) {
	b := batch{replica: s.replica, stamp: claim.PlacementHash}
	merged = make([]object.Entry, 0, len(entries))
	for _, e := range entries {
		o, err := b.apply(e)
		if err != nil {
			return nil, 0, errors.Join(err, b.wait())
		}
		bytes += sizeOf(e.Ref, e.Object)
		merged = append(merged, object.Entry{Ref: e.Ref, Object: o})
	}
	return merged, bytes, b.wait()
}

// readPage is fetchPage for the local copy. It also returns the size of the objects.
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

// send has the peer merge objects durably, and returns how many changed its copy.
func (s *session) send(ctx context.Context, claim ring.PartitionVersion, entries []object.Entry) (news int, err error) {
	n, err := call(ctx, s, pushMethod, PushRequest{PartitionVersion: claim, Entries: entries})
	return int(n), err
}

// errPage: a peer's answer is not what it was asked for.
var errPage = errors.New("antientropy: malformed answer")

// Compare orders positions by leaf, bucket, key.
func (p KeyPosition) Compare(o KeyPosition) int {
	return cmp.Or(cmp.Compare(p.Leaf, o.Leaf), cmp.Compare(p.Ref.Bucket, o.Ref.Bucket), cmp.Compare(p.Ref.Key, o.Ref.Key))
}

// listedKey is a key with its leaf.
type listedKey struct {
	leaf uint16
	object.Digest
}

func (k *listedKey) position() KeyPosition { return KeyPosition{Leaf: k.leaf, Ref: k.Ref} }

// listing is what one replica holds of some leaves behind a position, in the
// order of leaf, bucket, key.
type listing struct {
	keys []listedKey
	// more: there may be others behind the last key, of which there is one.
	more bool
}

// keyPlan says what makes two replicas equal in some keys. The lists are in
// the order of leaf, bucket, key and have no key in common.
type keyPlan struct {
	// fetch: the peer knows all that is known here, and more. push: the
	// reverse. both: each knows something that the other does not, so the
	// peer's object is fetched and the merge is pushed.
	fetch, push, both []object.Ref
	// upTo is how far the plan reaches, if there may be more behind it.
	upTo KeyPosition
	more bool
}

// planKeys compares what two replicas hold, as far as both lists reach.
func planKeys(mine, theirs listing) keyPlan {
	var p keyPlan
	for _, side := range []listing{mine, theirs} {
		if !side.more {
			continue
		}
		if end := side.keys[len(side.keys)-1].position(); !p.more || end.Compare(p.upTo) < 0 {
			p.more, p.upTo = true, end
		}
	}
	a, b := mine.keys, theirs.keys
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
			p.push, a = append(p.push, a[0].Ref), a[1:]
		case +1:
			p.fetch, b = append(p.fetch, b[0].Ref), b[1:]
		default:
			p.compare(&a[0].Digest, &b[0].Digest)
			a, b = a[1:], b[1:]
		}
	}
	return p
}

// nextKey tells which list has the first key: -1 a, +1 b, 0 both. One of them
// is not empty.
func nextKey(a, b []listedKey) int {
	switch {
	case len(a) == 0:
		return +1
	case len(b) == 0:
		return -1
	}
	return a[0].position().Compare(b[0].position())
}

// compare plans for a key that both replicas have.
func (p *keyPlan) compare(mine, theirs *object.Digest) {
	below, above := theirs.Vector.Descends(mine.Vector), mine.Vector.Descends(theirs.Vector)
	switch {
	case mine.Hash == theirs.Hash:
	case below && !above:
		p.fetch = append(p.fetch, mine.Ref)
	case above && !below:
		p.push = append(p.push, mine.Ref)
	default:
		p.both = append(p.both, mine.Ref)
	}
}

// differences counts the keys of the plan.
func (p *keyPlan) differences() int { return len(p.fetch) + len(p.push) + len(p.both) }

// list checks a page against its request, and gives its keys in one list.
func (req *KeysRequest) list(page *KeysPage) (listing, error) {
	l := listing{more: page.More}
	last := req.After
	for i := range page.Leaves {
		leaf := &page.Leaves[i]
		if i > 0 && leaf.Leaf <= page.Leaves[i-1].Leaf || !req.asksFor(leaf.Leaf) {
			return listing{}, fmt.Errorf("%w: leaf %d", errPage, leaf.Leaf)
		}
		for _, k := range leaf.Keys {
			key := listedKey{leaf.Leaf, k}
			if k.Ref.Partition != req.Partition || k.Hash == 0 || key.position().Compare(last) <= 0 {
				return listing{}, fmt.Errorf("%w: key of leaf %d", errPage, leaf.Leaf)
			}
			last = key.position()
			l.keys = append(l.keys, key)
		}
	}
	if len(l.keys) > MaxKeysPage || l.more && len(l.keys) == 0 {
		return listing{}, fmt.Errorf("%w: page of %d keys", errPage, len(l.keys))
	}
	return l, nil
}

// asksFor says whether a leaf is one that the request is about.
func (req *KeysRequest) asksFor(leaf uint16) bool {
	return leaf < merkle.Leaves && req.Inner>>(leaf/merkle.Fanout)&1 != 0 && leaf >= req.After.Leaf
}

// mine reads what is here of the leaves of a peer's page, from where it begins.
func (req *KeysRequest) mine(ctx context.Context, store copyReader, page *KeysPage) (l listing, err error) {
	r := keyReader{store: store, partition: req.Partition, maxKeys: MaxKeysPage, maxBytes: MaxKeysBytes}
	for _, leaf := range page.Leaves {
		keys, err := r.read(ctx, leaf.Leaf, req.After)
		if err != nil {
			return listing{}, err
		}
		for _, k := range keys {
			l.keys = append(l.keys, listedKey{leaf.Leaf, k})
		}
		if l.more = r.full(); l.more {
			break
		}
	}
	return l, nil
}

// check fails with errPeer if an answer has something that was not asked for.
func (req *FetchRequest) check(page *FetchPage) error {
	if page.Done == 0 || int64(page.Done) > int64(len(req.Refs)) {
		return fmt.Errorf("%w: %w: %d of %d keys", errPeer, errPage, page.Done, len(req.Refs))
	}
	asked := req.Refs[:page.Done]
	for _, entry := range page.Entries {
		for len(asked) > 0 && asked[0] != entry.Ref {
			asked = asked[1:]
		}
		if len(asked) == 0 {
			return fmt.Errorf("%w: %w: an object that was not asked for", errPeer, errPage)
		}
		asked = asked[1:]
	}
	return nil
}
