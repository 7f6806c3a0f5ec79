package coordinator

import (
	"context"

	"starling/store/datatype"
	"starling/store/object"
)

// Clock reports whether this node knows the time. Both methods return an error that wraps
// rpc.ErrNotReady if it does not; Await first waits briefly for the node to find out.
//
// A node that does not know the time still serves the keys that do not depend on it: those in
// buckets that keep siblings, as long as none of their values has a TTL.
type Clock interface {
	Check() error
	Await(ctx context.Context) error
}

// awaitTimeIf returns an error if a request depends on the time and this node does not know it.
func (c *Coordinator) awaitTimeIf(ctx context.Context, dependsOnTime bool) error {
	if !dependsOnTime || c.opts.Clock == nil {
		return nil
	}
	return c.opts.Clock.Await(ctx)
}

// checkTimeToUpdate returns an error if updating o could discard a value as expired while this node
// does not know the time. It does not block, because the caller holds the key's lock.
func (c *Coordinator) checkTimeToUpdate(t datatype.Type, o object.Object) error {
	if c.opts.Clock == nil || !t.MayExpire(o) {
		return nil
	}
	return c.opts.Clock.Check()
}
