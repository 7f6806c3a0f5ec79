package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io/fs"
	"log/slog"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"starling/store/object"
	"starling/store/version"
)

// flushDelay is how long Pebble waits after a range deletion before it flushes, which starts
// freeing the space of a dropped partition.
const flushDelay = 10 * time.Second

// Store holds one node's objects on disk. It is safe for concurrent use.
type Store struct {
	loads loadThrottle
	opts  Options
	log   *slog.Logger
	db    *pebble.DB
	dir   *pebble.Lock
	// blocks is Pebble's block cache.
	blocks *pebble.Cache
	// files is the file system that Pebble uses.
	files *guardedFS
	// tables and newTables are the options for reading and writing sstables directly.
	tables    sstable.ReaderOptions
	newTables sstable.WriterOptions

	gate           *gate
	stripes        [stripeCount]stripe
	filter         *keyFilter
	salt           maphash.Seed // seeds the hash cache's tags
	actors         actors
	recent         *recentPutTable
	commits, syncs progress
	hints          *hints
	states         partitionStates
	space          *space
	pacer          *pacer
	garbage        *garbage
	losses         *losses
	damageScans    damageScans
	lostKeys       atomic.Pointer[lostKeys]
	rereadable     atomic.Pointer[lostKeys] // see reread.go
	inCheckpoints  atomic.Pointer[lostKeys] // rereadable, without the files of unreadable.go
	badPages       map[string][]int64       // by log; see probeBadPages
	diskErrors     diskErrors
	timeKnownMS    atomic.Int64 // when nowMS first found the time known, or 0 while it is unknown
	promises       promiseTracker
	journals       journalSet
	syncer         *syncer
	delay          *writeDelay
	level0         level0
	compactions    *scheduler
	counts         counts
	onChange       atomic.Pointer[func(object.Ref)]                 // see OnChange
	onStateChange  atomic.Pointer[func(object.Ref, version.Vector)] // see OnStateChange

	afterSync    func(func(error)) // syncer.after, stored to avoid an allocation per write
	syncWaits    prometheus.Histogram
	largeBatches sync.Pool // see newBatch

	isInMemory bool        // see Stats
	serving    atomic.Bool // set when Open has finished
	unsynced   atomic.Bool // the log has writes that syncLoop has not synced yet

	metaMu   sync.Mutex
	identity Identity
	records  map[string][]byte // the records written by SaveMeta
	// recordsCopy is a backup of the metadata records, stored outside Pebble. savedRecords holds
	// its contents from when Open began.
	recordsCopy  *slotFile
	savedRecords []byte

	positions *positionTracker
	logLoss   atomic.Pointer[string] // see LogLoss
	removals  removals

	cancel context.CancelFunc
	tasks  sync.WaitGroup
	// writers tracks the background tasks that commit batches, which can block indefinitely on a
	// full disk.
	writers   sync.WaitGroup
	closeOnce sync.Once
	closeErr  error
}

// Open opens the store in o.Dir, or creates a new one there. It durably increments the boot counter
// before returning. Errors wrap [ErrLocked], [ErrFormat], [ErrCorrupt], [ErrDiskFull] or
// [ErrInvalid], or the error of the file system.
func Open(o Options) (*Store, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	s := &Store{
		opts:      o,
		log:       o.Logger,
		gate:      newGate(),
		cancel:    cancel,
		filter:    newKeyFilter(o.CacheBytes / filterShare),
		recent:    newRecentPutTable(),
		hints:     newHints(o),
		space:     newSpace(o, ctx.Done()),
		garbage:   newGarbage(),
		losses:    newLosses(),
		badPages:  make(map[string][]int64),
		syncWaits: newSyncWaits(),
	}
	s.loads = newLoadThrottle(o)
	s.delay = s.newWriteDelay()
	s.level0.changed = make(chan struct{}, 1)
	s.salt = maphash.MakeSeed()
	s.pacer = newPacer(o.MemtableBytes)
	s.syncer = newSyncer(s.syncLog, s.observeSyncWait)
	s.promises.slots = map[object.Ref]byte{}

	s.afterSync = s.syncer.after
	if o.TestHook != nil {
		s.afterSync = s.interceptedAfterSync
	}

	s.actors = actors{
		rand:        o.Rand,
		reserve:     s.reserve,
		onNewActor:  func() { s.counts.actors.Add(1) },
		byPartition: make(map[uint32]partitionActor),
		hintDots:    make(map[uint64]version.Dot),
		purgedDots:  make(map[uint64]version.Dot),
		seed:        maphash.MakeSeed(),
	}

	hashes := hashCache{
		maxSets: int(o.CacheBytes / hashCacheShare / stripeCount / setBytes),
		reserve: s.reserveForHashes,
	}
	for i := range s.stripes {
		s.stripes[i].cache.limit = int(o.CacheBytes / rowCacheShare / stripeCount)
		s.stripes[i].cache.hashes = hashes
	}

	if err := s.lockDir(); err != nil {
		cancel()
		return nil, err
	}
	if err := s.start(ctx); err != nil {
		cancel()

		// A file that seems to be missing or damaged may only be unreadable at present.
		if cause := s.diskErrors.recent(); isIOError(cause) && !isIOError(err) {
			err = fmt.Errorf("store: %w; after that: %v", cause, err)
		}
		return nil, errors.Join(err, s.closeEngine())
	}

	return s, nil
}

