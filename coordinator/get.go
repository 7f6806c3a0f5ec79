package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/coordinator/admit"
	"starling/coordinator/breaker"
	"starling/coordinator/peers"
	"starling/coordinator/quorum"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// Get reads a key from R owners, or from fallbacks that hold hints for it, and merges their
// responses. It returns a [*QuorumError], [ErrNotVisible] or [rpc.ErrNotReady], or the local
// store's error if too few other replicas responded. See also [GetRequest.AllowPartial].
func (c *Coordinator) Get(ctx context.Context, req GetRequest) (GetResult, error) {
	if req.Consistency.needsConsensus {
		return c.getRegister(ctx, req)
	}
	if len(req.Session) > 0 {
		if h, ok := c.replica.Properties(req.Bucket).Mode.Type().(datatype.HistoryTracker); ok {
			return c.getWithHistory(ctx, req, h)
		}
	}

	return c.getWithRetry(ctx, req)
}

// getWithRetry reads a key, and retries if the ring changes during the read.
func (c *Coordinator) getWithRetry(ctx context.Context, req GetRequest) (GetResult, error) {
	for n := 1; ; n++ {
		before := c.replica.ChangeCount()
		res, err := c.getOnce(ctx, req)
		if err != nil && c.WaitToRetry(ctx, err, n, before) {
			continue
		}
		if req.bestEffort && (err != nil || res.IsPartial()) {
			res, err = c.finishBestEffort(&req, res, err)
		}

		if err == nil {
			// The caller filters out expired values, which requires a trusted clock.
			err = c.AwaitTimeIf(ctx, c.replica.Properties(req.Bucket).Mode.Type().MayExpire(res.Object))
		}
		if err != nil {
			return GetResult{}, c.RecordFailure("get", err)
		}
		return res, nil
	}
}

// getEvent is one node's response to a read.
type getEvent struct {
	node   int
	object object.Object
	// shared is true if object aliases this node's own object, and so takes no further memory.
	shared   bool
	unsynced bool // see ReadReply.Unsynced
	records  []TaggedRecord
	err      error
}

// get is a read in progress. nodes lists the owners, followed by any fallbacks.
type get struct {
	c         *Coordinator
	ref       object.Ref
	pl        ring.Placement
	sloppy    bool
	durable   bool // counts only objects that are on disk
	lookup    *recordLookup
	waiter    waiter
	session   version.Vector
	nodes     []ring.NodeID
	quorum    ring.Quorum // its voters are the owners
	core      quorum.Get
	events    chan *getEvent // has capacity for every node, though usually few are queried
	local     object.Object  // this node's replica; localHash is its hash, or 0 if it is absent
	localHash uint64
	reads     []rpc.Pending
	causes    []ReplicaError
	unsynced  bool  // a node returned an object that may not be on disk yet
	timedOut  bool  // a node failed to respond before the deadline
	abortErr  error // set if the bucket was dropped or memory is exhausted
	rows      admit.Hold
	// marksFragments is true if the result must report [GetResult.mayBeFragment].
	marksFragments bool
	// via is the replica that stabilize has read in addition to the quorum, or zero.
	via ring.NodeID
	// hedgeAt is the earliest time at which an outstanding request counts as slow. It is zero if
	// there is no request to hedge.
	hedgeAt time.Time
	hedging bool        // the next request is a hedge
	span    *trace.Span // trace span of the request
}

