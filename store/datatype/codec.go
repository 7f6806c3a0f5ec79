package datatype

import (
	"encoding/binary"
	"errors"
	"fmt"

	"starling/store/varint"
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
	return len(tallyFormat) + binary.MaxVarintLen64 +
		len(t)*(8+7*binary.MaxVarintLen64) + t.numTracked()*(8+2*binary.MaxVarintLen64)
}

// decodeTally decodes the output of append and rejects any other input. It allocates at most a
// small multiple of len(b).
func decodeTally(b []byte) (tally, error) {
	if len(b) < len(tallyFormat) || string(b[:len(tallyFormat)]) != tallyFormat {
		return nil, fmt.Errorf("%w: not a counter", errTally)
	}

	d := varint.NewReader(b[len(tallyFormat):])
	t := make(tally, d.Length(minShareBytes))
	for i := range t {
		t[i] = readShare(&d)
		if i > 0 && byActor(t[i-1], t[i]) >= 0 {
			d.Fail("shares out of order")
		}
	}

	if len(t) == 0 {
		d.Fail("no shares")
	}
	if err := d.Finish(); err != nil {
		return nil, fmt.Errorf("%w: %w", errTally, err)
	}
	return t, nil
}

func readShare(d *varint.Reader) share {
	s := share{actor: version.Actor(d.Fixed64()), lane: d.Uvarint(), since: d.Uvarint()}
	s.seq = s.since + d.Uvarint()
	if s.since == 0 || s.seq < s.since {
		d.Fail("bad sequence")
	}

	s.direct = d.Varint()
	s.folded = d.Varint()
	s.first = d.Uvarint()
	n := d.Length(minIncrementBytes)
	if n == 0 {
		return s
	}

	s.recent = make([]increment, n)
	beforeMS := int64(0)
	for i := range s.recent {
		inc := increment{op: Tag(d.Fixed64()), delta: d.Varint(), atMS: beforeMS + d.Varint()}
		if inc.op == 0 {
			d.Fail("operation without a tag")
		}
		s.recent[i], beforeMS = inc, inc.atMS
	}

	return s
}
