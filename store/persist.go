package store

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/keys"
	"starling/store/object"
)

// removals counts the commits that deleted hints, partitions or the keys of dropped buckets.
type removals struct {
	mu        sync.RWMutex // held for reading from the commit of a removal until it is counted
	committed atomic.Uint64
	flushed   atomic.Uint64 // at least this many removals have been flushed to sstables
	// persisting is a lock that lets concurrent calls of Persist share a flush. It is held during
	// the flush, where waiting for a mutex would stop virtual time.
	persisting chan struct{}
}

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
// Persist flushes the memtables only if necessary, which is rare for old tombstones. It fails with
// [ErrClosed], [ErrDiskFull], or the error of ctx.
func (s *Store) Persist(ctx context.Context, refs []object.Ref) error {
	if !s.engine.gate.enter() {
		return ErrClosed
	}
	defer s.engine.gate.leave()

	// The purge rounds of all members begin at the same moment. A flush for each would use up the
	// memtables, which stalls all writes, and would add as many sublevels to level 0.
	required := s.engine.removals.count()
	select {
	case s.engine.removals.persisting <- struct{}{}:
		defer func() { <-s.engine.removals.persisting }()
	case <-ctx.Done():
		return ctx.Err()
	}

	if s.engine.removals.flushed.Load() >= required && s.engine.areFlushed(refs) {
		return nil
	}
	if err := s.engine.admitDelete(); err != nil {
		return err
	}

	committed := s.engine.removals.count()
	if err := s.engine.flushUntil(ctx); err != nil {
		return err
	}

	s.engine.removals.flushed.Store(committed)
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
