package datatype

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// A Claimant identifies one attempt by a node to count an operation.
type Claimant struct {
	Node [16]byte
	// Generation identifies the process. Try increases with each of its attempts.
	Generation, Try uint64
}

// covers reports whether s is r or an earlier try of the same process.
func (r Claimant) covers(s Claimant) bool {
	return r.Node == s.Node && r.Generation == s.Generation && s.Try <= r.Try
}

// Before orders claimants by node ID. When two claimants conflict, the earlier one proceeds.
func (r Claimant) Before(s Claimant) bool {
	return slices.Compare(r.Node[:], s.Node[:]) < 0
}

func coveredBy(rs []Claimant) func(Claimant) bool {
	return func(s Claimant) bool { return slices.ContainsFunc(rs, func(r Claimant) bool { return r.covers(s) }) }
}

// MaxClaimants is the maximum number of claimants that an owner records for one operation. It
// limits how many nodes may fail while counting that operation.
const MaxClaimants = 64

// A Record is an owner's immutable state for one operation. It lists the claimants that may have
// counted the operation or may still do so, and when it was closed to others.
type Record struct {
	Claimants []Claimant
	// ClosedMS is when the owner's replica was found to count the operation, in Unix milliseconds.
	// It is 0 while the operation is open.
	ClosedMS int64
	// ChangedMS is when the record was written.
	ChangedMS int64
}

// Equal reports whether two records are identical.
func (r Record) Equal(s Record) bool {
	return r.ClosedMS == s.ClosedMS && r.ChangedMS == s.ChangedMS && slices.Equal(r.Claimants, s.Claimants)
}

// A Claim is the request that a claimant sends to the owners before it counts an operation.
// Package coordinator calls this a reservation.
type Claim struct {
	By Claimant
	// Idle lists claimants that have not counted the operation, in this or an earlier attempt, and
	// never will. Doubtful lists claimants that may have counted it.
	Idle, Doubtful []Claimant
}

// Claim applies a claim and returns the new record. The claim is granted if others is empty. The
// record must not be closed.
func (r Record) Claim(c Claim, nowMS int64) (next Record, others []Claimant) {
	idle, doubtful := coveredBy(append(slices.Clip(c.Idle), c.By)), coveredBy(c.Doubtful)
	var stay []Claimant
	for _, s := range r.Claimants {
		switch {
		case idle(s):
			continue
		case !doubtful(s):
			others = append(others, s)
		}
		stay = append(stay, s)
	}
	if len(others) > 0 {
		return r, others
	}
	for _, s := range c.Doubtful {
		if !slices.ContainsFunc(stay, s.covers) {
			stay = append(stay, s)
		}
	}
	if len(stay) >= MaxClaimants {
		return r, stay
	}
	return Record{Claimants: append(stay, c.By), ChangedMS: nowMS}, nil
}

// Closing is an owner's status for an operation that its replica has counted.
type Closing uint8

const (
	// Contested means that another claimant may still be counting the operation.
	Contested Closing = iota
	// Sole means that exactly one claimant has counted the operation, and no other ever will.
	Sole
	// Quiet means that several claimants may have counted the operation, but all of them have
	// finished.
	Quiet
)

// Close closes the operation to further claimants, and returns the new record and its status.
func (r Record) Close(nowMS int64) (next Record, c Closing) {
	if r.ClosedMS == 0 {
		r.ClosedMS, r.ChangedMS = nowMS, nowMS
	}
	switch {
	case len(r.Claimants) <= 1:
		return r, Sole
	case r.ClosedMS <= nowMS-ApplyWithinMS:
		return r, Quiet
	}
	return r, Contested
}

// Merge returns the union of two owners' records of an operation.
func (r Record) Merge(s Record) Record {
	r.Claimants = slices.Clone(r.Claimants)
	for _, runner := range s.Claimants {
		if !slices.Contains(r.Claimants, runner) && len(r.Claimants) < MaxClaimants {
			r.Claimants = append(r.Claimants, runner)
		}
	}
	slices.SortFunc(r.Claimants, compareClaimants)
	r.ClosedMS, r.ChangedMS = max(r.ClosedMS, s.ClosedMS), max(r.ChangedMS, s.ChangedMS)
	return r
}

