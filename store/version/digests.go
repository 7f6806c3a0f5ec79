package version

import (
	"encoding/binary"
	"slices"
)

// DigestActor is a reserved actor that appears only in the contexts of clients, and never in an
// object's vector. Its sequence numbers do not identify writes. A data type uses them to store
// digests of the value that the client received. The actor's ID spells "document" in ASCII.
const DigestActor Actor = 0x646f63756d656e74

// WithDigests returns a vector that covers the same writes as v, and carries exactly the given
// digests. The digests must be sorted, distinct and not zero.
func (v Vector) WithDigests(digests []uint64) Vector {
	end := v.endOf(DigestActor)
	start := end - len(v.ForActor(DigestActor))
	if start == end && len(digests) == 0 {
		return v
	}

	out := append(make(Vector, 0, len(v)+len(digests)), v[:start]...)
	for _, d := range digests {
		out = append(out, Dot{DigestActor, d})
	}
	return append(out, v[end:]...)
}

// Digests returns the digests that [Vector.WithDigests] added to v, in ascending order.
func (v Vector) Digests() (digests []uint64) {
	dots := v.ForActor(DigestActor)
	digests = slices.Grow(digests, len(dots))
	for _, d := range dots {
		digests = append(digests, d.Seq)
	}
	return digests
}

// appendDigests appends the difference between each digest and the previous one, as a uvarint. That
// takes less than half the space of encoding the digests as dots.
func appendDigests(dst []byte, digests []uint64) []byte {
	var previous uint64
	for _, d := range digests {
		dst = binary.AppendUvarint(dst, d-previous)
		previous = d
	}
	return dst
}

// endOfDigests separates the digests of a token from its attachment. No difference is zero.
const endOfDigests = 0

// decodeDigests is the inverse of [appendDigests]. It also returns the attachment that follows the
// digests. ok is false if b is malformed.
func decodeDigests(b []byte) (digests []uint64, attachment []byte, ok bool) {
	for previous := uint64(0); len(b) > 0; {
		if b[0] == endOfDigests {
			return digests, b[1:], len(b) > 1
		}

		delta, rest, err := uvarint(b)
		if err != nil || previous+delta <= previous {
			return nil, nil, false
		}
		b, previous = rest, previous+delta
		digests = append(digests, previous)
	}

	return digests, nil, true
}
