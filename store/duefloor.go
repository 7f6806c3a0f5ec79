package store

import "sync"

// A dueFloor is a lower bound for the times at which the rows of a key range become due. Periodic
// scans use it to skip a range in which nothing is due, and the deleted rows at the start of a
// range that is ordered by time. Pebble would have to step over those rows until a compaction
// removes them.
//
// Writes lower the floor, and scans raise it. The floor is not saved. Its zero value excludes no
// row, so the first scan after a start reads the whole range. A dueFloor is safe for concurrent
// use.
type dueFloor struct {
	mu sync.Mutex
	ms int64
	// scan identifies the scan that began last, and writtenMS is the earliest time that has been
	// written since then.
	scan      uint64
	writtenMS int64
}

// lower records a row that is due at ms. The row must already be visible, so that a scan which
// begins before this call learns of the row from it, and a scan which begins later reads the row.
func (f *dueFloor) lower(ms int64) {
	if ms == maxTimeMS {
		return
	}
	ms = max(ms, minTimeMS)

	f.mu.Lock()
	defer f.mu.Unlock()
	f.ms, f.writtenMS = min(f.ms, ms), min(f.writtenMS, ms)
}

// beginScan returns the floor, in Unix milliseconds. The caller may then scan the range, and pass
// raise a lower bound for the times of all rows that it has left there. raise does nothing if
// another scan has begun in between.
func (f *dueFloor) beginScan() (floorMS int64, raise func(ms int64)) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.scan++
	f.writtenMS = maxTimeMS
	scan := f.scan

	return f.ms, func(ms int64) {
		f.mu.Lock()
		defer f.mu.Unlock()

		if f.scan == scan {
			f.ms = min(ms, f.writtenMS)
		}
	}
}
