package register

import (
	"bytes"
	"encoding/binary"
	"iter"

	"starling/store/varint"
)

// An effect classifies the outcome of a call: a write, a rejection, or no change.
type effect uint8

const (
	written effect = iota
	rejected
	// unchanged means that the call failed with an error, or found nothing to change.
	unchanged
	// committed means that the call is a transaction that has taken effect, but not on this key.
	committed
)

// An entry records the outcome of one call.
type entry struct {
	op          uint64
	stampMS     int64
	isEstimated bool
	effect      effect

	// The remaining fields are set only for a write. result is empty if it was too large, or if
	// the call could not be retried.
	version, fence Ballot
	ms             int64
	result         []byte
}

// The head of an entry is a varint that holds its effect, a flag, and the size of its result.
const (
	effectMask    = 1<<2 - 1
	estimatedFlag = 1 << 2
	sizeShift     = 3
)

func (e *entry) head() uint64 {
	head := uint64(len(e.result))<<sizeShift | uint64(e.effect)
	if e.isEstimated {
		head |= estimatedFlag
	}
	return head
}

// An entryCodec encodes or decodes the entries of one list in order. It holds the previous stamp
// and the previous version, to which the next entry is relative.
type entryCodec struct {
	stampMS int64
	version Ballot
}

// append appends the encoding of e, in which all numbers without a size are varints:
//
//	the operation (8 bytes), the stamp minus the previous stamp, and the head
//	for a write: the version minus the previous version, the version minus the fence, the time
//	minus the stamp, and the result
func (c *entryCodec) append(buf []byte, e *entry) []byte {
	buf = binary.BigEndian.AppendUint64(buf, e.op)
	buf = binary.AppendVarint(buf, e.stampMS-c.stampMS)
	buf = binary.AppendUvarint(buf, e.head())
	if c.stampMS = e.stampMS; e.effect != written {
		return buf
	}

	buf = binary.AppendVarint(buf, int64(e.version-c.version))
	buf = binary.AppendVarint(buf, int64(e.version-e.fence))
	buf = binary.AppendVarint(buf, e.ms-e.stampMS)
	c.version = e.version
	return append(buf, e.result...)
}

// decode is the inverse of append. The result of e shares its memory with the input.
func (c *entryCodec) decode(d *varint.Reader, e *entry) {
	*e = entry{op: d.Fixed64()}
	c.stampMS += d.Varint()
	head := d.Uvarint()

	e.stampMS, e.effect, e.isEstimated = c.stampMS, effect(head&effectMask), head&estimatedFlag != 0
	size := head >> sizeShift
	if size > MaxResultBytes {
		d.Fail("invalid head")
		return
	}
	if e.effect != written {
		return
	}

	c.version += Ballot(d.Varint())
	e.version, e.fence = c.version, c.version-Ballot(d.Varint())
	e.ms = c.stampMS + d.Varint()
	if size > 0 {
		e.result = d.Bytes(int(size))
	}
}

// appendEntries appends the number of entries, and then each entry.
func appendEntries(buf []byte, list []entry) []byte {
	buf = binary.AppendUvarint(buf, uint64(len(list)))

	var c entryCodec
	for i := range list {
		buf = c.append(buf, &list[i])
	}
	return buf
}

// decodeEntries is the inverse of appendEntries. The results share their memory with the input.
func decodeEntries(d *varint.Reader, limit uint64) ([]entry, error) {
	n := d.Uvarint()
	if n > limit {
		return nil, ErrMalformed
	}
	if n == 0 {
		return nil, nil
	}

	list := make([]entry, n, n+1+n/8)
	var c entryCodec
	for i := range list {
		c.decode(d, &list[i])
	}

	if d.Err() != nil {
		return nil, ErrMalformed
	}
	return list, nil
}

// A writeList holds the latest writes of a register, oldest first. Almost every request needs only
// the last write, and a new write removes only the first, so the list stays in the encoding of
// appendEntries.
type writeList struct {
	count int
	// encoded holds the entries without their number. start and end are the states of a codec
	// before the first entry and after the last one.
	encoded    []byte
	start, end entryCodec
	last       entry
}

// decode reads a list of at most MaxHistory writes. The list shares its memory with the input.
func (l *writeList) decode(d *varint.Reader) error {
	n := d.Uvarint()
	if n > MaxHistory {
		return ErrMalformed
	}

	input := d.Rest()
	for range n {
		if l.end.decode(d, &l.last); d.Err() != nil || l.last.effect != written {
			return ErrMalformed
		}
	}

	// Without spare capacity, push cannot overwrite the rest of the input.
	size := len(input) - len(d.Rest())
	l.count, l.encoded = int(n), input[:size:size]
	return nil
}

// appendTo appends the same bytes as appendEntries.
func (l *writeList) appendTo(buf []byte) []byte {
	buf = binary.AppendUvarint(buf, uint64(l.count))
	if l.count == 0 {
		return buf
	}

	// Only the first entry may be relative to an entry that has been removed.
	rest := *l
	first := rest.removeFirst()
	return append(new(entryCodec).append(buf, &first), rest.encoded...)
}

func (l *writeList) push(e entry) {
	l.encoded = l.end.append(l.encoded, &e)
	l.count, l.last = l.count+1, e
}

// removeFirst removes and returns the oldest entry. The list must not be empty.
func (l *writeList) removeFirst() (e entry) {
	d := varint.NewReader(l.encoded)
	l.start.decode(&d, &e)
	l.count, l.encoded = l.count-1, d.Rest()
	return e
}

// all returns the entries, oldest first.
func (l *writeList) all() iter.Seq[entry] {
	return func(yield func(entry) bool) {
		for rest := *l; rest.count > 0 && yield(rest.removeFirst()); {
		}
	}
}

// find returns the entry with the given tag, or nil.
func (l *writeList) find(op uint64) *entry {
	// Most calls are new, and a search for the bytes of the tag shows that without decoding.
	var tag [8]byte
	if binary.BigEndian.PutUint64(tag[:], op); !bytes.Contains(l.encoded, tag[:]) {
		return nil
	}

	for e := range l.all() {
		if e.op == op {
			return new(e)
		}
	}
	return nil
}
