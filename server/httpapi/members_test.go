package httpapi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/httpapi/adminapi"
	"starling/server/httpapi/internal/wire"
)

// fakeTopology applies changes to a static cluster and records its calls.
type fakeTopology struct {
	t       *testing.T
	cluster *staticCluster
	plan    topology.Plan
	safety  topology.Safety
	err     error // returned by Plan and SafeToStop
	refuse  error // returned by Change

	planned []topology.Change
	changed []adminapi.ChangeRequest
	asked   []ring.NodeID
	// alive is the error of the last call's context. It is nil unless the context had ended.
	alive error
}

func (f *fakeTopology) Plan(ctx context.Context, c topology.Change) (topology.Plan, error) {
	wantDeadline(f.t, ctx)
	f.planned = append(f.planned, c)
	return f.plan, f.err
}

func (f *fakeTopology) SafeToStop(ctx context.Context, ids []ring.NodeID) (topology.Safety, []admin.Finding, error) {
	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > safetyTimeout {
		f.t.Errorf("deadline %v", deadline)
	}
	f.asked = append(f.asked, ids...)
	return f.safety, nil, f.err
}

func (f *fakeTopology) Change(ctx context.Context, req adminapi.ChangeRequest, _ topology.Plan) error {
	wantDeadline(f.t, ctx)
	f.changed = append(f.changed, req)
	f.alive = ctx.Err()
	if f.refuse != nil {
		return f.refuse
	}

	mem, _ := f.cluster.Map().Member(req.Nodes[0])
	mem.State = state.Removed
	mem.Successor = req.Successor
	if req.Kind == adminapi.ChangeLeave {
		mem.State = state.Leaving
	}

	f.cluster.set(f.t, f.cluster.Map().With(mem))
	return nil
}

func wantDeadline(t *testing.T, ctx context.Context) {
	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > 2*time.Second {
		t.Errorf("deadline %v", deadline)
	}
}

// serveTopology starts a server that can change its members.
func serveTopology(t *testing.T, change ...func(*Options)) (*fixture, *fakeTopology) {
	t.Helper()
	top := &fakeTopology{t: t}
	f := serve(t, append([]func(*Options){func(o *Options) { o.Admin.Topology = top }}, change...)...)
	top.cluster = f.cluster
	return f, top
}

const nothingMoves = `"plan":{"nodes":[],"partitions":0,"replicas":0,"bytes":0,"seconds":0,"busy_seconds":0,` +
	`"survives_before":{"nodes":0,"zones":0},"survives_after":{"nodes":0,"zones":0},` +
	`"lost_partitions":[],"at_risk_partitions":[],"unreachable_partitions":[],` +
	`"in_doubt_partitions":[],"blocked_buckets":0,"warnings":[]}`

