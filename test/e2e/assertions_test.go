package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// The linker keeps the message of invariant.Failf if any call is not behind invariant.Enabled.
func TestReleaseBuildHasNoAssertions(t *testing.T) {
	binary, err := os.ReadFile(filepath.Join(root, "bin", "starling"))
	if err != nil {
		t.Fatal(err)
	}

	if bytes.Contains(binary, []byte("invariant violated")) {
		t.Error("bin/starling can call invariant.Failf; put every assertion behind invariant.Enabled")
	}
}
