package antientropy

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/internal/clustertest"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// reclaimWorld is a world of five nodes in which the first node still has partitions from an
// earlier ring. All current owners are in sync.
type reclaimWorld struct {
	*world
	old  *member
	away []int // the partitions that the first node no longer owns
	reg  *prometheus.Registry
	p    *Reclaimer
}

func (w *world) restingView(epoch uint64) *ring.View {
	return clustertest.StableView(w.Ring, epoch)
}

func withFormerOwner(t *testing.T, change func(*ReclaimerOptions), test func(t *testing.T, w *reclaimWorld)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &reclaimWorld{world: newWorld(t, 5), reg: prometheus.NewRegistry()}
		w.everybody(w.restingView(0))
		w.old = w.stores[0]
		for p := range partitions {
			if !slices.Contains(w.views[0].View().Placement(p).Owners, w.old.id) {
				w.away = append(w.away, p)
			}
		}

		if len(w.away) < 3 {
			t.Fatal("vacuous test: the node keeps nearly every partition")
		}

		o := ReclaimerOptions{
			Replica:   w.old.view.Replica,
			Streams:   1,
			Peers:     w.Net.Caller(w.old.id),
			PageBytes: MinPageBytes,
			Metrics:   w.reg,
		}

		if change != nil {
			change(&o)
		}

		var err error
		if w.p, err = NewReclaimer(o); err != nil {
			t.Fatal(err)
		}
		test(t, w)
	})
}

func (w *reclaimWorld) everybody(v *ring.View) {
	for _, view := range w.views {
		view.set(v)
	}
}

// ownersNow returns the nodes that own a partition in the view of the first node.
func (w *reclaimWorld) ownersNow(p uint32) []*member { return w.ownersIn(w.old.view.View(), p) }

func (w *reclaimWorld) ownersIn(v *ring.View, p uint32) (owners []*member) {
	for _, id := range v.Placement(int(p)).Owners {
		owners = append(owners, w.stores[w.index(id)])
	}
	return owners
}

// scatter gives the old node and the owners some version of some keys each, from
// histories with forks.
func (w *reclaimWorld) scatter(rng *rand.Rand, keys int) {
	for k := range keys {
		name := fmt.Sprintf("key-%04d", k)
		ref := object.Ref{Partition: uint32(ring.Partition("b", name, partitions)), Bucket: "b", Key: name}
		nodes := append(w.ownersNow(ref.Partition), w.old)
		for seq := range 1 + rng.IntN(3) {
			from := nodes[rng.IntN(len(nodes))]
			old := from.MustGet(ref)
			var c version.Vector
			if rng.IntN(2) == 0 {
				c = old.Vector
			}

			dot := version.Dot{Actor: version.Actor(from.id[0]) + 1, Seq: uint64(10*k + seq + 1)}
			o, err := old.Update(c, object.Sibling{Dot: dot, Value: make([]byte, rng.IntN(300))}, object.Limits{})
			if err != nil {
				w.t.Fatal(err)
			}

			for _, to := range nodes {
				if to == from || rng.IntN(2) == 0 {
					to.MustMerge(ref, o)
				}
			}
		}
	}
}

// nothingIsLost fails the test if a dropped replica has data that an owner lacks.
func (w *reclaimWorld) nothingIsLost() {
	w.old.beforeDrop(func(p uint32) error {
		for _, e := range w.old.Entries(p) {
			for _, owner := range w.ownersIn(w.old.view.View(), p) {
				if !owner.MustGet(e.Ref).Vector.Descends(e.Object.Vector) {
					w.t.Errorf("%v is dropped with %v, and %v has %v",
						e.Ref, e.Object.Vector, owner.id, owner.MustGet(e.Ref).Vector)
				}
			}
		}
		return nil
	})
}

func (w *reclaimWorld) left() (parts []int) {
	for _, p := range w.away {
		if held, _ := w.old.HasPartition(uint32(p)); held {
			parts = append(parts, p)
		}
	}
	return parts
}

// run runs the reclaimer for a while.
func (w *reclaimWorld) run(d time.Duration) {
	defer w.Run(w.p.Run)()
	time.Sleep(d)
}

func (w *reclaimWorld) kept(reason waitReason) int {
	return int(testutil.ToFloat64(w.p.metrics.kept[reason]))
}