// Each change is planned and applied, and returns the resulting state. A repeated request succeeds
// without another change.
func TestChange(t *testing.T) {
	leave := topology.Change{Leave: []ring.NodeID{nodeID(3)}}
	for _, tc := range []struct {
		name, path, body string
		req              adminapi.ChangeRequest
		plan             topology.Change
		state            string
	}{
		{
			"leave by name", "leave", `{"node":"n3"}`,
			adminapi.ChangeRequest{Kind: adminapi.ChangeLeave, Nodes: []ring.NodeID{nodeID(3)}}, leave, "leaving",
		},
		{
			"leave by ID",
			"leave",
			fmt.Sprintf(" {\n\"node\" : %q } ", nodeID(3)),
			adminapi.ChangeRequest{Kind: adminapi.ChangeLeave, Nodes: []ring.NodeID{nodeID(3)}},
			leave,
			"leaving",
		},
		{
			"leave oneself",
			"leave",
			``,
			adminapi.ChangeRequest{Kind: adminapi.ChangeLeave, Nodes: []ring.NodeID{nodeID(1)}},
			topology.Change{Leave: []ring.NodeID{nodeID(1)}},
			"leaving",
		},
		{
			"leave oneself, without fields",
			"leave",
			`{}`,
			adminapi.ChangeRequest{Kind: adminapi.ChangeLeave, Nodes: []ring.NodeID{nodeID(1)}},
			topology.Change{Leave: []ring.NodeID{nodeID(1)}},
			"leaving",
		},
		{
			"remove",
			"remove",
			`{"node":"n3"}`,
			adminapi.ChangeRequest{Kind: adminapi.ChangeRemove, Nodes: []ring.NodeID{nodeID(3)}},
			topology.Change{Remove: []ring.NodeID{nodeID(3)}},
			"removed",
		},
		{
			"remove by force",
			"remove",
			`{"force":true,"node":"n3"}`,
			adminapi.ChangeRequest{Kind: adminapi.ChangeRemove, Nodes: []ring.NodeID{nodeID(3)}, Force: true},
			topology.Change{Remove: []ring.NodeID{nodeID(3)}},
			"removed",
		},
		{
			"replace",
			"replace",
			`{"node":"n3","by":"n5","force":false}`,
			adminapi.ChangeRequest{Kind: adminapi.ChangeReplace, Nodes: []ring.NodeID{nodeID(3)}, Successor: nodeID(5)},
			topology.Change{
				Replace: []topology.Replacement{{Dead: nodeID(3), Successor: topology.NewMember{Name: "n5"}}},
			},
			"removed",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var log logBuffer
			f, top := serveTopology(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
			want := fmt.Sprintf(`{"node":"n%d","id":"%s","state":"%s",%s}`,
				tc.req.Nodes[0][0], tc.req.Nodes[0], tc.state, nothingMoves)
			post := func() {
				t.Helper()
				f.do("POST", "/v1/cluster/"+tc.path, tc.body, "Content-Type: application/json").want(202).
					wantHeader("Cache-Control", "no-store").wantBody(want)
			}

			post()
			if !reflect.DeepEqual(top.changed, []adminapi.ChangeRequest{tc.req}) ||
				!reflect.DeepEqual(top.planned, []topology.Change{tc.plan}) {
				t.Errorf("changed %+v, planned %+v", top.changed, top.planned)
			}

			line := log.String()
			if !strings.Contains(line, "kind="+tc.path) ||
				!strings.Contains(line, "nodes=["+tc.req.Nodes[0].String()) ||
				!strings.Contains(line, "from=127.0.0.1:") {
				t.Errorf("the log says %q", line)
			}

			top.refuse = errors.New("it is made already")
			post()
			if len(top.changed) != 1 || !reflect.DeepEqual(top.planned[1:], []topology.Change{{}}) {
				t.Errorf("again: changed %+v, planned %+v", top.changed, top.planned)
			}
		})
	}
}

// A removed member does not leave again. A replacement by a different successor is passed to the
// topology, which rejects it.
func TestChangeOfRemovedMember(t *testing.T) {
	f, top := serveTopology(t)
	gone, _ := f.cluster.Map().Member(nodeID(3))
	gone.State, gone.Successor = state.Removed, nodeID(5)
	f.cluster.set(t, f.cluster.Map().With(gone))

	for _, path := range []string{"leave", "remove"} {
		f.do("POST", "/v1/cluster/"+path, `{"node":"n3"}`).want(202)
	}

	if top.changed != nil {
		t.Errorf("changed %+v", top.changed)
	}

	top.refuse = fmt.Errorf("gossip: %w: n3 was replaced by %s already", state.ErrInvalid, nodeID(5))
	f.do("POST", "/v1/cluster/replace", `{"node":"n3","by":"n4"}`).
		wantProblem(409, "precondition", "n3 was replaced by n5 already")
	if len(top.changed) != 1 {
		t.Errorf("changed %+v", top.changed)
	}
}

// A completed removal is repeated if force would abandon partitions without a holder, but not if
// they are already abandoned.
func TestRepeatRemovalWithForce(t *testing.T) {
	for _, tc := range []struct {
		name, body     string
		lost, forced   bool
		wantAskedAgain bool
	}{
		{"nothing is lost", `{"node":"n3","force":true}`, false, false, false},
		{"lost", `{"node":"n3","force":true}`, true, false, true},
		{"lost, without force", `{"node":"n3"}`, true, false, false},
		{"already abandoned", `{"node":"n3","force":true}`, true, true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f, top := serveTopology(t)
			m := f.cluster.Map()
			for _, mem := range m.Members {
				if tc.lost {
					mem.InSync = mem.InSync.Without(0)
				}
				if mem.ID == nodeID(3) {
					mem.State, mem.Forced = state.Removed, tc.forced
				}
				m = m.With(mem)
			}

			f.cluster.set(t, m)
			f.do("POST", "/v1/cluster/remove", tc.body, "Content-Type: application/json").want(202)
			asked := len(top.changed) > 0
			if asked != tc.wantAskedAgain || !reflect.DeepEqual(top.planned, []topology.Change{{}}) {
				t.Errorf("changed %+v, planned %+v", top.changed, top.planned)
			}
		})
	}
}

