package main

import (
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// withBuckets gives the fake node two buckets.
func (f *fakeNode) withBuckets(pending ...string) {
	sessions := map[string]any{"name": "sessions", "declared": true, "incarnation": 2, "properties": map[string]any{
		"conflicts": "lww", "consistency": "one", "r": nil, "w": 2, "sloppy": false,
		"ttl": "24h", "max_siblings": 7, "max_value_bytes": 65536}}

	old := map[string]any{"name": "old", "declared": false, "incarnation": 1, "properties": map[string]any{
		"conflicts":       "siblings",
		"consistency":     "quorum",
		"r":               nil,
		"w":               nil,
		"ttl":             nil,
		"max_siblings":    nil,
		"max_value_bytes": nil,
	}}

	f.docs["/v1/buckets"] = func(r *http.Request) any {
		count := r.URL.Query().Get("count")
		switch {
		case count == "":
			return map[string]any{"buckets": []any{old, sessions}}
		case !r.URL.Query().Has("after"):
			return map[string]any{"buckets": []any{old}, "next": "old"}
		}

		counted := maps.Clone(sessions)
		counted["usage"] = client.BucketUsage{
			Keys:      1200300,
			Bytes:     5 << 30,
			LiveBytes: 2 << 30,
			Estimated: count != "exact",
		}
		return map[string]any{"buckets": []any{counted}}
	}

	f.docs["/v1/buckets/old"] = old
	f.docs["/v1/buckets/sessions"] = func(r *http.Request) any {
		switch {
		case r.Method == http.MethodDelete:
			return map[string]any{"pending": pending}
		case len(pending) > 0:
			sessions["pending"] = pending
		}
		return sessions
	}
}

func TestEmptyBucketListMentionsPermissions(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/buckets"] = map[string]any{"buckets": []any{}}

	if got := newCLI(t, f.URL).run("bucket", "ls"); !strings.Contains(got.err, "permission") {
		t.Errorf("got %+v", got)
	}
}

func TestLargestPartitionKeysAreListedOnce(t *testing.T) {
	both := client.PartitionKeyUsage{Key: "ada/", Keys: 900, Bytes: 5 << 20}
	largest := &client.LargestPartitionKeys{
		ByBytes: []client.PartitionKeyUsage{both, {Key: "/y8=", KeyEncoding: "base64", Keys: 1, Bytes: 1 << 20}},
		ByKeys:  []client.PartitionKeyUsage{{Key: "bob/", Keys: 1000, Bytes: 90_000}, both},
	}

	f := newFakeNode(t)
	f.docs["/v1/buckets/orders"] = func(r *http.Request) any {
		b := client.Bucket{Name: "orders", Properties: client.BucketProperties{Conflicts: "lww", Consistency: "quorum"}}
		if r.URL.Query().Get("count") == "exact" {
			b.Usage = &client.BucketUsage{Keys: 2000, Bytes: 7 << 20, LiveBytes: 6 << 20, Largest: largest}
		}
		return b
	}

	clitest.Golden(t, "bucket-largest.txt", newCLI(t, f.URL).run("bucket", "show", "orders", "--count", "exact").out)
}

func TestBucketCommands(t *testing.T) {
	f := newFakeNode(t)
	f.withBuckets()
	c := newCLI(t, f.URL)
	wantGolden(t, c, "buckets", cli.ExitDone, "bucket", "ls", "--count", "none")
	wantGolden(t, c, "buckets-counted", cli.ExitDone, "bucket", "ls")

	c.run("bucket", "ls", "--count", "exact").want(t, cli.ExitDone, " 1200300 ")
	wantGolden(t, c, "bucket", cli.ExitDone, "bucket", "show", "sessions")
	wantGolden(t, c, "bucket", cli.ExitDone, "bucket", "drop", "sessions", "--dry-run")
	if f.last.Method != http.MethodGet {
		t.Errorf("a dry run sent %s", f.last.Method)
	}

	f.withBuckets("n2", "n4")
	wantGolden(t, c, "bucket-drop", cli.ExitDone, "bucket", "drop", "sessions", "--yes")
	if f.last.Method != http.MethodDelete {
		t.Errorf("drop sent %s", f.last.Method)
	}

	wantGolden(t, c, "bucket-create", cli.ExitDone, "bucket", "create", "sessions",
		"--conflicts", "lww", "--consistency", "one", "--w", "2",
		"--sloppy=false", "--ttl", "24h", "--max-siblings", "7", "--max-value-bytes", "65536")

	var sent map[string]any
	want := map[string]any{
		"conflicts":       "lww",
		"consistency":     "one",
		"w":               2.0,
		"sloppy":          false,
		"ttl":             "24h",
		"max_siblings":    7.0,
		"max_value_bytes": 65536.0,
	}

	err := json.Unmarshal(f.body, &sent)
	if err != nil || !reflect.DeepEqual(sent, want) || f.last.Method != http.MethodPatch {
		t.Errorf("create sent %s %s", f.last.Method, f.body)
	}
}

func TestBucketWithChangeFeed(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/buckets/b"] = client.Bucket{
		Name:       "b",
		Declared:   true,
		Properties: client.BucketProperties{Changes: 48 * time.Hour},
	}

	c := newCLI(t, f.URL)
	c.run("bucket", "create", "b", "--changes", "2d").want(t, cli.ExitDone, "CHANGES\n")
	if !strings.Contains(string(f.body), `"changes":"48h"`) {
		t.Errorf("create sent %s", f.body)
	}

	c.run("bucket", "show", "b", "-o", "json").want(t, cli.ExitDone, `"changes": "48h"`)

	for effect, flags := range map[string][]string{
		"disabled":  {"--reset", "changes"},
		"restarted": {"--conflicts", "lww", "--changes", "2d"},
	} {
		args := append([]string{"bucket", "update", "b"}, flags...)
		out := c.run(args...)
		if out.code != cli.ExitUsage || !strings.Contains(out.err, effect) || f.last.Method != http.MethodGet {
			t.Errorf("%v: code %d after a %s: %s", args, out.code, f.last.Method, out.err)
		}
		if out := c.run(append(args, "--yes")...); out.code != cli.ExitDone || f.last.Method != http.MethodPatch {
			t.Errorf("%v --yes: code %d after a %s: %s", args, out.code, f.last.Method, out.err)
		}
	}

	// A linked bucket keeps its feed and its mode.
	for linked, code := range map[string]int{"b": cli.ExitUsage, "other": cli.ExitDone} {
		f.docs["/v1/links"] = admin.LinksDocument{Links: []admin.Link{{Bucket: linked}}}
		for _, flag := range []string{"--reset=changes", "--conflicts=lww"} {
			if out := c.run("bucket", "update", "b", flag, "--yes"); out.code != code {
				t.Errorf("%s with a link of bucket %s: code %d, want %d: %s", flag, linked, out.code, code, out.err)
			}
		}
	}
}

