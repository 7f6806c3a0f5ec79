package store

import (
	"math"
	"sync"
	"time"

	"starling/store/object"
)

const (
	// defaultMaxSublevels is the number of L0 sublevels at which the store stalls writes.
	defaultMaxSublevels = 36
	// Large writes are limited to delayedRate once L0 has a third of the maximum number of
	// sublevels. As L0 grows from there to the maximum, the rate is halved delayHalvings times.
	delayedRate   = 64 << 20 // bytes per second
	delayHalvings = 6
	// undelayedBytes is the size up to which a write is never delayed.
	undelayedBytes = 16 << 10
	// maxWriteDelay keeps a delayed write well within the timeout of its request.
	maxWriteDelay = 1500 * time.Millisecond
	// sublevelSampleInterval is how often the depth of level 0 is sampled.
	sublevelSampleInterval = 100 * time.Millisecond
)

// A writeDelay slows writers down gradually as compactions fall behind, like the delayed write rate
// of RocksDB. Without it, the store accepts writes at full speed and then stops them for the length
// of a compaction, during which requests time out and their values pile up in memory.
//
// It delays the acknowledgement of a write rather than the write itself, so no lock is held during
// the delay. That is enough, because coordinators admit new writes only as earlier ones are
// acknowledged. A nil *writeDelay delays nothing.
type writeDelay struct {
	maxSublevels int
	sublevels    func() int

	mu        sync.Mutex
	rate      float64 // bytes per second; 0 is no limit
	sampledAt time.Time
	// paidUntil is the time at which all writes so far would have finished at the limited rate.
	paidUntil time.Time
}

func (e *engine) newWriteDelay() *writeDelay {
	if e.opts.MaxSublevels >= defaultMaxSublevels {
		return nil
	}
	return &writeDelay{
		maxSublevels: e.opts.MaxSublevels,
		sublevels:    func() int { return int(e.db.Metrics().Levels[0].Sublevels) },
	}
}

// rateAt returns the write rate limit in bytes per second for the given number of L0 sublevels, or
// 0 for no limit.
func (d *writeDelay) rateAt(sublevels int) float64 {
	from := d.maxSublevels / 3
	if sublevels < from {
		return 0
	}
	return delayedRate /
		math.Exp2(delayHalvings*float64(min(sublevels, d.maxSublevels)-from)/float64(d.maxSublevels-from))
}

// reserve returns the time before which a write of size bytes must not be acknowledged, which is
// zero if it need not wait.
func (d *writeDelay) reserve(size int) time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()

	now := time.Now()
	if now.Sub(d.sampledAt) >= sublevelSampleInterval {
		d.rate = d.rateAt(d.sublevels())
		d.sampledAt = now
	}
	if d.rate == 0 {
		return time.Time{}
	}

	debt := max(d.paidUntil.Sub(now), 0) + time.Duration(float64(size)/d.rate*float64(time.Second))
	d.paidUntil = now.Add(min(debt, maxWriteDelay))
	return d.paidUntil
}

// apply returns w, modified to delay its acknowledgement if compactions have fallen behind.
func (d *writeDelay) apply(w object.WriteResult) object.WriteResult {
	if d == nil {
		return w
	}

	size := w.Object.Size()
	if size <= undelayedBytes {
		return w
	}

	until := d.reserve(size)
	if until.IsZero() {
		return w
	}

	wait, callback := w.Wait, w.OnDurable
	w.Wait = func() error {
		time.Sleep(time.Until(until))
		return wait()
	}

	w.OnDurable = func(done func(error)) {
		callback(func(err error) { time.AfterFunc(time.Until(until), func() { done(err) }) })
	}

	return w
}
