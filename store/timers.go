package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/datatype"
	"starling/store/internal/keys"
	"starling/store/object"
)

// A value expires without a write, so its expiry would not appear in the journal. In a bucket with
// a journal, the store therefore keeps a timer row for each time at which a value of a key expires.
// When that time has passed, the timer fires: the store replaces it with a journal entry.
//
// A timer only names a key. It fires even if the key has since been purged or has moved to another
// node, and a timer that fires needlessly only makes readers see a key again.

const (
	// timerMargin is how long after its time a timer fires. It allows for the residual clock skew
	// between members, so that the reader of the entry also finds the value expired.
	timerMargin = 2 * time.Second
	// timerScanTime is how long scanForTimers works in each journalInterval.
	timerScanTime = journalInterval / 5
)

// appendTimerPrefix appends the prefix of the journal's timers for the time atMS.
func (j *journal) appendTimerPrefix(dst []byte, atMS int64) []byte {
	return binary.BigEndian.AppendUint64(appendBucketPrefix(dst, keys.KindTimer, j.bucket), uint64(atMS))
}

func (j *journal) timerKey(atMS int64, key string) []byte {
	return append(j.appendTimerPrefix(nil, atMS), key...)
}

// updateTimers adds to the batch the changes to a row's timers for its new object next. It sets no
// timer for a time whose timers have already fired, because a reader that processes the entry for
// this write will find the value expired.
func (set *Journals) updateTimers(b *pebble.Batch, r *row, next object.Object) {
	j := r.journal
	firedMS := set.firedMS.Load()
	var oldBuf, nextBuf [4]int64
	before := datatype.AppendExpiryTimes(oldBuf[:0], j.mode, r.old.Object)
	after := datatype.AppendExpiryTimes(nextBuf[:0], j.mode, next)

	// The batch is not indexed, so its operations cannot fail.
	for _, atMS := range before {
		if atMS > firedMS && !slices.Contains(after, atMS) {
			_ = b.Delete(j.timerKey(atMS, r.ref.Key), nil)
		}
	}

	for _, atMS := range after {
		if slices.Contains(before, atMS) || atMS <= firedMS && atMS <= set.clock.nowMS() {
			continue
		}
		if atMS <= firedMS { // The clock has gone back, or the time has become unknown.
			set.hasEarlyTimers.Store(true)
		}
		_ = b.Set(j.timerKey(atMS, r.ref.Key), nil, nil)
	}
}

// TimersFiredThrough reports whether the journals have an entry for every value that expired up to
// the given time, in Unix milliseconds.
func (set *Journals) TimersFiredThrough(ms int64) bool {
	return set.firedAllMS.Load() >= ms && !slices.ContainsFunc(set.listActive(), (*journal).needsTimers)
}

// fireTimers fires all timers that are due.
func (set *Journals) fireTimers(ctx context.Context) error {
	nowMS := set.clock.nowMS()
	dueMS := nowMS - timerMargin.Milliseconds()
	if nowMS > 0 && nowMS < set.firedMS.Load() {
		if err := set.rewindTimers(dueMS); err != nil {
			return fmt.Errorf("restoring timers after the clock went back: %w", err)
		}
	}
	if set.hasEarlyTimers.Swap(false) {
		set.firedAllMS.Store(0)
	}
	if dueMS <= set.firedAllMS.Load() {
		return nil
	}

	// Wait for the writes that have read the previous value of firedMS. No timer up to dueMS can be
	// added after that without setting hasEarlyTimers, so later calls need not look at these times
	// again.
	set.firedMS.Store(max(dueMS, set.firedMS.Load()))

	for i := range set.stripes {
		set.stripes[i].lastCommit()
	}

	for _, j := range set.listActive() {
		start := j.appendTimerPrefix(nil, set.firedAllMS.Load()+1)
		end := j.appendTimerPrefix(nil, dueMS+1)
		for start != nil {
			err := set.withLock(func() (err error) {
				start, err = set.fireTimerBatch(j, start, end)
				return err
			})
			if err = errors.Join(err, ctx.Err()); err != nil {
				return fmt.Errorf("firing the timers of bucket %q: %w", j.bucket, err)
			}
		}
	}

	set.firedAllMS.Store(dueMS)
	return nil
}

// rewindTimers restores the timers after dueMS, which have fired while the clock was ahead. Their
// values are live again, so a reader may receive them, and must then learn that they expire a
// second time.
func (set *Journals) rewindTimers(dueMS int64) error {
	return set.withLock(func() error {
		set.firedMS.Store(dueMS)
		set.firedAllMS.Store(0)
		for _, j := range set.listActive() {
			j.requestTimerScan(dueMS)
		}
		set.save(set.engine.db.NewBatch())
		return nil
	})
}

