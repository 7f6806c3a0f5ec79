package e2e

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/server/console"
)

// fakeNode serves the console with canned responses, for clusters that a test could not start.
type fakeNode struct {
	links               []admin.Link
	members, partitions int
	names               []string
	down                []string
	findings            []admin.Finding
	fails               atomic.Bool // makes /v1/health fail
	// blocked holds the paths whose responses are delayed until their channel is closed.
	blocked map[string]chan struct{}
}

// fakeNow is the time at a fake node, which is far from the browser's.
var fakeNow = time.Date(2025, 3, 1, 12, 0, 0, 0, time.UTC)

func fakeAgo(d time.Duration) client.Time { return client.Time{Time: fakeNow.Add(-d)} }

// newUnhealthyNode returns a node of a large cluster that has findings of every severity, and names
// that look like markup.
func newUnhealthyNode() *fakeNode {
	f := &fakeNode{
		members:    12,
		partitions: 4096,
		names:      []string{"<img src=x onerror=alert(1)>", "a-node-with-a-name-that-is-far-too-long-", "n"},
	}

	f.down = []string{"n2"}
	f.findings = []admin.Finding{
		{
			Name:     "RequestErrors",
			Severity: admin.Critical,
			Since:    fakeAgo(5 * time.Minute),
			Summary:  "4 % of all requests are failing.",
			Impact:   "Clients of " + f.name(0) + " get errors.",
		},
		{
			Name:     "NodeDown",
			Severity: admin.Warning,
			Subject:  "n2",
			Since:    fakeAgo(30 * time.Minute),
			Summary:  "n2 is down.",
			Runbook:  "docs/runbooks/NodeDown.md",
			Steps: []admin.Step{
				{Text: "Watch it:", Command: "starling status --watch"},
				{
					Text:    "Replace it:",
					Command: "starling serve --replace n2 --join " + f.name(1) + ".example.internal:4701",
				},
			},
		},
		{
			Name:     "PeerUnreachable",
			Severity: admin.Warning,
			Subject:  "n5,n8",
			Since:    fakeAgo(2 * time.Hour),
			Summary:  "n5 does not reach n8.",
		},
		{Name: "PeerUnreachable", Severity: admin.Warning, Subject: "n9,n10", Summary: "n9 cannot reach n10."},
		{Name: "DataMoving", Severity: admin.Planned, Since: fakeAgo(time.Minute), Summary: "n11 is joining."},
		{
			Name:     "Insecure",
			Severity: admin.Note,
			Since:    fakeAgo(time.Minute),
			Summary:  "Insecure: n2 requires neither TLS nor credentials.",
		},
		{Name: "VersionsDiffer", Severity: admin.Note, Since: fakeAgo(time.Minute), Summary: "Versions differ."},
	}

	return f
}

// open shows the fake's console until the test ends, and returns its address.
func (f *fakeNode) open(b *browser, view string) string {
	s := httptest.NewServer(f)
	b.t.Cleanup(func() {
		b.visit("about:blank")
		b.waitFor("an empty page", `location.href === 'about:blank'`)
		s.CloseClientConnections()
		s.Close()
	})

	b.visit(s.URL + "/#/" + view)
	return s.Listener.Addr().String()
}

