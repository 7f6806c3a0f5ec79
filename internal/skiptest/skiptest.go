package skiptest

import (
	"errors"
	"fmt"
	"os"
	"testing"
)

// Missing ends a test that needs a tool, permission or kernel feature that this machine lacks. The
// formatted text completes the sentence "The test needs ..." and should explain how to meet the
// requirement.
//
// If the CI environment variable is set, the test fails. Otherwise the test is skipped, and a line
// is appended to the file named by SKIPPED_TESTS, if set. `make test` prints that file when it
// finishes.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	message := t.Name() + " needs " + fmt.Sprintf(format, args...)
	if os.Getenv("CI") != "" {
		t.Fatalf("%s; no test may be skipped when CI is set", message)
	}

	if path := os.Getenv("SKIPPED_TESTS"); path != "" {
		if err := appendLine(path, message); err != nil {
			t.Fatalf("record a skipped test: %v", err)
		}
	}
	t.Skip(message)
}

// InShortMode skips a test if go test was run with -short. Unlike Missing, it neither fails the
// test nor records it in SKIPPED_TESTS, because the user requested the skip.
func InShortMode(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip(t.Name() + " does not run with -short: " + reason)
	}
}

// Slow skips a test that takes seconds of CPU time, if go test was run with -short. `make test`
// therefore leaves it to `make test FULL=1`.
func Slow(t testing.TB) {
	t.Helper()
	InShortMode(t, "it is slow")
}

// appendLine appends a line to a file with a single write, so that lines from concurrent test
// binaries are not interleaved.
func appendLine(path, line string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(line + "\n")
	return errors.Join(err, f.Close())
}
