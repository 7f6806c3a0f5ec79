package main

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// planDoc returns a plan in which n3 leaves and n4 joins.
func planDoc() map[string]any {
	node := func(name, state string, before, after, in, out int, bytesIn, bytesOut int64) map[string]any {
		return map[string]any{
			"node": name, "id": strings.Repeat(name[1:], 32), "state": state,
			"partitions_before": before, "partitions_after": after,
			"in": in, "out": out, "bytes_in": bytesIn, "bytes_out": 2 * bytesOut, "bytes_sent": bytesOut,
		}
	}

	return map[string]any{
		"nodes": []any{
			node("n1", "active", 5, 6, 1, 0, 1536<<20, 0),
			node("n3", "leaving", 5, 0, 0, 5, 0, 7680<<20), node("n4", "joining", 0, 4, 4, 0, 6<<30, 0),
		},
		"partitions": 5, "replicas": 5, "bytes": 7680 << 20, "seconds": 117.2, "busy_seconds": 1054.8,
		"survives_before": map[string]any{"nodes": 1, "zones": 1},
		"survives_after":  map[string]any{"nodes": 1, "zones": 1},
		"lost_partitions": []int{}, "at_risk_partitions": []int{},
		"unreachable_partitions": []int{}, "in_doubt_partitions": []int{},
		"blocked_buckets": 0, "warnings": []string{},
	}
}

// planDocWithWarnings returns a plan with every kind of warning.
func planDocWithWarnings() map[string]any {
	doc := planDoc()
	nodes := doc["nodes"].([]any)
	nodes[1].(map[string]any)["state"], nodes[1].(map[string]any)["down"] = "removed", true
	nodes[1].(map[string]any)["node"] = "n3\x1b[2J"

	maps.Copy(doc, map[string]any{
		"survives_before":        map[string]any{"nodes": 1, "zones": 0},
		"survives_after":         map[string]any{"nodes": 0, "zones": 0},
		"lost_partitions":        []int{7},
		"at_risk_partitions":     []int{0, 1, 2, 3, 4, 5, 6, 8, 9, 10, 11, 12},
		"unreachable_partitions": []int{13},
		"in_doubt_partitions":    []int{7},
		"blocked_buckets":        1,
		"warnings":               []string{"n3 answers: it is not dead\x1b[2J"},
	})

	return doc
}

// changeDoc returns the response to an accepted change.
func changeDoc(state string) map[string]any {
	return map[string]any{"node": "n3", "id": strings.Repeat("3", 32), "state": state, "plan": planDoc()}
}

// wantGolden compares a command's table and JSON output with golden files.
func wantGolden(t *testing.T, c *runner, name string, code int, args ...string) {
	t.Helper()
	for format, suffix := range map[string]string{cli.OutputTable: "txt", cli.OutputJSON: "json"} {
		got := c.run(append(args, "-o", format)...)
		if got.code != code || strings.Contains(got.err, "\x1b") {
			t.Errorf("%s as %s: exit code %d, want %d; %q", name, format, got.code, code, got.err)
		}
		clitest.Golden(t, name+"."+suffix, got.out)
		if format == cli.OutputJSON && !json.Valid([]byte(got.out)) {
			t.Errorf("%s: no JSON", name)
		}
	}
}

func TestClusterGolden(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func([]map[string]any) {})
	c := newCLI(t, f.URL)
	f.docs["/v1/cluster/leave"], f.docs["/v1/cluster/remove"], f.docs["/v1/cluster/replace"] = changeDoc("leaving"),
		changeDoc("removed"), changeDoc("removed")
	f.docs["/v1/cluster/plan"] = planDoc()
	wantGolden(t, c, "plan", cli.ExitDone, "cluster", "plan", "--leave", "n3", "--join", "n4")
	wantGolden(t, c, "leave", cli.ExitDone, "cluster", "leave", "n3", "--yes")
	wantGolden(t, c, "removed", cli.ExitDone, "cluster", "remove", "n3", "--yes")
	wantGolden(t, c, "removed", cli.ExitDone, "cluster", "replace", "n3", "--by", "n4", "--yes")

	f.docs["/v1/cluster/plan"] = planDocWithWarnings()
	wantGolden(t, c, "plan-ill", cli.ExitDone, "cluster", "remove", "n3", "--dry-run")
}

