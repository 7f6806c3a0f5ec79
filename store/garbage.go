package store

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/sleep"
	"starling/store/varint"
)

// Deleted hints and index entries are counted under pseudo-partitions. Each index has its own,
// which is entryGarbage plus its ID, so that a small index is compacted without the large ones.
const (
	hintGarbage  = MaxPartitions
	entryGarbage = MaxPartitions + 1
)

// unsavedBytesPerPartition makes saves less frequent if many partitions have garbage, so that the
// record stays below one percent of the bytes that were deleted since the previous save.
const unsavedBytesPerPartition = 1 << 10

// garbageOf returns the partition under which the row's deleted bytes are counted.
func (r *row) garbageOf() uint32 {
	if r.isHint() {
		return hintGarbage
	}
	return r.ref.Partition
}

// garbage counts the bytes deleted from each partition since its sstables were last compacted, and
// reclaims their space (see reclaim.go). The counts are saved by Close, and whenever they have
// changed by enough to justify a compaction. They only schedule compactions, so a repair does not
// restore their record.
type garbage struct {
	engine *engine
	meta   *Meta

	// isRequested is true from a call of Store.ReclaimSpace until the next round of reclaiming.
	isRequested atomic.Bool

	// These fields are used only by reclaim. lastSmallRound is the time of the last round that did
	// not pay for its flush. The others describe the last call of compactGarbage.
	lastSmallRound time.Time
	lastRule       reclaimRule
	lastLeft       int64
	// hasSoughtPinned is true once freePinned has examined the tables.
	hasSoughtPinned bool

	saveDue chan struct{}
	// saving is a lock that keeps an older record from overwriting a newer one. It is held during
	// a sync, where waiting for a mutex would stop virtual time.
	saving chan struct{}

	mu      sync.Mutex
	bytes   map[uint32]int64
	taken   map[uint32]int64 // the counts that compactGarbage is working on
	unsaved int64            // bytes added or forgotten since the last save
}

func newGarbage(e *engine, meta *Meta) *garbage {
	return &garbage{
		engine:  e,
		meta:    meta,
		saveDue: make(chan struct{}, 1),
		saving:  make(chan struct{}, 1),
		bytes:   make(map[uint32]int64),
	}
}

// add records that bytes were deleted from a partition.
func (g *garbage) add(partition uint32, bytes int64) {
	if bytes <= 0 {
		return
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.bytes[partition] += bytes
	g.recordChange(bytes)
}

// recordChange requests a save if one is due. The caller must hold g.mu.
func (g *garbage) recordChange(bytes int64) {
	g.unsaved += bytes
	if g.unsaved < max(minReclaimBytes, int64(len(g.bytes)+len(g.taken))*unsavedBytesPerPartition) {
		return
	}

	sleep.Wake(g.saveDue)
}

// take returns the counts, and sets them aside until putBack is called. They are still saved,
// because a restart may interrupt their compaction.
func (g *garbage) take() map[uint32]int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.taken = g.bytes
	g.bytes = make(map[uint32]int64)
	return maps.Clone(g.taken)
}

// forget deletes the taken counts of partitions that have been compacted.
func (g *garbage) forget(partitions []uint32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range partitions {
		g.recordChange(g.taken[p])
		delete(g.taken, p)
	}
}

// putBack undoes take for the counts that have not been forgotten.
func (g *garbage) putBack() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for p, n := range g.taken {
		g.bytes[p] += n
	}
	g.taken = nil
}

// total returns the sum of the counts that have not been taken.
func (g *garbage) total() (sum int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range g.bytes {
		sum += n
	}
	return sum
}

// encodeIfChanged returns the record metaGarbage, or nil if the counts have not changed since the
// previous call. The record consists of zigzag varints: the number of counts, and then the
// partition and bytes of each. A partition may occur twice.
func (g *garbage) encodeIfChanged() []byte {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.unsaved == 0 {
		return nil
	}
	g.unsaved = 0

	record := binary.AppendVarint(nil, int64(len(g.bytes)+len(g.taken)))
	for _, counts := range []map[uint32]int64{g.bytes, g.taken} {
		for _, p := range slices.Sorted(maps.Keys(counts)) {
			record = binary.AppendVarint(binary.AppendVarint(record, int64(p)), counts[p])
		}
	}

	return record
}

// load reads the counts that an earlier boot has saved.
func (g *garbage) load() error {
	record, err := g.meta.read(metaGarbage)
	if err != nil || record == nil {
		return err
	}

	counts := make(map[uint32]int64)
	r := varint.NewReader(record)
	for range r.SignedLength(2) {
		partition := uint32(r.Varint())
		counts[partition] += r.Varint()
	}

	if err := r.Finish(); err != nil {
		return fmt.Errorf("decoding record %s: %w", metaGarbage, err)
	}

	g.bytes = counts
	return nil
}

// saveLoop saves the counts whenever a save is due, until ctx is done.
func (g *garbage) saveLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.saveDue:
		}

		if g.engine.gate.enter() {
			g.saveAndLeave()
		}
	}
}

// saveAndLeave durably saves the counts, and leaves the gate, which the caller must have
// entered. Like a delete, it may use the reserve of a full disk.
func (g *garbage) saveAndLeave() {
	defer g.engine.gate.leave()
	if g.engine.checkReserve() != nil {
		return
	}

	g.saving <- struct{}{}
	defer func() { <-g.saving }()

	if record := g.encodeIfChanged(); record != nil {
		b := g.engine.db.NewBatch()
		setMeta(b, metaGarbage, record)
		g.engine.saveRows(b)
	}
}
