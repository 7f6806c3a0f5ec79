package store

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"sync"
	"sync/atomic"

	"starling/internal/invariant"
	"starling/store/internal/actors"
	"starling/store/internal/base"
	"starling/store/internal/cache"
	"starling/store/internal/disk"
	"starling/store/object"
	"starling/store/version"
)

// Store holds one node's objects on disk. It reads and writes the objects itself, and has a
// component for each other kind of data. It is safe for concurrent use.
type Store struct {
	opts   Options
	log    *slog.Logger
	counts counts
	clock  *clock
	dir    *disk.Dir
	engine *engine

	stripes  stripes
	states   partitionStates
	expiries dueFloor // bounds the times in the expiry rows
	filter   *cache.Filter
	salt     maphash.Seed // seeds the hash cache's tags
	actors   *actors.Set
	recent   *recentPutTable
	promises *promiseTracker
	garbage  *garbage
	eraser   *eraser
	losses   *losses

	replacedPeriods periodList

	meta     *Meta
	hints    *Hints
	records  *Records
	journals *Journals
	indexes  *Indexes
	meters   *Meters
	lost     *LostKeys
	repairer *Repairer

	followers []follower

	onChange      atomic.Pointer[func(object.Ref)]                 // see OnChange
	onStateChange atomic.Pointer[func(object.Ref, version.Vector)] // see OnStateChange

	tempMu sync.Mutex // held while a temporary file has its name

	cancel    context.CancelFunc // stops the background tasks
	closeOnce sync.Once
	closeErr  error
}

// Meta returns the store's identity and the node's metadata.
func (s *Store) Meta() *Meta { return s.meta }

// Hints returns the writes that the store keeps for other nodes.
func (s *Store) Hints() *Hints { return s.hints }

// Records returns the idempotency records.
func (s *Store) Records() *Records { return s.records }

// Journals returns the journals of the buckets that have a change feed.
func (s *Store) Journals() *Journals { return s.journals }

// Indexes returns the secondary indexes.
func (s *Store) Indexes() *Indexes { return s.indexes }

// Meters returns the sizes of the buckets that have a quota.
func (s *Store) Meters() *Meters { return s.meters }

// LostKeys returns the list of the data that repairs could not recover.
func (s *Store) LostKeys() *LostKeys { return s.lost }

// Repairer returns the component that finds and repairs damage.
func (s *Store) Repairer() *Repairer { return s.repairer }

// Open opens the store in o.Dir, or creates a new one there. It durably increments the boot counter
// before returning. Errors wrap [ErrLocked], [ErrFormat], [ErrCorrupt], [ErrDiskFull] or
// [ErrInvalid], or the error of the file system.
func Open(o Options) (*Store, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	s := newStore(o, ctx.Done())
	s.cancel = cancel

	if err := s.dir.Lock(); err != nil {
		cancel()
		return nil, err
	}
	if err := s.start(ctx); err != nil {
		cancel()

		// A file that seems to be missing or damaged may only be unreadable at present.
		if cause := s.dir.Errors().Recent(); disk.IsIOError(cause) && !disk.IsIOError(err) {
			err = fmt.Errorf("store: %w; after that: %v", cause, err)
		}
		return nil, errors.Join(err, s.engine.close())
	}

	return s, nil
}

