package register

import (
	"bytes"
	"slices"

	"starling/internal/invariant"
	"starling/store/object"
)

// An intent is the result of a transaction's change that has not taken effect yet. While a register
// has an intent, its value does not change or expire, and all other requests for it wait.
type intent struct {
	attempt Attempt
	// replaced is the version of the attempt's earlier intent on this key, or 0.
	replaced Ballot
	// entry joins the history if the intent is applied. Its version identifies the intent. value is
	// set only if its effect is written.
	entry entry
	value object.Sibling
}

// meet returns the result of a change that has found another attempt's intent. step may be nil.
// Between two attempts, only the older one waits, so that no cycle can form (Rosenkrantz, Stearns
// and Lewis, "System level concurrency control for distributed database systems", 1978).
func (p *Proposal) meet(step *Step) Result {
	holder := &p.state.intent.attempt
	if step != nil && !step.HoldsNothing && holder.CompareAge(&step.Attempt) < 0 {
		return p.report(Yielded)
	}
	return Result{Holder: holder}
}

// lock implements [Lock].
func (p *Proposal) lock(c *Call) Result {
	step, held := c.Step, p.state.intent
	isOwn := held != nil && held.attempt.ID == step.Attempt.ID

	switch {
	case isOwn && (step.Version == 0 || step.Version == held.replaced):
		return p.repeatLock(c, held)
	case step.Version != 0 && !p.state.holds(step):
		return p.report(Aborted)
	case held != nil && !isOwn:
		return p.meet(step)
	}

	if earlier := p.state.find(tag(c.Value.Op)); earlier != nil && earlier.effect == written {
		invariant.Rare("register: a lock finds that its transaction was applied")
		return p.repeat(c, earlier, Repeated)
	}

	r, next := p.evaluateLock(c, p.nowMS)
	in := &intent{attempt: step.Attempt, replaced: step.Version}
	in.entry = entry{effect: unchanged, version: p.nextVersion(), ms: p.nowMS}
	if next.effect == written {
		if err := p.checkGrowth(c, next); err != nil {
			r = p.report(Evaluated)
			r.Err = err
			return r
		}
		in.value, in.entry = next.value, p.entryFor(c, next.value, r.Report)
	}

	p.state.intent = in
	p.numWrites++
	p.changesState = true
	return in.complete(r)
}

// evaluateLock is like evaluateStep, but never replaces a tombstone with another. Only the anchor
// has to record such a retry.
func (p *Proposal) evaluateLock(c *Call, nowMS int64) (Result, draftWrite) {
	r, next := p.evaluateStep(c, nowMS)
	if next.effect == written && next.value.Tombstone && p.state.value.Tombstone {
		next.effect = unchanged
	}
	return r, next
}

// repeatLock returns the result of a Lock that has already left the intent in. The intent must not
// change, because a commit record may list it.
func (p *Proposal) repeatLock(c *Call, in *intent) Result {
	r, next := p.evaluateLock(c, in.entry.ms)
	writes := in.entry.effect == written

	// A script can exceed a limit in only one of its evaluations.
	if writes != (next.effect == written) || writes && !bytes.Equal(next.value.Value, in.value.Value) {
		return p.report(Aborted)
	}
	return in.complete(r)
}

// complete adds the versions of the intent to the result of its change.
func (in *intent) complete(r Result) Result {
	e := &in.entry
	if r.Progress.Intent = e.version; e.effect == written {
		r.Version, r.Fence, r.ModifiedMS = e.version, e.fence, e.ms
	}
	return r
}

// holds reports whether the register has the intent that step names.
func (s *state) holds(step *Step) bool {
	return s.intent != nil && s.intent.attempt.ID == step.Attempt.ID && s.intent.entry.version == step.Version
}

// resolve implements [Resolve].
func (p *Proposal) resolve(step *Step) {
	in := p.state.intent
	if in == nil || in.attempt.ID != step.Attempt.ID {
		return
	}

	if p.state.holds(step) && in.entry.effect == written {
		value := in.value
		if len(step.Suffix) > 0 {
			value.Value = slices.Concat(value.Value, step.Suffix)
		}
		p.install(value, in.entry)
	}
	p.unlock()
}

// unlock removes the intent.
func (p *Proposal) unlock() {
	p.state.intent = nil
	p.changesState = true
	p.expire()
}
