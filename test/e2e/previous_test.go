//go:build clients

package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The tests in this file check that a program that follows the docs of the previous release keeps
// working, unless the changelog gives it an upgrade step.

// previous is where `make test-clients` has put the client and the docs of the previous release,
// relative to the repository.
const previous = "bin/.previous/"

const apidiff = "golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f"

// upgradeSteps holds the inline code of the lines that the changelog has gained since a release.
type upgradeSteps string

func newUpgradeSteps(oldChangelog, changelog string) upgradeSteps {
	old := strings.Split(oldChangelog, "\n")
	added := slices.DeleteFunc(strings.Split(changelog, "\n"), func(line string) bool {
		return slices.Contains(old, line)
	})
	return upgradeSteps(strings.Join(codeSpan.FindAllString(strings.Join(added, "\n"), -1), ""))
}

func readUpgradeSteps(t *testing.T) upgradeSteps {
	pages := readPages(t, previous+"CHANGELOG.md", "CHANGELOG.md")
	return newUpgradeSteps(pages[previous+"CHANGELOG.md"], pages["CHANGELOG.md"])
}

// mention reports whether the steps contain name as a whole word.
func (s upgradeSteps) mention(name string) bool {
	return regexp.MustCompile(`[^\w-]` + regexp.QuoteMeta(name) + `[^\w-]`).MatchString(string(s))
}

func TestClientsFindOnlyNewUpgradeSteps(t *testing.T) {
	t.Parallel()
	steps := newUpgradeSteps("- `Old` is gone.\n", "- Call `admin.Where` for Get.\n- `Old` is gone.\n")
	for name, want := range map[string]bool{"Where": true, "Old": false, "Get": false, "here": false} {
		if got := steps.mention(name); got != want {
			t.Errorf("mention(%q) is %t, want %t", name, got, want)
		}
	}
}

// A recipe or a page that an upgrade step names by its path is replaced by its current version.
func TestClientsRunThePreviousRecipes(t *testing.T) {
	t.Parallel()
	steps := readUpgradeSteps(t)
	tree := previous + "upgraded/"
	noError(t, os.RemoveAll(filepath.Join(root, tree)))

	old := os.DirFS(filepath.Join(root, previous))
	for _, dir := range []string{"client/recipes", "docs"} {
		noError(t, os.CopyFS(filepath.Join(root, tree, dir), os.DirFS(filepath.Join(root, previous, dir))))
		noError(t, fs.WalkDir(old, dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() || !steps.mention(path) {
				return err
			}
			return os.WriteFile(filepath.Join(root, tree, path), []byte(readPages(t, path)[path]), 0o600)
		}))
	}

	library, err := filepath.Abs(filepath.Join(root, "client"))
	noError(t, err)
	module := fmt.Sprintf("module recipes\ngo 1.27.0\nrequire starling/client v0.0.0\nreplace starling/client => %q\n",
		library)
	noError(t, os.WriteFile(filepath.Join(root, tree, "client/recipes/go.mod"), []byte(module), 0o600))

	runRecipes(t, tree)
}

// changedSymbol matches the last name of a symbol in a line of apidiff, such as
// "- ./admin.(*Client).Where: removed".
var changedSymbol = regexp.MustCompile(`(?m)^- .*?(\w+): .*$`)

func TestClientsKeepThePreviousGoAPI(t *testing.T) {
	t.Parallel()
	run := func(dir string, args ...string) string {
		cmd := exec.Command("go", slices.Concat([]string{"run", apidiff, "-m"}, args, []string{"starling/client"})...)
		cmd.Dir, cmd.Stderr = filepath.Join(root, dir), t.Output()
		out, err := cmd.Output()
		noError(t, err)
		return string(out)
	}

	oldAPI := filepath.Join(t.TempDir(), "api")
	run(previous+"client", "-w", oldAPI)

	steps := readUpgradeSteps(t)
	for _, m := range changedSymbol.FindAllStringSubmatch(run("client", "-incompatible", oldAPI), -1) {
		if !steps.mention(m[1]) {
			t.Errorf("the Go client has changed, but no upgrade step in CHANGELOG.md mentions `%s`:\n%s", m[1], m[0])
		}
	}
}

func TestClientsKeepThePreviousHTTPAPI(t *testing.T) {
	t.Parallel()
	const path = "server/httpapi/openapi.yaml"
	pages := readPages(t, previous+path, path)

	steps := readUpgradeSteps(t)
	for name, change := range incompatibleChanges(t, pages[previous+path], pages[path]) {
		if !steps.mention(name) {
			t.Errorf("%s %s, but no upgrade step in CHANGELOG.md mentions `%s`", path, change, name)
		}
	}
}
