package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"

	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

// This file applies a write on the owner that coordinates it. The code is independent of the
// bucket's data type, which supplies a [datatype.Plan] and computes the new value.

// plan returns the data type that handles w on this node, and the plan that describes the steps
// needed to apply w.
func (c *Coordinator) plan(w Write) (datatype.Type, datatype.Plan, error) {
	t := c.properties(w.Bucket).Mode.TypeFor(w.Op)
	plan, err := t.Plan(w.Mutation)
	return t, plan, err
}

// coordinate executes a write at this node, which must be an owner. The local sync and the requests
// to the other replicas run in parallel.
func (c *Coordinator) coordinate(ctx context.Context, ref object.Ref, pl ring.Placement, w Write) (PutResult, error) {
	t, plan, err := c.plan(w)
	if err != nil {
		return PutResult{}, err
	}

	if w.mayDecline && c.disk.hasHung(scalePatience(diskPatience, plan)) {
		return PutResult{}, ErrDiskHangs
	}

	p := c.newPut(ref, pl, w, ownerIndex(pl, c.self), false)
	if plan.Combinable {
		return p.runCombined(ctx, t, plan)
	}
	return p.runAlone(ctx, t, plan)
}

// runAlone executes a write at an owner, with its own read and replication.
func (p *put) runAlone(ctx context.Context, t datatype.Type, plan datatype.Plan) (_ PutResult, err error) {
	if plan.Logged {
		return p.runLogged(ctx, t, plan)
	}

	c, w, pl := p.c, p.req, p.pl
	p.blind = plan.Blind
	p.omitsRead = w.isOverwrite && p.mayOmitRead()

	if plan.MergeRead && !p.omitsRead {
		if p.prior, err = c.readBefore(ctx, w, plan, len(pl.Owners), nil); err != nil {
			return PutResult{}, err
		}

		rows := c.opts.Admission.Hold()
		defer rows.Release()
		rows.Add(p.prior.Object.Size())
	}

	if err := p.fillContextGaps(ctx); err != nil {
		return PutResult{}, err
	}
	if w.resumesBlind {
		if err := p.findFirstAttempt(ctx); err != nil {
			return PutResult{}, err
		}
	}

	res, err := p.run(ctx, func() (object.WriteResult, error) { return p.apply(ctx, t, plan) })
	switch {
	case err == nil && w.isOverwrite:
		return p.finishOverwrite(ctx, t, plan, res)
	case err == nil && len(p.concurrent) > 0:
		return p.supersedeConcurrent(ctx, res)
	case err != nil && !errors.Is(err, datatype.ErrUnchanged):
		return PutResult{}, err
	}

	res.Edited = p.updated.Edited
	return res, nil
}

// apply updates this node's replica of the key.
func (p *put) apply(ctx context.Context, t datatype.Type, plan datatype.Plan) (object.WriteResult, error) {
	c, prior := p.c, p.prior.Object
	if dot, known := prior.FindOp(p.req.ID); known {
		// An earlier attempt has already applied this write. Applying it again with a new timestamp
		// would overwrite any writes made since then.
		w, err := c.replica.Merge(p.ref, p.pl.Hash, prior)
		w.Dot = dot
		return w, err
	}

	update := func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error) {
		// Count the row against the memory limit. Even a small put copies the whole row if the old
		// values remain as siblings.
		if (!plan.MergeRead || p.omitsRead) && !o.Absent() && !p.rows.TryAdd(o.Size()) {
			return nil, object.Sibling{}, c.outOfMemory("put", p.quorum.Needed)
		}
		if plan.ClockUnderLock {
			p.nowMS = c.nowMS()
		}
		return p.update(t, plan, o, dot)
	}

	p.nowMS = c.nowMS()
	w, err := p.updateLocal(batchOf(ctx), p.req.ID, update)
	if errors.Is(err, datatype.ErrUnchanged) && !p.priorIsDurable {
		// The data may appear to be gone only because an earlier, failed removal reached a single
		// replica. Replicate the state that was read, so that the data cannot reappear after this
		// write is acknowledged.
		return c.replica.Merge(p.ref, p.pl.Hash, prior)
	}

	if err == nil && p.req.isOverwrite && !w.Changed {
		// The store has found an earlier attempt. The replicas will not report a write that hides
		// it if this node has that write too.
		p.prior.Object = object.Merge(prior, w.Object)
	}
	return w, err
}

var errUpdatePanicked = errors.New("coordinator: internal error while computing the write; see the node's log")

