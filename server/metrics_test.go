package server

import (
	"slices"
	"strings"
	"testing"

	"starling/internal/clustertest"
	"starling/ring"
)

// The counts distinguish partitions with all owners alive from those with some down
// and those without a majority, and agree with the view.
func TestCountPartitions(t *testing.T) {
	t.Parallel()
	view := clustertest.StableView(clustertest.NewRing(t, ring.Config{Partitions: 64, Replicas: 3}, 5), 0)
	down := func(ids ...ring.NodeID) func(ring.NodeID) bool {
		return func(id ring.NodeID) bool { return !slices.Contains(ids, id) }
	}

	for gone := range 4 {
		var ids []ring.NodeID
		for i := range gone {
			ids = append(ids, clustertest.NodeID(i))
		}

		var want [numOwners]int
		for p := range 64 {
			dead := 0
			for _, id := range view.Placement(p).Owners {
				if slices.Contains(ids, id) {
					dead++
				}
			}
			want[[...]int{ownersAlive, ownersDown, ownersNoQuorum, ownersNoQuorum}[dead]]++
		}

		got, moving := countPartitions(view, down(ids...))
		if got != want || moving != 0 || gone > 0 && want[ownersAlive] == 64 {
			t.Errorf("%d nodes down: %v, %d move; want %v", gone, got, moving, want)
		}
	}
}

func TestRingAndNodeMetrics(t *testing.T) {
	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=64")

	_, text := nodes[0].request("GET", "/metrics", "")
	for _, line := range []string{
		`starling_ring_partitions{owners="all_alive"} 64`,
		"starling_ring_moving_partitions 0",
		"starling_node_ready 1",
		`starling_node_state{state="active"} 1`,
		`starling_node_state{state="leaving"} 0`,
		`name="n1"`,
	} {
		if !strings.Contains(text, line) {
			t.Errorf("/metrics lacks %s", line)
		}
	}
}
