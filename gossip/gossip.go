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

	"starling/gossip/state"
	"starling/ring"
)

// Gossip maintains this node's cluster map and tracks which members are alive. It is safe for
// concurrent use.
type Gossip struct {
	opt     Options
	self    state.Member // this node's identity and labels at startup; see addresses
	token   uint32       // identifies the current start; see state.Start
	logger  *slog.Logger
	metrics *metrics

	// commitMu serializes map changes. It is held while reading the current map, saving the new map
	// and publishing it.
	commitMu sync.Mutex
	// low 32 bits of the last Version; 0 until the current start's record is created
	seq     uint32
	current atomic.Pointer[snapshot]

	// These channels have capacity 1 and signal a map change to the reader of Changes, the announce
	// loop and the spread loop.
	changes, toAnnounce, toSpread chan struct{}
	changedLocally                atomic.Bool // set if a local change was made since the spread loop last ran

	confirmed chan struct{}
	confirmMu sync.Mutex
	// the other members at startup; true once a member has confirmed this node's identity
	initialPeers map[ring.NodeID]bool

	startSaved atomic.Bool // see StartSaved
	admitted   atomic.Bool // see Admitted
	quitting   atomic.Bool // set once Quit has been called
	failOnce   sync.Once
	failed     chan struct{} // closed after failure is set
	failure    error

	addresses atomic.Pointer[Addresses] // written under commitMu
	moved     chan struct{}             // capacity 1; signals that memberlist must announce another address
	// startedElsewhere is true if this node's previous start had a different gossip address.
	startedElsewhere bool

	table     *peerTable
	sync      *syncer
	transport *transport
	session   atomic.Pointer[session] // non-nil while memberlist runs
	started   atomic.Bool
	// set once the initial attempt to contact the members is complete; see Down
	dialed atomic.Bool
}

// snapshot is a map with its cached hashes.
type snapshot struct {
	state.Map
	hash       uint64
	summarized *state.Summarized
	layout     func() uint64
}

func newSnapshot(m state.Map) *snapshot {
	o := m.Summarize()
	return &snapshot{Map: m, hash: o.Hash, summarized: o, layout: sync.OnceValue(m.LayoutHash)}
}

// isSame reports whether m is the snapshot's own map, sharing its memory, as when a delta without
// changes is expanded. The check is cheap even for a large map. It returns false for an equal map
// in different memory.
func (s *snapshot) isSame(m state.Map) bool {
	return len(m.Members) > 0 && len(s.Members) > 0 && &m.Members[0] == &s.Members[0] && reflect.DeepEqual(m, s.Map)
}

// hashOf returns m.Hash(), using the cached value if m is the snapshot's own map.
func (s *snapshot) hashOf(m state.Map) uint64 {
	if s.isSame(m) {
		return s.hash
	}
	return m.Hash()
}

// Close releases the gossip address that New bound. It does nothing if Run has been called.
func (g *Gossip) Close() error {
	if !g.started.CompareAndSwap(false, true) {
		return nil
	}
	return g.transport.close()
}

// Map returns the current cluster map.
func (g *Gossip) Map() state.Map { return g.current.Load().Map }

// MapHash returns the cached hash of the current map.
func (g *Gossip) MapHash() uint64 { return g.current.Load().hash }

// LayoutHash returns the current map's [state.Map.LayoutHash], which is computed once per map.
func (g *Gossip) LayoutHash() uint64 { return g.current.Load().layout() }

// Changes returns a channel that is signalled after the map changes. Several changes may be
// coalesced into one signal. The channel supports a single consumer, which should call Map after
// each signal.
func (g *Gossip) Changes() <-chan struct{} { return g.changes }

// DataDirVerified reports whether this node has checked its data directory against another member's
// map since it started. Until then, the directory might be a stale copy, and other members must not
// rely on its data. A new member or a cluster's only member needs no check.
func (g *Gossip) DataDirVerified() bool {
	return g.isStartPublished() || isOnlyMember(g.Map(), g.self.ID)
}

