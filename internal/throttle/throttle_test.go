package throttle

import (
	"context"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

func TestRateUnderPressure(t *testing.T) {
	const most = 100 << 20
	for _, c := range []struct{ pressure, want float64 }{
		{-1, most}, {0, most}, {PressureThreshold, most}, {0.75, most / 4},
		{0.95, most / 100}, {1, MinBytesPerSecond}, {7, MinBytesPerSecond},
	} {
		if got := Repair.Rate(c.pressure, most); got < c.want*0.999 || got > c.want*1.001 {
			t.Errorf("pressure %v: %v bytes a second, want %v", c.pressure, got, c.want)
		}
	}

	if got := Repair.Rate(1, 1000); got != 1000 {
		t.Errorf("a small rate became %v under pressure", got)
	}
}

// With random messages and pauses, invariant 2 holds over every interval. A caller that waits for
// the returned duration is admitted.
func TestBucketEnforcesRate(t *testing.T) {
	type sent struct {
		at    time.Time
		bytes int64
	}

	const rate, largest = 10_000.0, 5_000
	rng := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		var b bucket
		var all []sent
		now := time.Unix(1_700_000_000, 0)
		for range 200 {
			now = now.Add(time.Duration(rng.Int64N(int64(200 * time.Millisecond))))
			bytes := rng.Int64N(largest) + 1
			wait := b.take(now, bytes, rate)
			for tries := 1; wait > 0; tries++ {
				if tries > 2 || tries == 2 && wait > time.Microsecond { // allows for rounding
					t.Fatalf("try %d has to wait for %v more", tries, wait)
				}
				now = now.Add(wait)
				wait = b.take(now, bytes, rate)
			}
			all = append(all, sent{now, bytes})
		}

		for i := range all {
			sum := int64(0)
			for _, s := range all[i:] {
				sum += s.bytes
				if most := rate*(s.at.Sub(all[i].at)+Burst).Seconds() + largest; float64(sum) > most+1 {
					t.Fatalf("%d bytes in %v, at most %.0f", sum, s.at.Sub(all[i].at), most)
				}
			}
		}
	}
}

// Whatever the sizes, in any time T at most rate × (T + Burst) bytes and one
// message pass.
func TestLimiterEnforcesRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 1 << 20
		p := NewLimiter(Repair, Fixed(rate), func() float64 { return 0 })
		start := time.Now()
		sent := 0

		for n := range 200 {
			size := []int{100, 300_000, 0, 20_000}[n%4]
			if err := p.Wait(t.Context(), size); err != nil {
				t.Fatal(err)
			}
			sent += size
			if most := rate*(time.Since(start)+Burst).Seconds() + 300_000; float64(sent) > most {
				t.Fatalf("%d bytes after %v, at most %.0f", sent, time.Since(start), most)
			}
		}

		if took, want := time.Since(start).Seconds(), float64(sent)/rate; took > want*1.01 {
			t.Errorf("%d bytes took %.1f s, want %.1f", sent, took, want)
		}

		_ = p.Wait(t.Context(), 100*rate)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if err := p.Wait(ctx, 1); err != context.DeadlineExceeded {
			t.Errorf("waiting ends with %v", err)
		}
	})
}

func TestWorkPausesOnlyUnderPressure(t *testing.T) {
	c := Class{BusyShare: 0.125, Floor: 0.02}
	for pressure, want := range map[float64]time.Duration{
		0:                 0,
		PressureThreshold: 70 * time.Millisecond,
		1:                 490 * time.Millisecond,
	} {
		if got := c.PauseAfter(10*time.Millisecond, pressure); got != want {
			t.Errorf("at a pressure of %v, 10 ms of work are followed by a rest of %v, want %v", pressure, got, want)
		}
	}

	if got := c.PauseAfter(time.Hour, 1); got != MaxPause {
		t.Errorf("an hour of work is followed by a rest of %v", got)
	}
}
