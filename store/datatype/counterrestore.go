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

// Restore sets the counter to its backed-up value. It adds the backup's shares, and then the
// remaining difference under a new actor ID. Restoring the old per-actor totals would not work,
// because a merge with any concurrent increment would replace them with their newer versions.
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
	want, wantFits := saved.count().int64()
	have, haveFits := t.count().int64()
	switch delta, deltaFits := addInt64(want, -have); {
	case !wantFits || !haveFits || !deltaFits || have == math.MinInt64:
		t = saved // The difference overflows int64.
	case delta != 0 || len(t) == 0:
		t = mergeTallies(t, tally{{actor: r.Actor, lane: 1, since: 1, seq: 1, direct: delta}})
	}
	newest.Value = t.withResetMark(r.Stored, r.NowMS).append(nil) // The bucket may be linked.
	return append(others, newest)
}

// Contribute returns the backup's shares, unless the counter has been reset.
func (counter) Contribute(r Restoration) []object.Sibling {
	source := r.Origin.Dot.Actor
	stored, _, _, _ := tallyOf(r.Stored, r.NowMS)
	// If the vector records an earlier backup whose share is gone, a client has reset the counter
	// since. A later backup includes the counts of the earlier one, and would undo the reset.
	wasReset := r.Stored.Vector.Max(source) > 0 && !slices.ContainsFunc(stored, func(s share) bool { return s.actor == source })
	shares := slices.DeleteFunc(restoredShares(r), func(s share) bool { return s.actor == r.Origin.Destination })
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
// that backup stay separate, so that they count only once if both backups are restored. The result
// is nil if there is no counter, or if the sum overflows.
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
	return mergeTallies(inherited, tally{{actor: r.Origin.Dot.Actor, lane: restoredLane, since: 1, seq: r.Origin.Dot.Seq, direct: n}})
}
