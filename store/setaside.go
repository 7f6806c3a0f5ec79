package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/keys"
	"starling/store/object"
)

// Other replicas cannot supply hints, journal entries, or writes that never reached a quorum, and
// may be unable to supply idempotency records. If a read error hides such rows, a repair sets their
// key range aside: it lists the range beside the rereadable keys of its checkpoint (see reread.go).
// Unlike lost keys, the affected keys can still be read and written.
//
// A row that is set aside arrives late, like an undelivered hint. It must likewise keep all nodes
// from purging the key's tombstone, and from forgetting that the key's bucket was dropped.

var errSetAside = fmt.Errorf("%w: rows were set aside because the disk cannot read them at present", ErrCorrupt)

// keyRange returns the range that contains only key.
func keyRange(key []byte) gap { return gap{key, append(bytes.Clone(key), 0)} }

func partitionRows(kind byte, partition uint32) gap {
	start, end := keys.PartitionRange(kind, partition)
	return gap{start, end}
}

func (g gap) overlaps(o gap) bool {
	start, end := intersect(g, o)
	return bytes.Compare(start, end) < 0
}

// mayHoldHints reports whether g may contain a hint for a key in the given range of data rows.
func (g gap) mayHoldHints(data gap) bool {
	if g.start[0] != keys.KindHint {
		return false
	}
	if len(g.start) <= keys.TargetBytes || !bytes.HasPrefix(g.end, g.start[:1+keys.TargetBytes]) {
		return true // g may contain all hints of an unknown target
	}

	prefix := g.start[:1+keys.TargetBytes]
	return g.overlaps(gap{slices.Concat(prefix, data.start[1:]), slices.Concat(prefix, data.end[1:])})
}

// hasSetAside reports whether any range that is set aside satisfies matches.
func (lk *LostKeys) hasSetAside(matches func(gap) bool) bool {
	l := lk.rereadable.Load()
	return l != nil && slices.ContainsFunc(l.setAside, matches)
}

// MayReread reports whether [Repairer.RereadLostKeys] might restore a version of a key, or a hint
// for the key. No node may purge or prune such a key.
func (lk *LostKeys) MayReread(ref object.Ref) bool {
	l := lk.rereadable.Load()
	if l == nil {
		return false
	}

	row := keyRange(keys.AppendData(nil, ref))
	return l.covers(ref, true) || lk.hasSetAside(func(g gap) bool { return g.overlaps(row) || g.mayHoldHints(row) })
}

// HasSetAsideRows reports whether a read error hides rows that may concern a partition, apart from
// [LostKeys.List]. The rows are kept until [Repairer.RereadLostKeys] has restored them, or
// [LostKeys.Accept] is called.
func (lk *LostKeys) HasSetAsideRows(partition uint32) bool {
	data, records := partitionRows(keys.KindData, partition), partitionRows(keys.KindRecord, partition)
	return lk.hasSetAside(func(g gap) bool {
		return g.overlaps(data) || g.overlaps(records) || g.mayHoldHints(data) || g.start[0] == keys.KindJournal
	})
}

// HasSetAsideHints reports whether [Repairer.RereadLostKeys] might restore a hint.
func (lk *LostKeys) HasSetAsideHints() bool { return lk.hasSetAside(allHints.overlaps) }

// mayLackRecords reports whether idempotency records in g may have been set aside. Treating such a
// record as absent could make a retry count twice. The files of unreadable.go are exempt, because a
// node that reports a [Store.LogLoss] copies the records from the other owners.
func (lk *LostKeys) mayLackRecords(g gap) bool {
	l := lk.inCheckpoints.Load()
	return l != nil && slices.ContainsFunc(l.setAside, g.overlaps)
}

// addRereadableBuckets adds the buckets of the rereadable keys to names. It fails if rows of
// unknown buckets may return.
func (lk *LostKeys) addRereadableBuckets(names map[string]bool) error {
	named, unnamed := lk.rereadable.Load().list()
	for _, ref := range named {
		names[ref.Bucket] = true
	}

	if len(unnamed) > 0 || lk.hasSetAside(func(g gap) bool { return g.start[0] != keys.KindJournal }) {
		return errSetAside
	}
	return nil
}

// setAside keeps the current rows of some ranges in a new checkpoint. The caller must hold Meta.mu,
// unless the store is being opened, and must commit b and then copy the records.
func (lk *LostKeys) setAside(b *pebble.Batch, ranges []gap) error {
	if len(ranges) == 0 {
		return nil
	}

	dir, err := lk.createCheckpoint(ranges)
	if err != nil {
		return err
	}

	added := newLostList()
	added.setAside = ranges
	return lk.extend(b, rereadRecordPrefix+dir, added)
}

// restoreRange merges the readable rows at both ends of g. It returns the range that remains, if
// any, with an error.
func (r rereader) restoreRange(ctx context.Context, g gap) (*gap, error) {
	if g.start[0] == keys.KindJournal {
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

// restoreRow merges a data row, a hint or an idempotency record, unless its bucket was dropped.
func (r rereader) restoreRow(key, value []byte) (err error) {
	var ref object.Ref
	var tag uint64
	switch key[0] {
	case keys.KindHint:
		_, ref, err = keys.ParseHint(key)
	case keys.KindRecord:
		ref, tag, err = keys.ParseRecord(key)
	default:
		ref, err = keys.ParseData(key)
	}

	switch {
	case err != nil || r.isDropped(ref.Bucket):
		return err
	case key[0] == keys.KindRecord:
		return r.s.records.merge(ref, tag, value)
	}
	return r.s.repairer.mergeRow(key, bytes.Clone(value))
}

// restoreJournal undoes a trim by Journals.salvage. The bounds of g are the results of
// journal.keyAfter for the trim positions before and after that trim.
func (r rereader) restoreJournal(ctx context.Context, g gap) error {
	s := r.s
	if s.lost.hasSetAside(func(next gap) bool { return bytes.Equal(next.start, g.end) }) {
		return errSetAside // a later trim must be undone first
	}

	// The entries are obsolete once the journal has been trimmed further, or has been replaced.
	bucket, _, _ := bytes.Cut(g.start[1:], []byte{0})
	unlessObsolete := func(change func(*journal)) error {
		return s.journals.withLock(func() error {
			j := s.journals.find(string(bucket))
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
				b := s.engine.db.NewBatch()
				_ = b.Set(key, value, nil) // can fail only for an indexed batch
				s.engine.applyNoSync(b)
			})
		})
	}

	if err == nil {
		err = unlessObsolete(func(j *journal) {
			j.updateState(func(state *journalState) { state.Trimmed = positionOf(g.start[:len(g.start)-1]) })
			s.journals.save(s.engine.db.NewBatch())
		})
	}
	return ignoreStop(err)
}
