package coordinator

import (
	"context"
	"errors"
	"fmt"

	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/version"
)

// In a bucket with conflicts=redis, every write of a key goes to the first of its owners that
// is up. That owner reads a quorum, merges the result with its own copy under the key's lock,
// and timestamps the write above everything that it found. This has three consequences:
//
//   - If R + W > N, a write is ordered after every write that was acknowledged before it
//     began, whatever the clocks say.
//   - While the nodes agree on which owners are up, the key's lock serializes all its writes.
//     No two INCRs return the same count, and only one GETDEL returns a value.
//   - An owner that cannot reach a quorum fails at the read, before it stores anything.
//     Otherwise a failed SET would wait on the isolated node, and erase the increments that
//     the majority acknowledged in the meantime when the partition heals.
//
// A sloppy SET or DEL gives up the first and last of these to stay available; see
// [Coordinator.readToOverwrite].

func (c *Coordinator) holdsCells(stored string) bool {
	return c.properties(stored).Mode == bucket.Redis
}

// goesToFirstOwner reports whether req must be coordinated by the first owner that is up,
// rather than by any owner.
func (c *Coordinator) goesToFirstOwner(req PutRequest) bool {
	return req.Edit != nil || c.holdsCells(req.Bucket)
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
	get := p.c.Get
	if e := p.req.Edit; e.AlwaysDeletes() && !e.Fetch {
		get = p.c.readToOverwrite
	}
	read, err := get(ctx, GetRequest{Bucket: p.ref.Bucket, Key: p.ref.Key, Consistency: p.req.Consistency, held: true})
	if err != nil {
		return PutResult{}, err
	}
	rows := p.c.opts.Admission.Hold()
	defer rows.Release()
	rows.Add(read.Object.Size())
	var edited crdt.Result
	var settled bool // W replicas hold what the result is based on
	limit := p.c.properties(p.ref.Bucket).MaxValueBytes
	apply := func(o object.Object, dot version.Dot) (_ version.Vector, s object.Sibling, err error) {
		o = object.Merge(o, read.Object)
		settled = o.Absent() || read.held && o.Equal(read.Object)
		nowMS := p.c.nowMS()
		if err := p.req.checkFresh(); err != nil {
			return nil, s, err
		}
		s, edited, err = p.req.Edit.Apply(o, dot, nowMS)
		if errors.Is(err, crdt.ErrUnchanged) && p.req.Edit.AlwaysDeletes() {
			// An earlier write may be waiting in a hint or at an owner that was not read.
			// Only a tombstone with a later timestamp keeps it from appearing afterwards.
			s, err = crdt.Replace(o, object.Sibling{Dot: dot, Tombstone: true}, nowMS), nil
		}
		if limit > 0 && uint64(len(s.Value)) > limit && p.req.Edit.Grows() {
			err = fmt.Errorf("%w: %d bytes with the fields that are there, at most %d", object.ErrTooLarge, len(s.Value), limit)
		}
		return o.Vector, s, err
	}
	res, err := p.run(ctx, func() (object.Written, error) {
		w, err := p.c.replica.Update(p.ref, p.pl.Stamp, object.OpID{}, apply)
		if errors.Is(err, crdt.ErrUnchanged) && !settled {
			// There may be nothing to remove only because a failed removal reached one
			// replica. Once this one is acknowledged, the field must not be read again.
			return p.c.replica.Merge(p.ref, p.pl.Stamp, read.Object)
		}
		return w, err
	})
	if err != nil && !errors.Is(err, crdt.ErrUnchanged) {
		return PutResult{}, err
	}
	res.Edited = edited
	return res, nil
}

// replaceCell carries out a put or delete of a whole cell at this node, an owner.
func (p *put) replaceCell(ctx context.Context) (PutResult, error) {
	// The read needs no more replicas than the write, so that a caller who asks for
	// a small W keeps the availability that comes with it.
	cons, owners := p.req.Consistency, len(p.pl.Owners)
	cons.R = min(required(cons.R, cons.Level, owners), required(cons.W, cons.Level, owners))
	read, err := p.c.readToOverwrite(ctx, GetRequest{Bucket: p.ref.Bucket, Key: p.ref.Key, Consistency: cons})
	if err != nil {
		return PutResult{}, err
	}
	rows := p.c.opts.Admission.Hold()
	defer rows.Release()
	rows.Add(read.Object.Size())
	return p.run(ctx, func() (object.Written, error) {
		if dot, known := read.Object.Knows(p.req.Sibling.Op); known {
			// This is a retry. A new timestamp would undo what was written since the first attempt.
			w, err := p.c.replica.Merge(p.ref, p.pl.Stamp, read.Object)
			w.Dot = dot
			return w, err
		}
		update := p.c.makes(p.ref, p.req, nil)
		return p.c.replica.Update(p.ref, p.pl.Stamp, p.req.Sibling.Op, func(o object.Object, dot version.Dot) (version.Vector, object.Sibling, error) {
			return update(object.Merge(o, read.Object), dot)
		})
	})
}

// readToOverwrite reads a key before a write that is ordered by its timestamp and does not
// depend on the old value. For a strict request it is [Coordinator.Get].
//
// A sloppy write must succeed with fallbacks in place of owners, but a fallback that holds
// no hint for the key does not count towards a read. So if a sloppy request finds no read
// quorum, readToOverwrite returns what this node holds, and the clocks decide the order.
func (c *Coordinator) readToOverwrite(ctx context.Context, req GetRequest) (GetResult, error) {
	if !c.sloppy(req.Consistency) || req.Consistency.PR > 0 {
		return c.Get(ctx, req)
	}
	ref, pl, err := c.place(req.Bucket, req.Key)
	if err != nil {
		return GetResult{}, err
	}
	usable := 0
	for _, id := range pl.Owners {
		if c.usable(id) {
			usable++
		}
	}
	if usable > 0 {
		req.Consistency.R = min(usable, required(req.Consistency.R, req.Consistency.Level, len(pl.Owners)))
		ctx, cancel := shareOfDeadline(ctx, 2)
		defer cancel()
		res, err := c.Get(ctx, req)
		if _, noQuorum := errors.AsType[*QuorumError](err); !noQuorum {
			return res, err
		}
	}
	o, err := c.read(ref, pl, true)
	return GetResult{Object: o}, err
}
