package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/datatype"
	"starling/store/object"
)

// Other replicas cannot supply hints, journal entries, or writes that never reached a quorum, and
// may be unable to supply operation records. If a read error hides such rows, a repair sets their
// key range aside: it lists the range beside the rereadable keys of its checkpoint (see reread.go).
// Unlike lost keys, the affected keys can still be read and written.
//
// A row that is set aside arrives late, like an undelivered hint. It must likewise keep all nodes
// from purging the key's tombstone, and from forgetting that the key's bucket was dropped.

var errSetAside = fmt.Errorf("%w: rows were set aside because the disk cannot read them at present", ErrCorrupt)

// keyRange returns the range that contains only key.
func keyRange(key []byte) gap { return gap{key, append(bytes.Clone(key), 0)} }

func partitionRows(kind byte, partition uint32) gap {
	start, end := partitionRange(kind, partition)
	return gap{start, end}
}

func (g gap) overlaps(o gap) bool {
	start, end := intersect(g, o)
	return bytes.Compare(start, end) < 0
}

// mayHoldHints reports whether g may contain a hint for a key in the given range of data rows.
func (g gap) mayHoldHints(data gap) bool {
	if g.start[0] != kindHint {
		return false
	}
	if len(g.start) <= targetBytes || !bytes.HasPrefix(g.end, g.start[:1+targetBytes]) {
		return true // g may contain all hints of an unknown target
	}

	prefix := g.start[:1+targetBytes]
	return g.overlaps(gap{slices.Concat(prefix, data.start[1:]), slices.Concat(prefix, data.end[1:])})
}

// hasSetAside reports whether any range that is set aside satisfies matches.
func (s *Store) hasSetAside(matches func(gap) bool) bool {
	l := s.rereadable.Load()
	return l != nil && slices.ContainsFunc(l.setAside, matches)
}

// MayReread reports whether [Store.RereadLostKeys] might restore a version of a key, or a hint for
// the key. No node may purge or prune such a key.
func (s *Store) MayReread(ref object.Ref) bool {
	l := s.rereadable.Load()
	if l == nil {
		return false
	}

	row := keyRange(appendDataKey(nil, ref))
	return l.covers(ref, true) || s.hasSetAside(func(g gap) bool { return g.overlaps(row) || g.mayHoldHints(row) })
}

// HasSetAsideRows reports whether a read error hides rows that may concern a partition, apart from
// [Store.LostKeys]. The rows are kept until [Store.RereadLostKeys] has restored them, or
// [Store.AcceptLostKeys] is called.
func (s *Store) HasSetAsideRows(partition uint32) bool {
	data, operations := partitionRows(kindData, partition), partitionRows(kindOperation, partition)
	return s.hasSetAside(func(g gap) bool {
		return g.overlaps(data) || g.overlaps(operations) || g.mayHoldHints(data) || g.start[0] == kindJournal
	})
}

// HasSetAsideHints reports whether [Store.RereadLostKeys] might restore a hint.
func (s *Store) HasSetAsideHints() bool { return s.hasSetAside(allHints.overlaps) }

// mayLackOperations reports whether operation records in g may have been set aside. Treating such a
// record as absent could make a retry count twice. The files of unreadable.go are exempt, because a
// node that reports a [Store.LogLoss] copies the records from the other owners.
func (s *Store) mayLackOperations(g gap) bool {
	l := s.inCheckpoints.Load()
	return l != nil && slices.ContainsFunc(l.setAside, g.overlaps)
}

// CheckOperations returns [ErrCorrupt] if [Store.ScanOperations] may omit records of a partition,
// because they were set aside.
func (s *Store) CheckOperations(partition uint32) error {
	if s.mayLackOperations(partitionRows(kindOperation, partition)) {
		return errSetAside
	}
	return s.intercept(CallCheckOperations, object.Ref{Partition: partition})
}

// checkedOperation is like operation, but fails if the record may have been set aside.
func (s *Store) checkedOperation(key []byte) ([]byte, error) {
	isSetAside := func() bool { return s.HasRereadableKeys() && s.mayLackOperations(keyRange(key)) }

	wasSetAside := isSetAside()
	record, err := s.operation(key)
	if record == nil && err == nil && (wasSetAside || isSetAside()) {
		return nil, errSetAside
	}
	return record, err
}

