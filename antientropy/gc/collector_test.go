package gc

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/antientropy/purge"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store/object"
	"starling/store/storetest"
	"starling/store/version"
)

// inPurgeWorld runs a test with a collector on each node. The test holds the world's lock, except
// during afterRounds.
func inPurgeWorld(t *testing.T, nodes int, change func(*CollectorOptions), test func(w *purgeWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := newPurgeWorld(t, nodes)
		for _, id := range w.IDs {
			w.Run(w.collector(id, change).Run)
		}
		w.locked(func() { test(w) })
	})
}

// afterRounds waits for the given number of intervals, and then until the collectors are idle.
func (w *purgeWorld) afterRounds(n int) {
	w.mu.Unlock()
	time.Sleep(time.Duration(n)*DefaultCollectInterval + DefaultCollectInterval/2)
	synctest.Wait()
	w.mu.Lock()
}

// Each node leads some of the purges, one epoch suffices for all of them, and no node is queried
// about keys that it does not hold.
func TestPurgeRemovesAllRowsOfDeletedKeys(t *testing.T) {
	inPurgeWorld(t, 5, nil, func(w *purgeWorld) {
		var gone, kept []object.Ref
		for n := range 40 {
			ref := purgeRef(n)
			gone = append(gone, ref)
			w.deleted(ref)
			if _, others := w.owners(ref); n%3 == 0 {
				// left over from an earlier ring
				others[n%2].MustMerge(ref, storetest.Written(t, storetest.Value(1, 1)))
			}
		}

		for n := 40; n < 50; n++ {
			ref := purgeRef(n)
			kept = append(kept, ref)
			owners, _ := w.owners(ref)
			for _, x := range owners {
				x.MustMerge(ref, storetest.Written(t, storetest.Value(1, 1)))
			}
		}

		w.afterRounds(1)
		for _, ref := range gone {
			if n := w.traces(ref); n != 0 {
				t.Errorf("%v is still at %d nodes", ref, n)
			}
		}

		for _, ref := range kept {
			if n := w.traces(ref); n != 3 {
				t.Errorf("the live key %v is on %d nodes", ref, n)
			}
		}

		if len(w.held) == 0 {
			t.Error("exchanges continued during the deletions")
		}
		if b := w.blockers(); len(b) != 0 {
			t.Errorf("blockers %v", b)
		}

		w.afterRounds(5)
		if w.bumped != 1 {
			t.Errorf("the epoch was bumped %d times for one purge", w.bumped)
		}

		sum, leaders := 0.0, 0
		for _, r := range w.collectors {
			if n := testutil.ToFloat64(r.metrics.deletedKeys); n > 0 {
				sum, leaders = sum+n, leaders+1
			}
		}

		if sum != 40 || leaders < 4 {
			t.Errorf("%d nodes led the purge of %v keys", leaders, sum)
		}
	})
}

func TestCollectorMetrics(t *testing.T) {
	reg := prometheus.NewRegistry()
	w := newPurgeWorld(t, 1)
	w.collector(w.IDs[0], func(o *CollectorOptions) { o.Metrics = reg })
	n, err := testutil.GatherAndCount(reg, "starling_purge_keys_total", "starling_purge_blockers")
	if err != nil || n != 3 {
		t.Errorf("%d series, %v", n, err)
	}
}

func TestRetiredActorsArePrunedFromVectors(t *testing.T) {
	inPurgeWorld(t, 4, nil, func(w *purgeWorld) {
		ref := purgeRef(0)
		owners, others := w.owners(ref)
		leader := w.nodes[w.leads(ref)]
		followers := slices.DeleteFunc(slices.Clone(owners), func(x *purgeNode) bool { return x == leader })
		writer := followers[0]

		// The writer's actor is in use. The others belong to no store, so they are retired, and
		// there are enough of them for the store to list the key as a candidate.
		first := writer.put(ref)
		stale := storetest.Overwrite(t, first.Object, storetest.Value(2, 2))

		o := stale
		for actor := uint64(3); actor < 20; actor++ {
			o = storetest.Overwrite(t, o, storetest.Value(version.Actor(actor), actor))
		}

		others[0].MustMerge(ref, stale)
		leader.MustMerge(ref, o)
		writer.MustMerge(ref, o)

		// The key is written continuously, so the followers have received another write since the
		// leader read it.
		followers[1].MustMerge(ref, writer.put(ref).Object)
		w.afterRounds(1)

		for _, x := range owners {
			got := x.MustGet(ref)
			if got.Vector.Max(first.Dot.Actor) == 0 || got.Vector.Max(2) != 0 || len(got.Siblings) != 1 {
				t.Errorf("pruned to %v", got)
			}
		}

		if !others[0].MustGet(ref).Absent() {
			t.Error("a stale copy with the retired actor is left")
		}

		w.afterRounds(3)
		if w.bumped != 1 {
			t.Errorf("the epoch was bumped %d times", w.bumped)
		}
	})
}

