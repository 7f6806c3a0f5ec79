package crdt

import (
	"encoding/binary"

	"starling/store/object"
	"starling/store/varint"
	"starling/store/version"
)

// stringStateType is the content type of an encoded state that holds only a plain string. Other
// states have [object.RedisStateType]. Both end in the format version. Clients cannot store them,
// because their content types may not contain control characters.
const stringStateType = "\x00cell1"

func isEncoded(s *object.Sibling) bool {
	return s.ContentType == stringStateType || s.ContentType == object.RedisStateType
}

// contentType returns the content type for c, which tells the store whether it may drop the value
// once it has expired. A plain string may be dropped, because a renewal holds all of it.
func (c state) contentType() string {
	for _, l := range c.generations {
		if !l.isPlainString() {
			return object.RedisStateType
		}
	}
	return stringStateType
}

// followsBit is set in the encoded kind of a generation whose encoding includes follows and
// lapsedMS.
const followsBit Kind = 1 << 5

// defaultExpiryBit is set in the encoded kind of a generation whose expiry is the bucket's default.
const defaultExpiryBit Kind = 1 << 4

// encode returns the encoding of c. Numbers are zigzag varints, and lists and byte strings are
// prefixed with their length:
//
//	state       floor:timestamp, generations
//	generation  created:timestamp, kind, expiresMS, expirySet:timestamp,
//	            [follows:dots, lapsedMS], seen:dots, entries
//	entry       name, written:timestamp, then 0 and the value, or 1 and the sum
//	timestamp   ms, dot
//	dot         actor (8 bytes, big-endian), sequence
func (c state) encode() []byte {
	const typicalGenerationBytes = 112
	b := make([]byte, 0, len(c.generations)*typicalGenerationBytes)
	b = appendInt(appendTimestamp(b, c.floor), len(c.generations))
	for _, l := range c.generations {
		kind := l.kind
		if l.isExpiryDefault {
			kind |= defaultExpiryBit
		}
		if len(l.follows) > 0 || l.lapsedMS != 0 {
			kind |= followsBit
		}

		b = appendInt(appendTimestamp(b, l.created), kind)
		b = appendTimestamp(appendInt(b, l.expiresMS), l.expirySet)
		if kind&followsBit != 0 {
			b = appendInt(appendDots(b, l.follows), l.lapsedMS)
		}

		b = appendDots(b, l.seen)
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

func appendDots(b []byte, v version.Vector) []byte {
	b = appendInt(b, len(v))
	for _, d := range v {
		b = appendDot(b, d)
	}
	return b
}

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
	if l.kind&followsBit != 0 {
		l.kind &^= followsBit
		l.follows = decodeList(d, minDotBytes, d.dot, version.Dot.Compare)
		l.lapsedMS = d.Varint()
	}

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
