package store

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// noWait is the Wait function of a write that needs no further sync.
func noWait() error { return nil }

// apply commits a batch to the log and the memtable, and takes ownership of the batch. It returns
// the batch's Pebble sequence number, or 0 if the caller does not need it, and a function that
// waits for the configured durability.
func (s *Store) apply(b *pebble.Batch) (seq uint64, wait func() error) {
	if s.opts.Durability != Sync {
		_ = s.applyNoSync(b)
		return 0, noWait
	}
	return s.applySynced(b)
}

// applySynced is like apply, but the returned function always waits for a sync, regardless of
// [Options].Durability.
func (s *Store) applySynced(b *pebble.Batch) (seq uint64, wait func() error) {
	seq = s.applyNoSync(b)
	if seq == 0 {
		// Pebble clears a batch that is too large for a memtable, so its sequence number is not
		// available. Sync here instead. The caller holds the key's lock, so later operations on the
		// key find the write already durable.
		s.syncLog()
	}
	return seq, s.waitFor(seq)
}

// applyNoSync commits a batch without syncing it, and returns its Pebble sequence number. The batch
// becomes durable with the next sync. applyNoSync takes ownership of the batch.
func (s *Store) applyNoSync(b *pebble.Batch) (seq uint64) {
	defer s.exitOnPanic()
	s.space.recordWrite(b.Len())
	s.pacer.wrote(b.Len())

	s.commits.begin()
	s.must(s.db.Apply(b, pebble.NoSync))
	s.commits.end()

	s.unsynced.Store(true)
	seq = uint64(b.SeqNum())
	s.releaseBatch(b)
	return seq
}

// The store keeps the batches of large objects in a pool of its own. Pebble's pool discards a batch
// above 1 MiB. Raising that limit would let large buffers spread to the hundreds of small writes
// that can be in progress.
const minLargeBatchBytes, maxLargeBatchBytes = 512 << 10, 4 << 20

// newBatch returns an empty batch for objects of the given total size.
func (s *Store) newBatch(objectBytes int) *pebble.Batch {
	if objectBytes <= minLargeBatchBytes {
		return s.db.NewBatch()
	}
	if b, _ := s.largeBatches.Get().(*pebble.Batch); b != nil {
		return b
	}
	return s.db.NewBatch(pebble.WithMaxRetainedSizeBytes(maxLargeBatchBytes))
}

// releaseBatch makes the memory of a committed batch available for reuse.
func (s *Store) releaseBatch(b *pebble.Batch) {
	if b.Len() > minLargeBatchBytes {
		b.Reset()
		if cap(b.Repr()) > minLargeBatchBytes {
			s.largeBatches.Put(b)
			return
		}
	}
	_ = b.Close() // only releases memory
}

// waitFor returns a function that waits until the commit with sequence number seq is durable. A
// write that changed nothing must wait for the last commit to its stripe, because the key's current
// object may come from a commit that has not been synced yet.
func (s *Store) waitFor(seq uint64) func() error {
	if s.opts.TestHook != nil {
		return s.interceptedWait(seq)
	}
	if s.syncer.isSynced(seq) {
		return noWait
	}
	return func() error { return s.syncer.wait(seq) }
}

// IsDurable reports whether the object that an earlier read returned for a key is as durable as an
// acknowledged write. It never blocks, and may return false if another key in the same lock stripe
// has changed.
func (s *Store) IsDurable(ref object.Ref) bool {
	r := rowPool.Get().(*row)
	defer rowPool.Put(r)

	r.key = appendDataKey(r.key[:0], ref)
	stripe := &s.stripes[nameHash(r.key)%stripeCount]
	if !stripe.mu.TryLock() {
		return false
	}
	defer stripe.mu.Unlock()
	return s.syncer.isSynced(stripe.last)
}

// Sync waits until all earlier writes are on disk, regardless of [Options].Durability. The only
// possible error is [ErrClosed].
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

