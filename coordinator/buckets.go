package coordinator

import (
	"context"
	"fmt"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store/bucket"
)

// openPause is between two looks whether a bucket is open again.
const openPause = 5 * time.Millisecond

// untilOpen waits while a bucket is about to be forgotten or to get a new incarnation. Both take a moment.
func (c *Coordinator) untilOpen(ctx context.Context, stored string) error {
	for c.replica.Buckets().IsClosed(stored) {
		select {
		case <-time.After(openPause):
		case <-ctx.Done():
			return fmt.Errorf("%w: the bucket %q was dropped and is about to be forgotten, and the member that does so does not answer: bring it back, remove it, or take another name", rpc.ErrNotReady, stored)
		}
	}
	for c.replica.CheckSuspended(stored) != nil {
		select {
		case <-time.After(openPause):
		case <-ctx.Done():
			return fmt.Errorf("%w: writes to the bucket %q are suspended, because a member began to drop it or to make it linearizable and has not finished: bring that member back, remove it, or drop the bucket again", rpc.ErrNotReady, stored)
		}
	}
	return c.replica.CheckBucket(stored)
}

// learnGone exchanges maps with a peer that answered replica.ErrGone, unless this node
// knows already.
func (c *Coordinator) learnGone(ctx context.Context, peer ring.NodeID, stored string) {
	if c.replica.Gone(stored) {
		return
	}
	if err := c.opts.Membership.Refresh(ctx, peer); err != nil {
		c.opts.Logger.Debug("coordinator: exchanging maps after a bucket was gone", "peer", c.opts.PeerName(peer), "err", err)
	}
}

// properties are those of the bucket that is stored under a name, as far as this
// node knows: the defaults for one that nobody declared.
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
