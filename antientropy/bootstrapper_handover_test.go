package antientropy

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/waittest"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// inHandover returns the partitions whose quorums are raised.
func (w *world) inHandover() (parts []int) {
	v := w.current()
	for p := range partitions {
		if v.Placement(p).IsInHandover() {
			parts = append(parts, p)
		}
	}
	return parts
}

// A node announces a partition only once it has the data, even if it skips the snapshot, and keeps
// to the limit on handovers.
func TestOnlyCopiedPartitionsAreAnnounced(t *testing.T) {
	for name, hasHalf := range map[string]bool{"by snapshot": false, "by key": true} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 4, func(t *testing.T, w *world) {
				refs, _ := w.load(300, 500)
				for i := 0; hasHalf && i < len(refs); i += 2 {
					w.newcomer().MustMerge(refs[i], w.owners(refs[i].Partition)[0].MustGet(refs[i]))
				}

				w.before = func(_ ring.NodeID, method string) {
					if method != "confirm" {
						return
					}
					if parts := w.inHandover(); len(parts) > 1 || len(parts) == 1 && w.lacks(uint32(parts[0])) != nil {
						t.Errorf("partitions %v are announced, want at most one, which has been copied", parts)
					}
				}

				defer w.run(w.bootstrapper())()
				w.await(time.Minute)
			})
		})
	}
}

// The next handover waits for the outgoing node of the previous handover, unless that node is down.
func TestHandoverWaitsOnlyForLiveOutgoingNodes(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.neverReleases = true
		w.runBootstrap(3)

		parts := w.inHandover()
		if len(parts) != 1 {
			t.Fatalf("partitions %v are in their handover, want one", parts)
		}

		w.Disconnect(w.current().Placement(parts[0]).Outgoing[0])
		w.runBootstrap(1)
		if len(w.inHandover()) < 2 {
			t.Error("an outgoing node that is down holds up the other partitions")
		}
	})
}

// A handover that keeps failing is withdrawn in favor of the other partitions, and is retried.
func TestFailingHandoverIsWithdrawn(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		var failing atomic.Pointer[uint32] // the first partition to be announced
		var isFixed atomic.Bool

		limit := NewLimit(1 << 20)
		defer w.run(w.bootstrapper(func(o *BootstrapperOptions) {
			o.RateLimit = limit
			o.FetchMetadata = func(
				_ context.Context, _ ring.NodeID, versions []ring.PartitionVersion,
			) ([]ring.PartitionVersion, error) {
				failing.CompareAndSwap(nil, &versions[0].Partition)
				if versions[0].Partition == *failing.Load() && !isFixed.Load() {
					return nil, errLost
				}
				return versions, nil
			}
		}))()

		waittest.Eventually(t, "only the failing partition remains, and is announced again",
			func() bool { return w.pending() == 1 && len(w.inHandover()) == 1 }, waittest.Within(time.Minute))

		limit.Change(0, time.Now().Add(time.Hour))
		waittest.Eventually(t, "pausing the transfers withdraws the announcement",
			func() bool { return w.inHandover() == nil }, waittest.Within(handoverPatience/2))

		isFixed.Store(true)
		limit.Reset()
		w.await(time.Minute)
	})
}

// A partition that CheckOldRows blocks is not announced, so it delays no other handover.
func TestBlockedPartitionIsNotAnnounced(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		ref := w.keyOfPendingPartition()
		w.newcomer().MustMerge(ref, w.owners(ref.Partition)[0].MustGet(ref))

		var isAccepted atomic.Bool
		defer w.run(w.bootstrapper(func(o *BootstrapperOptions) {
			o.CheckOldRows = func(
				_ context.Context, _ ring.NodeID, versions []ring.PartitionVersion,
			) ([]ring.PartitionVersion, error) {
				if isAccepted.Load() {
					return nil, nil
				}
				return versions, nil
			}
		}))()

		waittest.Eventually(t, "only the blocked partition remains, and is not announced",
			func() bool { return w.pending() == 1 && w.inHandover() == nil }, waittest.Within(time.Minute))

		time.Sleep(2 * handoverPatience)
		if w.pending() != 1 || w.inHandover() != nil {
			t.Fatalf("%d partitions are pending, and %v are in their handover", w.pending(), w.inHandover())
		}

		isAccepted.Store(true)
		w.await(time.Minute)
	})
}

