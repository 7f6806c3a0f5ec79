package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"io/fs"
	"log/slog"
	"runtime"
	"strings"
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

// flushDelay is how soon the space of a dropped partition begins to be freed.
const flushDelay = 10 * time.Second

// Store is one replica's objects on disk. Its methods may be called by many
// goroutines at once.
type Store struct {
	loads loadThrottle
	opts  Options
	log   *slog.Logger
	db    *pebble.DB
	dir   *pebble.Lock
	// blocks is the engine's cache.
	blocks *pebble.Cache
	// files is the file system as the engine sees it.
	files *guardedFS
	// tables and newTables are how a table is read and written past the engine.
	tables    sstable.ReaderOptions
	newTables sstable.WriterOptions

	gate     *gate
	stripes  [stripeCount]stripe
	filter   *keyFilter
	salt     maphash.Seed // of tags
	actors   actors
	recent   *recent
	hints    *hints
	states   partitionStates
	space    *space
	pacer    *pacer
	garbage  *garbage
	losses   *losses
	surveys  surveys
	lostKeys atomic.Pointer[lostKeys]
	unlisted unlisted
	syncer   *syncer
	delay    *writeDelay
	counts   counts

	thenSynced func(func(error)) // syncer.after, made once
	syncWaits  prometheus.Histogram

	serving  atomic.Bool // Open is through
	unsynced atomic.Bool // the log has writes that Interval has yet to sync

	metaMu   sync.Mutex
	identity Identity
	records  map[string][]byte // those of SaveMeta
	// recordsCopy holds the records outside the log. savedRecords is its value at the start of Open.
	recordsCopy  *slotFile
	savedRecords []byte

	positions *positionTracker
	logLoss   atomic.Pointer[string] // see LogLoss
	removals  removals

	cancel    context.CancelFunc
	tasks     sync.WaitGroup
	writers   sync.WaitGroup // the tasks that commit, which a full disk can hold up for good
	closeOnce sync.Once
	closeErr  error
}

// Open opens the store in a directory, or makes a new one there. When it
// returns, the boot counter has been raised on disk. The errors wrap
// [ErrLocked], [ErrFormat], [ErrCorrupt], [ErrDiskFull] or [ErrInvalid].
func Open(o Options) (*Store, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Store{
		opts: o, log: o.Logger, gate: newGate(), cancel: cancel, filter: newKeyFilter(o.CacheBytes / filterShare),
		recent: newRecent(), hints: newHints(o), space: newSpace(o, ctx.Done()), garbage: newGarbage(), losses: newLosses(), syncWaits: newSyncWaits(),
	}
	s.loads, s.delay = newLoadThrottle(o), s.newWriteDelay()
	s.salt, s.pacer = maphash.MakeSeed(), newPacer(o.MemtableBytes)
	s.syncer = newSyncer(s.syncLog, s.synced)
	s.unlisted.slots = map[object.Ref]byte{}
	s.thenSynced = s.syncer.after
	if o.TestHook != nil {
		s.thenSynced = s.interceptedThen
	}
	s.actors = actors{
		rand: o.Rand, reserve: s.reserve, minted: func() { s.counts.actors.Add(1) },
		held: make(map[uint32]tenancy), hinted: make(map[uint64]version.Dot), purgeServer: make(map[uint64]version.Dot), seed: maphash.MakeSeed(),
	}
	hashes := hashCache{maxSets: int(o.CacheBytes / hashCacheShare / stripeCount / setBytes), reserve: s.reserveForHashes}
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
		return nil, errors.Join(err, s.closeEngine())
	}
	return s, nil
}

// start does what Open does once it has the directory. What it opened is to be
// closed if it fails.
func (s *Store) start(ctx context.Context) error {
	if err := s.space.startable(); err != nil {
		return err
	}
	if err := s.openEngine(); err != nil {
		return err
	}
	if err := s.restoreRecords(); err != nil {
		return err
	}
	known, err := s.known()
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
	lost, err := decodeLostKeys(s.records[lostKeysRecord])
	if err != nil {
		return err
	}
	s.lostKeys.Store(lost)
	if err := s.loadPromises(); err != nil {
		return err
	}
	s.space.measure()
	if err := s.salvageLogs(); err != nil {
		return err
	}
	if err := s.positions.save(); err != nil {
		return s.explain(err)
	}
	if err := s.registerMetrics(); err != nil {
		return fmt.Errorf("store: metrics: %w", err)
	}
	s.serving.Store(true)
	s.writers.Go(s.syncer.run)
	s.writers.Go(func() { s.listPromisesEvery(ctx) })
	s.tasks.Go(s.space.run)
	s.tasks.Go(func() { s.recordPositions(ctx) })
	s.tasks.Go(func() { s.pacer.run(ctx, s.rests) })
	s.tasks.Go(func() { s.reclaim(ctx) })
	s.tasks.Go(func() { s.watchLosses(ctx) })
	s.tasks.Go(func() { s.keepFilter(ctx) })
	if s.opts.Durability == Interval {
		s.writers.Go(func() { s.syncEvery(ctx) })
	}
	return nil
}

