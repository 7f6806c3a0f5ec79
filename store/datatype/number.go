package datatype

import (
	"cmp"
	"math/big"
	"math/bits"
	"strconv"
	"strings"

	"starling/store/datatype/jsontree"
)

// jsonType is the content type that reads report for maps and counters.
const jsonType = "application/json"

// A jsonText is a JSON value in the two forms that a map needs. A map compares numbers by value,
// because a client that reads 20.0 may write it back as 20, but it returns them as they were
// written.
type jsonText struct {
	// text is the normalized form. Two values are equal if their texts are.
	text string
	// spelling is the form that the client wrote, or "" if that is the same as text.
	spelling string
}

// newJSONText returns both forms of the output of [jsontree.Value.Append].
func newJSONText(written string) jsonText {
	text := NormalizeJSON(written)
	if text == written {
		return jsonText{text: written}
	}
	return jsonText{text: text, spelling: written}
}

// NormalizeJSON returns the text by which a map compares and sorts a value, given the output of
// [jsontree.Value.Append].
func NormalizeJSON(written string) string { return jsontree.ReplaceNumbers(written, normalizeNumber) }

func textOf(v jsontree.Value) jsonText { return newJSONText(string(v.Append(nil))) }

// json returns the text to show to clients.
func (t jsonText) json() string { return cmp.Or(t.spelling, t.text) }

// normalizeNumber returns the same text for all ways of writing a JSON number. A number whose
// exponent is too large for a [jsontree.Decimal] is returned unchanged.
func normalizeNumber(number string) string {
	if len(number) <= jsontree.PlainZeros && number != "-0" && !strings.ContainsAny(number, ".eE") {
		return number
	}

	d, ok := jsontree.ParseDecimal(number)
	if !ok {
		return number
	}
	return d.String()
}

// intOf returns the value of a number that equals a 64-bit integer, such as 20, 20.0 or 2e1.
func intOf(v jsontree.Value) (n int64, ok bool) {
	if v.Kind != jsontree.Literal {
		return 0, false
	}
	return parseInt(newJSONText(v.Text).text)
}

// decimalOf returns the value of a number.
func decimalOf(v jsontree.Value) (jsontree.Decimal, bool) {
	if v.Kind != jsontree.Literal || v.Text == "" || v.Text[0] > '9' {
		return jsontree.Decimal{}, false
	}
	return jsontree.ParseDecimal(v.Text)
}

// ParseDelta returns the value of a JSON number that equals a 64-bit integer, such as 20, 20.0 or
// 2e1. It returns false for any other text.
func ParseDelta(text []byte) (delta int64, ok bool) {
	v, err := jsontree.Parse(text, 1)
	if err != nil {
		return 0, false
	}
	return intOf(v)
}

// parseInt is like intOf for normalized text.
func parseInt(text string) (n int64, ok bool) {
	if len(text) > len("-9223372036854775808") { // The error would hold a copy of the text.
		return 0, false
	}

	n, err := strconv.ParseInt(text, 10, 64)
	return n, err == nil
}

// sum is a 128-bit accumulator for 64-bit integers.
type sum struct {
	high int64
	low  uint64
}

// parseSum is the inverse of [sum.append].
func parseSum(text string) (s sum) {
	digits, isNegative := strings.CutPrefix(text, "-")
	for i := range len(digits) {
		carry, low := bits.Mul64(s.low, 10)
		s = sum{s.high*10 + int64(carry), low}.plus(int64(digits[i] - '0'))
	}

	if isNegative {
		return sum{}.subtract(s)
	}
	return s
}

func (s sum) plus(n int64) sum { return s.add(sum{n >> 63, uint64(n)}) }

func (s sum) add(t sum) sum {
	low, carry := bits.Add64(s.low, t.low, 0)
	return sum{s.high + t.high + int64(carry), low}
}

func (s sum) subtract(t sum) sum {
	low, borrow := bits.Sub64(s.low, t.low, 0)
	return sum{s.high - t.high - int64(borrow), low}
}

// int64 returns the sum, and false if it overflows int64.
func (s sum) int64() (n int64, ok bool) {
	n = int64(s.low)
	return n, s.high == n>>63
}

// append appends the sum in decimal digits.
func (s sum) append(dst []byte) []byte {
	if n, ok := s.int64(); ok {
		return strconv.AppendInt(dst, n, 10)
	}

	n := new(big.Int).Lsh(big.NewInt(s.high), 64)
	return n.Add(n, new(big.Int).SetUint64(s.low)).Append(dst, 10)
}
