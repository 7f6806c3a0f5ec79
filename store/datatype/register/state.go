package register

import (
	"encoding/binary"
	"errors"
	"fmt"

	"starling/internal/invariant"
	"starling/store/object"
	"starling/store/varint"
	"starling/store/version"
)

// ErrMalformed means that an object is not a register that this release can read.
var ErrMalformed = errors.New("register: malformed state")

// MaxHistory is the number of recent writes that a register records in order to detect retries. The
// same limit applies separately to rejected writes.
const MaxHistory = 64

// expiredType is the content type of a tombstone that has replaced an expired value. The tombstone
// cannot keep the expiry time instead, because that time would make it eligible for the purge
// early.
const expiredType = "expired"

// state is the content of a proposal.
type state struct {
	value object.Sibling // a tombstone if the key has no value
	// Both lists are sorted oldest first. The last write produced the current value.
	writes     []write
	rejections []uint64
}

// write records a successful write in a register's history.
type write struct {
	op             uint64
	version, fence Ballot
	ms             int64
}

// tag reduces an operation ID to the 64 bits that a register stores.
func tag(op object.OpID) uint64 {
	return binary.BigEndian.Uint64(op[:]) ^ binary.BigEndian.Uint64(op[8:])
}

// appendHistory appends to a list, and drops its oldest entry if it is full.
func appendHistory[T any](list []T, x T) []T { return append(list[max(0, len(list)+1-MaxHistory):], x) }

// assertNewWrite checks invariants 5 and 6 before w is added to the history.
func (s *state) assertNewWrite(w write) {
	for _, earlier := range s.writes {
		if earlier.op == w.op {
			invariant.Failf("register: the write of version %v is applied again as %v", earlier.version, w.version)
		}
		if earlier.version >= w.version {
			invariant.Failf("register: the version %v follows %v", w.version, earlier.version)
		}
	}
}

// current returns the write that produced the value, or zero if there is no value.
func (s *state) current() write {
	if s.value.Tombstone {
		return write{}
	}
	return s.writes[len(s.writes)-1]
}

// visible returns the value as an object without ballots or write history. Its dot is the value's
// version.
func (s *state) visible() object.Object {
	if s.value.Tombstone {
		return object.Object{}
	}
	value := s.value
	value.Dot = s.current().version.Dot()
	return object.Object{Vector: version.Vector{value.Dot}, Siblings: []object.Sibling{value}}
}

// Dot returns the dot that represents version b in contexts and documents.
func (b Ballot) Dot() version.Dot { return version.Dot{Actor: object.AcceptedActor, Seq: uint64(b)} }

// VisibleValue returns the value of a stored register, in the form of [Outcome.Value]. The value
// may have expired and may not have been chosen. An object that was read without its values is
// returned unchanged.
func VisibleValue(o object.Object) object.Object {
	s, err := stateOf(o)
	if err != nil {
		return o
	}
	return s.visible()
}

// HasWrites reports whether a stored register has any write in its history. A register may exist
// without one if every attempt to write it failed.
func HasWrites(o object.Object) bool {
	s, _ := stateOf(o)
	return len(s.writes) > 0
}

const format = 1

// object encodes s as the proposal of ballot b. The value of its sibling has this layout:
//
//	format (1 byte), number of writes (1), number of rejections (1)
//	each write:     operation (8), then three varints: the version and the time as
//	                deltas from the previous write, and version minus fence
//	each rejection: operation (8)
//	the value
func (s *state) object(b Ballot) object.Object {
	buf := make([]byte, 0, 16+16*len(s.writes)+8*len(s.rejections)+len(s.value.Value))
	buf = append(buf, format, byte(len(s.writes)), byte(len(s.rejections)))
	var last write
	for _, w := range s.writes {
		buf = binary.BigEndian.AppendUint64(buf, w.op)
		buf = binary.AppendVarint(buf, int64(w.version-last.version))
		buf = binary.AppendVarint(buf, w.ms-last.ms)
		buf = binary.AppendVarint(buf, int64(w.version-w.fence))
		last = w
	}

	for _, op := range s.rejections {
		buf = binary.BigEndian.AppendUint64(buf, op)
	}

	sibling := s.value
	sibling.Dot = b.Dot()
	sibling.Value = append(buf, s.value.Value...)
	return object.Object{
		Vector:   version.Vector{b.Dot(), {Actor: object.PromisedActor, Seq: uint64(b)}},
		Siblings: []object.Sibling{sibling},
	}
}

// stateOf is the inverse of [state.object]. The value shares its memory with o.
func stateOf(o object.Object) (state, error) {
	accepted := BallotsOf(o.Vector).Accepted
	if accepted == 0 && len(o.Siblings) == 0 {
		return state{value: object.Sibling{Tombstone: true}}, nil
	}
	if len(o.Siblings) != 1 || o.Siblings[0].Dot != accepted.Dot() {
		return state{}, fmt.Errorf("%w: the key was written in another mode", ErrMalformed)
	}

	s := state{value: o.Siblings[0]}
	b := s.value.Value
	if len(b) < 3 || b[0] != format || max(b[1], b[2]) > MaxHistory || b[1] == 0 && !s.value.Tombstone {
		return state{}, ErrMalformed
	}

	s.writes = make([]write, b[1], b[1]+1)
	s.rejections = make([]uint64, b[2])
	d := varint.NewReader(b[3:])
	var w write
	for i := range s.writes {
		w.op = d.Fixed64()
		w.version += Ballot(d.Varint())
		w.ms += d.Varint()
		w.fence = w.version - Ballot(d.Varint())
		s.writes[i] = w
	}

	for i := range s.rejections {
		s.rejections[i] = d.Fixed64()
	}

	s.value.Value = d.Rest()
	if d.Err() != nil {
		return s, ErrMalformed
	}
	return s, nil
}
