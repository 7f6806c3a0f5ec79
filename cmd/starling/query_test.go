package main

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"starling/client"
	"starling/cmd/internal/cli"
)

const queryPath = "/v1/buckets/b/indexes/i/query"

func TestQueryFlags(t *testing.T) {
	f := newFakeNode(t)
	f.docs[queryPath] = client.QueryDocument{Complete: true}

	for flags, want := range map[string]string{
		`42 "42" true`:             `"equal":[42,"42",true]`,
		`9007199254740993`:         `"equal":[9007199254740993]`,
		`ada 1 --or bob --or null`: `"equal":[["ada","bob",null],1]`,
		`--gte= --lt 2026-04`:      `"gte":"","lt":"2026-04"`,
		`--where /a!=b=c`:          `"where":[["/a","!=","b=c"]]`,
		`--cursor c --keys-only`:   `"cursor":"c","values":false`,
		`--fields /a,/b/c`:         `"fields":["/a","/b/c"]`,
	} {
		got := newCLI(t, f.URL).run(strings.Fields("query b i " + flags)...)
		if got.code != cli.ExitDone || !strings.Contains(string(f.body), want) {
			t.Errorf("%s returned %+v after sending %s, want %s", flags, got, f.body, want)
		}
	}
}

func TestIndexUsage(t *testing.T) {
	c := newCLI(t, newFakeNode(t).URL)
	for line, want := range map[string]string{
		"query b":                                     "INDEX is missing",
		"query b i --or bob":                          "first VALUE, which is missing",
		"query b i [1]":                               "must be a string, a number",
		`query b i --gt "a`:                           "is not valid JSON",
		"query b i --gt 1 --gte 1":                    "--gt cannot be combined with --gte",
		"query b i --prefix a --gt 1":                 "--prefix cannot be combined with --gt",
		"ls b --where /a==1":                          "one of = !=",
		"ls b --where /a<=":                           "one of = !=",
		"ls b --where a=1":                            "must be a JSON Pointer",
		"ls b --fields title":                         "must be a JSON Pointer",
		"bucket create b --index /email":              "must be NAME=/FIELD",
		"bucket create b --index i=/a,b":              "must be a JSON Pointer",
		"bucket update b --index i=/a --drop-index i": "named twice",
	} {
		c.run(strings.Fields(line)...).want(t, cli.ExitUsage, want)
	}
}

func TestQueryPrintsItsCursor(t *testing.T) {
	f := newFakeNode(t)
	f.docs[queryPath] = json.RawMessage(`{"keys":[{"key":"k"}],"cursor":"next"}`)
	c := newCLI(t, f.URL)

	c.run("query", "b", "i", "--keys-only", "--limit", "1").want(t, cli.ExitDone, "Continue with --cursor next")
	c.run("query", "b", "i", "--keys-only", "--limit", "1", "-o", "json").want(t, cli.ExitDone, `"cursor": "next"`)

	// The second page fails, because its cursor does not advance.
	c.run("query", "b", "i", "--keys-only").want(t, cli.ExitFailed, "resume with --cursor next")
}

// An empty result is the easiest to mistake for a complete one.
func TestPartialResultsAreMarked(t *testing.T) {
	f := newFakeNode(t)
	for _, path := range []string{queryPath, "/v1/buckets/b/indexes/i/count", "/v1/buckets/b/keys"} {
		f.docs[path] = json.RawMessage(`{"complete":true,"partial":true}`)
	}

	for _, line := range []string{"ls b", "query b i", "query b i --count"} {
		got := newCLI(t, f.URL).run(strings.Fields(line + " --partial -o json")...)
		var doc struct{ Partial bool }
		if json.Unmarshal([]byte(got.out), &doc) != nil || !doc.Partial || !strings.Contains(got.err, "is partial") {
			t.Errorf("%s returned %+v, want a mark and a warning", line, got)
		}
	}
}

func TestBucketShowsIndexes(t *testing.T) {
	fields := []string{"/author", "/created"}
	b := client.Bucket{Name: "b", Declared: true, Properties: client.BucketProperties{
		Conflicts:   "map",
		Consistency: client.Quorum,
		Indexes:     map[string][]string{"by_author": fields},
	}}

	status := client.IndexStatus{Name: "by_author", Fields: fields, Progress: 0.625, Nodes: []client.IndexNodeStatus{
		{Node: "n1", State: client.IndexReady, Progress: 1, DiskBytes: 4 << 20},
		{Node: "n2", State: client.IndexBuilding, Progress: 0.25, DiskBytes: 1 << 20},
		{Node: "n3", State: client.IndexUnreachable},
	}}

	f := newFakeNode(t)
	f.docs["/v1/buckets/b"] = b
	f.docs["/v1/buckets/b/indexes"] = client.IndexesDocument{Indexes: []client.IndexStatus{status}}
	c := newCLI(t, f.URL)
	wantGolden(t, c, "bucket-indexes", cli.ExitDone, "bucket", "show", "b")
	c.run("__complete", "query", "b", "").want(t, cli.ExitDone, "by_author\n")

	// A user who may not list the bucket still sees the definitions.
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/indexes") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		_ = json.NewEncoder(w).Encode(b)
	})
	c.run("bucket", "show", "b").want(t, cli.ExitDone, "/author,/created  unknown", "state of the indexes is unknown")
}
