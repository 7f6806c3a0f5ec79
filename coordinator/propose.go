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
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// proposer is one change of a register, at the owner that proposes it.
type proposer struct {
	register.Proposer
	c   *Coordinator
	ref object.Ref
	// highest is the highest promise heard of. Ballots below confirmFrom are not worth confirming.
	highest, confirmFrom register.Ballot
	// ahead: this node's copy was later than those of a quorum, and its own vote too slow to vouch for it.
	ahead bool
	// missed is the later proposal that another replica returned to a read. See catchUp.
	missed object.Object
	// hasTurn: no other request of this node proposes for the key.
	hasTurn bool

	// Of the present attempt:
	epoch  uint64
	pl     ring.Placement
	own    object.Object
	voters []ring.NodeID
}

// Bounds of the pause after an attempt that was outvoted.
const (
	leastBackoff = time.Millisecond
	mostBackoff  = 250 * time.Millisecond
)

// propose has a change decided.
func (c *Coordinator) propose(ctx context.Context, ref object.Ref, change register.Change) (Decision, error) {
	if _, ok := ctx.Deadline(); !ok {
		return Decision{}, fmt.Errorf("%w: a request for a register needs a deadline", rpc.ErrInvalid)
	}
	if err := c.awaitTimeIf(ctx, true); err != nil { // even a read deletes a value that has expired
		return Decision{}, err
	}
	p := &proposer{c: c, ref: ref, Proposer: register.Proposer{Change: change, BeganMS: c.nowMS(), MaxBytes: c.opts.MaxObjectBytes}}
	if own := int(c.properties(ref.Bucket).MaxValueBytes); own > 0 {
		p.MaxBytes = min(own, cmp.Or(p.MaxBytes, own))
	}
	chosen, err := p.run(ctx)
	if err == nil {
		return Decision{Outcome: chosen.Outcome, Proposer: c.self, Voters: p.voters}, chosen.Err
	}
	if p.MaybeApplied() && errors.Is(err, replica.ErrStaleRing) {
		// That error invites its receiver to send the request again.
		err = fmt.Errorf("%w: the ring changed meanwhile", rpc.ErrUnknown)
	}
	return Decision{}, withMaybeApplied(err, p.MaybeApplied(), c.self)
}

// run makes attempts until a proposal is chosen.
func (p *proposer) run(ctx context.Context) (register.Proposal, error) {
	if p.Reads() { // most need not wait for their turn
		chosen, err := p.attempt(ctx)
		if !p.missed.Absent() && errors.Is(err, ErrContended) {
			err = p.catchUp(ctx)
		}
		if !p.mayWinLater(err) {
			return chosen, err
		}
	}
	if !p.c.turns.take(ctx, p.ref) {
		return register.Proposal{}, ErrContended
	}
	defer p.c.turns.pass(p.ref)
	p.hasTurn = true
	for lost := 1; ; lost++ {
		began := time.Now()
		chosen, err := p.attempt(ctx)
		if !p.mayWinLater(err) {
			return chosen, err
		}
		if p.MaybeApplied() {
			lost = min(lost, 2) // it must learn its fate while the register remembers
		}
		// A rival needs about as long for an attempt as this node does.
		longest := backoff.Exponential{First: max(time.Since(began), leastBackoff), Max: mostBackoff}.Delay(lost + 1)
		if sleep.For(ctx, rand.N(longest)) != nil {
			return chosen, err
		}
	}
}

func (p *proposer) mayWinLater(err error) bool {
	return errors.Is(err, ErrContended) || errors.Is(err, errUncorroborated) ||
		errors.Is(err, replica.ErrStaleRing) && p.pl.IsWriter(p.c.self)
}

