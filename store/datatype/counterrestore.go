package datatype

import (
	"encoding/binary"
	"math"
	"slices"

	"starling/store/object"
)

// restoredLane is the lane of a share that holds everything that was counted in one backed-up
// bucket. The share takes its actor and seq from [Origin.Dot], so the share of a later backup
// replaces the share of an earlier one.
const restoredLane = 1 << 32

// correctionActor owns the share in which a restore stores its correction, which is the difference between
// the backed-up count and the sum of all other shares. Concurrent restores, for example at two linked sites,
// write the same share, so a merge keeps only one of their corrections.
const correctionActor = math.MaxUint64

// Restore sets the counter to its backed-up value. It adds the backup's shares from other buckets,
// and then corrects the remaining difference. Restoring the old per-actor totals would not work,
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
	if t, ok = t.correctedTo(saved.count(), r.NowMS); !ok {
		t = saved
	}
	newest.Value = t.withResetMark(r.Stored, r.NowMS).append(nil) // The bucket may be linked.
	return append(others, newest)
}

// correctedTo returns t with a new version of the share of [correctionActor] that makes the count equal
// want. It returns false if that share would overflow.
func (t tally) correctedTo(want sum, nowMS int64) (tally, bool) {
	c := share{actor: correctionActor, lane: 1, since: uint64(max(1, nowMS))}
	if i, found := slices.BinarySearchFunc(t, c, byActor); found {
		c.since = max(c.since, t[i].since+1)
		t = slices.Concat(t[:i], t[i+1:])
	}
	var fits bool
	c.direct, fits = difference(want, t.count())
	// A merge must order two different corrections from the same millisecond, so seq includes a hash.
	c.seq = c.since + uint64(actorOf(binary.AppendVarint(nil, c.direct)))>>2
	return mergeTallies(t, tally{c}), fits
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
	wasReset := r.Stored.Vector.Max(source) > 0 && !slices.ContainsFunc(stored, func(s share) bool { return s.actor == source })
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
// destination's own share is omitted. The result is nil if there is no counter, or if the sum overflows.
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
	shares := mergeTallies(inherited, tally{{actor: r.Origin.Dot.Actor, lane: restoredLane, since: 1, seq: r.Origin.Dot.Seq, direct: n}})
	return slices.DeleteFunc(shares, func(s share) bool { return s.actor == r.Origin.Destination })
}
