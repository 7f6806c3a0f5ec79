package gossip

import (
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"starling/ring"
)

// maxPeers bounds the memberlist nodes that are remembered, several starts of one member included.
const maxPeers = 4096

// table is the last word of memberlist on every node that is alive. memberlist calls it under its own lock, so it
// must not call back, and does not wait for anything but its own short lock.
type table struct {
	self    ring.NodeID
	dropped prometheus.Counter
	logger  *slog.Logger

	mu     sync.Mutex
	byName map[string]Peer

	live  sync.Map      // of ring.NodeID to Peer, written under mu: the latest start of every live member, self excluded
	dirty chan struct{} // capacity 1: live has changed
}

func newTable(self ring.NodeID, dropped prometheus.Counter, logger *slog.Logger) *table {
	return &table{self: self, dropped: dropped, logger: logger,
		byName: make(map[string]Peer), dirty: make(chan struct{}, 1)}
}

// NotifyJoin implements memberlist.EventDelegate.
func (t *table) NotifyJoin(n *memberlist.Node) { t.heard(n.Name, n.Meta) }

// NotifyUpdate implements memberlist.EventDelegate.
func (t *table) NotifyUpdate(n *memberlist.Node) { t.heard(n.Name, n.Meta) }

// NotifyLeave implements memberlist.EventDelegate.
func (t *table) NotifyLeave(n *memberlist.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	gone, ok := t.byName[n.Name]
	if !ok {
		return
	}
	delete(t.byName, n.Name)
	var latest Peer
	for _, p := range t.byName {
		if p.ID == gone.ID && p.Boot > latest.Boot {
			latest = p
		}
	}
	if latest.ID.IsZero() {
		t.live.Delete(gone.ID)
	} else {
		t.live.Store(gone.ID, latest)
	}
	wake(t.dirty)
}

func (t *table) heard(name string, meta []byte) {
	p, err := decodeMeta(meta)
	if err != nil || !namesPeer(name, p) {
		t.dropped.Inc()
		t.logger.Debug("ignored a gossip node that does not identify itself", "name", name, "error", err)
		return
	}
	if p.ID == t.self {
		return // an earlier start, or a copy of this directory: the maps tell which of the two has to stop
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

// learned records the map hash that a peer told by RPC, which is fresher than what memberlist carries.
func (t *table) learned(id ring.NodeID, hash uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p, ok := t.peer(id)
	if !ok || p.MapHash == hash {
		return
	}
	p.MapHash = hash
	t.byName[nodeName(p.ID, p.Boot)] = p
	t.publish(p)
}

// publish makes a start of a peer the live one, unless a later one is. The caller holds mu.
func (t *table) publish(p Peer) {
	if old, _ := t.peer(p.ID); old.Boot <= p.Boot {
		t.live.Store(p.ID, p)
	}
	wake(t.dirty)
}

// peer is the live start of a member other than this node.
func (t *table) peer(id ring.NodeID) (Peer, bool) {
	v, _ := t.live.Load(id)
	p, ok := v.(Peer)
	return p, ok
}

// each walks the live peers in no particular order.
func (t *table) each(yield func(ring.NodeID, Peer) bool) {
	t.live.Range(func(id, p any) bool { return yield(id.(ring.NodeID), p.(Peer)) })
}

// empty reports whether no peer is alive.
func (t *table) empty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.byName) == 0
}

// all lists the live peers by ID.
func (t *table) all() (list []Peer) {
	for _, p := range t.each {
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b Peer) int { return a.ID.Compare(b.ID) })
	return list
}

// sample picks n live peers at random, or all if they are fewer.
func (t *table) sample(n int) (picked []Peer) {
	seen := 0
	for _, p := range t.each {
		if seen++; seen <= n {
			picked = append(picked, p)
		} else if i := rand.IntN(seen); i < n {
			picked[i] = p
		}
	}
	return picked
}

// wake leaves a token in a channel of capacity 1.
func wake(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
