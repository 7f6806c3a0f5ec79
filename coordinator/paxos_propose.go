package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"starling/internal/backoff"
	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// proposer holds the state of one read or change of a register, on the owner that proposes it.
type proposer struct {
	register.Proposer
	c   *Coordinator
	ref object.Ref
	// highest is the highest promised ballot seen so far. The proposer does not try to confirm
	// ballots below confirmFrom.
	highest, confirmFrom register.Ballot
	// ahead is true if this node's replica was newer than the replicas of a quorum, and this
	// node's vote arrived too late to confirm its value.
	ahead bool
	// missed is the later proposal that another replica returned to a read. See catchUp.
	missed object.Object
	// hasLock is true while this request holds the key's lock in proposalLocks.
	hasLock bool

	// State of the current attempt.
	epoch  uint64
	pl     ring.Placement
	quorum ring.Quorum
	own    object.Object
	voters []ring.NodeID
}

// Limits of the backoff after an attempt has lost to a competing proposer.
const (
	minProposeBackoff = time.Millisecond
	maxProposeBackoff = 250 * time.Millisecond
)

// propose runs consensus on change with this node as the proposer.
func (c *Coordinator) propose(ctx context.Context, ref object.Ref, change register.Change) (Decision, error) {
	if _, ok := ctx.Deadline(); !ok {
		return Decision{}, fmt.Errorf("%w: linearizable request requires a deadline", rpc.ErrInvalid)
	}
	if err := c.AwaitTimeIf(ctx, true); err != nil { // Even a read deletes a value that has expired.
		return Decision{}, err
	}

	p := &proposer{
		c:        c,
		ref:      ref,
		Proposer: register.Proposer{Change: change, BeganMS: c.NowMS(), MaxBytes: c.opts.MaxObjectBytes},
	}

	if bucketLimit := int(c.replica.Properties(ref.Bucket).MaxValueBytes); bucketLimit > 0 {
		p.MaxBytes = min(bucketLimit, cmp.Or(p.MaxBytes, bucketLimit))
	}

	if change.IsPatch() {
		p.Patch = datatype.EvaluatePatch
	} else if change.Program != nil {
		if c.opts.NewInterpreter == nil {
			return Decision{}, fmt.Errorf("%w: this node cannot evaluate programs", rpc.ErrInvalid)
		}
		var release func()
		p.Interpret, release = c.opts.NewInterpreter(ctx)
		defer release()
	}

	chosen, err := p.run(ctx)
	if err == nil {
		return Decision{Outcome: chosen.Outcome, Proposer: c.self, Voters: p.voters}, chosen.Err
	}

	if p.MaybeApplied() && !p.pl.IsWriter(c.self) {
		// This node has handed over the partition during the request, so an owner must finish it.
		if rest, ok := p.Delegate(c.NowMS()); ok {
			invariant.Rare("paxos: a proposer delegates a write that may be chosen")
			var d Decision
			if d, err = c.Decide(ctx, ref.Bucket, ref.Key, rest); err == nil {
				p.Complete(&d.Outcome)
				return d, nil
			}
		}
	}

	if p.MaybeApplied() && errors.Is(err, replica.ErrStaleRing) {
		// ErrStaleRing would make the caller resend a request that may have been applied.
		err = fmt.Errorf("%w: the ring changed during the request", rpc.ErrUnknown)
	}

	return Decision{}, withMaybeApplied(err, p.MaybeApplied(), c.self)
}

// run makes attempts until a proposal is chosen.
func (p *proposer) run(ctx context.Context) (register.Proposal, error) {
	if p.Reads() { // Most reads succeed without the key's lock.
		chosen, err := p.attempt(ctx)
		if !p.missed.Absent() && errors.Is(err, ErrContended) {
			err = p.catchUp(ctx)
		}
		if !p.mayWinLater(err) {
			return chosen, err
		}
	}

	if !p.c.proposalLocks.lock(ctx, p.ref) {
		return register.Proposal{}, ErrContended
	}
	defer p.c.proposalLocks.unlock(p.ref)

	p.hasLock = true
	for conflicts := 1; ; conflicts++ {
		began := time.Now()
		chosen, err := p.attempt(ctx)
		if !p.mayWinLater(err) {
			return chosen, err
		}
		if p.MaybeApplied() {
			// Retry soon, while the register still records whether the proposal was chosen.
			conflicts = min(conflicts, 2)
		}

		// Scale the backoff by the duration of this attempt, since a competing proposer needs about
		// as long to finish.
		maxDelay := backoff.Exponential{First: max(time.Since(began), minProposeBackoff), Max: maxProposeBackoff}.Delay(
			conflicts + 1,
		)
		if sleep.For(ctx, rand.N(maxDelay)) != nil {
			return chosen, err
		}
	}
}

func (p *proposer) mayWinLater(err error) bool {
	return errors.Is(err, ErrContended) || errors.Is(err, errUncorroborated) ||
		errors.Is(err, replica.ErrStaleRing) && p.pl.IsWriter(p.c.self)
}

