package store

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
)

const testSublevels = 6

func shallowOptions(fs vfs.FS) Options {
	o := small(fs)
	o.MaxSublevels = testSublevels
	return o
}

// addSublevel writes a key of partition 2 and flushes it to a table that overlaps the others.
func addSublevel(t *testing.T, s *Store, i int) {
	t.Helper()
	mustMerge(t, s, testRef(2, key(i)), foreign(1, 1, "v"))
	mustMerge(t, s, testRef(2, key(0)), foreign(1, uint64(i+2), "v"))
	if err := s.flush(); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// fillLevel0 adds sublevels until level 0 has reached its limit, and returns the number of keys
// written.
func fillLevel0(t *testing.T, s *Store) (keys int) {
	t.Helper()
	for ; s.engine.db.Metrics().Levels[0].Sublevels < testSublevels; keys++ {
		if keys == 100 {
			t.Fatal("level 0 does not fill up")
		}
		addSublevel(t, s, keys)
	}
	return keys
}

// wantReturn returns the result of fn, which must take at most five seconds of simulated time.
func wantReturn(t *testing.T, what string, fn func() error) error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- fn() }()

	select {
	case err := <-done:
		return err
	case <-time.After(5 * time.Second):
		t.Fatalf("%s is blocked", what)
		return nil
	}
}

func mergeNewKey(s *Store) error {
	_, err := s.Merge(testRef(2, "new"), foreign(1, 1, "v"))
	return err
}

// Compactions fail on a damaged table, so level 0 stays full until the table is repaired.
func TestDamageWithFullLevel0(t *testing.T) {
	for name, c := range map[string]struct{ isCompacted, restarts bool }{
		"table in level 0":        {},
		"table in the last level": {isCompacted: true},
		"restart":                 {restarts: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testDamageWithFullLevel0(t, c.isCompacted, c.restarts) })
		})
	}
}

func testDamageWithFullLevel0(t *testing.T, isCompacted, restarts bool) {
	fs := vfs.NewMem()
	s := mustOpen(t, shallowOptions(fs))
	original := foreign(1, 1, string(noise(1, 5<<10)))
	for p := range uint32(2) {
		mustMerge(t, s, testRef(p, "k"), original)
	}
	mustMerge(t, s, testRef(3, "k"), foreign(1, 1, "v")) // The table now overlaps partition 2.

	err := s.flush()
	if err == nil && isCompacted {
		err = s.engine.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)
	}
	if err != nil {
		t.Fatal(err)
	}

	synctest.Wait()
	for _, table := range filesWith(t, fs, ".sst") {
		if size(t, fs, table) > 10<<10 {
			damage(t, fs, table, 1<<10)
		}
	}

	keys := fillLevel0(t, s)
	if restarts {
		if err := wantReturn(t, "Close", s.Close); err != nil {
			t.Fatal(err)
		}
		s = mustOpen(t, shallowOptions(fs))
		synctest.Wait()
	}

	// Level 0 must not keep growing, but the healer must be able to save a new epoch.
	rejected := mergeNewKey(s)
	if err := s.meta.Save("map", []byte("epoch")); err != nil {
		t.Fatal(err)
	}

	source := func(object.Ref) RecoveredObject { return RecoveredObject{Object: original, Confirmed: true} }
	group := s.repairer.Damaged()[0]
	if err := wantReturn(t, "Repair", func() error { return repair(t, s, group, source, nil) }); err != nil {
		t.Fatal(err)
	}
	defer mustClose(t, s)

	wantError(t, rejected, ErrStalled)
	synctest.Wait()
	if err := wantReturn(t, "a write after the repair", func() error { return mergeNewKey(s) }); err != nil {
		t.Fatal(err)
	}

	for p, want := range []int{1, 1, keys + 1} {
		if got := len(checkPartition(t, s, uint32(p))); got != want {
			t.Errorf("partition %d has %d keys, want %d", p, got, want)
		}
	}
}

// addStair flushes a table that overlaps only the previous one, as in a restore or a transfer. It
// returns the number of sublevels after the store has had time to react.
func addStair(t *testing.T, s *Store, partition uint32) int {
	t.Helper()
	mustMerge(t, s, testRef(partition, "a"), foreign(1, 1, "v"))
	mustMerge(t, s, testRef(partition+1, "z"), foreign(1, 1, "v"))
	mustSucceed(t, s.flush())
	time.Sleep(2 * compactionPollInterval)
	synctest.Wait()
	return int(s.engine.db.Metrics().Levels[0].Sublevels)
}

func TestSortedWritesLeaveFewSublevels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := mustOpen(t, small(vfs.NewMem()))
		defer mustClose(t, s)

		depth := compactionDepth(defaultMaxSublevels)
		for p := range uint32(3 * depth) {
			if got := addStair(t, s, p); got > depth {
				t.Fatalf("level 0 has %d sublevels after %d flushes, want at most %d", got, p+1, depth)
			}
		}
	})
}

