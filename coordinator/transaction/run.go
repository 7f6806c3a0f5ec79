package transaction

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/internal/backoff"
	"starling/internal/invariant"
	"starling/internal/sleep"
	"starling/store"
	"starling/store/datatype/register"
	"starling/store/object"
)

// An Operation is the part of a transaction that concerns one key.
type Operation struct {
	// The requests of all operations must have the same ID, stamp and window.
	paxos.Request
	// These fields are as in [register.Step].
	IsCheck, WantsValue, OmitsBytes bool
}

func (o *Operation) key() register.Key { return register.Key{Bucket: o.Ref.Bucket, Name: o.Ref.Key} }

// A Request is a transaction on distinct keys.
type Request struct {
	// Operations has 1 to [MaxKeys] elements. The first that is not a check is the anchor.
	Operations []Operation
	// Token, unless zero, identifies an idempotency key that must hold for [TokenLifetime].
	Token object.OpID
	// Compute, unless nil, receives the values of all keys while the transaction holds them. It
	// returns the value or tombstone to store in each key, or nil to leave the key unchanged. The
	// operations must then be unconditional checks. Compute is called once for each attempt.
	Compute func(values []paxos.Decision) ([]*object.Sibling, error)
	// Hold, unless nil, is called with the size of each result of operation i, and can fail the
	// transaction.
	Hold func(i, bytes int) error
}

// An Outcome is the result of a transaction.
type Outcome struct {
	// Results has the decision for each operation. If the transaction was applied, the only
	// possible error of a decision is [register.ErrResultLost].
	Results []paxos.Decision
	// IsApplied is false if nothing was written, because an operation was rejected or has failed,
	// or because Compute has changed no key.
	IsApplied bool
	// IsRepeated is true if an earlier attempt has applied the transaction.
	IsRepeated bool
}

// The time for which an attempt may hold its keys against a waiting request. It doubles whenever an
// attempt was aborted, so that a slow transaction still finishes.
const (
	holdTime, holdTimePerKey = time.Second, 2 * time.Millisecond
	maxDoublings             = 4
)

// abortBackoff delays the attempt that follows an abort.
var abortBackoff = backoff.Exponential{First: time.Millisecond, Max: 100 * time.Millisecond}

// The errors that end an attempt, but not its transaction.
var (
	errAborted = errors.New("transaction: the attempt was aborted")
	errYielded = errors.New("transaction: an older transaction holds a key")
)

// Commit runs a transaction. ctx must have a deadline, and should not be canceled before it. It
// returns the errors of [paxos.Service.Decide] and of the functions in req and [Options],
// [ErrUnresolved], and [datatype.ErrKeyReused] if the token belongs to another request.
func (s *Service) Commit(ctx context.Context, req Request) (Outcome, error) {
	out, err := s.run(ctx, req)
	switch {
	case out.IsRepeated:
		s.results.WithLabelValues("repeated").Inc()
	case out.IsApplied:
		s.results.WithLabelValues("committed").Inc()
	case err == nil:
		s.results.WithLabelValues("refused").Inc()
	default:
		s.results.WithLabelValues("failed").Inc()
	}
	return out, err
}

// A transaction holds the state that outlasts an attempt.
type transaction struct {
	s *Service
	Request
	// ops has the operations of the request, followed by the token's operation if there is one.
	ops    []Operation
	anchor int
	// isReadOnly is true if no attempt can write.
	isReadOnly bool

	// epoch and barrierMS are the highest that the anchor has reported.
	epoch     uint64
	barrierMS int64
	numAborts int
	// contested, unless negative, is the operation whose key an attempt locks before any other.
	contested int
	// mayBeApplied is true if an earlier attempt may have committed.
	mayBeApplied bool
}

func (s *Service) run(ctx context.Context, req Request) (Outcome, error) {
	if err := s.opts.Enable(); err != nil {
		return Outcome{}, err
	}

	firstWrite := slices.IndexFunc(req.Operations, func(o Operation) bool { return !o.IsCheck })
	t := &transaction{s: s, Request: req, ops: req.Operations, anchor: max(firstWrite, 0), contested: -1}
	t.isReadOnly = firstWrite < 0 && req.Compute == nil
	if !req.Token.IsZero() {
		t.ops = append(slices.Clip(t.ops), t.tokenOperation())
	}

	endTurn := t.takeTurn(ctx)
	defer endTurn()

	for {
		a := t.newAttempt()
		out, err := a.run(ctx)
		if err == errYielded {
			s.restarts.WithLabelValues("yielded").Inc()
			err = a.giveWay(ctx)
		} else if err == errAborted {
			s.restarts.WithLabelValues("aborted").Inc()
			if t.numAborts++; sleep.For(ctx, abortBackoff.Delay(t.numAborts)) == nil {
				continue
			}
			err = route.ErrContended
		} else if err == nil || out.IsApplied {
			return out, err
		}

		if err != nil {
			return Outcome{}, route.WithMaybeApplied(err, t.mayBeApplied, s.Self)
		}
	}
}

