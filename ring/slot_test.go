package ring

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// replace gives the slots of a random subset of the members to new nodes.
func replace(rng *rand.Rand, members []Member) (after []Member, successors map[NodeID]NodeID) {
	after = slices.Clone(members)
	successors = map[NodeID]NodeID{}
	for i, id := range names(rng.IntN(1<<30)+1<<30, len(members)) {
		if rng.IntN(3) == 0 {
			successors[after[i].ID] = id
			after[i].ID, after[i].Slot = id, after[i].slot()
		}
	}

	rng.Shuffle(len(after), func(i, j int) { after[i], after[j] = after[j], after[i] })
	return after, successors
}

// Each successor takes its predecessor's place in every preference list, target list and load. The
// other members do not move.
func TestReplacementPreservesPlacement(t *testing.T) {
	check := func(t *testing.T, rng *rand.Rand, cfg Config, members []Member) {
		before := mustNew(t, cfg, members)
		first, successors := replace(rng, members)
		second, again := replace(rng, first) // Successors can be replaced too.
		after := mustNew(t, cfg, second)

		successor := func(id NodeID) NodeID {
			for _, step := range []map[NodeID]NodeID{successors, again} {
				if successor, ok := step[id]; ok {
					id = successor
				}
			}
			return id
		}

		for p := range cfg.Partitions {
			var order []NodeID
			for id := range before.Order(p) {
				order = append(order, successor(id))
			}
			got := slices.Collect(after.Order(p))
			if !slices.Equal(got, order) || !slices.Equal(after.Targets(p), order[:before.width]) {
				t.Errorf("partition %d: order %v, targets %v, want %v", p, got, after.Targets(p), order)
			}
		}

		for _, m := range members {
			if got := after.Load(successor(m.ID)); got != before.Load(m.ID) {
				t.Errorf("%v has %d partitions, %v had %d", successor(m.ID), got, m.ID, before.Load(m.ID))
			}
			if _, gone := successors[m.ID]; gone && after.Has(m.ID) {
				t.Errorf("%v is still a member", m.ID)
			}
		}
	}

	eachCluster(t, check)
	check(t, rand.New(rand.NewPCG(1, 1)), Config{1024, 3}, equals(1, 45)) // at different load bounds
}

// Members are sorted and looked up by ID, regardless of their slots.
func TestMembersWithSlots(t *testing.T) {
	members := equals(1, 9)
	for i, slot := range names(2, 5) {
		members[i].Slot = slot
	}

	r := mustNew(t, Config{64, 3}, members)
	if !slices.IsSortedFunc(r.members, func(a, b Member) int { return a.slot().Compare(b.slot()) }) {
		t.Error("members of equal scores are not ranked by their slots")
	}

	slices.SortFunc(members, func(a, b Member) int { return a.ID.Compare(b.ID) })
	if got := r.Members(); !slices.Equal(got, members) {
		t.Errorf("members %v, want %v", got, members)
	}

	sum := 0
	for _, m := range members {
		if !r.Has(m.ID) || !m.Slot.IsZero() && r.Has(m.Slot) {
			t.Errorf("%v is not found as a member, or its slot is", m)
		}
		sum += r.Load(m.ID)
	}

	if sum != 3*64 {
		t.Errorf("the loads sum up to %d", sum)
	}
}
