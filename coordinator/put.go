package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"starling/coordinator/admit"
	"starling/coordinator/quorum"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/replica"
)

// putKind is what became of a put at one replica, or of the hint for it.
type putKind uint8

const (
	putAcked    putKind = iota
	putFailed           // the replica will not acknowledge
	putExcused          // nor is it owed a hint: it knows another ring
	putHinted           // a node of its own keeps the hint
	putKept             // a node whose copy counts already keeps the hint
	putHintless         // nobody keeps it
	putGone             // the bucket was dropped
)

// putEvent is a report about one replica.
type putEvent struct {
	replica int
	kind    putKind
	holder  ring.NodeID   // who keeps the hint
	beside  object.Object // what the replica holds that a plain put was to replace
	cause   ReplicaError  // what went wrong; Err is nil if nothing did
}

// put is one write on its way, at the node that coordinates it.
type put struct {
	c          *Coordinator
	ref        object.Ref
	pl         ring.Placement
	req        Write
	core       *quorum.Put
	self       int // the replica that this node is, or stands in for
	asFallback bool
	span       *trace.Span // of the request; set by run
	nowMS      int64       // the write's timestamp, unless its type chooses a later one
	// blind asks the replicas to return the values that the write does not supersede.
	blind bool

	// prior is the read that preceded the write at this node. priorIsDurable reports
	// whether W replicas hold the object to which the write was applied.
	prior          GetResult
	priorIsDurable bool
	claim          datatype.Run
	edited         crdt.Result

	replicas  []ring.NodeID
	up        []bool        // by replica: usable when the put began
	holders   []ring.NodeID // by replica: who keeps its hint
	fallbacks *fallbackNodes
	events    chan putEvent
	causes    []ReplicaError
	gone      error // a replica knows that the bucket was dropped
	beside    []object.Object

	// rows counts the written object until the last of the running replica tasks has ended.
	rows    admit.Hold
	running atomic.Int32
}

func (c *Coordinator) newPut(ref object.Ref, pl ring.Placement, req Write, self int, asFallback bool) *put {
	n := len(pl.Owners) + pl.ExtraAcks()
	nodes := make([]ring.NodeID, n, 2*n)
	p := &put{
		c: c, ref: ref, pl: pl, req: req, self: self, asFallback: asFallback, nowMS: c.nowMS(),
		core: quorum.NewPut(quorum.PutConfig{
			Owners: len(pl.Owners), Extra: pl.ExtraAcks(),
			W:    max(required(req.Consistency.W, req.Consistency.Level, len(pl.Owners)), req.Consistency.PW),
			PW:   req.Consistency.PW,
			Self: self, Fallback: asFallback, Hints: c.opts.Hints, Sloppy: c.sloppy(req.Consistency),
		}),
		replicas: pl.AppendWriters(nodes[:0]),
		up:       make([]bool, n),
		holders:  nodes[n : 2*n],
		events:   make(chan putEvent, 3*n),
		rows:     c.opts.Admission.Hold(),
	}
	p.fallbacks = &fallbackNodes{c: c, pl: pl}
	return p
}

// sibling returns the client's value or tombstone with the write's timestamp.
func (p *put) sibling() object.Sibling {
	s := p.req.Sibling()
	s.ModifiedMS = p.nowMS
	return s
}

// run writes this node's copy, sends it to the other replicas, and waits for
// the verdict. The deadline of ctx must be set.
func (p *put) run(ctx context.Context, write func() (object.WriteResult, error)) (PutResult, error) {
	p.span = trace.From(ctx)
	p.span.SetInt("partition", p.pl.Partition)
	p.span.SetInt("w", p.core.Required())
	if err := p.refuse(); err != nil {
		return PutResult{}, err
	}
	if !p.c.tasks.start(len(p.replicas)) {
		return PutResult{}, rpc.ErrNotReady
	}
	written, err := p.mint(write)
	p.rows.Release() // the old row, if write counted it
	if err != nil {
		p.c.tasks.done(len(p.replicas))
		return PutResult{}, err
	}
	p.blind = p.blind && written.Changed // a repetition replaces nothing
	p.rows.Add(written.Object.Size())
	p.running.Store(int32(len(p.replicas)))
	p.send(ctx, written)
	timeout := p.collect(ctx)
	if p.gone != nil {
		return PutResult{}, p.gone
	}
	if p.core.Verdict() != quorum.Done {
		need, got := p.core.Lacking()
		return PutResult{}, &QuorumError{Op: "put", Required: need, Received: got,
			MaybeApplied: true, Timeout: timeout, Causes: p.causes}
	}
	return p.result(written), nil
}

