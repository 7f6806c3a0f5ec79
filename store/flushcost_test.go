package store

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/index"
	"starling/store/object"
)

// openLarge returns a store with 64 MiB of sstables, in which an early flush must free 2 MiB. It
// must be called in a synctest bubble.
func openLarge(t *testing.T, fs vfs.FS) *Store {
	s := openFor(t, hinting(fs))
	value := string(noise(1, 64<<10))
	for i := range 1024 {
		mustPut(t, s, testRef(1, key(i)), nil, value)
	}

	mustSucceed(t, s.flush())
	time.Sleep(time.Minute)
	return s
}

// countFlushes returns the number of flushes that work causes within a minute.
func countFlushes(s *Store, work func()) int64 {
	before := s.engine.db.Metrics().Flush.Count
	work()
	time.Sleep(time.Minute)
	synctest.Wait()
	return s.engine.db.Metrics().Flush.Count - before
}

func TestFlushIntervalGrowsWithTheStore(t *testing.T) {
	s := newStore(Options{MaxSublevels: defaultMaxSublevels, MemtableBytes: 32 << 20}, nil)
	for megabytes, want := range map[int64]time.Duration{
		0: 0, 7: 0, 8: 15 * time.Second, 100: 2 * time.Minute, 252: 8 * time.Minute, 1e6: 8 * time.Minute,
	} {
		s.engine.counts.tableBytes.Store(megabytes * 1e6)
		if got := s.FlushInterval(); got != want {
			t.Errorf("with %d MB of sstables, the interval is %v, want %v", megabytes, got, want)
		}
	}
}

// Each step removes 1.25 MiB, which does not pay for a flush. Only the first deletion of values is
// reclaimed regardless.
func TestSmallDeletionsWaitForMore(t *testing.T) {
	const values, valueBytes = 40, 32 << 10
	value := foreign(9, 1, string(noise(2, valueBytes)))
	put := func(t *testing.T, s *Store, ref object.Ref) { mustMerge(t, s, ref, value) }

	for name, way := range map[string]struct {
		write   func(t *testing.T, s *Store, ref object.Ref)
		remove  func(s *Store, ref object.Ref) error
		flushes []int64 // for each step
	}{
		"delivered hints": {
			func(t *testing.T, s *Store, ref object.Ref) { mustMergeHint(t, s, hintName{testTarget(1), ref}, value) },
			func(s *Store, ref object.Ref) error {
				_, err := s.hints.Drop(testTarget(1), ref, value.Hash(ref.Bucket, ref.Key))
				return err
			},
			[]int64{0, 1},
		},
		"dropped buckets": {put, func(s *Store, ref object.Ref) error {
			return s.DropBucket(ref.Partition, ref.Bucket, func(int) error { return nil })
		}, []int64{1, 0, 1}},
		"dropped partitions": {put, func(s *Store, ref object.Ref) error {
			if ref.Key != key(0) {
				return nil
			}
			return s.DropPartition(ref.Partition)
		}, []int64{1, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openLarge(t, vfs.NewMem())
				for step := range way.flushes {
					for i := range values {
						way.write(t, s, testRef(uint32(2+step), key(i)))
					}
				}
				mustSucceed(t, s.flush())
				before := filesBytes(t, s.opts.FS, ".sst")

				for step, want := range way.flushes {
					got := countFlushes(s, func() {
						for i := range values {
							mustSucceed(t, way.remove(s, testRef(uint32(2+step), key(i))))
						}
					})
					if got != want {
						t.Errorf("step %d caused %d flushes, want %d", step, got, want)
					}
				}

				freed := before - filesBytes(t, s.opts.FS, ".sst")
				if want := int64(len(way.flushes) * values * valueBytes); freed < want {
					t.Errorf("the deletions freed %d bytes, want %d", freed, want)
				}
			})
		})
	}
}

// Each index takes about 1.25 MiB, which does not pay for a flush. As with values, only the first
// drop is reclaimed regardless.
func TestSmallDroppedIndexesWaitForMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const documents, tagBytes = 5500, 100
		s := openLarge(t, vfs.NewMem())
		flushes := []int64{1, 0, 1}

		var configs []index.Config
		for step := range flushes {
			c := index.Config{Bucket: fmt.Sprint("indexed", step), Fields: byTag.Fields}
			configs = append(configs, c)

			for i := range documents {
				ref := object.Ref{Partition: 2, Bucket: c.Bucket, Key: key(i)}
				tag := func(n int) string { return fmt.Sprintf(`"%x"`, noise(uint64(2*i+n), tagBytes/2)) }
				replaceValues(t, s, ref, object.Sibling{Value: []byte(tagged(tag(0), tag(1)))})
			}
		}

		mustBuild(t, s, configs...)
		countFlushes(s, s.ReclaimSpace) // Otherwise the large log files would cause a flush later.
		before := filesBytes(t, s.opts.FS, ".sst")

		for step, want := range flushes {
			if got := countFlushes(s, func() { s.indexes.Configure(withIndexes(configs[step+1:]...)) }); got != want {
				t.Errorf("step %d caused %d flushes, want %d", step, got, want)
			}
		}

		freed := before - filesBytes(t, s.opts.FS, ".sst")
		if want := int64(len(flushes)) * minReclaimBytes; freed < want {
			t.Errorf("the drops freed %d bytes, want %d", freed, want)
		}
	})
}

