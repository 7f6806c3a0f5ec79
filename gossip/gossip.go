package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"starling/gossip/state"
	"starling/ring"
)

// Gossip keeps this node's cluster map and knows who is alive. Its methods are safe for concurrent use.
type Gossip struct {
	opt     Options
	self    state.Member // identity and labels of this start
	token   uint32       // stands for this start in the record; see state.Start
	logger  *slog.Logger
	metrics *metrics

	// commitMu is held from reading the current map to publishing its successor, a save in between.
	commitMu sync.Mutex
	seq      uint32 // the last n of Version = Boot<<32|n; 0 before this start's record was made
	current  atomic.Pointer[snapshot]

	// Tokens, one each, that the map has changed: for Changes, the announcing and the spreading loop.
	changes, toAnnounce, toSpread chan struct{}
	changedHere                   atomic.Bool // since toSpread was taken last

	vouched chan struct{}
	vouchMu sync.Mutex
	elders  map[ring.NodeID]bool // the other members that this node knew when it started, and who of them has vouched

	admitted atomic.Bool // see Admitted
	quits    atomic.Bool // Quit was called
	failOnce sync.Once
	failed   chan struct{} // closed with failure set
	failure  error

	table     *table
	sync      *syncer
	transport *transport
	list      atomic.Pointer[memberlist.Memberlist] // while Run gossips
	started   atomic.Bool
	looked    atomic.Bool // the members have been dialled since the start; see Down
}

// snapshot is a map and its hashes.
type snapshot struct {
	state.Map
	hash     uint64
	outlined *state.Outlined
	layout   func() uint64
}

func newSnapshot(m state.Map) *snapshot {
	o := m.Outlined()
	return &snapshot{Map: m, hash: o.Hash, outlined: o, layout: sync.OnceValue(m.LayoutHash)}
}

// is reports whether m is the snapshot's own map, which is what an abridged map expands to if it has no news. That takes
// no time, however large the map. For an equal map in other memory it is false.
func (s *snapshot) is(m state.Map) bool {
	return len(m.Members) > 0 && len(s.Members) > 0 && &m.Members[0] == &s.Members[0] && reflect.DeepEqual(m, s.Map)
}

// hashOf is m.Hash().
func (s *snapshot) hashOf(m state.Map) uint64 {
	if s.is(m) {
		return s.hash
	}
	return m.Hash()
}

// Close releases what New bound, if Run is never called.
func (g *Gossip) Close() error {
	if !g.started.CompareAndSwap(false, true) {
		return nil
	}
	return g.transport.close()
}

// Map is the current cluster map.
func (g *Gossip) Map() state.Map { return g.current.Load().Map }

// MapHash is the hash of Map, computed already.
func (g *Gossip) MapHash() uint64 { return g.current.Load().hash }

// LayoutHash is that of Map, computed once.
func (g *Gossip) LayoutHash() uint64 { return g.current.Load().layout() }

// Changes has a token after the map has changed; several changes may leave one. It is for one consumer, who then reads
// Map.
func (g *Gossip) Changes() <-chan struct{} { return g.changes }

// Introduced says whether a member's map has come since the start and shown nothing that this node's directory does not know.
// Until then the directory may be an older copy, and no other member may rely on what it holds. A new member, and one that
// is the only one, need no introduction.
func (g *Gossip) Introduced() bool { return g.began() || alone(g.Map(), g.self.ID) }

// began says whether the map lists this start as one that others know of.
func (g *Gossip) began() bool {
	self, _ := g.Map().Member(g.self.ID)
	return self.Began(g.token)
}

// Vouched is closed once most of the members that this node knew when it started have merged its map and know of no other use
// of its directory. Of two copies that are started at once it is so for one at most. A lone founder is never vouched for before
// its next start.
func (g *Gossip) Vouched() <-chan struct{} { return g.vouched }

// Alive says whether memberlist believes that the member runs, whichever start of it. This node is always alive.
func (g *Gossip) Alive(id ring.NodeID) bool {
	if id == g.self.ID {
		return true
	}
	_, ok := g.table.peer(id)
	return ok
}

// Down says whether the member was looked for and is not alive. A node that has only just started holds nobody for down: its
// peers are to be tried before they are given up.
func (g *Gossip) Down(id ring.NodeID) bool { return g.looked.Load() && !g.Alive(id) }

// Peers lists the live nodes other than this one, by ID. Not all need be in the map yet.
func (g *Gossip) Peers() []Peer { return g.table.all() }

// Addr is the host:port that this node advertises for gossip.
func (g *Gossip) Addr() string { return g.self.Gossip }

// Refresh exchanges maps with a member now and returns when what it knew is merged: an exchange that was in flight
// when Refresh was called does not count. Concurrent calls share one exchange.
func (g *Gossip) Refresh(ctx context.Context, id ring.NodeID) error {
	if id == g.self.ID {
		return nil
	}
	if _, ok := g.rpcAddr(id); !ok {
		return fmt.Errorf("%w: %v", ErrUnknownMember, id)
	}
	r, err := g.sync.request(id)
	if err != nil {
		return err
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// rpcAddr is where a member is reached now: a live one says so itself, for others the map does.
func (g *Gossip) rpcAddr(id ring.NodeID) (string, bool) {
	if p, ok := g.table.peer(id); ok {
		return p.RPC, true
	}
	r, ok := g.Map().Member(id)
	return r.RPC, ok
}

// Run gossips until ctx ends, then says goodbye and returns nil; or until this node must stop, and returns ErrLostTime,
// ErrRemoved or state.ErrNewerRelease. All goroutines it started have then ended.
func (g *Gossip) Run(ctx context.Context) error {
	if !g.started.CompareAndSwap(false, true) {
		return fmt.Errorf("%w: Run may be called once", ErrStopped)
	}
	ml, err := memberlist.Create(g.memberlistConfig(ctx))
	if err != nil {
		return errors.Join(fmt.Errorf("gossip: start memberlist: %w", err), g.transport.close())
	}
	g.list.Store(ml)
	loops, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	g.sync.start(loops)
	for _, loop := range []func(context.Context){
		g.watch,
		g.spread,
		func(ctx context.Context) { g.announce(ctx, ml) },
		func(ctx context.Context) { g.rejoin(ctx, ml) },
		g.exchangeAtRandom,
		g.keepRenewing,
		g.seekAdmission,
	} {
		wg.Go(func() { loop(loops) })
	}

	select {
	case <-ctx.Done():
	case <-g.failed:
		err = g.failure
	}
	if errors.Is(err, ErrRemoved) {
		g.farewell(ctx)
	}
	stop()
	g.list.Store(nil)
	if err := ml.Leave(g.opt.LeaveTimeout); err != nil {
		g.logger.Debug("leaving without having told a peer", "error", err)
	}
	// Dials and streams that still wait, the rejoin loop's among them, end now.
	g.transport.cancel()
	wg.Wait()
	g.sync.stop()
	if err := ml.Shutdown(); err != nil {
		g.logger.Debug("memberlist shutdown", "error", err)
	}
	return err
}

// between is a random duration.
func between(low, high time.Duration) time.Duration { return low + rand.N(high-low) }

// jitter is d give or take a quarter.
func jitter(d time.Duration) time.Duration { return between(d*3/4, d*5/4+1) }