// update computes the new sibling from o, this node's replica. It runs under the key's lock.
func (p *put) update(
	t datatype.Type, plan datatype.Plan, o object.Object, dot version.Dot,
) (_ version.Vector, _ object.Sibling, err error) {
	// In a batch, this function runs on a goroutine that commits the writes of many operations. The
	// request's handler cannot recover a panic there, so one bad write would end the process.
	defer func() {
		if v := recover(); v != nil {
			p.c.opts.Logger.Error("coordinator: panic while computing a write",
				"bucket", p.ref.Bucket, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
			err = errUpdatePanicked
		}
	}()

	o = p.mergePrior(o)
	if err := p.checkNotSuperseded(o); err != nil {
		return nil, object.Sibling{}, err
	}

	p.nowMS, err = p.c.orderAttempt(&p.req, plan, o, p.nowMS)
	if err := cmp.Or(err, p.c.checkNotStale(&p.req), p.c.checkTimeToUpdate(t, o)); err != nil {
		return nil, object.Sibling{}, err
	}

	limits := p.c.properties(p.ref.Bucket)
	at := p.target
	at.Object, at.Dot, at.NowMS = o, dot, p.nowMS
	at.MaxValueBytes = limits.MaxValueBytes
	at.MaxSiblings = int(limits.MaxSiblings)
	at.MaxObjectBytes = p.c.opts.MaxObjectBytes

	p.updated, err = t.Apply(p.req.Mutation, at)

	// If this node has chosen what to supersede, another attempt may choose differently. Even a put
	// that its client sends only once is retried if the ring changes.
	s := p.updated.Sibling
	s.Basis = p.req.Basis
	if (plan.Blind || s.Attempt != object.AttemptOnly) && !p.updated.Supersedes.Equal(p.req.Context) {
		s.Basis = o.BlindBasis(p.updated.Supersedes, s.Attempt)
	}
	return p.updated.Supersedes, s, err
}

// mergePrior returns o, this node's replica, merged with the preceding read. It sets
// p.priorIsDurable.
func (p *put) mergePrior(o object.Object) object.Object {
	if !p.prior.Object.Absent() {
		o = object.Merge(o, p.prior.Object)
	}

	p.priorIsDurable = o.Absent() || p.prior.onWriteQuorum && o.Equal(p.prior.Object)
	return o
}

// readBefore reads the key's current value for a write that depends on it. owners is the number of
// owners of the key's partition. lookup may be nil.
func (c *Coordinator) readBefore(
	ctx context.Context, w Write, plan datatype.Plan, owners int, lookup *recordLookup,
) (GetResult, error) {
	get := GetRequest{
		Bucket:           w.Bucket,
		Key:              w.Key,
		Consistency:      w.Consistency,
		checkWriteQuorum: true,
		lookup:           lookup,
	}
	if plan.ObservedRemove {
		get.Session = w.Context
	}

	switch plan.Read {
	case datatype.NoRead:
		return GetResult{}, nil
	case datatype.ReadQuorum:
		return c.Get(ctx, get)
	case datatype.ReadAtMostW:
		// Require at most W responses, so that a write with a small W does not need more owners for
		// its read.
		get.atMost = w.Consistency.WriteDemand().Size
		get.checkWriteQuorum = false
	}

	return c.readAvailable(ctx, get)
}

// readReplaced searches all reachable owners and hints for the values that w replaces. It waits
// only briefly, and returns an absent object if the read fails.
func (c *Coordinator) readReplaced(ctx context.Context, w Write, owners int) object.Object {
	ctx, cancelShare := shareOfDeadline(ctx, 4)
	defer cancelShare()
	ctx, cancel := context.WithTimeout(ctx, fallbackReadWait)
	defer cancel()

	cons := Consistency{R: owners, Strict: w.Consistency.Strict}
	res, _ := c.Get(ctx, GetRequest{Bucket: w.Bucket, Key: w.Key, Consistency: cons, bestEffort: true})
	return res.Object
}

// readAvailable reads a key before a write that can also be applied without the latest value.
// For a strict request it is equivalent to [Coordinator.Get].
//
// A sloppy write must succeed even if only fallback nodes are reachable. If a sloppy request cannot
// reach a read quorum, readAvailable therefore merges the responses that it has received with this
// node's data, and the write is concurrent with the writes that are missing. The result may be
// empty. Its Received minus its Hinted is the number of owners that were read. If the result does
// not cover req.Session, the error is [ErrNotVisible].
func (c *Coordinator) readAvailable(ctx context.Context, req GetRequest) (GetResult, error) {
	if !c.isSloppy(req.Consistency) || req.Consistency.PR > 0 {
		return c.Get(ctx, req)
	}

	ctx, cancel := shareOfDeadline(ctx, 2)
	defer cancel()

	req.bestEffort = true
	return c.Get(ctx, req)
}