// getOnce makes one attempt at a read. If too few replicas respond, it returns the merge of their
// responses along with the error.
func (c *Coordinator) getOnce(ctx context.Context, req GetRequest) (GetResult, error) {
	ref, pl, err := c.Place(req.Bucket, req.Key)
	if err == nil {
		err = c.replica.CheckBucket(req.Bucket)
	}
	if err != nil {
		return GetResult{}, err
	}

	// A read that precedes a write and reaches no owner does not depend on the owners' logs.
	q := c.readQuorum(pl, &req)
	if q.InDoubt && (!req.bestEffort || slices.ContainsFunc(q.Voters, c.peers.IsUsable)) {
		return GetResult{}, ErrInDoubt
	}

	g := &get{
		c:       c,
		ref:     ref,
		pl:      pl,
		waiter:  waiter{batch: batchOf(ctx)},
		sloppy:  c.isSloppy(req.Consistency),
		session: c.sessionVector(req.Bucket, req.Session),
		nodes:   q.Voters,
		durable: req.stable,
		lookup:  req.lookup,
		quorum:  q,
		events:  make(chan *getEvent, len(q.Voters)+maxFallbacks+1),
		rows:    c.opts.Admission.Hold(),
		span:    trace.From(ctx),
	}
	defer g.rows.Release()
	g.marksFragments = c.mayBePartial(&req) && !req.bestEffort

	g.span.SetInt("partition", pl.Partition)
	g.span.SetInt("r", q.Needed)

	order, numUsable := c.peers.RankNodes(q.Voters, breaker.Read)
	if numUsable < len(order) && g.mustBePartial(&req) {
		return g.readReachable(ctx, &req, g.liveOwners(order))
	}

	if b := g.waiter.batch; b != nil {
		b.preferReadPeers(q.Voters, order[:numUsable], q.Needed)
	}
	if i := slices.Index(order, slices.Index(q.Voters, req.via)); i > 0 {
		order[0], order[i] = order[i], order[0]
	}

	cfg := quorum.GetConfig{Quorum: q, Order: order, Session: g.session}
	if numUsable < len(order) && g.sloppy {
		cfg.Order = slices.Insert(order, numUsable, g.addFallbacks()...)
	}

	g.core = quorum.NewGet(cfg)
	timeout := g.run(ctx)
	if g.abortErr != nil {
		return GetResult{}, g.abortErr
	}

	switch g.core.Status() {
	case quorum.Done:
		res := g.result()
		if req.ForWatch || req.stable {
			err := g.stabilize(ctx, &res, req.via)
			return res, err
		}

		g.repairStale()
		res.onWriteQuorum = req.checkWriteQuorum && g.isOnWriteQuorum(req.Consistency)
		if req.WriteBack != nil {
			err = g.storeOnWriteQuorum(ctx, *req.WriteBack, res.Object, g.durableOwners())
		}
		return res, err
	case quorum.NotVisible:
		o, ok := g.searchAllMembers(ctx)
		if g.abortErr != nil {
			return GetResult{}, g.abortErr
		}
		if !ok {
			return GetResult{}, fmt.Errorf("%w (read from %d replicas)", ErrNotVisible, g.core.Received())
		}
		if req.WriteBack != nil {
			err = g.storeOnWriteQuorum(ctx, *req.WriteBack, o, nil)
		}

		res := g.result()
		res.Object = o
		return res, err
	default:
		fail := &QuorumError{Op: "get", Timeout: timeout, Causes: g.causes}
		return g.result(), fail.WithVotes(g.core.Progress())
	}
}

// readQuorum returns the quorum that req needs under the placement pl.
func (c *Coordinator) readQuorum(pl ring.Placement, req *GetRequest) ring.Quorum {
	v, d := c.replica.View(), req.Consistency.ReadDemand()
	d.IsSloppy, d.AtMost = c.isSloppy(req.Consistency), req.atMost
	if req.bestEffort {
		d.AtMost = cmp.Or(d.AtMost, ring.All)
	}

	// Only a majority of the owners is certain to have the record of a settled ID, so a lookup
	// waits for such a majority at every consistency level, unless it is down.
	if req.lookup != nil {
		majority := v.ReadQuorum(pl, ring.Demand{Size: ring.Majority, IsSloppy: d.IsSloppy})
		if majority.IsMetBy(c.peers.IsUsable) {
			d.Owners = max(d.Owners, majority.Needed)
		}
	}

	return v.ReadQuorum(pl, d)
}

// result returns the merge of the responses so far.
func (g *get) result() GetResult {
	return GetResult{
		Object:   g.core.Merged(),
		Required: g.quorum.Needed,
		Received: g.core.Received(),
		Hinted:   g.core.FromHints(),

		hasOwnerMajority: g.pl.OwnerMajority().IsMetBy(g.core.HasResponded),
		mayBeFragment:    g.mayBeFragment(),
	}
}

// isOnWriteQuorum reports whether the responses show that the merged object is as safe as an
// acknowledged write at consistency cons. Only then may a write that would change nothing be
// skipped.
func (g *get) isOnWriteQuorum(cons Consistency) bool {
	return !g.unsynced && g.core.FromHints() == 0 && g.pl.WriteQuorum(cons.WriteDemand()).IsMetBy(g.core.IsUpToDate)
}

// durableOwners returns the owners that are known to have the merged object on disk.
func (g *get) durableOwners() (owners []ring.NodeID) {
	for _, id := range g.quorum.Voters {
		if !g.unsynced && g.core.IsUpToDate(id) {
			owners = append(owners, id)
		}
	}
	return owners
}

