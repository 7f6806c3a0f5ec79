package varint

import (
	"encoding/binary"
	"errors"
)

// A Reader reads values from the front of a byte slice.
type Reader struct {
	rest []byte
	err  error
}

// NewReader returns a reader of b.
func NewReader(b []byte) Reader { return Reader{rest: b} }

// Rest returns the input that has not been read. It is empty after an error.
func (r *Reader) Rest() []byte { return r.rest }

// Err returns the first error.
func (r *Reader) Err() error { return r.err }

// Finish is like [Reader.Err], but also fails if any input has not been read.
func (r *Reader) Finish() error {
	if len(r.rest) > 0 {
		r.Fail("trailing bytes")
	}
	return r.err
}

// Fail records an error unless there already is one, and discards the remaining input.
func (r *Reader) Fail(reason string) {
	if r.err == nil {
		r.err = errors.New(reason)
	}
	r.rest = nil
}

// Bytes reads n bytes, which share their memory with the input. If the input is too short, Bytes
// allocates n zeros, so the caller must bound n.
func (r *Reader) Bytes(n int) []byte {
	if len(r.rest) < n {
		r.Fail("too short")
		return make([]byte, n)
	}

	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

// Fixed64 reads a big-endian integer of eight bytes.
func (r *Reader) Fixed64() uint64 { return binary.BigEndian.Uint64(r.Bytes(8)) }

// Uvarint reads an unsigned varint.
func (r *Reader) Uvarint() uint64 {
	if len(r.rest) > 0 && r.rest[0] < 0x80 { // Most numbers take one byte.
		x := r.rest[0]
		r.rest = r.rest[1:]
		return uint64(x)
	}

	x, n := binary.Uvarint(r.rest)
	if n <= 0 || n > 1 && r.rest[n-1] == 0 {
		r.Fail("bad varint")
		return 0
	}

	r.rest = r.rest[n:]
	return x
}

// Varint reads a zigzag-encoded varint.
func (r *Reader) Varint() int64 {
	x := r.Uvarint()
	return int64(x>>1) ^ -int64(x&1)
}

// Length reads an element count, and checks that the remaining input can hold that many elements of
// minBytes each.
func (r *Reader) Length(minBytes int) int { return r.checkLength(r.Uvarint(), minBytes) }

// SignedLength is like [Reader.Length] for a zigzag-encoded count. A negative count is an error.
func (r *Reader) SignedLength(minBytes int) int { return r.checkLength(uint64(r.Varint()), minBytes) }

func (r *Reader) checkLength(n uint64, minBytes int) int {
	if left := uint64(len(r.rest)); n > left || n*uint64(minBytes) > left { // A division is slower.
		r.Fail("element count exceeds the remaining input")
		return 0
	}
	return int(n)
}
