package antientropy

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
)

// leaverView returns a view in which the first node is leaving. settled selects the nodes that are
// in sync.
func (w *reclaimWorld) leaverView(epoch uint64, settled func(targets []ring.NodeID, id ring.NodeID) bool) *ring.View {
	w.t.Helper()
	r := clustertest.NewRing(w.t, w.Ring.Config(), len(w.IDs), w.old.id)
	return ringtest.NewViewAtEpoch(r, epoch, func(id ring.NodeID, p int) bool { return settled(r.Targets(p), id) })
}

// inLeaving is like withFormerOwner, but the first node is leaving and has released its votes, so
// the other nodes own everything.
func inLeaving(t *testing.T, change func(*ReclaimerOptions), test func(t *testing.T, w *reclaimWorld)) {
	t.Helper()
	withFormerOwner(t, change, func(t *testing.T, w *reclaimWorld) {
		w.everybody(w.leaverView(0, slices.Contains[[]ring.NodeID]))
		w.old.beforeDrop(func(p uint32) error { t.Errorf("partition %d was dropped", p); return nil })
		test(t, w)
	})
}

// wantGiven checks that the owners have all data that counts as handed over.
func (w *reclaimWorld) wantGiven() (given int) {
	w.t.Helper()
	for p := range uint32(partitions) {
		if !w.p.handedOver.presence(p) {
			continue
		}

		given++
		for _, e := range w.old.Entries(p) {
			for _, owner := range w.ownersNow(p) {
				if !owner.MustGet(e.Ref).Vector.Descends(e.Object.Vector) {
					w.t.Errorf("%v counts as handed over, and %v lacks it", e.Ref, owner.id)
				}
			}
		}
	}

	return given
}

// A leaving node hands over all its data once and drops nothing, despite network failures and epoch
// bumps.
func TestLeavingNodeHandsOverWithoutDropping(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			inLeaving(t, nil, func(t *testing.T, w *reclaimWorld) {
				rng := rand.New(rand.NewPCG(seed, 5))
				w.scatter(rng, 400)
				if n := w.p.Remaining(); n != partitions {
					t.Errorf("%d copies remain, want %d", n, partitions)
				}

				views := []*ring.View{w.old.view.View()}
				for epoch := range uint64(8) {
					views = append(views, w.leaverView(epoch+1, slices.Contains[[]ring.NodeID]))
				}

				w.Net.SetDelay(time.Millisecond)
				w.before = func(to ring.NodeID, _ string) {
					w.mu.Lock()
					defer w.mu.Unlock()

					switch rng.IntN(30) {
					case 0:
						w.Net.SetFault(rpctest.Down, to)
					case 1:
						w.views[rng.IntN(5)].set(views[rng.IntN(len(views))])
					default:
						w.Reconnect(to)
					}
				}

				for range 10 {
					w.run(400 * time.Millisecond)
					w.wantGiven()
					w.everybody(views[rng.IntN(len(views))])
				}

				w.before = nil
				w.Reconnect(w.IDs...)
				w.run(10 * time.Second)
				if n := w.wantGiven(); n != partitions || w.p.Remaining() != 0 {
					t.Errorf("%d handed over, %d remain", n, w.p.Remaining())
				}
				if len(w.seen.pushed) == 0 || testutil.ToFloat64(w.p.metrics.due) != 0 {
					t.Errorf("%d keys pushed, %v copies due", len(w.seen.pushed), testutil.ToFloat64(w.p.metrics.due))
				}

				w.forget()
				w.everybody(w.leaverView(99, slices.Contains[[]ring.NodeID]))
				w.run(10 * time.Second)
				if len(w.seen.calls) > 0 || w.p.Remaining() != 0 {
					t.Errorf("the handover was repeated: %v", w.seen.calls)
				}
			})
		})
	}
}

// Nothing counts as handed over while this node has a vote, other nodes are pending or outgoing, or
// an owner is unreachable.
func TestLeavingNodeWaitsForOwners(t *testing.T) {
	for name, settled := range map[string]func(w *reclaimWorld, targets []ring.NodeID, id ring.NodeID) bool{
		"for its vote to be released": func(w *reclaimWorld, targets []ring.NodeID, id ring.NodeID) bool {
			return slices.Contains(targets, id) || id == w.old.id
		},
		"for pending nodes": func(_ *reclaimWorld, targets []ring.NodeID, id ring.NodeID) bool {
			return slices.Contains(targets[:2], id)
		},
		"for outgoing nodes": func(w *reclaimWorld, _ []ring.NodeID, id ring.NodeID) bool { return id != w.old.id },
		"for an owner": func(w *reclaimWorld, targets []ring.NodeID, id ring.NodeID) bool {
			w.Disconnect(targets[2])
			return slices.Contains(targets, id)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inLeaving(t, nil, func(t *testing.T, w *reclaimWorld) {
				w.scatter(rand.New(rand.NewPCG(1, 6)), 200)
				w.everybody(w.leaverView(0, func(targets []ring.NodeID, id ring.NodeID) bool {
					return settled(w, targets, id)
				}))

				w.run(10 * time.Second)
				if n := w.wantGiven(); n > 0 || w.p.Remaining() != partitions {
					t.Errorf("%d handed over, %d remain", n, w.p.Remaining())
				}

				w.Reconnect(w.IDs...)
				w.everybody(w.leaverView(0, slices.Contains[[]ring.NodeID]))
				w.run(2 * leaveInterval)
				if n := w.wantGiven(); n != partitions || w.p.Remaining() != 0 {
					t.Errorf("in the end %d handed over, %d remain", n, w.p.Remaining())
				}
			})
		})
	}
}

