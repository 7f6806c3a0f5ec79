package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"starling/internal/sleep"
	"starling/store/internal/actors"
	"starling/store/internal/base"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/object"
)

const (
	// maxSuspects limits the number of sstables queued for inspection. An sstable that does not fit
	// is reported again by the next read that fails on it.
	maxSuspects = 256
	// reinspectDelay is the minimum time before an sstable in which no damage was found is
	// inspected again. Reads that started before a repair may still report the replaced sstable.
	reinspectDelay = time.Minute
	// inspectRetryDelay is the pause after an inspection that has failed.
	inspectRetryDelay = time.Second
)

// loss describes damage to sstables or rows, and the group of partitions that must be repaired
// together because of it. A single damaged block may hold rows of several partitions.
type loss struct {
	partitions []uint32 // sorted
	tables     []string // paths
	gaps       []gap    // sorted and disjoint
	// hasReadErrors is true if the rows may be intact, because the disk has failed to read them.
	hasReadErrors bool
}

// losses tracks the damage that has not been repaired yet.
type losses struct {
	log    *slog.Logger
	actors *actors.Set

	mu       sync.Mutex
	list     []loss
	suspects []string // sstables queued for inspection
	// inspectAfter holds, for each reported sstable, the earliest time at which it may be queued
	// again.
	inspectAfter map[string]time.Time
	unreported   bool // OnDamage has not been called since list last grew
	work         chan struct{}
	any          atomic.Bool // true if list or suspects is not empty
}

func newLosses(log *slog.Logger, a *actors.Set) *losses {
	return &losses{log: log, actors: a, inspectAfter: make(map[string]time.Time), work: make(chan struct{}, 1)}
}

// updateAndUnlock recomputes l.any after a change to list or suspects, and releases l.mu.
func (l *losses) updateAndUnlock() {
	l.any.Store(len(l.list)+len(l.suspects) > 0)
	l.mu.Unlock()
}

// has reports whether a partition is known to have lost rows.
func (l *losses) has(partition uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.list, func(n loss) bool {
		_, found := slices.BinarySearch(n.partitions, partition)
		return found
	})
}

// covers reports whether a gap contains the rows of the given kind and partition.
func (l *losses) covers(kind byte, partition uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.list, func(n loss) bool { return n.covers(kind, partition) })
}

func (l loss) covers(kind byte, partition uint32) bool {
	return slices.ContainsFunc(l.gaps, func(g gap) bool { return g.covers(kind, partition) })
}

// insideGap reports whether [start, end) lies strictly inside a gap, in which case nothing in the
// range is readable.
func (l *losses) insideGap(start, end []byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.list, func(n loss) bool {
		return slices.ContainsFunc(n.gaps, func(g gap) bool {
			return bytes.Compare(g.start, start) < 0 && bytes.Compare(end, g.end) < 0
		})
	})
}

// add records a loss. It merges the loss with existing ones that share a partition or have a
// touching gap.
func (l *losses) add(n loss) {
	l.mu.Lock()
	defer l.updateAndUnlock()

	l.list = slices.DeleteFunc(l.list, func(o loss) bool {
		if !n.overlaps(o) {
			return false
		}
		n = n.union(o)
		return true
	})

	l.list = append(l.list, n)
	l.unreported = true
	sleep.Wake(l.work)
}

// overlaps reports whether two losses share a partition or have touching gaps, and so must be
// repaired together.
func (l loss) overlaps(o loss) bool {
	return slices.ContainsFunc(l.partitions, func(p uint32) bool {
		_, found := slices.BinarySearch(o.partitions, p)
		return found
	}) || slices.ContainsFunc(l.gaps, func(g gap) bool { return slices.ContainsFunc(o.gaps, g.touches) })
}

