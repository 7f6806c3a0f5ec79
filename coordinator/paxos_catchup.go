package coordinator

import (
	"cmp"
	"context"

	"starling/store/datatype/register"
)

// A read of a linearizable key fails to confirm its value if the coordinating owner has missed
// writes. The other replicas include their newer proposal in their replies, so the owner can merge
// it and confirm it instead. This avoids a prepare round, which would preempt the ballot of the
// node that is currently writing the key.

// catchUp merges the newer proposal returned by another replica into the local replica. On success
// it returns [ErrContended], which makes the caller retry.
func (p *proposer) catchUp(ctx context.Context) error {
	q := &poll{proposer: p, req: voteRequest{Ref: p.ref, PlacementHash: p.pl.Hash}, votes: make(chan vote, 1)}
	err := q.castLocalVote(register.Request{Merge: p.missed})
	if err == nil {
		q.syncLocalVote(ctx, "catch up")
	}
	return cmp.Or(err, ErrContended)
}
