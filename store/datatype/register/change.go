package register

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/internal/invariant"
	"starling/store/datatype/crdt"
	"starling/store/object"
)

// ErrForgotten means that the outcome of an earlier attempt at a write is unknown, because newer
// writes may have evicted it from the register's history. The current attempt changed nothing.
var ErrForgotten = errors.New("register: the outcome of an earlier attempt is no longer known")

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

// A Change is a client's operation on a register. The zero Change is a read.
type Change struct {
	// Value is the new value or a tombstone. Its Op identifies the write and must not be zero. If
	// its Attempt is [object.AttemptRetry], an earlier attempt may have been applied or may still
	// be in flight. Age is the time since the first attempt began, or 0 if unknown.
	Value object.Sibling
	Age   time.Duration
	// WindowEndMS, unless 0, is the Unix millisecond from which the client may have finished this
	// write through another attempt.
	WindowEndMS int64
	If          Condition
	// Edit, if not nil, computes the new value from the old one. It must not be retried.
	Edit *crdt.Edit
	// Program, if not nil, is passed to the proposer's [Interpreter], which computes the new value.
	// It must not be retried, unless it is [PatchProgram].
	Program []byte
	// Inherited lists the ballots under which earlier proposers have sent this write, oldest first.
	// It has at most [MaxVersions] elements. See [Proposer.Delegate].
	Inherited []Ballot
}

// Reads reports whether c is a read.
func (c *Change) Reads() bool { return c.Value.Op.IsZero() }

// IsPatch reports whether c is evaluated by the proposer's [Patcher].
func (c *Change) IsPatch() bool { return string(c.Program) == PatchProgram }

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
	Value  object.Object
	Edited crdt.Result
	// Reply is the result of a program. For a patch, it is the new value, or the failure from the
	// [Patcher]. It is empty if an earlier attempt was applied, and that value has been replaced.
	Reply []byte
	// LastWrite is set by a read. It is the version of the key's last write, even if that write was
	// a delete or has expired, and 0 if the key was never written or has been purged.
	LastWrite Ballot
	// HasExpired is set by a read if the key has no value because its last value has expired.
	HasExpired bool
}

func (w write) outcome() Outcome {
	return Outcome{Version: w.version, Fence: w.fence, ModifiedMS: w.ms}
}

// A Proposal is the result of applying a change to a base state.
type Proposal struct {
	Ballot Ballot
	// ChangesState is true if the proposal changes the register's state. If it is false, a
	// [Confirm] round can replace the [Accept] round.
	ChangesState bool
	// Outcome is the result to return once the proposal is chosen, unless Err is set.
	Outcome Outcome
	Err     error

	state state
	wrote bool
}

// A Proposer generates the Paxos proposals for one [Change], one for each attempt at consensus.
type Proposer struct {
	Change
	// BeganMS is when this attempt began, in Unix milliseconds.
	BeganMS int64
	// MaxBytes is the maximum size to which an edit may grow a value. Zero means no limit.
	MaxBytes int
	// Patch must be set if the change is a patch, and Interpret if it has another program.
	Patch     Patcher
	Interpret Interpreter

	sent []Proposal // proposals that contain the write and may have reached a replica
}

// Sent records that a replica may have received a proposal.
func (p *Proposer) Sent(proposal Proposal) {
	if proposal.wrote {
		proposal.state = state{}
		p.sent = append(p.sent, proposal)
	}
}

// MaybeApplied reports whether the change may take effect even if the proposer stops now.
func (p *Proposer) MaybeApplied() bool { return len(p.sent) > 0 }

// Delegate returns the change with which another proposer can finish this write, and apply it at
// most once. p must make no further proposals, and must pass the other proposer's outcome to
// [Proposer.Complete]. nowMS is in Unix milliseconds. Delegate returns false if the write has been
// sent under too many ballots.
func (p *Proposer) Delegate(nowMS int64) (Change, bool) {
	c := p.Change
	if c.Age > 0 {
		c.Age += time.Duration(max(0, nowMS-p.BeganMS)) * time.Millisecond
	}

	c.Inherited = slices.Clone(c.Inherited)
	for _, sent := range p.sent {
		c.Inherited = append(c.Inherited, sent.Ballot)
	}
	return c, len(c.Inherited) <= MaxVersions
}

