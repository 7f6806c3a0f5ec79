package store

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/object"
)

// A node that has not verified its clock still accepts deletes in buckets that keep siblings, so a
// tombstone's timestamp may lie arbitrarily far in the future. The candidate row of such a
// postdated tombstone holds the time at which this store received it, and the purge counts the
// tombstone's age from then. That time follows the delete, so the age is never overestimated.
//
// The timestamp may also lie in the past, and an early purge would let a retried put restore the
// key. Correct tombstones arrive late too, for example in a bootstrap, so the store distrusts an
// old timestamp in only two cases: it precedes the state that the tombstone replaces, or the time
// was unknown on arrival, as it is on the node that backdates a delete. One owner that distrusts
// the timestamp is enough to delay the purge.

const (
	// maxSkewMS is how far a timestamp may differ from this node's time before it can count as
	// wrong. The nodes that know the time differ by at most this much.
	maxSkewMS = 60_000
	// undatedMS is the due time of a tombstone that arrived while the time was unknown. It makes
	// the next scan visit the key, and [Store.DeadSinceMS] then replaces it.
	undatedMS = minTimeMS + 1
)

// isAgingTombstone reports whether the object is due at the timestamp of one of its tombstones.
func (s purgeStatus) isAgingTombstone() bool { return s.tombstones && s.dueMS() > undatedMS }

// nowMS returns the time in Unix milliseconds, or 0 if it is unknown.
func (s *Store) nowMS() int64 {
	nowMS := max(0, s.opts.Now().UnixMilli())
	if nowMS == 0 || s.timeKnownMS.Load() == 0 {
		s.timeKnownMS.Store(nowMS)
	}
	return nowMS
}

// dateOnArrival returns the status to record for an object that is stored now in the row r.
func (s *Store) dateOnArrival(r *row, st purgeStatus) purgeStatus {
	if !st.isAgingTombstone() {
		return st
	}

	switch nowMS := s.nowMS(); {
	case st.deleteMS > nowMS+maxSkewMS:
		st.deleteMS = max(nowMS, undatedMS)
	case st.deleteMS < nowMS-maxSkewMS:
		if lastMS := min(s.lastWriteMS(r), nowMS); st.deleteMS < lastMS-maxSkewMS {
			st.deleteMS = lastMS
		}
	}
	return st
}

// lastWriteMS returns the time of the latest write in r's old object, or maxTimeMS if it is
// unknown.
func (s *Store) lastWriteMS(r *row) (lastMS int64) {
	if !r.unlisted && purgeStatusOf(r.old.Object).isAgingTombstone() {
		if dueMS, err := s.readDue(r.key); err == nil && dueMS > undatedMS {
			return dueMS
		}
		return maxTimeMS
	}

	for i := range r.old.Siblings {
		lastMS = max(lastMS, r.old.Siblings[i].ModifiedMS)
	}
	return lastMS
}

// DeadSinceMS returns the time, in Unix milliseconds, from which a purge counts the age of a key.
// That is [object.Object.DeadAtMS], unless the key has only tombstones and a wrong clock may have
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
		return maxTimeMS, s.reportIfCorrupt(ref.Partition, err)
	case dueMS == maxTimeMS: // An unlisted promise has no candidate row.
		return st.deleteMS, nil
	case dueMS > undatedMS:
		return dueMS, nil
	}

	// The tombstone arrived before the time became known.
	nowMS := s.nowMS()
	arrivalMS := min(nowMS, s.timeKnownMS.Load())
	if arrivalMS == 0 {
		return maxTimeMS, nil
	}
	if st.deleteMS < arrivalMS-maxSkewMS || st.deleteMS > arrivalMS+maxSkewMS {
		st.deleteMS = arrivalMS
	}

	if s.admitDelete() == nil {
		b := s.db.NewBatch()
		setCandidate(b, r.key, st)
		s.applyNoSync(b) // if a crash undoes this, the key is dated again
	}
	return st.deleteMS, nil
}

// readDue returns the time in a key's candidate row, or maxTimeMS if there is no such row.
func (s *Store) readDue(dataKey []byte) (int64, error) {
	value, closer, err := s.db.Get(append([]byte{kindCandidate}, dataKey[1:]...))
	if errors.Is(err, pebble.ErrNotFound) {
		return maxTimeMS, nil
	}
	if err != nil {
		return maxTimeMS, wrap("reading a candidate row", err)
	}
	defer closer.Close()

	return decodeDue(value)
}
