package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"starling/coordinator/peers"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// This file has both sides of the requests to a replica: first the handlers, and then the calls.

// HandleRead returns this node's replica of an object, merged with its hints if req.Hints is set.
func (c *Coordinator) HandleRead(ctx context.Context, req ReadRequest) (ReadReply, error) {
	reply, err := c.readReplica(req)
	if err == nil && req.Durable {
		err = c.waitStable(ctx, req.Ref)
	}
	if err == nil {
		reply.Records, err = c.readRecords(req.Ref, req.Tags)
	}
	reply.Unsynced = err == nil && !c.replica.IsDurable(req.Ref)
	return reply, err
}

// readReplica is like HandleRead, but does not check whether the object is on disk.
func (c *Coordinator) readReplica(req ReadRequest) (ReadReply, error) {
	pl, err := c.replica.Check(req.Ref, req.PlacementHash)
	if err != nil {
		return ReadReply{}, err
	}
	if !req.Hints && !pl.IsReplica(c.self) {
		return ReadReply{}, replica.StaleRingError(req.Ref.Partition)
	}
	if req.Hints { // Only the search of a session read requests hints from a node that takes writes.
		if err := c.checkNoLostWrite(req.Ref, pl); err != nil {
			return ReadReply{}, err
		}
	}
	if req.KnownHash != 0 && !req.Hints && c.replica.HasCachedHash(req.Ref, pl.Hash, req.KnownHash) {
		return ReadReply{Unchanged: true}, nil
	}

	o, err := c.read(req.Ref, pl, req.Hints)
	if err != nil {
		return ReadReply{}, err
	}
	if req.KnownHash != 0 && req.KnownHash == o.Hash(req.Ref.Bucket, req.Ref.Key) {
		return ReadReply{Unchanged: true}, nil
	}
	if req.WantHash && o.Size() > maxUnhashedBytes {
		return ReadReply{Hash: o.Hash(req.Ref.Bucket, req.Ref.Key)}, nil
	}
	return ReadReply{Object: o}, nil
}

// read returns this node's replica of a key, if it has one. If hints is true or the node is not a
// replica, the node's hints for the key are merged in. A learner that serves as a fallback
// returns only its hints, because its replica receives no writes.
func (c *Coordinator) read(ref object.Ref, pl ring.Placement, hints bool) (o object.Object, err error) {
	if pl.IsWriter(c.self) || pl.IsLearner(c.self) && !hints {
		if o, err = c.replica.Read(ref, pl.Hash); err != nil || !hints {
			return o, err
		}
	}
	kept, err := c.readHints(ref)
	return object.Merge(o, kept), err
}

// HandleReplicate merges an object into this node's replica, or into its hint for req.HintFor. It
// returns once the result is durable.
func (c *Coordinator) HandleReplicate(_ context.Context, req ReplicateRequest) (ReplicateReply, error) {
	w, err := c.receive(req)
	if err != nil {
		return ReplicateReply{}, err
	}
	return c.replyTo(req, w), waitDurable(w)
}

// handleReplicateAsync is like HandleReplicate, but needs no goroutine to wait for the sync.
func (c *Coordinator) handleReplicateAsync(_ context.Context, req ReplicateRequest) (ReplicateReply, rpc.Hold, error) {
	w, err := c.receive(req)
	if err != nil {
		return ReplicateReply{}, nil, err
	}
	hold, err := holdUntilDurable(w)
	return c.replyTo(req, w), hold, err
}

// replyTo builds the reply to req. It must not be sent until w is durable.
func (c *Coordinator) replyTo(req ReplicateRequest, w object.WriteResult) (reply ReplicateReply) {
	if req.WantConcurrent && hasConcurrent(req.Object, w.Object, c.NowMS()) {
		reply.Concurrent = w.Object.WithoutValues()
	}
	if req.WantMissed && hasMissedWrites(req.Object, w.Object) {
		reply.Concurrent = c.replica.Properties(req.Ref.Bucket).Mode.Overwriter().Outline(w.Object)
	}
	return reply
}

// receive is like HandleReplicate, but does not wait for the sync.
func (c *Coordinator) receive(req ReplicateRequest) (object.WriteResult, error) {
	if c.isHint(&req) {
		return c.acceptHint(req)
	}
	return c.replica.MergeOver(req.Ref, req.PlacementHash, req.Object, req.Base)
}

// isHint reports whether this node must store the object of req as a hint for another node.
func (c *Coordinator) isHint(req *ReplicateRequest) bool {
	return req.HintFor != (ring.NodeID{}) && req.HintFor != c.self
}

// waitDurable waits for w to be synced. Its error wraps rpc.ErrUnknown, because the write may have
// reached the disk anyway.
func waitDurable(w object.WriteResult) error { return asUnknownOutcome(w.Wait()) }

// afterDurable is the asynchronous form of waitDurable. It passes the result to the callback, which
// must not block. The caller must have registered a task for it.
func (c *Coordinator) afterDurable(w object.WriteResult, callback func(error)) {
	if wait := w.Wait; w.OnDurable == nil {
		c.tasks.Spawn(func() { callback(asUnknownOutcome(wait())) })
		return
	}
	w.OnDurable(func(err error) { callback(asUnknownOutcome(err)) })
}

// holdUntilDurable returns a hold that delays an RPC response until w is durable. If w does not
// support callbacks, it blocks until then instead.
func holdUntilDurable(w object.WriteResult) (rpc.Hold, error) {
	callback := w.OnDurable
	if callback == nil {
		return nil, waitDurable(w)
	}
	return func(release func(error)) { callback(func(err error) { release(asUnknownOutcome(err)) }) }, nil
}

