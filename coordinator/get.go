package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/coordinator/admit"
	"starling/coordinator/breaker"
	"starling/coordinator/quorum"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// Get reads one key from R owners, or fallbacks that hold hints, and merges
// what they hold. Its errors are
// [*QuorumError], [ErrNotVisible], [rpc.ErrNotReady], and what this node's own
// store said if too few others answered.
func (c *Coordinator) Get(ctx context.Context, req GetRequest) (GetResult, error) {
	if req.Consistency.linearizable {
		return c.getRegister(ctx, req)
	}
	for try := 1; ; try++ {
		before := c.replica.Changes()
		res, err := c.getOnce(ctx, req)
		if err == nil {
			// The caller will hide what has expired.
			err = c.awaitTimeIf(ctx, c.properties(req.Bucket).Mode.Type().MayExpire(res.Object))
		}
		if err == nil {
			return res, nil
		}
		if !c.again(ctx, err, try, before) {
			return GetResult{}, c.metrics.failure("get", err)
		}
	}
}

// getEvent is what one node answered.
type getEvent struct {
	node int
	copy object.Object
	// shared is true if copy aliases this node's own object, and so takes no further memory.
	shared bool
	err    error
}

// get is one read on its way. Its nodes are the owners and, behind them, the
// fallbacks that may be asked.
type get struct {
	c       *Coordinator
	ref     object.Ref
	pl      ring.Placement
	sloppy  bool
	batched bool // its answers come with those to others
	session version.Vector
	nodes   []ring.NodeID
	core    *quorum.Get
	events  chan *getEvent // with room for every node; few are asked, as a rule
	local   object.Object  // this node's copy, with its hash where it has one
	have    uint64
	reads   []rpc.Pending
	causes  []ReplicaError
	late    bool  // a node could not answer before the deadline
	gone    error // ends the get: a replica knows that the bucket was dropped, or memory is used up
	rows    admit.Hold
	needed  int // the number of replicas that must respond
	// hedgeAt is when one of the nodes under way will have taken longer than
	// it almost always does; zero: there is nobody to hedge for.
	hedgeAt time.Time
	hedging bool        // the next node is asked because another is slow
	span    *trace.Span // of the request
}

func (c *Coordinator) getOnce(ctx context.Context, req GetRequest) (GetResult, error) {
	ref, pl, err := c.place(req.Bucket, req.Key)
	if err == nil {
		err = c.replica.CheckBucket(req.Bucket)
	}
	if err != nil {
		return GetResult{}, err
	}
	needed := max(required(req.Consistency.R, req.Consistency.Level, len(pl.Owners)), req.Consistency.PR)
	switch c.replica.View().LogLoss(pl.Partition) {
	case ring.MajorityLost:
		return GetResult{}, ErrInDoubt
	case ring.MinorityLost:
		needed = max(needed, len(pl.Owners)) // an acknowledged write may be on any one of them
	}
	g := &get{c: c, ref: ref, pl: pl, batched: batchOf(ctx) != nil, sloppy: c.sloppy(req.Consistency), session: c.requiredOf(req.Bucket, req.Session), nodes: pl.Owners}
	order, usable := c.preferred(pl.Owners, breaker.Read)
	cfg := quorum.GetConfig{
		Owners: len(pl.Owners), Order: order,
		R: needed, PR: req.Consistency.PR, Session: g.session,
	}
	if usable < len(order) && g.sloppy {
		cfg.Order = slices.Insert(order, usable, g.fallbacks()...)
	}
	g.span = trace.From(ctx)
	g.span.SetInt("partition", pl.Partition)
	g.span.SetInt("r", cfg.R)
	g.core = quorum.NewGet(cfg)
	g.events = make(chan *getEvent, len(pl.Owners)+maxFallbacks+1)
	g.rows, g.needed = c.opts.Admission.Hold(), needed
	defer g.rows.Release()
	timeout := g.run(ctx)
	if g.gone != nil {
		return GetResult{}, g.gone
	}
	switch g.core.Verdict() {
	case quorum.Done:
		g.repairStale()
		res := GetResult{Object: g.core.Merged(), Required: cfg.R, Received: g.core.Received(), Hinted: g.core.FromHints()}
		if req.held {
			res.held = g.core.Same() >= max(required(req.Consistency.W, req.Consistency.Level, len(pl.Owners)), req.Consistency.PW)
		}
		return res, nil
	case quorum.NotVisible:
		o, ok := g.searched(ctx)
		if g.gone != nil {
			return GetResult{}, g.gone
		}
		if ok {
			return GetResult{Object: o, Required: cfg.R, Received: g.core.Received(), Hinted: g.core.FromHints()}, nil
		}
		return GetResult{}, fmt.Errorf("%w: %d replicas were asked", ErrNotVisible, g.core.Received())
	default:
		need, got := g.core.Lacking()
		return GetResult{}, &QuorumError{Op: "get", Required: need, Received: got, Timeout: timeout, Causes: g.causes}
	}
}