// locks reports whether the attempts leave an intent on the key of operation i. An anchor is locked
// only if its value is needed before the commit. A busy anchor otherwise keeps sharing its rounds.
func (t *transaction) locks(i int) bool { return i != t.anchor || t.Compute != nil }

// An attempt is one try at a transaction.
type attempt struct {
	*transaction
	id      register.Attempt
	results []paxos.Decision
	// intents has the version of this attempt's intent on each key, or 0. isLocked is true for the
	// keys that may have one.
	intents  []register.Ballot
	isLocked []bool
	// writes is the result of [Request.Compute].
	writes []*object.Sibling
}

func (t *transaction) newAttempt() *attempt {
	s, n := t.s, len(t.ops)
	t.epoch = max(t.epoch, s.epoch())

	nowMS, call := s.NowMS(), &t.ops[t.anchor].Change
	hold := (holdTime + time.Duration(n)*holdTimePerKey) << min(t.numAborts, maxDoublings)
	return &attempt{
		transaction: t,
		id: register.Attempt{
			ID:          rand.Uint64() | 1,
			Coordinator: s.Self,
			Anchor:      t.ops[t.anchor].key(),
			Epoch:       t.epoch,
			StampMS:     max(nowMS, t.barrierMS+1),
			BeganMS:     call.StampMS,
			Call:        binary.BigEndian.Uint64(call.Value.Op[:]),
			DueMS:       nowMS + hold.Milliseconds(),
		},
		results:  make([]paxos.Decision, n),
		intents:  make([]register.Ballot, n),
		isLocked: make([]bool, n),
	}
}

func (a *attempt) run(ctx context.Context) (Outcome, error) {
	a.s.running.Store(a.id.ID, nil)

	action, err := a.lockKeys(ctx)
	if err != nil {
		a.release(ctx, err)
		return Outcome{}, err
	}

	d, err := a.conclude(ctx, action)
	switch {
	case route.MayHaveApplied(err) && action == register.Commit:
		invariant.Rare("transaction: the outcome of a commit is unknown")
		a.inBackground(func(ctx context.Context) { _ = a.s.finish(ctx, a.id, a.lockedKeys()) })
		return Outcome{}, err
	case err != nil:
		a.release(ctx, err)
		return Outcome{}, route.WithoutEffect(err, a.s.Self)
	case d.Progress.Status == register.Committed:
		return a.outcome(), a.applyIntents(ctx)
	}

	a.release(ctx, nil)
	if errors.Is(d.Err, register.ErrForgotten) || errors.Is(d.Err, object.ErrLateAttempt) {
		return Outcome{}, d.Err
	}
	return a.outcome(), nil
}

// giveWay makes the next attempt wait for the older one to which a has yielded. It waits in the
// queue of a key, because a crowd of attempts that all start again would keep each other from
// finishing.
func (a *attempt) giveWay(ctx context.Context) error {
	a.contested = -1
	for i, d := range a.results {
		// Transactions on the same keys choose the same queue.
		if d.Progress != nil && d.Progress.Status == register.Yielded && a.locks(i) &&
			(a.contested < 0 || a.ops[i].Ref.Key < a.ops[a.contested].Ref.Key) {
			a.contested = i
		}
	}
	if a.contested >= 0 {
		return nil
	}

	read := register.Change{If: register.Unchanged(0)} // The condition omits the value.
	_, err := a.s.opts.Decide(ctx, paxos.Request{Ref: refOf(a.id.Anchor), Change: read})
	return route.WithoutEffect(err, a.s.Self)
}