// The error names the problem, and nothing is planned or changed.
func TestInvalidMembershipChanges(t *testing.T) {
	f := serve(t)
	for _, path := range []string{"leave", "remove", "replace"} {
		f.do("GET", "/v1/cluster/"+path, "").wantProblem(405, "method-not-allowed", "POST")
	}

	f, top := serveTopology(t)
	for _, tc := range []struct {
		path, body string
		says       []string
	}{
		{"leave", `{"nodes":["n3"]}`, []string{`Unknown field "nodes"`, "Valid fields: force, node."}},
		{"remove", `{"nodes":[]}`, []string{"one or more members"}},
		{"remove", `{"nodes":["n3","n3"]}`, []string{"lists n3 more than once"}},
		{"remove", `{"node":"n3","nodes":["n4"]}`, []string{"not both"}},
		{"remove", `{"name":"n3"}`, []string{`Unknown field "name"`, "Valid fields: force, node, nodes."}},
		{"replace", `{"Node":"n3"}`, []string{`Unknown field "Node"`, "Valid fields: by, force, node."}},
		{"remove", `{"node":"n3","node":"n4"}`, []string{`"node" appears more than once`}},
		{"leave", `{"node":null}`, []string{`"node" is null, but must be a string`}},
		{"leave", `{"node":""}`, []string{`"node" must be the name or ID`}},
		{"leave", `{"node":3}`, []string{`"node" is 3, but must be a string`}},
		{"leave", `{"node":["n3"]}`, []string{`but must be a string`}},
		{"remove", `{"node":"n3","force":"yes"}`, []string{`"force" is "yes", but must be true or false`}},
		{"remove", `{"node":"n3","force":null}`, []string{`but must be true or false`}},
		{"remove", `{}`, []string{`"node" must be the name or ID`}},
		{"remove", ``, []string{`"node" must be the name or ID`}},
		{"replace", `{"node":"n3"}`, []string{`"by" must be the name or ID`}},
		{"replace", `{"node":"n3","by":"` + nodeID(3).String() + `"}`, []string{"both n3"}},
		{"remove", `{"node":"n\udce9"}`, []string{`at "/node" (offset 10)`}},
		{"remove", "{\"node\":\"n\xe9\"}", []string{`at "/node" (offset 10)`}},
		{"remove", `null`, []string{"a single JSON object"}},
		{"remove", `["n3"]`, []string{"a single JSON object. Valid fields: force, node"}},
		{"remove", `"n3"`, []string{"a single JSON object"}},
		{"remove", `node=n3`, []string{"a single JSON object"}},
		{"remove", ` `, []string{"a single JSON object"}},
		{"remove", `{"node":"n3"`, []string{"a single JSON object"}},
		{"remove", `{"node":`, []string{"a single JSON object"}},
		{"remove", `{"node":"n3",}`, []string{"a single JSON object"}},
		{"remove", `{"node":"n3"}{"force":true}`, []string{"a single JSON object"}},
		{"remove", `{"node":"n3"} n4`, []string{"a single JSON object"}},
		{"leave", `{"node":"` + strings.Repeat("n", wire.MaxFieldsBytes) + `"}`, []string{"limit of 4096 bytes"}},
	} {
		f.do("POST", "/v1/cluster/"+tc.path, tc.body).
			wantProblem(400, "bad-body", append(tc.says, "Nothing changed")...)
	}

	f.raw(
		"POST /v1/cluster/remove HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 99\r\n\r\n"+
			"{\"node\":\"n3\"}",
	).wantProblem(400, "bad-body", "after 13 bytes")

	f.do("POST", "/v1/cluster/leave?node=n3", "").wantProblem(400, "bad-parameter", "accepts no parameters")
	f.do("POST", "/v1/cluster/leave", `{"node":"n9"}`).wantProblem(404, "no-such-node", `"n9"`, "n1 (", "n5 (")
	f.do("POST", "/v1/cluster/replace", `{"node":"n3","by":"n9"}`).wantProblem(404, "no-such-node", `"n9"`)

	for _, header := range []string{
		"Sec-Fetch-Site: cross-site",
		"Sec-Fetch-Site: same-site",
		"Origin: http://elsewhere.example",
		"Origin: null",
	} {
		f.do("POST", "/v1/cluster/leave", "", header).wantProblem(403, "cross-origin", "Nothing changed")
	}

	release := f.holdFanOuts()

	f.do("POST", "/v1/cluster/leave", `{"node":"n3"}`).wantProblem(503, "overloaded", "limit of 64 ")
	release()

	if top.planned != nil || top.changed != nil {
		t.Errorf("planned %+v, changed %+v", top.planned, top.changed)
	}

	f.do("POST", "/v1/cluster/leave", `{"node":"n3"}`, "Origin: http://starling").want(202)
	for range maxFanOuts + 1 { // Each request releases its slot.
		f.do("POST", "/v1/cluster/leave", `{"node":"n3"}`).want(202)
	}

	f.cluster.m = state.Map{}
	f.cluster.view = nil
	f.do("POST", "/v1/cluster/leave", `{}`).wantProblem(503, "not-ready", "not serving clients yet")
}

