package paxos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/coordinator/peers"
	"starling/coordinator/route"
	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/trace"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// This file chooses the owner that proposes a change of a register. An owner proposes for itself
// unless the key is contended, and other nodes forward to the first healthy owner in ring order.
//
// A node never waits for two attempts of a write at once, because one could apply the write after
// the other has reported a failed condition. It abandons an owner that has become silent, and sends
// a retry, which the register records whatever its outcome is. See package register.

// A registerCall is one read or change of a register, at one of the nodes that it passes.
type registerCall struct {
	register.Call
	s   *Service
	ref object.Ref

	// These fields are as in [Request]. An attempt with an unknown outcome clears isFirstAttempt.
	via            ring.NodeID
	isFirstAttempt bool
	window         route.Window
	lacksResult    func(Decision) bool

	// isPinned is true if the call has been redirected. Only [proposer.redirectWrites] redirects
	// it again.
	isPinned bool
	// unknownUntil, unless zero, is the end of the window of this node's last attempt that has an
	// unknown outcome.
	unknownUntil time.Time
	// abandoned holds the attempts that may still deliver a result which the register has lost.
	abandoned []*forwardedCall
	// release is the result of [Options.Prepare].
	release func()
}

// windowState returns the state of the sender's window. A sender that has given no window makes no
// other attempt that this node could know of.
func (k *registerCall) windowState() register.Window {
	switch w := k.window; {
	case !k.isFirstAttempt:
		return register.NoWindow
	case w.End.IsZero(), time.Now().Before(w.End) && k.s.NowMS() < w.EndMS+route.MaxClockSkew.Milliseconds():
		return register.WindowOpen
	}
	return register.WindowEnded
}

// prepareEvaluation makes the call ready to be proposed by this node.
func (k *registerCall) prepareEvaluation(ctx context.Context) error {
	s := k.s
	if _, ok := ctx.Deadline(); !ok {
		return fmt.Errorf("%w: linearizable request requires a deadline", rpc.ErrInvalid)
	}
	if err := s.AwaitTimeIf(ctx, true); err != nil { // Even a read deletes a value that has expired.
		return err
	}

	release, err := s.opts.Prepare(ctx, k.ref, &k.Call)
	if release != nil {
		k.release = release
	}
	return err
}

// close releases the resources of the call.
func (k *registerCall) close() {
	for _, f := range k.abandoned {
		f.stop()
	}
	if k.release != nil {
		k.release()
	}
}

// mayBeApplied reports whether an attempt by this node may take effect even if the call stops now.
func (k *registerCall) mayBeApplied() bool { return k.MaybeApplied() || !k.unknownUntil.IsZero() }

// route finds a proposer for the call, also while the ring changes, and returns its decision.
func (k *registerCall) route(ctx context.Context) (d Decision, err error) {
	s := k.s
	for n := 1; ; n++ {
		before := s.Replica.ChangeCount()
		for err = errRedirected; err == errRedirected; {
			d, err = k.tryOwners(ctx)
		}
		if err == nil && errors.Is(d.Err, store.ErrOverQuota) {
			// The register does not record this outcome, so an earlier attempt can still succeed.
			return d, route.WithMaybeApplied(d.Err, k.mayBeApplied(), s.Self)
		}
		if err == nil {
			return k.complete(ctx, d), nil
		}
		if !s.WaitToRetry(ctx, err, n, before) {
			return d, route.WithMaybeApplied(err, k.mayBeApplied(), s.Self)
		}
	}
}

// complete adds the result that the register has not kept, if an earlier attempt provides it.
func (k *registerCall) complete(ctx context.Context, d Decision) Decision {
	if d.Rejected || d.Err != nil && !errors.Is(d.Err, register.ErrResultLost) {
		return d
	}
	if k.Complete(&d.Outcome) {
		d.Err = nil
		return d
	}
	if d.Progress != nil && d.Progress.Status != register.Committed {
		return d
	}
	if k.lacksResult == nil || !k.lacksResult(d) {
		return d
	}

	// An owner that was only paused still responds.
	ctx, cancel := context.WithTimeout(ctx, route.ForwardWindow)
	defer cancel()

	for _, f := range k.abandoned {
		select {
		case <-f.done:
			if f.err == nil && f.decision.Err == nil && !f.decision.Rejected && f.decision.Version == d.Version &&
				(d.Progress == nil || f.decision.Progress.Status == register.Committed) {
				return f.decision
			}
		case <-ctx.Done():
		}
	}
	return d
}

