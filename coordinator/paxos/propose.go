package paxos

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"starling/coordinator/route"
	"starling/internal/backoff"
	"starling/internal/invariant"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// A proposer runs consensus on the changes of one register, on one of its owners.
type proposer struct {
	s   *Service
	ref object.Ref
	// changes holds the changes for the next proposal, in order.
	changes []*queuedChange
	// ownsQueue is true if this is the key's proposer in the [proposalTable]. Any other proposer
	// only confirms the current value.
	ownsQueue bool

	contest
	// won is the ballot of this proposer's previous proposal, if that was chosen.
	won register.Ballot
	// backoff is the delay before the next attempt.
	backoff time.Duration

	// State of the current attempt.
	epoch     uint64
	pl        ring.Placement
	quorum    ring.Quorum
	own       object.Object
	voters    []ring.NodeID
	lastRound roundKind
	// isCleanup is true if the bucket is suspended, and the attempt has only the cleanup steps.
	isCleanup bool
}

// A contest holds what a proposer has learned from the attempts that it has lost in a row.
type contest struct {
	losses int
	// highest is the highest promised ballot seen so far. The proposer does not try to confirm
	// ballots below confirmFrom.
	highest, confirmFrom register.Ballot
	// ahead is true if this node's replica was newer than the replicas of a quorum, and this
	// node's vote arrived too late to confirm its value.
	ahead bool
	// missed is the later proposal that another replica returned to a read. See catchUp.
	missed object.Object
}

const (
	// Limits of the backoff after an attempt has lost to a competing proposer.
	minProposeBackoff = time.Millisecond
	maxProposeBackoff = 250 * time.Millisecond

	// The first healthy owner backs off only after this many losses, which show that another owner
	// also considers itself the first.
	eagerLosses = 3

	// An owner that has been outvoted redirects the key for RedirectTime and redirectRounds round
	// times. It then competes again, which should waste only a small part of the key's rounds.
	RedirectTime   = 2 * time.Second
	redirectRounds = 50

	// A proposal takes no further change once its changes have reported MaxReportBytes, or have
	// taken maxEvaluationTime.
	MaxReportBytes    = 2 << 20
	maxEvaluationTime = 10 * time.Millisecond
)

// tryToConfirm makes an attempt at a read without the key's queue.
func (p *proposer) tryToConfirm(ctx context.Context) {
	err := p.attempt(ctx)
	if !p.missed.Absent() && errors.Is(err, route.ErrContended) {
		err = p.catchUp(ctx)
	}
	p.conclude(err)
}

// step makes one attempt as the key's proposer, and prepares the next one.
func (p *proposer) step(ctx context.Context) {
	began := time.Now()
	err := p.attempt(ctx)
	if !p.conclude(err) {
		return
	}

	// A replica that has only missed writes loses one Prepare or Confirm round. Any other loss
	// shows that another owner is proposing now.
	isOutvoted := errors.Is(err, route.ErrContended) && (p.losses > 1 || p.lastRound == roundAccept)
	isFirst := p.s.isFirstProposer(p.pl)
	if isOutvoted && !isFirst {
		invariant.Rare("paxos: an outvoted owner redirects its key")
		p.s.proposals.redirectFor(p.ref, RedirectTime+redirectRounds*p.s.Health.RoundTime())
		if p.losses > 1 {
			p.redirectWrites()
		}
	}
	if isFirst && p.losses <= eagerLosses { // Its competitors yield once they lose.
		return
	}

	// Retry soon while the register still records whether a sent proposal was chosen.
	losses := p.losses
	p.forEachChange(func(q *queuedChange) {
		if q.call.MaybeApplied() {
			losses = min(losses, 2)
		}
	})

	// Scale the backoff by the duration of this attempt, since a competing proposer needs about as
	// long to finish.
	delays := backoff.Exponential{First: max(time.Since(began), minProposeBackoff), Max: maxProposeBackoff}
	p.backoff = rand.N(delays.Delay(losses + 1))
}

