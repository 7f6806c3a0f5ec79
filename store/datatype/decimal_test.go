package datatype

import (
	"encoding/json"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"starling/store/datatype/jsontree"
)

// Two numbers have the same normalized text if they are equal as exact fractions.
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
			a, b := normalizeNumber(x), normalizeNumber(y)
			if isEqual := rational(x).Cmp(rational(y)) == 0; isEqual != (a == b) {
				t.Fatalf("%s is written %s, and %s is written %s", x, a, y, b)
			}
		}
	}
}

// FuzzParse checks that normalizing a JSON value yields valid JSON, and is idempotent.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		"1", "-0.0", " 1e-7\n", "1e1000000000", "[1]", `"1"`, "\xff", "-", "1 1",
		strings.Repeat("9", 2000), "0." + strings.Repeat("0", 2000) + "1",
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, value []byte) {
		v, err := jsontree.Parse(value, 1)
		if err != nil {
			return
		}

		text := textOf(v).text
		if again := newJSONText(text).text; again != text || !json.Valid([]byte(text)) {
			t.Fatalf("%q is written %q, and then %q", value, text, again)
		}
	})
}
