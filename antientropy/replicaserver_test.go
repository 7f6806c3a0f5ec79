package antientropy

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"starling/internal/clustertest"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
)

// heard is a comparison tracker that records its calls.
type heard struct {
	busy   bool
	proofs []bool
	begins []bool
}

func (h *heard) RecordComparison(_ ring.NodeID, _ uint32, equal bool) {
	h.proofs = append(h.proofs, equal)
}

func (h *heard) Admits(_ ring.NodeID, _ uint32, begins bool) bool {
	h.begins = append(h.begins, begins)
	return !h.busy
}

// answering returns a server on an in-memory store, and its tracker.
func answering(t *testing.T) (*ReplicaServer, *exNode, *heard, ring.PartitionVersion) {
	t.Helper()
	c := newExCluster(t, clustertest.Options{Nodes: 4, Partitions: 8, Sync: true}, ExchangerOptions{})
	n := c.owners(0)[0]
	h := &heard{}

	s, err := NewReplicaServer(ReplicaServerOptions{Replica: n.Replica, ComparisonTracker: h})
	if err != nil {
		t.Fatal(err)
	}
	return s, n, h, ring.PartitionVersion{Partition: 0, PlacementHash: n.View().Placement(0).Hash}
}

// refIn returns the ith key of one of 8 partitions.
func refIn(partition uint32, i int) object.Ref {
	for n := 0; ; n++ {
		if key := fmt.Sprintf("key-%06d-%d", i, n); ring.Partition("b", key, 8) == int(partition) {
			return object.Ref{Partition: partition, Bucket: "b", Key: key}
		}
	}
}

func TestCompareDetectsDifferences(t *testing.T) {
	s, n, h, claim := answering(t)
	other := n.c.owners(0)[1].id
	n.store.MustMerge(refIn(0, 1), exPut(t, object.Object{}, 1, 1, 10))
	root, _ := n.store.Root(0)
	strange := claim
	strange.PlacementHash++

	notOwned := ring.PartitionVersion{}
	for p := range uint32(8) {
		if pl := n.View().Placement(int(p)); !slices.Contains(pl.Owners, n.id) {
			notOwned = pl.PartitionVersion()
		}
	}

	req := CompareRequest{
		From:  other,
		Salt:  5,
		Inner: true,
		Roots: []PartitionRoot{
			{claim, root}, {claim, merkle.Node{}}, {strange, root},
			{ring.PartitionVersion{Partition: 1 << 31, PlacementHash: 1}, root}, {notOwned, merkle.Node{}}},
	}

	answers, err := s.HandleCompare(t.Context(), req)
	var verdicts []CompareResult
	for _, a := range answers {
		verdicts = append(verdicts, a.Result)
	}

	want := []CompareResult{CompareEqual, CompareDiffers, CompareRejected, CompareRejected, CompareRejected}
	if err != nil || !slices.Equal(verdicts, want) {
		t.Fatalf("verdicts %v, %v; want %v", verdicts, err, want)
	}

	tree, _ := readTree(n.store, 0)
	if answers[1].Inner != tree.InnerDigests(5) || answers[0].Inner != [merkle.Fanout]merkle.Digest{} {
		t.Error("wrong inner digests")
	}
	if !slices.Equal(h.proofs, []bool{true, false}) {
		t.Errorf("the tracker recorded %v", h.proofs)
	}

	req.Inner = false
	answers, _ = s.HandleCompare(t.Context(), req)
	if !reflect.DeepEqual(answers[1], Comparison{Result: CompareDiffers}) {
		t.Errorf("inner digests that were not asked for: %+v", answers[1])
	}

	h.busy = true
	answers, _ = s.HandleCompare(t.Context(), req)
	if answers[0].Result != CompareBusy || answers[2].Result != CompareRejected {
		t.Errorf("while busy: %v", answers)
	}

	// A non-owner gets a reply, but its request reserves nothing and proves nothing.
	h.busy, h.begins, req.From, req.Inner = false, nil, nodeID(99), true
	answers, _ = s.HandleCompare(t.Context(), req)
	if answers[0].Result != CompareEqual || answers[1].Inner != tree.InnerDigests(5) ||
		len(h.proofs) != 4 || slices.Contains(h.begins, true) {
		t.Errorf("a non-owner: %v, the tracker recorded %v, begins %v", answers[:2], h.proofs, h.begins)
	}

	req.Roots = make([]PartitionRoot, MaxRoots+1)
	if _, err := s.HandleCompare(t.Context(), req); !errors.Is(err, ErrTooLarge) {
		t.Errorf("too many roots: %v", err)
	}

	n.store.Fail(store.ErrCorrupt, allCalls...)
	req.Roots = []PartitionRoot{{claim, root}}
	req.From = other
	answers, _ = s.HandleCompare(t.Context(), req)
	if answers[0].Result != CompareRejected {
		t.Errorf("a partition that cannot be read: %v", answers[0])
	}
}

