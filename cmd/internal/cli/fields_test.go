package cli

import (
	"slices"
	"testing"
)

func TestFields(t *testing.T) {
	for text, want := range map[string][]string{
		"/a":            {"/a"},
		"/a/b,/c d":     {"/a/b", "/c d"},
		`["/a,b","/c"]`: {"/a,b", "/c"},
		"":              nil,
		"/a,b":          nil,
		"/a,":           nil,
		"[]":            nil,
		"[/a]":          nil,
	} {
		got, err := ParseFields(text)
		if !slices.Equal(got, want) || (err != nil) != (want == nil) {
			t.Errorf("ParseFields(%q) = %q, %v; want %q", text, got, err, want)
		}
		if err == nil && FormatFields(got) != text {
			t.Errorf("FormatFields(%q) = %q, want %q", got, FormatFields(got), text)
		}
	}
}
