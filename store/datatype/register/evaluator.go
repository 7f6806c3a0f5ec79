package register

import (
	"errors"

	"starling/store/datatype/redisvalue"
	"starling/store/object"
	"starling/store/version"
)

// An Evaluator is one kind of change that depends on the register's value. The proposer evaluates
// a change again for each attempt at consensus, so the methods must have no other effects.
type Evaluator interface {
	// Evaluate returns the value or tombstone that replaces the value of d. input is the change's
	// Value. The report is valid even with one of the errors that end a change without a write.
	Evaluate(input object.Sibling, d Draft) (object.Sibling, Report, error)
	// Keep returns what the history should keep of a report. The history keeps nothing that is
	// larger than [MaxResultBytes].
	Keep(Report) []byte
	// Recall returns the report for a retry of a change that was applied, or [ErrResultLost]. kept
	// is empty if the history has kept nothing, and written is nil if the value is gone.
	Recall(kept, written []byte) (Report, error)
}

// The errors with which an [Evaluator] ends a change without a write.
var (
	ErrUnchanged = errors.New("register: nothing to change")
	ErrRejected  = errors.New("register: the condition does not hold")
	// ErrRolledBack is like ErrUnchanged, but rejects the change if it is part of a transaction.
	ErrRolledBack = errors.New("register: the program has discarded its changes")
)

// A Report holds the result that an [Evaluator] returns to the client.
type Report struct {
	// Edited is the result of an [Edit]. All other evaluators use Reply.
	Edited redisvalue.Result
	Reply  []byte
}

// A Draft is a private copy of a register's value. All changes to it are proposed as one write.
type Draft struct {
	// NowMS is the time of all reads and changes, in Unix milliseconds.
	NowMS int64
	// MaxBytes is the maximum size to which an evaluator may grow the value. Zero means no limit.
	MaxBytes int
	// Mark describes the register before any change to the draft.
	Mark Mark
	// Documents may be nil. It makes a series of Redis commands cheaper.
	Documents *redisvalue.Cache

	value     object.Sibling
	isChanged bool
}

// A Mark identifies the state of a register. Two reads with equal marks prove that the value has
// not changed between them, unless the register has no last write and may have been purged.
type Mark struct {
	// LastWrite is [Outcome.LastWrite]. An expiry is not a write, and changes only HasValue.
	LastWrite Ballot
	HasValue  bool
}

// Mark returns the mark of the register that a read has returned.
func (o *Outcome) Mark() Mark { return Mark{o.LastWrite, o.Version != 0} }

// NewDraft returns a draft of the value that a read has returned.
func NewDraft(read *Outcome, nowMS int64, maxBytes int) *Draft {
	d := &Draft{NowMS: nowMS, MaxBytes: maxBytes, Mark: read.Mark()}
	if d.value.Tombstone = true; len(read.Value.Siblings) > 0 {
		d.value = read.Value.Siblings[0]
		d.value.Dot = version.Dot{}
	}
	return d
}

// IsChanged reports whether any change has been applied to d.
func (d *Draft) IsChanged() bool { return d.isChanged }

// Replace sets the value of d to s, which may be a tombstone.
func (d *Draft) Replace(s object.Sibling) {
	s.ModifiedMS = d.NowMS
	d.value, d.isChanged = s, true
}

// Sibling returns the current value, or a tombstone if the key has none or it has expired.
func (d *Draft) Sibling() object.Sibling { return d.value }

// Apply applies c as if it were a write of its own, and ignores its condition. After an error, the
// draft is unchanged.
func (d *Draft) Apply(c Change) (Report, error) {
	value, report, err := c.evaluate(d)
	switch {
	case err == ErrUnchanged:
		return report, nil
	case err != nil:
		return report, err
	case value.Expired(d.NowMS):
		value = object.Sibling{Tombstone: true}
	}

	d.Replace(value)
	return report, nil
}

func (c *Change) evaluate(d *Draft) (object.Sibling, Report, error) {
	if c.Evaluator == nil {
		return c.Value, Report{}, nil
	}
	return c.Evaluator.Evaluate(c.Value, *d)
}

// An Interpreter runs the code of a [Program] on d. If commit is false, its changes to d are
// discarded.
type Interpreter func(code []byte, d *Draft) (reply []byte, commit bool)

// A Program is the [Evaluator] of a Redis script or transaction.
type Program struct {
	Code []byte
	// Interpret is set by the node that proposes the change.
	Interpret Interpreter
}

// Evaluate implements [Evaluator].
func (p *Program) Evaluate(_ object.Sibling, d Draft) (object.Sibling, Report, error) {
	reply, commit := p.Interpret(p.Code, &d)
	switch {
	case !commit:
		return object.Sibling{}, Report{Reply: reply}, ErrRolledBack
	case !d.isChanged:
		return object.Sibling{}, Report{Reply: reply}, ErrUnchanged
	}
	return d.value, Report{Reply: reply}, nil
}

// Keep implements [Evaluator].
func (*Program) Keep(r Report) []byte { return r.Reply }

// Recall implements [Evaluator].
func (*Program) Recall(kept, _ []byte) (Report, error) {
	if len(kept) == 0 {
		return Report{}, ErrResultLost
	}
	return Report{Reply: kept}, nil
}
