package datatype

import (
	"encoding/binary"
	"fmt"

	"starling/store/object"
	"starling/store/varint"
	"starling/store/version"
)

// mapStateType is the content type of a sibling that holds an encoded [mapState].
const mapStateType = object.MapStateType

// encode returns the encoding of s. Numbers are varints, and lists and strings are prefixed with
// their length:
//
//	state    seen:dots, log:entries, root:field
//	dot      actor (8 bytes, big-endian), sequence
//	field    name, entries, children:fields
//	entry    kind, write, text, and for a counter its base, baseMS and encoded tally
//	write    the actor's index in seen plus 1, sequence, ms, op; or 0 to repeat the previous write
func (s *mapState) encode() []byte {
	e := mapEncoder{out: make([]byte, 0, 1024), actors: make(map[version.Actor]uint64, len(s.seen))}
	e.uvarint(uint64(len(s.seen)))
	for i, d := range s.seen {
		e.out = binary.BigEndian.AppendUint64(e.out, uint64(d.Actor))
		e.uvarint(d.Seq)
		e.actors[d.Actor] = uint64(i) + 1
	}

	e.entries(s.log)
	e.field(&s.root)
	return e.out
}

type mapEncoder struct {
	out      []byte
	actors   map[version.Actor]uint64
	previous mapWrite
}

func (e *mapEncoder) uvarint(n uint64) { e.out = binary.AppendUvarint(e.out, n) }
func (e *mapEncoder) varint(n int64)   { e.out = binary.AppendVarint(e.out, n) }

func (e *mapEncoder) text(s string) {
	e.uvarint(uint64(len(s)))
	e.out = append(e.out, s...)
}

func (e *mapEncoder) field(f *mapField) {
	e.text(f.name)
	e.entries(f.entries)
	e.uvarint(uint64(len(f.children)))
	for _, c := range f.children {
		e.field(c)
	}
}

func (e *mapEncoder) entries(entries []mapEntry) {
	e.uvarint(uint64(len(entries)))
	for _, entry := range entries {
		e.uvarint(uint64(entry.kind))
		e.write(entry.mapWrite)
		e.text(entry.text)

		if c := entry.counter; c != nil {
			e.varint(c.base)
			e.varint(c.baseMS)
			var increments []byte
			if len(c.increments) > 0 {
				increments = c.increments.append(nil)
			}
			e.text(string(increments))
		}
	}
}

func (e *mapEncoder) write(w mapWrite) {
	if w == e.previous {
		e.uvarint(0)
		return
	}

	e.uvarint(e.actors[w.dot.Actor])
	e.uvarint(w.dot.Seq)
	e.varint(w.ms - e.previous.ms)
	e.uvarint(uint64(w.op))
	e.previous = w
}

// The minimum encoded sizes. They limit how much memory a length prefix can make the decoder
// allocate.
const (
	minMapDotBytes   = 8 + 1
	minMapEntryBytes = 3
	minMapFieldBytes = 3
)

// decodeMap is the inverse of [mapState.encode]. The result does not share memory with b.
func decodeMap(b []byte) (mapState, error) {
	d := mapDecoder{Reader: varint.NewReader(b), input: string(b)}
	d.seen = make(version.Vector, d.Length(minMapDotBytes))
	for i := range d.seen {
		d.seen[i] = version.Dot{Actor: version.Actor(d.Fixed64()), Seq: d.Uvarint()}
		if d.seen[i].Seq == 0 || i > 0 && d.seen[i-1].Compare(d.seen[i]) >= 0 {
			d.Fail("dots out of order")
		}
	}

	s := mapState{seen: d.seen, log: d.entries(entryApplied, entryRetracted)}
	d.field(&s.root, 0)
	if err := d.Finish(); err != nil {
		return s, fmt.Errorf("%w: %w", errTally, err)
	}
	return s, nil
}

type mapDecoder struct {
	varint.Reader
	input    string // a copy of the whole input, of which all texts are substrings
	seen     version.Vector
	previous mapWrite
}

func (d *mapDecoder) text() string {
	n := d.Length(1)
	start := len(d.input) - len(d.Rest())
	d.Bytes(n)
	return d.input[start : start+n]
}

func (d *mapDecoder) field(f *mapField, depth int) {
	if depth > MaxMapDepth {
		d.Fail("nested too deeply")
	}

	f.name = d.text()
	f.entries = d.entries(entryPlain, entryWriter)
	children := make([]mapField, d.Length(minMapFieldBytes))
	f.children = make([]*mapField, len(children))
	for i := range children {
		f.children[i] = &children[i]
		d.field(f.children[i], depth+1)
		if i > 0 && children[i-1].name >= children[i].name {
			d.Fail("fields out of order")
		}
	}
}

// entries reads a list of entries whose kinds must be in the range from first to last.
func (d *mapDecoder) entries(first, last entryKind) []mapEntry {
	entries := make([]mapEntry, d.Length(minMapEntryBytes))
	for i := range entries {
		e := &entries[i]
		e.kind = entryKind(d.Uvarint())
		e.mapWrite = d.write()
		e.text = d.text()
		if e.kind == entryCounter {
			e.counter = d.counter()
		}
		if e.kind < first || e.kind > last || !d.seen.Covers(e.dot) || i > 0 && compareEntries(entries[i-1], *e) >= 0 {
			d.Fail("invalid entry")
		}
	}

	return entries
}

func (d *mapDecoder) write() mapWrite {
	switch actor := d.Uvarint(); {
	case actor > uint64(len(d.seen)):
		d.Fail("unknown actor")
	case actor > 0:
		dot := version.Dot{Actor: d.seen[actor-1].Actor, Seq: d.Uvarint()}
		d.previous = mapWrite{dot: dot, ms: d.previous.ms + d.Varint(), op: Tag(d.Uvarint())}
	}
	return d.previous
}

func (d *mapDecoder) counter() *mapCounter {
	c := &mapCounter{base: d.Varint(), baseMS: d.Varint()}
	if encoded := d.Bytes(d.Length(1)); len(encoded) > 0 {
		var err error
		if c.increments, err = decodeTally(encoded); err != nil {
			d.Fail("invalid tally")
		}
	}
	return c
}
