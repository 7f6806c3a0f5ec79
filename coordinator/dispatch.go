package coordinator

import (
	"context"
	"errors"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// placed sends a request about a key that goes by a stamp to a peer. A peer
// whose ring is older than ours is brought up to date and asked once more; from
// one that knows the bucket to be gone this node learns it.
func (c *Coordinator) placed(ctx context.Context, to ring.NodeID, op int, ref object.Ref, stamp uint64, send func() error) error {
	return c.followUp(ctx, to, op, ref, stamp, send, c.timed(ctx, to, op, send))
}

// followUp does what placed does once the first try has ended with err.
func (c *Coordinator) followUp(ctx context.Context, to ring.NodeID, op int, ref object.Ref, stamp uint64, send func() error, err error) error {
	if errors.Is(err, replica.ErrStaleRing) && c.refreshed(ctx, to, ref.Partition, stamp) {
		err = c.timed(ctx, to, op, send)
	}
	if errors.Is(err, replica.ErrGone) {
		c.learnGone(ctx, to, ref.Bucket)
	}
	return err
}

// dispatch does what placed does, with no goroutine waiting for the answer. It is for the
// calls to replicas that every request makes. The caller must have started a task for it.
type dispatch[Q, A any] struct {
	method   *rpc.Method[Q, A]
	request  Q
	ref      object.Ref
	stamp    uint64
	deadline time.Time
	// then is called once. It may wait for something only if it is given an error.
	then func(A, error)

	timing
}

func (d *dispatch[Q, A]) start(c *Coordinator, to ring.NodeID, op int) rpc.Pending {
	d.timing = c.beginTiming(to, op)
	return d.method.Start(c.opts.Peers, to, d.deadline, d.request, d)
}

// Receive implements [rpc.Receiver].
func (d *dispatch[Q, A]) Receive(reply A, err error) {
	if err != nil {
		d.c.tasks.spawn(func() { d.failed(err) })
		return
	}
	d.end(nil, false)
	d.then(reply, nil)
}

func (d *dispatch[Q, A]) failed(err error) {
	ctx, cancel := rpc.DetachedContext(context.Background(), d.deadline)
	defer cancel()
	d.end(err, ctx.Err() != nil)
	var reply A
	err = d.c.followUp(ctx, d.to, d.op, d.ref, d.stamp, func() (err error) {
		reply, err = d.method.Call(ctx, d.c.opts.Peers, d.to, d.request)
		return err
	}, err)
	d.then(reply, err)
}
