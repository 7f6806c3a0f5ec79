package datatype

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"starling/store/varint"
)

// A Claimant identifies one attempt by a node to apply a counter increment.
type Claimant struct {
	Node [16]byte
	// Generation identifies the node's process and changes on restart. Attempt numbers the attempts
	// within that process.
	Generation, Attempt uint64
}

// covers reports whether s is r or an earlier attempt by the same process.
func (r Claimant) covers(s Claimant) bool {
	return r.Node == s.Node && r.Generation == s.Generation && s.Attempt <= r.Attempt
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
	// Request is the [RequestOf] a closed operation on a map, and 0 otherwise.
	Request uint64
}

// Equal reports whether two records are identical.
func (r Record) Equal(s Record) bool {
	return r.ClosedMS == s.ClosedMS && r.ChangedMS == s.ChangedMS &&
		r.Request == s.Request && slices.Equal(r.Claimants, s.Claimants)
}

// A Claim requests the exclusive right to apply a counter increment. A node sends it to the key's
// owners before it applies the increment. Package coordinator calls this a reservation.
type Claim struct {
	By Claimant
	// Idle lists claimants that are known not to have applied the increment, in any attempt, and
	// that never will. InDoubt lists claimants that may have applied it.
	Idle, InDoubt []Claimant
}

// Claim processes c and returns the updated record and the conflicting claimants. The claim is
// granted if there are no conflicts. The record must not be closed.
func (r Record) Claim(c Claim, nowMS int64) (next Record, others []Claimant) {
	idle := coveredBy(append(slices.Clip(c.Idle), c.By))
	inDoubt := coveredBy(c.InDoubt)
	var kept []Claimant
	for _, s := range r.Claimants {
		switch {
		case idle(s):
			continue
		case !inDoubt(s):
			others = append(others, s)
		}
		kept = append(kept, s)
	}

	if len(others) > 0 {
		return r, others
	}

	for _, s := range c.InDoubt {
		if !slices.ContainsFunc(kept, s.covers) {
			kept = append(kept, s)
		}
	}

	if len(kept) >= MaxClaimants {
		return r, kept
	}
	return Record{Claimants: append(kept, c.By), ChangedMS: nowMS}, nil
}

// DedupStatus is the deduplication status of an increment that an owner's replica already contains.
type DedupStatus uint8

const (
	// Contested means that another claimant may still be applying the increment.
	Contested DedupStatus = iota
	// AppliedOnce means that exactly one claimant has applied the increment, and no other ever
	// will.
	AppliedOnce
	// Finished means that several claimants may have applied the increment, but all of them have
	// finished.
	Finished
)

// Close marks the record as closed, so that no further claims are granted. It returns the updated
// record and its status.
func (r Record) Close(nowMS int64) (next Record, c DedupStatus) {
	if r.ClosedMS == 0 {
		r.ClosedMS, r.ChangedMS = nowMS, nowMS
	}

	switch {
	case len(r.Claimants) <= 1:
		return r, AppliedOnce
	case r.ClosedMS <= nowMS-ApplyWithinMS:
		return r, Finished
	}
	return r, Contested
}

// Merge returns the union of two owners' records of an operation.
func (r Record) Merge(s Record) Record {
	r.Claimants = slices.Clone(r.Claimants)
	for _, claimant := range s.Claimants {
		if !slices.Contains(r.Claimants, claimant) && len(r.Claimants) < MaxClaimants {
			r.Claimants = append(r.Claimants, claimant)
		}
	}

	slices.SortFunc(r.Claimants, compareClaimants)
	r.Request = max(r.Request, s.Request)
	r.ClosedMS = max(r.ClosedMS, s.ClosedMS)
	r.ChangedMS = max(r.ChangedMS, s.ChangedMS)
	return r
}

func compareClaimants(r, s Claimant) int {
	return cmp.Or(slices.Compare(r.Node[:], s.Node[:]),
		cmp.Compare(r.Generation, s.Generation), cmp.Compare(r.Attempt, s.Attempt))
}

// IsStale reports whether the record has outlived the deduplication window ([DedupWindowMS]) and
// may be deleted. A record is never stale while the local counter still stores the operation ID
// (tracked is true), or while it is open and has several claimants.
func (r Record) IsStale(nowMS int64, tracked bool) bool {
	return !tracked && r.ChangedMS <= nowMS-DedupWindowMS && (r.ClosedMS != 0 || len(r.Claimants) <= 1)
}

// Append appends the encoding of r to dst. The two times and the number of claimants are varints.
// Each claimant is its node ID (16 bytes), its generation (8 bytes, big-endian) and its try (a
// varint). Request follows as a varint, unless it is zero.
func (r Record) Append(dst []byte) []byte {
	dst = binary.AppendVarint(binary.AppendVarint(dst, r.ChangedMS), r.ClosedMS)
	dst = binary.AppendUvarint(dst, uint64(len(r.Claimants)))
	for _, s := range r.Claimants {
		dst = binary.BigEndian.AppendUint64(append(dst, s.Node[:]...), s.Generation)
		dst = binary.AppendUvarint(dst, s.Attempt)
	}

	if r.Request != 0 {
		dst = binary.AppendUvarint(dst, r.Request)
	}
	return dst
}

var errRecord = errors.New("datatype: malformed record of an operation")

// DecodeRecord decodes the output of [Record.Append]. Empty input decodes to the zero Record.
func DecodeRecord(b []byte) (r Record, err error) {
	if len(b) == 0 {
		return r, nil
	}

	d := varint.NewReader(b)
	r.ChangedMS, r.ClosedMS = d.Varint(), d.Varint()
	if n := d.Length(16 + 8 + 1); n > 0 {
		r.Claimants = make([]Claimant, n)
	}

	for i := range r.Claimants {
		s := &r.Claimants[i]
		copy(s.Node[:], d.Bytes(len(s.Node)))
		s.Generation, s.Attempt = d.Fixed64(), d.Uvarint()
	}

	if len(d.Rest()) > 0 && d.Rest()[0] != 0 {
		r.Request = d.Uvarint()
	}
	if err := d.Finish(); err != nil {
		return Record{}, fmt.Errorf("%w: %w", errRecord, err)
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
	// Proceed means that the claimant may apply the increment. If [Claim.InDoubt] is not empty,
	// another node may have applied it too.
	Proceed
)

// Next returns the updated claim and the next step, given the owners' replies. need is the number
// of owners that must grant the claim. isDown reports whether a node is unreachable.
func (c Claim) Next(replies []ClaimReply, need int, isDown func(node [16]byte) bool) (Claim, Step) {
	granted := 0
	var others []Claimant
	for _, a := range replies {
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
		if coveredBy(c.Idle)(o) || coveredBy(c.InDoubt)(o) {
			// The claim already lists this claimant, but not every owner has received it.
			continue
		}

		i := slices.IndexFunc(replies, func(a ClaimReply) bool { return a.From == o.Node })
		switch {
		case i >= 0 && replies[i].Idle.covers(o):
			c.Idle = append(slices.Clip(c.Idle), replies[i].Idle)
			step = Retry
		case i >= 0 && replies[i].Idle.Generation != o.Generation, i < 0 && isDown(o.Node):
			c.InDoubt = append(slices.Clip(c.InDoubt), o)
			step = Retry
		default:
			return c, Wait
		}
	}

	return c, step
}
