package listing

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator"
	"starling/coordinator/peers"
	"starling/coordinator/route"
	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/skiptest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/object"
	"starling/store/version"
)

// listCluster is a cluster whose nodes serve listings.
type listCluster struct {
	*cluster
	listers map[ring.NodeID]*Lister
	reads   map[ring.NodeID]*readCount
	// stored is the stored name of the bucket.
	stored string
	// hook, when set, runs once, before the next read of any node.
	hook atomic.Pointer[func(at ring.NodeID)]
}

// readCount records the cost of a node's listings.
type readCount struct{ calls, seeks, rows atomic.Int64 }

func newListCluster(t *testing.T, n int) *listCluster {
	t.Helper()
	c := &listCluster{
		cluster: newCluster(t, n),
		stored:  "b",
		listers: map[ring.NodeID]*Lister{},
		reads:   map[ring.NodeID]*readCount{},
	}

	c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
		if call.Method.Name == "replicate" && c.Net.Fault(call.To) == lostCopies {
			return rpc.ErrUnreachable
		}
		return next(ctx, call)
	})

	for _, id := range c.IDs {
		c.reads[id] = &readCount{}
		l, err := New(Options{
			Coordinator: c.Coordinators[id],
			Store: func(bucket, prefix string) (Reader, error) {
				c.reads[id].calls.Add(1)
				list, err := c.Stores[id].List(bucket, prefix)
				return &countingReader{list, c, id}, err
			},
		})
		if err != nil {
			t.Fatal(err)
		}

		c.listers[id] = l
		c.Net.Serve(id, l.Handlers()...)
	}

	return c
}

// countingReader counts what a listing reads from a store, and runs the cluster's hook.
type countingReader struct {
	*store.KeyList
	c  *listCluster
	at ring.NodeID
}

func (r *countingReader) Read(partition uint32, span object.Span, limit int) ([]object.ListedEntry, error) {
	if hook := r.c.hook.Swap(nil); hook != nil {
		(*hook)(r.at)
		// A list is a snapshot. Take a new one, as if the hook had run just before the list was
		// opened.
		list, err := r.c.Stores[r.at].List("b", "")
		if err != nil {
			return nil, err
		}
		_ = r.Close()
		r.KeyList = list
	}

	rows, err := r.KeyList.Read(partition, span, limit)
	r.c.reads[r.at].seeks.Add(1)
	r.c.reads[r.at].rows.Add(int64(len(rows)))
	return rows, err
}

// list returns one page.
func (c *listCluster) list(at ring.NodeID, req Request) (Page, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	req.Bucket = c.stored
	return c.listers[at].List(ctx, req)
}

// listAll pages through all keys and checks each page against its request.
func (c *listCluster) listAll(at ring.NodeID, req Request) (entries []object.Entry, pages int) {
	c.T.Helper()
	for {
		page, err := c.list(at, req)
		if err != nil {
			c.T.Fatalf("page after %q: %v", req.After, err)
		}

		pages++
		if len(page.Entries) > req.Limit {
			c.T.Fatalf("got %d keys, want at most %d", len(page.Entries), req.Limit)
		}

		for _, e := range page.Entries {
			if !req.span().Contains(e.Ref.Key) || page.More && req.span().Compare(e.Ref.Key, page.Next) > 0 {
				c.T.Fatalf("key %q of a page from %q to %q", e.Ref.Key, req.After, page.Next)
			}
		}

		entries = append(entries, page.Entries...)
		if !page.More {
			return entries, pages
		}
		if !req.span().Contains(page.Next) {
			c.T.Fatalf("a page after %q has the cursor %q", req.After, page.Next)
		}

		rest := req.span().Past(page.Next)
		req.After, req.Before = rest.After, rest.Before
	}
}

// store writes an object to some owners of its key.
func (c *listCluster) store(key string, o object.Object, owners ...int) {
	c.T.Helper()
	ref, pl, _ := c.Coordinators[c.IDs[0]].Place(c.stored, key)
	for _, i := range owners {
		if _, err := c.Stores[pl.Owners[i]].Merge(ref, o); err != nil {
			c.T.Fatal(err)
		}
	}
}