// addRereadableBuckets adds the buckets of the rereadable keys to names. It fails if rows of
// unknown buckets may return.
func (s *Store) addRereadableBuckets(names map[string]bool) error {
	named, unnamed := s.rereadable.Load().list()
	for _, ref := range named {
		names[ref.Bucket] = true
	}

	if len(unnamed) > 0 || s.hasSetAside(func(g gap) bool { return g.start[0] != kindJournal }) {
		return errSetAside
	}
	return nil
}

// setAside keeps the current rows of some ranges in a new checkpoint. The caller must hold metaMu,
// unless the store is being opened, and must commit b and then copy the records.
func (s *Store) setAside(b *pebble.Batch, ranges []gap) error {
	if len(ranges) == 0 {
		return nil
	}

	dir, err := s.createCheckpoint(ranges)
	if err != nil {
		return err
	}

	added := newLostKeys()
	added.setAside = ranges
	return s.extendLostKeys(b, rereadRecordPrefix+dir, added)
}

// restoreRange merges the readable rows at both ends of g. It returns the range that remains, if
// any, with an error.
func (r rereader) restoreRange(ctx context.Context, g gap) (*gap, error) {
	if g.start[0] == kindJournal {
		if err := r.restoreJournal(ctx, g); err != nil {
			return &g, err
		}
		return nil, nil
	}

	rest, err := visitAroundDamage(r.db, g, func(key, value []byte) error {
		return errors.Join(ctx.Err(), r.restoreRow(key, value))
	})
	if rest != nil && err == nil {
		err = errSetAside
	}
	return rest, err
}

// restoreRow merges a data row, a hint or an operation record, unless its bucket was dropped.
func (r rereader) restoreRow(key, value []byte) (err error) {
	var ref object.Ref
	var tag uint64
	switch key[0] {
	case kindHint:
		_, ref, err = parseHintKey(key)
	case kindOperation:
		ref, tag, err = parseOperationKey(key)
	default:
		ref, err = parseDataKey(key)
	}

	switch {
	case err != nil || r.isDropped(ref.Bucket):
		return err
	case key[0] == kindOperation:
		return r.s.mergeOperation(ref, tag, value)
	}
	return r.s.mergeRow(key, bytes.Clone(value))
}

// mergeOperation merges an encoded record into the current record of an operation.
func (s *Store) mergeOperation(ref object.Ref, tag uint64, encoded []byte) error {
	old, err := datatype.DecodeRecord(encoded)
	if err != nil {
		return err
	}

	_, err = s.updateOperations(ref, []uint64{tag}, s.operation, func(_ int, record []byte) []byte {
		current, _ := datatype.DecodeRecord(record) // a malformed record is replaced
		return current.Merge(old).Append(nil)
	})
	return err
}

// restoreJournal undoes a trim by salvageJournals. The bounds of g are the results of
// journal.keyAfter for the trim positions before and after that trim.
func (r rereader) restoreJournal(ctx context.Context, g gap) error {
	s := r.s
	if s.hasSetAside(func(next gap) bool { return bytes.Equal(next.start, g.end) }) {
		return errSetAside // a later trim must be undone first
	}

	// The entries are obsolete once the journal has been trimmed further, or has been replaced.
	bucket, _, _ := bytes.Cut(g.start[1:], []byte{0})
	unlessObsolete := func(change func(*journal)) error {
		return s.withJournalsLocked(func() error {
			j := s.journalOf(string(bucket))
			if j == nil || !bytes.Equal(j.keyAfter(j.state.Trimmed), g.end) {
				return errStop
			}
			change(j)
			return ctx.Err()
		})
	}

	if err := unlessObsolete(func(*journal) {}); err != nil {
		return ignoreStop(err)
	}

	// Read all entries first, so that attempts on a lasting error do not keep rewriting them.
	err := r.visit(g, func(_, _ []byte) error { return ctx.Err() })
	if err == nil {
		err = r.visit(g, func(key, value []byte) error {
			return unlessObsolete(func(*journal) {
				b := s.db.NewBatch()
				_ = b.Set(key, value, nil) // can fail only for an indexed batch
				s.applyNoSync(b)
			})
		})
	}

	if err == nil {
		err = unlessObsolete(func(j *journal) {
			j.updateState(func(state *journalState) { state.Trimmed = positionOf(g.start[:len(g.start)-1]) })
			s.saveJournals(s.db.NewBatch())
		})
	}
	return ignoreStop(err)
}
