package paxos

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
	"starling/coordinator/route"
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
	req  VoteRequest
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
	p.lastRound = kind
	q, hasQuorum := p.newPoll(kind, r)

	// Record the ballot locally before sending it to other replicas. If one of them is later
	// restored from a snapshot, it can then recover the ballot from this node through anti-entropy.
	// See [poll.corroborate].
	if err := q.castLocalVote(r.Request); err != nil {
		return err
	}

	rows := p.s.Options.Admission.Hold()
	defer rows.Release()

	size := max(q.reply.Object.Size(), q.merged.Object.Size())
	p.s.Options.Admission.ObserveRow(p.ref.Bucket, size/len(p.changes)) // The changes share the row.
	if kind == roundAccept {
		// Count the value even if it exceeds the memory limit, because this node has already
		// accepted it.
		rows.Add(size)
	} else if !rows.TryAdd(size) {
		return route.ErrNoMemory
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
	p.s.rounds.count(kind, err)
	return err
}

// newPoll prepares a round, and reports whether enough replicas appear usable to form a quorum.
func (p *proposer) newPoll(kind roundKind, r *register.Round) (q *poll, hasQuorum bool) {
	q = &poll{proposer: p, kind: kind, req: VoteRequest{Ref: p.ref, PlacementHash: p.pl.Hash, Request: r.Request}}
	q.req.IsCleanup = p.isCleanup
	if !p.ownsQueue { // A read fetches the writes that this node has missed; see catchUp.
		q.req.Fetch = true
	}

	replicas := p.quorum.Voters
	q.tally = quorum.NewTally(p.quorum)
	order, numUsable := p.s.Health.RankNodes(replicas, breaker.Write)
	q.spare = make([]ring.NodeID, len(order))
	q.votes = make(chan vote, len(order))

	for k, i := range order {
		q.spare[k] = replicas[i]
	}

	hasQuorum = p.quorum.IsMetBy(ring.In(q.spare[:numUsable]))
	if hasQuorum {
		q.spare, q.down = q.spare[:numUsable:numUsable], q.spare[numUsable:]
	}

	q.spare = slices.DeleteFunc(q.spare, func(id ring.NodeID) bool { return id == p.s.Self })
	return q, hasQuorum
}

// castLocalVote applies req to this node's replica and stores the vote in p.
func (p *poll) castLocalVote(req register.Request) (err error) {
	p.reply, p.merged, err = p.s.CastVote(VoteRequest{
		Ref:           p.req.Ref,
		PlacementHash: p.req.PlacementHash,
		Request:       req,
		IsCleanup:     p.req.IsCleanup,
	})
	return err
}

// syncLocalVote starts a task that submits this node's vote once it is durable.
func (p *poll) syncLocalVote(ctx context.Context, step string) {
	if !p.s.Tasks.Start(1) {
		p.votes <- vote{from: p.s.Self, err: rpc.ErrNotReady}
		return
	}

	span := trace.From(ctx).Call(step, p.s.Self)
	reply := p.reply
	p.s.AfterDurable(p.merged, func(err error) {
		defer p.s.Tasks.Done(1)
		route.EndSpan(span, err)
		p.votes <- vote{p.s.Self, reply, err}
	})
}

// requestVotes sends the request to the next n replicas in p.spare. The calls continue after the
// round is decided. They run until the deadline of ctx, and for at least CorroborationWait so that
// slow replicas can be detected.
func (p *poll) requestVotes(ctx context.Context, n int) {
	voters := p.spare[:n]
	p.spare = p.spare[n:]
	if n == 0 || !p.s.Tasks.Start(n) {
		for _, id := range voters {
			p.votes <- vote{from: id, err: rpc.ErrNotReady}
		}
		return
	}

	deadline, _ := ctx.Deadline()
	began := time.Now()
	deadline = began.Add(max(deadline.Sub(began), CorroborationWait))
	for _, id := range voters {
		span := trace.From(ctx).Call(roundNames[p.kind], id)
		d := &route.Dispatch[VoteRequest, register.Reply]{
			Router:        p.s.Router,
			Method:        VoteMethod,
			Op:            peers.OpReplicate,
			To:            id,
			Request:       &p.req,
			Ref:           &p.req.Ref,
			PlacementHash: p.req.PlacementHash,
			Deadline:      deadline,
		}

		d.OnDone = func(reply register.Reply, err error) {
			defer p.s.Tasks.Done(1)
			route.EndSpan(span, err)
			if late := time.Since(began) >= CorroborationWait; late || err == nil {
				p.s.Health.SetSlowVoter(id, late)
			}
			p.votes <- vote{id, reply, err}
		}
		d.Start()
	}
}

