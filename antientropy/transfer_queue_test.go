package antientropy

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"testing"
	"time"

	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/version"
)

func TestQueueBalancesSources(t *testing.T) {
	a, b, c := nodeID(1), nodeID(2), nodeID(3)
	var parts []*part
	for n := range uint32(30) {
		p := &part{
			PartitionVersion:  ring.PartitionVersion{Partition: n},
			confirmed:         []ring.NodeID{a, b, c},
			partitionProgress: &partitionProgress{},
		}

		if n%3 == 0 {
			p.confirmed = []ring.NodeID{c, b}
		}

		p.size.Store(int64(10 * (n%2 + 1)))
		parts = append(parts, p)
	}

	q := newQueue(parts, func(ring.NodeID) int { return 0 })
	for _, id := range q.sources {
		if n := len(q.waiting[id]); n != 10 {
			t.Errorf("%d of 30 partitions are to come from %v", n, id)
		}
	}

	sources := map[ring.NodeID]int{}
	taken := map[uint32]bool{}
	var groups []group
	for range 6 {
		g, ok := q.take(35, maxGroup)
		if !ok {
			t.Fatal("nothing to take")
		}

		sources[g.source]++
		groups = append(groups, g)
		sum := int64(0)
		for _, p := range g.parts {
			sum += p.size.Load()
			if taken[p.Partition] || !slices.Contains(p.confirmed, g.source) {
				t.Errorf("partition %d: taken before %v, from %v", p.Partition, taken[p.Partition], g.source)
			}
			taken[p.Partition] = true
		}

		if sum > 35 {
			t.Errorf("a group of %d bytes", sum)
		}
	}

	if sources[a] != 2 || sources[b] != 2 || sources[c] != 2 {
		t.Errorf("six streams from %v", sources)
	}

	for _, g := range groups {
		if g.source != b {
			q.release(g)
		}
	}

	q.removeSource(a)
	for range 3 {
		if g, _ := q.take(1, maxGroup); g.source != c || len(g.parts) != 1 { // however large it is
			t.Errorf("%d parts from %v, although b is busy and a has failed", len(g.parts), g.source)
		}
		q.busy[c]--
	}

	q.removeSource(b)
	if len(q.waiting[b]) != 0 {
		t.Error("b was not marked as failed")
	}
}

func TestOnlyFirstPartitionOfPullResumesFromCursor(t *testing.T) {
	fresh := &part{partitionProgress: &partitionProgress{}}
	begun := &part{partitionProgress: &partitionProgress{after: object.Ref{Key: "k"}}}
	for want, parts := range map[int][]*part{
		1: {begun, begun}, 2: {begun, fresh, begun, fresh}, 3: {fresh, fresh, fresh},
	} {
		if got := runLength(parts); got != want {
			t.Errorf("%d partitions in a request, want %d", got, want)
		}
	}
}

func TestTransferPause(t *testing.T) {
	procs := runtime.GOMAXPROCS(0)
	for _, c := range []struct {
		pressure float64
		streams  int
		want     time.Duration
	}{
		{0, procs, 0}, {-1, procs, 0},
		// Pause for 88% and 94% of the time.
		{0.5, procs, 7333 * time.Microsecond}, {0.5, 2 * procs, 15667 * time.Microsecond},
		{1, procs, 40667 * time.Microsecond},
	} {
		if got := transferPause(time.Millisecond, c.pressure, c.streams); got.Round(time.Microsecond) != c.want {
			t.Errorf("pressure %v, %d streams: pause of %v, want %v", c.pressure, c.streams, got, c.want)
		}
	}

	if got := streamShare(1, 1); got != 1 {
		t.Errorf("one stream may work %v of the time", got)
	}
}

func TestBootstrapperOptions(t *testing.T) {
	w := newWorld(t, 4)
	good := w.bootstrapper().opts
	for name, spoil := range map[string]func(*BootstrapperOptions){
		"no copies":        func(o *BootstrapperOptions) { o.Replica = nil },
		"no peers":         func(o *BootstrapperOptions) { o.Peers = nil },
		"too many streams": func(o *BootstrapperOptions) { o.Streams = MaxStreams + 1 },
	} {
		o := good
		spoil(&o)
		if _, err := NewBootstrapper(o); err == nil {
			t.Errorf("%s: no error", name)
		}
	}

	if _, err := NewServer(ServerOptions{}); err == nil {
		t.Error("an empty server: no error")
	}
}

func TestSizes(t *testing.T) {
	w := newWorld(t, 4)
	ref := w.stores[0].add(t, "k", 1000, version.Dot{Actor: 1, Seq: 1})
	got, err := w.server(w.IDs[0]).HandleSizes(t.Context(), SizesRequest{
		Partitions: []uint32{ref.Partition, ref.Partition ^ 1, 1 << 30},
	})
	if err != nil || len(got.Bytes) != 3 || got.Bytes[0] < 1000 ||
		got.Bytes[0] > 2000 || got.Bytes[1] != 0 || got.Bytes[2] != 0 {
		t.Errorf("HandleSizes returned %v, %v, want 1000 to 2000 bytes and two empty partitions", got, err)
	}
	if _, err := w.server(w.IDs[0]).HandleSizes(
		t.Context(), SizesRequest{Partitions: make([]uint32, MaxSizes+1)},
	); !errors.Is(err, ErrTooLarge) {
		t.Errorf("too many: %v", err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := w.server(w.IDs[0]).HandleSizes(ctx, SizesRequest{Partitions: []uint32{1}}); err == nil {
		t.Error("no error after the end")
	}

	w.stores[0].Fail(store.ErrCorrupt, allCalls...)
	if got, err := w.server(w.IDs[0]).HandleSizes(
		t.Context(), SizesRequest{Partitions: []uint32{ref.Partition}},
	); err != nil || got.Bytes[0] != 0 {
		t.Errorf("an unreadable partition: %v, %v", got, err)
	}
}

// A handover spends its time on round trips, so its partitions are spread over all streams, even if
// they have one source, and are not split further if they are large.
func TestHandoverUsesEachStreamOnce(t *testing.T) {
	for _, size := range []int64{0, 100 << 20} {
		parts := make([]*part, 10)
		for i := range parts {
			parts[i] = &part{confirmed: []ring.NodeID{nodeID(1)}, partitionProgress: &partitionProgress{}}
			parts[i].size.Store(size)
		}

		f := &Bootstrapper{opts: BootstrapperOptions{Streams: 4, PageBytes: DefaultPageBytes}}
		limits, q := f.handoverLimits(len(parts)), newQueue(parts, func(ring.NodeID) int { return 0 })

		var groups []int
		for {
			g, ok := q.take(limits.groupBytes, limits.groupParts)
			if !ok {
				break
			}
			groups = append(groups, len(g.parts))
		}

		if want := []int{3, 3, 3, 1}; !slices.Equal(groups, want) {
			t.Errorf("partitions of %d bytes form groups of %v, want %v", size, groups, want)
		}
	}
}
