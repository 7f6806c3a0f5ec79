package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/coordinator/peers"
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
	c   *Coordinator
	ref object.Ref
	// via, if it is an owner of the key, is the only node that may propose.
	via ring.NodeID

	// isFirstAttempt is true while the call has no known attempt with an unknown outcome. window,
	// unless zero, ends when the sender may start such an attempt.
	isFirstAttempt bool
	window         attemptWindow
	// isPinned is true if the call has been redirected. Only [proposer.redirectWrites] redirects
	// it again.
	isPinned bool

	// needsResult is true if the caller needs more than the version of its write.
	needsResult bool
	// unknownUntil, unless zero, is the end of the window of this node's last attempt that has an
	// unknown outcome.
	unknownUntil time.Time
	// abandoned holds the attempts that may still deliver a result which the register has lost.
	abandoned []*forwardedCall
	// releaseInterpreter is nil unless the call has an interpreter.
	releaseInterpreter func()
}

// windowState returns the state of the sender's window. A sender that has given no window makes no
// other attempt that this node could know of.
func (k *registerCall) windowState() register.Window {
	switch w := k.window; {
	case !k.isFirstAttempt:
		return register.NoWindow
	case w.end.IsZero(), time.Now().Before(w.end) && k.c.NowMS() < w.endMS+MaxClockSkew.Milliseconds():
		return register.WindowOpen
	}
	return register.WindowEnded
}

// prepareEvaluation makes the call ready to be proposed by this node.
func (k *registerCall) prepareEvaluation(ctx context.Context) error {
	c := k.c
	if _, ok := ctx.Deadline(); !ok {
		return fmt.Errorf("%w: linearizable request requires a deadline", rpc.ErrInvalid)
	}
	if err := c.AwaitTimeIf(ctx, true); err != nil { // Even a read deletes a value that has expired.
		return err
	}

	k.MaxBytes = c.opts.MaxObjectBytes
	if bucketLimit := int(c.replica.Properties(k.ref.Bucket).MaxValueBytes); bucketLimit > 0 {
		k.MaxBytes = min(bucketLimit, cmp.Or(k.MaxBytes, bucketLimit))
	}

	// checkEntriesOfPut has checked a client's put, and the put of a restore must not be refused.
	if !k.IsPut() && c.replica.Indexes().Exist(k.ref.Bucket) {
		k.CheckValue = func(old, next object.Sibling) error {
			return c.replica.Indexes().CheckWrite(k.ref, object.Object{Siblings: []object.Sibling{old}}, next)
		}
	}

	k.CheckGrowth = k.growthCheck()

	switch {
	case k.IsPatch():
		k.Patch = datatype.EvaluatePatch
	case k.Program == nil, k.Interpret != nil:
	case c.opts.NewInterpreter == nil:
		return fmt.Errorf("%w: this node cannot evaluate programs", rpc.ErrInvalid)
	default:
		k.Interpret, k.releaseInterpreter = c.opts.NewInterpreter(ctx)
	}
	return nil
}

// close releases the resources of the call.
func (k *registerCall) close() {
	for _, f := range k.abandoned {
		f.stop()
	}
	if k.releaseInterpreter != nil {
		k.releaseInterpreter()
	}
}

// mayBeApplied reports whether an attempt by this node may take effect even if the call stops now.
func (k *registerCall) mayBeApplied() bool { return k.MaybeApplied() || !k.unknownUntil.IsZero() }

// route finds a proposer for the call, also while the ring changes, and returns its decision.
func (k *registerCall) route(ctx context.Context) (d Decision, err error) {
	c := k.c
	for n := 1; ; n++ {
		before := c.replica.ChangeCount()
		for err = errRedirected; err == errRedirected; {
			d, err = k.tryOwners(ctx)
		}
		if err == nil && errors.Is(d.Err, store.ErrOverQuota) {
			// The register does not record this outcome, so an earlier attempt can still succeed.
			return d, withMaybeApplied(d.Err, k.mayBeApplied(), c.self)
		}
		if err == nil {
			return k.complete(ctx, d), nil
		}
		if !c.WaitToRetry(ctx, err, n, before) {
			return d, withMaybeApplied(err, k.mayBeApplied(), c.self)
		}
	}
}