// A slowTablesFS reports a fixed amount of free space, and can delay the creation of tables.
type slowTablesFS struct {
	vfs.FS
	free  uint64
	delay *atomic.Int64
}

func (f slowTablesFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: f.free, TotalBytes: 1 << 40, UsedBytes: 1<<40 - f.free}, nil
}

func (f slowTablesFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") {
		time.Sleep(time.Duration(f.delay.Load()))
	}
	return f.FS.Create(name, category)
}

// A compaction that fills the disk would make the store reject writes each time that it is retried.
func TestSublevelsStayIfTheirCompactionDoesNotFit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const floor = 64 << 20
		o := small(slowTablesFS{vfs.NewMem(), floor + 4<<10, new(atomic.Int64)})
		o.FreeFloorBytes = floor
		s := mustOpen(t, o)
		defer mustClose(t, s)

		for p := range compactionDepth(defaultMaxSublevels) + 2 {
			if got := addStair(t, s, uint32(p)); got <= p {
				t.Fatalf("level 0 has %d sublevels after %d flushes, want no compaction", got, p+1)
			}
		}
	})
}

// The backoff ends during the final flush, after Close has canceled the waiting compaction.
func TestCloseWhileAManualCompactionWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := slowTablesFS{vfs.NewMem(), 1 << 39, new(atomic.Int64)}
		s := mustOpen(t, small(fs))

		depth := compactionDepth(defaultMaxSublevels)
		for p := range uint32(depth) {
			addStair(t, s, p)
		}
		for range 10 {
			s.engine.compactions.recordResult(pebble.CompactionInfo{Err: ErrDiskFull})
		}
		if got := addStair(t, s, uint32(depth)); got <= depth {
			t.Fatalf("level 0 has %d sublevels, so no compaction is waiting", got)
		}

		mustMerge(t, s, testRef(100, "k"), foreign(1, 1, "v"))
		fs.delay.Store(int64(maxCompactionPause))
		mustClose(t, s)
	})
}

func TestStalledWrite(t *testing.T) {
	for name, c := range map[string]struct {
		release func(*Store)
		want    error
	}{
		"resumes after a compaction": {func(*Store) {}, nil},
		"does not block Close":       {func(s *Store) { _ = s.Close() }, ErrClosed},
		"fails when damage is found": {
			func(s *Store) { s.losses.recordLoss(loss{partitions: []uint32{1}}) }, ErrStalled,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := shallowOptions(vfs.NewMem())
				o.tuneEngine = func(o *pebble.Options) { o.DisableAutomaticCompactions = true }
				s := mustOpen(t, o)
				defer mustClose(t, s)
				fillLevel0(t, s)

				done := make(chan error, 1)
				go func() { done <- mergeNewKey(s) }()
				synctest.Wait()
				if commit, _ := s.PendingWrites(); commit == 0 || !s.counts.isStalled() {
					t.Fatal("the write is not reported as stalled")
				}

				c.release(s)
				wantError(t, wantReturn(t, "the write", func() error { return <-done }), c.want)
			})
		})
	}
}

func TestCompactionsBeginBeforeWritesAreDelayed(t *testing.T) {
	for limit := 12; limit <= defaultMaxSublevels; limit++ { // A node never sets a limit below 12.
		d := writeDelay{maxSublevels: limit}
		if depth := compactionDepth(limit); d.rateAt(depth) != 0 {
			t.Errorf("with a limit of %d sublevels, compactions begin only at %d", limit, depth)
		}
	}
}

// After a node returns, purge rounds ask for a flush every few seconds. Each adds a tiny table, and
// a compaction of those tables takes as long as any other.
func TestPersistDoesNotFillLevel0(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := stuckCompactions{vfs.NewMem(), make(chan struct{})}
		s := openFor(t, shallowOptions(fs))
		resume := sync.OnceFunc(func() { close(fs.resume) })
		defer resume()

		persist := func(i int, value string) error {
			ref := testRef(2, key(i))
			mustMerge(t, s, ref, foreign(1, 1, value))

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			return s.Persist(ctx, []PersistKey{{Ref: ref}})
		}

		for i := range 2 * testSublevels {
			err := persist(i, "v")
			synctest.Wait()

			if s.counts.isStalled() {
				t.Fatalf("writes stall after %d calls of Persist, of which the last returned %v", i+1, err)
			}
		}

		// A busy store must not wait, because its level 0 may never become shallow.
		if err := persist(100, strings.Repeat("v", int(s.engine.opts.MemtableBytes/2))); err != nil {
			t.Errorf("Persist of a large memtable returned %v", err)
		}

		time.AfterFunc(time.Second, resume)
		if err := persist(101, "v"); err != nil {
			t.Errorf("Persist returned %v although compactions have resumed", err)
		}
	})
}