// syncLog syncs the write-ahead log and returns the highest sequence number that the sync covers.
func (s *Store) syncLog() (seq uint64) {
	defer s.exitOnPanic()
	b := s.db.NewBatch()
	_ = b.LogData(nil, nil) // never fails

	s.syncs.begin()
	s.must(s.db.Apply(b, pebble.Sync))
	s.syncs.end()

	seq = uint64(b.SeqNum()) - 1 // an empty batch gets the sequence number of the next batch
	_ = b.Close()                // only releases memory
	return seq
}

// A progress counts the calls of one kind that have begun and ended.
type progress struct{ begun, ended atomic.Uint64 }

func (p *progress) begin() { p.begun.Add(1) }
func (p *progress) end()   { p.ended.Add(1) }

// pending returns the serial number of the next call to end, or 0 if no call is in progress.
func (p *progress) pending() uint64 {
	if ended := p.ended.Load(); p.begun.Load() > ended {
		return ended + 1
	}
	return 0
}

// PendingWrites returns the serial numbers of the commit and of the sync that the store is waiting
// for, or 0 if there is none. A number that does not change shows that the disk hangs.
// PendingWrites never blocks.
func (s *Store) PendingWrites() (commit, sync uint64) { return s.commits.pending(), s.syncs.pending() }

// checkStalled returns ErrDiskFull if a commit would block in Pebble because the memtables are full
// and the disk has no space to flush them.
func (s *Store) checkStalled() error {
	if s.counts.isStalled() {
		return s.space.check()
	}
	return nil
}

// checkReserve returns ErrDiskFull if there is not even enough space for a delete. A delete must be
// written to the log and to an sstable before it frees any space.
func (s *Store) checkReserve() error {
	if err := s.space.checkDelete(); err != nil {
		return err
	}
	return s.checkStalled()
}

// admitDelete is like checkReserve, but also waits until level 0 has room.
func (s *Store) admitDelete() error {
	if err := s.checkReserve(); err != nil {
		return err
	}
	return s.awaitLevel0()
}

// admit returns ErrDiskFull if there is not enough space to replace old with next. A write that
// adds no value, such as a delete, may use the reserve. Every write waits for room in level 0.
func (s *Store) admit(old, next object.Object) error {
	if addsValue(old, next) {
		if err := s.space.check(); err != nil {
			return err
		}
		return s.awaitLevel0()
	}
	return s.admitDelete()
}

// addsValue reports whether next contains a value that old does not.
func addsValue(old, next object.Object) bool {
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

// saveRows commits a batch and syncs it, regardless of [Options].Durability. It is used for the
// store's own bookkeeping, and takes ownership of the batch.
func (s *Store) saveRows(b *pebble.Batch) {
	defer s.exitOnPanic()
	s.must(s.db.Apply(b, pebble.Sync))
	_ = b.Close() // only releases memory
}

// syncLoop periodically syncs the log until ctx is done. It implements [Interval] durability.
func (s *Store) syncLoop(ctx context.Context) {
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

// must terminates the process if writing or syncing the log failed. Retrying is unsafe, because a
// later successful sync does not prove that the earlier data reached the disk.
func (s *Store) must(err error) {
	if err != nil {
		s.fatal(fmt.Errorf("store: writing the log: %w", err))
	}
}

// exitOnPanic terminates the process if Pebble has panicked, which it does when it cannot write the
// log. Pebble still holds its locks after the panic, so a server that recovered would deadlock.
// exitOnPanic must be deferred.
func (s *Store) exitOnPanic() {
	if r := recover(); r != nil {
		s.fatal(fmt.Errorf("store: pebble panicked: %v", r))
	}
}

// fatal logs err and calls [Options].OnFatal, or exits if that is nil. It does not return.
func (s *Store) fatal(err error) {
	s.log.Error("fatal storage error", "err", err)
	if s.opts.OnFatal == nil {
		os.Exit(1)
	}
	s.opts.OnFatal(err)
	panic(fmt.Errorf("store: OnFatal returned after %w", err))
}
