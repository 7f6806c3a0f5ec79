package main

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client"
)

// memberRepairDoc returns the progress of one member's repair.
func memberRepairDoc(node string, id, done, total int, unreachable ...string) map[string]any {
	doc := map[string]any{
		"node": node, "id": id, "running": done < total, "pairs_done": done, "pairs_total": total,
		"keys_shipped": done / 2, "bytes_shipped": 100 * done, "unreachable": unreachable,
	}

	if id > 0 {
		doc["started"] = "2026-03-01T12:00:00.125Z"
	}
	return doc
}

// incompleteRepair returns the final status of a repair that abandoned some pairs.
func incompleteRepair(node string, id, done, total int) map[string]any {
	doc := memberRepairDoc(node, id, done, total)
	doc["running"] = false
	return doc
}

// repairStatusDoc returns the repair status of the given members.
func repairStatusDoc(unreachable []string, members ...map[string]any) map[string]any {
	sum := map[string]int{}
	running := false
	for _, m := range members {
		running = running || m["running"].(bool)
		for _, name := range []string{"pairs_done", "pairs_total", "keys_shipped", "bytes_shipped"} {
			sum[name] += m[name].(int)
		}
	}

	doc := map[string]any{"node": "n1", "running": running, "members": members, "unreachable": unreachable}
	for name, n := range sum {
		doc[name] = n
	}
	return doc
}

func TestRepairGolden(t *testing.T) {
	f := newFakeNode(t)
	c := newCLI(t, f.URL)
	for name, tc := range map[string]struct {
		doc      map[string]any
		wantText string
	}{
		"repair": {
			repairStatusDoc(
				[]string{},
				memberRepairDoc("n1", 3, 20, 20),
				memberRepairDoc("n2", 1, 14, 14),
				memberRepairDoc("n3", 0, 0, 0),
			),
			"",
		},
		"repair-ill": {
			repairStatusDoc(
				[]string{"n4\x1b[2J"},
				memberRepairDoc("n1", 3, 5, 20, "n4\x1b[2J"),
				memberRepairDoc("n2", 1, 14, 14),
			),
			", which did not respond\n",
		},
		"repair-incomplete": {
			repairStatusDoc([]string{}, incompleteRepair("n1", 3, 18, 20), memberRepairDoc("n2", 1, 14, 14)), "",
		},
		"repair-none": {repairStatusDoc([]string{}), ""},
	} {
		f.docs["/v1/repair"] = tc.doc
		for _, args := range [][]string{{"repair", "status"}, {"repair", "start"}} {
			for _, format := range []string{outputTable, outputJSON} {
				got := c.run(append(args, "-o", format)...)
				if got.code != exitDone || !strings.HasSuffix(got.err, tc.wantText) ||
					(got.err == "") != (tc.wantText == "") || strings.Contains(got.err, "\x1b") {
					t.Errorf("%s: %+v", name, got)
				}
				golden(t, name+"."+map[string]string{outputTable: "txt", outputJSON: "json"}[format], got.out)
				if format == outputJSON && !json.Valid([]byte(got.out)) {
					t.Errorf("%s: no JSON", name)
				}
			}
		}
	}
}

func TestRepairRequests(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/repair"] = repairStatusDoc([]string{}, memberRepairDoc("n1", 1, 0, 0))
	c := newCLI(t, f.URL)
	for args, want := range map[string]struct {
		method string
		query  url.Values
	}{
		"repair start":               {http.MethodPost, url.Values{}},
		"repair start --partition 0": {http.MethodPost, url.Values{"partition": {"0"}}},
		"repair start --bucket b --node n%4 --partition 7": {
			http.MethodPost, url.Values{"partition": {"7"}, "bucket": {"b"}, "node": {"n%4"}},
		},
		"repair start --wait": {http.MethodPost, url.Values{}},
		"repair status":       {http.MethodGet, url.Values{}},
	} {
		if got := c.run(strings.Fields(args)...); got.code != exitDone {
			t.Fatalf("%s: %+v", args, got)
		}
		if f.last.Method != want.method || !maps.EqualFunc(f.last.URL.Query(), want.query, slices.Equal[[]string]) {
			t.Errorf("%s: %s %s", args, f.last.Method, f.last.URL)
		}
	}
}

// The exit code of a rejected repair follows the HTTP status.
func TestRejectedRepairExitCode(t *testing.T) {
	for status, want := range map[int]int{400: exitUsage, 404: exitFailed, 409: exitPrecondition, 503: exitFailed} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			problem(w, status, "x", "")
		}))
		got := newCLI(t, srv.URL).run("repair", "start", "--wait")
		if got.code != want || !strings.Contains(got.err, "The detail.") {
			t.Errorf("%d: %+v", status, got)
		}
		srv.Close()
	}
}

// runAwaitRepair waits for a repair, while a fake node returns the responses in order and then
// repeats the last. It also returns the progress output.
func runAwaitRepair(
	t *testing.T, timeout time.Duration, begun map[string]any, responses ...any,
) (last *client.RepairStatus, progress string, failed error) {
	t.Helper()
	requests := 0
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		doc := responses[min(requests, len(responses)-1)]
		requests++
		if r.Method != http.MethodGet || doc == nil {
			problem(w, http.StatusServiceUnavailable, "not-ready", "")
			return
		}
		_ = json.NewEncoder(w).Encode(doc)
	}))
	defer srv.Close()

	var out bytes.Buffer
	a := &app{err: &out, endpointFlag: []string{srv.URL}, timeout: timeout, env: func(string) string { return "" }}
	raw, err := json.Marshal(begun)
	if err != nil {
		t.Fatal(err)
	}

	first := &client.RepairStatus{}
	if err := json.Unmarshal(raw, first); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	last, failed = a.awaitRepair(ctx, first, time.Millisecond)
	return last, out.String(), failed
}

