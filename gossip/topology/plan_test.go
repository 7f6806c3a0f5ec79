package topology

import (
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"starling/gossip/state"
	"starling/ring"
)

// size returns an arbitrary size for a partition.
func size(p int) int64 { return int64(1000 + 7*p) }

// modelNode computes one member's entry of a plan naively, partition by partition.
func modelNode(before, after *ring.View, was state.Member, n NodePlan) NodePlan {
	want := NodePlan{ID: n.ID, Name: n.Name, State: n.State, Down: n.Down, BytesSent: n.BytesSent}
	for p := range before.Ring().Config().Partitions {
		if slices.Contains(before.Ring().Targets(p), n.ID) {
			want.PartitionsBefore++
		}

		target := slices.Contains(after.Ring().Targets(p), n.ID)
		if target {
			want.PartitionsAfter++
		}

		switch has := was.InSync.Get(p); {
		case target && !has:
			want.ReplicasIn++
			want.BytesIn += size(p)
		case !target && has:
			want.ReplicasOut++
			want.BytesOut += size(p)
		}
	}

	return want
}

// If fewer than N members remain, owners release their votes one at a time. The plan describes the
// final state.
func TestPlanShrinkInZones(t *testing.T) {
	members := make([]state.Member, 5)
	for i, zone := range []string{"a", "a", "a", "b", "c"} {
		members[i] = member(i + 1)
		members[i].Zone = zone
	}

	m := cluster(t, 5, members...)
	p := planOf(t, m, apply(t, m, Change{Leave: []ring.NodeID{id(2), id(3)}}), Facts{})
	was, will := (FaultTolerance{2, 0}), (FaultTolerance{1, 1})
	if p.ToleranceBefore != was || p.ToleranceAfter != will {
		t.Errorf("survives %+v, then %+v; want %+v, then %+v", p.ToleranceBefore, p.ToleranceAfter, was, will)
	}
}

// modelNodes covers every node that is a member before or after the change.
func modelNodes(before, after state.Map) map[ring.NodeID]bool {
	ids := map[ring.NodeID]bool{}
	for _, r := range append(currentMembers(before), currentMembers(after)...) {
		ids[r.ID] = true
	}
	return ids
}

// modelVerdict counts replicas naively, partition by partition.
func modelVerdict(before, after state.Map, up func(ring.NodeID) bool) (v RemovalImpact) {
	for p := range int(before.Settings.Partitions) {
		had, has, reachable := 0, 0, 0
		for _, r := range before.Members {
			if r.InSync.Get(p) {
				had++
			}
		}

		for _, r := range after.Members {
			if r.InSync.Get(p) {
				has++
				if up(r.ID) {
					reachable++
				}
			}
		}

		switch {
		case has == had:
		case has == 0:
			v.Lost = append(v.Lost, p)
		case has < int(before.Settings.Replicas)/2+1:
			v.AtRisk = append(v.AtRisk, p)
		case reachable == 0:
			v.Unreachable = append(v.Unreachable, p)
		}
	}

	return v
}

// TestPlanMatchesModel compares plans of random changes of random clusters with a naive model.
func TestPlanMatchesModel(t *testing.T) {
	planned, refused := 0, 0
	each(t, func(t *testing.T, r *rand.Rand) {
		before := randomMap(r)
		if r.IntN(2) == 0 {
			before = settle(t, before)
		}

		up := randomAlive(r, before)
		after, err := Apply(before, randomChange(r, before))
		if err != nil {
			if !errors.Is(err, ErrChange) {
				t.Errorf("Apply: %v", err)
			}
			refused++
			return
		}

		planned++
		f := Facts{Bytes: size, Alive: up, BytesPerSecond: 1000}
		plan := planOf(t, before, after, f)
		checkPlan(t, before, after, up, plan)
		if again := planOf(t, before, after, f); !reflect.DeepEqual(plan, again) {
			t.Errorf("another plan of the same change:\n%+v\n%+v", plan, again)
		}
	})

	if planned < 60 || refused == 0 {
		t.Errorf("poor coverage: %d plans and %d rejections", planned, refused)
	}
}

