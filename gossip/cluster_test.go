package gossip

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/internal/skiptest"
	"starling/internal/waittest"
)

func TestNodesConverge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 5)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 5)() && alive(nodes)() }, waittest.Within(2*time.Second))
		for _, d := range nodes {
			if got := len(d.g.Peers()); got != 4 {
				t.Errorf("%s lists %d peers", d.self.Name, got)
			}
		}
		leaveAll(nodes)
	})
}

func TestUpdateIsPersistedOnAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 5)
		waittest.Eventually(t, "one map", agree(nodes, 5), waittest.Within(2*time.Second))
		for _, d := range nodes {
			drain(d.g.Changes())
		}

		if err := nodes[3].g.Update(func(m *state.Member) { m.InSync = m.InSync.With(7) }); err != nil {
			t.Fatal(err)
		}

		waittest.Eventually(t, "the bit is known everywhere", func() bool {
			for _, d := range nodes {
				r, _ := d.saved().Member(nodes[3].self.ID)
				if !r.InSync.Get(7) {
					return false
				}
			}
			return agree(nodes, 5)()
		}, waittest.Within(500*time.Millisecond))

		for _, d := range nodes {
			select {
			case <-d.g.Changes():
			default:
				t.Errorf("%s: no token in Changes", d.self.Name)
			}
		}
		leaveAll(nodes)
	})
}

// A node that could not push its map to any peer still announces the map's new hash.
func TestHashIsAnnounced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 3)() && alive(nodes)() }, waittest.Within(2*time.Second))

		for _, d := range nodes {
			net.serve(d.self.RPC, nil)
		}

		if err := nodes[0].g.Update(func(m *state.Member) { m.Zone = "z" }); err != nil {
			t.Fatal(err)
		}

		waittest.Eventually(t, "both know its hash", func() bool {
			a, _ := nodes[1].g.table.peer(nodes[0].self.ID)
			b, _ := nodes[2].g.table.peer(nodes[0].self.ID)
			return a.MapHash == nodes[0].g.MapHash() && b.MapHash == nodes[0].g.MapHash()
		}, waittest.Within(time.Second))
		leaveAll(nodes)
	})
}

// Each peer receives an update once, and usually only from the node that made it.
func TestUpdateCostsFewExchanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 5)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 5)() && alive(nodes)() }, waittest.Within(2*time.Second))

		time.Sleep(10 * time.Second)
		before := net.served()
		for p := range 20 {
			if err := nodes[p%5].g.Update(func(m *state.Member) { m.InSync = m.InSync.With(p / 5) }); err != nil {
				t.Fatal(err)
			}
			time.Sleep(1037 * time.Millisecond) // not in step with memberlist's tickers
		}

		// The founder's four updates change nothing. Expect 16 × 4 exchanges, plus 20 seconds of
		// random exchanges.
		if got := net.served() - before; got < 64 || got > 100 {
			t.Errorf("%d exchanges, want about 74", got)
		}
		leaveAll(nodes)
	})
}

func drain(ch <-chan struct{}) {
	select {
	case <-ch:
	default:
	}
}

// settleAll makes all nodes concurrently mark their partitions in sync, one partition at a time.
func settleAll(t *testing.T, nodes []*node) {
	var wg sync.WaitGroup
	for _, d := range nodes {
		wg.Go(func() {
			for p := range 16 {
				if err := d.g.Update(func(m *state.Member) { m.InSync = m.InSync.With(p) }); err != nil {
					t.Error(err)
				}
				time.Sleep(3 * time.Millisecond)
			}
		})
	}
	wg.Wait()
}

func allSettled(nodes []*node) func() bool {
	return func() bool {
		for _, r := range nodes[0].g.Map().Members {
			if r.InSync.Count() != 16 {
				return false
			}
		}
		return true
	}
}

func TestConcurrentUpdatesConverge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 5)
		settleAll(t, nodes)
		waittest.Eventually(t, "one map", agree(nodes, 5), waittest.Within(time.Second))
		if !allSettled(nodes)() {
			t.Fatalf("lost updates: %+v", nodes[0].g.Map())
		}
		leaveAll(nodes)
	})
}

func TestConvergenceSurvivesPacketLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 5)
		waittest.Eventually(t, "all alive", alive(nodes), waittest.Within(2*time.Second))

		net.setLoss(0.3)
		time.Sleep(time.Minute)
		settleAll(t, nodes)
		waittest.Eventually(t, "one map", func() bool { return agree(nodes, 5)() && allSettled(nodes)() },
			waittest.Within(15*time.Second))

		net.setLoss(0)
		waittest.Eventually(t, "all alive", alive(nodes))
		leaveAll(nodes)
	})
}

// Nodes with equal maps perform only the periodic fallback exchanges.
func TestIdleClusterIsQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 5)
		waittest.Eventually(t, "one map", agree(nodes, 5), waittest.Within(2*time.Second))

		time.Sleep(10 * time.Second)
		before := net.served()
		time.Sleep(100 * time.Second)

		// Each of five nodes starts one exchange every ten seconds.
		if got := net.served() - before; got < 40 || got > 60 {
			t.Fatalf("%d exchanges in 100 s, want about 50", got)
		}
		leaveAll(nodes)
	})
}

