package main

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// newFeedCLI returns a command line whose node has a change feed with the cursors c1 to c3. The
// last of them has expired.
func newFeedCLI(t *testing.T) *runner {
	const fromC2 = `{"type":"put","key":"later","encoding":"utf-8","value":""}
{"type":"checkpoint","cursor":"c3"}
{"type":"error","error":{"type":"/problems/cursor-expired","status":410,"detail":"Too old."}}
`

	const fromC1 = `{"type":"put","key":"a<","context":"x","etag":"\"1\"","fence":"18446744073709551615","content_type":"text/plain","modified":"2026-03-01T12:00:00.000Z","expires_at":"2026-03-02T12:00:00.000Z","encoding":"utf-8","value":"one\n"}
{"type":"put","key":"both","context":"y","siblings":[{"dot":"a:1","encoding":"utf-8","value":"1"},{"dot":"b:1","encoding":"base64","value":"/w=="}]}
{"type":"snapshot_end"}
{"type":"delete","key_base64":"/w==","expired":true,"context":"z","etag":"\"absent-0\""}
{"type":"checkpoint","cursor":"c2","through":"2026-03-01T12:00:01.000Z"}
` + fromC2

	feeds := map[string]string{"c1": fromC1, "c2": fromC2, "": `{"type":"snapshot_start"}
{"type":"checkpoint","cursor":"c1","in_snapshot":true,"lag_seconds":1.5,"unreachable":["n2","n3"],"blocked":"no quorum"}
` + fromC1}

	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		events, ok := feeds[r.URL.Query().Get("since")]
		if !ok || r.URL.Path != "/v1/buckets/b/changes" {
			clitest.WriteProblem(w, http.StatusGone, "cursor-expired", "")
			return
		}
		w.Header().Set("Content-Type", "application/x-ndjson")
		_, _ = io.WriteString(w, events)
	}))
	t.Cleanup(node.Close)
	return newCLI(t, node.URL)
}

func TestWatchFeedOutput(t *testing.T) {
	c := newFeedCLI(t)
	clitest.Golden(t, "watch-feed.txt", c.run("watch", "b", "--count", "1").out)
	const notes = `Warning: cannot reach n2, n3. Changes that no other member holds are delayed.
Warning: the feed is blocked until a changed key can be read: no quorum.
All members are reachable again.
The feed is no longer blocked.
`

	got := c.run("watch", "b", "--count", "1", "-o", "json")
	clitest.Golden(t, "watch-feed.json", got.out)
	if got.code != cli.ExitDone || got.err != notes {
		t.Errorf("exit code %d; standard error:\n%s", got.code, got.err)
	}
}

// fullDisk fails every write that contains the text.
type fullDisk string

func (text fullDisk) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(text)) {
		return 0, errors.New("no space left")
	}
	return len(b), nil
}

func TestWatchFeedCursorFile(t *testing.T) {
	c := newFeedCLI(t)
	path := filepath.Join(t.TempDir(), "cursor")
	args := []string{"watch", "b", "--cursor-file", path}

	wantCursor := func(want string) {
		t.Helper()
		if got, err := os.ReadFile(path); string(got) != want+"\n" {
			t.Fatalf("the cursor file has %q (%v), want %s", got, err, want)
		}
	}

	a := &cli.App{Out: fullDisk("delete"), Err: io.Discard, Env: func(name string) string { return c.env[name] }}
	if code := cli.Execute(t.Context(), a, args, commands...); code != cli.ExitFailed {
		t.Errorf("exit code %d after a failed write", code)
	}
	wantCursor("c1")

	c.run(append(args, "--count", "1", "--since", "now")...).want(t, cli.ExitDone, "put both")
	wantCursor("c2")
	got := c.run(args...)
	if got.code != cli.ExitCursorExpired || got.out != "put later \"\"\n" ||
		!strings.Contains(got.err, "delete "+path) {
		t.Errorf("watch returned %+v, want one event, ExitCursorExpired and advice to delete the cursor file", got)
	}
	wantCursor("c3")

	// The last cursor is saved on exit, even if the file has just been written.
	if err := os.Truncate(path, 0); err != nil {
		t.Fatal(err)
	}

	c.run(append(args, "--count", "3")...).want(t, cli.ExitDone, "put both")
	wantCursor("c2")
}

func TestWatchUsage(t *testing.T) {
	c := newFeedCLI(t)
	for want, args := range map[string][]string{
		"BUCKET is missing":                   {},
		"as two arguments":                    {"b/k"},
		"unexpected argument":                 {"b", "k", "x"},
		"--prefix can only be used with a B":  {"b", "k", "--prefix", "p"},
		"--etag can only be used with a KEY":  {"b", "--etag", `"1"`},
		"--consistency can only be used with": {"b", "--consistency", "one"},
		"does not contain a cursor":           {"b", "--cursor-file", clitest.WriteFile(t, "some notes\n")},
	} {
		got := c.run(append([]string{"watch"}, args...)...)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, want) {
			t.Errorf("watch %v returned %+v, want a usage error that contains %q", args, got, want)
		}
	}
}

func TestWatchFeedErrorsSayWhatToDo(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cursor")
	args := []string{"watch", "b", "--cursor-file", path}
	newFeedCLI(t).run(append(args, "--count", "1")...) // saves a cursor

	for _, tc := range []struct {
		status     int
		kind, want string
	}{
		{http.StatusConflict, "no-change-feed", "starling bucket update b --changes 24h"},
		{http.StatusBadRequest, "bad-cursor", "The cursor was read from " + path},
	} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			clitest.WriteProblem(w, tc.status, tc.kind, "")
		}))
		t.Cleanup(node.Close)
		if got := newCLI(t, node.URL).run(args...); got.code == cli.ExitDone || !strings.Contains(got.err, tc.want) {
			t.Errorf("watch returned %+v after the problem %s, want a failure that contains %q", got, tc.kind, tc.want)
		}
	}
}
