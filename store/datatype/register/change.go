package register

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/store/datatype/crdt"
	"starling/store/object"
)

// ErrForgotten says that an earlier try of a write may have taken effect, but the key has been
// written too often since to tell. This try changed nothing.
var ErrForgotten = errors.New("register: the outcome of an earlier try is no longer known")

// MaxVersions bounds the versions that a [Match] lists.
const MaxVersions = 64

// Match is a set of values: any value, or those with certain versions. An absent key is in none.
type Match struct {
	Any      bool
	Versions []Ballot
}

func (m Match) given() bool { return m.Any || len(m.Versions) > 0 }

func (m Match) has(version Ballot) bool {
	return version != 0 && (m.Any || slices.Contains(m.Versions, version))
}

// Condition is If-Match and If-None-Match of RFC 9110. The zero Condition always holds.
type Condition struct{ Match, NoneMatch Match }

// Unchanged is the condition that a key has this version, or for 0 that it has no value.
func Unchanged(version Ballot) Condition {
	if version == 0 {
		return Condition{NoneMatch: Match{Any: true}}
	}
	return Condition{Match: Match{Versions: []Ballot{version}}}
}

// Given reports whether c asks for anything.
func (c Condition) Given() bool { return c.Match.given() || c.NoneMatch.given() }

// Holds reports whether a key with this version meets c; 0 is a key without a value.
func (c Condition) Holds(version Ballot) bool {
	return (!c.Match.given() || c.Match.has(version)) && !c.NoneMatch.has(version)
}

// Change is what a client wants of a register. The zero Change reads it.
type Change struct {
	// Value is the new value, or a tombstone. Its Op names the write and must not be zero.
	// If its Run is [object.RunAgain], another try may have come before or may still be on
	// its way; Age is how long ago the first began, or 0 if that is not known.
	Value object.Sibling
	Age   time.Duration
	If    Condition
	// Edit, unless nil, makes the new value from the old. It must not be tried twice.
	Edit *crdt.Edit
}

// Reads reports whether c is a read.
func (c *Change) Reads() bool { return c.Value.Op.IsZero() }

// Outcome is the answer to a [Change].
type Outcome struct {
	// Refused reports that the condition did not hold.
	Refused bool
	// Version and Fence are those of the value that was written, or else of the one that is
	// there; 0 if there is none. The fence is the version since which the key has had these bytes
	// without a break, so renewing a lease keeps it. ModifiedMS is in Unix milliseconds.
	Version, Fence Ballot
	ModifiedMS     int64
	// Value is what a read found: one sibling, whose dot is the version, or nothing.
	Value  object.Object
	Edited crdt.Result
}

func (w write) outcome() Outcome {
	return Outcome{Version: w.version, Fence: w.fence, ModifiedMS: w.ms}
}

// Proposal is what a change makes of a base.
type Proposal struct {
	Ballot Ballot
	// Differs reports whether it differs from the base. If not, confirming that will do.
	Differs bool
	// Outcome, or Err if that is not nil, is the answer once the proposal is chosen.
	Outcome Outcome
	Err     error

	state state
	wrote bool
}

// Proposer makes the proposals for one change, as many as it takes.
type Proposer struct {
	Change
	// BeganMS is when this try began, in Unix milliseconds.
	BeganMS int64
	// MaxBytes bounds what an edit may grow a value to; 0 is no bound.
	MaxBytes int

	sent []Proposal // those that carry out the change
}

// Sent notes that a replica may hold a proposal.
func (p *Proposer) Sent(proposal Proposal) {
	if proposal.wrote {
		proposal.state = state{}
		p.sent = append(p.sent, proposal)
	}
}

// MaybeApplied reports whether the change may take effect even if the proposer gives up.
func (p *Proposer) MaybeApplied() bool { return len(p.sent) > 0 }

// Propose applies the change to a base, under a ballot, at nowMS in Unix milliseconds. The error
// is [ErrMalformed].
func (p *Proposer) Propose(base object.Object, b Ballot, nowMS int64) (Proposal, error) {
	s, err := stateOf(base)
	if err != nil {
		return Proposal{}, err
	}
	next := Proposal{Ballot: b, state: s}
	if s.value.Expired(nowMS) {
		// Expiry is decided like a delete, so that no slower clock brings the value back.
		next.state.value, next.Differs = object.Sibling{Tombstone: true}, true
	}
	next.Outcome = next.state.current().outcome()
	if p.Reads() {
		next.Outcome.Value = next.state.shown()
	} else if !p.recall(&next) {
		p.apply(&next, nowMS)
	}
	if next.Differs && next.state.value.Tombstone {
		next.state.value.ModifiedMS = nowMS // which keeps the purge away from what is remembered
	}
	return next, nil
}

