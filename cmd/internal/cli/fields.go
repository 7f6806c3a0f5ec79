package cli

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"starling/store/document"
	"starling/store/strictjson"
)

// ParseFields parses JSON Pointers that are separated by commas, such as "/author,/created". It
// also accepts a JSON array, which is the only way to name a field that contains a comma.
func ParseFields(text string) ([]string, error) {
	fields := strings.Split(text, ",")
	if strings.HasPrefix(text, "[") && (strictjson.Unmarshal([]byte(text), &fields) != nil || len(fields) == 0) {
		return nil, errors.New(`the fields must have the form /a,/b or ["/a","/b"]`)
	}

	for _, field := range fields {
		if _, err := document.ParsePointer(field); err != nil {
			return nil, err
		}
	}
	return fields, nil
}

// FormatFields is the inverse of [ParseFields].
func FormatFields(fields []string) string {
	if !slices.ContainsFunc(fields, func(field string) bool { return strings.Contains(field, ",") }) {
		return strings.Join(fields, ",")
	}

	text, _ := json.Marshal(fields) // Strings cause no error.
	return string(text)
}
