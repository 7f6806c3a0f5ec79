package coordinator

import (
	"context"
	"fmt"
	"slices"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/replica"
)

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
	if !req.Hints && !pl.IsWriter(c.self) {
		return ReadReply{}, replica.StaleRingError(req.Ref.Partition)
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
	return ReadReply{Object: o}, nil
}

// read returns this node's replica of a key, if it has one. If hints is true or the node is not a
// replica, the node's hints for the key are merged in.
func (c *Coordinator) read(ref object.Ref, pl ring.Placement, hints bool) (o object.Object, err error) {
	if pl.IsWriter(c.self) {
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
	if req.WantConcurrent && hasConcurrent(req.Object, w.Object, c.nowMS()) {
		reply.Concurrent = w.Object.WithoutValues()
	}
	if req.WantMissed && hasMissedWrites(req.Object, w.Object) {
		reply.Concurrent = crdt.Outline(w.Object)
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
	if w.OnDurable == nil {
		c.tasks.spawn(func() { callback(waitDurable(w)) })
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
