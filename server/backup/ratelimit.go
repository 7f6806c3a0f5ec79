package backup

import (
	"cmp"
	"context"

	"starling/internal/throttle"
)

// Run "make bench NAME=backup" to measure how these constants affect clients.
const (
	// While clients are delayed, a job runs at a fraction of its configured rate, because it
	// competes with them mainly for CPU time. The fraction is sharePerCore for each core of the
	// node, at most busyShare and at least minShare.
	sharePerCore = 0.03
	busyShare    = 0.2
	minShare     = 0.05
	// keyCost is the overhead charged for each key, in bytes.
	keyCost = 256
	// idleKeyCost is about the size of a key and its placement in a message.
	idleKeyCost = 48
	// indexCost is the multiplier for bytes of Merkle leaves and part indexes, which cost more CPU
	// time because their rows are small.
	indexCost = 4
	// Large objects take far less CPU time per byte than small objects, so each byte beyond
	// bulkThreshold counts as bulkCost bytes while the job yields to clients.
	bulkThreshold, bulkCost = 64 << 10, 0.125
)

// rateLimiter limits the combined throughput of a node's jobs. It slows down when any member that
// the jobs read from has delayed clients.
type rateLimiter struct {
	class       throttle.Class
	limiter     *throttle.Limiter
	ownPressure func() float64
	// reported holds the pressure of the members.
	reported throttle.Peak
}

func newRateLimiter(bytesPerSecond int64, cores int, pressure func() float64) *rateLimiter {
	p := &rateLimiter{ownPressure: pressure}
	p.class = throttle.Class{BusyShare: min(sharePerCore*float64(cores), busyShare), Floor: minShare}
	p.limiter = throttle.NewLimiter(p.class, throttle.Fixed(bytesPerSecond), p.pressure)
	return p
}

// wait blocks until the rate limit allows the given number of bytes.
func (l *rateLimiter) wait(ctx context.Context, bytes int) error { return l.waitBulk(ctx, bytes, 0) }

// waitBulk is like [rateLimiter.wait]. bulk is the part of bytes that lies after the first
// bulkThreshold bytes of each object. It is charged at a discount while clients are delayed.
func (l *rateLimiter) waitBulk(ctx context.Context, bytes, bulk int) error {
	// A cost below the job's current share would let the job exceed its configured rate.
	cost := max(bulkCost, l.class.Share(l.pressure()))
	bytes -= int(float64(bulk) * (1 - cost))
	err := l.limiter.Wait(ctx, bytes)
	return cmp.Or(context.Cause(ctx), err)
}

// waitForKeys is like [rateLimiter.wait], for the traffic of a restore. Each copy
// costs keyCost, or less if no clients are delayed.
func (l *rateLimiter) waitForKeys(ctx context.Context, t traffic) error {
	if l.pressure() == 0 {
		return l.wait(ctx, t.bytes+t.copies*idleKeyCost)
	}
	return l.wait(ctx, t.bytes+t.copies*keyCost)
}

// pressure returns the highest pressure of this node and the members.
func (l *rateLimiter) pressure() float64 { return max(l.ownPressure(), l.reported.Value()) }
