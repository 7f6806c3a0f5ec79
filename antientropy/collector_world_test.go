package antientropy

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"starling/antientropy/purge"
	"starling/internal/rpc"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// purgeWorld is a cluster of nodes with stores in memory, an epoch, and a collector
// at each.
type purgeWorld struct {
	t          *testing.T
	ids        []ring.NodeID
	nodes      map[ring.NodeID]*purgeNode
	collectors map[ring.NodeID]*Collector
	held       []uint32

	mu      sync.Mutex
	down    map[ring.NodeID]bool // does not answer, and does nothing
	hang    map[ring.NodeID]bool
	given   map[ring.NodeID]bool // up by the failure detector
	epoch   uint64
	bumped  int
	calls   []string      // what was asked for, in order
	slow    time.Duration // how long a call takes
	onRaise func()
	stuck   bool // an epoch is bumped and nobody goes by it
	most    int  // calls at a time
	flying  int
}

// purgeNode is one member's store and part.
type purgeNode struct {
	unused
	view   view
	server *PurgeServer

	mu      sync.Mutex
	objects map[object.Ref]object.Object
	hints   map[object.Ref]int
	writes  map[uint32]uint64
	actors  []version.Actor
	broken  error
	synced  int // waits that were waited for
	looks   func()
}

func newPurgeWorld(t *testing.T, n int) *purgeWorld {
	w := &purgeWorld{t: t, nodes: map[ring.NodeID]*purgeNode{}, down: map[ring.NodeID]bool{}, hang: map[ring.NodeID]bool{}, given: map[ring.NodeID]bool{},
		collectors: map[ring.NodeID]*Collector{}, slow: time.Millisecond}
	for i := range n {
		w.ids = append(w.ids, nodeID(i))
	}
	for _, id := range w.ids {
		x := &purgeNode{objects: map[object.Ref]object.Object{}, hints: map[object.Ref]int{}, writes: map[uint32]uint64{}}
		x.view.Replica = replica.New(id, x)
		s, err := NewPurgeServer(PurgeServerOptions{Replica: x.view.Replica, Boot: 1, Epoch: purgeEpoch{w}, BumpEvery: time.Second,
			MinAge: time.Minute, Hold: func(parts []uint32, _ time.Duration) { w.hold(parts) }})
		if err != nil {
			t.Fatal(err)
		}
		x.server = s
		w.nodes[id] = x
	}
	w.setEpoch(0)
	return w
}

func (w *purgeWorld) hold(parts []uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.held = append(w.held, parts...)
}

// setEpoch has all nodes go by an epoch, everybody settled.
func (w *purgeWorld) setEpoch(epoch uint64) {
	w.epoch = epoch
	var members []ring.Member
	for _, id := range w.ids {
		members = append(members, ring.Member{ID: id, Weight: 100})
	}
	r, err := ring.New(ring.Config{Partitions: partitions, Replicas: 3}, members)
	if err != nil {
		w.t.Fatal(err)
	}
	owner := func(id ring.NodeID, p int) bool { return slices.Contains(r.Targets(p), id) }
	for _, x := range w.nodes {
		x.view.set(ring.NewViewIn(r, epoch, owner))
	}
}

