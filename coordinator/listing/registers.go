package listing

import (
	"context"

	"golang.org/x/sync/errgroup"

	"starling/coordinator"
	"starling/internal/invariant"
	"starling/ring"
	"starling/store/datatype/register"
	"starling/store/object"
)

// A replica of a linearizable key can hold a write that never takes effect, or the intent of a
// transaction that already has. A listing therefore shows a row as it is only if the owners'
// replies would also confirm it in a read. It reads any other key by consensus, or leaves it out of
// a partial page if its partition lacks a quorum.

// concurrentDecisions limits the keys that a round reads by consensus at a time.
const concurrentDecisions = 32

// forRegisters returns req with the quorum that a linearizable bucket needs. As for a single key,
// a request cannot choose a weaker guarantee.
func (req Request) forRegisters() Request {
	if req.Consistency.Level != coordinator.LevelAll {
		req.Consistency.Level = coordinator.LevelQuorum
	}

	req.Consistency.R = 0
	return req
}

// isSettled reports whether a register has no promise above its proposal, and no part in a
// transaction.
func isSettled(o object.Object) bool {
	b := register.BallotsOf(o.Vector)
	return b.Backs(b.Accepted) && !o.IsPending()
}

// isChosen reports whether a quorum has returned the merged register e, and backs it.
func (rd *round) isChosen(e object.Entry, responses []ownerRow) bool {
	return isSettled(e.Object) && rd.isOnQuorum(e, responses, (*ring.View).ConsensusQuorum)
}

// decideUnchosen reads the registers of a round that are not known to be chosen, and sets
// rd.decided.
func (rd *round) decideUnchosen(ctx context.Context) error {
	var keys []string
	for e, responses := range rd.merged() {
		// If no owner of a quorum has accepted a proposal, none has been chosen.
		if len(e.Object.Siblings) == 0 || !e.Object.IsRegister() || rd.isChosen(e, responses) {
			continue
		}

		if rd.decided == nil {
			rd.decided = map[string]object.Object{}
		}
		rd.decided[e.Ref.Key] = object.Object{}
		if p := rd.partOf(e.Ref.Key); !rd.allowsPartial || p != nil && p.tally.Progress().IsMet() {
			keys = append(keys, e.Ref.Key)
		}
	}
	if len(keys) == 0 {
		return nil
	}

	invariant.Rare("listing: a register is read by consensus")
	c, read := rd.l.c, register.Change{}
	read.If.NoneMatch.Any = !rd.req.Values // The condition omits the value.

	values := make([]object.Object, len(keys))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(c.Options.Admission.Parallelism(concurrentDecisions))
	for i, key := range keys {
		reads.Go(func() error {
			d, err := c.Decide(ctx, rd.req.Bucket, key, read)
			values[i] = d.Value
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return err
	}

	for i, key := range keys {
		rd.decided[key] = values[i]
	}
	return nil
}