// requestAllVotes sends the request to all remaining replicas, including those that appear to be
// down.
func (p *poll) requestAllVotes(ctx context.Context) {
	p.spare = append(p.spare, p.down...)
	p.down = nil
	p.requestVotes(ctx, len(p.spare))
}

// awaitQuorum waits for a quorum of votes. It contacts the spare replicas if a replica fails,
// rejects the request or is slow.
func (p *poll) awaitQuorum(ctx context.Context, r *register.Round) error {
	fail := &route.QuorumError{Required: p.quorum.Needed}
	p.voters = make([]ring.NodeID, 0, p.quorum.Needed)

	patience := p.s.Health.RoundTime() + route.StragglersWait
	slow := time.NewTimer(patience)
	defer slow.Stop()

	for p.tally.Status() != quorum.Done {
		if !p.tally.IsPossibleWithout(p.down) {
			if p.tally.Status() == quorum.Impossible || p.mayWinLater(fail) {
				return fail
			}
			p.requestAllVotes(ctx)
		}

		select {
		case v := <-p.votes:
			if errors.Is(v.err, replica.ErrGone) {
				return v.err
			}

			if p.count(v, r, fail) {
				p.voters = append(p.voters, v.from)
				continue
			}

			fail.Timeout = fail.Timeout || errors.Is(v.err, context.DeadlineExceeded)
			if !p.ownsQueue && !v.reply.Object.Absent() {
				p.missed = v.reply.Object
				return fail
			}
			slow.Reset(patience)
		case <-slow.C:
			if p.mayWinLater(fail) { // Retrying is better than waiting for a replica that may hang.
				return fail
			}
			p.requestAllVotes(ctx)
		case <-ctx.Done():
			fail.Timeout = true
			return fail
		}

		p.requestVotes(ctx, len(p.spare))
	}

	if p.tally.NeedsExtraVote() {
		return p.corroborate(ctx, r, fail)
	}
	return nil
}

// count adds a response to the tally and to fail, and reports whether it is a vote for the round.
func (p *poll) count(v vote, r *register.Round, fail *route.QuorumError) bool {
	if invariant.Enabled && !p.tally.IsAwaited(v.from) {
		invariant.Failf("coordinator: %v responds twice in one round for %v", v.from, p.ref)
	}

	if v.err == nil && r.AddReply(v.reply) {
		p.tally.Vote(v.from, v.reply.Provisional)
		fail.Received++
		return true
	}

	p.tally.Fail(v.from)
	fail.Causes = append(fail.Causes, route.ReplicaError{Node: v.from, Err: cmp.Or(v.err, route.ErrContended)})
	return false
}

const (
	// CorroborationWait is how long a round that has its quorum waits for the vote of a replica
	// that the failure detector reports as down. The detector may be out of date, especially after
	// a start.
	CorroborationWait = 500 * time.Millisecond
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
func (p *poll) corroborate(ctx context.Context, r *register.Round, fail *route.QuorumError) error {
	p.requestAllVotes(ctx)
	fail.Required++
	began := time.Now()
	isUp := func(id ring.NodeID) bool { return id == p.s.Self || p.s.Options.Membership.Alive(id) }
	isAwaited := func(id ring.NodeID) bool {
		mayBeUp := isUp(id) || time.Since(began) < CorroborationWait && !p.s.Health.IsSlowVoter(id)
		return mayBeUp && p.tally.IsAwaited(id)
	}

	recheck := time.NewTicker(route.StragglersWait)
	defer recheck.Stop()

	for len(p.votes) > 0 || slices.ContainsFunc(p.quorum.Voters, isAwaited) {
		select {
		case v := <-p.votes:
			if p.count(v, r, fail) && !p.tally.NeedsExtraVote() {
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

	if p.mayWinLater(fail) || errors.Is(fail, replica.ErrGone) {
		return fail
	}
	return nil
}

// isTransient reports whether a call failed because its receiver was slow or its reply was lost.
func isTransient(err error) bool {
	return errors.Is(err, rpc.ErrOverloaded) || errors.Is(err, rpc.ErrUnknown) ||
		errors.Is(err, context.DeadlineExceeded)
}
