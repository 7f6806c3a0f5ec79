package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// Nobody reads a key whose values have all expired, but its row has to stay until all
// members have agreed to purge it. So the store drops the values before, and keeps the
// rest. The rows of kindExpiry tell where, in the order of time. While one value lives
// the others stay: the store does not know whether the bucket merges them.

// dropExpiredRows is how many rows DropExpired takes at a time.
const dropExpiredRows = 128

// expiryBytes is what stands before the row's key in that of an expiry row.
const expiryBytes = 1 + 8

// appendExpiryKey appends the key of the expiry row of a data row or a hint row.
func appendExpiryKey(dst []byte, ms int64, rowKey []byte) []byte {
	return append(binary.BigEndian.AppendUint64(append(dst, kindExpiry), uint64(ms)), rowKey...)
}

// countExpiry adds to the batch what keeps the expiry row of a row true: nothing
// while a value in it never expires.
func countExpiry(b *pebble.Batch, r *row, next object.Object) {
	before, after := r.old.DropAtMS(), next.DropAtMS()
	if r.recalled {
		before = r.old.DeadAtMS() // DropsMS of the object with its values
	}
	if before == after {
		return
	}
	if before != never {
		op := b.DeleteDeferred(expiryBytes + len(r.key))
		filled(op, appendExpiryKey(op.Key[:0], before, r.key), len(op.Key))
	}
	if after != never {
		op := b.SetDeferred(expiryBytes+len(r.key), 0)
		filled(op, appendExpiryKey(op.Key[:0], after, r.key), len(op.Key))
	}
}

// HasExpired reports whether [Store.DropExpired] has something to do.
func (s *Store) HasExpired(beforeMS int64) (bool, error) {
	due, err := s.firstExpired([]byte{kindExpiry}, beforeMS, 1)
	return len(due) > 0, err
}

// DropExpired drops the values of the keys and hints of which all had expired before a
// time, Unix milliseconds: all that are there when it is called, but where none has 128
// bytes, which go with their keys. To the replicas' comparison the
// objects stay what they were. It calls each after every 128 keys at most, holding
// nothing of the store; with an error of each it ends, and answers that.
//
// No clock by which a value is read may be behind that time: it would not be found
// any more, here or where this object is merged with another.
//
// The errors are [ErrDiskFull], [ErrCorrupt] and [ErrClosed]. Damage does not keep it
// from the other keys. Like [Store.Purge] it works on a full disk.
func (s *Store) DropExpired(beforeMS int64, each func(keys int) error) error {
	var damage error
	for start := []byte{kindExpiry}; ; {
		due, err := s.firstExpired(start, beforeMS, dropExpiredRows)
		if err != nil || len(due) == 0 {
			return errors.Join(err, damage)
		}
		for _, key := range due {
			switch err := s.dropExpired(key, beforeMS); {
			case errors.Is(err, ErrCorrupt):
				damage = err
			case err != nil:
				return err
			}
		}
		if err := each(len(due)); err != nil {
			return err
		}
		start = append(due[len(due)-1], 0) // the first key that is greater
	}
}

// firstExpired gives the keys of the first expiry rows from a key on, of those before
// a time.
func (s *Store) firstExpired(start []byte, beforeMS int64, most int) (keys [][]byte, err error) {
	if !s.gate.enter() {
		return nil, ErrClosed
	}
	defer s.gate.leave()
	end := appendExpiryKey(nil, max(beforeMS, 0), nil)
	if bytes.Compare(start, end) >= 0 {
		return nil, nil
	}
	it, err := s.db.NewIter(rangeOptions(start, end))
	if err != nil {
		return nil, wrap("looking for expired values", err)
	}
	for ok := it.First(); ok && len(keys) < most; ok = len(keys) < most && it.Next() {
		keys = append(keys, bytes.Clone(it.Key()))
	}
	return keys, wrap("looking for expired values", it.Close())
}

// dropExpired drops what has expired in the row that an expiry row tells of. The
// expiry row goes too, if only because the row is not what it was: a partition is
// dropped without them.
func (s *Store) dropExpired(expiryKey []byte, beforeMS int64) error {
	r, err := s.lockExpiring(expiryKey[min(expiryBytes, len(expiryKey)):])
	if err != nil {
		return err
	}
	defer s.release(r)
	if r.old.DropAtMS() != int64(binary.BigEndian.Uint64(expiryKey[1:])) {
		if err := s.mayDelete(); err != nil {
			return err
		}
		b := s.db.NewBatch()
		_ = b.Delete(expiryKey, nil) // fails for indexed batches alone
		s.applyLazily(b)
		return nil
	}
	next := r.old.DropExpired(beforeMS)
	b, size, change, err := s.prepare(r, next)
	if err != nil {
		return err
	}
	s.applied(r, s.applyLazily(b), change)
	s.garbage.add(r.garbageOf(), int64(r.old.size-size))
	s.counts.expired.Add(1)
	return nil
}

// lockExpiring locks the data row or the hint row of a key.
func (s *Store) lockExpiring(rowKey []byte) (*row, error) {
	if len(rowKey) > 0 && rowKey[0] == kindHint {
		target, ref, err := parseHintKey(rowKey)
		if err != nil {
			return nil, err
		}
		return s.lockHint(target, ref)
	}
	ref, err := parseDataKey(rowKey)
	if err != nil {
		return nil, fmt.Errorf("expiry of a row: %w", err)
	}
	return s.lock(ref)
}
