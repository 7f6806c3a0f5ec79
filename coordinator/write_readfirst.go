package coordinator

import (
	"context"

	"starling/store/datatype"
)

// readFirstProtocol executes a write that computes its value from the old value. The owner reads
// the key from a quorum, so that the write builds on every acknowledged write. It takes two rounds;
// see "Why an edit takes two rounds" in docs/design/redis.md.
type readFirstProtocol struct{}

// begin does nothing, because the owner reads.
func (readFirstProtocol) begin(_ context.Context, _ *Coordinator, w Write, _ datatype.Plan) (Write, *PutResult, error) {
	return w, nil, nil
}

// runAtOwner lets the write share the steps of runAlone with other writes that wait for its key.
func (r readFirstProtocol) runAtOwner(ctx context.Context, a *attempt) (PutResult, error) {
	return a.combine(ctx, r)
}

// runAlone reads the key, applies the write to the result, and replicates it.
func (r readFirstProtocol) runAlone(ctx context.Context, a *attempt) (PutResult, error) {
	if err := r.read(ctx, a); err != nil {
		return PutResult{}, err
	}

	rows := a.c.opts.Admission.Hold()
	defer rows.Release()
	rows.Add(a.prior.Size())

	p := a.newPut()
	return p.run(ctx, p.apply)
}

// read reads the key into a.prior.
func (readFirstProtocol) read(ctx context.Context, a *attempt, _ ...*attempt) error {
	res, err := a.readBefore(ctx, a.plan.Read, nil)
	a.prior, a.priorOnWriteQuorum = res.Object, res.onWriteQuorum
	return err
}

// runAtFallback stores the client's value like a blind write. A plan allows a fallback only if the
// write replaces the whole value.
func (readFirstProtocol) runAtFallback(ctx context.Context, a *attempt) (PutResult, error) {
	return blindProtocol{}.runAtFallback(ctx, a)
}
