package index

import (
	"encoding/binary"
	"encoding/json/jsontext"
	"errors"
	"strings"

	"starling/store/datatype"
)

// A Term is the encoding of a JSON value that is neither an array nor an object. Terms sort in the
// order missing, null, false, true, numbers by their exact value, and strings by their bytes.
type Term string

// The first byte of a term is its type. The encodings are stored on disk.
const (
	typeMissing byte = iota + 1
	typeNull
	typeFalse
	typeTrue
	typeNumber
	typeString
)

// missing is the term of a field that a document lacks.
const missing = Term(typeMissing)

// The type of a number is followed by its sign. Unless the number is zero, 4 bytes then hold the
// position of its decimal point, and its digits end with a zero byte. These bytes are inverted in a
// negative number, so that a greater magnitude sorts first.
const (
	signNegative byte = iota
	signZero
	signPositive

	numberHeaderBytes = 1 + 1 + 4
)

// The type of a string is followed by its escaped bytes, and by stringEnd.
const (
	escapedNUL = "\x00\xff"
	stringEnd  = "\x00\x01"
)

// MaxTermBytes is the length to which a term is cut in an entry. A string of up to 253 bytes fits.
const MaxTermBytes = 256

var errNotTerm = errors.New(
	"must be a string, a number with an exponent of at most 9 digits, true, false or null")

// ParseTerm returns the term of a JSON value. Its error is for users.
func ParseTerm(text []byte) (Term, error) {
	value := jsontext.Value(text).Clone()
	if value.Compact(lenient...) != nil {
		return "", errNotTerm
	}

	t, ok := termOf(value)
	if !ok {
		return "", errNotTerm
	}
	return t, nil
}

// termOf returns the term of a valid JSON value without surrounding whitespace, if it has one.
func termOf(value []byte) (Term, bool) {
	switch value[0] {
	case '{', '[':
		return "", false
	case 'n':
		return Term(typeNull), true
	case 'f':
		return Term(typeFalse), true
	case 't':
		return Term(typeTrue), true
	case '"':
		text := strings.ReplaceAll(string(unquote(value)), "\x00", escapedNUL)
		return Term(typeString) + Term(text) + stringEnd, true
	}
	return numberTerm(string(value))
}

func numberTerm(text string) (Term, bool) {
	digits, point, isNegative, ok := datatype.SplitNumber(text)
	if digits == "" {
		return Term([]byte{typeNumber, signZero}), ok
	}

	b := append(make([]byte, 0, 32), typeNumber, signPositive)
	b = binary.BigEndian.AppendUint32(b, uint32(point)^1<<31)
	b = append(append(b, digits...), 0)

	if isNegative {
		b[1] = signNegative
		for i := 2; i < len(b); i++ {
			b[i] = ^b[i]
		}
	}
	return Term(b), true
}

// isOrdered reports whether t is a number or a string, and so can be the bound of a range.
func (t Term) isOrdered() bool { return t[0] == typeNumber || t[0] == typeString }

// cut returns the form of t in an entry. Cutting never reverses the order of two terms, but it can
// make them equal.
func (t Term) cut() string { return string(t[:min(len(t), MaxTermBytes)]) }

// skipTerm returns what follows the cut term at the start of text. It returns "" if text is
// malformed.
func skipTerm(text string) string {
	if len(text) < 2 {
		return ""
	}

	start, end := numberHeaderBytes, "\x00"
	switch {
	case text[0] == typeString:
		start, end = 1, stringEnd
	case text[0] != typeNumber:
		return text[1:]
	case text[1] == signZero:
		return text[2:]
	case text[1] == signNegative:
		end = "\xff"
	}

	limit := min(len(text), MaxTermBytes)
	if i := strings.Index(text[min(start, limit):limit], end); i >= 0 {
		return text[start+i+len(end):]
	}
	return text[limit:]
}