// attempt tries once to get a proposal chosen. Without the key's lock it only confirms the current
// value.
func (p *proposer) attempt(ctx context.Context) (next register.Proposal, err error) {
	if err := p.loadState(); err != nil {
		return next, err
	}

	own := register.BallotsOf(p.own.Vector)
	p.highest = max(p.highest, own.Promised)
	if own.Backs(p.highest) {
		step, inTerm := own.Accepted.NextStep()
		next, err = p.Propose(p.own, step, p.c.NowMS())
		switch {
		case err != nil:
			return next, err
		case !next.ChangesState && own.Accepted >= p.confirmFrom:
			p.confirmFrom = own.Accepted + 1
			return next, p.confirm(ctx, own.Accepted)
		case p.hasLock && inTerm && p.c.proposalLocks.resumeTerm(p.ref, term{own.Accepted, p.pl.Hash}):
			return next, p.accept(ctx, next)
		}
	}

	if !p.hasLock {
		return next, ErrContended
	}

	ballot, ok := p.highest.NextTerm(p.epoch)
	if !ok {
		invariant.Rare("paxos: an epoch has no terms left")
		return next, cmp.Or(p.c.opts.NextEpoch(p.epoch), replica.StaleRingError(p.ref.Partition))
	}
	if p.ahead {
		p.own = object.Object{}
	}

	prepare := register.Prepare(ballot, p.own)
	if err := p.poll(ctx, roundPrepare, prepare, nil); err != nil {
		return next, err
	}
	if !prepare.VoterHasBase() {
		invariant.Rare("paxos: no voter has the proposer's own value")
		p.ahead = true
		return next, ErrContended
	}
	if next, err = p.Propose(prepare.Base, ballot, p.c.NowMS()); err != nil {
		return next, err
	}

	return next, p.accept(ctx, next)
}

// loadState looks up the key's placement and reads this node's replica.
func (p *proposer) loadState() (err error) {
	v := p.c.replica.View()
	p.epoch = v.Epoch()
	p.pl = v.Placement(int(p.ref.Partition))
	if p.quorum = v.ConsensusQuorum(p.pl); p.quorum.InDoubt {
		return ErrInDoubt
	}
	if !p.pl.IsWriter(p.c.self) { // A proposer counts its own vote.
		return replica.StaleRingError(p.ref.Partition)
	}

	p.own, err = p.c.replica.Read(p.ref, p.pl.Hash)
	return err
}

// confirm ensures that the proposal with ballot b, which this node's replica holds, is chosen.
func (p *proposer) confirm(ctx context.Context, b register.Ballot) error {
	err := p.poll(ctx, roundConfirm, register.Confirm(b), nil)
	if onDisk := slices.Contains(p.voters, p.c.self); onDisk && p.highest == b && errors.Is(err, ErrContended) {
		// The other replicas are only lagging; there is no competing ballot.
		invariant.Rare("paxos: a read resends its value to lagging replicas")
		return p.poll(ctx, roundAccept, register.Repeat(p.own), nil)
	}
	return err
}

func (p *proposer) accept(ctx context.Context, next register.Proposal) error {
	p.highest = max(p.highest, next.Ballot)
	err := p.poll(ctx, roundAccept, register.Accept(next), func() { p.Sent(next) })
	if err == nil {
		p.c.proposalLocks.saveTerm(p.ref, term{next.Ballot, p.pl.Hash})
	}
	return err
}

// catchUp merges the newer proposal returned by another replica into the local replica. On success
// it returns [ErrContended], which makes the caller retry.
//
// A read of a linearizable key fails to confirm its value if the coordinating owner has missed
// writes. The other replicas include their newer proposal in their replies, so the owner can merge
// it and confirm it instead. This avoids a prepare round, which would preempt the ballot of the
// node that is currently writing the key.
func (p *proposer) catchUp(ctx context.Context) error {
	q := &poll{proposer: p, req: voteRequest{Ref: p.ref, PlacementHash: p.pl.Hash}, votes: make(chan vote, 1)}
	err := q.castLocalVote(register.Request{Merge: p.missed})
	if err == nil {
		q.syncLocalVote(ctx, "catch up")
	}
	return cmp.Or(err, ErrContended)
}

// proposalLocks serializes this node's proposals for each register, so that they do not compete
// with each other. It also caches the ballot of the last successful proposal, which lets the next
// request skip the prepare round.
type proposalLocks struct {
	mu sync.Mutex
	// waiting has an entry for each locked key, which lists the waiters in order.
	waiting map[object.Ref][]chan struct{}
	terms   map[object.Ref]term
}

// term records the ballot of a successful proposal by this node, and the placement hash at that
// time.
type term struct {
	ballot        register.Ballot
	placementHash uint64
}

// maxTerms limits the number of cached terms. Evicting one costs an extra round on that key's next
// write.
const maxTerms = 1 << 16

func newProposalLocks() *proposalLocks {
	return &proposalLocks{waiting: map[object.Ref][]chan struct{}{}, terms: map[object.Ref]term{}}
}

// lock acquires the lock for ref, or returns false if ctx ends first. On success the caller must
// call unlock.
func (l *proposalLocks) lock(ctx context.Context, ref object.Ref) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	if _, taken := l.waiting[ref]; !taken {
		l.waiting[ref] = nil
		return true
	}

	granted := make(chan struct{})
	l.waiting[ref] = append(l.waiting[ref], granted)
	l.mu.Unlock()

	select {
	case <-granted:
	case <-ctx.Done():
	}

	l.mu.Lock()
	i := slices.Index(l.waiting[ref], granted)
	if i >= 0 {
		l.waiting[ref] = slices.Delete(l.waiting[ref], i, i+1)
	}
	return i < 0
}

func (l *proposalLocks) unlock(ref object.Ref) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if queue := l.waiting[ref]; len(queue) > 0 {
		close(queue[0])
		l.waiting[ref] = queue[1:]
	} else {
		delete(l.waiting, ref)
	}
}

func (l *proposalLocks) saveTerm(ref object.Ref, won term) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.terms) >= maxTerms {
		for other := range l.terms {
			delete(l.terms, other)
			break
		}
	}
	l.terms[ref] = won
}

// resumeTerm reports whether last is the saved term for ref, in which case this node may propose
// the next step without a prepare round. It consumes the saved term.
func (l *proposalLocks) resumeTerm(ref object.Ref, last term) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	won := l.terms[ref]
	delete(l.terms, ref)
	return won == last
}
