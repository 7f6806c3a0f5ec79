package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// bucketNode is a node with one bucket in memory that takes batches and lists
// keys.
type bucketNode struct {
	mu          sync.Mutex
	values      map[string][]string // siblings, the newest last
	ops         map[string]bool     // idempotency keys of puts
	types       map[string]string
	writes      map[string]int
	batches     int
	replaced    int
	gets        int
	isWriteOnly bool
	session     string // the JSON of the caller's session, or "" for a caller without credentials
	// putStatus, if not nil, returns the status for a put of the key, or 0 for success. It may
	// block.
	putStatus func(key string) int
	// scanStatus, if not nil, is like putStatus for a page of a scan.
	scanStatus func() int
}

func newBucketNode() *bucketNode {
	return &bucketNode{
		values: map[string][]string{},
		ops:    map[string]bool{},
		types:  map[string]string{},
		writes: map[string]int{},
	}
}

type nodeOp struct {
	Op, Key, Value, Idempotency_Key, Content_Type, Context string
}

func (n *bucketNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Starling-Cluster", "c1")
	switch r.URL.Path {
	case "/v1/buckets/b/batch":
		n.batch(w, r)
	case "/v1/buckets/b", "/v1/buckets/c":
		_, _ = w.Write([]byte(`{"name":"b","properties":{"conflicts":"siblings"}}`))
	case "/v1/buckets/b/keys":
		if r.Method == http.MethodDelete {
			n.deletePrefix(w, r)
			return
		}
		n.list(w, r)
	case "/v1/session":
		_, _ = w.Write([]byte(cmp.Or(n.session, `{"security":"off"}`)))
	case "/v1/buckets/b/scan":
		n.scan(w, r)
	default:
		clitest.WriteProblem(w, http.StatusNotFound, "no-such-resource", "")
	}
}

func (n *bucketNode) batch(w http.ResponseWriter, r *http.Request) {
	var doc struct{ Operations []nodeOp }
	if err := json.NewDecoder(r.Body).Decode(&doc); err != nil {
		clitest.WriteProblem(w, http.StatusBadRequest, "bad-body", "")
		return
	}

	results := []map[string]any{}
	for _, op := range doc.Operations {
		if op.Op == "get" {
			results = append(results, n.get(op.Key))
		} else {
			results = append(results, n.put(op))
		}
	}

	n.mu.Lock()
	if doc.Operations[0].Op != "get" {
		n.batches++
	}
	n.mu.Unlock()
	_ = json.NewEncoder(w).Encode(map[string]any{"results": results})
}

// get uses the number of writes of a key as its context.
func (n *bucketNode) get(key string) map[string]any {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.gets++
	if n.isWriteOnly {
		return map[string]any{"status": http.StatusForbidden}
	}

	doc := n.describe(key)
	doc["context"], doc["status"] = fmt.Sprint(n.writes[key]), []int{404, 200, 300}[min(len(n.values[key]), 2)]
	return doc
}

func (n *bucketNode) describe(key string) map[string]any {
	siblings := []map[string]any{}
	for i, v := range n.values[key] {
		siblings = append(siblings, map[string]any{
			"dot":          "d",
			"content_type": cmp.Or(n.types[key], "application/octet-stream"),
			"modified":     fmt.Sprintf("2026-11-02T10:00:0%d.000Z", i),
			"encoding":     "utf-8",
			"value":        v,
		})
	}

	doc := map[string]any{"context": "c", "siblings": siblings}
	if len(siblings) == 1 {
		doc = siblings[0]
	}

	doc["key"] = key
	return doc
}

func (n *bucketNode) put(op nodeOp) map[string]any {
	if n.putStatus != nil {
		if status := n.putStatus(op.Key); status != 0 {
			return map[string]any{
				"status":  status,
				"problem": map[string]any{"type": "/problems/x", "title": "Refused", "status": status, "detail": "no"},
			}
		}
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	if op.Op == "delete" {
		delete(n.values, op.Key)
		return map[string]any{"status": 204, "context": "c"}
	}
	if op.Context == "" {
		n.replaced++
	}

	if id := op.Idempotency_Key + op.Context; !n.ops[id] {
		n.ops[id] = true
		if op.Context == "" || op.Context == fmt.Sprint(n.writes[op.Key]) {
			n.values[op.Key] = nil
		}
		n.writes[op.Key]++
		n.values[op.Key] = append(n.values[op.Key], op.Value)
		n.types[op.Key] = op.Content_Type
	}

	return map[string]any{"status": 204, "context": "c"}
}

func (n *bucketNode) list(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.isWriteOnly {
		clitest.WriteProblem(w, http.StatusForbidden, "forbidden", "")
		return
	}

	keys := []map[string]any{}
	for _, key := range slices.Sorted(maps.Keys(n.values)) {
		if key <= r.URL.Query().Get("after") || !strings.HasPrefix(key, r.URL.Query().Get("prefix")) {
			continue
		}
		keys = append(keys, n.describe(key))
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"bucket": "b", "keys": keys, "complete": true})
}

