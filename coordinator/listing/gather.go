package listing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"starling/coordinator"
	"starling/coordinator/breaker"
	"starling/coordinator/peers"
	"starling/coordinator/quorum"
	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// listSlowAfter is how long a scan may take before its partitions are also requested from other
// owners, if the hedging budget allows.
const listSlowAfter = time.Second

// errPageTooLarge ends a round whose rows exceed [Request.MaxBytes].
var errPageTooLarge = errors.New("listing: page is too large")

// round is one round of a listing, in which every partition is read from as many owners as the
// request requires. All partitions use the same ranking of nodes, so the best nodes scan nearly
// everything they own and few nodes are contacted.
type round struct {
	l    *Lister
	req  scanRequest // limits apply to all partitions combined
	cons coordinator.Consistency
	rank map[ring.NodeID]int
	// The round lists size partitions from first on, and the ring has total partitions.
	first, size, total int
	// parts has one element for each of those partitions, or for each group if groupOf is not nil.
	// See [grouping].
	parts    []listPart
	groupOf  []int
	inFlight []*listCall
	ended    chan *listCall
	// rows holds the rows of all replies. done is true if every reply reached the end. Otherwise
	// upTo is the last key that all replies cover.
	rows     []ownerRow
	done     bool
	upTo     string
	causes   []route.ReplicaError
	abortErr error // set if no further reply can help, for example because the bucket was dropped
	timedOut bool
	// patience follows the duration of the slowest scan so far, without the distance to its node.
	// It is 0 before the first reply.
	patience time.Duration
	// decided holds the values that replace the merged rows of some registers.
	decided map[string]object.Object
	// mustFit is true if the round is abandoned once a reply is cut short by req.MaxBytes.
	mustFit bool
	// deadRows is the sum of [scanReply.Dead] over all replies.
	deadRows int
	// allowsPartial is [Request.AllowPartial].
	allowsPartial bool
	// asksAllOwners makes the round also ask the responsive owners beyond its quorum, and wait for
	// them until they are overdue.
	asksAllOwners bool
	// In a round for an index, positions takes the place of rows, and linked holds the positions
	// that have links. isEstimated is as in [Count].
	positions   []string
	linked      []linkedPosition
	oversized   []string
	unfinished  []string
	counts      []partitionCount
	isEstimated bool

	// allowsHashes is true for the first calls of a round that has one partition. omitsDead is
	// true for all its calls until a hash could not be confirmed.
	allowsHashes, omitsDead bool
	// source is the first call that has returned rows. hashes holds the finished calls whose hashes
	// have yet to be compared with its reply. The tally counts them as in flight.
	source *listCall
	hashes []*listCall
}

// listPart tracks the progress of one partition, or of a group of partitions, within a round.
type listPart struct {
	view  *ring.View // under which the votes count
	tally quorum.Tally
	// lookups is the number of times that the placement was looked up again after a rejection.
	// generation is incremented whenever a lookup finds a different placement.
	lookups, generation int
}

// versionOf returns the version of one of the partitions of p.
func (p *listPart) versionOf(partition int) ring.PartitionVersion {
	return p.view.Placement(partition).PartitionVersion()
}

// listCall is one request to a node.
type listCall struct {
	node       ring.NodeID
	partitions []ring.PartitionVersion
	// generations holds each partition's listPart.generation at the time of the call. It is nil if
	// the partitions were grouped, which implies generation 0.
	generations []int
	began       time.Time
	hashOnly    bool
	omitDead    bool
	slow        bool
	reply       scanReply
	err         error
	// refreshed is true if cluster maps were exchanged after the node rejected partitions.
	refreshed bool
	// missedPing is true if the node has not responded to a ping during the call.
	missedPing atomic.Bool
}

// hasOnlyHash reports whether the call's reply is a hash instead of rows.
func (c *listCall) hasOnlyHash() bool { return c.hashOnly && c.reply.Hash != 0 }

