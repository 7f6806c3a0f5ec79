package httpapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"starling/client"
	"starling/internal/words"
	"starling/store/strictjson"
)

// maxFieldsBytes is the size limit of the JSON body of an admin request.
const maxFieldsBytes = 4 << 10

// readFields decodes a JSON object from the request body into fields, and returns the set of fields
// that were present. Each value in fields is a pointer, such as a *string, *bool, *[]client.Grant
// or *[boundedField]. An empty body is treated as an empty object. Unknown, duplicate and null
// fields are rejected, so that a mistake cannot cause an unintended change.
func readFields(w http.ResponseWriter, r *http.Request, fields map[string]any) (given map[string]bool, p *problem) {
	return readFieldsWithin(w, r, maxFieldsBytes, fields)
}

// readFieldsWithin is like readFields for a body of up to maxBytes.
func readFieldsWithin(
	w http.ResponseWriter, r *http.Request, maxBytes int64, fields map[string]any,
) (given map[string]bool, p *problem) {
	values, p := readObject(w, r, maxBytes, "Valid fields: "+fieldNames(fields)+".")
	if p != nil {
		return nil, p
	}

	given = make(map[string]bool)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if p := decodeField(fields, name, values[name]); p != nil {
			return nil, p
		}
		given[name] = true
	}
	return given, nil
}

// readObject reads a request body that is empty or a JSON object, and returns the undecoded values
// by name. If the body is anything else, the problem includes the sentence hint.
func readObject(
	w http.ResponseWriter, r *http.Request, maxBytes int64, hint string,
) (map[string]json.RawMessage, *problem) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBytes))
	var sizeErr *http.MaxBytesError
	switch {
	case errors.As(err, &sizeErr):
		return nil, badBody(fmt.Sprintf("The request body exceeds the limit of %d bytes.", maxBytes))
	case err != nil:
		return nil, badBody(fmt.Sprintf("The request body was cut off or timed out after %s.",
			words.Count(len(body), "byte")))
	case len(body) == 0:
		return nil, nil
	}

	rule := "The body must be empty or a single JSON object. " + hint
	var values map[string]json.RawMessage
	if err := strictjson.Unmarshal(body, &values); err != nil {
		return nil, badBody(fmt.Sprintf("The body is not valid: %v. %s", err, rule))
	}
	if values == nil { // The body is null.
		return nil, badBody(rule)
	}

	return values, nil
}

// prefetchBody waits for a body of up to maxBytes, so that reading it later does not block.
func prefetchBody(r *http.Request, maxBytes int64) *problem {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBytes+1))
	if err != nil {
		return badBody("The request body was cut off or timed out.")
	}

	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body))
	return nil
}

// hasBody reports whether the request has a non-empty body. It may consume a byte, so it is only
// for requests that must not have a body. Some clients and gateways use chunked encoding for every
// request, even if the body is empty.
func (q *keyRequest) hasBody() bool {
	if q.r.ContentLength >= 0 {
		return q.r.ContentLength > 0
	}
	_, err := io.ReadFull(&q.body, make([]byte, 1))
	q.bodyRead = err == io.EOF
	return !q.bodyRead
}

// decodeField decodes value into fields[name].
func decodeField(fields map[string]any, name string, value json.RawMessage) *problem {
	dst, known := fields[name]
	if !known {
		return badBody(fmt.Sprintf("Unknown field %q. Valid fields: %s.", truncate(name), fieldNames(fields)))
	}
	if string(value) != "null" && strictjson.Unmarshal(value, dst) == nil {
		return nil
	}

	expected := "a string"
	switch field := dst.(type) {
	case *bool:
		expected = "true or false"
	case *[]string:
		expected = "a list of strings"
	case *client.Time:
		expected = "an RFC 3339 timestamp"
	case *[]client.Grant:
		expected = `a list of objects with the string fields "right", "bucket" and "prefix"`
	case *boundedField:
		expected = field.allowed
	}

	return badBody(fmt.Sprintf("The field %q is %s, but must be %s.", name, truncate(string(value)), expected))
}

// boundedField is an integer field whose value must be within a range.
type boundedField struct {
	value   int64 // holds the default until the field is decoded
	allowed string
	within  func(n int64) bool
}

// UnmarshalJSON implements [json.Unmarshaler].
func (f *boundedField) UnmarshalJSON(b []byte) error {
	if err := json.Unmarshal(b, &f.value); err != nil {
		return err
	}
	if !f.within(f.value) {
		return errors.New("value is out of range")
	}
	return nil
}

func fieldNames(fields map[string]any) string {
	return strings.Join(slices.Sorted(maps.Keys(fields)), ", ")
}

func badBody(detail string) *problem {
	return kindBody.new(detail + " Nothing changed.")
}
