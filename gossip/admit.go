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

// A new node copies the cluster map and adds its own record. At that moment no other member knows that the node exists,
// so a purge does not ask it whether it holds an old value. If the node accepted writes in that state, it could keep a
// hint for a value that is then deleted and purged, and bring the value back later. The node therefore waits until an
// established member has saved its record. Every purge after that finds the record, because a purge exchanges maps with
// all members.

const (
	// admissionPeers is how many established members a node asks for admission at a time.
	admissionPeers = 3
	// admissionRetry is the time between two such attempts.
	admissionRetry = 500 * time.Millisecond
)

// Admitted reports whether the other members can be relied on to know of this node. Until then, the node must not store
// or serve data. [Gossip.Changes] has a token after the result has changed to true, and it never changes back.
func (g *Gossip) Admitted() bool {
	if g.admitted.Load() {
		return true
	}
	m := g.Map()
	self, _ := m.Member(g.self.ID)
	// If every established member was removed, nobody is left who could admit the node.
	if isEstablished(self) || !slices.ContainsFunc(m.Members, isEstablished) {
		g.admitted.Store(true)
	}
	return g.admitted.Load()
}

// isEstablished reports whether a record shows that its member was admitted, and is still a member.
func isEstablished(r state.Member) bool {
	return r.State == state.Active || r.State == state.Leaving || len(r.Settled) > 0
}

// noteAdmission records that this node is admitted, if the map that a peer returned shows it. Another newcomer does not
// count, because two newcomers may know only of each other.
func (g *Gossip) noteAdmission(peer ring.NodeID, theirs state.Map) {
	r, _ := theirs.Member(peer)
	if _, listed := theirs.Member(g.self.ID); listed && isEstablished(r) && !g.admitted.Swap(true) {
		wake(g.changes)
	}
}

// seekAdmission exchanges maps with established members until this node is admitted.
func (g *Gossip) seekAdmission(ctx context.Context) {
	for !g.Admitted() {
		peers := slices.DeleteFunc(slices.Clone(g.Map().Members), func(r state.Member) bool { return !isEstablished(r) })
		rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
		for _, r := range peers[:min(len(peers), admissionPeers)] {
			_, _ = g.sync.request(r.ID) // The syncer calls noteAdmission.
		}
		if sleep.For(ctx, admissionRetry) != nil {
			return
		}
	}
}