func (w *purgeWorld) collector(id ring.NodeID, change func(*CollectorOptions)) *Collector {
	o := CollectorOptions{Roster: purgeRoster{w, id}, Peers: w, Local: w.nodes[id].server, CallTimeout: time.Second}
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

// blockers are those that the nodes which are up name, each once.
func (w *purgeWorld) blockers() (all []purge.Blocker) {
	for _, id := range w.ids {
		if w.down[id] {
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

// locked lets a test change or look at what the collector uses too.
func (w *purgeWorld) locked(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// purgeRoster is the cluster as one node sees it: one that is down sees nobody, and
// so leads nothing.
type purgeRoster struct {
	w  *purgeWorld
	id ring.NodeID
}

func (r purgeRoster) Members() ([]ring.NodeID, ring.NodeID) {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	if r.w.down[r.id] {
		return nil, ring.NodeID{}
	}
	return r.w.ids, r.w.ids[0]
}

func (r purgeRoster) Alive(id ring.NodeID) bool {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	return !r.w.given[id]
}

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
	for _, id := range w.ids {
		if w.down[id] {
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

// call is one call to a node.
func (w *purgeWorld) call(ctx context.Context, what string, id ring.NodeID) error {
	w.mu.Lock()
	w.calls = append(w.calls, what)
	w.flying++
	w.most = max(w.most, w.flying)
	down, hang, slow := w.down[id], w.hang[id], w.slow
	w.mu.Unlock()
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.flying--
	}()
	time.Sleep(slow)
	switch {
	case hang:
		<-ctx.Done()
		return ctx.Err()
	case down:
		return errors.New("unreachable")
	}
	return nil
}

func (w *purgeWorld) Call(ctx context.Context, to ring.NodeID, method *rpc.Endpoint, request, reply any) error {
	if err := w.call(ctx, method.Name, to); err != nil {
		return err
	}
	return rpc.Answer(ctx, w.nodes[to].server.Handlers(), method, request, reply)
}

// owners are the nodes that own a key, others those that do not.
func (w *purgeWorld) owners(ref object.Ref) (owners, others []*purgeNode) {
	pl := w.nodes[w.ids[0]].view.View().Placement(int(ref.Partition))
	for _, id := range w.ids {
		if contains(pl.Owners, id) {
			owners = append(owners, w.nodes[id])
		} else {
			others = append(others, w.nodes[id])
		}
	}
	return owners, others
}

// key is a key of a partition by number.
func purgeRef(n int) object.Ref {
	key := "key-" + string(rune('a'+n/26)) + string(rune('a'+n%26))
	return object.Ref{Partition: uint32(ring.Partition("b", key, partitions)), Bucket: "b", Key: key}
}

// purgeWritten makes an object by puts of these siblings, each over the one before.
func purgeWritten(t *testing.T, siblings ...object.Sibling) (o object.Object) {
	t.Helper()
	for _, s := range siblings {
		next, err := o.Update(o.Vector, s, object.Limits{})
		if err != nil {
			t.Fatal(err)
		}
		o = next
	}
	return o
}

func purgeValue(actor version.Actor, seq uint64) object.Sibling {
	return object.Sibling{Dot: version.Dot{Actor: actor, Seq: seq}, Value: []byte("v"), ModifiedMS: 1}
}

func purgeTombstone(actor version.Actor, seq uint64) object.Sibling {
	return object.Sibling{Dot: version.Dot{Actor: actor, Seq: seq}, Tombstone: true, ModifiedMS: 1}
}

// deleted puts a tombstone of a key to all owners.
func (w *purgeWorld) deleted(ref object.Ref) object.Object {
	o := purgeWritten(w.t, purgeValue(1, 1), purgeTombstone(1, 2))
	owners, _ := w.owners(ref)
	for _, x := range owners {
		x.set(ref, o)
	}
	return o
}

func (x *purgeNode) set(ref object.Ref, o object.Object) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.objects[ref] = o
}

func (x *purgeNode) wroteHint(p uint32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.writes[p]++
}

func (x *purgeNode) keepHint(ref object.Ref, n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.hints[ref] = n
}

func (x *purgeNode) get(ref object.Ref) object.Object {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.objects[ref]
}

// traces counts the nodes that hold something of a key.
func (w *purgeWorld) traces(ref object.Ref) (n int) {
	for _, x := range w.nodes {
		if !x.get(ref).Absent() {
			n++
		}
	}
	return n
}

// leads is the first owner of a key.
func (w *purgeWorld) leads(ref object.Ref) ring.NodeID {
	return w.nodes[w.ids[0]].view.View().Placement(int(ref.Partition)).Owners[0]
}

func (w *purgeWorld) idOf(x *purgeNode) ring.NodeID {
	for id, y := range w.nodes {
		if x == y {
			return id
		}
	}
	return ring.NodeID{}
}
