package object

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/store/version"
)

// formatVersion is the first byte of every encoded object. Increment it for any format change that
// older readers cannot safely ignore.
const formatVersion = 2

// Protobuf field numbers. They are part of the stored format and must never be reused.
const (
	objectVector   protowire.Number = 1
	objectSibling  protowire.Number = 2
	objectReplaced protowire.Number = 3

	siblingActor       protowire.Number = 1
	siblingSeq         protowire.Number = 2
	siblingOp          protowire.Number = 3
	siblingTombstone   protowire.Number = 4
	siblingContentType protowire.Number = 5
	siblingMeta        protowire.Number = 6
	siblingModified    protowire.Number = 7
	siblingExpires     protowire.Number = 8
	siblingValue       protowire.Number = 9
	siblingAttempt     protowire.Number = 10
	siblingDefaultTTL  protowire.Number = 11
	siblingRank        protowire.Number = 13
	siblingFloor       protowire.Number = 14

	// Only the modes max and min wrote these sibling fields. Skipping them could reveal a deleted
	// value, so Decode rejects them.
	retiredSince   protowire.Number = 12
	retiredHistory protowire.Number = 15

	metaName  protowire.Number = 1
	metaValue protowire.Number = 2

	replacedOp       protowire.Number = 1
	replacedModified protowire.Number = 2
	replacedRetried  protowire.Number = 3
	replacedRank     protowire.Number = 4
)

// tagBytes is the encoded size of a field tag. All field numbers are below 16, so one byte is
// enough.
const tagBytes = 1

// Size returns the length of the object's encoding in bytes.
func (o Object) Size() int {
	n := 1
	if len(o.Vector) > 0 {
		n += sizeBytes(version.SizeVector(o.Vector))
	}

	for i := range o.Siblings {
		n += sizeBytes(o.Siblings[i].size())
	}

	for _, r := range o.Replaced {
		n += sizeBytes(r.size())
	}
	return n
}

// Append appends the encoding of o to dst: the format byte, followed by protobuf fields in
// ascending order with zero values omitted. The encoding is canonical, so identical objects produce
// identical bytes.
func (o Object) Append(dst []byte) []byte {
	dst = append(dst, formatVersion)
	if len(o.Vector) > 0 {
		dst = appendHeader(dst, objectVector, version.SizeVector(o.Vector))
		dst = version.AppendVector(dst, o.Vector)
	}

	for i := range o.Siblings {
		s := &o.Siblings[i]
		dst = s.append(appendHeader(dst, objectSibling, s.size()))
	}

	for _, r := range o.Replaced {
		dst = r.append(appendHeader(dst, objectReplaced, r.size()))
	}
	return dst
}

// size returns the length of the sibling's encoding in bytes.
func (s *Sibling) size() int {
	n := tagBytes + protowire.SizeFixed64() + sizeInt(s.Dot.Seq)
	if !s.Op.IsZero() {
		n += sizeBytes(len(s.Op))
	}
	if s.Tombstone {
		n += sizeInt(1)
	}

	n += sizeNonEmpty(len(s.ContentType))
	for _, f := range s.Meta {
		n += sizeBytes(f.size())
	}

	if s.ModifiedMS != 0 {
		n += sizeInt(uint64(s.ModifiedMS))
	}
	if s.ExpiresMS != 0 {
		n += sizeInt(uint64(s.ExpiresMS))
	}
	if s.Attempt != AttemptOnly {
		n += sizeInt(uint64(s.Attempt))
	}
	if s.IsExpiryDefault {
		n += sizeInt(1)
	}

	if s.Rank != 0 {
		n += sizeInt(s.Rank)
	}
	if s.Floor != 0 {
		n += sizeInt(s.Floor)
	}

	return n + sizeNonEmpty(len(s.Value))
}

func (s *Sibling) append(dst []byte) []byte {
	dst = protowire.AppendTag(dst, siblingActor, protowire.Fixed64Type)
	dst = protowire.AppendFixed64(dst, uint64(s.Dot.Actor))
	dst = appendInt(dst, siblingSeq, s.Dot.Seq)
	if !s.Op.IsZero() {
		dst = append(appendHeader(dst, siblingOp, len(s.Op)), s.Op[:]...)
	}
	if s.Tombstone {
		dst = appendInt(dst, siblingTombstone, 1)
	}
	if s.ContentType != "" {
		dst = append(appendHeader(dst, siblingContentType, len(s.ContentType)), s.ContentType...)
	}

	for _, f := range s.Meta {
		dst = f.append(appendHeader(dst, siblingMeta, f.size()))
	}

	if s.ModifiedMS != 0 {
		dst = appendInt(dst, siblingModified, uint64(s.ModifiedMS))
	}
	if s.ExpiresMS != 0 {
		dst = appendInt(dst, siblingExpires, uint64(s.ExpiresMS))
	}
	if len(s.Value) > 0 {
		dst = append(appendHeader(dst, siblingValue, len(s.Value)), s.Value...)
	}
	if s.Attempt != AttemptOnly {
		dst = appendInt(dst, siblingAttempt, uint64(s.Attempt))
	}
	if s.IsExpiryDefault {
		dst = appendInt(dst, siblingDefaultTTL, 1)
	}

	if s.Rank != 0 {
		dst = appendInt(dst, siblingRank, s.Rank)
	}
	if s.Floor != 0 {
		dst = appendInt(dst, siblingFloor, s.Floor)
	}

	return dst
}

