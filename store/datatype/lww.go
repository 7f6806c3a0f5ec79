package datatype

import (
	"fmt"
	"time"

	"starling/store/object"
	"starling/store/version"
)

// MaxAheadMS is how far a timestamp in mode lww may be ahead of the coordinator's clock, in
// milliseconds.
const MaxAheadMS = 24 * 60 * 60 * 1000

// lastWriteWins implements [Type] for mode [LWW].
type lastWriteWins struct{ Base }

func (lastWriteWins) MergesValues() bool { return false }

func (w lastWriteWins) Visible(o object.Object, nowMS int64) (visible, certain bool) {
	return len(w.Read(o, nowMS).Live) > 0, true
}

func (w lastWriteWins) Plan(m Mutation) (Plan, error) {
	plan, err := w.Base.Plan(m)
	plan.KeepsDuplicates = true

	if plan.SkipIfAbsent {
		// Write the tombstone even if the key appears to be absent. It must supersede any earlier
		// put that has not reached this replica yet.
		plan.Read = ReadAvailable
		plan.SkipIfAbsent = false
	}
	return plan, err
}

// Restore gives the restored siblings later timestamps than all stored siblings, so that they win.
func (w lastWriteWins) Restore(r Restoration) []object.Sibling {
	earliestMS := r.EarliestMS
	for i := range r.Stored.Siblings {
		earliestMS = max(earliestMS, r.Stored.Siblings[i].ModifiedMS+1)
	}

	restored := w.Base.Restore(r)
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

	i := indexOfNewest(o.Siblings)
	if isDead(&o.Siblings[i], nowMS) {
		return View{}
	}
	return View{Live: o.Siblings[i : i+1 : i+1]}
}

// indexOfNewest returns the index of the last sibling in the order of [byAge]. There must be one.
func indexOfNewest(siblings []object.Sibling) (newest int) {
	for i := range siblings {
		if byAge(&siblings[i], &siblings[newest]) > 0 {
			newest = i
		}
	}
	return newest
}

// Apply gives the write the latest timestamp, and replaces all stored siblings.
//
// The write keeps its [object.Attempt], so the key records it once it is overwritten. A retry
// would otherwise get a new timestamp, and bring the overwritten value back.
func (lastWriteWins) Apply(m Mutation, at Target) (Update, error) {
	timestampMS, err := nextTimestamp(at.Object, m.Context, at.NowMS)
	if err != nil {
		return Update{}, err
	}

	s := at.Sibling(m)
	s.ModifiedMS = timestampMS
	return Update{Sibling: s, Supersedes: version.Merge(m.Context, at.Object.Vector)}, nil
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
