package coordinator

import (
	"cmp"
	"context"

	"starling/store/datatype/register"
)

// A read at an owner that has missed writes loses its confirm round. The replies to that round
// carry the later proposal, so the owner can merge and confirm it without running a prepare round,
// which would take the term away from the current writer.

// catchUp merges the later proposal into this node's replica. It returns [ErrContended] on success,
// which makes the caller start another attempt.
func (p *proposer) catchUp(ctx context.Context) error {
	q := &poll{proposer: p, req: voteRequest{Ref: p.ref, PlacementHash: p.pl.Hash}, votes: make(chan vote, 1)}
	err := q.castLocalVote(register.Request{Merge: p.missed})
	if err == nil {
		q.syncLocalVote(ctx, "catch up")
	}
	return cmp.Or(err, ErrContended)
}