// recall answers a write that has been decided before, and reports whether it did.
func (p *Proposer) recall(next *Proposal) bool {
	s, op := &next.state, tag(p.Value.Op)
	switch i := slices.IndexFunc(s.writes, func(w write) bool { return w.op == op }); {
	case i >= 0:
		next.Outcome = s.writes[i].outcome()
		for _, sent := range p.sent {
			if sent.Ballot == next.Outcome.Version {
				next.Outcome.Edited = sent.Outcome.Edited // the register does not remember the result of an edit
			}
		}
	case slices.Contains(s.refusals, op):
		next.Outcome.Refused = true
	case len(s.writes) == Remembered && p.mayPrecede(s.writes[0]):
		next.Err = ErrForgotten
	default:
		return false
	}
	return true
}

// clockSlackMS allows for the clocks of two proposers to differ, and for a retry to be delayed.
const clockSlackMS = 1000

// mayPrecede reports whether a try of the change may have taken effect before a write.
func (p *Proposer) mayPrecede(w write) bool {
	switch versions := p.If.Match.Versions; {
	case len(p.sent) > 0 && p.sent[0].Ballot < w.version:
		return true
	case p.Value.Attempt != object.AttemptRetry:
		return false
	case len(versions) > 0 && slices.Min(versions) >= w.version:
		return false
	default:
		return p.Age > 0 && p.BeganMS-p.Age.Milliseconds()-clockSlackMS <= w.ms
	}
}

// apply carries out a write, or refuses it.
func (p *Proposer) apply(next *Proposal, nowMS int64) {
	s, again := &next.state, p.Value.Attempt == object.AttemptRetry
	if !p.If.Holds(s.current().version) {
		next.Outcome.Refused = true
		if again { // the first try must not succeed later, should the condition hold again
			s.refusals, next.Differs = remember(s.refusals, tag(p.Value.Op)), true
		}
		return
	}
	value, edited, err := p.newValue(s.shown(), next.Ballot, nowMS)
	switch next.Outcome.Edited = edited; {
	case errors.Is(err, crdt.ErrUnchanged), err == nil && value.Tombstone && s.value.Tombstone && !again:
		return
	case err != nil:
		next.Err = err
		return
	}
	w := write{op: tag(p.Value.Op), version: next.Ballot, fence: next.Ballot, ms: nowMS}
	if !s.value.Tombstone && !value.Tombstone && bytes.Equal(s.value.Value, value.Value) {
		w.fence = s.current().fence
	}
	value.Op, value.Attempt, value.ModifiedMS = object.OpID{}, object.AttemptOnly, nowMS
	if value.Expired(nowMS) {
		value = object.Sibling{Tombstone: true}
	}
	s.value, s.writes = value, remember(s.writes, w)
	next.Outcome, next.Differs, next.wrote = w.outcome(), true, true
	next.Outcome.Edited = edited
}

// newValue is what the change puts in the place of a value. Sets and hashes are kept as their
// documents, since nothing is ever merged with them.
func (p *Proposer) newValue(old object.Object, b Ballot, nowMS int64) (object.Sibling, crdt.Result, error) {
	if p.Edit == nil {
		return p.Value, crdt.Result{}, nil
	}
	s, result, err := p.Edit.Apply(Cell(old), b.Dot(), nowMS)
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
	if s.ExpiresMS = v.ExpiresMS; p.MaxBytes > 0 && len(s.Value) > p.MaxBytes && p.Edit.Grows() {
		err = fmt.Errorf("%w: %d bytes with the fields that are there, at most %d", object.ErrTooLarge, len(s.Value), p.MaxBytes)
	}
	return s, result, err
}

// Cell turns an [Outcome.Value] into what package crdt reads and edits.
func Cell(value object.Object) object.Object {
	if !value.Absent() {
		s := value.Siblings[0]
		value.Siblings = []object.Sibling{crdt.Replace(object.Object{}, s, s.ModifiedMS)}
	}
	return value
}
