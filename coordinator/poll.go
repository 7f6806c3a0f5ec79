package coordinator

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"starling/coordinator/health"
	"starling/coordinator/quorum"
	"starling/coordinator/trace"
	"starling/gossip/rpc"
	"starling/ring"
	"starling/store/bucket/register"
	"starling/store/object"
	"starling/store/replica"
)

// votesNeeded is the ring's quorum for writes. All rounds need it, since all rely on each other.
func votesNeeded(pl ring.Placement) int { return quorum.Majority(len(pl.Owners)) + pl.Extra() }

// poll is one round on its way.
type poll struct {
	*proposer
	kind roundKind
	req  voteRequest
	// merged is what the request has done to this node's copy.
	merged object.Written
	// spare are the replicas that have not been asked, the likeliest first.
	spare []ring.NodeID
	votes chan vote // with room for those of all replicas
}

// vote is one replica's answer.
type vote struct {
	from  ring.NodeID
	reply register.Reply
	err   error
}

// poll carries out a round, and returns nil if it is won. sent, unless nil, is called once a
// replica has the request.
func (p *proposer) poll(ctx context.Context, kind roundKind, r *register.Round, sent func()) (err error) {
	q := &poll{proposer: p, kind: kind, req: voteRequest{Ref: p.ref, Stamp: p.pl.Stamp, Request: r.Request}}
	if q.merged, err = p.c.mergeVote(q.req); err != nil {
		return err
	}
	if sent != nil {
		sent()
	}
	replicas, needed := p.pl.AppendWriters(nil), votesNeeded(p.pl)
	order, usable := p.c.preferred(replicas, health.Write)
	if usable >= needed {
		order = order[:usable]
	}
	q.spare, q.votes = make([]ring.NodeID, len(order)), make(chan vote, len(order))
	for k, i := range order {
		q.spare[k] = replicas[i]
	}
	if kind == roundAccept || usable < needed { // every replica is to have the value
		q.ask(ctx, len(q.spare))
	} else {
		q.ask(ctx, needed)
	}
	err = q.count(ctx, r, needed)
	p.highest = max(p.highest, r.Highest)
	p.c.metrics.round(kind, err)
	return err
}

// ask starts a task for each of n more replicas. They go on after the round is over, until the
// deadline of ctx.
func (q *poll) ask(ctx context.Context, n int) {
	asked := q.spare[:n]
	if q.spare = q.spare[n:]; n == 0 || !q.c.tasks.start(n) {
		for _, id := range asked {
			q.votes <- vote{from: id, err: rpc.ErrNotReady}
		}
		return
	}
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline)
	var ended atomic.Int32
	task := func(id ring.NodeID, span *trace.Span) {
		defer q.c.tasks.done(1)
		v := q.fetch(ctx, id)
		endSpan(span, v.err)
		q.votes <- v
		if int(ended.Add(1)) == n {
			cancel()
		}
	}
	for _, id := range asked {
		span := trace.From(ctx).Call(roundNames[q.kind], id)
		q.c.tasks.spawn(func() { task(id, span) })
	}
}

func (q *poll) fetch(ctx context.Context, id ring.NodeID) vote {
	v := vote{from: id}
	if id == q.c.self {
		v.reply, v.err = q.req.answer(q.merged)
		return v
	}
	v.err = q.c.placed(ctx, id, opReplicate, q.req.Ref, q.req.Stamp, func() (err error) {
		v.reply, err = voteMethod.Call(ctx, q.c.opts.Peers, id, q.req)
		return err
	})
	return v
}

// count waits for a quorum of votes. It turns to the spare replicas when one does not vote, or is slow.
func (q *poll) count(ctx context.Context, r *register.Round, needed int) error {
	fail := &QuorumError{Op: opOf(&q.Change), Required: needed}
	q.voters = make([]ring.NodeID, 0, needed)
	slow := time.NewTimer(stragglersWait)
	defer slow.Stop()
	for fail.Received < needed {
		if cap(q.votes)-len(fail.Causes) < needed {
			return fail
		}
		select {
		case v := <-q.votes:
			if errors.Is(v.err, replica.ErrGone) {
				return v.err
			}
			if v.err == nil && r.Take(v.reply) {
				q.voters = append(q.voters, v.from)
				fail.Received++
				continue
			}
			fail.Causes = append(fail.Causes, ReplicaError{v.from, cmp.Or(v.err, ErrContended)})
			fail.Timeout = fail.Timeout || errors.Is(v.err, context.DeadlineExceeded)
			slow.Reset(stragglersWait)
		case <-slow.C:
			if q.mayWinLater(fail) { // which beats waiting for a replica that may hang
				return fail
			}
		case <-ctx.Done():
			fail.Timeout = true
			return fail
		}
		q.ask(ctx, len(q.spare))
	}
	return nil
}