// written returns an object that holds one actor's nth write, which is a value or a tombstone.
func written(n uint64, value string, deleted bool) object.Object {
	d := version.Dot{Actor: 7, Seq: n}
	return object.Object{
		Vector: version.Vector{d},
		Siblings: []object.Sibling{{
			Dot:        d,
			Op:         object.OpID{1, byte(n)},
			Value:      []byte(value),
			Tombstone:  deleted,
			ModifiedMS: int64(n),
		}},
	}
}

func names(entries []object.Entry) (keys []string) {
	for _, e := range entries {
		keys = append(keys, e.Ref.Key)
	}
	return keys
}

func randomKey(rng *rand.Rand) string {
	const letters = "ab/\x00\xff"
	b := make([]byte, 1+rng.IntN(6))
	for i := range b {
		b[i] = letters[rng.IntN(len(letters))]
	}
	return string(b)
}

// fillRandomly writes, deletes and expires keys, and returns the live values. Every write reaches
// two or three owners, and an owner that missed it may hold the previous write.
func (c *listCluster) fillRandomly(rng *rand.Rand) map[string]string {
	model, used := map[string]string{}, map[string]bool{}

	for range rng.IntN(600) {
		key := randomKey(rng)
		if used[key] {
			continue
		}

		used[key] = true
		if rng.IntN(3) > 0 { // an earlier write
			c.store(key, written(1, "old", rng.IntN(3) == 0), rng.Perm(3)[:2+rng.IntN(2)]...)
		}

		value := strings.Repeat(key, []int{0, 1, 2, 3, 1000}[rng.IntN(5)])
		latest := written(2, value, false)
		switch s := &latest.Siblings[0]; rng.IntN(6) {
		case 0:
			s.Tombstone = true
		case 1:
			s.ExpiresMS = time.Now().UnixMilli()
		case 2:
			s.ExpiresMS, model[key] = time.Now().Add(time.Hour).UnixMilli(), value
		default:
			model[key] = value
		}

		c.store(key, latest, rng.Perm(3)[:2+rng.IntN(2)]...)
	}

	return model
}

// randomListing returns a request whose bounds are absent, within its prefix, or arbitrary.
func randomListing(rng *rand.Rand) Request {
	req := Request{Limit: 1 + rng.IntN(1<<rng.IntN(7)), Values: rng.IntN(2) == 0, Reverse: rng.IntN(2) == 0}

	letter := randomKey(rng)[:1]
	req.Prefix = []string{"", letter, "/", letter + "/", "/" + letter}[rng.IntN(5)]

	for _, bound := range []*string{&req.After, &req.Before} {
		key := randomKey(rng)
		*bound = []string{"", "", key, req.Prefix + key[:rng.IntN(len(key))]}[rng.IntN(4)]
	}
	return req
}

// For any bounds, direction, page size and budget, the pages together equal a sorted slice of the
// latest writes.
func TestListPagesMatchModel(t *testing.T) {
	skiptest.Slow(t)

	for seed := range uint64(15) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 6))
			c := newListCluster(t, 5)
			c.stored = ring.WithDelimiter("b", []string{"", "/", "/", "/a"}[seed%4])
			c.useZones(1 + int(seed%3))
			model := c.fillRandomly(rng)

			for range 12 {
				req, at := randomListing(rng), c.IDs[rng.IntN(len(c.IDs))]
				bounds := listBounds{
					rows:   1 + rng.IntN(1<<rng.IntN(10)),
					bytes:  1 + rng.IntN(20_000),
					rounds: 1 + rng.IntN(4),
				}
				c.listers[at].bounds = bounds

				got, _ := c.listAll(at, req)
				if err := compareWithModel(got, req, model); err != nil {
					t.Fatalf("seed %d, %#v, %+v: %v", seed, req, bounds, err)
				}
			}
		})
	}
}

