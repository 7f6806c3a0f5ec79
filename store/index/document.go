package index

import (
	"bytes"
	"encoding/json/jsontext"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"starling/store/datatype/jsontree"
)

// Limits on a [Pointer]. Its depth is limited because each level parses the value below it again.
const (
	MaxPointerBytes = 256
	MaxPointerDepth = 8
)

// A Pointer names a field of a document by its JSON Pointer (RFC 6901), such as "/author/name".
type Pointer struct {
	text  string
	names []string
}

// ParsePointer parses a JSON Pointer. Its error is for users.
func ParsePointer(text string) (Pointer, error) {
	names, ok := jsontree.ParsePointer(text)
	if !ok || len(text) > MaxPointerBytes || len(names) > MaxPointerDepth || !utf8.ValidString(text) {
		return Pointer{}, fmt.Errorf(
			`the field %.64q must be a JSON Pointer of at most %d bytes and %d levels, such as "/author/name"`,
			text, MaxPointerBytes, MaxPointerDepth)
	}
	return Pointer{text, names}, nil
}

// String returns the text of p.
func (p Pointer) String() string { return p.text }

// lenient makes the decoder accept what common encoders write. For example, JavaScript writes an
// unpaired surrogate if a text was cut within an emoji. That must not hide the other fields.
var lenient = []jsontext.Options{jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true)}

// A member is a field of an object, or an element of an array, which has no name.
type member struct{ name, value []byte }

// A Document is a parsed JSON object. It shares memory with the value that it was parsed from.
type Document struct{ fields []member }

// ParseDocument parses a stored value. It returns false if the value is not a JSON object. Of two
// fields with the same name, the last counts.
func ParseDocument(value []byte) (Document, bool) {
	if jsontext.Value(value).Kind() != '{' {
		return Document{}, false
	}

	fields, ok := split(value)
	return Document{fields}, ok
}

// ParseDocuments returns the documents among the values.
func ParseDocuments(values [][]byte) (docs []Document) {
	for _, value := range values {
		if doc, ok := ParseDocument(value); ok {
			docs = append(docs, doc)
		}
	}
	return docs
}

// split returns the members of an object or an array. It returns false for any other text.
func split(text []byte) (members []member, ok bool) {
	members = make([]member, 0, 8)
	ok = visitMembers(text, func(m member) { members = append(members, m) })
	return members, ok
}

// visitMembers is like split, but passes each member to visit.
func visitMembers(text []byte, visit func(member)) (ok bool) {
	kind := jsontext.Value(text).Kind()
	if kind != '{' && kind != '[' {
		return false
	}

	// The decoder copies its input, unless its reader is a bytes.Buffer.
	d := jsontext.NewDecoder(bytes.NewBuffer(text), lenient...)
	_, err := d.ReadToken()
	next := func() (value []byte) {
		if err == nil {
			value, err = d.ReadValue()
		}
		end := int(d.InputOffset())
		return text[end-len(value) : end]
	}

	for err == nil && d.PeekKind() != '}' && d.PeekKind() != ']' {
		var m member
		if kind == '{' {
			m.name = unquote(next())
		}
		if m.value = next(); err == nil {
			visit(m)
		}
	}

	if err == nil {
		_, err = d.ReadToken()
	}
	return err == nil && len(bytes.TrimLeft(text[d.InputOffset():], " \t\r\n")) == 0
}

// unquote returns the content of a valid JSON string, in which invalid UTF-8 becomes U+FFFD.
func unquote(quoted []byte) []byte {
	if len(quoted) >= 2 && bytes.IndexByte(quoted, '\\') < 0 && utf8.Valid(quoted) {
		return quoted[1 : len(quoted)-1]
	}

	text, _ := jsontext.AppendUnquote(nil, quoted) // The error only reports the replacement.
	return text
}

// indexOf returns the position of the member that one name of a pointer selects, or -1.
func indexOf(members []member, isArray bool, name string) int {
	if isArray {
		i, err := strconv.Atoi(name)
		if err != nil || i < 0 || i >= len(members) || strconv.Itoa(i) != name {
			return -1
		}
		return i
	}

	for i, m := range slices.Backward(members) {
		if string(m.name) == name {
			return i
		}
	}
	return -1
}

// find returns the text of the field p, or nil if d lacks it.
func (d Document) find(p Pointer) (value []byte) {
	members := d.fields
	for depth, name := range p.names {
		if depth > 0 {
			members, _ = split(value)
		}

		i := indexOf(members, depth > 0 && value[0] == '[', name)
		if i < 0 {
			return nil
		}
		value = members[i].value
	}

	return value
}

// terms returns the term of the field p, or the distinct terms of its elements in ascending order
// if it is an array. Objects and nested arrays have no terms.
func (d Document) terms(p Pointer) (terms []Term, isArray bool) {
	value := d.find(p)
	if value == nil {
		return nil, false
	}

	add := func(m member) {
		if t, ok := termOf(m.value); ok {
			terms = append(terms, t)
		}
	}

	if isArray = value[0] == '['; isArray {
		visitMembers(value, add)
	} else {
		add(member{value: value})
	}

	slices.Sort(terms)
	return slices.Compact(terms), isArray
}

// MaxChosenFields is the maximum number of fields in a [Projection].
const MaxChosenFields = 32

// A Projection lists the fields to return from each document.
type Projection []Pointer

// ParseProjection parses 1 to [MaxChosenFields] JSON Pointers. Its error is for users.
func ParseProjection(pointers []string) (Projection, error) {
	return parsePointers(pointers, MaxChosenFields)
}

func parsePointers(texts []string, limit int) (pointers []Pointer, _ error) {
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

// Apply returns a JSON object that has only the chosen fields of value, in their original order
// and nesting. An array that a pointer leads through keeps only the chosen elements. The result is
// {} if value has none of the fields, or is not a document.
func (p Projection) Apply(value []byte) []byte {
	paths := make([][]string, len(p))
	for i := range p {
		paths[i] = p[i].names
	}

	if doc, ok := ParseDocument(value); ok {
		if chosen := project(doc.fields, false, paths); chosen != nil {
			return chosen
		}
	}
	return []byte("{}")
}

// project returns an object or array with the members that the paths select, or nil if they select
// none.
func project(members []member, isArray bool, paths [][]string) (out []byte) {
	below := map[int][][]string{}
	for _, path := range paths {
		i := indexOf(members, isArray, path[0])
		below[i] = append(below[i], path[1:])
	}

	for i, m := range members {
		if below[i] == nil {
			continue
		}

		if isWhole := slices.ContainsFunc(below[i], func(rest []string) bool { return len(rest) == 0 }); !isWhole {
			children, _ := split(m.value)
			if m.value = project(children, m.value[0] == '[', below[i]); m.value == nil {
				continue
			}
		}

		if out = append(out, ','); !isArray {
			out = append(jsontree.AppendString(out, string(m.name)), ':')
		}
		out = append(out, m.value...)
	}

	if out == nil {
		return nil
	}

	brackets := "{}"
	if isArray {
		brackets = "[]"
	}
	out[0] = brackets[0] // This replaces the first comma.
	return append(out, brackets[1])
}
