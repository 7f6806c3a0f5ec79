package register

import (
	"errors"
	"slices"

	"starling/internal/invariant"
	"starling/store/object"
)

// The errors of an attempt that has found an earlier attempt of its call, or cannot rule one out.
// The attempt itself has changed nothing.
var (
	// ErrForgotten means that the register no longer knows whether the call was applied.
	ErrForgotten = errors.New("register: the outcome of an earlier attempt is no longer known")
	// ErrResultLost means that the call was applied, but its result was too large to be kept.
	ErrResultLost = errors.New("register: the write was applied, but its result is no longer known")
	// ErrCallEnded means that the call has ended without a write, and can never be applied.
	ErrCallEnded = errors.New("register: an earlier attempt has ended the call without a write")
)

// MaxVersions is the maximum number of versions in a [Match].
const MaxVersions = 64

// A Match matches either any value or the values with the given versions. It never matches an
// absent key.
type Match struct {
	Any      bool
	Versions []Ballot
}

func (m Match) isSet() bool { return m.Any || len(m.Versions) > 0 }

func (m Match) has(version Ballot) bool {
	return version != 0 && (m.Any || slices.Contains(m.Versions, version))
}

// Condition holds the If-Match and If-None-Match preconditions of RFC 9110. The zero Condition is
// always satisfied.
type Condition struct{ Match, NoneMatch Match }

// Unchanged returns the condition that a key has the given version or, if version is 0, that it has
// no value.
func Unchanged(version Ballot) Condition {
	if version == 0 {
		return Condition{NoneMatch: Match{Any: true}}
	}
	return Condition{Match: Match{Versions: []Ballot{version}}}
}

// IsSet reports whether c imposes any condition.
func (c Condition) IsSet() bool { return c.Match.isSet() || c.NoneMatch.isSet() }

// Holds reports whether a key with the given version satisfies c. Version 0 denotes a key without a
// value.
func (c Condition) Holds(version Ballot) bool {
	return (!c.Match.isSet() || c.Match.has(version)) && !c.NoneMatch.has(version)
}

// A Change is a client's operation on a register. The zero Change is a read. A read omits the bytes
// of a value that is in If.NoneMatch.
type Change struct {
	// Value is the new value or a tombstone. Its Op identifies the call and must not be zero. If
	// its Attempt is [object.AttemptRetry], another attempt may have been applied or may still be
	// in flight.
	Value object.Sibling
	If    Condition
	// Evaluator, unless nil, computes the new value from the old one and from Value.
	Evaluator Evaluator `rpc:"-"`

	// StampMS is about when the call began, in Unix milliseconds. It is the same in all attempts,
	// unless IsEstimated is true in all of them. See "Retries" in the package documentation.
	StampMS     int64
	IsEstimated bool
	// Inherited lists the versions with which earlier proposers have sent this attempt, oldest
	// first. It has at most [MaxVersions] elements. See [Call.Delegate].
	Inherited []Ballot

	// IgnoresQuota tells the proposer not to set [Call.CheckGrowth].
	IgnoresQuota bool
	// Step, unless nil, makes the change a step of a transaction. Value.Op then identifies the
	// whole transaction, and is zero in a cleanup step.
	Step *Step
}

// Reads reports whether c is a read.
func (c *Change) Reads() bool { return c.Value.Op.IsZero() && c.Step == nil }

func (c *Change) isRetry() bool { return c.Value.Attempt == object.AttemptRetry }

// Outcome is the result of a [Change].
type Outcome struct {
	// Rejected is true if the condition did not hold.
	Rejected bool
	// Version is the version of the written value or, if nothing was written, of the current value.
	// Fence is a fencing token: the version at which the value's bytes last changed, so renewing a
	// lease preserves it. Both are 0 if there is no value. ModifiedMS is in Unix milliseconds.
	Version, Fence Ballot
	ModifiedMS     int64
	// Value is the result of a read. It is either empty or has one sibling, whose dot is the
	// version.
	Value object.Object
	Report
	// LastWrite is set by a read. It is the version of the key's last write, even if that write was
	// a delete or has expired, and 0 if the key was never written or has been purged.
	LastWrite Ballot
	// HasExpired is set by a read if the key has no value because its last value has expired.
	HasExpired bool
	// Progress is set for a step of a transaction.
	Progress *Progress
}

func (e *entry) outcome() Outcome {
	return Outcome{Version: e.version, Fence: e.fence, ModifiedMS: e.ms}
}

