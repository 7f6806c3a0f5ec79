package bucket

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/store/datatype"

	"google.golang.org/protobuf/encoding/protowire"
)

// ErrMalformed means that the input is not a valid encoding of a registry.
var ErrMalformed = errors.New("bucket: malformed registry")

// A registry is encoded as protobuf fields in ascending order, with zero values omitted. The
// encoding is used on the wire and on disk, and testdata/registry.golden pins it. New record fields
// must use higher field numbers, which older builds preserve.
//
// A new mode, a new consistency level or a higher limit is not backward compatible, because older
// builds would reject the whole registry. Such a change must be gated by a feature. See
// state.FeaturesOf.
const (
	registryRecord = 1 // message, repeated, ascending by name

	recordName          = 1  // string
	recordIncarnation   = 2  // varint
	recordDeclared      = 3  // varint, 1
	recordVersion       = 4  // varint
	recordWriter        = 5  // 16 bytes
	recordMode          = 6  // varint
	recordLevel         = 7  // string
	recordR             = 8  // varint
	recordW             = 9  // varint
	recordTTL           = 10 // varint, nanoseconds
	recordMaxSiblings   = 11 // varint
	recordMaxValueBytes = 12 // varint
	recordClosing       = 13 // 16 bytes
	recordSloppy        = 14 // varint
	recordEra           = 15 // varint
	recordChanges       = 16 // varint, nanoseconds
	recordFeed          = 17 // varint
	recordMultiBatch    = 18 // varint, 1
	recordLink          = 19 // message
	recordLast          = recordLink
)

// Append appends the registry's encoding to dst. An empty registry encodes to zero bytes.
func (g Registry) Append(dst []byte) []byte {
	var scratch []byte
	for _, r := range g {
		scratch = r.append(scratch[:0])
		dst = protowire.AppendBytes(protowire.AppendTag(dst, registryRecord, protowire.BytesType), scratch)
	}
	return dst
}

func (r Record) append(dst []byte) []byte {
	p := r.Properties
	dst = appendText(dst, recordName, r.Name)
	dst = appendNumber(dst, recordIncarnation, r.Incarnation)
	dst = appendNumber(dst, recordDeclared, protowire.EncodeBool(r.Declared))
	dst = appendNumber(dst, recordVersion, r.Version)
	dst = protowire.AppendBytes(protowire.AppendTag(dst, recordWriter, protowire.BytesType), r.Writer[:])
	dst = appendNumber(dst, recordMode, uint64(p.Mode))
	dst = appendText(dst, recordLevel, p.Level)
	dst = appendNumber(dst, recordR, uint64(p.R))
	dst = appendNumber(dst, recordW, uint64(p.W))
	dst = appendNumber(dst, recordTTL, uint64(p.TTL))
	dst = appendNumber(dst, recordMaxSiblings, uint64(p.MaxSiblings))
	dst = appendNumber(dst, recordMaxValueBytes, p.MaxValueBytes)
	if r.isClosed() {
		dst = protowire.AppendBytes(protowire.AppendTag(dst, recordClosing, protowire.BytesType), r.ClosedBy[:])
	}
	dst = appendNumber(dst, recordSloppy, uint64(p.Sloppy))
	dst = appendNumber(dst, recordEra, r.Era)
	dst = appendNumber(dst, recordChanges, uint64(p.Changes))
	dst = appendNumber(dst, recordFeed, r.Feed)
	dst = appendNumber(dst, recordMultiBatch, protowire.EncodeBool(p.MultiBatch))
	dst = appendText(dst, recordLink, string(r.Link.append(nil)))
	return append(dst, r.extra...)
}

func appendText(dst []byte, field protowire.Number, s string) []byte {
	if s == "" {
		return dst
	}
	return protowire.AppendString(protowire.AppendTag(dst, field, protowire.BytesType), s)
}

func appendNumber(dst []byte, field protowire.Number, n uint64) []byte {
	if n == 0 {
		return dst
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), n)
}

