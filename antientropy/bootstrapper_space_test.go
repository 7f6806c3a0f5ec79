package antientropy

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/clustertest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store/capacity"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// fakeDisk is a [Disk] whose room is computed by the test.
type fakeDisk struct {
	room     func() int64
	isFull   atomic.Bool
	reclaims atomic.Int64
}

func (d *fakeDisk) Room() int64        { return d.room() }
func (d *fakeDisk) IsNearlyFull() bool { return d.isFull.Load() }
func (d *fakeDisk) ReclaimSpace()      { d.reclaims.Add(1) }

func diskWithoutRoom() *fakeDisk { return &fakeDisk{room: func() int64 { return -1 }} }

func withDisk(d Disk) func(*BootstrapperOptions) { return func(o *BootstrapperOptions) { o.Disk = d } }

// refsIn returns n keys of one partition out of the given total.
func refsIn(partition, total, n int) (refs []object.Ref) {
	for k := 0; len(refs) < n; k++ {
		if key := fmt.Sprint(k); ring.Partition("b", key, total) == partition {
			refs = append(refs, object.Ref{Partition: uint32(partition), Bucket: "b", Key: key})
		}
	}
	return refs
}

// A node without room finishes the partitions that it holds, even if it has restarted since it
// copied them, and fetches the writes that it has missed. It starts no other partition.
func TestNodeWithoutRoomHandsOverItsCopies(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		refs, _ := w.load(200, 500)
		pending := w.current().PendingFor(w.self())
		copied := pending[len(pending)/2:]
		for _, ref := range refs {
			if slices.Contains(copied, int(ref.Partition)) {
				w.newcomer().MustMerge(ref, w.owners(ref.Partition)[0].MustGet(ref))
			}
		}
		for k := range uint64(50) {
			w.everywhere(fmt.Sprint("missed-", k), 500, version.Dot{Actor: 2, Seq: k + 1})
		}

		w.settlesWithEverything()
		disk := diskWithoutRoom()
		defer w.run(w.bootstrapper(withDisk(disk)))()
		time.Sleep(time.Minute)

		if got, want := w.current().PendingFor(w.self()), pending[:len(pending)/2]; !slices.Equal(got, want) {
			t.Errorf("partitions %v are pending, want %v", got, want)
		}
		w.count(func(s *worldSeen) {
			if len(s.streamed) > 0 || len(s.fetched) == 0 {
				t.Errorf("streamed %d objects and fetched %d, want only fetches", len(s.streamed), len(s.fetched))
			}
		})
		if n := disk.reclaims.Load(); n != 1 {
			t.Errorf("the store was asked for space %d times, want once", n)
		}
	})
}

// A node that runs out of room in a large partition stops there, and has begun no other.
func TestLastRoomGoesToTheFirstPartition(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		const objectBytes, objects, fitting = 100_000, 16, 3

		pending := w.current().PendingFor(w.self())
		for _, p := range pending[:2] {
			for k, ref := range refsIn(p, partitions, objects) {
				for _, owner := range w.owners(ref.Partition) {
					owner.MustMerge(ref, written(t, objectBytes, version.Dot{Actor: 1, Seq: uint64(k + 1)}))
				}
			}
		}

		w.Net.SetDelay(time.Millisecond) // The streams would then alternate.
		held := func(p int) int64 { return int64(len(w.newcomer().Entries(uint32(p)))) }
		disk := &fakeDisk{room: func() int64 { return (fitting-held(pending[0])-held(pending[1]))*objectBytes - 1 }}
		defer w.run(w.bootstrapper(withDisk(disk)))()
		time.Sleep(time.Minute)

		if first, second := held(pending[0]), held(pending[1]); first != fitting || second != 0 {
			t.Errorf("the node holds %d and %d objects, want %d and 0", first, second, fitting)
		}
		if parts := w.inHandover(); parts != nil {
			t.Errorf("partitions %v are announced", parts)
		}
	})
}

