//go:build clients

package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"starling/internal/waittest"
)

const testingGuide = "docs/build/testing.md"

// fixtureSuites build a test suite for each language in dir, and return the command line that runs
// it there. A suite consists of a file in testdata/clients/fixtures and the example in the guide.
// If ENDPOINT_FILE is set, it writes the address of a running node to that file, and kills itself.
var fixtureSuites = map[string]func(t *testing.T, guide, dir string) []string{
	"go": func(t *testing.T, guide, dir string) []string {
		client, err := filepath.Abs(filepath.Join(root, "client"))
		noError(t, err)
		module := "module shop\ngo 1.27.0\nrequire starling/client v0.0.0\nreplace starling/client => %q\n"
		noError(t, os.WriteFile(dir+"/go.mod", fmt.Appendf(nil, module, client), 0o600))
		noError(t, os.WriteFile(dir+"/guide_test.go", []byte(codeBlocks(t, guide, "go")), 0o600))

		mustSucceed(t, exec.Command("go", "test", "-C", dir, "-c", "-vet=off", "-ldflags=-s", "-o", "suite"))
		return []string{dir + "/suite"}
	},
	"python": func(t *testing.T, guide, dir string) []string {
		noError(t, os.WriteFile(dir+"/test_guide.py", []byte(codeBlocks(t, guide, "python")), 0o600))
		return pythonCommand(t, "-m", "pytest", "-p", "no:cacheprovider", "-W", "error::ResourceWarning").Args
	},
	"typescript": func(t *testing.T, guide, dir string) []string {
		noError(t, os.CopyFS(dir, os.DirFS(installed(t, "app"))))
		noError(t, os.WriteFile(dir+"/guide.ts", []byte(codeBlocks(t, guide, "ts")), 0o600))

		tools := installed(t, "typescript/node_modules")
		mustSucceed(t, exec.Command(tools+"/.bin/tsc", dir+"/guide.ts", "--strict",
			"--noEmit", "--module", "nodenext", "--lib", "es2026",
			"--skipDefaultLibCheck", "--typeRoots", tools+"/@types", "--types", "node"))
		return []string{"node", "--import", "./guide.ts", "fixture.js"}
	},
}

func TestClientsHaveTestFixtures(t *testing.T) {
	t.Parallel()
	runFixtureSuites(t, testingGuide)
}

func runFixtureSuites(t *testing.T, guide string) {
	bin, err := filepath.Abs(filepath.Join(root, "bin"))
	noError(t, err)

	for language, build := range fixtureSuites {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			noError(t, os.CopyFS(dir, os.DirFS("testdata/clients/fixtures")))
			args := build(t, guide, dir)

			run := func(env ...string) (string, error) {
				cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
				cmd.Dir = dir
				cmd.Env = append(os.Environ(), env...)
				cmd.WaitDelay = 10 * time.Second // A node that outlives the suite keeps its output open.
				out, err := cmd.CombinedOutput()
				return string(out), err
			}

			t.Run("settings are ignored", func(t *testing.T) {
				out, err := run("STARLING_BIN=", "PATH="+bin+":"+os.Getenv("PATH"),
					"STARLING_CONFIG=missing.yaml", "STARLING_CERTS_DIR=missing", "STARLING_JOIN=127.0.0.1:1",
					"STARLING_ENDPOINT=127.0.0.1:1", "STARLING_TOKEN=wrong", "STARLING_ZONE=elsewhere")
				if err != nil {
					t.Errorf("the fixture failed with STARLING_ settings in its environment: %v\n%s", err, out)
				}
			})

			t.Run("a killed suite leaves nothing", func(t *testing.T) {
				file, temp := filepath.Join(t.TempDir(), "endpoint"), t.TempDir()
				before, _ := filepath.Glob(dir + "/*")
				out, err := run("STARLING_BIN="+bin+"/starling", "ENDPOINT_FILE="+file, "TMPDIR="+temp)
				if fmt.Sprint(err) != "signal: killed" {
					t.Fatalf("the suite ended with %v, want SIGKILL\n%s", err, out)
				}

				// The node closes its listener only by exiting.
				endpoint, err := os.ReadFile(file)
				noError(t, err)
				waittest.Eventually(t, "the node exits", func() bool {
					conn, err := net.Dial("tcp", string(endpoint))
					if err == nil {
						conn.Close()
					}
					return errors.Is(err, syscall.ECONNREFUSED)
				})

				after, _ := filepath.Glob(dir + "/*")
				if left, _ := filepath.Glob(temp + "/*"); len(left) > 0 || len(after) != len(before) {
					t.Errorf("files were left: %v, and %v instead of %v", left, after, before)
				}
			})

			t.Run("a bad binary is explained", func(t *testing.T) {
				for binary, want := range map[string]string{
					"no-such-starling": "put bin/starling on the PATH or set STARLING_BIN",
					"false":            "false test-node exited before it was ready",
				} {
					if out, err := run("STARLING_BIN=" + binary); err == nil || !strings.Contains(out, want) {
						t.Errorf("with %s, the suite ended with %v, want a failure with %q\n%s", binary, err, want, out)
					}
				}
			})
		})
	}
}
