package register

import (
	"cmp"

	"starling/ring"
)

// This file declares the steps of a transaction. Each step is an ordinary change of one register.
// intent.go and commit.go apply them, and docs/design/transactions.md has the protocol.

// MaxTransactionKeys is the largest number of intents in one commit record.
const MaxTransactionKeys = 1024

// A Key names a register. Bucket is a stored name.
type Key struct{ Bucket, Name string }

// An Attempt is one try at a transaction. It commits at most once, and only at its anchor.
type Attempt struct {
	ID          uint64
	Coordinator ring.NodeID
	Anchor      Key
	// The attempt can commit only in Epoch, and only while StampMS is above the anchor's barrier.
	Epoch   uint64
	StampMS int64
	// BeganMS and Call are the same in all attempts of a transaction, and determine its age.
	BeganMS int64
	Call    uint64
	// DueMS is the time from which a waiting request may abort the attempt although it is running.
	DueMS int64
}

// CompareAge orders attempts from the oldest to the youngest.
func (a *Attempt) CompareAge(b *Attempt) int {
	return cmp.Or(cmp.Compare(a.BeganMS, b.BeganMS), cmp.Compare(a.Call, b.Call), cmp.Compare(a.ID, b.ID))
}

// An IntentRef identifies one intent. A key never has two intents with the same version.
type IntentRef struct {
	Key     Key
	Version Ballot
}

// An Action is a kind of [Step]. The values are part of the wire format.
type Action uint8

// The actions. Lock and Resolve apply to any key of a transaction, and the others to its anchor.
const (
	// Lock evaluates the change, and stores its result as an intent. It leaves an intent even if
	// the change fails or writes nothing, so that all results of an attempt hold at one instant.
	Lock Action = iota + 1
	// Resolve ends the attempt's intent, if the key has one.
	Resolve
	// Commit applies the change and stores a commit record, unless the change fails.
	Commit
	// Refuse evaluates the change without applying it. If the attempt is a retry, Refuse also ends
	// the call, so that no other attempt can commit.
	Refuse
	// Peek evaluates the change without applying it.
	Peek
	// Inquire returns the attempt's commit record, and keeps the attempt from committing later.
	Inquire
	// Forget only removes the commit records in [Step.Finished].
	Forget
)

// A Step makes a [Change] a part of a transaction. It must not be modified once it is submitted.
type Step struct {
	Action  Action
	Attempt Attempt

	// IsCheck discards the value that the change would write. WantsValue adds the key's current
	// value to the outcome, as for a read, and OmitsBytes then leaves out its bytes.
	IsCheck, WantsValue, OmitsBytes bool
	// HoldsNothing is true if the attempt has no intent elsewhere. It may then wait for an older
	// attempt, because no deadlock can include it.
	HoldsNothing bool
	// Version is the attempt's intent that a Lock or a Commit replaces, or that a Resolve applies.
	// A Resolve discards an intent with any other version.
	Version Ballot
	// Suffix is appended to the value that a Resolve applies.
	Suffix []byte

	// Intents lists the intents on the other keys of a Commit.
	Intents []IntentRef
	// HasCopies is true if the same step may also be on its way to another proposer.
	HasCopies bool
	// Finished lists attempts whose intents are all gone. A successful Commit and a Forget remove
	// their commit records.
	Finished []uint64
}

// IsCleanup reports whether s only finishes a transaction. Such a step never waits for an intent,
// and neither a quota nor the suspension of its bucket may stop it. s may be nil.
func (s *Step) IsCleanup() bool {
	return s != nil && (s.Action == Resolve || s.Action == Inquire || s.Action == Forget)
}

// Unlocks reports whether s may remove the key's intent. s may be nil.
func (s *Step) Unlocks() bool {
	return s != nil && (s.Action == Resolve || s.Action == Commit && s.Version != 0)
}

// A Status is the kind of a [Progress]. The values are part of the wire format.
type Status uint8

// The statuses.
const (
	// Evaluated means that the outcome describes the step's change. Nothing has been committed.
	Evaluated Status = iota
	// Committed means that this attempt has committed.
	Committed
	// Repeated means that the call has been applied before. The outcome describes the earlier
	// write, as far as the history has kept it.
	Repeated
	// Yielded means that an older attempt holds the key. This attempt must release its keys.
	Yielded
	// Aborted means that the attempt cannot commit, and its results are void.
	Aborted
	// Premature means that the anchor has not reached the attempt's epoch. The step has had no
	// effect, and should be sent again.
	Premature
)

// Progress is the part of an [Outcome] that only a step has.
type Progress struct {
	Status Status
	// Intent is the version of the intent that a Lock has left, or 0.
	Intent Ballot
	// Intents is the commit record that an Inquire has found.
	Intents []IntentRef
	// Epoch and BarrierMS are the anchor's. A new attempt needs that epoch, and a higher stamp.
	Epoch     uint64
	BarrierMS int64
	// HadCopies is true if another copy of the step may have committed the attempt, even though
	// the anchor no longer has its record.
	HadCopies bool
}

// applyStep is [Proposal.Apply] for a step.
func (p *Proposal) applyStep(c *Call) (r Result) {
	if r.Err = p.state.decodeOlder(); r.Err != nil {
		return r
	}

	switch step := c.Step; {
	case step.Action == Lock:
		return p.lock(c)
	case step.Action == Resolve:
		p.resolve(step)
	case step.Action == Forget:
		p.forget(step.Finished)
	case p.Epoch < step.Attempt.Epoch:
		// A barrier from an earlier epoch could be purged while the attempt can still commit.
		r = p.report(Premature)
		r.Progress.HadCopies = c.hasCopies()
		return r
	case step.Action == Inquire:
		return p.inquire(&step.Attempt)
	default:
		return p.conclude(c)
	}

	return p.report(Evaluated)
}

// report returns the result of a step that has not evaluated its change.
func (p *Proposal) report(s Status) Result {
	return Result{Progress: &Progress{Status: s, Epoch: p.Epoch, BarrierMS: p.state.barrierMS}}
}

// evaluateStep is [Proposal.evaluate] for a step.
func (p *Proposal) evaluateStep(c *Call, nowMS int64) (r Result, next draftWrite) {
	r = p.report(Evaluated)
	progress := r.Progress
	if r.Outcome = p.state.current().outcome(); c.Step.WantsValue {
		r.Outcome = p.state.read(Match{Any: c.Step.OmitsBytes})
	}
	r.Progress = progress

	next = p.evaluate(c, &r, nowMS)
	if c.Step.IsCheck && next.effect == written {
		next.effect, r.Report = unchanged, Report{}
	}
	return r, next
}

// repeat returns the result of a step whose call has been applied with the entry e.
func (p *Proposal) repeat(c *Call, e *entry, s Status) (r Result) {
	switch {
	case e == nil:
		r.Err = ErrResultLost
	case e.effect == written:
		r = p.repeatWrite(c, e)
	case c.Evaluator != nil && !c.Step.IsCheck:
		r.Report, r.Err = c.Evaluator.Recall(nil, nil)
	}

	r.Progress = p.report(s).Progress
	return r
}