// Each command sends the expected request, and a dry run changes nothing.
func TestClusterRequests(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func([]map[string]any) {})
	f.docs["/v1/cluster/leave"], f.docs["/v1/cluster/remove"], f.docs["/v1/cluster/replace"] = changeDoc("leaving"),
		changeDoc("removed"), changeDoc("removed")
	f.docs["/v1/cluster/plan"] = planDoc()

	c := newCLI(t, f.URL)
	for args, want := range map[string]struct {
		request string
		query   url.Values
		body    string
	}{
		"plan": {"GET /v1/cluster/plan", url.Values{}, ""},
		"plan --leave n1 --leave n2 --remove n3 --join n4:rack-2:50 --weight n1:200 " +
			"--zone n1:eu --replace n5:n6": {"GET /v1/cluster/plan",
			url.Values{
				"leave":   {"n1", "n2"},
				"remove":  {"n3"},
				"join":    {"n4:rack-2:50"},
				"weight":  {"n1:200"},
				"zone":    {"n1:eu"},
				"replace": {"n5:n6"},
			},
			""},
		// The node defaults to the endpoint's node.
		"leave --yes":                     {"POST /v1/cluster/leave", url.Values{}, `{"node":"n1"}`},
		"leave n3 --yes":                  {"POST /v1/cluster/leave", url.Values{}, `{"node":"n3"}`},
		"leave n3 --dry-run":              {"GET /v1/cluster/plan", url.Values{"leave": {"n3"}}, ""},
		"leave n3 --wait --yes --dry-run": {"GET /v1/cluster/plan", url.Values{"leave": {"n3"}}, ""},
		"remove n3 --yes":                 {"POST /v1/cluster/remove", url.Values{}, `{"nodes":["n3"],"force":false}`},
		"remove n3 n4 --yes": {
			"POST /v1/cluster/remove", url.Values{}, `{"nodes":["n3","n4"],"force":false}`,
		},
		"leave n3 --yes --force":  {"POST /v1/cluster/leave", url.Values{}, `{"node":"n3","force":true}`},
		"remove n3 --yes --force": {"POST /v1/cluster/remove", url.Values{}, `{"nodes":["n3"],"force":true}`},
		"remove n3 --dry-run":     {"GET /v1/cluster/plan", url.Values{"remove": {"n3"}}, ""},
		"replace n3 --by n4 --yes": {
			"POST /v1/cluster/replace", url.Values{}, `{"node":"n3","by":"n4","force":false}`,
		},
		"replace n3 --by n4 --yes --force": {
			"POST /v1/cluster/replace", url.Values{}, `{"node":"n3","by":"n4","force":true}`,
		},
		"replace n3 --by=n4 --dry-run --yes": {"GET /v1/cluster/plan", url.Values{"replace": {"n3:n4"}}, ""},
	} {
		if got := c.run(append([]string{"cluster"}, strings.Fields(args)...)...); got.code != cli.ExitDone {
			t.Errorf("cluster %s returned %+v, want success", args, got)
			continue
		}
		if got := f.last.Method + " " + f.last.URL.EscapedPath(); got != want.request {
			t.Errorf("cluster %s sent %s, want %s", args, got, want.request)
		}
		if !maps.EqualFunc(f.last.URL.Query(), want.query, slices.Equal[[]string]) || string(f.body) != want.body {
			t.Errorf("%s: %s with %q", args, f.last.URL, f.body)
		}
	}
}

// Without a terminal, a membership change requires --yes, and otherwise only reads its plan.
func TestMembershipChangesRequireConfirmation(t *testing.T) {
	f := newFakeNode(t)
	c := newCLI(t, f.URL)
	c.in = "y\n" // not from a terminal

	for _, args := range []string{
		"cluster leave n3", "cluster leave n3 --wait", "cluster remove n3 --force", "cluster replace n3 --by n4",
	} {
		got := c.run(strings.Fields(args)...)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, "--yes is required") || got.out != "" {
			t.Errorf("%s returned %+v, want only a usage error that asks for --yes", args, got)
		}
		if f.last.URL.Path != "/v1/cluster/plan" {
			t.Errorf("%s sent %s", args, f.last.URL)
		}
	}
}

