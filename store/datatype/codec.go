package datatype

import (
	"encoding/binary"
	"errors"
	"fmt"

	"starling/store/version"
)

// tallyFormat is the prefix of every encoded counter. It is invalid UTF-8, so text and JSON cannot
// be mistaken for a counter. Its last byte is the format version.
const tallyFormat = "\xffcount\x02"

// The minimum encoded sizes of repeated elements.
const (
	minShareBytes     = 8 + 7
	minIncrementBytes = 8 + 2
)

var errTally = errors.New("datatype: malformed counter or map")

// append appends the encoding of t to dst. It consists of tallyFormat, the number of shares, and
// the shares. A share is its actor (8 bytes, big-endian), lane, since, seq - since, direct, folded,
// first, and the number of recent operations. Each operation is its tag (8 bytes), its delta, and
// the time since the previous operation. Other numbers are varints, zigzag-encoded if signed. Equal
// tallies have equal encodings.
func (t tally) append(dst []byte) []byte {
	dst = binary.AppendUvarint(append(dst, tallyFormat...), uint64(len(t)))
	for i := range t {
		dst = t[i].append(dst)
	}
	return dst
}

func (s *share) append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(s.actor))
	dst = binary.AppendUvarint(dst, s.lane)
	dst = binary.AppendUvarint(dst, s.since)
	dst = binary.AppendUvarint(dst, s.seq-s.since)
	dst = binary.AppendVarint(dst, s.direct)
	dst = binary.AppendVarint(dst, s.folded)
	dst = binary.AppendUvarint(dst, s.first)
	dst = binary.AppendUvarint(dst, uint64(len(s.recent)))
	beforeMS := int64(0)
	for _, inc := range s.recent {
		dst = binary.BigEndian.AppendUint64(dst, uint64(inc.op))
		dst = binary.AppendVarint(dst, inc.delta)
		dst = binary.AppendVarint(dst, inc.atMS-beforeMS) // Any overflow is reversed by the decoder.
		beforeMS = inc.atMS
	}
	return dst
}

// size returns an upper bound on the length of the encoding.
func (t tally) size() int {
	return len(tallyFormat) + binary.MaxVarintLen64 + len(t)*(8+7*binary.MaxVarintLen64) + t.numTracked()*(8+2*binary.MaxVarintLen64)
}

// decodeTally decodes the output of append and rejects any other input. It allocates at most a
// small multiple of len(b).
func decodeTally(b []byte) (tally, error) {
	if len(b) < len(tallyFormat) || string(b[:len(tallyFormat)]) != tallyFormat {
		return nil, fmt.Errorf("%w: not a counter", errTally)
	}
	d := decoder{rest: b[len(tallyFormat):]}
	t := make(tally, d.length(minShareBytes))
	for i := range t {
		t[i] = d.share()
		if i > 0 && byActor(t[i-1], t[i]) >= 0 {
			d.fail("shares out of order")
		}
	}
	if len(t) == 0 || len(d.rest) > 0 {
		d.fail("no shares, or trailing bytes")
	}
	if d.err != nil {
		return nil, d.err
	}
	return t, nil
}

// A decoder reads values from an encoding. After an error it returns zeros.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) fail(reason string) {
	if d.err == nil {
		d.err = fmt.Errorf("%w: %s", errTally, reason)
	}
	d.rest = nil
}

func (d *decoder) bytes(n int) []byte {
	if len(d.rest) < n {
		d.fail("too short")
		return make([]byte, n)
	}
	b := d.rest[:n]
	d.rest = d.rest[n:]
	return b
}

func (d *decoder) uvarint() uint64 {
	x, n := binary.Uvarint(d.rest)
	if n <= 0 || n > 1 && d.rest[n-1] == 0 {
		d.fail("bad varint")
		return 0
	}
	d.rest = d.rest[n:]
	return x
}

// varint reads a zigzag-encoded integer.
func (d *decoder) varint() int64 {
	x := d.uvarint()
	return int64(x>>1) ^ -int64(x&1)
}

// length reads an element count, and checks that the remaining input can hold that many elements of
// minBytes each.
func (d *decoder) length(minBytes int) int {
	n := d.uvarint()
	if n > uint64(len(d.rest)/minBytes) {
		d.fail("element count exceeds the remaining input")
		return 0
	}
	return int(n)
}

func (d *decoder) share() share {
	s := share{actor: version.Actor(binary.BigEndian.Uint64(d.bytes(8))), lane: d.uvarint(), since: d.uvarint()}
	s.seq = s.since + d.uvarint()
	if s.since == 0 || s.seq < s.since {
		d.fail("bad sequence")
	}
	s.direct, s.folded, s.first = d.varint(), d.varint(), d.uvarint()
	n := d.length(minIncrementBytes)
	if n == 0 {
		return s
	}
	s.recent = make([]increment, n)
	beforeMS := int64(0)
	for i := range s.recent {
		inc := increment{op: Tag(binary.BigEndian.Uint64(d.bytes(8))), delta: d.varint(), atMS: beforeMS + d.varint()}
		if inc.op == 0 {
			d.fail("operation without a tag")
		}
		s.recent[i], beforeMS = inc, inc.atMS
	}
	return s
}
