package antientropy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"starling/gossip/rpc"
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
func (s *session) equal(ctx context.Context, claims []ring.Claim) (map[uint32]bool, error) {
	same := map[uint32]bool{}
	for claims := range slices.Chunk(claims, MaxRoots) {
		req := CompareRequest{From: s.replica.Self()}
		for _, c := range claims {
			if root, err := s.index.Root(c.Partition); err == nil {
				req.Roots = append(req.Roots, RootClaim{Claim: c, Root: root})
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
func (s *session) walkAll(ctx context.Context, claim ring.Claim, ship shipFunc) error {
	began := time.Now()
	tree, err := readTree(s.index, claim.Partition)
	if err != nil {
		return fmt.Errorf("antientropy: partition %d: %w", claim.Partition, err)
	}
	req := KeysRequest{Claim: claim, Salt: rand.Uint64(), Inner: allInner, MaxKeys: MaxKeysPage}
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
func (s *session) fetchPage(ctx context.Context, claim ring.Claim, refs []object.Ref, maxBytes int) (FetchPage, error) {
	req := FetchRequest{Claim: claim, Refs: refs[:min(len(refs), MaxRefs)], MaxBytes: uint32(maxBytes)}
	page, err := call(ctx, s, fetchMethod, req)
	if err != nil {
		return page, err
	}
	return page, req.check(&page)
}

// merge merges objects under the claim that they were fetched with, and waits until they
// are durable. It returns what they became, and their size as they arrived.
func (s *session) merge(claim ring.Claim, entries []object.Entry) (merged []object.Entry, bytes int, err error) {
	b := batch{replica: s.replica, stamp: claim.Stamp}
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
func (s *session) send(ctx context.Context, claim ring.Claim, entries []object.Entry) (news int, err error) {
	n, err := call(ctx, s, pushMethod, PushRequest{Claim: claim, Entries: entries})
	return int(n), err
}
