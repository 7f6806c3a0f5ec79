package watch

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"starling/coordinator"
	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/storetest"
)

const testPartitions = 64

var agreed = coordinator.Consistency{}.WithBucketDefaults(bucket.Properties{Mode: datatype.Linearizable})

// cluster runs a coordinator on every node.
type cluster struct {
	*clustertest.Cluster
	t      *testing.T
	nodes  map[ring.NodeID]coordinator.Node
	stores map[ring.NodeID]*storetest.Store
	latest *ring.View // the view that Refresh installs
}

func newCluster(t *testing.T, n int) *cluster {
	t.Helper()
	c := &cluster{
		Cluster: clustertest.New(t, clustertest.Options{Nodes: n, Partitions: testPartitions}),
		t:       t,
		nodes:   map[ring.NodeID]coordinator.Node{},
		stores:  map[ring.NodeID]*storetest.Store{},
	}
	c.latest = c.Nodes[0].Replica.View()

	for _, node := range c.Nodes {
		coord, err := coordinator.New(coordinator.Options{
			Replica:    node.Replica,
			Peers:      node.Peers,
			Membership: members{c, node.ID},
			Logger:     slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}

		c.nodes[node.ID], c.stores[node.ID] = coord.Node(), node.Store
		c.Net.Serve(node.ID, coord.Handlers()...)
		c.Run(coord.Run)
	}

	return c
}

// members is the membership of the node self.
type members struct {
	c    *cluster
	self ring.NodeID
}

func (m members) Alive(id ring.NodeID) bool { return m.c.Net.Fault(id) == rpctest.Healthy }

func (m members) Refresh(_ context.Context, id ring.NodeID) error {
	if m.c.Net.Fault(id) != rpctest.Healthy {
		return rpc.ErrUnreachable
	}

	m.c.nodes[m.self].Replica.SetView(m.c.latest)
	m.c.nodes[id].Replica.SetView(m.c.latest)
	return nil
}

func newOp() (id object.OpID) {
	_, _ = rand.Read(id[:]) // It never fails.
	return id
}

// placement returns the placement of a key in bucket "b".
func (c *cluster) placement(key string) ring.Placement {
	return c.latest.Placement(ring.Partition("b", key, testPartitions))
}

// owners returns the nodes that own a key. others returns the remaining nodes.
func (c *cluster) owners(key string) []ring.NodeID { return c.placement(key).Owners }

func (c *cluster) others(key string) (ids []ring.NodeID) {
	pl := c.placement(key)
	for _, id := range c.IDs {
		if !pl.IsReplica(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

func putReq(key, value string, cons coordinator.Consistency) coordinator.Write {
	put := mutation(&datatype.Put{Value: []byte(value)})
	return coordinator.Write{Bucket: "b", Key: key, Consistency: cons, Mutation: put}
}

// mutation returns op with a new ID.
func mutation(op datatype.Op) datatype.Mutation {
	return datatype.Mutation{Op: op, Attempt: datatype.Attempt{ID: newOp()}}
}

func (c *cluster) put(at ring.NodeID, req coordinator.Write) (coordinator.PutResult, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return c.nodes[at].Put(ctx, req)
}

func (c *cluster) get(at ring.NodeID, req coordinator.GetRequest) (coordinator.GetResult, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	req.Bucket = "b"
	return c.nodes[at].Get(ctx, req)
}

func (c *cluster) mustPut(at ring.NodeID, req coordinator.Write) coordinator.PutResult {
	c.t.Helper()
	res, err := c.put(at, req)
	if err != nil {
		c.t.Fatalf("put %q at %s: %v", req.Key, at, err)
	}
	return res
}

func refOf(key string) object.Ref {
	return object.Ref{Partition: uint32(ring.Partition("b", key, testPartitions)), Bucket: "b", Key: key}
}

// withHints enables hinted handoff on every node.
func (c *cluster) withHints() *cluster {
	for _, id := range c.IDs {
		c.nodes[id].Options.Hints = true
	}
	return c
}

// deliverAll drains every hint whose target is usable, as the drainer does.
func (c *cluster) deliverAll() {
	c.t.Helper()
	for id, s := range c.stores {
		for _, h := range s.AllHints() {
			if !c.nodes[id].Usable(h.Target) {
				continue
			}
			if err := c.nodes[id].Deliver(c.t.Context(), h.Target, h.Ref, h.Object); err != nil {
				c.t.Fatalf("delivering to %s: %v", ring.NodeID(h.Target), err)
			}
			s.RemoveHint(h)
		}
	}
}

func (c *cluster) wantValues(at ring.NodeID, req coordinator.GetRequest, want ...string) coordinator.GetResult {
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
