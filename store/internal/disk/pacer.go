package disk

import (
	"context"
	"sync/atomic"
	"time"

	"starling/internal/sleep"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// pacerWorkSlice is how long an sstable writer works between pauses. Each pause lasts a
	// multiple of this time.
	pacerWorkSlice = 500 * time.Microsecond
	// pacerMaxPause limits a single pause, so that an already slow disk is not slowed much further.
	pacerMaxPause = 20 * time.Millisecond
	// PacerUpdateInterval is how often the pause ratio is recomputed while sstables are being
	// written.
	PacerUpdateInterval = 50 * time.Millisecond
)

// Pacer throttles flushes and compactions while the store is serving requests. At full speed, each
// one occupies a CPU core and the disk for several hundred milliseconds. Replicas receive the same
// writes, so they flush at the same time, and quorums cannot hide the latency spike.
//
// The throttling is reduced as Pebble's backlog grows, and stops well before writes would stall.
// See Balmau et al., "SILK: Preventing Latency Spikes in Log-Structured Merge Key-Value Stores",
// USENIX ATC 2019.
type Pacer struct {
	// backlogLimit is the number of unflushed bytes at which throttling stops. At that point, the
	// memtable after the one being flushed is half full. Writes stall at four memtables.
	backlogLimit int64
	// unflushed estimates the size of the running flush, if any, plus the bytes written since it
	// began.
	unflushed atomic.Int64

	used        atomic.Bool  // a key was read or written since pauseRatio was last set
	pauseRatio  atomic.Int64 // pause time per unit of work time
	waiters     atomic.Int64 // number of callers waiting for a flush or compaction
	pausedNanos atomic.Int64 // total pause time in nanoseconds
	working     chan struct{}
}

// NewPacer returns a pacer for a database whose memtables have the given size.
func NewPacer(memtableBytes int64) *Pacer {
	return &Pacer{backlogLimit: memtableBytes + memtableBytes/2, working: make(chan struct{}, 1)}
}

// MarkUsed records that the store has served a read or write.
func (p *Pacer) MarkUsed() {
	if !p.used.Load() { // load first, to avoid contention on the cache line
		p.used.Store(true)
	}
}

// TakeUsed reports whether MarkUsed has been called since the previous call.
func (p *Pacer) TakeUsed() bool { return p.used.Swap(false) }

// Backlog estimates the number of bytes that await a flush.
func (p *Pacer) Backlog() int64 { return p.unflushed.Load() }

// Wrote records a commit of the given size.
func (p *Pacer) Wrote(bytes int) {
	p.unflushed.Add(int64(bytes))
	p.MarkUsed()
}

// FlushBegins must be called when Pebble begins a flush.
func (p *Pacer) FlushBegins(i pebble.FlushInfo) { p.unflushed.Store(int64(i.InputBytes)) }

// FlushEnds must be called when a flush has ended.
func (p *Pacer) FlushEnds(pebble.FlushInfo) { p.unflushed.Store(0) }

// Suspend disables throttling until done is called.
func (p *Pacer) Suspend() (done func()) {
	p.waiters.Add(1)
	return func() { p.waiters.Add(-1) }
}

// Run updates the pause ratio until ctx is done. It uses the result of ratio while the store is in
// use, and 0 while it is idle.
func (p *Pacer) Run(ctx context.Context, ratio func() int64) {
	defer p.pauseRatio.Store(0)
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.working:
		}

		if p.TakeUsed() {
			p.pauseRatio.Store(ratio())
		} else {
			p.pauseRatio.Store(0)
		}
		_ = sleep.For(ctx, PacerUpdateInterval) // The loop checks ctx.
	}
}

// step is called by an sstable writer that has been working since the given time. It pauses if
// necessary, and returns the value to pass to the next call.
func (p *Pacer) step(since time.Time) time.Time {
	worked := time.Since(since)
	if worked < pacerWorkSlice {
		return since
	}

	sleep.Wake(p.working)

	if p.waiters.Load() == 0 && p.Backlog() < p.backlogLimit {
		pause := min(worked*time.Duration(p.pauseRatio.Load()), pacerMaxPause)
		time.Sleep(pause)
		p.pausedNanos.Add(int64(pause))
	}
	return time.Now()
}

// Paused returns the total time of all pauses.
func (p *Pacer) Paused() time.Duration { return time.Duration(p.pausedNanos.Load()) }
