package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The drill itself is too slow for make test. This notices if the page no longer fits it.
func TestBackupPageFitsTheDrill(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("..", "..", backupPage))
	if err != nil {
		t.Fatal(err)
	}

	page, err := parseDrillPage(string(text))
	if err != nil ||
		!strings.Contains(page.settings, pageTarget) ||
		!strings.HasPrefix(page.serve, "starling serve") ||
		!strings.Contains(page.restore, "--users") {
		t.Errorf("got %+v, %v", page, err)
	}
}
