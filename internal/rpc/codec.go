package rpc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// ErrMalformed is wrapped by every error of a decoder.
var ErrMalformed = errors.New("rpc: malformed message")

// Malformed is [ErrMalformed] with what is wrong.
func Malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrMalformed, fmt.Errorf(format, args...))
}

// Codec goes through a message in either direction: it appends each field, or
// fills it in. So a message is described once, by a function that names its fields
// in ascending order, with their bounds:
//
//	func codeRoot(c *rpc.Codec, x *RootClaim) {
//		c.Claim(&x.Claim)
//		c.Fixed(3, &x.Sum)
//		rpc.Number(c, 4, &x.Keys, math.MaxUint64)
//	}
//
// Messages are canonical: zero values are left out, and all else is as short as it
// can be. What breaks that, or a bound, is refused with [ErrMalformed]; fields behind
// the last one that is named are those of a later version, and skipped. When appending,
// the function must not write to what the message points to: others may be reading that.
//
// What is given to List, One, Pointer and Optional escapes to the heap. Messages of
// every put and get do without, with More, Filled, Open and Close.
type Codec struct {
	b       []byte // what was appended, or the rest of what is read
	reading bool
	err     error // the first, when reading

	// The field that was read last.
	num   protowire.Number
	typ   protowire.Type
	once  bool // it must not come again
	int   uint64
	bytes []byte
}

// lastField follows every other: the message has been read.
const lastField = math.MaxInt32

// Encoding is a message in both of its directions.
type Encoding[T any] struct {
	Append func(dst []byte, x T) []byte
	Decode func(b []byte) (T, error)
}

// Message is the encoding that a function describes. It is small enough to be
// inlined, so that where it is given a function by name, the codec and the message
// stay on the stack.
func Message[T any](describe func(*Codec, *T)) Encoding[T] {
	return Encoding[T]{
		Append: func(dst []byte, x T) []byte {
			c := Codec{b: dst}
			describe(&c, &x)
			return c.b
		},
		Decode: func(b []byte) (x T, err error) {
			c := Codec{b: b, reading: true}
			describe(&c, &x)
			return x, c.end()
		},
	}
}

// None is a message of nothing, such as the request and the reply of a ping.
var None = Message(func(*Codec, *struct{}) {})

// Reading reports whether the message is filled in, rather than appended.
func (c *Codec) Reading() bool { return c.reading }

// Fail refuses the message that is read. The first reason stays.
func (c *Codec) Fail(format string, args ...any) {
	if c.reading && c.err == nil {
		c.err = Malformed(format, args...)
	}
}

// Refuse is Fail for what is wrong with a message as a whole, which comes after
// all that is wrong with its fields.
func (c *Codec) Refuse(format string, args ...any) {
	if c.reading && c.end() == nil {
		c.Fail(format, args...)
	}
}

// end reads what is left: fields of a later version.
func (c *Codec) end() error {
	for c.err == nil && (len(c.b) > 0 || c.num < lastField) {
		c.Next()
	}
	return c.err
}

// At goes to a field of the message that is read, past those of a later version,
// and reports whether it is there. Next goes behind it. Few messages need either.
func (c *Codec) At(num protowire.Number) bool {
	for c.num < num && c.err == nil {
		c.Next()
	}
	return c.num == num && c.err == nil
}

// Next reads another field, in its shortest form.
func (c *Codec) Next() {
	if len(c.b) == 0 {
		c.num = lastField
		return
	}
	num, typ, n := protowire.ConsumeTag(c.b)
	switch {
	case n < 0 || n != protowire.SizeTag(num):
		c.Fail("bad tag after field %d", c.num)
		return
	case num < c.num:
		c.Fail("field %d after field %d", num, c.num)
		return
	case num == c.num && c.once:
		c.Fail("field %d twice", num)
		return
	}
	b := c.b[n:]
	c.num, c.typ, c.once, c.int, c.bytes = num, typ, false, 0, nil
	n = -1
	switch typ {
	case protowire.VarintType:
		if c.int, n = protowire.ConsumeVarint(b); n != protowire.SizeVarint(c.int) {
			n = -1
		}
	case protowire.Fixed64Type:
		c.int, n = protowire.ConsumeFixed64(b)
	case protowire.Fixed32Type:
		_, n = protowire.ConsumeFixed32(b)
	case protowire.BytesType:
		if c.bytes, n = protowire.ConsumeBytes(b); n != protowire.SizeBytes(len(c.bytes)) {
			n = -1
		}
	}
	if n < 0 {
		c.Fail("bad value of field %d", num)
		return
	}
	c.b = b[n:]
}

