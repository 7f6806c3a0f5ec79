package antientropy

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/version"
)

// inZones runs a test on three owners in three zones. The new node shares the first owner's zone.
func inZones(t *testing.T, test func(t *testing.T, w *world)) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		for _, n := range []int{3, 4} {
			w.rings[n] = clustertest.WithZones(t, w.ringOf(n), 3)
		}

		w.spread()
		w.settlesWithEverything()
		test(t, w)
	})
}

// The snapshot stays within the zone, but the node still receives a write that only another zone
// has ("Bootstrapping a partition" in the package comment).
func TestSnapshotComesFromTheSameZone(t *testing.T) {
	inZones(t, func(t *testing.T, w *world) {
		refs, _ := w.load(200, 500)
		for i := 1; i < 3; i++ {
			w.stores[i].MustMerge(refs[i], written(t, 10, version.Dot{Actor: 2, Seq: 1}))
		}

		defer w.run(w.bootstrapper())()
		w.await(time.Minute)

		w.count(func(s *worldSeen) {
			if s.from[w.IDs[0]] != s.calls["pull"] || len(s.fetched) != 2 {
				t.Errorf("the pages came from %v, and %d keys were fetched", s.from, len(s.fetched))
			}
		})
	})
}

func TestSnapshotLeavesTheZoneOnlyIfItsOwnerKeepsFailing(t *testing.T) {
	const always = 1 << 20

	for _, c := range []struct {
		failures [3]int // of each owner
		senders  []int
	}{
		{[3]int{sourceAttempts - 1, 0, 0}, []int{0}},
		{[3]int{always, 0, 0}, []int{1, 2}},
		{[3]int{always, always, 0}, []int{2}},
		{[3]int{sourceAttempts, always, always}, []int{0}},
	} {
		t.Run(fmt.Sprint(c.failures), func(t *testing.T) {
			inZones(t, func(t *testing.T, w *world) {
				w.load(100, 500)
				w.fail = func(to ring.NodeID, method string) error {
					switch i := w.index(to); {
					case method != "pull":
					case c.failures[i] > 0:
						c.failures[i]--
						return rpc.ErrOverloaded
					case !slices.Contains(c.senders, i):
						t.Errorf("owner %d sent a page, want only the owners %v", i, c.senders)
					}
					return nil
				}

				defer w.run(w.bootstrapper(func(o *BootstrapperOptions) { o.Streams = 1 }))()
				w.await(time.Minute)
			})
		})
	}
}

func TestFailedSourceIsPreferredAgainLater(t *testing.T) {
	inZones(t, func(t *testing.T, w *world) {
		w.load(100, 500)
		f := w.bootstrapper()
		f.failures[w.IDs[0]] = sourceFailure{rounds: sourceAttempts, last: time.Now().Add(-sourceBackoff)}

		if _, err := f.copyRound(t.Context()); err != nil || w.seen.from[w.IDs[0]] == 0 {
			t.Errorf("the pages came from %v, with the error %v", w.seen.from, err)
		}
	})
}