// Every step of an exchange needs the current placement hash.
func TestExchangeRequiresCurrentPlacementHash(t *testing.T) {
	s, n, _, claim := answering(t)
	ref := refIn(0, 1)
	o := exPut(t, object.Object{}, 1, 1, 10)
	steps := func(c ring.PartitionVersion) []error {
		_, err1 := s.HandleKeys(t.Context(), KeysRequest{PartitionVersion: c})
		_, err2 := s.HandleFetch(t.Context(), FetchRequest{PartitionVersion: c, Refs: []object.Ref{ref}})
		_, err3 := s.HandlePush(t.Context(), PushRequest{
			PartitionVersion: c,
			Entries:          []object.Entry{{Ref: ref, Object: o}},
		})
		return []error{err1, err2, err3}
	}

	for _, c := range []ring.PartitionVersion{
		{PlacementHash: claim.PlacementHash + 1},
		{Partition: 1 << 31, PlacementHash: 1},
		{},
	} {
		for i, err := range steps(c) {
			if !errors.Is(err, replica.ErrStaleRing) {
				t.Errorf("step %d under %v: %v", i+1, c, err)
			}
		}
	}

	if len(n.all()) != 0 {
		t.Fatal("a refused step had an effect")
	}

	for i, err := range steps(claim) {
		if err != nil {
			t.Errorf("step %d: %v", i+1, err)
		}
	}

	if len(n.all()) != 1 {
		t.Errorf("%d objects", len(n.all()))
	}
}

// The pages list each key of the differing leaves once and in order, and stay within their limits.
func TestKeyPagesAreBounded(t *testing.T) {
	s, n, _, claim := answering(t)
	keys := map[object.Ref]bool{}
	for i := range 6000 {
		ref := refIn(0, i)
		n.store.MustMerge(ref, exPut(t, object.Object{}, 1, 1, 10))
		keys[ref] = true
	}

	empty, _ := merkle.Build(make([]merkle.Node, merkle.Leaves))
	const all = 1<<32 - 1
	for _, size := range []uint32{0, 1, 7, 1000, MaxKeysPage, all} {
		if size <= 1 && testing.Short() {
			continue
		}

		bound := int(min(max(size, 1), MaxKeysPage))
		inner := uint32(all)
		if bound < 100 {
			inner = 1 << 5
		}

		req := KeysRequest{
			PartitionVersion: claim,
			Salt:             3,
			Inner:            inner,
			Leaves:           empty.LeafDigests(3, inner),
			MaxKeys:          size,
		}

		got := 0
		for more := true; more; {
			before := n.store.Count(store.CallDigest)
			page, err := s.HandleKeys(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}

			if read := n.store.Count(store.CallDigest) - before; read > MaxKeysPage {
				t.Errorf("%d digests were read for one page", read)
			}

			l, err := req.list(&page)
			if err != nil || len(l.keys) > bound {
				t.Fatalf("page of %d keys, at most %d asked for: %v", len(l.keys), bound, err)
			}

			for _, k := range l.keys {
				if !keys[k.Ref] || exLeaf(k.Ref) != k.leaf {
					t.Fatalf("key %v in leaf %d", k.Ref, k.leaf)
				}
			}

			got += len(l.keys)
			if l.more {
				req.After = l.keys[len(l.keys)-1].position()
			}
			more = l.more
		}

		want := 0
		for ref := range keys {
			if inner>>(exLeaf(ref)/merkle.Fanout)&1 != 0 {
				want++
			}
		}

		if got != want || want == 0 {
			t.Errorf("pages of %d have %d keys, want %d", bound, got, want)
		}
	}

	req := KeysRequest{PartitionVersion: claim, Inner: 1, Leaves: make([]merkle.Digest, 5)}
	if _, err := s.HandleKeys(t.Context(), req); !errors.Is(err, merkle.ErrShape) {
		t.Errorf("digests missing: %v", err)
	}
}