// conclude finishes the changes whose outcome an attempt has determined. err is the result of the
// attempt. conclude reports whether the attempt has lost, and should be repeated.
func (p *proposer) conclude(err error) (hasLost bool) {
	switch {
	case p.mayWinLater(err):
		p.losses++
		p.withdraw(err)
		return true
	case err != nil:
		p.failAll(err)
	default:
		p.finishIncluded()
	}

	p.contest = contest{}
	return false
}

// finishIncluded returns the results of a proposal that was chosen.
func (p *proposer) finishIncluded() {
	numChanges := len(p.changes)
	p.parkBlocked()
	p.forEachChange(func(q *queuedChange) {
		if !q.isIncluded {
			return
		}

		if numChanges > 1 && q.result.Wrote {
			p.s.opts.Combined.Inc()
			trace.From(q.ctx).SetInt("combined", numChanges)
		}
		q.finish(Decision{Outcome: q.result.Outcome, Err: q.result.Err, Proposer: p.s.Self, Voters: p.voters}, nil)
	})
	p.removeEnded()
}

// withdraw discards the current proposal, and sets the error of the changes that time out next.
func (p *proposer) withdraw(timeoutErr error) {
	p.forEachChange(func(q *queuedChange) { q.isIncluded, q.timeoutErr = false, timeoutErr })
}

func (p *proposer) mayWinLater(err error) bool {
	return errors.Is(err, route.ErrContended) || errors.Is(err, errUncorroborated) ||
		errors.Is(err, replica.ErrStaleRing) && p.pl.IsWriter(p.s.Self)
}

// attempt tries once to get a proposal chosen.
func (p *proposer) attempt(ctx context.Context) error {
	p.lastRound = roundConfirm
	if err := p.loadState(); err != nil {
		return err
	}

	timeoutErr := &route.QuorumError{Required: p.quorum.Needed, Timeout: true}
	p.withdraw(timeoutErr)

	own := register.BallotsOf(p.own.Vector)
	if p.won != 0 && own.Promised > p.won { // Another owner has preempted the next Accept round.
		p.won, p.lastRound = 0, roundAccept
		return route.ErrContended
	}

	p.highest = max(p.highest, own.Promised)
	if own.Backs(p.highest) {
		step, inTerm := own.Accepted.NextStep()
		hasTerm := p.ownsQueue && inTerm && p.s.proposals.hasTerm(p.ref, term{own.Accepted, p.pl.Hash})

		next, err := p.evaluate(p.own, step, hasTerm)
		switch {
		case err != nil:
			return err
		case hasTerm && !next.ChangesState() && p.areAllBlocked():
			return nil
		case !next.ChangesState() && own.Accepted >= p.confirmFrom:
			p.confirmFrom = own.Accepted + 1
			return p.confirm(ctx, own.Accepted)
		case hasTerm:
			return p.accept(ctx, next)
		}
		p.withdraw(timeoutErr)
	}

	if !p.ownsQueue {
		return route.ErrContended
	}

	ballot, ok := p.highest.NextTerm(p.epoch)
	if !ok {
		invariant.Rare("paxos: an epoch has no terms left")
		return cmp.Or(p.s.opts.NextEpoch(p.epoch), replica.StaleRingError(p.ref.Partition))
	}
	if p.ahead {
		p.own = object.Object{}
	}

	p.won = 0
	prepare := register.Prepare(ballot, p.own)
	if err := p.poll(ctx, roundPrepare, prepare, nil); err != nil {
		return err
	}
	if !prepare.VoterHasBase() {
		invariant.Rare("paxos: no voter has the proposer's own value")
		p.ahead = true
		return route.ErrContended
	}

	next, err := p.evaluate(prepare.Base, ballot, true)
	if err != nil {
		return err
	}
	return p.accept(ctx, next)
}