func (l loss) union(o loss) loss {
	l.partitions = slices.Concat(l.partitions, o.partitions)
	slices.Sort(l.partitions)
	l.partitions = slices.Compact(l.partitions)
	l.tables = slices.Concat(l.tables, o.tables)
	l.gaps = mergeGaps(slices.Concat(l.gaps, o.gaps))
	l.hasReadErrors = l.hasReadErrors || o.hasReadErrors
	return l
}

// queueInspection queues an sstable for inspection, unless it was inspected recently or the queue
// is full.
func (l *losses) queueInspection(table string, now time.Time) {
	l.mu.Lock()
	defer l.updateAndUnlock()

	if until, ok := l.inspectAfter[table]; ok && now.Before(until) || len(l.suspects) == maxSuspects {
		return
	}

	l.inspectAfter[table] = now.Add(24 * 365 * time.Hour) // do not queue it again until it has been inspected
	l.suspects = append(l.suspects, table)
	sleep.Wake(l.work)
}

// allowReinspection lets suspect queue the sstable again, starting at the time from.
func (l *losses) allowReinspection(table string, from time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inspectAfter[table] = from
}

// queued returns the sstables to inspect. Each stays queued until finishInspection is called.
func (l *losses) queued() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.suspects)
}

// takeUnreported reports whether OnDamage should be called.
func (l *losses) takeUnreported() bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	unreported := l.unreported
	l.unreported = false
	return unreported
}

// finishInspection removes an sstable from the queue.
func (l *losses) finishInspection(table string) {
	l.mu.Lock()
	defer l.updateAndUnlock()
	i := slices.Index(l.suspects, table)
	l.suspects = slices.Delete(l.suspects, i, i+1)
}

// forget is called when a partition is dropped. It removes a loss that affects only that partition
// and has no gaps, so that new damage to the partition is recorded again.
func (l *losses) forget(partition uint32) {
	l.mu.Lock()
	defer l.updateAndUnlock()
	l.list = slices.DeleteFunc(l.list, func(n loss) bool {
		return len(n.gaps) == 0 && slices.Equal(n.partitions, []uint32{partition})
	})
}

// markRepaired removes the loss n, unless it has grown during the repair. Its sstables may be
// queued again, either because of new damage or by reads that started before the repair.
func (l *losses) markRepaired(n loss, now time.Time) {
	l.mu.Lock()
	defer l.updateAndUnlock()

	l.list = slices.DeleteFunc(l.list, func(o loss) bool {
		return slices.Equal(n.partitions, o.partitions) && len(n.gaps) == len(o.gaps)
	})

	for _, table := range n.tables {
		l.inspectAfter[table] = now
	}
}

// find returns the loss that affects exactly the given partitions.
func (l *losses) find(partitions []uint32) (loss, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.list, func(n loss) bool { return slices.Equal(n.partitions, partitions) })
	if i < 0 {
		return loss{}, false
	}
	return l.list[i], true
}

// Damaged returns the partitions that have lost rows, in groups that [Repairer.Repair] must repair
// together. A group is empty if the lost rows can all be recomputed locally.
func (rp *Repairer) Damaged() [][]uint32 {
	rp.losses.mu.Lock()
	defer rp.losses.mu.Unlock()
	groups := make([][]uint32, len(rp.losses.list))
	for i, n := range rp.losses.list {
		groups[i] = slices.Clone(n.partitions)
	}
	return groups
}

// partitionError wraps an error from Pebble. If the error indicates corruption, the partition is
// scheduled for repair.
func (l *losses) partitionError(action string, partition uint32, err error) error {
	return l.reportIfCorrupt(partition, base.Wrap(action, err))
}

// reportIfCorrupt schedules the partition for repair if err indicates corruption. It returns err
// unchanged, and accepts nil.
func (l *losses) reportIfCorrupt(partition uint32, err error) error {
	if errors.Is(err, errSetAside) {
		return err // the repair has already run
	}

	// Pebble reports a damaged sstable through its event listener, and the inspection then finds
	// all affected partitions. Only rows that fail to decode need to be reported here.
	if !errors.Is(err, ErrCorrupt) || pebble.ExtractDataCorruptionInfo(err) != nil || l.has(partition) {
		return err
	}

	l.log.Error("partition has corrupt rows and needs repair", "partition", partition, "err", err)
	l.recordLoss(loss{partitions: []uint32{partition}})
	return err
}

