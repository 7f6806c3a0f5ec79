package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// MaxOperationBytes bounds the record of an operation.
const MaxOperationBytes = 4 << 10

// UpdateOperations changes what is kept of some operations on a key in one atomic
// step. change gets the record of each by its place in ops, nil if there is none, and
// gives the new one; nil leaves it as it is. It runs under the key's lock and must
// call no method of the store. The records are as durable as puts once wait has
// returned nil, and in the log before whatever is written later. They may be written
// on a full disk, down to the reserve, as deletes. Below that the error is [ErrDiskFull]
// if change would have changed any, and nothing was: what is there can always be read, as
// others have to hear from such a node what it has not counted.
func (s *Store) UpdateOperations(ref object.Ref, ops []uint64, change func(i int, record []byte) []byte) (wait func() error, err error) {
	if !s.gate.enter() {
		return nil, ErrClosed
	}
	defer s.gate.leave()
	hash := nameHash(appendDataKey(nil, ref))
	if err := s.checkRef(ref, hash); err != nil {
		return nil, err
	}
	stripe := &s.stripes[hash%stripeCount]
	stripe.mu.Lock()
	defer stripe.mu.Unlock()
	b := s.db.NewBatch()
	for i, op := range ops {
		key := appendOperationKey(nil, ref, op)
		record, err := s.operation(key)
		if err == nil {
			if record = change(i, record); len(record) > MaxOperationBytes {
				err = fmt.Errorf("%w: a record of %d bytes, at most %d", ErrInvalid, len(record), MaxOperationBytes)
			}
		}
		if err != nil {
			_ = b.Close() // it only gives back memory
			return nil, s.lost(ref.Partition, err)
		}
		if record != nil {
			_ = b.Set(key, record, nil) // fails for indexed batches alone
		}
	}
	if b.Empty() {
		_ = b.Close()
		return s.waitFor(stripe.last), nil
	}
	if err := cmp.Or(s.intercept(CallWriteOperations, ref), s.mayDelete()); err != nil {
		_ = b.Close()
		return nil, err
	}
	seq, wait := s.apply(b)
	if seq > 0 {
		stripe.last = seq
	}
	return wait, nil
}

// operation reads a record, with memory of its own.
func (s *Store) operation(key []byte) ([]byte, error) {
	value, closer, err := s.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, wrap("reading an operation", err)
	}
	value = bytes.Clone(value)
	return value, wrap("reading an operation", closer.Close())
}

// ScanOperations ranges over the records of a partition behind one, in an order of
// their own, from the first for the zero value. The first error ends it.
func (s *Store) ScanOperations(partition uint32, after object.Operation) iter.Seq2[object.Operation, error] {
	start, end := partitionRange(kindOperation, partition)
	if after.Ref != (object.Ref{}) {
		start = append(appendOperationKey(nil, after.Ref, after.Tag), 0)
	}
	return func(yield func(object.Operation, error) bool) {
		s.scan(partition, start, end, func(key, record []byte) error {
			ref, tag, err := parseOperationKey(key)
			if err != nil {
				return err
			}
			if !yield(object.Operation{Ref: ref, Tag: tag, Record: bytes.Clone(record)}, nil) {
				return errStop
			}
			return nil
		}, func(err error) { yield(object.Operation{}, err) })
	}
}

// pruneRows is how many records are deleted at a time.
const pruneRows = 512

// PruneOperations deletes the records of a partition that stale says so of. It may
// read the store, and may be asked about one twice. After a crash some may be there
// again.
func (s *Store) PruneOperations(partition uint32, stale func(ref object.Ref, op uint64, record []byte) bool) error {
	if err := checkPartitionNumber(partition); err != nil {
		return err
	}
	start, end := partitionRange(kindOperation, partition)
	for start != nil {
		var keys, records [][]byte
		var failure error
		from := start
		start = nil
		s.scan(partition, from, end, func(key, record []byte) error {
			ref, op, err := parseOperationKey(key)
			if err != nil {
				return err
			}
			if stale(ref, op, record) {
				keys, records = append(keys, bytes.Clone(key)), append(records, bytes.Clone(record))
			}
			if len(keys) == pruneRows {
				start = append(bytes.Clone(key), 0)
				return errStop
			}
			return nil
		}, func(err error) { failure = err })
		if failure != nil {
			return failure
		}
		if err := s.deleteOperations(keys, records); err != nil {
			return err
		}
	}
	return nil
}

// deleteOperations deletes the records that are still as they were seen.
func (s *Store) deleteOperations(keys, records [][]byte) error {
	if !s.gate.enter() {
		return ErrClosed
	}
	defer s.gate.leave()
	if err := s.stuck(); err != nil {
		return err
	}
	for i, key := range keys {
		stripe := &s.stripes[nameHash(key[:len(key)-tagBytes])%stripeCount]
		stripe.mu.Lock()
		now, err := s.operation(key)
		if err == nil && bytes.Equal(now, records[i]) {
			b := s.db.NewBatch()
			_ = b.Delete(key, nil) // fails for indexed batches alone
			s.applyLazily(b)
		}
		stripe.mu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}