func TestRepairWait(t *testing.T) {
	none := []string{}
	begun := repairStatusDoc(none, memberRepairDoc("n1", 3, 0, 20),
		memberRepairDoc("n2", 1, 0, 14), memberRepairDoc("n3", 9, 0, 0))
	half := repairStatusDoc(none, memberRepairDoc("n1", 3, 20, 20), memberRepairDoc("n2", 1, 7, 14))
	done := repairStatusDoc(none, memberRepairDoc("n1", 3, 20, 20), memberRepairDoc("n2", 1, 14, 14))

	for name, tc := range map[string]struct {
		begun     map[string]any
		responses []any
		wantText  string // empty if every pair was compared
		pairs     int    // in the last status
	}{
		"nothing to do":    {repairStatusDoc(none, memberRepairDoc("n1", 1, 0, 0)), []any{nil}, "", 0},
		"until finished":   {begun, []any{begun, half, done}, "", 34},
		"across an outage": {begun, []any{half, nil, repairStatusDoc([]string{"n2"}), done}, "", 34},
		"a member did not start": {
			repairStatusDoc([]string{"n4"}, memberRepairDoc("n1", 3, 0, 20)), []any{done}, "n4 did not start", 34,
		},
		"a member could not reach another": {
			begun,
			[]any{
				repairStatusDoc(none, memberRepairDoc("n1", 3, 20, 20, "n4", "n5"), memberRepairDoc("n2", 1, 14, 14)),
			},
			"incomplete: n1 could not reach n4, n5",
			34,
		},
		"a member abandoned pairs": {
			begun,
			[]any{repairStatusDoc(none, incompleteRepair("n1", 3, 17, 20), memberRepairDoc("n2", 1, 14, 14))},
			"n1 skipped 3 pairs",
			31,
		},
		"a member restarted": {
			begun,
			[]any{repairStatusDoc(none, memberRepairDoc("n1", 3, 20, 20), memberRepairDoc("n2", 0, 0, 0))},
			"n2: restarted or started another repair",
			20,
		},
		"a member is gone": {
			begun,
			[]any{half, repairStatusDoc([]string{"n2"}, memberRepairDoc("n1", 3, 20, 20))},
			"n2: stopped responding",
			20,
		},
		"all are gone": {begun, []any{half, nil}, "n2: The detail. (HTTP 503)", 27},
	} {
		last, progress, err := runAwaitRepair(t, 0, tc.begun, tc.responses...)
		if (err == nil) != (tc.wantText == "") ||
			err != nil && (!strings.Contains(err.Error(), tc.wantText) || exitCode(err) != exitFailed) {
			t.Errorf("%s: %v", name, err)
		}
		if last.PairsDone != tc.pairs || progress != "" {
			t.Errorf("%s: last %+v, printed %q where there is no terminal", name, last, progress)
		}
	}

	_, _, err := runAwaitRepair(t, 30*time.Millisecond, begun, begun)
	if err == nil || !strings.Contains(err.Error(), "the repair continues") || exitCode(err) != exitFailed {
		t.Errorf("a wait that is cut short: %v", err)
	}
}

// The command stops waiting for a member after one long outage, but not after many short ones.
func TestRepairWatchDropsUnresponsiveMember(t *testing.T) {
	begun := client.RepairStatus{Members: []client.MemberRepair{{Node: "n1", ID: 1, Running: true}}}
	w := watchRepair(&begun)
	silence := func(polls int) {
		for range polls {
			w.update(&client.RepairStatus{}, "silence")
		}
	}

	for range 3 {
		silence(maxFailedPolls - 1)
		w.update(&begun, "")
		if w.done() {
			t.Fatal("the command stopped waiting for a member that responds intermittently")
		}
	}

	silence(maxFailedPolls)
	if err := w.result(); !w.done() || err == nil || !strings.Contains(err.Error(), "n1: silence") {
		t.Errorf("over %v, %v", w.done(), err)
	}
}

// With --wait, the command prints the final status and reports the pairs that were not compared.
func TestRepairStartWaitFlag(t *testing.T) {
	f := newFakeNode(t)
	requests := 0
	f.docs["/v1/repair"] = func(r *http.Request) any {
		if r.Method == http.MethodPost {
			return repairStatusDoc([]string{}, memberRepairDoc("n1", 3, 0, 20))
		}
		requests++
		return repairStatusDoc([]string{}, memberRepairDoc("n1", 3, 20, 20, "n4"))
	}

	got := newCLI(t, f.URL).run("repair", "start", "--wait", "-o", "json")
	var doc client.RepairStatus
	if err := json.Unmarshal([]byte(got.out), &doc); err != nil || doc.PairsDone != 20 || requests != 1 {
		t.Errorf("%+v, %v, asked %d times", got, err, requests)
	}
	if got.code != exitFailed || got.err != "starling: repair incomplete: n1 could not reach n4\n" {
		t.Errorf("%+v", got)
	}
}

func TestRepairProgressLine(t *testing.T) {
	for want, c := range map[string]client.RepairCount{
		"[------------------------]   0% repairing: 0 of 34 pairs, 0 keys transferred": {PairsTotal: 34},
		"[############------------]  50% repairing: " +
			"17 of 34 pairs, 7 keys transferred": {PairsDone: 17, PairsTotal: 34, KeysShipped: 7},
		"[########################] 100% repairing: 0 of 0 pairs, 0 keys transferred": {},
	} {
		if got := repairProgressLine(c); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
