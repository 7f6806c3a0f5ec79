package datatype

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
)

// Decimals compare like exact fractions, and their text parses to an equal number.
func TestDecimals(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	texts := []string{
		"0", "-0", "0.0e5", "10", "1e1", "0.1", "1e-1", "100e-2", "-1",
		"-1.0", "1e21", "1e22", "1e-21", "1e-22", "123.456e-40",
	}

	for range 60 {
		text := strconv.Itoa(rng.IntN(2000) - 1000)
		if rng.IntN(2) == 0 {
			text += "." + strings.Repeat("0", rng.IntN(3)) + strconv.Itoa(rng.IntN(30))
		}
		if rng.IntN(2) == 0 {
			text += "E" + []string{"", "+", "-"}[rng.IntN(3)] + strconv.Itoa(rng.IntN(30))
		}
		texts = append(texts, text)
	}

	for _, x := range texts {
		for _, y := range texts {
			a, errA := parseDecimal(x)
			b, errB := parseDecimal(y)
			must(errA)
			must(errB)
			want := rational(x).Cmp(rational(y))
			if got := a.compare(b); got != want {
				t.Fatalf("%s and %s compare as %d, want %d", x, y, got, want)
			}
			if same := string(a.append(nil)) == string(b.append(nil)); same != (want == 0) {
				t.Fatalf("%s is written %s, %s %s", x, a.append(nil), y, b.append(nil))
			}
		}
	}
}

// FuzzParse checks that a value is either rejected, or has a canonical text that is parsed as the
// same number.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		"1", "-0.0", " 1e-7\n", "1e1000000000", "[1]", `"1"`, "\xff", "-", "1 1",
		strings.Repeat("9", 2000), "0." + strings.Repeat("0", 2000) + "1",
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, value []byte) {
		n, err := parse(Max, value)
		if err != nil {
			wantErr(t, err, ErrModeMismatch)
			return
		}
		if again, err := parse(Max, n.append(nil)); err != nil || again != n {
			t.Fatalf("%q is written %q, which is read as %q, %v", value, n.append(nil), again.append(nil), err)
		}
	})
}
