package topology

import (
	"math/rand/v2"
	"slices"
	"testing"

	"starling/gossip/state"
	"starling/ring"
)

func TestSafeToStop(t *testing.T) {
	five := healthy(t, 3, 5)
	joining := apply(t, healthy(t, 3, 3), Change{Join: []NewMember{{Name: "n4"}}})
	newcomer := PlaceholderID("n4")
	leaving := apply(t, five, Change{Leave: []ring.NodeID{id(2)}})
	removed := apply(t, five, Change{Remove: []ring.NodeID{id(2)}})
	noHints := hintsFor(five)
	noHints[newcomer] = nil

	aliveBut := func(down ring.NodeID) func(ring.NodeID) bool {
		return func(id ring.NodeID) bool { return id != down }
	}

	for _, tc := range []struct {
		name  string
		m     state.Map
		id    ring.NodeID
		alive func(ring.NodeID) bool
		hints map[ring.NodeID][]ring.NodeID
		safe  bool
		kinds []string
		texts []string
	}{
		{"healthy", five, id(3), nil, noHints, true, nil, nil},
		{"a neighbour down", five, id(3), but(4), noHints, false, []string{KindQuorum},
			[]string{" partitions that need n3 could not be read and written at quorum without it, since n4 is down."}},
		{"two neighbours down", five, id(3), but(4, 5), noHints, false, []string{KindQuorum},
			[]string{"since n4 and n5 are down; 13 already have no quorum; for 13, no other owner is available."}},
		{"it is down", five, id(3), but(3), nil, true, []string{KindDown},
			[]string{"n3 is down already: stopping it changes nothing."}},
		{"it and another are down", five, id(3), but(3, 4), nil, true, []string{KindDown},
			[]string{" that it serves currently have no quorum."}},
		{
			"two zones, one node down", zoned(t), id(1), but(4), noHints, false,
			[]string{KindQuorum}, []string{"since n4 is down"},
		},
		{"two zones", zoned(t), id(1), nil, noHints, true, nil, nil},
		{
			"hints", five, id(3), nil, hintsFor(five, id(1)), false, []string{KindHints},
			[]string{"n3 has yet to deliver its hints for n1"},
		},
		{
			"hints not reported", five, id(3), nil, nil, false,
			[]string{KindUnknown}, []string{"It is not known whether n3 holds hints"},
		},
		{
			"one copy", healthy(t, 1, 3), id(3), nil, noHints, false,
			[]string{KindQuorum}, []string{"without it, since each has 1 replica; for "},
		},
		{
			"two copies", healthy(t, 2, 3), id(3), nil, noHints, false, []string{KindQuorum},
			[]string{"since each has 2 replicas and a majority requires both."},
		},
		{
			"two nodes",
			healthy(t, 3, 2),
			id(1),
			nil,
			noHints,
			false,
			[]string{KindQuorum},
			[]string{
				"128 of the 128 partitions that need n1 could not be read and written at quorum without it, " +
					"since each has 2 replicas",
			},
		},
		{
			"alone", healthy(t, 3, 1), id(1), nil, noHints, false, []string{KindQuorum},
			[]string{"n1 is the only member: without it nothing can be read or written."},
		},
		{"it joins", joining, newcomer, nil, noHints, false, []string{KindTransfer, KindTransfer},
			[]string{"n4 has 93 partitions still to bootstrap.", "n4 is joining: "}},
		{
			"another joins", joining, id(1), nil, noHints, false, []string{KindTransfer},
			[]string{"93 partitions of n1 are being copied to n4."},
		},
		{"another joins and is down", joining, id(1), aliveBut(newcomer), noHints, true, nil, nil},
		{"it leaves", leaving, id(2), nil, noHints, false, []string{KindTransfer, KindTransfer},
			[]string{" partitions of n2 are being copied to n1, n3, n4 and n5.", "n2 is leaving: "}},
		{
			"it is removed", removed, id(2), nil, noHints, true, []string{KindDown},
			[]string{"n2 has been removed and no longer serves any partition."},
		},
		{"unknown", five, id(9), nil, noHints, false, []string{KindUnknown}, []string{"No member has the ID "}},
		{
			"no cluster", state.Map{Members: five.Members}, id(1), nil, noHints,
			false, []string{KindUnknown}, []string{"Cannot compute the ring"},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := SafeToStop(tc.m, []ring.NodeID{tc.id}, Facts{Alive: tc.alive, HintTargets: tc.hints})
			var kinds, texts []string
			for _, r := range s.Reasons {
				kinds, texts = append(kinds, r.Kind), append(texts, r.Detail)
			}
			if s.Safe != tc.safe || !slices.Equal(kinds, tc.kinds) {
				t.Errorf("safe %v, kinds %q; want %v, %q", s.Safe, kinds, tc.safe, tc.kinds)
			}
			wantText(t, texts, tc.texts...)
		})
	}
}

