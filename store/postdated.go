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

const (
	// maxLeadMS is how far a timestamp may be ahead of this node's time before it counts as
	// postdated. The nodes that know the time differ by at most this much.
	maxLeadMS = 60_000
	// undatedMS is the due time of a tombstone that arrived while the time was unknown. It makes
	// the next scan visit the key, and [Store.DeadSinceMS] then replaces it.
	undatedMS = minTimeMS + 1
)

// isAgingTombstone reports whether the object is due at the timestamp of one of its tombstones.
func (s purgeStatus) isAgingTombstone() bool { return s.tombstones && s.dueMS() > undatedMS }

// dateOnArrival returns the status to record for an object that is stored now.
func (s *Store) dateOnArrival(st purgeStatus) purgeStatus {
	if !st.isAgingTombstone() {
		return st
	}
	if nowMS := s.nowMS(); st.deleteMS > nowMS+maxLeadMS {
		st.deleteMS = max(nowMS, undatedMS)
	}
	return st
}

// DeadSinceMS returns the time, in Unix milliseconds, from which a purge counts the age of a key.
// That is [object.Object.DeadAtMS], or the time of arrival if the key has only tombstones and they
// were dated in the future. It returns [math.MaxInt64] unless the object has the given hash.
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

	dueMS, err := s.readDue(r.key)
	if err != nil || dueMS > undatedMS {
		return min(dueMS, st.deleteMS), s.reportIfCorrupt(ref.Partition, err)
	}

	if dated := s.dateOnArrival(st); dated.deleteMS != undatedMS && s.admitDelete() == nil {
		b := s.db.NewBatch()
		setCandidate(b, r.key, dated)
		s.applyNoSync(b) // if a crash undoes this, the key is dated again
		return dated.deleteMS, nil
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