// If a change would lose data, the error names the partitions and the remedy.
func TestPrecondition(t *testing.T) {
	f, top := serveTopology(t)
	many := make([]int, 1200)
	for i := range many {
		many[i] = i
	}

	for _, tc := range []struct {
		err          *adminapi.PreconditionError
		lost, atRisk int
		detail       string
	}{
		{
			&adminapi.PreconditionError{Reason: "n3 is alive: have it leave"},
			0,
			0,
			"n3 is alive: have it leave. Nothing changed.",
		},
		{&adminapi.PreconditionError{Reason: nodeID(4).String() + " is down too", Lost: []int{3}}, 1, 0,
			`n4 is down too. 1 partition would be left without an in-sync replica. Set "force": true to proceed anyway; data that no other replica has will be lost permanently. Nothing changed.`},
		{&adminapi.PreconditionError{Reason: "n4 is down too", Lost: many, AtRisk: []int{7, 9}}, 1000, 2,
			`n4 is down too. 1200 partitions would be left without an in-sync replica. 2 partitions would have fewer in-sync replicas than a quorum. Set "force": true to proceed anyway; data that no other replica has will be lost permanently. Nothing changed.`},
	} {
		top.refuse = fmt.Errorf("node: %w", tc.err)
		doc := f.do("POST", "/v1/cluster/remove", `{"node":"n3"}`).wantProblem(409, "precondition")
		lost, _ := doc["lost_partitions"].([]any)
		atRisk, _ := doc["at_risk_partitions"].([]any)
		if doc["detail"] != tc.detail || len(lost) != tc.lost || len(atRisk) != tc.atRisk || doc["retryable"] != true {
			t.Errorf("the problem is %v, want it retryable, with %d lost, %d at risk and the detail %q",
				doc, tc.lost, tc.atRisk, tc.detail)
		}

		for name, list := range map[string][]any{"lost_partitions": lost, "at_risk_partitions": atRisk} {
			if _, shown := doc[name]; shown != (len(list) > 0) {
				t.Errorf("the field %s is %v, want an empty list to be omitted", name, doc[name])
			}
		}
	}

	if mem, _ := f.cluster.Map().Member(nodeID(3)); mem.State != state.Active {
		t.Errorf("n3 is %v", mem.State)
	}
}

// The response says whether the change may have been applied.
func TestChangeFails(t *testing.T) {
	f, top := serveTopology(t)
	for _, tc := range []struct {
		err    error
		status int
		slug   string
		maybe  any
	}{
		{context.DeadlineExceeded, 504, "deadline-exceeded", true},
		{rpc.ErrNotReady, 503, "not-ready", false},
		{fmt.Errorf("%w: n4", rpc.ErrUnreachable), 503, "unreachable", false},
		{errors.New("secret"), 500, "internal", true},
	} {
		top.refuse = tc.err
		says := "Nothing changed"
		if tc.maybe == true {
			says = "may have been made"
		}
		doc := f.do("POST", "/v1/cluster/remove", `{"node":"n3"}`).wantProblem(tc.status, tc.slug, says)
		if doc["maybe_applied"] != tc.maybe {
			t.Errorf("the error %v became the problem %v, want maybe_applied=%v", tc.err, doc, tc.maybe)
		}
	}

	// A change that cannot be planned is not applied.
	top.changed = nil
	top.err = fmt.Errorf("%w: nobody would be left", topology.ErrChange)
	f.do("POST", "/v1/cluster/leave", `{"node":"n3"}`).
		wantProblem(409, "precondition", "nobody would be left", "Nothing changed")
	top.err = context.DeadlineExceeded
	f.do("POST", "/v1/cluster/leave", `{"node":"n3"}`).wantProblem(504, "deadline-exceeded", "Nothing changed")
	if top.changed != nil {
		t.Errorf("changed %+v", top.changed)
	}
}