func TestLongPartitionHeals(t *testing.T) {
	skiptest.Slow(t)

	for _, tc := range []struct {
		nodes, cut int
		lasts      time.Duration
	}{{3, 1, 2 * time.Hour}, {5, 2, 3 * time.Minute}} {
		t.Run(fmt.Sprintf("%d of %d", tc.cut, tc.nodes), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { partitionHeals(t, tc.nodes, tc.cut, tc.lasts) })
		})
	}
}

func partitionHeals(t *testing.T, n, cut int, lasts time.Duration) {
	net := newNetwork(t)
	nodes := cluster(t, net, n)
	waittest.Eventually(t, "one map, all alive",
		func() bool { return agree(nodes, n)() && alive(nodes)() }, waittest.Within(2*time.Second))

	var hosts []string
	for _, d := range nodes[:cut] {
		hosts = append(hosts, d.ip)
	}

	net.split(hosts...)
	left, right := nodes[0], nodes[n-1]
	waittest.Eventually(t, "the sides believe each other dead", func() bool {
		return !left.g.Alive(right.self.ID) && !right.g.Alive(left.self.ID)
	})

	time.Sleep(lasts)
	for _, d := range []*node{left, right} {
		if err := d.g.Update(func(m *state.Member) { m.Zone = "changed" }); err != nil {
			t.Fatal(err)
		}
	}

	if err := right.g.AdvanceState(left.self.ID, state.Leaving); err != nil {
		t.Fatal(err)
	}

	time.Sleep(time.Minute)
	if got, _ := right.g.Map().Member(left.self.ID); got.Zone != "" {
		t.Fatal("the partition leaks")
	}

	net.split()
	waittest.Eventually(t, "one map, all alive",
		func() bool { return agree(nodes, n)() && alive(nodes)() }, waittest.Within(30*time.Second))

	a, _ := right.g.Map().Member(left.self.ID)
	b, _ := left.g.Map().Member(right.self.ID)
	if a.Zone != "changed" || a.State != state.Leaving || b.Zone != "changed" {
		t.Fatalf("not merged: %+v, %+v", a, b)
	}
	leaveAll(nodes)
}

func TestLiveness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 5)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 5)() && alive(nodes)() }, waittest.Within(2*time.Second))

		before := nodes[0].g.MapHash()
		if err := nodes[4].leave(); err != nil {
			t.Fatal(err)
		}

		waittest.Eventually(t, "a cleanly stopped node to be down", func() bool {
			return !nodes[0].g.Alive(nodes[4].self.ID) && !nodes[1].g.Alive(nodes[4].self.ID)
		}, waittest.Within(time.Second))

		nodes[3].crash()
		waittest.Eventually(t, "a crashed node is not alive",
			func() bool { return !nodes[0].g.Alive(nodes[3].self.ID) }, waittest.Within(20*time.Second))
		if nodes[0].g.MapHash() != before {
			t.Fatal("a death changed the cluster map")
		}
		leaveAll(nodes[:3])
	})
}

// A starting node does not report a peer as down before it has tried to reach it.
func TestPeerIsNotDownBeforeFirstDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 4)
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 4)() && alive(nodes)() }, waittest.Within(2*time.Second))

		back, gone := nodes[0], nodes[3]
		gone.crash()
		waittest.Eventually(t, "a crashed node is not alive",
			func() bool { return !nodes[1].g.Alive(gone.self.ID) }, waittest.Within(20*time.Second))
		if err := back.leave(); err != nil {
			t.Fatal(err)
		}

		back.start()
		waittest.Eventually(t, "an unreachable peer to be down", func() bool {
			for _, d := range nodes[:3] {
				if back.g.Down(d.self.ID) {
					t.Fatalf("%s is reported as down, but is running", d.self.Name)
				}
			}
			return back.g.Down(gone.self.ID)
		}, waittest.Within(time.Second))
		leaveAll(nodes[:3])
	})
}

func TestRestartUnderANewAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
		nodes[1].crash()
		nodes[1].move(77)
		nodes[1].start()
		waittest.Eventually(t, "one map with the new address", func() bool {
			r, _ := nodes[0].g.Map().Member(nodes[1].self.ID)
			return r.RPC == "10.0.0.77:4701" && r.Boot == 2 && agree(nodes, 3)() && alive(nodes)()
		}, waittest.Within(3*time.Second))

		// The node's previous process is declared dead, but the node must stay alive.
		for range 30 {
			time.Sleep(time.Second)
			if !alive(nodes)() {
				t.Fatal("the node is not alive")
			}
		}
		leaveAll(nodes)
	})
}

// All persisted addresses are outdated, but a join address still works.
func TestClusterReconnectsAfterAllAddressesChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))

		for _, d := range nodes {
			d.crash()
		}

		for i, d := range nodes {
			d.move(50 + i)
			d.seeds = []string{"10.0.0.99", "10.0.0.50:4702"}
			d.start()
		}
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 3)() && alive(nodes)() }, waittest.Within(20*time.Second))
		leaveAll(nodes)
	})
}

func TestWholeClusterRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 5)
		waittest.Eventually(t, "one map", agree(nodes, 5), waittest.Within(2*time.Second))
		for _, d := range nodes {
			d.crash()
		}

		for _, d := range nodes {
			d.start()
		}
		waittest.Eventually(t, "one map, all alive",
			func() bool { return agree(nodes, 5)() && alive(nodes)() }, waittest.Within(3*time.Second))
		leaveAll(nodes)
	})
}
