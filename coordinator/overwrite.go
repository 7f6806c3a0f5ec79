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
// The read also keeps an isolated owner from storing a SET that would erase the other owners'
// increments later. An owner omits it only if it has recently received responses from a majority.

// majorityFreshness is the maximum age of those responses.
const majorityFreshness = 100 * time.Millisecond

var errOrderUnknown = errors.New("coordinator: a concurrent command may have discarded the value without reading it")

// mayOmitRead reports whether an overwrite may be stored before the key is read.
func (p *put) mayOmitRead() bool {
	c, cons := p.c, p.req.Consistency
	if p.req.Kind == object.AttemptRetry || cons.PR > 0 || c.replica.View().InDoubt(p.pl.Partition) {
		return false
	}

	responsive := 0
	for _, id := range p.pl.Owners {
		switch isUsable := c.isUsable(id); {
		case !isUsable && c.isSloppy(cons):
			return false // A hint would count towards the quorum, but reports nothing.
		case id == c.self || isUsable && c.hasRespondedWithin(id, majorityFreshness):
			responsive++
		}
	}

	owners := len(p.pl.Owners)
	return responsive >= max(ring.Majority(owners), requiredReplicas(cons.W, cons.Level, owners))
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
	second := p.c.newPut(p.ref, p.pl, p.req, p.self, false)
	second.req.ID = p.req.ID.ForRewrite(newOperationID())
	second.prior.Object = missed

	res, err := second.run(ctx, func() (object.WriteResult, error) { return second.apply(ctx, t, plan) })
	return res, withMaybeApplied(err, err != nil, p.c.self)
}
