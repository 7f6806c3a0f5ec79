package store

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
	"starling/store/version"
)

// A frozen or separated node can hold an attempt at a put whose other attempt has long been
// replaced. The key's list of replaced puts ([object.Replaced]) is short, so each entry that leaves
// the list gets a row of its own. The rows are not replicated. If one replica recognizes a late
// attempt and supersedes it, the others follow when they merge with that replica.

const (
	// attemptSpanMS is the longest time between two attempts at a put that are always recognized.
	// Rows are grouped into periods of this length by the put's timestamp, so that one range
	// deletion removes a period.
	attemptSpanMS = 31 * 60 * 1000
	// ReplacedRetention is the minimum age of the records that [Store.ForgetReplaced] deletes.
	ReplacedRetention = 2 * attemptSpanMS * time.Millisecond
	// maxRecentPeriods limits the periods that a lookup tries apart from the neighbors of its own.
	// The retention spans three periods of a correct clock, and three of a wrong one.
	maxRecentPeriods = 6
	// replacedKeyBytes is the length of a row's key: the kind, the period and a hash.
	replacedKeyBytes = 1 + 4 + 8
	// replacedValueBytes is the length of its value: the put's timestamp, its rank and the end of
	// its ID.
	replacedValueBytes = 8 + 8 + len(object.OpID{}) - object.OpPrefixBytes
)

// periodOf returns the period that contains a time in Unix milliseconds.
func periodOf(ms int64) int64 { return max(0, ms) / attemptSpanMS }

func appendReplacedPeriod(dst []byte, period int64) []byte {
	return binary.BigEndian.AppendUint32(append(dst, keys.KindReplaced), uint32(period))
}

// appendReplacedKey appends the key of the row for a put to r. A put and its rewrites share a row.
func appendReplacedKey(dst []byte, r *row, op object.OpID, period int64) []byte {
	hash := r.hash ^ xxhash.Sum64(op[:object.OpPrefixBytes])
	return binary.BigEndian.AppendUint64(appendReplacedPeriod(dst, period), hash)
}

// A periodList holds the periods that have rows, in the order in which they received their first.
type periodList struct {
	mu      sync.Mutex
	periods []int64
}

// add appends period unless it is listed.
func (l *periodList) add(period int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if !slices.Contains(l.periods, period) {
		l.periods = append(l.periods, period)
	}
}

// removeBefore removes the periods that precede end.
func (l *periodList) removeBefore(end int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.periods = slices.DeleteFunc(l.periods, func(period int64) bool { return period < end })
}

// appendCandidates appends the periods that may hold the record for an attempt in the given period.
// With correct clocks, the record is in that period or a neighbor. If a wrong clock has stamped
// either attempt, the record can be in any period, so the most recent ones are included too.
func (l *periodList) appendCandidates(dst []int64, period int64) []int64 {
	l.mu.Lock()
	defer l.mu.Unlock()

	for i, other := range slices.Backward(l.periods) {
		isNeighbor := period-1 <= other && other <= period+1
		if isNeighbor || i >= len(l.periods)-maxRecentPeriods {
			dst = append(dst, other)
		}
	}
	return dst
}

// loadReplacedPeriods lists the periods that have rows. It skips unreadable rows, as findReplaced
// does.
func (s *Store) loadReplacedPeriods() {
	it, err := s.engine.db.NewIter(keys.RangeOptions([]byte{keys.KindReplaced}, []byte{keys.KindReplaced + 1}))
	if err != nil {
		return
	}
	defer it.Close()

	for isValid := it.First(); isValid && len(it.Key()) == replacedKeyBytes; {
		period := int64(binary.BigEndian.Uint32(it.Key()[1:]))
		s.replacedPeriods.add(period)
		isValid = it.SeekGE(appendReplacedPeriod(nil, period+1))
	}
}

// saveEvicted adds a row to b for each recent put that r or the received object knew of, and that
// next has forgotten.
func (s *Store) saveEvicted(b *pebble.Batch, r *row, next object.Object) {
	if !next.MayHaveEvicted() {
		return
	}

	var newestMS int64
	for i := range next.Siblings {
		newestMS = max(newestMS, next.Siblings[i].ModifiedMS)
	}

	// A postdated sibling must not make the other puts look old.
	if nowMS := s.clock.nowMS(); nowMS > 0 {
		newestMS = min(newestMS, nowMS)
	}

	save := func(op object.OpID, ms int64, rank uint64) {
		if _, known := next.FindOp(op); !known && ms >= newestMS-2*attemptSpanMS {
			var key [replacedKeyBytes]byte
			var value [replacedValueBytes]byte
			binary.BigEndian.PutUint64(value[:], uint64(ms))
			binary.BigEndian.PutUint64(value[8:], rank)
			copy(value[16:], op[object.OpPrefixBytes:])

			period := periodOf(ms)
			s.replacedPeriods.add(period)
			_ = b.Set(appendReplacedKey(key[:0], r, op, period), value[:], nil) // can fail only for an indexed batch
		}
	}

	// The records are saved last, because they have the exact ranks.
	objects := [...]object.Object{r.old.Object, r.received}
	for _, o := range objects {
		for i := range o.Siblings {
			if sib := &o.Siblings[i]; sib.Attempt != object.AttemptOnly {
				save(sib.Op, sib.ModifiedMS, sib.RankIfRemoved())
			}
		}
	}

	for _, o := range objects {
		for _, replaced := range o.Replaced {
			save(replaced.Op, replaced.ModifiedMS, replaced.Rank)
		}
	}
}