// has is At for a field that occurs once, and is not zero.
func (c *Codec) has(num protowire.Number, typ protowire.Type) bool {
	if !c.At(num) {
		return false
	}
	c.once = true
	switch {
	case c.typ != typ:
		c.Fail("field %d of wire type %d", num, c.typ)
	case c.int == 0 && len(c.bytes) == 0:
		c.Fail("zero value of field %d written out", num)
	}
	return c.err == nil
}

// hasBytes is has for at most limit bytes.
func (c *Codec) hasBytes(num protowire.Number, limit int) bool {
	if c.has(num, protowire.BytesType) && len(c.bytes) > limit {
		c.Fail("field %d has %d bytes, at most %d", num, len(c.bytes), limit)
	}
	return c.num == num && c.err == nil
}

// Number is a number of at most limit.
func Number[T ~int | ~int64 | ~uint8 | ~uint16 | ~uint32 | ~uint64](c *Codec, num protowire.Number, x *T, limit uint64) {
	if !c.reading {
		c.b = appendUint(c.b, num, uint64(*x))
	} else if c.uint(num, limit) {
		*x = T(c.int)
	}
}

// Count is a number of which a negative one is sent as zero.
func Count[T ~int | ~int64](c *Codec, num protowire.Number, x *T, limit uint64) {
	n := max(*x, 0)
	if Number(c, num, &n, limit); c.reading {
		*x = n
	}
}

// Signed is a number that may well be negative.
func (c *Codec) Signed(num protowire.Number, x *int64) {
	if !c.reading {
		c.b = appendUint(c.b, num, protowire.EncodeZigZag(*x))
	} else if c.uint(num, math.MaxUint64) {
		*x = protowire.DecodeZigZag(c.int)
	}
}

// Flag is there when it is set.
func (c *Codec) Flag(num protowire.Number, x *bool) {
	if !c.reading {
		c.b = appendFlag(c.b, num, *x)
	} else if c.uint(num, 1) {
		*x = true
	}
}

// uint is has for a number.
func (c *Codec) uint(num protowire.Number, limit uint64) bool {
	if c.has(num, protowire.VarintType) && c.int > limit {
		c.Fail("field %d is %d, at most %d", num, c.int, limit)
	}
	return c.num == num && c.err == nil
}

// Fixed is a number that is rarely small.
func (c *Codec) Fixed(num protowire.Number, x *uint64) {
	switch {
	case !c.reading:
		c.b = appendFixed(c.b, num, *x)
	case c.has(num, protowire.Fixed64Type):
		*x = c.int
	}
}

// Text is one of at most limit bytes.
func (c *Codec) Text(num protowire.Number, x *string, limit int) {
	switch {
	case !c.reading:
		c.b = appendText(c.b, num, *x)
	case c.hasBytes(num, limit):
		*x = string(c.bytes)
	}
}

// Short is a text for people, of which no more than MaxShort bytes are sent.
func (c *Codec) Short(num protowire.Number, x *string) {
	s := cut(*x)
	if c.Text(num, &s, MaxShort); c.reading {
		*x = s
	}
}

// Bytes are at most limit, and share memory with the message.
func (c *Codec) Bytes(num protowire.Number, x *[]byte, limit int) {
	switch {
	case !c.reading:
		c.grow(len(*x) + 64)
		c.b = appendText(c.b, num, *x)
	case c.hasBytes(num, limit):
		*x = c.bytes
	}
}

// ID is that of a node.
func (c *Codec) ID(num protowire.Number, x *ring.NodeID) {
	switch {
	case !c.reading:
		c.b = appendID(c.b, num, *x)
	case !c.hasBytes(num, len(x)):
	case len(c.bytes) != len(x):
		c.Fail("field %d has %d bytes, want %d", num, len(c.bytes), len(x))
	default:
		if copy(x[:], c.bytes); *x == (ring.NodeID{}) {
			c.Fail("zero value of field %d written out", num)
		}
	}
}

// Dot is a version in the encoding of its package.
func (c *Codec) Dot(num protowire.Number, x *version.Dot) {
	if !c.reading {
		if *x != (version.Dot{}) {
			var b [18]byte
			c.b = appendText(c.b, num, version.AppendDot(b[:0], *x))
		}
		return
	}
	if !c.hasBytes(num, math.MaxInt) {
		return
	}
	d, rest, err := version.DecodeDot(c.bytes)
	switch {
	case err != nil:
		c.Fail("field %d: %v", num, err)
	case len(rest) > 0:
		c.Fail("field %d: %d bytes after the dot", num, len(rest))
	}
	*x = d
}

