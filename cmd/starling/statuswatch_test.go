package main

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/cli"
)

// newWatchedNode returns a fake node whose third member has the given numbers of pending partitions
// in successive responses. A negative number means that the node does not respond.
func newWatchedNode(t *testing.T, pending ...int) *fakeNode {
	f := newFakeNode(t)
	requests := 0
	f.docs["/v1/health"] = func(*http.Request) any {
		if pending[min(requests, len(pending)-1)] == 0 {
			return admin.Health{Healthy: true}
		}
		return admin.Health{
			Findings: []admin.Finding{{Name: "DataMoving", Severity: admin.Planned, Summary: "Data moves."}},
		}
	}

	f.docs["/v1/cluster"] = func(*http.Request) any {
		at := min(requests, len(pending)-1)
		requests++
		if pending[at] < 0 {
			return "not a cluster"
		}

		member := map[string]any{
			"name":     "n3",
			"id":       "03",
			"state":    "active",
			"alive":    true,
			"answered": true,
			"pending":  pending[at],
		}

		return map[string]any{
			"cluster_id": "ab",
			"node":       "n1",
			"partitions": 8,
			"replicas":   2,
			"members":    []any{member},
		}
	}

	return f
}

func TestStatusWatch(t *testing.T) {
	watch := []string{"status", "--watch", "--interval", "100ms", "--until-settled"}
	got := newCLI(t, newWatchedNode(t, 4, -1, 1, 0).URL).run(watch...)
	blocks := strings.Split(got.out, "\n\n")
	if got.code != cli.ExitDone || len(blocks) != 3 || strings.Contains(got.out, "\x1b") ||
		!strings.Contains(got.err, "response is not from a Starling node") {
		t.Fatalf("status --watch returned %+v, want success, 3 plain blocks and a warning about the bad response", got)
	}

	for i, want := range []string{
		"  0% n3 is bootstrapping: 4 partitions to go",
		" 75% n3 is bootstrapping: 1 partition to go",
		"\nhealthy: 8 partitions",
	} {
		if !strings.Contains(blocks[i], want) || !strings.Contains(blocks[i], "Z, as seen by n1\n") {
			t.Errorf("block %d: %q, want %q in it", i, blocks[i], want)
		}
	}

	got = newCLI(t, newWatchedNode(t, 4, 0).URL).run(append(watch, "-o", "json")...)
	docs := json.NewDecoder(strings.NewReader(got.out))
	for _, healthy := range []bool{false, true} {
		var doc struct{ Healthy bool }
		if err := docs.Decode(&doc); err != nil || doc.Healthy != healthy {
			t.Errorf("healthy %v, %v: %+v", doc.Healthy, err, got)
		}
	}

	if got.code != cli.ExitDone || docs.More() {
		t.Errorf("status --watch -o json returned %+v, want success after exactly two documents", got)
	}
}

func TestStatusWatchExitConditions(t *testing.T) {
	got := newCLI(t, newWatchedNode(t, 0).URL).run("status", "--watch", "--interval", "100ms", "--timeout", "350ms")
	if got.code != cli.ExitDone || got.err != "" || strings.Count(got.out, "healthy: 8 partitions") != 1 {
		t.Errorf("watching a stalled transfer: %+v", got)
	}
	if got := newCLI(t, newWatchedNode(t, 4).URL).run(
		"status", "--watch", "--until-settled", "--timeout", "30ms",
	); got.code != cli.ExitFailed || !strings.Contains(got.err, "data is still being transferred") {
		t.Errorf("a watch until all is settled: %+v", got)
	}
}

// Every form of the status shows what a leaving member is waiting for.
func TestStatusShowsLeavingMember(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func(m []map[string]any) { m[2]["state"], m[2]["leaving"] = "leaving", "3 hints for n2\x1b[2J" })
	got := newCLI(t, f.URL).run("status")
	if got.code != cli.ExitDone || !strings.Contains(got.out, "n3 is leaving: waiting for 3 hints for n2\uFFFD[2J\n") {
		t.Errorf("status returned %+v, want success and what n3 is waiting for, without the escape", got)
	}
}
