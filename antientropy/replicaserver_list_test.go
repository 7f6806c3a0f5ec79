package antientropy

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

// If few leaves differ, the reply to a sketch lists their keys. If many differ or the keys are too
// large, it contains digests.
func TestCompareListsSmallDifferences(t *testing.T) {
	for _, keyBytes := range []int{10, 1000} {
		s, n, _, claim := answering(t)
		empty, _ := merkle.Build(make([]merkle.Node, merkle.Leaves))
		req := CompareRequest{
			From:     n.c.owners(0)[1].id,
			Inner:    true,
			Salt:     9,
			Roots:    []PartitionRoot{{PartitionVersion: claim}},
			Sketches: []merkle.Sketch{empty.Sketch(9)},
		}

		leaves := map[uint16]bool{}
		keys, listed, bytes := 0, 0, 0
		for i := 0; len(leaves) <= merkle.SketchLeaves; i++ {
			ref := object.Ref{Partition: 0, Bucket: "b", Key: fmt.Sprintf("%0*d", keyBytes, i)}
			if len(leaves) == 4 && keys < 40 && !leaves[exLeaf(ref)] {
				continue // many keys in few leaves
			}

			n.store.MustMerge(ref, exPut(t, object.Object{}, 1, 1, 10))
			leaves[exLeaf(ref)] = true
			keys++
			answers, err := s.HandleCompare(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}

			a := answers[0]
			l, err := (&KeysRequest{PartitionVersion: claim, Inner: allInner}).list(&KeysPage{Leaves: a.Leaves})
			if err != nil {
				t.Fatal(err)
			}

			tree, _ := readTree(n.store, 0)
			bytes += digestBytes(&object.Digest{Ref: ref, Vector: version.Vector{{}}})
			few := len(leaves) <= merkle.SketchLeaves && bytes < MaxListedBytes
			switch {
			case few &&
				(a.Result != CompareListed || len(a.Leaves) != len(leaves) ||
					len(l.keys) != keys || a.Inner != [merkle.Fanout]merkle.Digest{}):
				t.Fatalf("%d keys of %d bytes in %d leaves: verdict %d, %d keys in %d leaves",
					keys, bytes, len(leaves), a.Result, len(l.keys), len(a.Leaves))
			case !few && (a.Result != CompareDiffers || len(a.Leaves) != 0 || a.Inner != tree.InnerDigests(9)):
				t.Fatalf("%d keys of %d bytes in %d leaves: verdict %d, %d keys in %d leaves",
					keys, bytes, len(leaves), a.Result, len(l.keys), len(a.Leaves))
			case few:
				listed++
			}
		}

		if listed < 20 || keyBytes > 10 && bytes < MaxListedBytes {
			t.Fatalf("vacuous test: listed %d times, finally %d bytes", listed, bytes)
		}
	}
}

// All partitions in a reply share one size limit for listed keys.
func TestListedKeysShareOneSizeLimit(t *testing.T) {
	s, n, _, claim := answering(t)
	for _, letter := range []string{"a", "b", "c", "d"} { // Together they take two fifths of the limit.
		n.store.MustMerge(
			object.Ref{Bucket: "b", Key: strings.Repeat(letter, MaxListedBytes/10)},
			exPut(t, object.Object{}, 1, 1, 10),
		)
	}

	req := CompareRequest{
		From:     n.c.owners(0)[1].id,
		Inner:    true,
		Roots:    make([]PartitionRoot, 4),
		Sketches: make([]merkle.Sketch, 4),
	}

	for i := range req.Roots {
		req.Roots[i].PartitionVersion = claim
	}

	answers, err := s.HandleCompare(t.Context(), req)
	var verdicts []CompareResult
	for _, a := range answers {
		verdicts = append(verdicts, a.Result)
	}

	want := []CompareResult{CompareListed, CompareListed, CompareDiffers, CompareDiffers}
	if err != nil || !slices.Equal(verdicts, want) {
		t.Errorf("verdicts %v, %v; want %v", verdicts, err, want)
	}

	req.Sketches = req.Sketches[:3]
	if _, err := s.HandleCompare(t.Context(), req); !errors.Is(err, ErrTooLarge) {
		t.Errorf("a sketch missing: %v", err)
	}

	req.Roots = make([]PartitionRoot, MaxSketches+1)
	req.Sketches = make([]merkle.Sketch, MaxSketches+1)
	if _, err := s.HandleCompare(t.Context(), req); !errors.Is(err, ErrTooLarge) {
		t.Errorf("too many sketches: %v", err)
	}
}
