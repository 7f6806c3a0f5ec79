package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// maxNodes bounds the cluster that joins make.
const maxNodes = 7

// fault is something that happens to a cluster. It says what that is, and how it
// ends but for the links, which are healed after every fault.
type fault func(c *Cluster, rng *rand.Rand) (what string, end func())

var faults = map[string]fault{
	// Two nodes do not hear each other.
	"cut": func(c *Cluster, rng *rand.Rand) (string, func()) {
		a, b := twoNodes(c, rng)
		c.net.cut(link{ip(a), ip(b)}, link{ip(b), ip(a)})
		return fmt.Sprintf("n%d and n%d do not hear each other", a, b), nil
	},
	// One node does not hear another that hears it: what it asks is done, and it
	// gets no answer.
	"deaf": func(c *Cluster, rng *rand.Rand) (string, func()) {
		a, b := twoNodes(c, rng)
		c.net.cut(link{from: ip(a), to: ip(b)})
		return fmt.Sprintf("n%d does not hear n%d", b, a), nil
	},
	// One node is cut off from all others, and not from clients.
	"split": func(c *Cluster, rng *rand.Rand) (string, func()) {
		a, _ := twoNodes(c, rng)
		for b := range c.members {
			c.net.cut(link{ip(a), ip(b)}, link{ip(b), ip(a)})
		}
		return fmt.Sprintf("n%d is cut off", a), nil
	},
	// A node loses its power, and half of what it had not synced.
	"crash": func(c *Cluster, rng *rand.Rand) (string, func()) {
		i, _ := twoNodes(c, rng)
		disk := c.crash(i, vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng})
		return fmt.Sprintf("n%d crashed", i), func() { c.start(i, disk) }
	},
	// A node is stopped and started.
	"restart": func(c *Cluster, rng *rand.Rand) (string, func()) {
		i, _ := twoNodes(c, rng)
		c.shutDown(i)
		return fmt.Sprintf("n%d was stopped", i), func() { c.start(i, c.members[i].disk) }
	},
	"join": func(c *Cluster, _ *rand.Rand) (string, func()) {
		if len(c.members) > maxNodes {
			return "nobody joins any more", nil
		}
		c.Join()
		return fmt.Sprintf("n%d joins", len(c.members)-1), nil
	},
}

func twoNodes(c *Cluster, rng *rand.Rand) (a, b int) {
	order := rng.Perm(len(c.members) - 1)
	return order[0] + 1, order[1] + 1
}

// disturb has one fault after another strike until it is time.
func disturb(c *Cluster, rng *rand.Rand, kinds []string, until time.Time) {
	for len(kinds) > 0 && time.Now().Before(until) {
		time.Sleep(between(rng, 200*time.Millisecond, 2*time.Second))
		c.faults.Add(1)
		what, end := faults[kinds[rng.IntN(len(kinds))]](c, rng)
		began := clock(time.Now())
		time.Sleep(between(rng, 100*time.Millisecond, 3*time.Second))
		c.faults.Add(1)
		c.net.heal()
		if end != nil {
			end()
		}
		c.events = append(c.events, fmt.Sprintf("  %s to %s: %s", began, clock(time.Now()), what))
	}
}

func between(rng *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(rng.Int64N(int64(most-least)))
}
