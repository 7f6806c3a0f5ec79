package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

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

// Each key of a linearizable bucket is a consensus register. This file has the entry points and
// the voting on the replicas. paxos_route.go chooses an owner, paxos_queue.go collects the changes
// that wait there, and paxos_propose.go proposes them.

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
	// IsRepeated is true if the conditions hold now, but an earlier attempt was rejected.
	IsRepeated bool
}

// Error implements error.
func (e *ConditionError) Error() string { return "coordinator: the condition was not met" }

// Decision is the outcome of a change to a register, with the nodes that agreed on it.
type Decision struct {
	register.Outcome
	// Err is the error of a change whose proposal was chosen. Unlike an error of the request, it
	// also covers the earlier attempts, except for [store.ErrOverQuota].
	Err      error
	Proposer ring.NodeID
	// Voters are the quorum of the last round.
	Voters []ring.NodeID
}

// proposeRequest asks an owner to propose a change.
type proposeRequest struct {
	Ref           object.Ref
	PlacementHash uint64
	Change        register.Change
	// WindowEndMS is 0 unless this is a first attempt. It and AfterWindow then encode an
	// [attemptWindow], in the same way as in a [ForwardRequest].
	WindowEndMS int64
	AfterWindow time.Duration
	// IsPinned forbids the receiver to redirect the change before it has tried to propose it.
	IsPinned bool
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
	d, err := c.decide(ctx, &registerCall{ref: object.Ref{Bucket: req.Bucket, Key: req.Key}, via: req.via})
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

// newRegisterCall returns the call that executes req, with its stamp and its window.
func (c *Coordinator) newRegisterCall(req *Write) *registerCall {
	if req.ID.IsZero() { // The proposer needs an ID to recognize its own proposals.
		req.ID = newOperationID()
	}

	_, isPatch := req.Op.(*datatype.Patch)
	followsAttempt := req.Age != 0 || req.FirstSentMS != 0 && !req.HasNewStamp
	k := &registerCall{
		Call:           register.Call{Change: req.Change(req.If)},
		ref:            object.Ref{Bucket: req.Bucket, Key: req.Key},
		isFirstAttempt: req.Kind != object.AttemptRetry || !followsAttempt,
		needsResult:    !isPatch || req.ReturnsValue(),
	}

	beganMS := c.NowMS() - req.Age.Milliseconds()
	if req.hasWindow() {
		k.window = c.windowUntil(req.WindowEnd)
		beganMS = min(beganMS, k.window.endMS)
	}

	// Only this node can retry a call that its client sends once, so its stamp is exact.
	k.StampMS = cmp.Or(req.FirstSentMS, beganMS)
	k.IsEstimated = req.FirstSentMS == 0 && req.Kind != object.AttemptOnly
	return k
}

func (c *Coordinator) putRegister(ctx context.Context, req Write) (PutResult, error) {
	k := c.newRegisterCall(&req)
	d, err := c.decide(ctx, k)
	switch {
	case err != nil:
		return PutResult{}, err
	case d.Rejected:
		failed := datatype.ParseFailedCondition(d.Reply)
		return PutResult{}, &ConditionError{
			Version:    d.Version,
			Fence:      d.Fence,
			Failed:     failed,
			IsRepeated: failed == nil && req.If.Holds(d.Version),
		}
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

	if k.IsPatch() {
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
		err = register.ErrResultLost
	case isPatch:
		res.Document = value
	default:
		res.Count, err = strconv.ParseInt(string(value), 10, 64)
	}
	return err
}

// decide reads or changes a key in a linearizable bucket. ctx must have a deadline. decide returns
// the same errors as [Coordinator.Put], and also [ErrContended], [ErrInDoubt] and the errors of
// package register.
func (c *Coordinator) decide(ctx context.Context, k *registerCall) (Decision, error) {
	if batchOf(ctx) != nil {
		ctx = withBatch(ctx, nil)
	}

	k.c = c
	defer k.close()

	d, err := k.route(ctx)
	return d, cmp.Or(err, d.Err)
}

// Decide reads or changes a key in a linearizable bucket, given by its stored name. The change must
// not be a retry, and Decide sets its stamp. The change is not a client's write, so no quota
// applies to it. ctx must have a deadline.
func (c *Coordinator) Decide(ctx context.Context, bucket, key string, change register.Change) (Decision, error) {
	change.StampMS = c.NowMS()
	change.IgnoresQuota = !change.Reads()

	ref := object.Ref{Bucket: bucket, Key: key}
	return c.decide(ctx, &registerCall{Call: register.Call{Change: change}, ref: ref, isFirstAttempt: true})
}

func opOf(change *register.Change) string {
	if change.Reads() {
		return "get"
	}
	return "put"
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
