package antientropy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

const partitions = 16

var nodeID = clustertest.NodeID

// view wraps one node's replica, which holds its placement.
type view struct {
	*replica.Replica
	mu sync.Mutex
	// changed, if set, is called after each change.
	changed func()
}

func (v *view) set(n *ring.View) {
	v.SetView(n)
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.changed != nil {
		v.changed()
	}
}

// world is a cluster of three or more nodes, the last of which is bootstrapping. mu guards its
// counters and hooks. A test need not lock it while nothing is running.
type world struct {
	*clustertest.Cluster
	t      *testing.T
	stores []*member
	views  []*view
	rings  map[int]*ring.Ring // a cache, by node count

	mu      sync.Mutex
	settled map[int]bool // the in-sync bits of the bootstrapping node
	epoch   uint64
	refresh int
	// keepsView is a node whose view Refresh does not update.
	keepsView ring.NodeID
	// unsettled means that the other nodes are in sync for no partition.
	unsettled bool
	// neverReleases means that the other nodes stay in sync for every partition.
	neverReleases bool
	// announced is the announcement of the bootstrapping node, and announcements counts its
	// growths.
	announced     state.Bits
	announcements uint64
	// fail, if set, makes individual requests fail.
	fail func(to ring.NodeID, method string) error
	// forge modifies a page of objects, and forgeKeys a page of keys. before is called without mu
	// before each request is handled.
	forge     func(*PullPage)
	forgeKeys func(to ring.NodeID, page *KeysPage)
	before    func(to ring.NodeID, method string)
	// onSettle is called before bits are set, without mu.
	onSettle func(parts []int)
	// lag returns how long a node takes to learn of a change. If it is nil, all nodes learn
	// immediately. late tracks the nodes that have not learned yet.
	lag  func() time.Duration
	late sync.WaitGroup
	seen worldSeen
}

// worldSeen holds the world's traffic counters.
type worldSeen struct {
	calls map[string]int
	// streamed, fetched and pushed count objects by key. Pushed objects go to the owners.
	streamed, fetched, pushed map[object.Ref]int
	from                      map[ring.NodeID]int // pages, by owner
	pulling, mostPulling      int                 // the current and peak number of pulls in flight
	largest                   int                 // the size of the largest page, in bytes
	held, mostHeld            int                 // bytes of pages that are not merged yet
	settles                   []time.Time
}

func newWorld(t *testing.T, n int) *world {
	w := &world{
		Cluster: clustertest.New(t, clustertest.Options{Nodes: n, Partitions: partitions}),
		t:       t,
		rings:   map[int]*ring.Ring{},
		settled: map[int]bool{},
	}

	for _, node := range w.Nodes {
		m := &member{Store: node.Store, id: node.ID, view: &view{Replica: node.Replica}}
		w.views = append(w.views, m.view)
		w.stores = append(w.stores, m)
		w.Net.Serve(m.id, append(w.server(m.id).Handlers(), w.replicaServer(m.id).Handlers()...)...)
	}

	w.Net.Intercept(w.intercept)
	w.forget()
	w.spread()
	return w
}

// forget resets the counters.
func (w *world) forget() {
	w.seen = worldSeen{
		calls:    map[string]int{},
		streamed: map[object.Ref]int{},
		fetched:  map[object.Ref]int{},
		pushed:   map[object.Ref]int{},
		from:     map[ring.NodeID]int{},
	}
}

func (w *world) self() ring.NodeID { return w.IDs[len(w.IDs)-1] }

func (w *world) newcomer() *member { return w.stores[len(w.stores)-1] }

// ringOf returns the ring of the first n nodes.
func (w *world) ringOf(n int) *ring.Ring {
	if w.rings[n] == nil {
		w.rings[n] = clustertest.NewRing(w.t, w.Ring.Config(), n)
	}
	return w.rings[n]
}

// current returns the view with the current in-sync bits. An outgoing node releases a partition as
// soon as the last node is in sync.
func (w *world) current() *ring.View {
	w.mu.Lock()
	defer w.mu.Unlock()

	return ring.NextView(nil, w.ringOf(len(w.IDs)), w.epoch, func(id ring.NodeID) (held ring.MemberPartitions) {
		if id == w.self() {
			held.Bootstrapping, held.Announcement = w.announced, w.announcements
		}

		for p := range partitions {
			if id == w.self() && w.settled[p] || id != w.self() && w.isHeldByOther(id, p) {
				held.InSync = state.Bits(held.InSync).With(p)
			}
		}
		return held
	})
}

