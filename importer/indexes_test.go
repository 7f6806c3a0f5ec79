package importer

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"starling/importer/source"
)

func TestPlanIndexes(t *testing.T) {
	on := func(name string, fields ...string) source.Index { return source.Index{Name: name, Fields: fields} }
	long := "/" + strings.Repeat("x", 250)

	var eight []source.Index
	for i := range 8 {
		eight = append(eight, on(fmt.Sprint(i), "/a"))
	}

	for name, c := range map[string]struct {
		indexes        []source.Index
		added, leftOut string
	}{
		"exists":       {[]source.Index{on("old", "/a"), on("new", "/b")}, "new", ""},
		"other fields": {[]source.Index{on("old", "/b")}, "", `old: its fields are ["/a"]`},
		"long name":    {[]source.Index{on(strings.Repeat("n", 256), "/b")}, "", "1 to 255 characters"},
		"four fields":  {[]source.Index{on("wide", "/a", "/b", "/c", "/d")}, "", "wide: there must be 1 to 3"},
		"long field":   {[]source.Index{on("deep", long+long)}, "", "at most 256 bytes"},
		"too many":     {eight, "0 1 2 3 4 5 6", "7: a bucket can have 8 indexes"},
		"too large": {
			[]source.Index{on("a", long+"1", long+"2"), on("b", long+"3", long+"4"), on("c", "/c")},
			"a c", "b: a bucket can have",
		},
	} {
		r := source.Record{Indexes: c.indexes}
		added := planIndexes(&r, map[string][]string{"old": {"/a"}})
		if got := strings.Join(slices.Sorted(maps.Keys(added)), " "); got != c.added {
			t.Errorf("%s: added %q, want %q", name, got, c.added)
		}

		if len(r.Notes) != min(1, len(c.leftOut)) || !strings.Contains(fmt.Sprint(r.Notes), c.leftOut) {
			t.Errorf("%s: got the notes %v, want %q", name, r.Notes, c.leftOut)
		}
	}
}
