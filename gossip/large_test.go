//go:build measure && unix

package gossip

import (
	"flag"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/waittest"
	"starling/ring"
)

var largeNodes = flag.Int("large", 100, "the number of nodes in TestLargeCluster")

// TestLargeCluster measures this package and memberlist, without the rest of a node.
func TestLargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := *largeNodes
		net := newNetwork(t)
		partitions := max(1024, ring.PartitionsFor(n)) // at least the default
		nodes := grown(t, net, n, partitions)
		t.Logf("%d nodes, %d partitions, a map of %d kB; all costs are per node",
			n, partitions, len(nodes[0].disk.Append(nil))/1000)

		// measure logs how long a change takes to reach every node, and its traffic until gossip is
		// quiet again.
		measure := func(what string, do func(), knows func(*node) bool) (bytes int) {
			start := time.Now()
			cpu := cpuTime()
			sent := net.sent.Load()
			do()

			waiting := slices.Clone(nodes)
			waittest.Eventually(t, what, func() bool {
				for len(waiting) > 0 && knows(waiting[0]) {
					waiting = waiting[1:]
				}
				return len(waiting) == 0
			}, waittest.Within(10*time.Minute))

			took := time.Since(start)
			time.Sleep(2 * time.Second)
			bytes = int(net.sent.Load()-sent) / len(nodes)
			t.Logf("%-20s %6.1f s %8.1f kB %7.1f ms of CPU",
				what, took.Seconds(), float64(bytes)/1e3, (cpuTime()-cpu).Seconds()*1e3/float64(len(nodes)))
			return bytes
		}

		hasMapOf := func(source *node) func(*node) bool {
			return func(d *node) bool { return d.g.MapHash() == source.g.MapHash() }
		}

		seesSurvivors := func(d *node) bool {
			d.g.table.mu.Lock()
			defer d.g.table.mu.Unlock()
			return len(d.g.table.byName) == len(nodes)-1
		}

		// A machine without power does not even refuse connections, so these machines are also
		// partitioned.
		var dark []string
		crash := func(dies func(*node) bool) {
			for _, d := range nodes {
				if dies(d) {
					dark = append(dark, d.ip)
					d.host.unplug()
					d.stop()
				}
			}
			net.split(dark...)
			nodes = slices.DeleteFunc(nodes, dies)
		}
		defer crash(func(*node) bool { return true })

		first := nodes[0]
		measure("all start at once", func() {
			for _, d := range nodes {
				d.run()
				time.Sleep(time.Second / time.Duration(n)) // so that their timers are not in step
			}
		}, seesSurvivors)

		// memberlist keeps broadcasting the joins for a while.
		waittest.Eventually(t, "quiet", func() bool {
			sent := net.sent.Load()
			time.Sleep(5 * time.Second)
			return net.sent.Load()-sent < int64(n)*10e3
		}, waittest.Within(10*time.Minute))

		// Some node renews its record once a minute.
		bytes := measure("an idle minute", func() { first.mustRenew(); time.Sleep(58 * time.Second) }, hasMapOf(first))
		if bytes > 60*20e3 {
			t.Errorf("an idle node sends %d bytes a second, want 20,000 at most", bytes/60)
		}

		var mem runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&mem)
		t.Logf("memory, without the settled bits, which these nodes share: %.1f MB",
			float64(mem.HeapAlloc+mem.StackInuse)/1e6/float64(n))

		measure("a changed record", first.mustRenew, hasMapOf(first))
		newcomer := newNode(t, net, n+1)
		nodes = append(nodes, newcomer)
		measure("a join", func() { newcomer.join(first.self.RPC) }, func(d *node) bool {
			return hasMapOf(newcomer)(d) && seesSurvivors(d)
		})

		measure("a death", func() { crash(func(d *node) bool { return d == newcomer }) }, seesSurvivors)
		measure("a zone of three lost", func() {
			crash(func(d *node) bool { return d.self.Zone == "zone2" })
		}, seesSurvivors)
	})
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for wrong arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
