package store

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// A table is written for paceStint at a time, and then rests for a multiple of what that took.
	paceStint = 500 * time.Microsecond
	// maxPaceRest bounds one rest, so that a slow disk is not slowed further.
	maxPaceRest = 20 * time.Millisecond
	// paceEvery is how often the pace is set while tables are written.
	paceEvery = 50 * time.Millisecond
)

// pacer spreads flushes and compactions over time while the store is in use. At full speed each
// takes a core, and the disk, for some tenths of a second. Replicas get the same writes, and so do
// that at the same moment, where no quorum hides it.
//
// The pace follows the engine's backlog, and is full speed well before writes would stall. See Balmau
// et al., "SILK: Preventing Latency Spikes in Log-Structured Merge Key-Value Stores", USENIX ATC 2019.
type pacer struct {
	// behind is the value of unflushed from which on nothing rests: the memtable after the one that
	// is being flushed is half full. Writes stall at four memtables.
	behind int64
	// unflushed is about the bytes of the flush under way, if any, and of the writes since it began.
	unflushed atomic.Int64

	used    atomic.Bool  // a key was read or written since the pace was set
	rests   atomic.Int64 // time of rest for each unit of work
	hurried atomic.Int64 // callers that wait for a flush or a compaction
	rested  atomic.Int64 // nanoseconds, in all
	working chan struct{}
}

func newPacer(memtableBytes int64) *pacer {
	return &pacer{behind: memtableBytes + memtableBytes/2, working: make(chan struct{}, 1)}
}

// restsAt is the time of rest for each unit of work with so many sublevels in level 0. Compactions
// begin at two, and writes stall at 36.
func restsAt(sublevels int32) int64 {
	return 7 >> max(0, sublevels-2) // work takes an eighth of the time, a quarter, half, all
}

// use notes a read or a write.
func (p *pacer) use() {
	if !p.used.Load() { // most callers leave the cache line shared
		p.used.Store(true)
	}
}

func (p *pacer) wrote(bytes int) {
	p.unflushed.Add(int64(bytes))
	p.use()
}

func (p *pacer) flushBegins(i pebble.FlushInfo) { p.unflushed.Store(int64(i.InputBytes)) }
func (p *pacer) flushEnds(pebble.FlushInfo)     { p.unflushed.Store(0) }

// hurry has tables written at full speed until done is called.
func (p *pacer) hurry() (done func()) {
	p.hurried.Add(1)
	return func() { p.hurried.Add(-1) }
}

// run sets the pace until ctx is done. rests gives it for a store that is in use.
func (p *pacer) run(ctx context.Context, rests func() int64) {
	defer p.rests.Store(0)
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.working:
		}
		if p.used.Swap(false) {
			p.rests.Store(rests())
		} else {
			p.rests.Store(0)
		}
		rest(ctx, paceEvery)
	}
}

// step is called by the writer of a table, which has worked since a time. It may rest, and
// returns the time for the next call.
func (p *pacer) step(since time.Time) time.Time {
	worked := time.Since(since)
	if worked < paceStint {
		return since
	}
	select {
	case p.working <- struct{}{}:
	default:
	}
	if p.hurried.Load() == 0 && p.unflushed.Load() < p.behind {
		pause := min(worked*time.Duration(p.rests.Load()), maxPaceRest)
		time.Sleep(pause)
		p.rested.Add(int64(pause))
	}
	return time.Now()
}

// rests is the pace of a store that is in use. On a full disk the work may be what frees space.
func (s *Store) rests() int64 {
	if s.space.full.Load() {
		return 0
	}
	return restsAt(s.db.Metrics().Levels[0].Sublevels)
}
