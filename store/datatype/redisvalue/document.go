package redisvalue

import (
	"bytes"
	"encoding/base64"
	"encoding/json/jsontext"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"starling/store/strictjson"
)

// Over HTTP, a set is represented as a JSON array of strings and a hash as a JSON object of
// strings. A put with one of these content types recreates the set or hash. Export and import rely
// on this.
const (
	documentPrefix = "application/vnd.starling."
	setType        = documentPrefix + "set+json"
	hashType       = documentPrefix + "hash+json"
	// base64Suffix is appended to the content type if all strings are base64-encoded, which is
	// necessary when any is not valid UTF-8.
	base64Suffix = "; strings=base64"
)

// Document returns the HTTP representation of v, which must not be absent.
func (v Value) Document() (contentType string, body []byte) {
	if v.Kind == String {
		return "application/octet-stream", v.Bytes
	}

	contentType, brackets, fields := setType, "[]", v.Fields
	if v.Kind == Hash {
		contentType, brackets = hashType, "{}"
	}
	if slices.ContainsFunc(fields, func(f Field) bool { return !utf8.ValidString(f.Name) || !utf8.Valid(f.Value) }) {
		contentType, fields = contentType+base64Suffix, v.base64Fields()
	}

	size := len(brackets)
	for _, f := range fields {
		size += len(f.Name) + len(f.Value) + len(`"":"",`)
	}

	body = append(make([]byte, 0, size), brackets[0])
	for i, f := range fields {
		if i > 0 {
			body = append(body, ',')
		}
		if body, _ = jsontext.AppendQuote(body, f.Name); v.Kind == Hash { // The strings are valid UTF-8.
			body, _ = jsontext.AppendQuote(append(body, ':'), f.Value)
		}
	}
	body = append(body, brackets[1])

	// An import compares documents with those of earlier exports, which escape U+2028 and U+2029.
	if bytes.Contains(body, []byte("\u2028"[:2])) {
		_ = (*jsontext.Value)(&body).Format(jsontext.EscapeForJS(true))
	}
	return contentType, body
}

// base64Fields returns the fields of v with their strings encoded, in the order of its document.
func (v Value) base64Fields() []Field {
	fields := make([]Field, len(v.Fields))
	for i, f := range v.Fields {
		fields[i].Name = base64.StdEncoding.EncodeToString([]byte(f.Name))
		fields[i].Value = base64.StdEncoding.AppendEncode(nil, f.Value)
	}
	if v.Kind == Hash {
		slices.SortFunc(fields, compareNames)
	}
	return fields
}

// Check returns an error if the content type denotes a set or hash and the body is not a valid
// document of that type.
func Check(contentType string, body []byte) error {
	if !IsDocument(contentType) {
		return nil
	}

	if _, _, ok := parseDocument(contentType, body); !ok {
		if err := strictjson.Check(body); err != nil {
			return fmt.Errorf("a set or hash must be valid JSON: %w", err)
		}
		return fmt.Errorf(
			"%s takes a JSON array of strings and %s a JSON object of strings, in UTF-8 and with 1 to %d members; "+
				"only %q may follow the type",
			setType, hashType, MaxFields, base64Suffix)
	}

	return nil
}

// IsDocument reports whether a content type denotes a set or a hash.
func IsDocument(contentType string) bool { return strings.HasPrefix(contentType, documentPrefix) }

// MaxValueSize returns the size in bytes of the longest value in a hash document. It returns 0 for
// a set.
func MaxValueSize(contentType string, body []byte) (size int) {
	_, fields, _ := parseDocument(contentType, body)
	for _, f := range fields {
		size = max(size, len(f.Value))
	}
	return size
}

// parseDocument is the inverse of [Value.Document] for sets and hashes. The values of the fields
// may share their memory with body.
func parseDocument(contentType string, body []byte) (kind Kind, fields []Field, ok bool) {
	contentType, isBase64 := strings.CutSuffix(contentType, base64Suffix)
	kind, opening := Set, jsontext.KindBeginArray
	if contentType == hashType {
		kind, opening = Hash, jsontext.KindBeginObject
	} else if contentType != setType {
		return None, nil, false
	}

	// Sorting finds repeated names at a fraction of the decoder's cost.
	d := jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowDuplicateNames(true))
	first, _ := d.ReadToken()
	ok = first.Kind() == opening

	next := func() []byte {
		quoted, err := d.ReadValue()
		if ok = ok && err == nil && quoted.Kind() == jsontext.KindString; !ok {
			return nil
		}

		end := int(d.InputOffset()) - 1
		text := body[end+2-len(quoted) : end : end]
		if bytes.IndexByte(text, '\\') >= 0 {
			text, _ = jsontext.AppendUnquote(nil, quoted) // The decoder has validated it.
		}
		if isBase64 {
			text, err = base64.StdEncoding.AppendDecode(nil, text)
			ok = err == nil
		}
		return text
	}

	count := 0
	fields = make([]Field, 0, min(bytes.Count(body, []byte(","))+1, MaxFields))
	for ; ok && d.PeekKind() == jsontext.KindString; count++ {
		f := Field{Name: string(next())}
		if kind == Hash {
			f.Value = next()
		}

		if fields = append(fields, f); len(fields) > 2*MaxFields {
			fields = sortFields(fields)
			ok = ok && len(fields) <= MaxFields
		}
	}

	_, _ = d.ReadToken() // Anything but the closing bracket fails the next check.
	if _, err := d.ReadToken(); !ok || err != io.EOF {
		return kind, nil, false
	}

	fields = sortFields(fields)
	isAmbiguous := kind == Hash && len(fields) < count && strictjson.Check(body) != nil
	return kind, fields, len(fields) > 0 && len(fields) <= MaxFields && !isAmbiguous
}

func compareNames(a, b Field) int { return strings.Compare(a.Name, b.Name) }

// sortFields sorts fields by name in place, and keeps only the last field of each name.
func sortFields(fields []Field) []Field {
	if !slices.IsSortedFunc(fields, compareNames) {
		slices.SortStableFunc(fields, compareNames)
	}

	slices.Reverse(fields)
	fields = slices.CompactFunc(fields, func(a, b Field) bool { return a.Name == b.Name })
	slices.Reverse(fields)
	return fields
}