// newStore connects the components of a store, from the bottom up. It does not access the disk.
// The channel stop must be closed when the store closes.
func newStore(o Options, stop <-chan struct{}) *Store {
	s := &Store{
		opts:   o,
		log:    o.Logger,
		clock:  &clock{now: o.Now},
		salt:   maphash.MakeSeed(),
		recent: newRecentPutTable(),
	}

	s.dir = disk.NewDir(disk.Options{
		FS:          o.FS,
		Path:        o.Dir,
		Logger:      o.Logger,
		Merger:      leafMerger,
		HasReplicas: o.HasReplicas,
		OnDamage:    func() { s.counts.corruptions.Add(1) },
	})
	s.actors = actors.New(o.Rand, func(next uint64) { s.meta.reserve(next) })
	s.losses = newLosses(s.log, s.actors)
	s.engine = &engine{opts: &s.opts, log: s.log, counts: &s.counts, dir: s.dir, losses: s.losses}
	s.engine.init(stop)

	e := s.engine
	s.filter = cache.NewFilter(o.CacheBytes, e.visitRange)
	s.meta = &Meta{engine: e, dir: s.dir, actors: s.actors}
	s.lost = &LostKeys{engine: e, dir: s.dir, meta: s.meta, get: s.Get}
	s.meters = &Meters{store: s, engine: e, uncounted: make(chan struct{}, 1)}
	s.records = &Records{engine: e, stripes: &s.stripes, losses: s.losses, lost: s.lost, meters: s.meters}
	s.journals = &Journals{engine: e, stripes: &s.stripes, meta: s.meta, lost: s.lost, clock: s.clock}
	s.indexes = &Indexes{store: s, engine: e, unbuilt: make(chan struct{}, 1)}
	s.followers = []follower{s.journals, s.indexes, s.meters} // Meters count the entries of indexes.
	s.promises = &promiseTracker{engine: e, stripes: &s.stripes, states: &s.states, slots: map[object.Ref]byte{}}
	s.garbage = newGarbage(e, s.meta)
	s.eraser = newEraser(s.garbage)
	s.hints = newHints(s)
	s.repairer = &Repairer{
		store:    s,
		engine:   e,
		dir:      s.dir,
		log:      s.log,
		losses:   s.losses,
		lost:     s.lost,
		badPages: map[string][]int64{},
	}

	for i := range s.stripes {
		s.stripes[i].cache.Init(o.CacheBytes/stripeCount, e.reserveForHashes)
	}
	return s
}

// start performs the part of Open that follows locking the directory. If it fails, the caller must
// call engine.close.
func (s *Store) start(ctx context.Context) error {
	if err := s.engine.space.CheckStartable(); err != nil {
		return err
	}
	if err := s.engine.open(); err != nil {
		return err
	}
	if err := s.meta.restoreRecords(); err != nil {
		return err
	}

	known, err := s.meta.isInitialized()
	if err != nil {
		return err
	}
	if !known {
		if err := s.engine.reopen(); err != nil {
			return err
		}
		s.meta.create()
	}

	if err := s.meta.boot(s.hints.load); err != nil {
		return err
	}

	if err := s.lost.publish(); err != nil {
		return err
	}
	if err := s.promises.loadPromises(); err != nil {
		return err
	}
	if err := s.garbage.load(); err != nil {
		s.log.Warn("failed to read the counts of deleted bytes; their space may be reclaimed late", "err", err)
	}
	for _, f := range s.followers {
		if err := f.load(); err != nil {
			return err
		}
	}

	s.loadReplacedPeriods()
	s.engine.space.Measure()
	if err := s.repairer.salvageLogs(); err != nil {
		return err
	}
	if err := s.dir.SavePositions(); err != nil {
		return err
	}

	if err := s.registerMetrics(); err != nil {
		return fmt.Errorf("store: registering metrics: %w", err)
	}

	s.engine.serving.Store(true)
	s.engine.writers.Go(s.engine.syncer.run)
	s.engine.writers.Go(func() { s.promises.listPromisesLoop(ctx) })
	s.engine.writers.Go(func() { s.journals.maintain(ctx) })
	s.engine.writers.Go(func() { s.garbage.saveLoop(ctx) })
	s.engine.tasks.Go(s.engine.space.Run)
	s.engine.tasks.Go(func() { s.dir.RecordPositions(ctx) })
	s.engine.tasks.Go(func() { s.engine.pacer.Run(ctx, s.engine.pauseRatio) })
	s.engine.tasks.Go(func() { s.garbage.reclaim(ctx) })
	s.eraser.resume()
	s.engine.tasks.Go(func() { s.eraser.run(ctx) })
	s.engine.tasks.Go(func() { s.engine.watchLevel0(ctx) })
	s.engine.tasks.Go(func() { s.repairer.watchLosses(ctx) })
	s.engine.tasks.Go(func() { s.filter.Run(ctx, s.log) })
	if s.opts.Durability == Interval {
		s.engine.writers.Go(func() { s.engine.syncLoop(ctx) })
	}

	return nil
}

