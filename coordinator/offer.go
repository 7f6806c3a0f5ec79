package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"starling/gossip/rpc"
	"starling/ring"
	"starling/store/bucket/register"
)

// An offer wins a term and has a proposal chosen in one round. See [register.Offer].

// offersPause is how long a node makes no offers after a provisional vote. A replica that gives
// such votes takes none, and would miss the writes that it must have to be verified.
const offersPause = time.Minute

func (c *Coordinator) pauseOffers() {
	c.noOffersUntil.Store(new(time.Now().Add(offersPause)))
}

// mayOffer reports whether this node and any other replica are a quorum, and an offer is likely to be taken.
func (p *proposer) mayOffer() bool {
	if votesNeeded(p.pl) != 2 || !p.c.opts.Verified(p.ref.Partition) {
		return false
	}
	if until := p.c.noOffersUntil.Load(); until != nil && time.Now().Before(*until) {
		return false
	}
	return slices.ContainsFunc(p.pl.Owners, func(id ring.NodeID) bool { return id != p.c.self && p.c.usable(id) })
}

// offer carries out the round, and returns nil if it is won.
func (p *proposer) offer(ctx context.Context, next register.Proposal) error {
	r := register.Offer(next, p.own)
	q, _ := p.newPoll(roundOffer, r)
	if err := q.castOwn(r.Promise()); err != nil {
		return err
	}
	if err := q.awaitPromise(ctx); err != nil {
		return q.end(r, err)
	}
	if !r.Promised(q.reply) {
		return q.end(r, ErrContended)
	}
	p.c.openings.unwritten.Store(false)
	return q.sendOffer(ctx, r, next)
}

// sendOffer is the part of the round that follows this node's promise.
func (q *poll) sendOffer(ctx context.Context, r *register.Round, next register.Proposal) error {
	q.ask(ctx, len(q.spare))
	err := q.count(ctx, r)
	if !refusedByAll(err, q.asked) {
		q.Sent(next)
	}
	return q.end(r, err)
}

// refusedByAll reports whether a round's error proves that none of so many replicas took the offer.
// It relies on package rpc never to deliver a request twice.
func refusedByAll(err error, asked int) bool {
	fail, ok := errors.AsType[*QuorumError](err)
	return ok && fail.Received == 0 && len(fail.Causes) == asked && !errors.Is(fail, rpc.ErrUnknown)
}

// awaitPromise waits until this node's promise is on disk. If that takes long it returns
// [ErrContended], because the next attempt can do without this disk.
func (q *poll) awaitPromise(ctx context.Context) error {
	q.syncOwn(ctx, "promise")
	slow := q.patience()
	defer slow.Stop()
	select {
	case v := <-q.votes:
		return v.err
	case <-slow.C:
		return ErrContended
	}
}

// follow has this node accept its own offer, which it may once another replica has.
func (q *poll) follow(ctx context.Context) {
	if err := q.castOwn(register.Request{Merge: q.req.Offer}); err != nil {
		q.votes <- vote{from: q.c.self, err: err}
		return
	}
	q.syncOwn(ctx, roundNames[roundAccept])
}
