package coordinator

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"starling/internal/rpc"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// A plain put says nothing of what its writer has seen. It replaces what is
// there, so that two of them, one after the other, leave one value through
// whichever nodes they came, wherever R + W > N. The owner that stamps it
// replaces what it holds itself, and the answers of the W replicas tell what
// else an earlier put may have left at them. Mostly that is nothing, and the put
// is done. Else it is extended to what was found, for a second round of messages.
//
// Two plain puts at once may find each other. Were both extended, both values
// would be gone. So a put is extended only to values that are older than itself,
// by time and then by dot: of any two at most one falls, and never to a put that
// it has seen replaced. A value that is newer may still be of before, by a clock
// that is ahead or within one millisecond. Then the put is written once more, with
// the context of all that was found: a write of its own, which cannot lose what it
// has not seen. Whoever has read the first one by then and replaced it, at another
// owner, finds the second beside that: until a put is acknowledged it may still come.
//
// A put that may be a repetition must not replace what was written since its first
// run. What that run did is found at the owners: a put that they know, if only as
// one that was replaced, is not done again. Where none knows it, the put replaces
// what is older than its first run, by the clocks. Where one of them does not answer
// it may be the one that knows; then that must hold by clockMargin. What is newer stays
// as a sibling.
//
// A delete that is repeated may not fall short so: it is acknowledged, and who sent it
// finds the key there. It deletes all but what is surely newer: by more than clockMargin,
// and by a clock that is not ahead of this node's. What was put between its two runs then
// goes or stays, and both are right: the delete was under way all that time.

const (
	// clockMargin is how far apart the clocks of nodes may be without a repeated
	// plain put replacing a newer value.
	clockMargin = time.Second
	// usualAge is taken for the age of a first run that is not known, where one of
	// the owners does not answer.
	usualAge = time.Minute
	// ownersWait is the longest that a repeated plain put waits for all owners.
	ownersWait = time.Second
)

// besides says whether others' values stand beside those of a copy, now that it
// is merged. It is false where a value of the copy is gone: then others have seen it.
func besides(sent, merged object.Object, nowMS int64) bool {
	others := 0
	for _, s := range merged.Live(nowMS) {
		if _, known := sent.FindOp(s.Op); !known && !sent.Vector.Covers(s.Dot) {
			others++
		}
	}
	return others > 0
}

// replaceOthers extends a plain put that is done to the values that were found
// beside it.
func (p *put) replaceOthers(ctx context.Context, done PutResult) (PutResult, error) {
	mine := object.Sibling{Dot: done.Dot, Op: p.req.ID, ModifiedMS: done.ModifiedMS}
	var older version.Vector
	all, newer := done.Context, false
	for _, o := range p.beside {
		var kept []version.Dot
		replaced := true
		for i := range o.Siblings {
			s := &o.Siblings[i]
			switch {
			case s.Dot == mine.Dot:
				replaced = false
				kept = append(kept, s.Dot)
			case s.Op == mine.Op:
				kept = append(kept, s.Dot)
			case !before(s, &mine):
				newer = true
				kept = append(kept, s.Dot)
			}
		}
		if replaced {
			return done, nil // by somebody who had seen it
		}
		older = version.Merge(older, o.Vector.Without(kept...))
		all = version.Merge(all, o.Vector)
	}
	p.c.metrics.extended.Inc()
	second := p.c.newPut(p.ref, p.pl, p.req, p.self, false)
	res, err := second.run(ctx, func() (object.WriteResult, error) {
		if newer {
			return second.rewrite(done.Dot, all)
		}
		w, err := p.c.replica.Merge(p.ref, p.pl.Hash, object.Object{Vector: older})
		w.Dot = done.Dot
		return w, err
	})
	if errors.Is(err, errReplaced) {
		return done, nil
	}
	return res, withMaybeApplied(err, err != nil, p.c.self)
}

// errReplaced: who had seen a put has replaced it.
var errReplaced = errors.New("coordinator: the put was replaced")

// rewrite is one more write of what a put has written under its first dot, by one
// who has seen so much, unless that was replaced.
func (p *put) rewrite(first version.Dot, seen version.Vector) (object.WriteResult, error) {
	p.req.ID = newOperationID()
	p.req.Context = seen
	return p.c.replica.Update(p.ref, p.pl.Hash, p.req.ID, func(o object.Object, _ version.Dot) (version.Vector, object.Sibling, error) {
		if !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.Dot == first }) {
			return nil, object.Sibling{}, errReplaced
		}
		return seen, p.sibling(), nil
	})
}