// isAbridged reports whether the call's reply lacks dead rows.
func (c *listCall) isAbridged() bool { return c.omitDead && c.reply.Dead > 0 }

// newRound prepares a round. Unless usesHashes is set, every owner sends all its rows.
func (l *Lister) newRound(req scanRequest, of Request, usesHashes bool) (*round, error) {
	v := l.c.Replica.View()
	if v == nil {
		return nil, rpc.ErrNotReady
	}

	if err := l.c.Replica.CheckBucket(req.Bucket); err != nil {
		return nil, err
	}

	g := &round{
		l:       l,
		req:     req,
		cons:    of.Consistency,
		done:    true,
		ended:   make(chan *listCall),
		rank:    l.rankMembers(v),
		mustFit: of.MaxBytes > 0,

		allowsPartial: of.AllowPartial,
	}

	g.total = v.Ring().Config().Partitions
	from, to := of.partitionRange(g.total)
	g.first, g.size = from, to-from

	if g.size == g.total {
		groups := l.groupingOf(v)
		g.parts, g.groupOf = make([]listPart, len(groups.firsts)), groups.groupOf
		for i, partition := range groups.firsts {
			g.place(&g.parts[i], v, partition)
		}
	} else {
		g.parts = make([]listPart, g.size)
		for i := range g.parts {
			g.place(&g.parts[i], v, from+i)
		}
	}

	g.allowsHashes = usesHashes && g.size == 1
	g.omitsDead = g.allowsHashes && !of.includesDead()
	if clock := l.c.Options.Clock; clock == nil || clock.Check() == nil {
		g.req.NowMS = max(l.c.NowMS(), 0)
	}
	return g, nil
}

// demoteSlowNodes makes rd query last the nodes that were slow in an earlier round.
func (rd *round) demoteSlowNodes(earlier *round) {
	for _, call := range earlier.inFlight {
		if call.slow {
			rd.rank[call.node] += len(rd.rank)
		}
	}
}

// part returns the state of a partition that is being listed.
func (rd *round) part(partition uint32) *listPart { return &rd.parts[rd.partIndex(int(partition))] }

func (rd *round) partIndex(partition int) int {
	if rd.groupOf != nil {
		return rd.groupOf[partition]
	}
	return partition - rd.first
}

// place starts a partition's tally under the view v. It aborts the round if the partition may have
// lost acknowledged writes, or has too few owners.
func (rd *round) place(p *listPart, v *ring.View, partition int) {
	pl := v.Placement(partition)
	q := v.ReadQuorum(pl, rd.cons.ReadDemand())
	p.view, p.tally = v, quorum.NewTally(q)

	switch {
	case q.InDoubt, rd.cons.NeedsConsensus() && v.ConsensusQuorum(pl).InDoubt:
		rd.abortErr = route.ErrInDoubt
	case rd.abortErr == nil && rd.statusOf(p) == quorum.Impossible:
		rd.causes = append(rd.causes, route.ReplicaError{
			Node: rd.l.c.Replica.Self(),
			Err:  fmt.Errorf("%w: %d in partition %d", route.ErrTooFewOwners, len(q.Voters), partition),
		})
		rd.abortErr = rd.failure(p, rd.timedOut)
	}
}

// statusOf returns the status of a partition's tally. If the round allows it, a partition that
// cannot reach its quorum waits for the remaining owners, and is then done if one has responded.
func (rd *round) statusOf(p *listPart) quorum.Status {
	switch status := p.tally.Status(); {
	case status != quorum.Impossible || !rd.allowsPartial:
		return status
	case p.tally.HasAwaited():
		return quorum.Waiting
	case p.tally.Progress().Received > 0:
		return quorum.Done
	}
	return quorum.Impossible
}

// isPartial reports whether a round that has succeeded lacks the quorum of some partition.
func (rd *round) isPartial() bool {
	return rd.allowsPartial &&
		slices.ContainsFunc(rd.parts, func(p listPart) bool { return !p.tally.Progress().IsMet() })
}

