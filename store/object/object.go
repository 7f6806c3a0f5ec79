package object

import (
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/protowire"

	"starling/store/version"
)

// Ref names one object: its key and the partition that the key falls into.
type Ref struct {
	Partition   uint32
	Bucket, Key string
}

// OpID names one put across all its retries. The zero OpID names none and
// equals no other.
type OpID [16]byte

// IsZero reports whether id names no put.
func (id OpID) IsZero() bool { return id == OpID{} }

// Run says what is known of a put's other runs when one is stamped. A put that
// is given to another replica, by its coordinator or its client, because nobody
// knows what became of it may be stamped at both, under two dots.
type Run uint8

// The runs of a put.
const (
	RunOnly  Run = iota // it has no other
	RunFirst            // it may be followed by others
	RunAgain            // it may be a repetition
)

// Field is one item of user metadata.
type Field struct{ Name, Value string }

// Sibling is one value of a key that no other value has superseded.
type Sibling struct {
	// Dot names the write; no other write of the key has it.
	Dot version.Dot
	// Op names the put that the write came from, zero when unknown.
	Op OpID
	// Run is what is known of other runs of that put; see [Replaced].
	Run Run
	// Tombstone marks a delete, or where the sibling has an expiry, a value that has
	// expired and was dropped.
	Tombstone bool
	// ContentType and Meta are kept for the client. Meta is sorted by name
	// and has at most [MaxFields] items.
	ContentType string
	Meta        []Field
	// Value must not be changed: an object that was decoded shares it with
	// the bytes it was decoded from.
	Value []byte
	// ModifiedMS is the coordinator's time of the write, Unix milliseconds.
	ModifiedMS int64
	// ExpiresMS is when the value stops being read, Unix milliseconds; 0 is never.
	ExpiresMS int64
}

// Expired reports whether the sibling is past its time at nowMS, Unix milliseconds.
func (s Sibling) Expired(nowMS int64) bool { return s.ExpiresMS != 0 && s.ExpiresMS <= nowMS }

// EndsMS is from when on nobody reads the sibling, Unix milliseconds: the time of a
// delete, the expiry of a value, be it dropped or not; [math.MaxInt64] is never.
func (s *Sibling) EndsMS() int64 {
	switch {
	case s.ExpiresMS != 0:
		return s.ExpiresMS
	case s.Tombstone:
		return s.ModifiedMS
	}
	return math.MaxInt64
}

// content counts the bytes that are dropped with a value: it, and what describes it.
func (s *Sibling) content() int {
	n := len(s.Value) + len(s.ContentType)
	for _, f := range s.Meta {
		n += f.size()
	}
	return n
}

// Object is all that a replica knows of one key: the dots that it has seen,
// and the values among them that nothing has superseded. Siblings are sorted
// by dot, have no dot twice, and Vector covers each of their dots. The zero
// Object is that of a key never heard of. An Object, with all that it holds,
// is never changed once it has been handed out.
type Object struct {
	Vector   version.Vector
	Siblings []Sibling
	// Replaced names puts whose values were superseded and might turn up once
	// more under another dot. No sibling is of one of them.
	Replaced []Replaced
}

// Entry is an object with its name.
type Entry struct {
	Ref    Ref
	Object Object
}

// Hint is an object that a store keeps for another node, which was not there
// to take it.
type Hint struct {
	Target [16]byte // the other node's store UUID
	Ref    Ref
	Object Object
}

// HintTotals counts the hints that a store keeps for one other node.
type HintTotals struct {
	Target       [16]byte
	Hints, Bytes int64
}

// Written is the outcome of a write at one replica. The write is visible at
// once.
type Written struct {
	// Object is the replica's object after the write.
	Object Object
	// Base, unless absent, is what a put has replaced, without its values. With it another
	// replica may merge Object without reading its own.
	Base Object
	// Dot is the version of a put, zero for a merge.
	Dot version.Dot
	// Changed tells whether the write told the replica anything new.
	Changed bool
	// Wait returns when the write is as durable as the store makes it. It is
	// never nil and may be called once.
	Wait func() error
	// Then, unless nil, may be used instead of Wait, and spares a goroutine. It calls its argument
	// with what Wait would return, perhaps at once. That function must not wait for anything.
	Then func(func(error))
}

// Absent reports whether nothing was ever heard of the key. An object that
// holds tombstones alone is not absent.
func (o Object) Absent() bool { return len(o.Vector) == 0 && len(o.Siblings) == 0 }

// The actors in the vector of a register, whose entries are ballots; see package register. They
// spell their names in ASCII.
const (
	Accepted version.Actor = 0x6163636570746564
	Promised version.Actor = 0x70726f6d69736564
)

// IsRegister reports whether o is a key of a linearizable bucket, as a replica keeps it.
func (o Object) IsRegister() bool {
	return len(o.Vector) > 0 && o.Vector[len(o.Vector)-1].Actor == Promised
}

