package coordinator

import (
	"context"

	"starling/store/datatype"
	"starling/store/object"
)

// Clock reports whether this node's clock can be trusted. If not, both methods return an error that
// wraps rpc.ErrNotReady. Await first waits briefly for the clock to be verified.
//
// A node with an untrusted clock still serves keys that do not depend on the time: keys in buckets
// that keep siblings, as long as none of their values has a TTL.
type Clock interface {
	Check() error
	Await(ctx context.Context) error
}

// AwaitTimeIf returns an error if dependsOnTime is true and this node's clock cannot be trusted.
func (c *Coordinator) AwaitTimeIf(ctx context.Context, dependsOnTime bool) error {
	if !dependsOnTime || c.opts.Clock == nil {
		return nil
	}
	return c.opts.Clock.Await(ctx)
}

// checkTimeToUpdate returns an error if updating o could discard a value as expired while this
// node's clock cannot be trusted. It does not block, because the caller holds the key's lock.
func (c *Coordinator) checkTimeToUpdate(t datatype.Type, o object.Object) error {
	if c.opts.Clock == nil || !t.MayExpire(o) {
		return nil
	}
	return c.opts.Clock.Check()
}