// Every down member is reported, including the first owners of waiting keys and the member that
// bumps the epoch.
func TestDownMembersAreReportedAsBlockers(t *testing.T) {
	for name, fail := range map[string]func(w *purgeWorld, id ring.NodeID){
		"down":             func(w *purgeWorld, id ring.NodeID) { w.Net.SetFault(rpctest.Down, id) },
		"down and noticed": func(w *purgeWorld, id ring.NodeID) { w.Disconnect(id) },
		"hung":             func(w *purgeWorld, id ring.NodeID) { w.Net.SetFault(rpctest.Hung, id) },
	} {
		t.Run(name, func(t *testing.T) {
			inPurgeWorld(t, 5, nil, func(w *purgeWorld) {
				away := []ring.NodeID{w.IDs[0], w.IDs[3]}
				for _, id := range away {
					fail(w, id)
				}

				var refs []object.Ref
				for n := range 30 {
					refs = append(refs, purgeRef(n))
					w.deleted(refs[n])
				}

				w.afterRounds(3)
				for _, ref := range refs {
					if n := w.traces(ref); n != 3 || w.bumped > 0 {
						t.Errorf("%d copies are left, the epoch was bumped %d times", n, w.bumped)
					}
				}

				b := w.blockers()
				if len(b) != 2 || b[0].Node != away[0] || b[1].Node != away[1] ||
					!strings.Contains(b[0].Reason, "request failed") {
					t.Errorf("blockers %+v", b)
				}

				w.Reconnect(away...)
				w.afterRounds(3)
				for _, ref := range refs {
					if n := w.traces(ref); n != 0 {
						t.Errorf("%d copies are left", n)
					}
				}

				if b := w.blockers(); len(b) != 0 {
					t.Errorf("blockers %v", b)
				}
			})
		})
	}
}

func TestNoBlockerIsReportedWithoutCandidates(t *testing.T) {
	inPurgeWorld(t, 4, nil, func(w *purgeWorld) {
		w.Net.SetFault(rpctest.Down, w.IDs[2])
		w.afterRounds(2)
		if b := w.blockers(); len(b) != 0 || len(w.calls) != 0 {
			t.Errorf("blockers %v after %d calls", b, len(w.calls))
		}
	})
}

// Nodes that disagree about liveness lead concurrent purges of the same keys. This only duplicates
// work.
func TestSeveralLeadersOfOnePartition(t *testing.T) {
	inPurgeWorld(t, 5, nil, func(w *purgeWorld) {
		w.SetAlive(false, w.IDs...) // Each node sees all others as down.
		for n := range 40 {
			w.deleted(purgeRef(n))
		}

		w.afterRounds(6)
		for n := range 40 {
			if left := w.traces(purgeRef(n)); left > 0 {
				t.Errorf("%d copies are left", left)
			}
		}
	})
}

func TestPurgeWhenMembersMissEpoch(t *testing.T) {
	inPurgeWorld(t, 5, nil, func(w *purgeWorld) {
		ref := purgeRef(0)
		w.deleted(ref)
		_, others := w.owners(ref)
		lost := w.idOf(others[0])
		w.onRaise = func() { w.Net.SetFault(rpctest.Down, lost) }
		w.afterRounds(1)

		b := w.blockers()
		if w.traces(ref) != 3 || w.bumped != 1 || len(b) != 1 ||
			b[0].Node != lost || !strings.Contains(b[0].Reason, "epoch") {
			t.Errorf("%d copies, bumped %d times, blockers %+v", w.traces(ref), w.bumped, b)
		}
	})
}

