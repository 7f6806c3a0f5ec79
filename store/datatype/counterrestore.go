package datatype

import (
	"math"
	"slices"

	"starling/store/object"
)

// restoredLane is the lane of a share that holds everything that was counted in one backed-up
// bucket. The share takes its actor and seq from [Origin.Dot], so the share of a later backup
// replaces the share of an earlier one.
const restoredLane = 1 << 32

// correctionActor owns the share in which a restore stores its correction, which is the difference
// between the backed-up count and the sum of all other shares. Concurrent restores, for example at
// two linked sites, write the same share, so a merge keeps only one of their corrections.
//
// A correction is right only as long as the tally includes the increments that it was computed
// from. Two rules ensure this. Each version of a share extends the earlier ones (see
// counterdelete.go), and a tally with a correction never drops a share (see
// [tally.withReplacedShares]).
const correctionActor = math.MaxUint64

// replacedLanes is the first of the lanes to which [tally.withReplacedShares] moves shares.
const replacedLanes = 1 << 63

// Restore sets the counter to its backed-up value. It merges the backed-up shares into the stored
// ones, and then corrects the remaining difference. Restoring only the old per-actor totals would
// not work, because a merge with any concurrent increment would replace them with their newer
// versions.
func (c counter) Restore(r Restoration) []object.Sibling {
	if len(r.Live) == 0 {
		return c.Base.Restore(r)
	}

	saved, newest, others, ok := tallyOf(r.Saved, r.NowMS)
	if !ok {
		return others
	}

	t, _, _, _ := tallyOf(r.Stored, r.NowMS)
	t = mergeTallies(t, restoredShares(r))
	if t, ok = t.correctedTo(saved.count(), r.revivable(saved), r.NowMS); !ok {
		t = saved
	}

	newest.Value = t.withResetMark(r.Stored, r.NowMS).append(nil) // The bucket may be linked.
	return append(others, newest)
}

// revivable returns the backed-up shares that a concurrent increment could bring back. It returns
// nil for the backup of another bucket, whose actors have never written to this bucket.
func (r Restoration) revivable(saved tally) tally {
	if r.Origin.IsForeign() {
		return nil
	}

	// A backed-up share may be an old version, so it must be closed (see counterdelete.go). After a
	// purge, the version vector no longer records the actor's later writes, and the share could
	// appear to be open. All writes have even sequence numbers, so an odd seq closes the share and
	// still sorts before its next version.
	closed := slices.Clone(saved)
	for i := range closed {
		closed[i].seq |= 1
	}

	return closed
}

// correctedTo returns the merge of t and the backed-up tally saved, with a new correction that
// makes the count equal want. It returns false if the correction would overflow.
//
// The shares of saved are needed if t has lost them to a delete. Suppose that a counter of 100 is
// deleted and restored. A replica that has missed the delete then adds 1, which brings the share
// back with a sum of 101. That version replaces the backed-up share. If the 100 were part of the
// correction instead, the count would be 201.
func (t tally) correctedTo(want sum, saved tally, nowMS int64) (tally, bool) {
	t = mergeTallies(t, saved).withReplacedShares(t).withReplacedShares(saved)
	c := share{actor: correctionActor, lane: 1, since: uint64(max(1, nowMS))}
	if previous := t.correction(); previous != nil {
		c.since = max(c.since, previous.since+1)
	}

	// A merge must order two different corrections from the same millisecond, so seq includes a
	// hash.
	c.seq = c.since + uint64(actorOf(t.append(nil), want.append(nil)))>>2
	t = mergeTallies(t, tally{c})
	var fits bool
	t.correction().direct, fits = difference(want, t.count())
	return t, fits
}

// correction returns the share of [correctionActor] in t, or nil if t has not been restored.
func (t tally) correction() *share {
	if i, found := slices.BinarySearchFunc(t, share{actor: correctionActor, lane: 1}, byActor); found {
		return &t[i]
	}
	return nil
}

// hasDependentShare reports whether the sum of some share is right only together with the other
// shares of t, so that a merge must not drop any of them. That is true of a correction. It is also
// true once an increment in doubt has been compacted, because that increment then counts in only
// one of the shares that have applied it. A share holds increments in doubt if s.lane is even, and
// has been compacted if s.first is positive.
func (t tally) hasDependentShare() bool {
	return slices.ContainsFunc(t, func(s share) bool {
		return s.actor == correctionActor || s.lane%2 == 0 && s.first > 0
	})
}

// withReplacedShares returns t, which is a merge of old and other tallies, with the shares of old
// that the merge has dropped. A merge drops a share if its actor has started a new share in the
// same lane after a delete. The dropped share moves to a lane that is derived from its since, so
// that all replicas choose the same lane.
//
// Suppose that a restore rewinds a share of 600 to 100 with a correction of -500, while the share's
// actor deletes the counter and adds 1. The count must be 101, but would be -499 without the
// replaced share.
func (t tally) withReplacedShares(old tally) tally {
	for _, s := range old {
		i, found := slices.BinarySearchFunc(t, s, byActor)
		holdsIncrements := s.actor != 0 && s.actor != correctionActor // Actor 0 holds the reset mark.
		if found && holdsIncrements && t[i].since != s.since {
			s.lane = replacedLanes | s.since
			t = mergeTallies(t, tally{s})
		}
	}

	return t
}

// difference returns a - b, and false if any of the three numbers overflows int64.
func difference(a, b sum) (int64, bool) {
	x, xFits := a.int64()
	y, yFits := b.int64()
	d, fits := addInt64(x, -y)
	return d, fits && xFits && yFits && y != math.MinInt64
}

// Contribute returns the backup's shares, unless the counter has been reset.
func (counter) Contribute(r Restoration) []object.Sibling {
	source := r.Origin.Dot.Actor
	stored, _, _, _ := tallyOf(r.Stored, r.NowMS)

	// If the vector records an earlier backup whose share is gone, a client has reset the counter
	// since. A later backup includes the counts of the earlier one, and would undo the reset.
	wasReset := r.Stored.Vector.Max(source) > 0 &&
		!slices.ContainsFunc(stored, func(s share) bool { return s.actor == source })

	shares := restoredShares(r)
	if r.isDeleted() || wasReset || len(shares) == 0 {
		return nil
	}

	_, newest, others, _ := tallyOf(r.Saved, r.Origin.BeganMS)
	newest.Value = shares.append(nil)
	return append(others, newest)
}

func (counter) overflows(merged object.Object, nowMS int64) bool {
	t, _, _, _ := tallyOf(merged, nowMS)
	_, fits := t.count().int64()
	return !fits
}

// restoredShares returns the backed-up counter with one share for each bucket in which increments
// were counted. If the backed-up bucket was itself restored from an earlier backup, the shares from
// that backup stay separate, so that they count only once if both backups are restored. The
// destination's own share is omitted. The result is nil if there is no counter, or if the sum
// overflows.
func restoredShares(r Restoration) tally {
	saved, _, _, ok := tallyOf(r.Saved, r.Origin.BeganMS)
	var own, inherited tally
	for _, s := range saved {
		if s.lane == restoredLane && s.actor != r.Origin.Dot.Actor {
			inherited = append(inherited, s)
		} else {
			own = append(own, s)
		}
	}

	n, fits := own.count().int64()
	if !ok || !fits {
		return nil
	}

	shares := mergeTallies(inherited, tally{{
		actor:  r.Origin.Dot.Actor,
		lane:   restoredLane,
		since:  1,
		seq:    r.Origin.Dot.Seq,
		direct: n,
	}})

	return slices.DeleteFunc(shares, func(s share) bool { return s.actor == r.Origin.Destination })
}
