package gossip

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"starling/gossip/state"
	"starling/internal/sleep"
	"starling/internal/waittest"
	"starling/ring"
)

// A copy of a directory that predates a published start is rejected, however often it is started
// and whichever informed peer it reaches.
func TestRestoredDirectoryStops(t *testing.T) {
	for name, later := range map[string]func(t *testing.T, nodes []*node){
		"another start": func(t *testing.T, nodes []*node) { restart(t, nodes, 1) },
		"more starts than a record lists": func(t *testing.T, nodes []*node) {
			for range state.MaxStarts + 2 {
				restart(t, nodes, 1)
			}
		},
		"a change in the same start": func(t *testing.T, nodes []*node) {
			if err := nodes[1].g.Update(func(m *state.Member) { m.InSync = m.InSync.With(3) }); err != nil {
				t.Fatal(err)
			}
		},
		"only time has passed": func(t *testing.T, nodes []*node) {
			nodes[1].renew = 10 * time.Second
			restart(t, nodes, 1)
			nodes[1].backUp()
			time.Sleep(40 * time.Second) // there are three members
		},
		"an epoch for a purge": func(t *testing.T, nodes []*node) {
			g := nodes[0].g
			if err := g.Update(func(m *state.Member) { m.Epoch = 1 }); err != nil {
				t.Fatal(err)
			}
			waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
			if err := g.RecordSavedEpoch(1, []ring.NodeID{nodes[1].self.ID}); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := cluster(t, newNetwork(t), 3)
				waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
				nodes[1].backUp()
				later(t, nodes)
				waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))

				original := nodes[1].saved()
				last := nodes[1].self.Boot
				nodes[1].crash()

				nodes[1].restore()
				for try := range 20 { // each raises the boot counter
					other := nodes[2*(try%2)] // one of the two is cut off
					nodes[1].net.split(other.ip)
					nodes[1].start()
					wantLostTime(t, nodes[1].wait())
					nodes[1].host.unplug()
				}

				if err := nodes[1].g.Update(func(m *state.Member) { m.Zone = "z" }); !errors.Is(err, ErrStaleDataDir) {
					t.Errorf("Update afterwards: %v", err)
				}

				nodes[1].net.split()

				nodes[1].disk, nodes[1].self.Boot = original, last
				nodes[1].start()
				waittest.Eventually(t, "the original directory to be accepted",
					known(nodes, 1), waittest.Within(10*time.Second))
				leaveAll(nodes)
			})
		})
	}
}

// backUp saves a copy of the node's directory, and restore reinstates it.
func (d *node) backUp() { d.backup, d.backupBoot = d.saved(), d.self.Boot }

func (d *node) restore() { d.disk, d.self.Boot = d.backup, d.backupBoot }

// restart kills and restarts a node, and waits until the others know of the new start.
func restart(t *testing.T, nodes []*node, i int) {
	t.Helper()
	nodes[i].crash()
	nodes[i].start()
	waittest.Eventually(t, "a start that all know", known(nodes, i), waittest.Within(5*time.Second))
}

// known reports whether all nodes have the same map, and that map has a node's current start.
func known(nodes []*node, i int) func() bool {
	return func() bool {
		m := nodes[0].g.Map()
		r, _ := m.Member(nodes[i].self.ID)
		return r.Boot == nodes[i].self.Boot && nodes[i].g.DataDirVerified() && agree(nodes, len(m.Members))()
	}
}

func wantLostTime(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, ErrStaleDataDir) || !strings.Contains(err.Error(), "empty data directory") {
		t.Fatalf("got %v", err)
	}
}

// A node that has received a peer's map is verified, but no peer knows of its start yet. As soon as
// StartSaved is true, a copy of the directory from before that start must be rejected.
func TestCopyIsStaleOnceTheStartIsSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 2)
		waittest.Eventually(t, "one map", agree(nodes, 2), waittest.Within(2*time.Second))

		d := nodes[1]
		d.crash()
		d.backUp()
		net.split(d.ip)
		d.start()
		if _, err := d.g.Merge(nodes[0].g.Map()); err != nil {
			t.Fatal(err)
		}
		if !d.g.DataDirVerified() || d.g.StartSaved() {
			t.Fatalf("after receiving a map: verified %v, start saved %v; want true, false",
				d.g.DataDirVerified(), d.g.StartSaved())
		}

		net.split()
		waittest.Eventually(t, "the start is saved", d.g.StartSaved, waittest.Within(10*time.Second))
		d.crash()
		d.restore()
		d.start()
		wantLostTime(t, d.wait())
		leaveAll(nodes[:1])
	})
}

