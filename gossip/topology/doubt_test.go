package topology

import (
	"slices"
	"strings"
	"testing"

	"starling/gossip/state"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
)

// A plan mentions accept-loss exactly if the change will require it (docs/operate/membership.md).
func TestPlanOfPartitionsInDoubt(t *testing.T) {
	remove := func(members ...int) (c Change) {
		for _, n := range members {
			c.Remove = append(c.Remove, id(n))
		}
		return c
	}
	leave := Change{Leave: []ring.NodeID{id(2)}}

	five := healthy(t, 3, 5)
	oneRemoved := apply(t, five, remove(5))
	zoned := five
	for n := range 6 {
		r := member(n + 1)
		r.Zone = string(rune('a' + n%3))
		zoned = zoned.With(r)
	}
	zoned = settle(t, zoned)

	// shared returns the partitions for which all the given members are in sync.
	shared := func(m state.Map, members ...int) (parts []int) {
		for pl := range view(t, m).Placements() {
			if !slices.ContainsFunc(members, func(n int) bool { return !slices.Contains(pl.Owners, id(n)) }) {
				parts = append(parts, pl.Partition)
			}
		}
		return parts
	}
	all := shared(five)

	for name, tc := range map[string]struct {
		before state.Map
		change Change
		want   []int
	}{
		"one member":               {five, remove(5), nil},
		"two members":              {five, remove(4, 5), shared(five, 4, 5)},
		"two of three members":     {healthy(t, 3, 3), remove(2, 3), all},
		"one of two members":       {healthy(t, 3, 2), remove(2), nil},
		"two of five replicas":     {healthy(t, 5, 5), remove(4, 5), all},
		"two members of one zone":  {zoned, remove(1, 4), nil},
		"members of two zones":     {zoned, remove(1, 2), shared(zoned, 1, 2)},
		"before the first repair":  {oneRemoved, remove(4), shared(five, 4, 5)},
		"after the first repair":   {settle(t, oneRemoved), remove(4), nil},
		"already in doubt":         {apply(t, five, remove(4, 5)), Change{}, nil},
		"leave after one removal":  {apply(t, healthy(t, 3, 3), remove(3)), leave, nil},
		"leave after two removals": {apply(t, settle(t, apply(t, healthy(t, 3, 4), remove(4))), remove(3)), leave, all},
		"removal with a replacement": {
			five,
			Change{Remove: []ring.NodeID{id(4)}, Replace: []Replacement{{id(5), NewMember{Name: "n6"}}}},
			shared(five, 4, 5),
		},
	} {
		t.Run(name, func(t *testing.T) {
			for buckets := range 2 {
				before := tc.before
				if buckets > 0 {
					linearizable := bucket.Properties{Mode: datatype.Linearizable}
					before.Buckets = bucket.Registry{bucket.Record{Name: "locks"}.Declare(linearizable, id(1))}
				}

				p := planOf(t, before, apply(t, before, tc.change), Facts{})
				if !slices.Equal(p.InDoubt, tc.want) {
					t.Fatalf("partitions %v are in doubt, want %v", p.InDoubt, tc.want)
				}

				warnings, isBlocked := strings.Join(p.Warnings, "\n"), tc.want != nil && buckets > 0
				if strings.Contains(warnings, "accept-loss") != (tc.want != nil) ||
					strings.Contains(warnings, "are unavailable") != isBlocked || (p.BlockedBuckets > 0) != isBlocked {
					t.Errorf("%d of %d buckets are blocked; warnings:\n%s", p.BlockedBuckets, buckets, warnings)
				}
			}
		})
	}
}
