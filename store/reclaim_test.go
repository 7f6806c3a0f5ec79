package store

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/disk"
	"starling/store/object"
	"starling/store/version"
)

// noise returns an incompressible value.
func noise(seed uint64, size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

// filesBytes returns the total size of the files with a suffix. It must run in a synctest bubble.
// Pebble deletes obsolete files after a flush or compaction has returned, so filesBytes first waits
// for that. Skipping the files that vanish would still count those that are about to.
func filesBytes(t testing.TB, fs vfs.FS, suffix string) (sum int64) {
	t.Helper()
	synctest.Wait()
	for _, name := range filesWith(t, fs, suffix) {
		sum += size(t, fs, name)
	}
	return sum
}

// However values are deleted, an idle store reclaims their space within a minute.
func TestDeletedBytesAreReclaimed(t *testing.T) {
	const keys, valueBytes, expiresMS = 40, 100_000, 1000
	target := [16]byte{7}
	ways := map[string]func(s *Store, ref object.Ref) error{
		"delete": func(s *Store, ref object.Ref) error {
			o, err := s.Get(ref)
			if err != nil {
				return err
			}
			_, err = s.Put(ref, o.Vector, object.Sibling{Tombstone: true})
			return err
		},
		"purge": func(s *Store, ref object.Ref) error {
			o, err := s.Get(ref)
			if err != nil {
				return err
			}
			_, _, err = s.Purge(ref, o.Hash(ref.Bucket, ref.Key))
			return err
		},
		"drop of the bucket": func(s *Store, ref object.Ref) error {
			return s.DropBucket(ref.Partition, ref.Bucket, func(int) error { return nil })
		},
		"drop of the partition": func(s *Store, ref object.Ref) error { return s.DropPartition(ref.Partition) },
		"delivery of the hint": func(s *Store, ref object.Ref) error {
			hints, err := s.hints.ForKey(ref)
			if err != nil {
				return err
			}
			_, err = s.hints.Drop(target, ref, hints[0].Object.Hash(ref.Bucket, ref.Key))
			return err
		},
		"expiry": func(s *Store, _ object.Ref) error {
			return s.DropExpired(expiresMS+1, keepDropping)
		},
		"expiry of the hint": func(s *Store, _ object.Ref) error {
			return s.DropExpired(expiresMS+1, keepDropping)
		},
	}

	for name, remove := range ways {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fs := vfs.NewMem()
				o := small(fs)
				o.HintsMaxBytes = 1 << 30
				o.HintsMaxTargetBytes = 1 << 30
				s := mustOpen(t, o)
				defer mustClose(t, s)

				hinted := strings.HasSuffix(name, "of the hint")
				for i := range keys {
					ref := testRef(uint32(i%8), key(i))
					sib := object.Sibling{Value: noise(uint64(i), valueBytes), ExpiresMS: expiresMS}
					var err error
					if hinted {
						_, err = s.hints.Put(target, ref, nil, sib)
					} else {
						_, err = s.Put(ref, nil, sib)
					}

					if err != nil {
						t.Fatal(err)
					}
				}

				mustPut(t, s, testRef(9, "stays"), nil, "here")
				if err := s.flush(); err != nil {
					t.Fatal(err)
				}
				if full := filesBytes(t, fs, ".sst"); full < keys*valueBytes {
					t.Fatalf("%d bytes of tables", full)
				}

				for i := range keys {
					if err := remove(s, testRef(uint32(i%8), key(i))); err != nil {
						t.Fatal(err)
					}
				}

				time.Sleep(time.Minute)
				if left := filesBytes(t, fs, ".sst"); left > keys*valueBytes/20 {
					t.Errorf("%d bytes are left", left)
				}
				wantValues(t, mustGet(t, s, testRef(9, "stays")), "here")
			})
		})
	}
}

// The DiskFull runbook suggests deleting values and restarting, which must not leave their space in
// use.
func TestDeletedBytesAreReclaimedAfterRestart(t *testing.T) {
	const keys, valueBytes = 40, 100_000
	for _, how := range []string{"close", "close during a compaction", "crash"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fs := vfs.NewCrashableMem()
				s := mustOpen(t, small(fs))
				defer func() { mustClose(t, s) }()

				restart := func() {
					if how == "crash" {
						synctest.Wait()
						fs = fs.CrashClone(vfs.CrashCloneCfg{})
					}
					mustClose(t, s)
					s = mustOpen(t, small(fs))
				}

				for i := range keys {
					mustPut(t, s, testRef(1, key(i)), nil, string(noise(uint64(i), valueBytes)))
				}
				if err := s.garbage.compact(t.Context(), []byte{0}, []byte{0xff}); err != nil {
					t.Fatal(err)
				}

				for i := range keys {
					ref := testRef(1, key(i))
					if _, err := s.Put(ref, mustGet(t, s, ref).Vector, object.Sibling{Tombstone: true}); err != nil {
						t.Fatal(err)
					}
				}

				s.engine.syncLog()
				if how == "close during a compaction" {
					s.garbage.take()
				}

				restart()
				time.Sleep(time.Minute)
				if left := filesBytes(t, fs, ".sst"); left > keys*valueBytes/20 {
					t.Errorf("%d bytes are left", left)
				}

				restart()
				if n := s.garbage.total(); n > 0 {
					t.Errorf("%d reclaimed bytes are still counted", n)
				}
			})
		})
	}
}

