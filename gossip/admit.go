package gossip

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"starling/gossip/state"
	"starling/internal/sleep"
	"starling/ring"
)

// A new node copies the cluster map and adds its own record. At that point no other member has the
// record, so a purge would not check the new node for old values. If the node accepted writes in
// that state, it could store a hint for a value that is then deleted and purged, and later
// resurrect the value. The node therefore waits until an established member has saved its record.
// Every later purge finds the record, because a purge exchanges maps with all members.

const (
	// admissionPeers is the number of established members that a new node contacts in each
	// admission attempt.
	admissionPeers = 3
	// admissionRetry is the interval between admission attempts.
	admissionRetry = 500 * time.Millisecond
)

// Admitted reports whether an established member has saved this node's record. Until then, the node
// must not store or serve data. [Gossip.Changes] is signalled when the result becomes true, and the
// result never reverts to false.
func (g *Gossip) Admitted() bool {
	if g.admitted.Load() {
		return true
	}

	m := g.Map()
	self, _ := m.Member(g.self.ID)
	// If every established member was removed, no member could admit the node, so it admits itself.
	if isEstablished(self) || !slices.ContainsFunc(m.Members, isEstablished) {
		g.admitted.Store(true)
	}
	return g.admitted.Load()
}

// isEstablished reports whether a record shows that its member was admitted, and is still a member.
func isEstablished(r state.Member) bool {
	return r.State == state.Active || r.State == state.Leaving || len(r.InSync) > 0
}

// recordAdmission marks this node as admitted if peer is established and its map contains this
// node. A peer that is itself new does not count, because each of two new nodes may be known only
// to the other.
func (g *Gossip) recordAdmission(peer ring.NodeID, remote state.Map) {
	r, _ := remote.Member(peer)
	if _, listed := remote.Member(g.self.ID); listed && isEstablished(r) && !g.admitted.Swap(true) {
		sleep.Wake(g.changes)
	}
}

// requestAdmission exchanges maps with established members until this node is admitted, and one of
// them has saved its current start.
func (g *Gossip) requestAdmission(ctx context.Context) {
	for !g.Admitted() || !g.StartSaved() {
		peers := slices.DeleteFunc(slices.Clone(g.Map().Members), func(r state.Member) bool {
			return r.ID == g.self.ID || !isEstablished(r)
		})

		rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
		for _, r := range peers[:min(len(peers), admissionPeers)] {
			_, _ = g.sync.request(r.ID) // The syncer calls recordAdmission.
		}

		if sleep.For(ctx, admissionRetry) != nil {
			return
		}
	}
}

// PublishStart exchanges maps with the nodes at the given RPC addresses, one at a time, until
// [Gossip.StartSaved] is true. It may be called before Run, which keeps trying if all exchanges
// fail.
func (g *Gossip) PublishStart(ctx context.Context, addrs []string) {
	for _, addr := range addrs {
		if g.StartSaved() {
			return
		}
		if _, err := g.exchange(ctx, AnyNode, addr); err != nil {
			g.logger.Debug("failed to publish this start", "err", err)
		}
	}
}
