// Package clitest holds the helpers that the tests of several command packages share.
package clitest

import (
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
)

var testTime = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// HealthOf returns a health report that matches the members of a fake node.
func HealthOf(members []map[string]any) *admin.Health {
	h := &admin.Health{Node: "n1", At: client.Time{Time: testTime}, Healthy: true, Findings: []admin.Finding{}}
	for _, m := range members {
		if m["state"] == "removed" {
			continue
		}

		n := admin.NodeHealth{Name: m["name"].(string), HTTP: m["http"].(string), Up: m["alive"].(bool)}
		if n.Up {
			n.Vitals = &admin.Vitals{
				Version:            "v1.2.0",
				UptimeSeconds:      5400,
				ClockOffsetSeconds: -0.002,
				DiskUsedBytes:      10 << 30,
				DiskFreeBytes:      50 << 30,
				DiskTotalBytes:     64 << 30,
			}
		} else {
			h.Healthy, h.Findings = false, append(h.Findings, admin.Finding{
				Name:     "NodeDown",
				Severity: admin.Warning,
				Subject:  n.Name,
				Since:    client.Time{Time: testTime.Add(-3 * time.Minute)},
				Summary:  n.Name + " is down.\x1b[2J",
				Impact:   "Its clients must use another node.",
				Runbook:  "docs/runbooks/NodeDown.md",
				Steps: []admin.Step{
					{Text: "Read its log."},
					{Text: "Start it, and watch:", Command: "starling status --watch"},
				},
			})
		}
		h.Nodes = append(h.Nodes, n)
	}

	return h
}

var update = flag.Bool("update", false, "rewrite the golden files")

// Golden compares with a file under testdata, or writes it with -update.
func Golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s: got\n%swant\n%s", name, got, want)
	}
}

// WriteProblem sends an error response. members holds more JSON members, each after a comma.
func WriteProblem(w http.ResponseWriter, status int, slug, members string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.Header().Set("Keep-Alive", "direct")
	w.WriteHeader(status)
	_, _ = fmt.Fprintf(w, `{"type":"/problems/%s","title":"Title of %s","detail":"The detail."%s}`, slug, slug, members)
}

// ClosedAddress returns an address on which nothing listens.
func ClosedAddress(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	return l.Addr().String()
}

// LinesOf returns an import file with the given number of lines.
func LinesOf(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, `{"key":"k%04d","value":"value %d","content_type":"text/plain"}`+"\n", i, i)
	}
	return b.String()
}

// WriteFile writes text to a temporary file, and returns its path.
func WriteFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "lines.ndjson")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// MemberRepairDoc returns the progress of one member's repair.
func MemberRepairDoc(node string, id, done, total int, unreachable ...string) map[string]any {
	doc := map[string]any{
		"node": node, "id": id, "running": done < total, "pairs_done": done, "pairs_total": total,
		"keys_shipped": done / 2, "bytes_shipped": 100 * done, "unreachable": unreachable,
	}

	if id > 0 {
		doc["started"] = "2026-03-01T12:00:00.125Z"
	}
	return doc
}

// IncompleteRepair returns the final status of a repair that abandoned some pairs.
func IncompleteRepair(node string, id, done, total int) map[string]any {
	doc := MemberRepairDoc(node, id, done, total)
	doc["running"] = false
	return doc
}

// RepairStatusDoc returns the repair status of the given members.
func RepairStatusDoc(unreachable []string, members ...map[string]any) map[string]any {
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

// MemberScrubDoc returns the scrub status of a cluster in which all members responded.
func MemberScrubDoc(members ...admin.MemberScrub) *admin.ScrubStatus {
	return &admin.ScrubStatus{Node: "n1", Members: members, Unreachable: []string{}}
}