// A few deletes do not justify a compaction, which would rewrite all live data.
func TestFewDeletesCompactNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := mustOpen(t, small(vfs.NewMem()))
		defer mustClose(t, s)

		for i := range 20 {
			_, err := s.Put(testRef(1, key(i)), nil, object.Sibling{Value: noise(uint64(i), minReclaimBytes)})
			if err != nil {
				t.Fatal(err)
			}
		}

		ref := testRef(1, key(0))
		if _, err := s.Put(ref, mustGet(t, s, ref).Vector, object.Sibling{Tombstone: true}); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Minute)
		synctest.Wait()
		if n := s.engine.db.Metrics().Compact.Count; n > 0 {
			t.Errorf("deleting 5 percent of the data caused %d compactions", n)
		}
		if n := s.garbage.total(); n < minReclaimBytes {
			t.Errorf("%d deleted bytes are remembered", n)
		}

		flushes := s.engine.db.Metrics().Flush.Count
		for i := range 5 {
			mustPut(t, s, testRef(2, key(i)), nil, "small")
			time.Sleep(reclaimInterval)
		}

		if n := s.engine.db.Metrics().Flush.Count - flushes; n > 0 {
			t.Errorf("%d more flushes although nothing is compacted", n)
		}
	})
}

// An idle store releases the space of its log files. A crash before, during or after that loses
// nothing.
func TestIdleStoreShrinksLogs(t *testing.T) { synctest.Test(t, testIdleStoreShrinksLogs) }

func testIdleStoreShrinksLogs(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := small(fs)
	o.MemtableBytes = 1 << 20
	s := mustOpen(t, o)
	defer mustClose(t, s)

	var writers sync.WaitGroup
	var acknowledged atomic.Int64
	const perWriter = 120
	for w := range 4 {
		writers.Go(func() {
			for i := range perWriter {
				mustPut(t, s, testRef(uint32(w), key(i)), nil, string(noise(uint64(i), 20_000)))
				acknowledged.Add(1)
			}
		})
	}

	check := func(when string) {
		t.Helper()
		want := int(acknowledged.Load())
		after := mustOpen(t, small(crash(fs, 100, 1)))
		defer mustClose(t, after)

		found := 0
		for w := range uint32(4) {
			found += len(checkPartition(t, after, w))
		}

		if found < want {
			t.Errorf("%s: %d of %d keys are left after a crash", when, found, want)
		}
	}

	for i := range 5 {
		if err := s.garbage.shrinkLogs(t.Context(), reclaimRule{isIdle: true}); err != nil {
			t.Fatal(err)
		}
		check(fmt.Sprintf("while there are writers, %d", i))
	}

	writers.Wait()
	for range 3 {
		if err := s.garbage.shrinkLogs(t.Context(), reclaimRule{isIdle: true}); err != nil {
			t.Fatal(err)
		}
	}
	check("at rest")
	if left := filesBytes(t, fs, ".log"); left > keptLogBytes {
		t.Errorf("%d bytes of log files are left", left)
	}
}

// stuckCompactions is a file system on which compactions wait until resume is closed.
type stuckCompactions struct {
	vfs.FS
	resume chan struct{}
}

func (fs stuckCompactions) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if c == disk.CompactionCategory {
		<-fs.resume
	}
	return fs.FS.Create(name, c)
}

// On a full disk deletes are flushed while a compaction makes no progress, but not until
// so many tables have piled up that writes stall.
func TestFlushesStopBeforeWritesStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := stuckCompactions{vfs.NewMem(), make(chan struct{})}
		s := openFor(t, small(fs))
		defer close(fs.resume)

		flushDepth := int32(earlyFlushDepth(defaultMaxSublevels))

		var seen version.Vector
		for range flushDepth + 6 {
			seen = mustPut(t, s, testRef(1, "k"), seen, "v").Object.Vector
			s.garbage.add(1, minReclaimBytes)
			s.engine.space.SignalLow()
			synctest.Wait()
		}

		if depth := s.engine.db.Metrics().Levels[0].Sublevels; depth != flushDepth {
			t.Errorf("tables overlap %d deep, want %d", depth, flushDepth)
		}
	})
}

// A transfer that waits for space also needs amounts that are too small to be reclaimed otherwise,
// including the rows that index a dropped partition.
func TestRequestedSpaceIsReclaimedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions, keysPerPartition = 32, 40

		fs := vfs.NewMem()
		o := small(fs)
		o.MemtableBytes = 1 << 20
		s := mustOpen(t, o)
		defer mustClose(t, s)

		// Long keys make the index rows as large as the data rows.
		for i := range uint32(partitions * keysPerPartition) {
			mustPut(t, s, testRef(i%partitions, fmt.Sprintf("%x", noise(uint64(i), 250))), nil, "v")
		}
		if err := errors.Join(s.flush(), s.engine.db.Compact(t.Context(), nil, []byte{0xff}, false)); err != nil {
			t.Fatal(err)
		}

		before := filesBytes(t, fs, ".sst")
		if err := errors.Join(s.DropPartition(3), s.DropPartition(20)); err != nil {
			t.Fatal(err)
		}
		s.ReclaimSpace()
		time.Sleep(reclaimInterval / 2)

		freed, logs := before-filesBytes(t, fs, ".sst"), filesBytes(t, fs, ".log")
		if want := before * 2 / partitions; freed < want*9/10 || logs > 1<<10 {
			t.Errorf("freed %d of %d bytes of tables, and left %d bytes of logs", freed, want, logs)
		}
	})
}