func newOperationID() (id object.OpID) {
	_, _ = rand.Read(id[:]) // It never fails.
	return id
}

// before orders values by time, and those of one time by their dots.
func before(s, t *object.Sibling) bool {
	return cmp.Or(cmp.Compare(s.ModifiedMS, t.ModifiedMS), s.Dot.Compare(t.Dot)) < 0
}

// readFirst finds out what a write without a context is to replace. found is
// false if there is nothing that can be read, here or elsewhere: a delete that failed
// may have reached one owner alone.
func (c *Coordinator) readFirst(ctx context.Context, req *Write, kind datatype.PriorRead) (seen GetResult, found bool, err error) {
	get := GetRequest{Bucket: req.Bucket, Key: req.Key, Consistency: req.Consistency, held: true}
	all, now := false, c.nowMS()
	if req.Run == object.AttemptRetry {
		seen, all = c.readOwners(ctx, get)
	}
	if !all {
		read := c.Get
		if kind != datatype.ReadQuorum {
			read = c.readToOverwrite
		}
		if seen, err = read(ctx, get); err != nil {
			return seen, false, err
		}
	}
	o := seen.Object
	if _, known := o.FindOp(req.ID); known {
		// Its first run has replaced what it was to replace, maybe at one owner alone.
		req.Context = o.ReplyContext(nil, version.Dot{})
		return seen, true, nil
	}
	req.Context = o.Vector
	if req.Run == object.AttemptRetry {
		req.Context = o.Vector.Without(since(o, req, all, now)...)
	}
	return seen, len(o.Live(c.nowMS())) > 0 || !o.Absent() && !seen.held, nil
}

// since lists the values of o that a repeated write must leave alone: those that may
// have come after its first run, which began req.Age before nowMS. all tells whether
// every owner was heard, and none knows of that run.
func since(o object.Object, req *Write, all bool, nowMS int64) (newer []version.Dot) {
	age := req.Age
	switch {
	case age == 0 && (all || req.Deletes()):
		return nil
	case req.Deletes():
		age -= clockMargin
	case !all:
		age = cmp.Or(age, usualAge) + clockMargin
	}
	began := nowMS - age.Milliseconds()
	for i := range o.Siblings {
		s := &o.Siblings[i]
		ahead := s.ModifiedMS > nowMS // a clock that is wrong tells nothing
		if s.ModifiedMS >= began && !(ahead && req.Deletes()) {
			newer = append(newer, s.Dot)
		}
	}
	return newer
}

// readOwners is a get that every owner has answered, and no other node.
func (c *Coordinator) readOwners(ctx context.Context, req GetRequest) (GetResult, bool) {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, min(ownersWait, time.Until(deadline)/4))
	defer cancel()
	req.Consistency = Consistency{Level: LevelAll, Strict: true}
	res, err := c.Get(ctx, req)
	return res, err == nil
}

// repeat makes req one that may have been carried out already, by a run that
// began at that time.
func (c *Coordinator) repeat(ctx context.Context, req Write, began time.Time) Write {
	if req.Run == object.AttemptRetry {
		return req
	}
	req.Run, req.Age = object.AttemptRetry, time.Since(began)
	return c.settled(ctx, req)
}

// settled is req with the context of what it is to replace, if it is a plain
// put that may be a repetition. Where nothing can be read it replaces nothing.
func (c *Coordinator) settled(ctx context.Context, req Write) Write {
	if req.Scope == datatype.SupersedeStored && req.Run == object.AttemptRetry {
		req.Scope = datatype.SupersedeSeen
		_, _, _ = c.readFirst(ctx, &req, datatype.ReadQuorum)
	}
	return req
}

// localFault says whether a replica cannot write for a reason of its own: its disk
// is full or damaged. Another owner can.
func localFault(err error) bool {
	if _, others := errors.AsType[*QuorumError](err); err == nil || others {
		return false
	}
	for _, e := range append(sameEverywhere, replica.ErrStaleRing, rpc.ErrNotReady, rpc.ErrOverloaded, rpc.ErrUnreachable, rpc.ErrUnknown, context.DeadlineExceeded, context.Canceled) {
		if errors.Is(err, e) {
			return false
		}
	}
	return true
}
