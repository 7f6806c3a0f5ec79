package store

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/internal/base"
	"starling/store/internal/keys"
)

// Deleted data occupies disk space until Pebble compacts the sstables that contain it. Pebble does
// that on its own in key ranges that receive many writes. In an idle store or an idle key range,
// the space would never be freed, so the store triggers the compactions itself.
const (
	// reclaimInterval is how often the store checks for reclaimable space while the disk is not
	// full.
	reclaimInterval = 10 * time.Second
	// A compaction is worthwhile if it frees at least minReclaimBytes, and at least 1/reclaimShare
	// of the data that it must rewrite. The compactions of a round must also pay for their flush;
	// see engine.minFreedBytes.
	minReclaimBytes = 1 << 20
	reclaimShare    = 8
	// After Store.ReclaimSpace, it is enough to free 1/requestedShare, which is well within the
	// tolerance of package capacity.
	requestedShare = 128
	// reclaimBytes is the maximum size of the sstables compacted at a time. It is further limited
	// to half of the free space, because the output is written before the input is deleted.
	reclaimBytes = 64 << 20
	// A store is quiet if it writes at most idleBytes per reclaimInterval. A store that is not
	// quiet pauses after each compaction for busyPauseRatio times its duration.
	idleBytes      = 4 << 20
	busyPauseRatio = 9
	// keptLogBytes is the total size of log files that any idle store may keep. fullLogBytes is the
	// limit on a full disk.
	keptLogBytes = 8 << 20
	fullLogBytes = 2 << 20
)

// reclaim periodically reclaims disk space until ctx is done.
func (g *garbage) reclaim(ctx context.Context) {
	tick := time.NewTicker(reclaimInterval)
	defer tick.Stop()

	for {
		m := g.engine.db.Metrics()
		g.engine.counts.usedBytes.Store(int64(m.DiskSpaceUsage()))
		g.engine.counts.tableBytes.Store(int64(m.Table.Local.LiveSize))
		g.engine.counts.freeAtUsedBytes.Store(g.engine.space.Usage().Free)
		isIdle := true // on a full disk, reclaiming space takes priority
		select {
		case <-ctx.Done():
			return
		case <-g.engine.space.WhenLow():
		case <-tick.C:
			isIdle = g.engine.space.TakeWritten() <= idleBytes || g.engine.space.IsFull()
		}

		rule := g.chooseRule(isIdle)
		err := errors.Join(g.freePinned(ctx, rule), g.compactGarbageIfChanged(ctx, rule))

		// Pebble's own option for this, FlushDelayDeleteRange, flushes after every range deletion,
		// however small.
		if g.engine.rangeDeletedBytes.Load() >= g.engine.minFreedBytes() {
			err = errors.Join(err, g.flush(ctx))
		}
		if err != nil && ctx.Err() == nil {
			g.engine.log.Warn("failed to reclaim the space of deleted values; will retry", "err", err)
		}

		if err := g.shrinkLogs(ctx, rule); err != nil && ctx.Err() == nil {
			g.engine.log.Warn("failed to reclaim the space of old log files; will retry", "err", err)
		}
	}
}

// A reclaimRule determines how much effort one round spends on freeing space.
type reclaimRule struct {
	// minBytes is the space that the round must free to be worth a flush. minValueBytes is the same
	// for a round that frees something other than hints, and may be lower.
	minBytes, minValueBytes int64
	// isIdle is true if the round need not leave time for writes.
	isIdle bool
	// isRequested is true after a call of [Store.ReclaimSpace].
	isRequested bool
}

// chooseRule returns the rule for the next round.
func (g *garbage) chooseRule(isIdle bool) reclaimRule {
	if g.isRequested.Swap(false) {
		return reclaimRule{isIdle: isIdle, isRequested: true}
	}

	minBytes := g.engine.minFreedBytes()
	rule := reclaimRule{minBytes: minBytes, minValueBytes: minBytes, isIdle: isIdle}

	// An operator who deletes values expects their space back, so a rare round need not pay for
	// itself. Its compaction can rewrite the base level, like one flush for each sublevel.
	pause := time.Duration(compactionDepth(g.engine.opts.MaxSublevels)) * g.engine.flushInterval()
	if time.Since(g.lastSmallRound) >= pause {
		rule.minValueBytes = minReclaimBytes
	}
	return rule
}