// fallbacks appends the nodes that may answer from hints to those of the get,
// and gives their numbers. This node is the first of them if it is no owner.
func (g *get) fallbacks() []int {
	g.sloppy = false // once
	fallbacks := g.c.fallbacks(g.c.replica.View(), g.pl, false)
	if ownerIndex(g.pl, g.c.self) < 0 {
		fallbacks = append([]ring.NodeID{g.c.self}, fallbacks...)
	}
	numbers := make([]int, len(fallbacks))
	for k := range fallbacks {
		numbers[k] = len(g.nodes) + k
	}
	g.nodes = append(g.nodes[:len(g.nodes):len(g.nodes)], fallbacks...)
	return numbers
}

// run asks nodes until the core has a verdict, the bucket turns out to be gone,
// or ctx ends.
func (g *get) run(ctx context.Context) (timeout bool) {
	if g.batched {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
	}
	defer g.cancelReads()
	g.c.hedges.earn()
	if g.core.Verdict() == quorum.Impossible {
		g.causes = []ReplicaError{{Node: g.c.self, Err: fmt.Errorf("%w: %d", ErrTooFewOwners, len(g.pl.Owners))}}
		return false
	}
	g.askMore(ctx)
	if g.core.Verdict() != quorum.Waiting {
		return false // this node's copy was enough
	}
	slow := time.NewTimer(g.untilHedge())
	defer slow.Stop()
	for g.core.Verdict() == quorum.Waiting && g.gone == nil {
		select {
		case e := <-g.events:
			g.report(e)
		case <-slow.C:
			g.hedge()
			slow.Reset(g.untilHedge())
		case <-ctx.Done():
			return true
		}
		if !over(ctx) {
			g.askMore(ctx)
		}
	}
	timeout = over(ctx) || g.late
	if g.core.Verdict() == quorum.Impossible && g.gone == nil {
		drain(ctx, g.events, func() bool { return g.core.Outstanding() > 0 }, g.report)
	}
	return timeout
}

// over reports whether ctx has ended, or is about to: a read with the same deadline may hear of it first.
func over(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && time.Until(deadline) <= 0
}

// untilHedge is how long to wait before one more node is asked.
func (g *get) untilHedge() time.Duration {
	if g.hedgeAt.IsZero() {
		return g.c.opts.SlowAfter
	}
	return max(0, time.Until(g.hedgeAt))
}

// hedge has one more node asked, if there is one and the budget allows it.
func (g *get) hedge() {
	g.hedgeAt = time.Time{}
	switch {
	case !g.core.CanHedge():
	case g.c.hedges.spend():
		g.c.metrics.hedges.Inc()
		g.core.Slow()
		g.hedging = true
	default:
		g.c.metrics.hedgesDenied.Inc()
	}
}

// expect notes when a node that is asked now will be slow.
func (g *get) expect(id ring.NodeID) {
	after := g.c.readP95(id)
	if after == 0 || after > g.c.opts.SlowAfter || g.batched {
		after = g.c.opts.SlowAfter
	}
	at := time.Now().Add(max(after, leastHedge))
	if g.hedgeAt.IsZero() || at.Before(g.hedgeAt) {
		g.hedgeAt = at
	}
}

// leastHedge keeps hedges from chasing the scheduler's noise.
const leastHedge = time.Millisecond

