package main

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

const transferLimitPath = "/v1/node/pace"

// throttledCluster returns three fake nodes that accept limit changes. The second has paused its
// transfers, and the third has slowed them.
func throttledCluster(t *testing.T) []*fakeNode {
	const setting = 64 << 20
	expiry := time.Date(2026, 3, 1, 21, 0, 0, 0, time.UTC)
	var nodes []*fakeNode
	for _, doc := range []admin.TransferLimit{
		{BytesPerSecond: setting, Setting: setting},
		{Paused: true, Setting: setting, Until: client.Time{Time: expiry}},
		{BytesPerSecond: 1 << 20, Setting: setting, Until: client.Time{Time: expiry.Add(250 * time.Millisecond)}},
	} {
		f := newFakeNode(t)
		f.docs[transferLimitPath] = func(r *http.Request) any {
			switch r.Method {
			case http.MethodPut:
				var requested struct {
					Rate    int64 `json:"bytes_per_second"`
					Seconds int64 `json:"seconds"`
				}

				err := json.Unmarshal(f.body, &requested)
				if err != nil || r.Header.Get("Content-Type") != "application/json" {
					t.Errorf("%q as %s: %v", f.body, r.Header.Get("Content-Type"), err)
				}

				doc.BytesPerSecond = requested.Rate
				doc.Paused = requested.Rate == 0
				doc.Until = client.Time{Time: expiry.Add(time.Duration(requested.Seconds) * time.Second)}
			case http.MethodDelete:
				doc = admin.TransferLimit{BytesPerSecond: setting, Setting: setting}
			}

			return doc
		}
		nodes = append(nodes, f)
	}

	setMemberAddresses(nodes, func([]map[string]any) {})
	return nodes
}

func TestThrottleGolden(t *testing.T) {
	nodes := throttledCluster(t)
	c := newCLI(t, nodes[0].URL)
	wantGolden(t, c, "throttle", cli.ExitDone, "cluster", "throttle")
	wantGolden(t, c, "throttle-one", cli.ExitDone, "cluster", "throttle", "1536KiB", "--for", "90m", "--node", "n3")
	wantGolden(t, c, "throttle-hold", cli.ExitDone, "cluster", "throttle", "hold")
	wantGolden(t, c, "throttle-default", cli.ExitDone, "cluster", "throttle", "default")

	// The second node runs a release without this route.
	delete(nodes[1].docs, transferLimitPath)
	at := strings.TrimPrefix(nodes[1].URL, "http://")
	for format, suffix := range map[string]string{cli.OutputTable: "txt", cli.OutputJSON: "json"} {
		got := c.run("cluster", "throttle", "hold", "-o", format)
		if got.code != cli.ExitFailed || !strings.Contains(got.err, "failed to change the rate limit on n2: ") ||
			!strings.Contains(got.err, "The detail.") {
			t.Errorf("cluster throttle hold returned %+v, want ExitFailed with the error from n2", got)
		}
		clitest.Golden(t, "throttle-ill."+suffix, strings.ReplaceAll(got.out, at, "ADDRESS"))
	}
}

// Requests reach only the selected members.
func TestThrottleRequests(t *testing.T) {
	nodes := throttledCluster(t)
	c := newCLI(t, nodes[0].URL)
	for _, tc := range []struct {
		args      string
		method    string
		body      string
		requested []bool
	}{
		{"", "GET", "", []bool{true, true, true}},
		{"--node n2", "GET", "", []bool{false, true, false}},
		{"hold", "PUT", `{"bytes_per_second":0,"seconds":3600}`, []bool{true, true, true}},
		{"hold --for 1s --node n3 --node n1", "PUT", `{"bytes_per_second":0,"seconds":1}`, []bool{true, false, true}},
		{
			"hold --for 1500ms --node n2 --node n2",
			"PUT",
			`{"bytes_per_second":0,"seconds":2}`,
			[]bool{false, true, false},
		},
		{"64KiB --for 24h", "PUT", `{"bytes_per_second":65536,"seconds":86400}`, []bool{true, true, true}},
		{
			"68719476736 --node " + strings.Repeat("3", 32),
			"PUT",
			`{"bytes_per_second":68719476736,"seconds":3600}`,
			[]bool{false, false, true},
		},
		{"default --node n1", "DELETE", "", []bool{true, false, false}},
	} {
		for _, f := range nodes {
			f.last = nil
		}

		got := c.run(append([]string{"cluster", "throttle"}, strings.Fields(tc.args)...)...)
		if got.code != cli.ExitDone || got.err != "" {
			t.Errorf("throttle %s: %+v", tc.args, got)
		}

		for i, f := range nodes {
			requested := f.last != nil && f.last.URL.Path == transferLimitPath
			if requested != tc.requested[i] {
				t.Errorf("throttle %s: n%d was asked: %v", tc.args, i+1, requested)
			}
			if requested && (f.last.Method != tc.method || string(f.body) != tc.body) {
				t.Errorf("throttle %s: n%d was asked %s %q", tc.args, i+1, f.last.Method, f.body)
			}
		}
	}
}

