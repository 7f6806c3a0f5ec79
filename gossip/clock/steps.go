package clock

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// minStep is the smallest change of the time that counts as a step. Smaller changes add up.
	minStep = 100 * time.Millisecond
	// maxSteps limits the number of steps that a clock remembers.
	maxSteps = 64
	// startupHold is the longest time for which a single node distrusts the timestamps from before
	// its start. It covers the clients' retries. Without a limit, a node that restarts daily would
	// never find anything older than a day.
	startupHold = 30 * time.Minute
)

// SteadyNow is like [Clock.VerifiedNow], but ignores the forward steps that the time has taken
// within the given period. Use it to decide whether a timestamp is older than that period. For
// example, a tombstone that is written just before the clock is set forward by an hour would
// otherwise be an hour old at once.
//
// The only member of a cluster cannot tell whether its clock was set while it was down. It returns
// the Unix epoch until it has run for the period, or for 30 minutes if that is shorter.
func (c *Clock) SteadyNow(period time.Duration) time.Time {
	e := c.estimate.Load()
	now := c.Now()
	uptime := time.Since(c.started)

	if !e.isKnown() || e.basis == singleNode && uptime < min(period, startupHold) {
		return time.Unix(0, 0)
	}

	if from, ok := c.steps.earliestSince(uptime - period); ok {
		return time.Unix(0, min(now.UnixNano(), int64(from+uptime)))
	}
	return now
}

// A step records that a clock stopped using an origin at the given uptime.
type step struct {
	from   origin
	uptime time.Duration
}

// A stepLog remembers the origins of the times that a clock has returned.
type stepLog struct {
	// current is the origin since the last step, or zero before the first reading.
	current atomic.Int64

	mu sync.Mutex
	// steps ascends in both fields, because a step replaces the older steps from later origins.
	steps []step
}

// observe records the origin of a reading. It takes the lock only if the time has stepped.
func (l *stepLog) observe(o origin, uptime time.Duration) {
	if (o - origin(l.current.Load())).Abs() < minStep {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	from := origin(l.current.Swap(int64(o)))
	if from == 0 {
		return
	}

	if n := len(l.steps); n > 0 {
		uptime = max(uptime, l.steps[n-1].uptime) // Concurrent readings may arrive out of order.
	}
	l.steps = slices.DeleteFunc(l.steps, func(s step) bool { return s.from >= from })
	l.steps = append(l.steps, step{from, uptime})

	if len(l.steps) > maxSteps {
		l.mergeClosest()
	}
}

// mergeClosest merges the two steps that are closest in time. The result has the earlier origin and
// the later uptime, so timestamps can only appear younger.
func (l *stepLog) mergeClosest() {
	gapAfter := func(i int) time.Duration { return l.steps[i+1].uptime - l.steps[i].uptime }

	closest := 0
	for i := range len(l.steps) - 1 {
		if gapAfter(i) < gapAfter(closest) {
			closest = i
		}
	}

	l.steps[closest+1].from = l.steps[closest].from
	l.steps = slices.Delete(l.steps, closest, closest+1)
}

// earliestSince returns the earliest origin that the clock has stepped from after the given uptime.
func (l *stepLog) earliestSince(uptime time.Duration) (from origin, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, s := range l.steps {
		if s.uptime > uptime {
			return s.from, true
		}
	}
	return 0, false
}
