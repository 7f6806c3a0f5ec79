package object

import (
	"slices"

	"starling/internal/invariant"
	"starling/store/version"
)

// AssertValid checks invariant 1, and that the ballots of a register are in order. It must be
// called only if [invariant.Enabled] is true, like the other functions in this file.
func AssertValid(o Object) {
	for i := range o.Siblings {
		dot := o.Siblings[i].Dot
		if !o.Vector.Covers(dot) {
			invariant.Failf("object: the vector %v does not cover the sibling %v", o.Vector, dot)
		}
		if i > 0 && o.Siblings[i-1].Dot.Compare(dot) >= 0 {
			invariant.Failf("object: the sibling %v is repeated or out of order", dot)
		}
	}

	if o.Vector.Max(AcceptedActor) > o.Vector.Max(PromisedActor) {
		invariant.Failf("object: a register has accepted a ballot above its promise: %v", o.Vector)
	}
}

// AssertSuccessor checks that no dot has a lower state in o than in old. See "The laws of Merge".
func AssertSuccessor(old, o Object) {
	if !o.Vector.Descends(old.Vector) {
		invariant.Failf("object: the vector has shrunk from %v to %v", old.Vector, o.Vector)
	}

	for i := range o.Siblings {
		dot := o.Siblings[i].Dot
		if _, wasAlive := old.find(dot); !wasAlive && old.Vector.Covers(dot) {
			invariant.Failf("object: the superseded sibling %v has returned", dot)
		}
	}
}

// assertUpdateOf checks invariant 3 for o, the result of a put to old with the context seen.
func (o Object) assertUpdateOf(old Object, seen version.Vector) {
	if !o.Vector.Descends(seen.WithDigests(nil)) {
		invariant.Failf("object: the vector %v lacks part of the writer's context %v", o.Vector, seen)
	}

	// Trimming keeps the newest records, so it never leaves none.
	isForgotten := func(s Sibling) bool { return len(AppendReplaced(nil, &s)) > 0 && seen.Covers(s.Dot) }
	if len(o.Replaced) == 0 && (len(old.Replaced) > 0 || slices.ContainsFunc(old.Siblings, isForgotten)) {
		invariant.Failf("object: a write has left no record of the puts that were replaced")
	}
}

// assertReplyContext checks invariant 5 for the context of the put op, which has the dot d.
func (o Object) assertReplyContext(reply, seen version.Vector, d version.Dot, op OpID) {
	for i := range o.Siblings {
		s := &o.Siblings[i]
		isOwn := s.Dot == d || !op.IsZero() && s.Op == op
		if !isOwn && reply.Covers(s.Dot) && !seen.Covers(s.Dot) {
			invariant.Failf("object: the context for %v covers %v, which its writer has not seen", d, s.Dot)
		}
	}
}
