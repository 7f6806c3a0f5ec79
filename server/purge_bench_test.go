package server

import (
	"context"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"starling/internal/waittest"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// BenchmarkPurge purges keys that have all expired from a cluster of three nodes, and measures the
// keys purged per second and the total cost to all nodes:
//
//	go test ./server -run '^$' -bench Purge -benchtime 100000x
//
// All three nodes store every key. They share this process and its CPUs.
func BenchmarkPurge(b *testing.B) {
	nodes := form(b, 3, "STARLING_TOMBSTONES_MIN_AGE=0s",
		"STARLING_ANTIENTROPY_ENABLED=false", "STARLING_ANTIENTROPY_INTERVAL=1s")
	fillExpired(b, nodes, b.N)
	ctx, stop := context.WithCancel(b.Context())
	var purging sync.WaitGroup
	defer purging.Wait()
	defer stop()

	b.ResetTimer()
	before := processorTime(b)
	for _, p := range nodes {
		purging.Go(func() { _ = p.collector.Run(ctx) }) // Run never fails.
	}

	waittest.Eventually(b, "all keys to be purged", func() bool {
		left := 0
		for _, p := range nodes {
			left += rowsLeft(b, p)
		}
		return left == 0
	})

	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "keys/s")
	b.ReportMetric(float64((processorTime(b)-before).Microseconds())/float64(b.N), "cpu-µs/key")
	b.ReportMetric(float64(cluster.Map(cluster{nodes[0].Node}).Epoch()), "epochs")
}

func processorTime(b *testing.B) time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		b.Fatal(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// fillExpired gives all nodes, which own all partitions, the same keys.
func fillExpired(b *testing.B, nodes []*proc, keys int) {
	b.Helper()
	value := make([]byte, 512)
	var filling sync.WaitGroup
	for _, p := range nodes {
		filling.Go(func() {
			for i := range keys {
				key := fmt.Sprintf("session-%08d", i)
				dot := version.Dot{Actor: 1, Seq: uint64(i + 1)}
				ref := object.Ref{Partition: uint32(ring.Partition("b", key, p.cfg.Partitions)), Bucket: "b", Key: key}
				o, err := object.Object{}.Update(nil,
					object.Sibling{Dot: dot, Value: value, ModifiedMS: 1, ExpiresMS: 2}, object.Limits{})
				if err == nil {
					_, err = p.store.Merge(ref, o)
				}
				if err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	filling.Wait()
}

// rowsLeft counts the keys that a node holds.
func rowsLeft(b *testing.B, p *proc) (left int) {
	b.Helper()
	for part := range p.cfg.Partitions {
		root, err := p.store.Root(uint32(part))
		if err != nil {
			b.Fatal(err)
		}
		left += int(root.Keys)
	}

	return left
}
