package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"starling/coordinator/peers"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// Each key of a linearizable bucket is a consensus register. This file routes requests to an owner
// and implements voting on the replicas. The proposer is in paxos_propose.go.

// ErrContended is returned if competing requests for a register won every round until the deadline.
var ErrContended = errors.New("coordinator: too much contention on the key")

// ErrInDoubt is returned if the latest write to a key may have been lost together with its owners.
var ErrInDoubt = errors.New("coordinator: the key may have lost its latest write")

// ConditionError is returned for a write that was rejected because its condition was not met.
type ConditionError struct {
	// Version and Fence describe the current value. They are 0 if the key has no value.
	Version, Fence register.Ballot
	// Failed is set if a condition on the value has stopped a patch or an increment.
	Failed *datatype.FailedCondition
}

// Error implements error.
func (e *ConditionError) Error() string { return "coordinator: the condition was not met" }

// Decision is the outcome of a change to a register, with the nodes that agreed on it.
type Decision struct {
	register.Outcome
	Proposer ring.NodeID
	// Voters are the quorum of the last round.
	Voters []ring.NodeID
}

// proposeRequest asks an owner to propose a change.
type proposeRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	Change        register.Change
	// MayDecline is true if the sender can try another owner when the receiver's disk hangs.
	MayDecline bool
	Trace      trace.Parent
}

// voteRequest asks one replica for its vote.
type voteRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	register.Request
}

func (c *Coordinator) getRegister(ctx context.Context, req GetRequest) (GetResult, error) {
	d, err := c.decideVia(ctx, req.Bucket, req.Key, register.Change{}, req.via)
	res := GetResult{
		Object:     d.Value,
		Fence:      d.Fence,
		LastWrite:  d.LastWrite,
		HasExpired: d.HasExpired,
		Required:   len(d.Voters),
		Received:   len(d.Voters),
		Sources:    d.Voters,
	}

	return res, c.RecordFailure(ctx, "get", err)
}

func (c *Coordinator) putRegister(ctx context.Context, req Write) (PutResult, error) {
	if req.ID.IsZero() { // The proposer needs an ID to recognize its own proposals.
		req.ID = newOperationID()
	}

	change := req.Change(req.If)
	if req.hasWindow() {
		change.WindowEndMS = c.windowEndMS(&req)
	}

	d, err := c.Decide(ctx, req.Bucket, req.Key, change)
	switch {
	case err != nil:
		return PutResult{}, err
	case d.Rejected:
		failed := datatype.ParseFailedCondition(d.Reply)
		return PutResult{}, &ConditionError{Version: d.Version, Fence: d.Fence, Failed: failed}
	}

	res := PutResult{
		ModifiedMS:  d.ModifiedMS,
		Acked:       len(d.Voters),
		Required:    len(d.Voters),
		Coordinator: d.Proposer,
		Edited:      d.Edited,
		Reply:       d.Reply,
	}

	if !req.Deletes() && d.Version != 0 {
		res.Dot = d.Version.Dot()
		res.Context = version.Vector{d.Version.Dot()}
		res.Fence = d.Fence
	}

	for _, id := range d.Voters {
		res.Replicas = append(res.Replicas, Receipt{Node: id, Outcome: OutcomeAcked})
	}

	if change.IsPatch() {
		return res, setPatchResult(&res, req.Op)
	}
	return res, nil
}

// setPatchResult moves the value that a patch or an increment has left from res.Reply to its own
// field. Returning a later value instead of a lost one could give two increments the same result.
func setPatchResult(res *PutResult, op datatype.Op) (err error) {
	value := res.Reply
	res.Reply = nil

	patch, isPatch := op.(*datatype.Patch)
	switch {
	case isPatch && patch.Minimal:
	case len(value) == 0:
		err = register.ErrForgotten
	case isPatch:
		res.Document = value
	default:
		res.Count, err = strconv.ParseInt(string(value), 10, 64)
	}
	return err
}

// Decide reads or changes a key in a linearizable bucket, given by its stored name. ctx must have a
// deadline. Decide returns the same errors as [Coordinator.Put], and also [ErrContended],
// [ErrInDoubt] and [register.ErrForgotten].
func (c *Coordinator) Decide(ctx context.Context, bucket, key string, change register.Change) (Decision, error) {
	return c.decideVia(ctx, bucket, key, change, ring.NodeID{})
}

// decideVia implements Decide. If via is an owner of the key, no other node may be the proposer.
func (c *Coordinator) decideVia(
	ctx context.Context, bucket, key string, change register.Change, via ring.NodeID,
) (Decision, error) {
	if batchOf(ctx) != nil {
		ctx = withBatch(ctx, nil)
	}

	for n := 1; ; n++ {
		before := c.replica.ChangeCount()
		if !change.Reads() {
			if err := c.waitUntilWritable(ctx, bucket); err != nil {
				return Decision{}, err
			}
		}

		ref, pl, err := c.Place(bucket, key)
		if err != nil {
			return Decision{}, err
		}
		if len(pl.Owners) == 0 && c.replica.View().ConsensusQuorum(pl).InDoubt {
			return Decision{}, ErrInDoubt // No owner is left to return this error.
		}

		d, err := c.decideAtOwner(ctx, pl, proposeRequest{Ref: ref, PlacementHash: pl.Hash, Change: change}, via)
		q, ok := errors.AsType[*QuorumError](err)
		if ok && q.MaybeApplied || !c.WaitToRetry(ctx, err, n, before) {
			return d, err
		}
	}
}