// A Result holds the response to a change. It is valid only once the proposal has been chosen.
type Result struct {
	// Outcome is valid unless Err is set.
	Outcome
	Err error
	// Wrote is true if the proposal applies the change. It is false if the change writes nothing,
	// or if the base of the proposal already contains it.
	Wrote bool
	// Holder, unless nil, is the attempt whose intent the change must wait for. The change has had
	// no effect, and must be applied again.
	Holder *Attempt
}

// IsBlocked reports whether the change has only met an intent. Unlike any other result, such a
// result may be used although it has not been chosen, because it promises nothing.
func (r *Result) IsBlocked() bool {
	return r.Holder != nil || r.Progress != nil && r.Progress.Status == Yielded && !r.Progress.HadCopies
}

// A Window is the state of the period during which the sender of an attempt makes no other attempt.
type Window uint8

// The states of a window. An attempt that follows one with an unknown outcome has none.
const (
	NoWindow Window = iota
	WindowOpen
	WindowEnded
)

// A GrowthCheck receives the value of a register before and after a change. Each object has one
// sibling, which may be a tombstone, except that old is absent if the register holds nothing.
// extendsHistory is true if the register's history has fewer than [MaxHistory] entries of the
// change's kind.
type GrowthCheck func(old, next object.Object, extendsHistory bool) error

// A Call holds the state of one [Change] at one node, across the proposals that contain it.
type Call struct {
	Change
	// Window must be determined after the base of each proposal has been read.
	Window Window
	// MaxBytes is [Draft.MaxBytes].
	MaxBytes int
	// CheckValue, unless nil, can refuse to replace one value with another. Either may be a
	// tombstone.
	CheckValue func(old, next object.Sibling) error
	// CheckGrowth, unless nil, can refuse an attempt that would add to the register. Unlike any
	// other error, its error is not recorded, so it says nothing about the call's other attempts.
	CheckGrowth GrowthCheck

	sent []Outcome // of the proposals that apply the change and may have reached a replica
}

// Sent records that a replica may have received the proposal in which the change had the result r.
func (c *Call) Sent(r Result) {
	if r.Wrote {
		c.sent = append(c.sent, r.Outcome)
	}
}

// MaybeApplied reports whether the change may take effect even if this node stops proposing it.
func (c *Call) MaybeApplied() bool { return len(c.sent) > 0 }

// Delegate returns the change with which another proposer can finish the call, and apply it at
// most once. The caller must pass that proposer's outcome to [Call.Complete]. Delegate returns
// false if the change has been sent with too many versions.
func (c *Call) Delegate() (Change, bool) {
	rest := c.Change
	rest.Inherited = slices.Clone(rest.Inherited)
	for i := range c.sent {
		rest.Inherited = append(rest.Inherited, c.sent[i].Version)
	}
	return rest, len(rest.Inherited) <= MaxVersions
}

// Complete reports whether o is the outcome of a proposal that this node has sent. If so, it adds
// the report to o, because the history keeps only small ones.
func (c *Call) Complete(o *Outcome) bool {
	progress := o.Progress
	if progress != nil && progress.Status != Committed && progress.Status != Repeated {
		return false // A commit that writes nothing has the same version as a commit that fails.
	}

	i := slices.IndexFunc(c.sent, func(sent Outcome) bool { return sent.Version == o.Version })
	if i >= 0 {
		*o = c.sent[i]
		o.Progress = progress
	}
	return i >= 0
}

// mayBeForgotten returns an error if h may have forgotten an attempt of the call.
func (c *Call) mayBeForgotten(h *history) error {
	forgottenMS, earliestMS := h.forgottenMS, c.StampMS
	if c.IsEstimated {
		forgottenMS, earliestMS = h.forgottenEstimateMS, c.StampMS-estimateSlackMS
	}

	// An entry is not forgotten while either its stamp or its version is above the highest that
	// has been forgotten.
	isSentLost := len(c.sent) > 0 && c.sent[0].Version <= h.forgottenVersion ||
		len(c.Inherited) > 0 && c.Inherited[0] <= h.forgottenVersion
	if isSentLost && c.StampMS <= forgottenMS {
		return ErrForgotten
	}

	switch versions := c.If.Match.Versions; {
	case forgottenMS == 0, earliestMS > forgottenMS, c.Window == WindowOpen:
		return nil
	case len(versions) > 0 && slices.Min(versions) >= h.forgottenVersion:
		return nil // The write would have a higher version than the one that it requires.
	case c.Window == WindowEnded:
		invariant.Rare("register: the history is too short for a late attempt")
		return object.ErrLateAttempt
	}

	invariant.Rare("register: the history is too short for a retry")
	return ErrForgotten
}
