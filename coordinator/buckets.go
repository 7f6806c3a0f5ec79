package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"starling/gossip/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

// openPause is between two looks whether a bucket is open again.
const openPause = 5 * time.Millisecond

// untilOpen waits while a bucket is about to be forgotten or to get a new incarnation. Both take a moment.
func (c *Coordinator) untilOpen(ctx context.Context, stored string) error {
	for c.replica.Buckets().Closed(stored) {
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
	name, incarnation, ok := bucket.Split(stored)
	if r := g.Find(name); ok && r.Incarnation == incarnation {
		return r.Properties
	}
	return bucket.Properties{}
}

// makes is what a put becomes at this node, an owner of the key: what the caller
// gave, by the mode of the bucket, within its bounds. A node that does not know
// the mode yet stores what was given, as a sibling: whoever reads it sees what
// the mode makes of all of them.
//
// run is how an increment is counted.
func (c *Coordinator) makes(ref object.Ref, req PutRequest, run *datatype.Run) store.Maker {
	p, nowMS := c.properties(ref.Bucket), c.nowMS()
	return func(o object.Object, dot version.Dot) (seen version.Vector, s object.Sibling, err error) {
		if err := cmp.Or(req.checkFresh(), c.checkTimeToUpdate(o)); err != nil {
			return nil, object.Sibling{}, err
		}
		if req.Increment {
			seen, s, err = run.Add(o, dot, req.Sibling.Op, req.Delta, nowMS)
			s.ExpiresMS = req.Sibling.ExpiresMS
		} else {
			s = req.Sibling
			s.Dot = dot
			if p.Mode != bucket.Siblings && p.Mode != bucket.Redis {
				s.Run = object.RunOnly // other values may have been folded into this one
			}
			seen = req.Context
			if req.Plain {
				seen = o.Vector
			}
			seen, s, err = datatype.Put(p.Mode, o, seen, s, nowMS)
		}
		if err != nil {
			return nil, object.Sibling{}, err
		}
		if p.Mode == bucket.LWW {
			seen = c.fitLosers(o, seen, s)
		}
		// What a counter remembers has bounds of its own.
		unchecked := len(s.Value) > len(req.Sibling.Value) || p.Mode == bucket.Redis
		if most := p.MaxValueBytes; most > 0 && !req.Increment && uint64(len(s.Value)) > most && unchecked {
			return nil, object.Sibling{}, fmt.Errorf("%w: %d bytes with the values that are there, at most %d", object.ErrTooLarge, len(s.Value), most)
		}
		// What another mode keeps beside a value is not for its reader to resolve.
		if p.MaxSiblings > 0 && p.Mode == bucket.Siblings {
			_, err := o.Update(seen, s, object.Limits{Siblings: int(p.MaxSiblings)})
			if errors.Is(err, object.ErrTooManySiblings) {
				return nil, object.Sibling{}, err
			}
		}
		return seen, s, nil
	}
}

// fitLosers drops previous values of an lww key, oldest first, until the put of s fits into
// MaxObjectBytes. Without it, the fourth large put within ten minutes would be rejected.
func (c *Coordinator) fitLosers(o object.Object, seen version.Vector, s object.Sibling) version.Vector {
	limit := c.opts.MaxObjectBytes
	for more := limit > 0 && o.Size()+len(s.Value) > limit/2; more; {
		if next, err := o.Update(seen, s, object.Limits{}); err != nil || next.Size() <= limit-opSlackBytes {
			break
		}
		seen, more = datatype.DropOldestLoser(o, seen)
	}
	return seen
}

// opSlackBytes leaves room for the operation ID, which the store adds to the sibling.
const opSlackBytes = 64
