package ring

import (
	"fmt"
	"slices"
	"testing"

	"starling/internal/skiptest"
)

// A change is a cluster whose members have copied all their new partitions as learners.
type change struct {
	ring     *Ring
	held     map[NodeID]MemberPartitions
	finished map[NodeID][]int
	down     NodeID
}

// newChange returns a cluster of 1,024 partitions that has just grown from its first members to all
// of them.
func newChange(t *testing.T, first int, members []Member) *change {
	cfg := Config{Partitions: 1024, Replicas: 3}
	c := &change{
		ring:     mustNew(t, cfg, members),
		held:     map[NodeID]MemberPartitions{},
		finished: map[NodeID][]int{},
	}
	for _, id := range c.ring.ids {
		c.held[id] = MemberPartitions{InSync: make([]byte, 128), Bootstrapping: make([]byte, 128)}
	}

	before := mustNew(t, cfg, members[:first])
	for p := range cfg.Partitions {
		for _, id := range before.Targets(p) {
			toggle(c.held[id].InSync, p)
		}
	}
	return c
}

func toggle(bitmap []byte, partitions ...int) {
	for _, p := range partitions {
		bitmap[p/8] ^= 1 << (p % 8)
	}
}

func (c *change) isUp(id NodeID) bool { return id != c.down }

func (c *change) view() *View {
	return NextView(nil, c.ring, 0, func(id NodeID) MemberPartitions {
		held := c.held[id]
		return MemberPartitions{InSync: slices.Clone(held.InSync), Bootstrapping: slices.Clone(held.Bootstrapping)}
	})
}

// step lets every live node take its next step under the view v, unaware of the others' steps. It
// reports whether anything has changed.
func (c *change) step(v *View) (hasChanged bool) {
	for id, held := range c.held {
		if !c.isUp(id) {
			continue
		}

		next, released := v.NextHandovers(id, v.PendingFor(id), nil, c.finished[id], c.isUp), v.Outgoing(id)
		hasChanged = hasChanged || len(next)+len(released) > 0

		toggle(held.InSync, released...)
		clear(held.Bootstrapping)
		for _, p := range next {
			if v.IsBootstrapping(id, p) {
				toggle(held.InSync, p)
				c.finished[id] = append(c.finished[id], p)
			} else {
				toggle(held.Bootstrapping, p)
			}
		}
	}

	return hasChanged
}

// Learners that announce at the same time stay within the limit together. A member that is down
// holds up only the partitions that move to or from it.
func TestHandoversStayWithinTheLimit(t *testing.T) {
	for name, tc := range map[string]struct{ from, to, down, maxSteps int }{
		"one node joins":              {6, 7, -1, 150},
		"three nodes join":            {6, 9, -1, 400},
		"a member is down":            {6, 7, 0, 150},
		"another learner is down":     {6, 8, 7, 150},
		"a cluster forms":             {1, 3, -1, 5},
		"a cluster forms without one": {1, 3, 2, 3},
	} {
		t.Run(name, func(t *testing.T) {
			c := newChange(t, tc.from, equals(1, tc.to))
			if tc.down >= 0 {
				c.down = names(1, tc.to)[tc.down]
			}

			v := c.view()
			for steps := 0; c.step(v); steps++ {
				v = c.view()
				raised := v.partitions(func(pl *Placement) bool {
					return len(pl.Writers()) > 3
				})

				if len(raised) > 10 || steps > tc.maxSteps {
					t.Fatalf("after %d steps, %d partitions are in their handover", steps, len(raised))
				}
			}

			for _, id := range c.ring.ids {
				pending := slices.DeleteFunc(v.PendingFor(id), func(p int) bool {
					return slices.Contains(v.Placement(p).Owners, c.down) && !slices.Contains(c.ring.Targets(p), c.down)
				})
				if c.isUp(id) && len(pending) > 0 {
					t.Errorf("%v never finishes %d partitions", id, len(pending))
				}
			}
		})
	}
}

// While nodes join several zones at once, every partition keeps an owner in each zone, even if one
// of those nodes is down.
func TestOverlappingHandoversKeepEveryZone(t *testing.T) {
	skiptest.Slow(t)

	members := equals(1, 6)
	for i := range members {
		members[i].Zone = fmt.Sprint("z", i%3)
	}

	c := newChange(t, 3, members)
	for _, c.down = range []NodeID{members[5].ID, {}} {
		for v := c.view(); c.step(v); {
			v = c.view()
			for pl := range v.Placements() {
				x, y, z := v.ZoneOf(pl.Owners[0]), v.ZoneOf(pl.Owners[1]), v.ZoneOf(pl.Owners[2])
				if x == y || y == z || x == z {
					t.Fatalf("the owners of partition %d are in the zones %s, %s and %s", pl.Partition, x, y, z)
				}
			}
		}
	}

	if moving := c.view().partitions((*Placement).IsMoving); len(moving) > 0 {
		t.Errorf("%d partitions never finish moving", len(moving))
	}
}

// After most owners have lost their logs, they receive writes although they cannot copy anything.
func TestPartitionsInDoubtAreAnnouncedWithoutACopy(t *testing.T) {
	c := newChange(t, 1, equals(1, 3))
	v := c.view().WithLogLosses(map[int]LogLoss{7: MajorityLost})

	if got := v.NextHandovers(names(1, 3)[2], nil, nil, nil, c.isUp); !slices.Equal(got, []int{7}) {
		t.Errorf("the node announces %v, want only the partition that is in doubt", got)
	}
}

// The limit applies only to partitions with keys, so that a new cluster forms in a few steps.
func TestEmptyPartitionsAreHandedOverTogether(t *testing.T) {
	c, id := newChange(t, 3, equals(1, 4)), names(1, 4)[3]
	v := c.view()
	copied := v.PendingFor(id)

	if got := v.NextHandovers(id, copied, copied[:300], nil, c.isUp); len(got) != 310 {
		t.Errorf("the node announces %d partitions, want the 300 that are empty and 10 others", len(got))
	}
}
