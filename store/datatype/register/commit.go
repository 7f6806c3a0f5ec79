package register

import (
	"slices"

	"starling/internal/invariant"
)

// maxRecordedIntents limits the intents in all commit records of one register, because the records
// travel with every Accept round.
const maxRecordedIntents = 4 * MaxTransactionKeys

// A commitRecord says that an attempt has committed. It stays at the anchor until all of the
// attempt's intents are gone.
type commitRecord struct {
	// attempt has only its ID, Epoch and StampMS.
	attempt Attempt
	ms      int64
	intents []IntentRef
}

func (s *state) recordOf(id uint64) *commitRecord {
	if i := slices.IndexFunc(s.records, func(r commitRecord) bool { return r.attempt.ID == id }); i >= 0 {
		return &s.records[i]
	}
	return nil
}

// hasCopies reports whether another message or proposal may contain the call's step.
func (c *Call) hasCopies() bool { return c.Step.HasCopies || len(c.Inherited) > 0 || c.MaybeApplied() }

// conclude implements [Commit], [Refuse] and [Peek].
func (p *Proposal) conclude(c *Call) Result {
	hasCopies := c.hasCopies()
	r := p.tryToCommit(c)
	if r.Holder != nil {
		return r
	}

	// The coordinator will discard the intents, or have the commit record removed. No copy of this
	// step may commit after that.
	if hasCopies {
		p.bar(&c.Step.Attempt)
		r.Progress.BarrierMS, r.Progress.HadCopies = p.state.barrierMS, true
	}
	return r
}

func (p *Proposal) tryToCommit(c *Call) Result {
	s, step := &p.state, c.Step
	earlier := s.find(tag(c.Value.Op))

	switch {
	case s.recordOf(step.Attempt.ID) != nil:
		invariant.Rare("register: a commit finds its own record")
		return p.repeat(c, earlier, Committed)
	case p.Epoch != step.Attempt.Epoch, step.Attempt.StampMS <= s.barrierMS, step.Version != 0 && !s.holds(step):
		return p.report(Aborted)
	case s.intent != nil && step.Version == 0:
		return p.meet(step)
	case earlier != nil && (earlier.effect == written || earlier.effect == committed):
		return p.repeat(c, earlier, Repeated)
	}

	r, next := p.evaluateStep(c, p.nowMS)
	if step.Action == Peek {
		return r
	}

	var err error
	switch mayCommit := step.Action == Commit && !r.Rejected && r.Err == nil; {
	case earlier != nil && mayCommit:
		progress := r.Progress
		r = p.repeatNoWrite(earlier)
		r.Progress = progress
	case earlier != nil:
	case mayCommit:
		err = p.commit(c, next, &r)
	default:
		err = p.refuse(c, next, r.Err != nil)
	}

	if err != nil {
		r = p.report(Evaluated)
		r.Err = err
	}
	return r
}

// commit applies the anchor's change, which has succeeded, and completes r.
func (p *Proposal) commit(c *Call, next draftWrite, r *Result) error {
	s, step := &p.state, c.Step
	if err := p.checkRecordable(c, next); err != nil {
		return err
	}

	p.forget(step.Finished)
	numIntents := len(step.Intents)
	for i := range s.records {
		numIntents += len(s.records[i].intents)
	}
	if numIntents > maxRecordedIntents {
		*r = p.report(Aborted)
		return nil
	}

	if next.effect == written {
		p.write(c, next.value, r)
	} else {
		p.record(c, entry{effect: committed})
	}

	if a := &step.Attempt; len(step.Intents) > 0 {
		short := Attempt{ID: a.ID, Epoch: a.Epoch, StampMS: a.StampMS}
		s.records = append(s.records, commitRecord{short, p.nowMS, step.Intents})
	}
	if step.Version != 0 {
		p.unlock()
	}

	r.Wrote, r.Progress.Status = true, Committed
	return nil
}

// refuse ends a call without a commit.
func (p *Proposal) refuse(c *Call, next draftWrite, hasFailed bool) error {
	if next.effect = rejected; hasFailed {
		next.effect = unchanged
	}

	err := p.checkRecordable(c, next)
	if err == nil && c.isRetry() {
		p.record(c, entry{effect: next.effect})
	}
	return err
}

// checkRecordable returns an error if a call without an entry must not get one.
func (p *Proposal) checkRecordable(c *Call, next draftWrite) error {
	if err := c.mayBeForgotten(&p.state.history); err != nil {
		return err
	}
	return p.checkGrowth(c, next)
}

// inquire implements [Inquire].
func (p *Proposal) inquire(a *Attempt) Result {
	p.bar(a)

	record := p.state.recordOf(a.ID)
	if record == nil {
		return p.report(Aborted)
	}

	r := p.report(Committed)
	r.Progress.Intents = record.intents
	return r
}

// bar keeps a from committing in any later proposal. It also bars the other attempts with the same
// or a lower stamp, which then start again. That is rare, because only faults raise the barrier.
func (p *Proposal) bar(a *Attempt) {
	if a.StampMS > p.state.barrierMS {
		p.state.barrierMS, p.changesState = a.StampMS, true
	}
}

// forget removes the commit records of the given attempts.
func (p *Proposal) forget(ids []uint64) {
	s := &p.state
	before := len(s.records)
	s.records = slices.DeleteFunc(s.records, func(r commitRecord) bool { return slices.Contains(ids, r.attempt.ID) })
	p.changesState = p.changesState || len(s.records) < before
}