// addFallbacks appends the nodes that may hold hints for the key to g.nodes, and returns their
// indexes. This node comes first, unless it is an owner or is about to become one.
func (g *get) addFallbacks() []int {
	g.sloppy = false // Add the fallbacks only once.
	fallbacks := g.c.selectFallbacks(g.c.replica.View(), g.pl, false)
	if !g.pl.IsWriter(g.c.self) || slices.Contains(g.pl.Outgoing, g.c.self) {
		fallbacks = append([]ring.NodeID{g.c.self}, fallbacks...)
	}

	indexes := make([]int, len(fallbacks))
	for k := range fallbacks {
		indexes[k] = len(g.nodes) + k
	}

	g.nodes = append(g.nodes[:len(g.nodes):len(g.nodes)], fallbacks...)
	return indexes
}

// run queries nodes until the quorum is decided, the get is aborted, or ctx ends.
func (g *get) run(ctx context.Context) (timeout bool) {
	defer g.cancelReads()

	g.c.peers.EarnHedge()
	if g.core.Status() == quorum.Impossible {
		g.causes = []ReplicaError{{
			Node: g.c.self,
			Err:  fmt.Errorf("%w: %d", ErrTooFewOwners, len(g.quorum.Voters)),
		}}
		return false
	}

	g.sendReads(ctx)
	if g.core.Status() != quorum.Waiting {
		return false // The local replica was sufficient.
	}

	slow := time.NewTimer(g.untilHedge())
	defer slow.Stop()

	for g.core.Status() == quorum.Waiting && g.abortErr == nil {
		switch e, ok := nextEvent(&g.waiter, g.events, ctx.Done(), slow.C); {
		case ok:
			g.report(e)
		case ctx.Err() != nil:
			return true
		default:
			g.hedge()
			slow.Reset(g.untilHedge())
		}

		if !isExpired(ctx) {
			g.sendReads(ctx)
		}
	}

	timeout = isExpired(ctx) || g.timedOut
	if g.core.Status() == quorum.Impossible && g.abortErr == nil {
		Drain(ctx, StragglersWait, g.events, func() bool { return g.core.Outstanding() > 0 }, g.report)
	}
	return timeout
}

// isExpired reports whether ctx has ended or its deadline has passed. A request with the same
// deadline may time out just before ctx.Err is set.
func isExpired(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && time.Until(deadline) <= 0
}

// untilHedge returns the time until the next hedged request is due.
func (g *get) untilHedge() time.Duration {
	if g.hedgeAt.IsZero() {
		return g.c.opts.SlowAfter
	}
	return max(0, time.Until(g.hedgeAt))
}

// hedge allows a request to one more node, if one is left and the hedging budget permits it.
// A lookup needs no budget, because its write contacts all replicas in any case. Neither does a
// read that a single frozen node holds up.
func (g *get) hedge() {
	g.hedgeAt = time.Time{}
	if g.core.CanHedge() && g.c.peers.TryHedge(g.lookup != nil || g.c.peers.CanBypassSilent(g.nodes)) {
		g.core.Hedge()
		g.hedging = true
	}
}

// scheduleHedge sets g.hedgeAt to the time at which a request sent to id now should be hedged,
// unless an earlier hedge is already scheduled.
func (g *get) scheduleHedge(id ring.NodeID) {
	after := g.c.peers.ReadP95(id)
	if after == 0 || after > g.c.opts.SlowAfter || g.waiter.batch != nil {
		after = g.c.opts.SlowAfter
	}

	at := time.Now().Add(max(after, minHedgeDelay))
	if g.hedgeAt.IsZero() || at.Before(g.hedgeAt) {
		g.hedgeAt = at
	}
}

// minHedgeDelay keeps scheduling jitter from triggering hedged requests.
const minHedgeDelay = time.Millisecond