// A node that may reject writes must not keep the quorums of its partitions raised.
func TestNearlyFullNodeWithdrawsItsHandovers(t *testing.T) {
	inWorld(t, 4, func(t *testing.T, w *world) {
		disk := &fakeDisk{room: unlimitedDisk{}.Room}
		defer w.run(w.bootstrapper(withDisk(disk), func(o *BootstrapperOptions) {
			o.FetchMetadata = func(
				context.Context, ring.NodeID, []ring.PartitionVersion,
			) ([]ring.PartitionVersion, error) {
				return nil, errLost // This keeps the handovers from ending.
			}
		}))()
		waittest.Eventually(t, "an announcement", func() bool { return w.inHandover() != nil })

		disk.isFull.Store(true)
		waittest.Eventually(t, "the withdrawal", func() bool { return w.inHandover() == nil },
			waittest.Within(handoverPatience/2))
	})
}

// tradeWorld is a cluster in which every node runs a bootstrapper and a reclaimer on a limited
// disk. All nodes share one cluster map.
type tradeWorld struct {
	*clustertest.Cluster
	t     *testing.T
	nodes []*tradeNode
	// keys holds the number of keys in each partition.
	keys []int64

	mu   sync.Mutex // guards the fields below, and the nodes' bootstrappers
	m    state.Map
	view *ring.View
}

// A tradeNode implements [Membership] for one node of a tradeWorld.
type tradeNode struct {
	*tradeWorld
	*clustertest.Node
	// emptyDisk describes the node's disk without its replicas.
	emptyDisk    capacity.Space
	bootstrapper *Bootstrapper
	hasPaused    atomic.Bool
}

const (
	tradeNodes, tradePartitions = 7, 32
	tradeValueBytes             = 200
	// tradeKeyBytes is the space that a key takes on a tradeNode's disk.
	tradeKeyBytes = 1 << 10
)

// newTradeWorld returns a world whose last node has not joined. Its partitions differ in size.
func newTradeWorld(t *testing.T, rng *rand.Rand) *tradeWorld {
	w := &tradeWorld{
		Cluster: clustertest.New(t, clustertest.Options{Nodes: tradeNodes, Partitions: tradePartitions}),
		t:       t,
	}

	m := state.Map{Settings: state.Settings{
		Cluster: [16]byte{1}, Partitions: tradePartitions, Replicas: 3, HashVersion: state.HashVersion,
	}}
	for i, id := range w.IDs[:tradeNodes-1] {
		m = m.With(state.Member{ID: id, Name: fmt.Sprint("n", i), Weight: 100, State: state.Active})
	}
	w.install(m)

	for p := range tradePartitions {
		w.keys = append(w.keys, 1+rng.Int64N(8))
		for _, id := range w.view.Ring().Targets(p) {
			r, _ := m.Member(id)
			r.InSync = r.InSync.With(p)
			m = m.With(r)

			for k, ref := range refsIn(p, tradePartitions, int(w.keys[p])) {
				o := written(t, tradeValueBytes, version.Dot{Actor: 1, Seq: uint64(k + 1)})
				w.Nodes[slices.Index(w.IDs, id)].Store.MustMerge(ref, o)
			}
		}
	}
	w.install(m)

	for _, node := range w.Nodes {
		const size = 1 << 40
		n := &tradeNode{tradeWorld: w, Node: node, emptyDisk: capacity.Space{Total: size, Used: 1 << 30}}
		w.nodes = append(w.nodes, n)

		transfers, err := NewServer(ServerOptions{Replica: node.Replica})
		w.check(err)
		exchanges, err := NewReplicaServer(ReplicaServerOptions{Replica: node.Replica, ComparisonTracker: n})
		w.check(err)
		w.Net.Serve(node.ID, append(transfers.Handlers(), exchanges.Handlers()...)...)
	}

	return w
}

func (w *tradeWorld) check(err error) {
	if err != nil {
		w.t.Helper()
		w.t.Fatal(err)
	}
}

// install gives all nodes a new cluster map. The caller must hold mu while nodes are running.
func (w *tradeWorld) install(m state.Map) {
	v, err := m.ViewFrom(w.view)
	w.check(err)

	w.m, w.view = m, v
	w.SetView(v)
	for _, n := range w.nodes {
		if n.bootstrapper != nil {
			n.bootstrapper.Kick()
		}
	}
}

func (w *tradeWorld) countMoving() (moving int) {
	for pl := range w.Nodes[0].Replica.View().Placements() {
		if pl.IsMoving() {
			moving++
		}
	}
	return moving
}