// Complete reports whether o is the outcome of a proposal that p has sent. If so, it adds the
// result of the edit or program to o, because the register's history does not store those results.
func (p *Proposer) Complete(o *Outcome) bool {
	i := slices.IndexFunc(p.sent, func(sent Proposal) bool { return sent.Ballot == o.Version })
	if i >= 0 {
		*o = p.sent[i].Outcome
	}
	return i >= 0
}

// Propose applies the change to the register state in base and returns the result as a proposal
// with ballot b. nowMS is in Unix milliseconds. It returns [ErrMalformed] if base cannot be
// decoded.
func (p *Proposer) Propose(base object.Object, b Ballot, nowMS int64) (Proposal, error) {
	s, err := stateOf(base)
	if err != nil {
		return Proposal{}, err
	}

	// An inherited proposal may still be chosen until a later one is, so a Confirm is not enough.
	next := Proposal{Ballot: b, state: s, ChangesState: len(p.Inherited) > 0}
	if s.value.Expired(nowMS) {
		// Treat expiry as a delete that goes through consensus, so that a slower clock cannot bring
		// the value back.
		next.state.value = object.Sibling{Tombstone: true, ContentType: expiredType}
		next.ChangesState = true
	}

	next.Outcome = next.state.current().outcome()
	if p.Reads() {
		next.Outcome.Value = next.state.visible()
		next.Outcome.HasExpired = next.state.value.Tombstone && next.state.value.ContentType == expiredType
		if n := len(s.writes); n > 0 {
			next.Outcome.LastWrite = s.writes[n-1].version
		}
	} else if !p.findEarlierAttempt(&next, nowMS) {
		p.apply(&next, nowMS)
	}

	if next.ChangesState && next.state.value.Tombstone {
		// Give the tombstone a new timestamp. This delays its purge, which would discard the write
		// history.
		next.state.value.ModifiedMS = nowMS
	}
	return next, nil
}

// findEarlierAttempt looks for an earlier attempt at this write in the register's history. If it
// finds one, or the history is too short to rule one out, it sets the result in next and returns
// true.
func (p *Proposer) findEarlierAttempt(next *Proposal, nowMS int64) bool {
	s := &next.state
	op := tag(p.Value.Op)
	switch i := slices.IndexFunc(s.writes, func(w write) bool { return w.op == op }); {
	case i >= 0:
		next.Outcome = s.writes[i].outcome()
		hasResult := p.Complete(&next.Outcome) || slices.Contains(p.Inherited, next.Outcome.Version)
		switch {
		case hasResult:
		case !p.IsPatch() && p.Program != nil:
			next.Err = ErrForgotten
		case p.IsPatch() && i == len(s.writes)-1 && !s.value.Tombstone:
			next.Outcome.Reply = s.value.Value
		}
	case slices.Contains(s.rejections, op):
		invariant.Rare("register: a retry finds its rejection")
		next.Outcome.Rejected = true
		if p.IsPatch() { // The condition can be named only if it still fails.
			_, next.Outcome.Reply, _ = p.Patch(p.Value, s.value, p.MaxBytes)
		}
	case len(s.writes) == MaxHistory && p.mayPrecede(s.writes[0]):
		invariant.Rare("register: the history is too short for a retry")
		next.Err = ErrForgotten
	case p.mayHaveLost(s, nowMS):
		invariant.Rare("register: the history is too short for a late attempt")
		next.Err = object.ErrLateAttempt
	default:
		return false
	}

	return true
}

// clockSlackMS is a safety margin for clock skew between proposers and for delayed retries.
const clockSlackMS = 1000

// mayPrecede reports whether an earlier attempt at this change may have taken effect before the
// recorded write w.
func (p *Proposer) mayPrecede(w write) bool {
	switch versions := p.If.Match.Versions; {
	case len(p.sent) > 0 && p.sent[0].Ballot < w.version, len(p.Inherited) > 0 && p.Inherited[0] < w.version:
		return true
	case p.Value.Attempt != object.AttemptRetry:
		return false
	case len(versions) > 0 && slices.Min(versions) >= w.version:
		return false
	default:
		return p.Age > 0 && p.BeganMS-p.Age.Milliseconds()-clockSlackMS <= w.ms
	}
}

