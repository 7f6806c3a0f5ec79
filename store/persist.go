package store

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

// removals counts the commits that deleted hints, partitions, the keys of dropped buckets, or live
// values that a tombstone on other nodes supersedes.
type removals struct {
	mu        sync.RWMutex // held for reading from the commit of a removal until it is counted
	committed atomic.Uint64
	flushed   atomic.Uint64 // at least this many removals have been flushed to sstables
}

// persistFlushes lets concurrent calls of Persist share their flushes. The purge rounds of all
// members call Persist at about the same time. A flush for each call would fill level 0 with tiny
// tables, whose compactions rewrite the base level and stall writes.
type persistFlushes struct {
	// lock is held during a flush, where waiting for a mutex would stop virtual time.
	lock chan struct{}
	// started counts the flushes, and completed is the number of the last one that succeeded.
	started, completed atomic.Uint64
	lastStart          atomic.Pointer[time.Time]
}

// removalFlushInterval is the minimum time between a flush by Persist and another that only
// removals require. Without it, an overload would sustain itself: slow writes cause hints, and
// deleting those makes the next call flush again.
const removalFlushInterval = time.Second

// earlyFlushPollInterval is how often Persist checks whether compactions have caught up.
const earlyFlushPollInterval = 100 * time.Millisecond

// commit runs apply, which commits a removal.
func (r *removals) commit(apply func()) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	apply()
	r.committed.Add(1)
}

// count returns the number of removals so far, including all that are already visible to readers.
func (r *removals) count() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.committed.Load()
}

// A PersistKey names a key that [Store.Persist] must find in the sstables.
type PersistKey struct {
	Ref object.Ref
	// Seen, if not empty, accepts any version of the key that has seen this vector. Otherwise only
	// the current version is accepted, and a key that is written all the time needs a flush in
	// every call.
	Seen version.Vector
}

// Persist waits until the given keys and all earlier deletions of hints, partitions, buckets and
// live values have been flushed to sstables, so that a loss of the write-ahead log cannot undo
// them. It must be called before other replicas purge their tombstones for these keys. Otherwise
// deleted values could reappear.
//
// Persist flushes the memtables only if necessary, which is rare for old tombstones. If only the
// deletions require a flush, it may wait for up to a second, so that other calls can share that
// flush. It also waits while compactions are behind. It fails with [ErrClosed], [ErrDiskFull], or
// the error of ctx.
//
// A flush is expensive in a large store, so periodic callers should observe [Store.FlushInterval].
func (s *Store) Persist(ctx context.Context, refs []PersistKey) error {
	return s.engine.persist(ctx, refs, s.engine.removals.count())
}

// PersistKeys is like [Store.Persist], but does not wait for the earlier deletions.
func (s *Store) PersistKeys(ctx context.Context, refs []PersistKey) error {
	return s.engine.persist(ctx, refs, 0)
}

// persist waits until refs and the given number of removals have been flushed.
func (e *engine) persist(ctx context.Context, refs []PersistKey, numRemovals uint64) error {
	if !e.gate.enter() {
		return ErrClosed
	}
	defer e.gate.leave()

	f := &e.persistFlushes
	startedBefore, completedBefore := f.started.Load(), f.completed.Load()
	if e.areFlushed(refs) {
		if e.removals.flushed.Load() >= numRemovals {
			return nil
		}
		if last := f.lastStart.Load(); last != nil && sleep.For(ctx, removalFlushInterval-time.Since(*last)) != nil {
			return ctx.Err()
		}
	}

	select {
	case f.lock <- struct{}{}:
		defer func() { <-f.lock }()
	case <-ctx.Done():
		return ctx.Err()
	}

	// A flush that started during this call covers everything that the caller has read, even if the
	// keys have been written again.
	if f.completed.Load() > startedBefore {
		return nil
	}

	// A flush that was already running when this call began usually covers the keys too.
	if f.completed.Load() > completedBefore && e.removals.flushed.Load() >= numRemovals && e.areFlushed(refs) {
		return nil
	}
	if err := e.awaitEarlyFlush(ctx); err != nil {
		return err
	}

	number, committed := f.started.Add(1), e.removals.count()
	f.lastStart.Store(new(time.Now()))
	if err := e.flushUntil(ctx); err != nil {
		return err
	}

	f.completed.Store(number)
	e.removals.flushed.Store(committed)
	return nil
}

// awaitEarlyFlush waits until the disk and level 0 have room for a flush. It stops waiting for
// level 0 once half a memtable is unflushed, because a busy store may never have a shallow level 0.
func (e *engine) awaitEarlyFlush(ctx context.Context) error {
	for !e.mayFlushEarly() && e.pacer.Backlog() < e.opts.MemtableBytes/2 {
		if e.gate.isClosed() {
			return ErrClosed
		}
		if err := e.checkReserve(); err != nil {
			return err // Compactions will not catch up on a full or damaged disk.
		}
		if err := sleep.For(ctx, earlyFlushPollInterval); err != nil {
			return err
		}
	}

	return e.admitDelete()
}

// areFlushed reports whether the sstables hold an acceptable version of each of refs.
func (e *engine) areFlushed(refs []PersistKey) (flushed bool) {
	all, err := e.db.NewIter(&pebble.IterOptions{UseL6Filters: true})
	if err != nil {
		return false
	}

	tables, err := e.db.NewIter(&pebble.IterOptions{UseL6Filters: true, OnlyReadGuaranteedDurable: true})
	if err != nil {
		_ = all.Close() // the caller flushes instead
		return false
	}
	defer func() {
		if err := errors.Join(all.Close(), tables.Close()); err != nil {
			flushed = false
		}
	}()

	var key []byte
	for _, k := range refs {
		key = keys.AppendData(key[:0], k.Ref)
		isInTables := tables.SeekPrefixGE(key)
		if isInTables && len(k.Seen) > 0 {
			if o, err := decode(tables.Value()); err == nil && o.Vector.Descends(k.Seen) {
				continue
			}
		}

		found := all.SeekPrefixGE(key)
		if found != isInTables || all.Error() != nil ||
			tables.Error() != nil || found && !bytes.Equal(all.Value(), tables.Value()) {
			return false
		}
	}

	return true
}