func (f *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if console.Serve(w, r) {
		return
	}

	respond := func(doc any) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(doc)
	}

	if release := f.blocked[r.URL.Path]; release != nil {
		select {
		case <-release:
		case <-r.Context().Done():
			return
		}
	}

	switch r.URL.Path {
	case "/v1/health":
		if f.fails.Load() {
			http.Error(w, "no node here", http.StatusBadGateway)
			return
		}
		respond(f.health())
	case "/v1/history":
		respond(admin.History{
			Start:       fakeAgo(time.Hour),
			StepSeconds: 10,
			Cluster:     fakeTraffic(12_000),
			Nodes:       map[string]admin.Traffic{"n5": fakeTraffic(700)},
		})
	case "/v1/top":
		respond(fakeTop())
	case "/v1/session":
		respond(admin.Session{Security: "off", Grants: []admin.Grant{{Right: admin.RightAdmin}}})
	case "/v1/events":
		respond(admin.Events{Events: []admin.Event{
			{At: fakeAgo(time.Minute), Kind: admin.EventMember, Text: f.name(0) + " started."},
			{At: fakeAgo(40 * time.Minute), Kind: admin.EventRepair, Text: "Over after 5 min: n5 is slow."},
			{At: fakeAgo(45 * time.Minute), Kind: admin.EventFault, Text: "n5 is slow."},
			{At: fakeAgo(48 * time.Hour), Kind: admin.EventOperator, Text: "Somebody began a repair."},
		}})
	case "/v1/cluster":
		respond(f.cluster())
	case "/v1/ring":
		respond(f.ring())
	case "/v1/convergence":
		respond(f.convergence(r.URL.Query().Get("pairs") == "true"))
	case "/v1/hints":
		respond(jsonObject{
			"targets": []jsonObject{{
				"target":     "<i>",
				"hints":      1204,
				"bytes":      99999,
				"state":      "waiting",
				"last_error": "<i>",
			}},
		})
	case "/v1/buckets":
		if r.URL.Query().Has("count") {
			http.Error(w, "too few owners", http.StatusServiceUnavailable)
			return
		}
		respond(admin.BucketsDocument{Buckets: []client.Bucket{{Name: "sparse", Declared: true}}})
	case "/v1/buckets/sparse":
		respond(client.Bucket{Name: "sparse", Declared: true})
	case "/v1/buckets/sparse/keys":
		respond(sparsePage(r.URL.Query().Get("after")))
	case "/v1/buckets/sparse/batch":
		value := &client.SiblingDocument{Encoding: "utf-8", Value: "still\nhere"}
		respond(client.ResultsDocument{Results: []client.ResultDocument{{Status: 200, SiblingDocument: value}}})
	default:
		http.Error(w, "not here", http.StatusNotFound)
	}
}

func (f *fakeNode) name(i int) string { return f.names[i%len(f.names)] + fmt.Sprint(i) }

// owners returns three distinct members, if the cluster has that many.
func (f *fakeNode) owners(p int) []int {
	if f.members < 9 {
		return []int{p % f.members}
	}
	return []int{p % f.members, (p + 1 + p/f.members%4) % f.members, (p + 5 + p/f.members/4%4) % f.members}
}

type jsonObject = map[string]any

func (f *fakeNode) health() admin.Health {
	doc := admin.Health{
		Node:     f.name(0),
		At:       fakeAgo(0),
		Findings: f.findings,
		Healthy:  f.findings[0].Severity == admin.Note,
	}

	doc.Links = f.links
	for i := range f.members {
		n := admin.NodeHealth{
			Name: f.name(i),
			HTTP: fmt.Sprintf("10.0.0.%d:4700", i+1),
			Up:   !slices.Contains(f.down, f.name(i)),
		}
		if n.Up {
			n.Vitals = &admin.Vitals{
				Version:            "v1.2.3",
				UptimeSeconds:      7200,
				ClockOffsetSeconds: -300,
				DiskUsedBytes:      20 << 30,
				DiskFreeBytes:      60 << 30,
				DiskTotalBytes:     100 << 30,
				DiskFloorBytes:     1 << 30,
			}
		}
		doc.Nodes = append(doc.Nodes, n)
	}

	return doc
}

// fakeTraffic returns an hour of traffic that has a gap and ends at the given read rate.
func fakeTraffic(reads float64) admin.Traffic {
	wave := func(last float64) []*float64 {
		values := make([]*float64, 360)
		for i := range values {
			if i < 100 || i > 120 {
				values[i] = new(last * (1 + math.Sin(float64(359-i)/20)/5))
			}
		}
		return values
	}

	return admin.Traffic{
		Reads:  wave(reads),
		Writes: wave(reads / 3),
		Errors: wave(reads / 20),
		P50MS:  wave(1.5),
		P99MS:  wave(12),
	}
}

// cluster returns member states that contradict the health response. The page must ignore them.
func (f *fakeNode) cluster() jsonObject {
	members := []jsonObject{}
	for i := range f.members {
		members = append(members, jsonObject{
			"name":     f.name(i),
			"id":       fmt.Sprint(i),
			"state":    "active",
			"alive":    slices.Contains(f.down, f.name(i)),
			"settled":  3 * f.partitions / f.members,
			"answered": true,
			"hints":    1204,
		})
	}

	return jsonObject{
		"cluster_id": "c1",
		"map_hash":   "m1",
		"partitions": f.partitions,
		"replicas":   3,
		"node":       f.name(0),
		"members":    members,
	}
}

func (f *fakeNode) ring() jsonObject {
	members := []jsonObject{}
	owners := [][]int{}
	pending := [][]int{}

	for i := range f.members {
		members = append(members, jsonObject{"id": fmt.Sprint(i)})
	}

	for p := range f.partitions {
		owners = append(owners, f.owners(p))
		pending = append(pending, []int{})
	}
	return jsonObject{"map_hash": "m1", "members": members, "owners": owners, "pending": pending}
}