// compactGarbageIfChanged calls compactGarbage, unless it would reach the same conclusion as in the
// last round. Estimating the sizes of all partitions is too expensive for an idle store.
func (g *garbage) compactGarbageIfChanged(ctx context.Context, rule reclaimRule) (err error) {
	total := g.total()
	isUnchanged := total == g.lastLeft && rule == g.lastRule && !g.engine.space.IsFull()
	if !rule.isRequested && (isUnchanged || total < rule.minValueBytes) {
		return nil
	}

	g.lastRule = rule
	g.lastLeft, err = g.compactGarbage(ctx, rule)
	return err
}

// isWorthwhile reports whether a compaction should rewrite size bytes to free the given bytes.
func (r reclaimRule) isWorthwhile(freed, size int64) bool {
	if r.isRequested {
		return freed >= size/requestedShare
	}
	return freed >= max(minReclaimBytes, size/reclaimShare)
}

// flush flushes the memtables, and with them the range deletions that have been counted.
func (g *garbage) flush(ctx context.Context) error {
	deleted := g.engine.rangeDeletedBytes.Load()
	if err := g.engine.flushUntil(ctx); err != nil {
		return err
	}

	g.engine.rangeDeletedBytes.Add(-deleted)
	return nil
}

// compactGarbage compacts the partitions in which a compaction would free enough space. The other
// partitions keep their garbage counts. It returns the sum of those counts, or 0 after an error.
func (g *garbage) compactGarbage(ctx context.Context, rule reclaimRule) (left int64, err error) {
	dead := g.take()
	defer g.putBack()

	var freed, freedValues int64
	err = g.forEachGroup(dead, func(group garbageGroup) error {
		left += group.freed
		if rule.isWorthwhile(group.freed, group.size) {
			freed += group.freed
			if group.parts[0] != hintGarbage {
				freedValues += group.freed
			}
		}
		return nil
	})

	// Flush only if it will help. A small amount of garbage may remain indefinitely, and must not
	// cause a flush on every round.
	switch {
	case err != nil:
		return 0, err
	case freed >= rule.minBytes || g.engine.space.IsFull():
	case freedValues >= rule.minValueBytes:
		g.lastSmallRound = time.Now()
	default:
		return left, nil
	}

	if err := g.flush(ctx); err != nil {
		return 0, err
	}

	// The flush has added sstables, so the groups may have changed.
	err = g.forEachGroup(dead, func(group garbageGroup) error {
		if !rule.isWorthwhile(group.freed, group.size) {
			return nil
		}

		began := time.Now()
		first, last := group.parts[0], group.parts[len(group.parts)-1]
		start, end := garbageRange(first, last)

		err := g.compact(ctx, start, end)
		if err == nil && rule.isRequested {
			err = g.compactOtherRows(ctx, first, last)
		}
		if err != nil {
			return err
		}

		g.forget(group.parts)
		left -= group.freed
		if rule.isIdle {
			return nil
		}
		return sleep.For(ctx, busyPauseRatio*time.Since(began))
	})
	if err != nil {
		return 0, err
	}

	return left, nil
}

// A garbageGroup is a sorted list of partitions that would be compacted together.
type garbageGroup struct {
	parts []uint32
	// freed is the garbage in the partitions, and size is the size of their sstables.
	freed, size int64
}

// forEachGroup divides the partitions in dead into groups, and calls visit for each until it
// returns an error. It forms each group after the previous call, which may have freed space.
func (g *garbage) forEachGroup(dead map[uint32]int64, visit func(garbageGroup) error) error {
	for parts := slices.Sorted(maps.Keys(dead)); len(parts) > 0; {
		n, size, err := g.groupAdjacent(parts)
		if err != nil {
			return err
		}

		group := garbageGroup{parts: parts[:n], size: size}
		for _, p := range group.parts {
			group.freed += dead[p]
		}

		if err := visit(group); err != nil {
			return err
		}
		parts = parts[n:]
	}

	return nil
}

// compactOtherRows compacts the rows of partitions first through last that are not data rows. If
// the values are small, these rows take much of the space of a dropped partition.
func (g *garbage) compactOtherRows(ctx context.Context, first, last uint32) error {
	for _, kind := range keys.PartitionKinds {
		if kind == keys.KindData || first >= MaxPartitions {
			continue
		}

		start, _ := keys.PartitionRange(kind, first)
		_, end := keys.PartitionRange(kind, last)
		if err := g.compact(ctx, start, end); err != nil {
			return err
		}
	}
	return nil
}