// A client that disconnects during planning does not leave the change half applied.
func TestChangeOutlivesItsCaller(t *testing.T) {
	f, top := serveTopology(t)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	req := adminapi.ChangeRequest{Kind: adminapi.ChangeLeave, Nodes: []ring.NodeID{nodeID(3)}}

	w := httptest.NewRecorder()
	f.server.Handler().ServeHTTP(w,
		httptest.NewRequestWithContext(ctx, "POST", "/v1/cluster/leave", strings.NewReader(`{"node":"n3"}`)))
	if w.Code != 202 || !reflect.DeepEqual(top.changed, []adminapi.ChangeRequest{req}) || top.alive != nil {
		t.Errorf("%s, changed %+v under %v", w.Body, top.changed, top.alive)
	}
}

// TestPlan checks the complete response.
func TestPlan(t *testing.T) {
	f, top := serveTopology(t)
	top.plan = topology.Plan{
		Nodes: []topology.NodePlan{
			{
				ID:               nodeID(2),
				Name:             "n2",
				State:            state.Leaving,
				Down:             true,
				PartitionsBefore: 10,
				ReplicasOut:      10,
				BytesOut:         1000,
				BytesSent:        40,
			},
			{
				ID:              topology.PlaceholderID("n6"),
				Name:            "n6",
				State:           state.Joining,
				PartitionsAfter: 10,
				ReplicasIn:      10,
				BytesIn:         1000,
			},
		},
		Partitions:      9,
		Replicas:        10,
		Bytes:           1000,
		Seconds:         2.5,
		BusySeconds:     40.5,
		ToleranceBefore: topology.FaultTolerance{Nodes: 1, Zones: -1},
		ToleranceAfter:  topology.FaultTolerance{Nodes: 2, Zones: 1},
		Lost:            []int{1},
		AtRisk:          []int{2, 3},
		Unreachable:     []int{4},
		InDoubt:         []int{5},
		BlockedBuckets:  2,
		Warnings:        []string{"think of " + nodeID(2).String()},
	}

	f.do("GET", "/v1/cluster/plan?leave=n2&join=n6", "").want(200).wantHeader("Cache-Control", "no-store").wantBody(
		`{"nodes":[{"node":"n2","id":"` + nodeID(2).String() +
			`","state":"leaving","down":true,"partitions_before":10,"partitions_after":0,"in":0,"out":10,"bytes_in":0,"bytes_out":1000,"bytes_sent":40},` +
			`{"node":"n6","state":"joining","down":false,"partitions_before":0,"partitions_after":10,"in":10,"out":0,"bytes_in":1000,"bytes_out":0,"bytes_sent":0}],` +
			`"partitions":9,"replicas":10,"bytes":1000,"seconds":2.5,"busy_seconds":40.5,"survives_before":{"nodes":1,"zones":-1},"survives_after":{"nodes":2,"zones":1},` +
			`"lost_partitions":[1],"at_risk_partitions":[2,3],"unreachable_partitions":[4],"in_doubt_partitions":[5],"blocked_buckets":2,"warnings":["think of n2"]}`)
	f.do("HEAD", "/v1/cluster/plan?leave=n2", "").want(200)
}