func compareWithModel(got []object.Entry, req Request, model map[string]string) error {
	want := slices.DeleteFunc(slices.Sorted(maps.Keys(model)), func(k string) bool {
		return !strings.HasPrefix(k, req.Prefix) || k <= req.After || req.Before != "" && k >= req.Before
	})
	if req.Reverse {
		slices.Reverse(want)
	}
	if !slices.Equal(names(got), want) {
		return fmt.Errorf("got the keys\n%q\nwant\n%q", names(got), want)
	}

	for _, e := range got {
		value := ""
		if req.Values {
			value = model[e.Ref.Key]
		}
		if len(e.Object.Siblings) != 1 || string(e.Object.Siblings[0].Value) != value {
			return fmt.Errorf("%q has %v, want %q", e.Ref.Key, e.Object.Siblings, value)
		}
	}

	return nil
}

// newOrdersCluster returns a cluster with 500 keys under the partition key "ann", and their owners.
func newOrdersCluster(t *testing.T) (*listCluster, []ring.NodeID) {
	c := newListCluster(t, 5)
	c.stored = ring.WithDelimiter("b", "/")
	for i := range 500 {
		c.store(fmt.Sprintf("ann/%03d", i), written(1, "v", false), 0, 1, 2)
	}

	_, pl, _ := c.Coordinators[c.IDs[0]].Place(c.stored, "ann")
	return c, pl.Owners
}

// wantNewestOrders reads the last ten keys of newOrdersCluster.
func (c *listCluster) wantNewestOrders(at ring.NodeID) {
	c.T.Helper()
	page, err := c.list(at, Request{Prefix: "ann/", Reverse: true, Limit: 10, Values: true})
	if err != nil || len(page.Entries) != 10 || page.Next != "ann/490" {
		c.T.Fatalf("got the keys %q, the cursor %q and the error %v", names(page.Entries), page.Next, err)
	}
}

func TestRangeReadNeedsOnlyOneQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, owners := newOrdersCluster(t)
		c.wantNewestOrders(owners[0])

		var rows int64
		for id, n := range c.reads {
			rows += n.rows.Load()
			if n.calls.Load() > 0 && !slices.Contains(owners, id) {
				t.Errorf("%s was queried, but is not an owner", id)
			}
			if !slices.Contains(owners[:2], id) {
				c.Net.SetFault(rpctest.Down, id)
			}
		}

		if rows != 22 {
			t.Errorf("the owners read %d rows, want 11 at each of two", rows)
		}

		c.wantNewestOrders(owners[0])
		if _, err := c.list(owners[0], Request{Prefix: "ann", Limit: 10}); err == nil {
			t.Error("a prefix without the delimiter was listed with three of five nodes down")
		}
	})
}

func TestRangeReadDoesNotWaitForABlockedScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, owners := newOrdersCluster(t)
		for readers := c.listers[owners[0]].readers; len(readers) < cap(readers); {
			readers <- struct{}{}
		}

		wantDelay(t, peers.MinPatience, func() { c.wantNewestOrders(owners[0]) })
	})
}

func TestListWithinPagesBackwardsThroughPrefixes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		for _, key := range []string{"a/1", "a/2", "b/1", "c/", "c/1", "c/2", "e/1"} {
			c.store(key, written(1, "v", false), 0, 1, 2)
		}

		var got []string
		list := func(_ context.Context, req Request) (Page, error) { return c.list(c.IDs[0], req) }
		for page := (Page{More: true}); page.More; {
			req := Request{After: "a/1", Before: page.Next, Reverse: true, Limit: 2}
			page, _ = Within(t.Context(), list, []string{"a/", "c/", "d/"}, req)
			got = append(got, names(page.Entries)...)
		}

		if want := []string{"c/2", "c/1", "c/", "a/2"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// deleteMost fills a bucket with n keys, of which one in ten is live.
func (c *listCluster) deleteMost(n int) {
	for i := range n {
		c.store(fmt.Sprintf("key-%06d", i), written(1, "", i%10 != 0), 0, 1, 2)
	}
}

// Even if most keys are deleted, a page reads only the rows in its range plus a few per partition,
// and queries each node once.
func TestListCostWithManyDeletedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 5)
		c.deleteMost(5000)
		page, err := c.list(c.IDs[0], Request{Limit: 100})
		if err != nil || len(page.Entries) != 100 || !page.More || page.Next != "key-000990" {
			t.Fatalf("%d keys, more %v after %q, %v", len(page.Entries), page.More, page.Next, err)
		}

		total := int64(0)
		for _, id := range c.IDs {
			n := c.reads[id]
			total += n.rows.Load()
			if n.calls.Load() > 1 {
				t.Errorf("%s was asked %d times", id, n.calls.Load())
			}
		}

		// Expect 1000 rows from each of two replicas, plus read-ahead.
		if total < 2000 || total > 6000 {
			t.Errorf("%d rows were read", total)
		}
	})
}