// tryOwners looks up the key's owners, and tries them in turn until one proposes the change. It
// returns errRedirected if the owners must be ranked again.
func (k *registerCall) tryOwners(ctx context.Context) (_ Decision, err error) {
	s := k.s
	if !k.Reads() && !k.Step.IsCleanup() {
		if err := s.WaitUntilWritable(ctx, k.ref.Bucket); err != nil {
			return Decision{}, err
		}
	}

	var pl ring.Placement
	if k.ref, pl, err = s.Place(k.ref.Bucket, k.ref.Key); err != nil {
		return Decision{}, err
	}

	q := s.Replica.View().ConsensusQuorum(pl)
	switch {
	case len(pl.Owners) == 0 && q.InDoubt:
		return Decision{}, route.ErrInDoubt // No owner is left to return this error.
	case slices.Contains(pl.Owners, k.via):
		k.isPinned = true
		return k.attemptAt(ctx, pl, ownerAttempt{to: k.via, ownersLeft: 1})
	}

	fail := &route.QuorumError{Op: opOf(&k.Change), Required: q.Needed}
	hasSpareOwner := func() bool { return q.Spare(s.Health.IsUsable) > 0 }
	diskHangs := s.Health.DiskHasHung(peers.DiskPatience) && hasSpareOwner()

	if slices.Contains(pl.Owners, s.Self) && !k.isPinned && !diskHangs {
		switch d, err := k.attemptAt(ctx, pl, ownerAttempt{to: s.Self}); {
		case err == errRedirected:
			k.isPinned = true
		case route.IsLocalFault(err):
			fail.Causes = append(fail.Causes, route.ReplicaError{Node: s.Self, Err: err})
		default:
			return d, err
		}
	}

	patience := s.Health.Patience(pl.Owners)
	order := s.rankProposers(pl, k.isPinned, k.Reads())
	if !k.isPinned || diskHangs {
		order = slices.DeleteFunc(order, func(id ring.NodeID) bool { return id == s.Self })
	}

	mayBeSlow := false
	for n := range order {
		if mayBeSlow { // The previous owner may have been waiting for the next one.
			s.PreferResponsive(ctx, order[n:], patience, func(id ring.NodeID) ring.NodeID { return id })
		}

		a := ownerAttempt{to: order[n], ownersLeft: len(order) - n}
		if mayBeSlow = n == 0 && len(order) > 1 && hasSpareOwner(); mayBeSlow {
			a.patience = patience
		}

		d, err := k.attemptAt(ctx, pl, a)
		if err == nil || err == errRedirected || !route.ShouldTryNextOwner(err) {
			return d, err
		}

		fail.Causes = append(fail.Causes, route.ReplicaError{Node: a.to, Err: err})
		if fail.Timeout = ctx.Err() != nil; fail.Timeout || s.NoteRingChange(fail, pl) {
			break
		}
	}

	return Decision{}, fail
}

// rankProposers returns the owners in the order in which a call should try them. All nodes use ring
// order, so that few proposers compete.
func (s *Service) rankProposers(pl ring.Placement, isContended, isRead bool) []ring.NodeID {
	order, numUsable := s.Health.InRingOrder(pl.Owners)
	if isRead && !isContended { // Most reads propose nothing, and so compete with no other owner.
		s.PreferOwnZone(pl.Owners, order[:numUsable])
	}

	patience := s.Health.Patience(pl.Owners)
	route.MoveToEnd(order[:numUsable], func(i int) bool {
		if isContended { // The key's own queue can make its proposer look slow.
			return s.Health.IsSilent(pl.Owners[i])
		}
		return s.Health.IsSlow(pl.Owners[i], patience)
	})

	ids := make([]ring.NodeID, len(order))
	for n, i := range order {
		ids[n] = pl.Owners[i]
	}
	return ids
}

// isFirstProposer reports whether this node should propose for a contended key.
func (s *Service) isFirstProposer(pl ring.Placement) bool {
	order := s.rankProposers(pl, true, false)
	return len(order) == 0 || order[0] == s.Self
}

// An ownerAttempt describes how to send a call to one owner.
type ownerAttempt struct {
	to ring.NodeID
	// ownersLeft is the number of owners still to be tried, including this one.
	ownersLeft int
	// patience, unless 0, is how long the owner may be silent before the attempt is abandoned. The
	// owner may then also decline the call if its disk hangs.
	patience time.Duration
}

