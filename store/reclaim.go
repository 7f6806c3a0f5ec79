package store

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// What is deleted takes disk space until the engine compacts the tables that it
// lies in. While much is written, the engine does so by itself; an idle store
// would keep it for good, and so would one where the writes go elsewhere.
const (
	// reclaimEvery is how often a store looks for space to give back, while its disk
	// is not full.
	reclaimEvery = 10 * time.Second
	// reclaimLeast is how many bytes are worth a compaction, and reclaimShare
	// one in how many of those that it has to read and write.
	reclaimLeast = 1 << 20
	reclaimShare = 8
	// reclaimBytes of tables are compacted at a time, or less if half of the free
	// space is: what is left of them is written anew before they go.
	reclaimBytes = 64 << 20
	// quietBytes are the most that a quiet store writes in reclaimEvery. One that
	// is not gives nine tenths of the time to its writers.
	quietBytes = 4 << 20
	busyRests  = 9
	// flushDepth is how many tables may lie over each other before compactions that do not
	// end keep more from being written: half of those at which writes stall.
	flushDepth = 18
	// keptLogBytes is the size up to which an idle store keeps its log files, and
	// fullLogBytes one on a full disk.
	keptLogBytes = 8 << 20
	fullLogBytes = 2 << 20
)

// hintGarbage stands for the hints among partitions.
const hintGarbage = MaxPartitions

// garbageOf is where the bytes of a row are counted once they are deleted.
func (r *row) garbageOf() uint32 {
	if r.hint() {
		return hintGarbage
	}
	return r.ref.Partition
}

// garbage counts the bytes of what was deleted, by partition, since the tables
// of the partition were compacted. It begins at nothing with every start: what it
// misses then is left to the engine.
type garbage struct {
	mu    sync.Mutex
	bytes map[uint32]int64
}

func newGarbage() *garbage { return &garbage{bytes: make(map[uint32]int64)} }

// add counts the bytes that a deletion took from a partition's rows.
func (g *garbage) add(partition uint32, bytes int64) {
	if bytes <= 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.bytes[partition] += bytes
}

// take empties the counts.
func (g *garbage) take() map[uint32]int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	taken := g.bytes
	g.bytes = make(map[uint32]int64)
	return taken
}

// total is the sum of the counts.
func (g *garbage) total() (sum int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range g.bytes {
		sum += n
	}
	return sum
}

// reclaim gives disk space back until ctx is done.
func (s *Store) reclaim(ctx context.Context) {
	tick := time.NewTicker(reclaimEvery)
	defer tick.Stop()
	for {
		s.counts.usedBytes.Store(int64(s.db.Metrics().DiskSpaceUsage()))
		quiet := true // there is nothing more urgent on a full disk
		select {
		case <-ctx.Done():
			return
		case <-s.space.tight:
		case <-tick.C:
			quiet = s.space.quiet() || s.space.full.Load()
		}
		if s.garbage.total() >= reclaimLeast {
			if err := s.compactGarbage(ctx, quiet); err != nil && ctx.Err() == nil {
				s.log.Warn("could not reclaim the space of deleted values yet", "error", err)
			}
		}
		if quiet {
			if err := s.shrinkLogs(ctx); err != nil && ctx.Err() == nil {
				s.log.Warn("could not reclaim the space of old log files yet", "error", err)
			}
		}
	}
}

// compactGarbage compacts the tables of the partitions where that frees enough.
// What is not compacted counts on.
func (s *Store) compactGarbage(ctx context.Context, quiet bool) error {
	dead := s.garbage.take()
	defer func() {
		for p, n := range dead {
			s.garbage.add(p, n)
		}
	}()
	parts, flushed := slices.Sorted(maps.Keys(dead)), false
	for len(parts) > 0 {
		n, size, err := s.neighbours(parts)
		if err != nil {
			return err
		}
		freed := int64(0)
		for _, p := range parts[:n] {
			freed += dead[p]
		}
		worth := freed >= reclaimLeast && freed >= size/reclaimShare
		// Garbage that is not worth a compaction may stay for good, and must not cost a flush each time.
		if !flushed && (worth || s.space.full.Load()) {
			if err := s.flushUntil(ctx); err != nil {
				return err
			}
			flushed = true
			continue // the tables have grown
		}
		if worth {
			begun := time.Now()
			start, end := garbageRange(parts[0], parts[n-1])
			if err := s.compact(ctx, start, end); err != nil {
				return err
			}
			for _, p := range parts[:n] {
				delete(dead, p)
			}
			if !quiet && !rest(ctx, busyRests*time.Since(begun)) {
				return ctx.Err()
			}
		}
		parts = parts[n:]
	}
	return nil
}

// compact has the engine compact the tables of a range. Where it prefers others, and the
// disk is full, these free nothing of what was deleted in memory only: that is written out
// meanwhile.
func (s *Store) compact(ctx context.Context, start, end []byte) error {
	defer s.pacer.hurry()() // the caller has a pace of its own
	done := make(chan error, 1)
	go func() { done <- s.db.Compact(ctx, start, end, false) }()
	for flushed := int64(0); ; {
		select {
		case err := <-done:
			return err
		case <-s.space.tight:
			dead := s.garbage.total()
			if dead >= flushed+reclaimLeast && s.db.Metrics().Levels[0].Sublevels < flushDepth {
				if err := s.flushUntil(ctx); err != nil {
					return errors.Join(err, <-done)
				}
				flushed = dead
			}
		}
	}
}