// isHeldByOther reports whether a node other than the last is in sync for a partition. The caller
// must hold mu.
func (w *world) isHeldByOther(id ring.NodeID, p int) bool {
	nodes := len(w.IDs) - 1
	if w.settled[p] {
		nodes++
	}
	return !w.unsettled && (w.neverReleases || slices.Contains(w.ringOf(nodes).Targets(p), id))
}

// AnnounceBootstrap installs the announcement at the bootstrapping node. The others learn of it by
// Refresh.
func (w *world) AnnounceBootstrap(parts []int) error {
	w.mu.Lock()
	if slices.ContainsFunc(parts, func(p int) bool { return !w.announced.Get(p) }) {
		w.announcements++
	}
	w.announced = state.Bits{}.With(parts...)
	w.mu.Unlock()

	w.newcomer().view.set(w.current())
	return nil
}

func (w *world) spread() {
	v := w.current()
	for _, view := range w.views {
		view.set(v)
	}
}

// bump bumps the epoch everywhere.
func (w *world) bump() {
	w.mu.Lock()
	w.epoch++
	w.mu.Unlock()
	w.spread()
}

func (w *world) index(id ring.NodeID) int { return slices.Index(w.IDs, id) }

// admit counts a request, and runs the hooks that come before its delivery.
func (w *world) admit(to ring.NodeID, method string) (err error) {
	w.mu.Lock()
	w.seen.calls[method]++
	before, n := w.before, w.seen.calls[method]
	if w.fail != nil {
		err = w.fail(to, method)
	}
	w.mu.Unlock()

	if before != nil {
		before(to, method)
	}
	if n > 20_000 {
		return errors.New("it does not end")
	}
	return err
}

func (w *world) server(id ring.NodeID) *Server {
	i := w.index(id)
	s, err := NewServer(ServerOptions{Replica: w.views[i].Replica})
	if err != nil {
		w.t.Error(err)
	}
	return s
}

func (w *world) replicaServer(id ring.NodeID) *ReplicaServer {
	r := w.stores[w.index(id)]
	s, err := NewReplicaServer(ReplicaServerOptions{Replica: r.view.Replica, ComparisonTracker: r})
	if err != nil {
		w.t.Error(err)
	}
	return s
}

// intercept counts the traffic, and forges replies.
func (w *world) intercept(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
	to, method := call.To, call.Method
	if method == pullMethod.Endpoint {
		w.count(func(s *worldSeen) {
			s.pulling++
			s.mostPulling = max(s.mostPulling, s.pulling)
			s.from[to]++
		})
		defer w.count(func(s *worldSeen) { s.pulling-- })
	}

	if err := w.admit(to, method.Name); err != nil {
		return err
	}
	if err := next(ctx, call); err != nil {
		return err
	}
	if q, ok := call.Request.(*PushRequest); ok {
		for _, e := range q.Entries {
			w.count(func(s *worldSeen) { s.pushed[e.Ref]++ })
		}
	}

	switch page := call.Reply.(type) {
	case *PullPage:
		bytes := 0
		for _, e := range page.Entries {
			bytes += sizeOf(e.Ref, e.Object)
			w.count(func(s *worldSeen) { s.streamed[e.Ref]++ })
		}

		w.count(func(s *worldSeen) {
			s.largest = max(s.largest, bytes)
			s.held = s.held + bytes
			s.mostHeld = max(s.mostHeld, s.held)
		})

		if w.forge != nil {
			w.forge(page)
		}
	case *KeysPage:
		if w.forgeKeys != nil {
			w.forgeKeys(to, page)
		}
	case *FetchPage:
		for _, e := range page.Entries {
			w.count(func(s *worldSeen) { s.fetched[e.Ref]++ })
		}
	}

	return nil
}

func (w *world) count(do func(*worldSeen)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do(&w.seen)
}

func (w *world) Refresh(_ context.Context, id ring.NodeID) error {
	w.mu.Lock()
	w.refresh++
	isStuck := id == w.keepsView
	w.mu.Unlock()

	if isStuck {
		return nil
	}

	v := w.current()
	w.views[w.index(id)].set(v)
	w.views[len(w.views)-1].set(v)
	return nil
}

