package coordinator

import (
	"context"
	"fmt"
	"slices"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// HandleRead answers this node's copy of an object, or what its hints hold.
func (c *Coordinator) HandleRead(_ context.Context, req ReadRequest) (ReadReply, error) {
	c.asked.Add(1)
	pl, err := c.replica.Check(req.Ref, req.Stamp)
	if err != nil {
		return ReadReply{}, err
	}
	if !req.Hints && !pl.IsWriter(c.self) {
		return ReadReply{}, replica.StaleRing(req.Ref.Partition)
	}
	if req.Have != 0 && !req.Hints && c.replica.HasCachedHash(req.Ref, pl.Hash, req.Have) {
		return ReadReply{Same: true}, nil
	}
	o, err := c.read(req.Ref, pl, req.Hints)
	if err != nil {
		return ReadReply{}, err
	}
	if req.Have != 0 && req.Have == o.Hash(req.Ref.Bucket, req.Ref.Key) {
		return ReadReply{Same: true}, nil
	}
	return ReadReply{Object: o}, nil
}

// Asked counts the copies that other coordinators read or wrote here since the
// start. What they do is mostly for clients, and repairs and hints for the rest.
func (c *Coordinator) Asked() uint64 { return c.asked.Load() }

// read is what this node holds of a key: its copy where it is a replica, with
// its hints merged in where they are asked for.
func (c *Coordinator) read(ref object.Ref, pl ring.Placement, hints bool) (o object.Object, err error) {
	if pl.IsWriter(c.self) {
		if o, err = c.replica.Read(ref, pl.Hash); err != nil || !hints {
			return o, err
		}
	}
	kept, err := c.hinted(ref)
	return object.Merge(o, kept), err
}

// HandleReplicate merges an object into this node's copy, or into its hint for
// the replica that it is to stand in for, and returns when the result is durable.
func (c *Coordinator) HandleReplicate(_ context.Context, req ReplicateRequest) (ReplicateReply, error) {
	w, err := c.receive(req)
	if err != nil {
		return ReplicateReply{}, err
	}
	return c.replyTo(req, w), durable(w)
}

// handleCopy is HandleReplicate without a goroutine that waits for the disk.
func (c *Coordinator) handleCopy(_ context.Context, req ReplicateRequest) (ReplicateReply, rpc.Hold, error) {
	w, err := c.receive(req)
	if err != nil {
		return ReplicateReply{}, nil, err
	}
	hold, err := untilDurable(w)
	return c.replyTo(req, w), hold, err
}

// replyTo is the answer to whoever sent a copy, once that is durable.
func (c *Coordinator) replyTo(req ReplicateRequest, w object.WriteResult) (reply ReplicateReply) {
	if req.Alone && besides(req.Object, w.Object, c.nowMS()) {
		reply.Beside = w.Object.WithoutValues()
	}
	return reply
}

// receive is HandleReplicate without the wait for the result to be durable.
func (c *Coordinator) receive(req ReplicateRequest) (object.WriteResult, error) {
	c.asked.Add(1)
	if req.For != (ring.NodeID{}) && req.For != c.self {
		return c.takeHint(req)
	}
	return c.replica.MergeOver(req.Ref, req.Stamp, req.Object, req.Base)
}

// durable waits for a write's sync. After it began, a failure leaves the
// outcome open.
func durable(w object.WriteResult) error { return unknownIf(w.Wait()) }

// onceDurable calls then with the result of durable, which it does not wait for. then must not
// wait for anything either. The caller must have started a task for it.
func (c *Coordinator) onceDurable(w object.WriteResult, then func(error)) {
	if w.OnDurable == nil {
		c.tasks.spawn(func() { then(durable(w)) })
		return
	}
	w.OnDurable(func(err error) { then(unknownIf(err)) })
}

// untilDurable holds an answer back until a write is durable, or else waits for that.
func untilDurable(w object.WriteResult) (rpc.Hold, error) {
	then := w.OnDurable
	if then == nil {
		return nil, durable(w)
	}
	return func(release func(error)) { then(func(err error) { release(unknownIf(err)) }) }, nil
}

func unknownIf(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", rpc.ErrUnknown, err)
	}
	return nil
}

func ownerIndex(pl ring.Placement, id ring.NodeID) int { return slices.Index(pl.Owners, id) }