// compact runs a manual compaction of [start, end). On a full disk, it also flushes new deletions
// while it waits. Pebble may run other compactions first, and they cannot free space for deletions
// that are still in a memtable.
func (g *garbage) compact(ctx context.Context, start, end []byte) error {
	defer g.engine.pacer.Suspend()() // the caller does its own throttling
	done := make(chan error, 1)
	go func() { done <- g.engine.db.Compact(ctx, start, end, false) }()

	for flushed := int64(0); ; {
		select {
		case err := <-done:
			return err
		case <-g.engine.space.WhenLow():
			dead := g.total()
			if dead >= flushed+minReclaimBytes && g.engine.mayFlushEarly() {
				if err := g.engine.flushUntil(ctx); err != nil {
					return errors.Join(err, <-done)
				}
				flushed = dead
			}
		}
	}
}

// maxCompactedBytes returns the size of the sstables that may be compacted at a time.
func (g *garbage) maxCompactedBytes() uint64 {
	if free := g.engine.space.Usage().Free; free >= 0 {
		return min(reclaimBytes, uint64(free)/2)
	}
	return reclaimBytes
}

// groupAdjacent returns how many of the leading partitions in parts should be compacted together,
// which is at least one, and the size of their sstables. Small partitions share sstables, which
// would otherwise be rewritten once per partition.
func (g *garbage) groupAdjacent(parts []uint32) (n int, size int64, err error) {
	limit := g.maxCompactedBytes()

	// A pseudo-partition is not adjacent to any other.
	if i := slices.IndexFunc(parts, func(p uint32) bool { return p >= MaxPartitions }); i >= 0 {
		parts = parts[:max(i, 1)]
	}

	sizeOfFirst := func(n int) uint64 {
		bytes, failure := g.engine.db.EstimateDiskUsage(garbageRange(parts[0], parts[n-1]))
		err = cmp.Or(err, failure)
		return bytes
	}

	// Each estimate reads the indexes of sstables, so one for each partition would be expensive. A
	// single partition may exceed the limit.
	n = max(1, sort.Search(len(parts), func(i int) bool { return sizeOfFirst(i+1) > limit }))
	size = int64(sizeOfFirst(n))
	return n, size, base.Wrap("estimating the size of tables", err)
}

// garbageRange returns the key range of the data rows of partitions first through last, or of the
// pseudo-partition first.
func garbageRange(first, last uint32) (start, end []byte) {
	switch {
	case first == hintGarbage:
		return allHints.start, allHints.end
	case first >= entryGarbage:
		return keys.EntryRange(first - entryGarbage)
	}

	start, _ = keys.PartitionRange(keys.KindData, first)
	_, end = keys.PartitionRange(keys.KindData, last)
	return start, end
}

// shrinkLogs frees the space of old log files. Pebble keeps them for recycling, which makes syncs
// cheaper under load.
func (g *garbage) shrinkLogs(ctx context.Context, rule reclaimRule) error {
	if rule.isRequested {
		// The first flush recycles one file before it is emptied, and the second replaces it.
		return errors.Join(g.emptyLogs(ctx), g.emptyLogs(ctx))
	}
	if !rule.isIdle {
		return nil
	}

	size, _, err := g.engine.files.LogBytes()
	if err != nil {
		return err
	}

	// A store with few writes counts as idle. If its limit were much smaller than the cost of a
	// flush, these flushes would cause most of its writes.
	limit := max(keptLogBytes, g.engine.flushCost())
	switch {
	case g.engine.space.IsFull():
		limit = fullLogBytes
	case g.engine.isShortOfSpace():
		limit = keptLogBytes
	}
	if size <= limit {
		return nil
	}
	return g.emptyLogs(ctx)
}

// emptyLogs flushes the memtables, and frees the space of the log files that existed before.
func (g *garbage) emptyLogs(ctx context.Context) error {
	_, newest, err := g.engine.files.LogBytes()
	if err != nil {
		return err
	}

	// After the flush, all log files up to newest are obsolete.
	if err := g.flush(ctx); err != nil {
		return err
	}
	return g.engine.files.EmptyLogs(newest)
}

// compactionPause and maxCompactionPause bound the backoff after a failed compaction.
// compactionPollInterval is how often the scheduler retries while compactions are waiting to run.
const (
	compactionPause        = 100 * time.Millisecond
	maxCompactionPause     = 30 * time.Second
	compactionPollInterval = time.Second
)