func TestBucketUsage(t *testing.T) {
	f := newFakeNode(t)
	f.withBuckets()
	c := newCLI(t, f.URL)
	for _, args := range [][]string{
		{"bucket", "drop"}, {"bucket", "show", "a", "b"},
		{"bucket", "list"}, {"bucket", "ls", "--count", "x"},
		{"bucket", "create", "b", "--consistency", "any"},
		{"bucket", "create", "b", "--r", "0"}, {"bucket", "create", "b", "--ttl", "-1s"},
		{"bucket", "create", "b", "--max-siblings", "0"}, {"bucket", "create", "b", "--changes", "0s"},
		{"bucket", "update", "b"}, {"bucket", "update", "b", "--reset", "tll"}, {"bucket", "update", "b", "--multi="},
		{"bucket", "update", "b", "--reset", "ttl", "--ttl", "1h"},
		{"bucket", "create", "a/b"}, {"bucket", "drop", "a/b", "--yes"},
	} {
		f.last = nil
		if out := c.run(args...); out.code != cli.ExitUsage || f.last != nil {
			t.Errorf("%v: code %d, asked %v: %s", args, out.code, f.last != nil, out.err)
		}
	}

	f = newFakeNode(t)
	f.respond = func(w http.ResponseWriter) { clitest.WriteProblem(w, http.StatusConflict, "conflicts-differ", "") }
	out := newCLI(t, f.URL).run("bucket", "create", "b", "--conflicts", "counter")
	if out.code != cli.ExitPrecondition {
		t.Errorf("code %d: %s", out.code, out.err)
	}
}

// Operators change one property without repeating the others (basho/basho_docs#1427).
func TestBucketCommandsSendOnlyTheNamedProperties(t *testing.T) {
	f := newFakeNode(t)
	f.withBuckets()

	for args, want := range map[string]string{
		"create sessions":                              `{}`,
		"create sessions --ttl 48h":                    `{"ttl":"48h"}`,
		"update sessions --w 1 --reset max-siblings,r": `{"max_siblings":null,"r":null,"w":1}`,
	} {
		out := newCLI(t, f.URL).run(strings.Fields("bucket " + args)...)
		if out.code != cli.ExitDone || f.last.Method != http.MethodPatch || string(f.body) != want {
			t.Errorf("%s: sent %s %s, want PATCH %s: %+v", args, f.last.Method, f.body, want, out)
		}
	}
}
