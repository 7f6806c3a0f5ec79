package store

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// pacerWorkSlice is how long an sstable writer works between pauses. Each pause lasts a
	// multiple of this time.
	pacerWorkSlice = 500 * time.Microsecond
	// pacerMaxPause limits a single pause, so that an already slow disk is not slowed much further.
	pacerMaxPause = 20 * time.Millisecond
	// pacerUpdateInterval is how often the pause ratio is recomputed while sstables are being
	// written.
	pacerUpdateInterval = 50 * time.Millisecond
)

// pacer throttles flushes and compactions while the store is serving requests. At full speed, each
// one occupies a CPU core and the disk for several hundred milliseconds. Replicas receive the same
// writes, so they flush at the same time, and quorums cannot hide the latency spike.
//
// The throttling is reduced as Pebble's backlog grows, and stops well before writes would stall.
// See Balmau et al., "SILK: Preventing Latency Spikes in Log-Structured Merge Key-Value Stores",
// USENIX ATC 2019.
type pacer struct {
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

func newPacer(memtableBytes int64) *pacer {
	return &pacer{backlogLimit: memtableBytes + memtableBytes/2, working: make(chan struct{}, 1)}
}

// pauseRatioAt returns the ratio of pause time to work time for the given number of L0 sublevels.
// Compactions start at two sublevels, and writes stall at 36.
func pauseRatioAt(sublevels int32) int64 {
	return 7 >> max(0, sublevels-2) // duty cycles of 1/8, 1/4, 1/2 and 1
}

// markUsed records that the store has served a read or write.
func (p *pacer) markUsed() {
	if !p.used.Load() { // load first, to avoid contention on the cache line
		p.used.Store(true)
	}
}

func (p *pacer) wrote(bytes int) {
	p.unflushed.Add(int64(bytes))
	p.markUsed()
}

func (p *pacer) flushBegins(i pebble.FlushInfo) { p.unflushed.Store(int64(i.InputBytes)) }
func (p *pacer) flushEnds(pebble.FlushInfo)     { p.unflushed.Store(0) }

// suspend disables throttling until done is called.
func (p *pacer) suspend() (done func()) {
	p.waiters.Add(1)
	return func() { p.waiters.Add(-1) }
}

// run updates the pause ratio until ctx is done. It uses the result of ratio while the store is in
// use, and 0 while it is idle.
func (p *pacer) run(ctx context.Context, ratio func() int64) {
	defer p.pauseRatio.Store(0)
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.working:
		}

		if p.used.Swap(false) {
			p.pauseRatio.Store(ratio())
		} else {
			p.pauseRatio.Store(0)
		}
		sleep(ctx, pacerUpdateInterval)
	}
}

// step is called by an sstable writer that has been working since the given time. It pauses if
// necessary, and returns the value to pass to the next call.
func (p *pacer) step(since time.Time) time.Time {
	worked := time.Since(since)
	if worked < pacerWorkSlice {
		return since
	}

	select {
	case p.working <- struct{}{}:
	default:
	}

	if p.waiters.Load() == 0 && p.unflushed.Load() < p.backlogLimit {
		pause := min(worked*time.Duration(p.pauseRatio.Load()), pacerMaxPause)
		time.Sleep(pause)
		p.pausedNanos.Add(int64(pause))
	}
	return time.Now()
}
