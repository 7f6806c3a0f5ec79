package transaction

import (
	"context"
	"errors"
	"slices"
	"time"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/internal/invariant"
	"starling/ring"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
)

// Any node can finish an attempt, because only its anchor stores the outcome. A request that waits
// for an intent does so, and so do the search for due keys and the drop of a bucket.

// Unblock implements [paxos.Options.Unblock].
func (s *Service) Unblock(ctx context.Context, ref object.Ref, holder register.Attempt) error {
	if s.NowMS() < holder.DueMS && s.isRunning(ctx, &holder) {
		return nil
	}

	// The attempt may have ended normally just now. An inquiry would then abort others in vain.
	o, err := s.Replica.Get(ref)
	if current := register.PendingOf(o).Holder; err != nil || current == nil || current.ID != holder.ID {
		return err
	}

	invariant.Rare("transaction: a waiting request resolves an intent")
	listed, err := s.inquire(ctx, holder)
	if err != nil {
		return err
	}

	intent := register.IntentRef{Key: register.Key{Bucket: ref.Bucket, Name: ref.Key}}
	if i := slices.IndexFunc(listed, func(r register.IntentRef) bool { return r.Key == intent.Key }); i >= 0 {
		intent = listed[i]
	}
	return s.resolveAll(ctx, holder, []register.IntentRef{intent})
}

// isRunning reports whether the coordinator of a responds, and is still working on a. A wrong
// answer costs only time.
func (s *Service) isRunning(ctx context.Context, a *register.Attempt) bool {
	if a.Coordinator == s.Self {
		isRunning, _ := s.handleIsRunning(ctx, a.ID)
		return isRunning
	}

	patience := s.Health.Patience([]ring.NodeID{a.Coordinator})
	ctx, cancel := context.WithTimeout(ctx, s.Health.Distance(a.Coordinator)+patience)
	defer cancel()

	isRunning, err := isRunningMethod.Call(ctx, s.Options.Peers, a.Coordinator, a.ID)
	return err == nil && isRunning
}

func (s *Service) handleIsRunning(_ context.Context, id uint64) (bool, error) {
	_, isRunning := s.running.Load(id)
	return isRunning, nil
}

func cleanupRequest(key register.Key, step *register.Step) paxos.Request {
	return paxos.Request{Ref: refOf(key), Change: register.Change{Step: step, IgnoresQuota: true}}
}

// inquire returns the intents that the commit record of a lists. No other intent of a will ever be
// applied.
func (s *Service) inquire(ctx context.Context, a register.Attempt) ([]register.IntentRef, error) {
	d, err := s.decideAtAnchor(ctx, cleanupRequest(a.Anchor, &register.Step{Action: register.Inquire, Attempt: a}))
	switch {
	case errors.Is(err, replica.ErrGone): // The drop has resolved the intents of committed attempts.
		return nil, nil
	case err != nil:
		return nil, err
	case d.Progress.Status == register.Committed:
		s.recoveries.WithLabelValues("committed").Inc()
	default:
		s.recoveries.WithLabelValues("aborted").Inc()
	}
	return d.Progress.Intents, nil
}

// cleanUp executes a Resolve or a Forget step. A dropped bucket leaves nothing to do.
func (s *Service) cleanUp(ctx context.Context, key register.Key, step *register.Step) error {
	if _, err := s.opts.Decide(ctx, cleanupRequest(key, step)); !errors.Is(err, replica.ErrGone) {
		return err
	}
	return nil
}

// resolveAll applies the given intents of a, and discards any other that a has on their keys. One
// unavailable key does not keep it from resolving the others.
func (s *Service) resolveAll(ctx context.Context, a register.Attempt, intents []register.IntentRef) error {
	errs := make([]error, len(intents))
	_ = s.forEach(len(intents), func(i int) error { // No call returns an error.
		step := &register.Step{Action: register.Resolve, Attempt: a, Version: intents[i].Version}
		errs[i] = s.cleanUp(ctx, intents[i].Key, step)
		return nil
	})

	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return errs[i]
	}
	return nil
}

// unlisted returns references that make resolveAll discard the intents on the given keys.
func unlisted(keys []register.Key) []register.IntentRef {
	refs := make([]register.IntentRef, len(keys))
	for i, key := range keys {
		refs[i].Key = key
	}
	return refs
}

// finish completes a if it has committed, and otherwise discards its intents on the given keys.
func (s *Service) finish(ctx context.Context, a register.Attempt, locked []register.Key) error {
	listed, err := s.inquire(ctx, a)
	switch {
	case err != nil:
		return err
	case len(listed) == 0:
		return s.resolveAll(ctx, a, unlisted(locked))
	}

	if err := s.resolveAll(ctx, a, listed); err != nil {
		return err
	}
	return s.forget(ctx, a.Anchor, []uint64{a.ID})
}

// finishCommitted finishes the attempts that have committed before the given time, according to
// this node's replica of their anchor.
func (s *Service) finishCommitted(ctx context.Context, anchor object.Ref, beforeMS int64) error {
	o, err := s.Replica.Get(anchor)
	if err != nil {
		return err
	}

	due := slices.DeleteFunc(register.PendingOf(o).Committed, func(a register.Attempt) bool {
		return a.DueMS >= beforeMS
	})

	errs := make([]error, len(due))
	_ = s.forEach(len(due), func(i int) error { // No call returns an error.
		due[i].Anchor = register.Key{Bucket: anchor.Bucket, Name: anchor.Key}
		errs[i] = s.finish(ctx, due[i], nil)
		return nil
	})
	return errors.Join(errs...)
}

// abandonedAfter is the age at which a commit record no longer waits for its coordinator.
const abandonedAfter = time.Second

// Tidy does the work that is due on a register of which this node has a replica. It finishes
// abandoned transactions, and deletes an expired value.
func (s *Service) Tidy(ctx context.Context, ref object.Ref) error {
	finishErr := s.finishCommitted(ctx, ref, s.NowMS()-abandonedAfter.Milliseconds())

	// A read resolves an abandoned intent, and proposes the delete of an expired value.
	_, err := s.opts.Decide(ctx, paxos.Request{Ref: ref, Change: register.Change{If: register.Unchanged(0)}})
	return errors.Join(finishErr, err)
}

// Drain makes a member finish the committed attempts whose anchors it stores in a bucket. The
// bucket must be suspended, so that no further attempt commits there. Dropping it without this step
// could leave a transaction half applied in other buckets.
func (s *Service) Drain(ctx context.Context, member ring.NodeID, bucket string) (err error) {
	if member == s.Self {
		_, err = s.handleDrain(ctx, bucket)
	} else {
		_, err = drainMethod.Call(ctx, s.Options.Peers, member, bucket)
	}
	return err
}

func (s *Service) handleDrain(ctx context.Context, bucket string) (none struct{}, _ error) {
	// An inquiry can reveal records that this replica had missed, hence the second pass.
	for range 2 {
		beforeMS := s.NowMS() + route.MaxClockSkew.Milliseconds()
		refs, err := s.Replica.DueRegisters(bucket, beforeMS)
		if err != nil {
			return none, err
		}

		err = s.forEach(len(refs), func(i int) error { return s.finishCommitted(ctx, refs[i], beforeMS) })
		if err != nil && !errors.Is(err, route.ErrInDoubt) { // A bucket with lost keys can be dropped.
			return none, err
		}
	}
	return none, nil
}