func TestOwnMapRevealsStaleDataDir(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newNode(t, newNetwork(t), 1)
		later := d.self
		later.State, later.Boot, later.Version = state.Active, 9, state.FirstVersion(9)
		d.disk = state.Map{Settings: testSettings()}.With(later)
		wantLostTime(t, d.tryStart())
	})
}

// An isolated stale copy runs, and is restarted many times. A peer that is equally stale accepts
// it. The copy stops as soon as it reaches an informed peer, and the other nodes keep their newer
// state.
func TestIsolatedRestoredDirectoryStopsOnceDetected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := activeCluster(t, net, 3)

		nodes[1].backUp()
		nodes[2].backUp()
		restart(t, nodes, 1)

		for _, d := range nodes {
			d.crash()
		}

		nodes[1].restore()
		for range 20 {
			nodes[1].start()
			time.Sleep(time.Minute)
			err := nodes[1].g.Update(func(m *state.Member) { m.InSync = nil })
			if !errors.Is(err, ErrDataDirUnverified) || nodes[1].g.DataDirVerified() {
				t.Fatalf("alone: %v", err)
			}
			nodes[1].crash()
		}

		nodes[1].start()
		nodes[2].restore() // It has published nothing since the backup, so it is not stale.
		nodes[2].start()
		waittest.Eventually(t, "both nodes to accept each other", known(nodes[1:], 0), waittest.Within(10*time.Second))

		nodes[0].start()
		wantLostTime(t, nodes[1].wait())
		leaveAll([]*node{nodes[0], nodes[2]})
	})
}

// A node that joins through a stale copy knows only what the copy knows. If it verified the copy,
// the copy would publish a start that the current directory lacks, and both would be rejected.
func TestNewcomerDoesNotVerifyStaleCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := activeCluster(t, net, 2)
		other, d := nodes[0], nodes[1]
		d.backUp()
		restart(t, nodes, 1)
		other.crash()
		d.crash()
		current, boot := d.saved(), d.self.Boot

		d.restore()
		d.start()
		newcomer := newNode(t, net, 3)
		newcomer.join(d.self.RPC)
		for range 2 { // At its second start, the copy already lists the newcomer.
			time.Sleep(time.Minute)
			if d.g.DataDirVerified() {
				t.Error("the newcomer verified the stale copy")
			}
			d.crash()
			d.start()
		}

		d.crash()
		d.disk, d.self.Boot = current, boot
		d.start()
		other.start()
		nodes = append(nodes, newcomer)
		waittest.Eventually(t, "the current directory to be accepted", known(nodes, 1), waittest.Within(time.Minute))
		leaveAll(nodes)
	})
}

// A restarted node does not wait for an established member if none remains, because it was the only
// member or the newcomer replaces the other one.
func TestNewcomerVerifiesLastEstablishedMember(t *testing.T) {
	for _, size := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			net := newNetwork(t)
			nodes := activeCluster(t, net, size)
			for _, d := range nodes {
				d.crash()
			}

			d, newcomer := nodes[0], newNode(t, net, 3)
			if size == 2 {
				newcomer.replace = nodes[1].self.ID
			}
			d.start()
			newcomer.join(d.self.RPC)
			waittest.Eventually(t, "both nodes to take part", func() bool {
				return d.g.isStartPublished() && d.g.StartSaved() && newcomer.g.Admitted() && newcomer.g.StartSaved()
			}, waittest.Within(10*time.Second))
			leaveAll([]*node{d, newcomer})
		})
	}
}

// activeCluster starts a cluster of n active members that have the same map.
func activeCluster(t *testing.T, net *network, n int) []*node {
	t.Helper()
	nodes := cluster(t, net, n)
	for _, d := range nodes {
		if err := d.g.Update(func(m *state.Member) { m.State = state.Active }); err != nil {
			t.Fatal(err)
		}
	}
	waittest.Eventually(t, "one map", agree(nodes, n), waittest.Within(2*time.Second))
	return nodes
}

