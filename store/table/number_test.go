package table

import (
	"cmp"
	"fmt"
	"math/big"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

var normalizedNumbers = map[string]string{
	"0": "0", "-0": "0", "+0.000": "0", "0e1000": "0", "007": "7", "+7": "7", "7.": "7", ".50": "0.5", "-.5": "-0.5",
	"100": "100", "1E2": "100", "1.5e+1": "15", "15e-3": "0.015", "-12.340": "-12.34",
	"1e-130":                      "0." + strings.Repeat("0", 129) + "1",
	"9.9e125":                     "99" + strings.Repeat("0", 124),
	strings.Repeat("9", 38):       strings.Repeat("9", 38),
	strings.Repeat("9", 38) + "0": strings.Repeat("9", 38) + "0",
}

func TestNumbersAreNormalized(t *testing.T) {
	for text, want := range normalizedNumbers {
		if got, err := ParseNumber(text); err != nil || !got.Equal(Value{Type: Number, Text: want}) {
			t.Errorf("%s is parsed as %v with the error %v, want %s", text, got, err, want)
		}
	}
}

func TestInvalidNumbersAreRejected(t *testing.T) {
	for want, texts := range map[string][]string{
		"cannot be converted": {
			"", " 1", "1 ", "1\n", ".", "-", "+-1", "-+1", "--1", "1.2.3", "1e", "e1", "1e1e1", "1e1.5", "1e1_0", "0x1",
			"1_0", "NaN", "Infinity", "١", "1e99999999999999999999",
		},
		"more than 38 significant digits": {strings.Repeat("1", 39), "0." + strings.Repeat("1", 1<<20)},
		"Number overflow":                 {"1e126", "-10e125", "1e999999998", "1" + strings.Repeat("0", 126)},
		"Number underflow":                {"1e-131", "-0.9e-130", "1e-999999999"},
	} {
		for _, text := range texts {
			_, err := ParseNumber(text)
			checkError(t, text, err, want)
		}
	}
}

// randomNumber returns a number of any magnitude, but usually one close to 1, so that sums fit.
func randomNumber(r *rand.Rand) Value {
	for {
		digits := make([]byte, 1+r.IntN(1+r.IntN(maxDigits)))
		for i := range digits {
			digits[i] = "0019958"[r.IntN(7)]
		}

		exponent := []int{r.IntN(5) - 2, r.IntN(5) - 2, r.IntN(260) - 130, minPoint, maxPoint}[r.IntN(5)]
		if v, err := ParseNumber(fmt.Sprintf("%c.%se%d", "+-"[r.IntN(2)], digits, exponent)); err == nil {
			return v
		}
	}
}

func ratOf(text string) *big.Rat {
	r, _ := new(big.Rat).SetString(text)
	return r
}

// fits reports whether DynamoDB can store r, which has at most 200 decimal places.
func fits(r *big.Rat) bool {
	magnitude := new(big.Rat).Abs(r)
	digits := strings.Trim(strings.Replace(magnitude.FloatString(200), ".", "", 1), "0")
	return digits == "" ||
		len(digits) <= 38 && magnitude.Cmp(ratOf("1e-130")) >= 0 && magnitude.Cmp(ratOf("1e126")) < 0
}

var normalForm = regexp.MustCompile(`^(0|-?([1-9]\d*|(0|[1-9]\d*)\.\d*[1-9]))$`)

func TestArithmeticAndOrderAgreeWithBigRat(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		a, b := randomNumber(r), randomNumber(r)
		if r.IntN(10) == 0 {
			b = a
		}
		x, y := ratOf(a.Text), ratOf(b.Text)

		for subtracts, want := range map[bool]*big.Rat{false: new(big.Rat).Add(x, y), true: new(big.Rat).Sub(x, y)} {
			got, err := Sum(a, b, subtracts)
			isRight := err == nil && normalForm.MatchString(got.Text) && ratOf(got.Text).Cmp(want) == 0
			if fits(want) && !isRight || !fits(want) && err == nil {
				t.Fatalf("Sum(%s, %s, %t) is %s with the error %v, want %v",
					a.Text, b.Text, subtracts, got.Text, err, want)
			}
		}

		order, _ := a.Compare(b)
		orders := [...]int{order, cmp.Compare(a.Term(), b.Term()), cmp.Compare(EncodeSortKey(a), EncodeSortKey(b))}
		if want := x.Cmp(y); orders != [...]int{want, want, want} {
			t.Fatalf("the values, terms and keys of %s and %s compare as %v, want %d", a.Text, b.Text, orders, want)
		}
	}
}

func FuzzParseNumber(f *testing.F) {
	for text := range normalizedNumbers {
		f.Add(text)
	}
	syntax := regexp.MustCompile(`^[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$`)
	longExponent := regexp.MustCompile(`[eE][+-]?\d{4}`) // big.Rat would expand it.

	f.Fuzz(func(t *testing.T, text string) {
		v, err := ParseNumber(text)
		switch {
		case err != nil:
			checkError(t, text, err, " ")
		case !syntax.MatchString(text) || !normalForm.MatchString(v.Text) || !fits(ratOf(v.Text)),
			!longExponent.MatchString(text) && ratOf(text).Cmp(ratOf(v.Text)) != 0:
			t.Errorf("%q is parsed as %s", text, v.Text)
		}
	})
}
