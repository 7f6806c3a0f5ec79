package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// withHints gives every node its hints.
func (c *cluster) withHints() *cluster {
	for _, id := range c.ids {
		c.nodes[id].opts.Hints = true
	}
	return c
}

// held counts the hints for a target over all nodes.
func (c *cluster) held(target ring.NodeID) (n int) {
	for _, h := range c.hints {
		h.mu.Lock()
		for row := range h.rows {
			if row.target == target {
				n++
			}
		}
		h.mu.Unlock()
	}
	return n
}

// deliverAll drains every hint whose target is usable, as the drainer does.
func (c *cluster) deliverAll() {
	c.t.Helper()
	for id, h := range c.hints {
		h.mu.Lock()
		rows := maps.Clone(h.rows)
		h.mu.Unlock()
		for row, o := range rows {
			if !c.nodes[id].Usable(row.target) {
				continue
			}
			if err := c.nodes[id].Deliver(c.t.Context(), row.target, row.ref, o); err != nil {
				c.t.Fatalf("delivering to %s: %v", ring.NodeID(row.target), err)
			}
			h.mu.Lock()
			delete(h.rows, row)
			h.mu.Unlock()
		}
	}
}

// fault is what the network does to the requests to one node.
type fault int

const (
	healthy    fault = iota
	refused          // connection refused
	hung             // no answer before the deadline
	lostReply        // carried out, and the answer is lost
	delayed          // carried out once the test lets it
	lostCopies       // copies and hints do not arrive; all else does
)

// cluster is a set of coordinators joined by a network in memory.
type cluster struct {
	t      *testing.T
	ids    []ring.NodeID
	nodes  map[ring.NodeID]*Coordinator
	stores map[ring.NodeID]*memStore
	hints  map[ring.NodeID]*memHints
	latest *ring.View    // what Refresh brings
	letGo  chan struct{} // closed: delayed requests go on

	replicated atomic.Int64 // copies sent
	credulous  atomic.Bool  // the failure detector calls everybody alive

	mu     sync.Mutex
	faults map[ring.NodeID]fault
}

func nodeID(i int) ring.NodeID { return ring.NodeID{0: byte(i), 15: 1} }

const testPartitions = 64

func ringOf(t *testing.T, n int) *ring.Ring { return ringWith(t, n, 3) }

func ringWith(t *testing.T, n, replicas int) *ring.Ring {
	t.Helper()
	var members []ring.Member
	for i := range n {
		members = append(members, ring.Member{ID: nodeID(i), Weight: 100})
	}
	r, err := ring.New(ring.Config{Partitions: testPartitions, Replicas: replicas}, members)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// settledView is the view of n nodes that came to rest: the targets are settled.
func settledView(t *testing.T, n int) *ring.View { return settled(ringOf(t, n)) }

func settled(r *ring.Ring) *ring.View {
	return ring.NewView(r, func(id ring.NodeID, p int) bool { return slices.Contains(r.Targets(p), id) })
}

// newCluster starts n coordinators; they stop with the test.
func newCluster(t *testing.T, n int, set func(*Options)) *cluster {
	t.Helper()
	c := &cluster{t: t, nodes: map[ring.NodeID]*Coordinator{}, stores: map[ring.NodeID]*memStore{},
		hints: map[ring.NodeID]*memHints{}, faults: map[ring.NodeID]fault{}}
	c.letGo = make(chan struct{})
	c.latest = settledView(t, n)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	t.Cleanup(func() { stop(); running.Wait() })
	for i := range n {
		id := nodeID(i)
		c.ids = append(c.ids, id)
		c.stores[id] = newMemStore(version.Actor(100 + i))
		o := Options{Replica: replica.New(id, c.stores[id]), Peers: netPeers{c, id}, Membership: netMembers{c, id},
			Logger: slog.New(slog.DiscardHandler)}
		c.hints[id] = c.stores[id].memHints
		if set != nil {
			set(&o)
		}
		node, err := New(o)
		if err != nil {
			t.Fatal(err)
		}
		node.replica.SetView(c.latest)
		c.nodes[id] = node
		running.Go(func() { _ = node.Run(ctx) })
	}
	return c
}

func (c *cluster) setFault(id ring.NodeID, f fault) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.faults[id] = f
}

func (c *cluster) faultOf(id ring.NodeID) fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.faults[id]
}

// call carries one request through the network.
func (c *cluster) call(ctx context.Context, to ring.NodeID, do func(context.Context, *Coordinator) error) error {
	switch c.faultOf(to) {
	case refused:
		return rpc.ErrUnreachable
	case hung:
		<-ctx.Done()
		return fmt.Errorf("%w: %w", rpc.ErrUnknown, ctx.Err())
	case delayed:
		select {
		case <-c.letGo:
			return do(ctx, c.nodes[to])
		case <-ctx.Done():
			return rpc.ErrUnknown
		}
	case lostReply:
		_ = do(ctx, c.nodes[to])
		return rpc.ErrUnknown
	default:
		return do(ctx, c.nodes[to])
	}
}

type netPeers struct {
	c    *cluster
	from ring.NodeID
}

