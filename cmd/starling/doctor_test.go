package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"starling/client"
)

var testTime = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// healthOf returns a health report that matches the members of a fake node.
func healthOf(members []map[string]any) *client.Health {
	h := &client.Health{Node: "n1", At: client.Time{Time: testTime}, Healthy: true, Findings: []client.Finding{}}
	for _, m := range members {
		if m["state"] == "removed" {
			continue
		}

		n := client.NodeHealth{Name: m["name"].(string), HTTP: m["http"].(string), Up: m["alive"].(bool)}
		if n.Up {
			n.Vitals = &client.Vitals{
				Version:            "v1.2.0",
				UptimeSeconds:      5400,
				ClockOffsetSeconds: -0.002,
				DiskUsedBytes:      10 << 30,
				DiskFreeBytes:      50 << 30,
				DiskTotalBytes:     64 << 30,
			}
		} else {
			h.Healthy, h.Findings = false, append(h.Findings, client.Finding{
				Name:     "NodeDown",
				Severity: client.Warning,
				Subject:  n.Name,
				Since:    client.Time{Time: testTime.Add(-3 * time.Minute)},
				Summary:  n.Name + " is down.\x1b[2J",
				Impact:   "Its clients must use another node.",
				Runbook:  "docs/runbooks/NodeDown.md",
				Steps: []client.Step{
					{Text: "Read its log."},
					{Text: "Start it, and watch:", Command: "starling status --watch"},
				},
			})
		}
		h.Nodes = append(h.Nodes, n)
	}

	return h
}

// fakeNodes returns three members, each with its own server.
func fakeNodes(t *testing.T) []*fakeNode {
	list := []*fakeNode{newFakeNode(t), newFakeNode(t), newFakeNode(t)}
	for i, name := range []string{"n1", "n2", "n3"} {
		f := list[i]
		f.docs["/v1/node"], f.docs["/v1/node/peers"] = client.Node{
			Name:    name,
			ID:      strings.Repeat(name[1:], 32),
			Version: "v1.2.0",
		},
			client.Connectivity{Node: name}

		f.docs["/readyz"], f.docs["/metrics"] = map[string]any{"status": "ready"}, map[string]any{}
		f.cluster(func(m []map[string]any) {
			for k := range m {
				m[k]["http"] = strings.TrimPrefix(list[k].URL, "http://")
			}
		})
	}

	return list
}

func TestDoctorGolden(t *testing.T) {
	for name, alive := range map[string]bool{"doctor": true, "doctor-ill": false} {
		doc := &doctorDoc{
			Unreachable: map[string]string{},
			Health: healthOf([]map[string]any{
				{"name": "n1", "http": "10.0.0.1:4700", "alive": true},
				{"name": "n2", "http": "10.0.0.2:4700", "alive": alive},
			}),
		}

		doc.Findings = append(doc.Findings, client.Finding{
			Name:     "FewCopies",
			Severity: client.Note,
			Since:    doc.At,
			Summary:  "There are few copies.",
			Impact:   "It survives less.",
			Steps:    []client.Step{{Text: "Add nodes."}},
		})

		for format, ext := range map[string]string{outputTable: ".txt", outputJSON: ".json"} {
			var out strings.Builder
			if err := (&app{out: &out, output: format}).printDoctor(doc); err != nil {
				t.Fatal(err)
			}
			golden(t, name+ext, out.String())
		}
	}
}

func TestDoctor(t *testing.T) {
	nodes := fakeNodes(t)
	c := newCLI(t, nodes[1].URL)
	if got := c.run("doctor"); got.code != exitDone ||
		!strings.Contains(got.out, "healthy: 3 nodes up") || strings.Contains(got.out, "from here") {
		t.Errorf("%+v", got)
	}

	nodes[0].docs["/v1/node"] = client.Node{Name: "stranger"}
	nodes[1].docs["/v1/health"].(*client.Health).Healthy = false
	nodes[2].Close()
	got := c.run("doctor", "-o", "json")
	var doc struct{ Unreachable map[string]string }
	if err := json.Unmarshal([]byte(got.out), &doc); err != nil || got.code != exitUnhealthy {
		t.Fatalf("%+v, %v", got, err)
	}
	if u := doc.Unreachable; len(u) != 2 || !strings.Contains(u["n1"], "stranger") || u["n3"] == "" {
		t.Errorf("unreachable: %q", u)
	}
	if got := newCLI(t, nodes[2].URL).run("doctor"); got.code != exitUnreachable {
		t.Errorf("without any node: %+v", got)
	}
}

func TestAdviceIncludesEndpointFlag(t *testing.T) {
	f := newFakeNode(t)
	f.cluster(func(m []map[string]any) { m[1]["alive"] = false })
	got := newCLI(t).run("status", "--endpoint", f.URL)
	if !strings.Contains(got.out, "starling status --watch --endpoint "+f.URL+"\n") {
		t.Errorf("%+v", got)
	}
}
