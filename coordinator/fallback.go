package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/replica"
)

// hintGrace is how long the hint for a replica that failed may take beyond the
// deadline of the put, which was answered by then.
const hintGrace = 5 * time.Second

// hintTry bounds the wait for one node that is to keep a hint.
const hintTry = time.Second

// fallbackNodes hands out the nodes that may keep hints of one put: each once, so
// that no node holds two copies that count.
type fallbackNodes struct {
	c  *Coordinator
	pl ring.Placement

	mu    sync.Mutex
	known bool
	nodes []ring.NodeID
}

// maxFallbacks bounds how many nodes one put, or one get, considers.
const maxFallbacks = 8

// fallbacks lists the usable nodes that are no replica of the partition, by
// rank: at most maxFallbacks, and not this node. For a new hint those that leave are
// left out; they may have old ones.
func (c *Coordinator) fallbacks(v *ring.View, pl ring.Placement, newHint bool) []ring.NodeID {
	var nodes []ring.NodeID
	for id := range v.Fallbacks(pl.Partition) {
		if id == c.self || slices.Contains(pl.Outgoing, id) || newHint && v.IsDraining(id) || !c.usable(id) {
			continue
		}
		if nodes = append(nodes, id); len(nodes) == maxFallbacks {
			break
		}
	}
	return nodes
}

// next takes the next node out.
func (s *fallbackNodes) next() (ring.NodeID, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fill()
	if len(s.nodes) == 0 {
		return ring.NodeID{}, false
	}
	id := s.nodes[0]
	s.nodes = s.nodes[1:]
	return id, true
}

// count is how many there are.
func (s *fallbackNodes) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fill()
	return len(s.nodes)
}

func (s *fallbackNodes) fill() {
	if !s.known {
		s.known, s.nodes = true, s.c.fallbacks(s.c.replica.View(), s.pl, true)
	}
}

// hint finds a node that keeps the write for replica i, which did not take it:
// the next live one of the ring, or, when there is none, this node.
func (p *put) hint(ctx context.Context, i int, o object.Object) {
	if !p.c.opts.Hints {
		return
	}
	if !p.c.roomForHints(p.replicas[i]) {
		p.dropHint(i, errNoRoomForHints)
		return
	}
	deadline, _ := ctx.Deadline()
	if least := time.Now().Add(hintGrace); deadline.Before(least) {
		deadline = least
	}
	ctx, cancel := rpc.DetachedContext(ctx, deadline)
	defer cancel()
	req := ReplicateRequest{Ref: p.ref, Stamp: p.pl.Hash, Object: o, For: p.replicas[i]}
	var full ReplicaError
	for id, ok := p.fallbacks.next(); ok; id, ok = p.fallbacks.next() {
		tryCtx, cancel := context.WithTimeout(ctx, hintTry)
		_, err := p.c.replicate(tryCtx, id, req)
		cancel()
		if err == nil {
			p.c.metrics.hintsPlaced.Inc()
			p.events <- putEvent{replica: i, kind: putHinted, holder: id}
			return
		}
		if errors.Is(err, replica.ErrGone) {
			p.events <- putEvent{replica: i, kind: putGone, cause: ReplicaError{id, err}}
			return
		}
		p.c.opts.Logger.Debug("coordinator: a node would not keep a hint", "peer", p.c.opts.PeerName(id), "err", err)
		if errors.Is(err, store.ErrHintsFull) {
			full = ReplicaError{id, err}
		}
	}
	p.keepHint(i, o, full)
}

// keepHint keeps the hint for replica i at this node. full is the node, if any,
// that had no room for it.
func (p *put) keepHint(i int, o object.Object, full ReplicaError) {
	if !p.c.opts.Hints {
		return
	}
	span := p.span.Start("write")
	span.SetNode("hint_for", p.replicas[i])
	w, err := p.c.replica.MergeHint(p.replicas[i], p.ref, p.pl.Hash, o)
	for try := 1; try < maxTries && errors.Is(err, replica.ErrStaleRing); try++ {
		var req ReplicateRequest
		if req, err = p.anew(); err == nil {
			w, err = p.c.replica.MergeHint(p.replicas[i], p.ref, req.Stamp, req.Object)
		}
	}
	if err == nil {
		err = durable(w)
	}
	endSpan(span, err)
	switch {
	case err == nil:
		p.c.metrics.hintsPlaced.Inc()
		p.events <- putEvent{replica: i, kind: putKept, holder: p.c.self, cause: full}
		return
	case errors.Is(err, replica.ErrGone):
		p.events <- putEvent{replica: i, kind: putGone, cause: ReplicaError{p.c.self, err}}
		return
	case errors.Is(err, store.ErrHintsFull):
		p.c.hintsFull(p.replicas[i])
	}
	p.dropHint(i, err)
}

// dropHint reports that no node keeps the hint for replica i, for the reason err.
func (p *put) dropHint(i int, err error) {
	p.c.metrics.hintsLost.Inc()
	if p.c.opts.HintDropped != nil {
		p.c.opts.HintDropped(p.replicas[i], p.ref.Partition)
	}
	p.events <- putEvent{replica: i, kind: putHintless, cause: ReplicaError{p.c.self, err}}
}