func (p netPeers) Call(ctx context.Context, to ring.NodeID, method *rpc.Endpoint, request, reply any) error {
	if _, ok := request.(*ReplicateRequest); ok {
		p.c.replicated.Add(1)
		if p.c.faultOf(to) == lostCopies {
			return rpc.ErrUnreachable
		}
	}
	return p.c.call(ctx, to, func(ctx context.Context, n *Coordinator) error {
		return rpc.Answer(ctx, append(n.Handlers(), n.Diagnosis()...), method, request, reply)
	})
}

type netMembers struct {
	c    *cluster
	self ring.NodeID
}

func (m netMembers) Alive(id ring.NodeID) bool {
	return m.c.credulous.Load() || m.c.faultOf(id) == healthy
}

func (m netMembers) Refresh(_ context.Context, id ring.NodeID) error {
	if m.c.faultOf(id) != healthy {
		return rpc.ErrUnreachable
	}
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.c.nodes[m.self].replica.SetView(m.c.latest)
	m.c.nodes[id].replica.SetView(m.c.latest)
	return nil
}

// untilUsable waits until a node sends requests to all others again.
func (c *cluster) untilUsable(at ring.NodeID) { c.t.Helper(); c.untilUsableBut(at) }

// untilUsableBut waits until it sends requests to all others but some.
func (c *cluster) untilUsableBut(at ring.NodeID, but ...ring.NodeID) {
	c.t.Helper()
	waittest.NoError(c.t, "the healthy nodes are usable", func() error {
		synctest.Wait()
		for _, p := range c.nodes[at].Peers() {
			if !p.Usable && !slices.Contains(but, p.Node) {
				return fmt.Errorf("%s reports %+v", at, p)
			}
		}
		return nil
	}, waittest.Within(100*pulseEvery), waittest.Every(pulseEvery))
}

// untilGivenUp waits until a node sends another no more requests.
func (c *cluster) untilGivenUp(at, other ring.NodeID) {
	c.t.Helper()
	waittest.Eventually(c.t, "the node is unusable", func() bool { return !c.nodes[at].usable(other) }, waittest.Every(pulseEvery))
}

// placement is where a key of bucket "b" lies.
func (c *cluster) placement(key string) ring.Placement {
	return c.latest.Placement(ring.Partition("b", key, testPartitions))
}

// owners gives the coordinators of the key's owners, others the rest.
func (c *cluster) owners(key string) []ring.NodeID { return c.placement(key).Owners }

func (c *cluster) others(key string) (ids []ring.NodeID) {
	pl := c.placement(key)
	for _, id := range c.ids {
		if !pl.Keeps(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

var opCounter struct {
	sync.Mutex
	n uint64
}

func newOp() object.OpID {
	opCounter.Lock()
	defer opCounter.Unlock()
	opCounter.n++
	return object.OpID{0: 1, 8: byte(opCounter.n >> 16), 9: byte(opCounter.n >> 8), 10: byte(opCounter.n)}
}

func putReq(key, value string, cons Consistency) Write {
	return Write{Bucket: "b", Key: key, Consistency: cons, Mutation: mutation(&datatype.Put{Value: []byte(value)})}
}

// mutation returns op with a new ID.
func mutation(op datatype.Op) datatype.Mutation {
	return datatype.Mutation{Op: op, Attempt: datatype.Attempt{ID: newOp()}}
}

func (c *cluster) put(at ring.NodeID, req Write) (PutResult, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return c.nodes[at].Put(ctx, req)
}

func (c *cluster) get(at ring.NodeID, req GetRequest) (GetResult, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	req.Bucket = "b"
	return c.nodes[at].Get(ctx, req)
}

func (c *cluster) mustPut(at ring.NodeID, req Write) PutResult {
	c.t.Helper()
	res, err := c.put(at, req)
	if err != nil {
		c.t.Fatalf("put %q at %s: %v", req.Key, at, err)
	}
	return res
}

func (c *cluster) wantValues(at ring.NodeID, req GetRequest, want ...string) GetResult {
	c.t.Helper()
	res, err := c.get(at, req)
	if err != nil {
		c.t.Fatalf("get %q at %s: %v", req.Key, at, err)
	}
	var got []string
	for _, s := range res.Object.Live(0) {
		got = append(got, string(s.Value))
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.t.Fatalf("get %q at %s: values %q, want %q", req.Key, at, got, want)
	}
	return res
}

func wantQuorumError(t *testing.T, err error, required, received int, maybe bool) {
	t.Helper()
	var q *QuorumError
	if !errors.As(err, &q) {
		t.Fatalf("error %v, want a QuorumError", err)
	}
	if q.Required != required || q.Received != received || q.MaybeApplied != maybe {
		t.Fatalf("required %d received %d maybe applied %v, want %d %d %v (%v)",
			q.Required, q.Received, q.MaybeApplied, required, received, maybe, err)
	}
}

func refOf(key string) object.Ref {
	return object.Ref{Partition: uint32(ring.Partition("b", key, testPartitions)), Bucket: "b", Key: key}
}
