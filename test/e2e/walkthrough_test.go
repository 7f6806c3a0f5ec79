package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"

	"starling/internal/skiptest"
)

var (
	// cannotRunHere matches the phrases that mark commands as impossible to run in a test. A phrase
	// covers its own paragraph, and a code block, list or table that directly follows the
	// paragraph.
	cannotRunHere = regexp.MustCompile(`needs?\s+other\s+(machines|programs)`)
	// fencedBlock matches a code block and captures the paragraph before it, its language and its
	// text.
	fencedBlock = regexp.MustCompile("(?m)((?:^[^`\n].*\n|^`[^`].*\n)*)\n```(.*)\n((?s:.*?))^```")
	// port matches the ports of local nodes in the pages: 4710 and up.
	port = regexp.MustCompile(`\b47([1-8])([0-3])\b`)
	// volatile matches the words that differ between runs, such as IDs, node names and counts.
	volatile = regexp.MustCompile(`\S*\d\S*`)
	// notExecuted matches a line of shell script or Go code that is a comment or a test's message.
	notExecuted = regexp.MustCompile(`^\s*(#|//|t\.(Log|Error|Fatal))`)
	// lowercaseWord matches a subcommand, but not a placeholder or a path.
	lowercaseWord = regexp.MustCompile(`^[a-z-]+$`)
)

// A step is a piece of shell script from a page, and the output lines that the page shows for it.
type step struct {
	script string
	output []string
}

// parseSteps returns the commands of a page in order. A "sh path" or "bash" block is one step. In a
// "console" block, each "$ " line is a step and is followed by its output, in which "..." stands
// for omitted lines. Plain "sh" blocks are left to TestDocumentedCommandsRun.
func parseSteps(page string) []step {
	var steps []step
	for _, m := range fencedBlock.FindAllStringSubmatch(page, -1) {
		intro, language, text := m[1], m[2], m[3]
		switch {
		case cannotRunHere.MatchString(intro):
		case language == "sh path" || language == "bash":
			steps = append(steps, step{script: text})
		case language == "console":
			for line := range strings.Lines(text) {
				if command, ok := strings.CutPrefix(line, "$ "); ok {
					steps = append(steps, step{script: command})
				} else if line != "...\n" {
					last := &steps[len(steps)-1]
					last.output = append(last.output, line)
				}
			}
		}
	}

	return steps
}

// shouldFail reports whether the page shows the step ending in an error.
func (s step) shouldFail() bool {
	return len(s.output) > 0 && strings.HasPrefix(s.output[len(s.output)-1], "starling: ")
}

// normalize masks the volatile words in output and collapses white space.
func normalize(output string) string {
	return strings.Join(strings.Fields(volatile.ReplaceAllString(output, "#")), " ")
}

// walkthroughs lists the pages whose commands are run, each with text that the commands must print.
var walkthroughs = map[string][]string{
	"README.md":                 {"Try next:"},
	"docs/getting-started.md":   nil,
	"docs/how-to/backup.md":     nil,
	"docs/how-to/buckets.md":    nil,
	"docs/how-to/changes.md":    {"exit code 7"},
	"docs/how-to/conditions.md": nil,
	"docs/how-to/import.md":     {"exit code 5"},
	"docs/how-to/indexes.md":    nil,
	"docs/how-to/links.md":      nil,
	"docs/how-to/maps.md":       nil,
	"docs/how-to/watch.md":      {"304\n", "404\n"},
	"docs/how-to/redis.md":      {"(integer) 42", "(integer) 1", "(integer) 99"},
	"docs/how-to/tracing.md":    {`"sync"`},
	"docs/how-to/security.md":   nil,
	"docs/how-to/operations.md": {"red", "green", "no fault found", "converged", "n2 may be stopped", "starling-diag/"},

	"docs/how-to/transactions.md": nil,
}

// Each page's commands run in order in one shell, on free ports, and print what the page shows.
func TestWalkthroughs(t *testing.T) {
	t.Parallel()
	for page, prints := range walkthroughs {
		t.Run(filepath.Base(page), func(t *testing.T) {
			t.Parallel()
			out := runPage(t, page)
			for _, want := range prints {
				if !strings.Contains(out, want) {
					t.Errorf("the commands do not print %q:\n%s", want, tail([]byte(out), 8000))
				}
			}
		})
	}
}