func (f *fakeNode) convergence(listed bool) jsonObject {
	doc := jsonObject{
		"converged":            false,
		"pairs_total":          3 * f.partitions,
		"stale":                7,
		"unproven":             3,
		"oldest_proof_seconds": nil,
		"tombstones":           12,
		"purge_blockers":       []jsonObject{{"node": f.name(1), "reason": "<b>it is down</b>"}},
	}

	if !listed {
		return doc
	}

	pairs := []jsonObject{}
	for p := range f.partitions {
		o := f.owners(p)
		for k, pair := range [][2]int{{o[0], o[1]}, {o[0], o[2]}, {o[1], o[2]}} {
			d := jsonObject{
				"partition":          p,
				"a":                  f.name(pair[0]),
				"b":                  f.name(pair[1]),
				"holds":              p > 6,
				"proven_seconds_ago": float64((p*13 + k*700) % 3600),
			}

			if p < 3 {
				d["proven_seconds_ago"] = nil
			}
			pairs = append(pairs, d)
		}
	}

	doc["pairs"] = pairs
	return doc
}

// testConsoleLayoutIsStable releases the responses one by one, and checks that nothing on the page
// moves.
func testConsoleLayoutIsStable(b *browser) {
	arrivals := []struct{ path, shown string }{
		{"/v1/health", text("#headline", "failing")},
		{"/v1/cluster", text(".ring .heart", "nodes up")},
		{"/v1/history", text(".chart", "12K")},
		{"/v1/events", text(".event-list", "is slow")},
		{"/v1/convergence", text(".figures", "to compare")},
	}

	for _, s := range []screen{desktop, phone} {
		// Only shifts on the screen count, so the findings must leave room on it.
		f := &fakeNode{
			members:    3,
			partitions: 16,
			names:      []string{"n"},
			findings:   newUnhealthyNode().findings[:1],
			blocked:    map[string]chan struct{}{},
		}

		for _, a := range arrivals {
			f.blocked[a.path] = make(chan struct{})
		}

		b.emulate(s, "light")
		f.open(b, "")
		b.waitFor("the waiting message", text("#live", "loading"))

		for _, a := range arrivals {
			b.eval("painted()", nil)
			close(f.blocked[a.path])
			b.waitFor(a.path, a.shown)
		}

		var shifts []string
		b.eval("painted().then(() => shifts)", &shifts)
		if len(shifts) > 0 {
			b.t.Errorf("the layout shifts on a %s: %q", s.name, shifts)
		}
	}
	b.wantNoConsoleErrors()
}

// testConsoleShowsFindings checks each view of a large, unhealthy cluster.
func testConsoleShowsFindings(b *browser) {
	f := newUnhealthyNode()
	address := f.open(b, "")
	b.waitFor("the worst finding", text(".bad #headline", f.findings[0].Summary))
	b.waitFor("the finding's explanation", text(".finding", f.findings[0].Impact))
	b.waitFor("its age by the node's clock", text(".finding", "for 5 min"))
	b.waitFor(
		"the rest, without the note",
		`[...document.querySelectorAll('#findings .tag')].map(e => e.innerText).join() === 'critical,warning,warning,planned'`,
	)

	b.waitFor("one entry for findings of one kind", text("#findings .others", "The same applies to n9,n10"))
	b.waitFor("the insecure warning", `document.querySelector("#insecure").checkVisibility()`)
	b.waitFor("a runbook", text("#findings", "Open the NodeDown runbook"))
	b.waitFor("an endpoint for clients only", fmt.Sprintf(
		`[...document.querySelectorAll('.command code')].map(e => e.innerText).join() === %q`,
		"starling status --watch --endpoint "+address+","+f.findings[1].Steps[1].Command))

	b.waitFor("the live members", text(".ring .heart", "11 of 12"))
	b.waitFor("the down members", text("[data-name=n2] .tag", "down")+` && document.querySelector('.piece.down')`)
	b.waitFor("the far end of a link", text("[data-name=n8] .tag", "peer unreachable"))
	b.waitFor("hints with separators", text(".figures", "14,448"))
	b.waitFor("the onsets of the last hour",
		`document.querySelector('.plot[aria-label*="n2 down since"]:not([aria-label*=unreachable])')`)
	b.waitFor("events", `document.querySelectorAll('.event-list li').length === 4`)
	b.waitFor("no markup", `document.querySelectorAll('main img').length === 0`)
	b.waitFor("all nodes", `document.querySelectorAll('.node-list li').length === 12`)
	b.inspect("bounds")
	b.eval(
		`Object.assign(document.querySelector('.command code').style, {whiteSpace: 'nowrap', color: '#444'}), null`,
		nil,
	)

	b.waitFor("the layout check to detect flaws", `/cut off.*contrast/.test(flaws(360))`)
	b.pick("#traffic-scope", "n5")
	b.waitFor("the reads of one node", text(".chart", "700"))
	b.pick("#event-kind", "fault")
	b.waitFor("only the faults", `document.querySelectorAll('.event-list li').length === 1`)
	b.click(".switch [data-order=hash]")
	b.waitFor("the reversed order",
		`document.querySelector('.switch [data-order=hash]').getAttribute('aria-pressed') === 'true'`)
	b.click(".node-list li:nth-child(3) button")
	b.waitFor("one node's segments to be highlighted",
		`document.querySelectorAll('.ring.chosen .piece.out').length > 0`)
	b.click("nav [data-view=nodes]")
	b.waitFor("the notice that there are more entries", text("#more", "and 4 more findings"))

	for _, vital := range []string{"60 GiB of 100 GiB free", "5 min behind", "2 h", "v1.2.3"} {
		b.waitFor(vital, text("#nodes tbody tr", vital))
	}

	b.waitFor("a link to another console", `document.querySelector('#nodes a[href="http://10.0.0.6:4700/"]')`)
	b.waitFor("the targets of the hints", text("#kept tbody th", "<i>"))
	b.inspect("bounds-nodes")
	b.click("nav [data-view=convergence]")
	b.waitFor("the unhealthy pairs to come first",
		`/not verified/.test(document.querySelector('.pair .pair-note')?.innerText)`)
	b.waitFor("the purge blocker as plain text", text("#convergence", "<b>it is down</b>"))
	b.inspect("bounds-convergence")
	b.click("nav [data-view=keys]")
	b.fill("#bucket", "..")
	b.fill("#key", "k")
	b.click("#read")
	b.waitFor("the problem's description", text(".form-message", "Browsers cannot request"))
	b.wantNoConsoleErrors()
}