// recordLoss schedules the partitions of a loss for repair. It also retires their actors, because
// some of those actors' writes may be lost.
func (l *losses) recordLoss(n loss) {
	for _, p := range n.partitions {
		if !l.has(p) {
			l.actors.Drop(p)
		}
	}
	l.add(n)
}

// watchLosses inspects suspect sstables and calls OnDamage for new losses, until ctx is done.
func (rp *Repairer) watchLosses(ctx context.Context) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-rp.losses.work:
		case <-retry:
		}

		err := rp.inspectQueued(ctx)
		if err != nil && retry == nil && !rp.engine.gate.isClosed() {
			rp.log.Error("failed to inspect a damaged sstable; will retry", "err", err)
		}

		retry = nil
		if err != nil {
			retry = time.After(inspectRetryDelay)
		}
		if rp.losses.takeUnreported() {
			rp.engine.opts.OnDamage()
		}
	}
}

// inspectQueued inspects sstables until only those remain queued whose inspection has failed. It
// returns the last error.
func (rp *Repairer) inspectQueued(ctx context.Context) (lastErr error) {
	for failed := 0; ctx.Err() == nil; {
		tables := rp.losses.queued()
		if failed >= len(tables) {
			break
		}

		if _, err := rp.inspectTable(tables[failed]); err != nil {
			rp.dir.Errors().Record(err)
			lastErr = err
			failed++
		} else {
			rp.losses.finishInspection(tables[failed])
		}
	}

	return lastErr
}

// readErrorGrace is how long the reads of an sstable must fail before it counts as damaged.
const readErrorGrace = 5 * time.Second

// lastingGapsOf is like gapsOf, but gives read errors readErrorGrace to pass. It also reports
// whether such errors have occurred.
func (e *engine) lastingGapsOf(table string) (gaps []gap, hasReadErrors bool, err error) {
	failedReads := e.dir.Errors().FailedReads()
	gaps, err = e.gapsOf(table)
	if len(gaps) == 0 || e.dir.Errors().FailedReads() == failedReads {
		return gaps, false, err
	}

	e.log.Error("failed to read an sstable; will retry", "table", table, "err", e.dir.Errors().Recent())
	for range readErrorGrace / disk.ReadRetryDelay {
		if e.gate.isClosed() {
			return nil, true, ErrClosed
		}
		time.Sleep(disk.ReadRetryDelay)
	}

	gaps, err = e.gapsOf(table)
	return gaps, true, err
}

// inspectTable determines which key ranges of an sstable are unreadable and records them as a loss.
// It reports whether it found any.
func (rp *Repairer) inspectTable(table string) (lost bool, err error) {
	gaps, hasReadErrors, err := rp.engine.lastingGapsOf(table)
	var partitions []uint32
	if err == nil && len(gaps) > 0 {
		partitions, err = rp.affectedPartitions(gaps)
	}
	if err != nil {
		return false, err
	}
	if len(gaps) == 0 {
		rp.losses.allowReinspection(table, time.Now().Add(reinspectDelay))
		return false, nil
	}

	n := loss{partitions: partitions, tables: []string{table}, gaps: gaps, hasReadErrors: hasReadErrors}
	if hasReadErrors {
		rp.engine.counts.corruptions.Add(1)
	}

	rp.log.Error("found a damaged sstable", "table", table, "partitions", len(n.partitions), "gaps", len(gaps))
	rp.losses.recordLoss(n)
	return true, nil
}