func (r Replaced) size() int {
	n := sizeBytes(len(r.Op))
	if r.ModifiedMS != 0 {
		n += sizeInt(uint64(r.ModifiedMS))
	}
	if r.Retried {
		n += sizeInt(1)
	}
	if r.Rank != 0 {
		n += sizeInt(r.Rank)
	}
	return n
}

func (r Replaced) append(dst []byte) []byte {
	dst = append(appendHeader(dst, replacedOp, len(r.Op)), r.Op[:]...)
	if r.ModifiedMS != 0 {
		dst = appendInt(dst, replacedModified, uint64(r.ModifiedMS))
	}
	if r.Retried {
		dst = appendInt(dst, replacedRetried, 1)
	}
	if r.Rank != 0 {
		dst = appendInt(dst, replacedRank, r.Rank)
	}
	return dst
}

func (f Field) size() int { return sizeNonEmpty(len(f.Name)) + sizeNonEmpty(len(f.Value)) }

func (f Field) append(dst []byte) []byte {
	if f.Name != "" {
		dst = append(appendHeader(dst, metaName, len(f.Name)), f.Name...)
	}
	if f.Value != "" {
		dst = append(appendHeader(dst, metaValue, len(f.Value)), f.Value...)
	}
	return dst
}

// appendHeader appends the tag and length prefix of an n-byte field.
func appendHeader(dst []byte, num protowire.Number, n int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.BytesType), uint64(n))
}

func appendInt(dst []byte, num protowire.Number, x uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, num, protowire.VarintType), x)
}

func sizeInt(x uint64) int { return tagBytes + protowire.SizeVarint(x) }

func sizeBytes(n int) int { return tagBytes + protowire.SizeBytes(n) }

func sizeNonEmpty(n int) int {
	if n == 0 {
		return 0
	}
	return sizeBytes(n)
}

// Limits enforced by [Decode].
const (
	// MaxSiblings is the maximum number of siblings in an object that can be decoded.
	MaxSiblings = 65536
	// MaxFields is the maximum number of metadata fields in one sibling.
	MaxFields = 1024
)

// ErrMalformed is wrapped by every error that [Decode] returns.
var ErrMalformed = errors.New("object: malformed encoding")

// Decode is the inverse of [Object.Append]. It rejects any input that Append would not produce,
// except that it skips fields with unknown numbers. Those fields are lost if the result is encoded
// again. The siblings' values alias b. Decode allocates at most a small multiple of len(b).
func Decode(b []byte) (Object, error) {
	if len(b) == 0 {
		return Object{}, malformed("input is empty")
	}
	if b[0] != formatVersion {
		return Object{}, malformed(
			"format %d, want %d: the object was written by a different version of Starling",
			b[0], formatVersion)
	}

	b = b[1:]
	var o Object
	var f field
	var err error

	for len(b) > 0 {
		if f, b, err = objectFields.next(f.num, b); err != nil {
			return Object{}, err
		}

		switch f.num {
		case objectVector:
			o.Vector, err = decodeVector(f.bytes)
		case objectSibling:
			if o.Siblings == nil {
				o.Siblings = make([]Sibling, 0, 1+countSiblings(b))
			}
			err = o.decodeSibling(f.bytes)
		case objectReplaced:
			err = o.decodeReplaced(f.bytes)
		}

		if err != nil {
			return Object{}, err
		}
	}

	return o, nil
}

func malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrMalformed, fmt.Sprintf(format, args...))
}

func decodeVector(b []byte) (version.Vector, error) {
	v, rest, err := version.DecodeVector(b)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	case len(rest) > 0:
		return nil, malformed("%d trailing bytes after the version vector", len(rest))
	case len(v) == 0:
		return nil, malformed("empty version vector must be omitted")
	}

	return v, nil
}

// minSiblingBytes is the encoded size of a sibling that has only a dot.
const minSiblingBytes = tagBytes + 8 + tagBytes + 1

// countSiblings returns the number of consecutive sibling fields at the start of b. It ignores
// fields that are too short to be valid, so the slice allocated from this count is proportional to
// the input size.
func countSiblings(b []byte) int {
	n := 0
	for len(b) > 0 && n < MaxSiblings {
		num, typ, head := protowire.ConsumeTag(b)
		if head < 0 || num != objectSibling || typ != protowire.BytesType {
			break
		}

		body, size := protowire.ConsumeBytes(b[head:])
		if size < 0 || len(body) < minSiblingBytes {
			break
		}

		b = b[head+size:]
		n++
	}

	return n
}

