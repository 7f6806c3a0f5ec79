package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/store/object"
	"starling/store/version"
)

// benchKeys is how many keys the benchmarks write to.
const benchKeys = 100_000

func benchRef(i int) object.Ref {
	return object.Ref{Partition: uint32(i % 64), Bucket: "bench", Key: fmt.Sprintf("key-%08d", i)}
}

func benchValue() []byte {
	b := make([]byte, 1000)
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range b {
		b[i] = "abcdefghijklmnop"[rng.IntN(16)]
	}
	return b
}

func benchStore(b *testing.B, o Options) *Store {
	b.Helper()
	o.Dir = b.TempDir()
	o.FreeFloorBytes = -1
	s, err := Open(o)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = s.Close() })
	return s
}

// overwrite reads a key's context and puts a value with it, as a client does.
func overwrite(s *Store, i int, op uint64, value []byte) (object.WriteResult, error) {
	ref := benchRef(i)
	o, err := s.Get(ref)
	if err != nil {
		return object.WriteResult{}, err
	}

	sib := object.Sibling{Value: value, ModifiedMS: 1_700_000_000_000}
	binary.BigEndian.PutUint64(sib.Op[:], op)
	return s.Put(ref, o.Vector, sib)
}

// BenchmarkPut reads and then durably overwrites random keys with 1000-byte values, in the
// temporary directory. It was used to tune groupEvery, the sync interval for more than two writers.
func BenchmarkPut(b *testing.B) {
	for _, writers := range []int{1, 2, 8, 32, 128} {
		b.Run(fmt.Sprintf("sync/writers=%d", writers), func(b *testing.B) { benchPut(b, Sync, writers) })
	}
	b.Run("none/writers=8", func(b *testing.B) { benchPut(b, None, 8) })
}

func benchPut(b *testing.B, d Durability, writers int) {
	s := benchStore(b, Options{Durability: d})
	value := benchValue()
	var op atomic.Uint64
	share(b, writers, func(rng *rand.Rand) error {
		w, err := overwrite(s, rng.IntN(benchKeys), op.Add(1), value)
		if err != nil {
			return err
		}
		return w.Wait()
	})
}

// share divides b.N operations among the workers, and reports their rate and the process's CPU
// time.
func share(b *testing.B, workers int, do func(*rand.Rand) error) {
	b.Helper()
	var left atomic.Int64
	left.Store(int64(b.N))
	var group errgroup.Group
	b.ReportAllocs()
	b.ResetTimer()

	before := cpuTime(b)
	for i := range workers {
		group.Go(func() error {
			rng := rand.New(rand.NewPCG(uint64(i), uint64(b.N)))
			for left.Add(-1) >= 0 {
				if err := do(rng); err != nil {
					return err
				}
			}
			return nil
		})
	}

	if err := group.Wait(); err != nil {
		b.Fatal(err)
	}

	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
	b.ReportMetric(float64((cpuTime(b)-before).Nanoseconds())/1e3/float64(b.N), "cpu-µs/op")
}