// start performs the part of Open that follows locking the directory. If it fails, the caller must
// call closeEngine.
func (s *Store) start(ctx context.Context) error {
	if err := s.space.checkStartable(); err != nil {
		return err
	}
	if err := s.openEngine(); err != nil {
		return err
	}
	if err := s.restoreRecords(); err != nil {
		return err
	}

	known, err := s.isInitialized()
	if err != nil {
		return err
	}
	if !known {
		if err := s.reopenEngine(); err != nil {
			return err
		}
		if err := s.create(); err != nil {
			return err
		}
	}

	if err := s.boot(); err != nil {
		return err
	}

	if err := s.publishLostKeys(); err != nil {
		return err
	}
	if err := s.loadPromises(); err != nil {
		return err
	}
	if err := s.loadJournals(); err != nil {
		return err
	}
	if err := s.loadGarbage(); err != nil {
		s.log.Warn("failed to read the counts of deleted bytes; their space may be reclaimed late", "err", err)
	}

	s.space.measure()
	if err := s.salvageLogs(); err != nil {
		return err
	}
	if err := s.positions.save(); err != nil {
		return s.classifyOpenError(err)
	}

	if err := s.registerMetrics(); err != nil {
		return fmt.Errorf("store: registering metrics: %w", err)
	}

	s.serving.Store(true)
	s.writers.Go(s.syncer.run)
	s.writers.Go(func() { s.listPromisesLoop(ctx) })
	s.writers.Go(func() { s.maintainJournals(ctx) })
	s.writers.Go(func() { s.saveGarbageLoop(ctx) })
	s.tasks.Go(s.space.run)
	s.tasks.Go(func() { s.recordPositions(ctx) })
	s.tasks.Go(func() { s.pacer.run(ctx, s.pauseRatio) })
	s.tasks.Go(func() { s.reclaim(ctx) })
	s.tasks.Go(func() { s.watchLevel0(ctx) })
	s.tasks.Go(func() { s.watchLosses(ctx) })
	s.tasks.Go(func() { s.maintainFilter(ctx) })
	if s.opts.Durability == Interval {
		s.writers.Go(func() { s.syncLoop(ctx) })
	}

	return nil
}

// lockDir creates the data directory if necessary and locks it.
func (s *Store) lockDir() error {
	if err := makeDir(s.opts.FS, s.opts.Dir); err != nil {
		return wrap("creating the data directory", err)
	}

	lock, err := pebble.LockDirectory(s.opts.Dir, s.opts.FS)
	if err != nil && !isLockConflict(err) {
		return wrap("locking the directory", err)
	}
	if err != nil {
		return fmt.Errorf("%w: %s is open in another process or in this one: %w", ErrLocked, s.opts.Dir, err)
	}
	s.dir = lock

	if fsys, ok := s.opts.FS.(volatileFS); ok && fsys.isInMemory(s.opts.Dir) {
		s.isInMemory = true
		s.log.Warn("the data directory is in memory (tmpfs or ramfs), so a reboot erases it", "dir", s.opts.Dir)
	}

	if _, isOSFS := s.opts.FS.(privateFS); isOSFS {
		if err := makePrivate(s.opts.Dir); err != nil {
			s.opts.Logger.Warn(
				"failed to restrict permissions on the data directory, so other users may be able to read it; "+
					"use a directory owned by the node's user",
				"err", err)
		}
	}
	return nil
}