// The epoch is not bumped while any partition is moving. If a purge is waiting, the pending and
// outgoing nodes are reported as blockers.
func TestNoBumpWhileDataMoves(t *testing.T) {
	for name, settled := range map[string]func(owner bool, id ring.NodeID, p int) bool{
		"bootstrapping":  func(owner bool, _ ring.NodeID, p int) bool { return owner && p != 3 },
		"being released": func(owner bool, _ ring.NodeID, p int) bool { return owner || p == 3 },
	} {
		t.Run(name, func(t *testing.T) {
			inPurgeWorld(t, 5, nil, func(w *purgeWorld) {
				v := w.nodes[w.IDs[0]].replica.View()
				moving := ringtest.NewViewAtEpoch(v.Ring(), v.Epoch(), func(id ring.NodeID, p int) bool {
					return settled(slices.Contains(v.Placement(p).Owners, id), id, p)
				})

				for _, x := range w.nodes {
					x.replica.SetView(moving)
				}

				w.afterRounds(2)
				if b := w.blockers(); len(b) > 0 {
					t.Errorf("blockers %v though nothing waits", b)
				}

				ref := purgeRef(0)
				for n := 1; ref.Partition == 3; n++ {
					ref = purgeRef(n)
				}

				w.deleted(ref)
				w.afterRounds(2)
				pl := moving.Placement(3)
				want := len(pl.Pending) + len(pl.Outgoing)

				b := w.blockers()
				if w.traces(ref) != 3 || w.bumped > 0 || len(b) != want ||
					want == 0 || !strings.Contains(b[0].Reason, "is bootstrapping") {
					t.Errorf("%d copies, the epoch was bumped %d times, blockers %+v of %d",
						w.traces(ref), w.bumped, b, want)
				}

				// Such a round cannot succeed, and its requests would make the members flush.
				if len(w.calls) > 0 {
					t.Errorf("the collectors have sent the requests %v", w.calls)
				}

				down := w.IDs[0]
				w.Disconnect(down)
				w.afterRounds(1)
				if b := w.blockers(); !slices.Contains(b, purge.Blocker{Node: down, Reason: "is down"}) {
					t.Errorf("the blockers %+v do not include %v, which is down", b, down)
				}

				w.Reconnect(down)
				for _, x := range w.nodes {
					x.replica.SetView(v)
				}

				w.afterRounds(1)
				if n := w.traces(ref); n != 0 || len(w.blockers()) != 0 {
					t.Errorf("%d copies are left, blockers %v", n, w.blockers())
				}
			})
		})
	}
}

func TestPurgeWhenLeaderHasNotAdoptedEpoch(t *testing.T) {
	inPurgeWorld(t, 4, nil, func(w *purgeWorld) {
		ref := purgeRef(0)
		w.deleted(ref)
		w.stuck = true
		w.afterRounds(1)
		leader := w.leads(ref)
		b := w.blockers()
		if w.traces(ref) != 3 || len(b) != 1 || b[0].Node != leader || !strings.Contains(b[0].Reason, "epoch") {
			t.Errorf("%d copies, blockers %+v", w.traces(ref), b)
		}
	})
}

func TestHintWrittenDuringARoundBlocksThePurge(t *testing.T) {
	inPurgeWorld(t, 5, nil, func(w *purgeWorld) {
		ref := purgeRef(0)
		w.deleted(ref)
		_, others := w.owners(ref)
		w.onRaise = func() { others[0].wroteHint(ref) } // The hint has already been delivered.
		w.afterRounds(1)
		if b := w.blockers(); w.traces(ref) != 3 || len(b) != 1 || !strings.Contains(b[0].Reason, "stored new hints") {
			t.Errorf("%d copies, blockers %+v", w.traces(ref), b)
		}

		w.onRaise = nil
		w.afterRounds(1)
		if n := w.traces(ref); n != 0 {
			t.Errorf("%d copies are left", n)
		}
	})
}

