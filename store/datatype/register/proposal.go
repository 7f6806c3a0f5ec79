package register

import (
	"bytes"
	"cmp"
	"slices"

	"starling/internal/invariant"
	"starling/store/object"
)

// A Proposal is the result of applying a series of changes to a base state.
type Proposal struct {
	// HistoryLimit, unless 0, replaces the limits on each list of the history, so that tests can
	// make a register forget. It must be at most [MaxHistory].
	HistoryLimit int
	// Epoch is the epoch in which the proposal's round runs. Only steps of transactions use it.
	Epoch uint64

	state state
	nowMS int64
	// first is the version of the first write.
	first                 Ballot
	numWrites, numEntries int
	changesState          bool
	hasBase               bool
}

// NewProposal returns a proposal that has no changes yet. base is a stored register, first is the
// lowest ballot that the proposal may use, and nowMS is in Unix milliseconds. NewProposal returns
// [ErrMalformed] if base cannot be decoded.
func NewProposal(base object.Object, first Ballot, nowMS int64) (*Proposal, error) {
	s, err := stateOf(base)
	if err != nil {
		return nil, err
	}

	p := &Proposal{state: s, nowMS: nowMS, first: first, hasBase: len(base.Siblings) > 0}
	p.expire()
	return p, nil
}

// expire treats expiry as a delete that goes through consensus, so that a slower clock cannot bring
// the value back. A value does not expire while an intent depends on it.
func (p *Proposal) expire() {
	if s := &p.state; s.intent == nil && s.value.Expired(p.nowMS) {
		s.value = object.Sibling{Tombstone: true, ContentType: expiredType}
		p.changesState = true
	}
}

// Ballot returns the ballot of p, which is the version of its last write if it has one.
func (p *Proposal) Ballot() Ballot { return p.first + Ballot(max(p.numWrites-1, 0)) }

// ChangesState reports whether p differs from its base. If it does not, a [Confirm] round can
// replace the [Accept] round.
func (p *Proposal) ChangesState() bool { return p.changesState }

// IsFull reports whether p has used the last step of its term. Apply must not be called then.
func (p *Proposal) IsFull() bool {
	_, hasNextStep := p.Ballot().NextStep()
	return p.numWrites > 0 && !hasNextStep
}

// Apply applies a change after all earlier changes of p. A change that fails leaves the value as it
// was, and so affects no other change.
func (p *Proposal) Apply(c *Call) Result {
	s := &p.state
	switch {
	case c.Step != nil:
		return p.applyStep(c)
	case s.intent != nil:
		return p.meet(nil)
	case c.Reads():
		return Result{Outcome: s.read(c.If.NoneMatch)}
	}

	r := Result{Outcome: s.current().outcome()}
	if r.Err = s.decodeOlder(); r.Err != nil {
		return r
	}

	// An inherited proposal may still be chosen until a later one is, so a Confirm is not enough.
	p.changesState = p.changesState || len(c.Inherited) > 0

	earlier := s.find(tag(c.Value.Op))
	if earlier != nil && earlier.effect == written {
		return p.repeatWrite(c, earlier)
	}
	if earlier == nil {
		if r.Err = c.mayBeForgotten(&s.history); r.Err != nil {
			return r
		}
	}

	next := p.evaluate(c, &r, p.nowMS)
	if earlier == nil {
		if err := p.checkGrowth(c, next); err != nil {
			return Result{Outcome: s.current().outcome(), Err: err}
		}
	}

	switch {
	case earlier != nil:
		invariant.Rare("register: an attempt finds that its call has ended without a write")
		if next.effect == written {
			r = p.repeatNoWrite(earlier)
		}
	case next.effect == written:
		p.write(c, next.value, &r)
	case c.isRetry():
		// Record the outcome, so that another attempt cannot succeed later.
		p.record(c, entry{effect: next.effect})
	}

	return r
}

func (p *Proposal) nextVersion() Ballot { return p.first + Ballot(p.numWrites) }

// A draftWrite is what a change would do. value is valid only if the effect is written.
type draftWrite struct {
	value  object.Sibling
	effect effect
}