// isLockConflict reports whether locking a file failed because the lock is held. fcntl then returns
// EAGAIN, and Pebble returns an error of its own if this process holds the lock.
func isLockConflict(err error) bool {
	if errors.As(err, new(*fs.PathError)) || errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		return false
	}
	return errors.Is(err, syscall.EAGAIN) || !isSystemError(err)
}

// makeDir durably creates a directory and any missing parents.
func makeDir(fsys vfs.FS, dir string) error {
	var missing []string
	for d := dir; ; d = fsys.PathDir(d) {
		if _, err := fsys.Stat(d); err == nil || fsys.PathDir(d) == d {
			break
		}
		missing = append(missing, d)
	}

	if err := fsys.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	for _, d := range missing {
		if err := syncDir(fsys, fsys.PathDir(d)); err != nil {
			return err
		}
	}

	return nil
}

func syncDir(fsys vfs.FS, dir string) error {
	d, err := fsys.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// openEngine opens Pebble. Opening upgrades an older database to the current format, but the first
// log has already been created in the old format by then. In that case, openEngine opens Pebble a
// second time.
func (s *Store) openEngine() error {
	check, err := s.checkFiles()
	if err != nil {
		return err
	}

	old, err := pebble.Peek(s.opts.Dir, s.opts.FS)
	if err != nil {
		return s.classifyOpenError(err)
	}

	if old.OptionsFilename != "" {
		if !old.Exists {
			// Pebble would create a new database here and delete the existing sstables.
			return fmt.Errorf("%w: %s has a database, but no marker.manifest file", ErrCorrupt, s.opts.Dir)
		}
		if err := s.checkOptionsFile(old.OptionsFilename); err != nil {
			return err
		}
	}

	err = s.openWithPlaceholders()
	isDamage := errors.Is(err, ErrCorrupt) || isIOError(err) && s.hasReplicas()
	if isDamage && isLogReplayError(err) {
		// The damage is beyond the recorded position. Pebble has not modified any file yet.
		if err = s.setLogsAside(check, "a log file is damaged"); err == nil {
			err = s.openOnce()
		}
	}
	if err != nil {
		return err
	}

	isOldFormat := old.Exists && old.FormatMajorVersion < engineFormat
	if isOldFormat || !old.Exists && s.LogLoss() != "" {
		return s.reopenEngine()
	}
	return nil
}

// checkOptionsFile runs Pebble's compatibility check on the OPTIONS file in advance, because
// Pebble's own errors do not name the file. A damaged OPTIONS file loses no data, so the error is
// not [ErrCorrupt].
func (s *Store) checkOptionsFile(path string) error {
	text, err := readFile(s.readFS(), path)
	if errors.Is(err, errUnreadable) {
		s.log.Error("the engine's options cannot be read; the file holds no data, and is written again", "err", err)
		return wrap("removing the engine's options", s.opts.FS.Remove(path))
	}
	if err != nil {
		return wrap("reading the engine's options", err)
	}

	o := pebble.Options{FS: s.opts.FS, Comparer: pebble.DefaultComparer, Merger: leafMerger}
	if err := o.CheckCompatibility(s.opts.Dir, string(text)); err != nil {
		return fmt.Errorf(
			"%w: %s is damaged or belongs to another program (%w). It holds no data: if this is the right directory, "+
				"delete the file and start again",
			ErrFormat, path, err)
	}
	return nil
}

// reopenEngine closes and reopens Pebble, so that the active log uses the current format, in which
// damage in the middle of a log is detectable. A new store needs this too, because Pebble creates
// its first log in the oldest format.
func (s *Store) reopenEngine() error {
	db := s.db
	s.db = nil
	if err := db.Close(); err != nil {
		return wrap("closing the engine", err)
	}
	return s.openOnce()
}

func (s *Store) openOnce() error {
	o := s.engineOptions()
	defer o.Cache.Unref()

	o.EnsureDefaults()
	s.tables = o.MakeReaderOptions()

	// If pebble.Open fails, it releases its caches without waiting for the compactions that it has
	// started, which then panic.
	s.compactions.suspend()
	db, err := pebble.Open(s.opts.Dir, o)
	if err != nil {
		s.compactions.Unregister()
		return s.classifyOpenError(err)
	}

	s.compactions.resume()
	s.db, s.blocks = db, o.Cache
	s.newTables = o.MakeWriterOptions(0, db.TableFormat())
	return nil
}

// classifyOpenError wraps an error from opening the store in the matching sentinel error.
func (s *Store) classifyOpenError(err error) error {
	if isEngineFormatError(err) {
		return fmt.Errorf("%w: %s: %w; start it with the release that wrote it", ErrFormat, s.opts.Dir, err)
	}
	if len(wrongSizeTables(err)) > 0 {
		return fmt.Errorf("%w: opening %s: %w", ErrCorrupt, s.opts.Dir, err)
	}
	if isDiskFull(err) {
		return fmt.Errorf("%w: opening %s: %w", ErrDiskFull, s.opts.Dir, err)
	}

	// Pebble does not count a missing file, or a missing or garbled marker, as corruption.
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, pebble.ErrDBNotPristine) || isMarkerError(err) {
		return fmt.Errorf("%w: opening %s: %w", ErrCorrupt, s.opts.Dir, err)
	}
	return wrap("opening "+s.opts.Dir, err)
}

