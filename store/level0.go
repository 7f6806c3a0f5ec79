package store

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
)

// The store limits the depth of level 0 itself. Pebble's own limit blocks every commit, sync and
// flush until a compaction succeeds, and that wait cannot be interrupted. If compactions fail on a
// damaged sstable, the wait never ends, because the repair must commit and flush too.
//
// The store's limit applies only to the writes that pass admit or admitDelete. Repairs, metadata,
// syncs and Close are exempt.

// stallPollInterval is how often a stalled write checks whether it must still wait.
const stallPollInterval = 10 * time.Millisecond

// compactionDepth returns the number of sublevels at which level 0 is compacted, which is 8 by
// default. Each compaction rewrites the base level, so a deeper level 0 saves writes, but a range
// read visits every sublevel. The result is below the depth at which a writeDelay begins.
func compactionDepth(maxSublevels int) int { return max(2, maxSublevels*2/9) }

// earlyFlushDepth returns the depth of level 0 at which early flushes wait for compactions, which
// is 16 by default. See [engine.mayFlushEarly].
func earlyFlushDepth(maxSublevels int) int { return 2 * compactionDepth(maxSublevels) }

// baseLevelBytes returns the target size of the level below level 0, which is 512 MiB by default.
// It is twice the size of level 0, so that a compaction rewrites about two bytes for each new one.
func baseLevelBytes(depth int, memtableBytes int64) int64 {
	return max(64<<20, 2*int64(depth)*memtableBytes)
}

// level0 holds the state of the limit on the depth of level 0.
type level0 struct {
	changed   chan struct{}
	isFull    atomic.Bool // the depth has reached Options.MaxSublevels
	isFailing atomic.Bool // the last call of compactLevel0 in this stall failed
}

// notify makes watchLevel0 measure the depth again. It never blocks.
func (l *level0) notify() { sleep.Wake(l.changed) }

// awaitLevel0 waits until level 0 has room. It returns an error as soon as the wait might not end,
// because the caller may hold locks that a repair needs.
func (e *engine) awaitLevel0() error {
	if !e.level0.isFull.Load() {
		return nil
	}

	e.commits.begin() // PendingWrites reports a stalled write
	defer e.commits.end()

	for e.level0.isFull.Load() {
		if err := e.space.Check(); err != nil {
			return err
		}

		switch {
		case e.gate.isClosed():
			return ErrClosed
		case e.losses.any.Load() || e.level0.isFailing.Load():
			return ErrStalled
		}
		time.Sleep(stallPollInterval)
	}

	return nil
}

// watchLevel0 begins and ends write stalls as the depth of level 0 changes, and starts the
// compactions that Pebble does not, until ctx is done.
func (e *engine) watchLevel0(ctx context.Context) {
	poll := time.NewTicker(compactionPollInterval)
	defer poll.Stop()

	compacted := make(chan error, 1)
	isCompacting := false

	for {
		key := e.findKeyAtDepth(e.opts.MaxSublevels)
		e.setLevel0Full(key != nil)
		if key == nil {
			key = e.findStaircase()
		}

		var tick <-chan time.Time
		if key != nil {
			tick = poll.C
		}

		select {
		case <-ctx.Done():
			return
		case <-e.level0.changed:
		case err := <-compacted:
			isCompacting = false
			e.level0.isFailing.Store(err != nil)
		case <-tick:
			if !isCompacting && !e.losses.any.Load() && e.db.Metrics().Compact.NumInProgress == 0 {
				isCompacting = true
				e.writers.Go(func() { compacted <- e.compactLevel0(ctx, key) })
			}
		}
	}
}

// compactLevel0 compacts the sstables that span key, and all in level 0 that are connected to them
// by overlaps. After a failed compaction, Pebble excludes the inputs' key ranges from automatic
// compactions for up to five minutes, even if they are repaired.
func (e *engine) compactLevel0(ctx context.Context, key []byte) error {
	defer e.exitOnPanic()
	return e.db.Compact(ctx, key, append(bytes.Clone(key), 0), false)
}

// setLevel0Full begins or ends a write stall.
func (e *engine) setLevel0Full(isFull bool) {
	wasFull := e.level0.isFull.Swap(isFull)
	switch {
	case isFull && !wasFull:
		e.level0.isFailing.Store(false)
		e.onStallBegin("level 0 is full")
	case wasFull && !isFull:
		e.counts.onStallEnd()
	}
}

// mayFlushEarly reports whether a background task may flush the memtables before they are full. A
// tiny sstable adds as much depth to level 0 as a large one, and costs as much compaction. Frequent
// early flushes could therefore stall the writes of a nearly idle store.
func (e *engine) mayFlushEarly() bool {
	return e.findKeyAtDepth(earlyFlushDepth(e.opts.MaxSublevels)) == nil
}

// findStaircase returns a key in the highest sublevel, if level 0 has too many sublevels although
// it is shallow at every key. Sorted writes cause that, because each sstable overlaps only the
// previous one. Pebble would leave them in level 0, where each sublevel slows every read.
func (e *engine) findStaircase() (key []byte) {
	depth := compactionDepth(e.opts.MaxSublevels)
	m := e.db.Metrics()
	if int(m.Levels[0].Sublevels) <= depth || e.findKeyAtDepth(depth) != nil || !e.mayRewriteLevel0(m) {
		return nil
	}

	tables := e.level0Tables()
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return cmp.Compare(a.LargestSeqNum, b.LargestSeqNum) })

	heights, highest := make([]int, len(tables)), 0
	for i, t := range tables {
		for j, older := range tables[:i] {
			if bytes.Compare(t.Smallest.UserKey, older.Largest.UserKey) <= 0 &&
				bytes.Compare(older.Smallest.UserKey, t.Largest.UserKey) <= 0 {
				heights[i] = max(heights[i], heights[j]+1)
			}
		}
		if heights[i] > highest {
			key, highest = t.Smallest.UserKey, heights[i]
		}
	}
	return key
}

// mayRewriteLevel0 reports whether the disk has room for a copy of level 0 and the level below it.
func (e *engine) mayRewriteLevel0(m *pebble.Metrics) bool {
	var below int64
	for _, level := range m.Levels[1:] {
		below = cmp.Or(below, level.TablesSize)
	}

	u := e.space.Usage()
	return u.Free < 0 || u.Free-u.Floor >= m.Levels[0].TablesSize+below
}

func (e *engine) level0Tables() []pebble.SSTableInfo {
	levels, err := e.db.SSTables()
	if err != nil {
		return nil // SSTables fails only if an option makes it read the files
	}
	return levels[0]
}

// findKeyAtDepth returns a key that at least limit sstables of level 0 span, or nil if there is no
// such key. The number of sublevels is only an upper bound for that depth.
func (e *engine) findKeyAtDepth(limit int) []byte {
	if int(e.db.Metrics().Levels[0].Sublevels) < limit {
		return nil
	}

	var starts, ends [][]byte
	for _, t := range e.level0Tables() {
		end := t.Largest.UserKey
		if !t.Largest.IsExclusiveSentinel() {
			end = append(bytes.Clone(end), 0)
		}
		starts, ends = append(starts, t.Smallest.UserKey), append(ends, end)
	}

	slices.SortFunc(starts, bytes.Compare)
	slices.SortFunc(ends, bytes.Compare)
	for i := limit - 1; i < len(starts); i++ {
		// Of the i+1 sstables that have started, at most i+1-limit may have ended.
		if bytes.Compare(starts[i], ends[i+1-limit]) < 0 {
			return starts[i]
		}
	}

	return nil
}