// TestPlanParameters checks how the query is translated into a change.
func TestPlanParameters(t *testing.T) {
	f, top := serveTopology(t)
	colon, _ := f.cluster.Map().Member(nodeID(5))
	colon.Name = "eu:5"
	f.cluster.set(t, f.cluster.Map().With(colon))

	for query, want := range map[string]topology.Change{
		"":         {},
		"leave=n3": {Leave: []ring.NodeID{nodeID(3)}},
		"leave=n3&remove=n4&leave=n1": {
			Leave:  []ring.NodeID{nodeID(3), nodeID(1)},
			Remove: []ring.NodeID{nodeID(4)},
		},
		"leave=" + nodeID(2).String(): {Leave: []ring.NodeID{nodeID(2)}},
		"leave=eu:5":                  {Leave: []ring.NodeID{nodeID(5)}},
		"join=n6":                     {Join: []topology.NewMember{{Name: "n6"}}},
		"join=n6:eu&join=n7%3Aus%3A250": {
			Join: []topology.NewMember{{Name: "n6", Zone: "eu"}, {Name: "n7", Zone: "us", Weight: 250}},
		},
		"join=n6::10000":                      {Join: []topology.NewMember{{Name: "n6", Weight: 10000}}},
		"weight=n1:200&weight=n2:1":           {Weights: map[ring.NodeID]uint32{nodeID(1): 200, nodeID(2): 1}},
		"weight=" + nodeID(5).String() + ":7": {Weights: map[ring.NodeID]uint32{nodeID(5): 7}},
		"zone=n1:eu&zone=n2:&zone=n3:a:b": {
			Zones: map[ring.NodeID]string{nodeID(1): "eu", nodeID(2): "", nodeID(3): "a:b"},
		},
		"replace=n4:n6&replace=n3:n7:x": {
			Replace: []topology.Replacement{
				{Dead: nodeID(4), Successor: topology.NewMember{Name: "n6"}},
				{Dead: nodeID(3), Successor: topology.NewMember{Name: "n7:x"}},
			},
		},
		"join=n6&replace=n4:n6&remove=n3&weight=n1:5": {
			Join:    []topology.NewMember{{Name: "n6"}},
			Replace: []topology.Replacement{{Dead: nodeID(4), Successor: topology.NewMember{Name: "n6"}}},
			Remove:  []ring.NodeID{nodeID(3)},
			Weights: map[ring.NodeID]uint32{nodeID(1): 5},
		},
	} {
		top.planned = nil
		f.do("GET", "/v1/cluster/plan?"+query, "").want(200)
		got := top.planned[0]
		if len(want.Weights) == 0 && len(got.Weights) == 0 {
			got.Weights = want.Weights
		}
		if len(want.Zones) == 0 && len(got.Zones) == 0 {
			got.Zones = want.Zones
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%q: planned\n%+v\nwant\n%+v", query, got, want)
		}
	}

	if top.changed != nil {
		t.Errorf("a plan changed %+v", top.changed)
	}
}

func TestPlanErrors(t *testing.T) {
	f, top := serveTopology(t)
	for query, want := range map[string]struct{ parameter, says string }{
		"leaves=n3":                     {"leaves", "accepts leave, remove, join, replace, weight, zone"},
		"join=":                         {"join", "NAME:ZONE:WEIGHT with a weight from 1 to 10000"},
		"join=:eu":                      {"join", `":eu"`},
		"join=n6:eu:0":                  {"join", "1 to 10000"},
		"join=n6:eu:10001":              {"join", "1 to 10000"},
		"join=n6:eu:":                   {"join", "1 to 10000"},
		"join=n6:eu:1:2":                {"join", "1 to 10000"},
		"weight=n1":                     {"weight", `"n1": must be MEMBER:WEIGHT`},
		"weight=n1:0":                   {"weight", "1 to 10000"},
		"weight=n1:%2B5":                {"weight", "1 to 10000"},
		"weight=n1:1&weight=n1:2":       {"weight", "more than once for n1"},
		"remove=":                       {"remove", "the name or ID of a member"},
		"replace=:n6":                   {"replace", "the name or ID of a member"},
		"weight=:5":                     {"weight", "the name or ID of a member"},
		"zone=:":                        {"zone", "the name or ID of a member"},
		"zone=n1":                       {"zone", "MEMBER:ZONE"},
		"zone=n1:a&zone=n1:a":           {"zone", "more than once for n1"},
		"replace=n4":                    {"replace", "DEAD:NEW"},
		"replace=n4:":                   {"replace", "DEAD:NEW"},
		strings.Repeat("&join=x", 1025): {"join", "at most 1024 changes"},
	} {
		doc := f.do("GET", "/v1/cluster/plan?"+query, "").wantProblem(400, "bad-parameter", want.says)
		if doc["parameter"] != want.parameter {
			t.Errorf("%s: the problem names %v", query, doc["parameter"])
		}
	}

	for _, query := range []string{"leave=n9", "remove=n9", "replace=n9:n6", "weight=n9:1", "zone=n9:eu"} {
		f.do("GET", "/v1/cluster/plan?"+query, "").wantProblem(404, "no-such-node", "n1 (")
	}

	f.do("POST", "/v1/cluster/plan", "").wantProblem(405, "method-not-allowed", "GET, HEAD")
	release := f.holdFanOuts()

	f.do("GET", "/v1/cluster/plan", "").wantProblem(503, "overloaded", "limit of 64 ")
	f.do("GET", "/v1/cluster/safe-to-stop", "").wantProblem(503, "overloaded", "limit of 64 ")
	release()

	if top.planned != nil {
		t.Errorf("planned %+v", top.planned)
	}

	for range maxFanOuts + 1 { // Each request releases its slot.
		f.do("GET", "/v1/cluster/plan", "").want(200)
	}

	top.err = fmt.Errorf("node: %w: n3 is removed already", topology.ErrChange)
	f.do("GET", "/v1/cluster/plan?leave=n3", "").wantProblem(409, "precondition", "n3 is removed already")
	top.err = errors.New("secret")
	f.do("GET", "/v1/cluster/plan", "").wantProblem(500, "internal", "log")
	top.err = context.DeadlineExceeded
	f.do("GET", "/v1/cluster/plan", "").wantProblem(504, "deadline-exceeded", "timed out")
	f.cluster.m = state.Map{}
	f.cluster.view = nil
	f.do("GET", "/v1/cluster/plan", "").wantProblem(503, "not-ready", "not serving clients yet")
}

