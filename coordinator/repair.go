package coordinator

import (
	"context"
	"errors"
	"time"

	"starling/internal/trace"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// repairTimeout bounds one read repair at one owner.
const repairTimeout = 5 * time.Second

// maxRepairBytes bounds the objects that wait for read repair.
const maxRepairBytes = 8 << 20

// repair is the final action of a get: the merged object goes to the owners
// whose copy lacked something.
type repair struct {
	ref    object.Ref
	stamp  uint64
	merged object.Object
	owners []ring.NodeID
	span   *trace.Span
}

func (g *get) repairStale() {
	if !g.c.opts.ReadRepair {
		return
	}
	stale := g.core.Stale()
	if len(stale) == 0 {
		return
	}
	r := repair{ref: g.ref, stamp: g.pl.Hash, merged: g.core.Merged(), span: g.span.Start("repair")}
	for _, i := range stale {
		r.owners = append(r.owners, g.pl.Owners[i])
	}
	if !g.c.queueRepair(r) {
		g.c.metrics.repairsDropped.Inc()
		r.span.End("overloaded", true)
	}
}

// queueRepair reports false if the queue is full. An empty queue takes an object of any size.
func (c *Coordinator) queueRepair(r repair) bool {
	size := int64(r.merged.Size())
	if queued := c.repairBytes.Add(size); queued == size || queued <= maxRepairBytes {
		select {
		case c.repairs <- r:
			return true
		default:
		}
	}
	c.repairBytes.Add(-size)
	return false
}

func (c *Coordinator) repairLoop(ctx context.Context) {
	for {
		select {
		case r := <-c.repairs:
			c.repairBytes.Add(-int64(r.merged.Size()))
			c.repair(ctx, r)
		case <-ctx.Done():
			return
		}
	}
}

// repair sends the merged object. A failure is only counted: the next get,
// or the anti-entropy exchange, finds the difference again.
func (c *Coordinator) repair(ctx context.Context, r repair) {
	ctx, cancel := context.WithTimeout(trace.With(ctx, r.span), repairTimeout)
	defer cancel()
	var failure error
	defer func() { endSpan(r.span, failure) }()
	req := ReplicateRequest{Ref: r.ref, Stamp: r.stamp, Object: r.merged}
	for _, id := range r.owners {
		err := c.replicateTo(ctx, id, req)
		if errors.Is(err, replica.ErrGone) {
			return // nothing of it is to be anywhere
		}
		if err != nil {
			failure = err
			c.metrics.repairsFailed.Inc()
			c.opts.Logger.Debug("coordinator: read repair", "peer", c.opts.PeerName(id), "bucket", r.ref.Bucket, "err", err)
			continue
		}
		c.metrics.repairsDone.Inc()
	}
}
