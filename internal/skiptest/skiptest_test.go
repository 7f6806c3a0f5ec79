package skiptest

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
)

// recorder notes how a test would have ended.
type recorder struct {
	testing.TB
	result string
}

func (r *recorder) Name() string          { return "TestX" }
func (r *recorder) Skip(...any)           { r.end("skipped") }
func (r *recorder) Fatalf(string, ...any) { r.end("failed") }

func (r *recorder) end(result string) {
	r.result = result
	runtime.Goexit()
}

func TestMissing(t *testing.T) {
	for _, c := range []struct{ name, ci, file, result, list string }{
		{"by default", "", "list", "skipped", "TestX needs curl 7\n"},
		{"in CI", "true", "list", "failed", ""},
		{"if the list cannot be written", "", "missing/list", "failed", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), c.file)
			t.Setenv("CI", c.ci)
			t.Setenv("SKIPPED_TESTS", path)
			r := &recorder{TB: t}
			var test sync.WaitGroup
			test.Go(func() { Missing(r, "curl %d", 7) })
			test.Wait()

			list, _ := os.ReadFile(path) // a missing file is an empty list
			if r.result != c.result || string(list) != c.list {
				t.Errorf("the test %s with the list %q, want %s with %q", r.result, list, c.result, c.list)
			}
		})
	}
}