// cpuTime returns the CPU time that the process has used.
func cpuTime(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func fill(b *testing.B, s *Store, n int) {
	b.Helper()
	value := benchValue()
	var last object.WriteResult
	for i := range n {
		w, err := s.Put(benchRef(i), nil, object.Sibling{Value: value})
		if err != nil {
			b.Fatal(err)
		}
		last = w
	}

	if err := last.Wait(); err != nil {
		b.Fatal(err)
	}
}

// BenchmarkGet reads random 1000-byte values from the last level, where most data ends up. It also
// reads absent keys, as the put of a new key does. The data does not fit in the cache.
func BenchmarkGet(b *testing.B) {
	const keys = 100_000
	for _, absent := range []bool{false, true} {
		b.Run(fmt.Sprintf("absent=%v", absent), func(b *testing.B) {
			s := benchStore(b, Options{Durability: None, CacheBytes: 16 << 20})
			fill(b, s, keys)
			if err := errors.Join(s.engine.db.Flush(),
				s.engine.db.Compact(b.Context(), []byte{0}, []byte{0xff}, false)); err != nil {
				b.Fatal(err)
			}

			share(b, 2, func(rng *rand.Rand) error {
				ref := benchRef(rng.IntN(keys))
				if absent {
					ref.Key += "x"
				}
				_, err := s.Get(ref)
				return err
			})
		})
	}
}

// BenchmarkRoot gets the Merkle root of a partition with 1000 keys, as every exchange does, with
// and without writes in between.
func BenchmarkRoot(b *testing.B) {
	for _, writes := range []bool{false, true} {
		b.Run(fmt.Sprintf("writes=%v", writes), func(b *testing.B) {
			s := benchStore(b, Options{Durability: None})
			fill(b, s, 64_000)
			b.ReportAllocs()

			for i := 0; b.Loop(); i++ {
				if writes { // Write to a key of partition 0.
					if _, err := overwrite(s, i%1000*64, 0, nil); err != nil {
						b.Fatal(err)
					}
				}
				if _, err := s.Root(0); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkMerge merges replica writes that supersede the stored values.
func BenchmarkMerge(b *testing.B) {
	s := benchStore(b, Options{})
	value := benchValue()
	var seq atomic.Uint64
	share(b, 8, func(rng *rand.Rand) error {
		d := version.Dot{Actor: 7, Seq: seq.Add(1)}
		sib := object.Sibling{Dot: d, Value: value}
		binary.BigEndian.PutUint64(sib.Op[:], d.Seq)
		o := object.Object{Vector: version.Vector{d}, Siblings: []object.Sibling{sib}}
		w, err := s.Merge(benchRef(rng.IntN(benchKeys)), o)
		if err != nil {
			return err
		}
		return w.Wait()
	})
}

// BenchmarkHinted looks up a key's hints, as every read does when an owner is down. The store has
// either no hints, or hints of other keys for two targets.
func BenchmarkHinted(b *testing.B) {
	for _, targets := range []int{0, 2} {
		b.Run(fmt.Sprintf("targets=%d", targets), func(b *testing.B) {
			s := benchStore(b, Options{HintsMaxBytes: 1 << 30, HintsMaxTargetBytes: 1 << 30})
			for i := range targets * 1000 {
				if _, err := s.hints.Merge([16]byte{byte(i%targets + 1)}, benchRef(i), foreign(7, 1, "v")); err != nil {
					b.Fatal(err)
				}
			}

			share(b, 2, func(rng *rand.Rand) error {
				_, err := s.hints.ForKey(benchRef(benchKeys + rng.IntN(benchKeys)))
				return err
			})
		})
	}
}

// BenchmarkMergeHint merges 1000-byte hints that supersede the stored hints.
func BenchmarkMergeHint(b *testing.B) {
	s := benchStore(b, Options{HintsMaxBytes: 1 << 30, HintsMaxTargetBytes: 1 << 30})
	value := benchValue()
	var seq atomic.Uint64
	share(b, 8, func(rng *rand.Rand) error {
		d := version.Dot{Actor: 7, Seq: seq.Add(1)}
		o := object.Object{Vector: version.Vector{d}, Siblings: []object.Sibling{{Dot: d, Value: value}}}
		w, err := s.hints.Merge([16]byte{1}, benchRef(rng.IntN(benchKeys)), o)
		if err != nil {
			return err
		}
		return w.Wait()
	})
}

// BenchmarkTombstoneSpace reports the disk space of one replica's tombstones for keys that never
// existed, after a flush and a full compaction. The keys look like session IDs: a prefix and 32
// random hexadecimal digits. Each tombstone has a random operation ID, as after an HTTP DELETE.
func BenchmarkTombstoneSpace(b *testing.B) {
	s := benchStore(b, Options{})
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range b.N {
		ref := object.Ref{
			Partition: rng.Uint32N(1024),
			Bucket:    "redis",
			Key:       fmt.Sprintf("sess:%016x%016x", rng.Uint64(), rng.Uint64()),
		}

		sib := object.Sibling{Tombstone: true, ModifiedMS: 1_700_000_000_000 + int64(i)}
		binary.BigEndian.PutUint64(sib.Op[:], rng.Uint64())
		binary.BigEndian.PutUint64(sib.Op[8:], rng.Uint64())
		if _, err := s.Put(ref, nil, sib); err != nil {
			b.Fatal(err)
		}
	}

	if err := s.engine.db.Compact(b.Context(), []byte{0}, []byte{0xff}, true); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64(s.engine.db.Metrics().Total().TablesSize)/float64(b.N), "disk-B/tombstone")
}
