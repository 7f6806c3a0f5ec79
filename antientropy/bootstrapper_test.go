package antientropy

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc/rpctest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store/object"
	"starling/store/version"
)

func TestBootstrapCopiesKeysThatOnlyOneOwnerHolds(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		targets := w.current().PendingFor(w.self())
		if len(targets) < partitions/2 {
			t.Fatalf("the newcomer is pending in %d partitions only", len(targets))
		}

		var refs []object.Ref
		for k := range 400 { // far more than a page holds
			key := fmt.Sprintf("key-%03d", k)
			holder := k % 3
			refs = append(refs, w.stores[holder].add(t, key, 2000, version.Dot{
				Actor: version.Actor(holder + 1),
				Seq:   uint64(k + 1),
			}))
		}

		w.runBootstrap(1)
		if n := w.pending(); n != 0 {
			t.Fatalf("%d partitions are still pending", n)
		}

		for ref, n := range w.seen.streamed {
			if n+w.seen.fetched[ref] > 1 {
				t.Errorf("%v was sent %d times", ref, n+w.seen.fetched[ref])
			}
		}

		want := 0
		for _, ref := range refs {
			if !slices.Contains(targets, int(ref.Partition)) {
				continue
			}

			// Only keys that an owner of the partition held are expected.
			holder := w.IDs[(int(ref.Key[6]-'0')+10*int(ref.Key[5]-'0')+100*int(ref.Key[4]-'0'))%3]
			if !slices.Contains(
				ringtest.NewView(
					w.ringOf(3), func(ring.NodeID, int) bool { return true },
				).Placement(int(ref.Partition)).Owners,
				holder,
			) {
				continue
			}

			want++
			if w.newcomer().MustGet(ref).Absent() {
				t.Errorf("%v was not pulled from its only holder", ref)
			}
		}

		if c := w.seen.calls; want < 100 || c["pull"] < 6 || c["fetch"] < 6 {
			t.Fatalf("vacuous test: %d objects, %v", want, c)
		}
	})
}

// The owners must confirm a placement hash that includes the announcement. Otherwise a later ring
// could let them acknowledge writes without the node.
func TestNodeAnnouncesAPartitionBeforeItIsInSync(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		if p := newPlan(w.current(), w.self(), false); len(p.quorums) > 0 {
			t.Fatalf("%d partitions would be bootstrapped without an announcement", len(p.quorums))
		}

		w.onSettle = func(partitions []int) {
			for _, p := range partitions {
				for _, owner := range w.current().Placement(p).Owners {
					if !w.views[w.index(owner)].View().IsBootstrapping(w.self(), p) {
						t.Errorf("partition %d is in sync before %v has received the announcement", p, owner)
					}
				}
			}
		}

		w.runBootstrap(2)
		if n := w.pending(); n != 0 {
			t.Fatalf("%d partitions are still pending", n)
		}
	})
}

// With one owner down, a node takes over every partition in which it displaces a live owner. It
// copies the other partitions too, but raises none of their quorums until that owner returns.
func TestBootstrapWithOneOwnerDown(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.load(100, 100)
		w.Disconnect(w.IDs[0])

		var isActive atomic.Bool
		defer w.run(w.bootstrapper(func(o *BootstrapperOptions) { o.OnInSync = func() { isActive.Store(true) } }))()
		waittest.Eventually(t, "the node is active", isActive.Load)

		deferred := w.current().PendingFor(w.self())
		if len(deferred) == 0 || w.inHandover() != nil {
			t.Fatalf("partitions %v are pending, and %v are in their handover", deferred, w.inHandover())
		}

		for _, p := range deferred {
			if slices.Contains(w.ringOf(4).Targets(p), w.IDs[0]) || w.lacks(uint32(p)) != nil {
				t.Errorf("partition %d waits without need, or has not been copied", p)
			}
		}

		w.Reconnect(w.IDs[0])
		w.await(time.Minute)
	})
}

