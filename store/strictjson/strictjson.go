// Package strictjson decodes JSON that comes from users, and explains what is wrong with it.
//
// Package encoding/json replaces invalid UTF-8 and unpaired surrogates with U+FFFD, and keeps the
// last of two fields with the same name, so it can turn two different keys into one. This package
// uses json/v2, which rejects such input. Its errors say where the problem is, and never mention Go
// types.
package strictjson

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strconv"
	"strings"
)

// Unmarshal decodes exactly one JSON value into v. Names are case-sensitive, and a name that is not
// a field of the target struct is an error.
func Unmarshal(text []byte, v any) error {
	return Explain(json.Unmarshal(text, v, json.RejectUnknownMembers(true)))
}

// Check returns an error unless text is exactly one JSON value, with valid Unicode and without
// duplicate names.
func Check(text []byte) error {
	if jsontext.Value(text).IsValid() {
		return nil
	}
	return Unmarshal(text, new(jsontext.Value))
}

// Explain rewrites a decoding error of json/v2 for users, as in `expected a string, but found a
// number at "/ttl" (offset 7)`. It returns any other error, and nil, unchanged.
func Explain(err error) error {
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return errorAt(describeSyntaxError(e), e.JSONPointer, e.ByteOffset)
	}
	if e, ok := errors.AsType[*json.SemanticError](err); ok {
		return errorAt(describeSemanticError(e), e.JSONPointer, e.ByteOffset)
	}
	return err
}

// errorAt adds a position to a problem. It shortens the pointer, which can be as long as the input.
func errorAt(problem string, pointer jsontext.Pointer, offset int64) error {
	if pointer == "" {
		return fmt.Errorf("%s at offset %d", problem, offset)
	}
	return fmt.Errorf("%s at %.128q (offset %d)", problem, pointer, offset)
}

func describeSyntaxError(e *jsontext.SyntacticError) string {
	switch {
	case errors.Is(e.Err, jsontext.ErrDuplicateName):
		return fmt.Sprintf("the name %.64q appears more than once", e.JSONPointer.LastToken())
	case errors.Is(e.Err, io.ErrUnexpectedEOF):
		return "the JSON text is truncated"
	case strings.Contains(e.Err.Error(), `'\ufeff'`):
		return "JSON does not allow the byte order mark"
	default:
		return fmt.Sprint(e.Err)
	}
}

var kindNames = map[jsontext.Kind]string{
	'n': "null",
	't': "a boolean",
	'f': "a boolean",
	'0': "a number",
	'"': "a string",
	'[': "an array",
	'{': "an object",
}

func describeSemanticError(e *json.SemanticError) string {
	found := kindNames[e.JSONKind]
	switch {
	case errors.Is(e.Err, json.ErrUnknownName):
		return fmt.Sprintf("unknown field %.64q", e.JSONPointer.LastToken())
	case errors.Is(e.Err, strconv.ErrSyntax), errors.Is(e.Err, strconv.ErrRange):
		found = "a fraction or a number that is out of range"
	case e.Err != nil:
		return e.Err.Error()
	}

	if e.GoType == nil || found == "" {
		return "unexpected value"
	}
	return fmt.Sprintf("expected %s, but found %s", describeType(e.GoType), found)
}

// describeType names the JSON values that can be decoded into t.
func describeType(t reflect.Type) string {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		return describeType(t.Elem())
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