// scheduler is a pebble.CompactionScheduler that allows as many concurrent compactions as Pebble's
// own limit, but backs off exponentially after a failure. Without the backoff, Pebble would retry
// the same compaction in a tight loop when an sstable is damaged or the disk is full. The scheduler
// does not poll while there is nothing to compact.
type scheduler struct {
	db   pebble.DBForCompaction
	kick chan struct{}
	stop chan struct{}
	done chan struct{}

	mu      sync.Mutex
	closed  bool
	running int
	waiting bool          // a compaction was denied and is waiting
	pause   time.Duration // the current backoff, which doubles with each failure
	until   time.Time     // the end of the current backoff
}

func newScheduler() *scheduler {
	return &scheduler{kick: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
}

// Register implements pebble.CompactionScheduler.
func (s *scheduler) Register(_ int, db pebble.DBForCompaction) {
	s.db = db
	go s.run()
}

// Unregister implements pebble.CompactionScheduler.
func (s *scheduler) Unregister() {
	if s.close(); s.db != nil {
		<-s.done
	}
}

// close denies all further compactions. Unlike Unregister, it does not wait for a grant that has
// begun.
func (s *scheduler) close() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.closed {
		s.closed = true
		close(s.stop)
	}
}

// TrySchedule implements pebble.CompactionScheduler.
func (s *scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if s.begin() {
		return true, s
	}
	s.UpdateGetAllowedWithoutPermission()
	return false, nil
}

// begin reports whether another compaction may start, and if so counts it as running.
func (s *scheduler) begin() bool {
	allowed := s.db.GetAllowedWithoutPermission()
	s.mu.Lock()
	defer s.mu.Unlock()

	s.waiting = s.closed || s.running >= allowed || time.Now().Before(s.until)
	if !s.waiting {
		s.running++
	}
	return !s.waiting
}

// UpdateGetAllowedWithoutPermission implements pebble.CompactionScheduler.
func (s *scheduler) UpdateGetAllowedWithoutPermission() { sleep.Wake(s.kick) }

// Started implements pebble.CompactionGrantHandle.
func (s *scheduler) Started() {}

// MeasureCPU implements pebble.CompactionGrantHandle.
func (s *scheduler) MeasureCPU(pebble.CompactionGoroutineKind) {}

// CumulativeStats implements pebble.CompactionGrantHandle.
func (s *scheduler) CumulativeStats(pebble.CompactionGrantHandleStats) {}

// Done implements pebble.CompactionGrantHandle.
func (s *scheduler) Done() {
	s.end()
	s.UpdateGetAllowedWithoutPermission()
}

// end undoes begin, after a compaction has finished or failed to start.
func (s *scheduler) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
}

// recordResult resets the backoff after a successful compaction, and extends it after a failed one.
func (s *scheduler) recordResult(i pebble.CompactionInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case i.Err == nil:
		s.pause = 0
		s.until = time.Time{}
	case !errors.Is(i.Err, pebble.ErrCancelledCompaction):
		// Compute the backoff here, because the store may not import package backoff, which is in a
		// higher layer.
		s.pause = min(max(compactionPause, 2*s.pause), maxCompactionPause)
		s.until = time.Now().Add(s.pause)
	}
}

// suspend denies compactions until resume is called. No compaction may be running.
func (s *scheduler) suspend() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until = time.Now().AddDate(1, 0, 0)
}

// resume ends the backoff. Call it when the cause of the failures has been removed.
func (s *scheduler) resume() {
	s.recordResult(pebble.CompactionInfo{})
	s.UpdateGetAllowedWithoutPermission()
}

// run grants waiting compactions when they become allowed, until Unregister is called.
func (s *scheduler) run() {
	defer close(s.done)
	timer := time.NewTimer(compactionPollInterval)
	defer timer.Stop()

	for {
		var retry <-chan time.Time
		if wait := s.next(); wait > 0 {
			timer.Reset(wait)
			retry = timer.C
		}

		select {
		case <-s.stop:
			return
		case <-s.kick:
		case <-retry:
		}
		s.grant()
	}
}

// next returns the delay until the scheduler should retry a waiting compaction, or 0 if none is
// waiting.
func (s *scheduler) next() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.waiting {
		return 0
	}
	return min(compactionPollInterval, max(time.Until(s.until), time.Millisecond))
}

// grant starts as many waiting compactions as are allowed.
func (s *scheduler) grant() {
	for {
		if waiting, _ := s.db.GetWaitingCompaction(); !waiting {
			s.mu.Lock()
			s.waiting = false
			s.mu.Unlock()
			return
		}

		if !s.begin() {
			return
		}
		if !s.db.Schedule(s) {
			s.end()
			return
		}
	}
}
