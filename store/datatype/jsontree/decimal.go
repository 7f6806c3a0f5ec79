package jsontree

import (
	"cmp"
	"math/big"
	"strconv"
	"strings"
)

// maxExponent limits the magnitude of both the written exponent of a decimal and the position of
// its first digit.
const maxExponent = 1_000_000_000

// PlainZeros is the maximum number of padding zeros in a number that is formatted without an
// exponent.
const PlainZeros = 21

// A Decimal is the exact number 0.Digits × 10^Point. Digits has no leading or trailing zeros. The
// zero value represents 0.
type Decimal struct {
	Digits     string
	Point      int64
	IsNegative bool
}

// ParseDecimal parses a valid JSON number in linear time. It returns false if the magnitude of its
// exponent exceeds a billion.
func ParseDecimal(text string) (Decimal, bool) {
	mantissa, exponent, scaled := strings.Cut(strings.ReplaceAll(text, "E", "e"), "e")
	var d Decimal
	mantissa, d.IsNegative = strings.CutPrefix(mantissa, "-")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	d.Point = int64(len(whole))
	all := whole + fraction
	d.Digits = strings.TrimLeft(all, "0")
	d.Point -= int64(len(all) - len(d.Digits))
	d.Digits = strings.TrimRight(d.Digits, "0")

	if scaled {
		power, err := strconv.ParseInt(exponent, 10, 64)
		if err != nil || power < -maxExponent || power > maxExponent {
			return Decimal{}, false
		}
		d.Point += power
	}

	switch {
	case d.Digits == "":
		return Decimal{}, true
	case d.Point < -maxExponent || d.Point > maxExponent:
		return Decimal{}, false
	}

	return d, true
}

// String returns the canonical JSON text of d. It uses plain notation if that needs few zeros, and
// scientific notation otherwise.
func (d Decimal) String() string {
	sign, digits := "", int64(len(d.Digits))
	if d.IsNegative {
		sign = "-"
	}

	switch {
	case digits == 0:
		return "0"
	case d.Point >= digits && d.Point-digits <= PlainZeros:
		return sign + d.Digits + strings.Repeat("0", int(d.Point-digits))
	case 0 < d.Point && d.Point < digits:
		return sign + d.Digits[:d.Point] + "." + d.Digits[d.Point:]
	case -PlainZeros <= d.Point && d.Point <= 0:
		return sign + "0." + strings.Repeat("0", int(-d.Point)) + d.Digits
	}

	mantissa := strings.TrimSuffix(d.Digits[:1]+"."+d.Digits[1:], ".")
	return sign + mantissa + "e" + strconv.FormatInt(d.Point-1, 10)
}

// Sign returns -1, 0 or +1.
func (d Decimal) Sign() int {
	if d.IsNegative {
		return -1
	}
	return min(len(d.Digits), 1)
}

// Compare returns -1, 0 or +1 as d is less than, equal to or greater than e.
func (d Decimal) Compare(e Decimal) int {
	return cmp.Or(cmp.Compare(d.Sign(), e.Sign()),
		d.Sign()*cmp.Or(cmp.Compare(d.Point, e.Point), strings.Compare(d.Digits, e.Digits)))
}

// last returns the exponent of the last digit.
func (d Decimal) last() int64 { return d.Point - int64(len(d.Digits)) }

// MaxSumDigits limits the decimal places that the operands of [Decimal.Add] may span together.
const MaxSumDigits = 400

// Add returns the exact sum, or false if the operands exceed [MaxSumDigits].
func (d Decimal) Add(e Decimal) (Decimal, bool) {
	last := min(d.last(), e.last())
	if max(d.Point, e.Point)-last > MaxSumDigits {
		return Decimal{}, false
	}

	sum := new(big.Int)
	for _, x := range []Decimal{d, e} {
		n, _ := new(big.Int).SetString("0"+x.Digits+strings.Repeat("0", int(x.last()-last)), 10)
		if x.IsNegative {
			n.Neg(n)
		}
		sum.Add(sum, n)
	}
	return ParseDecimal(sum.String() + "e" + strconv.FormatInt(last, 10))
}
