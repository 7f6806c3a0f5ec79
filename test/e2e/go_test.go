package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const goGuide = "docs/build/go.md"

// The program of docs/build/go.md is a module of its own, which needs nothing but the client,
// and prints what the page says.
func TestClientExampleAsSeparateModule(t *testing.T) {
	t.Parallel()
	runGoGuide(t, goGuide)
}

func runGoGuide(t *testing.T, page string) {
	blocks := regexp.MustCompile("(?s)```(?:go)?\n(.*?)```").FindAllStringSubmatch(readPages(t, page)[page], -1)
	if len(blocks) != 3 {
		t.Fatalf("%s has %d blocks, want go.mod, main.go, and what that prints", page, len(blocks))
	}

	here, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod":  strings.Replace(blocks[0][1], "../starling", here, 1),
		"main.go": blocks[1][1],
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	c := startCluster(t, 1)
	run := exec.Command("go", "run", ".", c.url(1, ""))
	run.Dir, run.Env = dir, append(os.Environ(), "GOPROXY=off", "GOWORK=off")

	out, err := run.CombinedOutput()
	if err != nil || string(out) != blocks[2][1] {
		t.Errorf("error %v; it prints\n%s\nwant\n%s", err, out, blocks[2][1])
	}

	list := exec.Command("go", "list", "-m", "-f", "{{.Path}}", "all")
	list.Dir, list.Env = dir, run.Env
	if out, err := list.CombinedOutput(); err != nil || string(out) != "example.com/shop\nstarling/client\n" {
		t.Errorf("the client must add exactly one module to the program's graph; error %v, modules:\n%s", err, out)
	}

	// In the repository, go doc would load the server's whole module graph, which a build does not
	// download.
	doc := exec.Command("go", "doc", "starling/client")
	doc.Dir, doc.Env = dir, run.Env
	if out, err := doc.CombinedOutput(); err != nil || !strings.Contains(string(out), "type Client") {
		t.Errorf("go doc starling/client: %v\n%s", err, out)
	}
}

// The client's own tests skip most examples if they find no binary. This test gives them one.
func TestGoExamplesRunAgainstANode(t *testing.T) {
	t.Parallel()
	binary, err := filepath.Abs(filepath.Join(root, "bin", "starling"))
	if err != nil {
		t.Fatal(err)
	}

	run := exec.Command("go", "test", "-count=1", "-vet=off", "-v", "-run=^Example", ".", "./admin")
	run.Dir = filepath.Join(root, "client")
	run.Env = append(os.Environ(), "STARLING_BIN="+binary)

	out, err := run.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: ExampleClient_Lock") ||
		!strings.Contains(string(out), "--- PASS: ExampleClient_DropBucket") {
		t.Errorf("error %v; the examples print\n%s", err, out)
	}
}