// complete adds the result that the register has not kept, if an earlier attempt provides it.
func (k *registerCall) complete(ctx context.Context, d Decision) Decision {
	isLost := errors.Is(d.Err, register.ErrResultLost) || d.Err == nil && k.IsPatch() && len(d.Reply) == 0
	if d.Rejected || d.Err != nil && !isLost {
		return d
	}
	if k.Complete(&d.Outcome) {
		d.Err = nil
		return d
	}
	if !isLost || !k.needsResult {
		return d
	}

	// An owner that was only paused still responds.
	ctx, cancel := context.WithTimeout(ctx, forwardWindow)
	defer cancel()

	for _, f := range k.abandoned {
		select {
		case <-f.done:
			if f.err == nil && f.decision.Err == nil && !f.decision.Rejected && f.decision.Version == d.Version {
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
	c := k.c
	if !k.Reads() {
		if err := c.waitUntilWritable(ctx, k.ref.Bucket); err != nil {
			return Decision{}, err
		}
	}

	var pl ring.Placement
	if k.ref, pl, err = c.Place(k.ref.Bucket, k.ref.Key); err != nil {
		return Decision{}, err
	}

	q := c.replica.View().ConsensusQuorum(pl)
	switch {
	case len(pl.Owners) == 0 && q.InDoubt:
		return Decision{}, ErrInDoubt // No owner is left to return this error.
	case ownerIndex(pl, k.via) >= 0:
		k.isPinned = true
		return k.attemptAt(ctx, pl, ownerAttempt{to: k.via, ownersLeft: 1})
	}

	fail := &QuorumError{Op: opOf(&k.Change), Required: q.Needed}
	hasSpareOwner := func() bool { return q.Spare(c.peers.IsUsable) > 0 }
	diskHangs := c.peers.DiskHasHung(peers.DiskPatience) && hasSpareOwner()

	if ownerIndex(pl, c.self) >= 0 && !k.isPinned && !diskHangs {
		switch d, err := k.attemptAt(ctx, pl, ownerAttempt{to: c.self}); {
		case err == errRedirected:
			k.isPinned = true
		case isLocalFault(err):
			fail.Causes = append(fail.Causes, ReplicaError{c.self, err})
		default:
			return d, err
		}
	}

	patience := c.peers.Patience(pl.Owners)
	order := c.rankProposers(pl, k.isPinned, k.Reads())
	if !k.isPinned || diskHangs {
		order = slices.DeleteFunc(order, func(id ring.NodeID) bool { return id == c.self })
	}

	mayBeSlow := false
	for n := range order {
		if mayBeSlow { // The previous owner may have been waiting for the next one.
			moveFirstToFront(order[n:], func(id ring.NodeID) bool { return c.peers.RespondsToPing(ctx, id, patience) })
		}

		a := ownerAttempt{to: order[n], ownersLeft: len(order) - n}
		if mayBeSlow = n == 0 && len(order) > 1 && hasSpareOwner(); mayBeSlow {
			a.patience = patience
		}

		d, err := k.attemptAt(ctx, pl, a)
		if err == nil || err == errRedirected || !shouldTryNextOwner(err) {
			return d, err
		}

		fail.Causes = append(fail.Causes, ReplicaError{a.to, err})
		if fail.Timeout = ctx.Err() != nil; fail.Timeout {
			break
		}
		if c.replica.PlacementHash(k.ref.Partition) != pl.Hash { // The caller routes the call again.
			fail.Causes = append(fail.Causes, ReplicaError{c.self, replica.StaleRingError(k.ref.Partition)})
			break
		}
	}

	return Decision{}, fail
}

// rankProposers returns the owners in the order in which a call should try them. All nodes use ring
// order, so that few proposers compete.
func (c *Coordinator) rankProposers(pl ring.Placement, isContended, isRead bool) []ring.NodeID {
	order, numUsable := c.peers.InRingOrder(pl.Owners)
	if isRead && !isContended { // Most reads propose nothing, and so compete with no other owner.
		c.preferOwnZone(pl.Owners, order[:numUsable])
	}

	patience := c.peers.Patience(pl.Owners)
	moveToEnd(order[:numUsable], func(i int) bool {
		if isContended { // The key's own queue can make its proposer look slow.
			return c.peers.IsSilent(pl.Owners[i])
		}
		return c.peers.IsSlow(pl.Owners[i], patience)
	})

	ids := make([]ring.NodeID, len(order))
	for n, i := range order {
		ids[n] = pl.Owners[i]
	}
	return ids
}

// isFirstProposer reports whether this node should propose for a contended key.
func (c *Coordinator) isFirstProposer(pl ring.Placement) bool {
	order := c.rankProposers(pl, true, false)
	return len(order) == 0 || order[0] == c.self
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
	}

	if a.to == k.c.self {
		return k.proposeHere(ctx)
	}

	change, ok := k.Delegate()
	if !ok {
		return Decision{}, ErrContended
	}
	if k.MaybeApplied() {
		invariant.Rare("paxos: a proposer delegates a write that may be chosen")
	}

	req := proposeRequest{
		Ref:           k.ref,
		PlacementHash: pl.Hash,
		Change:        change,
		IsPinned:      k.isPinned,
		MayDecline:    a.patience > 0,
	}
	if k.Reads() {
		return k.c.forwardRead(ctx, a, req)
	}

	d, err := k.forwardWrite(ctx, a, req, k.c.peers.ForwardTime(a.to)+peers.MinPatience/2)
	if err == nil && errors.Is(d.Err, object.ErrLateAttempt) && k.windowState() == register.WindowOpen {
		// The attempt has missed only the short window that this node chose.
		deadline, _ := ctx.Deadline()
		return k.forwardWrite(ctx, a, req, time.Until(deadline))
	}
	return d, err
}

// forwardRead sends a read to another owner.
func (c *Coordinator) forwardRead(ctx context.Context, a ownerAttempt, req proposeRequest) (Decision, error) {
	ctx, cancel := shareOfDeadline(ctx, a.ownersLeft)
	defer cancel()

	if a.patience > 0 {
		defer c.cancelIfSilent(ctx, cancel, a.to, a.patience)()
	}

	d, err := c.sendProposeRequest(ctx, a.to, req)
	if err != nil && ctx.Err() == context.Canceled {
		err = errAbandoned
	}
	return d, err
}

// forwardWrite sends a write to another owner. A first attempt gets a window of at most the given
// length.
func (k *registerCall) forwardWrite(
	ctx context.Context, a ownerAttempt, req proposeRequest, window time.Duration,
) (d Decision, err error) {
	c := k.c
	end := time.Now()
	if k.isFirstAttempt {
		w := c.windowUntil(end.Add(window))
		if !k.window.end.IsZero() && k.window.end.Before(w.end) {
			w = k.window
		}

		deadline, _ := ctx.Deadline()
		end, req.WindowEndMS, req.AfterWindow = w.end, w.endMS, max(0, deadline.Sub(w.end))
		req.Change.Value.Attempt = max(req.Change.Value.Attempt, object.AttemptFirst)
	}

	if a.patience > 0 && len(k.Value.Value)+len(k.Program) <= maxAbandonedBytes && c.tasks.Start(1) {
		d, err = k.callUnlessSilent(ctx, a, req, end)
	} else {
		d, err = c.sendProposeRequest(ctx, a.to, req)
	}

	q, isQuorumErr := errors.AsType[*QuorumError](err)
	if isQuorumErr && q.MaybeApplied || !isQuorumErr && errors.Is(err, rpc.ErrUnknown) {
		k.unknownUntil = end
	}
	return d, err
}

// A forwardedCall is an attempt that is in progress at another owner.
type forwardedCall struct {
	dispatch[proposeRequest, Decision]
	pending     rpc.Pending
	cancelRetry context.CancelFunc

	// done is closed once decision and err are set.
	done     chan struct{}
	decision Decision
	err      error
}

// startForwardedCall is an asynchronous form of sendProposeRequest. It uses the deadline of ctx,
// but only stop cancels the call. The caller must have registered a task.
func (c *Coordinator) startForwardedCall(ctx context.Context, to ring.NodeID, req proposeRequest) *forwardedCall {
	span := trace.From(ctx).Call("forward", to)
	req.Trace = span.Propagate()

	f := &forwardedCall{done: make(chan struct{})}
	f.method, f.req = proposeMethod, req
	f.ref, f.placementHash = &f.req.Ref, req.PlacementHash
	f.deadline, _ = ctx.Deadline()
	f.retryCtx, f.cancelRetry = context.WithCancel(context.Background())

	f.onDone = func(d Decision, err error) {
		defer c.tasks.Done(1)

		EndSpan(span, err)
		f.decision, f.err = d, err
		close(f.done)
	}

	f.pending = f.start(c, to, peers.OpForward)
	return f
}

// stop cancels the call unless it has ended, and waits until its result is set.
func (f *forwardedCall) stop() {
	f.cancelRetry()
	f.pending.Cancel()
	<-f.done
}

// callUnlessSilent sends req, and returns errAbandoned if the owner fails a probe after windowEnd.
// An owner that is only busy responds to the probe. The caller must have registered a task.
func (k *registerCall) callUnlessSilent(
	ctx context.Context, a ownerAttempt, req proposeRequest, windowEnd time.Time,
) (Decision, error) {
	c := k.c
	f := c.startForwardedCall(ctx, a.to, req)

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

		if silence, _ := c.peers.Responsiveness(a.to); silence >= interval {
			isSilent = !c.peers.RespondsToPing(ctx, a.to, a.patience)
		}

		select {
		case <-f.done: // This node may have been the one that paused.
		default:
			if isSilent && ctx.Err() == nil {
				invariant.Rare("paxos: a write leaves a silent owner")
				c.metrics.abandoned.Inc()
				k.abandoned = append(k.abandoned, f)
				return Decision{}, errAbandoned
			}
		}
	}
}

func (c *Coordinator) sendProposeRequest(
	ctx context.Context, to ring.NodeID, req proposeRequest,
) (d Decision, err error) {
	span := trace.From(ctx).Call("forward", to)
	req.Trace = span.Propagate()
	err = c.callReplica(ctx, to, peers.OpForward, req.Ref, req.PlacementHash, func() (err error) {
		d, err = proposeMethod.Call(ctx, c.opts.Peers, to, req)
		return err
	})

	EndSpan(span, err)
	return d, err
}

func (c *Coordinator) handlePropose(ctx context.Context, req proposeRequest) (Decision, error) {
	if c.draining.Load() {
		return Decision{}, fmt.Errorf("%w: node is shutting down", rpc.ErrNotReady)
	}
	if _, err := c.replica.Check(req.Ref, req.PlacementHash); err != nil {
		return Decision{}, err
	}
	if err := c.checkNotPaused(); err != nil && !req.Change.Reads() {
		return Decision{}, err
	}
	if req.MayDecline && c.peers.DiskHasHung(peers.DiskPatience) {
		return Decision{}, ErrDiskHangs
	}

	k := &registerCall{Call: register.Call{Change: req.Change}, c: c, ref: req.Ref, isPinned: req.IsPinned}
	defer k.close()

	if deadline, ok := ctx.Deadline(); ok && req.WindowEndMS != 0 {
		k.isFirstAttempt = true
		k.window = attemptWindow{end: deadline.Add(-req.AfterWindow), endMS: req.WindowEndMS}
	}

	span := c.opts.Tracer.Continue("coordinate", req.Trace)
	d, err := k.serve(trace.With(ctx, span))
	EndSpan(span, cmp.Or(err, d.Err))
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
	return d, withMaybeApplied(err, err != nil && k.mayBeApplied(), k.c.self)
}
