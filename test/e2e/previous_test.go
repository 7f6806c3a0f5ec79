//go:build clients

package e2e

import (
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

// upgradeHeading begins the changelog's steps for programs of the previous release. The steps for
// earlier releases must not excuse a new change.
const upgradeHeading = "### Upgrading from the previous release\n"

// hasUpgradeStep reports whether the section upgradeHeading of a changelog has name as a whole word
// in inline code.
func hasUpgradeStep(changelog, name string) bool {
	_, section, _ := strings.Cut(changelog, upgradeHeading)
	section, _, _ = strings.Cut(section, "\n#")
	word := regexp.MustCompile(`[^\w-]` + regexp.QuoteMeta(name) + `[^\w-]`)
	return slices.ContainsFunc(codeSpan.FindAllString(section, -1), word.MatchString)
}

func readChangelog(t *testing.T) string { return readPages(t, "CHANGELOG.md")["CHANGELOG.md"] }

func TestClientsFindOnlyNewUpgradeSteps(t *testing.T) {
	t.Parallel()
	const changelog = "- `New` is added.\n" + upgradeHeading + "- Call `admin.Where` for Get.\n### Earlier\n- `Old`\n"
	for name, want := range map[string]bool{"Where": true, "New": false, "Old": false, "Get": false, "here": false} {
		if got := hasUpgradeStep(changelog, name); got != want {
			t.Errorf("hasUpgradeStep(%q) is %t, want %t", name, got, want)
		}
	}
}

// A recipe or a page that an upgrade step names by its path is replaced by its current version.
func TestClientsRunThePreviousRecipes(t *testing.T) {
	t.Parallel()
	changelog := readChangelog(t)
	oldFiles := readPages(t, previous+"client/recipes/*.sh", previous+"client/recipes/*/*.*", previous+"docs/*/*.md")
	for oldPath := range oldFiles {
		if path := strings.TrimPrefix(oldPath, previous); hasUpgradeStep(changelog, path) {
			noError(t, os.WriteFile(filepath.Join(root, oldPath), []byte(readPages(t, path)[path]), 0o600))
		}
	}

	runRecipes(t, previous)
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

	changelog := readChangelog(t)
	for _, m := range changedSymbol.FindAllStringSubmatch(run("client", "-incompatible", oldAPI), -1) {
		if !hasUpgradeStep(changelog, m[1]) {
			t.Errorf("the Go client has changed, but no upgrade step in CHANGELOG.md mentions `%s`:\n%s", m[1], m[0])
		}
	}
}

func TestClientsKeepThePreviousHTTPAPI(t *testing.T) {
	t.Parallel()
	const path = "server/httpapi/openapi.yaml"
	pages := readPages(t, previous+path, path)

	changelog := readChangelog(t)
	for name, change := range incompatibleChanges(t, pages[previous+path], pages[path]) {
		if !hasUpgradeStep(changelog, name) {
			t.Errorf("%s %s, but no upgrade step in CHANGELOG.md mentions `%s`", path, change, name)
		}
	}
}