// EndsMS is from when on nobody reads anything of o, Unix milliseconds and not before
// 1970: the end of the sibling that lasts longest.
func (o Object) EndsMS() int64 {
	last := int64(0)
	for i := range o.Siblings {
		last = max(last, o.Siblings[i].EndsMS())
	}
	return last
}

// find returns where the sibling d is or would be.
func (o Object) find(d version.Dot) (int, bool) {
	return slices.BinarySearchFunc(o.Siblings, d, func(s Sibling, d version.Dot) int { return s.Dot.Compare(d) })
}

// Equal reports whether o and p have the same vector, the same dots, and know the
// same puts to be replaced. Two objects of one key that are equal hold the same
// values, but for expired ones that either has dropped.
func (o Object) Equal(p Object) bool {
	return o.Vector.Equal(p.Vector) && slices.Equal(o.Replaced, p.Replaced) &&
		slices.EqualFunc(o.Siblings, p.Siblings, func(s, t Sibling) bool { return s.Dot == t.Dot })
}

// Supersedes reports whether o knows every sibling of p to be superseded, so that none is left
// when the two are merged.
func (o Object) Supersedes(p Object) bool {
	for i := range p.Siblings {
		d := p.Siblings[i].Dot
		if _, kept := o.find(d); kept || !o.Vector.Covers(d) {
			return false
		}
	}
	return true
}

// Bare is o without the values and what describes them.
func (o Object) Bare() Object {
	siblings := slices.Clone(o.Siblings)
	for i := range siblings {
		s := &siblings[i]
		s.Value, s.ContentType, s.Meta = nil, "", nil
	}
	o.Siblings = siblings
	return o
}

// dropLeast is how many bytes of content make an expired value worth dropping. The
// object is written anew for it, and what stays of a value and its key takes as much.
const dropLeast = 128

// DropsMS is when o ends, if a value in it is large enough to be dropped then;
// [math.MaxInt64] if none is, or if one never expires. A register changes only by agreement.
func (o Object) DropsMS() int64 {
	for i := range o.Siblings {
		if s := &o.Siblings[i]; !s.Tombstone && s.content() >= dropLeast && !o.IsRegister() {
			return o.EndsMS()
		}
	}
	return math.MaxInt64
}

// DropExpired is o with tombstones in place of its values if all had ended before a
// time, Unix milliseconds; else it is o: where the bucket merges values, one that has
// expired is read on with those that live. The tombstones keep the dots and all else
// that a put or a merge goes by, so the result is equal to o.
func (o Object) DropExpired(beforeMS int64) Object {
	if o.EndsMS() >= beforeMS || o.IsRegister() {
		return o
	}
	o.Siblings = slices.Clone(o.Siblings)
	for i := range o.Siblings {
		if s := &o.Siblings[i]; s.ExpiresMS != 0 {
			*s = Sibling{Dot: s.Dot, Op: s.Op, Run: s.Run, Tombstone: true, ModifiedMS: s.ModifiedMS, ExpiresMS: s.ExpiresMS}
		}
	}
	return o
}

// Knows reports whether o has the put op, as a value or as one that was replaced,
// and the dot of the value. The zero op is unknown.
func (o Object) Knows(op OpID) (d version.Dot, known bool) {
	if op.IsZero() {
		return version.Dot{}, false
	}
	for i := range o.Siblings {
		if o.Siblings[i].Op == op {
			return o.Siblings[i].Dot, true
		}
	}
	return version.Dot{}, o.replaced(op)
}

// Live is what a reader sees at nowMS, Unix milliseconds: the siblings that
// are neither tombstones nor expired, in the order of their dots. Of several
// stampings of one put it shows the one with the smallest dot.
func (o Object) Live(nowMS int64) []Sibling {
	shown := func(i int) bool {
		s := &o.Siblings[i]
		return !s.Tombstone && !s.Expired(nowMS) && !restamps(o.Siblings[:i], s, nowMS)
	}
	for i := range o.Siblings {
		if shown(i) {
			continue
		}
		out := slices.Clone(o.Siblings[:i])
		for j := i + 1; j < len(o.Siblings); j++ {
			if shown(j) {
				out = append(out, o.Siblings[j])
			}
		}
		return out
	}
	return o.Siblings
}

// restamps reports whether s is another stamping of a put that shows a value
// among the earlier siblings.
func restamps(earlier []Sibling, s *Sibling, nowMS int64) bool {
	if s.Op.IsZero() {
		return false
	}
	for i := range earlier {
		if e := &earlier[i]; e.Op == s.Op && !e.Tombstone && !e.Expired(nowMS) {
			return true
		}
	}
	return false
}

// field is one decoded field: int for a number, bytes for anything with a length.
type field struct {
	num   protowire.Number
	int   uint64
	bytes []byte
}

