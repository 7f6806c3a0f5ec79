package datatype

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Limits on JSON values.
const (
	// MaxDepth is how deeply arrays and objects may be nested.
	MaxDepth = 64
	// MaxElements is the maximum number of values in a document, including nested values.
	MaxElements = 100_000
)

// kind is the kind of a JSON value. Values of different kinds are ordered by kind. Objects must
// sort last to keep the merge of objects associative.
type kind uint8

const (
	isNull kind = iota
	isFalse
	isTrue
	isNumber
	isString
	isArray
	isObject
)

// node is an immutable JSON value.
type node struct {
	kind   kind
	number decimal
	text   string   // set for strings
	items  []node   // set for arrays
	fields []member // set for objects; sorted by name, without duplicates
}

type member struct {
	name  string
	value node
}

// parseJSON parses one JSON value. It returns [ErrUnfit] for invalid JSON, for input that replicas
// could interpret differently (duplicate names in an object, invalid UTF-8), and for input that
// exceeds the limits on depth, elements or numbers.
func parseJSON(value []byte) (node, error) {
	switch {
	case !utf8.Valid(value):
		return node{}, fmt.Errorf("%w: text that is not UTF-8", ErrUnfit)
	case !json.Valid(value):
		return node{}, fmt.Errorf("%w: not JSON", ErrUnfit)
	case loneSurrogate(value):
		return node{}, fmt.Errorf("%w: half of a surrogate pair", ErrUnfit)
	}
	p := parser{tokens: json.NewDecoder(bytes.NewReader(value))}
	p.tokens.UseNumber()
	return p.value(0)
}

// loneSurrogate reports whether valid JSON contains an unpaired surrogate escape. The decoder would
// map all of these to the same replacement character.
func loneSurrogate(b []byte) bool {
	unit := func(i int) uint64 {
		if i+6 > len(b) || b[i] != '\\' || b[i+1] != 'u' {
			return 0
		}
		u, _ := strconv.ParseUint(string(b[i+2:i+6]), 16, 16) // Valid JSON has four hex digits here.
		return u
	}
	for i := 0; i < len(b); i++ {
		if b[i] != '\\' {
			continue
		}
		switch u := unit(i); {
		case 0xd800 <= u && u < 0xdc00 && unit(i+6)>>10 == 0xdc00>>10:
			i += 11
		case 0xd800 <= u && u < 0xe000:
			return true
		default:
			i++ // Skip the escaped character, which may be a backslash.
		}
	}
	return false
}

// A parser builds a node from the tokens of valid JSON.
type parser struct {
	tokens *json.Decoder
	seen   int // number of values parsed so far
}

func (p *parser) value(depth int) (node, error) {
	token, err := p.tokens.Token()
	if err != nil {
		return node{}, fmt.Errorf("%w: %w", ErrUnfit, err)
	}
	if p.seen++; p.seen > MaxElements {
		return node{}, tooMany()
	}
	switch token := token.(type) {
	case nil:
		return node{kind: isNull}, nil
	case bool:
		if token {
			return node{kind: isTrue}, nil
		}
		return node{kind: isFalse}, nil
	case json.Number:
		d, err := parseDecimal(string(token))
		return node{kind: isNumber, number: d}, err
	case string:
		return node{kind: isString, text: token}, nil
	}
	if depth == MaxDepth {
		return node{}, fmt.Errorf("%w: nested deeper than %d", ErrUnfit, MaxDepth)
	}
	if token == json.Delim('[') {
		return p.array(depth + 1)
	}
	return p.object(depth + 1)
}

func tooMany() error {
	return fmt.Errorf("%w: document has more than %d values", ErrUnfit, MaxElements)
}

func (p *parser) array(depth int) (node, error) {
	n := node{kind: isArray}
	for p.tokens.More() {
		item, err := p.value(depth)
		if err != nil {
			return node{}, err
		}
		n.items = append(n.items, item)
	}
	return n, p.end()
}

func (p *parser) object(depth int) (node, error) {
	n := node{kind: isObject}
	for p.tokens.More() {
		name, err := p.tokens.Token()
		if err != nil {
			return node{}, fmt.Errorf("%w: %w", ErrUnfit, err)
		}
		value, err := p.value(depth)
		if err != nil {
			return node{}, err
		}
		n.fields = append(n.fields, member{name.(string), value})
	}
	slices.SortFunc(n.fields, byName)
	for i := 1; i < len(n.fields); i++ {
		if n.fields[i-1].name == n.fields[i].name {
			return node{}, fmt.Errorf("%w: duplicate name %.64q in an object", ErrUnfit, n.fields[i].name)
		}
	}
	return n, p.end()
}

// end consumes the bracket that closes an array or object.
func (p *parser) end() error {
	if _, err := p.tokens.Token(); err != nil && err != io.EOF {
		return fmt.Errorf("%w: %w", ErrUnfit, err)
	}
	return nil
}

func byName(a, b member) int { return strings.Compare(a.name, b.name) }

// compare defines a total order on JSON values. It orders by kind first, then compares numbers by
// value, strings bytewise, arrays element by element and objects field by field. Equal values have
// the same canonical text.
func compare(a, b node) int {
	if a.kind != b.kind {
		return int(a.kind) - int(b.kind)
	}
	switch a.kind {
	case isNumber:
		return a.number.compare(b.number)
	case isString:
		return strings.Compare(a.text, b.text)
	case isArray:
		return slices.CompareFunc(a.items, b.items, compare)
	case isObject:
		return slices.CompareFunc(a.fields, b.fields, func(a, b member) int {
			if c := byName(a, b); c != 0 {
				return c
			}
			return compare(a.value, b.value)
		})
	}
	return 0
}

// size returns the number of values in n, including n itself.
func (n node) size() int {
	size := 1
	for _, item := range n.items {
		size += item.size()
	}
	for _, f := range n.fields {
		size += f.value.size()
	}
	return size
}

// append appends the canonical JSON text of n, with no whitespace, sorted names and minimal
// escaping.
func (n node) append(dst []byte) []byte {
	switch n.kind {
	case isNull:
		return append(dst, "null"...)
	case isFalse:
		return append(dst, "false"...)
	case isTrue:
		return append(dst, "true"...)
	case isNumber:
		return n.number.append(dst)
	case isString:
		return appendString(dst, n.text)
	case isArray:
		dst = append(dst, '[')
		for i, item := range n.items {
			if i > 0 {
				dst = append(dst, ',')
			}
			dst = item.append(dst)
		}
		return append(dst, ']')
	}
	dst = append(dst, '{')
	for i, f := range n.fields {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = f.value.append(append(appendString(dst, f.name), ':'))
	}
	return append(dst, '}')
}

func appendString(dst []byte, s string) []byte {
	const hex = "0123456789abcdef"
	dst = append(dst, '"')
	for i := range len(s) {
		switch c := s[i]; {
		case c == '"' || c == '\\':
			dst = append(dst, '\\', c)
		case c < ' ':
			dst = append(dst, '\\', 'u', '0', '0', hex[c>>4], hex[c&15])
		default:
			dst = append(dst, c)
		}
	}
	return append(dst, '"')
}
