package register

import (
	"encoding/binary"
	"errors"
	"fmt"

	"starling/store/object"
	"starling/store/varint"
	"starling/store/version"
)

// ErrMalformed means that an object is not a register that this release can read.
var ErrMalformed = errors.New("register: malformed state")

// expiredType is the content type of a tombstone that has replaced an expired value. The tombstone
// cannot keep the expiry time instead, because that time would make it eligible for the purge
// early.
const expiredType = "expired"

// state is the content of a proposal.
type state struct {
	value object.Sibling // a tombstone if the key has no value
	history
	ledger
}

// current returns the write that produced the value, or a zero entry if there is no value.
func (s *state) current() *entry {
	if s.value.Tombstone {
		return &entry{}
	}
	return &s.writes.last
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

// read returns the outcome of a read. It omits the bytes of a value that is in known.
func (s *state) read(known Match) Outcome {
	o := s.current().outcome()
	if o.Value = s.visible(); known.has(o.Version) {
		o.Value = o.Value.WithoutValues()
	}
	o.HasExpired = s.value.Tombstone && s.value.ContentType == expiredType
	o.LastWrite = s.writes.last.version
	return o
}

// Dot returns the dot that represents version b in contexts and documents.
func (b Ballot) Dot() version.Dot { return version.Dot{Actor: object.AcceptedActor, Seq: uint64(b)} }

// VisibleValue returns the value of a stored register, in the form of [Outcome.Value]. The value
// may have expired and may not have been chosen. An object that was read without its values, or
// that already has this form, is returned unchanged.
func VisibleValue(o object.Object) object.Object {
	if !o.IsRegister() {
		return o
	}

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
	return s.writes.count > 0
}

// ReadsAlike reports whether next is a stored register with the same [Mark] as old. Only its
// history or the work of transactions has changed then.
func ReadsAlike(old, next object.Object) bool {
	if !next.IsRegister() {
		return false
	}

	a, errA := stateOf(old)
	b, errB := stateOf(next)
	return errA == nil && errB == nil && a.mark() == b.mark()
}

func (s *state) mark() Mark { return Mark{s.writes.last.version, !s.value.Tombstone} }

// The formats of a state. Only a state with a ledger uses the second, so that a release without
// transactions can read all others.
const format, formatWithLedger = 2, 3

// object encodes s as the proposal of ballot b. The value of its sibling consists of the format
// (1 byte), the ledger with its length if there is one, the history (see [history.appendTo]), and
// the value.
func (s *state) object(b Ballot) object.Object {
	var ledger []byte
	if s.barrierMS != 0 || s.isPending() {
		ledger = encodeLedger(*s)
	}

	buf := make([]byte, 1, len(ledger)+s.encodedBytes()+len(s.value.Value))
	if buf[0] = format; ledger != nil {
		buf[0] = formatWithLedger
		buf = append(binary.AppendUvarint(buf, uint64(len(ledger))), ledger...)
	}

	sibling := s.value
	if s.isPending() {
		sibling = object.Sibling{ContentType: object.PendingType, ModifiedMS: s.dueMS()}
	}
	sibling.Dot = b.Dot()
	sibling.Value = append(s.appendTo(buf), s.value.Value...)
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
	if len(b) == 0 || b[0] != format && b[0] != formatWithLedger {
		return state{}, ErrMalformed
	}

	var err error
	rest := b[1:]
	if b[0] == formatWithLedger {
		d := varint.NewReader(rest)
		ledger := d.Bytes(int(min(d.Uvarint(), uint64(len(b)))))
		if s, err = decodeLedger(s, ledger); err != nil || d.Err() != nil {
			return state{}, ErrMalformed
		}
		rest = d.Rest()
	}

	if s.value.Value, err = s.decode(rest); err != nil || s.writes.count == 0 && !s.value.Tombstone {
		return state{}, ErrMalformed
	}
	return s, nil
}