// A query skips dead members. A change reports that it was not applied to them.
func TestThrottleWithUnresponsiveMembers(t *testing.T) {
	nodes := throttledCluster(t)
	c := newCLI(t, nodes[0].URL)
	dead := clitest.ClosedAddress(t)
	one := func(alive bool) func(m []map[string]any) {
		return func(m []map[string]any) { m[1]["http"], m[1]["alive"] = dead, alive }
	}

	all := func(m []map[string]any) {
		for i := range m {
			m[i]["http"] = dead
		}
	}

	removed := func(m []map[string]any) { m[1]["http"], m[1]["alive"], m[1]["state"] = dead, false, "removed" }
	for name, tc := range map[string]struct {
		change   func(m []map[string]any)
		args     string
		code     int
		wantText string
	}{
		"shown, one dead":   {one(false), "", cli.ExitDone, "skipped n2, which is down"},
		"shown, one silent": {one(true), "", cli.ExitFailed, "n2 did not respond: "},
		"shown, all silent": {all, "", cli.ExitUnreachable, "refused"},
		"held, one dead":    {one(false), "hold", cli.ExitFailed, "failed to change the rate limit on n2: "},
		"held, one silent":  {one(true), "hold", cli.ExitFailed, "failed to change the rate limit on n2: "},
		"held, address taken": {
			func(m []map[string]any) { m[1]["http"], m[1]["alive"] = m[2]["http"], false },
			"hold --node n2",
			cli.ExitFailed,
			"another node responds",
		},
		"held, all silent":    {all, "hold", cli.ExitUnreachable, "n3: "},
		"held, another named": {one(false), "hold --node n1", cli.ExitDone, ""},
		"held, dead named":    {one(false), "hold --node n2", cli.ExitUnreachable, "n2: "},
		"held, one gone":      {removed, "hold", cli.ExitDone, ""},
		"held, gone named":    {removed, "hold --node n2", cli.ExitUsage, "no such member"},
	} {
		setMemberAddresses(nodes, tc.change)
		got := c.run(append([]string{"cluster", "throttle"}, strings.Fields(tc.args)...)...)
		if got.code != tc.code || !strings.Contains(got.err, tc.wantText) || tc.wantText == "" && got.err != "" {
			t.Errorf("%s: exit code %d, want %d; %q, want %q in it", name, got.code, tc.code, got.err, tc.wantText)
		}
	}

	nodes[0].docs["/v1/cluster"] = map[string]any{
		"cluster_id": "",
		"waits_for":  "waiting for a second node",
		"members":    []any{},
	}

	got := c.run("cluster", "throttle", "hold")
	if got.code != cli.ExitFailed || !strings.Contains(got.err, "not ready: waiting for a second node") {
		t.Errorf("while the node is not ready: %+v", got)
	}

	setMemberAddresses(nodes, func([]map[string]any) {})
	nodes[2].docs[transferLimitPath] = "hold"
	if got := c.run("cluster", "throttle", "hold"); got.code != cli.ExitFailed ||
		!strings.Contains(got.err, "response is not from a Starling node") {
		t.Errorf("an unrelated response: %+v", got)
	}
}
