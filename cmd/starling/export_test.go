package main

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"starling/cmd/internal/clitest"
)

// scan returns up to 20 keys of a segment. Its cursor is the last of them.
func (n *bucketNode) scan(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.scanStatus != nil {
		if status := n.scanStatus(); status != 0 {
			clitest.WriteProblem(w, status, "forbidden", "")
			return
		}
	}

	q := r.URL.Query()
	segments, _ := strconv.Atoi(q.Get("segments"))
	keys, cursor := []map[string]any{}, ""

	for _, key := range slices.Sorted(maps.Keys(n.values)) {
		segment := fmt.Sprint(int(crc32.ChecksumIEEE([]byte(key))) % segments)
		if segment != q.Get("segment") || key <= q.Get("cursor") || !strings.HasPrefix(key, q.Get("prefix")) {
			continue
		}

		if keys = append(keys, n.describe(key)); len(keys) == 20 {
			cursor = key
			break
		}
	}

	_ = json.NewEncoder(w).Encode(map[string]any{"keys": keys, "cursor": cursor, "complete": cursor == ""})
}

// failScansAfter makes every page of a scan fail, except for the given number of next pages.
func (n *bucketNode) failScansAfter(pages int) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.scanStatus = func() int {
		if pages--; pages < 0 {
			return http.StatusForbidden
		}
		return 0
	}
}

func sortLines(text string) string { return strings.Join(slices.Sorted(strings.Lines(text)), "") }

func TestInterruptedExportHasEveryKeyOnce(t *testing.T) {
	n := newBucketNode()
	c := n.cli(t)
	want := clitest.LinesOf(500)
	c.in = want
	c.run("import", "b").want(t, 0)

	for name, tc := range map[string]struct {
		damage    func(part string, text []byte) error
		isResumed bool
	}{
		"no damage": {func(string, []byte) error { return nil }, true},
		"lines after the saved state": {func(part string, text []byte) error {
			return os.WriteFile(part, append(text, want[:len(want)/2]...), 0o600)
		}, true},
		"a shorter file": {func(part string, text []byte) error {
			return os.Truncate(part, int64(len(text)-1))
		}, false},
		"no file":      {func(part string, _ []byte) error { return os.Remove(part) }, false},
		"no state":     {func(part string, _ []byte) error { return os.Remove(part + ".state") }, false},
		"half a state": {func(part string, _ []byte) error { return os.Truncate(part+".state", 40) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "out")
			for range 2 {
				n.failScansAfter(8)
				if o := c.run("export", "b", path); o.code == 0 {
					t.Fatalf("the export succeeded: %+v", o)
				}
			}

			text, err := os.ReadFile(path + ".b.part")
			if err == nil {
				err = tc.damage(path+".b.part", text)
			}
			if err != nil {
				t.Fatal(err)
			}

			n.failScansAfter(1000)
			o := c.run("export", "b", path)
			o.want(t, 0, "500 keys exported")
			if strings.Contains(o.err, "resuming") != tc.isResumed {
				t.Errorf("the export printed %q", o.err)
			}

			if got, err := os.ReadFile(path); err != nil || sortLines(string(got)) != sortLines(want) {
				t.Errorf("the export has %d lines and the error %v", strings.Count(string(got), "\n"), err)
			}
			if entries, _ := os.ReadDir(dir); len(entries) != 1 {
				t.Errorf("the directory has %v", entries)
			}
		})
	}
}
