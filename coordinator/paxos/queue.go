package paxos

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/store/datatype/register"
	"starling/store/object"
)

// The changes of a register that reach a node while it is proposing wait in a queue, and then share
// one proposal. A change that finds the key idle makes the first attempt itself. A background task
// makes all further attempts, so that no request depends on another's deadline.
//
// Invariants:
//
//  1. A node has at most one proposer for each key, apart from reads that only confirm.
//  2. A round begins after all of its changes have arrived.
//  3. A change that has left the queue is in no later proposal. If it is in the current one, it
//     reports that it may have been applied.

const (
	// maxProposalChanges limits the changes of one proposal. A term has steps for two of those.
	maxProposalChanges = 128
	// maxCachedKeys limits the cached terms, and separately the redirections. Evicting a term costs
	// an extra round on that key's next write.
	maxCachedKeys = 1 << 16
	// reservedRounds is the time that a change should have left when it enters a proposal, in round
	// trips. It covers a Prepare round, an Accept round and the reply to a forwarding node.
	reservedRounds = 4
)

// errRedirected tells a change to go to the first healthy owner, because its key is contended.
var errRedirected = errors.New("coordinator: another owner proposes for the key")

// A queuedChange is a change that waits for the proposer of its key.
type queuedChange struct {
	ctx context.Context
	// startBy is the time after which the change is too late for a proposal of a busy key.
	startBy time.Time
	// isUrgent is true if an earlier attempt may have applied the change. Its outcome would be
	// unknown if it timed out or the key forgot that attempt, so it precedes the other changes.
	isUrgent bool
	// step is the call's step of a transaction, or nil.
	step *register.Step

	// done is closed once decision and err are set.
	done     chan struct{}
	decision Decision
	err      error

	// mu guards the remaining fields. The proposer may use call only while isWaiting is true.
	mu        sync.Mutex
	call      *registerCall
	isWaiting bool
	// result is the result in the current proposal, if isIncluded is true.
	result     register.Result
	isIncluded bool
	// timeoutErr is the error to return if ctx ends now.
	timeoutErr error
	// hasWaited is true once the change has waited for an intent.
	hasWaited bool
}

func newQueuedChange(ctx context.Context, call *registerCall) *queuedChange {
	deadline, _ := ctx.Deadline()
	timeout := time.Until(deadline)
	reserve := min(max(timeout/5, reservedRounds*call.s.Health.RoundTime()), timeout/2)

	return &queuedChange{
		ctx:        ctx,
		startBy:    deadline.Add(-reserve),
		isUrgent:   !call.Reads() && !call.isFirstAttempt || call.MaybeApplied() || len(call.Inherited) > 0,
		step:       call.Step,
		done:       make(chan struct{}),
		call:       call,
		isWaiting:  true,
		timeoutErr: route.ErrContended,
	}
}

// isTooLate reports whether the change might time out during its round, and can still fail without
// an effect. It requires q.mu.
func (q *queuedChange) isTooLate(now time.Time) bool {
	return now.After(q.startBy) && !q.isUrgent && !q.call.MaybeApplied()
}

// enqueue adds q to the end of list, or after the other urgent changes if q is urgent.
func enqueue(list []*queuedChange, q *queuedChange) []*queuedChange {
	if !q.isUrgent {
		return append(list, q)
	}

	i := 0
	for i < len(list) && list[i].isUrgent {
		i++
	}
	return slices.Insert(list, i, q)
}

// ifWaiting calls f with q.mu held, unless q has finished or left. It reports whether it did.
func (q *queuedChange) ifWaiting(f func()) bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	wasWaiting := q.isWaiting
	if wasWaiting {
		f()
	}
	return wasWaiting
}

// finish ends the wait. It requires q.mu.
func (q *queuedChange) finish(d Decision, err error) {
	if shared, ok := err.(*route.QuorumError); ok {
		own := *shared // Callers modify the error.
		own.Op, own.Causes = opOf(&q.call.Change), slices.Clip(own.Causes)
		err = &own
	}

	q.isWaiting, q.decision, q.err = false, d, err
	close(q.done)
}

// await returns the outcome of q, or leaves the queue once its context ends.
func (q *queuedChange) await() (Decision, error) {
	select {
	case <-q.done:
	case <-q.ctx.Done():
		q.ifWaiting(func() {
			if q.isIncluded {
				q.call.Sent(q.result)
			}
			q.finish(Decision{}, q.timeoutErr)
		})
		q.call.s.proposals.leave(q.call.ref, q)
	}
	return q.decision, q.err
}

// applyTo adds the change to a proposal. It requires q.mu.
func (q *queuedChange) applyTo(next *register.Proposal) {
	// The request's handler cannot recover a panic in the background task. A change modifies the
	// proposal only after it has been evaluated, so the other changes can continue.
	defer func() {
		if v := recover(); v != nil {
			q.finish(Decision{}, q.call.s.LogPanic(q.call.ref, v))
		}
	}()

	q.call.Window = q.call.windowState()
	q.result = next.Apply(&q.call.Call)
	q.isIncluded = true
}

