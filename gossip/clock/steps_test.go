package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTimestampsDoNotAgeByClockSteps(t *testing.T) {
	const period = 20 * time.Minute

	set := func(c *cluster, wrongBy time.Duration) time.Time {
		c.members[0].wrongBy.Store(int64(wrongBy))
		return c.members[0].clock.Load().Now()
	}

	for name, change := range map[string]func(c *cluster){
		"no step":        func(*cluster) {},
		"forward":        func(c *cluster) { set(c, 0) },
		"back and forth": func(c *cluster) { set(c, day); set(c, -2*day); set(c, 0) },
		"during restart": func(c *cluster) { set(c, 0); c.start(0) },
		"many steps": func(c *cluster) {
			for i := range 3 * maxSteps {
				set(c, time.Duration(i)*time.Hour)
				time.Sleep(time.Millisecond)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 0)
				c.start(0)
				time.Sleep(time.Hour)

				stamp, due := set(c, -day), time.Now().Add(period)
				change(c)
				clock := c.members[0].clock.Load()

				time.Sleep(time.Until(due) - time.Second)
				if age := clock.SteadyNow(period).Sub(stamp); age >= period {
					t.Errorf("the timestamp is %v old before %v have passed", age, period)
				}

				time.Sleep(2 * time.Second)
				if got, want := clock.SteadyNow(period), clock.Now(); !got.Equal(want) {
					t.Errorf("got %v after the period, want %v", got, want)
				}
				if n := len(clock.steps.steps); n > maxSteps {
					t.Errorf("the clock remembers %d steps, the limit is %d", n, maxSteps)
				}
			})
		})
	}
}

func TestStartupHoldIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		single, pair := newCluster(t, 0), newCluster(t, 0, 0)
		single.start(0)
		time.Sleep(startupHold)
		pair.start(0, 1)

		for _, c := range []*cluster{single, pair} {
			if lag := time.Since(c.members[0].clock.Load().SteadyNow(day)); lag != 0 {
				t.Errorf("%d members: the time is %v behind", len(c.members), lag)
			}
		}
	})
}