// With long keys and vectors, a page reaches its byte limit before its key limit.
func TestPagesOfKeysAreBoundedInBytes(t *testing.T) {
	s, n, _, claim := answering(t)
	long := string(make([]byte, 1000))
	for i := range 3000 {
		ref := object.Ref{Partition: 0, Bucket: "b", Key: fmt.Sprintf("%s%d", long, i)}
		n.store.MustMerge(ref, exPut(t, object.Object{}, 1, 1, 1))
	}

	empty, _ := merkle.Build(make([]merkle.Node, merkle.Leaves))
	const all = 1<<32 - 1
	page, err := s.HandleKeys(t.Context(), KeysRequest{
		PartitionVersion: claim,
		Inner:            all,
		Leaves:           empty.LeafDigests(0, all),
		MaxKeys:          MaxKeysPage,
	})

	bytes := 0
	for _, l := range page.Leaves {
		for i := range l.Keys {
			bytes += digestBytes(&l.Keys[i])
		}
	}

	if err != nil || !page.More || bytes < MaxKeysBytes || bytes > MaxKeysBytes+2000 {
		t.Errorf("page of %d bytes, more %v: %v", bytes, page.More, err)
	}
}

func TestFetchIsBoundedAndInOrder(t *testing.T) {
	s, n, _, claim := answering(t)
	var refs []object.Ref
	for i := range 10 {
		refs = append(refs, refIn(0, i))
		if i != 4 {
			n.store.MustMerge(refs[i], exPut(t, object.Object{}, 1, 1, 1500))
		}
	}

	got, fetches := 0, 0
	for rest := refs; len(rest) > 0; fetches++ {
		page, err := s.HandleFetch(t.Context(), FetchRequest{PartitionVersion: claim, Refs: rest, MaxBytes: 1})
		if err != nil || page.Done == 0 || len(page.Entries) > 2 {
			t.Fatalf("%d objects, %d done: %v", len(page.Entries), page.Done, err)
		}

		for _, e := range page.Entries {
			if e.Object.Absent() || !slices.Contains(rest[:page.Done], e.Ref) {
				t.Fatalf("answered %v", e.Ref)
			}
		}

		got += len(page.Entries)
		rest = rest[page.Done:]
	}

	if got != 9 || fetches < 4 {
		t.Errorf("%d objects in %d pages", got, fetches)
	}

	_, err := s.HandleFetch(t.Context(), FetchRequest{PartitionVersion: claim, Refs: make([]object.Ref, MaxRefs+1)})
	if !errors.Is(err, ErrTooLarge) {
		t.Errorf("too many: %v", err)
	}
	if _, err := s.HandleFetch(t.Context(), FetchRequest{
		PartitionVersion: claim,
		Refs:             []object.Ref{refIn(1, 0)},
	}); !errors.Is(err, errBadReply) {
		t.Errorf("another partition: %v", err)
	}
}