// proposeHere runs consensus on the call with this node as the proposer. It returns errRedirected
// if the call should go to another owner.
func (k *registerCall) proposeHere(ctx context.Context) (Decision, error) {
	if err := k.prepareEvaluation(ctx); err != nil {
		return Decision{}, err
	}

	s, q := k.s, newQueuedChange(ctx, k)
	p := &proposer{s: s, ref: k.ref, changes: []*queuedChange{q}}
	if p.redirect(); len(p.changes) == 0 {
		return q.await()
	}

	if k.Reads() && !s.proposals.isBusy(k.ref) { // Most reads succeed without the queue.
		if p.tryToConfirm(ctx); len(p.changes) == 0 {
			return q.await()
		}
	}

	if s.proposals.join(k.ref, q) {
		p.lead(ctx)
	}
	return q.await()
}

// lead makes the first attempt on an idle key.
func (p *proposer) lead(ctx context.Context) {
	defer p.continueInBackground()

	p.ownsQueue = true
	p.step(ctx)
}

// continueInBackground starts the task that makes the remaining attempts, if any change is left.
func (p *proposer) continueInBackground() {
	if !p.refill() {
		return
	}

	if !p.s.Tasks.Start(1) {
		for ok := true; ok; ok = p.refill() {
			p.failAll(rpc.ErrNotReady)
		}
		return
	}

	p.s.Tasks.Spawn(func() {
		defer p.s.Tasks.Done(1)

		for ok := true; ok; ok = p.refill() {
			p.stepInBackground()
		}
	})
}

// stepInBackground makes an attempt that lasts until the latest deadline of its changes.
func (p *proposer) stepInBackground() {
	if p.backoff > 0 {
		time.Sleep(p.backoff)
		p.backoff = 0
		return
	}

	var last *queuedChange
	var latest time.Time
	for _, q := range p.changes {
		if deadline, _ := q.ctx.Deadline(); !deadline.Before(latest) {
			last, latest = q, deadline
		}
	}

	// The rounds appear in the trace of one change, which must not end before they do.
	span := trace.From(last.ctx)
	if !last.ifWaiting(span.Hold) {
		return
	}
	defer span.Release()

	ctx, cancel := rpc.DetachedContext(last.ctx, latest)
	defer cancel()
	p.step(ctx)
}

// refill drops the changes that have ended, and adds queued ones. It returns false if none is left.
// The key is then idle, and p must not be used again.
func (p *proposer) refill() bool {
	p.rejectLate()

	for {
		p.redirect()
		p.removeEnded()

		added, isIdle := p.s.proposals.take(p.ref, len(p.changes))
		if len(added) == 0 {
			return !isIdle
		}
		for _, q := range added {
			p.changes = enqueue(p.changes, q)
		}
		orderSteps(p.changes)
	}
}

// rejectLate fails the changes that have waited too long for other changes, wherever they are in
// the queue. If a forwarded change failed only at its deadline, its sender would have timed out as
// well, and would report an unknown outcome. No proposal may be in progress.
func (p *proposer) rejectLate() {
	now := time.Now()
	late := p.s.proposals.queuedPast(p.ref, now)
	if len(p.changes) > 1 {
		late = append(late, p.changes...)
	}

	for _, q := range late {
		q.ifWaiting(func() {
			if q.isTooLate(now) {
				q.finish(Decision{}, route.ErrContended)
			}
		})
	}
}

// removeEnded drops the changes that have finished or timed out. No proposal may be in progress.
func (p *proposer) removeEnded() {
	p.changes = slices.DeleteFunc(p.changes, func(q *queuedChange) bool {
		q.mu.Lock()
		defer q.mu.Unlock()

		if q.isWaiting && q.ctx.Err() != nil {
			q.finish(Decision{}, q.timeoutErr)
		}
		return !q.isWaiting
	})
}

// forEachChange calls f for each change that is still waiting, with the change's lock held.
func (p *proposer) forEachChange(f func(*queuedChange)) {
	for _, q := range p.changes {
		q.ifWaiting(func() { f(q) })
	}
}

func (p *proposer) failAll(err error) {
	p.forEachChange(func(q *queuedChange) { q.finish(Decision{}, err) })
	p.removeEnded()
}

// redirect returns the changes to their callers while another owner should propose them.
func (p *proposer) redirect() {
	if !p.s.proposals.isRedirected(p.ref) {
		return
	}

	p.forEachChange(func(q *queuedChange) {
		if !q.call.isPinned {
			q.finish(Decision{}, errRedirected)
		}
	})
	p.removeEnded()
}