// If all keys are deleted, a page stops at its row budget and returns a cursor.
func TestListRespectsRowBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 5)
		for i := range 3000 {
			c.store(fmt.Sprintf("key-%06d", i), written(1, "", true), 0, 1, 2)
		}

		l := c.listers[c.IDs[0]]
		l.bounds.rows = 300
		page, err := c.list(c.IDs[0], Request{Limit: 100})
		if err != nil || len(page.Entries) != 0 || !page.More || page.Next < "key-000300" {
			t.Fatalf("the listing returned %+v, %v, want an empty page that continues at key-000300 or later",
				page, err)
		}

		total := int64(0)
		for _, id := range c.IDs {
			n := c.reads[id]
			total += n.rows.Load()
			if n.calls.Load() > maxRounds {
				t.Errorf("%s was asked %d times", id, n.calls.Load())
			}
		}

		if most := int64(maxRounds * 2 * 300); total > most {
			t.Errorf("%d rows were read, want at most %d", total, most)
		}
		if got, pages := c.listAll(c.IDs[0], Request{Limit: 100}); len(got) != 0 || pages < 4 {
			t.Errorf("%q in %d pages", names(got), pages)
		}
	})
}

func TestListWithOneOwnerDown(t *testing.T) {
	faults := map[string]rpctest.Fault{"refused": rpctest.Down, "hung": rpctest.Hung, "lost": rpctest.LostReply}
	for name, f := range faults {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newListCluster(t, 5)
				for i := range 500 { // each at two owners
					c.store(fmt.Sprintf("key-%03d", i), written(1, "v", false), i%3, (i+1)%3)
				}

				c.reportAllAlive.Store(true) // the failure detector has not noticed
				c.Net.SetFault(f, c.IDs[3])
				start := time.Now()
				got, _ := c.listAll(c.IDs[0], Request{Limit: 1000})
				if len(got) != 500 {
					t.Errorf("%d keys", len(got))
				}

				if took := time.Since(start); took > 2*listSlowAfter {
					t.Errorf("it took %v", took)
				}

				_, err := c.list(c.IDs[0], Request{Limit: 10, Consistency: all})
				var q *route.QuorumError
				if !errors.As(err, &q) || q.Op != "list" || q.Required != 3 ||
					q.Received != 2 || q.Timeout != (f == rpctest.Hung) {
					t.Errorf("at all: %v", err)
				}

				got, _ = c.listAll(c.IDs[0], Request{Limit: 1000, Consistency: coordinator.Consistency{R: 2}})
				if len(got) != 500 {
					t.Errorf("with r=2: %d keys", len(got))
				}
			})
		})
	}
}

// A listing queries few nodes, each for many partitions.
func TestListQueriesFewNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 5)
		c.listAll(c.IDs[0], Request{Limit: 10, Consistency: coordinator.Consistency{Level: coordinator.LevelOne}})
		asked := 0
		for _, id := range c.IDs {
			asked += int(c.reads[id].calls.Load())
		}
		if asked > 3 || c.reads[c.IDs[0]].calls.Load() != 1 {
			t.Errorf("%d nodes were asked", asked)
		}
	})
}

func TestListNeedsEnoughOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 2)
		_, err := c.list(c.IDs[0], Request{Limit: 1, Consistency: coordinator.Consistency{R: 3}})
		if !errors.Is(err, route.ErrTooFewOwners) {
			t.Errorf("a listing with R=3 on 2 nodes returned %v, want ErrTooFewOwners", err)
		}

		for _, req := range []Request{{}, {Limit: MaxLimit + 1}, {Limit: -1}} {
			if _, err := c.list(c.IDs[0], req); !errors.Is(err, rpc.ErrInvalid) {
				t.Errorf("limit %d: %v", req.Limit, err)
			}
		}
	})
}