// askMore asks every node that the core wants now. What this node holds is
// read in place: it costs less than handing it to another goroutine, and
// peers asked after it need not send a copy that is the same.
func (g *get) askMore(ctx context.Context) {
	for i, ok := g.core.Ask(); ok && g.gone == nil; i, ok = g.core.Ask() {
		hints := i >= len(g.pl.Owners)
		span := g.startRead(i)
		if g.nodes[i] == g.c.self {
			o, err := g.c.read(g.ref, g.pl, hints)
			endSpan(span, err)
			if err == nil && !o.Absent() {
				g.local, g.have = o, o.Hash(g.ref.Bucket, g.ref.Key)
			}
			g.report(&getEvent{node: i, copy: o, err: err})
			continue
		}
		req := ReadRequest{Ref: g.ref, Stamp: g.pl.Hash, Have: g.have, Hints: hints}
		if !g.c.tasks.start(1) {
			endSpan(span, rpc.ErrNotReady)
			g.report(&getEvent{node: i, err: rpc.ErrNotReady})
			continue
		}
		g.expect(g.nodes[i])
		g.ask(ctx, i, req, span)
	}
}

// startRead begins the span of asking node i.
func (g *get) startRead(i int) (span *trace.Span) {
	if g.nodes[i] == g.c.self {
		span = g.span.Start("read")
	} else {
		span = g.span.Call("read", g.nodes[i])
	}
	if i >= len(g.pl.Owners) {
		span.Set("fallback", "true")
	}
	if g.hedging {
		g.hedging = false
		span.Set("hedge", "true")
	}
	return span
}

var errNoMemory = fmt.Errorf("%w: the rows of other requests have used up the coordinator's memory", rpc.ErrOverloaded)

// outOfMemory is the error of an operation whose row does not fit into memory. It is a QuorumError
// so that a forwarded put is not tried at the next owner, which would no longer serialize it with
// the other writes of its key.
func (c *Coordinator) outOfMemory(op string, required int) error {
	return &QuorumError{Op: op, Required: required, Causes: []ReplicaError{{Node: c.self, Err: errNoMemory}}}
}

// ask sends a request to node i, another one, for which a task was started.
func (g *get) ask(ctx context.Context, i int, req ReadRequest, span *trace.Span) {
	to, local := g.nodes[i], g.local // both may change meanwhile
	then := func(reply ReadReply, err error) {
		defer g.c.tasks.done(1)
		endSpan(span, err)
		if err == nil && reply.Same {
			reply.Object = local
		}
		g.events <- &getEvent{node: i, copy: reply.Object, shared: reply.Same, err: err}
	}
	if g.batched {
		g.c.tasks.spawn(func() { then(g.c.readAt(ctx, to, req)) })
		return
	}
	deadline, _ := ctx.Deadline()
	d := &dispatch[ReadRequest, ReadReply]{method: readMethod, request: req, ref: req.Ref, stamp: req.Stamp, deadline: deadline, then: then}
	g.reads = append(g.reads, d.start(g.c, to, opRead))
}

// cancelReads gives up the answers that are no longer needed.
func (g *get) cancelReads() {
	for _, read := range g.reads {
		read.Cancel()
	}
}

// readAt asks a peer for its copy.
func (c *Coordinator) readAt(ctx context.Context, to ring.NodeID, req ReadRequest) (reply ReadReply, err error) {
	err = c.placed(ctx, to, opRead, req.Ref, req.Stamp, func() (err error) {
		reply, err = c.sendRead(ctx, to, req)
		return err
	})
	return reply, err
}

func (g *get) report(e *getEvent) {
	if e.err == nil && !e.shared && !g.rows.TryAdd(e.copy.Size()) {
		g.gone = g.c.outOfMemory("get", g.needed)
		return
	}
	if e.err == nil {
		g.core.Reply(e.node, e.copy)
		return
	}
	if errors.Is(e.err, replica.ErrGone) {
		g.gone = e.err
		return
	}
	g.causes = append(g.causes, ReplicaError{Node: g.nodes[e.node], Err: e.err})
	g.late = g.late || errors.Is(e.err, context.DeadlineExceeded)
	if g.sloppy {
		g.core.Extend(g.fallbacks())
	}
	g.core.Fail(e.node)
}
