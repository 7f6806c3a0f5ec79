package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/internal/waittest"
	"starling/tools/monitoring"
)

// rateWindow replaces Grafana's rate interval in queries.
const rateWindow = "10s"

// A node is killed and restarted under load. The panels show the outage, its alert fires and
// clears, and every query returns data with either kind of histogram.
func TestPrometheusObservesFault(t *testing.T) {
	t.Parallel()
	needsPrometheus(t)
	const victim = 3
	c := startCluster(t, 4, "STARLING_ANTIENTROPY_INTERVAL=2s")
	begun := time.Now()
	timing := monitoring.Timing{Scrape: time.Second, Evaluate: time.Second, For: time.Second}
	p := c.watch(timing, c.n)
	native := c.watch(timing, 1, "--enable-feature=native-histograms")
	c.startBackgroundLoad(victim)

	hints := p.panel("Overview", "Stored hints")
	moving := p.panel("Overview", "Nodes down")
	waittest.Eventually(t, "all nodes to be scraped", func() bool {
		down, exists := p.sum(moving)
		return exists && down == 0
	})

	c.run("kill", fmt.Sprint(victim))
	waittest.Eventually(t, "hints in the panel", func() bool { n, _ := p.sum(hints); return n > 0 })
	waittest.Eventually(t, "NodeDown to fire", func() bool { return p.isFiring("NodeDown", fmt.Sprint("n", victim)) })
	if p.isFiring("NodeDown", "n1") {
		t.Error("NodeDown fires for n1, which runs")
	}

	waittest.Eventually(t, "partitions with an owner down in the panel", func() bool {
		n, _ := p.sum(`cluster:starling_ring_partitions:max{owners="some_down"}`)
		return n > 0
	})

	c.run("start", fmt.Sprint(victim))
	waittest.Eventually(t, "NodeDown to clear", func() bool { return !p.isFiring("NodeDown", fmt.Sprint("n", victim)) })
	waittest.Eventually(t, "the hints in the panel to be gone", func() bool {
		n, exists := p.sum(hints)
		return exists && n == 0
	})

	waittest.Eventually(t, "all partitions with all their owners", func() bool {
		n, exists := p.sum(`sum(cluster:starling_ring_partitions:max{owners!="all_alive"})`)
		return exists && n == 0
	})
	p.wantData(begun)
	if _, classic := native.sum("starling_http_request_duration_seconds_bucket"); classic {
		t.Error("the second Prometheus has classic histograms, so it shows nothing about native ones")
	}
	native.wantData(begun)
}

// Both dashboards show the traffic between two zones in each direction.
func TestPanelsShowTrafficBetweenZones(t *testing.T) {
	t.Parallel()
	needsPrometheus(t)

	c := startCluster(t, 1, "STARLING_ZONE=a")
	c.runWith([]string{"STARLING_ZONE=b"}, "add")
	p := c.watch(monitoring.Timing{Scrape: time.Second, Evaluate: time.Second, For: time.Second}, 2)

	for _, dashboard := range []string{"Overview", "Node"} {
		query := p.panel(dashboard, "Traffic between zones")
		waittest.Eventually(t, "both directions in the dashboard "+dashboard, func() bool {
			directions, _ := p.sum("count(" + query + " > 0)")
			return directions == 2
		})
	}
}

// wantData checks that every panel query and recording rule has data for the period of the test.
func (p *prometheus) wantData(begun time.Time) {
	p.t.Helper()
	now := time.Now()
	queried := 0
	check := func(source, query, rare string) {
		queried++
		if n := p.numbers(query, begun, now); n == 0 && rare == "" {
			p.t.Errorf("%s: no data: %s", source, query)
		}
	}

	for _, r := range monitoring.Records() {
		check(r.Name, r.Name, r.EmptyReason)
	}

	for _, d := range monitoring.Dashboards() {
		for _, panel := range d.Panels() {
			for _, q := range panel.Queries {
				check(d.Name+", "+panel.Title, d.ExpandPlain(q.Expr, rateWindow), q.EmptyReason)
			}
		}
	}

	if queried < 80 {
		p.t.Errorf("only %d queries were asked", queried)
	}
}

// startBackgroundLoad reads and writes through all nodes but one until the test ends.
func (c *cluster) startBackgroundLoad(except int) {
	stop := make(chan struct{})
	var clients sync.WaitGroup
	c.t.Cleanup(func() {
		close(stop)
		clients.Wait()
	})

	for i := range c.n {
		if i+1 == except {
			continue
		}

		clients.Go(func() {
			pause := time.NewTicker(40 * time.Millisecond)
			defer pause.Stop()

			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				case <-pause.C:
				}

				path := fmt.Sprintf("/v1/buckets/b/keys/k%d-%d", i, n%200)
				method := [...]string{
					http.MethodPut, http.MethodGet, http.MethodHead, http.MethodPut, http.MethodDelete,
				}[n%5]

				body := ""
				if method == http.MethodPut {
					body = strings.Repeat("v", 512)
				}
				_, _ = c.try(method, i+1, path, body) // Some requests fail while a node goes down.
			}
		})
	}
}

// If Prometheus is installed, the script starts and stops it with the cluster.
func TestClusterWithMonitoring(t *testing.T) {
	t.Parallel()
	needsPrometheus(t)
	c := startCluster(t, 1)
	address := fmt.Sprintf("http://127.0.0.1:%d", c.base+99)
	for range 2 { // Every subcommand is idempotent.
		if out := c.runWith([]string{"MONITORING=1"}, "up", "1"); !strings.Contains(out, "prometheus "+address) {
			t.Fatalf("up does not say where Prometheus is: %s", out)
		}
	}

	p := &prometheus{t: t, url: address, http: c.http}
	waittest.Eventually(t, "the node to be scraped", func() bool {
		n, _ := p.sum(`up{job="starling",instance="n1",cluster="local"}`)
		return n == 1
	})

	if out := c.run("status"); !strings.Contains(out, "prometheus "+address) {
		t.Errorf("status does not say where Prometheus is: %s", out)
	}

	c.run("down")
	if _, err := c.http.Get(address + "/-/ready"); err == nil {
		t.Error("Prometheus outlives the cluster")
	}
}
