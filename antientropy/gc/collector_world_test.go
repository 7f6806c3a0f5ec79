package gc

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"starling/antientropy/purge"
	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/storetest"
)

// purgeWorld is a cluster with a shared epoch. Each node has an in-memory store and a collector.
type purgeWorld struct {
	*clustertest.Cluster
	t          *testing.T
	nodes      map[ring.NodeID]*purgeNode
	collectors map[ring.NodeID]*Collector
	held       []uint32

	mu      sync.Mutex
	epoch   uint64
	bumped  int
	calls   []string // the calls made, in order
	onRaise func()
	stuck   bool // No node adopts a bumped epoch.
	most    int  // the maximum number of concurrent calls
	flying  int
}

// purgeNode is one member's store and purge components.
type purgeNode struct {
	*storetest.Store
	t       *testing.T
	replica *replica.Replica
	server  *PurgeServer
}

func newPurgeWorld(t *testing.T, n int) *purgeWorld {
	w := &purgeWorld{
		Cluster:    clustertest.New(t, clustertest.Options{Nodes: n, Partitions: partitions, Sync: true}),
		t:          t,
		nodes:      map[ring.NodeID]*purgeNode{},
		collectors: map[ring.NodeID]*Collector{},
	}

	w.Net.SetDelay(time.Millisecond)
	w.Net.Intercept(w.intercept)
	for _, node := range w.Nodes {
		x := &purgeNode{Store: node.Store, t: t, replica: node.Replica}
		s, err := NewPurgeServer(PurgeServerOptions{
			Replica:      x.replica,
			Boot:         1,
			Epoch:        purgeEpoch{w},
			BumpInterval: time.Second,
			MinAge:       time.Minute,
			Hold:         func(parts []uint32, _ time.Duration) { w.hold(parts) },
		})
		if err != nil {
			t.Fatal(err)
		}

		x.server = s
		w.nodes[node.ID] = x
		w.Net.Serve(node.ID, s.Handlers()...)
	}

	return w
}

func (w *purgeWorld) hold(parts []uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.held = append(w.held, parts...)
}

// setEpoch installs a view with the given epoch on all nodes, in which every node is in sync.
func (w *purgeWorld) setEpoch(epoch uint64) {
	w.epoch = epoch
	w.SetView(clustertest.StableView(w.Ring, epoch))
}

// isDown reports whether a node is down, so that it neither responds nor leads purges.
func (w *purgeWorld) isDown(id ring.NodeID) bool {
	return w.Net.Fault(id) == rpctest.Down
}

func (w *purgeWorld) collector(id ring.NodeID, change func(*CollectorOptions)) *Collector {
	o := CollectorOptions{
		MemberList:  purgeRoster{w, id},
		Peers:       w.Net.Caller(id),
		Local:       w.nodes[id].server,
		CallTimeout: 5 * time.Second,
	}

	if change != nil {
		change(&o)
	}

	r, err := NewCollector(o)
	if err != nil {
		w.t.Fatal(err)
	}

	w.collectors[id] = r
	return r
}

// blockers returns the distinct blockers that the live nodes report.
func (w *purgeWorld) blockers() (all []purge.Blocker) {
	for _, id := range w.IDs {
		if w.isDown(id) {
			continue
		}
		for _, b := range w.collectors[id].Blockers() {
			if !slices.ContainsFunc(all, func(o purge.Blocker) bool { return o.Node == b.Node }) {
				all = append(all, b)
			}
		}
	}

	slices.SortFunc(all, func(a, b purge.Blocker) int { return a.Node.Compare(b.Node) })
	return all
}