func checkPlan(t *testing.T, before, after state.Map, up func(ring.NodeID) bool, plan Plan) {
	vb, va := view(t, before), view(t, after)
	if want := len(modelNodes(before, after)); len(plan.Nodes) != want {
		t.Errorf("%d nodes, want %d", len(plan.Nodes), want)
	}

	sum := Plan{}
	sent := int64(0)
	for _, n := range plan.Nodes {
		was, known := before.Member(n.ID)
		if known && was.State == state.Removed {
			t.Errorf("%s was removed before", n.Name)
		}
		if want := modelNode(vb, va, was, n); n != want {
			t.Errorf("node %+v\nwant %+v", n, want)
		}
		if n.Down && n.BytesSent > 0 {
			t.Errorf("%s is down and sends %d bytes", n.Name, n.BytesSent)
		}

		sum.Replicas += n.ReplicasIn
		sum.Bytes += n.BytesIn
		sent += n.BytesSent
	}

	if sum.Replicas != plan.Replicas || sum.Bytes != plan.Bytes {
		t.Errorf("%d copies of %d bytes, but the members get %d of %d",
			plan.Replicas, plan.Bytes, sum.Replicas, sum.Bytes)
	}
	if want := modelSent(va, before, up); sent != want {
		t.Errorf("%d bytes are sent, want %d", sent, want)
	}

	v := RemovalImpact{plan.Lost, plan.AtRisk, plan.Unreachable}
	if want := modelVerdict(before, after, up); !reflect.DeepEqual(v, want) {
		t.Errorf("verdict %+v, want %+v", v, want)
	}
	if want := modelSurvives(vb, up); want != plan.ToleranceBefore {
		t.Errorf("survives %+v before, want %+v", plan.ToleranceBefore, want)
	}

	isUp := newUp(before, up)
	if want := modelSurvives(view(t, played(t, after, isUp)), isUp); want != plan.ToleranceAfter {
		t.Errorf("survives %+v after, want %+v", plan.ToleranceAfter, want)
	}
}

// newUp extends the liveness function up, so that all new nodes are alive.
func newUp(before state.Map, up func(ring.NodeID) bool) func(ring.NodeID) bool {
	return func(id ring.NodeID) bool {
		_, known := before.Member(id)
		return !known || up(id)
	}
}

// played advances the transfers of the live members step by step, until no step is possible.
func played(t *testing.T, m state.Map, up func(ring.NodeID) bool) state.Map {
	for {
		next, ok := step(view(t, m), m, up)
		if !ok {
			return m
		}
		m = next
	}
}

// step returns the map after one pending node has set its in-sync bit, or one outgoing node has
// cleared its bit.
func step(v *ring.View, m state.Map, up func(ring.NodeID) bool) (state.Map, bool) {
	for p := range v.Ring().Config().Partitions {
		pl := v.Placement(p)
		confirmed := 0
		for _, id := range pl.Owners {
			if up(id) {
				confirmed++
			}
		}

		for _, id := range pl.Pending {
			again := len(pl.Owners) == 0 && m.HasForcedRemoval() &&
				!slices.ContainsFunc(pl.Pending, func(id ring.NodeID) bool { return !up(id) })
			if up(id) && (confirmed > len(pl.Owners)/2 || again) {
				r, _ := m.Member(id)
				r.InSync = r.InSync.With(p)
				return m.With(r), true
			}
		}

		n := int(m.Settings.Replicas)
		canRelease := confirmed == len(pl.Owners) || confirmed == n-1 && confirmed > n/2
		for _, id := range pl.Outgoing {
			if up(id) && canRelease {
				r, _ := m.Member(id)
				r.InSync = r.InSync.Without(p)
				return m.With(r), true
			}
		}
	}

	return m, false
}

// modelSent returns the size of the replicas that can be transferred now.
func modelSent(after *ring.View, before state.Map, up func(ring.NodeID) bool) (bytes int64) {
	isUp := newUp(before, up)
	for p := range after.Ring().Config().Partitions {
		pl := after.Placement(p)
		owners := 0
		for _, id := range pl.Owners {
			if isUp(id) {
				owners++
			}
		}

		for _, id := range pl.Pending {
			if isUp(id) && owners > len(pl.Owners)/2 {
				bytes += size(p)
			}
		}
	}

	return bytes
}