// lockDir makes the directory and takes its lock.
func (s *Store) lockDir() error {
	if err := makeDir(s.opts.FS, s.opts.Dir); err != nil {
		return wrap("making the directory", err)
	}
	lock, err := pebble.LockDirectory(s.opts.Dir, s.opts.FS)
	switch {
	case err == nil:
		s.dir = lock
		if _, real := s.opts.FS.(privateFS); real {
			if err := makePrivate(s.opts.Dir); err != nil {
				s.opts.Logger.Warn("other users may be able to read the data: give the node a directory that it owns", "err", err)
			}
		}
		return nil
	case errors.Is(err, fs.ErrPermission), errors.Is(err, fs.ErrNotExist), isDiskFull(err):
		return wrap("locking the directory", err)
	}
	return fmt.Errorf("%w: %s is open in another process or in this one: %w", ErrLocked, s.opts.Dir, err)
}

// makeDir makes a directory with its parents, durably.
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

// openEngine opens Pebble. A directory that an older version wrote gets the
// newer file formats on the way, except for the log that is already begun: so
// it is opened once more.
func (s *Store) openEngine() error {
	check, err := s.checkFiles()
	if err != nil {
		return err
	}
	old, err := pebble.Peek(s.opts.Dir, s.opts.FS)
	if err != nil {
		return s.explain(err)
	}
	if old.OptionsFilename != "" {
		if !old.Exists {
			// Pebble would begin a new database here, and delete the tables of the old one.
			return fmt.Errorf("%w: %s has a database, but no marker.manifest file", ErrCorrupt, s.opts.Dir)
		}
		if err := s.checkOptionsFile(old.OptionsFilename); err != nil {
			return err
		}
	}
	err = s.openWithPlaceholders()
	if errors.Is(err, ErrCorrupt) && strings.Contains(err.Error(), "replaying WAL") {
		// The damage lies behind the recorded position. The engine has not changed any file yet.
		if err = s.setLogsAside(check, "a log file is damaged"); err == nil {
			err = s.openOnce()
		}
	}
	if err != nil {
		return err
	}
	if old.Exists && old.FormatMajorVersion < engineFormat || !old.Exists && s.LogLoss() != "" {
		return s.reopenEngine()
	}
	return nil
}

// checkOptionsFile makes the check that Pebble makes of its OPTIONS file, whose
// errors do not name the file. Damage to it is no [ErrCorrupt]: nothing is lost.
func (s *Store) checkOptionsFile(path string) error {
	f, err := s.opts.FS.Open(path)
	if err != nil {
		return wrap("reading the engine's options", err)
	}
	text, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		return wrap("reading the engine's options", err)
	}
	o := pebble.Options{FS: s.opts.FS, Comparer: pebble.DefaultComparer, Merger: leafMerger}
	if err := o.CheckCompatibility(s.opts.Dir, string(text)); err != nil {
		return fmt.Errorf("%w: %s is damaged or belongs to another program (%w). It holds no data: if this is the right directory, delete the file and start again", ErrFormat, path, err)
	}
	return nil
}

// reopenEngine closes Pebble and opens it again, so that the log in use was
// begun under the current format and damage in its middle is found. A new
// store needs it too: Pebble begins its first log under the oldest format.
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
	db, err := pebble.Open(s.opts.Dir, o)
	if err != nil {
		return s.explain(err)
	}
	s.db, s.blocks = db, o.Cache
	s.newTables = o.MakeWriterOptions(0, db.TableFormat())
	return nil
}

