package main

import (
	"context"
	"fmt"
	"go/version"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// seededRelease is the release of Go that is downloaded if the installed one does not match
// testdata/runtime.edits. The edits apply to all patch releases of the same version.
const seededRelease = "go1.26.8"

// A toolchain is an installation of Go.
type toolchain struct {
	root    string // GOROOT
	version string // for example, "go1.26.8"
	// isDownloaded is true if root is in the module cache, where the go command rejects overlays.
	isDownloaded bool
}

// findToolchain returns the toolchain that the go command selects with the additional environment
// variables env. The go command downloads that toolchain if necessary.
func findToolchain(ctx context.Context, env ...string) (toolchain, error) {
	cmd := exec.CommandContext(ctx, "go", "env", "GOROOT", "GOVERSION", "GOMODCACHE")
	cmd.Env = append(os.Environ(), env...)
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

// seededToolchain returns a toolchain whose runtime the simulator can patch. It prefers the
// installed one. A downloaded toolchain is copied into dir, where later calls find it again.
func seededToolchain(ctx context.Context, dir string) (toolchain, error) {
	t, err := findToolchain(ctx)
	if err == nil && version.Lang(t.version) != version.Lang(seededRelease) {
		t, err = findToolchain(ctx, "GOTOOLCHAIN="+seededRelease, "GOROOT=")
	}
	if err != nil {
		return t, fmt.Errorf("the simulator needs %s; install it, or allow the go command to download it: %w",
			seededRelease, err)
	}

	if !t.isDownloaded {
		return t, nil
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
