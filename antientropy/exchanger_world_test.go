package antientropy

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/clustertest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/ring/ringtest"
	"starling/store"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/storetest"
	"starling/store/version"
)

// exNode is one node of the cluster.
type exNode struct {
	c     *exCluster
	id    ring.NodeID
	store *storetest.Store
	*replica.Replica

	opts ExchangerOptions
	x    *Exchanger
	reg  *prometheus.Registry
	stop func()
}

func (n *exNode) setView(v *ring.View) {
	n.SetView(v)
	n.c.mu.Lock()
	x := n.x
	n.c.mu.Unlock()
	x.Kick()
}

// start runs a new exchanger on the node's store, as after a restart.
func (n *exNode) start() {
	t := n.c.t
	t.Helper()
	n.reg = prometheus.NewRegistry()
	o := n.opts
	o.Replica, o.Peers, o.Liveness, o.Metrics = n.Replica, n.c.Net.Caller(n.id), exLiveness{n.c.Cluster, n}, n.reg

	x, err := NewExchanger(o)
	if err != nil {
		t.Fatal(err)
	}

	server, err := NewReplicaServer(ReplicaServerOptions{Replica: n.Replica, ComparisonTracker: x})
	if err != nil {
		t.Fatal(err)
	}

	n.c.change(func() { n.x = x })
	n.c.Net.Serve(n.id, server.Handlers()...)
	n.stop = n.c.Run(x.Run)
}

// all returns the objects of all partitions.
func (n *exNode) all() map[object.Ref]object.Object {
	all := map[object.Ref]object.Object{}
	for p := range uint32(n.c.parts) {
		for _, e := range n.store.Entries(p) {
			all[e.Ref] = e.Object
		}
	}
	return all
}

// exLeaf returns the leaf of the Merkle tree that covers a key.
func exLeaf(ref object.Ref) uint16 { return merkle.LeafOf(ring.Hash(ref.Bucket, ref.Key)) }

// allCalls are the calls of a store that fail when its disk is broken.
var allCalls = []store.Call{store.CallGet, store.CallRoot, store.CallScan, store.CallWrite}

// metric sums the samples of a metric that have the given label value. An empty value matches all.
func (n *exNode) metric(name, label string) int {
	families, err := n.reg.Gather()
	if err != nil {
		n.c.t.Fatal(err)
	}

	sum := 0.0
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && (label == "" || m.GetLabel()[0].GetValue() == label) {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}

	return int(sum)
}

// exShipped is one object that was sent over the network.
type exShipped struct {
	from, to ring.NodeID
	ref      object.Ref
}

// exCluster is a set of nodes and the network between them.
type exCluster struct {
	*clustertest.Cluster
	t     *testing.T
	rng   *rand.Rand // guarded by mu
	nodes []*exNode
	parts int

	mu     sync.Mutex
	view   *ring.View                          // the newest
	flying map[ring.NodeID]map[ring.NodeID]int // from → to
	seen   exSeen
	// fault is called with mu held for each request. It may lose the request, or lose the reply
	// after the request was handled.
	fault func(from, to ring.NodeID, method string) (delay time.Duration, loseRequest, loseAnswer error)
	// before runs without mu before a request is handled, and forge modifies the reply. Both must
	// be set before the cluster starts.
	before func(from, to ring.NodeID, method string)
	forge  func(answer any)
}

// exSeen records the network traffic.
type exSeen struct {
	shipped   []exShipped
	bytes     int
	calls     map[string]int // by method
	refreshes int
	// mostEach is the peak number of requests in flight from one node to one peer. mostAll is the
	// peak number of peers that one node was calling at once.
	mostEach, mostAll int
}

var errLost = errors.New("connection lost")

func newExCluster(t *testing.T, shape clustertest.Options, opts ExchangerOptions) *exCluster {
	c := &exCluster{
		Cluster: clustertest.New(t, shape),
		t:       t,
		parts:   shape.Partitions,
		rng:     rand.New(rand.NewPCG(1, 2)),
		seen:    exSeen{calls: map[string]int{}},
		flying:  map[ring.NodeID]map[ring.NodeID]int{},
	}

	for _, n := range c.Nodes {
		c.nodes = append(c.nodes, &exNode{c: c, id: n.ID, store: n.Store, Replica: n.Replica, opts: opts})
		c.flying[n.ID] = map[ring.NodeID]int{}
	}

	c.view = ringtest.NewView(c.Ring, settledEverywhere)
	c.SetView(c.view)
	c.Net.Intercept(c.intercept)
	return c
}

func settledEverywhere(ring.NodeID, int) bool { return true }

// newest returns the view that nodes receive when they refresh.
func (c *exCluster) newest() *ring.View {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view
}

// epoch bumps the epoch without installing the new view on any node.
func (c *exCluster) epoch() *ring.View {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.view = ringtest.NewViewAtEpoch(c.Ring, c.view.Epoch()+1, settledEverywhere)
	return c.view
}