// attemptAt asks one owner, which may be this node, to propose the change.
func (k *registerCall) attemptAt(ctx context.Context, pl ring.Placement, a ownerAttempt) (Decision, error) {
	if !k.unknownUntil.IsZero() {
		// The earlier attempt omits the search for forgotten retries until its window has ended.
		if err := sleep.For(ctx, time.Until(k.unknownUntil)); err != nil {
			return Decision{}, err
		}
		k.isFirstAttempt, k.Value.Attempt = false, object.AttemptRetry

		if k.Step != nil {
			k.Step = new(*k.Step)
			k.Step.HasCopies = true
		}
	}

	if a.to == k.s.Self {
		return k.proposeHere(ctx)
	}

	change, ok := k.Delegate()
	if !ok {
		return Decision{}, route.ErrContended
	}
	if k.MaybeApplied() {
		invariant.Rare("paxos: a proposer delegates a write that may be chosen")
	}

	req := ProposeRequest{
		Ref:           k.ref,
		PlacementHash: pl.Hash,
		Change:        change,
		Kind:          datatype.KindOf(change.Evaluator),
		IsPinned:      k.isPinned,
		MayDecline:    a.patience > 0,
	}
	if k.Reads() {
		return k.s.forwardRead(ctx, a, req)
	}

	d, err := k.forwardWrite(ctx, a, req, k.s.Health.ForwardTime(a.to)+peers.MinPatience/2)
	if err == nil && errors.Is(d.Err, object.ErrLateAttempt) && k.windowState() == register.WindowOpen {
		// The attempt has missed only the short window that this node chose.
		deadline, _ := ctx.Deadline()
		return k.forwardWrite(ctx, a, req, time.Until(deadline))
	}
	return d, err
}

// forwardRead sends a read to another owner.
func (s *Service) forwardRead(ctx context.Context, a ownerAttempt, req ProposeRequest) (Decision, error) {
	ctx, cancel := route.ShareOfDeadline(ctx, a.ownersLeft)
	defer cancel()

	if a.patience > 0 {
		defer s.CancelIfSilent(ctx, cancel, a.to, a.patience)()
	}

	d, err := s.sendProposeRequest(ctx, a.to, req)
	if err != nil && ctx.Err() == context.Canceled {
		err = route.ErrAbandoned
	}
	return d, err
}

// forwardWrite sends a write to another owner. A first attempt gets a window of at most the given
// length.
func (k *registerCall) forwardWrite(
	ctx context.Context, a ownerAttempt, req ProposeRequest, window time.Duration,
) (d Decision, err error) {
	s := k.s
	end := time.Now()
	if k.isFirstAttempt {
		w := s.WindowUntil(end.Add(window))
		if !k.window.End.IsZero() && k.window.End.Before(w.End) {
			w = k.window
		}

		deadline, _ := ctx.Deadline()
		end, req.WindowEndMS, req.AfterWindow = w.End, w.EndMS, max(0, deadline.Sub(w.End))
		req.Change.Value.Attempt = max(req.Change.Value.Attempt, object.AttemptFirst)
	}

	if a.patience > 0 && len(k.Value.Value)+len(req.Kind.Code) <= route.MaxAbandonedBytes && s.Tasks.Start(1) {
		d, err = k.callUnlessSilent(ctx, a, req, end)
	} else {
		d, err = s.sendProposeRequest(ctx, a.to, req)
	}

	q, isQuorumErr := errors.AsType[*route.QuorumError](err)
	if isQuorumErr && q.MaybeApplied || !isQuorumErr && errors.Is(err, rpc.ErrUnknown) {
		k.unknownUntil = end
	}
	return d, err
}

// A forwardedCall is an attempt that is in progress at another owner.
type forwardedCall struct {
	route.Dispatch[ProposeRequest, Decision]
	req         ProposeRequest
	pending     rpc.Pending
	cancelRetry context.CancelFunc

	// done is closed once decision and err are set.
	done     chan struct{}
	decision Decision
	err      error
}

// startForwardedCall is an asynchronous form of sendProposeRequest. It uses the deadline of ctx,
// but only stop cancels the call. The caller must have registered a task.
func (s *Service) startForwardedCall(ctx context.Context, to ring.NodeID, req ProposeRequest) *forwardedCall {
	span := trace.From(ctx).Call("forward", to)
	req.Trace = span.Propagate()

	f := &forwardedCall{Router: s.Router, Method: ProposeMethod, Op: peers.OpForward, To: to, req: req}
	f.Request, f.Ref, f.PlacementHash = &f.req, &f.req.Ref, req.PlacementHash
	f.Deadline, _ = ctx.Deadline()
	f.RetryCtx, f.cancelRetry = context.WithCancel(context.Background())
	f.done = make(chan struct{})

	f.OnDone = func(d Decision, err error) {
		defer s.Tasks.Done(1)

		route.EndSpan(span, err)
		f.decision, f.err = d, err
		close(f.done)
	}

	f.pending = f.Start()
	return f
}

