package coordinator

import (
	"context"
	"errors"
	"fmt"

	"starling/gossip/rpc"
	"starling/ring"
	"starling/store/object"
)

// A node that leaves takes in no more hints: it could not end before they are
// delivered, and their targets may be down for long. It answers from those that
// it has, and hands them on. One kind it still takes: as an owner it coordinates
// puts until it is none any more, and keeps the hint of such a put where no other
// node would. Once it keeps no partition, and its view says so, it takes none.

// Leaving says whether the view in force has this node as one that leaves.
func (c *Coordinator) Leaving() bool { return c.replica.Leaving() }

// Move brings the object of a hint to another member, which keeps it as its own
// hint for the target: what a node that leaves does with the hints of a target
// that is down. Where the target keeps the partition no more it is
// [Coordinator.Deliver]. When it returns nil the object is durable there, or of a
// bucket that is gone. It is [rpc.ErrUnreachable] where no member that stays is up.
func (c *Coordinator) Move(ctx context.Context, target ring.NodeID, ref object.Ref, o object.Object) error {
	v := c.replica.View()
	if v == nil {
		return rpc.ErrNotReady
	}
	pl := v.Placement(int(ref.Partition))
	if !pl.Keeps(target) {
		return c.deliverToAll(ctx, ref, pl, o)
	}
	if c.replica.Gone(ref.Bucket) {
		return nil
	}
	req := ReplicateRequest{Ref: ref, Stamp: pl.Stamp, Object: o, For: target}
	var errs []error
	for _, id := range c.hintFallbacks(v, pl) {
		if ctx.Err() != nil {
			break
		}
		tryCtx, cancel := context.WithTimeout(ctx, hintTry)
		err := orGone(c.replicateTo(tryCtx, id, req))
		cancel()
		if err == nil {
			return nil
		}
		errs = append(errs, ReplicaError{Node: id, Err: err})
	}
	if len(errs) == 0 {
		return fmt.Errorf("%w: no other member that stays is up to keep a hint for %s", rpc.ErrUnreachable, c.opts.PeerName(target))
	}
	return errors.Join(errs...)
}

// hintFallbacks lists the usable members that may take a hint from this node: those
// first that a reader looks for hints at, the partition's own replicas last. The
// target may be among these, back just now: it takes the object as its own.
func (c *Coordinator) hintFallbacks(v *ring.View, pl ring.Placement) []ring.NodeID {
	ids := c.fallbacks(v, pl, true)
	for _, id := range pl.AppendWriters(nil) {
		if id != c.self && !v.Draining(id) && c.usable(id) {
			ids = append(ids, id)
		}
	}
	return ids
}
