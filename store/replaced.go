package store

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// A frozen or separated node can hold an attempt at a put whose other attempt has long been
// replaced. The key's list of replaced puts ([object.Replaced]) is short, so each entry that leaves
// the list gets a row of its own. The rows are not replicated. If one replica recognizes a late
// attempt and supersedes it, the others follow when they merge with that replica.

const (
	// attemptSpanMS is the longest time between two attempts at a put that are recognized as one.
	// Rows are grouped into periods of this length by the put's timestamp, so that one range
	// deletion removes a period.
	attemptSpanMS = 31 * 60 * 1000
	// replacedKeyBytes is the length of a row's key: the kind, the period and a hash.
	replacedKeyBytes = 1 + 4 + 8
)

func appendReplacedPeriod(dst []byte, ms int64) []byte {
	return binary.BigEndian.AppendUint32(append(dst, kindReplaced), uint32(max(0, ms)/attemptSpanMS))
}

// appendReplacedKey appends the key of the row for a put to r. A put and its rewrites share a row.
func appendReplacedKey(dst []byte, r *row, op object.OpID, ms int64) []byte {
	return binary.BigEndian.AppendUint64(appendReplacedPeriod(dst, ms), r.hash^xxhash.Sum64(op[:object.OpPrefixBytes]))
}

// saveEvicted adds a row to b for each recent put that r or the received object knew of, and that
// next has forgotten.
func saveEvicted(b *pebble.Batch, r *row, next object.Object) {
	if !next.MayHaveEvicted() {
		return
	}

	var newestMS int64
	for i := range next.Siblings {
		newestMS = max(newestMS, next.Siblings[i].ModifiedMS)
	}

	save := func(op object.OpID, ms int64) {
		if _, known := next.FindOp(op); !known && ms >= newestMS-2*attemptSpanMS {
			var key [replacedKeyBytes]byte
			_ = b.Set(appendReplacedKey(key[:0], r, op, ms), op[object.OpPrefixBytes:], nil) // b has no index
		}
	}

	for _, o := range [...]object.Object{r.old.Object, r.received} {
		for _, replaced := range o.Replaced {
			save(replaced.Op, replaced.ModifiedMS)
		}
		for i := range o.Siblings {
			if s := &o.Siblings[i]; s.Attempt != object.AttemptOnly {
				save(s.Op, s.ModifiedMS)
			}
		}
	}
}

// findReplaced returns the ID under which the put of sib, or a rewrite of it, was replaced in r. It
// treats an unreadable row as absent, which can only leave an extra sibling.
func (s *Store) findReplaced(r *row, sib *object.Sibling) (op object.OpID, found bool) {
	for _, replaced := range r.old.Replaced {
		if replaced.Op.IsSamePut(sib.Op) {
			return replaced.Op, true
		}
	}
	if !r.old.MayHaveEvicted() {
		return op, false
	}

	for _, offsetMS := range [...]int64{0, -attemptSpanMS, attemptSpanMS} {
		if suffix, closer, err := s.db.Get(appendReplacedKey(nil, r, sib.Op, sib.ModifiedMS+offsetMS)); err == nil {
			op = sib.Op
			copy(op[object.OpPrefixBytes:], suffix)
			_ = closer.Close() // only releases memory
			return op, true
		}
	}

	return op, false
}

// dropLateAttempts returns next, the result of a merge into r, without the new siblings whose puts
// r has already replaced. It always leaves a sibling.
func (s *Store) dropLateAttempts(r *row, next object.Object) object.Object {
	for i := len(next.Siblings) - 1; i >= 0 && len(next.Siblings) > 1; i-- {
		sib := &next.Siblings[i]
		if sib.Attempt == object.AttemptOnly || r.old.Vector.Covers(sib.Dot) {
			continue
		}

		if op, found := s.findReplaced(r, sib); found && isSurplus(sib, op != sib.Op, r.old.Object, next) {
			next.Siblings = slices.Delete(next.Siblings, i, i+1)
		}
	}

	return next
}

// isSurplus reports whether late, whose put old has replaced, may be dropped from next. It must
// stay if it may have superseded a value of old. Two rewrites can each find that the other's put
// was replaced, so a rewrite must also be older than all those values.
func isSurplus(late *object.Sibling, isRewrite bool, old, next object.Object) bool {
	var survivors, newer int
	for i := range next.Siblings {
		if s := &next.Siblings[i]; old.Vector.Covers(s.Dot) {
			survivors++
			if s.ModifiedMS > late.ModifiedMS {
				newer++
			}
		}
	}

	if isRewrite {
		return newer == len(old.Siblings) && newer > 0
	}
	return survivors == len(old.Siblings) || len(next.Siblings) > survivors+1
}

// isReplacedRetry reports whether sib is a retry of a put that r has replaced.
func (s *Store) isReplacedRetry(r *row, sib *object.Sibling) bool {
	if sib.Attempt != object.AttemptRetry {
		return false
	}

	op, found := s.findReplaced(r, sib)
	return found && op == sib.Op
}

// ForgetReplaced deletes the records of replaced puts that were written more than an hour before
// nowMS, in Unix milliseconds. It may keep a record for another half hour. It can fail with
// [ErrDiskFull], [ErrCorrupt] or [ErrClosed].
func (s *Store) ForgetReplaced(nowMS int64) error {
	if !s.gate.enter() {
		return ErrClosed
	}
	defer s.gate.leave()

	start, end := []byte{kindReplaced}, appendReplacedPeriod(nil, nowMS-2*attemptSpanMS)
	it, err := s.db.NewIter(rangeOptions(start, end))
	if err != nil {
		return wrap("reading replaced puts", err)
	}

	isDue := it.First()
	if err := it.Close(); err != nil || !isDue {
		return wrap("reading replaced puts", err)
	}
	if err := s.admitDelete(); err != nil {
		return err
	}

	b := s.db.NewBatch()
	_ = b.DeleteRange(start, end, nil) // can fail only for an indexed batch
	s.applyNoSync(b)
	return nil
}
