package main

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/cli"
)

// untar reads an archive.
func untar(t *testing.T, path string) map[string]string {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	gz, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}

	files := map[string]string{}
	for r := tar.NewReader(gz); ; {
		h, err := r.Next()
		if err == io.EOF {
			return files
		}
		if err != nil {
			t.Fatal(err)
		}

		body, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}

		if _, twice := files[h.Name]; twice {
			t.Errorf("%s is there twice", h.Name)
		}
		files[h.Name] = string(body)
	}
}

func TestDiag(t *testing.T) {
	nodes := fakeNodes(t)
	for _, f := range nodes {
		f.docs["/v1/hints"], f.docs["/v1/repair"], f.docs["/v1/scrub"], f.docs["/v1/buckets"] = struct{}{},
			struct{}{}, struct{}{}, struct{}{}
		f.docs["/v1/history"], f.docs["/v1/events"] = struct{}{}, struct{}{}
		f.docs["/v1/cluster/plan"] = map[string]any{"moves": []any{}}
		for _, profile := range []string{"heap", "goroutine", "mutex", "profile"} {
			f.docs["/debug/pprof/"+profile] = func(r *http.Request) any { return r.URL.String() }
		}
	}

	c := newCLI(t, nodes[0].URL)
	path := filepath.Join(t.TempDir(), "d.tar.gz")
	if got := c.run("diag", path); got.code != cli.ExitDone ||
		!strings.Contains(got.out, "from 3 nodes") || strings.Contains(got.out, "missing") {
		t.Errorf("diag returned %+v, want success with all files from 3 nodes", got)
	}

	const filesPerNode = 13
	files := untar(t, path)
	if len(files) != 5+3*filesPerNode || files["starling-diag/errors.txt"] != "" ||
		!strings.Contains(files["starling-diag/nodes/n2/node.json"], "v1.2.0") {
		t.Errorf("%d files: %v", len(files), files)
	}
	if !strings.Contains(files["starling-diag/doctor.json"], `"healthy": true`) {
		t.Errorf("the doctor says %s", files["starling-diag/doctor.json"])
	}

	// One node is down, and another lacks some of the files.
	nodes[2].Close()
	delete(nodes[1].docs, "/v1/hints")
	got := c.run("diag", path, "--profiles", "--cpu", "3s", "-o", "json")
	var doc struct {
		File          string
		Bytes         int
		Nodes, Failed []string
	}

	err := json.Unmarshal([]byte(got.out), &doc)
	if err != nil || got.code != cli.ExitPrecondition || doc.File != path ||
		doc.Bytes == 0 || len(doc.Nodes) != 2 || len(doc.Failed) != 2 {
		t.Fatalf("diag returned %+v (decoding: %v), want ExitPrecondition, the file, 2 nodes and 2 failures", got, err)
	}

	files = untar(t, path)
	slices.Sort(doc.Failed)
	if !strings.HasPrefix(doc.Failed[0], "nodes/n2/hints.json: ") ||
		!strings.HasPrefix(doc.Failed[1], "nodes/n3/node.json: ") {
		t.Errorf("missing: %v", doc.Failed)
	}
	if !strings.Contains(files["starling-diag/errors.txt"], "nodes/n3/node.json") ||
		files["starling-diag/nodes/n1/cpu.pprof"] != "\"/debug/pprof/profile?seconds=3\"\n" {
		t.Errorf("the archive contains %v, want n3 in errors.txt and a 3-second CPU profile of n1", files)
	}
	if left, _ := filepath.Glob(path + "*"); len(left) != 1 {
		t.Errorf("files are left behind: %v", left)
	}

	nodes[1].docs["/v1/node"] = admin.Node{Name: "stranger", ID: "7"}
	if got := c.run("diag", path); got.code != cli.ExitPrecondition ||
		!strings.Contains(got.out, "nodes/n2/node.json: another node responds") {
		t.Errorf("another node at the address of n2: %+v", got)
	}

	for _, args := range [][]string{{"diag", "--cpu", "31s"}, {"diag", "a", "b"}, {"diag", filepath.Join(path, "x")}} {
		if got := c.run(args...); got.code != cli.ExitUsage {
			t.Errorf("the command %v returned %+v, want ExitUsage", args, got)
		}
	}
}