// damagedSpan returns how many of the following partitions are unreadable, up to limit. If the
// result n is less than limit, the partition at offset n+1 is readable. It uses exponential search
// followed by binary search, because a seek fails for every partition that a damaged block spans.
func damagedSpan(limit uint32, readable func(n uint32) bool) uint32 {
	bad, step := uint32(0), uint32(1)
	for step <= limit && !readable(step) {
		bad, step = step, step*2
	}
	good := min(step, limit+1)
	return bad + uint32(sort.Search(int(good-bad-1), func(i int) bool { return readable(bad + 1 + uint32(i)) }))
}

// gap is a key range [start, end) in which a damaged sstable may have unreadable rows. Both bounds
// lie on segment boundaries.
type gap struct{ start, end []byte }

func (g gap) touches(o gap) bool {
	return bytes.Compare(g.start, o.end) <= 0 && bytes.Compare(o.start, g.end) <= 0
}

// mergeGaps sorts gaps and merges the ones that overlap or are adjacent.
func mergeGaps(gaps []gap) (merged []gap) {
	slices.SortFunc(gaps, func(a, b gap) int { return bytes.Compare(a.start, b.start) })
	for _, g := range gaps {
		if n := len(merged); n > 0 && merged[n-1].touches(g) {
			if bytes.Compare(merged[n-1].end, g.end) < 0 {
				merged[n-1].end = g.end
			}
			continue
		}
		merged = append(merged, g)
	}

	return merged
}

// A segment is the smallest key range that is treated as lost. There is one segment for each row
// kind and partition, and one for each hint target and partition. The expiry rows, the journal
// entries, the timers, the meters, the secondary indexes, the promise slots, the hint totals and
// the store's records each form a single segment. A segment is identified by the common prefix of
// its keys.

// segmentOf returns the prefix of the segment that contains key.
func segmentOf(key []byte) []byte {
	size := 1
	switch {
	case slices.Contains(keys.PartitionKinds[:], key[0]):
		size = keys.PartitionBytes
	case key[0] == keys.KindHint:
		size = keys.TargetBytes + keys.PartitionBytes
	}
	return bytes.Clone(key[:min(size, len(key))])
}

// A run is a sequence of segments whose prefixes differ only in the partition, such as the data
// rows of all partitions.

// inRun reports whether a segment belongs to a run.
func inRun(segment []byte) bool {
	return len(segment) == keys.PartitionBytes || len(segment) == keys.TargetBytes+keys.PartitionBytes
}

// segmentAfter returns the segment n partitions after the given one in its run. The partition
// number must not overflow.
func segmentAfter(segment []byte, n uint32) []byte {
	at := len(segment) - 4
	return binary.BigEndian.AppendUint32(bytes.Clone(segment[:at]), binary.BigEndian.Uint32(segment[at:])+n)
}

// nextRunStart returns the key at which the run after the given segment's run begins. That run
// holds either the hints for the next possible target, or the next row kind.
func nextRunStart(segment []byte) []byte {
	if len(segment) == keys.TargetBytes+keys.PartitionBytes {
		return object.PrefixEnd(segment[:1+keys.TargetBytes])
	}
	if kind := segment[0] + 1; slices.Contains(keys.PartitionKinds[:], kind) {
		return keys.AppendPrefix(nil, kind, 0)
	}
	return []byte{segment[0] + 1}
}

// segmentEnd returns the exclusive upper bound of a segment's keys.
func segmentEnd(segment []byte) []byte {
	if inRun(segment) {
		return segmentAfter(segment, 1)
	}
	return nextRunStart(segment)
}

// nextReadable returns the first segment boundary after the given segment from which an sstable is
// readable. It minimizes calls to readable, because Pebble is slow to fail on a damaged block.
func nextReadable(segment []byte, readable func(from []byte) bool) []byte {
	for {
		if inRun(segment) {
			limit := MaxPartitions - 1 - binary.BigEndian.Uint32(segment[len(segment)-4:])
			if n := damagedSpan(limit, func(n uint32) bool { return readable(segmentAfter(segment, n)) }); n < limit {
				return segmentAfter(segment, n+1)
			}
		}

		segment = nextRunStart(segment)
		if segment[0] > keys.KindMeta || readable(segment) {
			return segment
		}
	}
}

