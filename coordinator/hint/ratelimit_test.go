package hint

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc"
	"starling/internal/throttle"
	"starling/ring"
)

// checkRate checks that the deliveries stay within a rate over every interval.
func checkRate(t *testing.T, sent []sent, bytesPerSecond float64) {
	t.Helper()
	for i := range sent {
		sum, largest := 0.0, 0.0
		for _, s := range sent[i:] {
			sum += float64(s.bytes)
			largest = max(largest, float64(s.bytes))
			passed := (s.at - sent[i].at + throttle.Burst).Seconds()
			if most := bytesPerSecond*passed + largest; sum > most+1 {
				t.Fatalf("%.0f bytes between %v and %v, at most %.0f are allowed", sum, sent[i].at, s.at, most)
			}
		}
	}
}

func TestByteRateIsLimited(t *testing.T) {
	inWorld(t, func(w *world) {
		const rate, size, count = 1 << 20, 10_000, 400
		w.opts.BytesPerSecond = rate
		w.hints(nodeID(1), count/2, size)
		w.hints(nodeID(2), count/2, size)
		w.start()
		took := w.drained(time.Minute)

		want := time.Duration(count*size*int64(time.Second)) / rate
		if took < want-2*throttle.Burst || took > want+want/10 {
			t.Errorf("took %v, want about %v", took, want)
		}

		sent := w.cluster.deliveries()
		checkRate(t, sent, rate)

		// Both targets get their share of the rate throughout.
		first := 0
		for _, s := range sent[:count/2] {
			if s.target == nodeID(1) {
				first++
			}
		}

		if first < count/5 || first > count/2-count/5 {
			t.Errorf("of the first %d deliveries %d went to one of two targets", count/2, first)
		}
	})
}

func TestHintLargerThanRateLimitIsDelivered(t *testing.T) {
	inWorld(t, func(w *world) {
		w.opts.BytesPerSecond = 1000
		w.hints(nodeID(1), 3, 5000)
		w.start()
		if took := w.drained(time.Minute); took < 9*time.Second || took > 11*time.Second {
			t.Errorf("took %v, want about 10s", took)
		}
	})
}

func TestPressureSlowsButFinishes(t *testing.T) {
	inWorld(t, func(w *world) {
		const size, count = 8 << 10, 160
		w.hints(nodeID(1), count, size)
		w.cluster.took = func(int, int) time.Duration { return 50 * time.Millisecond }
		w.cluster.setPressure(1)
		w.start()
		synctest.Wait()
		if got := w.metric("starling_hint_rate_bytes_per_second", ""); got != throttle.MinBytesPerSecond {
			t.Errorf("the metric says %v bytes/s", got)
		}

		want := count * size * time.Second / throttle.MinBytesPerSecond
		if took := w.drained(time.Minute); took < want-want/10 || took > want+want/10 {
			t.Errorf("took %v, want about %v", took, want)
		}
		checkRate(t, w.cluster.deliveries(), throttle.MinBytesPerSecond)

		for _, s := range w.cluster.deliveries() {
			if s.flying > 1 {
				t.Fatalf("%d deliveries at once", s.flying)
			}
		}
	})
}

func TestRateFollowsPressure(t *testing.T) {
	inWorld(t, func(w *world) {
		const size = 8 << 10
		w.hints(nodeID(1), 2000, size)
		sentIn := func(d time.Duration) int {
			before := len(w.cluster.deliveries())
			time.Sleep(d)
			synctest.Wait()
			return len(w.cluster.deliveries()) - before
		}

		w.cluster.setPressure(1)
		w.start()
		if n := sentIn(2 * time.Second); n < 10 || n > 20 {
			t.Errorf("%d at the highest pressure, want about 16", n)
		}

		w.cluster.setPressure(throttle.PressureThreshold)
		time.Sleep(throttle.RecheckInterval)
		if n := sentIn(time.Second); n < 200 || n > 300 {
			t.Errorf("%d while clients are delayed, want about 256", n)
		}

		w.cluster.setPressure(0)
		time.Sleep(throttle.RecheckInterval)
		if n := sentIn(time.Second); n < 900 || n > 1150 {
			t.Errorf("%d without pressure, want about 1024", n)
		}
	})
}

