package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"starling/store/internal/base"
	"starling/store/internal/cache"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
)

// engine is the Pebble database, together with everything that applies to rows of any kind: group
// commit, the admission of writes, throttling and the count of operations in flight. It takes no
// key locks, and calls none of the components that are built on it.
type engine struct {
	opts   *Options
	log    *slog.Logger
	counts *counts
	dir    *disk.Dir
	losses *losses

	db *pebble.DB
	// blocks is Pebble's block cache.
	blocks *pebble.Cache
	// files is the file system that Pebble uses.
	files *disk.GuardedFS
	// tables and newTables are the options for reading and writing sstables directly.
	tables    sstable.ReaderOptions
	newTables sstable.WriterOptions

	gate        *gate
	loads       loadThrottle
	space       *disk.Space
	pacer       *disk.Pacer
	delay       *writeDelay
	level0      level0
	compactions *scheduler
	snapshots   snapshots

	syncer         *syncer
	commits, syncs progress
	removals       removals
	persistFlushes persistFlushes
	afterSync      func(func(error)) // syncer.after, stored to avoid an allocation per write
	syncWaits      prometheus.Histogram
	largeBatches   sync.Pool // see newBatch

	// rangeDeletedBytes is the size of the ranges that have been deleted since the last
	// garbage.flush.
	rangeDeletedBytes atomic.Int64

	serving  atomic.Bool // set when Open has finished
	unsynced atomic.Bool // the log has writes that syncLoop has not synced yet

	tasks sync.WaitGroup
	// writers tracks the background tasks that commit batches, which can block indefinitely on a
	// full disk.
	writers sync.WaitGroup
}

// init creates the parts of the engine that do not need an open database.
func (e *engine) init(stop <-chan struct{}) {
	e.gate = newGate()
	e.loads = newLoadThrottle(*e.opts)
	e.space = disk.NewSpace(e.dir, e.opts.FreeFloorBytes, stop)
	e.pacer = disk.NewPacer(e.opts.MemtableBytes)
	e.delay = e.newWriteDelay()
	e.level0.changed = make(chan struct{}, 1)
	e.persistFlushes.lock = make(chan struct{}, 1)
	e.syncer = newSyncer(e.syncLog, e.observeSyncWait)
	e.syncWaits = newSyncWaits()

	e.afterSync = e.syncer.after
	if e.opts.TestHook != nil {
		e.afterSync = e.interceptedAfterSync
	}
}

// open opens Pebble. Opening upgrades an older database to the current format, but the first
// log has already been created in the old format by then. In that case, open opens Pebble a
// second time.
func (e *engine) open() error {
	old, err := e.dir.OpenDatabase(e.openOnce, func(table string) { e.losses.queueInspection(table, time.Now()) })
	if err != nil {
		return err
	}

	isOldFormat := old.Exists && old.FormatMajorVersion < engineFormat
	if isOldFormat || !old.Exists && e.dir.LostWrites() != "" {
		return e.reopen()
	}
	return nil
}

// reopen closes and reopens Pebble, so that the active log uses the current format, in which
// damage in the middle of a log is detectable. A new store needs this too, because Pebble creates
// its first log in the oldest format.
func (e *engine) reopen() error {
	db := e.db
	e.db = nil
	if err := db.Close(); err != nil {
		return base.Wrap("closing the engine", err)
	}
	return e.openOnce()
}

func (e *engine) openOnce() error {
	o := e.pebbleOptions()
	defer o.Cache.Unref()

	o.EnsureDefaults()
	e.tables = o.MakeReaderOptions()

	// If pebble.Open fails, it releases its caches without waiting for the compactions that it has
	// started, which then panic.
	e.compactions.suspend()
	db, err := pebble.Open(e.opts.Dir, o)
	if err != nil {
		e.compactions.Unregister()
		return e.dir.ClassifyOpenError(err)
	}

	e.compactions.resume()
	e.db, e.blocks = db, o.Cache
	e.newTables = o.MakeWriterOptions(0, db.TableFormat())
	return nil
}

// diskFullTimeout is how long Close waits for in-flight operations while the disk is full. A
// write that has passed the space check may block in Pebble until space is available.
const diskFullTimeout = 10 * time.Second

// drain closes the gate and waits for in-flight operations. It returns false if they are still
// running after diskFullTimeout and the disk is full.
func (e *engine) drain() bool {
	drained := e.gate.close()
	tick := time.NewTicker(cmp.Or(e.opts.closeTimeout, diskFullTimeout))
	defer tick.Stop()

	for {
		select {
		case <-drained:
			return true
		case <-tick.C:
			if e.space.Check() != nil {
				return false
			}
		}
	}
}