// A stop is judged by the replicas that remain ("Restarting nodes safely" in
// docs/operate/membership.md). Members n and n+3 share a zone, and therefore no partition.
func TestSafeToStopJudgesRemainingReplicas(t *testing.T) {
	members := make([]state.Member, 6)
	for i := range members {
		members[i] = member(i + 1)
		members[i].Zone = []string{"a", "b", "c"}[i%3]
	}
	m := cluster(t, 3, members...)

	ids := func(numbers []int) (list []ring.NodeID) {
		for _, n := range numbers {
			list = append(list, id(n))
		}
		return list
	}

	for _, tc := range []struct {
		name               string
		stop, down, hinted []int
		safe               bool
		kinds              []string
	}{
		{"a zone", []int{3, 6}, nil, nil, true, nil},
		{"members of two zones", []int{1, 2}, nil, nil, false, []string{KindQuorum}},
		{"hints for a dead member", []int{3}, []int{6}, []int{6}, true, nil},
		{"a zone with a dead member", []int{3, 6}, []int{6}, []int{6}, true, []string{KindDown}},
		{"hints for a live member too", []int{3}, []int{6}, []int{1, 6}, false, []string{KindHints}},
		{"hints for a former member", []int{3}, nil, []int{9}, false, []string{KindHints}},
		{"hints for most owners", []int{3}, []int{5, 6}, []int{5, 6}, false, []string{KindQuorum, KindHints}},
	} {
		s := SafeToStop(m, ids(tc.stop), Facts{Alive: but(tc.down...), HintTargets: hintsFor(m, ids(tc.hinted)...)})

		hasKind := func(r Reason, kind string) bool { return r.Kind == kind }
		if s.Safe != tc.safe || !slices.EqualFunc(s.Reasons, tc.kinds, hasKind) {
			t.Errorf("%s: got %+v, want safe=%v and the kinds %q", tc.name, s, tc.safe, tc.kinds)
		}
	}
}

// zoned returns five nodes in two zones.
func zoned(t *testing.T) state.Map {
	members := make([]state.Member, 5)
	for i := range members {
		members[i] = member(i + 1)
		members[i].Zone = []string{"a", "b"}[i%2]
	}
	return cluster(t, 3, members...)
}

// An outgoing member keeps its vote in a partition until the owners have confirmed the release.
func TestSafeToStopOutgoingMember(t *testing.T) {
	m := apply(t, healthy(t, 3, 3), Change{Join: []NewMember{{Name: "n4"}}})
	m = bootstrap(t, m, PlaceholderID("n4"))
	reasons := SafeToStop(m, []ring.NodeID{id(1)}, Facts{HintTargets: hintsFor(m)}).Reasons
	if len(reasons) != 1 || reasons[0].Kind != KindTransfer ||
		reasons[0].Partitions != len(view(t, m).Outgoing(id(1))) {
		t.Errorf("reasons %+v", reasons)
	}
}

// bootstrap marks the member's pending partitions as in sync.
func bootstrap(t *testing.T, m state.Map, id ring.NodeID) state.Map {
	r, _ := m.Member(id)
	r.InSync = r.InSync.With(view(t, m).PendingFor(id)...)
	return m.With(r)
}

// TestSafeToStopMatchesModel stops members of random clusters and checks the remaining quorums.
func TestSafeToStopMatchesModel(t *testing.T) {
	safe, unsafe := 0, 0
	each(t, func(t *testing.T, r *rand.Rand) {
		m := randomMap(r)
		if r.IntN(3) > 0 {
			m = settle(t, m)
		}

		up := randomAlive(r, m)
		if r.IntN(2) == 0 {
			up = but()
		}

		for _, rec := range currentMembers(m) {
			if !up(rec.ID) {
				continue
			}

			s := SafeToStop(m, []ring.NodeID{rec.ID}, Facts{Alive: up, HintTargets: hintsFor(m)})
			broken, moving := modelStop(t, m, rec.ID, up)
			got := 0
			for _, reason := range s.Reasons {
				if reason.Kind == KindQuorum {
					got = reason.Partitions
				}
			}

			moving = moving || rec.State != state.Active
			if got != broken || s.Safe != (broken == 0 && !moving) {
				t.Errorf("%s: %+v; but %d partitions are without a quorum then, and data moves: %v",
					rec.Name, s, broken, moving)
			}

			if s.Safe {
				safe++
			} else {
				unsafe++
			}
		}
	})

	if safe < 20 || unsafe < 20 {
		t.Errorf("poor coverage: %d safe and %d unsafe clusters", safe, unsafe)
	}
}

// modelStop counts the member's partitions that lack a quorum once it stops, and reports whether it
// takes part in a transfer.
func modelStop(t *testing.T, m state.Map, id ring.NodeID, up func(ring.NodeID) bool) (broken int, moving bool) {
	v := view(t, m)
	for p := range v.Ring().Config().Partitions {
		pl := v.Placement(p)
		if !slices.Contains(pl.Replicas(), id) {
			continue
		}
		moving = moving || slices.ContainsFunc(pl.Pending, up) || slices.Contains(pl.Outgoing, id)
		if pl.IsWriter(id) && !hasQuorum(v, pl, func(of ring.NodeID) bool { return of != id && up(of) }) {
			broken++
		}
	}

	if len(currentMembers(m)) == 1 {
		broken = v.Ring().Config().Partitions
	}
	return broken, moving
}