// mayHaveLost reports whether a later attempt may have completed this write, and s may have
// forgotten its outcome. A write that requires a version cannot succeed again in any case.
func (p *Proposer) mayHaveLost(s *state, nowMS int64) bool {
	if p.WindowEndMS == 0 || nowMS < p.WindowEndMS || len(p.If.Match.Versions) > 0 {
		return false
	}

	sinceMS := min(p.BeganMS, p.WindowEndMS) - clockSlackMS
	return len(s.writes) == MaxHistory && s.writes[0].ms >= sinceMS ||
		len(s.rejections) == MaxHistory && (p.If.IsSet() || p.IsPatch())
}

var errRejected = errors.New("register: the condition does not hold")

// apply applies the write to next, or rejects it if its condition does not hold.
func (p *Proposer) apply(next *Proposal, nowMS int64) {
	s, isRetry := &next.state, p.Value.Attempt == object.AttemptRetry
	value, err := object.Sibling{}, errRejected
	if p.If.Holds(s.current().version) {
		value, err = p.evaluate(next, nowMS)
	}

	switch {
	case err == errRejected:
		next.Outcome.Rejected = true
		// Record the rejection, so that the first attempt cannot succeed later if the condition
		// holds again.
		if isRetry {
			s.rejections = appendHistory(s.rejections, tag(p.Value.Op))
			next.ChangesState = true
		}
		return
	case errors.Is(err, crdt.ErrUnchanged), err == nil && value.Tombstone && s.value.Tombstone && !isRetry:
		return
	case err != nil:
		next.Err = err
		return
	}

	w := write{op: tag(p.Value.Op), version: next.Ballot, fence: next.Ballot, ms: nowMS}
	if !s.value.Tombstone && !value.Tombstone && bytes.Equal(s.value.Value, value.Value) {
		w.fence = s.current().fence
	}

	value.Op = object.OpID{}
	value.Attempt = object.AttemptOnly
	value.ModifiedMS = nowMS
	if value.Expired(nowMS) {
		value = object.Sibling{Tombstone: true}
	}

	if invariant.Enabled {
		s.assertNewWrite(w)
	}

	s.value, s.writes = value, appendHistory(s.writes, w)
	next.Outcome.Version = w.version
	next.Outcome.Fence = w.fence
	next.Outcome.ModifiedMS = w.ms
	next.ChangesState, next.wrote = true, true
}

// newValue returns the value that the change writes in place of old. Sets and hashes are stored as
// documents, because a register never merges them.
func (p *Proposer) newValue(old object.Object, b Ballot, nowMS int64) (object.Sibling, crdt.Result, error) {
	if p.Edit == nil {
		return p.Value, crdt.Result{}, nil
	}

	s, result, err := p.Edit.Apply(ToCRDT(old), b.Dot(), nowMS)
	if err != nil {
		return s, result, err
	}

	v := crdt.Read(object.Object{Siblings: []object.Sibling{s}}, nowMS)
	switch {
	case v.Kind == crdt.None:
		return object.Sibling{Tombstone: true}, result, nil
	case p.Edit.Verb == crdt.Expire:
		s = old.Siblings[0]
	default:
		s = object.Sibling{}
		s.ContentType, s.Value = v.Document()
	}

	s.ExpiresMS = v.ExpiresMS
	s.IsExpiryDefault = v.IsExpiryDefault
	if p.MaxBytes > 0 && len(s.Value) > p.MaxBytes && p.Edit.CanGrow() {
		err = fmt.Errorf("%w: %d bytes including the existing fields, the limit is %d",
			object.ErrTooLarge, len(s.Value), p.MaxBytes)
	}
	return s, result, err
}

// ToCRDT converts an [Outcome.Value] to the form that package crdt reads and edits.
func ToCRDT(value object.Object) object.Object {
	if !value.Absent() {
		s := value.Siblings[0]
		value.Siblings = []object.Sibling{crdt.Replace(object.Object{}, s, s.ModifiedMS)}
	}
	return value
}
