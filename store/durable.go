package store

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// durable is the Wait of a write that is as durable as it will be.
func durable() error { return nil }

// apply commits a batch to the log and the memtable. It returns the batch's
// engine sequence number, 0 if it does not matter, and what to call for
// durability. The batch belongs to the engine then.
func (s *Store) apply(b *pebble.Batch) (seq uint64, wait func() error) {
	if s.opts.Durability != Sync {
		_ = s.applyLazily(b)
		return 0, durable
	}
	return s.applySynced(b)
}

// applySynced does what apply does, and its wait is for the disk whatever the
// durability of puts.
func (s *Store) applySynced(b *pebble.Batch) (seq uint64, wait func() error) {
	if seq = s.applyLazily(b); seq == 0 {
		// The batch was too large for a memtable and gave its bytes away, the
		// number with them. The caller holds the key's lock, so waiting here
		// makes what follows true for any reader of the key.
		s.syncLog()
	}
	return seq, s.waitFor(seq)
}

// applyLazily commits a batch that gets to the disk with whatever is synced
// next, and returns its engine sequence number. The batch belongs to the engine
// then.
func (s *Store) applyLazily(b *pebble.Batch) (seq uint64) {
	defer s.endOnPanic()
	s.space.wrote(b.Len())
	s.pacer.wrote(b.Len())
	s.must(s.db.Apply(b, pebble.NoSync))
	s.unsynced.Store(true)
	seq = uint64(b.SeqNum())
	_ = b.Close() // it only gives back memory
	return seq
}

// waitFor is the Wait of the commit with that sequence number. A write that changed
// nothing waits for the last commit to its stripe: what the key holds may be in the
// memtable alone, put there by a writer that is still waiting for its sync, or never will.
func (s *Store) waitFor(seq uint64) func() error {
	if s.opts.TestHook != nil {
		return s.interceptedWait(seq)
	}
	if s.syncer.reaches(seq) {
		return durable
	}
	return func() error { return s.syncer.wait(seq) }
}

// Sync returns when all that the store holds now is on disk, whatever the
// durability of puts. The error is [ErrClosed].
func (s *Store) Sync() error {
	if err := s.intercept(CallSync, object.Ref{}); err != nil {
		return err
	}
	if !s.gate.enter() {
		return ErrClosed
	}
	defer s.gate.leave()
	s.syncLog()
	return nil
}

// syncLog returns when all that is in the log now is on disk, and how far that is.
func (s *Store) syncLog() (seq uint64) {
	defer s.endOnPanic()
	b := s.db.NewBatch()
	_ = b.LogData(nil, nil) // it never fails
	s.must(s.db.Apply(b, pebble.Sync))
	seq = uint64(b.SeqNum()) - 1 // a batch without rows has the number of the next one
	_ = b.Close()                // it only gives back memory
	return seq
}

// flush writes the memtables out.
func (s *Store) flush() error {
	defer s.endOnPanic()
	return s.db.Flush()
}

// stuck answers ErrDiskFull while a commit would hang in the engine, because
// its memtables are full and cannot be written out.
func (s *Store) stuck() error {
	if s.counts.stalling() {
		return s.space.check()
	}
	return nil
}

// mayDelete answers ErrDiskFull while there is no room for a write that makes
// room: a delete is written to the log and to a table before it frees anything.
func (s *Store) mayDelete() error {
	if err := s.space.checkDelete(); err != nil {
		return err
	}
	return s.stuck()
}

// admit answers ErrDiskFull while there is no room for what a row's new object
// adds. One that brings no value, as after a delete, needs less room.
func (s *Store) admit(old, next object.Object) error {
	if bringsValue(old, next) {
		return s.space.check()
	}
	return s.mayDelete()
}

// bringsValue reports whether next has a value that old has not.
func bringsValue(old, next object.Object) bool {
	before := old.Siblings
	for i := range next.Siblings {
		sib := &next.Siblings[i]
		for len(before) > 0 && before[0].Dot.Compare(sib.Dot) < 0 {
			before = before[1:]
		}
		if !sib.Tombstone && (len(before) == 0 || before[0].Dot != sib.Dot) {
			return true
		}
	}
	return false
}

// saveRows commits bookkeeping rows and waits until they are on disk, whatever
// the durability of puts. The batch belongs to the engine then.
func (s *Store) saveRows(b *pebble.Batch) {
	defer s.endOnPanic()
	s.must(s.db.Apply(b, pebble.Sync))
	_ = b.Close() // it only gives back memory
}

// syncEvery syncs the log for Interval until ctx is done.
func (s *Store) syncEvery(ctx context.Context) {
	tick := time.NewTicker(s.opts.SyncEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if s.unsynced.Swap(false) {
			s.syncLog()
		}
	}
}

// must ends the process when the log could not be written or synced: a later
// sync that succeeds would say nothing about the bytes that this one lost.
func (s *Store) must(err error) {
	if err != nil {
		s.fatal(fmt.Errorf("store: writing the log: %w", err))
	}
}

// endOnPanic ends the process when the engine panicked, as it does when it
// cannot write the log. Its locks are held then, so a server that recovered
// from the panic would hang instead.
func (s *Store) endOnPanic() {
	if r := recover(); r != nil {
		s.fatal(fmt.Errorf("store: engine: %v", r))
	}
}

// fatal does not return.
func (s *Store) fatal(err error) {
	s.log.Error("the store has failed", "error", err)
	if s.opts.OnFatal == nil {
		os.Exit(1)
	}
	s.opts.OnFatal(err)
	panic(fmt.Errorf("store: OnFatal returned after %w", err))
}
