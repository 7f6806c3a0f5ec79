package table

import (
	"fmt"
	"strings"

	"starling/store/datatype/jsontree"
)

// The precision and the range of a number, whose magnitude is from 1E-130 to just below 1E+126.
const (
	maxDigits          = 38
	minPoint, maxPoint = -129, 126
)

// ParseNumber returns the number that text spells. Its error is for users.
func ParseNumber(text string) (Value, error) {
	if isSmallInteger(text) {
		return Value{Type: Number, Text: text}, nil
	}

	d, ok := jsontree.ParseDecimal(strings.TrimPrefix(text, "+"))
	if !ok || !hasValidMantissa(text) {
		return Value{}, Invalidf("The parameter cannot be converted to a numeric value: %.64s", text)
	}
	return numberOf(d)
}

// isSmallInteger reports whether text is a positive integer that is already normalized.
func isSmallInteger(text string) bool {
	return text != "" && text[0] != '0' && len(text) <= maxDigits && hasOnlyDigits(text)
}

// hasValidMantissa reports whether text has digits, with an optional sign and decimal point, up to
// its exponent. [jsontree.ParseDecimal] checks only the exponent.
func hasValidMantissa(text string) bool {
	if i := strings.IndexAny(text, "eE"); i >= 0 {
		text = text[:i]
	}
	if strings.HasPrefix(text, "+") || strings.HasPrefix(text, "-") {
		text = text[1:]
	}

	whole, fraction, _ := strings.Cut(text, ".")
	return len(whole)+len(fraction) > 0 && hasOnlyDigits(whole) && hasOnlyDigits(fraction)
}

func hasOnlyDigits(text string) bool { return strings.TrimLeft(text, "0123456789") == "" }

// decimalOf returns the value of a normalized number.
func decimalOf(text string) jsontree.Decimal {
	d, _ := jsontree.ParseDecimal(text)
	return d
}

// numberOf formats d without an exponent, and without zeros that are not needed.
func numberOf(d jsontree.Decimal) (Value, error) {
	text, point := d.Digits, int(d.Point)
	switch {
	case len(d.Digits) > maxDigits:
		return Value{}, Invalidf("Attempting to store more than %d significant digits in a Number", maxDigits)
	case d.Point > maxPoint:
		return Value{}, Invalidf(
			"Number overflow. Attempting to store a number with magnitude larger than supported range")
	case d.Point < minPoint:
		return Value{}, Invalidf(
			"Number underflow. Attempting to store a number with magnitude smaller than supported range")
	case text == "":
		text = "0"
	case point <= 0:
		text = "0." + strings.Repeat("0", -point) + text
	case point < len(text):
		text = text[:point] + "." + text[point:]
	default:
		text += strings.Repeat("0", point-len(text))
	}

	if d.IsNegative {
		text = "-" + text
	}
	return Value{Type: Number, Text: text}, nil
}

// Sum returns the exact sum of the numbers a and b, or their difference if subtracts is true.
func Sum(a, b Value, subtracts bool) (Value, error) {
	addend := decimalOf(b.Text)
	addend.IsNegative = addend.IsNegative != subtracts && addend.Digits != ""

	sum, _ := decimalOf(a.Text).Add(addend) // The range of a number is within jsontree.MaxSumDigits.
	return numberOf(sum)
}

// numberSize counts one byte for two significant digits on the same side of the point, one more,
// and one for a minus sign.
func numberSize(text string) int {
	whole, fraction, _ := strings.Cut(strings.Trim(text, "-0."), ".")
	return (len(whole)+1)/2 + (len(fraction)+1)/2 + 1 + strings.Count(text[:1], "-")
}

// sortableNumber returns a text whose bytes sort as the numbers do. It has a letter for the sign,
// three digits for the position of the decimal point, and the significant digits. In a negative
// number, each digit is subtracted from 9, and a tilde makes the shorter of two texts sort last.
func sortableNumber(text string) string {
	d := decimalOf(text)
	digits := fmt.Sprintf("%03d%s", 500+d.Point, d.Digits)

	switch d.Sign() {
	case 0:
		return "o"
	case +1:
		return "p" + digits
	}
	return "n" + strings.Map(func(digit rune) rune { return '0' + '9' - digit }, digits) + "~"
}