// send starts a task for each replica. They go on after the client was answered, until
// the deadline of ctx.
func (p *put) send(ctx context.Context, w object.WriteResult) {
	batched := batchOf(ctx) != nil
	for i := range p.replicas {
		p.span.Hold()
		switch {
		case i == p.self && !p.asFallback:
			span := p.span.Start("sync")
			p.c.onceDurable(w, func(err error) {
				defer p.taskDone()
				p.own(span, err)
			})
		case i != p.self && p.up[i] && !batched:
			p.dispatch(ctx, i, p.copyOf(w))
		default:
			p.c.tasks.spawn(func() { p.replica(ctx, i, w) })
		}
	}
}

// taskDone ends the task for one replica.
func (p *put) taskDone() {
	if p.running.Add(-1) == 0 {
		p.rows.Release()
	}
	p.span.Release()
	p.c.tasks.done(1)
}

// outliving is ctx without its cancellation, but with its deadline.
func outliving(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, _ := ctx.Deadline()
	return rpc.DetachedContext(ctx, deadline)
}

// mint writes this node's copy, unless the put may have been waiting for too
// long (see pulse).
func (p *put) mint(write func() (object.WriteResult, error)) (object.WriteResult, error) {
	if err := p.c.awake(); err != nil {
		return object.WriteResult{}, err
	}
	span := p.span.Start("write")
	if p.asFallback {
		span.SetNode("hint_for", p.replicas[p.self])
	}
	w, err := write()
	endSpan(span, err)
	return w, err
}

// refuse answers a put that cannot be done before anything is written: the
// partition has too few owners, or too few nodes are up, or nobody had room
// lately for the hints that it needs. The replicas that are down have failed from then on, so
// that the put is not done before they have their hints.
func (p *put) refuse() error {
	fail := &QuorumError{Op: "put", Required: p.core.Required()}
	if p.core.Verdict() == quorum.Impossible {
		fail.Causes = []ReplicaError{{Node: p.c.self, Err: fmt.Errorf("%w: %d", ErrTooFewOwners, len(p.pl.Owners))}}
		return fail
	}
	for i, id := range p.replicas {
		p.up[i] = p.c.usable(id)
	}
	if !p.enoughUp() { // a peer that is being tried is better than none
		for i, id := range p.replicas {
			p.up[i] = p.up[i] || p.c.tried(id)
		}
	}
	for i, id := range p.replicas {
		if !p.up[i] {
			endSpan(p.span.Call("replicate", id), errDown)
			p.report(putEvent{replica: i, kind: putFailed, cause: ReplicaError{id, errDown}})
		}
	}
	if !p.enoughUp() {
		fail.Causes = p.causes
		return fail
	}
	return p.refuseHintless()
}

// enoughUp says whether the put can be done with the replicas that are up.
func (p *put) enoughUp() bool {
	down, ownersUp := 0, 0
	for i, up := range p.up {
		switch {
		case !up:
			down++
		case i < len(p.pl.Owners):
			ownersUp++
		}
	}
	if down == 0 {
		return true
	}
	votes := len(p.replicas) - down
	if p.c.sloppy(p.req.Consistency) {
		fallbacks := p.fallbacks.count()
		if p.asFallback {
			fallbacks++
		}
		votes += min(down, fallbacks)
	}
	return ownersUp >= p.req.Consistency.PW && votes >= p.core.Required()
}

