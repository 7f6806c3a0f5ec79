package metrics

import (
	"testing"
	"testing/synctest"

	"starling/internal/throttle"
)

func TestRejectionsForLackOfMemoryThrottleBackgroundWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		congestion := throttle.NewCongestion(2)
		m := New(congestion)

		m.CountRejection(LimitWaiters)
		if congestion.Level() != 0 {
			t.Error("the limit on waiting requests counts as overload")
		}

		m.CountRejection(LimitBytes)
		if congestion.Level() != throttle.MaxLevel {
			t.Errorf("the congestion level is %d, want %d", congestion.Level(), throttle.MaxLevel)
		}
	})
}
