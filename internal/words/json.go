package words

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
)

// JSONError describes an error from decoding JSON without mentioning Go types, as in
// `expected a string in "ttl", but found a number`.
func JSONError(err error) string {
	e, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return strings.TrimPrefix(err.Error(), "json: ")
	}
	found := map[string]string{"array": "an array", "bool": "a boolean", "number": "a number", "object": "an object", "string": "a string"}[e.Value]
	if found == "" { // e.Value contains the text of the number, which can have any length.
		found = "a fraction or a number that is out of range"
	}
	if e.Field == "" {
		return fmt.Sprintf("expected %s, but found %s", describeJSONType(e.Type), found)
	}
	return fmt.Sprintf("expected %s in %q, but found %s", describeJSONType(e.Type), e.Field, found)
}

// describeJSONType names the JSON values that can be decoded into t.
func describeJSONType(t reflect.Type) string {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		return describeJSONType(t.Elem())
	case kind == reflect.String, kind == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		return "a string"
	case kind == reflect.Bool:
		return "true or false"
	case kind == reflect.Slice:
		return "an array"
	case kind == reflect.Map, kind == reflect.Struct:
		return "an object"
	default:
		return "an integer"
	}
}
