package antientropy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store/object"
	"starling/store/storetest"
	"starling/store/version"
)

// A returning node catches up with less than 2.5 times the bytes that it missed, counting all
// traffic until every replica is proven equal. The cluster has 5 nodes and 200,000 keys, of which
// 1,000 have changed.
func TestCatchUpTrafficIsProportionalToMissedData(t *testing.T) {
	skiptest.Slow(t)

	const changed = 1000
	synctest.Test(t, func(t *testing.T) {
		const parts = 1024
		candidate := func(k int) string { return fmt.Sprintf("key-%06d", k*7) }

		// An exchange sees a leaf without a difference only as a digest of fixed size. To save
		// time, the stores get all keys of the leaves that may differ, and a sample of the others.
		mayDiffer := map[[2]uint32]bool{}
		leafOf := func(ref object.Ref) [2]uint32 { return [2]uint32{ref.Partition, uint32(exLeaf(ref))} }
		for k := range 2 * changed {
			mayDiffer[leafOf(costRef(candidate(k), parts))] = true
		}

		c := newCostCluster(t, 5, parts, 200_000, func(k int, ref object.Ref) bool {
			return k%32 == 0 || mayDiffer[leafOf(ref)]
		})

		missed := 0
		for k := 0; k < 2*changed && missed < changed; k++ {
			missed += c.change(candidate(k), c.nodes[2])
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

// Repairing a single missed write costs about the size of two objects.
func TestRepairOfOneKeyTransfersFewBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		partition := costRef("key-000070", 16).Partition
		c := newCostCluster(t, 3, 16, 16_000, func(k int, ref object.Ref) bool {
			return k%32 == 0 || ref.Partition == partition
		})

		// This is the cheapest case. The returning node fetches the key, because it starts the
		// exchanges of this partition, and no other key has to be listed, because the key has a
		// leaf to itself.
		for _, e := range c.nodes[0].store.Entries(partition) {
			_, leaf, err := c.nodes[0].store.LeafOf(e.Ref)
			if err != nil {
				t.Fatal(err)
			}
			if leaf.Keys == 1 {
				c.change(e.Ref.Key, c.nodes[2])
				break
			}
		}

		s := c.catchUp(c.nodes[2])
		t.Logf("%v", s)

		// The roots of all partitions come first.
		steps := s.total() - s.objectBytes - s.bytes["roots"]
		if s.objects != 1 || steps > 2*s.objectBytes {
			t.Errorf("%d objects were shipped, and %d bytes sent about them", s.objects, steps)
		}
	})
}

// costCluster is an exCluster whose messages are encoded and counted.
type costCluster struct {
	*exCluster
	spent spent // guarded by mu
}

// newCostCluster returns a cluster in which every node has the keys that include selects.
func newCostCluster(t *testing.T, nodes, partitions, keys int, include func(k int, ref object.Ref) bool) *costCluster {
	image := storetest.NewImage(t, func(s *storetest.Store) {
		for k := range keys {
			if ref := costRef(fmt.Sprintf("key-%06d", k), partitions); include(k, ref) {
				s.MustMerge(ref, costWrite(object.Object{}, 1, uint64(k+1)))
			}
		}
	})

	c := &costCluster{
		exCluster: newExCluster(t, clustertest.Options{Nodes: nodes, Partitions: partitions, Image: image},
			ExchangerOptions{Enabled: true}),
	}

	c.Net.Intercept(c.meter)
	return c
}

func costRef(key string, partitions int) object.Ref {
	return object.Ref{Partition: uint32(ring.Partition("default", key, partitions)), Bucket: "default", Key: key}
}

// costWrite supersedes an object with a 100-byte value.
func costWrite(o object.Object, actor version.Actor, seq uint64) object.Object {
	s := object.Sibling{
		Dot:         version.Dot{Actor: actor<<40 + 12345, Seq: seq},
		Op:          object.OpID{byte(seq), 15: 1},
		ContentType: "text/plain",
		Value:       make([]byte, 100),
		ModifiedMS:  1_700_000_000_000 + int64(seq),
	}

	o, err := o.Update(o.Vector, s, object.Limits{})
	if err != nil {
		panic(err)
	}
	return o
}

// change writes a key to all owners except the given node. It returns 1 if that node is an owner.
func (c *costCluster) change(key string, but *exNode) (missed int) {
	ref := costRef(key, c.parts)
	owners := c.owners(ref.Partition)
	if !slices.Contains(owners, but) {
		return 0
	}

	next := costWrite(but.store.MustGet(ref), 2, 1_000_000)
	for _, n := range owners {
		if n != but {
			n.store.MustMerge(ref, next)
		}
	}
	return 1
}

// spent records the traffic of a cluster.
type spent struct {
	bytes, calls map[string]int // by step
	objects      int
	objectBytes  int // including bucket names and keys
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

// catchUp runs the cluster without one node until it is idle, and then with the node until all
// replicas are proven equal. It returns the traffic of the second phase.
func (c *costCluster) catchUp(away *exNode) spent {
	c.Disconnect(away.id)
	for _, n := range c.nodes {
		if n != away {
			n.start()
		}
	}

	c.await(func(p Pair) bool { return p.StillEqual || p.Peer == away.id })
	c.mu.Lock()
	c.spent = spent{bytes: map[string]int{}, calls: map[string]int{}}
	c.mu.Unlock()

	c.revive(away)
	c.await(func(p Pair) bool { return p.StillEqual })
	c.stop()
	return c.spent
}

// await waits until all pairs of live nodes are in the wanted state.
func (c *costCluster) await(wanted func(Pair) bool) {
	c.t.Helper()
	const interval = 20 * time.Millisecond
	time.Sleep(interval)

	waittest.NoError(c.t, "the replicas converge", func() error {
		for _, n := range c.nodes {
			if !c.Alive(n.id) {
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

// meter delivers a request, and counts the encoded sizes of the request and its reply.
func (c *costCluster) meter(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
	switch q := call.Request.(type) {
	case *CompareRequest:
		if q.Inner {
			return carry(ctx, c, "compare", compareMethod, call, next)
		}
		return carry(ctx, c, "roots", compareMethod, call, next)
	case *KeysRequest:
		return carry(ctx, c, "keys", keysMethod, call, next)
	case *FetchRequest:
		err := carry(ctx, c, "fetch", fetchMethod, call, next)
		c.shipped(call.Reply.(*FetchPage).Entries)
		return err
	default:
		c.shipped(call.Request.(*PushRequest).Entries)
		return carry(ctx, c, "push", pushMethod, call, next)
	}
}

func carry[Q, A any](
	ctx context.Context, c *costCluster, step string, m *rpc.Method[Q, A], call rpctest.Call, next rpctest.Deliver,
) error {
	b := m.Request.Append(nil, *call.Request.(*Q))
	bytes := len(b)
	request, err := m.Request.Decode(b)
	if err != nil {
		return err
	}

	call.Request = &request
	if err := next(ctx, call); err != nil {
		return err
	}

	reply := call.Reply.(*A)
	b = m.Reply.Append(nil, *reply)

	c.mu.Lock()
	defer c.mu.Unlock()

	if s := &c.spent; s.bytes != nil {
		s.bytes[step] += bytes + len(b) + 2*rpctest.HeaderBytes
		s.calls[step]++
	}

	*reply, err = m.Reply.Decode(b)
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