// lockKeys leaves the attempt's intents, and returns the action to take at the anchor.
func (a *attempt) lockKeys(ctx context.Context) (register.Action, error) {
	var err error
	if a.contested >= 0 {
		err = a.lock(ctx, a.contested)
	}
	if err == nil {
		err = a.s.forEach(len(a.ops), func(i int) error {
			if !a.locks(i) || i == a.contested {
				return nil
			}
			return a.lock(ctx, i)
		})
	}
	if err == nil {
		err = a.checkToken()
	}

	isOverQuota := func(d paxos.Decision) bool { return errors.Is(d.Err, store.ErrOverQuota) }
	hasFailed := func(d paxos.Decision) bool { return d.Rejected || d.Err != nil }
	if err == nil && a.Compute != nil && !a.wasApplied() && !slices.ContainsFunc(a.results, hasFailed) {
		err = a.compute(ctx)
	}

	writesNothing := a.writes != nil && !slices.ContainsFunc(a.writes, func(s *object.Sibling) bool { return s != nil })
	switch {
	case a.isReadOnly, writesNothing, a.wasApplied(), slices.ContainsFunc(a.results, isOverQuota):
		return register.Peek, err // As for a single write, a quota does not end the call.
	case slices.ContainsFunc(a.results, hasFailed):
		return register.Refuse, err
	}
	return register.Commit, err
}

// compute calls [Request.Compute], and replaces the intents of the keys that it has changed.
func (a *attempt) compute(ctx context.Context) (err error) {
	if a.writes, err = a.Compute(a.results); err != nil {
		return err
	}

	return a.s.forEach(len(a.ops), func(i int) error {
		if i == a.anchor || a.writes[i] == nil {
			return nil
		}
		return a.lock(ctx, i)
	})
}

// request returns the request for a step that evaluates operation i.
func (a *attempt) request(i int, action register.Action) paxos.Request {
	op := &a.ops[i]
	step := &register.Step{
		Action:     action,
		Attempt:    a.id,
		IsCheck:    op.IsCheck,
		WantsValue: op.WantsValue && a.writes == nil,
		OmitsBytes: op.OmitsBytes,
		Version:    a.intents[i],
	}

	req := op.Request
	req.Change.Step = step
	if a.writes != nil && a.writes[i] != nil {
		req.Change.Value, step.IsCheck = *a.writes[i], false
		req.Change.Value.Op = op.Change.Value.Op
	}

	// Even a call that its client sends once may have to recall its results.
	req.Change.Value.Attempt = max(op.Change.Value.Attempt, object.AttemptFirst)
	if a.mayBeApplied {
		req.IsFirstAttempt, req.Change.Value.Attempt = false, object.AttemptRetry
	}
	return req
}

// lock leaves an intent on the key of operation i.
func (a *attempt) lock(ctx context.Context, i int) error {
	req := a.request(i, register.Lock)
	req.Change.Step.HoldsNothing = len(a.ops) == 2 && a.Compute == nil || i == a.contested && a.writes == nil
	req.IsFirstAttempt, req.Window = true, route.Window{} // A late lock can do no harm.

	d, err := a.s.opts.Decide(ctx, req)
	if d.Progress == nil {
		a.isLocked[i] = true
		return route.WithoutEffect(err, a.s.Self)
	}

	a.results[i] = d
	if d.Progress.Intent != 0 {
		a.intents[i], a.isLocked[i] = d.Progress.Intent, true
	}
	a.isLocked[i] = a.isLocked[i] || d.Progress.Status == register.Aborted
	return a.check(i)
}

// check returns an error if the result of operation i ends the attempt.
func (a *attempt) check(i int) error {
	switch d := &a.results[i]; {
	case d.Progress.Status == register.Yielded:
		return errYielded
	case d.Progress.Status == register.Aborted:
		return errAborted
	case a.Hold != nil && d.Progress.Status != register.Committed:
		return a.Hold(i, d.Value.Size()+len(d.Reply))
	}
	return nil
}

// conclude takes the action at the anchor. Its decision is valid unless it returns an error.
func (a *attempt) conclude(ctx context.Context, action register.Action) (paxos.Decision, error) {
	req := a.request(a.anchor, action)
	step := req.Change.Step
	step.HoldsNothing = len(a.ops) == 1

	if action == register.Commit {
		step.Finished = a.s.finished.take(a.id.Anchor)
		for i, version := range a.intents {
			if i != a.anchor {
				step.Intents = append(step.Intents, register.IntentRef{Key: a.ops[i].key(), Version: version})
			}
		}
	}

	d, err := a.s.decideAtAnchor(ctx, req)
	if err != nil || d.Progress.Status != register.Committed {
		a.s.finished.add(a.id.Anchor, step.Finished...)
	}
	if err != nil {
		return d, err
	}

	a.results[a.anchor] = d
	a.epoch, a.barrierMS = max(a.epoch, d.Progress.Epoch), max(a.barrierMS, d.Progress.BarrierMS)
	if d.Progress.HadCopies && d.Progress.Status == register.Aborted && action == register.Commit {
		// A copy may have committed, and another node may have finished the attempt.
		a.mayBeApplied = true
	}
	return d, a.check(a.anchor)
}