// refuseHintless refuses a put that needs the votes of hints for which no node had room lately.
func (p *put) refuseHintless() error {
	var causes []ReplicaError
	for i, id := range p.replicas {
		if !p.up[i] && !p.c.roomForHints(id) {
			causes = append(causes, ReplicaError{Node: id, Err: errDown})
		}
	}
	if len(p.replicas)-len(causes) >= p.core.Required() {
		return nil
	}
	return &QuorumError{Op: "put", Required: p.core.Required(), Causes: append(causes, ReplicaError{Node: p.c.self, Err: errNoRoomForHints})}
}

var errNoRoomForHints = fmt.Errorf("%w at every node that could keep one", store.ErrHintsFull)

// errDown is the failure of a replica that was not asked.
var errDown = fmt.Errorf("%w: it is down as far as this node knows", rpc.ErrUnreachable)

// dispatch brings the write to another replica that is up, in a message of its own.
func (p *put) dispatch(ctx context.Context, i int, req ReplicateRequest) {
	span := p.span.Call("replicate", p.replicas[i])
	deadline, _ := ctx.Deadline()
	d := &dispatch[ReplicateRequest, ReplicateReply]{method: replicateMethod, request: req, ref: p.ref, stamp: p.pl.Hash, deadline: deadline}
	d.then = func(reply ReplicateReply, err error) {
		defer p.taskDone()
		endSpan(span, err)
		p.answered(ctx, i, d.request.Object, reply, err)
	}
	d.start(p.c, p.replicas[i], opReplicate)
}

// replica brings the write to any other replica, or a hint for it to another node.
func (p *put) replica(ctx context.Context, i int, w object.WriteResult) {
	defer p.taskDone()
	if i == p.self {
		span := p.span.Start("sync")
		p.own(span, durable(w))
	}
	switch {
	case p.up[i]:
		ctx, cancel := outliving(ctx)
		defer cancel()
		reply, err := p.c.replicate(ctx, p.replicas[i], p.copyOf(w))
		p.answered(ctx, i, w.Object, reply, err)
	case i != p.self:
		p.hint(ctx, i, w.Object)
	}
}

func (p *put) copyOf(w object.WriteResult) ReplicateRequest {
	return ReplicateRequest{Ref: p.ref, Stamp: p.pl.Hash, Object: w.Object, Base: w.Base, Alone: p.blind}
}

// answered reports what replica i made of its copy, and sees to one that did not take it.
func (p *put) answered(ctx context.Context, i int, o object.Object, reply ReplicateReply, err error) {
	switch cause := (ReplicaError{p.replicas[i], err}); {
	case err == nil:
		p.events <- putEvent{replica: i, kind: putAcked, beside: reply.Beside}
	case errors.Is(err, replica.ErrStaleRing):
		p.events <- putEvent{replica: i, kind: putExcused, cause: cause}
		p.resend(ctx, i, o)
	case errors.Is(err, replica.ErrGone):
		p.events <- putEvent{replica: i, kind: putGone, cause: cause}
	default:
		p.events <- putEvent{replica: i, kind: putFailed, cause: cause}
		if i != p.self {
			p.hint(ctx, i, o)
		}
	}
}

// replicate sends a copy to one peer.
func (c *Coordinator) replicate(ctx context.Context, to ring.NodeID, req ReplicateRequest) (reply ReplicateReply, err error) {
	span := trace.From(ctx).Call("replicate", to)
	if req.For != (ring.NodeID{}) {
		span.SetNode("hint_for", req.For)
	}
	err = c.placed(ctx, to, opReplicate, req.Ref, req.Stamp, func() error {
		reply, err = c.sendReplicate(ctx, to, req)
		return err
	})
	endSpan(span, err)
	return reply, err
}