// covers reports whether the gap contains the rows of the given kind and partition.
func (g gap) covers(kind byte, partition uint32) bool {
	start, _ := keys.PartitionRange(kind, partition)
	return bytes.Compare(g.start, start) <= 0 && bytes.Compare(start, g.end) < 0
}

// hasLostRows reports whether a non-empty partition may have lost rows in the gaps that cannot be
// recomputed. Count rows are ignored, because they can be recomputed. A gap in the purge candidate
// rows matters only if the partition may have candidates.
func (rp *Repairer) hasLostRows(partition uint32, gaps []gap) bool {
	for _, kind := range keys.PartitionKinds {
		if kind == keys.KindCounts || !(loss{gaps: gaps}).covers(kind, partition) {
			continue
		}
		if kind != keys.KindCandidate {
			return true
		}
		if c, err := rp.store.countsOf(partition); err != nil || c.candidates > 0 {
			return true
		}
	}

	return false
}

// affectedPartitions returns the partitions that may have lost rows in the gaps.
func (rp *Repairer) affectedPartitions(gaps []gap) ([]uint32, error) {
	held, err := rp.engine.heldPartitions()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(held, func(p uint32) bool { return !rp.hasLostRows(p, gaps) }), nil
}

// newlyAffectedPartitions returns the partitions that are not part of n, but have received rows in
// its gaps since n was recorded. The caller must hold all stripe locks.
func (rp *Repairer) newlyAffectedPartitions(n loss) (partitions []uint32) {
	for p := range rp.store.states.changed() {
		if _, known := slices.BinarySearch(n.partitions, p); !known && rp.hasLostRows(p, n.gaps) {
			partitions = append(partitions, p)
		}
	}
	return partitions
}

// heldPartitions returns the partitions that have keys. It also includes a partition if its leaves,
// index rows and data rows are all unreadable, because it may have keys.
func (e *engine) heldPartitions() (held []uint32, err error) {
	it, err := e.db.NewIter(nil)
	if err != nil {
		return nil, base.Wrap("listing partitions", err)
	}
	defer func() { _ = it.Close() }() // Close only repeats read errors
	return appendHeld(nil, it, []byte{keys.KindLeaf, keys.KindIndex, keys.KindData}, 0, MaxPartitions-1), nil
}

// appendHeld appends the partitions in [first, last] that have rows of kinds[0]. Where those rows
// are unreadable, it falls back to the next kind.
func appendHeld(held []uint32, it *pebble.Iterator, kinds []byte, first, last uint32) []uint32 {
	end := keys.AppendPrefix(nil, kinds[0], last+1)
	seek := func(p uint32) (found, readable bool) {
		it.SetBounds(keys.AppendPrefix(nil, kinds[0], p), end)
		found = it.First()
		return found, it.Error() == nil
	}

	for p := first; p <= last; p++ {
		found, readable := seek(p)
		switch {
		case found:
			p = keys.PartitionOf(it.Key())
			held = append(held, p)
		case readable:
			return held
		default:
			lastDamaged := p + damagedSpan(last-p, func(n uint32) bool {
				_, readable := seek(p + n)
				return readable
			})

			if len(kinds) > 1 {
				held = appendHeld(held, it, kinds[1:], p, lastDamaged)
			} else {
				for ; p <= lastDamaged; p++ {
					held = append(held, p)
				}
			}
			p = lastDamaged
		}
	}

	return held
}

// openTable opens an sstable directly, bypassing Pebble's caches.
func (e *engine) openTable(path string) (*sstable.Reader, error) {
	f, err := e.dir.ReadFS().Open(path)
	if err != nil {
		return nil, err
	}

	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		_ = f.Close() // return the earlier error instead
		return nil, err
	}

	r, err := sstable.NewReader(context.Background(), readable, e.tables)
	if err != nil {
		_ = readable.Close() // return the earlier error instead
	}
	return r, err
}