// Vector is one in the encoding of its package.
func (c *Codec) Vector(num protowire.Number, x *version.Vector) {
	if !c.reading {
		if len(*x) > 0 {
			c.b = version.AppendVector(appendHead(c.b, num, version.SizeVector(*x)), *x)
		}
		return
	}
	if !c.hasBytes(num, math.MaxInt) {
		return
	}
	v, rest, err := version.DecodeVector(c.bytes)
	switch {
	case err != nil:
		c.Fail("field %d: %v", num, err)
	case len(rest) > 0:
		c.Fail("field %d: %d bytes after the vector", num, len(rest))
	case len(v) == 0:
		c.Fail("zero value of field %d written out", num)
	}
	*x = v
}

// Object is one in the encoding of its package. It shares memory with the message.
func (c *Codec) Object(num protowire.Number, x *object.Object) {
	if !c.reading {
		if !x.Absent() {
			size := x.Size()
			c.grow(size + 64)
			c.b = x.Append(appendHead(c.b, num, size))
		}
		return
	}
	if !c.hasBytes(num, math.MaxInt) {
		return
	}
	o, err := object.Decode(c.bytes)
	switch {
	case err != nil:
		c.Fail("field %d: %v", num, err)
	case o.Absent():
		c.Fail("zero value of field %d written out", num)
	}
	*x = o
}

// grow makes room for size bytes, and for as much again as there is when that is
// not enough: append grows large slices by a quarter alone.
func (c *Codec) grow(size int) {
	if cap(c.b)-len(c.b) < size {
		c.b = slices.Grow(c.b, max(size, cap(c.b)))
	}
}

// Room makes room for all of xs, which are large, at once.
func Room[T any](c *Codec, xs []T, size func(*T) int) {
	if c.reading {
		return
	}
	n := 32
	for i := range xs {
		n += size(&xs[i]) + 64
	}
	c.grow(n)
}

// outer is the message around the one that the Codec is in.
type outer struct {
	start int    // of the inner one, when appending
	b     []byte // after the inner one, when reading
	num   protowire.Number
	once  bool
}

// Open begins a message within the message: at the field that was read, or as a
// new one.
func (c *Codec) Open(num protowire.Number) outer {
	if !c.reading {
		c.b = appendHead(c.b, num, 0)
		return outer{start: len(c.b)}
	}
	if c.typ != protowire.BytesType {
		c.Fail("field %d of wire type %d", num, c.typ)
	}
	o := outer{b: c.b, num: num, once: c.once}
	c.b, c.num, c.once = c.bytes, 0, false
	return o
}

// Close ends what open began.
func (c *Codec) Close(o outer) {
	if c.reading {
		c.end()
		c.b, c.num, c.once = o.b, o.num, o.once
		return
	}
	size := len(c.b) - o.start
	if size < 0x80 {
		c.b[o.start-1] = byte(size)
		return
	}
	var head [binary.MaxVarintLen64]byte
	c.b = slices.Replace(c.b, o.start-1, o.start, protowire.AppendVarint(head[:0], uint64(size))...)
}

// present reports whether there is a field that occurs once, and may be empty.
func (c *Codec) present(num protowire.Number, there bool) bool {
	if c.reading {
		there = c.At(num)
		c.once = c.once || there
	}
	return there
}

// Filled reports whether there is a field that occurs once, and is left out instead of
// being empty: when reading, whether it came; when appending, what it was told.
func (c *Codec) Filled(num protowire.Number, there bool) bool {
	if c.reading {
		return c.hasBytes(num, math.MaxInt)
	}
	return there
}

// One is a message as a field of its own, which must be there even if it is empty.
func One[T any](c *Codec, num protowire.Number, x *T, message func(*Codec, *T)) {
	if !c.present(num, true) {
		c.Fail("no field %d", num)
		return
	}
	in := c.Open(num)
	message(c, x)
	c.Close(in)
}

// Pointer is One for what is there unless nil.
func Pointer[T any](c *Codec, num protowire.Number, x **T, message func(*Codec, *T)) {
	if c.present(num, *x != nil) {
		if c.reading {
			*x = new(T)
		}
		One(c, num, *x, message)
	}
}

