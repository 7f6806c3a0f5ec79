package workers

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pool
		// burst runs n tasks at once, and calls whileRunning before they end.
		burst := func(n int, whileRunning func(), wantIdle int) {
			t.Helper()
			var started atomic.Int64
			release := make(chan struct{})
			for range n {
				p.Go(Func(func() {
					started.Add(1)
					<-release
				}))
			}

			synctest.Wait()
			if got := started.Load(); got != int64(n) {
				t.Errorf("%d of %d tasks have started", got, n)
			}

			whileRunning()
			close(release)
			synctest.Wait()
			if len(p.idle) != wantIdle {
				t.Errorf("%d idle goroutines after %d tasks, want %d", len(p.idle), n, wantIdle)
			}
		}

		burst(3, func() {}, 0)
		burst(3, p.Open, 3)
		burst(2, func() {}, 3)
		burst(2*maxIdle, func() {}, maxIdle)
		burst(1, p.Close, 0)
		p.Wait()
	})
}

// Without the trim, Wait would block for ever and fail the bubble.
func TestIdleGoroutinesExit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pool
		p.Open()
		for range 2 {
			p.Go(Func(func() {}))
			p.Wait()
		}
	})
}
