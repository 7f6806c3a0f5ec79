// Package jsontree parses JSON for the map data type, and formats it canonically. Unlike package
// encoding/json, it keeps the text of numbers, and rejects input that two programs could read
// differently. It is pure: it uses no goroutine, clock, randomness or I/O.
package jsontree

import (
	"bytes"
	"fmt"
	"iter"
	"slices"
	"strings"

	"starling/store/strictjson"
)

// Kind is the kind of a JSON value.
type Kind uint8

// The kinds of value. A Literal is a number, true, false or null.
const (
	Literal Kind = iota
	String
	Array
	Object
)

// A Value is a parsed JSON value.
type Value struct {
	Kind Kind
	// Name is the value's name in its parent, if the parent is an object.
	Name string
	// Text is the decoded content of a String, or the text of a Literal as it was written.
	Text string
	// Items holds the elements of an Array, or the fields of an Object sorted by name.
	Items []Value
}

// MaxValues is the maximum number of values in one input, including nested values. It limits the
// memory that [Parse] allocates.
const MaxValues = 100_000

// Parse parses one JSON value whose arrays and objects are nested at most maxDepth levels deep. It
// rejects invalid UTF-8, unpaired surrogates, duplicate names and more than [MaxValues] values. The
// result does not share memory with text.
func Parse(text []byte, maxDepth int) (Value, error) {
	if err := strictjson.Check(text); err != nil {
		return Value{}, fmt.Errorf("the text is not valid JSON: %w", err)
	}

	p := parser{rest: string(text), maxDepth: maxDepth}
	return p.value(0)
}

// outsideStrings iterates over the positions and bytes of valid JSON text, and skips its strings.
func outsideStrings[T string | []byte](text T) iter.Seq2[int, byte] {
	return func(yield func(int, byte) bool) {
		inString := false
		for i := 0; i < len(text); i++ {
			switch c := text[i]; {
			case c == '\\':
				i++
			case c == '"':
				inString = !inString
			case !inString && !yield(i, c):
				return
			}
		}
	}
}

// CountValues returns the number of values in text, including nested values. text must be valid
// JSON without whitespace between its tokens, such as the output of [Value.Append].
func CountValues(text []byte) int {
	n := 1
	for i, c := range outsideStrings(text) {
		if c == ',' || c == '[' && text[i+1] != ']' || c == '{' && text[i+1] != '}' {
			n++
		}
	}
	return n
}

// Elements returns the texts of the elements of an array, and nothing for any other value. text
// must be the output of [Value.Append]. Unlike [Parse], which needs 64 bytes for each element, it
// does not allocate.
func Elements(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if text[0] != '[' || text == "[]" {
			return
		}

		start, depth := 1, 0
		for i, c := range outsideStrings(text) {
			switch {
			case depth == 1 && (c == ',' || c == ']'):
				if !yield(text[start:i]) {
					return
				}
				start = i + 1
			case c == '[' || c == '{':
				depth++
			case c == ']' || c == '}':
				depth--
			}
		}
	}
}

// ReplaceNumbers returns text with each number replaced by the result of replace. text must be
// valid JSON. ReplaceNumbers does not allocate if no number changes.
func ReplaceNumbers(text string, replace func(number string) string) string {
	var out []byte
	copied, end := 0, 0

	for i, c := range outsideStrings(text) {
		if i < end || c != '-' && (c < '0' || c > '9') {
			continue
		}

		end = len(text) - len(strings.TrimLeft(text[i:], "0123456789+-.eE"))
		if number := replace(text[i:end]); number != text[i:end] {
			out = append(append(out, text[copied:i]...), number...)
			copied = end
		}
	}

	if copied == 0 {
		return text
	}
	return string(out) + text[copied:]
}

// A parser consumes text that has passed [strictjson.Check].
type parser struct {
	rest     string
	maxDepth int
	values   int
}

// peek skips whitespace and separators, and returns the first byte of the next token.
func (p *parser) peek() byte {
	p.rest = strings.TrimLeft(p.rest, " \t\r\n,:")
	return p.rest[0]
}

func (p *parser) value(depth int) (Value, error) {
	p.values++
	if p.values > MaxValues {
		return Value{}, fmt.Errorf("the text has more than %d values", MaxValues)
	}

	switch p.peek() {
	case '"':
		text, err := p.string()
		return Value{Kind: String, Text: text}, err
	case '[':
		return p.container(Array, depth+1)
	case '{':
		return p.container(Object, depth+1)
	}

	end := strings.IndexAny(p.rest, " \t\r\n,]}")
	if end < 0 {
		end = len(p.rest)
	}

	v := Value{Text: p.rest[:end]}
	p.rest = p.rest[end:]
	return v, nil
}