// A coordinator with an old ring learns the new ring from the replicas that reject it, and retries
// the rejected partitions.
func TestListRetriesAfterStaleRing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 5)
		for i := range 200 {
			c.store(fmt.Sprintf("key-%03d", i), written(1, "v", false), 0, 1, 2)
		}

		r := ringOf(t, 5)
		// Half of the partitions were taken from their first owner.
		next := ringtest.NewView(r, func(id ring.NodeID, p int) bool {
			targets := r.Targets(p)
			return slices.Contains(targets, id) && (p%2 == 0 || id != targets[0])
		})

		for _, id := range c.IDs[1:] {
			c.Coordinators[id].Replica.SetView(next)
		}

		c.Latest = next
		got, _ := c.listAll(c.IDs[0], Request{Limit: 1000})
		if len(got) != 200 || c.Coordinators[c.IDs[0]].Replica.View() != next {
			t.Errorf("%d keys", len(got))
		}

		// A replica is queried under a ring that it has not received yet.
		c.Latest = clustertest.StableView(ringOf(t, 5), 0)
		c.Coordinators[c.IDs[0]].Replica.SetView(c.Latest)
		if got, _ := c.listAll(c.IDs[0], Request{Limit: 1000}); len(got) != 200 {
			t.Errorf("%d keys by the newer ring", len(got))
		}
	})
}

// If a partition is dropped during a scan, the scan's result is discarded, and the node reports
// that its ring has changed.
func TestPartitionDroppedDuringScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 4)
		for i := range 200 {
			c.store(fmt.Sprintf("key-%03d", i), written(1, "v", false), 0, 1, 2)
		}

		var once sync.Once
		hook := func(at ring.NodeID) {
			once.Do(func() {
				gone := clustertest.StableView(clustertest.NewRing(t, c.Ring.Config(), 4, at), 0)
				c.Latest = gone
				c.Coordinators[at].Replica.SetView(gone)

				for p := range uint32(testPartitions) {
					if err := c.Coordinators[at].Replica.DropPartition(p, gone.Placement(int(p)).Hash); err != nil {
						t.Error(err)
					}
				}

				// The node's keys have been handed over to the new owners.
				for i := range 200 {
					key := fmt.Sprintf("key-%03d", i)
					for _, id := range gone.Placement(int(refOf(key).Partition)).Owners {
						if _, err := c.Stores[id].Merge(refOf(key), written(1, "v", false)); err != nil {
							t.Error(err)
						}
					}
				}
			})
		}

		c.hook.Store(&hook)
		got, _ := c.listAll(c.IDs[1], Request{Limit: 1000, Consistency: coordinator.Consistency{R: 1}})
		if len(got) != 200 {
			t.Errorf("%d keys", len(got))
		}
	})
}

func TestScanRejectsRequestsOverLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		l := c.listers[c.IDs[0]]
		claim := func(p uint32) ring.PartitionVersion {
			return ring.PartitionVersion{Partition: p, PlacementHash: c.Latest.Placement(int(p)).Hash}
		}

		good := scanRequest{
			Bucket:     "b",
			Partitions: []ring.PartitionVersion{claim(1), claim(2)},
			Limit:      1,
			MaxRows:    1,
			MaxBytes:   1,
		}

		for name, change := range map[string]func(*scanRequest){
			"bucket": func(q *scanRequest) { q.Bucket = "" }, "claims": func(q *scanRequest) { q.Partitions = nil },
			"order": func(q *scanRequest) { q.Partitions = []ring.PartitionVersion{claim(2), claim(1)} },
			"twice": func(q *scanRequest) { q.Partitions = []ring.PartitionVersion{claim(2), claim(2)} },
			"limit": func(q *scanRequest) { q.Limit = 0 }, "rows": func(q *scanRequest) { q.MaxRows = maxScanRows + 1 },
			"bytes": func(q *scanRequest) { q.MaxBytes = maxScanBytes + 1 },
			"hash":  func(q *scanRequest) { q.HashOnly = true },
			"partition": func(q *scanRequest) {
				q.Partitions = []ring.PartitionVersion{{Partition: testPartitions, PlacementHash: 1}}
			},
		} {
			q := good
			change(&q)
			if _, err := l.handleScan(t.Context(), q); !errors.Is(err, rpc.ErrInvalid) {
				t.Errorf("%s: handleScan returned %v, want ErrInvalid", name, err)
			}
		}

		good.Partitions[1].PlacementHash++
		a, err := l.handleScan(t.Context(), good)
		if err != nil || !a.Done || !slices.Equal(a.Rejected, []uint32{2}) {
			t.Errorf("handleScan returned %+v, %v, want a finished scan that rejects only partition 2", a, err)
		}

		for range maxScans {
			l.scans <- struct{}{}
		}

		if _, err := l.handleScan(t.Context(), good); !errors.Is(err, rpc.ErrOverloaded) {
			t.Errorf("one too many: %v", err)
		}
	})
}

