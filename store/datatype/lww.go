package datatype

import (
	"fmt"
	"slices"
	"time"

	"starling/store/object"
	"starling/store/version"
)

// Limits of mode lww.
const (
	// MaxPrevious is the maximum number of overwritten values that are kept.
	MaxPrevious = 3
	// PreviousRetention is how long an overwritten value is kept.
	PreviousRetention = 10 * time.Minute
	// MaxAheadMS is how far a timestamp may be ahead of the coordinator's clock, in milliseconds.
	MaxAheadMS = 24 * 60 * 60 * 1000
)

// lastWriteWins implements [Type] for mode [LWW].
type lastWriteWins struct{ Base }

func (lastWriteWins) MergesValues() bool { return false }

func (t lastWriteWins) Visible(o object.Object, nowMS int64) (visible, certain bool) {
	return len(t.Read(o, nowMS).Live) > 0, true
}

func (t lastWriteWins) Plan(m Mutation) (Plan, error) {
	plan, err := t.Base.Plan(m)
	if plan.SkipIfAbsent {
		// Write the tombstone even if the key appears to be absent. It must supersede any earlier
		// put that has not reached this replica yet.
		plan.Read = ReadAvailable
		plan.SkipIfAbsent = false
	}
	return plan, err
}

// Restore gives the restored siblings later timestamps than all stored siblings, so that they win.
func (t lastWriteWins) Restore(r Restoration) []object.Sibling {
	earliestMS := r.EarliestMS
	for i := range r.Stored.Siblings {
		earliestMS = max(earliestMS, r.Stored.Siblings[i].ModifiedMS+1)
	}

	restored := t.Base.Restore(r)
	for i := range restored {
		restored[i].ModifiedMS = max(restored[i].ModifiedMS, earliestMS)
	}
	return restored
}

// Read returns the sibling with the latest timestamp as the current value. Ties are broken by dot.
func (lastWriteWins) Read(o object.Object, nowMS int64) View {
	if len(o.Siblings) == 0 {
		return View{}
	}

	order := o.Siblings
	if len(order) > 1 {
		order = newestFirst(slices.Clone(order))
	}

	view := View{Previous: previousValues(order, nowMS)}
	if !isDead(&order[0], nowMS) {
		view.Live = order[:1:1]
	}
	return view
}

// newestFirst sorts siblings in place.
func newestFirst(siblings []object.Sibling) []object.Sibling {
	slices.SortFunc(siblings, func(s, t object.Sibling) int { return byAge(&t, &s) })
	return siblings
}

// previousValues returns the overwritten values that are still kept. order must be sorted newest
// first. A value counts as overwritten from the time at which the next newer one was written.
func previousValues(order []object.Sibling, nowMS int64) []object.Sibling {
	var out []object.Sibling
	for i := 1; i < len(order); i++ {
		s := &order[i]
		if len(out) == MaxPrevious || nowMS-order[i-1].ModifiedMS >= PreviousRetention.Milliseconds() {
			break
		}
		if !isDead(s, nowMS) && !isDuplicate(&order[0], s) && !duplicatesAny(out, s) {
			out = append(out, *s)
		}
	}

	return out
}

// Apply gives the write the latest timestamp. The write replaces all existing siblings, except for
// a few that are retained for [View.Previous].
func (t lastWriteWins) Apply(m Mutation, at Target) (Update, error) {
	u, _ := t.Base.Apply(m, at)
	o := at.Object
	c := m.Context
	s := u.Sibling
	nowMS := at.NowMS
	timestampMS, err := nextTimestamp(o, c, nowMS)
	if err != nil {
		return Update{}, err
	}

	s.ModifiedMS = timestampMS
	order := []object.Sibling{s}
	for i := range o.Siblings {
		if other := &o.Siblings[i]; !c.Covers(other.Dot) {
			order = append(order, *other)
		}
	}

	newestFirst(order[1:])
	var kept []version.Dot
	for _, loser := range previousValues(order, nowMS) {
		kept = append(kept, loser.Dot)
	}

	u = Update{Sibling: s, Supersedes: supersedingVector(o, c, kept)}
	// Discard previous values, oldest first, until the object fits the size limit. Otherwise a few
	// large puts within PreviousRetention would cause the next put to be rejected.
	for len(kept) > 0 && !fits(u, at) {
		kept = kept[:len(kept)-1]
		u.Supersedes = supersedingVector(o, c, kept)
	}

	return u, nil
}

// fits reports whether the updated object stays within [Target.MaxObjectBytes].
func fits(u Update, at Target) bool {
	const slackBytes = 64 // The store adds the operation ID to the sibling.
	limit := at.MaxObjectBytes
	if limit == 0 || at.Object.Size()+len(u.Sibling.Value) <= limit/2 {
		return true
	}
	next, err := at.Object.Update(u.Supersedes, u.Sibling, object.Limits{})
	return err != nil || next.Size() <= limit-slackBytes
}

// nextTimestamp returns a timestamp for a put that is later than every timestamp in o. If that
// would be too far in the future, it ignores the siblings that the writer has seen, which are
// superseded anyway. This lets a client recover a key that was written with a wrong clock.
func nextTimestamp(o object.Object, c version.Vector, nowMS int64) (int64, error) {
	newest, newestUnseen := nowMS-1, nowMS-1
	for i := range o.Siblings {
		s := &o.Siblings[i]
		newest = max(newest, s.ModifiedMS)
		if !c.Covers(s.Dot) {
			newestUnseen = max(newestUnseen, s.ModifiedMS)
		}
	}

	switch {
	case newest < nowMS+MaxAheadMS:
		return newest + 1, nil
	case newestUnseen < nowMS+MaxAheadMS:
		return newestUnseen + 1, nil
	}

	return 0, fmt.Errorf("%w: the newest value is %v ahead of the clock, the limit is %v", ErrFuture,
		time.UnixMilli(newestUnseen).Sub(time.UnixMilli(nowMS)), time.Duration(MaxAheadMS)*time.Millisecond)
}
