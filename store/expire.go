package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
)

// When all values of a key have expired, the key is no longer readable, but its row must remain
// until all members have agreed to purge it. To free space sooner, the store drops the values and
// keeps the metadata. Expiry rows (keys.KindExpiry) index such keys by time. If any value of a key
// is still live, the store keeps all of them, because the bucket's mode may merge siblings.

// dropExpiredRows is the number of rows that DropExpired processes per batch.
const dropExpiredRows = 128

// expiryBytes is the length of the prefix of an expiry key: the row kind and a timestamp.
const expiryBytes = 1 + 8

// appendExpiryKey appends the key of the expiry row of a data row or a hint row.
func appendExpiryKey(dst []byte, ms int64, rowKey []byte) []byte {
	return append(binary.BigEndian.AppendUint64(append(dst, keys.KindExpiry), uint64(ms)), rowKey...)
}

// updateExpiry updates the expiry row of r for its new object next, and adds the changes to the
// batch. An object with a value that never expires has no expiry row.
func updateExpiry(b *pebble.Batch, r *row, next object.Object) {
	before, after := r.old.DropAtMS(), next.DropAtMS()
	if r.unread {
		before = r.old.DeadAtMS() // equals the DropAtMS of the full object, whose values were not read
	}
	r.dropAtMS = after
	if before == after {
		return
	}
	if before != maxTimeMS {
		op := b.DeleteDeferred(expiryBytes + len(r.key))
		finishOp(op, appendExpiryKey(op.Key[:0], before, r.key), len(op.Key))
	}
	if after != maxTimeMS {
		op := b.SetDeferred(expiryBytes+len(r.key), 0)
		finishOp(op, appendExpiryKey(op.Key[:0], after, r.key), len(op.Key))
	}
}

// DropExpired drops the values of all keys and hints whose values all expired before beforeMS, in
// Unix milliseconds. It skips objects whose values are all smaller than 128 bytes, which are
// removed when the key is purged. Dropping values does not change an object's hash, so replicas
// still compare as equal. After each batch of up to 128 keys, DropExpired calls onBatch with no
// locks held. If onBatch returns an error, DropExpired stops and returns that error.
//
// A call starts where the previous complete call has ended, unless a write has added an earlier
// time. Its cost therefore does not depend on how many keys have expired in the past.
//
// A register may change only through consensus. DropExpired therefore passes the expired registers
// of each batch to onBatch, in every call until their values have been replaced. It does the same
// with the registers on which a transaction has left work.
//
// beforeMS must have passed on every clock used for reads. Otherwise a value could disappear early,
// both here and on any replica that merges the object.
//
// DropExpired can fail with [ErrDiskFull], [ErrCorrupt] or [ErrClosed]. After a corrupt key, it
// still processes the other keys. Like [Store.Purge], it works on a full disk.
func (s *Store) DropExpired(beforeMS int64, onBatch func(keys int, registers []object.Ref) error) error {
	floorMS, raise := s.expiries.beginScan()

	// leftMS is the time of the first expiry row that this call leaves behind.
	leftMS := beforeMS
	var damage error
	for start := appendExpiryKey(nil, floorMS, nil); ; {
		due, err := s.readExpiryKeys(start, beforeMS, dropExpiredRows)
		if err != nil {
			return errors.Join(err, damage)
		}
		if len(due) == 0 {
			raise(max(floorMS, leftMS))
			return damage
		}

		var registers []object.Ref
		for _, key := range due {
			numRegisters := len(registers)
			err := s.dropExpired(key, beforeMS, &registers)
			switch {
			case errors.Is(err, ErrCorrupt):
				damage = err
			case err != nil:
				return err
			}

			if err != nil || len(registers) > numRegisters {
				leftMS = min(leftMS, expiryTimeOf(key))
			}
		}

		if err := onBatch(len(due), registers); err != nil {
			return err
		}
		start = append(due[len(due)-1], 0) // resume after the last key
	}
}

