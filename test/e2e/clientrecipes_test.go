//go:build clients

package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"starling/client"
	"starling/internal/waittest"
)

// mustSucceed runs a command, and shows its output if it fails.
func mustSucceed(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("running %s: %v\n%s", cmd.Path, err, out)
	}
}

// codeBlocks returns the concatenated code blocks of a page that have the given language.
func codeBlocks(t *testing.T, page, language string) (code string) {
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(
		readPages(t, page)[page], -1,
	) {
		code += m[1]
	}
	return code
}

// buildGuide returns the path of a guide for developers in a tree.
func buildGuide(tree, name string) string {
	if tree == previous {
		return previousGuide(name + ".md")
	}
	return "docs/build/" + name + ".md"
}

// copyRecipes copies the recipes of a tree that have an extension to dir, as NAME.EXTENSION, and
// returns their paths. It adds the code of a guide as the recipe "guide".
func copyRecipes(t *testing.T, tree, dir, extension, guide string) (files []string) {
	recipes := readPages(t, tree+"client/recipes/*/main"+extension)
	recipes["guide/"] = guide
	for path, code := range recipes {
		file := filepath.Join(dir, filepath.Base(filepath.Dir(path))+extension)
		noError(t, os.WriteFile(file, []byte(code), 0o600))
		files = append(files, file)
	}
	return files
}

// recipeBuilders check and compile the recipes of each language in an empty directory. They return
// the command that runs a recipe, in which NAME stands for the recipe's name.
var recipeBuilders = map[string]func(t *testing.T, tree, source, dir string) string{
	"curl": func(_ *testing.T, _, source, _ string) string { return "bash '" + source + "/NAME/main.sh'" },
	"go": func(t *testing.T, _, source, dir string) string {
		mustSucceed(t, exec.Command("go", "build", "-C", source, "-buildvcs=false", "-ldflags=-s", "-o", dir, "./..."))
		return "'" + dir + "/NAME'"
	},
	"python": func(t *testing.T, tree, _, dir string) string {
		copyRecipes(t, tree, dir, ".py", codeBlocks(t, buildGuide(tree, "python"), "python"))
		const setup = "import os, starling\ndb = starling.Client(os.environ['STARLING_ENDPOINT'])\n"
		highScore := setup + codeBlocks(t, buildGuide(tree, "buckets"), "python")
		noError(t, os.WriteFile(filepath.Join(dir, "high-score.py"), []byte(highScore), 0o600))

		// mypy reports no errors in an installed package, so it also receives the package's source.
		mypy := pythonCommand(t, "-m", "mypy", "--strict", "--cache-dir", os.DevNull, ".")
		mypy.Dir = dir
		noError(t, os.CopyFS(filepath.Join(dir, "source"), os.DirFS(installed(t, "python/starling"))))
		mustSucceed(t, mypy)
		return "'" + mypy.Path + "' -u '" + dir + "/NAME.py'"
	},
	"typescript": func(t *testing.T, tree, _, dir string) string {
		files := copyRecipes(t, tree, dir, ".ts", codeBlocks(t, buildGuide(tree, "typescript"), "ts"))
		noError(t, os.CopyFS(dir, os.DirFS(installed(t, "app"))))
		tools := installed(t, "typescript/node_modules")
		mustSucceed(t, exec.Command(tools+"/.bin/tsc", append(files, "--strict",
			"--noEmit", "--module", "nodenext", "--lib", "es2026",
			"--skipDefaultLibCheck", "--typeRoots", tools+"/@types", "--types", "node")...))
		return "node '" + dir + "/NAME.ts'"
	},
}

func TestClientsRunTheRecipes(t *testing.T) {
	t.Parallel()
	runRecipes(t, "")
}

