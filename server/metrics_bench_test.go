package server

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/config"
	"starling/internal/waittest"
)

// BenchmarkMetricsShare estimates the share of CPU time that metrics take, which should stay below
// 2%. It multiplies the number of metric updates by their unit cost, and divides by the CPU time of
// the process, which runs three nodes and a client. The last part measures a scrape.
func BenchmarkMetricsShare(b *testing.B) {
	nodes := benchNodes(b, 3)
	value := bytes.Repeat([]byte("v"), 1024)
	key := func(n int) string {
		return fmt.Sprintf("http://%s/v1/buckets/b/keys/k%d", nodes[n%len(nodes)].HTTPAddr(), n)
	}

	var put int // Use a new key for each put, to avoid siblings.
	b.Run("put", func(b *testing.B) {
		measureShare(b, nodes, func(int) (*http.Request, error) {
			put++
			return http.NewRequest(http.MethodPut, key(put), bytes.NewReader(value))
		})
	})

	b.Run("get", func(b *testing.B) {
		if put == 0 {
			b.Fatal("this benchmark reads the keys of the put benchmark: run both")
		}
		measureShare(b, nodes, func(n int) (*http.Request, error) {
			return http.NewRequest(http.MethodGet, key(1+n%put), nil)
		})
	})

	b.Run("scrape", func(b *testing.B) {
		for b.Loop() {
			if _, err := nodes[0].registry.Gather(); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func measureShare(b *testing.B, nodes []*Node, request func(n int) (*http.Request, error)) {
	counted := countAll(b, nodes)
	observed := observedAll(b, nodes)
	began := cpuTime(b)

	n := 0
	for b.Loop() {
		n++
		req, err := request(n)
		if err != nil {
			b.Fatal(err)
		}

		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			b.Fatal(err)
		}

		_, _ = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
		if resp.StatusCode >= 300 {
			b.Fatal(resp.Status)
		}
	}

	took := cpuTime(b) - began
	counted, observed = countAll(b, nodes)-counted, observedAll(b, nodes)-observed
	count, observe := unitCosts()
	b.ReportMetric(counted/float64(n), "counted/op")
	b.ReportMetric(observed/float64(n), "observed/op")
	b.ReportMetric(float64(took)/float64(n), "cpu-ns/op")
	b.ReportMetric(100*(counted*float64(count)+observed*float64(observe))/float64(took), "metrics-%")
}

// benchNodes runs a cluster without logs, and ends it with the benchmark.
func benchNodes(b *testing.B, n int) (nodes []*Node) {
	b.Helper()
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, n)
	for i := range n {
		env := []string{
			fmt.Sprint("STARLING_NAME=n", i+1),
			"STARLING_DATA_DIR=" + b.TempDir(),
			"STARLING_HTTP=127.0.0.1:0",
			"STARLING_RPC=127.0.0.1:0",
			"STARLING_GOSSIP=127.0.0.1:0",
			"STARLING_FREE_FLOOR_BYTES=1MiB",
			"STARLING_PARTITIONS=64",
			"STARLING_ANTIENTROPY_ENABLED=false",
		}

		if i > 0 {
			env = append(env, "STARLING_JOIN="+nodes[0].RPCAddr())
		}

		cfg, err := config.Load(nil, env)
		if err != nil {
			b.Fatal(err)
		}

		node, err := New(Options{Config: cfg, Version: "bench"})
		if err != nil {
			b.Fatal(err)
		}

		nodes = append(nodes, node)
		go func() { ended <- node.Run(ctx) }()
	}

	b.Cleanup(func() {
		stop()
		for range nodes {
			if err := <-ended; err != nil {
				b.Error(err)
			}
		}
	})

	waittest.Eventually(b, "every node is ready", func() bool {
		return !slices.ContainsFunc(nodes, func(node *Node) bool {
			return node.Ready() != nil || node.Pending() > 0 || len(node.gossip.Load().Map().Members) != n
		})
	})

	return nodes
}

// countAll estimates the number of counter updates. For byte counters, it uses the number of
// messages and flushes.
func countAll(b *testing.B, nodes []*Node) (n float64) {
	b.Helper()
	for _, node := range nodes {
		families, err := node.registry.Gather()
		if err != nil {
			b.Fatal(err)
		}

		for _, f := range families {
			name := f.GetName()
			if !strings.HasSuffix(name, "_total") ||
				!strings.HasPrefix(name, "starling_") ||
				strings.HasPrefix(name, "starling_store_") ||
				strings.Contains(name, "bytes") {
				continue // Store metrics are computed only during a scrape.
			}

			for _, m := range f.GetMetric() {
				n += m.GetCounter().GetValue()
				if name == "starling_rpc_requests_total" {
					n += 2 * m.GetCounter().GetValue() // for the received and sent byte counters
				}
				if name == "starling_rpc_frames_total" {
					n += m.GetCounter().GetValue() // at most as many reads and flushes
				}
			}
		}
	}

	return n
}

// observedAll returns the total number of histogram samples.
func observedAll(b *testing.B, nodes []*Node) (n float64) {
	b.Helper()
	for _, node := range nodes {
		families, err := node.registry.Gather()
		if err != nil {
			b.Fatal(err)
		}

		for _, f := range families {
			if strings.HasPrefix(f.GetName(), "starling_") && f.GetName() != "starling_store_wal_fsync_seconds" {
				for _, m := range f.GetMetric() {
					n += float64(m.GetHistogram().GetSampleCount())
				}
			}
		}
	}

	return n
}

// unitCosts measures the cost of one counter increment, and of timing and observing one duration.
func unitCosts() (count, observe time.Duration) {
	const times = 1_000_000
	c := prometheus.NewCounter(prometheus.CounterOpts{Name: "c"})
	h := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:                            "h",
		Buckets:                         prometheus.ExponentialBuckets(0.0001, 2, 16),
		NativeHistogramBucketFactor:     1.1,
		NativeHistogramMaxBucketNumber:  100,
		NativeHistogramMinResetDuration: time.Hour,
	})

	begun := time.Now()
	for range times {
		c.Inc()
	}

	counted := time.Now()
	for i := range times {
		h.Observe(time.Since(begun).Seconds() + float64(i%1000)*1e-5)
	}

	return counted.Sub(begun) / times, time.Since(counted) / times
}

// cpuTime returns the user and system CPU time of this process.
func cpuTime(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
