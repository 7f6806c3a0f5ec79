package coordinator

import (
	"context"
	"errors"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// callReplica calls send, which must send the peer a request with the placement hash for ref. If
// the peer rejects the request because its ring is out of date, callReplica sends it the current
// cluster map and retries once. If the peer reports that the bucket was dropped, callReplica
// fetches the peer's cluster map.
func (c *Coordinator) callReplica(
	ctx context.Context, to ring.NodeID, op int, ref object.Ref, placementHash uint64, send func() error,
) error {
	return c.handleReplicaError(ctx, to, op, ref, placementHash, send, c.trackCall(ctx, to, op, send))
}

// handleReplicaError implements the error handling of callReplica, given the result err of the
// first attempt.
func (c *Coordinator) handleReplicaError(
	ctx context.Context, to ring.NodeID, op int, ref object.Ref, placementHash uint64, send func() error, err error,
) error {
	if errors.Is(err, replica.ErrStaleRing) && c.refreshPeer(ctx, to, ref.Partition, placementHash) {
		err = c.trackCall(ctx, to, op, send)
	}
	if errors.Is(err, replica.ErrGone) {
		c.syncDroppedBucket(ctx, to, ref.Bucket)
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
	ref           object.Ref
	placementHash uint64
	// onDone is called exactly once. It may block only if its error argument is not nil.
	onDone func(A, error)

	timing
}

// start sends the request. A request that shares a message cannot be canceled.
func (d *dispatch[Q, A]) start(c *Coordinator, to ring.NodeID, op int) rpc.Pending {
	if d.waiter != nil && d.waiter.batch != nil {
		d.timing, d.receiver = timing{c: c, to: to, op: op}, d
		d.kind.enqueue(d.waiter.batch, to, &d.entry)
		return rpc.Pending{}
	}
	d.timing = c.beginTiming(to, op)
	return d.method.Start(c.opts.Peers, to, d.deadline, d.req, d)
}

// Receive implements [rpc.Receiver].
func (d *dispatch[Q, A]) Receive(reply A, err error) {
	if err != nil {
		d.c.tasks.spawn(func() { d.handleError(err) })
		return
	}
	d.end(nil, false)
	d.onDone(reply, nil)
}

func (d *dispatch[Q, A]) handleError(err error) {
	ctx, cancel := rpc.DetachedContext(context.Background(), d.deadline)
	defer cancel()

	d.end(err, ctx.Err() != nil)
	var reply A
	err = d.c.handleReplicaError(ctx, d.to, d.op, d.ref, d.placementHash, func() (err error) {
		reply, err = d.method.Call(ctx, d.c.opts.Peers, d.to, d.req)
		return err
	}, err)
	d.onDone(reply, err)
}
