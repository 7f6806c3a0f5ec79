package admit

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	mib     = 1 << 20
	timeout = 5 * time.Second
)

// inBubble runs a test in virtual time with a window of 2 to 8 MiB, and checks that nothing leaks.
func inBubble(t *testing.T, test func(t *testing.T, c *Controller)) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Options{
			Bytes:          16 * mib,
			MinWindowBytes: 2 * mib,
			Queued:         100,
			MaxWait:        time.Second,
			TargetLatency:  time.Second / 2,
		})

		c.limiter.limit = 1 << 20 // These tests are about memory.
		test(t, c)
		wantIdle(t, c)
	})
}

func write(bytes int64) Work { return Work{Kind: Write, Bytes: bytes} }

func mustAdmit(t *testing.T, c *Controller, n int64) *Ticket {
	t.Helper()
	ticket := c.Ticket(Tenant{})
	if ticket.Wait(t.Context(), write(n), timeout) != nil || ticket.Waited != 0 {
		t.Fatalf("%d bytes were not admitted at once: %+v", n, c.Stats())
	}
	return &ticket
}

func TestRequestsOfAnySizeAreAdmittedInOrder(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		first := mustAdmit(t, c, 8*mib)
		mustAdmit(t, c, smallBytes).Release()
		var admitted atomic.Int64
		var all sync.WaitGroup
		for i, n := range []int64{100 * mib, 8 * mib, mib} {
			all.Go(func() {
				ticket := c.Ticket(Tenant{})
				defer ticket.Release()
				if ok := ticket.Wait(t.Context(), write(n), timeout) == nil; !ok || admitted.Add(1) != int64(i+1) {
					t.Errorf("request %d: admitted %v, as number %d", i+1, ok, admitted.Load())
				}
				time.Sleep(time.Millisecond)
			})
			synctest.Wait()
		}

		first.Release()
		all.Wait()
	})
}

func TestWaitAndTheQueueAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		defer mustAdmit(t, c, 8*mib).Release()
		expectRejection := func(ctx context.Context, timeout, after time.Duration) {
			ticket := c.Ticket(Tenant{})
			if ok := ticket.Wait(ctx, write(mib), timeout) == nil; ok || ticket.Waited != after {
				t.Errorf("admitted %v after %v, want a rejection after %v", ok, ticket.Waited, after)
			}
		}
		expectRejection(t.Context(), 100*time.Millisecond, 50*time.Millisecond)

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()

		expectRejection(ctx, timeout, time.Millisecond)
		var all sync.WaitGroup
		for range c.opts.Queued {
			all.Go(func() { expectRejection(t.Context(), timeout, c.opts.MaxWait) })
		}

		synctest.Wait()
		expectRejection(t.Context(), timeout, 0)
		all.Wait()
	})
}

func TestSomeReadsPassStalledWrites(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		defer mustAdmit(t, c, 8*mib).Release()
		time.Sleep(c.opts.MaxWait)
		for i, want := range []bool{true, false, true} {
			read := c.Ticket(Tenant{})
			if got := read.Wait(t.Context(), Work{Bytes: mib}, timeout) == nil; got != want {
				t.Errorf("read %d: admitted %v, want %v", i, got, want)
			}
			read.Release()
		}
	})
}

// Two batches fill the window with their bodies, and then both need room for their results.
func TestAdmittedRequestsGrowBeforeOthersAreAdmitted(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		batches := []*Ticket{mustAdmit(t, c, 7*mib), mustAdmit(t, c, 8*mib)}
		var finished atomic.Int64
		var all sync.WaitGroup
		all.Go(func() {
			newcomer := c.Ticket(Tenant{})
			defer newcomer.Release()
			if newcomer.Wait(t.Context(), write(mib), timeout) != nil || finished.Load() != 2 {
				t.Errorf("a new request was served after %d batches, want 2", finished.Load())
			}
		})

		for _, batch := range batches {
			synctest.Wait()
			all.Go(func() {
				defer batch.Release()
				if batch.Wait(t.Context(), write(4*mib), timeout) != nil {
					t.Error("a batch was rejected half-way")
				}
				time.Sleep(time.Millisecond)
				finished.Add(1)
			})
		}
		all.Wait()
	})
}

