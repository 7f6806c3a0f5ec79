package version

import (
	"encoding/binary"
	"slices"
	"sort"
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

// digestWidths lists the sizes of encoded digests, in bytes. Most digests are hashes of 48 bits.
var digestWidths = [...]int{6, 8}

// appendDigests appends, for each width, the number of digests that need it, and those digests. It
// does not use varints, because the length of a token would then depend on the hashes, and would
// rule out some guesses of a value.
func appendDigests(dst []byte, digests []uint64) []byte {
	for _, width := range digestWidths {
		n := sort.Search(len(digests), func(i int) bool { return digests[i]>>(8*width) != 0 })
		dst = binary.AppendUvarint(dst, uint64(n))

		for _, d := range digests[:n] {
			dst = binary.LittleEndian.AppendUint64(dst, d)[:len(dst)+width]
		}
		digests = digests[n:]
	}

	return dst
}

// decodeDigests is the inverse of [appendDigests], and also returns the rest of b. ok is false if b
// is malformed.
func decodeDigests(b []byte) (digests []uint64, rest []byte, ok bool) {
	var previous uint64
	for _, width := range digestWidths {
		n, encoded, err := uvarint(b)
		if err != nil || n > uint64(len(encoded)/width) {
			return nil, nil, false
		}

		digests = slices.Grow(digests, int(n))
		for b = encoded; n > 0; n-- {
			var word [8]byte
			b = b[copy(word[:width], b):]

			d := binary.LittleEndian.Uint64(word[:])
			if d <= previous {
				return nil, nil, false
			}
			digests, previous = append(digests, d), d
		}

		previous = 1<<(8*width) - 1
	}

	return digests, b, true
}
