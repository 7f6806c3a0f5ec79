package disk

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// The time is virtual.
func TestTableWritesAreThrottledWhileStoreIsInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPacer(2000)
		write := func() { p.Wrote(1) }
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		go p.Run(ctx, func() int64 { return 7 })
		// restAfter returns the last pause of a writer that works for the given time between steps.
		restAfter := func(work time.Duration, duringWork func()) (last time.Duration) {
			for since, end := time.Now(), time.Now().Add(3*PacerUpdateInterval+3*work); since.Before(end); {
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

		done := p.Suspend()
		want("in a hurry", restAfter(time.Millisecond, write), 0)
		done()
		want("after a hurry", restAfter(time.Millisecond, write), 7*time.Millisecond)

		p.FlushBegins(pebble.FlushInfo{InputBytes: 2000})
		want("early in a flush", restAfter(time.Millisecond, write), 7*time.Millisecond)
		p.Wrote(1000)
		want("when the next memtable is half full", restAfter(time.Millisecond, write), 0)

		p.FlushEnds(pebble.FlushInfo{})
		want("after that flush", restAfter(time.Millisecond, write), 7*time.Millisecond)
		want("under reads", restAfter(time.Millisecond, p.MarkUsed), 7*time.Millisecond)
		want("without requests", restAfter(time.Millisecond, func() {}), 0)

		restAfter(time.Millisecond, write)
		stop()
		want("while the store closes", restAfter(time.Millisecond, write), 0)
	})
}
