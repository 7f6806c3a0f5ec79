// Package patchtext converts the words that a user types to edit a map, such as
// "increment /items/milk 2", to the body of a PATCH request.
package patchtext

import (
	"encoding/json"
	"errors"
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
	"test-that":       {"PATH", "OPERATOR", "VALUE"},
	"test-absent":     {"PATH"},
}

// operation is the JSON form of one operation. Value is raw, so that numbers keep their digits.
type operation struct {
	Op       string          `json:"op"`
	Path     string          `json:"path"`
	Operator string          `json:"operator,omitempty"`
	Value    json.RawMessage `json:"value,omitempty"`
	Delta    json.Number     `json:"delta,omitempty"`
	Min      json.Number     `json:"min,omitempty"`
	Max      json.Number     `json:"max,omitempty"`
}

// IsOperation reports whether word is the name of an operation.
func IsOperation(word string) bool { return operands[word] != nil }

// Parse returns the JSON list of the operations that words describe. Each operation is a name that
// is followed by its operands. An increment may end with "min N" and "max N". A value is parsed as
// JSON if possible, and is otherwise a string. The error describes the first invalid operation.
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
			return nil, fmt.Errorf("unknown operation %q: must be set, remove, add-to-set, remove-from-set, "+
				"increment, test, test-that or test-absent", name)
		case len(words) <= len(want):
			return nil, fmt.Errorf("the operation %s must be followed by %s", name, strings.Join(want, " "))
		case name == "test-that" && IsOperation(words[2]):
			return nil, errors.New("test-that takes three separate words, as in test-that /price '>=' 10")
		case words[1] != "" && words[1][0] != '/':
			return nil, fmt.Errorf("invalid path %q after %s: must start with a slash, as in /items/milk",
				words[1], name)
		}

		op := operation{Op: name, Path: words[1]}
		if name == "test-that" {
			op.Op, op.Operator = "test", words[2]
		}

		var err error
		switch last := words[len(want)]; want[len(want)-1] {
		case "VALUE":
			op.Value, err = ParseValue(last)
		case "DELTA":
			op.Delta, err = parseNumber("DELTA", last)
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
	bounds := map[string]*json.Number{"min": &op.Min, "max": &op.Max}
	for ; op.Delta != "" && len(words) > 0 && bounds[words[0]] != nil; words = words[2:] {
		if len(words) == 1 {
			return nil, fmt.Errorf("%s must be followed by a number", words[0])
		}
		if *bounds[words[0]], err = parseNumber(words[0], words[1]); err != nil {
			return nil, err
		}
	}
	return words, nil
}

// parseNumber keeps all digits of a decimal. An integer may also have a plus sign or leading zeros.
func parseNumber(name, word string) (n json.Number, _ error) {
	if i, err := strconv.ParseInt(word, 10, 64); err == nil {
		word = strconv.FormatInt(i, 10)
	}
	if json.Unmarshal([]byte(word), &n) != nil || string(n) != word {
		return "", fmt.Errorf("invalid %s %q: must be a number, such as -2 or 0.25", name, word)
	}
	return n, nil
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
