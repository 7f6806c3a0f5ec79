package varint

import (
	"encoding/binary"
	"math"
	"strings"
	"testing"
)

func FuzzRoundTrip(f *testing.F) {
	f.Add(uint64(0), int64(0), "")
	f.Add(uint64(math.MaxUint64), int64(math.MinInt64), "text")
	f.Fuzz(func(t *testing.T, u uint64, i int64, s string) {
		b := binary.BigEndian.AppendUint64(nil, u)
		b = binary.AppendVarint(binary.AppendUvarint(b, u), i)
		b = append(binary.AppendUvarint(b, uint64(len(s))), s...)

		r := NewReader(b)
		isEqual := r.Fixed64() == u && r.Uvarint() == u && r.Varint() == i && string(r.Bytes(r.Length(1))) == s
		if err := r.Finish(); err != nil || !isEqual {
			t.Errorf("%x does not decode to its values (error: %v)", b, err)
		}
	})
}

func TestMalformedInput(t *testing.T) {
	for _, c := range []struct {
		input, want string
		read        func(*Reader)
	}{
		{"\x80", "bad varint", func(r *Reader) { r.Uvarint() }},
		{"\x81\x00", "bad varint", func(r *Reader) { r.Varint() }},
		{"1234567", "too short", func(r *Reader) { r.Fixed64() }},
		{"\x02abc", "element count", func(r *Reader) { r.Length(2) }},
		{"\x01abc", "element count", func(r *Reader) { r.SignedLength(1) }},
		{"\x01", "trailing bytes", func(r *Reader) { _ = r.Finish() }},
	} {
		r := NewReader([]byte(c.input))
		c.read(&r)
		if next := r.Uvarint(); next != 0 || r.Err() == nil || !strings.Contains(r.Err().Error(), c.want) {
			t.Errorf("%q: the next value is %d and the error is %v, want 0 and %q", c.input, next, r.Err(), c.want)
		}
	}
}