// explain names the error of an engine that does not open.
func (s *Store) explain(err error) error {
	if m := err.Error(); strings.Contains(m, "unknown format major version") || strings.Contains(m, "no longer supported") {
		return fmt.Errorf("%w: %s: %w; start it with the release that wrote it", ErrFormat, s.opts.Dir, err)
	}
	if wrongSizeTable.MatchString(err.Error()) {
		return fmt.Errorf("%w: opening %s: %w", ErrCorrupt, s.opts.Dir, err)
	}
	if isDiskFull(err) {
		return fmt.Errorf("%w: opening %s: %w", ErrDiskFull, s.opts.Dir, err)
	}
	// Pebble does not count a missing file, or a missing or garbled marker, as corruption.
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, pebble.ErrDBNotPristine) || strings.Contains(err.Error(), "invalid marker filename") {
		return fmt.Errorf("%w: opening %s: %w", ErrCorrupt, s.opts.Dir, err)
	}
	return wrap("opening "+s.opts.Dir, err)
}

// Vouch says that this directory is the only one of its ID, and no older copy:
// a peer that knew the store before has met no boot of it that is later, nor
// another use of this one. Actors that a clean stop kept may be used from then
// on; before, a put takes a new actor.
func (s *Store) Vouch() { s.actors.vouch() }

// Actors lists the actors that may yet mint a dot for a key of the partition, in
// no order: the partition's own, be it vouched for or not, and those of hints,
// of whatever partition. All others that the store had mint no more, and one
// that it takes later is in no vector yet. There are 65,537 at most.
func (s *Store) Actors(partition uint32) []version.Actor { return s.actors.able(partition) }

// Close lets the operations in flight end, writes everything to disk, marks
// the stop as clean and gives the directory free. Operations that come later
// get [ErrClosed]. Every call returns the same.
//
// If the disk is full and operations do not end for that reason, the error is
// [ErrDiskFull] and the directory stays locked until the process ends. As
// after a crash, acknowledged writes are in the log.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.stop() })
	return s.closeErr
}

func (s *Store) stop() error {
	drained := s.drain()
	s.cancel()
	s.tasks.Wait()
	s.unregisterMetrics()
	if !drained {
		s.syncer.stop(ErrClosed)
		return fmt.Errorf("%w: writes are held up, so the engine is left as it is", ErrDiskFull)
	}
	s.syncLog() // for the writers that have yet to call Wait
	s.syncer.stop(nil)
	s.writers.Wait()
	var err error
	if s.space.check() == nil {
		// A full disk would hold up the flush for as long as it is full. The
		// log has everything; without the mark the next boot takes new actors.
		s.listPromises()
		if err = s.flush(); err == nil {
			s.markClean()
		}
	}
	return errors.Join(wrap("flushing", err), s.closeEngine())
}

// drain closes the gate and waits for the operations in flight. It reports
// whether all have ended; it gives up on them only while the disk is full.
func (s *Store) drain() bool {
	drained := s.gate.close()
	tick := time.NewTicker(spacePatience)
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

// closeEngine closes what is open and gives the directory free.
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

// Errors of a store. They are wrapped with what led to them.
var (
	// ErrClosed: the store is closing or closed. Nothing happened.
	ErrClosed = errors.New("store: closed")
	// ErrDiskFull: free space is below the floor, or a write met a full disk.
	// Nothing happened. Reads go on, and writes are taken again once there is
	// space.
	ErrDiskFull = errors.New("store: disk full")
	// ErrHintsFull: the hint would take more room than [Options] give to hints.
	// Nothing happened; room comes back as hints are delivered and deleted.
	ErrHintsFull = errors.New("store: no room left for hints")
	// ErrCorrupt: stored bytes are damaged. It never means that a key is absent.
	ErrCorrupt = errors.New("store: corrupt data")
	// ErrLocked: another process, or another Store of this one, has the directory.
	ErrLocked = errors.New("store: directory is in use")
	// ErrFormat: the directory was not written by a version that this one knows.
	ErrFormat = errors.New("store: unknown on-disk format")
	// ErrClusterSet: the store already belongs to another cluster.
	ErrClusterSet = errors.New("store: belongs to another cluster")
	// ErrInvalid: the request is outside the bounds of a store.
	ErrInvalid = errors.New("store: invalid request")
)

// wrap says what was tried when the engine failed, and marks corruption.
func wrap(doing string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrCorrupt):
		return fmt.Errorf("%s: %w", doing, err)
	case pebble.IsCorruptionError(err):
		return fmt.Errorf("%w: %s: %w", ErrCorrupt, doing, err)
	}
	return fmt.Errorf("store: %s: %w", doing, err)
}

// isDiskFull reports whether an operating system's error says that there is
// no space, or no quota.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// engineFormat is the version of Pebble's own files. From it on a damaged log
// is told from one that ends early, and table footers have checksums.
const engineFormat = pebble.FormatTableFormatV6