// sendReads sends all requests that the quorum currently needs. The local replica is read
// synchronously. That is cheaper than using another goroutine, and lets later requests carry its
// hash, so that peers with the same object need not return it.
func (g *get) sendReads(ctx context.Context) {
	for i, ok := g.core.Next(); ok && g.abortErr == nil; i, ok = g.core.Next() {
		hints := i >= len(g.quorum.Voters)
		span := g.startReadSpan(i)
		if g.nodes[i] == g.c.self {
			if !hints {
				g.c.prefetch(g.waiter.batch, g.ref)
			}

			o, err := g.c.read(g.ref, g.pl, hints)
			if err == nil && g.durable {
				err = g.c.waitStable(ctx, g.ref)
			}

			var records []TaggedRecord
			if err == nil {
				records, err = g.c.readRecords(g.ref, g.lookup.wantedTags())
			}
			EndSpan(span, err)

			if err == nil && !o.Absent() {
				g.local, g.localHash = o, o.Hash(g.ref.Bucket, g.ref.Key)
			}
			g.report(&getEvent{
				node:     i,
				object:   o,
				records:  records,
				unsynced: !g.c.replica.IsDurable(g.ref),
				err:      err,
			})
			continue
		}

		req := ReadRequest{
			Ref:           g.ref,
			PlacementHash: g.pl.Hash,
			KnownHash:     g.localHash,
			Hints:         hints,
			Durable:       g.durable,
			Tags:          g.lookup.wantedTags(),
		}

		if !g.c.tasks.Start(1) {
			EndSpan(span, rpc.ErrNotReady)
			g.report(&getEvent{node: i, err: rpc.ErrNotReady})
			continue
		}

		g.scheduleHedge(g.nodes[i])
		g.readRemote(ctx, i, req, span)
	}
}

// startReadSpan starts the trace span for the read from node i.
func (g *get) startReadSpan(i int) (span *trace.Span) {
	if g.nodes[i] == g.c.self {
		span = g.span.Start("read")
	} else {
		span = g.span.Call("read", g.nodes[i])
	}

	if i >= len(g.quorum.Voters) {
		span.Set("fallback", "true")
	}
	if g.hedging {
		g.hedging = false
		span.Set("hedge", "true")
	}
	return span
}

var errNoMemory = fmt.Errorf("%w: other requests have exhausted the coordinator's memory budget", rpc.ErrOverloaded)

// outOfMemory returns the error for an operation whose row would exceed the memory limit. The error
// is a QuorumError so that the sender of a forwarded put does not retry at another owner, where the
// put would not be serialized with the other writes to its key.
func (c *Coordinator) outOfMemory(op string, required int) error {
	return &QuorumError{Op: op, Required: required, Causes: []ReplicaError{{Node: c.self, Err: errNoMemory}}}
}

// A remoteRead is a request of a get to a peer, together with the event for its response.
type remoteRead struct {
	dispatch[ReadRequest, ReadReply]
	event getEvent
}

// readRemote sends req to node i, which must be a peer. The caller must have registered a task for
// it.
func (g *get) readRemote(ctx context.Context, i int, req ReadRequest, span *trace.Span) {
	r := &remoteRead{event: getEvent{node: i, object: g.local}}
	r.method, r.kind, r.ref, r.placementHash = readMethod, remoteReads, &g.ref, req.PlacementHash
	r.req, r.waiter = req, &g.waiter
	r.deadline, _ = ctx.Deadline()

	r.onDone = func(reply ReadReply, err error) {
		defer g.c.tasks.Done(1)
		EndSpan(span, err)

		e := &r.event
		e.shared, e.unsynced, e.records, e.err = reply.Unchanged, reply.Unsynced, reply.Records, err
		if !reply.Unchanged {
			e.object = reply.Object
		}
		g.events <- e
	}

	g.reads = append(g.reads, r.start(g.c, g.nodes[i], peers.OpRead))
}

// cancelReads cancels the outstanding requests.
func (g *get) cancelReads() {
	if g.core.Outstanding() > 0 || g.abortErr != nil {
		for _, read := range g.reads {
			read.Cancel()
		}
	}
}

func (g *get) report(e *getEvent) {
	if e.err == nil && !e.shared {
		size := e.object.Size()
		g.c.opts.Admission.ObserveRow(g.ref.Bucket, size)
		if !g.rows.TryAddExcluding(size, g.rows.Bytes()) {
			g.abortErr = g.c.outOfMemory("get", g.quorum.Needed)
			return
		}
	}

	if e.err == nil {
		g.unsynced = g.unsynced || e.unsynced
		g.lookup.add(e.object, e.records)
		g.core.Reply(e.node, e.object)
		return
	}
	if errors.Is(e.err, replica.ErrGone) {
		g.abortErr = e.err
		return
	}

	g.causes = append(g.causes, ReplicaError{Node: g.nodes[e.node], Err: e.err})
	g.timedOut = g.timedOut || errors.Is(e.err, context.DeadlineExceeded)
	if g.sloppy {
		g.core.Extend(g.addFallbacks())
	}
	g.core.Fail(e.node)
}
