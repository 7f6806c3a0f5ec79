package topology

import (
	"math/rand/v2"
	"slices"
	"testing"

	"starling/gossip/state"
	"starling/ring"
)

// hasQuorum restates the rule of package ring. A read needs a majority of the owners. A write needs
// one more vote for each other writer, except for one that would be added to an even number of
// owners of which a majority is up.
func hasQuorum(v *ring.View, pl ring.Placement, up func(ring.NodeID) bool) bool {
	count := func(ids []ring.NodeID) (n int) {
		for _, id := range ids {
			if up(id) {
				n++
			}
		}
		return n
	}

	w := len(pl.Owners)/2 + 1
	extra := len(pl.Writers()) - len(pl.Owners)
	if v.IsUnderReplicated(pl.Partition) && len(pl.Owners)%2 == 0 {
		extra--
	}
	return count(pl.Owners) >= w && count(pl.Writers()) >= w+extra
}

// toleratesFailures reports whether all partitions keep a quorum under every combination of n
// failures.
func toleratesFailures(
	v *ring.View, things []string, of func(ring.NodeID) string, up func(ring.NodeID) bool, n int,
) bool {
	var failed []string
	var try func(from int) bool
	try = func(from int) bool {
		if len(failed) == n {
			left := func(id ring.NodeID) bool { return up(id) && !slices.Contains(failed, of(id)) }
			for p := range v.Ring().Config().Partitions {
				if !hasQuorum(v, v.Placement(p), left) {
					return false
				}
			}
			return true
		}

		for i := from; i < len(things); i++ {
			failed = append(failed, things[i])
			ok := try(i + 1)
			failed = failed[:len(failed)-1]
			if !ok {
				return false
			}
		}

		return true
	}

	return try(0)
}

// most returns the largest number of failures that the view tolerates.
func most(v *ring.View, things []string, of func(ring.NodeID) string, up func(ring.NodeID) bool) int {
	for n := range len(things) + 1 {
		if !toleratesFailures(v, things, of, up, n) {
			return n - 1
		}
	}
	return len(things)
}

// modelSurvives computes the fault tolerance by exhaustive search.
func modelSurvives(v *ring.View, up func(ring.NodeID) bool) FaultTolerance {
	zone := map[ring.NodeID]string{}
	var nodes, zones []string
	for _, m := range v.Ring().Members() {
		zone[m.ID] = m.Zone
		if up(m.ID) {
			nodes = append(nodes, m.ID.String())
			if !slices.Contains(zones, m.Zone) {
				zones = append(zones, m.Zone)
			}
		}
	}

	return FaultTolerance{
		Nodes: most(v, nodes, ring.NodeID.String, up),
		Zones: most(v, zones, func(id ring.NodeID) string { return zone[id] }, up),
	}
}

func TestFaultToleranceMatchesModel(t *testing.T) {
	seen := map[FaultTolerance]int{}
	each(t, func(t *testing.T, r *rand.Rand) {
		m := randomMap(r)
		if r.IntN(2) == 0 {
			m = settle(t, m) // Otherwise few clusters would tolerate any failure.
		}

		v := view(t, m)
		up := randomAlive(r, m)
		if r.IntN(2) == 0 {
			up = but()
		}

		got := faultTolerance(v, up)
		want := modelSurvives(v, up)
		if got != want {
			t.Errorf("survives %+v, want %+v", got, want)
		}
		seen[got]++
	})

	for _, f := range []FaultTolerance{{-1, -1}, {0, 0}, {1, 0}, {1, 1}} {
		if seen[f] == 0 {
			t.Errorf("no cluster tolerates %+v: %v", f, seen)
		}
	}
}

func TestFaultTolerance(t *testing.T) {
	inZone := func(n int, zone string) (r state.Member) {
		r = member(n)
		r.Zone = zone
		return r
	}

	for _, tc := range []struct {
		name     string
		replicas int
		members  []state.Member
		down     []int
		want     FaultTolerance
	}{
		{
			"five of three",
			3,
			[]state.Member{member(1), member(2), member(3), member(4), member(5)},
			nil,
			FaultTolerance{1, 0},
		},
		{
			"five of five",
			5,
			[]state.Member{member(1), member(2), member(3), member(4), member(5)},
			nil,
			FaultTolerance{2, 0},
		},
		{
			"one down",
			3,
			[]state.Member{member(1), member(2), member(3), member(4), member(5)},
			[]int{4},
			FaultTolerance{0, 0},
		},
		{
			"two down",
			3,
			[]state.Member{member(1), member(2), member(3), member(4), member(5)},
			[]int{4, 1},
			FaultTolerance{-1, -1},
		},
		{"one copy", 1, []state.Member{member(1), member(2)}, nil, FaultTolerance{0, 0}},
		{"two copies", 2, []state.Member{member(1), member(2), member(3)}, nil, FaultTolerance{0, 0}},
		{"alone", 3, []state.Member{member(1)}, nil, FaultTolerance{0, 0}},
		{
			"two zones",
			3,
			[]state.Member{inZone(1, "a"), inZone(2, "a"), inZone(3, "b"), inZone(4, "b")},
			nil,
			FaultTolerance{1, 0},
		},
		{
			"three zones",
			3,
			[]state.Member{inZone(1, "a"), inZone(2, "b"), inZone(3, "c"), inZone(4, "c")},
			nil,
			FaultTolerance{1, 1},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := faultTolerance(view(t, cluster(t, tc.replicas, tc.members...)), but(tc.down...)); got != tc.want {
				t.Errorf("survives %+v, want %+v", got, tc.want)
			}
		})
	}
}