// sizedFS reports a disk with the given free space.
type sizedFS struct {
	vfs.FS
	free *atomic.Uint64
}

func (fs sizedFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: fs.free.Load(), TotalBytes: 1 << 40}, nil
}

func TestSmallDeletionsDoNotWaitOnAShortDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := sizedFS{vfs.NewMem(), new(atomic.Uint64)}
		fs.free.Store(1 << 30)
		s := openLarge(t, fs)

		hint, hinted := hintName{testTarget(1), testRef(2, "k")}, foreign(9, 1, string(noise(2, 5<<18)))
		mustMergeHint(t, s, hint, hinted)
		_, err := s.hints.Drop(hint.target, hint.ref, hinted.Hash(hint.ref.Bucket, hint.ref.Key))
		if n := countFlushes(s, func() {}); n > 0 || err != nil {
			t.Fatalf("a disk with room caused %d flushes (error: %v)", n, err)
		}

		countFlushes(s, func() { fs.free.Store(DefaultFreeFloorBytes + 100<<20) })
		if left := s.garbage.total(); left > 0 || s.IsFull() {
			t.Errorf("%d deleted bytes are left on a disk that is short of space (full: %v)", left, s.IsFull())
		}
	})
}

// With its default options, Pebble v2.1.7 compacts a table in which a tenth of the blocks are dense
// with deletions, even if that rewrites 40 times its size. Source: its function
// pickTombstoneDensityCompaction.
func TestDeletedExpiryRowsCauseNoCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openLarge(t, vfs.NewMem())
		mustSucceed(t, s.garbage.compact(t.Context(), []byte{0}, []byte{0xff}))
		before := s.engine.db.Metrics().Compact.Count

		// These sessions are renewed a few times, which moves their expiry rows.
		for i := range 5000 {
			ref := testRef(uint32(i%3), fmt.Sprintf("%x", noise(uint64(i), 16)))
			for renewal := range int64(4) {
				session := object.Sibling{Value: large(uint64(i)), ExpiresMS: 1000 + renewal}
				_, err := s.Put(ref, mustGet(t, s, ref).Vector, session)
				mustSucceed(t, err)
			}
		}

		countFlushes(s, func() { mustSucceed(t, s.flush()) })
		if n := s.engine.db.Metrics().Compact.Count - before; n > 0 {
			t.Errorf("one flush caused %d compactions", n)
		}
	})
}

func TestTrimmingAJournalFlushesOnlyForItsSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFor(t, small(vfs.NewMem()))
		setJournal(s, 1, 10*time.Second)

		n := countFlushes(s, func() {
			for i := range 30 {
				mustPut(t, s, testRef(1, key(i)), nil, "v")
				time.Sleep(time.Second)
			}
		})
		if n > 0 {
			t.Errorf("trimming 30 entries caused %d flushes", n)
		}

		for i := range 2000 {
			mustPut(t, s, testRef(1, fmt.Sprintf("%x", noise(uint64(i), 400))), nil, "v")
		}
		mustSucceed(t, s.flush())
		if n := countFlushes(s, func() {}); n != 1 {
			t.Errorf("trimming over a megabyte caused %d flushes, want 1", n)
		}
	})
}

// A save writes the state of all journals, so its cost must be shared.
func TestJournalsAreTrimmedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const journals = 100
		s := openFor(t, small(vfs.NewMem()))

		configs := map[string]JournalConfig{}
		for i := range journals {
			configs[key(i)] = JournalConfig{ID: 1, Retention: 16 * time.Minute}
		}
		s.journals.Configure(configs, func(string) bool { return false })

		for i := range journals {
			time.Sleep(time.Second)
			mustPut(t, s, object.Ref{Partition: 1, Bucket: key(i), Key: "k"}, nil, "v")
		}

		before := s.engine.db.Metrics().WAL.BytesIn
		time.Sleep(20 * time.Minute)
		synctest.Wait()

		written, state := s.engine.db.Metrics().WAL.BytesIn-before, len(s.meta.records[journalsRecord])
		if saves := int(written) / state; saves > 5 {
			t.Errorf("trimming wrote as much as %d saves", saves)
		}
		for bucket, size := range s.journals.Bytes() {
			if size > 0 {
				t.Fatalf("the journal of %s still has %d bytes", bucket, size)
			}
		}
	})
}

// A key that is written all the time needs no flush if the sstables have the version that matters.
func TestPersistAcceptsAVersionThatHasSeenTheVector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ref := openFor(t, small(vfs.NewMem())), testRef(1, "k")
		flushed := mustPut(t, s, ref, nil, "flushed").Object.Vector
		mustSucceed(t, s.flush())
		latest := mustPut(t, s, ref, flushed, "latest").Object.Vector

		for want, key := range []PersistKey{{ref, flushed}, {ref, latest}} {
			n := countFlushes(s, func() { mustSucceed(t, s.Persist(t.Context(), []PersistKey{key})) })
			if n != int64(want) {
				t.Errorf("persisting %v caused %d flushes, want %d", key.Seen, n, want)
			}
		}
	})
}
