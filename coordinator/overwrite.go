package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/version"
)

// A Redis SET needs nothing from the old value but a later timestamp. Its owner therefore omits the
// read, and asks the replicas to report the writes that it has missed. Every write that was
// acknowledged earlier is on one of the replicas that acknowledge the SET. If such a write hides
// the SET, which takes a clock that is ahead, a second round writes the value again.
//
// Clients may have read the value from the first round. The second round must therefore not undo a
// write that has superseded that value, or the SET would take effect twice.
//
// The read also keeps an isolated owner from storing a SET that would erase the other owners'
// increments later. An owner omits it only if it has recently received responses from a majority.

// majorityFreshness is the maximum age of those responses.
const majorityFreshness = 100 * time.Millisecond

// maxSuccessorDelay is the last and longest delay between the checks of replicateSuccessor.
const maxSuccessorDelay = 128 * time.Millisecond

var errOverwritten = errors.New("coordinator: a later write has superseded the value")

var errOrderUnknown = errors.New("coordinator: a concurrent command may have discarded the value without reading it")

// mayOmitRead reports whether an overwrite may be stored before the key is read.
func (p *put) mayOmitRead() bool {
	c, cons := p.c, p.req.Consistency
	v := c.replica.View()
	if p.req.Kind == object.AttemptRetry || cons.PR > 0 || v.ConsensusQuorum(p.pl).InDoubt {
		return false
	}

	isUnusable := func(id ring.NodeID) bool { return !c.isUsable(id) }
	if c.isSloppy(cons) && slices.ContainsFunc(p.pl.Owners, isUnusable) {
		return false // A hint would count towards the quorum, but reports nothing.
	}

	// The responsive owners must be a majority, and enough for W.
	d := ring.Demand{Size: cons.WriteDemand().Size, Owners: p.pl.OwnerMajority().Needed, IsSloppy: c.isSloppy(cons)}
	return v.ReadQuorum(p.pl, d).IsMetBy(func(id ring.NodeID) bool {
		return id == c.self || c.isUsable(id) && c.hasRespondedWithin(id, majorityFreshness)
	})
}

func (c *Coordinator) hasRespondedWithin(id ring.NodeID, d time.Duration) bool {
	p := c.peer(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.health.RespondedAt()) <= d
}

// hasMissedWrites reports whether merged has writes that the sender of an overwrite lacked, other
// than the later writes of that sender.
func hasMissedWrites(sent, merged object.Object) bool {
	for v := merged.Vector; len(v) > 0; {
		dots := v.ForActor(v[0].Actor)
		isSender := func(s object.Sibling) bool { return s.Dot.Actor == dots[0].Actor }
		if !slices.ContainsFunc(sent.Siblings, isSender) && !sent.Vector.Descends(dots) {
			return true
		}
		v = v[len(dots):]
	}

	return false
}

// finishOverwrite runs the second round of an overwrite that has reached its quorum with the result
// done, if a write that the owner had missed hides its value.
func (p *put) finishOverwrite(
	ctx context.Context, t datatype.Type, plan datatype.Plan, done PutResult,
) (PutResult, error) {
	// The first attempt of a retry may have omitted its read, and failed before its second round.
	reported := p.concurrent
	if dot, _ := p.prior.Object.FindOp(p.req.ID); dot.Seq > 0 {
		reported = append(reported, p.prior.Object)
	}

	var missed object.Object
	rank := crdt.RankInOrder
	for _, o := range reported {
		missed = object.Merge(missed, o)
		rank = max(rank, crdt.RankOf(o, done.Dot, done.ModifiedMS))
	}

	for _, first := range p.prior.Object.Replaced {
		if first.Op == p.req.ID { // The attempt's dot is unknown, so ignore its whole millisecond.
			rank = min(crdt.RankUnknown, crdt.RankOf(p.prior.Object, version.Dot{}, first.ModifiedMS+1))
		}
	}

	switch rank {
	case crdt.RankInOrder:
		return done, nil
	case crdt.RankUnknown:
		return PutResult{}, withMaybeApplied(errOrderUnknown, true, p.c.self)
	}

	p.c.metrics.extended.Inc()
	res, err := p.runSecondRound(ctx, t, plan, done, missed)
	return res, withMaybeApplied(err, err != nil, p.c.self)
}

// runSecondRound writes the value of a hidden overwrite again, unless a later write has superseded
// it. missed is the outline of the writes that hide it.
func (p *put) runSecondRound(
	ctx context.Context, t datatype.Type, plan datatype.Plan, done PutResult, missed object.Object,
) (PutResult, error) {
	// Another owner may have acknowledged such a write since the replicas sent their reports.
	read, err := p.c.readBefore(ctx, p.req, plan, len(p.pl.Owners), nil)
	if err != nil {
		return PutResult{}, err
	}

	rows := p.c.opts.Admission.Hold()
	defer rows.Release()
	rows.Add(read.Object.Size())

	second := p.c.newPut(p.ref, p.pl, p.req, p.self, false)
	second.req.ID = p.req.ID.ForRewrite(newOperationID())
	second.prior.Object = object.Merge(read.Object, missed)
	second.rewrites = done.Dot

	res, err := second.run(ctx, func() (object.WriteResult, error) { return second.apply(ctx, t, plan) })
	if !errors.Is(err, errOverwritten) {
		return res, err
	}

	if err := p.replicateSuccessor(ctx, done, read.Object, missed); err != nil {
		return PutResult{}, err
	}
	return done, nil
}

// checkNotSuperseded returns errOverwritten if p is a second round, and o no longer holds the value
// from the first round.
func (p *put) checkNotSuperseded(o object.Object) error {
	isFirstRound := func(s object.Sibling) bool { return s.Dot == p.rewrites || s.Op.IsSamePut(p.req.ID) }
	if p.rewrites.Seq > 0 && !slices.ContainsFunc(o.Siblings, isFirstRound) {
		return errOverwritten
	}
	return nil
}

// replicateSuccessor completes a hidden overwrite that a later write has superseded. The overwrite
// is in order once a quorum has stored a successor that the missed writes do not hide. A successor
// that is hidden too needs time for its own second round.
func (p *put) replicateSuccessor(ctx context.Context, done PutResult, read, missed object.Object) error {
	for delay := time.Millisecond; ; delay *= 2 {
		w, err := p.c.replica.Merge(p.ref, p.pl.Hash, read)
		if err != nil {
			return err
		}

		switch rank := crdt.RankOf(object.Merge(w.Object, missed), done.Dot, done.ModifiedMS); {
		case rank == crdt.RankInOrder:
			successor := p.c.newPut(p.ref, p.pl, p.req, p.self, false)
			_, err := successor.run(ctx, func() (object.WriteResult, error) { return w, nil })
			return err
		case rank == crdt.RankUnknown || delay > maxSuccessorDelay || ctx.Err() != nil:
			return errOrderUnknown
		}

		nextEvent[struct{}](&waiter{batch: batchOf(ctx)}, nil, ctx.Done(), time.After(delay))
	}
}