// The copy knows no other members, because they joined later.
func TestStaleCopyOfFirstMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		a, b := newNode(t, net, 1), newNode(t, net, 2)
		a.found()
		copied := a.saved()
		b.join(a.self.RPC)
		waittest.Eventually(t, "one map", agree([]*node{a, b}, 2), waittest.Within(2*time.Second))

		a.crash()
		b.crash()
		a.disk = copied

		for range 2 * state.MaxStarts {
			a.start()
			a.crash()
		}

		a.start()
		b.start()
		wantLostTime(t, a.wait())
		leaveAll([]*node{b})
	})
}

// A node that is repeatedly killed early in its startup is not mistaken for a stale copy.
func TestUnpublishedStartsAreNotStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
		for i := range 50 {
			nodes[1].crash()
			nodes[1].start()
			time.Sleep(time.Duration(i) * 20 * time.Millisecond)
			select {
			case <-nodes[1].done:
				t.Fatalf("start %d: %v", i, nodes[1].err)
			default:
			}
		}

		waittest.Eventually(t, "the node is a member like before", known(nodes, 1), waittest.Within(10*time.Second))
		leaveAll(nodes)
	})
}

// A node is accepted again after it crashes while saving its start, or between saving and
// publishing it.
func TestCrashAroundPublishing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
		node := nodes[1]
		for try := range 2 * state.MaxStarts {
			onDisk := try%2 > 0
			node.crash()
			cut := make(chan struct{}, 1)
			node.saving = func(m state.Map) bool {
				self, _ := m.Member(node.self.ID)
				if self.Boot < node.self.Boot {
					return false
				}
				node.net.split(node.ip)
				sleep.Wake(cut)
				return !onDisk
			}

			node.start()
			<-cut
			node.crash()
			node.saving = nil
			node.net.split()
			node.start()
			waittest.Eventually(t, "the node to be accepted again", known(nodes, 1), waittest.Within(10*time.Second))
		}
		leaveAll(nodes)
	})
}

// Two processes have one identity and one boot counter. At least one must stop.
func TestCopiedDirectoryStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := activeCluster(t, net, 3)

		nodes[2].crash()
		twin := newNode(t, net, 3)
		twin.disk = nodes[2].saved()
		twin.self.Boot = nodes[2].self.Boot
		twin.move(30)
		net.split(nodes[0].ip, twin.ip)
		twin.start()
		nodes[2].start()

		waittest.Eventually(
			t,
			"each node to be accepted by one member",
			func() bool { return twin.g.DataDirVerified() && nodes[2].g.DataDirVerified() },
			waittest.Within(10*time.Second),
		)

		time.Sleep(time.Minute)
		if isIdentityConfirmed(twin) || isIdentityConfirmed(nodes[2]) {
			t.Error("one member's confirmation was enough to reuse the old actors")
		}

		net.split()
		stopped, other := nodes[2], twin
		select {
		case <-nodes[2].done:
		case <-twin.done:
			stopped, other = twin, nodes[2]
		case <-time.After(time.Minute):
			t.Fatal("both run")
		}
		wantLostTime(t, stopped.wait())

		select {
		case <-other.done:
			wantLostTime(t, other.wait())
		case <-time.After(time.Minute):
			leaveAll([]*node{other})
		}
		leaveAll(nodes[:2])
	})
}

// A fresh copy of a directory has everything that was published, so the later start wins.
func TestCopyOfARunningNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))

		twin := newNode(t, net, 2)
		twin.disk = nodes[1].saved()
		twin.self.Boot = nodes[1].self.Boot
		twin.move(30)
		twin.start()
		wantLostTime(t, nodes[1].wait())

		nodes[1] = twin
		waittest.Eventually(t, "the copy to replace the original", known(nodes, 1), waittest.Within(10*time.Second))
		leaveAll(nodes)
	})
}

// A copy that has long run in isolation meets the original node. Only the copy stops.
func TestRejectedCopyDoesNotStopOriginal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))

		twin := newNode(t, net, 2)
		twin.disk = nodes[1].saved()
		twin.self.Boot = nodes[1].self.Boot + 20
		twin.move(30)
		restart(t, nodes, 1)
		net.split(twin.ip)
		twin.start()
		time.Sleep(time.Minute)
		net.split()
		wantLostTime(t, twin.wait())

		time.Sleep(20 * time.Second)
		if !known(nodes, 1)() {
			t.Error("the maps changed")
		}
		leaveAll(nodes)
	})
}

func TestRemovedNodeStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
		if err := nodes[0].g.AdvanceState(nodes[2].self.ID, state.Removed); err != nil {
			t.Fatal(err)
		}

		err := nodes[2].wait()
		if !errors.Is(err, ErrRemoved) || !strings.Contains(err.Error(), "empty data directory") {
			t.Fatalf("got %v", err)
		}
		if err := nodes[2].tryStart(); !errors.Is(err, ErrRemoved) {
			t.Fatalf("started again: %v", err)
		}
		waittest.Eventually(t, "one map", agree(nodes[:2], 3), waittest.Within(time.Second))
		if r, _ := nodes[1].g.Map().Member(nodes[2].self.ID); r.State != state.Removed {
			t.Fatalf("got %+v", r)
		}
		leaveAll(nodes[:2])
	})
}

func TestNodeRemovesItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 3)
		waittest.Eventually(t, "one map", func() bool { return agree(nodes, 3)() && alive(nodes)() },
			waittest.Within(2*time.Second))
		if err := nodes[2].g.Quit(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := nodes[2].wait(); !errors.Is(err, ErrRemoved) {
			t.Fatalf("got %v", err)
		}

		for _, d := range nodes[:2] {
			if r, _ := d.g.Map().Member(nodes[2].self.ID); r.State != state.Removed {
				t.Errorf("%s was not told: %v", d.self.Name, r.State)
			}
		}
		leaveAll(nodes[:2])
	})
}

func TestQuitWaitsForRemainingMemberToSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 3)
		stayer, other, leaver := nodes[0], nodes[1], nodes[2]
		if err := other.g.AdvanceState(other.self.ID, state.Leaving); err != nil {
			t.Fatal(err)
		}
		waittest.Eventually(t, "one map", func() bool { return agree(nodes, 3)() && alive(nodes)() },
			waittest.Within(2*time.Second))

		removedAt := func(d *node) bool {
			r, _ := d.saved().Member(leaver.self.ID)
			return r.State == state.Removed
		}

		net.split(hostOf(stayer.self.RPC))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		if err := leaver.g.Quit(ctx); err == nil || removedAt(leaver) {
			t.Errorf("with only another leaver in reach: error %v, removed on its own disk: %v", err, removedAt(leaver))
		}

		time.AfterFunc(time.Minute, func() { net.split() })
		if err := leaver.g.Quit(t.Context()); err != nil || !removedAt(stayer) || !removedAt(leaver) {
			t.Errorf("after the split: error %v, removed on the other's disk: %v, on its own: %v",
				err, removedAt(stayer), removedAt(leaver))
		}
		if err := leaver.wait(); !errors.Is(err, ErrRemoved) {
			t.Errorf("Run ended with %v", err)
		}
		leaveAll(nodes[:2])
	})
}

// An address of this cluster has been reassigned to a node of another cluster.
func TestForeignClusterIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newNetwork(t)
		nodes := cluster(t, net, 2)
		waittest.Eventually(t, "one map", agree(nodes, 2), waittest.Within(2*time.Second))

		nodes[1].crash()
		stranger := newNode(t, net, 9)
		stranger.move(2)
		other := testSettings()
		other.Cluster = [16]byte{0xc2}
		stranger.foundWith(other)

		before := nodes[0].g.MapHash()
		_, err := nodes[0].g.Merge(stranger.g.Map())
		if !errors.Is(err, state.ErrForeignCluster) {
			t.Fatalf("got %v", err)
		}
		if err := nodes[0].g.Refresh(t.Context(), nodes[1].self.ID); !errors.Is(err, state.ErrForeignCluster) {
			t.Fatalf("refresh from a foreign node: %v", err)
		}
		if got := testutil.ToFloat64(nodes[0].g.metrics.exchangeRejected); got < 1 {
			t.Error("no refused exchange counted")
		}

		time.Sleep(2 * time.Minute)
		if nodes[0].g.MapHash() != before || len(stranger.g.Map().Members) != 1 || len(stranger.g.Peers()) != 0 {
			t.Fatal("the clusters have mixed")
		}
		leaveAll([]*node{nodes[0], stranger})
	})
}