// attempt tries once to have a proposal chosen. It proposes only if it has the turn.
func (p *proposer) attempt(ctx context.Context) (next register.Proposal, err error) {
	if err := p.look(); err != nil {
		return next, err
	}
	own := register.BallotsOf(p.own.Vector)
	if p.highest = max(p.highest, own.Promised); own.Backs(p.highest) {
		step, inTerm := own.Accepted.NextStep()
		switch next, err = p.Propose(p.own, step, p.c.nowMS()); {
		case err != nil:
			return next, err
		case !next.Differs && own.Accepted >= p.confirmFrom:
			p.confirmFrom = own.Accepted + 1
			return next, p.confirm(ctx, own.Accepted)
		case p.hasTurn && inTerm && p.c.turns.resume(p.ref, term{own.Accepted, p.pl.Hash}):
			return next, p.accept(ctx, next)
		}
	}
	if !p.hasTurn {
		return next, ErrContended
	}
	ballot, ok := p.highest.NextTerm(p.epoch)
	if !ok {
		return next, cmp.Or(p.c.opts.NextEpoch(p.epoch), replica.StaleRing(p.ref.Partition))
	}
	if p.ahead {
		p.own = object.Object{}
	}
	prepare := register.Prepare(ballot, p.own)
	if err := p.poll(ctx, roundPrepare, prepare, nil); err != nil {
		return next, err
	}
	if !prepare.Founded() {
		p.ahead = true
		return next, ErrContended
	}
	if next, err = p.Propose(prepare.Base, ballot, p.c.nowMS()); err != nil {
		return next, err
	}
	return next, p.accept(ctx, next)
}

// look places the key and reads this node's copy.
func (p *proposer) look() (err error) {
	v := p.c.replica.View()
	p.epoch, p.pl = v.Epoch(), v.Placement(int(p.ref.Partition))
	if v.InDoubt(p.pl.Partition) {
		return ErrInDoubt
	}
	p.own, err = p.c.replica.Read(p.ref, p.pl.Hash)
	return err
}

// confirm has this node's copy chosen, which holds the proposal of b.
func (p *proposer) confirm(ctx context.Context, b register.Ballot) error {
	err := p.poll(ctx, roundConfirm, register.Confirm(b), nil)
	if onDisk := slices.Contains(p.voters, p.c.self); onDisk && p.highest == b && errors.Is(err, ErrContended) {
		return p.poll(ctx, roundAccept, register.Repeat(p.own), nil) // the others merely lag
	}
	return err
}

func (p *proposer) accept(ctx context.Context, next register.Proposal) error {
	p.highest = max(p.highest, next.Ballot)
	err := p.poll(ctx, roundAccept, register.Accept(next), func() { p.Sent(next) })
	if err == nil {
		p.c.turns.keep(p.ref, term{next.Ballot, p.pl.Hash})
	}
	return err
}

// turns lets this node's requests for a register propose one after another, so that they do not
// outvote each other, and hands the term that one has won to the next.
type turns struct {
	mu sync.Mutex
	// waiting has an entry for each key whose turn is taken.
	waiting map[object.Ref][]chan struct{}
	terms   map[object.Ref]term
}

// term is a ballot under which a proposal of this node was chosen, and the stamp at that time.
type term struct {
	ballot register.Ballot
	stamp  uint64
}

// maxTerms bounds the terms that a node remembers. Forgetting one costs a round.
const maxTerms = 1 << 16

func newTurns() *turns {
	return &turns{waiting: map[object.Ref][]chan struct{}{}, terms: map[object.Ref]term{}}
}

// take waits for the turn, which must be passed on, and reports false if ctx ends first.
func (t *turns) take(ctx context.Context, ref object.Ref) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, taken := t.waiting[ref]; !taken {
		t.waiting[ref] = nil
		return true
	}
	mine := make(chan struct{})
	t.waiting[ref] = append(t.waiting[ref], mine)
	t.mu.Unlock()
	select {
	case <-mine:
	case <-ctx.Done():
	}
	t.mu.Lock()
	i := slices.Index(t.waiting[ref], mine)
	if i >= 0 {
		t.waiting[ref] = slices.Delete(t.waiting[ref], i, i+1)
	}
	return i < 0
}

func (t *turns) pass(ref object.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if queue := t.waiting[ref]; len(queue) > 0 {
		close(queue[0])
		t.waiting[ref] = queue[1:]
	} else {
		delete(t.waiting, ref)
	}
}

func (t *turns) keep(ref object.Ref, won term) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.terms) >= maxTerms {
		for other := range t.terms {
			delete(t.terms, other)
			break
		}
	}
	t.terms[ref] = won
}

// resume reports, once, whether this node may propose the step that follows last.
func (t *turns) resume(ref object.Ref, last term) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	won := t.terms[ref]
	delete(t.terms, ref)
	return won == last
}
