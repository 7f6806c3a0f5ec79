package store

import (
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/internal/skiptest"
	"starling/store/internal/disk"
)

func TestPacerFollowsLevel0(t *testing.T) {
	for excess, want := range map[int]int64{-2: 7, 0: 7, 1: 3, 2: 1, 3: 0, 100: 0} {
		if got := pauseRatioAt(excess); got != want {
			t.Errorf("with %d excess sublevels, the ratio of pause to work is %d, want %d", excess, got, want)
		}
	}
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
	skiptest.Slow(t)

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
			if s.engine.pacer.Paused() == 0 {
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
			s.engine.pacer.TakeUsed()
			for range 3 * reclaimInterval / (disk.PacerUpdateInterval / 2) {
				read(s)
				time.Sleep(disk.PacerUpdateInterval / 2)
			}

			if rested := s.engine.pacer.Paused(); (rested > 0) != (name != "nothing") {
				t.Errorf("during %s the flush paused for %v", name, rested)
			}
			if n := s.engine.pacer.Backlog(); n > 0 {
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
		if rested := s.engine.pacer.Paused(); rested > 0 {
			t.Errorf("the flush paused for %v", rested)
		}
		if s.engine.pauseRatio() == 0 {
			t.Error("other work is not throttled either")
		}

		s.engine.space.RecordFull(ErrDiskFull)
		if s.engine.pauseRatio() > 0 {
			t.Error("work is throttled on a full disk")
		}
	})
}
