package document

import (
	"encoding/binary"
	"encoding/json/jsontext"
	"errors"
	"slices"
	"strings"

	"starling/store/datatype/jsontree"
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

// Missing is the term of a field that a document lacks.
const Missing = Term(typeMissing)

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

var errNotTerm = errors.New(
	"must be a string, a number with an exponent of at most 9 digits, true, false or null")

// ParseTerm returns the term of a JSON value. Its error is for users.
func ParseTerm(text []byte) (Term, error) {
	value := jsontext.Value(text).Clone()
	if value.Compact(lenient...) != nil {
		return "", errNotTerm
	}

	if t := termOf(value); t != "" {
		return t, nil
	}
	return "", errNotTerm
}

// termOf returns the term of a value without surrounding whitespace, or "" if it has none.
func termOf(value []byte) Term {
	switch {
	case value[0] == '"':
		return StringTerm(string(unquote(value)))
	case string(value) == "null":
		return Term(typeNull)
	case string(value) == "false":
		return Term(typeFalse)
	case string(value) == "true":
		return Term(typeTrue)
	case isInteger(value), jsontext.Value(value).Kind() == '0' && jsontext.Value(value).IsValid():
		return NumberTerm(string(value))
	}
	return ""
}

// isInteger spares the most common numbers a decoder.
func isInteger(value []byte) bool {
	return !slices.ContainsFunc(value, func(c byte) bool { return c < '0' || c > '9' })
}

// StringTerm returns the term of a string, which need not be UTF-8.
func StringTerm(text string) Term {
	return Term(typeString) + Term(strings.ReplaceAll(text, "\x00", escapedNUL)) + stringEnd
}

// NumberTerm returns the term of a number, or "" if its exponent is too large.
func NumberTerm(text string) Term {
	d, ok := jsontree.ParseDecimal(text)
	if !ok {
		return ""
	} else if d.Digits == "" {
		return Term([]byte{typeNumber, signZero})
	}

	b := append(make([]byte, 0, 32), typeNumber, signPositive)
	b = binary.BigEndian.AppendUint32(b, uint32(d.Point)^1<<31)
	b = append(append(b, d.Digits...), 0)

	if d.IsNegative {
		b[1] = signNegative
		for i := 2; i < len(b); i++ {
			b[i] = ^b[i]
		}
	}
	return Term(b)
}

// isOrdered reports whether t is a number or a string, and so can be the bound of a range.
func (t Term) isOrdered() bool { return t[0] == typeNumber || t[0] == typeString }

// SkipTerm returns what follows the term at the start of text, which was cut to at most maxBytes.
// It returns "" if text is malformed.
func SkipTerm(text string, maxBytes int) string {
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

	limit := min(len(text), maxBytes)
	if i := strings.Index(text[min(start, limit):limit], end); i >= 0 {
		return text[start+i+len(end):]
	}
	return text[limit:]
}
