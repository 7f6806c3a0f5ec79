// Package document reads the fields of JSON values, and compares them. Indexes, filters and the
// conditions of edits all use it, so they agree on what a field holds. It is pure: it uses no
// goroutine, clock, randomness or I/O. It needs time in proportion to a value, and no memory for
// the members that it passes.
package document

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"starling/store/datatype/jsontree"
)

// Limits on a [Pointer]. Its depth is limited because each level scans the value below it again.
const (
	MaxPointerBytes = 256
	MaxPointerDepth = 8
)

// A Pointer names a field of a document by its JSON Pointer (RFC 6901), such as "/author/name". It
// can also lead into all elements of an array: "/items/sku" and "/items/*/sku" both name the field
// sku of each item. The zero Pointer names the whole value.
type Pointer struct {
	text  string
	names []string
	// isPlain keeps the pointer from leading into all elements.
	isPlain bool
}

// ParsePointer parses a pointer to a field. Its error is for users.
func ParsePointer(text string) (Pointer, error) {
	names, ok := jsontree.ParsePointer(text)
	if !ok || len(text) > MaxPointerBytes || len(names) > MaxPointerDepth || !utf8.ValidString(text) {
		return Pointer{}, fmt.Errorf(
			`the field %.64q must be a JSON Pointer of at most %d bytes and %d levels, such as "/author/name"`,
			text, MaxPointerBytes, MaxPointerDepth)
	}
	return Pointer{text: text, names: names}, nil
}

// ParsePointers parses 1 to limit distinct pointers. Its error is for users.
func ParsePointers(texts []string, limit int) (pointers []Pointer, _ error) {
	if len(texts) == 0 || len(texts) > limit {
		return nil, fmt.Errorf("there must be 1 to %d fields, but there are %d", limit, len(texts))
	}

	for i, text := range texts {
		p, err := ParsePointer(text)
		if err != nil {
			return nil, err
		}
		if slices.Contains(texts[:i], text) {
			return nil, fmt.Errorf("the field %.64q appears more than once", text)
		}
		pointers = append(pointers, p)
	}

	return pointers, nil
}

// String returns the text of p.
func (p Pointer) String() string { return p.text }

// Plain returns p with only the meaning that RFC 6901 gives it.
func (p Pointer) Plain() Pointer {
	p.isPlain = true
	return p
}

// A Document is the text of a JSON value, without leading whitespace. A stored value is a document
// only if it is an object. Of two fields with the same name, the last counts.
type Document []byte

// Parse returns the document in a stored value, or false if the value is not a JSON object.
func Parse(value []byte) (Document, bool) {
	text := trimSpace(bytes.TrimPrefix(value, []byte("\ufeff")))
	if len(text) == 0 || text[0] != '{' || !visitMembers(text, func(_, _ []byte) bool { return true }) {
		return nil, false
	}
	return text, true
}

// elementIndex returns the position in an array that a name selects, or -1.
func elementIndex(name string) int {
	if i, err := strconv.Atoi(name); err == nil && i >= 0 && strconv.Itoa(i) == name {
		return i
	}
	return -1
}

// child returns the member of an object or array that one name selects, or nil.
func child(parent []byte, name string) (found []byte) {
	if parent[0] == '{' {
		visitMembers(parent, func(quoted, value []byte) bool {
			if string(unquote(quoted)) == name {
				found = value
			}
			return true
		})
		return found
	}

	remaining := elementIndex(name)
	visitMembers(parent, func(_, value []byte) bool {
		if remaining--; remaining == -1 {
			found = value
		}
		return remaining >= 0
	})
	return found
}

// A search visits the values that a pointer names.
type search struct {
	isPlain bool
	visit   func(value []byte) bool
	// isList is true once the search has entered all elements of an array.
	isList bool
}

// below returns false once visit has.
func (s *search) below(value []byte, names []string) bool {
	switch {
	case value == nil:
		return true
	case len(names) == 0:
		return s.visit(value)
	case value[0] != '[' || s.isPlain || elementIndex(names[0]) >= 0:
		return s.below(child(value, names[0]), names[1:])
	}

	return s.eachElement(value, func(element []byte) bool {
		if names[0] == "*" {
			return s.below(element, names[1:])
		}
		return element[0] != '{' || s.below(element, names)
	})
}

func (s *search) eachElement(array []byte, visit func(element []byte) bool) bool {
	s.isList = true

	continues := true
	visitMembers(array, func(_, element []byte) bool {
		continues = visit(element)
		return continues
	})
	return continues
}

// Has reports whether d has the field p, with any value.
func (d Document) Has(p Pointer) bool {
	s := search{isPlain: p.isPlain, visit: func([]byte) bool { return false }}
	return !s.below(d, p.names)
}

// VisitTerms calls visit with the term of the field p, or with each element's term if the field is
// an array, until visit returns false. The term is "" for a value that has none, such as an object.
// VisitTerms reports whether the field is an array, or lies in the elements of one.
func (d Document) VisitTerms(p Pointer, visit func(Term) bool) (isList bool) {
	visitValue := func(value []byte) bool { return visit(termOf(value)) }

	s := &search{isPlain: p.isPlain}
	s.visit = func(value []byte) bool {
		if value[0] == '[' {
			return s.eachElement(value, visitValue)
		}
		return visitValue(value)
	}

	s.below(d, p.names)
	return s.isList
}
