package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"starling/store/bucket/register"
)

// An owner that has missed writes loses its first round. That round also brings what the owner
// lacks, so that it needs only one more. See [register.Request.Instead].

// allowForMissedWrites has replicas that are ahead promise a term, or for a read only send their copy.
func (p *proposer) allowForMissedWrites(req *register.Request) {
	if !p.hasTurn {
		req.Fetch = true
	} else if floor, ok := p.highest.NextTerm(p.epoch); ok {
		req.Floor = floor
	}
}

// showsMissedWrites reports whether an answer that is no vote brings what the proposer lacks.
func (q *poll) showsMissedWrites(v vote) bool {
	return q.first && !v.reply.Object.Absent() && (v.reply.Instead && v.reply.Changed || !q.hasTurn)
}

// refused takes note of an answer that is no vote, and reports whether to give the round up. An
// offer waits for all answers, which may prove that nobody took it.
func (q *poll) refused(v vote) bool {
	if v.from != q.c.self {
		q.refusals = append(q.refusals, v)
	}
	if !q.showsMissedWrites(v) {
		return false
	}
	q.behind = q
	return !q.kind.offers()
}

// catchUp goes on after a round that was lost for missed writes.
func (p *proposer) catchUp(ctx context.Context, lost *poll) (next register.Proposal, err error) {
	later := lost.refusals[slices.IndexFunc(lost.refusals, lost.showsMissedWrites)].reply
	if !p.hasTurn {
		q := &poll{proposer: p, req: lost.req, votes: make(chan vote, 1)}
		if err = q.castOwn(register.Request{Merge: later.Object}); err == nil {
			q.syncOwn(ctx, "catch up")
		}
		return next, cmp.Or(err, ErrContended)
	}
	prepare := register.Prepare(later.Promised, p.own)
	q, _ := p.newPoll(roundPrepare, prepare)
	if err := q.castOwn(prepare.Request); err != nil {
		return next, err
	}
	q.syncOwn(ctx, "promise")
	q.inherit(ctx, lost)
	if err = q.count(ctx, prepare); q.asked > 0 { // otherwise it has cost no message
		p.c.metrics.round(q.kind, err)
	}
	if p.highest = max(p.highest, prepare.Highest); err != nil {
		return next, err
	}
	return p.prepared(ctx, prepare, later.Promised)
}

// errAskAgain stands for an answer to an earlier round, which is no vote in this one.
var errAskAgain = fmt.Errorf("%w", ErrContended)

// inherit has what the other replicas promised instead in a lost round count in this one.
func (q *poll) inherit(ctx context.Context, lost *poll) {
	q.spare, q.down = lost.spare, lost.down
	unheard := lost.asked
	pass := func(v vote) {
		if v.from == q.c.self {
			return
		}
		if unheard--; !v.reply.Instead {
			v.err = cmp.Or(v.err, errAskAgain)
		}
		q.votes <- v
	}
	for _, v := range lost.refusals {
		pass(v)
	}
	for _, id := range q.voters {
		pass(vote{from: id})
	}
	go func() {
		for unheard > 0 {
			select {
			case v := <-lost.votes:
				pass(v)
			case <-ctx.Done():
				return
			}
		}
	}()
}