func asUnknownOutcome(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", rpc.ErrUnknown, err)
	}
	return nil
}

func ownerIndex(pl ring.Placement, id ring.NodeID) int { return slices.Index(pl.Owners, id) }

// replicate sends an object to one peer and waits for the reply.
func (c *Coordinator) replicate(
	ctx context.Context, to ring.NodeID, req ReplicateRequest,
) (reply ReplicateReply, err error) {
	span := trace.From(ctx).Call("replicate", to)
	if req.HintFor != (ring.NodeID{}) {
		span.SetNode("hint_for", req.HintFor)
	}

	err = c.callReplica(ctx, to, peers.OpReplicate, req.Ref, req.PlacementHash, func() error {
		reply, err = callPeer(ctx, c, replicateMethod, remoteWrites, to, req)
		return err
	})
	EndSpan(span, err)
	return reply, err
}

// readAt reads a key from a peer and waits for the reply.
func (c *Coordinator) readAt(ctx context.Context, to ring.NodeID, req ReadRequest) (reply ReadReply, err error) {
	err = c.callReplica(ctx, to, peers.OpRead, req.Ref, req.PlacementHash, func() (err error) {
		reply, err = callPeer(ctx, c, readMethod, remoteReads, to, req)
		return err
	})
	return reply, err
}

// trackCall runs call, a request to a peer, and records it in the peer's metrics and health.
// Requests in a batch are not recorded here, because their shared message is.
func (c *Coordinator) trackCall(ctx context.Context, to ring.NodeID, op peers.Op, call func() error) error {
	if batchOf(ctx) != nil {
		return call()
	}
	t := c.peers.Begin(to, op)
	err := call()
	t.End(err, ctx.Err() != nil)
	return err
}

// callReplica calls send, which must send the peer a request with the placement hash for ref. If
// the peer rejects the request because its ring is out of date, callReplica sends it the current
// cluster map and retries once. If the peer reports that the bucket was dropped, callReplica
// fetches the peer's cluster map.
func (c *Coordinator) callReplica(
	ctx context.Context, to ring.NodeID, op peers.Op, ref object.Ref, placementHash uint64, send func() error,
) error {
	return c.handleReplicaError(ctx, to, op, ref, placementHash, send, c.trackCall(ctx, to, op, send))
}

// handleReplicaError implements the error handling of callReplica, given the result err of the
// first attempt.
func (c *Coordinator) handleReplicaError(
	ctx context.Context, to ring.NodeID, op peers.Op, ref object.Ref, placementHash uint64,
	send func() error, err error,
) error {
	if errors.Is(err, replica.ErrStaleRing) && c.peers.Refresh(ctx, to) &&
		c.replica.PlacementHash(ref.Partition) == placementHash {
		err = c.trackCall(ctx, to, op, send)

		// The peer may have overtaken this node since the exchange. The caller routes the request
		// again only if this node has that change too.
		if errors.Is(err, replica.ErrStaleRing) {
			c.peers.Refresh(ctx, to)
		}
	}
	if errors.Is(err, replica.ErrGone) && !c.replica.IsDropped(ref.Bucket) {
		c.peers.Refresh(ctx, to)
	}
	return err
}

// dispatch is an asynchronous form of callReplica that needs no goroutine to wait for the response.
// It is used on the hot path. The caller must have registered a task for it.
type dispatch[Q, A any] struct {
	// The entry is queued only if it has a waiter that belongs to a batch.
	entry[Q, A]
	method        *rpc.Method[Q, A]
	kind          *requestKind[Q, A]
	ref           *object.Ref
	placementHash uint64
	// onDone is called exactly once. It may block only if its error argument is not nil.
	onDone func(A, error)
	// retryCtx, unless nil, can cancel the exchange of cluster maps and the retry that may follow
	// an error. [rpc.Pending.Cancel] affects only the first request.
	retryCtx context.Context

	// start sets these fields. call is zero if the request shares a message, which has its own
	// call.
	c    *Coordinator
	to   ring.NodeID
	op   peers.Op
	call peers.Call
}

// start sends the request. A request that shares a message cannot be canceled.
func (d *dispatch[Q, A]) start(c *Coordinator, to ring.NodeID, op peers.Op) rpc.Pending {
	d.c, d.to, d.op = c, to, op
	if d.waiter != nil && d.waiter.batch != nil {
		d.receiver = d
		d.kind.enqueue(d.waiter.batch, to, &d.entry)
		return rpc.Pending{}
	}

	d.call = c.peers.Begin(to, op)
	return d.method.Start(c.opts.Peers, to, d.deadline, d.req, d)
}

// Receive implements [rpc.Receiver].
func (d *dispatch[Q, A]) Receive(reply A, err error) {
	if err != nil {
		d.c.tasks.Spawn(func() { d.handleError(err) })
		return
	}
	d.call.End(nil, false)
	d.onDone(reply, nil)
}

func (d *dispatch[Q, A]) handleError(err error) {
	ctx, cancel := rpc.DetachedContext(context.Background(), d.deadline)
	defer cancel()
	if d.retryCtx != nil {
		defer context.AfterFunc(d.retryCtx, cancel)()
	}

	d.call.End(err, ctx.Err() != nil)
	var reply A
	err = d.c.handleReplicaError(ctx, d.to, d.op, *d.ref, d.placementHash, func() (err error) {
		reply, err = d.method.Call(ctx, d.c.opts.Peers, d.to, d.req)
		return err
	}, err)
	d.onDone(reply, err)
}
