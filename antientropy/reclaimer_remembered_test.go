package antientropy

import (
	"fmt"
	"testing"

	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/storetest"
	"starling/store/version"
)

// countedStore counts the reads of a replica.
type countedStore struct {
	*storetest.Store
	leafReads int
}

func (s *countedStore) Leaves(p uint32) ([]merkle.Node, error) {
	s.leafReads++
	return s.Store.Leaves(p)
}

// fewLeaves puts keys until some leaves have several, and returns those leaves.
func fewLeaves(t *testing.T, s *storetest.Store) map[uint16]int {
	t.Helper()
	keys := map[uint16]int{}
	for i := range 3000 {
		ref := object.Ref{Partition: 1, Bucket: "b", Key: fmt.Sprint(i)}
		dot := version.Dot{Actor: 1, Seq: uint64(i + 1)}
		_, err := s.Merge(ref, object.Object{
			Vector:   version.Vector{}.With(dot),
			Siblings: []object.Sibling{{Dot: dot}},
		})
		if err != nil {
			t.Fatal(err)
		}
		keys[exLeaf(ref)]++
	}

	return keys
}

// digestsOf reads a limited number of a leaf's digests, starting after a key.
func digestsOf(t *testing.T, s indexReader, leaf uint16, after object.Ref, most int) (refs []object.Ref) {
	t.Helper()
	for k, err := range s.KeyDigests(1, leaf, after) {
		if err != nil {
			t.Fatal(err)
		}
		refs = append(refs, k.Ref)
		if len(refs) == most {
			break
		}
	}

	return refs
}

// A leaf that was read completely is served from the cache, from any start key. Other leaves are
// read from the store.
func TestCachingReaderKeepsFirstRead(t *testing.T) {
	s := &countedStore{Store: storetest.Open(t)}
	keys := fewLeaves(t, s.Store)
	r := newCachingReader(s)
	reads := 0
	s.Before(store.CallDigest, func(object.Ref) error { reads++; return nil })

	for leaf, n := range keys {
		if n < 3 {
			continue
		}
		if part := digestsOf(t, r, leaf, object.Ref{}, 1); len(part) != 1 {
			t.Fatalf("%d keys of a page of one", len(part))
		}

		reads = 0
		all := digestsOf(t, r, leaf, object.Ref{}, n+1)
		if len(all) != n || reads != n {
			t.Fatalf("leaf %d: %d of %d keys, %d read: a partial read must not be cached as a whole leaf",
				leaf, len(all), n, reads)
		}

		reads = 0
		again := digestsOf(t, r, leaf, object.Ref{}, n+1)
		rest := digestsOf(t, r, leaf, all[0], n+1)
		if len(again) != n || len(rest) != n-1 || rest[0] != all[1] || reads != 0 {
			t.Fatalf("leaf %d: %d of %d keys again, %d of %d after the first, %d read",
				leaf, len(again), n, len(rest), n-1, reads)
		}
	}

	for range 3 {
		leaves, err := r.Leaves(1)
		if err != nil || leaves[0].Keys != uint64(keys[0]) {
			t.Fatalf("leaf 0 has %d keys, %v; want %d", leaves[0].Keys, err, keys[0])
		}
		leaves[0].Keys++ // The caller owns the result.
	}

	if s.leafReads != 1 {
		t.Errorf("the leaves were read %d times", s.leafReads)
	}
}

// A replica with more keys than the cache holds is read from the store again.
func TestCachingReaderIsBounded(t *testing.T) {
	s := storetest.Open(t)
	keys := fewLeaves(t, s)
	r := newCachingReader(s)
	r.capacity = 2

	for leaf, n := range keys {
		for range 2 {
			if got := len(digestsOf(t, r, leaf, object.Ref{}, n+1)); got != n {
				t.Fatalf("leaf %d: %d of %d keys", leaf, got, n)
			}
		}
	}

	held := 0
	for _, list := range r.keys {
		held += len(list)
	}

	if held > 2 {
		t.Errorf("%d keys are cached, want at most 2", held)
	}
}
