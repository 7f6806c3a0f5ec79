package store

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
)

// fakeEngine has a given number of pending compactions.
type fakeEngine struct {
	mu      sync.Mutex
	allowed int
	waiting int
	begun   int
}

func (e *fakeEngine) GetAllowedWithoutPermission() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.allowed
}

func (e *fakeEngine) GetWaitingCompaction() (bool, pebble.WaitingCompaction) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.waiting > 0, pebble.WaitingCompaction{}
}

func (e *fakeEngine) Schedule(pebble.CompactionGrantHandle) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.waiting--
	e.begun++
	return true
}

func (e *fakeEngine) take() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := e.begun
	e.begun = 0
	return n
}

func TestScheduler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &fakeEngine{allowed: 2}
		s := newScheduler()
		s.Register(1, e)
		defer s.Unregister()

		want := func(when string, n int) {
			t.Helper()
			synctest.Wait()
			if got := e.take(); got != n {
				t.Errorf("%s: %d compactions begin, want %d", when, got, n)
			}
		}

		try := func() bool { ok, _ := s.TrySchedule(); return ok }
		for i := range 3 {
			if try() != (i < 2) {
				t.Fatal("two compactions may run")
			}
		}

		e.mu.Lock()
		e.waiting = 3
		e.mu.Unlock()

		time.Sleep(time.Minute)
		want("while two run", 0)
		s.recordResult(pebble.CompactionInfo{})
		s.Done()
		want("after one has ended", 1)

		s.recordResult(pebble.CompactionInfo{Err: errors.New("damaged")})
		s.Done()
		want("after one has failed", 0)

		time.Sleep(compactionPause)
		want("after the pause", 1)
		s.recordResult(pebble.CompactionInfo{Err: errors.New("damaged")})
		s.Done()
		time.Sleep(2*compactionPause - time.Nanosecond)
		want("within the second pause", 0)

		time.Sleep(time.Nanosecond)
		want("after the second pause", 1)
		s.recordResult(pebble.CompactionInfo{})
		s.Done()
		s.Done()
		if !try() {
			t.Error("a compaction was denied after a successful compaction")
		}
	})
}

// Pebble retries the compaction of a damaged table indefinitely if no other replica can repair it.
// The retries must not occupy a CPU.
func TestFailingCompactionBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		s := mustOpen(t, small(fs))
		defer mustClose(t, s)

		for _, partition := range []uint32{1, 3} { // The table overlaps those of partition 2.
			mustPut(t, s, testRef(partition, "k"), nil, strings.Repeat("v", 1000))
		}
		mustSucceed(t, s.flush())
		damage(t, fs, newestTable(t, s, keys.KindData), 10)

		for i := range compactionDepth(defaultMaxSublevels) + 4 {
			addSublevel(t, s, i)
		}

		before := s.counts.backgroundErrors.Load()
		time.Sleep(10 * time.Minute)
		if n := s.counts.backgroundErrors.Load() - before; n == 0 || n > 60 {
			t.Errorf("%d compactions failed in ten minutes", n)
		}
	})
}
