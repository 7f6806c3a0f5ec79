package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

// hintedCluster returns three fake nodes with hints. The first node lists the addresses of all
// three.
func hintedCluster(t *testing.T) []*fakeNode {
	var nodes []*fakeNode
	for i := range 3 {
		f := newFakeNode(t)
		f.docs["/v1/hints"] = map[string]any{"node": fmt.Sprint("n", i+1), "hints": 0, "bytes": 0, "targets": []any{}}
		f.docs["/v1/hints/replay"] = map[string]any{"pending": 0}
		nodes = append(nodes, f)
	}

	nodes[0].docs["/v1/hints"] = map[string]any{"node": "n1", "hints": 5, "bytes": 50, "targets": []map[string]any{
		{
			"target":     "n4",
			"id":         "04",
			"hints":      2,
			"bytes":      20,
			"state":      "waiting",
			"delivered":  0,
			"last_error": "peer unreachable\x1b[2J",
		},
		{"target": "n5", "id": "05", "hints": 3, "bytes": 30, "state": "draining", "delivered": 7, "last_error": ""},
		{"target": "n6", "id": "06", "hints": 0, "bytes": 0, "state": "idle", "delivered": 9, "last_error": ""},
	}}

	nodes[2].docs["/v1/hints"] = map[string]any{"node": "n3", "hints": 1, "bytes": 10, "targets": []map[string]any{
		{"target": "n4", "id": "04", "hints": 1, "bytes": 10, "state": "waiting", "delivered": 0, "last_error": ""},
	}}

	nodes[0].docs["/v1/hints/replay"] = map[string]any{"pending": 5}
	nodes[2].docs["/v1/hints/replay"] = map[string]any{"pending": 1}
	setMemberAddresses(nodes, func([]map[string]any) {})
	return nodes
}

// setMemberAddresses points each member's address at its fake node, and then applies change.
func setMemberAddresses(nodes []*fakeNode, change func(members []map[string]any)) {
	nodes[0].cluster(func(m []map[string]any) {
		for i, f := range nodes {
			f.docs["/v1/node"] = map[string]any{"name": m[i]["name"], "id": m[i]["id"]}
			m[i]["http"] = strings.TrimPrefix(f.URL, "http://")
		}
		change(m)
	})
}

func TestHintsGolden(t *testing.T) {
	nodes := hintedCluster(t)
	c := newCLI(t, nodes[0].URL)
	dead := clitest.ClosedAddress(t)
	for _, unhealthy := range []bool{false, true} {
		if unhealthy {
			// The second member is down, and a fourth has been removed.
			setMemberAddresses(nodes, func(m []map[string]any) { m[1]["alive"], m[1]["http"] = false, dead })
		}

		for name, args := range map[string][]string{"hints": {"hints", "ls"}, "replay": {"hints", "replay"}} {
			if unhealthy {
				name += "-ill"
			}

			for _, format := range []string{cli.OutputTable, cli.OutputJSON} {
				got := c.run(append(args, "-o", format)...)
				if got.code != 0 || strings.Contains(got.err, "skipped n2, which is down") != unhealthy {
					t.Errorf("%s: the command returned %+v, want success, and a note about n2 exactly if it is down",
						name, got)
				}
				extension := map[string]string{cli.OutputTable: "txt", cli.OutputJSON: "json"}[format]
				clitest.Golden(t, name+"."+extension,
					strings.ReplaceAll(got.out, dead, "ADDRESS"))
				if format == cli.OutputJSON && !json.Valid([]byte(got.out)) {
					t.Errorf("%s: no JSON", name)
				}
			}
		}
	}
}

func TestHintsWithUnresponsiveMembers(t *testing.T) {
	nodes := hintedCluster(t)
	c := newCLI(t, nodes[0].URL)
	dead := clitest.ClosedAddress(t)
	for name, tc := range map[string]struct {
		change   func(m []map[string]any)
		code     int
		wantText string
	}{
		"a live member": {func(m []map[string]any) { m[1]["http"] = dead }, cli.ExitFailed, "n2 did not respond: "},
		"a removed member": {
			func(m []map[string]any) { m[1]["http"], m[1]["state"], m[1]["alive"] = dead, "removed", false },
			cli.ExitDone,
			"",
		},
		"all members, some dead": {func(m []map[string]any) {
			m[0]["http"], m[1]["http"], m[2]["http"], m[1]["alive"] = dead, dead, dead, false
		}, cli.ExitUnreachable, "refused"},
		"all members, all dead": {func(m []map[string]any) {
			for i := range m {
				m[i]["http"], m[i]["alive"] = dead, false
			}
		}, cli.ExitUnreachable, "refused"},
	} {
		setMemberAddresses(nodes, tc.change)
		got := c.run("hints", "ls")
		if got.code != tc.code || !strings.Contains(got.err, tc.wantText) || tc.code == 0 && got.err != "" {
			t.Errorf("%s: exit code %d, want %d; %s", name, got.code, tc.code, got.err)
		}
	}
}

func TestHintsReplayToTarget(t *testing.T) {
	nodes := hintedCluster(t)
	c := newCLI(t, nodes[0].URL)
	if got := c.run("hints", "replay", "--target", "n 4"); got.code != 0 {
		t.Fatalf("hints replay --target returned %+v, want success", got)
	}

	for i, f := range nodes {
		if f.last.Method != http.MethodPost || f.last.URL.Query().Get("target") != "n 4" {
			t.Errorf("n%d was asked %s %s", i+1, f.last.Method, f.last.URL)
		}
	}

	// A target that is no longer in the map is known only to the nodes that hold hints for it.
	delete(nodes[1].docs, "/v1/hints/replay")
	nodes[1].missingProblem = "no-such-node"
	got := c.run("hints", "replay", "--target", "n4", "-o", "json")
	var doc struct {
		Pending              int
		Holders, Unreachable []any
	}

	err := json.Unmarshal([]byte(got.out), &doc)
	if err != nil || got.code != 0 || doc.Pending != 6 || len(doc.Holders) != 3 || len(doc.Unreachable) != 0 {
		t.Errorf("hints replay returned %+v (decoding: %v), want 6 pending hints and 3 reachable holders", got, err)
	}

	for _, f := range nodes {
		delete(f.docs, "/v1/hints/replay")
		f.missingProblem = "no-such-node"
	}

	if got := c.run("hints", "replay", "--target", "n7"); got.code != cli.ExitFailed ||
		!strings.Contains(got.err, "(HTTP 404)") {
		t.Errorf("an unknown target: %+v", got)
	}
}
