package main

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// convergedDoc returns the response of a converged cluster of three nodes.
func convergedDoc() map[string]any {
	return map[string]any{
		"node": "n1", "converged": true, "oldest_proof_seconds": 12.345,
		"partitions": 8, "pairs_total": 8, "stale": 0, "unproven": 0,
		"pairs": []any{}, "unreachable": []any{}, "filling": 0, "hints": 0, "tombstones": 0, "purge_blockers": []any{},
	}
}

// unconvergedDoc returns a response with every kind of obstacle to convergence.
func unconvergedDoc() map[string]any {
	doc := convergedDoc()
	pairs := []map[string]any{
		{"partition": 0, "a": "n1", "b": "n2", "proven_seconds_ago": 0.25, "holds": true},
		{"partition": 1, "a": "n1", "b": "n2", "proven_seconds_ago": 3.04, "holds": false},
		{"partition": 2, "a": "n2", "b": "n3", "proven_seconds_ago": 4000.7, "holds": false},
		{"partition": 3, "a": "n2", "b": "n3", "proven_seconds_ago": nil, "holds": false},
		{"partition": 4, "a": "n1", "b": "n3", "proven_seconds_ago": nil, "holds": false},
	}

	for name, value := range map[string]any{
		"converged": false, "oldest_proof_seconds": nil, "stale": 4,
		"unproven": 2, "pairs": pairs, "unreachable": []string{"n2", "n4\x1b[2J"},
		"filling": 1, "hints": 120, "tombstones": 1,
		"purge_blockers": []map[string]any{{"node": "n2", "reason": "peer unreachable\x1b[2J"}},
	} {
		doc[name] = value
	}

	return doc
}

func TestConvergenceGolden(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func([]map[string]any) {})
	c := newCLI(t, f.URL)
	for name, doc := range map[string]map[string]any{
		"convergence":     convergedDoc(),
		"convergence-ill": unconvergedDoc(),
	} {
		f.docs["/v1/convergence"] = doc
		code, wantText := cli.ExitDone, ""
		if name == "convergence-ill" {
			code = cli.ExitUnhealthy
			wantText = "starling: the cluster is not converged\n"
		}

		for _, format := range []string{cli.OutputTable, cli.OutputJSON} {
			got := c.run("convergence", "-o", format)
			if got.code != code || got.err != wantText {
				t.Errorf("%s as %s: exit code %d, want %d; %q", name, format, got.code, code, got.err)
			}

			extension := map[string]string{cli.OutputTable: "txt", cli.OutputJSON: "json"}[format]
			clitest.Golden(t, name+"."+extension, got.out)
			if format == cli.OutputJSON && !json.Valid([]byte(got.out)) {
				t.Errorf("%s: no JSON", name)
			}
			if f.last.URL.RawQuery != "stale=true" {
				t.Errorf("asked %s", f.last.URL)
			}
		}
	}
}

// The status command prints a line for convergence, but does not depend on it.
func TestStatusShowsConvergence(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func([]map[string]any) {})
	c := newCLI(t, f.URL)
	for name, tc := range map[string]struct {
		doc      any
		wantText string
	}{
		"converged":     {convergedDoc(), "converged, oldest proof 12 s ago\n"},
		"not converged": {unconvergedDoc(), "not converged: 4 unverified replica pairs, n2, n4"},
		"unknown":       {nil, "convergence unknown: The detail. (HTTP 404)"},
	} {
		f.docs["/v1/convergence"] = tc.doc
		if tc.doc == nil {
			delete(f.docs, "/v1/convergence")
		}

		got := c.run("status")
		lines := strings.Split(strings.TrimSuffix(got.out, "\n"), "\n")
		if got.code != cli.ExitDone || got.err != "" || !strings.HasPrefix(lines[len(lines)-1]+"\n", tc.wantText) {
			t.Errorf("%s: status returned %+v, want success and a last line that starts with %q",
				name, got, tc.wantText)
		}
		if f.last.URL.String() != "/v1/convergence?pairs=false" {
			t.Errorf("%s: asked %s", name, f.last.URL)
		}

		var doc struct{ Convergence *admin.Convergence }
		err := json.Unmarshal([]byte(c.run("status", "-o", "json").out), &doc)
		if err != nil || (doc.Convergence == nil) != (tc.doc == nil) {
			t.Errorf("%s: status -o json shows the convergence %+v, %v, want it exactly if the node reports it",
				name, doc.Convergence, err)
		}
	}
}

// A node that has not joined is not asked whether it has converged.
func TestStatusSkipsConvergenceBeforeJoining(t *testing.T) {
	f := newFakeNode(t)
	f.docs["/v1/cluster"] = map[string]any{"cluster_id": "", "members": []any{}}
	f.docs["/v1/convergence"] = func(r *http.Request) any {
		t.Errorf("asked %s", r.URL)
		return convergedDoc()
	}

	if got := newCLI(t, f.URL).run("status"); strings.Contains(got.out, "onverge") {
		t.Errorf("status before joining returned %+v, want no mention of convergence", got)
	}
}