// rankMembers orders the members for listings; see [peers.Tracker.RankNodes].
func (l *Lister) rankMembers(v *ring.View) map[ring.NodeID]int {
	members := v.Ring().Members()
	ids := make([]ring.NodeID, len(members))
	for i, m := range members {
		ids[i] = m.ID
	}

	order, _ := l.c.Health.RankNodes(ids, breaker.List)
	rank := make(map[ring.NodeID]int, len(ids))
	for position, i := range order {
		rank[ids[i]] = position
	}
	return rank
}

// run queries nodes until every partition has its quorum, some partition can no longer reach it, or
// ctx ends.
func (rd *round) run(ctx context.Context) error {
	callerCtx := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // Cancel the calls that are no longer needed.

	rd.l.c.Health.EarnHedge()
	slow := time.NewTicker(peers.MinPatience)
	defer slow.Stop()

	hasOutstanding := func() bool { return len(rd.inFlight) > 0 && rd.abortErr == nil }
	for rd.checkHashes(); rd.abortErr == nil; rd.checkHashes() {
		if unsatisfiable := rd.sendScans(ctx); unsatisfiable != nil {
			coordinator.Drain(ctx, route.StragglersWait, rd.ended, hasOutstanding, rd.report)
			rd.checkHashes() // The error reports the votes.
			return cmp.Or(rd.abortErr, rd.failure(unsatisfiable, rd.timedOut))
		}

		incomplete := rd.firstIncomplete()
		if incomplete == nil && !rd.awaitsMoreOwners() {
			return nil
		}
		if len(rd.inFlight) == 0 {
			continue // This node is shutting down, so the calls failed to start.
		}

		select {
		case call := <-rd.ended:
			rd.report(call)
		case now := <-slow.C:
			rd.hedge(ctx, now)
		case <-callerCtx.Done():
			return rd.failure(cmp.Or(incomplete, &rd.parts[0]), true)
		}
	}

	return rd.abortErr
}

func (rd *round) awaitsMoreOwners() bool {
	isTimely := func(call *listCall) bool { return !rd.isOverdue(call, time.Now()) }
	return rd.asksAllOwners && slices.ContainsFunc(rd.inFlight, isTimely)
}

// nextOwner returns an owner that the round should ask for p, and records that in its tally.
func (rd *round) nextOwner(p *listPart) (id ring.NodeID, ok bool) {
	if id, ok = p.tally.Next(rd.rank); ok || !rd.asksAllOwners {
		return id, ok
	}

	for _, id := range p.tally.Unqueried() {
		if health := rd.l.c.Health; id == rd.l.c.Replica.Self() || health.IsUsable(id) && !health.IsSilent(id) {
			p.tally.Hedge(id) // The quorum does not rely on it.
			return id, true
		}
	}
	return id, false
}

// firstIncomplete returns the first partition that needs more replies, or nil if none does.
func (rd *round) firstIncomplete() *listPart {
	for i := range rd.parts {
		if p := &rd.parts[i]; rd.statusOf(p) != quorum.Done {
			return p
		}
	}
	return nil
}

func (rd *round) failure(p *listPart, timeout bool) error {
	fail := &route.QuorumError{Op: "list", Timeout: timeout, Causes: rd.causes}
	return fail.WithVotes(p.tally.Progress())
}

// sendScans requests every partition that needs more replies, with one call per node. It returns a
// partition that can no longer reach its quorum, or nil.
func (rd *round) sendScans(ctx context.Context) (unsatisfiable *listPart) {
	calls := make(map[ring.NodeID]*listCall)
	callsOf := make([][]*listCall, len(rd.parts))

	for i := range rd.parts {
		p := &rd.parts[i]
		if rd.statusOf(p) == quorum.Impossible {
			return p
		}

		for id, ok := rd.nextOwner(p); ok; id, ok = rd.nextOwner(p) {
			if calls[id] == nil {
				isNearest := len(calls) == 0
				calls[id] = &listCall{node: id, hashOnly: rd.allowsHashes && !isNearest}
				calls[id].omitDead = rd.omitsDead
			}
			callsOf[i] = append(callsOf[i], calls[id])
		}
	}

	if len(calls) > 0 {
		rd.assignPartitions(callsOf)
	}

	rd.allowsHashes = false
	for _, call := range calls {
		rd.start(ctx, call)
	}

	return nil
}