// Replies that would make a listing wrong or endless are rejected.
func TestListRejectsMalformedReplies(t *testing.T) {
	row := func(key string) object.Entry {
		return object.Entry{Ref: object.Ref{Key: key}, Object: written(1, "", false)}
	}

	claims := []ring.PartitionVersion{
		{Partition: 1, PlacementHash: 1},
		{Partition: 3, PlacementHash: 1},
		{Partition: 5, PlacementHash: 1},
	}

	for name, a := range map[string]scanReply{
		"not after the start key": {Rows: []object.Entry{row("a")}, Done: true},
		"out of order":            {Rows: []object.Entry{row("c"), row("b")}, Done: true},
		"twice":                   {Rows: []object.Entry{row("b"), row("b")}, Done: true},
		"unrequested hash":        {Hash: 1, Done: true},
		"no progress":             {UpTo: "a"},
		"rows beyond the cursor":  {Rows: []object.Entry{row("c")}, UpTo: "b"},
		"not requested":           {Rejected: []uint32{1, 2}, Done: true},
		"refused twice":           {Rejected: []uint32{3, 3}, Done: true},
		"refused unknown":         {Rejected: []uint32{1 << 30}, Done: true},
	} {
		if err := checkReply(object.Span{After: "a"}, &listCall{
			partitions: claims,
			reply:      a,
		}); !errors.Is(err, rpc.ErrInvalid) {
			t.Errorf("%s: checkReply returned %v, want ErrInvalid", name, err)
		}
	}

	good := scanReply{Rows: []object.Entry{row("b"), row("c")}, UpTo: "c", Rejected: []uint32{1, 5}}
	if err := checkReply(object.Span{After: "a"}, &listCall{partitions: claims, reply: good}); err != nil {
		t.Error(err)
	}
}

func TestListOmitsCRDTValueThatLostToDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		c.inMode(bucket.Properties{Mode: datatype.Redis})
		dot := version.Dot{Actor: 8, Seq: 2}
		tombstone := object.Object{
			Vector:   version.Vector{dot},
			Siblings: []object.Sibling{{Dot: dot, Tombstone: true, ModifiedMS: 5}},
		}

		for key, writtenMS := range map[string]uint64{"before": 4, "after": 6} {
			c.store(key, written(writtenMS, "v", false), 0, 1, 2)
			c.store(key, tombstone, 0, 1, 2)
		}

		for _, values := range []bool{false, true} {
			got, _ := c.listAll(c.IDs[0], Request{Limit: 10, Values: values})
			if !slices.Equal(names(got), []string{"after"}) {
				t.Errorf("with values=%v the listing has %q, want only the key that was written after the delete",
					values, names(got))
			}
		}
	})
}