func TestPlan(t *testing.T) {
	const mb = 1 << 20
	facts := func(down ...int) Facts {
		return Facts{Bytes: func(int) int64 { return 3 * mb }, Alive: but(down...), BytesPerSecond: mb}
	}

	five := healthy(t, 3, 5)
	for _, tc := range []struct {
		name          string
		before        state.Map
		change        Change
		down          []int
		moves         bool
		was, will     FaultTolerance
		lost, atRisk  bool
		wantFragments []string
	}{
		{name: "nothing", before: five, was: FaultTolerance{1, 0}, will: FaultTolerance{1, 0}},
		{
			name:   "a join",
			before: five,
			change: Change{Join: []NewMember{{Name: "n6"}}},
			moves:  true,
			was:    FaultTolerance{1, 0},
			will:   FaultTolerance{1, 0},
			wantFragments: []string{
				"The numbers are an estimate: which partitions n6 gets depends on the ID that its store will generate.",
			},
		},
		{
			name:   "two joins",
			before: healthy(t, 3, 3),
			change: Change{Join: []NewMember{{Name: "n4"}, {Name: "n5"}}},
			moves:  true,
			was:    FaultTolerance{1, 0},
			will:   FaultTolerance{1, 0},
			wantFragments: []string{
				"which partitions n4 and n5 get depends on the IDs that their stores will generate.",
			},
		},
		{
			name:   "the second node",
			before: healthy(t, 3, 1),
			change: Change{Join: []NewMember{{Name: "n2"}}},
			moves:  true,
			wantFragments: []string{
				"2 members remain for a replication factor of 3: " +
					"partitions have only 2 replicas until more members join.",
				"estimate",
			},
		},
		{
			name:          "the third node",
			before:        healthy(t, 3, 2),
			change:        Change{Join: []NewMember{{Name: "n3"}}},
			moves:         true,
			will:          FaultTolerance{1, 0},
			wantFragments: []string{"estimate"},
		},
		{
			name:   "a leave",
			before: five,
			change: Change{Leave: []ring.NodeID{id(2)}},
			moves:  true,
			was:    FaultTolerance{1, 0},
			will:   FaultTolerance{1, 0},
		},
		{
			name:   "two leaves",
			before: five,
			change: Change{Leave: []ring.NodeID{id(2), id(5)}},
			moves:  true,
			was:    FaultTolerance{1, 0},
			will:   FaultTolerance{1, 0},
		},
		{
			name:   "a leave below N",
			before: healthy(t, 3, 3),
			change: Change{Leave: []ring.NodeID{id(2)}},
			was:    FaultTolerance{1, 0},
			wantFragments: []string{
				"2 members remain for a replication factor of 3",
				"Afterwards the cluster tolerates the failure of no member; it currently tolerates 1.",
			},
		},
		{
			name:   "two leaves below N",
			before: healthy(t, 5, 5),
			change: Change{Leave: []ring.NodeID{id(2), id(4)}},
			was:    FaultTolerance{2, 0},
			will:   FaultTolerance{1, 0},
			wantFragments: []string{
				"3 members remain for a replication factor of 5",
				"Afterwards the cluster tolerates the failure of 1 member; it currently tolerates 2.",
			},
		},
		{
			name:          "a leave of a down member",
			before:        five,
			change:        Change{Leave: []ring.NodeID{id(2)}},
			down:          []int{2},
			moves:         true,
			wantFragments: []string{"n2 is down and cannot hand off data: the leave waits until it is back."},
		},
		{
			name:   "a removal",
			before: five,
			change: Change{Remove: []ring.NodeID{id(2)}},
			down:   []int{2},
			moves:  true,
			will:   FaultTolerance{1, 0},
		},
		{
			name:   "a removal of a live member",
			before: five,
			change: Change{Remove: []ring.NodeID{id(2)}},
			moves:  true,
			was:    FaultTolerance{1, 0},
			will:   FaultTolerance{1, 0},
			wantFragments: []string{
				"n2 is up: let it leave instead, so that it can hand off data that no other member has.",
				"tolerates the failure of no member; it currently tolerates 1",
			},
		},
		{
			name:   "two removals",
			before: five,
			change: Change{Remove: []ring.NodeID{id(2), id(5)}},
			down:   []int{2, 5},
			moves:  true,
			atRisk: true,
			was:    FaultTolerance{-1, -1},
			will:   FaultTolerance{1, 0},
			wantFragments: []string{
				"no majority of in-sync replicas until re-replicated: writes acknowledged only by n2 and n5 are lost",
				"will be in doubt",
			},
		},
		{
			name:   "three removals",
			before: five,
			change: Change{Remove: []ring.NodeID{id(2), id(5), id(1)}},
			down:   []int{1, 2, 5},
			moves:  true,
			atRisk: true,
			lost:   true,
			was:    FaultTolerance{-1, -1},
			wantFragments: []string{
				"with n1, n2 and n5: the data is lost, except for anything in hints and partial replicas (partitions ",
				"no majority of in-sync replicas",
				"will be in doubt",
				"2 members remain",
			},
		},
		{
			name:   "a removal while another is down",
			before: five,
			change: Change{Remove: []ring.NodeID{id(2)}},
			down:   []int{2, 3},
			moves:  true,
			was:    FaultTolerance{-1, -1},
			will:   FaultTolerance{-1, -1},
			wantFragments: []string{
				" to it wait",
				"too few members are available to confirm and send the data: n3 is down.",
				"Afterwards some partitions still cannot",
			},
		},
		{
			name:   "a join while one is down",
			before: five,
			change: Change{Join: []NewMember{{Name: "n6"}}},
			down:   []int{3},
			moves:  true,
			wantFragments: []string{
				"n3 is down: it cannot hand over 18 partitions",
				"n3 is down and counted as failed when computing fault tolerance.",
				"estimate",
			},
		},
		{
			name:   "a replacement",
			before: five,
			change: Change{Replace: []Replacement{{id(2), NewMember{Name: "n2"}}}},
			down:   []int{2},
			moves:  true,
			will:   FaultTolerance{1, 0},
		},
		{
			name:   "a smaller successor",
			before: five,
			change: Change{Replace: []Replacement{{id(2), NewMember{Name: "n6", Weight: 50, Zone: "a"}}}},
			down:   []int{2},
			moves:  true,
			will:   FaultTolerance{1, 0},
			wantFragments: []string{
				`n6 (zone "a", weight 50) differs from n2 (zone "", weight 100): more data will move than n2 held.`,
			},
		},
		{
			name:          "a successor that has data",
			before:        five,
			change:        Change{Replace: []Replacement{{id(2), NewMember{Name: "n4"}}}},
			down:          []int{2},
			moves:         true,
			will:          FaultTolerance{1, 0},
			wantFragments: []string{"n4 is already a target of "},
		},
		{
			name:          "one copy",
			before:        healthy(t, 1, 3),
			change:        Change{Remove: []ring.NodeID{id(2)}},
			down:          []int{2},
			moves:         true,
			lost:          true,
			was:           FaultTolerance{-1, -1},
			wantFragments: []string{"the data is lost", "will be in doubt"},
		},
		{
			name:   "one replica, while a target is down",
			before: healthy(t, 1, 3),
			change: Change{Remove: []ring.NodeID{id(2)}},
			down:   []int{2, 3},
			moves:  true,
			lost:   true,
			was:    FaultTolerance{-1, -1},
			will:   FaultTolerance{-1, -1},
			wantFragments: []string{
				"the data is lost",
				"will be in doubt",
				" to it wait",
				"it cannot hand over 1 partition",
				"1 transfer cannot start now",
				"Afterwards some partitions still cannot",
			},
		},
		{
			name:   "two replicas, while a target is down",
			before: healthy(t, 2, 4),
			change: Change{Remove: []ring.NodeID{id(1), id(2)}},
			down:   []int{1, 2, 3},
			moves:  true,
			lost:   true,
			atRisk: true,
			was:    FaultTolerance{-1, -1},
			will:   FaultTolerance{-1, -1},
			wantFragments: []string{"the data is lost", "no majority of in-sync replicas", "will be in doubt",
				" to it wait",
				"too few members are available to confirm and send the data: n3 is down",
				"Afterwards some partitions still cannot"},
		},
		{
			name:   "lost but not abandoned",
			before: held(healthy(t, 1, 3), all()[1:], nil, nil),
			moves:  true,
			was:    FaultTolerance{-1, -1},
			will:   FaultTolerance{-1, -1},
			wantFragments: []string{
				"1 partition has no in-sync replica on any member",
				"there is no in-sync replica, and no forced removal has accepted the loss",
				"transfers still outstanding from earlier changes",
				"Afterwards some partitions still cannot",
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := planOf(t, tc.before, apply(t, tc.before, tc.change), facts(tc.down...))
			if p.ToleranceBefore != tc.was || p.ToleranceAfter != tc.will {
				t.Errorf("survives %+v, then %+v; want %+v, then %+v",
					p.ToleranceBefore, p.ToleranceAfter, tc.was, tc.will)
			}
			if (len(p.Lost) > 0) != tc.lost || (len(p.AtRisk) > 0) != tc.atRisk {
				t.Errorf("lost %v, at risk %v; want any: %v, %v", p.Lost, p.AtRisk, tc.lost, tc.atRisk)
			}
			if (p.Replicas > 0) != tc.moves || (p.Partitions > 0) != tc.moves || (p.Bytes > 0) != tc.moves {
				t.Errorf("%d copies of %d partitions, %d bytes; want any: %v",
					p.Replicas, p.Partitions, p.Bytes, tc.moves)
			}
			wantText(t, p.Warnings, tc.wantFragments...)
		})
	}
}

// The remaining member of a zone copies its snapshots from the member that leaves that zone.
func TestPlanSendsWithinTheZone(t *testing.T) {
	members := make([]state.Member, 4)
	for i, zone := range []string{"a", "a", "b", "c"} {
		members[i] = member(i + 1)
		members[i].Zone = zone
	}

	m := cluster(t, 3, members...)
	p := planOf(t, m, apply(t, m, Change{Leave: []ring.NodeID{id(1)}}), Facts{Bytes: size})
	if sent := node(t, p, "n1").BytesSent; sent != p.Bytes {
		t.Errorf("n1 sends %d of %d bytes, want all", sent, p.Bytes)
	}
}
