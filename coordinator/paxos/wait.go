package paxos

import (
	"context"
	"errors"
	"slices"
	"time"

	"starling/coordinator/peers"
	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/store/datatype/register"
	"starling/store/object"
)

// A change that meets the intent of a transaction leaves the queue, and waits. All such changes and
// all steps of transactions go to the key's first healthy owner. The proposal that ends an intent
// can therefore serve the waiting changes before any newcomer, so that none starves.

const (
	// waitInterval is the time between two checks of an intent that changes are waiting for.
	waitInterval = peers.MinPatience / 2
	// unblockTimeout limits one call of [Options.Unblock].
	unblockTimeout = 2 * time.Second
)

// A waitList holds the changes that wait for the intent on one key. [proposalTable.mu] guards it.
type waitList struct {
	changes []*queuedChange
	// holder is the attempt that the latest change has met.
	holder register.Attempt
	// timeoutErr is the error of the changes that time out while they wait.
	timeoutErr error
}

func (w *waitList) takeAll() []*queuedChange {
	changes := w.changes
	w.changes = nil
	return changes
}

// orderSteps puts the steps that end an intent first, and the steps that leave one last, the oldest
// attempt first. It keeps the order of all other changes.
func orderSteps(changes []*queuedChange) {
	if !slices.ContainsFunc(changes, func(q *queuedChange) bool { return q.step != nil }) {
		return
	}

	const first, middle, last = 0, 1, 2
	rank := func(q *queuedChange) int {
		switch {
		case q.step.Unlocks():
			return first
		case q.step != nil && q.step.Action == register.Lock:
			return last
		}
		return middle
	}

	slices.SortStableFunc(changes, func(a, b *queuedChange) int {
		if rank(a) == last && rank(b) == last {
			return a.step.Attempt.CompareAge(&b.step.Attempt)
		}
		return rank(a) - rank(b)
	})
}

// areAllBlocked reports whether the current proposal needs no round, because all of its changes
// have met an intent. A change that has waited before does need one, which shows whether this
// replica has missed the end of the intent.
func (p *proposer) areAllBlocked() bool {
	areBlocked := true
	p.forEachChange(func(q *queuedChange) {
		areBlocked = areBlocked && q.isIncluded && q.result.IsBlocked() && !q.hasWaited
	})
	return areBlocked
}

// parkBlocked moves the changes that must wait for an intent to the key's wait list.
func (p *proposer) parkBlocked() {
	p.changes = slices.DeleteFunc(p.changes, func(q *queuedChange) (isParked bool) {
		q.ifWaiting(func() {
			if !q.isIncluded || q.result.Holder == nil {
				return
			}

			switch q.isIncluded = false; {
			case !q.call.isPinned && !p.s.isFirstProposer(p.pl):
				q.finish(Decision{}, errRedirected)
			case p.ownsQueue: // Any other proposer hands its change to the queue.
				isParked = true
				p.s.park(p.ref, q)
			}
		})
		return isParked
	})
}

// park adds q to the wait list of its key. It requires q.mu.
func (s *Service) park(ref object.Ref, q *queuedChange) {
	t, holder := s.proposals, *q.result.Holder
	t.mu.Lock()
	defer t.mu.Unlock()

	w := t.waits[ref]
	if w == nil {
		if !s.Tasks.Start(1) {
			q.finish(Decision{}, rpc.ErrNotReady)
			return
		}

		w = &waitList{}
		t.waits[ref] = w
		s.Tasks.Spawn(func() {
			defer s.Tasks.Done(1)
			s.watchIntent(ref, holder.ID)
		})
	}

	if w.holder.ID != holder.ID {
		w.holder, w.timeoutErr = holder, route.ErrContended
	}
	if !q.hasWaited {
		s.waits.Inc()
	}
	if q.isTooLate(time.Now()) { // At its deadline, a forwarded write would have an unknown outcome.
		q.finish(Decision{}, w.timeoutErr)
		return
	}

	q.hasWaited, q.timeoutErr = true, w.timeoutErr
	w.changes = append(w.changes, q)
}

// watchIntent runs for as long as changes wait for the intents on a key. If an intent lasts, it may
// have been abandoned, or have ended at another proposer. seen is the ID of the first holder.
func (s *Service) watchIntent(ref object.Ref, seen uint64) {
	for {
		time.Sleep(waitInterval)
		holder, hasWaiters := s.proposals.holderOf(ref)
		if !hasWaiters {
			return
		}
		if holder.ID != seen {
			seen = holder.ID
			continue
		}

		ctx, cancel := context.WithTimeout(context.Background(), unblockTimeout)
		err := s.opts.Unblock(ctx, ref, holder)
		cancel()

		for _, q := range s.proposals.endWait(ref, route.WithoutEffect(err, s.Self)) {
			if errors.Is(err, route.ErrInDoubt) {
				q.ifWaiting(func() { q.finish(Decision{}, route.ErrInDoubt) })
			} else if s.proposals.join(ref, q) {
				p := &proposer{s: s, ref: ref, changes: []*queuedChange{q}, ownsQueue: true}
				p.continueInBackground()
			}
		}
	}
}

// holderOf returns the attempt that the changes of a key wait for. If there are no such changes, it
// removes the wait list.
func (t *proposalTable) holderOf(ref object.Ref) (_ register.Attempt, hasWaiters bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	w := t.waits[ref]
	if len(w.changes) == 0 {
		delete(t.waits, ref)
	}
	return w.holder, len(w.changes) > 0
}

// endWait empties the wait list of a key. unblockErr is the result of [Options.Unblock]. If it says
// that the anchor has no quorum, that is a better reason for a timeout than contention.
func (t *proposalTable) endWait(ref object.Ref, unblockErr error) []*queuedChange {
	t.mu.Lock()
	defer t.mu.Unlock()

	w := t.waits[ref]
	if _, lacksQuorum := errors.AsType[*route.QuorumError](unblockErr); lacksQuorum {
		w.timeoutErr = unblockErr
	}
	return w.takeAll()
}