// testConsoleWithoutResponses checks that the console shows its last data, and the age of that
// data, while requests hang or fail.
func testConsoleWithoutResponses(b *browser) {
	never := make(chan struct{})
	f := &fakeNode{
		members:    1,
		partitions: 16,
		names:      []string{"n"},
		findings: []admin.Finding{{
			Name:     "FewCopies",
			Severity: admin.Note,
			Since:    fakeAgo(time.Hour),
			Summary:  "There is one copy.",
		}},
		blocked: map[string]chan struct{}{"/v1/convergence": never, "/v1/history": never},
	}

	f.open(b, "convergence")
	b.waitFor("the waiting message", text("#convergence", "Querying all members"))
	b.click("nav [data-view=overview]")
	b.waitFor("a note not to count as a fault", text(".ok #headline", "All is well."))
	b.waitFor("the note", text("#notes", "1 note: There is one copy."))
	b.waitFor("the node", text(".ring .heart", "1 of 1"))

	f.fails.Store(true)
	b.waitFor("the headline to be marked as outdated", text(".unknown #headline", "Last known: All is well."))
	b.waitFor("the node to be shown as unresponsive", `!document.querySelector('#stale').hidden`)
	b.waitFor("the age of the data", text("#live", "not reachable, updated"))
	b.inspect("stale")
	f.fails.Store(false)
	b.click("#stale button")
	b.waitFor("the node to be shown as responsive again", `document.querySelector('#stale').hidden`)
	b.wantNoConsoleErrors("502")
}

func testConsoleShowsLinks(b *browser) {
	f := newUnhealthyNode()
	f.links = []admin.Link{
		{
			ID:         "6c1f0e5b9a27d3e4",
			Bucket:     "carts",
			State:      admin.LinkFollowing,
			LagSeconds: 12,
			LagKeys:    3400,
			OwnSite:    "east",
			Site:       "west",
		},
		{
			ID:         "6c1f0e5b9a27d3e4",
			Bucket:     "carts",
			Site:       "north",
			State:      admin.LinkDisconnected,
			LagSeconds: 300,
			Error:      "no response from <i>",
		},
		{ID: "8e3b2a7d1c49f5a6", State: admin.LinkCopying, ComparedKeys: 250, TotalKeys: 1000},
	}

	f.open(b, "convergence")
	for _, want := range []string{
		"east", "west", "following", "12 s", "3,400", "disconnected", "carts, site north: no response from <i>",
		"copying, 250 of about 1,000 keys",
	} {
		b.waitFor(want, text(".links", want))
	}
	b.inspect("links")
}
