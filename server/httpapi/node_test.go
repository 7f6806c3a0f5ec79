package httpapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/coordinator/hint"
	"starling/ring"
	"starling/server/httpapi/adminapi"
	"starling/server/httpapi/internal/wire"
)

// fakeHost is a node whose connectivity the test controls.
type fakeHost struct{ ways []adminapi.Reachability }

func (h *fakeHost) Report() admin.Node {
	return admin.Node{
		Version:  "v1",
		Revision: "abc",
		Go:       "go1",
		OS:       "linux",
		Arch:     "amd64",
		CPUs:     2,
		Started:  wire.TimeOf(1000),
		Settings: []admin.Setting{{Name: "zone", Value: "z", Source: "default"}},
	}
}

func (h *fakeHost) ProbeMembers(ctx context.Context) []adminapi.Reachability {
	if _, ok := ctx.Deadline(); !ok {
		panic("no deadline")
	}
	return h.ways
}

func TestHost(t *testing.T) {
	now := time.UnixMilli(5678)
	f := serve(t, func(o *Options) { o.Admin.Host, o.Now = &fakeHost{}, func() time.Time { return now } })
	var doc admin.Node
	a := f.do("GET", "/v1/node", "").want(200).wantHeader("Cache-Control", "no-store")
	a.decode(&doc)

	want := admin.Node{
		Name:      "n1",
		ID:        nodeID(1).String(),
		ClusterID: doc.ClusterID,
		Version:   "v1",
		Revision:  "abc",
		Go:        "go1",
		OS:        "linux",
		Arch:      "amd64",
		CPUs:      2,
		Started:   client.Time{Time: time.UnixMilli(1000).UTC()},
		Now:       client.Time{Time: now.UTC()},
		Settings:  []admin.Setting{{Name: "zone", Value: "z", Source: "default"}},
	}
	if !reflect.DeepEqual(doc, want) ||
		len(doc.ClusterID) != 32 ||
		!bytes.Contains(a.body, []byte(`"started":"1970-01-01T00:00:01.000Z","now":"1970-01-01T00:00:05.678Z"`)) {
		t.Errorf("got\n%+v\nwant\n%+v", doc, want)
	}
	f.do("GET", "/v1/node?x=1", "").wantProblem(400, "bad-parameter", "accepts no parameters")
}

func TestReach(t *testing.T) {
	h := &fakeHost{}
	f := serve(t, func(o *Options) { o.Admin.Host = h })
	f.do("GET", "/v1/node/peers", "").want(200).wantBody(`{"node":"n1","peers":[]}`)

	h.ways = []adminapi.Reachability{{
		Node:  nodeID(4),
		Alive: true,
		UDP:   adminapi.ProbeResult{Err: fmt.Errorf("gossip: %w", errors.New("no answer"))},
		RPC:   adminapi.ProbeResult{RTT: 420 * time.Microsecond},
	}}

	var doc admin.Connectivity
	f.do("GET", "/v1/node/peers", "").want(200).decode(&doc)
	want := admin.Connectivity{
		Node: "n1",
		Peers: []admin.PeerConnectivity{{
			Name:  "n4",
			ID:    nodeID(4).String(),
			Alive: true,
			UDP:   admin.PingResult{Error: doc.Peers[0].UDP.Error},
			RPC:   admin.PingResult{OK: true, RoundTripMS: 0.42},
		}},
	}
	if !reflect.DeepEqual(doc, want) || !strings.Contains(doc.Peers[0].UDP.Error, "no answer") {
		t.Errorf("got\n%+v\nwant\n%+v", doc, want)
	}
}