// On a small disk, each round copies only its first partition. A blocked partition must not keep
// that place.
func TestBlockedPartitionDelaysNoCopy(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		const objectBytes = 100_000
		pending := w.current().PendingFor(w.self())
		for _, p := range pending {
			ref, o := refsIn(p, partitions, 1)[0], written(t, objectBytes, version.Dot{Actor: 1, Seq: 1})
			for _, owner := range w.owners(ref.Partition) {
				owner.MustMerge(ref, o)
			}
			if p == pending[0] {
				w.newcomer().MustMerge(ref, o)
			}
		}

		block := func(o *BootstrapperOptions) {
			o.CheckOldRows = func(
				_ context.Context, _ ring.NodeID, versions []ring.PartitionVersion,
			) ([]ring.PartitionVersion, error) {
				time.Sleep(10 * time.Millisecond) // Virtual time must advance even if the rounds never pause.
				isNew := func(v ring.PartitionVersion) bool { return int(v.Partition) != pending[0] }
				return slices.DeleteFunc(versions, isNew), nil
			}
		}

		disk := &fakeDisk{room: func() int64 { return 5 * objectBytes }}
		defer w.run(w.bootstrapper(withDisk(disk), block))()

		waittest.Eventually(t, "only the blocked partition remains",
			func() bool { return w.pending() == 1 }, waittest.Within(time.Minute))
	})
}

// A node keeps the seal of a partition that it has dropped. It must still be able to regain it.
func TestSnapshotFillsASealedPartition(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		ref := w.keyOfPendingPartition()
		if err := w.newcomer().LostKeys().Add(nil, []uint32{ref.Partition}, ref.Partition); err != nil {
			t.Fatal(err)
		}

		defer w.run(w.bootstrapper())()
		w.await(time.Minute)
		w.newcomer().MustGet(ref)
	})
}

// keyOfPendingPartition adds keys to their owners until one of them is about to move.
func (w *world) keyOfPendingPartition() object.Ref {
	for k := uint64(1); ; k++ {
		ref := w.everywhere(fmt.Sprint("key-", k), 100, version.Dot{Actor: 1, Seq: k})
		if slices.Contains(w.current().PendingFor(w.self()), int(ref.Partition)) {
			return ref
		}
	}
}

// An outgoing node releases without an owner that is down, after pushing its data to the others.
func TestReleaseWithOwnersDown(t *testing.T) {
	for down, want := range []struct {
		pushedTo   int
		isReleased bool
	}{{0, true}, {2, true}, {0, false}} {
		inWorld(t, 4, func(t *testing.T, w *world) {
			w.neverReleases = true
			for p := range partitions {
				w.settled[p] = true
			}
			w.spread()
			w.Disconnect(w.IDs[:down]...)

			var pushedTo atomic.Int64
			f := w.bootstrapper(func(o *BootstrapperOptions) {
				o.HandOver = func(_ context.Context, _ ring.PartitionVersion, owners []ring.NodeID) error {
					pushedTo.Store(int64(len(owners)))
					return nil
				}
			})

			_, err := f.releaseRound(t.Context())
			isReleased := len(f.outgoing()) == 0
			if isReleased != want.isReleased || int(pushedTo.Load()) != want.pushedTo {
				t.Errorf("with %d owners down: released %v after pushing to %d (%v), want %+v",
					down, isReleased, pushedTo.Load(), err, want)
			}
		})
	}
}