// neighbours gives how many of the first partitions are to be compacted together,
// one at least, and the size of the tables between them. Small partitions share
// tables, which would be written anew for each.
func (s *Store) neighbours(parts []uint32) (n int, size int64, err error) {
	most := uint64(reclaimBytes)
	if free := s.space.avail.Load(); free >= 0 {
		most = min(most, uint64(free)/2)
	}
	for n < len(parts) && (n == 0 || parts[n] != hintGarbage) {
		start, end := garbageRange(parts[0], parts[n])
		bytes, err := s.db.EstimateDiskUsage(start, end)
		if err != nil {
			return 0, 0, wrap("estimating the size of tables", err)
		}
		if n > 0 && bytes > most { // one alone may be larger
			break
		}
		n, size = n+1, int64(bytes)
	}
	return n, size, nil
}

// garbageRange is the range of the rows with values of some partitions.
func garbageRange(first, last uint32) (start, end []byte) {
	if first == hintGarbage {
		return []byte{kindHint}, []byte{kindHint + 1}
	}
	start, _ = partitionRange(kindData, first)
	_, end = partitionRange(kindData, last)
	return start, end
}

// shrinkLogs gives back the space of log files. The engine keeps some to write
// over them, which makes syncs cheaper under load.
func (s *Store) shrinkLogs(ctx context.Context) error {
	files, newest, err := s.files.logFiles()
	if err != nil {
		return err
	}
	size := int64(0)
	for _, l := range files {
		size += l.bytes
	}
	kept := int64(keptLogBytes)
	if s.space.full.Load() {
		kept = fullLogBytes
	}
	if size <= kept {
		return nil
	}
	// What the log files up to the newest hold is in tables after that.
	if err := s.flushUntil(ctx); err != nil {
		return err
	}
	return s.files.emptyLogs(newest)
}

// flushUntil writes the memtables out, or gives up with the error of ctx: on a
// full disk that may take for ever.
func (s *Store) flushUntil(ctx context.Context) error {
	defer s.endOnPanic()
	done, err := s.db.AsyncFlush()
	if err != nil {
		return wrap("flushing", err)
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// rest reports whether it could pause for so long.
func rest(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Pauses after a compaction that failed, and how often the engine is asked again
// while it has more to do than it may at once.
const (
	compactionPause    = 100 * time.Millisecond
	maxCompactionPause = 30 * time.Second
	compactionLook     = time.Second
)

// scheduler lets the engine do as many compactions at once as it wants to. But after
// one that failed it makes the engine wait, longer each time: it would begin the same
// one again at once, and without end, where a table is damaged or the disk full.
// While there is nothing to compact it does nothing.
type scheduler struct {
	db   pebble.DBForCompaction
	poke chan struct{}
	stop chan struct{}
	done chan struct{}

	mu      sync.Mutex
	closed  bool
	running int
	waiting bool          // the engine was refused one
	pause   time.Duration // after the next failure is twice this one
	until   time.Time     // when the pause ends
}

func newScheduler() *scheduler {
	return &scheduler{poke: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
}

// Register implements pebble.CompactionScheduler.
func (s *scheduler) Register(_ int, db pebble.DBForCompaction) {
	s.db = db
	go s.run()
}

// Unregister implements pebble.CompactionScheduler.
func (s *scheduler) Unregister() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	close(s.stop)
	<-s.done
}

// TrySchedule implements pebble.CompactionScheduler.
func (s *scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if s.begin() {
		return true, s
	}
	s.UpdateGetAllowedWithoutPermission()
	return false, nil
}

// begin counts a compaction, if one more may run.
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
func (s *scheduler) UpdateGetAllowedWithoutPermission() {
	select {
	case s.poke <- struct{}{}:
	default:
	}
}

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

// end counts a compaction that has ended, or that was not begun.
func (s *scheduler) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
}

// ended is told how a compaction went.
func (s *scheduler) ended(i pebble.CompactionInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case i.Err == nil:
		s.pause, s.until = 0, time.Time{}
	case !errors.Is(i.Err, pebble.ErrCancelledCompaction):
		s.pause = min(max(compactionPause, 2*s.pause), maxCompactionPause)
		s.until = time.Now().Add(s.pause)
	}
}

// run offers the engine what it was refused until Unregister is called.
func (s *scheduler) run() {
	defer close(s.done)
	look := time.NewTimer(compactionLook)
	defer look.Stop()
	for {
		var again <-chan time.Time
		if wait := s.next(); wait > 0 {
			look.Reset(wait)
			again = look.C
		}
		select {
		case <-s.stop:
			return
		case <-s.poke:
		case <-again:
		}
		s.grant()
	}
}

// next is when the engine is to be asked again without an occasion; 0: never.
func (s *scheduler) next() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.waiting {
		return 0
	}
	return min(compactionLook, max(time.Until(s.until), time.Millisecond))
}

// grant begins as many compactions as wait and may run.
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
