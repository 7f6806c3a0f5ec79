package document

import (
	"bytes"
	"encoding/json/jsontext"
	"unicode/utf8"
)

// This file splits JSON text without decoding it. It checks only the structure of the levels that
// it is asked for, so no other part of a document can hide a field. A decoder would reject the
// whole text for one NaN, or for nesting beyond its limit.

// lenient makes a decoder accept what common encoders write. For example, JavaScript writes an
// unpaired surrogate if a text was cut within an emoji.
var lenient = []jsontext.Options{jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true)}

func trimSpace(text []byte) []byte {
	for len(text) > 0 && (text[0] == ' ' || text[0] == '\n' || text[0] == '\t' || text[0] == '\r') {
		text = text[1:]
	}
	return text
}

// stringLength returns the length of the string at the start of text, or 0 if it has no end.
func stringLength(text []byte) int {
	for end := 1; ; {
		i := bytes.IndexByte(text[end:], '"')
		if i < 0 {
			return 0
		}

		end += i + 1
		escapes := 0
		for text[end-2-escapes] == '\\' {
			escapes++
		}
		if escapes%2 == 0 {
			return end
		}
	}
}

// valueLength returns the length of the value at the start of text, or 0 if it is malformed.
func valueLength(text []byte) int {
	depth := 0
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"':
			n := stringLength(text[i:])
			if n == 0 || depth == 0 && i > 0 {
				return 0
			}
			if i += n - 1; depth == 0 {
				return n
			}
		case '{', '[':
			depth++
		case '}', ']':
			if depth--; depth <= 0 {
				return i + 1 + depth
			}
		case ',', ':', ' ', '\t', '\r', '\n':
			if depth == 0 {
				return i
			}
		}
	}
	return 0
}

// visitMembers calls visit for each field of an object, with its name in quotes, or for each
// element of an array, with a nil name. It stops when visit returns false. It reports whether it
// has reached the end of a well-formed object or array.
func visitMembers(text []byte, visit func(name, value []byte) bool) bool {
	if text[0] != '{' && text[0] != '[' {
		return false
	}

	rest := trimSpace(text[1:])
	take := func() (value []byte, next byte) {
		n := valueLength(rest)
		if value, rest = rest[:n], trimSpace(rest[n:]); n == 0 || len(rest) == 0 {
			return nil, 0
		}
		next, rest = rest[0], trimSpace(rest[1:])
		return value, next
	}

	closer, next := text[0]+'}'-'{', byte(',')
	if len(rest) > 0 && rest[0] == closer {
		return len(trimSpace(rest[1:])) == 0
	}

	for next == ',' {
		var name, value []byte
		if closer == '}' {
			if name, next = take(); next != ':' || name[0] != '"' {
				return false
			}
		}
		if value, next = take(); value == nil || !visit(name, value) {
			return false
		}
	}
	return next == closer && len(rest) == 0
}

// unquote returns the content of a JSON string, in which invalid UTF-8 becomes U+FFFD.
func unquote(quoted []byte) []byte {
	if bytes.IndexByte(quoted, '\\') < 0 && utf8.Valid(quoted) {
		return quoted[1 : len(quoted)-1]
	}

	text, _ := jsontext.AppendUnquote(nil, quoted) // The error only reports the replacement.
	return text
}
