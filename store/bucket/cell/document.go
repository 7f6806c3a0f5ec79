package cell

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// Outside the Redis protocol a set is a JSON array of strings and a hash a JSON object of
// strings. A put with the same content type restores it, which is how export and import work.
const (
	documentPrefix = "application/vnd.starling."
	setType        = documentPrefix + "set+json"
	hashType       = documentPrefix + "hash+json"
	// inBase64 follows the type if all strings are encoded, because some are not UTF-8.
	inBase64 = "; strings=base64"
)

// Document is a value that is not absent, as HTTP shows it.
func (v Value) Document() (contentType string, body []byte) {
	if v.Kind == String {
		return "application/octet-stream", v.Bytes
	}
	suffix, text := "", func(b []byte) string { return string(b) }
	if slices.ContainsFunc(v.Fields, func(f Field) bool { return !utf8.ValidString(f.Name) || !utf8.Valid(f.Value) }) {
		suffix, text = inBase64, base64.StdEncoding.EncodeToString
	}
	if v.Kind == Set {
		members := make([]string, len(v.Fields))
		for i, f := range v.Fields {
			members[i] = text([]byte(f.Name))
		}
		body, _ = json.Marshal(members) // strings always encode
		return setType + suffix, body
	}
	fields := make(map[string]string, len(v.Fields))
	for _, f := range v.Fields {
		fields[text([]byte(f.Name))] = text(f.Value)
	}
	body, _ = json.Marshal(fields)
	return hashType + suffix, body
}

// Check says what is wrong with a value whose content type announces a set or a hash.
func Check(contentType string, body []byte) error {
	if !isDocument(contentType) {
		return nil
	}
	if _, _, ok := parseDocument(contentType, body); !ok {
		return fmt.Errorf("%s takes a JSON array of strings and %s a JSON object of strings, neither empty; only %q may follow the type",
			setType, hashType, inBase64)
	}
	return nil
}

func isDocument(contentType string) bool { return strings.HasPrefix(contentType, documentPrefix) }

// parseDocument is the inverse of [Value.Document] for sets and hashes.
func parseDocument(contentType string, body []byte) (kind Kind, fields map[string][]byte, ok bool) {
	contentType, encoded := strings.CutSuffix(contentType, inBase64)
	texts := map[string]string{}
	switch contentType {
	case setType:
		var members []string
		kind, ok = Set, json.Unmarshal(body, &members) == nil
		for _, m := range members {
			texts[m] = ""
		}
	case hashType:
		kind, ok = Hash, json.Unmarshal(body, &texts) == nil
	}
	decoded := func(s string) []byte {
		if !encoded {
			return []byte(s)
		}
		b, err := base64.StdEncoding.DecodeString(s)
		ok = ok && err == nil
		return b
	}
	fields = make(map[string][]byte, len(texts))
	for name, value := range texts {
		fields[string(decoded(name))] = decoded(value)
	}
	// Of two spellings of one name, replicas might keep different ones.
	return kind, fields, ok && len(fields) > 0 && len(fields) == len(texts)
}