// plan returns the disk plans of the transition to the given map.
func (w *tradeWorld) plan(after state.Map) map[*tradeNode]*topology.DiskPlan {
	facts := topology.Facts{
		Bytes: func(p int) int64 { return w.keys[p] * tradeKeyBytes },
		Disks: map[ring.NodeID]topology.Disk{},
	}
	for _, n := range w.nodes {
		facts.Disks[n.ID] = topology.Disk{Space: n.space()}
	}

	plan, err := topology.NewPlan(w.m, after, facts)
	w.check(err)

	disks := map[*tradeNode]*topology.DiskPlan{}
	for _, p := range plan.Nodes {
		if p.Disk != nil {
			disks[w.nodes[slices.Index(w.IDs, p.ID)]] = p.Disk
		}
	}
	return disks
}

func (n *tradeNode) space() capacity.Space {
	var keys int64
	for p := range uint32(tradePartitions) {
		root, _ := n.Replica.Root(p) // The store is open and intact.
		keys += int64(root.Keys)
	}
	return n.emptyDisk.Grow(keys * tradeKeyBytes)
}

// room has no tolerance, because the sizes in the plan are exact.
func (n *tradeNode) room() int64 {
	room := n.space().RoomForPlans()
	if room < 0 {
		n.hasPaused.Store(true)
	}
	return room
}

// start runs the node's components, which forget their state when stop is called.
func (n *tradeNode) start(bytesPerSecond int64) (stop func()) {
	disk := &fakeDisk{room: n.room}
	reclaimer, err := NewReclaimer(ReclaimerOptions{Replica: n.Replica, Peers: n.Peers, Disk: disk})
	n.check(err)

	bootstrapper, err := NewBootstrapper(BootstrapperOptions{
		Replica:    n.Replica,
		Peers:      n.Peers,
		Membership: n,
		Disk:       disk,
		RateLimit:  NewLimit(bytesPerSecond),
		HandOver:   reclaimer.HandOver,
		Logger:     slog.New(slog.DiscardHandler),
	})
	n.check(err)

	n.mu.Lock()
	defer n.mu.Unlock()
	n.bootstrapper = bootstrapper

	stopBootstrapper, stopReclaimer := n.Run(bootstrapper.Run), n.Run(reclaimer.Run)
	return func() {
		stopBootstrapper()
		stopReclaimer()
	}
}

func (n *tradeNode) RecordComparison(ring.NodeID, uint32, bool) {}
func (n *tradeNode) Admits(ring.NodeID, uint32, bool) bool      { return true }
func (n *tradeNode) Refresh(context.Context, ring.NodeID) error { return nil }

func (n *tradeNode) AnnounceBootstrap(partitions []int) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	self, _ := n.m.Member(n.ID)
	self.AnnounceBootstrap(n.view, partitions)
	self.Version++
	n.install(n.m.With(self))
	return nil
}

func (n *tradeNode) SetInSync(versions []ring.PartitionVersion, inSync bool) (done []ring.PartitionVersion, _ error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	self, _ := n.m.Member(n.ID)
	for _, c := range versions {
		switch p := int(c.Partition); {
		case n.view.Placement(p).Hash != c.PlacementHash:
			return nil, replica.ErrStaleRing
		case inSync:
			self.MarkInSync(n.view, p)
		default:
			self.InSync = self.InSync.Without(p)
		}
	}

	n.install(n.m.With(self))
	return versions, nil
}

// Every change finishes on disks that have exactly the space that its plan asks for, although the
// nodes copy at different speeds, and restart while they wait for space.
func TestChangeThatFitsFinishes(t *testing.T) {
	zones := map[ring.NodeID]string{}
	for i := range tradeNodes - 1 {
		zones[nodeID(i)] = string(rune('a' + i%3))
	}
	newcomer := []topology.NewMember{{ID: nodeID(tradeNodes - 1), Name: "new", Zone: "a"}}
	weights := map[ring.NodeID]uint32{nodeID(0): 200, nodeID(1): 30}
	last := []ring.NodeID{nodeID(tradeNodes - 2)}

	remainingZones := maps.Clone(zones)
	delete(remainingZones, last[0])

	for name, change := range map[string]topology.Change{
		"zones":             {Zones: zones},
		"join":              {Join: newcomer},
		"weights":           {Weights: weights},
		"zones and join":    {Zones: zones, Join: newcomer},
		"zones and removal": {Zones: remainingZones, Remove: last},
		"all at once":       {Zones: remainingZones, Weights: weights, Join: newcomer, Leave: last},
	} {
		for seed := range uint64(2) {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testChangeThatFits(t, change, seed) })
			})
		}
	}
}