// Optional is One for what is left out instead of being empty. It reports whether it
// was there.
func Optional[T any](c *Codec, num protowire.Number, x *T, message func(*Codec, *T)) bool {
	start := len(c.b)
	if !c.Filled(num, true) {
		return false
	}
	in := c.Open(num)
	message(c, x)
	if c.Close(in); !c.reading && len(c.b) == in.start {
		c.b = c.b[:start]
		return false
	}
	return true
}

// List is a field for each of at most limit messages.
func List[T any](c *Codec, num protowire.Number, xs *[]T, limit int, message func(*Codec, *T)) {
	for i := 0; More(c, num, xs, i, limit); i++ {
		in := c.Open(num)
		message(c, &(*xs)[i])
		c.Close(in)
	}
}

// More reports whether a list of at most limit elements has an element i, which when
// reading is new and zero. It is what List is made of, for messages that must not
// allocate: the element is between Open and Close.
func More[T any](c *Codec, num protowire.Number, xs *[]T, i, limit int) bool {
	if !c.reading {
		return i < len(*xs)
	}
	if i > 0 && c.err == nil {
		c.Next()
	}
	if !c.At(num) {
		return false
	}
	if i >= limit {
		c.Fail("field %d more than %d times", num, limit)
		return false
	}
	var x T
	*xs = append(*xs, x)
	return true
}

// Varints are numbers in one field, at most limit of them.
func Varints[T ~uint64](c *Codec, num protowire.Number, xs *[]T, limit int) {
	if !c.reading {
		size := 0
		for _, x := range *xs {
			size += protowire.SizeVarint(uint64(x))
		}
		if size > 0 {
			c.b = appendHead(c.b, num, size)
		}
		for _, x := range *xs {
			c.b = protowire.AppendVarint(c.b, uint64(x))
		}
		return
	}
	if !c.hasBytes(num, math.MaxInt) {
		return
	}
	for b := c.bytes; len(b) > 0; {
		x, size := protowire.ConsumeVarint(b)
		switch {
		case size != protowire.SizeVarint(x):
			c.Fail("bad number in field %d", num)
			return
		case len(*xs) == limit:
			c.Fail("field %d has more than %d numbers", num, limit)
			return
		}
		b, *xs = b[size:], append(*xs, T(x))
	}
}

// Packed are numbers of 4 or 8 bytes in one field, at most limit of them.
func Packed[T ~uint32 | ~uint64](c *Codec, num protowire.Number, xs *[]T, limit int) {
	if c.reading {
		size := width[T]()
		if !c.hasBytes(num, size*limit) {
			return
		}
		if len(c.bytes)%size != 0 {
			c.Fail("field %d has %d bytes, not a multiple of %d", num, len(c.bytes), size)
			return
		}
		*xs = make([]T, len(c.bytes)/size)
	}
	if len(*xs) > 0 {
		Array(c, num, *xs)
	}
}

func width[T ~uint32 | ~uint64]() int { return bits.Len64(uint64(^T(0))) / 8 }

// Array is Packed for as many numbers as xs has. When reading, c is at the field.
func Array[T ~uint32 | ~uint64](c *Codec, num protowire.Number, xs []T) {
	size := width[T]()
	if !c.reading {
		c.b = appendHead(c.b, num, size*len(xs))
		for _, x := range xs {
			if size == 4 {
				c.b = binary.LittleEndian.AppendUint32(c.b, uint32(x))
			} else {
				c.b = binary.LittleEndian.AppendUint64(c.b, uint64(x))
			}
		}
		return
	}
	switch {
	case c.typ != protowire.BytesType:
		c.Fail("field %d of wire type %d", num, c.typ)
		return
	case len(c.bytes) != size*len(xs):
		c.Fail("field %d has %d bytes, want %d", num, len(c.bytes), size*len(xs))
		return
	}
	for i := range xs {
		if size == 4 {
			xs[i] = T(binary.LittleEndian.Uint32(c.bytes[4*i:]))
		} else {
			xs[i] = T(binary.LittleEndian.Uint64(c.bytes[8*i:]))
		}
	}
}

// ArrayOrNone is Array, and empty where all numbers are zero.
func ArrayOrNone[T ~uint32 | ~uint64](c *Codec, num protowire.Number, xs []T) {
	none := !slices.ContainsFunc(xs, func(x T) bool { return x != 0 })
	switch {
	case !c.reading && none:
		c.b = appendHead(c.b, num, 0)
	case !c.reading:
		Array(c, num, xs)
	case c.typ != protowire.BytesType || len(c.bytes) > 0:
		if Array(c, num, xs); !slices.ContainsFunc(xs, func(x T) bool { return x != 0 }) {
			c.Fail("zero value of field %d written out", num)
		}
	}
}

