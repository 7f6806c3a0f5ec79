//go:build unix

package safefile

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func check(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func wantFile(t *testing.T, path, text string, perm fs.FileMode) {
	t.Helper()
	got, err := os.ReadFile(path)
	info, statErr := os.Lstat(path)
	check(t, err, statErr)
	if string(got) != text || info.Mode() != perm {
		t.Errorf("%s has %q and %v, want %q and %v", path, got, info.Mode(), text, perm)
	}
}

func wantError(t *testing.T, path, text string) {
	t.Helper()
	if _, err := Resume(path, ".part", 0o600); err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want %q", path, err, text)
	}
}

func TestOnlyCommitReplacesTheFile(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, os.WriteFile("file", []byte("old"), 0o600), os.Chmod("file", 0o664))
	for _, finish := range []func(*File) error{(*File).Discard, (*File).Close, (*File).Commit} {
		wantFile(t, "file", "old", 0o664)
		f, err := Create("file", 0o600)
		check(t, err)
		_, err = f.WriteString("new")
		check(t, err, finish(f))
	}
	wantFile(t, "file", "new", 0o664)
	if entries, _ := os.ReadDir("."); len(entries) != 1 {
		t.Errorf("the directory has %v", entries)
	}
}

func TestWriteFileKeepsKeysPrivate(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, WriteFile("key", []byte("old"), 0o600), os.Chmod("key", 0o444))
	wantError(t, "key", "write-protected")
	check(t, WriteFile("key", []byte("new"), 0o600))
	wantFile(t, "key", "new", 0o440)
}

func TestLinksAreFollowed(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, os.MkdirAll("a/b", 0o700), os.Symlink("a/b", "dir"),
		os.Symlink("dir/link", "first"), os.Symlink("../file", "a/b/link"))

	for _, text := range []string{"the target is missing", "the target exists"} {
		check(t, WriteFile("first", []byte(text), 0o640))
		wantFile(t, "a/file", text, 0o640)
	}
	check(t, os.Symlink("loop", "loop"))
	wantError(t, "loop", "too many levels")
	wantError(t, "dir", "is a directory")
	wantError(t, "missing/", "no such file")
}

func TestWriteToPipe(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pipe")
	check(t, syscall.Mkfifo(path, 0o600))
	reader, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	check(t, err)
	defer reader.Close()

	check(t, WriteFile(path, []byte("text"), 0o600))
	if got, err := io.ReadAll(reader); string(got) != "text" {
		t.Errorf("the reader got %q, %v", got, err)
	}
}

// A command such as "starling export b /dev/stdout >>log" must add to the log.
func TestDescriptorKeepsItsPosition(t *testing.T) {
	t.Chdir(t.TempDir())
	log, err := os.OpenFile("log", os.O_WRONLY|os.O_CREATE, 0o600)
	check(t, err)
	wantError(t, fmt.Sprint("/dev/fd/", log.Fd()), "bad file descriptor")

	inherited, err := syscall.Dup(int(log.Fd())) // without the close-on-exec flag
	check(t, err, os.Symlink(fmt.Sprint("/dev/fd/", inherited), "stdout"))
	defer syscall.Close(inherited)

	_, before := log.WriteString("a")
	check(t, before, WriteFile("stdout", []byte("b"), 0o600))
	_, after := log.WriteString("c")
	check(t, after, log.Close())
	wantFile(t, "log", "abc", 0o600)
}

func TestStagingFileIsExclusive(t *testing.T) {
	t.Chdir(t.TempDir())
	f, err := Resume("busy", ".part", 0o600)
	check(t, err)
	wantError(t, "busy", "another process")
	check(t, f.Close(), os.WriteFile("victim", []byte("data"), 0o600),
		os.Symlink("victim", "soft.part"), os.Link("victim", "hard.part"))
	wantError(t, "soft", "soft.part")
	wantError(t, "hard", "in the way")
	wantFile(t, "victim", "data", 0o600)
}
