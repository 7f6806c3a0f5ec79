package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// The linker keeps invariant.Failf, and its name, if any call is not behind invariant.Enabled.
func TestReleaseBuildHasNoAssertions(t *testing.T) {
	binary, err := os.ReadFile(filepath.Join(root, "bin", "starling"))
	if err != nil {
		t.Fatal(err)
	}

	if bytes.Contains(binary, []byte("starling/internal/invariant.Failf")) {
		t.Error("bin/starling can call invariant.Failf; put every assertion behind invariant.Enabled")
	}
}
