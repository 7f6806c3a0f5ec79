package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/coordinator/breaker"
	"starling/coordinator/peers"
	"starling/coordinator/quorum"
	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/internal/trace"
	"starling/ring"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// poll is a consensus round in progress.
type poll struct {
	*proposer
	kind roundKind
	req  voteRequest
	// reply is this node's own vote, and merged is the result of applying the request to its
	// replica.
	reply  register.Reply
	merged object.WriteResult
	// spare lists the usable peers that have not been contacted yet, best candidate first. down
	// lists the peers that are contacted only if the round needs them.
	spare, down []ring.NodeID
	votes       chan vote // has capacity for every replica
	tally       quorum.Tally
}

// vote is one replica's response in a round.
type vote struct {
	from  ring.NodeID
	reply register.Reply
	err   error
}

// poll runs a round and returns nil if it wins a quorum. If sent is not nil, it is called as soon
// as one replica has the request.
func (p *proposer) poll(ctx context.Context, kind roundKind, r *register.Round, sent func()) (err error) {
	q, hasQuorum := p.newPoll(kind, r)
	// Record the ballot locally before sending it to other replicas. If one of them is later
	// restored from a snapshot, it can then recover the ballot from this node through anti-entropy.
	// See [poll.corroborate].
	if err := q.castLocalVote(r.Request); err != nil {
		return err
	}

	rows := p.c.opts.Admission.Hold()
	defer rows.Release()

	size := max(q.reply.Object.Size(), q.merged.Object.Size())
	p.c.opts.Admission.ObserveRow(p.ref.Bucket, size)
	if kind == roundAccept {
		// Count the value even if it exceeds the memory limit, because this node has already
		// accepted it.
		rows.Add(size)
	} else if !rows.TryAdd(size) {
		return errNoMemory
	}

	if sent != nil {
		sent()
	}

	q.syncLocalVote(ctx, roundNames[kind])
	// Every replica should store the value, or its vote may be needed.
	if kind == roundAccept || !hasQuorum || q.reply.Provisional {
		q.requestVotes(ctx, len(q.spare))
	} else {
		q.requestVotes(ctx, min(p.quorum.Needed-1, len(q.spare)))
	}

	err = q.awaitQuorum(ctx, r)
	p.highest = max(p.highest, r.Highest)
	p.c.metrics.round(kind, err)
	return err
}

// newPoll prepares a round, and reports whether enough replicas appear usable to form a quorum.
func (p *proposer) newPoll(kind roundKind, r *register.Round) (q *poll, hasQuorum bool) {
	q = &poll{proposer: p, kind: kind, req: voteRequest{Ref: p.ref, PlacementHash: p.pl.Hash, Request: r.Request}}
	if !p.hasLock { // A read fetches the writes that this node has missed; see catchUp.
		q.req.Fetch = true
	}

	replicas := p.quorum.Voters
	q.tally = quorum.NewTally(p.quorum)
	order, numUsable := p.c.peers.RankNodes(replicas, breaker.Write)
	q.spare = make([]ring.NodeID, len(order))
	q.votes = make(chan vote, len(order))

	for k, i := range order {
		q.spare[k] = replicas[i]
	}

	hasQuorum = p.quorum.IsMetBy(ring.In(q.spare[:numUsable]))
	if hasQuorum {
		q.spare, q.down = q.spare[:numUsable:numUsable], q.spare[numUsable:]
	}

	q.spare = slices.DeleteFunc(q.spare, func(id ring.NodeID) bool { return id == p.c.self })
	return q, hasQuorum
}

// castLocalVote applies req to this node's replica and stores the vote in q.
func (q *poll) castLocalVote(req register.Request) (err error) {
	q.reply, q.merged, err = q.c.castVote(voteRequest{
		Ref:           q.req.Ref,
		PlacementHash: q.req.PlacementHash,
		Request:       req,
	})
	return err
}

// syncLocalVote starts a task that submits this node's vote once it is durable.
func (q *poll) syncLocalVote(ctx context.Context, step string) {
	if !q.c.tasks.Start(1) {
		q.votes <- vote{from: q.c.self, err: rpc.ErrNotReady}
		return
	}

	span := trace.From(ctx).Call(step, q.c.self)
	reply := q.reply
	q.c.afterDurable(q.merged, func(err error) {
		defer q.c.tasks.Done(1)
		EndSpan(span, err)
		q.votes <- vote{q.c.self, reply, err}
	})
}

// requestVotes sends the request to the next n replicas in q.spare. The calls continue after the
// round is decided. They run until the deadline of ctx, and for at least corroborationWait so that
// slow replicas can be detected.
func (q *poll) requestVotes(ctx context.Context, n int) {
	voters := q.spare[:n]
	q.spare = q.spare[n:]
	if n == 0 || !q.c.tasks.Start(n) {
		for _, id := range voters {
			q.votes <- vote{from: id, err: rpc.ErrNotReady}
		}
		return
	}

	deadline, _ := ctx.Deadline()
	began := time.Now()
	deadline = began.Add(max(deadline.Sub(began), corroborationWait))
	for _, id := range voters {
		span := trace.From(ctx).Call(roundNames[q.kind], id)
		d := &dispatch[voteRequest, register.Reply]{
			method:        voteMethod,
			ref:           &q.req.Ref,
			placementHash: q.req.PlacementHash,
		}

		d.req, d.deadline = q.req, deadline
		d.onDone = func(reply register.Reply, err error) {
			defer q.c.tasks.Done(1)
			EndSpan(span, err)
			if late := time.Since(began) >= corroborationWait; late || err == nil {
				q.c.peers.SetSlowVoter(id, late)
			}
			q.votes <- vote{id, reply, err}
		}
		d.start(q.c, id, peers.OpReplicate)
	}
}

