package store

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/base"
	"starling/store/internal/keys"
	"starling/store/object"
)

// A node that has not verified its clock still accepts deletes in buckets that keep siblings, so a
// tombstone's timestamp may lie arbitrarily far in the future. The candidate row of such a
// postdated tombstone holds the time at which this store received it, and the purge counts the
// tombstone's age from then. That time follows the delete, so the age is never overestimated.
//
// The timestamp may also lie in the past, and an early purge would let a retried put restore the
// key. The store therefore distrusts an old timestamp in three cases: the object records a put that
// may be retried, the timestamp precedes the state that the tombstone replaces, or the time was
// unknown on arrival. One owner that distrusts the timestamp is enough to delay the purge. A
// correct tombstone that arrives late, as in a bootstrap, may thus wait for the minimum age again.

const (
	// maxSkewMS is how far a timestamp may differ from this node's time before it can count as
	// wrong. The nodes that know the time differ by at most this much.
	maxSkewMS = 60_000
	// undatedMS is the due time of a tombstone that arrived while the time was unknown. It makes
	// the next scan visit the key, and [Store.DeadSinceMS] then replaces it.
	undatedMS = minTimeMS + 1
)

// isAgingTombstone reports whether the timestamp of a tombstone may decide when the object is
// purged. Garbage occurs only in modes whose writes need a verified clock.
func (s purgeStatus) isAgingTombstone() bool {
	return s.hasTombstone && !s.hasGarbage && undatedMS < s.deleteMS && s.deleteMS < maxTimeMS
}

// datedAt returns the status of an object whose tombstones age from ms. A candidate row holds only
// one time, so a corrected time also postpones pruning.
func (s purgeStatus) datedAt(ms int64) purgeStatus {
	if ms != undatedMS {
		ms = max(ms, s.expiresMS)
	}
	if ms != s.deleteMS {
		s.deleteMS, s.pruneMS = ms, maxTimeMS
	}
	return s
}

// clock reads [Options].Now, and remembers since when the time has been known.
type clock struct {
	now     func() time.Time
	knownMS atomic.Int64 // when nowMS first found the time known, or 0 while it is unknown
}

// nowMS returns the time in Unix milliseconds, or 0 if it is unknown.
func (c *clock) nowMS() int64 {
	nowMS := max(0, c.now().UnixMilli())
	if nowMS == 0 || c.knownMS.Load() == 0 {
		c.knownMS.Store(nowMS)
	}
	return nowMS
}

// dateOnArrival returns the status to record for an object that is stored now in the row r.
func (s *Store) dateOnArrival(r *row, o object.Object) purgeStatus {
	st := purgeStatusOf(o)
	if !st.isAgingTombstone() {
		return st
	}

	isNew := func(sib object.Sibling) bool { return sib.Tombstone && !r.old.Vector.Covers(sib.Dot) }

	switch nowMS := s.clock.nowMS(); {
	case st.deleteMS > nowMS+maxSkewMS:
		return st.datedAt(max(nowMS, undatedMS))
	case st.deleteMS < nowMS-maxSkewMS:
		if len(o.Replaced) > 0 && slices.ContainsFunc(o.Siblings, isNew) {
			return st.datedAt(nowMS)
		}
		if lastMS := min(s.lastWriteMS(r), nowMS); st.deleteMS < lastMS-maxSkewMS {
			return st.datedAt(lastMS)
		}
	}
	return st
}

// lastWriteMS returns the time of the latest write in r's old object, or maxTimeMS if it is
// unknown.
func (s *Store) lastWriteMS(r *row) (lastMS int64) {
	if !r.unlisted && purgeStatusOf(r.old.Object).isAgingTombstone() {
		switch dueMS, err := s.readDue(r.key); {
		case err != nil || dueMS == undatedMS:
			return maxTimeMS
		case dueMS > undatedMS:
			return dueMS
		}
	}

	for i := range r.old.Siblings {
		lastMS = max(lastMS, r.old.Siblings[i].ModifiedMS)
	}
	return lastMS
}

// DeadSinceMS returns the time, in Unix milliseconds, from which a purge counts the age of a key.
// That is [object.Object.DeadAtMS], unless the key has tombstones and a wrong clock may have
// dated them. It returns [math.MaxInt64] unless the object has the given hash.
func (s *Store) DeadSinceMS(ref object.Ref, hash uint64) (int64, error) {
	r, err := s.lock(ref)
	if err != nil {
		return maxTimeMS, err
	}
	defer s.release(r)

	if !r.hasHash(hash) {
		return maxTimeMS, nil
	}

	st := purgeStatusOf(r.old.Object)
	if !st.isAgingTombstone() {
		return st.deleteMS, nil
	}

	switch dueMS, err := s.readDue(r.key); {
	case err != nil:
		return maxTimeMS, s.losses.reportIfCorrupt(ref.Partition, err)
	case dueMS == maxTimeMS: // An unlisted promise has no candidate row.
		return st.deleteMS, nil
	case dueMS == minTimeMS: // The key awaits pruning, so its time was not corrected.
		return st.deleteMS, nil
	case dueMS > undatedMS:
		return dueMS, nil
	}

	// The tombstone arrived before the time became known.
	nowMS := s.clock.nowMS()
	arrivalMS := min(nowMS, s.clock.knownMS.Load())
	if arrivalMS == 0 {
		return maxTimeMS, nil
	}
	if st.deleteMS < arrivalMS-maxSkewMS || st.deleteMS > arrivalMS+maxSkewMS {
		st = st.datedAt(arrivalMS)
	}

	if s.engine.admitDelete() == nil {
		b := s.engine.db.NewBatch()
		setCandidate(b, r.key, st)
		s.engine.applyNoSync(b) // if a crash undoes this, the key is dated again
	}
	return st.deleteMS, nil
}

// readDue returns the time in a key's candidate row, or maxTimeMS if there is no such row.
func (s *Store) readDue(dataKey []byte) (int64, error) {
	value, closer, err := s.engine.db.Get(append([]byte{keys.KindCandidate}, dataKey[1:]...))
	if errors.Is(err, pebble.ErrNotFound) {
		return maxTimeMS, nil
	}
	if err != nil {
		return maxTimeMS, base.Wrap("reading a candidate row", err)
	}
	defer closer.Close()

	return decodeDue(value)
}