// engineOptions is how Pebble is set up. The cache must be released by the
// caller once Pebble is open.
func (s *Store) engineOptions() *pebble.Options {
	compactions := newScheduler()
	o := &pebble.Options{
		Cache:                       pebble.NewCache(s.opts.CacheBytes - s.opts.CacheBytes/rowCacheShare - s.opts.CacheBytes/filterShare),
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
		L0StopWritesThreshold:       s.opts.MaxSublevels,
		LBaseMaxBytes:               64 << 20,
		MaxManifestFileSize:         64 << 10, // or about twice what describes the tables; by default it grows to 128 MiB
		MaxOpenFiles:                2048,
		BytesPerSync:                512 << 10,
		WALBytesPerSync:             512 << 10,
		FlushDelayDeleteRange:       flushDelay,
		CompactionConcurrencyRange:  func() (int, int) { return 1, min(4, max(1, runtime.NumCPU()/2)) },
	}
	o.Experimental.CompactionScheduler = compactions
	o.TargetFileSizes[0] = 4 << 20 // doubles with every level
	for i := range o.Levels {
		o.Levels[i].BlockSize = cmp.Or(s.opts.blockBytes, 16<<10)
		if s.delay != nil {
			// Memory is scarce, so a large value starts a block of its own. Otherwise a read
			// of the small rows before it would load the value too, once for each sublevel.
			o.Levels[i].BlockSizeThreshold = 1
		}
		o.Levels[i].IndexBlockSize = 256 << 10
		// That of the last level is asked by load alone.
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	if vfs.Root(o.FS) == vfs.Default {
		// This watches for a disk that hangs. It goes below the guard, or it would take
		// the wait for space on a full disk for a slow write.
		o.WithFSDefaults()
	}
	s.files = s.guarded(o.FS)
	o.FS = s.files
	return o
}

// guarded is the file system as the engine sees it: a write that meets a full
// disk is tried once more, and a log that cannot be written ends the process.
func (s *Store) guarded(fs vfs.FS) *guardedFS {
	g := &guardedFS{FS: vfs.OnDiskFull(fs, s.space.onFull), dir: s.opts.Dir, fatal: s.fatal, space: s.space, pacer: s.pacer, positions: s.positions, serving: &s.serving}
	if _, real := s.opts.FS.(privateFS); real {
		g.direct = s.ringFor
	}
	return g
}

// events listens to Pebble. A callback may run under Pebble's locks, so it
// only counts, logs and leaves work for others.
func (s *Store) events(compactions *scheduler) *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: s.onBackgroundError,
		CompactionBegin: func(pebble.CompactionInfo) { s.space.compacts(1) },
		CompactionEnd: func(i pebble.CompactionInfo) {
			s.space.compacts(-1)
			compactions.ended(i)
		},
		DataCorruption: func(i pebble.DataCorruptionInfo) {
			s.counts.corruptions.Add(1)
			s.losses.suspect(i.Path, time.Now())
		},
		DiskSlow:   s.onSlowDisk,
		FlushBegin: s.pacer.flushBegins,
		FlushEnd:   s.pacer.flushEnds,
		WriteStallBegin: func(i pebble.WriteStallBeginInfo) {
			s.counts.stallBegins()
			s.log.Warn("writes stall", "reason", i.Reason)
		},
		WriteStallEnd: s.counts.stallEnds,
	}
}

func (s *Store) onSlowDisk(i pebble.DiskSlowInfo) {
	s.counts.slowDisk.Add(1)
	s.log.Warn("disk is slow", "what", i.String())
}

func (s *Store) onBackgroundError(err error) {
	s.counts.backgroundErrors.Add(1)
	if isDiskFull(err) {
		s.space.note(err) // logs when the state changes; Pebble tries again and again
		return
	}
	s.log.Error("background work of the engine failed", "error", err.Error()) // without its stack
}

// engineLogger is Pebble's logger. Its word is worth an operator's time only
// when something failed.
type engineLogger struct{ s *Store }

func (l engineLogger) Infof(format string, args ...any) {
	if l.s.log.Enabled(context.Background(), slog.LevelDebug) {
		l.s.log.Debug(fmt.Sprintf(format, args...))
	}
}

func (l engineLogger) Errorf(format string, args ...any) {
	l.s.log.Error(fmt.Sprintf(format, args...))
}

// Fatalf is called where Pebble cannot go on. It does not return.
func (l engineLogger) Fatalf(format string, args ...any) {
	l.s.fatal(fmt.Errorf("store: engine: "+format, args...))
}