// decodeSibling decodes the sibling in b and appends it to o.Siblings.
func (o *Object) decodeSibling(b []byte) error {
	s, err := decodeSibling(b)
	if err != nil {
		return err
	}

	n := len(o.Siblings)
	switch {
	case n == MaxSiblings:
		return malformed("more than %d siblings", MaxSiblings)
	case n > 0 && o.Siblings[n-1].Dot.Compare(s.Dot) >= 0:
		return malformed("sibling %s out of order", s.Dot)
	case !o.Vector.Covers(s.Dot):
		return malformed("sibling %s is not covered by the vector", s.Dot)
	}

	o.Siblings = append(o.Siblings, s)
	return nil
}

func decodeSibling(b []byte) (Sibling, error) {
	var s Sibling
	var f field
	var err error
	hasActor := false

	for len(b) > 0 {
		if f, b, err = siblingFields.next(f.num, b); err != nil {
			return Sibling{}, err
		}

		switch f.num {
		case siblingActor:
			s.Dot.Actor = version.Actor(f.int)
			hasActor = true
		case siblingSeq:
			s.Dot.Seq = f.int
		case siblingOp:
			if len(f.bytes) != len(s.Op) {
				return Sibling{}, malformed("operation ID has invalid length %d", len(f.bytes))
			}
			s.Op = OpID(f.bytes)
		case siblingTombstone:
			s.Tombstone = f.int == 1
			if !s.Tombstone {
				return Sibling{}, malformed("invalid tombstone flag %d", f.int)
			}
		case siblingContentType:
			s.ContentType = string(f.bytes)
		case siblingMeta:
			if err := s.decodeMeta(f.bytes); err != nil {
				return Sibling{}, err
			}
		case siblingModified:
			s.ModifiedMS = int64(f.int)
		case siblingExpires:
			s.ExpiresMS = int64(f.int)
		case siblingRank:
			s.Rank = f.int
		case siblingFloor:
			s.Floor = f.int
		case retiredSince, retiredHistory:
			return Sibling{}, malformed("the value belongs to a max or min bucket, and these modes no longer exist")
		case siblingValue:
			s.Value = slices.Clip(f.bytes)
		case siblingAttempt:
			if f.int > uint64(AttemptRetry) {
				return Sibling{}, malformed("invalid attempt type %d", f.int)
			}
			s.Attempt = Attempt(f.int)
		case siblingDefaultTTL:
			if f.int != 1 {
				return Sibling{}, malformed("invalid default TTL flag %d", f.int)
			}
			s.IsExpiryDefault = true
		}
	}

	if !hasActor || s.Dot.Seq == 0 {
		return Sibling{}, malformed("sibling has no dot")
	}
	return s, nil
}

// decodeReplaced decodes the entry in b and appends it to o.Replaced.
func (o *Object) decodeReplaced(b []byte) error {
	var r Replaced
	var f field
	var err error
	for len(b) > 0 {
		if f, b, err = replacedFields.next(f.num, b); err != nil {
			return err
		}

		switch f.num {
		case replacedOp:
			if len(f.bytes) != len(r.Op) {
				return malformed("operation ID has invalid length %d", len(f.bytes))
			}
			r.Op = OpID(f.bytes)
		case replacedModified:
			r.ModifiedMS = int64(f.int)
		case replacedRetried:
			r.Retried = f.int == 1
			if !r.Retried {
				return malformed("invalid retry flag %d", f.int)
			}
		case replacedRank:
			r.Rank = f.int
		}
	}

	n := len(o.Replaced)
	switch {
	case r.Op.IsZero():
		return malformed("replaced put has no operation ID")
	case n == maxReplacedFirst+maxReplacedRetries:
		return malformed("more than %d replaced puts", n)
	case n > 0 && byNewest(o.Replaced[n-1], r) >= 0:
		return malformed("replaced put out of order")
	}

	o.Replaced = append(slices.Grow(o.Replaced, max(0, maxReplacedFirst-n)), r)
	return nil
}

// decodeMeta decodes the metadata field in b and appends it to s.Meta.
func (s *Sibling) decodeMeta(b []byte) error {
	var item Field
	var f field
	var err error
	for len(b) > 0 {
		if f, b, err = metaFields.next(f.num, b); err != nil {
			return err
		}
		switch f.num {
		case metaName:
			item.Name = string(f.bytes)
		case metaValue:
			item.Value = string(f.bytes)
		}
	}

	n := len(s.Meta)
	switch {
	case n == MaxFields:
		return malformed("more than %d metadata fields", MaxFields)
	case n > 0 && s.Meta[n-1].Name > item.Name:
		return malformed("metadata %q out of order", item.Name)
	}

	s.Meta = append(s.Meta, item)
	return nil
}
