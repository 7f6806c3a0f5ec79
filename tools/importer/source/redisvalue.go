package source

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"starling/store/datatype/crdt"
)

// The types of values in an RDB file. Most of Redis's types have several encodings.
const (
	rdbString             = 0
	rdbList               = 1
	rdbSet                = 2
	rdbZSetText           = 3
	rdbHash               = 4
	rdbZSet               = 5
	rdbModule             = 7
	rdbListZiplist        = 10
	rdbSetInts            = 11
	rdbZSetZiplist        = 12
	rdbHashZiplist        = 13
	rdbListZiplists       = 14
	rdbStream1            = 15
	rdbHashListpack       = 16
	rdbZSetListpack       = 17
	rdbListListpacks      = 18
	rdbStream2            = 19
	rdbSetListpack        = 20
	rdbStream3            = 21
	valkeyHashExpiring    = 22
	rdbHashExpiring       = 24
	rdbHashListpackExpiry = 25
	rdbStream4            = 26
	rdbStream5            = 27
	rdbArray              = 28
)

// value reads the value of r.
func (d *rdbFile) value(typ byte, r *Record) {
	if typ > rdbStream3 && d.valkey != (typ == valkeyHashExpiring) {
		d.unknown(typ)
		return
	}

	document := func(kind string, v any) {
		r.Values = []Value{{Data: jsonValue(v)[0].Data}}
		r.Note(Changed, kind+" became a string of JSON", "")
	}
	switch typ {
	case rdbString:
		r.Values = []Value{{Data: d.string()}}
	case rdbSet, rdbSetInts, rdbSetListpack:
		d.fields(r, crdt.Set, d.strings(typ))
	case rdbHash, rdbHashZiplist, rdbHashListpack:
		d.fields(r, crdt.Hash, d.strings(typ))
	case rdbHashExpiring, rdbHashListpackExpiry, valkeyHashExpiring:
		d.fields(r, crdt.Hash, d.unexpired(r, d.strings(typ)))
	case rdbList, rdbListZiplist, rdbListZiplists, rdbListListpacks:
		document("a list", jsonTexts(d.strings(typ)))
	case rdbZSetText, rdbZSet, rdbZSetZiplist, rdbZSetListpack:
		document("a sorted set", d.byScore(d.strings(typ)))
	case rdbStream1, rdbStream2, rdbStream3, rdbStream4, rdbStream5:
		document("a stream", d.stream(typ, r))
	case rdbArray:
		document("an array", d.array())
	case rdbModule:
		r.Drop(LeftOut, "the value of a module", d.skipModule())
		return
	default:
		d.unknown(typ)
	}

	if d.tooLarge() {
		r.Drop(LeftOut, TooLarge, "regardless of max_value_bytes")
	}
}

// strings reads a collection as a flat list. A hash has a name, a value and possibly an expiry time
// for each field. A sorted set has a member and a score for each element.
func (d *rdbFile) strings(typ byte) (list [][]byte) {
	var earliest int64
	if typ == rdbHashExpiring || typ == rdbHashListpackExpiry {
		earliest = d.int(8)
	}

	switch typ {
	case rdbSetInts:
		return d.packed(intset)
	case rdbListZiplist, rdbZSetZiplist, rdbHashZiplist:
		return d.packed(ziplist)
	case rdbSetListpack, rdbZSetListpack, rdbHashListpack, rdbHashListpackExpiry:
		return d.packed(listpack)
	}

	for range d.times(d.length()) {
		list = d.appendWithinLimit(list, d.element(typ, earliest)...)
	}

	return list
}

// element reads the next part of a collection that is not packed as a whole.
func (d *rdbFile) element(typ byte, earliest int64) [][]byte {
	switch typ {
	case rdbHash:
		return [][]byte{d.string(), d.string()}
	case valkeyHashExpiring:
		return [][]byte{d.string(), d.string(), d.decimal(d.int(8))}
	case rdbHashExpiring:
		at := int64(d.length())
		if at > 0 {
			at += earliest - 1
		}
		return [][]byte{d.string(), d.string(), d.decimal(at)}
	case rdbZSet:
		return [][]byte{d.string(), d.double()}
	case rdbZSetText:
		member := d.string()
		size := d.byte()
		if size >= 254 {
			return [][]byte{member, []byte([]string{"inf", "-inf"}[size-254])}
		}
		return [][]byte{member, d.bytes(uint64(size))}
	case rdbListZiplists:
		return d.packed(ziplist)
	case rdbListListpacks:
		if plain := d.length() == 1; !plain {
			return d.packed(listpack)
		}
	}

	return [][]byte{d.string()}
}

func (d *rdbFile) double() []byte { return []byte(doubleText(math.Float64frombits(uint64(d.int(8))))) }

func (d *rdbFile) number(b []byte) int64 {
	n, err := strconv.ParseInt(string(b), 10, 64)
	if err != nil {
		d.fail(errMalformed)
	}
	return n
}

// fields stores list in r as a set or a hash.
func (d *rdbFile) fields(r *Record, kind crdt.Kind, list [][]byte) {
	v := crdt.Value{Kind: kind}
	if kind == crdt.Set {
		for _, member := range list {
			v.Fields = append(v.Fields, crdt.Field{Name: string(member)})
		}
	} else {
		for f := range d.groups(list, 2) {
			v.Fields = append(v.Fields, crdt.Field{Name: string(f[0]), Value: f[1]})
		}
	}

	switch n := len(v.Fields); {
	case n == 0:
		r.Drop(Skipped, "all its fields have expired", "")
	case n > crdt.MaxFields:
		r.Drop(LeftOut, fmt.Sprintf("a set or hash has more than %d fields", crdt.MaxFields), strconv.Itoa(n))
	default:
		slices.SortFunc(v.Fields, func(a, b crdt.Field) int { return strings.Compare(a.Name, b.Name) })
		contentType, body := v.Document()
		r.Values = []Value{{Data: body, ContentType: contentType}}
	}
}

