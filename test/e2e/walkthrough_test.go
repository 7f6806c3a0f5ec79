package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"starling/internal/skiptest"
)

// These phrases mark a block that cannot run here. One must appear in the paragraph before the block.
const (
	otherMachines = "needs other machines"
	otherPrograms = "needs other programs"
)

var (
	// fencedBlock matches a code block and captures the paragraph before it, its language and its text.
	fencedBlock = regexp.MustCompile("(?m)((?:^[^`\n].*\n|^`[^`].*\n)*)\n```(.*)\n((?s:.*?))^```")
	// port matches the ports of local nodes in the pages: 4710 and up.
	port = regexp.MustCompile(`\b47([1-8])([0-3])\b`)
	// volatile matches the words that differ between runs, such as IDs, node names and counts.
	volatile = regexp.MustCompile(`\S*\d\S*`)
)

// A step is a piece of shell script from a page, and the output lines that the page shows for it.
type step struct {
	script string
	output []string
}

// parseSteps returns the commands of a page in order. A "sh path" or "bash" block is one step. In a
// "console" block, each "$ " line is a step and is followed by its output, in which "..." stands for
// omitted lines. Plain "sh" blocks are left to TestDocumentedCommandsRun.
func parseSteps(page string) []step {
	var steps []step
	for _, m := range fencedBlock.FindAllStringSubmatch(page, -1) {
		intro, language, text := strings.Join(strings.Fields(m[1]), " "), m[2], m[3]
		switch {
		case strings.Contains(intro, otherMachines), strings.Contains(intro, otherPrograms):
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

// Each page's commands run in order in one shell, on free ports, and print what the page shows.
func TestWalkthroughs(t *testing.T) {
	t.Parallel()
	for page, prints := range map[string][]string{
		"README.md":                 {"Try next:"},
		"docs/getting-started.md":   nil,
		"docs/how-to/backup.md":     nil,
		"docs/how-to/buckets.md":    nil,
		"docs/how-to/redis.md":      {"(integer) 42"},
		"docs/how-to/tracing.md":    {`"sync"`},
		"docs/how-to/security.md":   nil,
		"docs/how-to/operations.md": {"red", "green", "no fault found", "converged", "n2 may be stopped", "starling-diag/"},
	} {
		t.Run(filepath.Base(page), func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath("redis-cli"); err != nil && page == "docs/how-to/redis.md" {
				skiptest.Missing(t, "redis-cli (Debian: apt-get install redis-tools)")
			}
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
	text, err := os.ReadFile(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	steps := parseSteps(string(text))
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
	for _, name := range []string{"Makefile", "bin", "deploy"} {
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
	cmd.Env = append(append(os.Environ(), modest...), "STARLING_HOME="+dir, fmt.Sprintf("STARLING_PORT_BASE=%d", base),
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

// mention matches a starling command, or a flag on its own, in a page's text or code blocks.
var mention = regexp.MustCompile("(?m)`(--[^`]*)`|(?:^|[`$&|] *| {2})starling ([a-z][^`#&|\n]*)")

// Each command and flag that these pages mention, even in passing, is run by a walkthrough or a script.
func TestMentionedCommandsAreRun(t *testing.T) {
	t.Parallel()
	read := func(path string) string {
		text, err := os.ReadFile(filepath.Join(root, path))
		noError(t, err)
		return string(text)
	}
	run := read("test/e2e/testdata/script/moving-in.txtar")
	for _, page := range []string{"buckets", "backup", "operations"} {
		for _, s := range parseSteps(read("docs/how-to/" + page + ".md")) {
			run += s.script
		}
	}
	for _, page := range []string{"buckets", "moving-in"} {
		for _, m := range mention.FindAllStringSubmatch(read("docs/how-to/"+page+".md"), -1) {
			words := essentialWords(m[1] + m[2])
			isRun := slices.ContainsFunc(strings.Split(strings.ReplaceAll(run, ";", "\n"), "\n"), func(line string) bool {
				return !slices.ContainsFunc(words, func(w string) bool { return !slices.Contains(strings.Fields(line), w) })
			})
			if !isRun && !slices.Contains(words, "riak") { // Riak needs other machines
				t.Errorf("%s.md mentions %q, but no test runs it", page, m[1]+m[2])
			}
		}
	}
}

// essentialWords returns the subcommands, the flags and the source format of a command line.
func essentialWords(command string) (words []string) {
	previous := "starling"
	for word := range strings.FieldsSeq(command) {
		if strings.HasPrefix(word, "--") || word != "…" && slices.Contains([]string{"starling", "bucket", "cluster", "--from"}, previous) {
			words = append(words, word)
		}
		previous = word
	}
	return words
}
