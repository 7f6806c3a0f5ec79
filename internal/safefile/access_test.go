//go:build unix

package safefile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestExplainAccess(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o750); err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{dir, filepath.Join(dir, "missing", "file"), "relative"} {
		err := ExplainAccess(fmt.Errorf("store: %w", &fs.PathError{Op: "open", Path: path, Err: syscall.EACCES}), dir)
		text := ExplainAccess(err, "").Error()
		if strings.Count(text, fmt.Sprintf("(%s is owned by user %d and group ", dir, os.Geteuid())) != 1 ||
			!errors.Is(err, fs.ErrPermission) ||
			!strings.Contains(text, fmt.Sprintf("mode 0750, and this process runs as user %d", os.Geteuid())) {
			t.Errorf("ExplainAccess for %s returned %q, want a permission error that gives the owner and mode once",
				path, text)
		}
	}

	for _, err := range []error{nil, fs.ErrPermission, &fs.PathError{Path: dir, Err: syscall.ENOENT}} {
		if got := ExplainAccess(err, dir); got != err {
			t.Errorf("%v became %v", err, got)
		}
	}
}

func TestInTempDir(t *testing.T) {
	t.Chdir(t.TempDir())
	readOnlyTemp := func(dir string) (string, error) {
		if dir == os.TempDir() {
			return "", syscall.EROFS
		}
		return dir, nil
	}

	t.Setenv("TMPDIR", "")
	want, _ := os.Getwd()
	if got, err := InTempDir(readOnlyTemp); got != want {
		t.Errorf("got %q, %v; want the working directory", got, err)
	}

	t.Setenv("TMPDIR", "/chosen")
	if _, err := InTempDir(readOnlyTemp); !strings.Contains(fmt.Sprint(err), "mount one at /chosen") {
		t.Errorf("got %v", err)
	}
}