// message lists the known fields of one kind of message.
type message struct {
	types    []protowire.Type   // by field number
	repeated []protowire.Number // the fields that may occur again
	zero     protowire.Number   // the one field that is written out when it is zero; 0: none
}

const unused protowire.Type = -1

var (
	objectFields = message{
		types:    []protowire.Type{unused, objectVector: protowire.BytesType, objectSibling: protowire.BytesType, objectReplaced: protowire.BytesType},
		repeated: []protowire.Number{objectSibling, objectReplaced},
	}
	siblingFields = message{
		types: []protowire.Type{
			unused,
			siblingActor:       protowire.Fixed64Type,
			siblingSeq:         protowire.VarintType,
			siblingOp:          protowire.BytesType,
			siblingTombstone:   protowire.VarintType,
			siblingContentType: protowire.BytesType,
			siblingMeta:        protowire.BytesType,
			siblingModified:    protowire.VarintType,
			siblingExpires:     protowire.VarintType,
			siblingValue:       protowire.BytesType,
			siblingRun:         protowire.VarintType,
		},
		repeated: []protowire.Number{siblingMeta},
		zero:     siblingActor,
	}
	metaFields     = message{types: []protowire.Type{unused, metaName: protowire.BytesType, metaValue: protowire.BytesType}}
	replacedFields = message{types: []protowire.Type{unused, replacedOp: protowire.BytesType, replacedModified: protowire.VarintType, replacedAgain: protowire.VarintType}}
)

// next decodes the field at the start of b, which follows one with the number
// last, and returns the rest of b.
func (m *message) next(last protowire.Number, b []byte) (f field, rest []byte, err error) {
	num, typ, n := protowire.ConsumeTag(b)
	if n < 0 || n != protowire.SizeTag(num) {
		return f, nil, malformed("bad tag")
	}
	f.num, rest = num, b[n:]
	known := int(num) < len(m.types)
	switch {
	case num < last:
		return f, nil, malformed("field %d after field %d", num, last)
	case known && m.types[num] != typ:
		return f, nil, malformed("field %d of wire type %d", num, typ)
	case known && num == last && !slices.Contains(m.repeated, num):
		return f, nil, malformed("field %d twice", num)
	}
	rest, err = f.consume(typ, rest)
	if err != nil {
		return f, nil, err
	}
	if known && num != m.zero && f.int == 0 && len(f.bytes) == 0 && !slices.Contains(m.repeated, num) {
		return f, nil, malformed("zero value of field %d written out", num)
	}
	return f, rest, nil
}

// consume decodes the value of a field and returns what follows it.
func (f *field) consume(typ protowire.Type, b []byte) (rest []byte, err error) {
	n := -1
	switch typ {
	case protowire.VarintType:
		f.int, n = protowire.ConsumeVarint(b)
		if n > 0 && n != protowire.SizeVarint(f.int) {
			n = -1
		}
	case protowire.Fixed64Type:
		f.int, n = protowire.ConsumeFixed64(b)
	case protowire.Fixed32Type:
		_, n = protowire.ConsumeFixed32(b)
	case protowire.BytesType:
		f.bytes, n = protowire.ConsumeBytes(b)
		if n > 0 && n != protowire.SizeBytes(len(f.bytes)) {
			n = -1
		}
	}
	if n < 0 {
		return nil, malformed("bad value of field %d", f.num)
	}
	return b[n:], nil
}

// Hash is the fingerprint that replicas compare: XXH64 (seed 0) of bucket, a
// zero byte, key, a zero byte, the encoded vector, the dots of the siblings, and
// the operations that were replaced. A dot names its content, so values are not
// hashed. It is 0 for
// the absent object alone. The hash is a wire format.
func (o Object) Hash(bucket, key string) uint64 {
	if o.Absent() {
		return 0
	}
	var d xxhash.Digest
	d.Reset()
	var stack [128]byte
	buf := append(append(stack[:0], bucket...), 0)
	_, _ = d.Write(buf) // a Digest takes every write
	_, _ = d.WriteString(key)
	buf = version.AppendVector(append(buf[:0], 0), o.Vector)
	for i := range o.Siblings {
		buf = version.AppendDot(buf, o.Siblings[i].Dot)
	}
	for i := range o.Replaced {
		buf = append(buf, o.Replaced[i].Op[:]...)
	}
	_, _ = d.Write(buf)
	if h := d.Sum64(); h != 0 {
		return h
	}
	return 1
}

// Digest is what replicas compare of one key before they exchange its object.
type Digest struct {
	Ref Ref
	// Hash is [Object.Hash]; Vector is the object's.
	Hash   uint64
	Vector version.Vector
}

// Operation is what a store keeps of an operation on a key.
type Operation struct {
	Ref Ref
	// Tag names the operation among those on the key.
	Tag uint64
	// Record is for those who had it kept.
	Record []byte
}