// runPage runs the steps of a page, checks their output, and returns all of it.
func runPage(t *testing.T, page string) string {
	t.Helper()
	if _, err := exec.LookPath("redis-cli"); err != nil && filepath.Base(page) == "redis.md" {
		skiptest.Missing(t, "redis-cli (Debian: apt-get install redis-tools)")
	}

	steps := parseSteps(readPages(t, page)[page])
	if len(steps) < 5 {
		t.Fatalf("found only %d steps", len(steps))
	}

	base := freeBase(t)
	repo, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}

	// The working directory looks like a checkout in which the binary is already built.
	dir := t.TempDir()
	for _, name := range []string{"Makefile", "bin", "deploy", "tools"} {
		if err := os.Symlink(filepath.Join(repo, name), filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}

	const separator = "--- next step ---"
	script := `trap 'code=$?; kill -9 $(jobs -p) 2>/dev/null || true; wait || true; "$STARLING_HOME/deploy/local/cluster.sh" down; exit $code' EXIT
make() { command make -o build "$@"; }
`

	for _, s := range steps {
		command := port.ReplaceAllStringFunc(s.script, func(p string) string {
			n, _ := strconv.Atoi(p) // the pattern matches only digits
			return strconv.Itoa(base + n - 4700)
		})
		if s.shouldFail() {
			command = "if " + command + "then exit 1; fi\n"
		}
		script += "echo '" + separator + "'\n" + command
	}

	cmd := exec.CommandContext(t.Context(), "timeout", "300", "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(append(os.Environ(), smallClusterEnv...),
		"STARLING_HOME="+dir, fmt.Sprintf("STARLING_PORT_BASE=%d", base),
		"PATH="+filepath.Join(repo, "bin")+string(os.PathListSeparator)+os.Getenv("PATH"))

	out, err := cmd.CombinedOutput()
	outputs := strings.Split(string(out), separator+"\n")[1:]
	if err != nil {
		logs, _ := filepath.Glob(filepath.Join(dir, "*", "*.log"))
		for _, f := range logs {
			log, _ := os.ReadFile(f)
			t.Logf("%s:\n%s", f, tail(log, 1000))
		}
		t.Fatalf("%v in\n%s\n%s", err, steps[max(len(outputs)-1, 0)].script, tail(out, 3000))
	}

	for i, s := range steps {
		if strings.Contains(outputs[i], `"type":"/problems/`) {
			t.Errorf("%sreturned an error:\n%s", s.script, outputs[i])
		}
		for _, line := range s.output {
			if !strings.Contains(normalize(outputs[i]), normalize(line)) {
				t.Errorf("%sdoes not print %q:\n%s", s.script, line, outputs[i])
			}
		}
	}

	return string(out)
}

var (
	// starlingCommand matches a starling command in a page's text or code blocks.
	starlingCommand = regexp.MustCompile("(?m)(?:^|[`$&|] *| {2})(?:bin/)?(starling [a-z][^`#&|\n]*)")
	// codeSpan matches inline code.
	codeSpan = regexp.MustCompile("`([^`]+)`")
	// commandLike matches inline code that looks like a command: a flag, or a word or path with
	// arguments. It has no list of programs, so that a new program cannot be overlooked. Output and
	// other text of this form belongs in quotation marks.
	commandLike = regexp.MustCompile(`(?s)^(?:[A-Z_]+=\S* )*(?:bin/)?(--.*|[a-z.][\w./-]*\s.*)`)
	// pageBlock matches a whole code block, or else a paragraph, list or table.
	pageBlock = regexp.MustCompile("(?m)^```(?s:.*?)^```|(?:^.+\n)+")
	// listOrTable matches the start of a list or table.
	listOrTable = regexp.MustCompile(`^(- |1\. |\|)`)
	// checkPrerequisites matches the prerequisites of a "make check" test.
	checkPrerequisites = regexp.MustCompile(`(?m)^check\.[a-z-]+:(.*?)##`)
)

// Each command and flag that a task page mentions, even in passing, is run by a test or by .ci/run,
// unless it is marked as needing other machines or programs.
func TestMentionedCommandsAreRun(t *testing.T) {
	skiptest.InShortMode(t, "it only searches text, which is slow under the race detector")
	t.Parallel()
	executed := executedLines(t)
	for page, text := range readTaskPages(t, "") {
		if _, isRun := walkthroughs[page]; !isRun && len(parseSteps(text)) > 0 {
			t.Errorf("%s has commands that can run here, but is not listed in walkthroughs", page)
		}
		if fences, blocks := strings.Count(text, "```"), len(fencedBlock.FindAllString(text, -1)); fences != 2*blocks {
			t.Errorf("%s has a code block that no test can find: put a blank line before it, and do not indent it",
				page)
		}

		for _, command := range unmarkedCommands(text) {
			want := essentialWords(command)
			if !slices.ContainsFunc(executed, func(line string) bool { return containsWords(line, want) }) {
				t.Errorf("%s mentions %q, but no test runs it", page, command)
			}
		}
	}
}

// readTaskPages returns the pages of a tree whose commands must run on this machine. The tree is a
// path in the repository that ends in a slash, or empty for the repository itself.
func readTaskPages(t *testing.T, tree string) map[string]string {
	pages := readPages(t, tree+"README.md", tree+"docs/getting-started.md", tree+"docs/how-to/*.md")

	// All commands of this page need Docker. TestImageGuide in test/deploy runs them.
	delete(pages, tree+"docs/how-to/containers.md")
	return pages
}