// close closes all open files and unlocks the directory.
func (e *engine) close() error {
	var err error
	if e.db != nil {
		err = base.Wrap("closing the engine", e.db.Close())
	}
	if e.serving.Load() {
		_ = e.dir.SavePositions() // if this fails, the older positions are still correct
	}
	return errors.Join(err, e.dir.Close())
}

// engineFormat is Pebble's format version. From this version on, Pebble can distinguish a damaged
// log from a truncated one, and sstable footers have checksums.
const engineFormat = pebble.FormatTableFormatV6

// blockBytes is the size of the data blocks and index blocks of sstables. A get that misses the
// cache reads and decompresses a whole block of each kind. See docs/design/storage.md.
const blockBytes = 4 << 10

// pebbleOptions returns the options for opening Pebble. The caller must unreference the cache once
// Pebble is open.
func (e *engine) pebbleOptions() *pebble.Options {
	compactions := newScheduler()
	e.compactions = compactions
	depth := compactionDepth(e.opts.MaxSublevels)
	o := &pebble.Options{
		Cache:                       pebble.NewCache(cache.BlockCacheBytes(e.opts.CacheBytes)),
		FS:                          e.opts.FS,
		Lock:                        e.dir.FileLock(),
		FormatMajorVersion:          engineFormat,
		Merger:                      leafMerger,
		BlockPropertyCollectors:     []func() pebble.BlockPropertyCollector{keys.NewPrefixCollector},
		Logger:                      engineLogger{e},
		EventListener:               e.events(compactions),
		MemTableSize:                uint64(e.opts.MemtableBytes),
		MemTableStopWritesThreshold: 4,
		L0CompactionThreshold:       2 * depth,     // Pebble counts each sublevel twice
		L0CompactionFileThreshold:   128,           // sorted writes add files, but no depth
		L0StopWritesThreshold:       math.MaxInt32, // see level0.go
		LBaseMaxBytes:               baseLevelBytes(depth, e.opts.MemtableBytes),
		// Pebble's default is 128 MiB. It allows the manifest to grow to about twice its live size
		// if that exceeds this limit.
		MaxManifestFileSize:        64 << 10,
		MaxOpenFiles:               2048,
		BytesPerSync:               512 << 10,
		WALBytesPerSync:            512 << 10,
		CompactionConcurrencyRange: func() (int, int) { return 1, min(4, max(1, runtime.NumCPU()/2)) },
	}

	o.Experimental.CompactionScheduler = compactions
	// By default, Pebble compacts a table in which a tenth of the blocks are mostly deletions, even
	// if that rewrites 40 times its size. The deleted expiry rows of one memtable are enough to
	// rewrite the base level. The store decides this by itself instead; see reclaim.go.
	o.Experimental.TombstoneDenseCompactionThreshold = -1
	o.Experimental.SpanPolicyFunc = endOfTable
	// The size of tables doubles with every further level. Each new table allocates several buffers
	// as large as its largest value, so smaller tables would make large values more expensive.
	copy(o.TargetFileSizes[:], []int64{8 << 20, 16 << 20, 16 << 20})

	for i := range o.Levels {
		o.Levels[i].BlockSize = blockBytes
		if e.delay != nil {
			// To save memory, start a new block for each large value. Otherwise reading the small
			// rows before it would also load the large value, once for each sublevel.
			o.Levels[i].BlockSizeThreshold = 1
		}
		o.Levels[i].IndexBlockSize = blockBytes
		// The Bloom filters of the last level are used only by engine.load.
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}

	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	if e.opts.tuneEngine != nil {
		e.opts.tuneEngine(o)
	}
	if vfs.Root(o.FS) == vfs.Default {
		// This adds Pebble's slow-disk detection. It must be wrapped by disk.GuardedFS, or waiting
		// for space on a full disk would be reported as a slow write.
		o.WithFSDefaults()
	}

	e.files = e.dir.Guard(o.FS, disk.GuardOptions{
		Space:    e.space,
		Pacer:    e.pacer,
		Serving:  &e.serving,
		OnFatal:  e.fatal,
		OnSlow:   e.onSlowDisk,
		Attempts: e.opts.diskFullAttempts,
	})
	o.FS = e.files
	return o
}

// endOfTable ends each sstable after the data rows, and again after the index rows. Writes to a
// few partitions, as in a restore or a transfer, are then flushed into narrow tables. One table
// would span the rows of all other partitions in between, and compacting it would rewrite them.
func endOfTable(key []byte) (_ pebble.SpanPolicy, end []byte, _ error) {
	for _, kind := range []byte{keys.KindData, keys.KindIndex} {
		if key[0] <= kind {
			return pebble.SpanPolicy{}, []byte{kind + 1}, nil
		}
	}
	return pebble.SpanPolicy{}, nil, nil
}

