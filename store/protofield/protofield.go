// Package protofield reads and writes single protobuf fields, for the encodings of the bucket
// registry and the cluster map. Nodes compare those encodings byte by byte, so they cannot use a
// generated encoder, whose output is not canonical.
package protofield

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// AppendBytes appends a length-delimited field, even if b is empty.
func AppendBytes(dst []byte, field protowire.Number, b []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(dst, field, protowire.BytesType), b)
}

// AppendText appends a length-delimited field, unless s is empty.
func AppendText(dst []byte, field protowire.Number, s string) []byte {
	if s == "" {
		return dst
	}
	return protowire.AppendString(protowire.AppendTag(dst, field, protowire.BytesType), s)
}

// AppendNumber appends a varint field, unless n is 0.
func AppendNumber(dst []byte, field protowire.Number, n uint64) []byte {
	if n == 0 {
		return dst
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), n)
}

// Field is one decoded field. Depending on its wire type, either Value or Bytes is set. Bytes
// aliases the input.
type Field struct {
	Number protowire.Number
	kind   protowire.Type
	Value  uint64
	Bytes  []byte
}

// ErrUnknown is returned by a field decoder for a field number that this build does not recognize.
var ErrUnknown = errors.New("unknown field")

// CheckKind returns an error unless the field has the given wire type.
func (f Field) CheckKind(kind protowire.Type) error {
	if f.kind != kind {
		return fmt.Errorf("field %d has wire type %d, want %d", f.Number, f.kind, kind)
	}
	return nil
}

// Fixed copies the field to dst. It returns an error unless the field has exactly len(dst) bytes.
func (f Field) Fixed(dst []byte) error {
	if len(f.Bytes) != len(dst) {
		return fmt.Errorf("field %d has %d bytes, want %d", f.Number, len(f.Bytes), len(dst))
	}
	copy(dst, f.Bytes)
	return f.CheckKind(protowire.BytesType)
}

// Text copies the field to dst. It returns an error unless the field is length-delimited.
func (f Field) Text(dst *string) error {
	*dst = string(f.Bytes)
	return f.CheckKind(protowire.BytesType)
}

// Uint32 stores the field in dst. It returns an error unless the field is a varint that fits.
func (f Field) Uint32(dst *uint32) error {
	if f.Value > 1<<32-1 {
		return fmt.Errorf("field %d: value %d does not fit in 32 bits", f.Number, f.Value)
	}
	*dst = uint32(f.Value)
	return f.CheckKind(protowire.VarintType)
}

// ForEach calls decode for each field in b. It returns the raw encoding of the fields for which
// decode returned ErrUnknown.
func ForEach(b []byte, decode func(Field) error) (extra string, err error) {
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

		raw := b[:n+size]
		f := Field{Number: number, kind: kind}
		switch kind {
		case protowire.VarintType:
			f.Value, _ = protowire.ConsumeVarint(b[n:])
		case protowire.BytesType:
			f.Bytes, _ = protowire.ConsumeBytes(b[n:])
		}

		b = b[len(raw):]
		switch err := decode(f); {
		case err == ErrUnknown:
			unknown.Write(raw)
		case err != nil:
			return "", err
		}
	}

	return unknown.String(), nil
}