// fireTimerBatch fires the first timers in [start, end). It returns the key at which to continue,
// or nil if no timer is left. The caller must hold Journals.mu.
func (set *Journals) fireTimerBatch(j *journal, start, end []byte) (next []byte, err error) {
	if set.find(j.bucket) != j {
		return nil, nil
	}

	b := set.newBatch(set.engine.db.NewBatch())
	defer b.commit()

	prefix := len(j.rows(keys.KindTimer).start)
	fired := 0
	err = set.engine.visitRange(start, end, func(key, _ []byte) error {
		fired++
		if fired > journalBatchRows {
			next = bytes.Clone(key)
			return errStop
		}
		b.add(j, JournalEntry{
			Key:       string(key[prefix+8:]),
			ExpiredMS: int64(binary.BigEndian.Uint64(key[prefix:])),
		})
		return b.batch.Delete(key, nil)
	})

	return next, ignoreStop(err)
}

// timerScan is the progress of a scan for values without timers. It is not saved, so the scan
// starts over after a restart.
type timerScan struct {
	// partitions lists the partitions that remain, once begun is true. next is the key at which the
	// scan of the first partition continues, or nil.
	begun      bool
	partitions []uint32
	next       []byte
}

// requestTimerScan schedules a scan that recreates the timers for all times after afterMS. The
// caller must hold Journals.mu, and must save the journals.
func (j *journal) requestTimerScan(afterMS int64) {
	j.scan = timerScan{}
	j.updateState(func(state *journalState) {
		if state.NeedsTimers {
			afterMS = min(afterMS, state.TimersAfterMS)
		}
		state.NeedsTimers = true
		state.TimersAfterMS = afterMS
	})
}

func (j *journal) needsTimers() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.state.NeedsTimers
}

// scanForTimers creates the timers of values that were written before their bucket had a journal,
// or whose timers were lost. It returns after timerScanTime, and continues in the next call.
func (set *Journals) scanForTimers(ctx context.Context) error {
	deadline := time.Now().Add(timerScanTime)
	for _, j := range set.listActive() {
		for j.needsTimers() && set.find(j.bucket) == j && time.Now().Before(deadline) {
			err := errors.Join(ctx.Err(), set.withLock(func() error { return set.scanTimerBatch(j) }))
			if err != nil {
				return fmt.Errorf("scanning bucket %q for values that expire: %w", j.bucket, err)
			}
		}
	}

	return nil
}

// scanTimerBatch performs one step of scanForTimers. The caller must hold Journals.mu.
func (set *Journals) scanTimerBatch(j *journal) (err error) {
	scan := &j.scan
	switch {
	case set.find(j.bucket) != j:
		return nil
	case !scan.begun:
		scan.partitions, err = set.engine.heldPartitions()
		scan.begun = err == nil
		return err
	case len(scan.partitions) == 0:
		j.updateState(func(state *journalState) { state.NeedsTimers, state.TimersAfterMS = false, 0 })
		set.save(set.engine.db.NewBatch())
		return nil
	}

	b := set.newBatch(set.engine.db.NewBatch())
	defer b.commit()

	start, end := keys.BucketRange(keys.KindData, scan.partitions[0], j.bucket)
	prefix := len(start)
	rows := 0
	size := 0
	if scan.next != nil {
		start = scan.next
	}

	err = set.engine.visitRange(start, end, func(key, value []byte) error {
		rows, size = rows+1, size+len(value)
		if rows > journalBatchRows || rows > 1 && size > dropBytes {
			scan.next = bytes.Clone(key)
			return errStop
		}

		o, err := decode(value)
		for _, atMS := range datatype.AppendExpiryTimes(nil, j.mode, o) {
			switch name := string(key[prefix:]); {
			case atMS <= j.state.TimersAfterMS:
			case atMS <= set.firedMS.Load():
				b.add(j, JournalEntry{Key: name, ExpiredMS: atMS})
			default:
				_ = b.batch.Set(j.timerKey(atMS, name), nil, nil) // can fail only for an indexed batch
			}
		}

		return err
	})
	if err == nil {
		scan.partitions = scan.partitions[1:]
		scan.next = nil
		return nil
	}

	return set.engine.losses.reportIfCorrupt(scan.partitions[0], ignoreStop(err))
}