// Rounds continue while candidates remain, in step with the epoch that all leaders share.
func TestManyKeysArePurgedInSeveralRounds(t *testing.T) {
	inPurgeWorld(t, 20, func(o *CollectorOptions) { o.Keys = 4 }, func(w *purgeWorld) {
		const keys = 676
		for n := range keys {
			w.deleted(purgeRef(n))
		}

		w.afterRounds(4)
		left := 0
		for n := range keys {
			left += w.traces(purgeRef(n))
		}

		// In 35 s, the rounds of 20 nodes can bump the epoch at most 36 times.
		if left > 0 || w.bumped < 3 || w.bumped > 36 {
			t.Errorf("%d copies are left after the epoch was bumped %d times", left, w.bumped)
		}
		if w.most > len(w.IDs)*purgeCalls {
			t.Errorf("%d calls at a time", w.most)
		}
	})
}

// The blocker of some keys stays reported while the sweep examines other keys.
func TestBlockersPersistThroughSweep(t *testing.T) {
	inPurgeWorld(t, 4, func(o *CollectorOptions) { o.Keys = 5 }, func(w *purgeWorld) {
		for n := range 60 {
			ref := purgeRef(n)
			w.deleted(ref)
			blocker := w.nodes[w.IDs[1]]
			if ref.Partition >= partitions/2 {
				blocker = w.nodes[w.IDs[2]]
			}
			blocker.keepHint(ref)
		}

		w.afterRounds(30)
		for range 30 {
			b := w.blockers()
			if len(b) != 2 || b[0].Node != w.IDs[1] || b[1].Node != w.IDs[2] {
				t.Fatalf("blockers %v", b)
			}
			w.afterRounds(1)
		}

		for _, h := range w.nodes[w.IDs[1]].AllHints() {
			w.nodes[w.IDs[1]].RemoveHint(h)
		}

		w.afterRounds(60)
		if b := w.blockers(); len(b) != 1 || b[0].Node != w.IDs[2] {
			t.Errorf("blockers %v", b)
		}
	})
}

// If no key was blocked, the collector waits longer before the next sweep.
func TestCollectorPausesAfterSweep(t *testing.T) {
	inPurgeWorld(t, 3, func(o *CollectorOptions) { o.SweepPause = 10 * DefaultCollectInterval }, func(w *purgeWorld) {
		w.deleted(purgeRef(0))
		w.afterRounds(1)
		if w.bumped != 1 {
			t.Errorf("the epoch was bumped %d times", w.bumped)
		}

		w.deleted(purgeRef(1))
		w.afterRounds(5)
		if w.traces(purgeRef(1)) != 3 || w.bumped != 1 {
			t.Errorf("%d copies during the pause, the epoch was bumped %d times", w.traces(purgeRef(1)), w.bumped)
		}

		w.afterRounds(5)
		if w.traces(purgeRef(1)) != 0 || w.bumped != 2 {
			t.Errorf("%d copies after the pause, the epoch was bumped %d times", w.traces(purgeRef(1)), w.bumped)
		}
	})
}

func TestCollectorStopsDuringRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPurgeWorld(t, 4)
		ref := purgeRef(0)
		w.deleted(ref)
		leader := w.leads(ref)
		w.Net.SetFault(rpctest.Hung, w.IDs[(slices.Index(w.IDs, leader)+1)%4])
		r := w.collector(leader, func(o *CollectorOptions) { o.CallTimeout = time.Hour })
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- r.Run(ctx) }()
		time.Sleep(DefaultCollectInterval + time.Second)
		synctest.Wait()
		if len(w.calls) == 0 {
			t.Error("no call was made")
		}

		start := time.Now()
		cancel()
		if err := <-done; err != nil || time.Since(start) > time.Second {
			t.Errorf("Run ended with %v after %v", err, time.Since(start))
		}
		if b := r.Blockers(); len(b) != 0 {
			t.Errorf("stopping this node reported the blockers %v", b)
		}
	})
}

func TestCollectorOptions(t *testing.T) {
	w := newPurgeWorld(t, 1)
	good := w.collector(w.IDs[0], nil).opts
	for name, spoil := range map[string]func(*CollectorOptions){
		"no roster":         func(o *CollectorOptions) { o.MemberList = nil },
		"no local part":     func(o *CollectorOptions) { o.Local = nil },
		"negative interval": func(o *CollectorOptions) { o.Interval = -1 },
	} {
		o := good
		spoil(&o)
		if _, err := NewCollector(o); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}