func (c *exCluster) start() {
	for _, n := range c.nodes {
		n.start()
	}
	synctest.Wait() // Let all nodes start.
}

func (c *exCluster) stop() {
	for _, n := range c.nodes {
		n.stop()
	}
}

// change runs a function under the lock that guards the network's state.
func (c *exCluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *exCluster) node(id ring.NodeID) *exNode {
	return c.nodes[slices.IndexFunc(c.nodes, func(n *exNode) bool { return n.id == id })]
}

func (c *exCluster) owners(p uint32) []*exNode {
	var owners []*exNode
	for _, id := range c.newest().Placement(int(p)).Owners {
		owners = append(owners, c.node(id))
	}
	return owners
}

func (c *exCluster) ref(key string) object.Ref { return refOf(key, c.parts) }

// refOf returns the name of a key of bucket "b" in a ring with the given number of partitions.
func refOf(key string, parts int) object.Ref {
	return object.Ref{Partition: uint32(ring.Partition("b", key, parts)), Bucket: "b", Key: key}
}

// kill ends a node's process; revive starts another on the same store.
func (c *exCluster) kill(n *exNode) {
	n.stop()
	c.Disconnect(n.id)
}

func (c *exCluster) revive(n *exNode) {
	n.start()
	c.RaiseBoot(n.id)
	c.Reconnect(n.id)
	for _, other := range c.nodes {
		other.x.Kick()
	}
}

// converged reports whether every pair of owners is proven equal.
func (c *exCluster) converged() bool {
	for _, n := range c.nodes {
		r, err := n.x.HandleReport(c.t.Context())
		if err != nil {
			c.t.Fatal(err)
		}
		for _, p := range r.Pairs {
			if !p.StillEqual || !p.Proven {
				return false
			}
		}
	}

	return true
}

// await waits until all pairs are proven equal, and returns the time that it waited.
func (c *exCluster) await(within time.Duration) time.Duration {
	c.t.Helper()
	start := time.Now()
	waittest.Eventually(c.t, "the replicas converge", c.converged,
		waittest.Within(within), waittest.Every(50*time.Millisecond))
	return time.Since(start)
}

// converge is like await, but also checks that all owners hold the same data.
func (c *exCluster) converge(within time.Duration) time.Duration {
	c.t.Helper()
	took := c.await(within)
	c.equal()
	return took
}

// equal fails unless the owners of every partition hold the same data.
func (c *exCluster) equal() {
	c.t.Helper()
	stores := map[ring.NodeID]map[object.Ref]object.Object{}
	for _, n := range c.nodes {
		stores[n.id] = n.all()
	}

	for _, n := range c.nodes {
		for ref, o := range stores[n.id] {
			for _, owner := range c.owners(ref.Partition) {
				if !stores[owner.id][ref].Equal(o) {
					c.t.Fatalf("%s: %s holds %v, %s %v",
						ref.Key, n.id, o.Vector, owner.id, stores[owner.id][ref].Vector)
				}
			}
		}
	}
}

// shippedTo counts, for each node, how often each object was shipped to it.
func (c *exCluster) shippedTo() map[ring.NodeID]map[object.Ref]int {
	to := map[ring.NodeID]map[object.Ref]int{}
	for _, s := range c.log().shipped {
		if to[s.to] == nil {
			to[s.to] = map[object.Ref]int{}
		}
		to[s.to][s.ref]++
	}
	return to
}

// log returns the traffic since the log was last cleared.
func (c *exCluster) log() exSeen {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.seen
	s.shipped = slices.Clone(s.shipped)
	s.calls = maps.Clone(s.calls)
	return s
}

func (c *exCluster) clearLog() {
	c.change(func() { c.seen = exSeen{calls: map[string]int{}} })
}

// inExCluster runs a test in a bubble of virtual time.
func inExCluster(t *testing.T, nodes, parts, copies int, opts ExchangerOptions, f func(t *testing.T, c *exCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f(t, newExCluster(t, clustertest.Options{Nodes: nodes, Partitions: parts, Replicas: copies}, opts))
	})
}

// exPut writes a sibling that supersedes an object.
func exPut(t *testing.T, o object.Object, actor, seq uint64, bytes int) object.Object {
	t.Helper()
	s := object.Sibling{Dot: version.Dot{Actor: version.Actor(actor), Seq: seq}, Value: make([]byte, bytes)}
	next, err := o.Update(o.Vector, s, object.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// everywhere puts a new object at all owners.
func (c *exCluster) everywhere(key string, seq uint64, bytes int) object.Ref {
	ref := c.ref(key)
	o := exPut(c.t, object.Object{}, 1, seq, bytes)
	for _, n := range c.owners(ref.Partition) {
		n.store.MustMerge(ref, o)
	}
	return ref
}