func TestProfiles(t *testing.T) {
	f := serve(t, func(o *Options) { o.Admin.Profiles = true })
	for _, name := range []string{"heap", "goroutine", "goroutineleak", "allocs", "mutex", "block", "threadcreate"} {
		if a := f.do("GET", "/debug/pprof/"+name, "").want(200); string(a.body[:2]) != "\x1f\x8b" {
			t.Errorf("%s is not a pprof profile: %.40q", name, a.body)
		}
	}

	a := f.do("GET", "/debug/pprof/goroutine?debug=2", "").want(200)
	if !strings.Contains(string(a.body), "goroutine 1 [") {
		t.Errorf("goroutines as text: %.100s", a.body)
	}
	if a := f.do("GET", "/debug/pprof/profile?seconds=1", "").want(200); string(a.body[:2]) != "\x1f\x8b" {
		t.Errorf("the CPU's profile: %.40q", a.body)
	}

	f.do("GET", "/debug/pprof/profile?seconds=31", "").wantProblem(400, "bad-parameter", "1 to 30")
	f.do("GET", "/debug/pprof/heap?debug=x", "").wantProblem(400, "bad-parameter", "0 to 2")
	f.do("GET", "/debug/pprof/keys", "").wantProblem(404, "no-such-resource", "heap")
	serve(t).do("GET", "/debug/pprof/heap", "").want(503)
}

// fakeTransferLimit applies and records its calls.
type fakeTransferLimit struct {
	rate, setting int64
	until         time.Time
	calls         []string
}

func (p *fakeTransferLimit) Setting() int64 { return p.setting }

func (p *fakeTransferLimit) Current() (int64, time.Time) { return p.rate, p.until }

func (p *fakeTransferLimit) Change(bytesPerSecond int64, until time.Time) {
	p.rate, p.until = bytesPerSecond, until
	p.calls = append(p.calls, fmt.Sprint("change ", bytesPerSecond))
}

func (p *fakeTransferLimit) Reset() {
	p.rate = p.setting
	p.until = time.Time{}
	p.calls = append(p.calls, "reset")
}

// serveTransferLimit serves a node whose setting is 64 MiB a second.
func serveTransferLimit(t *testing.T, change ...func(*Options)) (*fixture, *fakeTransferLimit) {
	limit := &fakeTransferLimit{rate: 64 << 20, setting: 64 << 20}
	return serve(t, append(change, func(o *Options) { o.Admin.TransferLimit = limit })...), limit
}

// atSetting is the response of a node whose limit has not been overridden.
const atSetting = `{"node":"n1","bytes_per_second":67108864,"held":false,"setting":67108864}`

