package datatype

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// A Claimant identifies one attempt by a node to apply a counter increment.
type Claimant struct {
	Node [16]byte
	// Generation identifies the node's process and changes on restart. Try numbers the attempts
	// within that process.
	Generation, Try uint64
}

// covers reports whether s is r or an earlier attempt by the same process.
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

// MaxClaimants is the maximum number of claimants that an owner records for one increment. It
// limits how many nodes may fail while applying that increment.
const MaxClaimants = 64

// A Record is the deduplication state that an owner keeps for one counter increment. It lists the
// claimants that may have applied the increment or may still do so. Records are immutable.
type Record struct {
	Claimants []Claimant
	// ClosedMS is when the owner found the increment in its replica and stopped granting claims for
	// it, in Unix milliseconds. It is 0 until then.
	ClosedMS int64
	// ChangedMS is when the record was written.
	ChangedMS int64
}

// Equal reports whether two records are identical.
func (r Record) Equal(s Record) bool {
	return r.ClosedMS == s.ClosedMS && r.ChangedMS == s.ChangedMS && slices.Equal(r.Claimants, s.Claimants)
}

// A Claim requests the exclusive right to apply a counter increment. A node sends it to the key's
// owners before it applies the increment. Package coordinator calls this a reservation.
type Claim struct {
	By Claimant
	// Idle lists claimants that are known not to have applied the increment, in any attempt, and
	// that never will. Doubtful lists claimants that may have applied it.
	Idle, Doubtful []Claimant
}

// Claim processes c and returns the updated record and the conflicting claimants. The claim is
// granted if there are no conflicts. The record must not be closed.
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

// Closing is the deduplication status of an increment that an owner's replica already contains.
type Closing uint8

const (
	// Contested means that another claimant may still be applying the increment.
	Contested Closing = iota
	// Sole means that exactly one claimant has applied the increment, and no other ever will.
	Sole
	// Quiet means that several claimants may have applied the increment, but all of them have
	// finished.
	Quiet
)

// Close marks the record as closed, so that no further claims are granted. It returns the updated
// record and its status.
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

// Stale reports whether the record has outlived the deduplication window ([KnownForMS]) and may be
// deleted. A record is never stale while the local counter still stores the operation ID
// (remembered is true), or while it is open and has several claimants.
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
	// Idle is the replying node's own latest attempt, if none of its attempts so far has applied
	// the increment or ever will. Otherwise Idle.Node is zero. Idle.Generation is always set.
	Idle Claimant
}

// Step is a claimant's next action.
type Step uint8

const (
	// Wait means that another claimant is active. Claim again after a short delay.
	Wait Step = iota
	// Retry means that the claim has been updated and should be sent again immediately.
	Retry
	// Proceed means that the claimant may apply the increment. If [Claim.Doubtful] is not empty,
	// another node may have applied it too.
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
