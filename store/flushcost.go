package store

import (
	"time"

	"starling/store/capacity"
)

// An early flush, which is a flush of a memtable that is not full, costs far more than the bytes
// that it writes. Its sstable spans the key space however small it is, and so adds a sublevel to
// level 0. After compactionDepth sublevels, Pebble rewrites the whole base level. In a store of 400
// MB, a flush of 100 kB therefore causes 50 MB of writes.
//
// Background work pays for an early flush in one of two ways. Work that frees space waits until it
// can free enough; see engine.minFreedBytes. Work that needs durability waits until enough time has
// passed; see [Store.FlushInterval]. Neither waits while the disk is short of space.

const (
	// flushBytesPerSecond is the rate of compactions that periodic early flushes may cause.
	flushBytesPerSecond = 64 << 10
	// minFlushInterval and maxFlushInterval bound a FlushInterval that is not zero. Their ratio is
	// a power of two.
	minFlushInterval = 15 * time.Second
	maxFlushInterval = 8 * time.Minute
	// flushCostPerFreedByte is how many bytes an early flush may cost for each byte that it frees.
	flushCostPerFreedByte = 4
)

// flushCost estimates the bytes that compactions write because of one early flush. With the default
// options, it is an eighth of the sstables, and at most 64 MiB.
func (e *engine) flushCost() int64 {
	depth := compactionDepth(e.opts.MaxSublevels)
	base := min(e.counts.tableBytes.Load(), baseLevelBytes(depth, e.opts.MemtableBytes))
	return base / int64(depth)
}

// isShortOfSpace reports whether freeing space matters more than saving writes.
func (e *engine) isShortOfSpace() bool {
	u := e.space.Usage()
	space := capacity.Space{Free: u.Free, Total: u.Total, Floor: u.Floor, Used: e.counts.usedBytes.Load()}
	return e.space.IsFull() || space.IsShort()
}

// minFreedBytes returns the disk space that an early flush must free to be worth its cost. With the
// default options, it is between 1 and 16 MiB.
func (e *engine) minFreedBytes() int64 {
	if e.isShortOfSpace() {
		return minReclaimBytes
	}
	return max(minReclaimBytes, e.flushCost()/flushCostPerFreedByte)
}

// FlushInterval returns how long periodic work should pause between its calls of [Store.Persist],
// so that the flushes stay cheap. The interval grows with the store. With the default options, it
// is 0 below 8 MB of sstables, and reaches its maximum of eight minutes at 250 MB. It ignores the
// free space, because the caller may also have to consider the disks of other stores.
//
// Every interval divides the longer ones. Nodes that start their work at multiples of their
// intervals therefore share flushes, even if their stores differ in size.
func (s *Store) FlushInterval() time.Duration { return s.engine.flushInterval() }

func (e *engine) flushInterval() time.Duration {
	affordable := time.Duration(e.flushCost()/flushBytesPerSecond) * time.Second
	for interval := maxFlushInterval; interval >= minFlushInterval; interval /= 2 {
		if interval <= affordable {
			return interval
		}
	}

	return 0
}

// countRangeDeletion records that [start, end) is being deleted with a range deletion. Pebble frees
// such a range by itself, but only after the deletion has been flushed; see garbage.reclaim.
func (e *engine) countRangeDeletion(start, end []byte) {
	size, _ := e.db.EstimateDiskUsage(start, end) // a damaged sstable is freed by its repair

	// The minimum limits the number of range deletions in the memtable, which Pebble sorts again
	// after each new one.
	e.rangeDeletedBytes.Add(max(int64(size), blockBytes))
}