// The limit can be read, overridden temporarily and reset. The clock of the test is fixed at
// 10:00:00.125.
func TestTransferLimit(t *testing.T) {
	var log logBuffer
	f, limit := serveTransferLimit(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	f.do("GET", transferLimitRoute, "").want(200).wantHeader("Cache-Control", "no-store").wantBody(atSetting)
	f.do("HEAD", transferLimitRoute, "").want(200).wantBody("")

	for _, tc := range []struct{ body, want, until string }{
		{`{"bytes_per_second":0}`, `"bytes_per_second":0,"held":true`, "11:00:00.125"},
		{`{"seconds":1,"bytes_per_second":65536}`, `"bytes_per_second":65536,"held":false`, "10:00:01.125"},
		{
			`{"bytes_per_second":68719476736,"seconds":7200}`,
			`"bytes_per_second":68719476736,"held":false`,
			"12:00:00.125",
		},
	} {
		want := fmt.Sprintf(`{"node":"n1",%s,"setting":67108864,"until":"2026-11-02T%sZ"}`, tc.want, tc.until)
		f.do("PUT", transferLimitRoute, tc.body, "Content-Type: application/json").want(200).
			wantHeader("Cache-Control", "no-store").wantBody(want)
		f.do("GET", transferLimitRoute, "").want(200).wantBody(want)
	}

	f.do("PUT", transferLimitRoute, `{"bytes_per_second":0,"seconds":86400}`, "Content-Type: application/json").
		want(200)
	if day := f.now.Now().Add(24 * time.Hour); !limit.until.Equal(day) {
		t.Errorf("until %v, want %v", limit.until, day)
	}

	for range 2 { // The request is idempotent.
		f.do("DELETE", transferLimitRoute, "").want(200).wantHeader("Cache-Control", "no-store").wantBody(atSetting)
	}

	want := []string{"change 0", "change 65536", "change 68719476736", "change 0", "reset", "reset"}
	if !slices.Equal(limit.calls, want) {
		t.Errorf("called %v, want %v", limit.calls, want)
	}

	for _, says := range []string{
		"bytes_per_second=65536", "until=2026-11-02T10:00:01.125Z", "from=127.0.0.1:", "reset transfer rate limit",
	} {
		if !strings.Contains(log.String(), says) {
			t.Errorf("the log does not say %q: %s", says, log.String())
		}
	}
}

// The error names the problem and the allowed values, and nothing changes.
func TestInvalidTransferLimitRequests(t *testing.T) {
	f, limit := serveTransferLimit(t)
	const rates, spans = "0 to pause transfers, or an integer from 65536 to 68719476736", "an integer from 1 to 86400"
	for _, tc := range []struct {
		body string
		says []string
	}{
		{``, []string{`"bytes_per_second" is required`, rates}},
		{`{"seconds":60}`, []string{`"bytes_per_second" is required`, rates}},
		{`{"bytes_per_second":-1}`, []string{`"bytes_per_second" is -1`, rates}},
		{`{"bytes_per_second":65535}`, []string{`"bytes_per_second" is 65535`, rates}},
		{`{"bytes_per_second":68719476737}`, []string{`"bytes_per_second" is 68719476737`, rates}},
		{`{"bytes_per_second":99999999999999999999}`, []string{rates}},
		{`{"bytes_per_second":65536.5}`, []string{rates}},
		{`{"bytes_per_second":"64MiB"}`, []string{`"bytes_per_second" is "64MiB"`, rates}},
		{`{"bytes_per_second":null}`, []string{`"bytes_per_second" is null`, rates}},
		{`{"bytes_per_second":0,"seconds":0}`, []string{`"seconds" is 0`, spans}},
		{`{"bytes_per_second":0,"seconds":86401}`, []string{`"seconds" is 86401`, spans}},
		{`{"bytes_per_second":0,"seconds":null}`, []string{`"seconds" is null`, spans}},
		{`{"bytes_per_second":0,"seconds":"1h"}`, []string{`"seconds" is "1h"`, spans}},
		{
			`{"bytes_per_second":0,"for":60}`,
			[]string{`Unknown field "for"`, "Valid fields: bytes_per_second, seconds."},
		},
		{`{"bytes_per_second":0,"bytes_per_second":65536}`, []string{`"bytes_per_second" appears more than once`}},
		{`[0]`, []string{"a single JSON object. Valid fields: bytes_per_second, seconds"}},
	} {
		f.do("PUT", transferLimitRoute, tc.body, "Content-Type: application/json").
			wantProblem(400, "bad-body", append(tc.says, "Nothing changed")...)
	}

	f.do("DELETE", transferLimitRoute, `{}`).wantProblem(400, "bad-body", "must not have a body")
	f.do("PUT", transferLimitRoute+"?seconds=60", `{"bytes_per_second":0}`).
		wantProblem(400, "bad-parameter", "accepts no parameters")
	f.do("POST", transferLimitRoute, `{}`).wantProblem(405, "method-not-allowed", "DELETE, GET, HEAD, OPTIONS, PUT")
	f.do("PUT", transferLimitRoute, `{"bytes_per_second":0}`, "Sec-Fetch-Site: cross-site").
		wantProblem(403, "cross-origin", "Nothing changed")
	f.do("DELETE", transferLimitRoute, "", "Origin: http://elsewhere.example").
		wantProblem(403, "cross-origin", "Nothing changed")
	if limit.calls != nil {
		t.Errorf("called %v", limit.calls)
	}
}

// fakeHints holds hint counts.
type fakeHints struct {
	targets  []hint.Target
	replayed []ring.NodeID
	err      error
}

func (h *fakeHints) Targets() []hint.Target { return h.targets }

func (h *fakeHints) Replay(target ring.NodeID) (int64, error) {
	h.replayed = append(h.replayed, target)
	var pending int64
	for _, t := range h.targets {
		if target.IsZero() || t.Node == target {
			pending += t.Hints
		}
	}
	return pending, h.err
}

func TestHints(t *testing.T) {
	h := &fakeHints{}
	f := serve(t, func(o *Options) { o.Admin.Hints = h })
	f.do("GET", "/v1/hints", "").want(200).wantBody(`{"node":"n1","hints":0,"bytes":0,"targets":[]}`)

	h.targets = []hint.Target{
		{
			Node:      nodeID(4),
			Hints:     3,
			Bytes:     300,
			State:     hint.Waiting,
			LastError: fmt.Sprintf("coordinator: peer unreachable: %s", nodeID(4)),
		},
		{Node: nodeID(9), Hints: 2, Bytes: 50, State: hint.Draining, Delivered: 40},
	}

	var doc admin.Hints
	f.do("GET", "/v1/hints", "").want(200).wantHeader("Cache-Control", "no-store").decode(&doc)
	want := admin.Hints{
		Node:  "n1",
		Hints: 5,
		Bytes: 350,
		Targets: []admin.HintTarget{
			{
				Target:    "n4",
				ID:        nodeID(4).String(),
				Hints:     3,
				Bytes:     300,
				State:     "waiting",
				LastError: "peer unreachable: n4",
			},
			{Target: nodeID(9).String(), ID: nodeID(9).String(), Hints: 2, Bytes: 50, State: "draining", Delivered: 40},
		},
	}
	if !reflect.DeepEqual(doc, want) {
		t.Errorf("got\n%+v\nwant\n%+v", doc, want)
	}

	f.do("HEAD", "/v1/hints", "").want(200)
	f.do("GET", "/v1/hints?target=n4", "").wantProblem(400, "bad-parameter", "accepts no parameters")
}

func TestReplay(t *testing.T) {
	h := &fakeHints{targets: []hint.Target{{Node: nodeID(4), Hints: 3}, {Node: nodeID(9), Hints: 2}}}
	f := serve(t, func(o *Options) { o.Admin.Hints = h })
	for query, want := range map[string]struct {
		pending  int
		replayed []ring.NodeID
	}{
		"":                                    {5, []ring.NodeID{{}}},
		"?target=n4":                          {3, []ring.NodeID{nodeID(4)}},
		"?target=n%34":                        {3, []ring.NodeID{nodeID(4)}},
		"?target=" + nodeID(4).String():       {3, []ring.NodeID{nodeID(4)}},
		"?target=" + nodeID(9).String():       {2, []ring.NodeID{nodeID(9)}},
		"?target=n2":                          {0, []ring.NodeID{nodeID(2)}},
		"?&target=" + nodeID(2).String() + "": {0, []ring.NodeID{nodeID(2)}},
	} {
		h.replayed = nil
		f.do("POST", "/v1/hints/replay"+query, "").want(202).wantBody(fmt.Sprintf(`{"pending":%d}`, want.pending))
		if !reflect.DeepEqual(h.replayed, want.replayed) {
			t.Errorf("%q replayed %v", query, h.replayed)
		}
	}

	h.replayed = nil
	f.do("POST", "/v1/hints/replay?target=n7", "").wantProblem(404, "no-such-node", `"n7"`)
	f.do("POST", "/v1/hints/replay?target=", "").wantProblem(404, "no-such-node", `""`)
	f.do("POST", "/v1/hints/replay?target=n4&target=n2", "").wantProblem(400, "bad-parameter", "more than once")
	f.do("POST", "/v1/hints/replay?for=n4", "").wantProblem(400, "bad-parameter", "accepts target")
	f.do("GET", "/v1/hints/replay", "").wantProblem(405, "method-not-allowed", "POST")
	f.do("POST", "/v1/hints", "").wantProblem(405, "method-not-allowed", "GET, HEAD")
	if h.replayed != nil {
		t.Errorf("a refused request replayed %v", h.replayed)
	}

	h.err = hint.ErrNotRunning
	f.do("POST", "/v1/hints/replay?target=n4", "").wantProblem(503, "not-ready")
	h.err = errors.New("secret")
	f.do("POST", "/v1/hints/replay?target=n4", "").wantProblem(500, "internal")
}
