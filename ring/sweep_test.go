//go:build measure

package ring

import (
	"flag"
	"fmt"
	"math"
	"testing"
)

var sweepSets = flag.Int("ring.sweep", 40, "measure the placement of all cluster sizes over this many name sets")

// TestSweep prints the table of doc.go. It runs for minutes.
func TestSweep(t *testing.T) {
	fmt.Println("    Q  N nodes  max/fair  min/fair   join  leave")
	for _, c := range []struct{ q, replicas, from, to, step int }{
		{1024, 3, 1, 10, 1}, {1024, 3, 15, 70, 5}, {1024, 3, 72, 84, 1},
		{2048, 3, 90, 150, 10}, {2048, 3, 160, 169, 1},
		{4096, 3, 170, 200, 5},
		{1024, 1, 4, 84, 10}, {1024, 2, 4, 84, 10}, {1024, 5, 4, 84, 20}, {1024, 7, 14, 84, 35},
		{64, 3, 2, 4, 1}, {128, 3, 5, 9, 2}, {256, 3, 12, 20, 4}, {512, 3, 25, 41, 4},
	} {
		for nodes := c.from; nodes <= c.to; nodes += c.step {
			cfg := Config{c.q, c.replicas}
			highest := 0.0
			lowest := math.Inf(1)
			for set := range *sweepSets {
				r := mustNew(t, cfg, equals(1000*nodes+set, nodes))
				checkLoads(t, r)
				high, low := loads(r)
				highest = max(highest, high)
				lowest = min(lowest, low)
			}

			join, leave := ratios(t, cfg, nodes, *sweepSets)
			fmt.Printf("%5d  %d %5d  %8.3f  %8.3f  %5.3f  %5.3f\n",
				c.q, c.replicas, nodes, highest, lowest, join, leave)
		}
	}
}
