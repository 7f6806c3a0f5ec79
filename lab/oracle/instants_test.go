package oracle

import (
	"slices"
	"strings"
	"testing"
)

func TestInstant(t *testing.T) {
	writes := []*UniqueWrite{
		{Keys: []string{"old"}, Level: Strict, Began: 1, Acknowledged: 2},
		{Keys: []string{"weak"}, Level: One, Began: 1, Acknowledged: 2},
		{Keys: []string{"first"}, Level: Strict, Began: 11, Acknowledged: 12},
		{Keys: []string{"old"}, IsDelete: true, Level: Strict, Began: 13, Acknowledged: 14},
		{Keys: []string{"excluded", "a", "b"}, Level: Strict, Began: 13},
		{Keys: []string{"last"}, Level: Strict, Began: 15, Acknowledged: 16},
	}

	for keys, want := range map[string]string{
		"weak old":            "",
		"weak old first a b":  "",
		"weak first last":     "",
		"old":                 "lacks the one put of [weak]",
		"weak old a b":        "lacks the strict put of [first]",
		"weak old first a":    "only a part",
		"weak old first last": "lacks the strict delete of [old]",
	} {
		b := Instant{Began: 10, Has: map[string]bool{}, HasAllMembers: true}
		b.Includes = func(key string) bool { return key != "excluded" }
		for key := range strings.FieldsSeq(keys) {
			b.Has[key] = true
		}

		got := b.Check(writes)
		isWanted := func(v Violation) bool { return strings.Contains(v.Text, want) }
		if (len(got) == 0) != (want == "") || want != "" && !slices.ContainsFunc(got, isWanted) {
			t.Errorf("a backup of %q has the violations %v, want %q", keys, got, want)
		}
	}
}