// evaluate applies the first changes to base, as many as one proposal can hold. If mayAccept is
// false, only a proposal that changes nothing is of use, so evaluate stops at the first write.
func (p *proposer) evaluate(base object.Object, first register.Ballot, mayAccept bool) (*register.Proposal, error) {
	next, err := register.NewProposal(base, first, p.s.NowMS())
	if err != nil {
		return nil, err
	}

	next.HistoryLimit, next.Epoch = p.s.opts.HistoryLimit, p.epoch

	began, bytes := time.Now(), 0
	for i, q := range p.changes {
		q.ifWaiting(func() {
			switch deadline, _ := q.ctx.Deadline(); {
			case !began.Before(deadline): // After a long pause, the context may not have ended yet.
				q.finish(Decision{}, q.timeoutErr)
			case p.isCleanup && !q.step.IsCleanup():
			case len(p.changes) > 1 && q.isTooLate(began):
				// On an overloaded key, each change would otherwise time out during its round.
				q.finish(Decision{}, route.ErrContended)
			default:
				q.applyTo(next)
				bytes += len(q.result.Reply) + len(q.result.Edited.Old)
			}
		})

		// Slow scripts must not make the earlier changes wait for the whole queue.
		if next.IsFull() || bytes >= MaxReportBytes || time.Since(began) >= maxEvaluationTime ||
			next.ChangesState() && !mayAccept {
			for _, q := range p.changes[i+1:] { // These wait for other changes, and not for replicas.
				q.ifWaiting(func() { q.timeoutErr = route.ErrContended })
			}
			break
		}
	}

	return next, nil
}

// loadState looks up the key's placement and reads this node's replica.
func (p *proposer) loadState() (err error) {
	v := p.s.Replica.View()
	p.epoch = v.Epoch()
	p.pl = v.Placement(int(p.ref.Partition))
	if p.quorum = v.ConsensusQuorum(p.pl); p.quorum.InDoubt {
		return route.ErrInDoubt
	}
	if !p.pl.IsWriter(p.s.Self) { // A proposer counts its own vote.
		return replica.StaleRingError(p.ref.Partition)
	}

	p.isCleanup = slices.ContainsFunc(p.changes, func(q *queuedChange) bool { return q.step.IsCleanup() }) &&
		p.s.Replica.CheckSuspended(p.ref.Bucket) != nil

	p.own, err = p.s.Replica.Read(p.ref, p.pl.Hash)
	return err
}

// confirm ensures that the proposal with ballot b, which this node's replica holds, is chosen.
func (p *proposer) confirm(ctx context.Context, b register.Ballot) error {
	err := p.poll(ctx, roundConfirm, register.Confirm(b), nil)
	if onDisk := slices.Contains(p.voters, p.s.Self); onDisk && p.highest == b && errors.Is(err, route.ErrContended) {
		// The other replicas are only lagging; there is no competing ballot.
		invariant.Rare("paxos: a read resends its value to lagging replicas")
		return p.poll(ctx, roundAccept, register.Repeat(p.own), nil)
	}
	return err
}

func (p *proposer) accept(ctx context.Context, next *register.Proposal) error {
	ballot := next.Ballot()
	p.highest = max(p.highest, ballot)
	p.won = 0
	p.s.proposals.forgetTerm(p.ref)

	err := p.poll(ctx, roundAccept, register.Accept(next), p.markSent)
	if err == nil {
		p.won = ballot
		p.s.proposals.saveTerm(p.ref, term{ballot, p.pl.Hash})
	} else {
		p.s.recordFailure(p.ref)
	}
	return err
}

// markSent records that a replica has the current proposal.
func (p *proposer) markSent() {
	numWrites := 0
	p.forEachChange(func(q *queuedChange) {
		if q.isIncluded && q.result.Wrote {
			q.call.Sent(q.result)
			numWrites++
		}
	})

	if numWrites > 1 {
		invariant.Rare("paxos: writes share a proposal")
	}
}

// catchUp merges the newer proposal returned by another replica into the local replica. On success
// it returns [route.ErrContended], which makes the caller retry.
//
// A read of a linearizable key fails to confirm its value if the coordinating owner has missed
// writes. The other replicas include their newer proposal in their replies, so the owner can merge
// it and confirm it instead. This avoids a prepare round, which would preempt the ballot of the
// node that is currently writing the key.
func (p *proposer) catchUp(ctx context.Context) error {
	q := &poll{proposer: p, req: VoteRequest{Ref: p.ref, PlacementHash: p.pl.Hash}, votes: make(chan vote, 1)}
	err := q.castLocalVote(register.Request{Merge: p.missed})
	if err == nil {
		q.syncLocalVote(ctx, "catch up")
	}
	return cmp.Or(err, route.ErrContended)
}
