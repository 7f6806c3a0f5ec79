package gossip

import (
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"starling/internal/sleep"
	"starling/ring"
)

// maxPeers is the maximum number of memberlist nodes in the peer table. Each start of a member
// counts separately.
const maxPeers = 4096

// peerTable holds the latest memberlist state of every live node. memberlist calls its methods
// while holding its own lock, so they must not call back into memberlist or block on anything other
// than mu.
type peerTable struct {
	self    ring.NodeID
	dropped prometheus.Counter
	logger  *slog.Logger

	mu     sync.Mutex
	byName map[string]Peer

	// ring.NodeID to Peer: the latest start of each live member except this node; written under mu
	live  sync.Map
	dirty chan struct{} // capacity 1; signalled when live changes
}

func newPeerTable(self ring.NodeID, dropped prometheus.Counter, logger *slog.Logger) *peerTable {
	return &peerTable{
		self:    self,
		dropped: dropped,
		logger:  logger,
		byName:  make(map[string]Peer),
		dirty:   make(chan struct{}, 1),
	}
}

// NotifyJoin implements memberlist.EventDelegate.
func (t *peerTable) NotifyJoin(n *memberlist.Node) { t.update(n.Name, n.Meta) }

// NotifyUpdate implements memberlist.EventDelegate.
func (t *peerTable) NotifyUpdate(n *memberlist.Node) { t.update(n.Name, n.Meta) }

// NotifyLeave implements memberlist.EventDelegate.
func (t *peerTable) NotifyLeave(n *memberlist.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()

	departed, ok := t.byName[n.Name]
	if !ok {
		return
	}

	delete(t.byName, n.Name)
	var latest Peer
	for _, p := range t.byName {
		if p.ID == departed.ID && p.isAfter(latest) {
			latest = p
		}
	}

	if latest.ID.IsZero() {
		t.live.Delete(departed.ID)
	} else {
		t.live.Store(departed.ID, latest)
	}
	sleep.Wake(t.dirty)
}

func (t *peerTable) update(name string, meta []byte) {
	p, err := decodeMeta(meta)
	if err != nil || name != p.nodeName() {
		t.dropped.Inc()
		t.logger.Debug("ignored gossip node with invalid metadata", "name", name, "err", err)
		return
	}

	if p.ID == t.self {
		// an earlier start of this node or a copy of its directory; the map exchange decides which
		// must stop
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if _, known := t.byName[name]; !known && len(t.byName) >= maxPeers {
		t.dropped.Inc()
		return
	}

	t.byName[name] = p
	t.publish(p)
}

// clear forgets all peers.
func (t *peerTable) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.byName)
	t.live.Clear()
	sleep.Wake(t.dirty)
}

// setMapHash records a map hash obtained over RPC, which is more recent than the hash in the peer's
// memberlist metadata.
func (t *peerTable) setMapHash(id ring.NodeID, hash uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	p, ok := t.peer(id)
	if !ok || p.MapHash == hash {
		return
	}

	p.MapHash = hash
	t.byName[p.nodeName()] = p
	t.publish(p)
}

// publish makes p the live start of its member, unless a later start is already live. The caller
// must hold mu.
func (t *peerTable) publish(p Peer) {
	if old, _ := t.peer(p.ID); !old.isAfter(p) {
		t.live.Store(p.ID, p)
	}
	sleep.Wake(t.dirty)
}

// peer returns the live start of a member other than this node, if there is one.
func (t *peerTable) peer(id ring.NodeID) (Peer, bool) {
	v, _ := t.live.Load(id)
	p, ok := v.(Peer)
	return p, ok
}

// each iterates over the live peers in no particular order.
func (t *peerTable) each(yield func(ring.NodeID, Peer) bool) {
	t.live.Range(func(id, p any) bool { return yield(id.(ring.NodeID), p.(Peer)) })
}

// isEmpty reports whether no peer is alive.
func (t *peerTable) isEmpty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.byName) == 0
}

// all returns the live peers, sorted by ID.
func (t *peerTable) all() (list []Peer) {
	for _, p := range t.each {
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b Peer) int { return a.ID.Compare(b.ID) })
	return list
}

// sample returns n randomly chosen live peers, or all of them if there are fewer than n.
func (t *peerTable) sample(n int) (picked []Peer) {
	seen := 0
	for _, p := range t.each {
		seen++
		if seen <= n {
			picked = append(picked, p)
		} else if i := rand.IntN(seen); i < n {
			picked[i] = p
		}
	}

	return picked
}
