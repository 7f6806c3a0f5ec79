package version

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// golden compares lines with a file in testdata.
func golden(t *testing.T, name string, lines []string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	got := strings.Join(lines, "\n") + "\n"
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s has changed: got\n%swant\n%s", path, got, want)
	}
}

// bigVector returns a vector of n dots of maximum encoded length, of which every third is an
// exception.
func bigVector(n int) Vector {
	var v Vector
	for i := range n {
		d := Dot{Actor(math.MaxUint64 - uint64(n) + uint64(i)), math.MaxUint64}
		if i%3 == 1 && i+1 < n {
			d = Dot{d.Actor + 1, math.MaxUint64 - 1}
		}
		v = append(v, d)
	}

	return v
}

var goldenVectors = []struct {
	name string
	v    Vector
}{
	{"empty", nil},
	{"one actor", Vector{{0x0123456789abcdef, 1}}},
	{"three actors", Vector{{1, 127}, {2, 128}, {math.MaxUint64, math.MaxUint64}}},
	{"exceptions", Vector{{7, 1}, {7, 299}, {7, 300}, {8, 1}, {8, 2}}},
}

func TestGoldenEncoding(t *testing.T) {
	var lines []string
	for _, g := range goldenVectors {
		lines = append(lines, g.name+": "+hex.EncodeToString(AppendVector(nil, g.v)))
	}
	golden(t, "encoding.golden", lines)
}

func TestEncodingRoundTrip(t *testing.T) {
	check := func(t *testing.T, v Vector) {
		t.Helper()
		b := AppendVector([]byte("head"), v)
		if len(b) != 4+SizeVector(v) {
			t.Errorf("%v: %d bytes, size says %d", v, len(b)-4, SizeVector(v))
		}
		got, rest, err := DecodeVector(append(b, "tail"...)[4:])
		if err != nil || string(rest) != "tail" || !got.Equal(v) {
			t.Errorf("%v came back as %v, rest %q, error %v", v, got, rest, err)
		}
	}

	forSeeds(t, func(t *testing.T, r *rand.Rand) { check(t, randomVector(r)) })
	check(t, bigVector(MaxDecoded))
}

func dots(n uint64, list ...Dot) []byte {
	b := binary.AppendUvarint(nil, n)
	for _, d := range list {
		b = AppendDot(b, d)
	}
	return b
}

func TestDecodeRejectsMalformedInput(t *testing.T) {
	vectors := map[string][]byte{
		"nothing":           nil,
		"count too high":    dots(2, Dot{1, 1}),
		"count huge":        append(binary.AppendUvarint(nil, math.MaxUint64), make([]byte, 64)...),
		"count over bound":  AppendVector(nil, bigVector(MaxDecoded+1)),
		"cut in an actor":   dots(1, Dot{1, 1})[:5],
		"cut in a sequence": dots(1, Dot{1, 1000})[:10],
		"unsorted":          dots(2, Dot{2, 1}, Dot{1, 1}),
		"dot twice":         dots(2, Dot{1, 2}, Dot{1, 2}),
		"exception above":   dots(2, Dot{1, 4}, Dot{1, 3}),
		"sequence 0":        dots(1, Dot{1, 0}),
		"padded count":      append([]byte{0x81, 0}, AppendDot(nil, Dot{1, 1})...),
		"padded sequence":   append([]byte{1}, 0, 0, 0, 0, 0, 0, 0, 1, 0x81, 0),
		"sequence too long": append([]byte{1}, 0, 0, 0, 0, 0, 0, 0, 1, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2),
	}

	for name, b := range vectors {
		if v, _, err := DecodeVector(b); !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: got %v, error %v", name, v, err)
		}
	}
}

func FuzzDecodeVector(f *testing.F) {
	f.Add(dots(0))
	f.Add(dots(2, Dot{1, 1}, Dot{2, 300}))
	f.Fuzz(func(t *testing.T, b []byte) {
		v, rest, err := DecodeVector(b)
		if err != nil {
			return
		}
		checkVector(t, v)
		if again := AppendVector(nil, v); !bytes.Equal(again, b[:len(b)-len(rest)]) {
			t.Errorf("%x decodes and encodes as %x", b, again)
		}
	})
}