// A failed delete that reached one owner hides its key from listings. A delete by prefix must still
// find the key, because the other two owners form a quorum that returns the value.
func TestListIncludesUnconfirmedDeletes(t *testing.T) {
	for _, mode := range []datatype.Mode{datatype.Siblings, datatype.LWW, datatype.Redis, datatype.Linearizable} {
		t.Run(mode.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newListCluster(t, 4)
				c.inMode(bucket.Properties{Mode: mode}).reportAllAlive.Store(true)
				owners := c.owners("k")
				put := plainReq("k", "v")
				del := deleteReq("k")
				cons := coordinator.Consistency{Strict: true}.WithBucketDefaults(bucket.Properties{Mode: mode})
				put.Consistency, del.Consistency = cons, cons

				list := Request{Limit: 10, IncludeUnconfirmed: true, Consistency: cons}
				wantUnconfirmed := func(keys ...string) {
					t.Helper()
					synctest.Wait()
					page, err := c.list(owners[0], list)
					if err != nil || len(page.Entries) != len(keys) || !slices.Equal(page.Unconfirmed, keys) {
						t.Fatalf("the listing returned %+v, %v, want the unconfirmed keys %q", page, err, keys)
					}
				}

				c.mustPut(owners[0], put)
				synctest.Wait()

				loss := lostCopies
				if cons.NeedsConsensus() {
					loss = rpctest.Down
				}

				c.Net.SetFault(loss, owners[1])
				c.Net.SetFault(loss, owners[2])
				if _, err := c.put(owners[0], del); err == nil {
					t.Fatal("the delete succeeded with one owner")
				}

				synctest.Wait()
				c.Net.SetFault(rpctest.Healthy, owners[1])
				c.Net.SetFault(rpctest.Healthy, owners[2])
				c.untilUsable(owners[0])
				if cons.NeedsConsensus() { // The listing completes the delete, so no quorum returns the value.
					wantUnconfirmed()
					c.Net.SetFault(rpctest.Down, owners[0])
					if page, err := c.list(owners[1], list); err != nil || len(page.Entries) > 0 {
						t.Fatalf("the other owners list %+v, %v, want no key", page, err)
					}
					return
				}
				wantUnconfirmed("k")

				del.ID = newOp()
				c.mustPut(owners[0], del)
				wantUnconfirmed()

				// The listing reads only two owners, which is not enough while the partition moves.
				c.startMove("k", true)
				wantUnconfirmed("k")

				for _, id := range owners[1:] {
					c.Stores[id].Fail(errors.New("sync failed"), store.CallSync)
				}

				if _, err := c.list(owners[0], list); err == nil {
					t.Error("the listing succeeded although only one owner could sync")
				}
			})
		})
	}
}

// The tombstone of a map records which fields were removed. Without that state, another owner's
// concurrent edit would bring them back into listings and exports.
func TestListWithValuesKeepsTheStateOfADeletedMap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 5)
		c.inMode(bucket.Properties{Mode: datatype.Map})
		owners := c.owners("k")

		c.mustPut(owners[0], patchReq(`{"milk":1}`))
		synctest.Wait()

		remove := patchReq("")
		remove.Op = &datatype.Delete{}
		c.putOnSide(remove, owners[0], owners[1])

		edit := patchReq(`{"tea":1}`)
		edit.Consistency.Level = coordinator.LevelOne
		c.putOnSide(edit, owners[2])

		got, _ := c.listAll(owners[0], Request{Limit: 10, Values: true, Consistency: all})
		if len(got) != 1 {
			t.Fatalf("the listing has the keys %q, want one key", names(got))
		}

		live := datatype.Read(datatype.Map, got[0].Object, time.Now().UnixMilli()).Live
		if doc := string(live[0].Value); doc != `{"tea":1}` {
			t.Errorf("the listing shows %s, want only the concurrent edit", doc)
		}
	})
}

// One owner has both attempts at a put, and another has a delete that covers only the first. A
// listing must drop the second attempt as a get does, even if it loads no values.
func TestListOmitsTheDuplicateOfADeletedPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)

		first := written(2, "v", false)
		first.Siblings[0].Attempt = object.AttemptFirst

		retry := first.Siblings[0]
		retry.Dot.Actor, retry.Attempt = 8, object.AttemptRetry

		c.store("k", first, 0)
		c.store("k", object.Object{Vector: version.Vector{retry.Dot}, Siblings: []object.Sibling{retry}}, 0)
		c.store("k", written(3, "", true), 1, 2)

		for _, values := range []bool{false, true} {
			got, _ := c.listAll(c.IDs[0], Request{Limit: 10, Values: values, Consistency: all})
			if len(got) > 0 {
				t.Errorf("with values=%v the listing has the deleted keys %q", values, names(got))
			}
		}
	})
}