// redirectWrites returns the writes to their callers, even those that have been redirected before.
// Such a write is here because the first owner seemed silent. If that owner was only busy, the
// write would otherwise lose to it until the deadline, and end with an unknown outcome. A write
// cannot circulate without delay, because it moves only after a round has been lost.
func (p *proposer) redirectWrites() {
	p.forEachChange(func(q *queuedChange) {
		if !q.call.Reads() {
			q.finish(Decision{}, errRedirected)
		}
	})
	p.removeEnded()
}

// proposalTable holds what this node knows about the registers that it proposes for.
type proposalTable struct {
	mu sync.Mutex
	// queues has an entry for each key that has a proposer. It lists the changes that the proposer
	// has not taken yet.
	queues map[object.Ref][]*queuedChange
	// waits holds the changes that wait for the intent on a key. They are not in queues.
	waits map[object.Ref]*waitList
	// terms holds the last successful proposals, after which the next needs no Prepare round.
	terms map[object.Ref]term
	// redirections holds the time until which a contended key goes to the first healthy owner.
	redirections map[object.Ref]time.Time
	// failed counts the failed Accept rounds of each indexed key since it was last read.
	// isFinishing is true while [Service.finishFailed] is scheduled or running.
	failed      map[object.Ref]int
	isFinishing bool
}

// term records the ballot of a successful proposal by this node, and the placement hash at that
// time.
type term struct {
	ballot        register.Ballot
	placementHash uint64
}

func newProposalTable() *proposalTable {
	return &proposalTable{
		queues:       map[object.Ref][]*queuedChange{},
		waits:        map[object.Ref]*waitList{},
		terms:        map[object.Ref]term{},
		redirections: map[object.Ref]time.Time{},
		failed:       map[object.Ref]int{},
	}
}

func (t *proposalTable) isBusy(ref object.Ref) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	_, isBusy := t.queues[ref]
	return isBusy
}

// join queues q if its key has a proposer. Otherwise it returns true, and the caller becomes the
// proposer until take reports that the key is idle.
func (t *proposalTable) join(ref object.Ref, q *queuedChange) (isProposer bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	queue, isBusy := t.queues[ref]
	if isBusy {
		queue = enqueue(queue, q)
	}
	t.queues[ref] = queue
	return !isBusy
}

// leave removes q from its queue, if it is still there. A round can last until the latest
// deadline of its changes, and the queue must not hold the values of ended requests for that long.
func (t *proposalTable) leave(ref object.Ref, q *queuedChange) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if i := slices.Index(t.queues[ref], q); i >= 0 {
		t.queues[ref] = slices.Delete(t.queues[ref], i, i+1)
	}
	if w := t.waits[ref]; w != nil {
		w.changes = slices.DeleteFunc(w.changes, func(other *queuedChange) bool { return other == q })
	}
}

// queuedPast returns the queued changes of a key whose startBy is before now.
func (t *proposalTable) queuedPast(ref object.Ref, now time.Time) (late []*queuedChange) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, q := range t.queues[ref] {
		if now.After(q.startBy) {
			late = append(late, q)
		}
	}
	return late
}

// take removes as many changes from a queue as fit into a proposal that already has numTaken. If
// one of them may end the key's intent, take also returns all changes that wait for the intent.
func (t *proposalTable) take(ref object.Ref, numTaken int) (_ []*queuedChange, isIdle bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	queue := t.queues[ref]
	if numTaken == 0 && len(queue) == 0 {
		delete(t.queues, ref)
		return nil, true
	}

	n := min(len(queue), max(0, maxProposalChanges-numTaken))
	t.queues[ref] = slices.Clone(queue[n:])

	unlocks := func(q *queuedChange) bool { return q.step.Unlocks() }
	if w := t.waits[ref]; w != nil && slices.ContainsFunc(queue[:n], unlocks) {
		return append(w.takeAll(), queue[:n]...), false
	}
	return queue[:n], false
}

// hasTerm reports whether last is the saved term for ref, in which case this node may propose the
// next step without a Prepare round.
func (t *proposalTable) hasTerm(ref object.Ref, last term) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	won := t.terms[ref]
	return won == last
}

func (t *proposalTable) saveTerm(ref object.Ref, won term) {
	t.mu.Lock()
	defer t.mu.Unlock()

	evictIfFull(t.terms)
	t.terms[ref] = won
}

func (t *proposalTable) forgetTerm(ref object.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()

	delete(t.terms, ref)
}

func (t *proposalTable) redirectFor(ref object.Ref, d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	evictIfFull(t.redirections)
	t.redirections[ref] = time.Now().Add(d)
}

func (t *proposalTable) isRedirected(ref object.Ref) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	until, ok := t.redirections[ref]
	if ok && time.Now().After(until) {
		delete(t.redirections, ref)
		return false
	}
	return ok
}

// evictIfFull deletes an arbitrary entry of m if m has no room for another.
func evictIfFull[T any](m map[object.Ref]T) {
	if len(m) < maxCachedKeys {
		return
	}

	for ref := range m {
		delete(m, ref)
		return
	}
}