func TestMinorityOfOwnersCannotCompleteABootstrap(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		before := w.pending()
		w.Disconnect(w.IDs[0], w.IDs[1])
		w.runBootstrap(3)
		if n := w.pending(); n != before {
			t.Fatalf("%d of %d partitions are in sync with only one of three owners", before-n, before)
		}
	})
}

// A live owner with an older ring still accepts writes that bypass the new node. No partition is
// marked in sync until that owner has refreshed its ring.
func TestStaleRingIsRefreshedBeforeMarkingInSync(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		before := w.pending()
		old := ringtest.NewView(w.ringOf(3), func(ring.NodeID, int) bool { return true })
		w.views[1].set(old)
		w.keepsView = w.IDs[1]
		w.runBootstrap(1)

		if w.seen.calls["pull"] != 0 && w.pending() < before {
			for p := range w.settled {
				if slices.Contains(old.Placement(p).Owners, w.IDs[1]) {
					t.Fatalf("partition %d is in sync although an owner has an old ring", p)
				}
			}
		}

		if w.refresh == 0 {
			t.Fatal("the old ring was not refreshed")
		}

		w.keepsView = ring.NodeID{}
		w.runBootstrap(1)
		if n := w.pending(); n != 0 {
			t.Fatalf("%d partitions are still pending", n)
		}
	})
}

func TestFailedPullMarksNothingInSync(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		w.Net.SetFault(rpctest.Down, w.IDs[1])
		w.runBootstrap(2)
		for p := range w.settled {
			if slices.Contains(w.current().Placement(p).Owners, w.IDs[1]) {
				t.Fatalf("partition %d is in sync without one owner's pages", p)
			}
		}

		w.Reconnect(w.IDs[1])
		w.stores[3].SetDiskFull(true)
		w.stores[0].add(t, "k", 1, version.Dot{Actor: 1, Seq: 1})
		w.runBootstrap(1)

		p := ring.Partition("b", "k", partitions)
		if w.settled[p] && slices.Contains(w.current().Placement(p).Owners, w.IDs[0]) {
			t.Fatal("a partition is in sync although its objects could not be stored")
		}

		w.stores[3].SetDiskFull(false)
		w.runBootstrap(1)
		if n := w.pending(); n != 0 {
			t.Fatalf("%d partitions are still pending", n)
		}
	})
}

// A partition that stops being pending during its transfer is not marked in sync.
func TestOnlyPendingPartitionsAreMarkedInSync(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		without := ringtest.NewView(w.ringOf(3), func(ring.NodeID, int) bool { return true })
		w.forge = func(*PullPage) { w.views[3].set(without) } // The new node drops out of the ring during the pull.
		w.runBootstrap(1)
		if len(w.settled) > 0 {
			t.Fatalf("%d partitions were marked in sync although they were no longer pending", len(w.settled))
		}
	})
}

func TestPullWithoutProgressEnds(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		for name, forge := range map[string]func(*PullPage){
			"empty page":          func(p *PullPage) { *p = PullPage{} },
			"more done than left": func(p *PullPage) { p.Done = 1 << 30 },
		} {
			w.forge = forge
			w.runBootstrap(1)
			if len(w.settled) > 0 {
				t.Fatalf("%s: partitions settled", name)
			}
		}
	})
}

