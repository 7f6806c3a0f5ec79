package main

import (
	"context"
	"embed"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

//go:embed testdata
var testdata embed.FS

func readEmbedded(name string) string {
	b, err := testdata.ReadFile("testdata/" + name)
	if err != nil {
		panic(err)
	}
	return string(b)
}

// An overlay maps file paths to source text that the compiler uses instead of the files on disk.
type overlay map[string]string

// An edit replaces text in a file.
type edit struct {
	file       string
	old, new   []string // lines
	everywhere bool
}

// parseEdits reads lines that begin with a sign and a space, and ignores all others:
//
//	@ the file that the following edits are in
//	- text that must occur in it exactly once
//	* text that must occur at least once
//	+ what replaces it, with $0 for the text itself
func parseEdits(text string) (edits []*edit) {
	var file, last string
	for line := range strings.SplitSeq(text, "\n") {
		sign, rest, _ := strings.Cut(line, " ")
		switch sign {
		case "@":
			file = rest
		case "-", "*":
			if sign != last {
				edits = append(edits, &edit{file: file, everywhere: sign == "*"})
			}
			e := edits[len(edits)-1]
			e.old = append(e.old, rest)
		case "+":
			e := edits[len(edits)-1]
			e.new = append(e.new, rest)
		}
		last = sign
	}

	return edits
}

// apply applies edits to the overlay's copies of the files under root.
func (o overlay) apply(root string, edits []*edit) error {
	for _, e := range edits {
		path := filepath.Join(root, e.file)
		if _, ok := o[path]; !ok {
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			o[path] = string(b)
		}

		old := strings.Join(e.old, "\n")
		if n := strings.Count(o[path], old); n == 0 || n > 1 && !e.everywhere {
			return fmt.Errorf("%s contains %q %d times, expected once", e.file, old, n)
		}
		o[path] = strings.ReplaceAll(o[path], old, strings.ReplaceAll(strings.Join(e.new, "\n"), "$0", old))
	}

	return nil
}

// seededRuntime returns the overlay that makes the Go runtime deterministic for a given seed.
func seededRuntime(t toolchain) (overlay, error) {
	src := filepath.Join(t.root, "src")
	o := overlay{filepath.Join(src, "runtime", "seeded.go"): readEmbedded("seeded.go.txt")}
	if err := o.apply(src, parseEdits(readEmbedded("runtime.edits"))); err != nil {
		return nil, fmt.Errorf("%w: adapt testdata/runtime.edits to %s", err, t.version)
	}
	return o, nil
}

// build runs the go command with the overlay to produce binary. The last of args is the package.
func (o overlay) build(ctx context.Context, t toolchain, binary string, args ...string) error {
	dir, err := os.MkdirTemp("", "starling-sim")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	replace := map[string]string{}
	for path, text := range o {
		replace[path] = filepath.Join(dir, fmt.Sprint(len(replace), ".go"))
		if err := os.WriteFile(replace[path], []byte(text), 0o600); err != nil {
			return err
		}
	}

	index := filepath.Join(dir, "overlay.json")
	b, _ := json.Marshal(map[string]any{"Replace": replace}) // marshaling strings cannot fail
	if err := os.WriteFile(index, b, 0o600); err != nil {
		return err
	}

	cmd := t.command(ctx, slices.Insert(args, 1, "-o", binary, "-overlay", index, "-trimpath", "-ldflags=-w")...)
	// A changed runtime makes the go command compile every package again, which is faster with a
	// larger heap.
	cmd.Env = append(cmd.Env, "CGO_ENABLED=0", "GOGC=400")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("building %s: %w\n%s", binary, err, out)
	}
	return nil
}
