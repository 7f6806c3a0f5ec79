package throttle

import (
	"testing"
	"testing/synctest"
	"time"
)

// serve records perSecond reads a second for the duration d, and returns the mean pressure.
// latencyAt returns the latency of a read under a given pressure.
func serve(c *Congestion, d time.Duration, perSecond int, latencyAt func(pressure float64) time.Duration) float64 {
	sum := 0.0
	n := int(d.Seconds() * float64(perSecond))
	for range n {
		time.Sleep(time.Second / time.Duration(perSecond))
		pressure := c.Pressure(0)
		sum += pressure
		c.Observe(Read, latencyAt(pressure))
	}

	return sum / float64(n)
}

func constant(d time.Duration) func(float64) time.Duration {
	return func(float64) time.Duration { return d }
}

func TestPressureFollowsLatencyAndNotTheRequestRate(t *testing.T) {
	for _, tt := range []struct {
		name      string
		perSecond int
		latency   time.Duration
		want      float64
	}{
		{"few fast requests", 50, 5 * time.Millisecond, 0},
		{"many fast requests", 2000, 300 * time.Microsecond, 0},
		{"few slow requests", 4, 100 * time.Millisecond, PressureThreshold},
		{"many slightly delayed requests", 2000, 2 * time.Millisecond, PressureThreshold},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := NewCongestion(2)
			serve(c, time.Second, tt.perSecond, constant(tt.latency))
			if got := c.Pressure(0); got != tt.want {
				t.Errorf("%s: the pressure is %v, want %v", tt.name, got, tt.want)
			}
			time.Sleep((MaxLevel + 1) * window)
			if level, got := c.Level(), c.Pressure(0); level != 0 || got != 0 {
				t.Errorf("%s: level %d and pressure %v remain after the last request", tt.name, level, got)
			}
		})
	}
}

func TestSlowNetworkBecomesTheBaseline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCongestion(2)
		serve(c, time.Minute, 100, constant(80*time.Millisecond))
		if got := c.Pressure(0); got != 0 {
			t.Errorf("the pressure is %v after a minute of constant latency, want 0", got)
		}

		serve(c, 5*time.Second, 100, constant(time.Millisecond))
		serve(c, time.Second, 100, constant(40*time.Millisecond))
		if got := c.Pressure(0); got != PressureThreshold {
			t.Errorf("the pressure is %v after latency fell and rose again, want %v", got, PressureThreshold)
		}
	})
}

func TestDelayFromBackgroundWorkNeverBecomesTheBaseline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCongestion(2)
		class := Class{BusyShare: 0.1}

		// Clients leave 40% of the capacity free, and queue if background work takes more.
		latencyAt := func(pressure float64) time.Duration {
			return time.Millisecond + time.Duration(max(class.Share(pressure)-0.4, 0)*float64(200*time.Millisecond))
		}

		serve(c, 5*time.Minute, 40, latencyAt)
		if share := class.Share(serve(c, time.Minute, 40, latencyAt)); share < 0.25 || share > 0.5 {
			t.Errorf("background work runs at %.2f of its full speed, want about 0.4", share)
		}
	})
}

func TestSlowBulkRequestsDoNotHideDelayedReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCongestion(2)
		for range 500 {
			c.Observe(Bulk, 200*time.Millisecond)
			time.Sleep(window)
		}
		serve(c, time.Second, 100, constant(40*time.Millisecond))
		if got := c.Level(); got != MaxLevel {
			t.Errorf("the level is %d, want %d", got, MaxLevel)
		}
	})
}

func TestPeerLevelExpiresAndIsNotPassedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCongestion(2)
		c.ObservePeer(1000)
		c.ObservePeer(1)
		if got := c.Pressure(0); got != PressureThreshold || c.Level() != 0 {
			t.Errorf("got pressure %v and level %d, want %v and 0", got, c.Level(), PressureThreshold)
		}

		time.Sleep(peerTTL)
		if got := c.Pressure(0); got != 0 {
			t.Errorf("the pressure is %v after the peer's level has expired", got)
		}
	})
}

func TestOnlyMostlyOccupiedSlotsAddPressure(t *testing.T) {
	for slots, want := range map[float64]float64{0.1: 0, 0.8: 0.8} {
		if got := NewCongestion(2).Pressure(slots); got != want {
			t.Errorf("with %v of the slots in use the pressure is %v, want %v", slots, got, want)
		}
	}
}
