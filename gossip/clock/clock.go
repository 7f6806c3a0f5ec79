package clock

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/backoff"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
)

const (
	// minInterval is the pause after a poll that left the wall clock unconfirmed. The pause doubles
	// with every poll, up to intervalPerTenPeers for each ten members.
	minInterval         = 50 * time.Millisecond
	intervalPerTenPeers = 10 * time.Second
	// pollTimeout bounds a request. The error of a sample is at most half of its round trip.
	pollTimeout = 2 * time.Second
	// awaitTimeout is how long a request waits for the first poll of a node that has just started.
	awaitTimeout = 500 * time.Millisecond
)

// Options configures a [Clock]. All fields are required.
type Options struct {
	// Wall reads the machine's wall clock, which may be wrong and may jump.
	Wall func() time.Time
	// Peers returns the other members of the cluster, whether they are up or not.
	Peers func() []ring.NodeID
	// Caller sends the requests that read the clocks of the other cluster members.
	Caller rpc.Caller
	Logger *slog.Logger
}

// A Clock provides the time that the cluster agrees on. It is safe for concurrent use.
type Clock struct {
	opts     Options
	started  time.Time
	estimate atomic.Pointer[estimate]
	// polledWall is the origin of the wall clock at the last poll. It reveals jumps.
	polledWall atomic.Int64
	steps      stepLog
	kick       chan struct{}
	// timeKnown is closed when the time is known for the first time.
	timeKnown chan struct{}
	markKnown func()
}

// New returns a clock whose time is unknown until [Clock.Run] has polled the other members.
func New(o Options) *Clock {
	c := &Clock{opts: o, started: time.Now(), kick: make(chan struct{}, 1), timeKnown: make(chan struct{})}
	c.markKnown = sync.OnceFunc(func() { close(c.timeKnown) })
	c.estimate.Store(&estimate{})
	return c
}

// readWall returns the origin of the wall clock, and the uptime at which it was read.
func (c *Clock) readWall() (origin, time.Duration) {
	wall := c.opts.Wall()
	uptime := time.Since(c.started)
	return origin(wall.UnixNano()) - uptime, uptime
}

// Now returns the time by which values expire and writes are timestamped. If the clocks are in
// dispute, it returns the earliest. The result is unverified unless [Clock.Check] returns nil.
func (c *Clock) Now() time.Time {
	earliest, _ := c.bounds()
	return earliest
}

func (c *Clock) bounds() (earliest, latest time.Time) {
	wall, uptime := c.readWall()
	if (wall - origin(c.polledWall.Load())).Abs() > tolerance {
		c.Kick()
	}

	e := *c.estimate.Load()
	if e.basis == unknown || e.basis == singleNode || e.confirms(wall) {
		e.earliest, e.latest = wall, wall
	}

	c.steps.observe(e.earliest, uptime)
	return time.Unix(0, int64(e.earliest+uptime)), time.Unix(0, int64(e.latest+uptime))
}

// confirms reports whether a wall clock is close enough to the agreed time to be used as it is.
func (e estimate) confirms(wall origin) bool {
	return e.basis == agreed && (wall-e.earliest).Abs() <= tolerance
}

// Check returns nil if the node knows the time well enough to expire values and assign timestamps.
// Otherwise the error wraps [rpc.ErrNotReady], and says why the time is unknown.
func (c *Clock) Check() error {
	switch e := c.estimate.Load(); {
	case e.isKnown():
		return nil
	case e.basis == disputed:
		return fmt.Errorf(
			"%w: the request depends on the time, and the reachable clocks differ by %v with no majority; "+
				"synchronize the clocks",
			rpc.ErrNotReady, (e.latest - e.earliest).Round(time.Second))
	default:
		return fmt.Errorf(
			"%w: the request depends on the time, and the node has not yet compared its clock with another member's",
			rpc.ErrNotReady)
	}
}

// Await is like [Clock.Check], but gives a node that has just started up to half a second to
// complete its first poll.
func (c *Clock) Await(ctx context.Context) error {
	if c.estimate.Load().isKnown() {
		return nil
	}
	c.Kick()
	_ = sleep.OrWake(ctx, awaitTimeout, c.timeKnown) // Check reports the outcome.
	return c.Check()
}

// TTLStart returns the time from which a new value's TTL is counted, or the error of [Clock.Await].
// It differs from [Clock.Now] only while the clocks are in dispute, when it is the latest of them.
func (c *Clock) TTLStart(ctx context.Context) (time.Time, error) {
	if err := c.Await(ctx); err != nil {
		return time.Time{}, err
	}
	_, latest := c.bounds()
	return latest, nil
}