// One side makes a set persistent and removes its last member, while the other side adds a member
// under the old expiry. Both siblings expire, but their join does not.
func TestListIncludesASetThatOutlivesItsSiblings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		c.inMode(bucket.Properties{Mode: datatype.Redis})
		owners := c.owners("k")
		member := func(verb redisvalue.Verb, name string) coordinator.Write {
			return editReq(redisvalue.Edit{Verb: verb, Kind: redisvalue.Set, Fields: []redisvalue.Field{{Name: name}}})
		}

		c.mustPut(owners[0], member(redisvalue.Add, "a"))
		expire := redisvalue.Edit{Verb: redisvalue.Expire, ExpiresMS: time.Now().Add(time.Minute).UnixMilli()}
		c.mustPut(owners[0], editReq(expire))
		synctest.Wait()

		c.putOnSide(editReq(redisvalue.Edit{Verb: redisvalue.Expire}), owners[0], owners[1])
		c.putOnSide(member(redisvalue.Remove, "a"), owners[0], owners[1])

		add := member(redisvalue.Add, "b")
		add.Consistency.Level = coordinator.LevelOne
		c.putOnSide(add, owners[2])
		time.Sleep(2 * time.Minute)

		value := c.show(owners[0], datatype.Redis, all)
		for _, values := range []bool{false, true} {
			got, _ := c.listAll(owners[0], Request{Limit: 10, Values: values, Consistency: all})
			if len(got) != 1 {
				t.Errorf("with values=%v the listing omits the key, but a get returns %s", values, value)
			}
		}
	})
}

// Two of three members are leaving, and one of them has lost its log. A write that those two had
// acknowledged is then on no owner until the other leaving member has handed it over.
func TestStrictReadsIncludeTheLeavingMemberAfterALoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		owners := c.owners("k")
		c.store("k", written(2, "v", false), 1)
		c.SetView(ringtest.NewViewAfterLogLoss(clustertest.NewRing(t, c.Ring.Config(), 3, owners[1:]...), owners[2]))

		if got, _ := c.listAll(owners[0], Request{Limit: 10}); len(got) != 1 {
			t.Errorf("the listing has the keys %q, want k", names(got))
		}
		if got := c.show(owners[0], datatype.Siblings, coordinator.Consistency{Strict: true}); got != "v" {
			t.Errorf("the get returned %q, want v", got)
		}
	})
}

func TestListingLeavesASilentOwner(t *testing.T) {
	for frozen := 1; frozen < 3; frozen++ {
		synctest.Test(t, func(t *testing.T) {
			c := newListCluster(t, 3)
			c.reportAllAlive.Store(true)
			c.Net.SetFault(rpctest.Hung, c.IDs[frozen])

			wantDelay(t, peers.MinPatience, func() { c.listAll(c.IDs[0], Request{Limit: 10}) })
		})
	}
}

// After a minority of the owners has lost its logs, a write may be on a single owner. A listing
// must then read all owners, as a get does.
func TestListAfterLostLogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		pl := c.Placement("k")
		c.store("k", written(2, "v", false), 2)
		req := Request{Limit: 10, Consistency: coordinator.Consistency{R: 1}}

		c.SetView(c.Latest.WithLogLosses(map[int]ring.LogLoss{pl.Partition: ring.MinorityLost}))
		if got, _ := c.listAll(pl.Owners[0], req); len(got) != 1 {
			t.Errorf("the listing has the keys %q, want one key", names(got))
		}
		if _, err := c.list(pl.Owners[0], Request{Limit: 10, Consistency: agreed}); err != route.ErrInDoubt {
			t.Errorf("the listing of a linearizable bucket returned the error %v", err)
		}

		c.SetView(c.Latest.WithLogLosses(map[int]ring.LogLoss{pl.Partition: ring.MajorityLost}))
		if _, err := c.list(pl.Owners[0], req); err != route.ErrInDoubt {
			t.Errorf("after a majority has lost its logs, the listing returned the error %v", err)
		}
	})
}
