package main

import (
	"encoding/json"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/cli"
)

// fakeNodes returns three members, each with its own server.
func fakeNodes(t *testing.T) []*fakeNode {
	list := []*fakeNode{newFakeNode(t), newFakeNode(t), newFakeNode(t)}
	for i, name := range []string{"n1", "n2", "n3"} {
		f := list[i]
		f.docs["/v1/node"], f.docs["/v1/node/peers"] = admin.Node{
			Name:    name,
			ID:      strings.Repeat(name[1:], 32),
			Version: "v1.2.0",
		},
			admin.Connectivity{Node: name}

		f.docs["/readyz"], f.docs["/metrics"] = map[string]any{"status": "ready"}, map[string]any{}
		f.cluster(func(m []map[string]any) {
			for k := range m {
				m[k]["http"] = strings.TrimPrefix(list[k].URL, "http://")
			}
		})
	}

	return list
}

func TestDoctor(t *testing.T) {
	nodes := fakeNodes(t)
	c := newCLI(t, nodes[1].URL)
	if got := c.run("doctor"); got.code != cli.ExitDone ||
		!strings.Contains(got.out, "healthy: 3 nodes up") || strings.Contains(got.out, "from here") {
		t.Errorf("doctor returned %+v, want success with 3 healthy and reachable nodes", got)
	}

	nodes[0].docs["/v1/node"] = admin.Node{Name: "stranger"}
	nodes[1].docs["/v1/health"].(*admin.Health).Healthy = false
	nodes[2].Close()
	got := c.run("doctor", "-o", "json")
	var doc struct{ Unreachable map[string]string }
	if err := json.Unmarshal([]byte(got.out), &doc); err != nil || got.code != cli.ExitUnhealthy {
		t.Fatalf("doctor -o json returned %+v (decoding: %v), want JSON and ExitUnhealthy", got, err)
	}
	if u := doc.Unreachable; len(u) != 2 || !strings.Contains(u["n1"], "stranger") || u["n3"] == "" {
		t.Errorf("unreachable: %q", u)
	}
	if got := newCLI(t, nodes[2].URL).run("doctor"); got.code != cli.ExitUnreachable {
		t.Errorf("without any node: %+v", got)
	}
}

func TestAdviceIncludesEndpointFlag(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func(m []map[string]any) { m[1]["alive"] = false })
	got := newCLI(t).run("status", "--endpoint", f.URL)
	if !strings.Contains(got.out, "starling status --watch --endpoint "+f.URL+"\n") {
		t.Errorf("status returned %+v, want advice that repeats the --endpoint flag", got)
	}
}
