package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// collectJSONShape lists the members of a JSON document and their kinds, one per line. Elements of
// an array share their lines.
func collectJSONShape(path string, doc any, lines map[string]bool) {
	kind := "null"
	switch v := doc.(type) {
	case map[string]any:
		kind = "object"
		for name, member := range v {
			collectJSONShape(path+"."+name, member, lines)
		}
	case []any:
		kind = "array"
		for _, element := range v {
			collectJSONShape(path+"[]", element, lines)
		}
	case string:
		kind = "string"
	case bool:
		kind = "boolean"
	case float64:
		kind = "number"
	}
	lines[path+" "+kind] = true
}

// Documents whose contents vary between runs must keep their fields and types. All other documents
// have their own golden files.
func TestJSONShapes(t *testing.T) {
	store := echoServer(t)

	nodes := fakeNodes(t)
	dir := t.TempDir()
	bucket := newBucketNode()

	bucketCLI := bucket.cli(t)
	text := map[string]bool{}
	for _, tc := range []struct {
		name string
		c    *runner
		args []string
	}{
		{"config show", newCLI(t), []string{"config", "show"}},
		{
			"bench",
			newCLI(t, store),
			[]string{
				"bench", "--workload", "a", "--duration", "50ms",
				"--warm-up", "1ms", "--records", "5", "--connections", "2",
			},
		},
		{"diag", newCLI(t, nodes[0].URL), []string{"diag", filepath.Join(dir, "d.tar.gz")}},
		{"import", bucketCLI, []string{"import", "b", clitest.WriteFile(t, clitest.LinesOf(3))}},
	} {
		got := tc.c.run(append(tc.args, "-o", "json")...)
		var doc any
		// The fake nodes lack some of its files.
		if err := json.Unmarshal([]byte(got.out), &doc); err != nil || got.code != cli.ExitDone && tc.name != "diag" {
			t.Errorf("%s -o json returned %+v (decoding: %v), want success and valid JSON", tc.name, got, err)
		}
		collectJSONShape(tc.name, doc, text)
	}
	clitest.Golden(t, "shapes.txt", fmt.Sprintln(strings.Join(slices.Sorted(maps.Keys(text)), "\n")))
}