// If no node is named, the command uses the endpoint's node, provided that there is only one
// endpoint.
func TestNodeDefaultsToSingleEndpoint(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func([]map[string]any) {})
	f.docs["/v1/cluster/leave"], f.docs["/v1/cluster/safe-to-stop"] = changeDoc("leaving"), safetyDoc(true)

	for _, command := range [][]string{{"cluster", "leave", "--yes"}, {"safe-to-stop"}} {
		got := newCLI(t, f.URL, f.URL).run(command...)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, "NODE is required") {
			t.Errorf("%v at two endpoints: %+v", command, got)
		}
		if got := newCLI(t, f.URL, f.URL).run(append(command, "n3")...); got.code != cli.ExitDone {
			t.Errorf("%v n3 at two endpoints: %+v", command, got)
		}
	}

	f.docs["/v1/cluster"] = map[string]any{"cluster_id": "", "members": []any{}}
	got := newCLI(t, f.URL).run("cluster", "leave", "--yes")
	if got.code != cli.ExitFailed || !strings.Contains(got.err, "not joined") {
		t.Errorf("a node without a cluster: %+v", got)
	}
}

// A rejected change is not retried on other endpoints, and the error says which data would be lost.
func TestRejectedChangeReportsDataLoss(t *testing.T) {
	requests := 0
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			requests++
		}
		clitest.WriteProblem(w, http.StatusConflict, "precondition",
			`,"lost_partitions":[4,2],"at_risk_partitions":[7]`)
	}))
	defer srv.Close()

	got := newCLI(t, srv.URL, "127.0.0.1:1").run("cluster", "remove", "n3", "--yes")
	for _, want := range []string{"The detail.", "2 partitions (4, 2)", "1 partition (7)"} {
		if got.code != cli.ExitPrecondition || !strings.Contains(got.err, want) || requests != 1 {
			t.Errorf("%+v, asked %d times; want %q", got, requests, want)
		}
	}
}

// With --wait, the command waits and then reports that the node has left.
func TestLeaveWaitFlag(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/cluster/leave"] = changeDoc("leaving")
	left := false
	f.docs["/v1/cluster"] = func(*http.Request) any {
		state := "active"
		if left {
			state = "removed"
		}

		left = true
		return map[string]any{
			"cluster_id": "ab",
			"node":       "n1",
			"members":    []any{map[string]any{"name": "n3", "id": strings.Repeat("3", 32), "state": state}},
		}
	}

	got := newCLI(t, f.URL).run("cluster", "leave", "n3", "--yes", "--wait")
	if got.code != cli.ExitDone || !strings.HasPrefix(got.out, "n3 is removed\n") {
		t.Errorf("cluster leave --wait returned %+v, want success and a report that n3 is removed", got)
	}
}

// safetyDoc returns a response that says whether n3 is safe to stop.
func safetyDoc(safe bool) map[string]any {
	doc := map[string]any{"nodes": []string{"n3"}, "safe": safe, "reasons": []any{}}
	if !safe {
		doc["reasons"] = []map[string]any{
			{
				"kind":       "quorum",
				"partitions": 12,
				"detail":     "12 partitions would have fewer owners than a quorum\x1b[2J",
			},
			{"kind": "hints", "partitions": 0, "detail": "it keeps 4 hints for n2"},
		}
	}

	return doc
}

func TestSafeToStop(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func([]map[string]any) {})
	c := newCLI(t, f.URL)
	f.docs["/v1/cluster/safe-to-stop"] = safetyDoc(true)
	wantGolden(t, c, "safe", cli.ExitDone, "safe-to-stop", "n3")
	if f.last.URL.RawQuery != "node=n3" {
		t.Errorf("asked %s", f.last.URL)
	}

	f.docs["/v1/cluster/safe-to-stop"] = safetyDoc(false)
	wantGolden(t, c, "safe-ill", cli.ExitUnhealthy, "safe-to-stop")
	if f.last.URL.RawQuery != "node=n1" {
		t.Errorf("asked %s", f.last.URL)
	}

	for args, want := range map[string]string{"n3 n6": "node=n3&node=n6", "--zone c": "zone=c"} {
		c.run(strings.Fields("safe-to-stop " + args)...)
		if got := f.last.URL.RawQuery; got != want {
			t.Errorf("safe-to-stop %s sent the query %q, want %q", args, got, want)
		}
	}

	notes := safetyDoc(true)
	notes["reasons"] = []map[string]any{{"kind": "down", "partitions": 0, "detail": "it is down already"}}
	f.docs["/v1/cluster/safe-to-stop"] = notes
	got := c.run("safe-to-stop", "n3")
	if got.code != cli.ExitDone || !strings.Contains(got.out, "it is down already") {
		t.Errorf("safe-to-stop returned %+v, want success and a note that n3 is down already", got)
	}
}
