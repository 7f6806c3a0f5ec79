package gc

import (
	"context"
	"time"

	"starling/internal/sleep"
)

// workSlice is how long a pass over many keys works before it pauses.
const workSlice = 250 * time.Microsecond

// A slicer divides a pass over many keys into short slices, each followed by an equal pause.
//
// Purges and expiry handle thousands of keys at once, and start at the same time on all replicas,
// so a quorum cannot hide them. Go lets a goroutine run for 10ms, and polls the network as rarely
// while all processors are busy. Without pauses, each hop of a request could wait that long.
//
// The zero value is ready to use. A slicer is not safe for concurrent use.
type slicer struct{ start time.Time }

// step must be called before each key. It pauses if the slice is over, and returns ctx.Err().
func (s *slicer) step(ctx context.Context) error {
	if !s.start.IsZero() && time.Since(s.start) < workSlice {
		return ctx.Err()
	}

	if !s.start.IsZero() {
		_ = sleep.For(ctx, workSlice) // ctx.Err is returned below
	}
	s.start = time.Now()
	return ctx.Err()
}

// awaitRound sleeps until the wall clock has passed a multiple of pause and a multiple of
// longPause. It stops waiting for longPause once the flush interval is 0, which means that a member
// needs disk space. It reports whether ctx is still live.
func (c *Collector) awaitRound(ctx context.Context, pause, longPause time.Duration) bool {
	end := time.Now().Add(untilNextMultiple(longPause))

	err := sleep.For(ctx, untilNextMultiple(pause))
	for err == nil && longPause > pause && time.Now().Before(end) && c.opts.FlushInterval() > 0 {
		err = sleep.For(ctx, min(time.Until(end), untilNextMultiple(c.opts.Interval)))
	}
	return err == nil
}

// untilNextMultiple returns the time until the wall clock reaches the next multiple of pause. This
// aligns the rounds of all members, so that they can share one epoch bump and one flush.
func untilNextMultiple(pause time.Duration) time.Duration {
	if pause == 0 {
		return 0
	}
	now := time.Now()
	return now.Truncate(pause).Add(pause).Sub(now)
}