// VerifiedNow is like [Clock.Now], but returns the Unix epoch while the time is unknown. Background
// work then finds nothing expired. To measure the age of a timestamp, use [Clock.SteadyNow].
func (c *Clock) VerifiedNow() time.Time {
	if !c.estimate.Load().isKnown() {
		return time.Unix(0, 0)
	}
	return c.Now()
}

// Kick requests a poll without waiting for it. Call it when the set of members changes.
func (c *Clock) Kick() { sleep.Wake(c.kick) }

// Run polls the other members until ctx ends. It always returns nil.
func (c *Clock) Run(ctx context.Context) error {
	for polls := 1; ; polls++ {
		peers := c.opts.Peers()
		before := c.status()
		c.poll(ctx, peers)
		after := c.status()
		if ctx.Err() != nil {
			return nil
		}
		if after != before {
			c.logStatus(before, after)
		}

		maxInterval := intervalPerTenPeers * time.Duration(1+len(peers)/10)
		pause := backoff.Exponential{First: 2 * minInterval, Max: maxInterval}.Delay(polls)
		if after == usingWall && c.estimate.Load().basis == agreed || len(peers) == 0 {
			pause = maxInterval
		}

		// The fixed part of the pause limits the rate of polls that requests can trigger.
		if sleep.For(ctx, minInterval) != nil {
			return nil
		}

		began := time.Now()
		if sleep.OrWake(ctx, pause, c.kick) != nil {
			return nil
		}
		if time.Since(began) < pause {
			polls = 0 // other clocks may be about to change too
		}
	}
}

// poll requests the time from all peers, and updates the estimate as each response arrives so that
// a peer that is down does not delay the result.
func (c *Clock) poll(ctx context.Context, peers []ring.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()

	local, _ := c.readWall()
	c.polledWall.Store(int64(local))
	responses := make(chan *sample, len(peers))
	for _, id := range peers {
		go func() { responses <- c.sample(ctx, id, local) }()
	}

	p := poll{members: len(peers) + 1, local: local}
	for range peers {
		if s := <-responses; s != nil {
			p.peers = append(p.peers, *s)
			c.update(p)
		}
	}

	p.complete = true
	c.update(p)
}

func (c *Clock) update(p poll) {
	e := c.estimate.Load().next(p)
	c.estimate.Store(&e)
	if e.isKnown() {
		c.markKnown()
	}
}

// sample reads the clocks of one peer. It returns nil if the peer does not respond in time.
func (c *Clock) sample(ctx context.Context, id ring.NodeID, local origin) *sample {
	sent := time.Since(c.started)
	r, err := timeMethod.Call(ctx, c.opts.Caller, id, struct{}{})
	received := time.Since(c.started)
	if err != nil || received-sent > pollTimeout {
		return nil
	}

	// The peer read its clock at an unknown point of the round trip. If some point makes the two
	// clocks equal, assume that they are. Otherwise assume the midpoint.
	originOf := func(unixNanos int64) origin {
		if at := origin(unixNanos) - local; sent <= at && at <= received {
			return local
		}
		return origin(unixNanos) - (sent+received)/2
	}

	return &sample{wall: originOf(r.Wall), agreed: originOf(r.Agreed), hasAgreed: r.Agreed != 0}
}

// status summarizes for the log where a node takes its time from.
type status uint8

const (
	unverified status = iota
	inDispute
	corrected
	usingWall
)

func (c *Clock) status() status {
	switch e := c.estimate.Load(); {
	case e.basis == singleNode, e.confirms(origin(c.polledWall.Load())):
		return usingWall
	case e.basis == agreed:
		return corrected
	case e.basis == disputed:
		return inDispute
	default:
		return unverified
	}
}

func (c *Clock) logStatus(before, after status) {
	e := c.estimate.Load()
	switch {
	case after == corrected:
		c.opts.Logger.Warn("clock: the wall clock is wrong; using the time that the members agreed on",
			"ahead_by", (origin(c.polledWall.Load()) - e.earliest).Round(time.Millisecond))
	case after == inDispute:
		c.opts.Logger.Warn("clock: the reachable clocks have no majority; synchronize them",
			"range", (e.latest - e.earliest).Round(time.Millisecond),
			"rejecting_requests_that_depend_on_time", !e.isKnown())
	case after == usingWall && before != unverified:
		c.opts.Logger.Info("clock: the wall clock agrees with the other members again")
	}
}