// stop cancels the call unless it has ended, and waits until its result is set.
func (f *forwardedCall) stop() {
	f.cancelRetry()
	f.pending.Cancel()
	<-f.done
}

// callUnlessSilent sends req, and returns route.ErrAbandoned if the owner fails a probe after
// windowEnd. An owner that is only busy responds to the probe. The caller must have registered a
// task.
func (k *registerCall) callUnlessSilent(
	ctx context.Context, a ownerAttempt, req ProposeRequest, windowEnd time.Time,
) (Decision, error) {
	s := k.s
	f := s.startForwardedCall(ctx, a.to, req)

	interval := a.patience / 2
	timer := time.NewTimer(max(interval, time.Until(windowEnd)))
	defer timer.Stop()

	for isSilent := false; ; timer.Reset(interval) {
		select {
		case <-f.done:
			return f.decision, f.err
		case <-timer.C:
		}

		// Only internal writes can be canceled, and they can wait for the timer. The select above
		// therefore omits ctx.Done, which every client's write would pay for.
		if ctx.Err() == context.Canceled {
			f.stop()
			return f.decision, f.err
		}

		if silence, _ := s.Health.Responsiveness(a.to); silence >= interval {
			isSilent = !s.Health.RespondsToPing(ctx, a.to, a.patience)
		}

		select {
		case <-f.done: // This node may have been the one that paused.
		default:
			if isSilent && ctx.Err() == nil {
				invariant.Rare("paxos: a write leaves a silent owner")
				s.CountAbandoned()
				k.abandoned = append(k.abandoned, f)
				return Decision{}, route.ErrAbandoned
			}
		}
	}
}

func (s *Service) sendProposeRequest(
	ctx context.Context, to ring.NodeID, req ProposeRequest,
) (d Decision, err error) {
	span := trace.From(ctx).Call("forward", to)
	req.Trace = span.Propagate()
	err = s.CallReplica(ctx, to, &req.Ref, req.PlacementHash, func() (err error) {
		d, err = s.Call(ctx, ProposeMethod, peers.OpForward, to, req)
		return err
	})

	route.EndSpan(span, err)
	return d, err
}

// HandlePropose executes a call that another node has forwarded.
func (s *Service) HandlePropose(ctx context.Context, req ProposeRequest) (Decision, error) {
	if s.IsDraining() {
		return Decision{}, fmt.Errorf("%w: node is shutting down", rpc.ErrNotReady)
	}
	if _, err := s.Replica.Check(req.Ref, req.PlacementHash); err != nil {
		return Decision{}, err
	}
	if err := s.CheckNotPaused(); err != nil && !req.Change.Reads() {
		return Decision{}, err
	}
	if req.MayDecline && s.Health.DiskHasHung(peers.DiskPatience) {
		return Decision{}, route.ErrDiskHangs
	}

	k := &registerCall{Change: req.Change, s: s, ref: req.Ref, isPinned: req.IsPinned}
	k.Evaluator = req.Kind.Evaluator()
	defer k.close()

	if deadline, ok := ctx.Deadline(); ok && req.WindowEndMS != 0 {
		k.isFirstAttempt = true
		k.window = route.Window{End: deadline.Add(-req.AfterWindow), EndMS: req.WindowEndMS}
	}

	span := s.Options.Tracer.Continue("coordinate", req.Trace)
	d, err := k.serve(trace.With(ctx, span))
	route.EndSpan(span, cmp.Or(err, d.Err))
	return d, err
}

// serve executes a call that another node has forwarded to this owner.
func (k *registerCall) serve(ctx context.Context) (Decision, error) {
	d, err := k.proposeHere(ctx)

	// The sender cannot finish a write that this node has proposed before a handover.
	if err == errRedirected || k.MaybeApplied() && errors.Is(err, replica.ErrStaleRing) {
		k.isPinned = true
		d, err = k.route(ctx)
	}

	if k.mayBeApplied() && errors.Is(err, replica.ErrStaleRing) {
		// ErrStaleRing would make the sender repeat an attempt that may have been applied.
		err = fmt.Errorf("%w: the ring changed during the request", rpc.ErrUnknown)
	}
	return d, route.WithMaybeApplied(err, err != nil && k.mayBeApplied(), k.s.Self)
}