// ConfirmIdentity records that this data directory is current, and not an old or duplicate copy.
// Call it once a peer that has seen this store before confirms that it has seen neither a later
// boot number nor a duplicate of the current one. The store then reuses the actors saved by the
// last clean shutdown. Until then, puts use new actors.
func (s *Store) ConfirmIdentity() { s.actors.confirm() }

// Actors returns the actors that may still assign dots to keys of the partition, in no particular
// order. These are the partition's actor, confirmed or not, and the hint actors of all partitions,
// at most 65,537 in total. All other past actors of this store are retired, and future actors do
// not appear in any vector yet.
func (s *Store) Actors(partition uint32) []version.Actor { return s.actors.listActive(partition) }

// Close waits for in-flight operations, flushes all data, records a clean shutdown and unlocks the
// directory. Later operations return [ErrClosed]. Repeated calls return the same result.
//
// If operations are blocked by a full disk, Close returns [ErrDiskFull] and the directory stays
// locked until the process exits. Acknowledged writes are then recovered from the log, as after a
// crash.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.stop() })
	return s.closeErr
}

func (s *Store) stop() error {
	// The save runs as an operation, so that drain limits the wait for it on a full disk.
	if s.gate.enter() {
		s.writers.Go(s.saveGarbageAndLeave)
	}

	drained := s.drain()
	s.cancel()
	s.tasks.Wait()
	s.unregisterMetrics()
	if !drained {
		s.syncer.stop(ErrClosed)
		return fmt.Errorf("%w: cannot close the database because writes are blocked", ErrDiskFull)
	}

	s.syncLog() // for writers that have not called Wait yet
	s.syncer.stop(nil)
	s.writers.Wait()

	var err error
	if s.space.check() == nil {
		// Skip this on a full disk, where the flush would block. The log contains all writes, and
		// without the clean marker the next boot uses new actors.
		s.listPromises()
		if err = s.flushBeforeClose(); err == nil {
			s.markClean()
		}
	}

	return errors.Join(wrap("flushing", err), s.closeEngine())
}

// drain closes the gate and waits for in-flight operations. It returns false if they are still
// running after diskFullTimeout and the disk is full.
func (s *Store) drain() bool {
	drained := s.gate.close()
	tick := time.NewTicker(cmp.Or(s.opts.closeTimeout, diskFullTimeout))
	defer tick.Stop()

	for {
		select {
		case <-drained:
			return true
		case <-tick.C:
			if s.space.check() != nil {
				return false
			}
		}
	}
}

// closeEngine closes all open files and unlocks the directory.
func (s *Store) closeEngine() error {
	var err error
	if s.db != nil {
		err = wrap("closing the engine", s.db.Close())
	}
	if s.serving.Load() {
		_ = s.positions.save() // if this fails, the older positions are still correct
	}
	if s.positions != nil {
		err = errors.Join(err, wrap("closing "+positionsName, s.positions.file.close()))
	}

	err = errors.Join(err, wrap("closing "+recordsName, s.recordsCopy.close()))
	return errors.Join(err, wrap("unlocking the directory", s.dir.Close()))
}

