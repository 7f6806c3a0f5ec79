package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"starling/coordinator/paxos"
	"starling/internal/rpc"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// This file translates the gets and writes of a linearizable bucket for package paxos.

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

func (c *Coordinator) getRegister(ctx context.Context, req GetRequest) (GetResult, error) {
	d, err := c.decide(ctx, paxos.Request{Ref: object.Ref{Bucket: req.Bucket, Key: req.Key}, Via: req.via})
	return getResultOf(d), c.RecordFailure(ctx, "get", err)
}

func getResultOf(d paxos.Decision) GetResult {
	return GetResult{
		Object:     d.Value,
		Fence:      d.Fence,
		LastWrite:  d.LastWrite,
		HasExpired: d.HasExpired,
		Required:   len(d.Voters),
		Received:   len(d.Voters),
		Sources:    d.Voters,
	}
}

// registerRequest returns the request that executes w, with its stamp and its window.
func (c *Coordinator) registerRequest(w *Write) paxos.Request {
	if w.ID.IsZero() { // The proposer needs an ID to recognize its own proposals.
		w.ID = newOperationID()
	}

	followsAttempt := w.Age != 0 || w.FirstSentMS != 0 && !w.HasNewStamp
	req := paxos.Request{
		Ref:            object.Ref{Bucket: w.Bucket, Key: w.Key},
		Change:         w.Change(w.If),
		IsFirstAttempt: w.Kind != object.AttemptRetry || !followsAttempt,
	}

	if _, isPatch := w.Op.(*datatype.Patch); !isPatch || w.ReturnsValue() {
		req.LacksResult = func(d paxos.Decision) bool { return d.Err != nil }
		if isPatchOrAdd(w.Op) {
			req.LacksResult = func(d paxos.Decision) bool { return len(d.Reply) == 0 }
		}
	}

	beganMS := c.NowMS() - w.Age.Milliseconds()
	if w.hasWindow() {
		req.Window = c.WindowUntil(w.WindowEnd)
		beganMS = min(beganMS, req.Window.EndMS)
	}

	// Only this node can retry a call that its client sends once, so its stamp is exact.
	req.Change.StampMS = cmp.Or(w.FirstSentMS, beganMS)
	req.Change.IsEstimated = w.FirstSentMS == 0 && w.Kind != object.AttemptOnly
	return req
}

// isPatchOrAdd reports whether the reply to op is the value that it has left.
func isPatchOrAdd(op datatype.Op) bool {
	switch op.(type) {
	case *datatype.Patch, *datatype.Add:
		return true
	}
	return false
}

func (c *Coordinator) putRegister(ctx context.Context, req Write) (PutResult, error) {
	if !req.Token.IsZero() {
		if res, ok, err := c.putWithToken(ctx, req); ok {
			return res, err
		}
	}

	c.Transactions.AwaitReads(ctx, register.Key{Bucket: req.Bucket, Name: req.Key})
	d, err := c.decide(ctx, c.registerRequest(&req))
	if err != nil {
		return PutResult{}, err
	}
	return putResultOf(&req, d)
}

// putResultOf converts the decision for a write that has not failed with an error.
func putResultOf(req *Write, d paxos.Decision) (PutResult, error) {
	if d.Rejected {
		failed := datatype.ParseFailedCondition(d.Reply)
		return PutResult{Reply: d.Reply}, &ConditionError{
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

	if isPatchOrAdd(req.Op) {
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

// Decide reads or changes a key in a linearizable bucket, given by its stored name. The change must
// not be a retry, and Decide sets its stamp. The change is not a client's write, so no quota
// applies to it. ctx must have a deadline.
func (c *Coordinator) Decide(ctx context.Context, bucket, key string, change register.Change) (paxos.Decision, error) {
	change.StampMS = c.NowMS()
	change.IgnoresQuota = !change.Reads()
	return c.decide(ctx, paxos.Request{Ref: object.Ref{Bucket: bucket, Key: key}, Change: change, IsFirstAttempt: true})
}

// Unfinished is [paxos.Service.Unfinished].
func (c *Coordinator) Unfinished(bucket string, limit int) []string {
	return c.registers.Unfinished(bucket, limit)
}

func (c *Coordinator) decide(ctx context.Context, req paxos.Request) (paxos.Decision, error) {
	if batchOf(ctx) != nil {
		ctx = withBatch(ctx, nil)
	}
	return c.registers.Decide(ctx, req)
}

func (c *Coordinator) newRegisters() *paxos.Service {
	return paxos.New(c.Router, paxos.Options{
		Prepare:      c.prepareCall,
		Unblock:      c.Transactions.Unblock,
		NextEpoch:    c.opts.NextEpoch,
		HistoryLimit: c.opts.HistoryLimit,
		Combined:     c.metrics.combined,
	})
}

// maxValueBytes returns the size to which an edit may grow a value of a bucket, or 0 for no limit.
func (c *Coordinator) maxValueBytes(bucket string) int {
	if bucketLimit := int(c.Replica.Properties(bucket).MaxValueBytes); bucketLimit > 0 {
		return min(bucketLimit, cmp.Or(c.opts.MaxObjectBytes, bucketLimit))
	}
	return c.opts.MaxObjectBytes
}

// prepareCall implements [paxos.Options.Prepare].
func (c *Coordinator) prepareCall(ctx context.Context, ref object.Ref, k *register.Call) (release func(), _ error) {
	k.MaxBytes = c.maxValueBytes(ref.Bucket)

	// checkValueOfPut has checked a client's put. A restore may exceed the limit on index entries.
	isRestoredItem := k.IgnoresQuota && k.Step == nil && c.Replica.Schema(ref.Bucket) != nil
	if k.Evaluator != nil && !datatype.KeepsItemsValid(k.Evaluator) || isRestoredItem {
		k.CheckValue = c.valueCheck(ref)
	}

	k.CheckGrowth = c.growthCheck(ref, k)

	if program, ok := k.Evaluator.(*register.Program); ok && program.Interpret == nil {
		if c.opts.NewInterpreter == nil {
			return nil, fmt.Errorf("%w: this node cannot evaluate programs", rpc.ErrInvalid)
		}
		program.Interpret, release = c.opts.NewInterpreter(ctx)
	}
	return release, nil
}
