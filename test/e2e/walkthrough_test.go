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
		switch language, text := m[2], m[3]; language {
		case "sh path", "bash":
			steps = append(steps, step{script: text})
		case "console":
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
	"README.md":                     {"Try next:"},
	"docs/start/getting-started.md": nil,

	"docs/build/buckets.md":      nil,
	"docs/build/changes.md":      {"304\n", "404\n", "exit code 7"},
	"docs/build/conditions.md":   {"204\n412\n"},
	"docs/build/indexes.md":      nil,
	"docs/build/keys.md":         nil,
	"docs/build/maps.md":         nil,
	"docs/build/redis.md":        {"(integer) 42", "(integer) 1", "(integer) 99"},
	"docs/build/transactions.md": nil,

	"docs/operate/backup.md":     nil,
	"docs/operate/disks.md":      nil,
	"docs/operate/import.md":     {"exit code 5"},
	"docs/operate/links.md":      nil,
	"docs/operate/membership.md": {"red", "green", "n2 may be stopped"},
	"docs/operate/monitoring.md": {"no fault found", "converged", "starling-diag/"},
	"docs/operate/security.md":   nil,
	"docs/operate/tracing.md":    {`"sync"`},
}

// Each page's commands run in order in one shell, on free ports, and print what the page shows.
func TestWalkthroughs(t *testing.T) {
	t.Parallel()
	for page, prints := range walkthroughs {
		t.Run(filepath.Base(page), func(t *testing.T) {
			t.Parallel()
			out := runSteps(t, page, parseSteps(runnableText(t, page)))
			for _, want := range prints {
				if !strings.Contains(out, want) {
					t.Errorf("the commands do not print %q:\n%s", want, tail([]byte(out), 8000))
				}
			}
		})
	}
}

// runSteps runs the steps of a page, checks their output, and returns all of it.
func runSteps(t *testing.T, page string, steps []step) string {
	t.Helper()
	if _, err := exec.LookPath("redis-cli"); err != nil && filepath.Base(page) == "redis.md" {
		skiptest.Missing(t, "redis-cli (Debian: apt-get install redis-tools)")
	}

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
	// checkPrerequisites matches the prerequisites of a "make check" test.
	checkPrerequisites = regexp.MustCompile(`(?m)^check\.[a-z-]+:(.*?)##`)
)

// Each command and flag that a task page mentions, even in passing, is run by a test or by .ci/run,
// unless exemptions lists it.
func TestMentionedCommandsAreRun(t *testing.T) {
	skiptest.InShortMode(t, "it only searches text, which is slow under the race detector")
	t.Parallel()
	executed := executedLines(t)
	for page := range readPages(t, taskPages...) {
		text := runnableText(t, page)
		if _, isRun := walkthroughs[page]; !isRun && len(parseSteps(text)) > 0 {
			t.Errorf("%s has commands that can run here, but is not listed in walkthroughs", page)
		}
		whole := readPages(t, page)[page]
		if strings.Count(whole, "```") != 2*len(fencedBlock.FindAllString(whole, -1)) {
			t.Errorf("%s has a code block that no test can find: put a blank line before it, and do not indent it",
				page)
		}

		for _, command := range mentionedCommands(text) {
			want := essentialWords(command)
			if !slices.ContainsFunc(executed, func(line string) bool { return containsWords(line, want) }) {
				t.Errorf("%s mentions %q, but no test runs it", page, command)
			}
		}
	}
}

// taskPages matches the pages whose commands must run on this machine.
var taskPages = []string{"README.md", "docs/start/*.md", "docs/build/*.md", "docs/operate/*.md"}

// mentionedCommands returns the commands that a page mentions. In code blocks it finds only
// starling commands, because other tests run the shell blocks whole.
func mentionedCommands(page string) (commands []string) {
	for _, block := range pageBlock.FindAllString(page, -1) {
		if strings.HasPrefix(block, "```") {
			for _, m := range starlingCommand.FindAllStringSubmatch(block, -1) {
				commands = append(commands, m[1])
			}
			continue
		}

		for _, span := range codeSpan.FindAllStringSubmatch(block, -1) {
			if m := commandLike.FindStringSubmatch(span[1]); m != nil {
				commands = append(commands, m[1])
			}
		}
	}

	return commands
}

// executedLines returns the lines of shell script and Go code with which the walkthroughs, the
// tests on real processes and .ci/run execute commands.
func executedLines(t *testing.T) (lines []string) {
	t.Helper()
	for page := range walkthroughs {
		for _, s := range parseSteps(runnableText(t, page)) {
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