func (n *bucketNode) wantLines(t *testing.T, count int) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()

	if len(n.values) != count {
		t.Errorf("%d keys, want %d", len(n.values), count)
	}

	for key, values := range n.values {
		var i int
		_, err := fmt.Sscanf(key, "k%d", &i)
		if err != nil || len(values) != 1 || values[0] != fmt.Sprint("value ", i) {
			t.Fatalf("%s has %q", key, values)
		}
	}
}

func (n *bucketNode) cli(t *testing.T) *runner {
	f := newFakeNode(t)
	f.Config.Handler = n
	return newCLI(t, f.URL)
}

func (o outcome) want(t *testing.T, code int, words ...string) {
	t.Helper()
	if o.code != code {
		t.Fatalf("exit code %d, want %d: %s%s", o.code, code, o.out, o.err)
	}

	for _, w := range words {
		if !strings.Contains(o.out+o.err, w) {
			t.Errorf("%q is not in %s%s", w, o.out, o.err)
		}
	}
}

func TestImportAndExport(t *testing.T) {
	n := newBucketNode()
	c := n.cli(t)
	path := clitest.WriteFile(t, clitest.LinesOf(1200))
	c.run("import", "b", path, "--concurrency", "1").
		want(t, 0, "imported 1200 lines", "wrote 1200 and left 0 unchanged")
	n.wantLines(t, 1200)
	if n.batches != 3 || n.gets > 1 { // The filter of sent keys has rare false positives.
		t.Errorf("an import into an empty bucket sent %d batches and %d gets", n.batches, n.gets)
	}
	if _, err := os.Stat(path + ".import-state"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the state of a complete import: %v", err)
	}

	c.run("import", "b", path, "--overwrite").want(t, 0, "wrote 0 and left 1200 unchanged")
	n.wantLines(t, 1200)
	if n.replaced != 1200 {
		t.Errorf("two imports of 1200 lines sent %d puts", n.replaced)
	}

	out := path + ".out"
	c.run("export", "b", out).want(t, 0, "1200 keys")
	want, _ := os.ReadFile(path)
	if got, err := os.ReadFile(out); err != nil || sortLines(string(got)) != sortLines(string(want)) {
		t.Errorf("the export is not what was imported: %v, %.200s", err, got)
	}

	c.in = clitest.LinesOf(3)
	c.run("import", "b", "--overwrite").want(t, 0, "imported 3 lines")
}

// A listing omits the keys outside the caller's grants, so it cannot show that a bucket is empty.
func TestImportReadsKeysThatItCannotList(t *testing.T) {
	n := newBucketNode()
	n.session = `{"user":"ann","grants":[{"rights":["list"],"bucket":"b","prefix":"public/"}]}`
	c := n.cli(t)
	c.in = clitest.LinesOf(10)

	c.run("import", "b", "--overwrite").want(t, 0)
	if n.gets != 10 {
		t.Errorf("the import read %d of its 10 keys", n.gets)
	}
}

func TestResumedImportReportsRepeatedKeys(t *testing.T) {
	n := newBucketNode()
	n.putStatus = func(key string) int { return map[string]int{"last": http.StatusInsufficientStorage}[key] }
	c := n.cli(t)
	path := clitest.WriteFile(t, clitest.LinesOf(600)+`{"key":"k0000","value":""}`+"\n"+`{"key":"last","value":""}`)
	c.run("import", "b", path).want(t, cli.ExitFailed)

	n.putStatus = nil
	c.run("import", "b", path).
		want(t, cli.ExitPrecondition, "resuming after", "1 line, starting with line 1", "601 distinct keys")
}

func TestImportWithoutPermissionToRead(t *testing.T) {
	n := newBucketNode()
	n.isWriteOnly = true
	c := n.cli(t)
	const batchLines = 500
	c.in = clitest.LinesOf(2 * batchLines)
	c.run("import", "b").want(t, cli.ExitDenied, "needs --overwrite")
	n.wantLines(t, 0)

	n.gets = 0
	c.run("import", "b", "--concurrency", "1", "--overwrite").want(t, 0)
	n.wantLines(t, 2*batchLines)
	if n.gets != batchLines {
		t.Errorf("%d reads were denied", n.gets)
	}

	c.in = strings.Repeat(`{"key":"k","value":"v","siblings":2}`+"\n", 2)
	c.run("import", "b", "--overwrite").want(t, cli.ExitDenied, "line 1")
}

