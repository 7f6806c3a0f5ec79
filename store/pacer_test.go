package store

import (
	"context"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

func TestPacerFollowsLevel0(t *testing.T) {
	for sublevels, want := range map[int32]int64{0: 7, 2: 7, 3: 3, 4: 1, 5: 0, 100: 0} {
		if got := pauseRatioAt(sublevels); got != want {
			t.Errorf("with %d sublevels, the ratio of pause to work is %d, want %d", sublevels, got, want)
		}
	}
}

// The time is virtual.
func TestTableWritesAreThrottledWhileStoreIsInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPacer(2000)
		write := func() { p.wrote(1) }
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		go p.run(ctx, func() int64 { return 7 })
		// restAfter returns the last pause of a writer that works for the given time between steps.
		restAfter := func(work time.Duration, duringWork func()) (last time.Duration) {
			for since, end := time.Now(), time.Now().Add(3*pacerUpdateInterval+3*work); since.Before(end); {
				time.Sleep(work)
				duringWork()
				synctest.Wait()
				began := time.Now()
				since = p.step(since)
				last = time.Since(began)
			}
			return last
		}

		want := func(when string, got, want time.Duration) {
			t.Helper()
			if got != want {
				t.Errorf("%s the writer pauses for %v, want %v", when, got, want)
			}
		}
		want("under writes", restAfter(time.Millisecond, write), 7*time.Millisecond)
		want("on a slow disk", restAfter(time.Second, write), pacerMaxPause)

		done := p.suspend()
		want("in a hurry", restAfter(time.Millisecond, write), 0)
		done()
		want("after a hurry", restAfter(time.Millisecond, write), 7*time.Millisecond)

		p.flushBegins(pebble.FlushInfo{InputBytes: 2000})
		want("early in a flush", restAfter(time.Millisecond, write), 7*time.Millisecond)
		p.wrote(1000)
		want("when the next memtable is half full", restAfter(time.Millisecond, write), 0)

		p.flushEnds(pebble.FlushInfo{})
		want("after that flush", restAfter(time.Millisecond, write), 7*time.Millisecond)
		want("under reads", restAfter(time.Millisecond, p.markUsed), 7*time.Millisecond)
		want("without requests", restAfter(time.Millisecond, func() {}), 0)

		restAfter(time.Millisecond, write)
		stop()
		want("while the store closes", restAfter(time.Millisecond, write), 0)
	})
}

// throttledStore opens a store whose table writes take a millisecond each, and performs the given
// number of 8 KiB writes with pauses. It must run in virtual time.
func throttledStore(t *testing.T, memtableBytes int64, writes int, pause time.Duration) *Store {
	o := small(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
			time.Sleep(time.Millisecond)
		}
		return nil
	})))

	o.MemtableBytes = memtableBytes
	s := openFor(t, o)
	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, 8<<10)
	for i := range writes {
		_, _ = random.Read(value)
		mustMerge(t, s, testRef(uint32(i%16), key(i)), foreign(7, 1, string(value)))
		time.Sleep(pause)
	}

	return s
}

func TestThrottledStoreKeepsUp(t *testing.T) {
	for _, c := range []struct {
		memtableBytes int64
		writes        int
		pause         time.Duration
	}{
		{4 << 20, 3000, 5 * time.Millisecond},
		{4 << 20, 4000, 200 * time.Microsecond},
		{1 << 20, 1500, 120 * time.Microsecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := throttledStore(t, c.memtableBytes, c.writes, c.pause)
			if s.engine.pacer.pausedNanos.Load() == 0 {
				t.Errorf("%+v: no write was throttled", c)
			}
			if n, _ := s.counts.stallTotals(); n > 0 {
				t.Errorf("%+v: writes have stalled %d times", c, n)
			}
		})
	}
}

// Some time after its last write, a store flushes in order to release its logs.
func TestReadsSlowAFlushDown(t *testing.T) {
	for name, read := range map[string]func(*Store){
		"nothing":       func(*Store) {},
		"Get":           func(s *Store) { _, _ = s.Get(testRef(1, "k")) },
		"HasCachedHash": func(s *Store) { s.HasCachedHash(testRef(1, "k"), 1) },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := throttledStore(t, 32<<20, 1500, 0) // no flush is due
			s.engine.pacer.used.Store(false)
			for range 3 * reclaimInterval / (pacerUpdateInterval / 2) {
				read(s)
				time.Sleep(pacerUpdateInterval / 2)
			}

			if rested := time.Duration(s.engine.pacer.pausedNanos.Load()); (rested > 0) != (name != "nothing") {
				t.Errorf("during %s the flush paused for %v", name, rested)
			}
			if n := s.engine.pacer.unflushed.Load(); n > 0 {
				t.Errorf("%d bytes count as unflushed", n)
			}
		})
	}
}

func TestWorkThatFreesSpaceIsNotThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := throttledStore(t, 16<<20, 500, 0) // no flush is due
		start, end := garbageRange(0, 15)
		if err := s.garbage.compact(t.Context(), start, end); err != nil {
			t.Fatal(err)
		}
		if rested := time.Duration(s.engine.pacer.pausedNanos.Load()); rested > 0 {
			t.Errorf("the flush paused for %v", rested)
		}
		if s.engine.pauseRatio() == 0 {
			t.Error("other work is not throttled either")
		}

		s.engine.space.recordFull(ErrDiskFull)
		if s.engine.pauseRatio() > 0 {
			t.Error("work is throttled on a full disk")
		}
	})
}