func testChangeThatFits(t *testing.T, change topology.Change, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 7))
	w := newTradeWorld(t, rng)
	after, err := topology.Apply(w.m, change)
	w.check(err)

	// Each disk starts with slightly too little room, or a little to spare.
	for _, n := range w.nodes {
		n.emptyDisk.Free = 1 << 30
		n.emptyDisk.Free += (rng.Int64N(8)-4)*tradeKeyBytes - n.space().RoomForPlans()
	}
	for n, disk := range w.plan(after) {
		n.emptyDisk.Free += disk.Missing
	}
	for n, disk := range w.plan(after) {
		if disk.Missing > 0 {
			t.Fatalf("%v has received the missing space, but its plan is %+v", n.ID, disk)
		}
	}

	w.install(after)
	nodes := slices.DeleteFunc(slices.Clone(w.nodes), func(n *tradeNode) bool {
		r, isMember := after.Member(n.ID)
		return !isMember || r.State == state.Removed
	})

	// A phase is too short for the drops that a node with room postpones.
	const phases, phaseTime = 12, transferInterval / 4
	for phase := 0; w.countMoving() > 0; phase++ {
		if phase == phases {
			t.Fatalf("%d partitions are still moving", w.countMoving())
		}

		var stops []func()
		for _, n := range nodes {
			stops = append(stops, n.start(1<<(10+rng.IntN(10))))
		}
		time.Sleep(phaseTime)
		for _, stop := range stops {
			stop()
		}
	}

	for pl := range w.view.Placements() {
		for _, id := range pl.Owners {
			held := w.Nodes[slices.Index(w.IDs, id)].Store.Entries(uint32(pl.Partition))
			if want := w.keys[pl.Partition]; int64(len(held)) != want {
				t.Errorf("%v has %d keys of partition %d, want %d", id, len(held), pl.Partition, want)
			}
		}
	}
	if !slices.ContainsFunc(nodes, func(n *tradeNode) bool { return n.hasPaused.Load() }) {
		t.Error("vacuous test: no node has lacked room")
	}
}

// A node that waits for space does not postpone its drops until the transfers have ended.
func TestNodeWithoutRoomDropsOldReplicasAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTradeWorld(t, rand.New(rand.NewPCG(1, 7)))
		after, err := topology.Apply(w.m, topology.Change{Weights: map[ring.NodeID]uint32{nodeID(0): 30}})
		w.check(err)
		w.install(after)

		var room atomic.Int64
		n, disk := w.nodes[0], &fakeDisk{room: room.Load}
		reclaimer, err := NewReclaimer(ReclaimerOptions{Replica: n.Replica, Peers: n.Peers, Disk: disk})
		w.check(err)
		defer w.Run(reclaimer.Run)()
		time.Sleep(2 * DefaultPartInterval)

		// The old replica appears after the first round, while other partitions are still moving.
		for pl := range w.view.Placements() {
			if !pl.IsReplica(n.ID) && !pl.IsMoving() {
				e := w.Nodes[slices.Index(w.IDs, pl.Owners[0])].Store.Entries(uint32(pl.Partition))[0]
				n.Store.MustMerge(e.Ref, e.Object)
				break
			}
		}
		w.install(w.m.RaiseEpoch(n.ID, 1))

		time.Sleep(2 * DefaultPartInterval)
		if reclaimer.Remaining() != 1 {
			t.Fatal("a node with room did not postpone the drop")
		}

		room.Store(-1)
		time.Sleep(2 * DefaultPartInterval)
		if left, reclaims := reclaimer.Remaining(), disk.reclaims.Load(); left != 0 || reclaims != 1 {
			t.Errorf("%d old replicas are left after %d requests for space, want 0 and 1", left, reclaims)
		}
	})
}
