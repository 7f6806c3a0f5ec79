package lint

import (
	"go/ast"
	"go/build/constraint"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// targetsFile is the file that the Makefile includes.
const targetsFile = "tools/targets.mk"

// readMakefiles returns the text of the Makefile, followed by the file that it includes.
func readMakefiles(t *testing.T) string {
	t.Helper()
	return read(t, "Makefile") + read(t, targetsFile)
}

// makeVariable returns the value that the Makefile assigns to a variable with :=.
func makeVariable(t *testing.T, name string) string {
	t.Helper()
	_, rest, found := strings.Cut(strings.ReplaceAll(readMakefiles(t), "\\\n", ""), "\n"+name+" := ")
	if !found {
		t.Fatalf("the Makefile does not set %s", name)
	}
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

func TestHelpFitsOneScreen(t *testing.T) {
	help := exec.Command("make", "-s", "-C", root, "help")
	help.Env = append(os.Environ(), "MAKEFLAGS=") // Do not inherit the parent make's job server.
	out, err := help.Output()
	if err != nil {
		t.Fatal(err)
	}

	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	if len(lines) > 23 {
		t.Errorf(
			"make help prints %d lines, and a screen has room for 23 and a prompt: "+
				"make the new target a NAME of check or bench",
			len(lines))
	}

	for _, line := range lines {
		if len(line) > 80 {
			t.Errorf("this line of make help is longer than 80 columns: %s", line)
		}
	}
}

// Documents are checked by TestDocumentation. Comments and messages do not mark their code, so only
// calls with a NAME can be told from prose here.
func TestNamesInSourcesExist(t *testing.T) {
	files := []string{".ci/run", "Makefile", targetsFile}
	for _, s := range sources(t) {
		if s.pkg != "test/lint" {
			files = append(files, s.name)
		}
	}

	makefile := readMakefiles(t)
	for _, name := range files {
		text := read(t, name)
		if !strings.Contains(text, "NAME=") {
			continue
		}

		for _, m := range makeCall.FindAllStringSubmatch(text, -1) {
			if m[2] == "" {
				continue
			}
			for _, bad := range checkTargets(name, "`"+m[0]+"`", makefile) {
				t.Error(bad)
			}
		}
	}
}

// The end-to-end tests run nodes in their own process, so they must use the product's versions of
// all dependencies. A different version also makes the go command compile every package that
// depends on it a second time.
func TestEndToEndTestsUseTheProductsDependencies(t *testing.T) {
	requirement := regexp.MustCompile(`(?m)^(?:\t|require )(\S+) (v\S+)`)
	versions := map[string]string{}
	for _, m := range requirement.FindAllStringSubmatch(read(t, "go.mod"), -1) {
		versions[m[1]] = m[2]
	}

	for _, m := range requirement.FindAllStringSubmatch(read(t, "test/e2e/go.mod"), -1) {
		if want, ok := versions[m[1]]; ok && m[2] != want {
			t.Errorf("test/e2e/go.mod requires %s %s, but go.mod requires %s: use the same version in both",
				m[1], m[2], want)
		}
	}
}

func TestMakeSelectsASupportedGo(t *testing.T) {
	// This go command reports the version FAKE_VERSION, and prints GOTOOLCHAIN instead of building.
	const script = `case "$*" in "env GOVERSION") echo "$FAKE_VERSION" ;; build*) echo "$GOTOOLCHAIN" ;; esac`
	fakeGo := filepath.Join(t.TempDir(), "go")
	if err := os.WriteFile(fakeGo, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}

	for installed, want := range map[string]string{"go1.26.9": "go1.27.", "go1.27.9": "local", "go1.28.0": "go1.27."} {
		build := exec.Command("make", "-s", "-C", root, "build", "GO=sh "+fakeGo)
		build.Env = append(os.Environ(), "MAKEFLAGS=", "GOTOOLCHAIN=local", "FAKE_VERSION="+installed)

		out, err := build.Output()
		if err != nil || !strings.HasPrefix(string(out), want) {
			t.Errorf("with %s, GOTOOLCHAIN is %q (error: %v), want the prefix %q", installed, out, err, want)
		}
	}
}

func TestMakeCoversEveryModule(t *testing.T) {
	var modules []string
	for _, s := range sources(t) {
		if _, err := os.Stat(filepath.Join(root, s.pkg, "go.mod")); err == nil {
			modules = append(modules, s.pkg)
		}
	}

	slices.Sort(modules)
	if want, got := strings.Join(slices.Compact(modules), " "), makeVariable(t, "SUBMODULES"); got != want {
		t.Errorf("SUBMODULES in the Makefile is %q, want %q", got, want)
	}
}

// A test with a build tag that the Makefile does not list would never be vetted.
func TestMakeCoversEveryBuildTag(t *testing.T) {
	known := append(strings.Split(makeVariable(t, "TAGS"), ","), "seeded", "race", "unix", "linux", "darwin", "windows")
	for _, s := range sources(t) {
		if !s.test || len(s.file.Comments) == 0 {
			continue
		}

		expr, err := constraint.Parse(s.file.Comments[0].List[0].Text)
		if err != nil {
			continue // the first comment is not a build constraint
		}

		expr.Eval(func(tag string) bool { // Eval visits every tag
			if !slices.Contains(known, tag) {
				t.Errorf("%s has the build tag %s: add it to TAGS in the Makefile", s.name, tag)
			}
			return true
		})
	}
}

func TestOnlySkiptestSkips(t *testing.T) {
	for _, s := range sources(t) {
		if s.pkg == "internal/skiptest" || localName(s.file, "testing") == "" {
			continue
		}

		ast.Inspect(s.file, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				f, ok := call.Fun.(*ast.SelectorExpr)
				if ok && slices.Contains([]string{"Skip", "Skipf", "SkipNow"}, f.Sel.Name) {
					t.Errorf("%s skips a test: use package internal/skiptest, or a build tag", s.set.Position(n.Pos()))
				}
			}
			return true
		})
	}
}