// anew is what a replica is owed that missed a put whose stamp is no longer in force. The
// object of the put may not travel under the new stamp, because a purge may have come in
// between. So it is what this node holds now, read after that stamp.
func (p *put) anew() (ReplicateRequest, error) {
	pl := p.c.replica.View().Placement(p.pl.Partition)
	o, err := p.c.read(p.ref, pl, true)
	if o.Absent() { // purged, or in an old copy, which the owners get before it is dropped
		err = cmp.Or(err, replica.StaleRing(p.ref.Partition))
	}
	return ReplicateRequest{Ref: p.ref, Stamp: pl.Hash, Object: o}, err
}

// resend serves replica i, which refused the stamp of the put. That is no vote, but it saves
// a hint whenever a purge bumps the epoch.
func (p *put) resend(ctx context.Context, i int, o object.Object) {
	ctx, cancel := outliving(ctx)
	defer cancel()
	if req, err := p.anew(); err == nil && req.Stamp != p.pl.Hash {
		if _, err := p.c.replicate(ctx, p.replicas[i], req); err == nil {
			return
		}
	}
	p.keepHint(i, o, ReplicaError{})
}

// takeHint keeps an object for another replica.
func (c *Coordinator) takeHint(req ReplicateRequest) (object.WriteResult, error) {
	switch {
	case !c.opts.Hints:
		return object.WriteResult{}, fmt.Errorf("%w: it keeps no hints", rpc.ErrNotReady)
	case c.replica.Leaving():
		return object.WriteResult{}, replica.ErrLeaving
	}
	return c.replica.MergeHint(req.For, req.Ref, req.Stamp, req.Object)
}

// hinted is the merge of what this node's hints hold of a key.
func (c *Coordinator) hinted(ref object.Ref) (o object.Object, err error) {
	if !c.opts.Hints {
		return o, nil
	}
	hints, err := c.replica.Hinted(ref)
	for _, h := range hints {
		o = object.Merge(o, h.Object)
	}
	return o, err
}

// Usable says whether hints can be delivered to a node now. Those for a node
// that is no member any more go to others, and so it is.
func (c *Coordinator) Usable(target ring.NodeID) bool {
	v := c.replica.View()
	return v != nil && (!v.Ring().Has(target) || c.usable(target))
}

// Deliver brings the object of a hint to its target, or, where the target keeps
// the partition no more, to every node that does. When it returns nil the
// object is durable there, or of a bucket that is gone.
func (c *Coordinator) Deliver(ctx context.Context, target ring.NodeID, ref object.Ref, o object.Object) error {
	v := c.replica.View()
	if v == nil {
		return rpc.ErrNotReady
	}
	pl := v.Placement(int(ref.Partition))
	if pl.IsWriter(target) {
		return c.deliverTo(ctx, target, ref, pl, o)
	}
	return c.deliverToAll(ctx, ref, pl, o)
}

// deliverToAll brings an object to every node that keeps the partition.
func (c *Coordinator) deliverToAll(ctx context.Context, ref object.Ref, pl ring.Placement, o object.Object) error {
	if len(pl.Owners)+len(pl.Pending) == 0 {
		return fmt.Errorf("%w: nobody keeps partition %d", rpc.ErrUnreachable, ref.Partition)
	}
	var errs []error
	for _, id := range pl.AppendWriters(nil) {
		errs = append(errs, c.deliverTo(ctx, id, ref, pl, o))
	}
	return errors.Join(errs...)
}

// deliverTo brings an object to one node that keeps the partition. One of a
// bucket that is gone belongs nowhere: there is nothing left to do for it.
func (c *Coordinator) deliverTo(ctx context.Context, id ring.NodeID, ref object.Ref, pl ring.Placement, o object.Object) error {
	if c.replica.Gone(ref.Bucket) {
		return nil
	}
	req := ReplicateRequest{Ref: ref, Stamp: pl.Hash, Object: o}
	return orGone(c.replicateTo(ctx, id, req))
}

// replicateTo is replicate where the node may be this one.
func (c *Coordinator) replicateTo(ctx context.Context, id ring.NodeID, req ReplicateRequest) error {
	if id == c.self {
		_, err := c.HandleReplicate(ctx, req)
		return err
	}
	_, err := c.replicate(ctx, id, req)
	return err
}

// orGone is nil for replica.ErrGone, of whoever knows it: it stays true of what was sent.
func orGone(err error) error {
	if errors.Is(err, replica.ErrGone) {
		return nil
	}
	return err
}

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
	if !pl.IsWriter(target) {
		return c.deliverToAll(ctx, ref, pl, o)
	}
	if c.replica.Gone(ref.Bucket) {
		return nil
	}
	req := ReplicateRequest{Ref: ref, Stamp: pl.Hash, Object: o, For: target}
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
		if id != c.self && !v.IsDraining(id) && c.usable(id) {
			ids = append(ids, id)
		}
	}
	return ids
}