// A pass that is waiting for the rate limiter notices when the pressure drops.
func TestFallingPressureEndsRateLimitWait(t *testing.T) {
	inWorld(t, func(w *world) {
		w.hints(nodeID(1), 2, 1<<20)
		w.cluster.setPressure(1)
		w.start()
		time.Sleep(time.Second)
		if n := len(w.cluster.deliveries()); n != 1 {
			t.Fatalf("%d deliveries in a second of high pressure", n)
		}

		w.cluster.setPressure(0)
		if took := w.drained(time.Minute); took > time.Second {
			t.Errorf("took %v more", took)
		}
	})
}

// A pass that is waiting for the rate limiter notices a failed delivery.
func TestFailureEndsTheWaitForBytes(t *testing.T) {
	inWorld(t, func(w *world) {
		w.opts.BytesPerSecond = 1000
		w.hints(nodeID(1), 2, 10_000)
		w.cluster.err = func(int) error { return errors.New("test: it hurts") }
		w.start()
		time.Sleep(100 * time.Millisecond)
		if got := w.target(nodeID(1)); got.LastError == "" || got.State != Waiting {
			t.Errorf("reported as %+v", got)
		}
	})
}

// A pass also notices a failure while it is queued behind another target's pass at the rate
// limiter.
func TestFailureEndsWaitBehindAnotherPass(t *testing.T) {
	inWorld(t, func(w *world) {
		w.opts.BytesPerSecond = 1000
		w.hints(nodeID(1), 3, 10_000)
		w.hints(nodeID(2), 2, 10_000)
		w.cluster.setDown(nodeID(2), true)

		w.cluster.err = func(n int) error {
			if n == 2 {
				return errors.New("test: it hurts")
			}
			return nil
		}

		w.start()
		time.Sleep(time.Second)
		w.cluster.setDown(nodeID(2), false)
		time.Sleep(20 * time.Second)

		d := w.cluster.deliveries()
		if len(d) != 3 || d[2].target != nodeID(2) || w.target(nodeID(1)).State != Draining {
			t.Fatalf("the test did not reach the expected state: %+v", d)
		}

		if got := w.target(nodeID(2)); got.LastError == "" {
			t.Errorf("reported as %+v", got)
		}
	})
}

// If the rate limit keeps the window from filling, successes reveal nothing about the target's
// capacity.
func TestWindowDoesNotGrowUnderARateLimit(t *testing.T) {
	inWorld(t, func(w *world) {
		w.opts.BytesPerSecond = 10_000
		w.hints(nodeID(1), 200, 1000)
		w.start()
		w.drained(time.Minute)
		w.stop()
		if n := w.drainer.target(nodeID(1)).window.size; n > firstWindow+1 {
			t.Errorf("grew to %d", n)
		}
	})
}

func TestFailureResetsTheTargetWindow(t *testing.T) {
	inWorld(t, func(w *world) {
		const fails = 600
		w.opts.BytesPerSecond = 1 << 30
		w.hints(nodeID(1), 700, 10)
		w.cluster.took = func(int, int) time.Duration { return 10 * time.Millisecond }

		w.cluster.err = func(n int) error {
			if n == fails {
				return errors.New("test: only once")
			}
			return nil
		}

		w.start()
		w.drained(time.Minute)
		all := w.cluster.deliveries()
		i := slices.IndexFunc(all, func(s sent) bool { return s.at > all[fails].at+minBackoff/2 })
		if n := widest(all[fails-50 : fails]); n < 16 {
			t.Fatalf("only %d concurrent deliveries before the failure", n)
		}
		if n := widest(all[i : i+4]); n > firstWindow+1 {
			t.Errorf("%d concurrent deliveries after the failure", n)
		}
	})
}

func TestRateAndWindowUnderPressure(t *testing.T) {
	const most = 8 << 20
	for _, c := range []struct {
		pressure float64
		rate     float64
		width    int
	}{
		{-1, most, 32}, {0, most, 32}, {0.5, most / 4, 32}, {0.75, most / 16, 16},
		{0.95, throttle.MinBytesPerSecond, 3}, {0.99, throttle.MinBytesPerSecond, 1},
		{1, throttle.MinBytesPerSecond, 1}, {7, throttle.MinBytesPerSecond, 1},
	} {
		rate := deliveryClass.Rate(c.pressure, most)
		width := windowUnderPressure(c.pressure, 32)
		if rate < 0.99*c.rate || rate > 1.01*c.rate || width != c.width {
			t.Errorf("pressure %v: %.0f bytes/s and %d at once, want %.0f and %d",
				c.pressure, rate, width, c.rate, c.width)
		}
	}

	if got := deliveryClass.Rate(1, 1000); got != 1000 {
		t.Errorf("a rate of 1000 bytes/s is raised to %v", got)
	}
}