// runRecipes runs the recipes and guides of a tree with today's node and libraries. The tree is a
// path in the repository that ends in a slash, or empty for the repository itself.
func runRecipes(t *testing.T, tree string) {
	source, err := filepath.Abs(filepath.Join(root, tree, "client", "recipes"))
	noError(t, err)

	for language, build := range recipeBuilders {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			command := build(t, tree, source, t.TempDir())
			c := startCluster(t, 1)
			newRun := func(t *testing.T, name string) recipeRun {
				s := newShell(t)
				// Readers list several nodes, so every program must accept a list.
				node := strings.TrimPrefix(c.url(1, ""), "http://")
				s.env = append(s.env, "STARLING_ENDPOINT="+node+","+node)
				return recipeRun{s, tree, c.url(1, ""), name, strings.Replace(command, "/NAME", "/"+name, 1)}
			}

			// A reader who has skipped buckets.sh must see the server's explanation.
			for _, name := range []string{"cart", "counter"} {
				run := newRun(t, name)
				run.want(0, "! "+run.program, "conflicts=")
			}

			newRun(t, "").want(0, "bash '"+source+"/buckets.sh'")
			programs, _ := filepath.Glob(filepath.Join(source, "*", "main.go"))
			for _, program := range programs {
				if name := filepath.Base(filepath.Dir(program)); name != "overview" || language != "curl" {
					t.Run(name, func(t *testing.T) { newRun(t, name).check() })
				}
			}

			if language == "python" {
				highScore := newRun(t, "high-score")
				highScore.want(0, highScore.program, "120")

				for _, concurrent := range []string{"130", "7"} {
					c.do(204, "PUT", 1, "/v1/buckets/scores/keys/level-1", concurrent, "X-Starling-Context", "none")
				}
				highScore.want(0, highScore.program, "130")
			}

			if language == "python" || language == "typescript" {
				guide := newRun(t, "guide")
				guide.want(0, guide.program, codeBlocks(t, buildGuide(tree, language), "text"))
				c.do(http.StatusNotFound, "GET", 1, "/v1/buckets/locks/keys/report", "")
			}
		})
	}
}

// recipeRun runs one recipe in one language, in a directory of its own.
type recipeRun struct {
	*shell
	tree, endpoint, name, program string
}

func (r recipeRun) check() {
	output := codeBlocks(r.t, r.tree+"docs/recipes/"+r.name+".md", "text")
	switch r.name {
	case "overview":
		r.start("out", r.program)
		r.waitForOutput(output)
		r.want(0, `starling patch config theme '{"color":"blue"}'`)
		r.waitForOutput(output + "color blue")
	case "live-configuration":
		r.start("out", r.program)
		r.waitForOutput("\n")
		r.want(0, `starling patch config shop '{"page_size":50}'`)
		r.waitForOutput(output)
	case "erase-user":
		r.want(
			0,
			`for key in 'carts 42' 'users 42/photo' 'users 42/profile' 'users 420/photo'; do starling patch $key '{"a":1}'; done`,
		)
		r.want(0, r.program, output)
		r.want(0, "starling get users 420/photo && ! starling get users 42/photo && ! starling get carts 42")
	case "leader-election":
		r.checkElection()
	case "mirror":
		r.checkMirror()
	default:
		r.want(0, r.program, output)
	}
}

func (r recipeRun) waitForOutput(want string) {
	r.t.Helper()
	waittest.Eventually(r.t, "the output "+want, func() bool {
		out, _ := os.ReadFile(filepath.Join(r.dir, "out")) // The program may not have started yet.
		return strings.Contains(string(out), want)
	})
}

// checkElection verifies that the leader excludes the Go client, and campaigns again after losing
// its lease.
func (r recipeRun) checkElection() {
	c, err := client.New(client.Options{Endpoints: []string{r.endpoint}})
	noError(r.t, err)
	defer c.Close()

	r.start("out", r.program)
	for range 2 {
		var leader *client.Holder
		waittest.NoError(r.t, "a leader", func() (err error) {
			leader, err = c.Holder(r.t.Context(), "locks", "scheduler")
			return err
		})

		r.waitForOutput(fmt.Sprintln("leading with fence", leader.Fence))
		_, err := c.Lock(r.t.Context(), "locks", "scheduler", &client.LockOptions{NoWait: true})
		if !errors.Is(err, client.ErrLocked) {
			r.t.Fatalf("a second candidate: %v, want ErrLocked", err)
		}
		noError(r.t, c.BreakLease(r.t.Context(), "locks", "scheduler", leader.Fence))
	}
}

// checkMirror verifies a snapshot, a restart and an expired cursor. Only a snapshot removes the
// file "marker".
func (r recipeRun) checkMirror() {
	r.want(0, "starling put prices fruit/apple 3; starling put prices tea 5")
	_, stop := r.start("out", r.program)
	r.until("grep -x 3 mirror/fruit%2Fapple.value && grep -x 5 mirror/tea.value && cp cursor saved && test -s saved")
	stop()
	r.want(0, "cp saved cursor; touch mirror/marker; starling delete prices tea; starling put prices milk 2")

	_, stop = r.start("out", r.program)
	r.until("grep -x 2 mirror/milk.value && test ! -e mirror/tea.value && test -e mirror/marker")
	stop()

	r.want(
		0,
		"cp saved cursor; starling bucket update prices --reset changes --yes; "+
			"starling bucket update prices --changes 7d",
	)

	r.start("out", r.program)
	r.until("test ! -e mirror/marker && grep -x 2 mirror/milk.value")
}
