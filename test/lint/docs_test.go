package lint

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"starling/server/catalogue"
)

var (
	link     = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading  = regexp.MustCompile(`(?m)^#+ (.+)$`)
	fence    = regexp.MustCompile("(?s)```.*?```")
	makeCall = regexp.MustCompile(`\bmake ([a-z][a-z0-9-]*)\b(?: NAME=([a-z0-9-]+))?`)
	codeSpan = regexp.MustCompile("(?s)```.*?```|`[^`]+`")
	metric   = regexp.MustCompile("`(starling_[a-z_]+)`")
	function = regexp.MustCompile("\\[`(?:(\\w+)\\.)?(\\w+)`\\]\\(([^)\\s]+\\.go)\\)")
	docPath  = regexp.MustCompile(`\bdocs/[\w/-]+\.md\b`)
	target   = regexp.MustCompile(`(?m)^([a-z0-9.-]+):`)
)

// isIgnoredDir reports whether a directory holds the output of a build, a tool or a running node.
func isIgnoredDir(name string) bool {
	isHidden := strings.HasPrefix(name, ".") && name != "." && name != ".ci"
	return isHidden || slices.Contains([]string{"bin", "dist", "starling-data", "node_modules"}, name)
}

// pages returns the paths of all Markdown files, relative to the root.
func pages(t *testing.T) []string {
	t.Helper()
	var out []string
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && isIgnoredDir(d.Name()):
			return fs.SkipDir
		case strings.HasSuffix(name, ".md"):
			out = append(out, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	return out
}

func read(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// anchor returns the link fragment for a heading.
func anchor(heading string) string {
	var b strings.Builder
	for _, r := range strings.ToLower(heading) {
		switch {
		case r == ' ' || r == '-':
			b.WriteByte('-')
		case r == '_' || 'a' <= r && r <= 'z' || '0' <= r && r <= '9':
			b.WriteRune(r)
		}
	}

	return b.String()
}

// checkLinks reports the broken links of a page. load returns the text of another page or file.
func checkLinks(page, text string, load func(name string) (string, error)) []string {
	var bad []string
	for _, m := range link.FindAllStringSubmatch(fence.ReplaceAllString(text, ""), -1) {
		if strings.Contains(m[1], "://") {
			continue // Tests do not use the network.
		}

		file, part, _ := strings.Cut(m[1], "#")
		there := text
		if file != "" {
			var err error
			if there, err = load(filepath.ToSlash(filepath.Join(filepath.Dir(page), file))); err != nil {
				bad = append(bad, fmt.Sprintf("%s: %s leads nowhere", page, m[1]))
				continue
			}
		}

		var anchors []string
		for _, h := range heading.FindAllStringSubmatch(fence.ReplaceAllString(there, ""), -1) {
			anchors = append(anchors, anchor(h[1]))
		}

		if part != "" && !slices.Contains(anchors, part) {
			bad = append(bad, fmt.Sprintf("%s: %s has no such heading", page, m[1]))
		}
	}

	return bad
}

// checkFunctions reports links of the form "[`Type.Method`](file.go)" whose file lacks the
// function. checkLinks reports missing files.
func checkFunctions(page, text string, load func(name string) (string, error)) []string {
	var bad []string
	for _, m := range function.FindAllStringSubmatch(text, -1) {
		source, err := load(filepath.ToSlash(filepath.Join(filepath.Dir(page), m[3])))
		declared := `(?m)^func ` + m[2] + `[(\[]`
		if m[1] != "" {
			declared = `(?m)^func \((\w+ )?\*?` + m[1] + `\) ` + m[2] + `\(`
		}
		if err == nil && !regexp.MustCompile(declared).MatchString(source) {
			bad = append(bad, fmt.Sprintf("%s: %s has no %s", page, m[3], strings.TrimPrefix(m[1]+"."+m[2], ".")))
		}
	}

	return bad
}

// checkTargets reports the make targets in the code of a page that do not exist, and the values of
// NAME that their target does not accept.
func checkTargets(page, text, makefile string) []string {
	var have []string
	for _, m := range target.FindAllStringSubmatch(makefile, -1) {
		have = append(have, m[1])
	}

	var bad []string
	for _, code := range codeSpan.FindAllString(text, -1) {
		for _, m := range makeCall.FindAllStringSubmatch(code, -1) {
			if !slices.Contains(have, m[1]) {
				bad = append(bad, fmt.Sprintf("%s: there is no make %s", page, m[1]))
			} else if m[2] != "" && !slices.Contains(have, m[1]+"."+m[2]) {
				bad = append(bad, fmt.Sprintf("%s: make %s has no NAME=%s", page, m[1], m[2]))
			}
		}
	}

	return bad
}

// checkMetrics reports the metrics in a page that are not in the catalogue.
func checkMetrics(page, text string, has func(name string) bool) []string {
	var bad []string
	for _, m := range metric.FindAllStringSubmatch(text, -1) {
		if !has(m[1]) {
			bad = append(bad, fmt.Sprintf("%s: there is no metric %s", page, m[1]))
		}
	}
	return bad
}

func TestDocumentedMetrics(t *testing.T) {
	pytestFixtures := []string{ // They only look like metrics.
		"starling_client", "starling_endpoint", "starling_session_client", "starling_session_endpoint",
	}
	has := func(name string) bool {
		m, ok := catalogue.Lookup(name)
		return ok && m.Name == name || slices.Contains(pytestFixtures, name)
	}

	for _, page := range pages(t) {
		for _, bad := range checkMetrics(page, read(t, page), has) {
			t.Error(bad)
		}
	}

	if bad := checkMetrics("README.md", "`starling_no_such_thing`", has); len(bad) != 1 {
		t.Errorf("a metric that is not there: %q", bad)
	}
}

func TestDocumentation(t *testing.T) {
	load := func(name string) (string, error) {
		path := filepath.Join(root, name)
		info, err := os.Stat(path)
		if err != nil || info.IsDir() {
			return "", err
		}
		b, err := os.ReadFile(path)
		return string(b), err
	}

	makefile := readMakefiles(t)
	all := pages(t)
	for _, want := range []string{"README.md", "CONTRIBUTING.md", "docs/architecture.md"} {
		if !slices.Contains(all, want) {
			t.Errorf("%s was not seen", want)
		}
	}

	for _, page := range all {
		text := read(t, page)
		for _, bad := range slices.Concat(
			checkLinks(page, text, load), checkFunctions(page, text, load), checkTargets(page, text, makefile),
		) {
			t.Error(bad)
		}
	}

	for _, want := range []string{"make cluster", "make test"} {
		if !strings.Contains(read(t, "README.md"), want) {
			t.Errorf("README.md does not say %q", want)
		}
	}
}

// Comments, messages, scripts and pages refer to documentation by its path from the repository
// root. Every such path must exist.
func TestMentionedPagesExist(t *testing.T) {
	mentions := 0
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if isIgnoredDir(d.Name()) || d.Name() == "testdata" {
				return fs.SkipDir
			}
			return nil
		}
		if !d.Type().IsRegular() || strings.HasSuffix(name, "_test.go") {
			return nil
		}

		for _, page := range docPath.FindAllString(read(t, name), -1) {
			mentions++
			if _, err := os.Stat(filepath.Join(root, page)); err != nil {
				t.Errorf("%s mentions %s, which does not exist", name, page)
			}
		}

		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if mentions == 0 {
		t.Error("found no mention of any page")
	}
}

func TestREADMEIsShort(t *testing.T) {
	const limit = 750
	if n := len(strings.Fields(read(t, "README.md"))); n > limit {
		t.Errorf("README.md has %d words, want at most %d: move details to the manual", n, limit)
	}
}

// Pages describe the product as it is, so they have no reason to name a commit. Fenced blocks are
// exempt, because the output of commands contains IDs of the same form.
func TestPagesNameNoCommits(t *testing.T) {
	hash := regexp.MustCompile(`\b([0-9a-f]{7,12}|[0-9a-f]{40})\b`)
	for _, page := range pages(t) {
		for _, word := range hash.FindAllString(fence.ReplaceAllString(read(t, page), ""), -1) {
			if strings.ContainsAny(word, "abcdef") && strings.ContainsAny(word, "0123456789") {
				t.Errorf("%s mentions %s, which looks like the hash of a commit", page, word)
			}
		}
	}
}

func TestCheckLinks(t *testing.T) {
	load := func(name string) (string, error) {
		if name == "docs/b.md" {
			return "# Two Words, `one` more-dash\n```sh\n# not a heading\n```\n", nil
		}
		return "", os.ErrNotExist
	}

	for text, want := range map[string]string{
		"[b](b.md)":                            "",
		"[b](b.md#two-words-one-more-dash)":    "",
		"[b](b.md#not-a-heading)":              "no such heading",
		"[c](c.md)":                            "leads nowhere",
		"[here](#here)\n## Here":               "",
		"[there](#there)\n## Here":             "no such heading",
		"[out](https://example.com/x)":         "",
		"```go\nm[k](nothing)\n```":            "",
		"[b](../docs/b.md) [d](../README.md#)": "leads nowhere",
	} {
		got := strings.Join(checkLinks("docs/a.md", text, load), "\n")
		if !strings.Contains(got, want) || (want == "") != (got == "") {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestCheckFunctions(t *testing.T) {
	load := func(string) (string, error) {
		return "func (s *Store) Get(k int) {}\nfunc (Key) Len() int {}\nfunc Open() {}\n", nil
	}

	for text, want := range map[string]string{
		"[`Store.Get`](a.go) [`Key.Len`](a.go) [`Open`](a.go)": "",
		"[`Store.Put`](a.go)": "a.go has no Store.Put",
		"[`Key.Get`](a.go)":   "a.go has no Key.Get",
		"[`Get`](a.go)":       "a.go has no Get",
		"[Get](a.go)":         "",
	} {
		got := strings.Join(checkFunctions("README.md", text, load), "\n")
		if !strings.Contains(got, want) || (want == "") != (got == "") {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestCheckTargets(t *testing.T) {
	makefile := ".PHONY: test\ntest: ## all\n\tgo test ./...\nbench:\nbench.etcd: ## etcd\n"
	for text, want := range map[string]string{
		"`make test`":                       "",
		"`make bench NAME=etcd`":            "",
		"`make bench NAME=nope`":            "make bench has no NAME=nope",
		"`make test NAME=etcd`":             "make test has no NAME=etcd",
		"these make sense":                  "",
		"```sh\nmake test\nmake nope\n```":  "no make nope",
		"run `make nothing` and make tests": "no make nothing",
	} {
		got := strings.Join(checkTargets("README.md", text, makefile), "\n")
		if !strings.Contains(got, want) || (want == "") != (got == "") {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