// locked lets a test access the state that it shares with the collectors.
func (w *purgeWorld) locked(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// purgeRoster is one node's view of the cluster. A node that is down sees no live members, and so
// leads no purge.
type purgeRoster struct {
	w  *purgeWorld
	id ring.NodeID
}

func (r purgeRoster) Members() ([]ring.NodeID, ring.NodeID) {
	if r.w.isDown(r.id) {
		return nil, ring.NodeID{}
	}
	return r.w.IDs, r.w.IDs[0]
}

func (r purgeRoster) Alive(id ring.NodeID) bool { return r.w.Alive(id) }

// purgeEpoch is the epoch of a world.
type purgeEpoch struct{ w *purgeWorld }

func (f purgeEpoch) Bump(context.Context) (uint64, error) {
	w := f.w
	w.mu.Lock()
	defer w.mu.Unlock()

	w.bumped++
	if w.onRaise != nil {
		w.onRaise()
	}

	var missing []ring.NodeID
	for _, id := range w.IDs {
		if w.isDown(id) {
			missing = append(missing, id)
		}
	}

	if missing != nil {
		return 0, &EpochError{Missing: missing, Err: errors.New("unreachable")}
	}
	if w.stuck {
		return w.epoch + 1, nil
	}

	w.setEpoch(w.epoch + 1)
	return w.epoch, nil
}

// intercept counts the calls.
func (w *purgeWorld) intercept(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
	w.locked(func() {
		w.calls = append(w.calls, call.Method.Name)
		w.flying++
		w.most = max(w.most, w.flying)
	})
	defer w.locked(func() { w.flying-- })
	return next(ctx, call)
}

// owners returns the nodes that own a key, and the remaining nodes.
func (w *purgeWorld) owners(ref object.Ref) (owners, others []*purgeNode) {
	pl := w.nodes[w.IDs[0]].replica.View().Placement(int(ref.Partition))
	for _, id := range w.IDs {
		if slices.Contains(pl.Owners, id) {
			owners = append(owners, w.nodes[id])
		} else {
			others = append(others, w.nodes[id])
		}
	}

	return owners, others
}

// purgeRef returns the nth test key.
func purgeRef(n int) object.Ref {
	key := "key-" + string(rune('a'+n/26)) + string(rune('a'+n%26))
	return object.Ref{Partition: uint32(ring.Partition("b", key, partitions)), Bucket: "b", Key: key}
}

// deleted puts a tombstone of a key to all owners.
func (w *purgeWorld) deleted(ref object.Ref) object.Object {
	o := storetest.Written(w.t, storetest.Value(1, 1), storetest.Tombstone(1, 2))
	owners, _ := w.owners(ref)
	for _, x := range owners {
		x.MustMerge(ref, o)
	}
	return o
}

// wroteHint writes a hint for a key, and deletes it as if it had been delivered.
func (x *purgeNode) wroteHint(ref object.Ref) { x.RemoveHint(x.keepHint(ref)) }

// keepHint writes a hint for a key.
func (x *purgeNode) keepHint(ref object.Ref) object.Hint {
	h := object.Hint{Target: nodeID(99), Ref: ref, Object: storetest.Written(x.t, storetest.Value(1, 1))}
	if _, err := x.Hints().Merge(h.Target, h.Ref, h.Object); err != nil {
		x.t.Error(err)
	}
	return h
}

// put writes a value with the store's own actor, which is in use from then on.
func (x *purgeNode) put(ref object.Ref) object.WriteResult {
	x.t.Helper()
	w, err := x.Put(ref, x.MustGet(ref).Vector, object.Sibling{Value: []byte("v"), ModifiedMS: 1})
	if err != nil {
		x.t.Fatal(err)
	}
	return w
}

// traces counts the nodes that hold any state for a key.
func (w *purgeWorld) traces(ref object.Ref) (n int) {
	for _, x := range w.nodes {
		if !x.MustGet(ref).Absent() {
			n++
		}
	}
	return n
}

// leads returns the first owner of a key.
func (w *purgeWorld) leads(ref object.Ref) ring.NodeID {
	return w.nodes[w.IDs[0]].replica.View().Placement(int(ref.Partition)).Owners[0]
}

func (w *purgeWorld) idOf(x *purgeNode) ring.NodeID {
	for id, y := range w.nodes {
		if x == y {
			return id
		}
	}
	return ring.NodeID{}
}