// ConfirmIdentity records that this data directory is current, and not an old or duplicate copy.
// Call it once a peer that has seen this store before confirms that it has seen neither a later
// boot number nor a duplicate of the current one. The store then reuses the actors saved by the
// last clean shutdown. Until then, puts use new actors.
func (s *Store) ConfirmIdentity() { s.actors.Confirm() }

// Actors returns the actors that may still assign dots to keys of the partition, in no particular
// order. These are the partition's actor, confirmed or not, and the hint actors of all partitions,
// at most 65,537 in total. All other past actors of this store are retired, and future actors do
// not appear in any vector yet.
func (s *Store) Actors(partition uint32) []version.Actor { return s.actors.ListActive(partition) }

// LogLoss describes how the write-ahead log was found missing, truncated, replaced or damaged, or
// returns "" if it was intact. A lost manifest counts as the loss of all data; see
// [Options].HasReplicas.
//
// After a loss, the store is consistent and contains everything that could be read. Its identity
// and the records of [Meta.Save] are current. However, it may lack any acknowledged write, so
// the caller must not count it in a quorum until it has caught up with other replicas. Every Open
// reports the loss until [Store.AcknowledgeLogLoss] is called.
func (s *Store) LogLoss() string { return s.dir.LostWrites() }

// AcknowledgeLogLoss makes the store stop reporting a loss, once the caller has durably recorded
// its consequences. It does nothing if there is no loss.
func (s *Store) AcknowledgeLogLoss() error { return s.dir.ClearLostWrites() }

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
	if s.engine.gate.enter() {
		s.engine.writers.Go(s.garbage.saveAndLeave)
	}

	drained := s.engine.drain()

	// Stop the scheduler first, because Pebble panics if it starts a manual compaction that has
	// been canceled. Waiting for the scheduler could block on a full disk.
	if s.engine.compactions.close(); drained {
		s.engine.compactions.Unregister()
	}
	s.cancel()
	s.engine.snapshots.suspend(ErrClosed)
	s.engine.tasks.Wait()
	s.unregisterMetrics()
	if !drained {
		s.engine.syncer.stop(ErrClosed)
		return fmt.Errorf("%w: cannot close the database because writes are blocked", ErrDiskFull)
	}

	s.engine.syncLog() // for writers that have not called Wait yet
	s.engine.syncer.stop(nil)
	s.engine.writers.Wait()

	var err error
	if s.engine.space.Check() == nil {
		// Skip this on a full disk, where the flush would block. The log contains all writes, and
		// without the clean marker the next boot uses new actors.
		s.promises.listPromises()
		if invariant.Enabled {
			s.assertDerivedRows()
		}

		if err = s.engine.flushBeforeClose(); err == nil {
			s.meta.markClean()
		}
	}

	return errors.Join(base.Wrap("flushing", err), s.engine.close())
}

// Errors returned by a Store. They are usually wrapped with details, so use errors.Is.
var (
	// ErrClosed means that the store is closing or closed. The operation had no effect.
	ErrClosed = errors.New("store: closed")
	// ErrDiskFull means that free space is below the floor, or that a write hit a full disk. The
	// operation had no effect. Reads still work, and writes resume when space is available.
	ErrDiskFull = base.ErrDiskFull
	// ErrStalled means that level 0 is full and cannot be compacted. A write can return it wherever
	// it can return ErrDiskFull, and then had no effect. Writes resume when compactions do.
	ErrStalled = errors.New("store: writes are suspended while a table is damaged or compactions fail")
	// ErrHintsFull means that a hint would exceed a size limit in [Options]. The operation had no
	// effect. Space is freed as hints are delivered and deleted.
	ErrHintsFull = errors.New("store: no room left for hints")
	// ErrCorrupt means that stored data is damaged. It never means that a key is absent.
	ErrCorrupt = base.ErrCorrupt
	// ErrLocked means that another process, or another Store in this process, has locked the
	// directory.
	ErrLocked = base.ErrLocked
	// ErrFormat means that the directory has a format that this release does not support.
	ErrFormat = base.ErrFormat
	// ErrClusterSet means that the store already belongs to another cluster.
	ErrClusterSet = errors.New("store: belongs to another cluster")
	// ErrInvalid means that an argument or option is invalid or exceeds a limit.
	ErrInvalid = errors.New("store: invalid request")
)