// Handover progress is not persisted, so a restarted node repeats the handover.
func TestHandoverRepeatsAfterRestart(t *testing.T) {
	inLeaving(t, nil, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 8)), 100)
		w.run(5 * time.Second)
		o := w.p.opts
		o.Metrics = nil

		var err error
		if w.p, err = NewReclaimer(o); err != nil {
			t.Fatal(err)
		}

		if n := w.p.Remaining(); n != partitions {
			t.Errorf("%d remain after a restart, want %d", n, partitions)
		}

		w.forget()
		w.run(5 * time.Second)
		if w.p.Remaining() != 0 || len(w.seen.pushed) > 0 || w.seen.calls["keys"] == 0 {
			t.Errorf("%d remain, %d keys pushed, %v", w.p.Remaining(), len(w.seen.pushed), w.seen.calls)
		}
	})
}

// An empty replica releases its vote without a comparison. An unreadable replica keeps its vote.
func TestHandoverOfEmptyReplica(t *testing.T) {
	inLeaving(t, nil, func(t *testing.T, w *reclaimWorld) {
		p := uint32(3)
		pl := w.old.view.View().Placement(int(p))
		claim := ring.PartitionVersion{Partition: p, PlacementHash: pl.Hash}
		if err := w.p.HandOver(t.Context(), claim, pl.Owners); err != nil || len(w.seen.calls) > 0 {
			t.Errorf("an empty copy: %v, %v", err, w.seen.calls)
		}

		w.scatter(rand.New(rand.NewPCG(1, 9)), 100)
		err := w.p.HandOver(t.Context(), claim, pl.Owners)
		if err != nil || w.seen.calls["keys"] == 0 || len(w.seen.pushed) == 0 {
			t.Errorf("a copy: %v, %v", err, w.seen.calls)
		}

		w.old.Fail(store.ErrCorrupt, store.CallScan)
		if err := w.p.HandOver(t.Context(), claim, pl.Owners); err == nil {
			t.Error("an unreadable copy was handed over")
		}
	})
}

// The leave and each request for the node's status count the remaining partitions.
func TestLeavingNodeSearchesEmptyPartitionsOnce(t *testing.T) {
	inLeaving(t, nil, func(t *testing.T, w *reclaimWorld) {
		if n := w.p.Remaining(); n != 0 {
			t.Fatalf("%d partitions remain on an empty node", n)
		}

		before := w.old.Count(store.CallScan)
		w.everybody(w.leaverView(1, slices.Contains[[]ring.NodeID]))
		w.run(2 * leaveInterval)

		if n, scans := w.p.Remaining(), w.old.Count(store.CallScan)-before; n != 0 || scans != 0 {
			t.Errorf("%d partitions remain after %d further scans, want none of either", n, scans)
		}
	})
}

// A replica that still has a vote can receive writes after it was found empty.
func TestEmptyReplicaWithAVoteIsNotHandedOver(t *testing.T) {
	inLeaving(t, nil, func(t *testing.T, w *reclaimWorld) {
		w.everybody(w.leaverView(1, func(targets []ring.NodeID, id ring.NodeID) bool {
			return id == w.old.id || slices.Contains(targets, id)
		}))
		w.p.Remaining()

		if n := w.wantGiven(); n != 0 {
			t.Errorf("%d partitions count as handed over", n)
		}
	})
}

// An owner rejects a sealed key until an operator acts, so a leaving node must not retry at its
// usual rate.
func TestLeavingNodeSlowsDownAfterARejection(t *testing.T) {
	inLeaving(t, nil, func(t *testing.T, w *reclaimWorld) {
		w.scatter(rand.New(rand.NewPCG(1, 2)), 400)
		lost := w.ownersNow(0)[0].LostKeys()
		if err := lost.Add(nil, []uint32{0}, 0); err != nil {
			t.Fatal(err)
		}

		w.run(time.Minute)
		if n, interval := w.p.Remaining(), w.p.interval(); n != 1 || interval != DefaultPartInterval {
			t.Errorf("%d partitions remain, with rounds every %v; want 1 and %v", n, interval, DefaultPartInterval)
		}

		if err := lost.Accept(); err != nil {
			t.Fatal(err)
		}

		w.run(time.Minute)
		if n, interval := w.p.Remaining(), w.p.interval(); n != 0 || interval != leaveInterval {
			t.Errorf("%d partitions remain, with rounds every %v; want 0 and %v", n, interval, leaveInterval)
		}
	})
}
