package ring

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"math/rand/v2"
	"testing"
)

// names returns n member IDs from a name set. Different sets are disjoint.
func names(set, n int) []NodeID {
	ids := make([]NodeID, n)
	for i := range ids {
		sum := sha256.Sum256(fmt.Appendf(nil, "set %d node %d", set, i))
		copy(ids[i][:], sum[:])
	}
	return ids
}

// equals returns n members with the default weight and no zones.
func equals(set, n int) []Member {
	members := make([]Member, n)
	for i, id := range names(set, n) {
		members[i] = Member{ID: id, Weight: 100}
	}
	return members
}

func mustNew(t testing.TB, cfg Config, members []Member) *Ring {
	t.Helper()
	r, err := New(cfg, members)
	if err != nil {
		t.Fatalf("New(%+v, %d members): %v", cfg, len(members), err)
	}
	return r
}

// randomCluster returns a random configuration and members with zones and weights, some of them
// draining.
func randomCluster(rng *rand.Rand) (Config, []Member) {
	cfg := Config{Partitions: 1 << rng.IntN(9), Replicas: 1 + rng.IntN(MaxReplicas)}
	members := equals(rng.IntN(1<<30), rng.IntN(20))
	zones := 1 + rng.IntN(6)
	allHaveZones := rng.IntN(2) == 0
	oneIn := 1 + rng.IntN(6)
	for i := range members {
		m := &members[i]
		if rng.IntN(2) == 0 || allHaveZones {
			m.Zone = fmt.Sprint("z", rng.IntN(zones))
		}
		if rng.IntN(2) == 0 {
			m.Weight = 1 + rng.Uint32N(1000)
		}
		m.Draining = rng.IntN(oneIn) == 0 && oneIn > 1
	}

	return cfg, members
}

// eachCluster runs check on many random clusters.
func eachCluster(t *testing.T, check func(t *testing.T, rng *rand.Rand, cfg Config, members []Member)) {
	for seed := range uint64(150) {
		rng := rand.New(rand.NewPCG(seed, 0))
		cfg, members := randomCluster(rng)
		check(t, rng, cfg, members)
		if t.Failed() {
			t.Fatalf("seed %d: %+v, members %+v", seed, cfg, members)
		}
	}
}

// Order iterates over the preference list of partition p: first the targets, then all other members
// by rank, including draining members.
func (r *Ring) Order(p int) iter.Seq[NodeID] {
	return func(yield func(NodeID) bool) {
		for _, i := range r.row(p) {
			if !yield(r.ids[i]) {
				return
			}
		}
	}
}