// refreshed exchanges maps with a peer that refused a stamp, and reports
// whether the stamp is still ours, so that asking again makes sense.
func (c *Coordinator) refreshed(ctx context.Context, peer ring.NodeID, partition uint32, stamp uint64) bool {
	if err := c.opts.Membership.Refresh(ctx, peer); err != nil {
		c.opts.Logger.Debug("coordinator: exchanging maps after a refused stamp", "peer", c.opts.PeerName(peer), "err", err)
		return false
	}
	return c.replica.PlacementHash(partition) == stamp
}

// own reports on the copy of this node, once its sync has ended.
func (p *put) own(span *trace.Span, err error) {
	e := putEvent{replica: p.self}
	done, undone := putAcked, putFailed
	if p.asFallback {
		e.holder, done, undone = p.c.self, putHinted, putHintless
	}
	e.kind = done
	endSpan(span, err)
	if err != nil {
		e.kind, e.cause = undone, ReplicaError{p.c.self, err}
	}
	p.events <- e
}

// stragglersWait is how long a request that cannot succeed any more waits for
// the answers still under way, so that its error says who holds the write.
const stragglersWait = 50 * time.Millisecond

// collect feeds events to the core until it has a verdict, the bucket turns out
// to be gone, or ctx ends.
func (p *put) collect(ctx context.Context) (timeout bool) {
	report := func(e putEvent) {
		p.report(e)
		timeout = timeout || e.cause.Err != nil && (ctx.Err() != nil || errors.Is(e.cause.Err, context.DeadlineExceeded))
	}
	for p.core.Verdict() == quorum.Waiting && p.gone == nil {
		select {
		case e := <-p.events:
			report(e)
		case <-ctx.Done():
			// A fallback that is slow to take a hint must not fail a put that has its votes.
			for i := range p.replicas {
				p.core.NoHint(i)
			}
			return true
		}
	}
	if p.core.Verdict() == quorum.Impossible && p.gone == nil {
		drain(ctx, p.events, p.core.Unheard, report)
	}
	return timeout
}

// report tells the core what happened and keeps what the answer will say.
func (p *put) report(e putEvent) {
	switch e.kind {
	case putAcked:
		p.core.Ack(e.replica)
		if !e.beside.Absent() {
			p.beside = append(p.beside, e.beside)
		}
	case putFailed:
		p.core.Fail(e.replica)
	case putExcused:
		p.core.Excuse(e.replica)
		p.core.Fail(e.replica)
	case putHinted:
		p.core.Hint(e.replica)
		p.holders[e.replica] = e.holder
	case putKept:
		p.core.Keep(e.replica)
		p.holders[e.replica] = e.holder
	case putHintless:
		p.core.NoHint(e.replica)
	case putGone:
		p.gone = e.cause.Err
	}
	if e.cause.Err != nil {
		p.causes = append(p.causes, e.cause)
	}
}

// drain reports the events that come within stragglersWait, as long as more
// of them are to come.
func drain[E any](ctx context.Context, events <-chan E, more func() bool, report func(E)) {
	ctx, cancel := context.WithTimeout(ctx, stragglersWait)
	defer cancel()
	for more() {
		select {
		case e := <-events:
			report(e)
		case <-ctx.Done():
			return
		}
	}
}

func (p *put) result(w object.WriteResult) PutResult {
	res := PutResult{
		Dot: w.Dot, ModifiedMS: p.nowMS, Required: p.core.Required(), Coordinator: p.c.self, Replicas: make([]Receipt, len(p.replicas)),
	}
	for i, id := range p.replicas {
		r := Receipt{Node: id}
		switch {
		case p.core.Acked(i):
			r.Outcome = OutcomeAcked
			res.Acked++
		case p.core.Hinted(i):
			r.Outcome, r.Holder = OutcomeHinted, p.holders[i]
			res.Hinted++
		case p.core.Failed(i):
			r.Outcome = OutcomeFailed
		}
		res.Replicas[i] = r
	}
	res.Context, res.Count = p.req.Result(w.Object, w.Dot, p.nowMS)
	for _, s := range w.Object.Siblings {
		if s.Dot == w.Dot { // a repeated put was stamped by its first try
			res.ModifiedMS = s.ModifiedMS
		}
	}
	return res
}