func (w *world) SetInSync(claims []ring.PartitionVersion, settled bool) (done []ring.PartitionVersion, err error) {
	var parts []int
	for _, c := range claims {
		if w.newcomer().view.View().Placement(int(c.Partition)).Hash == c.PlacementHash {
			done, parts = append(done, c), append(parts, int(c.Partition))
		}
	}

	if len(done) == 0 {
		return nil, nil
	}
	if w.onSettle != nil && settled {
		w.onSettle(parts)
	}

	w.mu.Lock()
	for _, p := range parts {
		w.settled[p] = settled
	}
	w.announced = w.announced.Without(parts...)

	w.seen.settles = append(w.seen.settles, time.Now())
	lag := w.lag
	w.mu.Unlock()

	if lag == nil {
		w.spread()
		return done, nil
	}

	w.newcomer().view.set(w.current())
	w.spreadLate()
	return done, nil
}

// spreadLate installs the current view on each node after a delay.
func (w *world) spreadLate() {
	for _, v := range w.views {
		w.late.Go(func() {
			time.Sleep(w.lag())
			v.set(w.current())
		})
	}
}

// bootstrapper returns a bootstrapper for the last node.
func (w *world) bootstrapper(change ...func(*BootstrapperOptions)) *Bootstrapper {
	o := BootstrapperOptions{
		Replica:    w.newcomer().view.Replica,
		Peers:      w.Net.Caller(w.self()),
		Membership: w,
		PageBytes:  MinPageBytes,
		Logger:     slog.New(slog.DiscardHandler),
	}

	for _, c := range change {
		c(&o)
	}

	f, err := NewBootstrapper(o)
	if err != nil {
		w.t.Fatal(err)
	}
	return f
}

// round runs the stages in sequence, and repeats the handover stage while it finishes partitions.
func (bs *Bootstrapper) round(ctx context.Context) (more bool, err error) {
	run := func(s stage) {
		stageHasMore, stageErr := s(ctx)
		more, err = more || stageHasMore, errors.Join(err, stageErr)
	}

	run(bs.releaseRound)
	run(bs.copyRound)
	for before := -1; before != len(bs.pending()); {
		before = len(bs.pending())
		run(bs.handoverRound)
	}

	return more, err
}

// runBootstrap runs at most n rounds, as Run would.
func (w *world) runBootstrap(n int) {
	f := w.bootstrapper()
	for range n {
		_, _ = f.round(w.t.Context())
	}
}

func (w *world) pending() int { return len(w.current().PendingFor(w.self())) }

// owners returns the nodes that own a partition.
func (w *world) owners(p uint32) []*member {
	var owners []*member
	for _, id := range w.current().Placement(int(p)).Owners {
		owners = append(owners, w.stores[w.index(id)])
	}
	return owners
}

// everywhere adds a key to all owners of its partition.
func (w *world) everywhere(key string, bytes int, d version.Dot) object.Ref {
	ref := object.Ref{Partition: uint32(ring.Partition("b", key, partitions)), Bucket: "b", Key: key}
	o := written(w.t, bytes, d)
	for _, r := range w.owners(ref.Partition) {
		r.MustMerge(ref, o)
	}
	return ref
}

// lacks lists the data that an owner of a partition holds and the new node is missing.
func (w *world) lacks(p uint32) (refs []object.Ref) {
	for _, r := range w.owners(p) {
		for _, e := range r.Entries(p) {
			if !w.newcomer().MustGet(e.Ref).Vector.Descends(e.Object.Vector) {
				refs = append(refs, e.Ref)
			}
		}
	}
	return refs
}

// inWorld runs a test in a bubble of virtual time.
func inWorld(t *testing.T, n int, test func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, newWorld(t, n)) })
}

// run runs a bootstrapper until stop is called.
func (w *world) run(f *Bootstrapper) (stop func()) {
	v := w.newcomer().view
	v.mu.Lock()
	v.changed = f.Kick
	v.mu.Unlock()
	return w.Run(f.Run)
}

// await waits until nothing is pending, and returns how long it took.
func (w *world) await(within time.Duration) time.Duration {
	w.t.Helper()
	start := time.Now()
	waittest.Eventually(w.t, "no partition is pending", func() bool { return w.pending() == 0 },
		waittest.Within(within), waittest.Every(10*time.Millisecond),
		waittest.Reason(func() string { return fmt.Sprint(w.pending(), " are pending") }))
	return time.Since(start)
}