// If a key occurs on several lines, the last line wins, however far apart they are.
func TestImportKeepsLastDuplicateKey(t *testing.T) {
	n := newBucketNode()
	c := n.cli(t)
	c.in = clitest.LinesOf(600) + `{"key":"k0599","value":"value x"}` + "\n" + `{"key":"k0599","value":"value 599"}` +
		"\n" + `{"key":"k0001","value":"other"}` + "\n\n" + `{"key":"k0001","value":"value 1"}`
	c.run("import", "b").want(t, cli.ExitPrecondition, "imported 605 lines", "4 lines, starting with line 2")
	n.wantLines(t, 600)
}

func TestImportOfIdenticalLinesLeavesNothingOut(t *testing.T) {
	c := newBucketNode().cli(t)
	c.in = clitest.LinesOf(3) + clitest.LinesOf(2)
	c.run("import", "b").want(t, 0, "imported 5 lines", "wrote 3")
}

// Sorting by partition sends late lines first, but a failure must not leave earlier lines out.
func TestImportWritesAllLinesBeforeAFailure(t *testing.T) {
	n := newBucketNode()
	n.putStatus = func(key string) int {
		if key >= "k3000" {
			return http.StatusInsufficientStorage
		}
		return 0
	}

	c := n.cli(t)
	c.in = clitest.LinesOf(4000)
	c.run("import", "b", "--concurrency", "1").want(t, 1, "line 3001:", "stopped after 1500 lines")
	n.wantLines(t, 3000)
}

func TestImportResumes(t *testing.T) {
	n := newBucketNode()
	c := n.cli(t)
	path := clitest.WriteFile(t, clitest.LinesOf(3000))

	full := func(key string) int {
		if key >= "k1700" {
			return http.StatusInsufficientStorage
		}
		return 0
	}

	n.putStatus = full
	c.run("import", "b", path, "--concurrency", "2").want(t, 1, "line 1701", "stopped after 1500 lines")
	n.putStatus = nil
	before := len(n.ops)
	c.run("import", "c", path).want(t, 2, "bucket b")
	c.run("import", "b", path, "-o", "json").
		want(t, 0, `"written": 1300`, `"unchanged": 200`, "resuming after line 1500")
	n.wantLines(t, 3000)
	if doubled := len(n.ops) - 3000; doubled != 0 || before <= 1500 {
		t.Errorf("%d lines were sent as new puts (%d were done in the first run)", doubled, before)
	}

	n.putStatus = full
	n.values = map[string][]string{}
	c.run("import", "b", path).want(t, 1)
	text, _ := os.ReadFile(path)
	if err := os.WriteFile(path, bytes.Replace(text, []byte("value 7"), []byte("value 8"), 1), 0o600); err != nil {
		t.Fatal(err)
	}
	c.run("import", "b", path).want(t, 2, "different or modified input file")
}

func TestImportRejectsInvalidLines(t *testing.T) {
	n := newBucketNode()
	c := n.cli(t)
	for name, line := range map[string]string{
		"not JSON": "x", "no key": `{"value":"v"}`, "two values": `{"key":"k","value":"v","value_base64":"dg=="}`,
		"unknown field": `{"key":"k","value":"v","bucket":"b"}`, "two objects": `{"key":"k","value":"v"} {}`,
		"not UTF-8": "{\"key\":\"\xff\",\"value\":\"v\"}", "ttl": `{"key":"k","value":"v","ttl":"-1s"}`,
		"long key": `{"key":"` + strings.Repeat("k", 1281) + `","value":"v"}`, "empty key": `{"key":"","value":"v"}`,
	} {
		n.values = map[string][]string{}
		c.in = clitest.LinesOf(2) + line + "\n" + clitest.LinesOf(5)
		o := c.run("import", "b")
		if o.code == 0 || !strings.Contains(o.err, "line 3") {
			t.Errorf("%s: import returned %+v, want a failure that names line 3", name, o)
		}
		n.wantLines(t, 0)
	}

	c.run("import", "b", "x", "y").want(t, 2)
	c.run("import", "b", t.TempDir()).want(t, 2, "is a directory")
	c.run("import", "b", "/dev/null").want(t, 0, "imported 0 lines")
	c.run("import", "b", "--concurrency", "0").want(t, 2)
	c.run("import", "b", filepath.Join(t.TempDir(), "none")).want(t, 2)
}

