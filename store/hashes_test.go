package store

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/merkle"
	"starling/store/object"
)

// The hashes are correct whether or not the index stores them. If it does not, each value is read
// once.
func TestKeyHashes(t *testing.T) {
	const valueBytes = 4 << 10
	for _, kept := range []bool{true, false} {
		o := small(vfs.NewMem())
		o.IndexHashes = kept
		s := openFor(t, o)
		want := map[object.Ref]uint64{}
		put := func(i int) {
			ref := testRef(1, key(i))
			want[ref] = mustPut(t, s, ref, mustGet(t, s, ref).Vector, strings.Repeat("v", valueBytes)).Object.Hash(
				ref.Bucket, ref.Key,
			)
		}

		list := func(known [merkle.Leaves]uint64, readsValues bool) (sums [merkle.Leaves]uint64) {
			t.Helper()
			got := map[object.Ref]uint64{}
			read, err := s.Current().KeyHashes(1, &known, 0, func(l LeafHashes) bool {
				for _, d := range l.Keys {
					got[d.Ref] = d.Hash
					sums[l.Leaf] += d.Hash
				}
				return true
			})
			if err != nil || !maps.Equal(got, want) || read > valueBytes != readsValues {
				t.Fatalf("IndexHashes %v: got %v after %d bytes, %v; want %v", kept, got, read, err, want)
			}

			return sums
		}

		for i := range 10 {
			put(i)
		}

		sums := list([merkle.Leaves]uint64{}, false)
		clear(want)
		list(sums, false)
		put(3)
		list(sums, !kept)
		list(sums, false)
		checkPartition(t, s, 1)
	}
}

func TestObjects(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	mustPut(t, s, testRef(1, "ab"), nil, "one")
	mustPut(t, s, testRef(2, "c"), nil, "two")

	var got []string
	for o, err := range s.Current().Objects([]object.Ref{testRef(2, "c"), testRef(1, "a"), testRef(1, "ab")}) {
		wantError(t, err, nil)
		got = append(got, strings.Join(values(o), ""))
	}

	if want := []string{"two", "", "one"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