// unexpired returns the names and values of the fields that have not expired. If every field has an
// expiry time, r expires no later than the last field.
func (d *rdbFile) unexpired(r *Record, list [][]byte) (live [][]byte) {
	var last time.Time
	forever := false
	for f := range d.groups(list, 3) {
		ms := d.number(f[2])
		switch at := time.UnixMilli(ms); {
		case ms <= 0:
			forever = true
		case at.Before(time.Now()):
			continue
		case at.After(last):
			last = at
			r.Note(Changed, "the fields of a hash no longer expire individually", "")
		}
		live = append(live, f[:2]...)
	}

	if !forever && (r.Expires.IsZero() || last.Before(r.Expires)) {
		r.Expires = last
	}
	return live
}

// byScore returns pairs of member and score, in the order of ZRANGE.
func (d *rdbFile) byScore(list [][]byte) [][2]any {
	type member struct {
		name  []byte
		score float64
	}

	var members []member
	for m := range d.groups(list, 2) {
		score, err := strconv.ParseFloat(string(m[1]), 64)
		d.fail(err)
		members = append(members, member{m[0], score})
	}

	slices.SortFunc(members, func(a, b member) int {
		return cmp.Or(cmp.Compare(a.score, b.score), bytes.Compare(a.name, b.name))
	})

	pairs := make([][2]any, len(members))
	for i, m := range members {
		pairs[i] = [2]any{jsonText(m.name), doubleText(m.score)}
	}

	return pairs
}

// array returns pairs of index and element.
func (d *rdbFile) array() [][2]any {
	const text, integer, double, shortText = 0, 1, 2, 3
	pairs := [][2]any{}
	n := d.length()
	if hasCursor := d.length() != 0; hasCursor {
		d.length()
	}

	for range d.times(n) {
		var element []byte
		index := d.length()
		switch d.length() {
		case text, shortText:
			element = d.string()
		case integer:
			element = d.decimal(d.int(8))
		case double:
			// Redis stores an element as a double only if this gives back its text. Without the
			// point, it would have stored an integer.
			element = d.double()
			if !bytes.ContainsAny(element, ".en") {
				element = append(element, ".0"...)
			}
		default:
			d.fail(errMalformed)
		}

		if d.reserve(0) {
			pairs = append(pairs, [2]any{index, jsonText(element)})
		}
	}

	return pairs
}

const streamIDBytes = 16

// stream returns pairs of ID and fields, as XRANGE does.
func (d *rdbFile) stream(typ byte, r *Record) [][2]any {
	entries := [][2]any{}
	for range d.times(d.length()) {
		if base, node := d.string(), d.packed(listpack); !d.tooLarge() {
			entries = append(entries, d.streamNode(base, node)...)
		}
	}

	d.skipLengths(3) // the stream's length and last ID
	if typ >= rdbStream2 {
		// Skip the first ID, the last deleted ID, and the total number of entries added.
		d.skipLengths(5)
	}

	for range d.times(d.length()) {
		r.Note(LeftOut, "the consumer groups of a stream", "")
		d.skipConsumerGroup(typ)
	}

	// Skip the deduplication state: two settings, the IDs of each producer, and two counts.
	if typ >= rdbStream4 {
		d.skipLengths(2)
		for range d.times(d.length()) {
			d.string()
			for range d.times(d.length()) {
				d.string()
				d.skipLengths(2)
			}
		}
		d.skipLengths(2)
	}

	return entries
}

// streamNode decodes the entries of one stream node. Their IDs are relative to base, and they may
// share the field names stored at the start of the node.
func (d *rdbFile) streamNode(base []byte, node [][]byte) (entries [][2]any) {
	const deleted, sharedNames = 1, 2
	next := func() (b []byte) {
		if len(node) == 0 || len(base) != streamIDBytes {
			d.fail(errMalformed)
			return nil
		}
		b, node = node[0], node[1:]
		return b
	}

	number := func() uint64 { return uint64(d.number(next())) }
	count := number() + number() // live and deleted
	var names [][]byte
	for range d.times(number()) {
		names = append(names, next())
	}

	next() // each entry ends with its length
	for range d.times(count) {
		var fields [][]byte
		flags := number()
		id := fmt.Sprintf("%d-%d",
			binary.BigEndian.Uint64(base)+number(), binary.BigEndian.Uint64(base[8:])+number())

		if flags&sharedNames != 0 {
			for _, name := range names {
				d.reserve(uint64(len(name)))
				fields = append(fields, name, next())
			}
		} else {
			for range d.times(2 * number()) {
				fields = append(fields, next())
			}
		}

		next()
		if flags&deleted == 0 && !d.tooLarge() {
			entries = append(entries, [2]any{id, jsonTexts(fields)})
		}
	}

	return entries
}

func (d *rdbFile) skipConsumerGroup(typ byte) {
	d.string()
	d.skipLengths(2) // the last ID delivered
	if typ >= rdbStream2 {
		d.length() // entries read
	}

	for range d.times(d.length()) { // pending entries: ID, time and count of deliveries
		d.skip(streamIDBytes + 8)
		d.length()
	}

	for range d.times(d.length()) { // consumers: name, when seen, when active, pending IDs
		d.string()
		d.skip(8)
		if typ >= rdbStream3 {
			d.skip(8)
		}
		d.skip(streamIDBytes * d.length())
	}

	if typ >= rdbStream5 {
		d.skip(streamIDBytes * d.length()) // entries that consumers released
	}
}
