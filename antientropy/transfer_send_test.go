package antientropy

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/throttle"
	"starling/ring"
	"starling/store/version"
)

func sender(limit int64, pressure func() float64) *Server {
	return &Server{pressure: pressure, limiter: throttle.NewLimiter(sendClass, throttle.Fixed(limit), pressure)}
}

// An owner under client load limits the total cost of its pages across all receivers. An idle owner
// sends immediately.
func TestBusyOwnerThrottlesPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pressure := 0.0
		s := sender(64<<20, func() float64 { return pressure })
		began := time.Now()

		for range 100 {
			if err := s.delayPage(t.Context(), 64<<20); err != nil {
				t.Fatal(err)
			}
		}

		if took := time.Since(began); took > 0 {
			t.Errorf("an idle owner delayed pages by %v", took)
		}

		pressure = throttle.PressureThreshold
		paid := 0
		began = time.Now()
		for time.Since(began) < 10*time.Second {
			if err := s.delayPage(t.Context(), s.maxPageCost()); err != nil {
				t.Fatal(err)
			}
			paid += s.maxPageCost()
		}

		rate := float64(paid) / time.Since(began).Seconds()
		if rate > 1.05*sendShare*(64<<20) || rate < 0.9*sendShare*(64<<20) {
			t.Errorf("%.0f per second, want about %.0f", rate, sendShare*(64<<20))
		}

		idle := s.limiter.Rate()
		pressure = 1
		if s.limiter.Rate() > idle || s.limiter.Rate() < minSendShare*(64<<20) {
			t.Errorf("%.0f per second on a saturated node, %.0f on an unsaturated node", s.limiter.Rate(), idle)
		}
	})
}

// A request waits at most maxSendWait, and stops waiting when it is canceled.
func TestWaitForAPageIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := sender(1000, func() float64 { return 1 })
		began := time.Now()
		for range 3 {
			if err := s.delayPage(t.Context(), 1<<30); err != nil {
				t.Fatal(err)
			}
		}

		if took := time.Since(began); took > 3*maxSendWait {
			t.Errorf("three pages waited for %v", took)
		}

		ctx, cancel := context.WithTimeout(t.Context(), maxSendWait/2)
		defer cancel()

		if err := s.delayPage(ctx, 1); err == nil {
			t.Error("a canceled request was served")
		}
	})
}

// Small objects count for more than their bytes.
func TestPageCostIncludesPerObjectCharge(t *testing.T) {
	if got, want := pageCost(1000, 10), 1000+10*objectCost/runtime.GOMAXPROCS(0); got != want {
		t.Errorf("ten objects count for %d, want %d", got, want)
	}
}

func TestBusyRateMatchesTheSendLimiter(t *testing.T) {
	const rate, objects, size = 64 << 20, 100, 1000
	s := sender(rate, func() float64 { return throttle.PressureThreshold })
	seconds := float64(pageCost(objects*size, objects)) / s.limiter.Rate()
	got := float64(BusyRate(rate, size))

	want := objects * size / seconds
	if got < want*0.99 || got > want*1.01 || got > rate/8 {
		t.Errorf("%.0f bytes a second, want %.0f", got, want)
	}
}

// An owner under client load ends a page at its cost limit, but includes at least one object.
func TestPagesOfABusyOwnerAreSmall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 4)
		byPartition := map[uint32]int{}
		for i := range 40 {
			ref := w.stores[0].add(t, fmt.Sprint(i), 300, version.Dot{Actor: 1, Seq: uint64(i + 1)})
			byPartition[ref.Partition]++
		}

		for p, n := range byPartition {
			pl := w.views[0].View().Placement(int(p))
			if n < 2 || !slices.Contains(pl.Owners, w.IDs[0]) {
				continue
			}

			for pressure, want := range map[float64]int{0: n, 1: 1} {
				s, err := NewServer(ServerOptions{
					Replica:   w.views[0].Replica,
					Pressure:  func() float64 { return pressure },
					RateLimit: NewLimit(64 << 10),
				})
				if err != nil {
					t.Fatal(err)
				}

				page, err := s.HandlePull(t.Context(), PullRequest{
					Partitions: []ring.PartitionVersion{pl.PartitionVersion()},
					MaxBytes:   MaxPageBytes,
				})
				if err != nil || len(page.Entries) != want {
					t.Errorf("pressure %v: %d objects of %d, %v; want %d", pressure, len(page.Entries), n, err, want)
				}
			}

			return
		}
		t.Fatal("no partition has two keys at the owner")
	})
}