// Errors returned by a Store. They are usually wrapped with details, so use errors.Is.
var (
	// ErrClosed means that the store is closing or closed. The operation had no effect.
	ErrClosed = errors.New("store: closed")
	// ErrDiskFull means that free space is below the floor, or that a write hit a full disk. The
	// operation had no effect. Reads still work, and writes resume when space is available.
	ErrDiskFull = errors.New("store: disk full")
	// ErrStalled means that level 0 is full and cannot be compacted. A write can return it wherever
	// it can return ErrDiskFull, and then had no effect. Writes resume when compactions do.
	ErrStalled = errors.New("store: writes are suspended while a table is damaged or compactions fail")
	// ErrHintsFull means that a hint would exceed a size limit in [Options]. The operation had no
	// effect. Space is freed as hints are delivered and deleted.
	ErrHintsFull = errors.New("store: no room left for hints")
	// ErrCorrupt means that stored data is damaged. It never means that a key is absent.
	ErrCorrupt = errors.New("store: corrupt data")
	// ErrLocked means that another process, or another Store in this process, has locked the
	// directory.
	ErrLocked = errors.New("store: directory is in use")
	// ErrFormat means that the directory has a format that this release does not support.
	ErrFormat = errors.New("store: unknown on-disk format")
	// ErrClusterSet means that the store already belongs to another cluster.
	ErrClusterSet = errors.New("store: belongs to another cluster")
	// ErrInvalid means that an argument or option is invalid or exceeds a limit.
	ErrInvalid = errors.New("store: invalid request")
)

// wrap annotates err with the action that failed, and marks Pebble corruption errors as ErrCorrupt.
// It returns nil if err is nil.
func wrap(action string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrCorrupt):
		return fmt.Errorf("%s: %w", action, err)
	case pebble.IsCorruptionError(err):
		return fmt.Errorf("%w: %s: %w", ErrCorrupt, action, err)
	}

	return fmt.Errorf("store: %s: %w", action, err)
}

// isDiskFull reports whether err means that the disk is full or a quota is exceeded.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// engineFormat is Pebble's format version. From this version on, Pebble can distinguish a damaged
// log from a truncated one, and sstable footers have checksums.
const engineFormat = pebble.FormatTableFormatV6

// blockBytes is the size of the data blocks and index blocks of sstables. A get that misses the
// cache reads and decompresses a whole block of each kind. See docs/design/storage.md.
const blockBytes = 4 << 10

// engineOptions returns the options for opening Pebble. The caller must unreference the cache once
// Pebble is open.
func (s *Store) engineOptions() *pebble.Options {
	compactions := newScheduler()
	s.compactions = compactions
	blockCacheBytes := s.opts.CacheBytes - s.opts.CacheBytes/rowCacheShare - s.opts.CacheBytes/filterShare
	o := &pebble.Options{
		Cache:                       pebble.NewCache(blockCacheBytes),
		FS:                          s.opts.FS,
		Lock:                        s.dir,
		FormatMajorVersion:          engineFormat,
		Merger:                      leafMerger,
		BlockPropertyCollectors:     []func() pebble.BlockPropertyCollector{newPrefixCollector},
		Logger:                      engineLogger{s},
		EventListener:               s.events(compactions),
		MemTableSize:                uint64(s.opts.MemtableBytes),
		MemTableStopWritesThreshold: 4,
		L0CompactionThreshold:       4,
		L0CompactionFileThreshold:   500,
		L0StopWritesThreshold:       math.MaxInt32, // see level0.go
		LBaseMaxBytes:               64 << 20,
		// Pebble's default is 128 MiB. It allows the manifest to grow to about twice its live size
		// if that exceeds this limit.
		MaxManifestFileSize:        64 << 10,
		MaxOpenFiles:               2048,
		BytesPerSync:               512 << 10,
		WALBytesPerSync:            512 << 10,
		FlushDelayDeleteRange:      flushDelay,
		CompactionConcurrencyRange: func() (int, int) { return 1, min(4, max(1, runtime.NumCPU()/2)) },
	}

	o.Experimental.CompactionScheduler = compactions
	// The size of tables doubles with every further level. Each new table allocates several buffers
	// as large as its largest value, so smaller tables would make large values more expensive.
	copy(o.TargetFileSizes[:], []int64{8 << 20, 16 << 20, 16 << 20})

	for i := range o.Levels {
		o.Levels[i].BlockSize = blockBytes
		if s.delay != nil {
			// To save memory, start a new block for each large value. Otherwise reading the small
			// rows before it would also load the large value, once for each sublevel.
			o.Levels[i].BlockSizeThreshold = 1
		}
		o.Levels[i].IndexBlockSize = blockBytes
		// The Bloom filters of the last level are used only by Store.load.
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}

	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	if s.opts.tuneEngine != nil {
		s.opts.tuneEngine(o)
	}
	if vfs.Root(o.FS) == vfs.Default {
		// This adds Pebble's slow-disk detection. It must be wrapped by guardedFS, or waiting for
		// space on a full disk would be reported as a slow write.
		o.WithFSDefaults()
	}

	s.files = s.newGuardedFS(o.FS)
	o.FS = s.files
	return o
}

