package crdt

import (
	"encoding/binary"

	"starling/store/varint"
	"starling/store/version"
)

// encodedType is the content type of a sibling that holds an encoded state. It ends in the format
// version. Clients cannot store it, because their content types may not contain control characters.
const encodedType = "\x00cell1"

// defaultExpiryBit is set in the encoded kind of a generation whose expiry is the bucket's default.
const defaultExpiryBit Kind = 1 << 4

// encode returns the encoding of c. Numbers are zigzag varints, and lists and byte strings are
// prefixed with their length:
//
//	state       floor:timestamp, generations
//	generation  created:timestamp, kind, expiresMS, expirySet:timestamp, seen:dots, entries
//	entry       name, written:timestamp, then 0 and the value, or 1 and the sum
//	timestamp   ms, dot
//	dot         actor (8 bytes, big-endian), sequence
func (c state) encode() []byte {
	b := appendInt(appendTimestamp(nil, c.floor), len(c.generations))
	for _, l := range c.generations {
		kind := l.kind
		if l.isExpiryDefault {
			kind |= defaultExpiryBit
		}

		b = appendInt(appendTimestamp(b, l.created), kind)
		b = appendTimestamp(appendInt(b, l.expiresMS), l.expirySet)
		b = appendInt(b, len(l.seen))
		for _, d := range l.seen {
			b = appendDot(b, d)
		}

		b = appendInt(b, len(l.entries))
		for _, e := range l.entries {
			b = appendTimestamp(appendBytes(b, e.name), e.written)
			if e.isCounter {
				b = appendInt(appendInt(b, 1), e.sum)
			} else {
				b = appendBytes(appendInt(b, 0), e.value)
			}
		}
	}

	return b
}

func appendInt[T int | int64 | uint64 | Kind](b []byte, n T) []byte {
	return binary.AppendVarint(b, int64(n))
}

func appendBytes[T string | []byte](b []byte, s T) []byte { return append(appendInt(b, len(s)), s...) }

func appendTimestamp(b []byte, s timestamp) []byte { return appendDot(appendInt(b, s.ms), s.dot) }

func appendDot(b []byte, d version.Dot) []byte {
	return appendInt(binary.BigEndian.AppendUint64(b, uint64(d.Actor)), d.Seq)
}

// The minimum encoded sizes. They limit how much memory a length prefix can make the decoder
// allocate.
const (
	minDotBytes        = 8 + 1
	minEntryBytes      = minDotBytes + 4
	minGenerationBytes = 2*minDotBytes + 6
)

// decode is the inverse of encode. Values share their memory with b.
func decode(b []byte) (c state, ok bool) {
	d := stateDecoder{varint.NewReader(b)}
	c.floor = d.timestamp()
	c.generations = decodeList(&d, minGenerationBytes, d.generation, byCreation)
	return c, d.Finish() == nil
}

// stateDecoder reads the parts of a state.
type stateDecoder struct{ varint.Reader }

// decodeList reads items that must be in strictly ascending order.
func decodeList[T any](d *stateDecoder, minBytes int, item func() T, compare func(a, b T) int) []T {
	items := make([]T, d.SignedLength(minBytes))
	for i := range items {
		items[i] = item()
		if i > 0 && compare(items[i-1], items[i]) >= 0 {
			d.Fail("items out of order")
		}
	}
	return items
}

func (d *stateDecoder) generation() generation {
	l := generation{created: d.timestamp(), kind: Kind(d.Varint()), expiresMS: d.Varint(), expirySet: d.timestamp()}
	l.kind, l.isExpiryDefault = l.kind&^defaultExpiryBit, l.kind&defaultExpiryBit != 0
	if l.kind < String || l.kind > Hash {
		d.Fail("unknown kind")
	}

	l.seen = decodeList(d, minDotBytes, d.dot, version.Dot.Compare)
	l.entries = decodeList(d, minEntryBytes, d.entry, byField)
	return l
}

func (d *stateDecoder) entry() entry {
	e := entry{name: string(d.bytes()), written: d.timestamp(), isCounter: d.Varint() != 0}
	if e.isCounter {
		e.sum = d.Varint()
	} else {
		e.value = d.bytes()
	}
	return e
}

func (d *stateDecoder) timestamp() timestamp { return timestamp{d.Varint(), d.dot()} }

func (d *stateDecoder) dot() version.Dot {
	return version.Dot{Actor: version.Actor(d.Fixed64()), Seq: uint64(d.Varint())}
}

func (d *stateDecoder) bytes() []byte { return d.Bytes(d.SignedLength(1)) }