// assignPartitions adds each partition to the calls of its part, in ascending order.
func (rd *round) assignPartitions(callsOf [][]*listCall) {
	for partition := rd.first; partition < rd.first+rd.size; partition++ {
		i := rd.partIndex(partition)

		for _, call := range callsOf[i] {
			if call.partitions == nil {
				call.partitions = make([]ring.PartitionVersion, 0, rd.first+rd.size-partition)
			}

			call.partitions = append(call.partitions, rd.parts[i].versionOf(partition))
			if rd.groupOf == nil {
				call.generations = append(call.generations, rd.parts[i].generation)
			}
		}
	}
}

// start runs call on another goroutine.
func (rd *round) start(ctx context.Context, call *listCall) {
	call.began = time.Now()
	rd.inFlight = append(rd.inFlight, call)
	req := rd.requestFor(call)

	if !rd.l.c.Tasks.Start(1) {
		call.err = rpc.ErrNotReady
		rd.report(call)
		return
	}

	rd.l.c.Tasks.Spawn(func() {
		defer rd.l.c.Tasks.Done(1)
		rd.execute(ctx, call, req)
		select {
		case rd.ended <- call:
		case <-ctx.Done():
		}
	})
}

// requestFor returns one node's part of the round's request. The limits are scaled by its share of
// the partitions, with some headroom on the number of keys.
func (rd *round) requestFor(call *listCall) scanRequest {
	part := float64(len(call.partitions)) / float64(rd.size)
	req := rd.req
	req.Partitions = call.partitions
	req.HashOnly = call.hashOnly
	req.OmitDead = call.omitDead

	mean := part * float64(rd.req.Limit)
	req.Limit = min(rd.req.Limit, uint32(math.Ceil(mean+2*math.Sqrt(mean)))+4)
	if req.Index != nil { // The node also reads the entries of the partitions that are not requested.
		return req
	}

	req.MaxRows = max(uint32(2*len(call.partitions)), uint32(part*float64(rd.req.MaxRows)), 1)
	req.MaxBytes = max(uint32(part*float64(rd.req.MaxBytes)), 1)
	return req
}

// execute performs call, and exchanges cluster maps with the node if it rejected any partition.
func (rd *round) execute(ctx context.Context, call *listCall, req scanRequest) {
	c := rd.l.c
	if call.node == c.Replica.Self() {
		call.reply, call.err = rd.l.handleScan(ctx, req)
		call.refreshed = true
		return
	}

	span, timing := trace.From(ctx).Call("list_rows", call.node), c.Health.Begin(call.node, peers.OpList)
	call.reply, call.err = listMethod.Call(ctx, c.Options.Peers, call.node, req)
	timing.End(call.err, ctx.Err() != nil)
	route.EndSpan(span, call.err)

	isNewDrop := errors.Is(call.err, replica.ErrGone) && !c.Replica.IsDropped(req.Bucket)
	if isNewDrop || call.err == nil && len(call.reply.Rejected) > 0 {
		call.refreshed = c.Health.Refresh(ctx, call.node)
	}
}

// scanTime returns how long call has taken beyond the round trip to its node. It may be negative.
func (rd *round) scanTime(call *listCall, now time.Time) time.Duration {
	return now.Sub(call.began) - rd.l.c.Health.Distance(call.node)
}

