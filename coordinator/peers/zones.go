package peers

import (
	"slices"
	"time"

	"starling/ring"
)

// Zones decide which node is preferred, and measured distances decide how long to wait for it. See
// docs/design/zones.md.

// onwardRounds is the number of rounds that an owner usually needs, at most, for a forwarded
// request. An edit reads and then writes, and Paxos prepares and then accepts.
const onwardRounds = 2

// hasZone reports whether this node has a zone.
func (t *Tracker) hasZone() bool {
	v := t.opts.Replica.View()
	return v != nil && v.ZoneOf(t.self) != ""
}

// IsInZone reports whether a node is in this node's zone. If this node has no zone, all nodes are.
func (t *Tracker) IsInZone(id ring.NodeID) bool {
	return !t.hasZone() || t.opts.Replica.View().SharesZone(t.self, id)
}

// IsNear is like [Tracker.IsInZone], but excludes a peer that a slow link has put clearly farther
// away than the other zones.
func (t *Tracker) IsNear(id ring.NodeID) bool {
	return !t.hasZone() || t.IsInZone(id) && t.Distance(id) <= t.RoundTime()+MinPatience/2
}

// RecordRoundTrip records the latency of a short, successful call that another package has made to
// a peer. Periodic calls keep the distances of idle peers current.
func (t *Tracker) RecordRoundTrip(id ring.NodeID, elapsed time.Duration) {
	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()

	p.health.RecordRoundTrip(time.Now(), elapsed)
}

// Distance returns a node's [breaker.Peer.Distance], which is 0 for this node.
func (t *Tracker) Distance(id ring.NodeID) time.Duration {
	if id == t.self {
		return 0
	}

	p := t.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.health.Distance()
}

// RoundTime returns the distance of the farthest zone, which is the time that one round of requests
// to a key's replicas spends in the network.
func (t *Tracker) RoundTime() time.Duration { return time.Duration(t.roundTime.Load()) }

// ForwardTime returns the time that a request which is forwarded to an owner may spend in the
// network, including the owner's own requests.
func (t *Tracker) ForwardTime(owner ring.NodeID) time.Duration {
	return t.Distance(owner) + onwardRounds*t.RoundTime()
}

// updateRoundTime computes [Tracker.RoundTime]. The distance of a zone is the lower median of its
// usable peers, so that one slow peer does not make the whole cluster look distant. This node's
// own zone counts only if no other zone is left.
func (t *Tracker) updateRoundTime() {
	zones := map[string][]time.Duration{}
	for _, id := range t.others {
		if zone := t.view.ZoneOf(id); t.IsUsable(id) {
			zones[zone] = append(zones[zone], t.Distance(id))
		}
	}

	if len(zones) > 1 {
		delete(zones, t.view.ZoneOf(t.self))
	}

	var farthest time.Duration
	for _, distances := range zones {
		slices.Sort(distances)
		farthest = max(farthest, distances[(len(distances)-1)/2])
	}
	t.roundTime.Store(int64(farthest))
}