// evaluate returns what the change would do at the given time, and sets its results in r. It does
// not modify p.
func (p *Proposal) evaluate(c *Call, r *Result, nowMS int64) draftWrite {
	if !c.If.Holds(p.state.current().version) {
		r.Rejected = true
		return draftWrite{effect: rejected}
	}

	d := Draft{NowMS: nowMS, MaxBytes: c.MaxBytes, Mark: p.state.mark(), value: p.state.value}
	value, report, err := c.evaluate(&d)
	r.Report = report
	if err == nil && c.CheckValue != nil {
		err = c.CheckValue(p.state.value, value)
	}

	switch {
	case err == ErrRejected, err == ErrRolledBack && c.Step != nil:
		r.Rejected = true
		return draftWrite{effect: rejected}
	case err == ErrUnchanged, err == ErrRolledBack:
	case err != nil:
		r.Err = err
	case !value.Tombstone || !p.state.value.Tombstone || c.isRetry():
		return draftWrite{value, written}
	}
	return draftWrite{effect: unchanged}
}

// checkGrowth calls [Call.CheckGrowth] if the change would be recorded, and has not passed that
// check in an earlier proposal.
func (p *Proposal) checkGrowth(c *Call, next draftWrite) error {
	if c.CheckGrowth == nil || next.effect != written && !c.isRetry() || c.MaybeApplied() || len(c.Inherited) > 0 {
		return nil
	}

	var old object.Object
	if p.hasBase || p.numEntries > 0 {
		old.Siblings = []object.Sibling{p.state.value}
	}

	numEntries := p.state.writes.count
	if next.effect != written {
		next.value, numEntries = p.state.value, len(p.state.noWrites)
	}
	return c.CheckGrowth(old, object.Object{Siblings: []object.Sibling{next.value}}, numEntries < MaxHistory)
}

// repeatWrite returns the result of a call that the entry e has already applied.
func (p *Proposal) repeatWrite(c *Call, e *entry) Result {
	r := Result{Outcome: e.outcome()}
	if c.Complete(&r.Outcome) || slices.Contains(c.Inherited, e.version) || c.Evaluator == nil {
		return r
	}

	var written []byte
	if e.version == p.state.current().version {
		written = p.state.value.Value
	}
	r.Report, r.Err = c.Evaluator.Recall(e.result, written)
	return r
}

// repeatNoWrite returns the result of a change that would write now, although its call has ended
// with the entry e.
func (p *Proposal) repeatNoWrite(e *entry) Result {
	r := Result{Outcome: p.state.current().outcome()}
	if r.Rejected = e.effect == rejected; !r.Rejected {
		r.Err = ErrCallEnded
	}
	return r
}

// write replaces the value, and completes r.
func (p *Proposal) write(c *Call, value object.Sibling, r *Result) {
	e := p.entryFor(c, value, r.Report)
	p.install(value, e)
	p.numWrites++

	r.Version, r.Fence, r.ModifiedMS = e.version, e.fence, e.ms
	r.Wrote = true
}

// entryFor returns the entry of a write that takes the next version.
func (p *Proposal) entryFor(c *Call, value object.Sibling, report Report) entry {
	s := &p.state
	e := c.identify(entry{version: p.nextVersion(), fence: p.nextVersion(), ms: p.nowMS})
	if c.Evaluator != nil && c.Value.Attempt != object.AttemptOnly { // Only a retry needs the report.
		if kept := c.Evaluator.Keep(report); len(kept) <= MaxResultBytes {
			e.result = kept
		}
	}
	if !s.value.Tombstone && !value.Tombstone && bytes.Equal(s.value.Value, value.Value) {
		e.fence = s.current().fence
	}
	return e
}

// install makes value, which the write e has produced, the register's value.
func (p *Proposal) install(value object.Sibling, e entry) {
	value.Op = object.OpID{}
	value.Attempt = object.AttemptOnly
	value.ModifiedMS = e.ms
	if value.Expired(e.ms) {
		value = object.Sibling{Tombstone: true}
	}

	p.state.value = value
	p.addEntry(e)
}

// identify returns e as an entry of c.
func (c *Call) identify(e entry) entry {
	e.op, e.stampMS, e.isEstimated = tag(c.Value.Op), c.StampMS, c.IsEstimated
	return e
}

// record adds e to the history as the entry of c.
func (p *Proposal) record(c *Call, e entry) { p.addEntry(c.identify(e)) }

func (p *Proposal) addEntry(e entry) {
	p.state.add(e, cmp.Or(p.HistoryLimit, MaxHistory))
	p.numEntries++
	p.changesState = true
}

// finish returns the state to propose.
func (p *Proposal) finish() *state {
	s := &p.state
	s.trim(p.nowMS, p.numEntries, cmp.Or(p.HistoryLimit, maxOlder))

	if p.changesState && s.value.Tombstone {
		// Give the tombstone a new timestamp. This delays its purge, which would discard the
		// history.
		s.value.ModifiedMS = p.nowMS
	}
	return s
}
