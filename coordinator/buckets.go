package coordinator

import (
	"context"
	"fmt"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/bucket"
)

// bucketPollInterval is the time between checks of whether a bucket accepts writes again.
const bucketPollInterval = 5 * time.Millisecond

// waitUntilWritable blocks until the bucket accepts writes. Writes are suspended briefly while the
// bucket is being dropped or made linearizable, and while the record of a dropped bucket is being
// purged.
func (c *Coordinator) waitUntilWritable(ctx context.Context, stored string) error {
	for c.replica.Buckets().IsClosed(stored) {
		select {
		case <-time.After(bucketPollInterval):
		case <-ctx.Done():
			return fmt.Errorf(
				"%w: bucket %q was dropped, and the member that is purging its record is not responding: "+
					"restart that member, remove it if it is permanently lost, or use another bucket name",
				rpc.ErrNotReady, stored)
		}
	}

	for c.replica.CheckSuspended(stored) != nil {
		select {
		case <-time.After(bucketPollInterval):
		case <-ctx.Done():
			return fmt.Errorf(
				"%w: writes to bucket %q are suspended, because a member started to drop or declare it "+
					"and has not finished: restart that member, or remove it if it is permanently lost; "+
					"drop the bucket again only if you meant to delete all its keys",
				rpc.ErrNotReady, stored)
		}
	}

	return c.replica.CheckBucket(stored)
}

// syncDroppedBucket exchanges cluster maps with a peer that returned replica.ErrGone, unless this
// node has already recorded the drop.
func (c *Coordinator) syncDroppedBucket(ctx context.Context, peer ring.NodeID, stored string) {
	if c.replica.IsDropped(stored) {
		return
	}
	if err := c.opts.Membership.Refresh(ctx, peer); err != nil {
		c.opts.Logger.Debug(
			"coordinator: failed to exchange cluster maps after a peer reported a dropped bucket",
			"peer", c.opts.PeerName(peer), "err", err)
	}
}

// properties returns the properties of the bucket with the given stored name, according to this
// node's registry. An undeclared bucket has the default properties.
func (c *Coordinator) properties(stored string) bucket.Properties {
	g := c.replica.Buckets()
	if len(g) == 0 {
		return bucket.Properties{}
	}

	name, incarnation, ok := bucket.ParseStoredName(stored)
	if r := g.Find(name); ok && r.Incarnation == incarnation {
		return r.Properties
	}
	return bucket.Properties{}
}
