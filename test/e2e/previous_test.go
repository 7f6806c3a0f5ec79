//go:build clients

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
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

// previousGuide returns the path at which the previous release has a guide.
func previousGuide(page string) string { return previous + "docs/how-to/" + filepath.Base(page) }

// markedBlock matches a code block that the previous release's docs mark as impossible to run here,
// with the paragraph before it.
var markedBlock = regexp.MustCompile(
	`needs?\s+other\s+(?:machines|programs)(?:.*\n)(?:.+\n)*\n` + "```(?s:.*?)\n```\n")

// upgradeHeading begins the changelog's steps for programs of the previous release. The steps for
// earlier releases must not excuse a new change.
const upgradeHeading = "### Upgrading from the previous release\n"

// upgradeCode returns the inline code in the section upgradeHeading of a changelog.
func upgradeCode(changelog string) []string {
	_, section, _ := strings.Cut(changelog, upgradeHeading)
	section, _, _ = strings.Cut(section, "\n#")
	return codeSpan.FindAllString(section, -1)
}

// hasUpgradeStep reports whether an upgrade step has name as a whole word in inline code.
func hasUpgradeStep(changelog, name string) bool {
	word := regexp.MustCompile(`[^\w-]` + regexp.QuoteMeta(name) + `[^\w-]`)
	return slices.ContainsFunc(upgradeCode(changelog), word.MatchString)
}

// isExcused reports whether an upgrade step names a file of the previous release. The whole path
// must match, so that a step for client/python/README.md does not excuse README.md.
func isExcused(changelog, oldPath string) bool {
	return slices.Contains(upgradeCode(changelog), "`"+currentPath(oldPath)+"`")
}

// currentPath returns today's path of a file of the previous release.
func currentPath(oldPath string) string {
	name := strings.TrimPrefix(oldPath, previous)
	for _, part := range []string{"/start/", "/build/", "/operate/"} {
		moved := strings.Replace(name, "/how-to/", part, 1)
		if _, err := os.Stat(filepath.Join(root, moved)); err == nil {
			return moved
		}
	}
	return name
}

// readCurrent returns today's version of a file of the previous release, or "" if it was removed.
func readCurrent(oldPath string) string {
	text, _ := os.ReadFile(filepath.Join(root, currentPath(oldPath)))
	return string(text)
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

func TestClientsExcuseOnlyWholePaths(t *testing.T) {
	t.Parallel()
	const changelog = upgradeHeading + "- See `docs/README.md`.\n### Earlier\n- `docs/old.md`\n"
	for path, want := range map[string]bool{"docs/README.md": true, "README.md": false, "docs/old.md": false} {
		if got := isExcused(changelog, previous+path); got != want {
			t.Errorf("isExcused(%q) is %t, want %t", path, got, want)
		}
	}
}

// A recipe or a page that an upgrade step names by its path is replaced by its current version.
func TestClientsRunThePreviousRecipes(t *testing.T) {
	t.Parallel()
	changelog := readChangelog(t)
	oldFiles := readPages(t, previous+"client/recipes/*.sh", previous+"client/recipes/*/*.*", previous+"docs/*/*.md")
	for oldPath := range oldFiles {
		if isExcused(changelog, oldPath) {
			noError(t, os.WriteFile(filepath.Join(root, oldPath), []byte(readCurrent(oldPath)), 0o600))
		}
	}

	runRecipes(t, previous)
}

// Other tests of .ci/run run today's pages. This test therefore omits a page that has not changed,
// and a page that an upgrade step names by its path.
func TestClientsRunThePreviousGuides(t *testing.T) {
	t.Parallel()
	changelog := readChangelog(t)
	runIfChanged := func(page string, run func(t *testing.T, page string)) {
		if readPages(t, page)[page] == readCurrent(page) || isExcused(changelog, page) {
			return
		}

		t.Run(filepath.Base(page), func(t *testing.T) {
			t.Parallel()
			t.Logf("If an intended change breaks this page, an upgrade step in CHANGELOG.md must mention `%s`.",
				currentPath(page))
			run(t, page)
		})
	}

	// A walkthrough is slow, so it does not run if one of today's has all its steps, in order.
	oldPages := readPages(t, previous+"README.md", previous+"docs/getting-started.md", previousGuide("*.md"))
	delete(oldPages, previousGuide("containers.md")) // It needs Docker.
	for page, text := range oldPages {
		if steps := parseSteps(markedBlock.ReplaceAllString(text, "\n")); !isRunToday(t, steps) {
			runIfChanged(page, func(t *testing.T, page string) { runSteps(t, page, steps) })
		}
	}
	for page := range readShellBlockPages(t, previous+"docs/how-to/*.md", previous+"docs/reference/*.md") {
		runIfChanged(page, func(t *testing.T, page string) { runShellBlocks(t, sharedCluster(t), page) })
	}

	runIfChanged(previousGuide(goGuide), func(t *testing.T, page string) {
		upgradeGoDirective(t, changelog, page)
		runGoGuide(t, page)
	})
	runIfChanged(previousGuide(testingGuide), runFixtureSuites)
	runIfChanged(previousGuide(movingInGuide), runRedisDump)
	runIfChanged(previousGuide(labGuide), runLabGuide)
}

// isRunToday reports whether steps are a subsequence of one of today's walkthroughs.
func isRunToday(t *testing.T, steps []step) bool {
	for page := range walkthroughs {
		rest := steps
		for _, s := range parseSteps(runnableText(t, page)) {
			if len(rest) > 0 && reflect.DeepEqual(s, rest[0]) {
				rest = rest[1:]
			}
		}
		if len(rest) == 0 {
			return true
		}
	}
	return false
}

// goDirective matches the line of a go.mod file that sets the version of Go.
var goDirective = regexp.MustCompile(`(?m)^go (1\.[\d.]+)$`)

// upgradeGoDirective follows the upgrade step "go get go@VERSION" in the go.mod file of a page, if
// the changelog has that step. Otherwise a new version of Go would need the whole page excused.
func upgradeGoDirective(t *testing.T, changelog, page string) {
	current := goDirective.FindStringSubmatch(readCurrent(previous + "client/go.mod"))
	if hasUpgradeStep(changelog, "go@"+current[1]) {
		text := goDirective.ReplaceAllString(readPages(t, page)[page], current[0])
		noError(t, os.WriteFile(filepath.Join(root, page), []byte(text), 0o600))
	}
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
