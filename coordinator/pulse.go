package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"starling/internal/rpc"
	"starling/ring"
)

// A process that stood still (stopped, or starved of its processor) finds puts
// in its sockets when it goes on. Their senders may have given them up, done them
// at other nodes, and written over them since: taken now as if it were fresh, such
// a put would undo what came after it. So for a moment none is taken.
//
// A put of this node's own client waits for the end of that moment. A client that
// has given up has closed its connection, and its put ends with it. Who still waits
// is served like anybody: nothing tells such a put from one that has just come.
//
// What another node forwarded is refused: its sender, if it still waits, is told
// that nothing happened, and has other owners to ask.
const (
	// pulseEvery is the time between two beats, which are most of what an idle node does.
	pulseEvery = 100 * time.Millisecond
	// freeze is how long a break must be for an operator to hear of it, if there are many.
	freeze = 3 * pulseEvery
	// standstill is how long a break must be to count. Peers give a node up
	// after a second of silence, which may have begun before the break did.
	standstill = 500 * time.Millisecond
	// afterStandstill is how long no put is taken after a break: time enough
	// to read what the sockets hold.
	afterStandstill = 500 * time.Millisecond
)

// pulse notices that this process stood still. It goes by the monotonic
// clock: a machine that sleeps, clock and all, is not noticed.
type pulse struct {
	origin time.Time
	beats  atomic.Int64 // when the last beat was, as nanoseconds since origin; 0: none yet
	broke  atomic.Int64 // when the last break that has ended began
	woke   atomic.Int64 // when it ended; 0: there was none

	freezes atomic.Uint64
	frozen  atomic.Int64 // their sum, in nanoseconds
}

func newPulse() pulse { return pulse{origin: time.Now().Add(-time.Nanosecond)} }

// beat is one sign of life. It gives the length of the break that it ends, 0
// if there was none.
func (p *pulse) beat(now time.Time) time.Duration {
	at, last := int64(now.Sub(p.origin)), p.beats.Load()
	gap := time.Duration(at - last)
	if last != 0 && gap >= freeze {
		p.freezes.Add(1)
		p.frozen.Add(int64(gap - pulseEvery/2))
	}
	if last == 0 || gap < standstill {
		gap = 0
	} else {
		p.broke.Store(last)
		p.woke.Store(at) // before the beat, which hides the break from stoodStill
	}
	p.beats.Store(at)
	return gap
}

// Frozen says how often this process has stood still for a quarter of a second or more, and
// for about how long in all.
func (c *Coordinator) Frozen() (times uint64, total time.Duration) {
	return c.pulse.freezes.Load(), time.Duration(c.pulse.frozen.Load())
}

// stop ends the watch: no beat is expected any more.
func (p *pulse) stop() { p.beats.Store(0) }

// stoodStill says whether a break goes on, or ended just now, and how long ago it
// began.
func (p *pulse) stoodStill(now time.Time) (since time.Duration, still bool) {
	at, last := int64(now.Sub(p.origin)), p.beats.Load()
	if last != 0 && time.Duration(at-last) >= standstill {
		return time.Duration(at - last), true
	}
	if woke := p.woke.Load(); woke != 0 && time.Duration(at-woke) < afterStandstill {
		return time.Duration(at - p.broke.Load()), true
	}
	return 0, false
}

// pulseLoop beats until ctx ends, and with every beat pings the members that are
// due: every wake-up costs an idle node something.
func (c *Coordinator) pulseLoop(ctx context.Context) {
	defer c.pulse.stop()
	tick := time.NewTicker(pulseEvery)
	defer tick.Stop()
	var view *ring.View
	var others []ring.NodeID
	for beat := 0; ; beat++ {
		if gap := c.pulse.beat(time.Now()); gap > 0 {
			c.metrics.standstills.Inc()
			c.opts.Logger.Warn("coordinator: the process stood still; puts that were waiting for it may be out of date", "duration", gap)
		}
		if v := c.replica.View(); v != view {
			view, others = v, c.Others()
			c.forgetPeers(others)
		}
		c.pingDue(ctx, others, beat)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// errStoodStill is the [rpc.ErrNotReady] of a put that may have been waiting while the
// process stood still. Nothing was written.
var errStoodStill = fmt.Errorf("%w: it stood still and does not take what may be out of date", rpc.ErrNotReady)

// awake refuses a put that may have been waiting while the process stood still.
func (c *Coordinator) awake() error {
	if _, still := c.pulse.stoodStill(time.Now()); still {
		return errStoodStill
	}
	return nil
}

// Awake waits while a request may be one that its client has given up, which ends
// ctx; the error is then an [rpc.ErrNotReady]. late is how much longer ago than it seems the put may have been sent.
func (c *Coordinator) Awake(ctx context.Context) (late time.Duration, err error) {
	for {
		since, still := c.pulse.stoodStill(time.Now())
		if !still {
			return late, nil
		}
		late = since + pulseEvery
		select {
		case <-ctx.Done():
			return 0, errors.Join(errStoodStill, ctx.Err())
		case <-time.After(pulseEvery):
		}
	}
}
