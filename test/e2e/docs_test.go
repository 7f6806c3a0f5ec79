package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"starling/internal/skiptest"
)

// shellBlock matches a fenced "sh" block, whose commands must run as they are against any cluster.
var shellBlock = regexp.MustCompile("(?s)```sh\n(.*?)```")

// The "sh" blocks in the documentation run against a cluster without errors.
func TestDocumentedCommandsRun(t *testing.T) {
	t.Parallel()
	if out, err := exec.Command("curl", "--version").Output(); err != nil || !hasHeaderVariable(string(out)) {
		skiptest.Missing(t, "curl 7.84 or later (Debian: apt-get install curl)")
	}

	c := sharedCluster(t)
	pages := []string{filepath.Join(root, "README.md")}
	for _, dir := range []string{".", "how-to", "reference", "design"} {
		more, err := filepath.Glob(filepath.Join(root, "docs", dir, "*.md"))
		if err != nil {
			t.Fatal(err)
		}
		pages = append(pages, more...)
	}

	blocks := 0
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}

		for _, m := range shellBlock.FindAllStringSubmatch(string(text), -1) {
			blocks++
			script := strings.ReplaceAll(m[1], "127.0.0.1:4700", fmt.Sprintf("127.0.0.1:%d", c.base+10))
			cmd := exec.Command("bash", "-euo", "pipefail", "-c", script)
			out, err := cmd.CombinedOutput()
			if err != nil || strings.Contains(string(out), `"type":"/problems/`) {
				t.Errorf("%s: %v\n%s\nprinted\n%s", filepath.Base(page), err, script, out)
			}
		}
	}

	if blocks < 5 {
		t.Fatalf("found only %d blocks of commands: check that shellBlock still matches the pages", blocks)
	}
}

// hasHeaderVariable reports whether this version of curl supports %header{name}.
func hasHeaderVariable(version string) bool {
	var major, minor int
	if _, err := fmt.Sscanf(version, "curl %d.%d", &major, &minor); err != nil {
		return false
	}
	return major > 7 || major == 7 && minor >= 84
}
