package observer

import (
	"testing"
	"testing/synctest"
	"time"

	"starling/ring"
	"starling/server/health/diagnosis"
)

func TestRoundIntervalInLargeCluster(t *testing.T) {
	interval := diagnosis.Interval(900)
	for name, tc := range map[string]struct {
		dead, kick bool
		want       time.Duration
	}{
		"all is well":         {want: 90 * time.Second},
		"a peer has died":     {dead: true, want: diagnosis.Recheck},
		"health is requested": {kick: true, want: 3 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			o := New(Options{Alive: func(ring.NodeID) bool { return !tc.dead }})
			start := time.Now()
			o.tracker.RecordProbe(ring.NodeID{2}, diagnosis.Probe{State: diagnosis.Reachable})
			if tc.kick {
				o.Kick()
			}

			o.awaitNextRound(t.Context(), start, interval)
			if time.Since(start) != tc.want {
				t.Errorf("%s: the next round comes after %v, want %v", name, time.Since(start), tc.want)
			}
		})
	}
}