func compareClaimants(r, s Claimant) int {
	return cmp.Or(slices.Compare(r.Node[:], s.Node[:]), cmp.Compare(r.Generation, s.Generation), cmp.Compare(r.Try, s.Try))
}

// Stale reports whether the record may be deleted. A retry after [KnownForMS] counts as a new
// operation. A record must be kept while the owner's replica remembers the operation, and while the
// operation is in unresolved doubt.
func (r Record) Stale(nowMS int64, remembered bool) bool {
	return !remembered && r.ChangedMS <= nowMS-KnownForMS && (r.ClosedMS != 0 || len(r.Claimants) <= 1)
}

// Append appends the encoding of r to dst. The two times and the number of claimants are varints.
// Each claimant is its node ID (16 bytes), its generation (8 bytes, big-endian) and its try (a
// varint).
func (r Record) Append(dst []byte) []byte {
	dst = binary.AppendVarint(binary.AppendVarint(dst, r.ChangedMS), r.ClosedMS)
	dst = binary.AppendUvarint(dst, uint64(len(r.Claimants)))
	for _, s := range r.Claimants {
		dst = binary.BigEndian.AppendUint64(append(dst, s.Node[:]...), s.Generation)
		dst = binary.AppendUvarint(dst, s.Try)
	}
	return dst
}

var errRecord = errors.New("datatype: malformed record of an operation")

// DecodeRecord decodes the output of [Record.Append]. Empty input decodes to the zero Record.
func DecodeRecord(b []byte) (r Record, err error) {
	if len(b) == 0 {
		return r, nil
	}
	d := decoder{rest: b}
	r.ChangedMS, r.ClosedMS = d.varint(), d.varint()
	if n := d.length(16 + 8 + 1); n > 0 {
		r.Claimants = make([]Claimant, n)
	}
	for i := range r.Claimants {
		s := &r.Claimants[i]
		copy(s.Node[:], d.bytes(len(s.Node)))
		s.Generation, s.Try = binary.BigEndian.Uint64(d.bytes(8)), d.uvarint()
	}
	if len(d.rest) > 0 {
		d.fail("trailing bytes")
	}
	if d.err != nil {
		return Record{}, fmt.Errorf("%w: %w", errRecord, d.err)
	}
	return r, nil
}

// ClaimReply is one owner's reply to a claim.
type ClaimReply struct {
	From [16]byte
	// Others lists the conflicting claimants. If it is empty, the claim is granted.
	Others []Claimant
	// Idle is the owner's own latest attempt, if neither it nor an earlier attempt has counted the
	// operation or ever will. Idle.Generation is always set, but Idle.Node is set only in that
	// case.
	Idle Claimant
}

// Step is a claimant's next action.
type Step uint8

const (
	// Wait means that another claimant is active. Claim again after a short delay.
	Wait Step = iota
	// Retry means that the claim has been updated and should be sent again immediately.
	Retry
	// Proceed means that the claimant may count the operation. The operation is in doubt if the
	// claim lists any doubtful claimants.
	Proceed
)

// Next returns the updated claim and the next step, given the owners' replies. need is the number
// of owners that must grant the claim. isDown reports whether a node is unreachable.
func (c Claim) Next(answers []ClaimReply, need int, isDown func(node [16]byte) bool) (Claim, Step) {
	granted := 0
	var others []Claimant
	for _, a := range answers {
		if len(a.Others) == 0 {
			granted++
		}
		others = append(others, a.Others...)
	}
	if granted >= need {
		return c, Proceed
	}
	step := Wait
	for _, o := range others {
		if coveredBy(c.Idle)(o) || coveredBy(c.Doubtful)(o) {
			// The claim already lists this claimant, but not every owner has received it.
			continue
		}
		i := slices.IndexFunc(answers, func(a ClaimReply) bool { return a.From == o.Node })
		switch {
		case i >= 0 && answers[i].Idle.covers(o):
			c.Idle, step = append(slices.Clip(c.Idle), answers[i].Idle), Retry
		case i >= 0 && answers[i].Idle.Generation != o.Generation, i < 0 && isDown(o.Node):
			c.Doubtful, step = append(slices.Clip(c.Doubtful), o), Retry
		default:
			return c, Wait
		}
	}
	return c, step
}
