package store

import (
	"starling/store/index"
	"starling/store/internal/keys"
	"starling/store/object"
)

// An IndexPause is the reason why an index does not become ready. The values are part of the wire
// format.
type IndexPause uint8

// The reasons.
const (
	NotPaused IndexPause = iota
	// PausedByDisk and PausedByQuota mean that the entries do not fit there.
	PausedByDisk
	PausedByQuota
	// PausedByOversized means that over [index.Layout.MaxOversized] keys have too many entries.
	PausedByOversized
)

// IndexStatus describes one index of a store.
type IndexStatus struct {
	// Fields is as in [index.Config], and IsCurrent is false for the legacy layout.
	Fields    string
	IsCurrent bool
	IsReady   bool
	Pause     IndexPause
	// Until the index is ready, its build has covered the partitions before Partition.
	Partition uint32
	// Keys is the number of keys that the build has read.
	Keys int64
	// Bytes estimates the space that the entries take in sstables.
	Bytes int64
	// Skipped is the number of keys that are [index.Skipped], up to maxCountedSkips.
	Skipped int64
}

const maxCountedSkips = 100_000

// Status describes the indexes of a bucket, each in the layout that it serves first. It can fail
// with [ErrClosed].
func (x *Indexes) Status(bucket string) (statuses []IndexStatus, _ error) {
	if !x.engine.gate.enter() {
		return nil, ErrClosed
	}
	defer x.engine.gate.leave()

	for _, ix := range x.of(bucket) {
		if x.Serving(ix.Config) != ix.Config {
			continue
		}

		p := ix.progress.Load()
		s := IndexStatus{Fields: ix.Fields, IsCurrent: !ix.IsLegacy, Pause: x.pauseOf(ix), Keys: p.Keys}
		s.Bytes = x.diskBytes(keys.EntryRange(ix.id))
		s.Skipped = x.countMarked(ix, index.Skipped, maxCountedSkips)
		if s.IsReady = p.Next == nil && s.Pause == NotPaused; p.Next != nil {
			s.Partition = keys.PartitionOf(p.Next)
		}
		statuses = append(statuses, s)
	}

	return statuses, nil
}

func (x *Indexes) pauseOf(ix *secondaryIndex) IndexPause {
	if pause := ix.pause.Load(); pause != nil {
		return *pause
	}
	if limit := int64(ix.layout.MaxOversized()); x.countMarked(ix, index.Oversized, limit+1) > limit {
		return PausedByOversized
	}
	return NotPaused
}

// countMarked counts up to limit entries that have a marker in place of their terms.
func (x *Indexes) countMarked(ix *secondaryIndex, marker string, limit int64) (n int64) {
	h := newEntryHead(ix, marker, object.Span{})
	_ = x.engine.visitRange(h.start, h.end, func(_, _ []byte) error { // Queries report any damage.
		if n++; n == limit {
			return errStop
		}
		return nil
	})
	return n
}

// A PausedIndex is an index whose build waits for room.
type PausedIndex struct {
	index.Config
	Pause IndexPause
}

// Paused returns the indexes whose builds wait for room, oldest first. It does not access the disk.
func (x *Indexes) Paused() (paused []PausedIndex) {
	for _, ix := range x.unready() {
		if pause := ix.pause.Load(); pause != nil {
			paused = append(paused, PausedIndex{ix.Config, *pause})
		}
	}
	return paused
}