// unlistedRecords returns the records that the put sib has made, and that may not have fit into
// next. seen is the put's context.
func unlistedRecords(old, next object.Object, seen version.Vector, sib *object.Sibling) []object.Replaced {
	records := old.ReplacedElsewhere(seen, sib)
	for i := range old.Siblings {
		s := &old.Siblings[i]
		if _, isListed := next.FindOp(s.Op); !isListed && seen.Covers(s.Dot) {
			records = sib.AppendSuperseded(records, *s)
		}
	}
	return records
}

// findReplaced returns the record of the put of sib, or of a rewrite of it, if r has replaced that
// put. It treats an unreadable row as absent, which can only leave an extra sibling.
func (s *Store) findReplaced(r *row, sib *object.Sibling) (record object.Replaced, found bool) {
	for _, record := range r.old.Replaced {
		if record.Op.IsSamePut(sib.Op) {
			return record, true
		}
	}
	if !r.old.MayHaveEvicted() {
		return record, false
	}

	var periods [3 + maxRecentPeriods]int64
	for _, period := range s.replacedPeriods.appendCandidates(periods[:0], periodOf(sib.ModifiedMS)) {
		stored, closer, err := s.engine.db.Get(appendReplacedKey(nil, r, sib.Op, period))
		if err != nil {
			continue
		}

		var value [replacedValueBytes]byte
		copy(value[:], stored)
		_ = closer.Close() // only releases memory

		record = object.Replaced{Op: sib.Op, ModifiedMS: int64(binary.BigEndian.Uint64(value[:]))}
		record.Rank = binary.BigEndian.Uint64(value[8:])
		copy(record.Op[object.OpPrefixBytes:], value[16:])
		return record, true
	}

	return record, false
}

// dropLateAttempts returns next, the result of a merge into r, without the new siblings whose puts
// r has already replaced. It always leaves a sibling.
func (s *Store) dropLateAttempts(r *row, next object.Object) object.Object {
	for i := len(next.Siblings) - 1; i >= 0 && len(next.Siblings) > 1; i-- {
		sib := &next.Siblings[i]
		if sib.Attempt == object.AttemptOnly || r.old.Vector.Covers(sib.Dot) {
			continue
		}

		if record, found := s.findReplaced(r, sib); found && isSurplus(sib, record, r.old.Object, next) {
			next.Siblings = slices.Delete(next.Siblings, i, i+1)
		}
	}

	return next
}

// WithoutLateAttempts returns o, the object of another replica, without the siblings that
// [Store.Merge] would drop as late attempts at replaced puts. If there are any, the result includes
// the stored object. It writes nothing, and can fail with [ErrInvalid], [ErrCorrupt] or
// [ErrClosed].
func (s *Store) WithoutLateAttempts(ref object.Ref, o object.Object) (object.Object, error) {
	r, err := s.lock(ref)
	if err != nil {
		return o, err
	}
	defer s.release(r)

	merged := object.Merge(r.old.Object, o)
	if kept := s.dropLateAttempts(r, merged); len(kept.Siblings) < len(merged.Siblings) {
		return r.detach(kept), nil
	}
	return o, nil
}

// isSurplus reports whether late, whose put has the given record in old, may be dropped from next.
//
// It must stay if it may have superseded a value that was written between the two attempts. A
// rewrite may have superseded any value. Two rewrites can also each find that the other's put was
// replaced, so a rewrite is dropped only in favor of newer values.
func isSurplus(late *object.Sibling, record object.Replaced, old, next object.Object) bool {
	isRewrite := record.Op != late.Op
	if !isRewrite && !record.Outranks(late) {
		return false
	}

	for i := range old.Siblings {
		s := &old.Siblings[i]
		survives := slices.ContainsFunc(next.Siblings, func(t object.Sibling) bool { return t.Dot == s.Dot })
		isNewer := s.ModifiedMS > late.ModifiedMS

		switch {
		case survives && isNewer:
		case isRewrite, !survives && !isNewer && s.ModifiedMS >= record.ModifiedMS:
			return false
		}
	}

	return len(old.Siblings) > 0
}

// isReplacedRetry reports whether sib is a retry of a put that r has replaced.
func (s *Store) isReplacedRetry(r *row, sib *object.Sibling) bool {
	if sib.Attempt != object.AttemptRetry {
		return false
	}

	record, found := s.findReplaced(r, sib)
	return found && record.Op == sib.Op
}

// ForgetReplaced deletes the records of replaced puts that were written more than an hour before
// nowMS, in Unix milliseconds. It may keep a record for another half hour. It can fail with
// [ErrDiskFull], [ErrCorrupt] or [ErrClosed].
func (s *Store) ForgetReplaced(nowMS int64) error {
	if !s.engine.gate.enter() {
		return ErrClosed
	}
	defer s.engine.gate.leave()

	firstKept := periodOf(nowMS - ReplacedRetention.Milliseconds())
	start, end := []byte{keys.KindReplaced}, appendReplacedPeriod(nil, firstKept)
	it, err := s.engine.db.NewIter(keys.RangeOptions(start, end))
	if err != nil {
		return base.Wrap("reading replaced puts", err)
	}

	isDue := it.First()
	if err := it.Close(); err != nil || !isDue {
		return base.Wrap("reading replaced puts", err)
	}
	if err := s.engine.admitDelete(); err != nil {
		return err
	}

	b := s.engine.db.NewBatch()
	_ = b.DeleteRange(start, end, nil) // can fail only for an indexed batch
	s.engine.applyNoSync(b)
	s.engine.countRangeDeletion(start, end)
	s.replacedPeriods.removeBefore(firstKept)
	return nil
}