// events returns the listener for Pebble's events. The callbacks may run under Pebble's locks, so
// they only update counters, log and queue work.
func (e *engine) events(compactions *scheduler) *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: e.onBackgroundError,
		CompactionBegin: func(pebble.CompactionInfo) { e.space.AddCompactions(1) },
		CompactionEnd: func(i pebble.CompactionInfo) {
			e.space.AddCompactions(-1)
			compactions.recordResult(i)
			e.level0.notify()
		},
		DataCorruption: func(i pebble.DataCorruptionInfo) {
			if !disk.IsIOError(i.Details) { // a read error is counted only if it lasts
				e.counts.corruptions.Add(1)
			}
			e.dir.Errors().RecordMismatch(i.Details)
			e.losses.queueInspection(i.Path, time.Now())
		},
		DiskSlow:   e.onSlowDisk,
		FlushBegin: e.pacer.FlushBegins,
		FlushEnd: func(i pebble.FlushInfo) {
			e.recordFlush(i.Err)
			e.pacer.FlushEnds(i)
			e.level0.notify()
		},
		WriteStallBegin: func(i pebble.WriteStallBeginInfo) { e.onStallBegin(i.Reason) },
		WriteStallEnd:   e.counts.onStallEnd,
	}
}

func (e *engine) onStallBegin(reason string) {
	e.counts.onStallBegin()
	e.log.Warn("storage engine is stalling writes", "reason", reason)
}

func (e *engine) onSlowDisk(i pebble.DiskSlowInfo) {
	e.counts.slowDisk.Add(1)
	e.log.Warn("disk is slow", "what", i.String())
}

// tableStatsRetryDelay is the pause between Pebble's attempts to read the statistics of a damaged
// table.
const tableStatsRetryDelay = 50 * time.Millisecond

func (e *engine) onBackgroundError(err error) {
	e.counts.backgroundErrors.Add(1)
	if disk.IsDiskFull(err) {
		e.space.RecordFull(err) // logs only on a state change, because Pebble retries repeatedly
		return
	}

	// If Pebble cannot read a table, it retries loading the table's statistics in a tight loop,
	// which would starve the repair, so sleep between its attempts. Sleeping is safe because that
	// job holds no lock during this call, unlike a compaction.
	if disk.IsLoadingTableStats() {
		time.Sleep(tableStatsRetryDelay)
	}
	if pebble.ExtractDataCorruptionInfo(err) != nil {
		return // a damaged table is logged once, when it is inspected
	}

	e.dir.Errors().Record(err)
	if e.dir.Errors().ShouldLog(err) {
		e.log.Error("background flush or compaction failed", "err", err.Error()) // err.Error omits the stack trace
	}
}

// engineLogger adapts the store's logger for Pebble. Pebble's informational messages are logged at
// debug level, because operators only need its errors.
type engineLogger struct{ e *engine }

func (l engineLogger) Infof(format string, args ...any) {
	if l.e.log.Enabled(context.Background(), slog.LevelDebug) {
		l.e.log.Debug(fmt.Sprintf(format, args...))
	}
}

func (l engineLogger) Errorf(format string, args ...any) {
	l.e.log.Error(fmt.Sprintf(format, args...))
}

// Fatalf is called by Pebble on an unrecoverable error. It does not return.
func (l engineLogger) Fatalf(format string, args ...any) {
	l.e.fatal(fmt.Errorf("store: engine: "+format, args...))
}

// pauseRatioAt returns the ratio of pause time to work time if level 0 has the given number of
// sublevels beyond its compactionDepth.
func pauseRatioAt(excess int) int64 {
	return 7 >> max(0, excess) // duty cycles of 1/8, 1/4, 1/2 and 1
}

// pauseRatio returns the pause ratio for a store that is in use. It is 0 on a full disk, because
// flushes and compactions may free space.
func (e *engine) pauseRatio() int64 {
	if e.space.IsFull() {
		return 0
	}
	return pauseRatioAt(int(e.db.Metrics().Levels[0].Sublevels) - compactionDepth(e.opts.MaxSublevels))
}

// reserveForHashes implements hashCache.reserve by shrinking the block cache.
func (e *engine) reserveForHashes(bytes int) (release func()) {
	unreserve := e.blocks.Reserve(bytes)
	e.counts.hashCacheBytes.Add(int64(bytes))
	return func() {
		unreserve()
		e.counts.hashCacheBytes.Add(-int64(bytes))
	}
}
