package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/datatype"
	"starling/store/object"
)

// MaxOperationBytes is the maximum size of an operation record.
const MaxOperationBytes = datatype.MaxRecordBytes

// UpdateOperations atomically updates the records of the operations ops on a key. It calls change
// with each index into ops and the current record (nil for an unknown operation). change returns
// the new record, or nil to leave it unchanged. It runs under the key's lock and must not call the
// store.
//
// Once wait returns nil, the records are as durable as puts. They precede all later writes in the
// log. Like deletes, updates may use the disk reserve. If the reserve is exhausted and change
// modifies a record, UpdateOperations writes nothing and returns [ErrDiskFull]. A call that changes
// no record succeeds even on a full disk, so that other nodes can still check which operations this
// node has applied.
func (s *Store) UpdateOperations(
	ref object.Ref, ops []uint64, change func(i int, record []byte) []byte,
) (wait func() error, err error) {
	return s.updateOperations(ref, ops, s.checkedOperation, change)
}

// updateOperations implements UpdateOperations. It obtains the current records from read.
func (s *Store) updateOperations(
	ref object.Ref, ops []uint64, read func(key []byte) ([]byte, error), change func(i int, record []byte) []byte,
) (wait func() error, err error) {
	if !s.gate.enter() {
		return nil, ErrClosed
	}
	defer s.gate.leave()

	hash := nameHash(appendDataKey(nil, ref))
	if err := s.checkRef(ref); err != nil {
		return nil, err
	}

	stripe := &s.stripes[hash%stripeCount]
	stripe.mu.Lock()
	defer stripe.mu.Unlock()

	b := s.db.NewBatch()
	for i, op := range ops {
		key := appendOperationKey(nil, ref, op)
		record, err := read(key)
		if err == nil {
			record = change(i, record)
			if len(record) > MaxOperationBytes {
				err = fmt.Errorf("%w: operation record has %d bytes, limit is %d",
					ErrInvalid, len(record), MaxOperationBytes)
			}
		}

		if err != nil {
			_ = b.Close() // only releases memory
			return nil, s.reportIfCorrupt(ref.Partition, err)
		}
		if record != nil {
			_ = b.Set(key, record, nil) // can fail only for an indexed batch
		}
	}

	if b.Empty() {
		_ = b.Close()
		return s.waitFor(stripe.last), nil
	}
	if err := cmp.Or(s.intercept(CallWriteOperations, ref), s.admitDelete()); err != nil {
		_ = b.Close()
		return nil, err
	}

	seq, wait := s.apply(b)
	if seq > 0 {
		stripe.last = seq
	}
	return wait, nil
}

// Operation returns the record of the operation op on a key, or nil if there is none. The record
// may not be durable yet. Operation can fail with [ErrCorrupt] or [ErrClosed].
func (s *Store) Operation(ref object.Ref, op uint64) ([]byte, error) {
	if !s.gate.enter() {
		return nil, ErrClosed
	}
	defer s.gate.leave()

	record, err := s.checkedOperation(appendOperationKey(nil, ref, op))
	return record, s.reportIfCorrupt(ref.Partition, err)
}

// operation returns a copy of the operation record at key, or nil if there is none.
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

// ScanOperations iterates over a partition's operation records in storage order, starting after the
// given one, or at the beginning for the zero value. Iteration stops at the first error.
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

const (
	// pruneRows is the number of records that PruneOperations examines between two pauses.
	pruneRows = 2048
	// pruneBatchRows limits the records that are deleted under one acquisition of a key's lock.
	pruneBatchRows = 32
)

// PruneOperations deletes the operation records of a partition for which stale returns true, unless
// they have changed since. It calls stale once for each record, in storage order. stale may read
// from the store. Some records may reappear after a crash.
//
// PruneOperations regularly calls pause with no locks or iterators held, and stops if it returns an
// error.
func (s *Store) PruneOperations(
	partition uint32, stale func(ref object.Ref, op uint64, record []byte) bool, pause func() error,
) error {
	if err := checkPartitionNumber(partition); err != nil {
		return err
	}

	start, end := partitionRange(kindOperation, partition)
	for start != nil {
		var rows []keyValue
		var failure error
		examined := 0
		from := start
		start = nil

		s.scan(partition, from, end, func(key, record []byte) error {
			ref, op, err := parseOperationKey(key)
			if err != nil {
				return err
			}
			if stale(ref, op, record) {
				rows = append(rows, keyValue{bytes.Clone(key), bytes.Clone(record)})
			}
			if examined++; examined == pruneRows {
				start = append(bytes.Clone(key), 0)
				return errStop
			}

			return nil
		}, func(err error) { failure = err })

		for failure == nil && len(rows) > 0 {
			rows, failure = s.deleteOperations(rows)
		}
		if failure != nil || examined == 0 {
			return failure
		}
		if err := pause(); err != nil {
			return err
		}
	}

	return nil
}

// deleteOperations deletes a batch of leading rows that share a lock, and returns the other rows.
// It keeps a row whose value has changed.
func (s *Store) deleteOperations(rows []keyValue) (rest []keyValue, err error) {
	if !s.gate.enter() {
		return nil, ErrClosed
	}
	defer s.gate.leave()

	if err := s.checkStalled(); err != nil {
		return nil, err
	}

	stripeOf := func(r keyValue) uint64 {
		ref, _, _ := parseOperationKey(r.key) // The scan has parsed it before.
		return nameHash(appendDataKey(nil, ref)) % stripeCount
	}

	stripe := stripeOf(rows[0])
	s.stripes[stripe].mu.Lock()
	defer s.stripes[stripe].mu.Unlock()

	b := s.db.NewBatch()
	for ; len(rows) > 0 && b.Count() < pruneBatchRows && stripeOf(rows[0]) == stripe; rows = rows[1:] {
		current, err := s.operation(rows[0].key)
		if err != nil {
			_ = b.Close() // only releases memory
			return nil, err
		}
		if bytes.Equal(current, rows[0].value) {
			_ = b.Delete(rows[0].key, nil) // can fail only for an indexed batch
		}
	}

	if b.Empty() {
		return rows, b.Close()
	}
	s.applyNoSync(b)
	return rows, nil
}
