package object

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"starling/store/version"
)

// A rank is a hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", 2014) that exceeds
// the ranks of the values that a write supersedes. "Why no value is lost" in doc.go depends on it.

const (
	// rankShift leaves room for 256 ranks in each millisecond.
	rankShift = 8
	// MaxBasisPuts limits [Basis].Puts.
	MaxBasisPuts = 16
	// NeverDropped is the floor of an attempt that no record outranks.
	NeverDropped = math.MaxUint64
)

// EffectiveRank returns s.Rank, or the rank of the sibling's timestamp if it has none.
func (s *Sibling) EffectiveRank() uint64 { return max(s.Rank, uint64(max(0, s.ModifiedMS))<<rankShift) }

// RankIfRemoved returns the [Replaced].Rank for a sibling that another replica has removed. That
// replica may have dropped s in favor of another attempt, of which only this bound is known. For
// the floor [NeverDropped] the sum wraps to 0, which is a valid bound too.
func (s *Sibling) RankIfRemoved() uint64 { return s.Floor + 1 }

// AppendSuperseded is like [AppendReplaced] for a sibling t that s, an argument of [Object.Update],
// supersedes.
//
// Two records must not have the full rank of t. If t is an earlier version of the same put, that
// record would drop s. If t ranks above the basis of s, then s covers t only because another
// replica has removed it, and another attempt at s may rank below t.
func (s *Sibling) AppendSuperseded(list []Replaced, t Sibling) []Replaced {
	if t.Op == s.Op || s.Basis != nil && t.Rank > cmp.Or(s.Basis.Floor, s.Basis.Rank) {
		t.Rank = t.RankIfRemoved()
	}
	return AppendReplaced(list, &t)
}

// A Basis describes the values that the context of a write covers. The replica that applies the
// write may lack these values, and their only copy may even be lost by then.
type Basis struct {
	// Rank is the highest rank that the writer has seen.
	Rank uint64
	// Floor becomes the write's [Sibling].Floor.
	Floor uint64
	// Puts has a record for each covered value whose put may have other attempts.
	Puts []Replaced
}

// isRanked reports whether the history of o includes a put that may have several attempts. Other
// keys need no ranks.
func (o Object) isRanked() bool {
	return len(o.Replaced) > 0 || slices.ContainsFunc(o.Siblings, func(s Sibling) bool { return s.Rank > 0 })
}

// Basis returns the basis for a client that has received the context seen for o. It returns nil if
// no put to the key may have had several attempts.
func (o Object) Basis(seen version.Vector) *Basis {
	b := o.BlindBasis(seen, AttemptOnly)
	if b != nil {
		b.Floor = 0 // All attempts will have the same context.
	}
	return b
}

// BlindBasis is like [Object.Basis] for a context that a node has chosen for one attempt. A put
// that may have several attempts needs a floor even if the values that it supersedes have no ranks.
func (o Object) BlindBasis(seen version.Vector, attempt Attempt) *Basis {
	if o.Absent() || attempt == AttemptOnly && !o.isRanked() {
		return nil
	}

	b := new(Basis)
	for i := range o.Siblings {
		s := &o.Siblings[i]
		b.Rank = max(b.Rank, s.EffectiveRank())
		if !seen.Covers(s.Dot) {
			continue
		}

		b.Floor = max(b.Floor, s.EffectiveRank())
		if len(b.Puts) < MaxBasisPuts {
			b.Puts = AppendReplaced(b.Puts, s)
		}
	}

	return b
}

// withRank returns the form in which s is stored as a new sibling of o.
func (o Object) withRank(s Sibling) Sibling {
	basis := s.Basis
	s.Rank, s.Floor, s.Basis = 0, 0, nil
	if basis == nil && s.Attempt == AttemptOnly && !o.isRanked() {
		return s
	}

	var highest uint64
	if basis != nil {
		highest, s.Floor = basis.Rank, basis.Floor
	}
	for i := range o.Siblings {
		highest = max(highest, o.Siblings[i].EffectiveRank())
	}

	s.Rank = max(s.EffectiveRank(), highest+1)
	return s
}

// ReplacedElsewhere returns the records for the puts in s.Basis, if s supersedes values that o has
// never held. seen is the context of s.
func (o Object) ReplacedElsewhere(seen version.Vector, s *Sibling) (records []Replaced) {
	if s.Basis == nil || o.Vector.Descends(seen) {
		return nil
	}

	for _, r := range s.Basis.Puts {
		if r.Op != s.Op && !r.Op.IsZero() {
			r.ModifiedMS = min(s.ModifiedMS, int64(r.Rank>>rankShift))
			records = append(records, r)
		}
	}
	return records
}

// Encode returns the compact form of a client's basis for its context token. It omits b.Floor and
// the timestamps, and is empty if b is nil.
func (b *Basis) Encode() []byte {
	if b == nil {
		return nil
	}

	dst := binary.AppendUvarint(make([]byte, 0, 32), b.Rank)
	for _, r := range b.Puts {
		distance := (b.Rank - r.Rank) << 1
		if r.Retried {
			distance |= 1
		}
		dst = append(binary.AppendUvarint(dst, distance), r.Op[:]...)
	}
	return dst
}

// DecodeBasis is the inverse of [Basis.Encode]. It returns nil if encoded is empty or malformed.
func DecodeBasis(encoded []byte) *Basis {
	rank, n := binary.Uvarint(encoded)
	if n <= 0 {
		return nil
	}

	b := &Basis{Rank: rank}
	for rest := encoded[n:]; len(rest) > 0; {
		distance, n := binary.Uvarint(rest)
		if n <= 0 || len(rest) < n+len(OpID{}) || len(b.Puts) == MaxBasisPuts {
			return nil
		}

		b.Puts = append(b.Puts, Replaced{Op: OpID(rest[n:]), Retried: distance&1 != 0, Rank: rank - distance>>1})
		rest = rest[n+len(OpID{}):]
	}

	return b
}
