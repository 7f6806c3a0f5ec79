package coordinator

import (
	"context"
	"errors"
	"fmt"

	"starling/ring"
	"starling/store/bucket"
	"starling/store/bucket/cell"
	"starling/store/object"
	"starling/store/version"
)

// In a bucket of cells (conflicts=redis) a write is ordered after every write that was
// acknowledged before it began, whatever the clocks say, wherever R + W > N.
//
// A put does not depend on what the key holds, so any owner stamps it without asking. The
// replicas answer whether they hold a later stamp, and only then is it stamped again.
// So one that races with another put may take effect twice before it is acknowledged. A
// repeated put keeps its first stamp, or it would undo all that was written since.
//
// An edit does depend on it, so its owner first merges the copies of R replicas. All edits
// of a key go to the first of its owners that is up. Merging does not need that, but answers
// do: while the nodes agree on who is up, no two increments return the same count.

func (c *Coordinator) holdsCells(stored string) bool {
	return c.properties(stored).Mode == bucket.Redis
}

// inRingOrder is like preferred, but gives the same order at every node.
func (c *Coordinator) inRingOrder(nodes []ring.NodeID) (order []int) {
	var down []int
	for i, id := range nodes {
		if c.usable(id) {
			order = append(order, i)
		} else {
			down = append(down, i)
		}
	}
	return append(order, down...)
}

// edit carries out an edit at this node, an owner.
func (p *put) edit(ctx context.Context) (PutResult, error) {
	read, err := p.c.Get(ctx, GetRequest{Bucket: p.ref.Bucket, Key: p.ref.Key, Consistency: p.req.Consistency, held: true})
	if err != nil {
		return PutResult{}, err
	}
	var edited cell.Result
	var settled bool // W replicas hold what the result is based on
	limit := p.c.properties(p.ref.Bucket).MaxValueBytes
	apply := func(o object.Object, dot version.Dot) (_ version.Vector, s object.Sibling, err error) {
		o = object.Merge(o, read.Object)
		settled = o.Absent() || read.held && o.Equal(read.Object)
		s, edited, err = p.req.Edit.Apply(o, dot, p.c.nowMS())
		if limit > 0 && uint64(len(s.Value)) > limit && p.req.Edit.Grows() {
			err = fmt.Errorf("%w: %d bytes with the fields that are there, at most %d", object.ErrTooLarge, len(s.Value), limit)
		}
		return o.Vector, s, err
	}
	res, err := p.run(ctx, func() (object.Written, error) {
		w, err := p.c.replica.Update(p.ref, p.pl.Stamp, object.OpID{}, apply)
		if errors.Is(err, cell.ErrUnchanged) && !settled {
			// There may be nothing to delete only because a failed delete reached one
			// replica. Once this one is acknowledged, the key must not be read again.
			return p.c.replica.Merge(p.ref, p.pl.Stamp, read.Object)
		}
		return w, err
	})
	if err != nil && !errors.Is(err, cell.ErrUnchanged) {
		return PutResult{}, err
	}
	res.Edited = edited
	return res, nil
}

// outrank stamps a put again, above what its replicas turned out to hold. Once is enough:
// whatever outranks it after that is concurrent with it.
func (p *put) outrank(ctx context.Context) (PutResult, error) {
	p.c.metrics.extended.Inc()
	second := p.c.newPut(p.ref, p.pl, p.req, p.self, false)
	res, err := second.run(ctx, func() (object.Written, error) {
		return p.c.replica.Update(p.ref, p.pl.Stamp, object.OpID{}, func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error) {
			for _, found := range p.beside {
				o = object.Merge(o, found)
			}
			s := p.req.Sibling
			s.Dot, s.Run = dot, object.RunOnly
			return o.Vector, cell.Replace(o, s, p.c.nowMS()), nil
		})
	})
	return res, withMaybeApplied(err, err != nil, p.c.self)
}