func (p *parser) container(kind Kind, depth int) (v Value, err error) {
	if depth > p.maxDepth {
		return v, fmt.Errorf("the text is nested more than %d levels deep", p.maxDepth)
	}

	v.Kind, p.rest = kind, p.rest[1:]
	for p.peek() != ']' && p.peek() != '}' {
		var name string
		if kind == Object {
			if name, err = p.string(); err != nil {
				return v, err
			}
		}

		item, err := p.value(depth)
		if err != nil {
			return v, err
		}

		item.Name = name
		v.Items = append(v.Items, item)
	}

	p.rest = p.rest[1:]
	if kind == Array {
		return v, nil
	}

	slices.SortFunc(v.Items, func(a, b Value) int { return strings.Compare(a.Name, b.Name) })
	return v, nil
}

func (p *parser) string() (text string, err error) {
	end, escaped := 1, false
	for ; p.rest[end] != '"'; end++ {
		if p.rest[end] == '\\' {
			end++
			escaped = true
		}
	}

	quoted := p.rest[:end+1]
	p.rest = p.rest[end+1:]
	if !escaped {
		return quoted[1:end], nil
	}

	err = strictjson.Unmarshal([]byte(quoted), &text)
	return text, err
}

// Field returns the field of an object with the given name.
func (v Value) Field(name string) (Value, bool) {
	if i, ok := v.Search(name); ok {
		return v.Items[i], true
	}
	return Value{}, false
}

// Search returns the index in v.Items at which an object has the named field, or would have it.
func (v Value) Search(name string) (i int, exists bool) {
	i, exists = slices.BinarySearchFunc(v.Items, name, func(f Value, name string) int {
		return strings.Compare(f.Name, name)
	})
	return i, exists && v.Kind == Object
}

// IsNull reports whether v is null.
func (v Value) IsNull() bool { return v.Kind == Literal && v.Text == "null" }

// Depth returns how many levels of arrays and objects v has.
func (v Value) Depth() (depth int) {
	if v.Kind != Array && v.Kind != Object {
		return 0
	}
	for _, item := range v.Items {
		depth = max(depth, item.Depth())
	}
	return depth + 1
}

// Append appends the canonical text of v, which has no whitespace, sorted names and minimal
// escapes.
func (v Value) Append(dst []byte) []byte {
	brackets := "[]"
	switch v.Kind {
	case Literal:
		return append(dst, v.Text...)
	case String:
		return AppendString(dst, v.Text)
	case Object:
		brackets = "{}"
	}

	dst = append(dst, brackets[0])
	for i, item := range v.Items {
		if i > 0 {
			dst = append(dst, ',')
		}
		if v.Kind == Object {
			dst = append(AppendString(dst, item.Name), ':')
		}
		dst = item.Append(dst)
	}

	return append(dst, brackets[1])
}

// AppendString appends s as a JSON string with minimal escapes.
func AppendString(dst []byte, s string) []byte {
	dst = append(dst, '"')
	for i := range len(s) {
		c := s[i]
		if c >= ' ' && c != '"' && c != '\\' {
			dst = append(dst, c)
		} else if short := bytes.IndexByte([]byte("\"\\\b\f\n\r\t"), c); short >= 0 {
			dst = append(dst, '\\', `"\bfnrt`[short])
		} else {
			dst = fmt.Appendf(dst, `\u%04x`, c)
		}
	}

	return append(dst, '"')
}

var (
	escapeName   = strings.NewReplacer("~", "~0", "/", "~1")
	unescapeName = strings.NewReplacer("~0", "~", "~1", "/")
)

// ParsePointer returns the names in a JSON Pointer (RFC 6901). ok is false if the pointer is
// malformed, or is the empty pointer, which refers to the whole document.
func ParsePointer(pointer string) (names []string, ok bool) {
	rest, ok := strings.CutPrefix(pointer, "/")
	if !ok || strings.Count(rest, "~") != strings.Count(rest, "~0")+strings.Count(rest, "~1") {
		return nil, false
	}

	for name := range strings.SplitSeq(rest, "/") {
		names = append(names, unescapeName.Replace(name))
	}
	return names, true
}

// ChildPointer returns the JSON Pointer to the field name of the object at parent.
func ChildPointer(parent, name string) string { return parent + "/" + escapeName.Replace(name) }

// SegmentBytes returns the number of bytes that [ChildPointer] appends for the field name.
func SegmentBytes(name string) int {
	return 1 + len(name) + strings.Count(name, "~") + strings.Count(name, "/")
}
