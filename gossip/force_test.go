package gossip

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/internal/waittest"
)

// A removal by force is marked, in the same change, where nobody holds what is gone; all learn of it.
func TestRemoveByForce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 4)
		waittest.Eventually(t, "one map", agree(nodes, 4), waittest.Within(2*time.Second))
		g, idle, holder := nodes[1].g, nodes[3], nodes[0] // the first created the cluster and holds all
		if err := g.Remove(nodeID(9), true); !errors.Is(err, ErrUnknownMember) {
			t.Errorf("a stranger: %v", err)
		}
		if err := g.Remove(idle.self.ID, true); err != nil || g.Map().HasForcedRemoval() {
			t.Errorf("one that holds nothing: %v, given up %v", err, g.Map().HasForcedRemoval())
		}
		_ = idle.wait()
		saves := nodes[1].saves
		if err := g.Remove(holder.self.ID, true); err != nil || nodes[1].saves != saves+1 {
			t.Errorf("the last that holds anything: %v, %d changes, want one", err, nodes[1].saves-saves)
		}
		m := nodes[1].saved()
		if r, _ := m.Member(holder.self.ID); r.State != state.Removed || !r.Forced || r.Epoch != m.Epoch() || m.Epoch() != 2 {
			t.Errorf("saved %+v", r)
		}
		_ = holder.wait()
		waittest.Eventually(t, "the others know", nodes[2].g.Map().HasForcedRemoval, waittest.Within(2*time.Second))
		if err := g.Remove(holder.self.ID, true); err != nil || nodes[1].saves != saves+1 {
			t.Errorf("again: %v, %d changes", err, nodes[1].saves-saves)
		}
		if err := g.Update(func(m *state.Member) { m.State, m.Forced = state.Removed, true }); !errors.Is(err, state.ErrInvalid) {
			t.Errorf("by itself: %v", err)
		}
		leaveAll([]*node{nodes[1], nodes[2]})
	})
}

// What was lost without a mark, as by two removals that did not know of each other, is given up by asking again.
func TestForceAfterEarlierRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
		g, holder := nodes[1].g, nodes[0]
		if err := g.Remove(holder.self.ID, false); err != nil || g.Map().HasForcedRemoval() || len(g.Map().LostPartitions()) == 0 {
			t.Errorf("without force: %v, given up %v, lost %v", err, g.Map().HasForcedRemoval(), g.Map().LostPartitions())
		}
		_ = holder.wait()
		epoch := g.Map().Epoch()
		if err := g.Remove(holder.self.ID, true); err != nil || !g.Map().HasForcedRemoval() || g.Map().Epoch() != epoch {
			t.Errorf("with force: %v, given up %v", err, g.Map().HasForcedRemoval())
		}
		leaveAll(nodes[1:])
	})
}

// A replacement by force is marked like a removal.
func TestReplaceByForce(t *testing.T) {
	for _, force := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			nodes := cluster(t, newNetwork(t), 3)
			waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
			g := nodes[1].g
			nodes[0].crash()
			if err := g.Replace(nodes[0].self.ID, nodes[2].self.ID, force); err != nil || g.Map().HasForcedRemoval() != force {
				t.Errorf("force %v: %v, given up %v", force, err, g.Map().HasForcedRemoval())
			}
			leaveAll(nodes[1:])
		})
	}
}