// StartSaved reports whether another member has saved this node's current start, or no other member
// exists. It implies [Gossip.DataDirVerified]. The node must not count towards a quorum any
// earlier: if it crashed, nothing would reveal that a copy of its directory from before the start
// lacks acknowledged writes. [Gossip.Changes] is signalled when the result becomes true.
func (g *Gossip) StartSaved() bool {
	return g.startSaved.Load() || isOnlyMember(g.Map(), g.self.ID)
}

// isStartPublished reports whether the current start is recorded in this node's Starts.
func (g *Gossip) isStartPublished() bool {
	self, _ := g.Map().Member(g.self.ID)
	return self.HasStart(g.token)
}

// IdentityConfirmed returns a channel that is closed once a majority of the other members known at
// startup have merged this node's map without finding another use of its data directory. If two
// copies of a directory start concurrently, at most one is confirmed. A node that created a cluster
// alone is not confirmed until its next start.
func (g *Gossip) IdentityConfirmed() <-chan struct{} { return g.confirmed }

// Alive reports whether the failure detector considers any start of the member alive. This node is
// always alive.
func (g *Gossip) Alive(id ring.NodeID) bool {
	if id == g.self.ID {
		return true
	}
	_, ok := g.table.peer(id)
	return ok
}

// Down reports whether the member is not alive and this node has already tried to contact its
// peers. Unlike !Alive, it is false just after startup, so that callers try a peer before treating
// it as failed.
func (g *Gossip) Down(id ring.NodeID) bool { return g.dialed.Load() && !g.Alive(id) }

// Peers returns the live nodes other than this one, sorted by ID. Some of them may not be in the
// map yet.
func (g *Gossip) Peers() []Peer { return g.table.all() }

// Refresh exchanges maps with a member and returns once the member's map has been merged. It always
// waits for an exchange that starts after the call, not one that is already in flight. Concurrent
// calls may share an exchange. Refresh fails if another node has taken the member's address.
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

// rpcAddr returns a member's RPC address. It prefers the address that a live member advertises, and
// falls back to the address in the map.
func (g *Gossip) rpcAddr(id ring.NodeID) (string, bool) {
	if p, ok := g.table.peer(id); ok {
		return p.RPC, true
	}
	r, ok := g.Map().Member(id)
	return r.RPC, ok
}

// Run gossips until ctx is done, then notifies its peers that it is shutting down and returns nil.
// If this node must stop first, Run returns [ErrStaleDataDir], [ErrRemoved] or
// [state.ErrNewerRelease]. All goroutines that it started have exited when it returns.
func (g *Gossip) Run(ctx context.Context) error {
	if !g.started.CompareAndSwap(false, true) {
		return fmt.Errorf("%w: Run may only be called once", ErrStopped)
	}

	s, err := g.startSession(ctx, 0)
	if err != nil {
		return errors.Join(err, g.transport.close())
	}

	loopCtx, stop := context.WithCancel(ctx)
	g.sync.start(loopCtx)

	var wg sync.WaitGroup
	wg.Go(func() { g.watchPeers(loopCtx) })
	wg.Go(func() { g.spread(loopCtx) })
	wg.Go(func() { g.exchangeAtRandom(loopCtx) })
	wg.Go(func() { g.renewLoop(loopCtx) })
	wg.Go(func() { g.requestAdmission(loopCtx) })

	err = g.runSessions(ctx, s)

	stop()
	wg.Wait()
	g.sync.stop()
	if err := g.transport.close(); err != nil {
		g.logger.Debug("failed to close the gossip address", "err", err)
	}
	return err
}

// randomDuration returns a random duration in [low, high).
func randomDuration(low, high time.Duration) time.Duration { return low + rand.N(high-low) }

// jitter returns a random duration within 25% of d.
func jitter(d time.Duration) time.Duration { return randomDuration(d*3/4, d*5/4+1) }
