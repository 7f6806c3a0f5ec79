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
)

// removals counts the commits that deleted hints, partitions or the keys of dropped buckets.
type removals struct {
	mu        sync.RWMutex // held for reading from the commit of a removal until it is counted
	committed atomic.Uint64
	flushed   atomic.Uint64 // at least this many removals have been flushed to sstables
	// persisting is a lock that lets concurrent calls of Persist share a flush. It is held during
	// the flush, where waiting for a mutex would stop virtual time. It guards lastFlush.
	persisting chan struct{}
	lastFlush  time.Time
}

// persistInterval is the minimum time between two flushes by Persist. The purge rounds of all
// members call Persist at about the same time. A flush for each call would fill level 0 with tiny
// tables, whose compactions rewrite the base level and stall writes. Slow writes cause hints, and
// deleting those makes the next call flush again.
const persistInterval = 2 * time.Second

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

// Persist waits until the given keys and all earlier deletions of hints, partitions and buckets
// have been flushed to sstables, so that a loss of the write-ahead log cannot undo them. It must be
// called before other replicas purge their tombstones for these keys. Otherwise deleted values
// could reappear.
//
// Persist flushes the memtables only if necessary, which is rare for old tombstones, and at most
// every two seconds. It fails with [ErrClosed], [ErrDiskFull], or the error of ctx.
func (s *Store) Persist(ctx context.Context, refs []object.Ref) error {
	return s.engine.persist(ctx, refs, s.engine.removals.count())
}

// PersistKeys is like [Store.Persist], but does not wait for the earlier deletions.
func (s *Store) PersistKeys(ctx context.Context, refs []object.Ref) error {
	return s.engine.persist(ctx, refs, 0)
}

// persist waits until refs and the given number of removals have been flushed.
func (e *engine) persist(ctx context.Context, refs []object.Ref, numRemovals uint64) error {
	if !e.gate.enter() {
		return ErrClosed
	}
	defer e.gate.leave()

	r := &e.removals
	isDone := func() bool { return r.flushed.Load() >= numRemovals && e.areFlushed(refs) }
	if isDone() {
		return nil
	}

	select {
	case r.persisting <- struct{}{}:
		defer func() { <-r.persisting }()
	case <-ctx.Done():
		return ctx.Err()
	}

	if isDone() {
		return nil
	}
	if sleep.For(ctx, persistInterval-time.Since(r.lastFlush)) != nil {
		return ctx.Err()
	}
	if err := e.admitDelete(); err != nil {
		return err
	}

	committed := r.count()
	r.lastFlush = time.Now()
	if err := e.flushUntil(ctx); err != nil {
		return err
	}

	r.flushed.Store(committed)
	return nil
}

// areFlushed reports whether the current data rows of all refs have been flushed to sstables.
func (e *engine) areFlushed(refs []object.Ref) (flushed bool) {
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
	for _, ref := range refs {
		key = keys.AppendData(key[:0], ref)
		found := all.SeekPrefixGE(key)
		if found != tables.SeekPrefixGE(key) || all.Error() != nil ||
			tables.Error() != nil || found && !bytes.Equal(all.Value(), tables.Value()) {
			return false
		}
	}

	return true
}