func TestSafeToStop(t *testing.T) {
	f, top := serveTopology(t)
	top.safety = topology.Safety{Safe: true}
	f.do("GET", "/v1/cluster/safe-to-stop", "").want(200).wantHeader("Cache-Control", "no-store").
		wantBody(`{"nodes":["n1"],"safe":true,"reasons":[],"findings":[]}`)
	f.do("HEAD", "/v1/cluster/safe-to-stop?node=n2", "").want(200)

	top.safety = topology.Safety{
		Reasons: []topology.Reason{
			{
				Kind:       topology.KindQuorum,
				Partitions: 4,
				Detail:     "4 partitions would have 1 owner: " + nodeID(4).String() + " is down.",
			},
			{Kind: topology.KindHints, Detail: "3 hints."}, {Kind: topology.KindTransfer, Partitions: 2, Detail: "t"},
			{Kind: topology.KindUnknown, Detail: "u"}, {Kind: topology.KindDown, Detail: "d"},
		},
	}

	f.do("GET", "/v1/cluster/safe-to-stop?node="+nodeID(3).String(), "").
		want(200).wantBody(`{"nodes":["n3"],"safe":false,"reasons":[` +
		`{"kind":"quorum","partitions":4,"detail":"4 partitions would have 1 owner: n4 is down."},{"kind":"hints","partitions":0,"detail":"3 hints."},` +
		`{"kind":"transfer","partitions":2,"detail":"t"},{"kind":"unknown","partitions":0,"detail":"u"},{"kind":"down","partitions":0,"detail":"d"}],"findings":[]}`)

	if want := []ring.NodeID{nodeID(1), nodeID(2), nodeID(3)}; !reflect.DeepEqual(top.asked, want) {
		t.Errorf("asked of %v", top.asked)
	}

	f.do("GET", "/v1/cluster/safe-to-stop?node=n9", "").wantProblem(404, "no-such-node", `"n9"`, "n1 (")
	f.do("GET", "/v1/cluster/safe-to-stop?node=", "").wantProblem(400, "bad-parameter", "name or ID")
	f.do("GET", "/v1/cluster/safe-to-stop?zone=mars", "").wantProblem(400, "bad-parameter", "the zone of a member")
	f.do("GET", "/v1/cluster/safe-to-stop?name=n1", "").wantProblem(400, "bad-parameter", "accepts node")
	f.do("POST", "/v1/cluster/safe-to-stop", "").wantProblem(405, "method-not-allowed", "GET, HEAD")
	top.err = errors.New("secret")
	f.do("GET", "/v1/cluster/safe-to-stop", "").wantProblem(500, "internal", "log")
	f.cluster.m = state.Map{}
	f.cluster.view = nil
	f.do("GET", "/v1/cluster/safe-to-stop", "").wantProblem(503, "not-ready", "not serving clients yet")
}