// Texts are at most limit texts, each in a field.
func (c *Codec) Texts(num protowire.Number, xs *[]string, limit int) {
	for i := 0; More(c, num, xs, i, limit); i++ {
		in := c.Open(num)
		if x := &(*xs)[i]; c.reading {
			*x, c.b = string(c.b), nil
		} else {
			c.b = append(c.b, *x...)
		}
		c.Close(in)
	}
}

// Codes are small numbers of at most most in one field, a byte each.
func Codes[T ~uint8](c *Codec, num protowire.Number, xs *[]T, limit int, most T) {
	if !c.reading {
		if len(*xs) > 0 {
			c.b = appendHead(c.b, num, len(*xs))
		}
		for _, x := range *xs {
			c.b = append(c.b, byte(x))
		}
		return
	}
	if !c.hasBytes(num, limit) {
		return
	}
	*xs = make([]T, len(c.bytes))
	for i, x := range c.bytes {
		if (*xs)[i] = T(x); T(x) > most {
			c.Fail("%d in field %d, at most %d", x, num, most)
		}
	}
}

// Bounds of what many messages hold. They are wider than what a node lets in, so that
// bumping a limit there does not change the protocol.
const (
	MaxName      = 4 << 10 // bytes of a bucket's name, or of a key
	MaxPartition = ring.MaxPartitions - 1
	MaxReplicas  = 1 << 10 // any count of replicas
	MaxShort     = 1 << 10 // bytes of a text for people
	maxEntries   = 1 << 20
)

// Ref is what a key is called, fields 1 to 3.
func (c *Codec) Ref(x *object.Ref) {
	Number(c, 1, &x.Partition, MaxPartition)
	c.Text(2, &x.Bucket, MaxName)
	c.Text(3, &x.Key, MaxName)
}

// Claim is a partition and the stamp of its placement, fields 1 and 2.
func (c *Codec) Claim(x *ring.Claim) {
	Number(c, 1, &x.Partition, MaxPartition)
	c.Fixed(2, &x.Stamp)
}

// Claims are a message, or a part of one, that begins with a list of them.
func (c *Codec) Claims(x *[]ring.Claim) { List(c, 1, x, ring.MaxPartitions, (*Codec).Claim) }

// Entries are a page of objects with their keys, a field for each.
func (c *Codec) Entries(num protowire.Number, xs *[]object.Entry) {
	Room(c, *xs, func(x *object.Entry) int { return len(x.Ref.Bucket) + len(x.Ref.Key) + x.Object.Size() })
	List(c, num, xs, maxEntries, (*Codec).entry)
}

func (c *Codec) entry(x *object.Entry) {
	c.Ref(&x.Ref)
	if c.Object(4, &x.Object); x.Object.Absent() {
		c.Refuse("entry without an object")
	}
}

// The append functions leave a zero value out.

func appendUint(dst []byte, num protowire.Number, x uint64) []byte {
	if x == 0 {
		return dst
	}
	if num < 16 && x < 0x80 {
		return append(dst, byte(num)<<3, byte(x)) // as most are
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.VarintType), x)
}

func appendFlag(dst []byte, num protowire.Number, x bool) []byte {
	if !x {
		return dst
	}
	return appendUint(dst, num, 1)
}

func appendFixed(dst []byte, num protowire.Number, x uint64) []byte {
	if x == 0 {
		return dst
	}
	return protowire.AppendFixed64(protowire.AppendTag(dst, num, protowire.Fixed64Type), x)
}

func appendText[T string | []byte](dst []byte, num protowire.Number, x T) []byte {
	if len(x) == 0 {
		return dst
	}
	return append(appendHead(dst, num, len(x)), x...)
}

func appendID(dst []byte, num protowire.Number, x [16]byte) []byte {
	if x == [16]byte{} {
		return dst
	}
	return append(appendHead(dst, num, len(x)), x[:]...)
}

// appendHead is the tag and length of n bytes that follow.
func appendHead(dst []byte, num protowire.Number, n int) []byte {
	if num < 16 && n < 0x80 {
		return append(dst, byte(num)<<3|byte(protowire.BytesType), byte(n)) // as most are
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.BytesType), uint64(n))
}
