package main

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// listedKeys serves the keys of a bucket in pages of two.
func listedKeys(keys ...map[string]any) func(*http.Request) any {
	return func(r *http.Request) any {
		start := 0
		for start < len(keys) && r.URL.Query().Get("after") >= keys[start]["key"].(string) {
			start++
		}
		doc := map[string]any{"bucket": "carts", "keys": keys[start:], "complete": true}
		if len(keys)-start > 2 {
			doc["keys"], doc["complete"], doc["next"] = keys[start:start+2], false, keys[start+1]["key"]
		}
		return doc
	}
}

func TestLs(t *testing.T) {
	f := newFakeNode(t)
	c := newCLI(t, f.URL)
	value := func(key, value string) map[string]any {
		return map[string]any{
			"key":          key,
			"context":      "seen",
			"dot":          "a:1",
			"content_type": "text/plain",
			"modified":     "2026-03-01T12:00:00Z",
			"encoding":     "utf-8",
			"value":        value,
			"meta":         map[string]string{"owner": "Al"},
		}
	}

	several := map[string]any{"key": "bob", "context": "seen", "siblings": []map[string]any{
		{
			"dot":          "a:1",
			"content_type": "text/plain",
			"modified":     "2026-03-01T12:00:00Z",
			"encoding":     "utf-8",
			"value":        "one",
		},
		{
			"dot":          "b:1",
			"content_type": "text/plain",
			"modified":     "2026-03-01T12:00:01Z",
			"encoding":     "base64",
			"value":        "/w==",
		},
	}}

	for name, tc := range map[string]struct {
		keys []map[string]any
		args string
	}{
		"ls":      {[]map[string]any{{"key": "alice"}, {"key": "bob\x1b[2J"}, {"key": "zoë"}}, "ls carts"},
		"ls-none": {nil, "ls carts"},
		"ls-values": {
			[]map[string]any{value("alice", "2 apples"), several, value("carol", strings.Repeat("long ", 20))},
			"ls carts --values",
		},
	} {
		f.docs["/v1/buckets/carts/keys"] = listedKeys(tc.keys...)
		for _, format := range []string{cli.OutputTable, cli.OutputJSON} {
			got := c.run(append(strings.Fields(tc.args), "-o", format)...)
			if got.code != 0 || got.err != "" {
				t.Errorf("%s as %s: %+v", name, format, got)
			}
			extension := map[string]string{cli.OutputTable: "txt", cli.OutputJSON: "json"}[format]
			clitest.Golden(t, name+"."+extension, got.out)
			if format == cli.OutputJSON && !json.Valid([]byte(got.out)) {
				t.Errorf("%s: no JSON", name)
			}
		}
	}
}

func TestLsFlags(t *testing.T) {
	f := newFakeNode(t)
	c := newCLI(t, f.URL)
	f.docs["/v1/buckets/carts/keys"] = listedKeys(map[string]any{"key": "user/5", "value": "v", "encoding": "utf-8"})
	got := c.run("ls", "carts", "--prefix", "user/", "--after", "user/4&", "--limit", "7",
		"--values", "--consistency", "all", "--r", "2", "--timeout", "750ms")

	want := map[string]string{
		"prefix":      "user/",
		"after":       "user/4&",
		"limit":       "7",
		"values":      "true",
		"consistency": "all",
		"r":           "2",
		"timeout":     "750ms",
	}

	q := f.last.URL.Query()
	for name, value := range want {
		if q.Get(name) != value {
			t.Errorf("%s is %q, want %q", name, q.Get(name), value)
		}
	}

	if got.code != 0 || len(q) != len(want) {
		t.Errorf("%+v, query %v", got, q)
	}

	for line, wantText := range map[string]string{
		"ls":                         "BUCKET is missing",
		"ls a b":                     `unexpected argument "b"`,
		"ls carts --limit -1":        "must be positive",
		"ls carts --r 0":             "must be between 1 and",
		"ls carts --consistency any": "valid levels are one, two, three, quorum, all\n",
		"ls a/b":                     "A-Z a-z 0-9",
	} {
		if got := c.run(strings.Fields(line)...); got.code != cli.ExitUsage || !strings.Contains(got.err, wantText) {
			t.Errorf("%s returned %+v, want a usage error that contains %q", line, got, wantText)
		}
	}
}

// A listing that fails reports where to resume, and still prints valid JSON.
func TestLsFailureReportsResumeKey(t *testing.T) {
	f := newFakeNode(t)
	c := newCLI(t, f.URL)
	f.docs["/v1/buckets/carts/keys"] = func(r *http.Request) any {
		if r.URL.Query().Get("after") != "" || r.URL.Query().Get("before") != "" {
			return "no page"
		}
		return map[string]any{"keys": []any{map[string]any{"key": "alice"}}, "next": "alice", "complete": false}
	}

	got := c.run("ls", "carts", "-o", "json")
	if got.code != cli.ExitFailed || !strings.Contains(got.err, `1 key was listed, resume with --after alice`) ||
		!json.Valid([]byte(got.out)) {
		t.Errorf("ls returned %+v, want ExitFailed, valid JSON and advice to resume with --after alice", got)
	}

	if got = c.run("ls", "carts", "--reverse"); !strings.Contains(got.err, `resume with --before alice`) {
		t.Errorf("ls --reverse returned %+v, want advice to resume with --before alice", got)
	}
}

func TestLsExplainsAnUnknownBucket(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/buckets"] = admin.BucketsDocument{Buckets: []client.Bucket{{Name: "carts", Declared: true}}}

	for bucket, want := range map[string]struct {
		code int
		text string
	}{
		"carts":  {0, ""},
		"cartz":  {1, "starling: bucket cartz has no keys and is not declared; did you mean carts?\n"},
		"orders": {0, "Bucket orders has no keys and is not declared.\n"},
	} {
		f.docs["/v1/buckets/"+bucket+"/keys"] = listedKeys()
		if got := newCLI(t, f.URL).run("ls", bucket); got.code != want.code || got.err != want.text {
			t.Errorf("ls %s: got %+v, want %+v", bucket, got, want)
		}
	}
}