// The server is shared equally among the admitted requests, and can finish 3 each second. With the
// window fully open each would take 2.7 s.
func TestOverloadKeepsGoodputAndBoundsLatency(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		const clients, length, tick, ticksPerRequest = 60, 2 * time.Minute, 10 * time.Millisecond, 33
		var running, done, late atomic.Int64
		var all sync.WaitGroup
		began := time.Now()

		for range clients {
			all.Go(func() {
				for time.Since(began) < length {
					time.Sleep(rand.N(time.Second))
					ticket := c.Ticket(Tenant{})
					if ticket.Wait(t.Context(), write(mib), timeout) != nil {
						continue
					}

					running.Add(1)
					admitted := time.Now()
					for work := 0.0; work < ticksPerRequest; work += 1 / float64(running.Load()) {
						time.Sleep(tick)
					}

					running.Add(-1)
					done.Add(1)
					if time.Since(admitted) > 2*time.Second {
						late.Add(1)
					}
					ticket.Release()
				}
			})
		}

		all.Wait()
		if done.Load() < 330 || late.Load() > 20 {
			t.Errorf("%d requests finished and %d were slow, want about 360 and only the first few",
				done.Load(), late.Load())
		}

		for range 100 {
			mustAdmit(t, c, mib).Release()
		}

		if got := c.Stats().WindowBytes; got != 8*mib {
			t.Errorf("the window has %d bytes after quick requests, want it fully open", got)
		}
	})
}

func TestHoldsBlockAdmissionAndAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		h := c.Hold()
		if !h.TryAdd(15*mib) || !h.TryAdd(4*mib) || h.TryAdd(mib) || !h.TryAdd(smallBytes) {
			t.Error("holds must take one row beyond their limit, and then only small ones")
		}

		h.Add(mib)
		time.AfterFunc(time.Millisecond, h.Release)
		ticket := c.Ticket(Tenant{})
		defer ticket.Release()

		if ticket.Wait(t.Context(), write(mib), timeout) != nil || ticket.Waited != time.Millisecond {
			t.Errorf("a request waited %v, want it admitted when the rows are released", ticket.Waited)
		}
	})
}

func TestConcurrentReadsExceedTheLimitByAtMostOneRead(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		const rowsPerRead = 3
		reads := make([]Hold, 12)
		for i := range reads {
			reads[i] = c.Hold()
			defer reads[i].Release()
		}

		for range rowsPerRead {
			for i := range reads {
				reads[i].TryAddExcluding(mib, reads[i].Bytes())
			}
		}

		if excess := c.Stats().UsedBytes - c.opts.Bytes; excess <= 0 || excess > rowsPerRead*mib {
			t.Errorf("the reads exceed the limit by %d bytes, want 1 to %d", excess, rowsPerRead*mib)
		}
	})
}

func TestRowSizeEstimateTracksObservedRows(t *testing.T) {
	inBubble(t, func(t *testing.T, c *Controller) {
		see := func(n, size int) {
			h := c.Hold()
			for range n {
				h.Add(size)
				h.Release()
			}
		}

		see(20, mib)
		if c.RowBytes(10) < 9*mib || c.Parallelism(32) != 4 {
			t.Errorf("after large rows: %d bytes a row, %d at once", c.RowBytes(1), c.Parallelism(32))
		}

		see(300, 100)
		if c.RowBytes(1) > smallBytes || c.Parallelism(32) != 32 {
			t.Errorf("after small rows: %d bytes a row, %d at once", c.RowBytes(1), c.Parallelism(32))
		}
	})
}

func TestNilControllerTracksNoMemory(t *testing.T) {
	var c *Controller
	h := c.Hold()
	defer h.Release()
	if !h.TryAdd(1<<30) || !h.TryAdd(1<<29) || c.RowBytes(1) != 0 || c.Parallelism(32) != 32 {
		t.Error("a nil controller limits something")
	}
}
