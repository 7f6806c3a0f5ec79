package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"starling/internal/sleep"
	"starling/store/internal/base"
	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/object"
)

// noWait is the Wait function of a write that needs no further sync.
func noWait() error { return nil }

// apply commits a batch to the log and the memtable, and takes ownership of the batch. It returns
// the batch's Pebble sequence number, or 0 if the caller does not need it, and a function that
// waits for the configured durability.
func (e *engine) apply(b *pebble.Batch) (seq uint64, wait func() error) {
	if e.opts.Durability != Sync {
		_ = e.applyNoSync(b)
		return 0, noWait
	}
	return e.applySynced(b)
}

// applySynced is like apply, but the returned function always waits for a sync, regardless of
// [Options].Durability.
func (e *engine) applySynced(b *pebble.Batch) (seq uint64, wait func() error) {
	seq = e.applyNoSync(b)
	if seq == 0 {
		// Pebble clears a batch that is too large for a memtable, so its sequence number is not
		// available. Sync here instead. The caller holds the key's lock, so later operations on the
		// key find the write already durable.
		e.syncLog()
	}
	return seq, e.waitFor(seq)
}

// applyNoSync commits a batch without syncing it, and returns its Pebble sequence number. The batch
// becomes durable with the next sync. applyNoSync takes ownership of the batch.
func (e *engine) applyNoSync(b *pebble.Batch) (seq uint64) {
	defer e.exitOnPanic()
	e.space.RecordWrite(b.Len())
	e.pacer.Wrote(b.Len())

	e.commits.begin()
	e.must(e.db.Apply(b, pebble.NoSync))
	e.commits.end()

	e.unsynced.Store(true)
	seq = uint64(b.SeqNum())
	e.releaseBatch(b)
	return seq
}

// The store keeps the batches of large objects in a pool of its own. Pebble's pool discards a batch
// above 1 MiB. Raising that limit would let large buffers spread to the hundreds of small writes
// that can be in progress.
const minLargeBatchBytes, maxLargeBatchBytes = 512 << 10, 4 << 20

// newBatch returns an empty batch for objects of the given total size.
func (e *engine) newBatch(objectBytes int) *pebble.Batch {
	if objectBytes <= minLargeBatchBytes {
		return e.db.NewBatch()
	}
	if b, _ := e.largeBatches.Get().(*pebble.Batch); b != nil {
		return b
	}
	return e.db.NewBatch(pebble.WithMaxRetainedSizeBytes(maxLargeBatchBytes))
}

// releaseBatch makes the memory of a committed batch available for reuse.
func (e *engine) releaseBatch(b *pebble.Batch) {
	if b.Len() > minLargeBatchBytes {
		b.Reset()
		if cap(b.Repr()) > minLargeBatchBytes {
			e.largeBatches.Put(b)
			return
		}
	}
	_ = b.Close() // only releases memory
}

// waitFor returns a function that waits until the commit with sequence number seq is durable. A
// write that changed nothing must wait for the last commit to its stripe, because the key's current
// object may come from a commit that has not been synced yet.
func (e *engine) waitFor(seq uint64) func() error {
	if e.opts.TestHook != nil {
		return e.interceptedWait(seq)
	}
	if e.syncer.isSynced(seq) {
		return noWait
	}
	return func() error { return e.syncer.wait(seq) }
}

// IsDurable reports whether the object that an earlier read returned for a key is as durable as an
// acknowledged write. It never blocks, and may return false if another key in the same lock stripe
// has changed.
func (s *Store) IsDurable(ref object.Ref) bool {
	r := rowPool.Get().(*row)
	defer rowPool.Put(r)

	r.key = keys.AppendData(r.key[:0], ref)
	stripe := &s.stripes[keys.NameHash(r.key)%stripeCount]
	if !stripe.mu.TryLock() {
		return false
	}
	defer stripe.mu.Unlock()
	return s.engine.syncer.isSynced(stripe.last)
}

// Sync waits until all earlier writes are on disk, regardless of [Options].Durability. The only
// possible error is [ErrClosed].
func (s *Store) Sync() error {
	if err := s.engine.intercept(CallSync, object.Ref{}); err != nil {
		return err
	}
	if !s.engine.gate.enter() {
		return ErrClosed
	}
	defer s.engine.gate.leave()

	s.engine.syncLog()
	return nil
}

