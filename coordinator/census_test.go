package coordinator

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"testing"

	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
)

// newCensus returns the census of a single node whose buckets have the given numbers of keys. Each
// key and its value take ten bytes.
func newCensus(t *testing.T, keys map[string]int) *Census {
	c := newCluster(t, 1, nil)
	s, err := store.Open(store.Options{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })

	for name, n := range keys {
		for i := range n {
			ref := refOf(fmt.Sprintf("%05d", i))
			ref.Bucket = name
			if _, err := s.Merge(ref, oneValue("value")); err != nil {
				t.Fatal(err)
			}
		}
	}

	return NewCensus(c.nodes[c.IDs[0]], s)
}

func TestCensusSamplesOnlyLargeBuckets(t *testing.T) {
	s := newCensus(t, map[string]int{"large": 1000, "small": 3, "other": 1})
	s.sampleRows = 400
	req := CensusRequest{Patterns: []string{"l*", "small", "othe"}}
	page, err := s.Count(t.Context(), req)
	if err != nil || len(page.Buckets) != 2 || page.Buckets[1] != (BucketCount{"small", 3, 30, false}) {
		t.Fatalf("%+v, %v", page, err)
	}
	if b := page.Buckets[0]; !b.Estimated || b.Keys < 900 || b.Keys > 1100 || b.Bytes < 9000 || b.Bytes > 11000 {
		t.Errorf("1000 keys are estimated as %+v", b)
	}

	req.Exact = true
	page, err = s.Count(t.Context(), req)
	if err != nil || page.Buckets[0] != (BucketCount{"large", 1000, 10000, false}) {
		t.Errorf("exactly: %+v, %v", page, err)
	}
}

// One partition holds 2,000 of the keys. It is read first for one bucket and last for the other.
func TestCensusEstimatesUnevenPartitions(t *testing.T) {
	s := newCensus(t, map[string]int{"first~1!2f": 500, "last~2!2f": 500, "small~3!2f": 3})
	s.sampleRows = 300
	last := s.c.replica.View().Ring().Config().Partitions - 1
	for stored, p := range map[string]int{"first~1!2f": 0, "last~2!2f": last} {
		for i := range 2000 {
			ref := object.Ref{Partition: uint32(p), Bucket: stored, Key: fmt.Sprintf("/%04d", i)}
			if _, err := s.store.Merge(ref, oneValue("value")); err != nil {
				t.Fatal(err)
			}
		}
	}

	req := CensusRequest{Patterns: []string{"*"}}
	page, err := s.Count(t.Context(), req)
	if err != nil || len(page.Buckets) != 3 || page.Buckets[2] != (BucketCount{"small", 3, 30, false}) {
		t.Fatalf("%+v, %v", page, err)
	}
	for _, b := range page.Buckets[:2] {
		if !b.Estimated || b.Keys < 2100 || b.Keys > 2900 || b.Bytes < 21000 || b.Bytes > 29000 {
			t.Errorf("2500 keys are estimated as %+v", b)
		}
	}

	req.Exact = true
	page, err = s.Count(t.Context(), req)
	if err != nil || page.Buckets[0] != (BucketCount{"first", 2500, 25000, false}) {
		t.Errorf("exactly: %+v, %v", page, err)
	}
}

func TestCensusIsPaginated(t *testing.T) {
	keys := map[string]int{}
	var got, want []BucketCount
	for i := range 11 {
		name := fmt.Sprintf("b%02d", i)
		keys[name] = 1 + i
		want = append(want, BucketCount{Name: name, Keys: int64(1 + i), Bytes: int64(10 + 10*i)})
	}

	s := newCensus(t, keys)
	s.pageSize = 2
	for req := (CensusRequest{Patterns: []string{"*"}}); got == nil || req.After != ""; {
		page, err := s.Count(t.Context(), req)
		if err != nil || len(page.Buckets) == 0 || len(page.Buckets) > 2 {
			t.Fatalf("%+v, %v", page, err)
		}
		got = append(got, page.Buckets...)
		req.After = page.Next
	}

	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A bucket is never reported with the counts of only some owners.
func TestAddPages(t *testing.T) {
	one := func(name string) BucketCount { return BucketCount{Name: name, Keys: 1, Bytes: 2} }
	pages := []CensusPage{
		{Buckets: []BucketCount{one("a"), one("c")}, Next: "c"},
		{Buckets: []BucketCount{{"a", 10, 20, true}, one("d")}, Next: "d"},
		{Buckets: []BucketCount{one("b")}},
	}

	sums := []BucketCount{{"a", 11, 22, true}, one("b"), one("c")}
	for size, want := range map[int]CensusPage{9: {Buckets: sums, Next: "c"}, 2: {Buckets: sums[:2], Next: "b"}} {
		if got := addPages(pages, size); !reflect.DeepEqual(got, want) {
			t.Errorf("pages of %d: %v, want %v", size, got, want)
		}
	}
}

func TestCensusRejectsPartitionsNotOwned(t *testing.T) {
	c := newCluster(t, 5, nil)
	s := NewCensus(c.nodes[c.others("k")[0]], nil)
	for _, p := range []uint32{refOf("k").Partition, ring.MaxPartitions} {
		_, err := s.handleCount(t.Context(), countRequest{Partitions: []uint32{p}})
		if !errors.Is(err, replica.ErrStaleRing) {
			t.Errorf("partition %d: %v", p, err)
		}
	}
}