// A push returns once its merges are durable, and counts the objects that changed. This holds even
// if one object was rejected.
func TestPushWaitsForTheDisk(t *testing.T) {
	s, n, _, claim := answering(t)
	var waited int
	var syncErr error
	n.store.Before(store.CallSync, func(object.Ref) error { waited++; return syncErr })

	req := PushRequest{PartitionVersion: claim}
	for i := range 4 {
		req.Entries = append(req.Entries, object.Entry{Ref: refIn(0, i), Object: exPut(t, object.Object{}, 1, 1, 10)})
	}

	n.store.MustMerge(req.Entries[2].Ref, req.Entries[2].Object)
	if news, err := s.HandlePush(t.Context(), req); err != nil || news != 3 || waited != 4 {
		t.Fatalf("%d of 3 objects changed, %d of 4 writes awaited: %v", news, waited, err)
	}

	waited = 0
	syncErr = errors.New("disk gone")
	if _, err := s.HandlePush(t.Context(), req); !errors.Is(err, syncErr) {
		t.Errorf("not durable: %v", err)
	}

	waited, syncErr = 0, nil
	n.store.Before(store.CallWrite, func(ref object.Ref) error {
		if ref == req.Entries[2].Ref {
			return replica.ErrStaleRing
		}
		return nil
	})

	if _, err := s.HandlePush(t.Context(), req); !errors.Is(err, replica.ErrStaleRing) || waited != 3 {
		t.Errorf("refused in the middle: %v, %d of 3 waited for", err, waited)
	}

	ended, end := context.WithCancel(t.Context())
	end()
	if _, err := s.HandlePush(ended, req); !errors.Is(err, context.Canceled) || waited != 3 {
		t.Errorf("after the context ended: %v", err)
	}
}

// looked is a context that runs a hook whenever it is checked, which happens just before each
// write.
type looked struct {
	context.Context
	then func()
}

func (l looked) Err() error {
	l.then()
	return l.Context.Err()
}

// A push is merged under the placement hash of its request, even if the placement has changed
// since.
func TestPushMergesUnderRequestPlacementHash(t *testing.T) {
	s, n, _, claim := answering(t)
	n.x = &Exchanger{} // The test needs an exchanger to kick.
	req := PushRequest{
		PartitionVersion: claim,
		Entries:          []object.Entry{{Ref: refIn(0, 1), Object: exPut(t, object.Object{}, 1, 1, 10)}},
	}

	_, err := s.HandlePush(looked{t.Context(), func() { n.setView(n.c.epoch()) }}, req)
	if !errors.Is(err, replica.ErrStaleRing) || len(n.all()) != 0 {
		t.Errorf("%v, %d objects merged", err, len(n.all()))
	}
}

func TestPushIsBounded(t *testing.T) {
	s, n, _, claim := answering(t)
	_, err := s.HandlePush(t.Context(), PushRequest{PartitionVersion: claim, Entries: make([]object.Entry, MaxRefs+1)})
	if !errors.Is(err, ErrTooLarge) {
		t.Errorf("too many: %v", err)
	}

	big := exPut(t, object.Object{}, 1, 1, MaxPageBytes+1)
	entries := []object.Entry{{Ref: refIn(0, 0), Object: big}, {Ref: refIn(0, 1), Object: big}}
	if _, err := s.HandlePush(t.Context(), PushRequest{
		PartitionVersion: claim,
		Entries:          entries,
	}); !errors.Is(err, ErrTooLarge) {
		t.Errorf("too large: %v", err)
	}
	if _, err := s.HandlePush(t.Context(), PushRequest{
		PartitionVersion: claim,
		Entries:          []object.Entry{{Ref: refIn(1, 0), Object: big}},
	}); !errors.Is(err, errBadReply) {
		t.Errorf("another partition: %v", err)
	}

	if len(n.all()) != 0 {
		t.Error("something was merged")
	}
	if _, err := s.HandlePush(t.Context(), PushRequest{PartitionVersion: claim, Entries: entries[:1]}); err != nil {
		t.Errorf("one object of any size: %v", err)
	}
}

// Objects of a dropped bucket count as already merged.
func TestPushOfADroppedBucket(t *testing.T) {
	s, n, _, claim := answering(t)
	n.SetBuckets(bucket.Registry{bucket.Record{Name: "b"}.Drop([16]byte{1})})
	req := PushRequest{
		PartitionVersion: claim,
		Entries:          []object.Entry{{Ref: refIn(0, 1), Object: exPut(t, object.Object{}, 1, 1, 10)}},
	}

	if news, err := s.HandlePush(t.Context(), req); news != 0 || err != nil || len(n.all()) != 0 {
		t.Errorf("%d changed, %v, %d objects merged", news, err, len(n.all()))
	}
}
