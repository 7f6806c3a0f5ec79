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

// correctionActor owns the share in which a restore stores its correction, which is the difference between
// the backed-up count and the sum of all other shares. Concurrent restores, for example at two linked sites,
// write the same share, so a merge keeps only one of their corrections.
// The correction is in lane 1, and the actor's other lanes hold discounts.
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
	if t, ok = t.correctedTo(saved.count(), r.revivable(saved), r.NowMS); !ok {
		t = saved
	}
	newest.Value = t.withResetMark(r.Stored, r.NowMS).append(nil) // The bucket may be linked.
	return append(others, newest)
}

// revivable returns the backed-up shares that a concurrent increment could bring back. It returns nil for the backup
// of another bucket, whose actors have never written to this bucket.
func (r Restoration) revivable(saved tally) tally {
	if r.Origin.IsForeign() {
		return nil
	}
	return saved
}

// correctedTo returns t with a new correction that makes the count equal want, and with a discount for each
// share of the backed-up tally saved that t has lost to a delete. It returns false if the correction would overflow.
func (t tally) correctedTo(want sum, saved tally, nowMS int64) (tally, bool) {
	c := share{actor: correctionActor, lane: 1, since: uint64(max(1, nowMS))}
	t, previous := t.splitCorrection()
	if len(previous) > 0 {
		c.since = max(c.since, previous[0].since+1)
	}
	// A merge must order two different corrections from the same millisecond, so seq includes a hash.
	c.seq = c.since + uint64(actorOf(t.append(nil), saved.append(nil), want.append(nil)))>>2
	next := mergeTallies(slices.Concat(t, tally{c}), t.discountsFor(saved, &c))
	var fits bool
	next[len(t)].direct, fits = difference(want, next.count())
	return next, fits
}

// splitCorrection splits t into the shares of ordinary actors and the shares of [correctionActor]. The
// latter are the correction followed by the discounts.
func (t tally) splitCorrection() (ordinary, correction tally) {
	i := len(t)
	for i > 0 && t[i-1].actor == correctionActor {
		i--
	}
	return t[:i], t[i:]
}

// A discount records that a correction includes the increments of a deleted share. Suppose that a counter
// of 100 is deleted and restored, so that the correction is 100. A replica that has missed the delete then adds
// 1, which brings the deleted share back with a sum of 101. The discount of 100 makes the count 101 instead of 201.
//
// A discount is stored as a share of [correctionActor]. Its seq and direct are the version and the sum of the
// backed-up share, and folded is the negated sum, so that the discount itself adds nothing to the count. Its
// lane combines the ID of the deleted share with the version of the correction. A discount therefore has no effect
// once a concurrent restore has replaced its correction.

// discountLane returns the lane of the discount for the share with the given ID under the correction c.
func discountLane(shareID uint64, c *share) uint64 { return (shareID ^ c.seq) | 1<<63 }

// id returns a hash that is the same for all versions of s.
func (s *share) id() uint64 {
	return uint64(actorOf((&share{actor: s.actor, lane: s.lane, since: s.since, seq: s.since}).append(nil)))
}

// discountOf returns the discount that applies to the share s of t, or nil if there is none.
func (t tally) discountOf(s *share) *share {
	_, c := t.splitCorrection()
	if len(c) < 2 || s.actor == correctionActor {
		return nil
	}
	if i, found := slices.BinarySearchFunc(c, share{actor: correctionActor, lane: discountLane(s.id(), &c[0])}, byActor); found {
		return &c[i]
	}
	return nil
}

// discountsFor returns the discounts that the correction c needs to restore saved over t. If saved is itself the
// result of a restore, its discounts are carried over, because its count includes their increments.
func (t tally) discountsFor(saved tally, c *share) (discounts tally) {
	// A share that t holds gets no discount, even if t has an older version than saved. The share's actor may be
	// extending that older version, and the discount would then subtract increments that the share lacks.
	isStored := map[uint64]bool{}
	for i := range t {
		isStored[discountLane(t[i].id(), c)] = true
	}
	add := func(shareID, seq uint64, n int64) {
		if lane := discountLane(shareID, c); !isStored[lane] && n != math.MinInt64 {
			discounts = mergeTallies(discounts, tally{{actor: correctionActor, lane: lane, since: 1, seq: seq, direct: n, folded: -n}})
		}
	}
	ordinary, earlier := saved.splitCorrection()
	seen := map[Tag]bool{}
	for _, s := range ordinary {
		if n, fits := s.addTo(sum{}, seen).int64(); fits {
			add(s.id(), s.seq, n)
		}
	}
	for i := 1; i < len(earlier); i++ {
		// The XOR undoes discountLane, except for the top bit, which add sets again.
		add(earlier[i].lane^earlier[0].seq, earlier[i].seq, earlier[i].direct)
	}
	return discounts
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