// newGuardedFS wraps fs for use by Pebble. Writes that hit a full disk are retried, and a failure
// to write the log terminates the process.
func (s *Store) newGuardedFS(fs vfs.FS) *guardedFS {
	g := &guardedFS{
		FS:        vfs.OnDiskFull(fs, s.space.onFull),
		dir:       s.opts.Dir,
		fatal:     s.fatal,
		space:     s.space,
		pacer:     s.pacer,
		errs:      &s.diskErrors,
		attempts:  s.opts.diskFullAttempts,
		positions: s.positions,
		serving:   &s.serving,
	}

	if _, isOSFS := s.opts.FS.(privateFS); isOSFS {
		g.direct = s.newUringWriter
	}
	return g
}

// events returns the listener for Pebble's events. The callbacks may run under Pebble's locks, so
// they only update counters, log and queue work.
func (s *Store) events(compactions *scheduler) *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: s.onBackgroundError,
		CompactionBegin: func(pebble.CompactionInfo) { s.space.addCompactions(1) },
		CompactionEnd: func(i pebble.CompactionInfo) {
			s.space.addCompactions(-1)
			compactions.recordResult(i)
			s.level0.notify()
		},
		DataCorruption: func(i pebble.DataCorruptionInfo) {
			if !isIOError(i.Details) { // a read error is counted only if it lasts
				s.counts.corruptions.Add(1)
			}
			s.losses.queueInspection(i.Path, time.Now())
		},
		DiskSlow:   s.onSlowDisk,
		FlushBegin: s.pacer.flushBegins,
		FlushEnd: func(i pebble.FlushInfo) {
			s.recordFlush(i.Err)
			s.pacer.flushEnds(i)
			s.level0.notify()
		},
		WriteStallBegin: func(i pebble.WriteStallBeginInfo) { s.onStallBegin(i.Reason) },
		WriteStallEnd:   s.counts.onStallEnd,
	}
}

func (s *Store) onStallBegin(reason string) {
	s.counts.onStallBegin()
	s.log.Warn("storage engine is stalling writes", "reason", reason)
}

func (s *Store) onSlowDisk(i pebble.DiskSlowInfo) {
	s.counts.slowDisk.Add(1)
	s.log.Warn("disk is slow", "what", i.String())
}

// tableStatsRetryDelay is the pause between Pebble's attempts to read the statistics of a damaged
// table.
const tableStatsRetryDelay = 50 * time.Millisecond

func (s *Store) onBackgroundError(err error) {
	s.counts.backgroundErrors.Add(1)
	if isDiskFull(err) {
		s.space.recordFull(err) // logs only on a state change, because Pebble retries repeatedly
		return
	}

	// If Pebble cannot read a table, it retries loading the table's statistics in a tight loop,
	// which would starve the repair, so sleep between its attempts. Sleeping is safe because that
	// job holds no lock during this call, unlike a compaction.
	if isLoadingTableStats() {
		time.Sleep(tableStatsRetryDelay)
	}
	if pebble.ExtractDataCorruptionInfo(err) != nil {
		return // a damaged table is logged once, when it is inspected
	}

	s.diskErrors.record(err)
	if s.diskErrors.shouldLog(err) {
		s.log.Error("background flush or compaction failed", "err", err.Error()) // err.Error omits the stack trace
	}
}

// engineLogger adapts the store's logger for Pebble. Pebble's informational messages are logged at
// debug level, because operators only need its errors.
type engineLogger struct{ s *Store }

func (l engineLogger) Infof(format string, args ...any) {
	if l.s.log.Enabled(context.Background(), slog.LevelDebug) {
		l.s.log.Debug(fmt.Sprintf(format, args...))
	}
}

func (l engineLogger) Errorf(format string, args ...any) {
	l.s.log.Error(fmt.Sprintf(format, args...))
}

// Fatalf is called by Pebble on an unrecoverable error. It does not return.
func (l engineLogger) Fatalf(format string, args ...any) {
	l.s.fatal(fmt.Errorf("store: engine: "+format, args...))
}