// DueRegisters returns the keys of a bucket whose [object.Object.DropAtMS] is before beforeMS.
func (s *Store) DueRegisters(bucket string, beforeMS int64) (refs []object.Ref, _ error) {
	for start := appendExpiryKey(nil, 0, nil); ; {
		due, err := s.readExpiryKeys(start, beforeMS, dropExpiredRows)
		if err != nil || len(due) == 0 {
			return refs, err
		}

		for _, key := range due {
			if ref, err := keys.ParseData(key[min(expiryBytes, len(key)):]); err == nil && ref.Bucket == bucket {
				refs = append(refs, ref)
			}
		}
		start = append(due[len(due)-1], 0)
	}
}

// expiryTimeOf returns the time in the key of an expiry row, or minTimeMS if the key is malformed.
func expiryTimeOf(expiryKey []byte) int64 {
	if len(expiryKey) < expiryBytes {
		return minTimeMS
	}
	return int64(binary.BigEndian.Uint64(expiryKey[1:]))
}

// readExpiryKeys returns the keys of up to limit expiry rows, beginning at start, whose times are
// before beforeMS.
func (s *Store) readExpiryKeys(start []byte, beforeMS int64, limit int) (due [][]byte, err error) {
	if !s.engine.gate.enter() {
		return nil, ErrClosed
	}
	defer s.engine.gate.leave()

	end := appendExpiryKey(nil, max(beforeMS, 0), nil)
	if bytes.Compare(start, end) >= 0 {
		return nil, nil
	}

	it, err := s.engine.db.NewIter(keys.RangeOptions(start, end))
	if err != nil {
		return nil, base.Wrap("reading the expiry index", err)
	}

	for ok := it.First(); ok && len(due) < limit; ok = len(due) < limit && it.Next() {
		due = append(due, bytes.Clone(it.Key()))
	}

	return due, base.Wrap("reading the expiry index", it.Close())
}

// dropExpired drops the expired values of the row that expiryKey refers to, and deletes the expiry
// row. It also deletes a stale expiry row, which DropPartition can leave behind. If the row is a
// register, dropExpired only appends it to registers.
func (s *Store) dropExpired(expiryKey []byte, beforeMS int64, registers *[]object.Ref) error {
	r, err := s.lockExpiring(expiryKey[min(expiryBytes, len(expiryKey)):])
	if err != nil {
		return err
	}
	defer s.release(r)

	if r.old.DropAtMS() != expiryTimeOf(expiryKey) {
		if err := s.engine.admitDelete(); err != nil {
			return err
		}
		b := s.engine.db.NewBatch()
		_ = b.Delete(expiryKey, nil) // can fail only for an indexed batch
		s.engine.applyNoSync(b)
		return nil
	}

	if r.old.IsRegister() {
		*registers = append(*registers, r.ref)
		return nil
	}

	r.cause = causeExpiry
	next := r.old.DropExpired(beforeMS)
	b := s.engine.db.NewBatch()
	if err := s.prepare(b, r, next); err != nil {
		_ = b.Close() // only releases memory
		return err
	}

	s.endCommit(r, s.engine.applyNoSync(b), r.staged.change)
	s.garbage.add(r.garbageOf(), int64(r.old.size-r.staged.size))
	return nil
}

// lockExpiring locks the data row or hint row with the key rowKey.
func (s *Store) lockExpiring(rowKey []byte) (*row, error) {
	if len(rowKey) > 0 && rowKey[0] == keys.KindHint {
		target, ref, err := keys.ParseHint(rowKey)
		if err != nil {
			return nil, err
		}
		return s.lockHint(target, ref)
	}

	ref, err := keys.ParseData(rowKey)
	if err != nil {
		return nil, fmt.Errorf("parsing an expiry row: %w", err)
	}
	return s.lock(ref)
}