// isOverdue reports whether call has taken listSlowAfter, or whether its node is silent and has
// taken much longer than the others. A scan of one partition or of an index is short, so either
// sign suffices for it.
func (rd *round) isOverdue(call *listCall, now time.Time) bool {
	elapsed := rd.scanTime(call, now)
	isLate, isSilent := rd.patience > 0 && elapsed >= rd.patience, rd.l.c.Health.IsSilent(call.node)
	isShort := rd.size == 1 || rd.req.Index != nil && !rd.req.Index.IsCount
	if isShort && (isLate || isSilent) {
		return true
	}
	return elapsed >= listSlowAfter || isLate && isSilent
}

// hedge marks overdue calls as slow, so that their partitions are also requested from other owners.
func (rd *round) hedge(ctx context.Context, now time.Time) {
	for _, call := range rd.inFlight {
		if !rd.isOverdue(call, now) {
			continue
		}
		if rd.allowsPartial && rd.l.c.Health.IsSilent(call.node) {
			rd.stopAwaiting(ctx, call)
		}
		if call.slow {
			continue
		}

		// A long scan makes an otherwise idle node look silent. The hedge is therefore exempt from
		// the budget only after the node has also missed a ping.
		canBypass := rd.canBypass(call)
		if !rd.l.c.Health.TryHedge(canBypass && call.missedPing.Load()) {
			if canBypass {
				rd.ping(ctx, call)
			}
			continue
		}

		call.slow = true
		for p := range rd.currentParts(call) {
			if p.tally.IsAwaited(call.node) {
				p.tally.Hedge(call.node)
			}
		}
	}
}

// stopAwaiting treats the silent node of call as failed, once it has also missed a ping. It still
// waits for that node in the partitions that have no other response. A late reply still counts.
func (rd *round) stopAwaiting(ctx context.Context, call *listCall) {
	if !call.missedPing.Load() {
		rd.ping(ctx, call)
		return
	}

	for p := range rd.currentParts(call) {
		if p.tally.Progress().Received > 0 {
			p.tally.Fail(call.node)
		} else {
			p.tally.Hedge(call.node)
		}
	}
}

// ping sets call.missedPing on another goroutine.
func (rd *round) ping(ctx context.Context, call *listCall) {
	c := rd.l.c
	if !c.Tasks.Start(1) {
		return
	}

	c.Tasks.Spawn(func() {
		defer c.Tasks.Done(1)
		call.missedPing.Store(!c.Health.RespondsToPing(ctx, call.node, peers.MinPatience))
	})
}

// canBypass reports whether the node of call is silent, and a responsive owner could replace it.
func (rd *round) canBypass(call *listCall) bool {
	for p := range rd.currentParts(call) {
		if rd.l.c.Health.CanBypassSilent(call.node, p.tally.Unqueried()) {
			return true
		}
	}
	return false
}

// currentParts iterates over the partitions of call whose placement has not changed since the call
// was made. It yields a group once for each of its partitions.
func (rd *round) currentParts(call *listCall) func(yield func(*listPart, ring.PartitionVersion) bool) {
	return func(yield func(*listPart, ring.PartitionVersion) bool) {
		for i, pv := range call.partitions {
			generation := 0
			if call.generations != nil {
				generation = call.generations[i]
			}

			if p := rd.part(pv.Partition); p.generation == generation && !yield(p, pv) {
				return
			}
		}
	}
}