// gapsOf reads a damaged sstable and returns its unreadable ranges. It considers only the parts
// that are still in use, because Pebble may have replaced all or part of the file.
func (e *engine) gapsOf(path string) (gaps []gap, err error) {
	levels, err := e.db.SSTables()
	if err != nil {
		return nil, base.Wrap("listing tables", err)
	}

	for _, t := range slices.Concat(levels...) {
		if e.tablePath(t) != path {
			continue
		}
		in, err := e.gapsWithin(path, t.Smallest.UserKey, t.Largest.UserKey)
		if err != nil {
			return nil, err
		}
		gaps = append(gaps, in...)
	}

	return mergeGaps(gaps), nil
}

// tablePath returns the path of the file that backs an sstable, which may be virtual.
func (e *engine) tablePath(t pebble.SSTableInfo) string {
	return e.tableFilePath(uint64(t.BackingSSTNum))
}

func (e *engine) tableFilePath(number uint64) string {
	return e.dir.Path(fmt.Sprintf("%06d.sst", number))
}

// gapsWithin returns the unreadable ranges of an sstable file between the keys first and last,
// inclusive.
func (e *engine) gapsWithin(path string, first, last []byte) (gaps []gap, err error) {
	all := []gap{{segmentOf(first), segmentEnd(segmentOf(last))}}
	r, err := e.openTable(path)
	if pebble.IsCorruptionError(err) {
		return all, nil
	}
	if err != nil {
		return nil, base.Wrap("opening a damaged table", err)
	}
	defer func() { _ = r.Close() }() // opened read-only

	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return all, unlessDamage(err)
	}
	defer func() { _ = it.Close() }() // Close only repeats read errors

	readable := func(from []byte) bool {
		it.SeekGE(from, 0)
		e.dir.Errors().RecordMismatch(it.Error())
		return it.Error() == nil
	}

	for from := segmentOf(first); bytes.Compare(from, last) <= 0; {
		// The gap starts at the segment of the last readable row, because that segment may continue
		// into the damaged block. If it is the first segment read, the gap starts where the
		// previous gap ended, because an sstable can only be excised between two readable rows.
		start := from
		segment := []byte(nil)
		for kv := it.SeekGE(from, 0); kv != nil && bytes.Compare(kv.K.UserKey, last) <= 0; kv = it.Next() {
			if segment != nil && bytes.HasPrefix(kv.K.UserKey, segment) {
				continue
			}
			if segment != nil {
				start = segmentOf(kv.K.UserKey)
			}
			segment = segmentOf(kv.K.UserKey)
		}

		if it.Error() == nil {
			break
		}
		if err := unlessDamage(it.Error()); err != nil {
			return nil, err
		}

		e.dir.Errors().RecordMismatch(it.Error())
		if segment == nil {
			segment = from
		}

		from = nextReadable(segment, readable)
		gaps = append(gaps, gap{start, from})
	}

	if err := checkMetadata(r, it); err != nil {
		return all, unlessDamage(err)
	}
	return gaps, nil
}

// unlessDamage returns err if it says nothing about the contents of a file, such as a timeout, and
// otherwise nil.
func unlessDamage(err error) error {
	if disk.IsSystemError(err) && !disk.IsIOError(err) {
		return base.Wrap("reading a damaged table", err)
	}
	return nil
}

// checkMetadata checks that an sstable's filter block and range deletions are readable.
func checkMetadata(r *sstable.Reader, it sstable.Iterator) error {
	key := []byte{0xff, 0xff} // sorts after every row, so the seek reads no data block
	it.SeekPrefixGE(key, key, 0)
	if err := it.Error(); err != nil {
		return err
	}

	ranges, err := r.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if err == nil && ranges != nil {
		ranges.Close()
	}
	return err
}