// An import removes its state files when it finishes, and tolerates a file that a killed import
// left behind.
func TestImportRemovesStateFiles(t *testing.T) {
	n := newBucketNode()
	path := clitest.WriteFile(t, clitest.LinesOf(10))
	if err := os.WriteFile(
		filepath.Join(filepath.Dir(path), ".lines.ndjson.import-state.starling-new"), []byte("half a sta"), 0o600,
	); err != nil {
		t.Fatal(err)
	}

	n.cli(t).run("import", "b", path).want(t, 0)
	names, err := filepath.Glob(filepath.Join(filepath.Dir(path), "*"))
	if err != nil || len(names) != 1 {
		t.Errorf("after the import, the directory contains %v, %v, want only the input file", names, err)
	}
}

func TestExportSiblings(t *testing.T) {
	n := newBucketNode()
	n.values = map[string][]string{"a": {"1"}, "b": {"old", "new"}, "c": {"3"}}
	c := n.cli(t)

	want := `{"key":"a","value":"1"}
{"key":"b","value":"old","siblings":2}
{"key":"b","value":"new","siblings":2}
{"key":"c","value":"3"}
`

	o := c.run("export", "b")
	o.want(t, 0, "1 key has siblings")
	if sortLines(o.out) != sortLines(want) || !strings.Contains(o.out, `"old","siblings":2}`+"\n"+`{"key":"b"`) {
		t.Errorf("exported\n%s", o.out)
	}
	if o := c.run("export", "b", "--since", "2026-11-02T10:00:01Z"); o.code != 0 ||
		o.out != `{"key":"b","value":"new"}`+"\n" {
		t.Errorf("export since a timestamp: %+v", o)
	}
	if o := c.run("export", "b", "--since", "2026-11-03"); o.code != 0 || o.out != "" {
		t.Errorf("export since a day: %+v", o)
	}

	c.run("export", "b", "--since", "yesterday").want(t, 2, "a date such as 2026-03-01")
	path := filepath.Join(t.TempDir(), "out")
	if err := os.WriteFile(path+".b.part", []byte("something else\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	c.run("export", "b", path).want(t, 1, "not a partial export")
	c.run("export", "b", path, "--prefix", "a").want(t, 0)
	for _, tc := range []struct {
		in   string
		code int
		want []string
	}{
		{want, 0, []string{"old", "new"}},
		{want[:strings.Index(want, "new")], 1, nil},                  // no key is stored with only some of its siblings
		{strings.Replace(want, `"b"`, `"x"`, 1), 0, []string{"new"}}, // unless a line was removed
		{want + want, 0, []string{"old", "new"}},
	} {
		n.values = map[string][]string{}
		c.in = tc.in
		c.run("import", "b").want(t, tc.code)
		if got := n.values["b"]; !slices.Equal(got, tc.want) || len(n.values["a"]) != 1-tc.code {
			t.Errorf("after an import of\n%s\nthe bucket holds %q", tc.in, n.values)
		}
	}
}

func TestExportKeepsExistingFiles(t *testing.T) {
	n := newBucketNode()
	n.values["a"] = []string{"1"}
	c := n.cli(t)
	path := clitest.WriteFile(t, "precious")
	c.run("export", "b", path, "--prefix", "none").want(t, 1, "was not replaced")
	c.run("export", "b", path, "--since", "2100-01-01").want(t, 1, "was not replaced")
	c.run("export", "unknown", path).want(t, 1)
	c.run("export", "../b", path).want(t, 2, "invalid bucket name")
	c.run("export", "b", filepath.Dir(path)).want(t, 2, "is a directory")
	c.run("import", "b", path, "--state", os.DevNull).want(t, 2, "not a regular file")
	c.run("import", "b", path, "--from", "redis", "--report", path).want(t, 2, "already exists")
	if entries, err := os.ReadDir(filepath.Dir(path)); err != nil || len(entries) != 1 {
		t.Errorf("the directory has %v, %v", entries, err)
	}

	part := path + ".b.part"
	if err := os.WriteFile(part, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}

	c.run("export", "b", path).want(t, 1, "not a partial export")
	for _, file := range []string{path, part} {
		if got, err := os.ReadFile(file); string(got) != "precious" {
			t.Errorf("%s has %q, %v", file, got, err)
		}
	}
	c.run("export", "b", path+".new", "--prefix", "none").want(t, 0, "0 keys exported")
}