// report records the result of a finished call.
func (rd *round) report(call *listCall) {
	rd.inFlight = slices.DeleteFunc(rd.inFlight, func(c *listCall) bool { return c == call })
	if call.err == nil {
		call.err = checkReply(rd.req.Span, call)
	}
	if errors.Is(call.err, replica.ErrGone) {
		rd.abortErr = call.err
		return
	}

	rejected := call.reply.Rejected
	responded := call.err == nil
	if responded {
		rd.deadRows += int(call.reply.Dead)
		rd.patience = max(rd.patience, peers.MinPatience, peers.SlowFactor*rd.scanTime(call, time.Now()))
	} else {
		rd.timedOut = rd.timedOut || errors.Is(call.err, context.DeadlineExceeded)

		// A node can be asked again for other partitions, but one cause is enough.
		rd.causes = slices.DeleteFunc(rd.causes, func(c route.ReplicaError) bool { return c.Node == call.node })
		rd.causes = append(rd.causes, route.ReplicaError{Node: call.node, Err: call.err})
	}

	// An abridged reply cannot be merged with the rows of a source, so only its hash is of use.
	if responded && (call.hasOnlyHash() || call.isAbridged() && rd.source != nil) {
		rd.hashes = append(rd.hashes, call)
		return
	}

	if len(rejected) > 0 {
		rd.ungroup()
	}

	for p, pv := range rd.currentParts(call) {
		if _, no := slices.BinarySearch(rejected, pv.Partition); responded && !no {
			p.tally.Ack(call.node)
		} else {
			p.tally.Fail(call.node)
		}
	}

	if responded {
		rd.addRows(call, call.node)
		rd.addCounts(call)
		rd.reassignRejected(call)
	}
}

// An ownerRow is a row together with the owner that has sent or confirmed it.
type ownerRow struct {
	object.Entry
	owner ring.NodeID
}

// addRows adds the rows of a reply. They come from an owner, so they are valid even if their
// partition already has its quorum.
func (rd *round) addRows(call *listCall, owner ring.NodeID) {
	a := &call.reply
	rd.rows = slices.Grow(rd.rows, len(a.Rows))
	for _, e := range a.Rows {
		rd.rows = append(rd.rows, ownerRow{e, owner})
	}

	rd.addPositions(a)
	rd.oversized = append(rd.oversized, a.Oversized...)
	rd.unfinished = append(rd.unfinished, a.Unfinished...)
	if !a.Done && (rd.done || rd.req.Span.Compare(a.UpTo, rd.upTo) < 0) {
		rd.done, rd.upTo = false, a.UpTo
	}

	if len(a.Rejected) == 0 {
		rd.checkMergeable(a)
		rd.source = cmp.Or(rd.source, call)
	}

	// The caller will repeat the request, so waiting for other zones would waste a round trip.
	if rd.mustFit && rd.isCutShort(a) {
		rd.abortErr = cmp.Or(rd.abortErr, errPageTooLarge)
	}
}

// isCutShort reports whether a reply has reached the byte limit with too few rows for the page.
func (rd *round) isCutShort(a *scanReply) bool {
	bytes, values := 0, uint32(0)
	for _, row := range a.Rows {
		bytes += rowBytes(row)
		if slices.ContainsFunc(row.Object.Siblings, func(s object.Sibling) bool { return !s.Tombstone }) {
			values++
		}
	}

	return bytes >= int(rd.req.MaxBytes) && values < rd.req.Limit-1 // See nextScan for the extra key.
}

// reassignRejected looks up the placement of each partition that call's node rejected. If the
// placement has changed, the replies received under the old one no longer count. If it has not, the
// exchange of cluster maps has updated the node, which may be queried again.
func (rd *round) reassignRejected(call *listCall) {
	if len(call.reply.Rejected) == 0 {
		return
	}

	v := rd.l.c.Replica.View()
	failed := false
	for _, n := range call.reply.Rejected {
		p := rd.part(n)
		isUnchanged := v.Placement(int(n)).PartitionVersion() == p.versionOf(int(n))
		switch {
		case p.lookups == route.MaxAttempts || !call.refreshed && isUnchanged:
			failed = true
		case isUnchanged:
			p.lookups++
			p.tally.Retry(call.node)
		default:
			p.lookups++
			p.generation++
			rd.place(p, v, int(n))
		}
	}

	if failed {
		rd.causes = append(rd.causes, route.ReplicaError{
			Node: call.node,
			Err:  fmt.Errorf("%w: %d partitions", replica.ErrStaleRing, len(call.reply.Rejected)),
		})
	}
}