// syncLog syncs the write-ahead log and returns the highest sequence number that the sync covers.
func (e *engine) syncLog() (seq uint64) {
	defer e.exitOnPanic()
	b := e.db.NewBatch()
	_ = b.LogData(nil, nil) // never fails

	e.syncs.begin()
	e.must(e.db.Apply(b, pebble.Sync))
	e.syncs.end()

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
func (s *Store) PendingWrites() (commit, sync uint64) {
	return s.engine.commits.pending(), s.engine.syncs.pending()
}

// checkStalled returns ErrDiskFull if a commit would block in Pebble because the memtables are full
// and the disk has no space to flush them.
func (e *engine) checkStalled() error {
	if e.counts.isStalled() {
		return e.space.Check()
	}
	return nil
}

// checkReserve returns ErrDiskFull if there is not even enough space for a delete. A delete must be
// written to the log and to an sstable before it frees any space.
func (e *engine) checkReserve() error {
	if err := e.space.CheckDelete(); err != nil {
		return err
	}
	return e.checkStalled()
}

// admitDelete is like checkReserve, but also waits until level 0 has room.
func (e *engine) admitDelete() error {
	if err := e.checkReserve(); err != nil {
		return err
	}
	return e.awaitLevel0()
}

// admit returns ErrDiskFull if there is not enough space to replace old with next. A write that
// adds no value, such as a delete, may use the reserve. Every write waits for room in level 0.
func (e *engine) admit(old, next object.Object) error {
	if addsValue(old, next) && !onlyFinishesTransaction(old, next) {
		if err := e.space.Check(); err != nil {
			return err
		}
		return e.awaitLevel0()
	}
	return e.admitDelete()
}

// ledgerSlack is more than a register grows when it bars an attempt or resolves an intent, not
// counting the result that an idempotency token receives.
const ledgerSlack = 128

// onlyFinishesTransaction reports whether next is a register that has hardly grown, and has either
// been pending or kept its value. A full disk must not leave the keys of a transaction locked.
func onlyFinishesTransaction(old, next object.Object) bool {
	if !next.IsRegister() || len(old.Siblings) != 1 || len(next.Siblings) != 1 {
		return false
	}

	before, after := &old.Siblings[0], &next.Siblings[0]
	return (before.IsPending() || before.ModifiedMS == after.ModifiedMS) &&
		len(after.Value) <= len(before.Value)+ledgerSlack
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
func (e *engine) saveRows(b *pebble.Batch) {
	defer e.exitOnPanic()
	e.must(e.db.Apply(b, pebble.Sync))
	_ = b.Close() // only releases memory
}

// syncLoop periodically syncs the log until ctx is done. It implements [Interval] durability.
func (e *engine) syncLoop(ctx context.Context) {
	for range sleep.Ticks(ctx, e.opts.SyncEvery) {
		if e.unsynced.Swap(false) {
			e.syncLog()
		}
	}
}

// must terminates the process if writing or syncing the log failed. Retrying is unsafe, because a
// later successful sync does not prove that the earlier data reached the disk.
func (e *engine) must(err error) {
	if err != nil {
		e.fatal(fmt.Errorf("store: writing the log: %w", err))
	}
}

// exitOnPanic terminates the process if Pebble has panicked, which it does when it cannot write the
// log. Pebble still holds its locks after the panic, so a server that recovered would deadlock.
// exitOnPanic must be deferred.
func (e *engine) exitOnPanic() {
	if r := recover(); r != nil {
		e.fatal(fmt.Errorf("store: pebble panicked: %v", r))
	}
}

// fatal logs err and calls [Options].OnFatal, or exits if that is nil. It does not return.
func (e *engine) fatal(err error) {
	e.log.Error("fatal storage error", "err", err)
	if e.opts.OnFatal == nil {
		os.Exit(1)
	}
	e.opts.OnFatal(err)
	panic(fmt.Errorf("store: OnFatal returned after %w", err))
}

// maxFlushFailures is the number of consecutive failed flushes after which Open, Close and
// stalled writes no longer wait for a flush.
const maxFlushFailures = 50

// recordFlush counts failed flushes. Pebble retries a flush forever, and neither its Open nor a
// stalled commit can be interrupted, so recordFlush terminates the process if one of them is
// waiting. No write is lost, because the logs are kept until a flush succeeds.
func (e *engine) recordFlush(err error) {
	if !disk.IsSystemError(err) { // Pebble also reports an error for a flush that had no output.
		e.dir.Errors().ResetFailedFlushes()
		return
	}

	if e.serving.Load() && disk.IsDiskFull(err) {
		return // the store waits for space
	}

	e.dir.Errors().Record(err)
	isAwaited := !e.serving.Load() || e.counts.isStalled()
	if e.dir.Errors().CountFailedFlush() >= maxFlushFailures && isAwaited {
		e.fatal(fmt.Errorf("store: writing a table: %w", err))
	}
}

// flushBeforeClose flushes the memtables, unless the disk becomes full or flushes keep failing.
func (e *engine) flushBeforeClose() error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer e.tasks.Wait()
	defer cancel(nil)

	e.tasks.Go(func() {
		for polls := 1; sleep.For(ctx, disk.FlushRetryDelay) == nil; polls++ {
			if e.dir.Errors().FailedFlushes() >= maxFlushFailures {
				cancel(errors.Join(errors.New("tables cannot be written"), e.dir.Errors().Recent()))
			} else if e.space.Check() != nil && polls >= maxFlushFailures {
				cancel(ErrDiskFull)
			}
		}
	})

	err := e.flushUntil(ctx)
	if errors.Is(err, context.Canceled) {
		return context.Cause(ctx)
	}
	return err
}

// flushUntil flushes the memtables and waits until the flush completes or ctx is done. On a full
// disk, the flush may never complete.
func (e *engine) flushUntil(ctx context.Context) error {
	defer e.exitOnPanic()
	done, err := e.db.AsyncFlush()
	if err != nil {
		return base.Wrap("flushing", err)
	}

	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// flushWithTimeout flushes the memtables, waiting at most diskFullTimeout.
func (e *engine) flushWithTimeout(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, diskFullTimeout)
	defer cancel()
	return e.flushUntil(ctx)
}

// IsFull reports whether the store rejects new values for lack of disk space. It never blocks.
func (s *Store) IsFull() bool { return s.engine.space.IsFull() }
