package document

import (
	"encoding/base64"
	"strings"
)

// This file reads the items of package table, whose attributes name their types, as in
// {"age":{"N":"36"}}.

// AttributePointer returns the pointer to an item's attribute of the type 'S', 'N' or 'B'. An
// attribute of another type counts as missing. The pointer's text has the form "N:age".
func AttributePointer(attributeType byte, name string) Pointer {
	letter := string(rune(attributeType))
	return Pointer{text: letter + ":" + name, names: []string{name, letter}, isPlain: true}
}

// ParseAttributePointer is the inverse of [AttributePointer].
func ParseAttributePointer(text string) (Pointer, bool) {
	letter, name, _ := strings.Cut(text, ":")
	if name == "" || letter != "S" && letter != "N" && letter != "B" {
		return Pointer{}, false
	}
	return AttributePointer(letter[0], name), true
}

// IsAttribute reports whether p is the result of [AttributePointer].
func (p Pointer) IsAttribute() bool { return p.text != "" && p.text[0] != '/' }

// AttributeTerm returns the term of the attribute p, or "" if it is missing or empty. A number
// sorts by its value, and a binary value like the string of its bytes.
func (d Document) AttributeTerm(p Pointer) Term {
	typed := child(d, p.names[0])
	if typed == nil {
		return ""
	}

	quoted := child(typed, p.names[1])
	if quoted == nil || quoted[0] != '"' || quoted[1] == '"' {
		return ""
	}

	text := string(unquote(quoted))
	switch p.text[0] {
	case 'N':
		return NumberTerm(strings.TrimPrefix(text, "+"))
	case 'B':
		decoded, _ := base64.StdEncoding.DecodeString(text) // A stored item is valid.
		text = string(decoded)
	}
	return StringTerm(text)
}
