package ring

import (
	"fmt"
	"math"
	"testing"

	"starling/internal/skiptest"
)

// least returns the smallest partition count for which the bounds are guaranteed.
func least(nodes int) int {
	q := 1
	for q < 12*nodes {
		q *= 2
	}
	return q
}

// loads returns the highest and the lowest load of a ring of equal members, as multiples of the
// fair share.
func loads(r *Ring) (highest, lowest float64) {
	fair := fairShare(r)
	highest = 0
	lowest = math.Inf(1)
	for _, m := range r.Members() {
		highest = max(highest, float64(r.Load(m.ID))/fair)
		lowest = min(lowest, float64(r.Load(m.ID))/fair)
	}
	return highest, lowest
}

func fairShare(r *Ring) float64 {
	nodes := len(r.members)
	return float64(r.cfg.Partitions*min(r.cfg.Replicas, nodes)) / float64(nodes)
}

// gained returns the number of replicas that nodes must fetch when the ring changes.
func gained(from, to *Ring) int {
	copies := 0
	for _, m := range Diff(from, to) {
		copies += len(m.Added)
	}
	return copies
}

func checkLoads(t *testing.T, r *Ring) {
	t.Helper()
	fair := fairShare(r)
	highest, lowest := loads(r)
	if most := max(1.10, math.Ceil(fair)/fair); highest > most {
		t.Errorf("%+v, %d nodes: the highest load is %.4f of the fair share, want at most %.4f",
			r.cfg, len(r.members), highest, most)
	}
	if lowest < 0.7 {
		t.Errorf("%+v, %d nodes: the lowest load is %.4f of the fair share, want at least 0.7",
			r.cfg, len(r.members), lowest)
	}
}

// TestLoadBounds checks invariant 4 for cluster sizes up to 200, mostly at the fewest partitions
// for which it is guaranteed.
func TestLoadBounds(t *testing.T) {
	skiptest.Slow(t)

	for nodes := 1; nodes <= 60; nodes += 1 + nodes/12 {
		for set := range max(1, 12/nodes) {
			checkLoads(t, mustNew(t, Config{least(nodes), 3}, equals(1000*nodes+set, nodes)))
		}
	}

	for _, replicas := range []int{1, 2, 5, 7} {
		for nodes := 1; nodes <= 42; nodes += 1 + nodes/3 {
			checkLoads(t, mustNew(t, Config{least(nodes), replicas}, equals(nodes, nodes)))
		}
	}

	for _, c := range []struct{ partitions, nodes int }{
		{1024, 9}, {4096, 5}, {1024, 77}, {1024, 84}, {1024, 85}, {2048, 86}, {2048, 128}, {2048, 170}, {4096, 200},
	} {
		checkLoads(t, mustNew(t, Config{c.partitions, 3}, equals(c.nodes, c.nodes)))
	}
}

// ratios returns the average data moved when a cluster of the given size gains a member, and when
// it loses one again. Each is a multiple of the minimum, which is the share of the joining or
// leaving node.
func ratios(t *testing.T, cfg Config, nodes, sets int) (join, leave float64) {
	var joinMoved, joinLeast, leaveMoved, leaveLeast int
	for set := range sets {
		members := equals(1000*nodes+set, nodes+1)
		large := mustNew(t, cfg, members)
		before := mustNew(t, cfg, members[:nodes])
		after := mustNew(t, cfg, members[1:])
		joinMoved += gained(before, large)
		joinLeast += large.Load(members[nodes].ID)
		leaveMoved += gained(large, after)
		leaveLeast += large.Load(members[0].ID)
	}

	return float64(joinMoved) / float64(joinLeast), float64(leaveMoved) / float64(leaveLeast)
}

// TestMembershipChangesMoveFewPartitions checks invariant 5. The limits allow for the variance of
// averaging over few name sets.
func TestMembershipChangesMoveFewPartitions(t *testing.T) {
	for _, c := range []struct {
		nodes, sets int
		limit       float64
	}{{3, 4, 1.01}, {10, 4, 1.02}, {20, 3, 1.03}, {21, 8, 1.15}, {35, 3, 1.20}, {41, 4, 1.40}} {
		join, leave := ratios(t, Config{512, 3}, c.nodes, c.sets)
		if join > c.limit || leave > c.limit {
			t.Errorf(
				"512 partitions, %d nodes: a join moves %.3f and a leave %.3f of the least possible, want at most %.2f",
				c.nodes, join, leave, c.limit)
		}
	}
}

// Unequal weights do not cause many more moves.
func TestMovesByWeight(t *testing.T) {
	weigh := func(members []Member) []Member {
		for i := range members {
			members[i].Weight = []uint32{100, 100, 400}[i%3]
		}
		return members
	}

	moved, least := 0, 0
	for set := range 8 {
		members := weigh(equals(set, 9))
		large := mustNew(t, Config{512, 3}, members)
		moved += gained(mustNew(t, Config{512, 3}, members[:8]), large)
		least += large.Load(members[8].ID)
	}

	if ratio := float64(moved) / float64(least); ratio > 1.15 {
		t.Errorf("a join of a heavy node moves %.3f of the least possible", ratio)
	}
}

func TestPartitionsFor(t *testing.T) {
	for members := 2; members <= MaxMembers; members++ {
		q := PartitionsFor(members)
		enough := (Config{q, 1}).MaxBalancedMembers()
		half := (Config{q / 2, 1}).MaxBalancedMembers()
		if enough < members || half >= members {
			t.Fatalf("%d members: %d partitions serve %d, and half as many %d", members, q, enough, half)
		}
	}

	if got := (Config{1024, 3}).MaxBalancedMembers(); got != 85 {
		t.Errorf("the defaults serve %d members, and the documentation says 85", got)
	}
}

// BenchmarkLarge times the ring after a join, with the default number of partitions and with
// enough. It reports loads as multiples of the fair share, and the copies that the joins move as a
// multiple of those that the newcomers get.
func BenchmarkLarge(b *testing.B) {
	for _, nodes := range []int{100, 300, 1000} {
		for _, q := range []int{1024, PartitionsFor(nodes)} {
			b.Run(fmt.Sprintf("nodes=%d/partitions=%d", nodes, q), func(b *testing.B) {
				cfg := Config{q, 3}
				members := equals(0, nodes)
				before := mustNew(b, cfg, members)
				moved, needed := 0, 0
				b.ReportAllocs()

				for set := 1; b.Loop(); set++ {
					newcomer := equals(set, 1)[0]
					after := mustNew(b, cfg, append(members, newcomer))
					moved, needed = moved+gained(before, after), needed+after.Load(newcomer.ID)
				}

				highest, lowest := loads(before)
				b.ReportMetric(highest, "highest")
				b.ReportMetric(lowest, "lowest")
				b.ReportMetric(float64(moved)/float64(needed), "moved")
			})
		}
	}
}
