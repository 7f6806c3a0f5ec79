package server

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/internal/rpc"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// listWorld is five nodes with in-memory stores, which call each other directly to list keys.
type listWorld struct {
	view        *ring.View
	stores      map[ring.NodeID]*store.Store
	listers     map[ring.NodeID]*listing.Lister
	calls, rows atomic.Int64
}

func (w *listWorld) Call(ctx context.Context, to ring.NodeID, method *rpc.Endpoint, request, reply any) error {
	return rpc.Dispatch(ctx, w.listers[to].Handlers(), method, request, reply)
}

func (w *listWorld) Alive(ring.NodeID) bool { return true }

func (w *listWorld) Refresh(context.Context, ring.NodeID) error { return nil }

// countedList counts the rows that are read.
type countedList struct {
	*store.KeyList
	w *listWorld
}

func (l countedList) Read(partition uint32, span object.Span, limit int) ([]object.ListedEntry, error) {
	rows, err := l.KeyList.Read(partition, span, limit)
	l.w.calls.Add(1)
	l.w.rows.Add(int64(len(rows)))
	return rows, err
}

func newListWorld(b *testing.B) (*listWorld, *listing.Lister) {
	b.Helper()
	w := &listWorld{stores: map[ring.NodeID]*store.Store{}, listers: map[ring.NodeID]*listing.Lister{}}
	var members []ring.Member
	for i := range 5 {
		members = append(members, ring.Member{ID: ring.NodeID{byte(i + 1)}, Weight: 100})
	}

	r, err := ring.New(ring.Config{Partitions: 1024, Replicas: 3}, members)
	if err != nil {
		b.Fatal(err)
	}

	targets := func(id ring.NodeID, p int) bool {
		return r.Targets(p)[0] == id || r.Targets(p)[1] == id || r.Targets(p)[2] == id
	}

	w.view = ringtest.NewView(r, targets)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	b.Cleanup(func() { stop(); running.Wait() })

	for _, m := range members {
		s, err := store.Open(store.Options{Dir: "data", FS: vfs.NewMem(), Durability: store.None, FreeFloorBytes: -1})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = s.Close() })

		copies := replica.New(m.ID, s)
		copies.SetView(w.view)
		c, err := coordinator.New(coordinator.Options{
			Replica:    copies,
			Peers:      w,
			Membership: w,
			Logger:     slog.New(slog.DiscardHandler),
		})
		if err != nil {
			b.Fatal(err)
		}

		running.Go(func() { _ = c.Run(ctx) })
		w.stores[m.ID] = s
		w.listers[m.ID], err = listing.New(listing.Options{
			Coordinator: c,
			Store: func(bucket, prefix string) (listing.Reader, error) {
				l, err := s.List(bucket, prefix)
				return countedList{l, w}, err
			},
		})
		if err != nil {
			b.Fatal(err)
		}
	}

	return w, w.listers[members[0].ID]
}

// fill writes n keys to all their owners. If most is set, nine in ten keys are deleted.
func (w *listWorld) fill(b *testing.B, n int, most bool) {
	b.Helper()
	for k := range n {
		key := fmt.Sprintf("key-%06d", k)
		p := ring.Partition("b", key, 1024)
		d := version.Dot{Actor: 7, Seq: 1}
		sib := object.Sibling{Dot: d, Value: make([]byte, 100), ModifiedMS: 1}
		if most && k%10 != 0 {
			sib = object.Sibling{Dot: d, Tombstone: true, ModifiedMS: 1}
		}

		o := object.Object{Vector: version.Vector{d}, Siblings: []object.Sibling{sib}}
		for _, id := range w.view.Placement(p).Owners {
			if _, err := w.stores[id].Merge(object.Ref{Partition: uint32(p), Bucket: "b", Key: key}, o); err != nil {
				b.Fatal(err)
			}
		}
	}
}

// BenchmarkListPage pages through 100,000 keys at quorum, 100 at a time. Either all keys are live,
// or nine in ten are deleted.
func BenchmarkListPage(b *testing.B) {
	for name, most := range map[string]bool{"live": false, "deleted": true} {
		b.Run(name, func(b *testing.B) {
			w, l := newListWorld(b)
			w.fill(b, 100_000, most)
			b.Run("keys", func(b *testing.B) { w.bench(b, l, false) })
			b.Run("values", func(b *testing.B) { w.bench(b, l, true) })
		})
	}
}

func (w *listWorld) bench(b *testing.B, l *listing.Lister, values bool) {
	w.calls.Store(0)
	w.rows.Store(0)
	after := ""
	longest := time.Duration(0)
	pages := 0
	for b.Loop() {
		start := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		page, err := l.List(ctx, listing.Request{Bucket: "b", After: after, Limit: 100, Values: values})
		cancel()
		if err != nil || page.More && len(page.Entries) != 100 {
			b.Fatalf("%d keys, %v", len(page.Entries), err)
		}

		after = page.Next
		longest = max(longest, time.Since(start))
		pages = pages + 1
	}

	b.ReportMetric(float64(w.rows.Load())/float64(pages), "rows/page")
	b.ReportMetric(float64(w.calls.Load())/float64(pages), "seeks/page")
	b.ReportMetric(float64(longest.Microseconds()), "max-us/page")
}
