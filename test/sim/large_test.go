//go:build measure && unix

package sim

import (
	"errors"
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/ring"
	"starling/store"
)

var large = flag.Int("large", 100, "the number of nodes in TestLargeCluster")

// TestLargeCluster measures whole nodes, and checks that they still find faults and move data.
func TestLargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := *large
		partitions := max(1024, ring.PartitionsFor(n)) // at least the default
		c := New(t, Options{
			Settings: []string{fmt.Sprint("STARLING_PARTITIONS=", partitions), "STARLING_JOIN=" + ip(1) + ":4701"},
		})
		defer c.StopAll()

		t.Logf("%d whole nodes, %d partitions; all costs are per node", n, partitions)
		c.measure("all start at once", func() {
			c.startPreassigned(n, partitions)
			time.Sleep(40 * time.Second)
		})

		idle := func() { time.Sleep(time.Minute) }
		c.measure("idle, never used", idle)

		// From its first request on, a node's health reports include its histogram of latencies.
		for i := 1; i <= n; i++ {
			c.putKey(i, fmt.Sprint("k", i), "", "v")
		}
		time.Sleep(30 * time.Second)

		if rate := c.measure("idle, after requests", idle); rate > 20e3 {
			t.Errorf("an idle node sends %.0f bytes a second, want 20,000 at most", rate)
		}

		var mem runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&mem)
		t.Logf("memory: %.1f MB and %d goroutines",
			float64(mem.HeapAlloc+mem.StackInuse)/1e6/float64(n), runtime.NumGoroutine()/n)
		t.Logf("a scrape: %d lines", strings.Count(string(c.request(1, "GET", "/metrics", "").Body), "\n"))
		c.wantFindings(1)

		c.measure("a death is a finding", func() {
			c.Kill(n)
			c.poll(time.Second, "n1 exposes the death", func() error {
				return c.checkMetricsContain(1, `finding="NodeDown"`)
			})
		})

		c.measure("the node is back", func() {
			c.Start(n)
			c.poll(time.Second, "n1 finds no fault", func() error {
				return c.checkMetricsContain(1, `starling_findings{severity="warning"} 0`)
			})
		})

		c.measure("a join, until settled", func() {
			c.Add()
			c.poll(time.Second, "nothing moves", func() error {
				return c.checkMetricsContain(1, "\nstarling_ring_moving_partitions 0\n")
			})
		})

		events := fmt.Sprint(getDocument[admin.Events](c, 2, "/v1/events"))
		if strings.Contains(events, "do not get through") {
			t.Errorf("a link was wrongly reported as broken: %s", events)
		}

		reads := getDocument[admin.History](c, 1, "/v1/history").Nodes["n2"].Reads
		if len(reads) == 0 || slices.Contains(reads[len(reads)-8:][:4], nil) {
			t.Error("the history has gaps")
		}
	})
}

// startPreassigned starts the n members of a cluster in which every partition is in its place
// already. Joining them one by one would take far longer than the measurement.
func (c *Cluster) startPreassigned(n, partitions int) {
	must := func(err error) {
		if err != nil {
			c.t.Fatal(err)
		}
	}

	m := state.Map{
		Settings: state.Settings{
			Cluster:     [16]byte{1},
			Partitions:  uint32(partitions),
			Replicas:    3,
			HashVersion: state.HashVersion,
		},
	}

	var stores []*store.Store
	for i := 1; i <= n; i++ {
		disk := c.member(c.addMachine()).disk
		s, err := store.Open(store.Options{Dir: "/data", FS: disk})
		must(err)
		stores = append(stores, s)

		m = m.With(state.Member{
			ID:     ring.NodeID(s.Meta().Identity().ID),
			Name:   fmt.Sprint("n", i),
			RPC:    ip(i) + ":4701",
			Gossip: ip(i) + ":4702",
			Weight: 100,
			State:  state.Active,
		})
	}

	v, err := m.View()
	must(err)
	for i, r := range m.Members {
		m.Members[i].InSync = r.InSync.With(v.PendingFor(r.ID)...)
	}

	for i, s := range stores {
		must(errors.Join(s.Meta().Save("cluster-map", m.Append(nil)), s.Close()))
		c.start(i+1, c.members[i+1].disk)
	}
}

// checkMetricsContain returns nil if the metrics of node i contain the text.
func (c *Cluster) checkMetricsContain(i int, text string) error {
	if !strings.Contains(string(c.request(i, "GET", "/metrics", "").Body), text) {
		return fmt.Errorf("the metrics of n%d lack %q", i, text)
	}
	return nil
}

// measure logs the average cost per node during do, and returns the bytes sent per node and second.
func (c *Cluster) measure(description string, do func()) (rate float64) {
	start := time.Now()
	cpu := cpuTime()
	sent := c.net.sent.Load()
	writes := c.net.writes.Load()
	do()
	took := time.Since(start).Seconds()
	nodeSeconds := took * float64(c.size())
	rate = float64(c.net.sent.Load()-sent) / nodeSeconds
	c.t.Logf("%-22s %5.1f s %8.1f kB/s %6.0f writes/s %6.2f %% of a core", description, took,
		rate/1e3, float64(c.net.writes.Load()-writes)/nodeSeconds, 100*(cpuTime()-cpu).Seconds()/nodeSeconds)
	return rate
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for wrong arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
