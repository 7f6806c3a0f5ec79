package antientropy

import (
	"fmt"
	"testing"
	"time"

	"starling/internal/skiptest"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// A round ends on time even if snapshots or key listings are slow. The next round resumes without
// sending anything twice.
func TestRoundsRespectTimeLimitAndResume(t *testing.T) {
	skiptest.Slow(t)

	for name, half := range map[string]bool{"by snapshot": false, "by key": true} {
		keys := 3000
		if half {
			keys = 2 * MaxKeysPage
		}

		t.Run(name, func(t *testing.T) {
			inWorld(t, 4, func(t *testing.T, w *world) {
				refs := w.crowd(uint32(w.current().PendingFor(w.self())[0]), keys)
				if half {
					for _, ref := range refs[:len(refs)/2] {
						w.newcomer().MustMerge(ref, w.owners(ref.Partition)[0].MustGet(ref))
					}
				}

				w.settlesWithEverything()
				f := w.bootstrapper(func(o *BootstrapperOptions) {
					o.PageBytes = 32 << 10
					o.RateLimit = NewLimit(32 << 10)
				})

				rounds := 0
				for more := true; more; rounds++ {
					start := time.Now()
					var err error
					if more, err = f.round(t.Context()); err != nil {
						t.Fatal(err)
					}
					// Each stream may finish its current page.
					if took := time.Since(start); took > roundTime+2*time.Second {
						t.Errorf("a round took %v", took)
					}
				}

				if w.pending() > 0 || rounds < 2 {
					t.Errorf("%d pending after %d rounds", w.pending(), rounds)
				}

				for ref, n := range w.seen.streamed {
					if n+w.seen.fetched[ref] > 1 {
						t.Fatalf("%v was sent %d times", ref, n+w.seen.fetched[ref])
					}
				}
			})
		})
	}
}

// An owner that lacks a large partition differs in every round, and listing the differences takes
// longer than a round.
func TestComparisonWithAStaleOwnerResumes(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		p := uint32(w.current().PendingFor(w.self())[0])
		refs := w.crowd(p, MaxKeysPage+500)

		// The stale owner is also the only one with some of the keys.
		stale := w.owners(p)[2]
		if err := stale.DropPartition(p); err != nil {
			t.Fatal(err)
		}
		for _, ref := range refs[:100] {
			stale.MustMerge(ref, written(t, 10, version.Dot{Actor: 2, Seq: 1}))
		}

		w.before = func(_ ring.NodeID, method string) {
			if method == "keys" {
				time.Sleep(roundTime)
			}
		}

		w.settlesWithEverything()
		defer w.run(w.bootstrapper())()
		w.await(time.Minute)
	})
}

// crowd puts many small keys into one partition, at all its owners.
func (w *world) crowd(p uint32, keys int) (refs []object.Ref) {
	owners := w.owners(p)
	for k := 0; len(refs) < keys; k++ {
		key := fmt.Sprint("k", k)
		if ring.Partition("b", key, partitions) != int(p) {
			continue
		}

		ref := object.Ref{Partition: p, Bucket: "b", Key: key}
		o := written(w.t, 10, version.Dot{Actor: 1, Seq: uint64(k + 1)})
		for _, r := range owners {
			r.MustMerge(ref, o)
		}
		refs = append(refs, ref)
	}

	return refs
}

// If a partition's local placement changes while its page is merged, only that partition is
// skipped.
func TestPlacementChangeSkipsOnlyAffectedPartition(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.load(200, 10)
		for _, p := range w.current().PendingFor(w.self()) {
			w.newcomer().refuse(p, 1000)
			w.runBootstrap(1)
			if n := w.pending(); n != 1 || w.settled[p] {
				t.Fatalf("%d partitions are pending, of which one refuses", n)
			}

			clear(w.settled)
			for p := range uint32(partitions) {
				if err := w.newcomer().DropPartition(p); err != nil {
					t.Fatal(err)
				}
			}
			w.spread()
		}
	})
}

// A hung owner is called once per stream, not once per group.
func TestHangingOwnerIsSkipped(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.load(400, 500)
		calls := 0
		w.fail = func(to ring.NodeID, method string) error {
			if to != w.IDs[1] || method == "confirm" {
				return nil
			}
			calls++
			return errLost
		}

		w.runBootstrap(1)
		if calls < 1 || calls > 1+DefaultStreams { // plus one call for the sizes
			t.Errorf("the hung owner was called %d times", calls)
		}
	})
}
