package topology

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"starling/gossip/state"
	"starling/ring"
)

const partitions = 128

// id returns the ID of member n.
func id(n int) ring.NodeID { return PlaceholderID(fmt.Sprintf("store of n%d", n)) }

func member(n int) state.Member {
	return state.Member{ID: id(n), Name: fmt.Sprintf("n%d", n), Weight: 100, State: state.Active}
}

func settings(replicas int) state.Settings {
	return state.Settings{
		Cluster:     [16]byte{1},
		Partitions:  partitions,
		Replicas:    uint32(replicas),
		HashVersion: state.HashVersion,
	}
}

// cluster returns a map of the given members with no transfers pending.
func cluster(t testing.TB, replicas int, members ...state.Member) state.Map {
	t.Helper()
	m := state.Map{Settings: settings(replicas)}
	for _, r := range members {
		m = m.With(r)
	}
	return settle(t, m)
}

// healthy returns a map of members 1 to n with no transfers pending.
func healthy(t testing.TB, replicas, n int) state.Map {
	t.Helper()
	members := make([]state.Member, n)
	for i := range members {
		members[i] = member(i + 1)
	}
	return cluster(t, replicas, members...)
}

// settle marks exactly the targets as in sync.
func settle(t testing.TB, m state.Map) state.Map {
	t.Helper()
	v := view(t, m)
	for _, r := range m.Members {
		r.InSync = nil
		for p := range v.Ring().Config().Partitions {
			if slices.Contains(v.Ring().Targets(p), r.ID) {
				r.InSync = r.InSync.With(p)
			}
		}
		m = m.With(r)
	}

	return m
}

func view(t testing.TB, m state.Map) *ring.View {
	t.Helper()
	v, err := m.View()
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func apply(t testing.TB, m state.Map, c Change) state.Map {
	t.Helper()
	after, err := Apply(m, c)
	if err != nil {
		t.Fatalf("Apply(%+v): %v", c, err)
	}
	return after
}

func planOf(t testing.TB, before, after state.Map, f Facts) Plan {
	t.Helper()
	p, err := NewPlan(before, after, f)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// node returns the plan's entry for a name.
func node(t testing.TB, p Plan, name string) NodePlan {
	t.Helper()
	i := slices.IndexFunc(p.Nodes, func(n NodePlan) bool { return n.Name == name })
	if i < 0 {
		t.Fatalf("the plan has no node %s: %+v", name, p.Nodes)
	}
	return p.Nodes[i]
}

// but returns a liveness function under which only the given members are down.
func but(down ...int) func(ring.NodeID) bool {
	return func(of ring.NodeID) bool {
		return !slices.ContainsFunc(down, func(n int) bool { return id(n) == of })
	}
}

// hintsFor describes a cluster in which every member holds hints for the given members.
func hintsFor(m state.Map, targets ...ring.NodeID) map[ring.NodeID][]ring.NodeID {
	hints := map[ring.NodeID][]ring.NodeID{}
	for _, r := range m.Members {
		hints[r.ID] = targets
	}
	return hints
}

// wantText checks that every fragment occurs in some text, and that every text contains some
// fragment.
func wantText(t testing.TB, texts []string, fragments ...string) {
	t.Helper()
	for _, f := range fragments {
		if !slices.ContainsFunc(texts, func(s string) bool { return strings.Contains(s, f) }) {
			t.Errorf("no sentence says %q:\n%s", f, strings.Join(texts, "\n"))
		}
	}

	for _, s := range texts {
		if !slices.ContainsFunc(fragments, func(f string) bool { return strings.Contains(s, f) }) {
			t.Errorf("unexpected sentence\n%s", s)
		}
	}
}

// randomMap returns a cluster with random states, zones, weights, in-sync bits and successors.
func randomMap(r *rand.Rand) state.Map {
	m := state.Map{Settings: settings(1 + r.IntN(5))}
	m.Settings.Partitions = 8
	names := 1 + r.IntN(8)
	zones := []string{"c", "a", "b"}
	if names%4 == 2 {
		zones[0] = "" // Some layouts are incomplete.
	}

	for n := range names {
		rec := member(n + 1)
		rec.State = state.Lifecycle(1 + r.IntN(4))
		rec.Zone = zones[r.IntN(3)]
		rec.Weight = uint32(50 + 50*r.IntN(3))

		for p := range 8 {
			if r.IntN(2) == 0 {
				rec.InSync = rec.InSync.With(p)
			}
		}

		if r.IntN(2) == 0 && rec.State == state.Removed {
			rec.Successor = id(1 + r.IntN(names))
		}
		m = m.With(rec)
	}

	return m
}

// randomChange draws a change, which may be impossible.
func randomChange(r *rand.Rand, m state.Map) (c Change) {
	c.Weights = map[ring.NodeID]uint32{}
	c.Zones = map[ring.NodeID]string{}
	for _, rec := range m.Members {
		if rec.State == state.Removed {
			continue
		}

		switch r.IntN(9) {
		case 0:
			c.Leave = append(c.Leave, rec.ID)
		case 1, 2:
			c.Remove = append(c.Remove, rec.ID)
		case 3:
			c.Replace = append(c.Replace, Replacement{rec.ID, NewMember{Name: fmt.Sprint("for ", rec.Name)}})
		case 4:
			c.Weights[rec.ID] = 200
		case 5:
			c.Zones[rec.ID] = "c"
		}
	}

	for n := range r.IntN(3) {
		c.Join = append(c.Join, NewMember{Name: fmt.Sprint("new ", n), Zone: []string{"", "a"}[r.IntN(2)]})
	}

	return c
}

// randomAlive returns a random liveness function. Like a failure detector, it reports unknown nodes
// as dead.
func randomAlive(r *rand.Rand, m state.Map) func(ring.NodeID) bool {
	up := map[ring.NodeID]bool{}
	for _, rec := range m.Members {
		up[rec.ID] = r.IntN(4) > 0
	}
	return func(id ring.NodeID) bool { return up[id] }
}

// rare lists seeds that produce rare cases.
var rare = []uint64{288}

// each runs check with many seeds.
func each(t *testing.T, check func(t *testing.T, r *rand.Rand)) {
	t.Helper()
	seeds := slices.Clone(rare)
	for seed := range uint64(200) {
		seeds = append(seeds, seed)
	}

	for _, seed := range seeds {
		check(t, rand.New(rand.NewPCG(seed, 5)))
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}
