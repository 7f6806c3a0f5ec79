package gossip

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/internal/waittest"
	"starling/ring"
)

// A forced removal marks the partitions that have no other holder as abandoned, in the same change.
// All members learn of it.
func TestRemoveByForce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 4)
		waittest.Eventually(t, "one map", agree(nodes, 4), waittest.Within(2*time.Second))

		// The first node created the cluster and holds every partition.
		g := nodes[1].g
		idle := nodes[3]
		holder := nodes[0]
		if err := g.Remove([]ring.NodeID{nodeID(9)}, true); !errors.Is(err, ErrUnknownMember) {
			t.Errorf("a stranger: %v", err)
		}
		if err := g.Remove([]ring.NodeID{idle.self.ID}, true); err != nil || g.Map().HasForcedRemoval() {
			t.Errorf("removing an empty member: %v, abandoned %v", err, g.Map().HasForcedRemoval())
		}

		_ = idle.wait()
		saves := nodes[1].saves
		if err := g.Remove([]ring.NodeID{holder.self.ID}, true); err != nil || nodes[1].saves != saves+1 {
			t.Errorf("removing the last holder: %v, %d changes, want one", err, nodes[1].saves-saves)
		}

		m := nodes[1].saved()
		r, _ := m.Member(holder.self.ID)
		if r.State != state.Removed || !r.Forced || r.Epoch != m.Epoch() || m.Epoch() != 2 {
			t.Errorf("saved %+v", r)
		}

		_ = holder.wait()
		waittest.Eventually(t, "the others know", nodes[2].g.Map().HasForcedRemoval, waittest.Within(2*time.Second))
		if err := g.Remove([]ring.NodeID{holder.self.ID}, true); err != nil || nodes[1].saves != saves+1 {
			t.Errorf("again: %v, %d changes", err, nodes[1].saves-saves)
		}

		err := g.Update(func(m *state.Member) { m.State, m.Forced = state.Removed, true })
		if !errors.Is(err, state.ErrInvalid) {
			t.Errorf("by itself: %v", err)
		}
		leaveAll([]*node{nodes[1], nodes[2]})
	})
}

// Two concurrent removals can lose partitions without marking them. Repeating the removal with
// force marks them as abandoned.
func TestForceAfterEarlierRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := cluster(t, newNetwork(t), 3)
		waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
		g, holder := nodes[1].g, nodes[0]
		err := g.Remove([]ring.NodeID{holder.self.ID}, false)
		if err != nil || g.Map().HasForcedRemoval() || len(g.Map().LostPartitions()) == 0 {
			t.Errorf("without force: %v, abandoned %v, lost %v",
				err, g.Map().HasForcedRemoval(), g.Map().LostPartitions())
		}

		_ = holder.wait()
		epoch := g.Map().Epoch()
		if err := g.Remove([]ring.NodeID{holder.self.ID}, true); err != nil ||
			!g.Map().HasForcedRemoval() || g.Map().Epoch() != epoch {
			t.Errorf("with force: %v, abandoned %v", err, g.Map().HasForcedRemoval())
		}
		leaveAll(nodes[1:])
	})
}

// A forced replacement marks lost partitions like a forced removal.
func TestReplaceByForce(t *testing.T) {
	for _, force := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			nodes := cluster(t, newNetwork(t), 3)
			waittest.Eventually(t, "one map", agree(nodes, 3), waittest.Within(2*time.Second))
			g := nodes[1].g
			nodes[0].crash()
			err := g.Replace(nodes[0].self.ID, nodes[2].self.ID, force)
			if err != nil || g.Map().HasForcedRemoval() != force {
				t.Errorf("force %v: %v, abandoned %v", force, err, g.Map().HasForcedRemoval())
			}
			leaveAll(nodes[1:])
		})
	}
}
