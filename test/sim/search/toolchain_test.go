package main

import (
	"os"
	"path/filepath"
	"testing"
)

// fakeGo is a go command that prints the variables that findToolchain requests.
const fakeGo = `#!/bin/sh
if [ "$GOTOOLCHAIN" = local ]; then
	printf '%s\n' "$FAKE_HOME/installed" "$FAKE_VERSION" "$FAKE_HOME/modules"
else
	printf '%s\n' "$FAKE_HOME/modules/toolchain" "$GOTOOLCHAIN" "$FAKE_HOME/modules"
fi
`

func TestSeededToolchain(t *testing.T) {
	home := t.TempDir()
	for _, root := range []string{"installed", "modules/toolchain"} {
		bin := filepath.Join(home, root, "bin")
		if err := os.MkdirAll(bin, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(bin, "go"), []byte(fakeGo), 0o500); err != nil {
			t.Fatal(err)
		}
	}

	t.Setenv("FAKE_HOME", home)
	t.Setenv("PATH", filepath.Join(home, "installed", "bin"))

	tests := []struct{ installed, selected, wantRoot string }{
		{"go1.27.3", "local", "installed"},
		{"go1.28.0", "go1.27.5", "sim/.go1.27.5"},
	}

	for _, tt := range tests {
		t.Setenv("FAKE_VERSION", tt.installed)
		t.Setenv("GOTOOLCHAIN", tt.selected)

		got, err := seededToolchain(t.Context(), filepath.Join(home, "sim"))
		if err != nil || got.root != filepath.Join(home, tt.wantRoot) {
			t.Fatalf("%+v: got the root %s and the error %v", tt, got.root, err)
		}
		if err := got.command(t.Context(), "env").Run(); err != nil {
			t.Errorf("%+v: the toolchain does not run: %v", tt, err)
		}
	}
}
