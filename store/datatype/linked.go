package datatype

import (
	"slices"

	"starling/store/object"
)

// An operation that two nodes have applied may be forgotten only together with all of its runs.
// Within a cluster, reading all members shows whether a deleted run can still come back; see
// condition (0) in the package documentation. The members of a linked cluster cannot be read, and a
// concurrent increment there may bring back a run that was deleted here. In a linked bucket, an
// operation is therefore kept for as long as one of its runs may have been deleted. The functions
// in this file identify those operations.

// resetMarginMS bounds the time between two runs of one operation, plus the difference between the
// clocks of two sites. A retry is recognized for only [DedupWindowMS], so the bound is generous.
const resetMarginMS = 24 * 60 * 60_000

// withResetMark returns t with a record of the latest delete or expiry among the siblings of o,
// which the caller is about to supersede. The record is an empty share of actor 0 whose since is
// the time in Unix milliseconds, so a merge keeps the latest.
func (t tally) withResetMark(o object.Object, nowMS int64) tally {
	for i := range o.Siblings {
		if s := &o.Siblings[i]; s.Tombstone || s.Expired(nowMS) {
			atMS := uint64(max(1, s.DeadAtMS()))
			t = mergeTallies(t, tally{{since: atMS, seq: atMS}})
		}
	}
	return t
}

// withAllRuns filters ops, keeping the operations that cannot have lost a run to the reset that t
// records.
func (t tally) withAllRuns(ops []Tag) []Tag {
	if len(t) == 0 || t[0].actor != 0 {
		return ops
	}

	isNearReset := map[Tag]bool{}
	for i := range t {
		for _, inc := range t[i].recent {
			isNearReset[inc.op] = isNearReset[inc.op] || inc.atMS <= int64(t[0].since)+resetMarginMS
		}
	}
	return slices.DeleteFunc(slices.Clone(ops), func(op Tag) bool { return isNearReset[op] })
}

// forgetLinked is like [mapState.forget] for a linked bucket. A map needs no clock to detect a
// deleted run, because its log has an entry for every run. Those entries are kept for as long as a
// tally has the operation.
func (s *mapState) forgetLinked(claim ClaimOutcome, nowMS int64) {
	runs := map[Tag]int{}
	for _, e := range s.log {
		if e.kind == entryApplied {
			runs[e.op]++
		}
	}

	claim.Finished = slices.Clone(claim.Finished)
	s.root.walk(func(f *mapField) {
		inTally := map[Tag]int{}
		for _, op := range f.counter().increments.appendOps(nil) {
			inTally[op]++
		}
		claim.Finished = slices.DeleteFunc(claim.Finished, func(op Tag) bool {
			return inTally[op] > 0 && inTally[op] != runs[op]
		})
	})

	log := slices.Clone(s.log)
	s.forget(&claim, nowMS)
	remaining := s.trackedSet()
	s.log = slices.DeleteFunc(log, func(e mapEntry) bool {
		return !remaining[e.op] || slices.Contains(claim.AppliedOnce, e.op)
	})
}
