package antientropy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// A node that was away catches up for less than two and a half times what it
// missed, everything that is sent from its return until all is proven equal
// counted: 5 nodes, 200,000 keys, 1,000 of them changed.
func TestCatchingUpCostsLittle(t *testing.T) {
	const changed = 1000
	synctest.Test(t, func(t *testing.T) {
		c := newCostCluster(t, 5, 1024, 200_000)
		missed := 0
		for k := 0; missed < changed; k++ {
			missed += c.change(fmt.Sprintf("key-%06d", k*7), c.nodes[2])
		}
		s := c.catchUp(c.nodes[2])
		t.Logf("%v", s)
		if s.objects != changed {
			t.Errorf("%d objects were shipped, want %d", s.objects, changed)
		}
		if all := s.total(); 2*all > 5*s.objectBytes {
			t.Errorf("%d bytes were sent for %d bytes of objects", all, s.objectBytes)
		}
	})
}

// One that missed a single write does for two objects' worth.
func TestOneKeyCostsLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCostCluster(t, 3, 16, 16_000)
		c.change("key-000070", c.nodes[2])
		s := c.catchUp(c.nodes[2])
		t.Logf("%v", s)
		// The roots of all partitions come first.
		steps := s.total() - s.objectBytes - s.bytes["roots"]
		if s.objects != 1 || steps > 2*s.objectBytes {
			t.Errorf("%d objects were shipped, and %d bytes sent about them", s.objects, steps)
		}
	})
}

// spent is what was sent.
type spent struct {
	bytes, calls map[string]int // by step
	objects      int
	objectBytes  int // their names included
}

func (s spent) total() (bytes int) {
	for _, n := range s.bytes {
		bytes += n
	}
	return bytes
}

func (s spent) String() string {
	text := fmt.Sprintf("%d objects of %d bytes, %d bytes sent:", s.objects, s.objectBytes, s.total())
	for _, step := range slices.Sorted(maps.Keys(s.bytes)) {
		text += fmt.Sprintf(" %s %d in %d calls,", step, s.bytes[step], s.calls[step])
	}
	return text
}

// catchUp runs the cluster without a node until it is at rest, then with it
// until all is proven equal, and answers what the latter took.
func (c *costCluster) catchUp(away *costNode) spent {
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	for _, n := range c.nodes {
		n.assemble(c.t)
	}
	run := func(n *costNode) {
		running.Go(func() {
			if err := n.x.Run(ctx); err != nil {
				c.t.Error(err)
			}
		})
	}
	c.down[away.id] = true
	for _, n := range c.nodes {
		if n != away {
			run(n)
		}
	}
	c.await(func(p Pair) bool { return p.Holds || p.Peer == away.id })
	c.mu.Lock()
	c.down[away.id] = false
	c.boots[away.id]++
	c.spent = spent{bytes: map[string]int{}, calls: map[string]int{}}
	c.mu.Unlock()
	run(away)
	for _, n := range c.nodes {
		n.x.Kick()
	}
	c.await(func(p Pair) bool { return p.Holds })
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.spent
}

// await waits until all pairs of the nodes that are up are as wanted.
func (c *costCluster) await(wanted func(Pair) bool) {
	c.t.Helper()
	const interval = 20 * time.Millisecond
	time.Sleep(interval)
	waittest.NoError(c.t, "the replicas converge", func() error {
		for _, n := range c.nodes {
			if !n.Alive(n.id) {
				continue
			}
			r, err := n.x.HandleReport(c.t.Context())
			if err != nil {
				c.t.Fatal(err)
			}
			for _, p := range r.Pairs {
				if !wanted(p) {
					return fmt.Errorf("%s reports %+v", n.id, p)
				}
			}
		}
		return nil
	}, waittest.Within(20*time.Second), waittest.Every(interval))
}

func (n *costNode) assemble(t *testing.T) {
	t.Helper()
	n.copies = replica.New(n.id, n)
	n.copies.SetView(n.c.view)
	var err error
	n.x, err = NewExchanger(ExchangerOptions{
		Replica: n.copies, Peers: n, Liveness: n, Enabled: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	n.server, err = NewReplicaServer(ReplicaServerOptions{Replica: n.copies, Meter: n.x})
	if err != nil {
		t.Fatal(err)
	}
}

// Call has another node answer a request, both as they are on the wire.
func (n *costNode) Call(_ context.Context, to ring.NodeID, _ *rpc.Endpoint, request, reply any) (err error) {
	i := slices.IndexFunc(n.c.nodes, func(o *costNode) bool { return o.id == to })
	if !n.Alive(to) {
		return errors.New("down")
	}
	time.Sleep(time.Millisecond)
	server := n.c.nodes[i].server
	switch q := request.(type) {
	case *CompareRequest:
		step := "roots"
		if q.Inner {
			step = "compare"
		}
		return carry(n.c, step, compareMethod, server.HandleCompare, q, reply)
	case *KeysRequest:
		return carry(n.c, "keys", keysMethod, server.HandleKeys, q, reply)
	case *FetchRequest:
		err := carry(n.c, "fetch", fetchMethod, server.HandleFetch, q, reply)
		n.c.shipped(reply.(*FetchPage).Entries)
		return err
	default:
		n.c.shipped(request.(*PushRequest).Entries)
		return carry(n.c, "push", pushMethod, server.HandlePush, request.(*PushRequest), reply)
	}
}

func carry[Q, A any](c *costCluster, step string, m *rpc.Method[Q, A], handle func(context.Context, Q) (A, error), q *Q, reply any) error {
	b := m.Request.Append(nil, *q)
	bytes := len(b)
	got, err := m.Request.Decode(b)
	if err != nil {
		return err
	}
	a, err := handle(context.Background(), got)
	if err != nil {
		return err
	}
	b = m.Reply.Append(nil, a)
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := &c.spent; s.bytes != nil {
		s.bytes[step] += bytes + len(b) + 2*rpctest.HeaderBytes
		s.calls[step]++
	}
	*reply.(*A), err = m.Reply.Decode(b)
	return err
}

func (c *costCluster) shipped(entries []object.Entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range entries {
		c.spent.objects++
		c.spent.objectBytes += e.Object.Size() + len(e.Ref.Bucket) + len(e.Ref.Key)
	}
}