func TestOutgoingNodeClearsItsBit(t *testing.T) {
	inWorld(t, 5, func(t *testing.T, w *world) {
		self := w.IDs[0]
		v := ringtest.NewView(w.ringOf(5), func(ring.NodeID, int) bool { return true })
		outgoing := v.Outgoing(self)
		if len(outgoing) == 0 {
			t.Fatal("vacuous test: no node is outgoing")
		}

		for _, p := range outgoing {
			w.settled[p] = true
		}

		w.views[0].set(v)
		f := w.bootstrapper(func(o *BootstrapperOptions) {
			o.Replica = w.views[0].Replica
		})

		// The other nodes have a different ring, so they may be about to release their votes too.
		other := ringtest.NewViewAtEpoch(w.ringOf(5), 9, func(ring.NodeID, int) bool { return true })
		for _, view := range w.views[1:] {
			view.set(other)
		}

		_, _ = f.round(t.Context())
		for _, p := range outgoing {
			if !w.settled[p] {
				t.Fatalf("partition %d lost its bit though its owners had not confirmed", p)
			}
		}

		for _, view := range w.views {
			view.set(v)
		}

		if _, err := f.round(t.Context()); err != nil {
			t.Fatal(err)
		}

		for _, p := range outgoing {
			if w.settled[p] {
				t.Fatalf("partition %d keeps its bit", p)
			}
		}
	})
}

func TestOnlyOwnersServePulls(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		p := w.current().PendingFor(w.self())[0]
		_, err := w.server(w.self()).HandlePull(t.Context(), PullRequest{
			Partitions: []ring.PartitionVersion{{Partition: uint32(p)}},
		})
		if err == nil {
			t.Fatal("a pending node served a pull")
		}

		mine := ring.PartitionVersion{Partition: uint32(p), PlacementHash: w.current().Placement(p).Hash}
		agreed, err := w.server(w.self()).HandleConfirm(t.Context(),
			[]ring.PartitionVersion{mine, {Partition: 1 << 30, PlacementHash: 1}})
		if err != nil || !slices.Equal(agreed, []ring.PartitionVersion{mine}) {
			t.Fatalf("agreed %v, %v; want a pending node to confirm its placement", agreed, err)
		}
	})
}

// If a partition's placement changes on either side during a pull, the partition is deferred to the
// next round. The other partitions are marked in sync.
func TestPlacementChangeDuringPullDefersPartition(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		pending := w.current().PendingFor(w.self())
		for k := range 400 {
			w.stores[k%3].add(t, fmt.Sprintf("key-%03d", k), 500, version.Dot{
				Actor: version.Actor(k%3 + 1),
				Seq:   uint64(k + 1),
			})
		}

		moved, here := pending[0], pending[1]
		w.stores[3].refuse(here, 1)

		// After the owners have confirmed, one of them sees another placement.
		owner := w.current().Placement(moved).Owners[2]
		w.keepsView = owner

		var once sync.Once
		w.before = func(_ ring.NodeID, method string) {
			if method != "pull" {
				return
			}
			once.Do(func() {
				w.views[w.index(owner)].set(ringtest.NewViewAtEpoch(w.ringOf(4), 7, func(id ring.NodeID, p int) bool {
					return id != w.self() || w.settled[p]
				}))
			})
		}

		f := w.bootstrapper()
		_, _ = f.round(t.Context())
		if w.settled[moved] || w.settled[here] {
			t.Errorf("marked in sync after a placement change: at the owner %v, locally %v",
				w.settled[moved], w.settled[here])
		}

		w.keepsView = ring.NodeID{}
		w.spread()
		for range 3 {
			_, _ = f.round(t.Context())
		}

		if w.pending() != 0 {
			t.Errorf("%d partitions never became in sync", w.pending())
		}
	})
}

// Run starts a round when it is kicked and retries while something is pending.
func TestRunRetriesUntilNothingIsPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 4)
		for _, id := range w.IDs[:3] {
			w.Net.SetFault(rpctest.Down, id)
		}

		f := w.bootstrapper()
		settled := make(chan struct{}, 100)
		f.opts.OnInSync = func() { settled <- struct{}{} }
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- f.Run(ctx) }()
		time.Sleep(time.Second) // Several rounds fail, in virtual time.
		synctest.Wait()
		if len(settled) > 0 || w.pending() == 0 {
			t.Fatal("marked in sync although every pull failed")
		}

		w.Reconnect(w.IDs...)
		<-settled
		if w.pending() != 0 {
			t.Fatal("OnInSync came early")
		}

		stop()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	})
}
