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
)

// maxFieldsBytes is the size limit of the JSON body of an admin request.
const maxFieldsBytes = 4 << 10

// readFields decodes a JSON object from the request body into fields, and returns the set of fields
// that were present. Each value in fields is a pointer, such as a *string, *bool, *[grantsField] or
// *[boundedField]. An empty body is treated as an empty object. Unknown, duplicate and null fields
// are rejected, so that a mistake cannot cause an unintended change.
func readFields(w http.ResponseWriter, r *http.Request, fields map[string]any) (given map[string]bool, p *problem) {
	return readFieldsWithin(w, r, maxFieldsBytes, fields)
}

// readFieldsWithin is like readFields for a body of up to maxBytes.
func readFieldsWithin(w http.ResponseWriter, r *http.Request, maxBytes int64, fields map[string]any) (given map[string]bool, p *problem) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBytes))
	var sizeErr *http.MaxBytesError
	switch {
	case errors.As(err, &sizeErr):
		return nil, badBody(fmt.Sprintf("The request body exceeds the limit of %d bytes.", maxBytes))
	case err != nil:
		return nil, badBody(fmt.Sprintf("The request body was cut off or timed out after %s.", words.Count(len(body), "byte")))
	}
	given = make(map[string]bool)
	if len(body) == 0 {
		return given, nil
	}
	d := json.NewDecoder(bytes.NewReader(body))
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return nil, notAnObject(fields)
	}
	for d.More() {
		if p := readField(d, fields, given); p != nil {
			return nil, p
		}
	}
	if _, err := d.Token(); err != nil { // the closing brace
		return nil, notAnObject(fields)
	}
	if _, err := d.Token(); err != io.EOF {
		return nil, notAnObject(fields)
	}
	return given, nil
}

// hasBody reports whether the request has a non-empty body. It may consume a byte, so it is only
// for requests that must not have a body. Some clients and gateways use chunked encoding for every
// request, even if the body is empty.
func (q *keyRequest) hasBody() bool {
	if q.r.ContentLength >= 0 {
		return q.r.ContentLength > 0
	}
	_, err := io.ReadFull(q.r.Body, make([]byte, 1))
	q.bodyRead = err == io.EOF
	return !q.bodyRead
}

// readField decodes one field name and its value.
func readField(d *json.Decoder, fields map[string]any, given map[string]bool) *problem {
	t, err := d.Token()
	if err != nil {
		return notAnObject(fields)
	}
	name, _ := t.(string) // The decoder returns an error for a name that is not a string.
	dst, known := fields[name]
	switch {
	case !known:
		return badBody(fmt.Sprintf("Unknown field %q. Valid fields: %s.", truncate(name), fieldNames(fields)))
	case given[name]:
		return badBody(fmt.Sprintf("The field %q appears more than once.", name))
	}
	given[name] = true
	var value json.RawMessage
	if err := d.Decode(&value); err != nil {
		return notAnObject(fields)
	}
	if string(value) != "null" && json.Unmarshal(value, dst) == nil {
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
	case *grantsField:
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

func notAnObject(fields map[string]any) *problem {
	return badBody("The body must be empty or a single JSON object. Valid fields: " + fieldNames(fields) + ".")
}

func fieldNames(fields map[string]any) string {
	return strings.Join(slices.Sorted(maps.Keys(fields)), ", ")
}

func badBody(detail string) *problem {
	return &problem{kind: &kindBody, detail: detail + " Nothing changed."}
}
