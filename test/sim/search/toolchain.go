package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// A toolchain is an installation of Go.
type toolchain struct {
	root    string // GOROOT
	version string // for example, "go1.27.0"
	// isDownloaded is true if root is in the module cache, where the go command rejects overlays.
	isDownloaded bool
}

// findToolchain returns the toolchain that the go command selects.
func findToolchain(ctx context.Context) (toolchain, error) {
	cmd := exec.CommandContext(ctx, "go", "env", "GOROOT", "GOVERSION", "GOMODCACHE")
	cmd.Stderr = os.Stderr

	out, err := cmd.Output()
	if err != nil {
		return toolchain{}, fmt.Errorf("go env: %w", err)
	}

	root, rest, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	release, modules, _ := strings.Cut(rest, "\n")
	return toolchain{
		root:         root,
		version:      release,
		isDownloaded: strings.HasPrefix(root, filepath.Clean(modules)+string(filepath.Separator)),
	}, nil
}

// seededToolchain returns the selected toolchain in a place where the simulator can patch its
// runtime. A downloaded toolchain is copied into dir, where later calls find it again.
func seededToolchain(ctx context.Context, dir string) (toolchain, error) {
	t, err := findToolchain(ctx)
	if err != nil || !t.isDownloaded {
		return t, err
	}

	// The leading dot hides the copy from "./..." and from the linters.
	root, err := filepath.Abs(filepath.Join(dir, "."+t.version))
	if err != nil {
		return t, err
	}
	if err := copyTreeOnce(root, t.root); err != nil {
		return t, fmt.Errorf("copy %s out of the module cache: %w", t.version, err)
	}

	return toolchain{root: root, version: t.version}, nil
}

// copyTreeOnce copies the directory src to dst, unless dst exists. An interrupted copy never
// appears under the name dst.
func copyTreeOnce(dst, src string) error {
	if _, err := os.Stat(dst); err == nil {
		return nil
	}

	partial := fmt.Sprintf("%s.%d", dst, os.Getpid())
	defer os.RemoveAll(partial)

	if err := os.CopyFS(partial, os.DirFS(src)); err != nil {
		return err
	}

	// A concurrent search may have finished its own copy first.
	if err := os.Rename(partial, dst); err != nil && !os.IsExist(err) {
		return err
	}
	return nil
}

// command returns a call of the toolchain's go command, which does not switch to another toolchain.
func (t toolchain) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(t.root, "bin", "go"), args...)
	cmd.Env = append(os.Environ(), "GOROOT="+t.root, "GOTOOLCHAIN=local")
	return cmd
}
