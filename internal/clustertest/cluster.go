// Package clustertest builds small clusters for testing a single component, such as the
// coordinator.
//
// Each node has a real in-memory store and a replica with a ring view, and is connected to an
// [rpctest.Network]. The test creates its component on every node, registers the handlers with
// Net.Serve, and starts the component with [Cluster.Run]. There is no gossip: the test sets the
// views and decides which nodes the failure detector reports as alive. To test complete nodes, see
// test/sim.
package clustertest

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store/replica"
	"starling/store/storetest"
)

// Options describe a cluster.
type Options struct {
	// Nodes is the number of nodes.
	Nodes int
	// Partitions must be a power of two. Replicas is the replication factor and defaults to 3.
	Partitions, Replicas int
	// Image is the initial content of every store. By default the stores are empty.
	Image storetest.Image
	// Sync makes writes wait for the disk; see [storetest.Options].
	Sync bool
}

// Node is one member of a cluster.
type Node struct {
	ID      ring.NodeID
	Store   *storetest.Store
	Replica *replica.Replica
	// Peers sends this node's requests.
	Peers rpc.Caller
}

// Cluster is a set of nodes on one network. Its methods are safe for concurrent use.
type Cluster struct {
	// IDs and Nodes are in the same order: IDs[i] is NodeID(i).
	IDs   []ring.NodeID
	Nodes []*Node
	// Ring has all nodes as members.
	Ring *ring.Ring
	Net  *rpctest.Network

	t        testing.TB
	mu       sync.Mutex
	dead     map[ring.NodeID]bool
	restarts map[ring.NodeID]uint64
}

// New builds a cluster in which every node has the [StableView] of epoch 0. The cluster is shut
// down when the test ends.
func New(t testing.TB, o Options) *Cluster {
	t.Helper()
	c := &Cluster{t: t, Net: rpctest.NewNetwork(), dead: map[ring.NodeID]bool{}, restarts: map[ring.NodeID]uint64{}}
	c.Ring = NewRing(t, ring.Config{Partitions: o.Partitions, Replicas: cmp.Or(o.Replicas, 3)}, o.Nodes)

	for i := range o.Nodes {
		id := NodeID(i)
		s := storetest.Options{Image: o.Image, Sync: o.Sync, Rand: newActorSource(i)}.Open(t)
		c.IDs = append(c.IDs, id)
		c.Nodes = append(c.Nodes, &Node{
			ID:      id,
			Store:   s,
			Replica: replica.New(id, s.Store),
			Peers:   c.Net.Caller(id),
		})
	}

	c.SetView(StableView(c.Ring, 0))
	return c
}

// actorSource replaces the random source of a store with a counter. Siblings are ordered by actor,
// so this orders them by node, and a seeded test sees the same order in every run.
type actorSource struct{ last atomic.Uint64 }

func newActorSource(node int) *actorSource {
	s := new(actorSource)
	s.last.Store(uint64(node+1) << 32)
	return s
}

func (s *actorSource) Read(p []byte) (int, error) {
	return copy(p, binary.BigEndian.AppendUint64(nil, s.last.Add(1))), nil
}

// NodeID returns the ID of the i-th node, for i from 0 to 255.
func NodeID(i int) ring.NodeID { return ring.NodeID{0: byte(i), 15: 1} }

// NewRing returns a ring of the first n nodes with equal weights. The nodes listed in leaving are
// marked as draining.
func NewRing(t testing.TB, config ring.Config, n int, leaving ...ring.NodeID) *ring.Ring {
	t.Helper()
	var members []ring.Member
	for i := range n {
		members = append(members, ring.Member{
			ID:       NodeID(i),
			Weight:   100,
			Draining: slices.Contains(leaving, NodeID(i)),
		})
	}

	r, err := ring.New(config, members)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// WithZones returns a ring with the members of r, which are assigned in turn to the given number of
// zones.
func WithZones(t testing.TB, r *ring.Ring, zones int) *ring.Ring {
	t.Helper()
	members := slices.Clone(r.Members())
	for i := range members {
		members[i].Zone = string(rune('a' + i%zones))
	}

	r, err := ring.New(r.Config(), members)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// StableView returns a view with no transfers in progress, in which each partition is owned by
// exactly its target nodes.
func StableView(r *ring.Ring, epoch uint64) *ring.View {
	return ringtest.NewViewAtEpoch(r, epoch, func(id ring.NodeID, p int) bool {
		return slices.Contains(r.Targets(p), id)
	})
}

// SetView gives every node the same view.
func (c *Cluster) SetView(v *ring.View) {
	for _, n := range c.Nodes {
		n.Replica.SetView(v)
	}
}

// Run runs a component in a goroutine until stop is called or the test ends. Stopping waits for run
// to return, and reports its error.
func (c *Cluster) Run(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- run(ctx) }()

	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			c.t.Errorf("Run: %v", err)
		}
	})

	c.t.Cleanup(stop)
	return stop
}

// Alive reports whether the fake failure detector, which all nodes share, considers a node alive.
func (c *Cluster) Alive(id ring.NodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.dead[id]
}

// SetAlive sets the result of [Cluster.Alive] for the given nodes. It does not affect the network.
func (c *Cluster) SetAlive(alive bool, ids ...ring.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		c.dead[id] = !alive
	}
}

// Disconnect makes the given nodes unreachable and marks them as dead in the failure detector.
func (c *Cluster) Disconnect(ids ...ring.NodeID) {
	c.Net.SetFault(rpctest.Down, ids...)
	c.SetAlive(false, ids...)
}

// Reconnect clears the network faults of the given nodes and marks them as alive in the failure
// detector.
func (c *Cluster) Reconnect(ids ...ring.NodeID) {
	c.Net.SetFault(rpctest.Healthy, ids...)
	c.SetAlive(true, ids...)
}

// Boot returns the boot counter that gossip reports for a node. It starts at 1.
func (c *Cluster) Boot(id ring.NodeID) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return 1 + c.restarts[id]
}

// RaiseBoot increments the boot counter of a node to simulate a restart.
func (c *Cluster) RaiseBoot(id ring.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.restarts[id]++
}