// prematurePause is the delay before a step is sent again to an anchor whose epoch is behind.
const prematurePause = 10 * time.Millisecond

// decideAtAnchor executes a step at an anchor. It does not return the decision's Err.
func (s *Service) decideAtAnchor(ctx context.Context, req paxos.Request) (paxos.Decision, error) {
	for {
		d, err := s.opts.Decide(ctx, req)
		switch {
		case d.Progress == nil:
			return d, route.WithMaybeApplied(err, req.Change.Step.HasCopies, s.Self)
		case d.Progress.Status != register.Premature:
			return d, nil
		case d.Progress.HadCopies:
			req.Change.Step = new(*req.Change.Step)
			req.Change.Step.HasCopies = true
			req.IsFirstAttempt, req.Change.Value.Attempt = false, object.AttemptRetry
		}

		if sleep.For(ctx, prematurePause) != nil {
			return d, route.WithMaybeApplied(route.ErrContended, req.Change.Step.HasCopies, s.Self)
		}
	}
}

func isRepeated(d paxos.Decision) bool {
	return d.Progress != nil && d.Progress.Status == register.Repeated
}

// wasApplied reports whether the token or the history of any key shows that an earlier attempt has
// applied the transaction.
func (a *attempt) wasApplied() bool {
	return a.storedToken() != nil || slices.ContainsFunc(a.results, isRepeated)
}

// outcome returns the outcome of an attempt whose anchor has decided.
func (a *attempt) outcome() Outcome {
	results := a.results[:len(a.Operations)]
	if a.results[a.anchor].Progress.Status == register.Committed {
		return Outcome{Results: results, IsApplied: true}
	}
	if !a.wasApplied() {
		return Outcome{Results: results}
	}

	// What this attempt has computed never took effect.
	results = slices.Clone(results)
	for i, d := range results {
		if !isRepeated(d) {
			results[i] = paxos.Decision{Err: register.ErrResultLost, Proposer: d.Proposer, Voters: d.Voters}
		}
	}
	completeFromToken(results, a.storedToken())
	return Outcome{Results: results, IsApplied: true, IsRepeated: true}
}

// applyIntents resolves the intents of a committed attempt.
func (a *attempt) applyIntents(ctx context.Context) error {
	defer a.s.running.Delete(a.id.ID)

	isLeft := make([]bool, len(a.ops))
	_ = a.s.forEach(len(a.ops), func(i int) error { // No call returns an error.
		if i != a.anchor {
			step := &register.Step{Action: register.Resolve, Attempt: a.id, Version: a.intents[i]}
			if i == len(a.Operations) {
				step.Suffix = encodeResults(a.results[:i])
			}
			isLeft[i] = a.s.cleanUp(ctx, a.ops[i].key(), step) != nil
		}
		return nil
	})

	if len(a.ops) > 1 && !slices.Contains(isLeft, true) {
		a.s.finished.add(a.id.Anchor, a.id.ID)
	}

	// Every read of a key resolves its intent first. Only an index can miss the write.
	for i := range a.ops {
		if isLeft[i] && a.s.Replica.Indexes().Exist(a.ops[i].Ref.Bucket) {
			return ErrUnresolved
		}
	}
	return nil
}

func (a *attempt) lockedKeys() (keys []register.Key) {
	for i, isLocked := range a.isLocked {
		if isLocked {
			keys = append(keys, a.ops[i].key())
		}
	}
	return keys
}

// release discards the intents of an attempt that cannot commit. cause is the error that has ended
// the attempt, or nil. A failure is reported at once, because it may be a timeout.
func (a *attempt) release(ctx context.Context, cause error) {
	// A later request or the search for due keys removes the intents that this leaves.
	discard := func(ctx context.Context) { _ = a.s.resolveAll(ctx, a.id, unlisted(a.lockedKeys())) }

	if cause != nil && cause != errAborted && cause != errYielded {
		a.inBackground(discard)
		return
	}

	discard(ctx)
	a.s.running.Delete(a.id.ID)
}

// cleanupTimeout limits the work for an attempt after its request has ended.
const cleanupTimeout = 2 * time.Second

// inBackground ends the attempt with cleanup, which the request does not wait for.
func (a *attempt) inBackground(cleanup func(context.Context)) {
	// A waiting request need not rely on this node any longer.
	a.s.running.Delete(a.id.ID)
	if !a.s.Tasks.Start(1) {
		return
	}

	a.s.Tasks.Spawn(func() {
		defer a.s.Tasks.Done(1)

		ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
		defer cancel()
		cleanup(ctx)
	})
}
