package e2e

import (
	"fmt"
	"maps"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"starling/internal/skiptest"
)

// shellBlock matches a fenced "sh" block, whose commands must run as they are against any cluster.
var shellBlock = regexp.MustCompile("(?s)```sh\n(.*?)```")

// The "sh" blocks in the documentation run against a cluster without errors.
func TestDocumentedCommandsRun(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	blocks := 0
	for page, text := range readShellBlockPages(t, slices.Concat(taskPages, otherShellPages)...) {
		blocks += len(shellBlock.FindAllString(text, -1))
		runShellBlocks(t, c, page)
	}

	if blocks < 5 {
		t.Fatalf("found only %d blocks of commands: check that shellBlock still matches the pages", blocks)
	}
}

// otherShellPages matches the pages besides taskPages whose "sh" blocks must run.
var otherShellPages = []string{"docs/*.md", "docs/reference/*.md", "docs/design/*.md"}

// readShellBlockPages returns the pages that match the patterns and have "sh" blocks.
func readShellBlockPages(t *testing.T, patterns ...string) map[string]string {
	pages := readPages(t, patterns...)
	maps.DeleteFunc(pages, func(_, text string) bool { return !shellBlock.MatchString(text) })
	return pages
}

func runShellBlocks(t *testing.T, c *cluster, page string) {
	if out, err := exec.Command("curl", "--version").Output(); err != nil || !hasHeaderVariable(string(out)) {
		skiptest.Missing(t, "curl 7.84 or later (Debian: apt-get install curl)")
	}

	for _, m := range shellBlock.FindAllStringSubmatch(readPages(t, page)[page], -1) {
		script := strings.ReplaceAll(m[1], "127.0.0.1:4700", fmt.Sprintf("127.0.0.1:%d", c.base+10))
		out, err := exec.Command("bash", "-euo", "pipefail", "-c", script).CombinedOutput()
		if err != nil || strings.Contains(string(out), `"type":"/problems/`) {
			t.Errorf("%s: %v\n%s\nprinted\n%s", page, err, script, out)
		}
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