// checkReply rejects a malformed reply that could make a listing incorrect or endless.
func checkReply(span object.Span, call *listCall) error {
	a, rest := &call.reply, span
	switch {
	case call.hasOnlyHash():
		return nil
	case a.Hash != 0 && len(call.partitions) > 1:
		return fmt.Errorf("%w: scan reply has a hash for several partitions", rpc.ErrInvalid)
	}

	for i := range len(a.Rows) + len(a.Positions) {
		var key string
		if i < len(a.Rows) {
			key = a.Rows[i].Ref.Key
		} else {
			key = a.Positions[i-len(a.Rows)]
		}

		if !rest.Contains(key) {
			return fmt.Errorf("%w: scan reply rows are out of order", rpc.ErrInvalid)
		}
		rest = rest.Past(key)
	}

	endsAtLastRow := rest != span && a.UpTo == rest.Cursor()
	if !a.Done && !endsAtLastRow && !rest.Contains(a.UpTo) {
		return fmt.Errorf("%w: scan reply did not advance the cursor", rpc.ErrInvalid)
	}

	versions := call.partitions
	for _, p := range a.Rejected {
		i, requested := slices.BinarySearchFunc(versions, p, func(c ring.PartitionVersion, p uint32) int {
			return cmp.Compare(c.Partition, p)
		})
		if !requested {
			return fmt.Errorf("%w: scan reply rejects partition %d, which was not requested",
				rpc.ErrInvalid, p)
		}
		versions = versions[i+1:]
	}

	return nil
}

// merged iterates over the keys in order, up to the last key that all replies cover. For each key,
// it yields the merged row and the rows that the owners returned.
func (rd *round) merged() iter.Seq2[object.Entry, []ownerRow] {
	compare := rd.req.Span.Compare
	slices.SortFunc(rd.rows, func(a, b ownerRow) int { return compare(a.Ref.Key, b.Ref.Key) })

	return func(yield func(object.Entry, []ownerRow) bool) {
		for rows := rd.rows; len(rows) > 0 && (rd.done || compare(rows[0].Ref.Key, rd.upTo) <= 0); {
			e, n := rows[0].Entry, 1
			for ; n < len(rows) && rows[n].Ref.Key == e.Ref.Key; n++ {
				e.Object = object.Merge(e.Object, rows[n].Object)
			}
			if !yield(e, rows[:n]) {
				return
			}
			rows = rows[n:]
		}
	}
}

// isOnWriteQuorum reports whether a write quorum of owners returned exactly the merged row e.
// responses holds the owners' rows for its key.
func (rd *round) isOnWriteQuorum(e object.Entry, responses []ownerRow) bool {
	return rd.isOnQuorum(e, responses, func(_ *ring.View, pl ring.Placement) ring.Quorum {
		return pl.WriteQuorum(rd.cons.WriteDemand())
	})
}

func (rd *round) isOnQuorum(
	e object.Entry, responses []ownerRow, quorumOf func(*ring.View, ring.Placement) ring.Quorum,
) bool {
	p := rd.partOf(e.Ref.Key)
	if p == nil || p.generation > 0 { // Votes do not carry over to a new placement.
		return false
	}

	partition := ring.Partition(rd.req.Bucket, e.Ref.Key, rd.total)
	return quorumOf(p.view, p.view.Placement(partition)).IsMetBy(func(id ring.NodeID) bool {
		isEqual := func(r ownerRow) bool { return r.owner == id && r.Object.Equal(e.Object) }
		return slices.ContainsFunc(responses, isEqual)
	})
}

// partOf returns the part that has key, or nil if a reply has a key that was not requested.
func (rd *round) partOf(key string) *listPart {
	partition := ring.Partition(rd.req.Bucket, key, rd.total)
	if partition < rd.first || partition >= rd.first+rd.size {
		return nil
	}
	return rd.part(uint32(partition))
}