// The target's capacity determines the number of deliveries in flight.
func TestWindowAdaptsToTargetCapacity(t *testing.T) {
	inWorld(t, func(w *world) {
		const fits = 10
		w.opts.BytesPerSecond = 1 << 30
		w.hints(nodeID(1), 1500, 10)
		w.cluster.took = func(_, flying int) time.Duration {
			return 10*time.Millisecond + time.Duration(max(flying-fits, 0))*10*time.Millisecond
		}

		w.start()
		w.drained(time.Minute)
		sent := w.cluster.deliveries()
		for i := 300; i+300 < len(sent); i += 100 {
			if n := widest(sent[i : i+300]); n < fits || n > 2*fits {
				t.Errorf("up to %d at once, for a target that can take %d", n, fits)
			}
		}
	})
}

func TestWindowShrinksOnSlowResponses(t *testing.T) {
	inWorld(t, func(w *world) {
		w.opts.BytesPerSecond = 1 << 30
		w.hints(nodeID(1), 1700, 10)
		w.cluster.took = func(n, _ int) time.Duration {
			if n < 1500 {
				return 10 * time.Millisecond
			}
			return 100 * time.Millisecond
		}

		w.start()
		w.drained(10 * time.Minute)
		sent := w.cluster.deliveries()
		if n := widest(sent[1300:1500]); n != DefaultMaxWindow {
			t.Errorf("%d at once to a quick target, want %d", n, DefaultMaxWindow)
		}
		if n := widest(sent[1600:]); n > 2 {
			t.Errorf("%d at once to a slow target", n)
		}
	})
}

// widest returns the maximum number of concurrent deliveries.
func widest(sent []sent) int {
	n := 0
	for _, s := range sent {
		n = max(n, s.flying)
	}
	return n
}

func TestOverloadedTargetIsThrottled(t *testing.T) {
	inWorld(t, func(w *world) {
		from := 0
		w.hints(nodeID(1), 1500, 10)
		w.opts.BytesPerSecond = 1 << 30
		w.cluster.took = func(int, int) time.Duration { return 10 * time.Millisecond }

		w.cluster.err = func(n int) error {
			if from > 0 && n >= from {
				return fmt.Errorf("test: refused: %w", rpc.ErrOverloaded)
			}
			return nil
		}

		w.start()
		time.Sleep(400 * time.Millisecond)
		synctest.Wait()
		wide := w.cluster.deliveries()
		if n := widest(wide[len(wide)-100:]); n < 8 {
			t.Fatalf("only %d concurrent deliveries", n)
		}

		w.cluster.change(func() { from = len(wide) })
		time.Sleep(240 * time.Millisecond)
		synctest.Wait()
		refused := w.cluster.deliveries()[from:]
		if last := refused[len(refused)-1]; last.flying != 1 {
			t.Errorf("still %d concurrent deliveries", last.flying)
		}
		if got := w.target(nodeID(1)); got.State != Waiting || got.LastError == "" {
			t.Errorf("reported as %+v", got)
		}
		if n := w.metric("starling_hint_deliveries_total", "busy"); n < 5 || n >= 2*DefaultMaxWindow {
			t.Errorf("%v rejections before the drainer backed off", n)
		}

		w.cluster.change(func() { from = 0 })
		w.drained(time.Minute)
	})
}

func TestPendingMetricsOfNodesWithOneName(t *testing.T) {
	inWorld(t, func(w *world) {
		w.opts.PeerName = func(ring.NodeID) string { return "same" }
		w.cluster.setDown(nodeID(1), true)
		w.cluster.setDown(nodeID(2), true)
		w.hints(nodeID(1), 3, 10)
		w.hints(nodeID(2), 4, 10)
		w.start()
		if got := w.metric("starling_hints_pending", "same"); got != 7 {
			t.Errorf("%v hints", got)
		}
	})
}
