// Package patchtext converts the words that a user types to edit a map, such as
// "increment /items/milk 2", to the body of a PATCH request.
package patchtext

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// operands lists the words that follow the name of each operation.
var operands = map[string][]string{
	"set":             {"PATH", "VALUE"},
	"remove":          {"PATH"},
	"add-to-set":      {"PATH", "VALUE"},
	"remove-from-set": {"PATH", "VALUE"},
	"increment":       {"PATH", "DELTA"},
	"test":            {"PATH", "VALUE"},
	"test-absent":     {"PATH"},
}

// operation is the JSON form of one operation. Value is raw, so that numbers keep their digits.
type operation struct {
	Op    string          `json:"op"`
	Path  string          `json:"path"`
	Value json.RawMessage `json:"value,omitempty"`
	Delta *int64          `json:"delta,omitempty"`
	Min   *int64          `json:"min,omitempty"`
	Max   *int64          `json:"max,omitempty"`
}

// IsOperation reports whether word is the name of an operation.
func IsOperation(word string) bool { return operands[word] != nil }

// Parse returns the JSON list of the operations that words describe. Each operation is a name that
// is followed by a path and, except for "remove" and "test-absent", by a value or an integer. An
// increment may end with "min N" and "max N". A value is parsed as JSON if possible, and is
// otherwise a string. The error describes the first invalid operation.
func Parse(words []string) ([]byte, error) {
	for _, word := range words {
		if !utf8.ValidString(word) { // json.Marshal would replace the invalid bytes.
			return nil, fmt.Errorf("invalid argument %q: the paths and values of a map must be UTF-8", word)
		}
	}

	var ops []operation
	for len(words) > 0 {
		name, want := words[0], operands[words[0]]
		switch {
		case want == nil:
			return nil, fmt.Errorf(
				"unknown operation %q: must be set, remove, add-to-set, remove-from-set, increment, test or test-absent",
				name)
		case len(words) <= len(want):
			return nil, fmt.Errorf("the operation %s must be followed by %s", name, strings.Join(want, " "))
		case !strings.HasPrefix(words[1], "/"):
			return nil, fmt.Errorf("invalid path %q after %s: must start with a slash, as in /items/milk",
				words[1], name)
		}

		op := operation{Op: name, Path: words[1]}
		var err error
		switch last := words[len(want)]; want[len(want)-1] {
		case "VALUE":
			op.Value, err = ParseValue(last)
		case "DELTA":
			op.Delta, err = parseInteger("DELTA", last)
		}

		if err != nil {
			return nil, err
		}

		if words, err = op.parseBounds(words[1+len(want):]); err != nil {
			return nil, err
		}
		ops = append(ops, op)
	}

	return json.Marshal(ops)
}

// parseBounds sets the bounds of an increment from the start of words, and returns the other words.
func (op *operation) parseBounds(words []string) (rest []string, err error) {
	bounds := map[string]**int64{"min": &op.Min, "max": &op.Max}
	for ; op.Delta != nil && len(words) > 0 && bounds[words[0]] != nil; words = words[2:] {
		if len(words) == 1 {
			return nil, fmt.Errorf("%s must be followed by an integer", words[0])
		}
		if *bounds[words[0]], err = parseInteger(words[0], words[1]); err != nil {
			return nil, err
		}
	}
	return words, nil
}

func parseInteger(name, word string) (*int64, error) {
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil {
		return nil, fmt.Errorf("invalid %s %q: must be an integer that fits in 64 bits", name, word)
	}
	return &n, nil
}

// ParseValue returns word if it is JSON, and otherwise quotes it. It rejects a word that only
// starts like JSON, because a typing error would otherwise store an object as a string.
func ParseValue(word string) (json.RawMessage, error) {
	switch {
	case json.Valid([]byte(word)):
		return json.RawMessage(word), nil
	case strings.IndexAny(word, `{["`) == 0:
		return nil, fmt.Errorf("invalid VALUE %q: it starts like JSON, but is not valid JSON", word)
	}
	return json.Marshal(word)
}
