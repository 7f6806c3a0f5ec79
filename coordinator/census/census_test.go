package census

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"starling/coordinator"
	"starling/coordinator/peers"
	"starling/internal/clustertest"
	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

const testPartitions = 64

// allAlive is a membership in which no node fails.
type allAlive struct{ peers.Membership }

func (allAlive) Alive(ring.NodeID) bool { return true }

// newCoordinator returns the coordinator of the first of n nodes.
func newCoordinator(t *testing.T, n int) *coordinator.Coordinator {
	node := clustertest.New(t, clustertest.Options{Nodes: n, Partitions: testPartitions}).Nodes[0]
	c, err := coordinator.New(coordinator.Options{Replica: node.Replica, Peers: node.Peers, Membership: allAlive{}})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func refOf(key string) object.Ref {
	return object.Ref{Partition: uint32(ring.Partition("b", key, testPartitions)), Bucket: "b", Key: key}
}

// oneValue returns an object with one value.
func oneValue(value string) object.Object {
	sib := object.Sibling{Dot: version.Dot{Actor: 7, Seq: 1}, Value: []byte(value), Op: object.OpID{1}}
	o, err := object.Object{}.Update(nil, sib, object.Limits{})
	if err != nil {
		panic(err)
	}
	return o
}

// newCensus returns the census of a single node whose buckets have the given numbers of keys. Each
// key and its value take ten bytes.
func newCensus(t *testing.T, keys map[string]int) *Census {
	return New(newCoordinator(t, 1), openCensusStore(t, t.TempDir(), keys))
}

// openCensusStore opens the store in dir, and adds keys as described for newCensus.
func openCensusStore(t *testing.T, dir string, keys map[string]int) *store.Store {
	s, err := store.Open(store.Options{Dir: dir, Logger: slog.New(slog.DiscardHandler)})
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

	return s
}

// liveCount returns b without its stored sizes.
func liveCount(b BucketCount) BucketCount {
	b.Bytes, b.Largest = 0, nil
	return b
}

func countAllBuckets(t *testing.T, s *Census, exact bool) map[string]BucketCount {
	t.Helper()
	page, err := s.Count(t.Context(), Request{Patterns: []string{"*"}, Exact: exact})
	if err != nil {
		t.Fatal(err)
	}

	counts := map[string]BucketCount{}
	for _, b := range page.Buckets {
		counts[b.Name] = b
	}
	return counts
}

// Each bucket stores at least 1,000 bytes that no read returns.
func TestCensusCountsHiddenData(t *testing.T) {
	s := newCensus(t, nil)
	long := fmt.Sprintf("%01000d", 0)

	expired, deleted := oneValue(long), oneValue("")
	expired.Siblings[0].ExpiresMS = 1
	deleted.Siblings[0].Tombstone = true
	_, expiredErr := s.store.Merge(object.Ref{Bucket: "expired", Key: "k"}, expired)
	_, deletedErr := s.store.Merge(object.Ref{Bucket: "deleted", Key: long}, deleted)

	_, recordErr := s.store.Records().Update(object.Ref{Bucket: "records", Key: long}, []uint64{1},
		func(int, []byte) []byte { return []byte{1} })

	journals := map[string]store.JournalConfig{"journal": {ID: 1, Retention: time.Hour}}
	s.store.Journals().Configure(journals, func(string) bool { return false })
	journalErr := s.store.Journals().AddKeys([]object.Ref{{Bucket: "journal", Key: long}})

	if err := errors.Join(expiredErr, deletedErr, recordErr, journalErr); err != nil {
		t.Fatal(err)
	}

	counts := countAllBuckets(t, s, false)
	for name, want := range map[string]int64{"expired": 1000, "deleted": 3000, "records": 1000, "journal": 1000} {
		if b := counts[name]; liveCount(b) != (BucketCount{Name: name}) || b.Bytes < want || b.Bytes > want+200 {
			t.Errorf("%s: got %+v, want no live data and just over %d bytes", name, b, want)
		}
	}
}

// Two values in the last partition make up most of each bucket.
func TestCensusFindsAHeavyPartition(t *testing.T) {
	dir := t.TempDir()
	keys := map[string]int{"hashed": 600, "delimited~1!2f": 600}
	s := New(newCoordinator(t, 1), openCensusStore(t, dir, keys))
	s.sampleRows = 150

	value := make([]byte, 700<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	last := uint32(s.c.Replica.View().Ring().Config().Partitions - 1)
	for stored := range keys {
		for _, key := range []string{"/a", "/b"} {
			ref := object.Ref{Partition: last, Bucket: stored, Key: key}
			if _, err := s.store.Merge(ref, oneValue(string(value))); err != nil {
				t.Fatal(err)
			}
		}
	}

	// Reopening the store moves the rows into sstables.
	if err := s.store.Close(); err != nil {
		t.Fatal(err)
	}
	s.store = openCensusStore(t, dir, nil)

	estimates, exact := countAllBuckets(t, s, false), countAllBuckets(t, s, true)
	for _, name := range []string{"hashed", "delimited"} {
		got, want := estimates[name], exact[name].Bytes
		if !got.Estimated || got.Bytes < want*95/100 || got.Bytes > want*105/100 {
			t.Errorf("%s: %d bytes are estimated as %+v", name, want, got)
		}
	}
}

func TestCensusSamplesOnlyLargeBuckets(t *testing.T) {
	s := newCensus(t, map[string]int{"large": 1000, "small": 3, "other": 1})
	s.sampleRows = 400
	req := Request{Patterns: []string{"l*", "small", "othe"}}
	page, err := s.Count(t.Context(), req)
	if err != nil || len(page.Buckets) != 2 ||
		liveCount(page.Buckets[1]) != (BucketCount{"small", 3, 0, 30, false, nil}) {
		t.Fatalf("Count returned %+v, %v, want 2 buckets, with an exact count of 3 keys for small", page, err)
	}
	if b := page.Buckets[0]; !b.Estimated || b.Keys < 900 || b.Keys > 1100 ||
		b.LiveBytes < 9000 || b.LiveBytes > 11000 {
		t.Errorf("1000 keys are estimated as %+v", b)
	}

	req.Exact = true
	page, err = s.Count(t.Context(), req)
	if err != nil || liveCount(page.Buckets[0]) != (BucketCount{"large", 1000, 0, 10000, false, nil}) {
		t.Errorf("exactly: %+v, %v", page, err)
	}
}

// One partition holds 2,000 of the keys. It is read first for one bucket and last for the other.
func TestCensusEstimatesUnevenPartitions(t *testing.T) {
	s := newCensus(t, map[string]int{"first~1!2f": 500, "last~2!2f": 500, "small~3!2f": 3})
	s.sampleRows = 300
	last := s.c.Replica.View().Ring().Config().Partitions - 1
	for stored, p := range map[string]int{"first~1!2f": 0, "last~2!2f": last} {
		for i := range 2000 {
			ref := object.Ref{Partition: uint32(p), Bucket: stored, Key: fmt.Sprintf("/%04d", i)}
			if _, err := s.store.Merge(ref, oneValue("value")); err != nil {
				t.Fatal(err)
			}
		}
	}

	req := Request{Patterns: []string{"*"}}
	page, err := s.Count(t.Context(), req)
	if err != nil || len(page.Buckets) != 3 ||
		liveCount(page.Buckets[2]) != (BucketCount{"small", 3, 0, 30, false, nil}) {
		t.Fatalf("Count returned %+v, %v, want 3 buckets, with an exact count of 3 keys for small", page, err)
	}
	for _, b := range page.Buckets[:2] {
		if !b.Estimated || b.Keys < 2100 || b.Keys > 2900 || b.LiveBytes < 21000 || b.LiveBytes > 29000 {
			t.Errorf("2500 keys are estimated as %+v", b)
		}
	}

	req.Exact = true
	page, err = s.Count(t.Context(), req)
	if err != nil || liveCount(page.Buckets[0]) != (BucketCount{"first", 2500, 0, 25000, false, nil}) {
		t.Errorf("exactly: %+v, %v", page, err)
	}
}

func TestCensusIsPaginated(t *testing.T) {
	keys := map[string]int{}
	var got, want []BucketCount
	for i := range 11 {
		name := fmt.Sprintf("b%02d", i)
		keys[name] = 1 + i
		want = append(want, BucketCount{Name: name, Keys: int64(1 + i), LiveBytes: int64(10 + 10*i)})
	}

	s := newCensus(t, keys)
	s.pageSize = 2
	for req := (Request{Patterns: []string{"*"}}); got == nil || req.After != ""; {
		page, err := s.Count(t.Context(), req)
		if err != nil || len(page.Buckets) == 0 || len(page.Buckets) > 2 {
			t.Fatalf("Count returned %+v, %v, want a page of 1 or 2 buckets", page, err)
		}
		for _, b := range page.Buckets {
			got = append(got, liveCount(b))
		}
		req.After = page.Next
	}

	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// The result must equal a model, however the partitions are divided among owners.
func TestCensusFindsTheLargestPartitionKeys(t *testing.T) {
	const stored = "b~1!2f"
	s := newCensus(t, map[string]int{"plain": 1})
	random := rand.New(rand.NewPCG(1, 2))

	var model []PartitionKeyCount
	for i := range 200 {
		// In byte order, the prefix "1/" sorts between the prefixes "1!/" and "10/".
		count := PartitionKeyCount{Prefix: fmt.Sprint(i/2, []string{"/", "!/"}[i%2])}
		valueBytes := random.IntN(2000)
		for j := range 1 + random.IntN(8) {
			key := fmt.Sprint(count.Prefix, j, "/x")
			ref := object.Ref{Partition: uint32(ring.Partition(stored, key, testPartitions)), Bucket: stored, Key: key}

			o := oneValue(string(make([]byte, valueBytes)))
			if j == 2 {
				o.Siblings[0].ExpiresMS = 1
			} else {
				count.Keys++
			}
			if _, err := s.store.Merge(ref, o); err != nil {
				t.Fatal(err)
			}
			count.Bytes += s.store.StoredBytes(object.Entry{Ref: ref, Object: o})
		}
		model = append(model, count)
	}

	want := &Largest{
		ByBytes: slices.SortedFunc(slices.Values(model), compareBytes)[:maxLargest],
		ByKeys:  slices.SortedFunc(slices.Values(model), compareKeys)[:maxLargest],
	}
	for _, owners := range []int{1, 5} {
		requests := make([]countRequest, owners)
		for p := range testPartitions {
			requests[p%owners].Partitions = append(requests[p%owners].Partitions, uint32(p))
		}

		var pages []Page
		for _, req := range requests {
			req.Request = Request{Patterns: []string{"*"}, Exact: true}
			page, err := s.handleCount(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}
			pages = append(pages, page)
		}

		got := addPages(pages, s.pageSize).Buckets
		if !reflect.DeepEqual(got[0].Largest, want) || got[1].Largest != nil {
			t.Errorf("%d owners: got %v and %v, want %v and nil", owners, got[0].Largest, got[1].Largest, want)
		}
	}

	if got := countAllBuckets(t, s, false)["b"].Largest; got != nil {
		t.Errorf("an estimate returns %v", got)
	}
}

func TestListsOfPartitionKeysShortenThePage(t *testing.T) {
	keys := map[string]int{}
	for i := range 7 {
		keys[fmt.Sprintf("b%d~1!2f", i)] = 20
	}
	s := newCensus(t, keys)
	s.pageSize = 2 * rankedPlaces

	got := ""
	for req := (Request{Patterns: []string{"*"}, Exact: true}); got == "" || req.After != ""; {
		page, err := s.Count(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		for _, b := range page.Buckets {
			got += fmt.Sprint(b.Name, "=", b.Keys, " ")
		}
		got += "| "
		req.After = page.Next
	}

	if want := "b0=20 b1=20 | b2=20 b3=20 | b4=20 b5=20 | b6=20 | "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A bucket is never reported with the counts of only some owners.
func TestAddPages(t *testing.T) {
	one := func(name string) BucketCount { return BucketCount{Name: name, Keys: 1, Bytes: 2, LiveBytes: 1} }
	pages := []Page{
		{Buckets: []BucketCount{one("a"), one("c")}, Next: "c"},
		{Buckets: []BucketCount{{"a", 10, 20, 5, true, nil}, one("d")}, Next: "d"},
		{Buckets: []BucketCount{one("b")}},
	}

	sums := []BucketCount{{"a", 11, 22, 6, true, nil}, one("b"), one("c")}
	for size, want := range map[int]Page{9: {Buckets: sums, Next: "c"}, 2: {Buckets: sums[:2], Next: "b"}} {
		if got := addPages(pages, size); !reflect.DeepEqual(got, want) {
			t.Errorf("pages of %d: %v, want %v", size, got, want)
		}
	}
}

func TestCensusRejectsPartitionsNotOwned(t *testing.T) {
	s := New(newCoordinator(t, 5), nil)

	var foreign uint32
	for s.c.Replica.View().Placement(int(foreign)).IsReplica(s.c.Replica.Self()) {
		foreign++
	}

	for _, p := range []uint32{foreign, ring.MaxPartitions} {
		_, err := s.handleCount(t.Context(), countRequest{Partitions: []uint32{p}})
		if !errors.Is(err, replica.ErrStaleRing) {
			t.Errorf("partition %d: %v", p, err)
		}
	}
}