// requestAllVotes sends the request to all remaining replicas, including those that appear to be
// down.
func (q *poll) requestAllVotes(ctx context.Context) {
	q.spare = append(q.spare, q.down...)
	q.down = nil
	q.requestVotes(ctx, len(q.spare))
}

// awaitQuorum waits for a quorum of votes. It contacts the spare replicas if a replica fails,
// rejects the request or is slow.
func (q *poll) awaitQuorum(ctx context.Context, r *register.Round) error {
	fail := &QuorumError{Op: opOf(&q.Change), Required: q.quorum.Needed}
	q.voters = make([]ring.NodeID, 0, q.quorum.Needed)

	patience := q.c.peers.RoundTime() + StragglersWait
	slow := time.NewTimer(patience)
	defer slow.Stop()

	for q.tally.Status() != quorum.Done {
		if !q.tally.IsPossibleWithout(q.down) {
			if q.tally.Status() == quorum.Impossible || q.mayWinLater(fail) {
				return fail
			}
			q.requestAllVotes(ctx)
		}

		select {
		case v := <-q.votes:
			if errors.Is(v.err, replica.ErrGone) {
				return v.err
			}

			if q.count(v, r, fail) {
				q.voters = append(q.voters, v.from)
				continue
			}

			fail.Timeout = fail.Timeout || errors.Is(v.err, context.DeadlineExceeded)
			if !q.hasLock && !v.reply.Object.Absent() {
				q.missed = v.reply.Object
				return fail
			}
			slow.Reset(patience)
		case <-slow.C:
			if q.mayWinLater(fail) { // Retrying is better than waiting for a replica that may hang.
				return fail
			}
			q.requestAllVotes(ctx)
		case <-ctx.Done():
			fail.Timeout = true
			return fail
		}

		q.requestVotes(ctx, len(q.spare))
	}

	if q.tally.NeedsExtraVote() {
		return q.corroborate(ctx, r, fail)
	}
	return nil
}

// count adds a response to the tally and to fail, and reports whether it is a vote for the round.
func (q *poll) count(v vote, r *register.Round, fail *QuorumError) bool {
	if invariant.Enabled && !q.tally.IsAwaited(v.from) {
		invariant.Failf("coordinator: %v responds twice in one round for %v", v.from, q.ref)
	}

	if v.err == nil && r.AddReply(v.reply) {
		q.tally.Vote(v.from, v.reply.Provisional)
		fail.Received++
		return true
	}

	q.tally.Fail(v.from)
	fail.Causes = append(fail.Causes, ReplicaError{v.from, cmp.Or(v.err, ErrContended)})
	return false
}

const (
	// corroborationWait is how long a round that has its quorum waits for the vote of a replica
	// that the failure detector reports as down. The detector may be out of date, especially after
	// a start.
	corroborationWait = 500 * time.Millisecond
)

// errUncorroborated is returned if a quorum contains a provisional vote and so needs one additional
// vote, but the replica that could provide it is up and did not reply. The proposer retries until
// its deadline.
var errUncorroborated = errors.New("coordinator: an owner has restarted, and another owner must confirm its vote")

// corroborate collects an additional vote for a quorum that contains a provisional vote. The
// provisional voter may have been restored from a snapshot and lost earlier votes, which only the
// remaining replicas would have a record of. The round therefore fails if they reject the request.
//
// corroborate waits for a slow replica until the request's deadline. It accepts the quorum without
// the additional vote only if the remaining replicas are down, unreachable or unable to use their
// disks. This exception is necessary because a majority must remain available after a crash, and a
// crash is indistinguishable from a restored snapshot.
func (q *poll) corroborate(ctx context.Context, r *register.Round, fail *QuorumError) error {
	q.requestAllVotes(ctx)
	fail.Required++
	began := time.Now()
	isUp := func(id ring.NodeID) bool { return id == q.c.self || q.c.opts.Membership.Alive(id) }
	isAwaited := func(id ring.NodeID) bool {
		mayBeUp := isUp(id) || time.Since(began) < corroborationWait && !q.c.peers.IsSlowVoter(id)
		return mayBeUp && q.tally.IsAwaited(id)
	}

	recheck := time.NewTicker(StragglersWait)
	defer recheck.Stop()

	for len(q.votes) > 0 || slices.ContainsFunc(q.quorum.Voters, isAwaited) {
		select {
		case v := <-q.votes:
			if q.count(v, r, fail) && !q.tally.NeedsExtraVote() {
				return nil
			}
		case <-recheck.C:
		case <-ctx.Done():
			// The deadline has passed while a replica may still vote, so the round fails. If it
			// succeeded without that vote, a client could skip the check for restored snapshots
			// with a short timeout.
			fail.Timeout = true
			return fail
		}
	}

	for i, cause := range fail.Causes {
		if isUp(cause.Node) && isTransient(cause.Err) {
			invariant.Rare("paxos: a provisional vote stays uncorroborated")
			fail.Causes[i].Err = fmt.Errorf("%w: %w", errUncorroborated, cause.Err)
		}
	}

	if q.mayWinLater(fail) || errors.Is(fail, replica.ErrGone) {
		return fail
	}
	return nil
}

// isTransient reports whether a call failed because its receiver was slow or its reply was lost.
func isTransient(err error) bool {
	return errors.Is(err, rpc.ErrOverloaded) || errors.Is(err, rpc.ErrUnknown) ||
		errors.Is(err, context.DeadlineExceeded)
}