// decideAtOwner tries the owners in turn until one proposes the change. It starts with this node if
// it is an owner, and then uses ring order, so that few proposers compete. A write that may have
// been proposed is not sent to another owner, because only its proposer can reliably determine its
// outcome.
func (c *Coordinator) decideAtOwner(
	ctx context.Context, pl ring.Placement, req proposeRequest, via ring.NodeID,
) (Decision, error) {
	switch {
	case via == c.self && ownerIndex(pl, via) >= 0:
		return c.propose(ctx, req.Ref, req.Change)
	case ownerIndex(pl, via) >= 0:
		return c.proposeAt(ctx, via, req, 1, 0)
	}

	q := c.replica.View().ConsensusQuorum(pl)
	fail := &QuorumError{Op: opOf(&req.Change), Required: q.Needed}
	self := ownerIndex(pl, c.self)
	if self >= 0 && (!c.peers.DiskHasHung(peers.DiskPatience) || q.Spare(c.peers.IsUsable) < 1) {
		d, err := c.propose(ctx, req.Ref, req.Change)
		if !isLocalFault(err) {
			return d, err
		}
		fail.Causes = append(fail.Causes, ReplicaError{c.self, err})
	}

	patience := c.peers.Patience(pl.Owners)
	order, numUsable := c.peers.InRingOrder(pl.Owners)
	if req.Change.Reads() { // Most reads propose nothing, and so compete with no other owner.
		c.preferOwnZone(pl.Owners, order[:numUsable])
	}
	moveToEnd(order[:numUsable], func(i int) bool { return c.peers.IsSlow(pl.Owners[i], patience) })
	order = slices.DeleteFunc(order, func(i int) bool { return i == self })

	for n := range order {
		if req.MayDecline { // The previous owner may only have been slow.
			moveFirstToFront(order[n:], func(i int) bool { return c.peers.RespondsToPing(ctx, pl.Owners[i], patience) })
		}

		i := order[n]
		req.MayDecline = n == 0 && len(order) > 1 && q.Spare(c.peers.IsUsable) > 0
		d, err := c.proposeAt(ctx, pl.Owners[i], req, len(order)-n, patience)
		if err == nil || !shouldTryNextOwner(err) {
			return d, err
		}

		fail.Causes = append(fail.Causes, ReplicaError{pl.Owners[i], err})
		fail.Timeout = ctx.Err() != nil
		fail.MaybeApplied = !req.Change.Reads() && errors.Is(err, rpc.ErrUnknown)
		if fail.Timeout || fail.MaybeApplied || c.replica.PlacementHash(req.Ref.Partition) != pl.Hash {
			break
		}
	}

	return Decision{}, fail
}

func opOf(change *register.Change) string {
	if change.Reads() {
		return "get"
	}
	return "put"
}

// proposeAt sends req to one owner. ownersLeft is the number of owners still to be tried, including
// this one. A read that another owner can serve is abandoned if this owner is silent for patience.
func (c *Coordinator) proposeAt(
	ctx context.Context, to ring.NodeID, req proposeRequest, ownersLeft int, patience time.Duration,
) (d Decision, err error) {
	if req.Change.Reads() {
		var cancel context.CancelFunc
		ctx, cancel = shareOfDeadline(ctx, ownersLeft)
		defer cancel()

		if req.MayDecline {
			defer c.cancelIfSilent(ctx, cancel, to, patience)()
		}
	}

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

	span := c.opts.Tracer.Continue("coordinate", req.Trace)
	d, err := c.propose(trace.With(ctx, span), req.Ref, req.Change)
	EndSpan(span, err)
	return d, err
}

func (c *Coordinator) handleVote(_ context.Context, req voteRequest) (register.Reply, rpc.Hold, error) {
	reply, w, err := c.castVote(req)
	if err != nil {
		return register.Reply{}, nil, err
	}
	hold, err := holdUntilDurable(w)
	return reply, hold, err
}

// castVote applies req to the local replica and returns this node's vote. The vote must not be
// counted until w is durable. The node votes only if its bucket registry lists the bucket as
// linearizable, because otherwise it would not notify the other replicas if it lost data.
func (c *Coordinator) castVote(req voteRequest) (reply register.Reply, w object.WriteResult, err error) {
	if !c.replica.Properties(req.Ref.Bucket).Mode.Type().NeedsConsensus() && !c.replica.IsDropped(req.Ref.Bucket) {
		return reply, w, fmt.Errorf("%w: bucket %q is not linearizable on this node",
			replica.ErrStaleRing, req.Ref.Bucket)
	}
	if c.replica.LostKeys().Has(req.Ref) {
		return reply, w, fmt.Errorf("%w: this replica may have lost its votes on the key", store.ErrCorrupt)
	}

	verified := c.opts.IsVerified(req.Ref.Partition) // This must be checked before the replica is read.
	w, err = c.replica.MergeVote(req.Ref, req.PlacementHash, req.Merge)
	reply = req.Reply(w)
	reply.Provisional = !verified
	return reply, w, err
}
