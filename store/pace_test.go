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

func TestPaceFollowsTheBacklog(t *testing.T) {
	for _, c := range []struct {
		memtables int64
		sublevels int32
		want      int64
	}{{1, 0, 7}, {2, 2, 7}, {2, 3, 3}, {1, 4, 1}, {1, 5, 0}, {1, 100, 0}, {3, 0, 0}} {
		var m pebble.Metrics
		m.MemTable.Count, m.Levels[0].Sublevels = c.memtables, c.sublevels
		if got := restsAt(&m); got != c.want {
			t.Errorf("with %d memtables and %d sublevels it rests %d times as long as it works, want %d", c.memtables, c.sublevels, got, c.want)
		}
	}
}

// The time is virtual.
func TestTablesRestOnlyForWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPacer()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go p.run(ctx, func() int64 { return 7 })
		// restAfter is the last rest of a writer that works so long between its steps.
		restAfter := func(work time.Duration, meanwhile func()) (last time.Duration) {
			for since, end := time.Now(), time.Now().Add(3*paceEvery+3*work); since.Before(end); {
				time.Sleep(work)
				meanwhile()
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
				t.Errorf("%s it rests for %v, want %v", when, got, want)
			}
		}
		want("under writes", restAfter(time.Millisecond, p.wrote), 7*time.Millisecond)
		want("on a slow disk", restAfter(time.Second, p.wrote), maxPaceRest)
		done := p.hurry()
		want("in a hurry", restAfter(time.Millisecond, p.wrote), 0)
		done()
		want("after a hurry", restAfter(time.Millisecond, p.wrote), 7*time.Millisecond)
		want("without writes", restAfter(time.Millisecond, func() {}), 0)
		restAfter(time.Millisecond, p.wrote)
		stop()
		want("while the store closes", restAfter(time.Millisecond, p.wrote), 0)
	})
}

// In virtual time the disk takes a millisecond for each write to a table.
func TestPacedStoreKeepsUp(t *testing.T) {
	for name, between := range map[string]time.Duration{"few writes": 5 * time.Millisecond, "a flood": 200 * time.Microsecond} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := small(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
					if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
						time.Sleep(time.Millisecond)
					}
					return nil
				})))
				o.MemtableBytes = 4 << 20
				s := mustOpen(t, o)
				defer mustClose(t, s)
				random, value := rand.NewChaCha8([32]byte{}), make([]byte, 8<<10)
				for i := range 4000 {
					_, _ = random.Read(value)
					mustMerge(t, s, testRef(uint32(i%16), key(i)), foreign(7, 1, string(value)))
					time.Sleep(between)
				}
				if s.pacer.rested.Load() == 0 {
					t.Error("nothing has rested")
				}
				if n, _ := s.counts.stallTotals(); n > 0 {
					t.Errorf("writes have stalled %d times", n)
				}
			})
		})
	}
}
