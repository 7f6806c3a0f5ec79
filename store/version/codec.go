package version

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// MaxDecoded is the maximum number of dots that [DecodeVector] accepts. It is larger than
// [MaxEntries] because merges have no limit: two vectors within MaxEntries can merge into a larger
// one, and the resulting object must remain readable.
const MaxDecoded = 64 * MaxEntries

// minDotBytes is the minimum encoded size of a dot: an 8-byte actor and a 1-byte sequence number.
const minDotBytes = 8 + 1

// ErrMalformed is wrapped by every error that [DecodeVector] and [DecodeDot] return.
var ErrMalformed = errors.New("version: malformed encoding")

// AppendVector appends the canonical encoding of v to dst: the number of dots as a uvarint,
// followed by each dot as an 8-byte big-endian actor and a uvarint sequence number. Two vectors
// have the same encoding if and only if they are equal.
func AppendVector(dst []byte, v Vector) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(v)))
	for _, d := range v {
		dst = AppendDot(dst, d)
	}
	return dst
}

// AppendDot appends the encoding of d to dst, in the format that [AppendVector] uses for each dot.
func AppendDot(dst []byte, d Dot) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(d.Actor))
	return binary.AppendUvarint(dst, d.Seq)
}

// SizeVector returns the length of the encoding of v in bytes.
func SizeVector(v Vector) int {
	n := sizeUvarint(uint64(len(v)))
	for _, d := range v {
		n += 8 + sizeUvarint(d.Seq)
	}
	return n
}

func sizeUvarint(x uint64) int {
	n := 1
	for x >= 0x80 {
		x >>= 7
		n++
	}
	return n
}

// DecodeVector decodes the vector at the start of b and returns the remaining bytes. An empty
// vector decodes to nil. It accepts only the canonical encoding of a valid vector with at most
// [MaxDecoded] dots, and its allocation is bounded by the length of b.
func DecodeVector(b []byte) (v Vector, rest []byte, err error) {
	n, b, err := uvarint(b)
	switch {
	case err != nil:
		return nil, nil, err
	case n > MaxDecoded:
		return nil, nil, fmt.Errorf("%w: %d dots exceed the limit of %d", ErrMalformed, n, MaxDecoded)
	case n > uint64(len(b)/minDotBytes):
		return nil, nil, fmt.Errorf("%w: %d dots do not fit into %d bytes", ErrMalformed, n, len(b))
	case n == 0:
		return nil, b, nil
	}

	v = make(Vector, n)
	for i := range v {
		if v[i], b, err = DecodeDot(b); err != nil {
			return nil, nil, err
		}
		if i > 0 && v[i-1].Compare(v[i]) >= 0 {
			return nil, nil, fmt.Errorf("%w: dot %s out of order", ErrMalformed, v[i])
		}
	}

	// No further validation is needed, because every sorted list of dots is a valid vector. Even an
	// exception directly below its actor's last dot is meaningful: {A:6, A:7} covers A:7 but not
	// A:6.
	return v, b, nil
}

// DecodeDot decodes the dot at the start of b and returns the remaining bytes. It rejects a
// sequence number of 0.
func DecodeDot(b []byte) (d Dot, rest []byte, err error) {
	if len(b) < minDotBytes {
		return Dot{}, nil, fmt.Errorf("%w: a dot does not fit into %d bytes", ErrMalformed, len(b))
	}

	seq, rest, err := uvarint(b[8:])
	if err != nil {
		return Dot{}, nil, err
	}
	if seq == 0 {
		return Dot{}, nil, fmt.Errorf("%w: sequence number is 0", ErrMalformed)
	}
	return Dot{Actor: Actor(binary.BigEndian.Uint64(b)), Seq: seq}, rest, nil
}

// uvarint decodes an unsigned varint, rejecting encodings that are longer than necessary.
func uvarint(b []byte) (x uint64, rest []byte, err error) {
	x, n := binary.Uvarint(b)
	if n <= 0 || n > 1 && b[n-1] == 0 {
		return 0, nil, fmt.Errorf("%w: invalid varint", ErrMalformed)
	}
	return x, b[n:], nil
}