func TestUnmarkedCommands(t *testing.T) {
	t.Parallel()
	page := strings.ReplaceAll(`Run ~make a~ or ~X=1 ./b.sh up~ with ~--c~, and set ~d: 1~ in ~e.yaml~.

This needs
other machines, like ~helm install~:

~~~console
$ starling marked

$ starling marked too
~~~

The marker does not reach ~starling f~.

These need other programs:

- ~kubectl drain~

~~~text
starling g
~~~
`, "~", "`")

	want := []string{"make a", "./b.sh up", "--c", "starling f", "starling g"}
	if got := unmarkedCommands(page); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// unmarkedCommands returns the commands that a page mentions outside the reach of cannotRunHere.
// In code blocks it finds only starling commands, because other tests run the shell blocks whole.
func unmarkedCommands(page string) (commands []string) {
	previous := ""
	for _, block := range pageBlock.FindAllString(page, -1) {
		isCode := strings.HasPrefix(block, "```")
		switch {
		case cannotRunHere.MatchString(block):
		case cannotRunHere.MatchString(previous) && (isCode || listOrTable.MatchString(block)):
		case isCode:
			for _, m := range starlingCommand.FindAllStringSubmatch(block, -1) {
				commands = append(commands, m[1])
			}
		default:
			for _, span := range codeSpan.FindAllStringSubmatch(block, -1) {
				if m := commandLike.FindStringSubmatch(span[1]); m != nil {
					commands = append(commands, m[1])
				}
			}
		}
		previous = block
	}

	return commands
}

// executedLines returns the lines of shell script and Go code with which the walkthroughs, the
// tests on real processes and .ci/run execute commands.
func executedLines(t *testing.T) (lines []string) {
	t.Helper()
	for page := range walkthroughs {
		for _, s := range parseSteps(readPages(t, page)[page]) {
			lines = append(lines, strings.FieldsFunc(s.script, func(r rune) bool { return r == ';' || r == '\n' })...)
		}
	}

	// Spell out the programs that two helpers run: step in .ci/run, and cluster.run in this
	// package.
	expandHelpers := strings.NewReplacer(
		") step ", "\nmake ",
		"\n    step ", "\nmake ",
		"c.run(", " deploy/local/cluster.sh ",
	)
	for _, text := range readPages(t, ".ci/run", "test/e2e/testdata/script/*.txtar",
		"test/e2e/go_test.go", "test/e2e/lab_test.go",
		"test/e2e/lost_test.go", "test/e2e/restore_test.go", "test/e2e/tour_test.go", "test/deploy/*_test.go") {
		lines = slices.AppendSeq(lines, strings.Lines(expandHelpers.Replace(text)))
	}

	const targets = "tools/targets.mk"
	for _, m := range checkPrerequisites.FindAllStringSubmatch(readPages(t, targets)[targets], -1) {
		lines = append(lines, "make "+m[1])
	}

	return slices.DeleteFunc(lines, notExecuted.MatchString)
}

// readPages returns the contents of the files that match the patterns, by their paths in the
// repository.
func readPages(t *testing.T, patterns ...string) map[string]string {
	t.Helper()
	pages := map[string]string{}
	for _, pattern := range patterns {
		paths, err := fs.Glob(os.DirFS(root), pattern)
		if err != nil || len(paths) == 0 {
			t.Fatalf("no files match %s: %v", pattern, err)
		}
		for _, path := range paths {
			text, err := os.ReadFile(filepath.Join(root, path))
			noError(t, err)
			pages[path] = string(text)
		}
	}

	return pages
}

// containsWords reports whether a line of shell script or Go code contains all the given words.
func containsWords(line string, words []string) bool {
	fields := strings.FieldsFunc(line, func(r rune) bool {
		return unicode.IsSpace(r) || strings.ContainsRune(`"(),=`, r)
	})
	return !slices.ContainsFunc(words, func(w string) bool { return !slices.Contains(fields, w) })
}

// essentialWords returns the words of a command line that a test must also use: the program, its
// subcommands, its flags, its make variables and the source format of an import. It omits the
// program starling, which tests run through helpers.
func essentialWords(command string) (words []string) {
	takesWord := []string{
		"backup", "bucket", "cert", "cluster", "config", "hints", "lab",
		"lease", "link", "repair", "scrub", "token", "user", "--from",
	}

	fields := strings.Fields(command)
	previous := ""
	for i, field := range fields {
		word, _, _ := strings.Cut(field, "=")
		switch {
		case i == 0 && word == "starling":
		case fields[0] == "make":
			words = append(words, strings.Split(field, "=")...)
		case i == 0, strings.HasPrefix(word, "--"), strings.HasPrefix(word, "-") && fields[0] != "starling",
			lowercaseWord.MatchString(word) &&
				(slices.Contains(takesWord, previous) || i == 1 && !strings.HasPrefix(previous, "-")):
			words = append(words, word)
		}
		previous = word
	}

	return words
}
