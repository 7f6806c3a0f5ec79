package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"starling/cmd/internal/cli"
)

// The end-to-end tests run the code blocks of the documentation. This test checks the commands that
// sentences and tables mention.
func TestMentionedCommandsAndFlagsExist(t *testing.T) {
	mention := regexp.MustCompile("`(?:bin/)?starling ([a-z][^`|;]*)")
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		pages, err := filepath.Glob(filepath.Join("..", "..", pattern))
		if err != nil || len(pages) == 0 {
			t.Fatalf("no pages match %s: %v", pattern, err)
		}

		for _, page := range pages {
			text, err := os.ReadFile(page)
			if err != nil {
				t.Fatal(err)
			}

			for _, m := range mention.FindAllStringSubmatch(string(text), -1) {
				cmd, args, err := cli.NewRootCommand(&cli.App{}, commands...).Find(strings.Fields(m[1]))
				if err != nil || !cmd.HasParent() {
					t.Errorf("%s mentions the unknown command %q", page, m[1])
					continue
				}

				for _, arg := range args {
					name, isFlag := strings.CutPrefix(arg, "--")
					name, _, _ = strings.Cut(name, "=")
					if name == "" {
						break // The remaining arguments belong to another program.
					}
					if isFlag && name != "help" && cmd.Flag(name) == nil {
						t.Errorf("%s mentions %q, but the command has no flag --%s", page, m[1], name)
					}
				}
			}
		}
	}
}