// Decode is the inverse of [Registry.Append]. It returns an error wrapping [ErrMalformed] if b is
// not a canonical encoding or the registry exceeds a limit. The result does not alias b, and is nil
// if b is empty.
func Decode(b []byte) (Registry, error) { return decode(b, Registry.Validate) }

// DecodeBackup is like [Decode], but also accepts buckets whose mode has been removed, so that a
// backup with such a bucket can still be verified and pruned, and its other buckets restored. The
// caller must check [datatype.Mode.IsRemoved] before it uses a bucket's type.
func DecodeBackup(b []byte) (Registry, error) {
	return decode(b, func(g Registry) error {
		g = slices.Clone(g)
		for i := range g {
			if p := &g[i].Properties; p.Mode.IsRemoved() {
				p.Mode = datatype.Siblings
			}
		}
		return g.Validate()
	})
}

func decode(b []byte, validate func(Registry) error) (Registry, error) {
	var g Registry
	_, err := eachField(b, registryRecord, func(f field) error {
		var r Record
		if err := r.decode(f.bytes); err != nil {
			return fmt.Errorf("record %d: %w", len(g), err)
		}
		g = append(g, r)
		return nil
	})
	if err == nil {
		err = validate(g)
	}
	// Re-encode the registry to detect every non-canonical input: fields that are out of order,
	// duplicated, zero, padded, of the wrong type or too large. This also rejects unknown top-level
	// fields, which cannot be preserved because this build does not know how to merge them.
	if err == nil && !bytes.Equal(g.Append(make([]byte, 0, len(b))), b) {
		err = fmt.Errorf("encoding is not canonical")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return g, nil
}

func (r *Record) decode(b []byte) (err error) {
	p := &r.Properties
	r.extra, err = eachField(b, recordLast, func(f field) error {
		switch f.number {
		case recordName:
			r.Name = string(f.bytes)
		case recordIncarnation:
			r.Incarnation = f.value
		case recordDeclared:
			r.Declared = f.value != 0
		case recordVersion:
			r.Version = f.value
		case recordWriter:
			copy(r.Writer[:], f.bytes)
		case recordMode:
			p.Mode = datatype.Mode(f.value)
		case recordLevel:
			p.Level = string(f.bytes)
		case recordR:
			p.R = uint32(f.value)
		case recordW:
			p.W = uint32(f.value)
		case recordTTL:
			p.TTL = time.Duration(f.value)
		case recordMaxSiblings:
			p.MaxSiblings = uint32(f.value)
		case recordMaxValueBytes:
			p.MaxValueBytes = f.value
		case recordClosing:
			copy(r.ClosedBy[:], f.bytes)
		case recordSloppy:
			p.Sloppy = SloppySetting(f.value)
		case recordEra:
			r.Era = f.value
		case recordChanges:
			p.Changes = time.Duration(f.value)
		case recordFeed:
			r.Feed = f.value
		case recordMultiBatch:
			p.MultiBatch = f.value != 0
		case recordLink:
			return r.Link.decode(f.bytes)
		}
		return nil
	})
	return err
}

// field is one decoded protobuf field. Depending on the wire type, either value or bytes is set.
type field struct {
	number protowire.Number
	value  uint64
	bytes  []byte
}

// eachField calls known for each field whose number is at most last, and returns the raw encoding
// of all other fields.
func eachField(b []byte, last protowire.Number, known func(field) error) (extra string, err error) {
	var unknown strings.Builder
	for len(b) > 0 {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return "", protowire.ParseError(n)
		}
		size := protowire.ConsumeFieldValue(number, kind, b[n:])
		if size < 0 {
			return "", protowire.ParseError(size)
		}
		f := field{number: number}
		switch kind {
		case protowire.VarintType:
			f.value, _ = protowire.ConsumeVarint(b[n:])
		case protowire.BytesType:
			f.bytes, _ = protowire.ConsumeBytes(b[n:])
		}
		if number > last {
			unknown.Write(b[:n+size])
		} else if err := known(f); err != nil {
			return "", err
		}
		b = b[n+size:]
	}
	return unknown.String(), nil
}
