package httpapi

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/antientropy"
	"starling/antientropy/purge"
	"starling/client"
	"starling/client/admin"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/httpapi/internal/apitest"
)

// fakeConvergence returns canned results and records its calls.
type fakeConvergence struct {
	t        *testing.T
	reports  map[ring.NodeID]antientropy.Report
	missing  []ring.NodeID
	statuses map[ring.NodeID]antientropy.RepairStatus
	err      error

	asked []antientropy.RepairRequest
	local []bool
}

func (c *fakeConvergence) Reports(ctx context.Context) (map[ring.NodeID]antientropy.Report, []ring.NodeID) {
	c.wantDeadline(ctx)
	return c.reports, c.missing
}

func (c *fakeConvergence) Repair(
	ctx context.Context, req antientropy.RepairRequest, local bool,
) (map[ring.NodeID]antientropy.RepairStatus, error) {
	c.wantDeadline(ctx)
	c.asked = append(c.asked, req)
	c.local = append(c.local, local)
	return c.statuses, c.err
}

func (c *fakeConvergence) RepairStatuses(ctx context.Context) map[ring.NodeID]antientropy.RepairStatus {
	c.wantDeadline(ctx)
	return c.statuses
}

func (c *fakeConvergence) wantDeadline(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > 2*time.Second {
		c.t.Errorf("deadline %v", deadline)
	}
}

// TestConvergence checks the complete response and its lists.
func TestConvergence(t *testing.T) {
	c := &fakeConvergence{t: t, reports: map[ring.NodeID]antientropy.Report{}}
	f := serve(t, func(o *Options) { o.Admin.Convergence = c })
	f.cluster.set(t, apitest.Map(3, 1))

	for n, r := range apitest.ConvergedReports() {
		c.reports[nodeID(n)] = *r
	}

	f.do("GET", "/v1/convergence", "").want(200).wantHeader("Cache-Control", "no-store").wantBody(
		`{"node":"n1","converged":true,"oldest_proof_seconds":8,"partitions":1,"pairs_total":3,"stale":0,"unproven":0,"pairs":[` +
			`{"partition":0,"a":"n1","b":"n2","proven_seconds_ago":4,"holds":true},` +
			`{"partition":0,"a":"n1","b":"n3","proven_seconds_ago":8,"holds":true},` +
			`{"partition":0,"a":"n2","b":"n3","proven_seconds_ago":6,"holds":true}],` +
			`"unreachable":[],"filling":0,"hints":0,"tombstones":0,"purge_blockers":[],"verified_seconds_ago":null}`)

	f.do("HEAD", "/v1/convergence", "").want(200)
	const wellWithout = `{"node":"n1","converged":true,"oldest_proof_seconds":8,"partitions":1,"pairs_total":3,` +
		`"stale":0,"unproven":0,`
	const rest = `"unreachable":[],"filling":0,"hints":0,"tombstones":0,"purge_blockers":[],` +
		`"verified_seconds_ago":null}`
	f.do("GET", "/v1/convergence?pairs=false", "").want(200).wantBody(wellWithout + rest)
	f.do("GET", "/v1/convergence?stale=true&pairs=false", "").want(200).wantBody(wellWithout + rest)
	f.do("GET", "/v1/convergence?stale=true", "").want(200).wantBody(wellWithout + `"pairs":[],` + rest)
	f.do("GET", "/v1/convergence?stale=false&pairs=t%72ue", "").want(200)

	delete(c.reports, nodeID(3))
	c.reports[nodeID(2)] = antientropy.Report{
		Pairs:      []antientropy.Pair{apitest.Pair(0, 1, 5250*time.Millisecond, true), apitest.Pair(0, 3, -1, false)},
		Tombstones: 4,
		Hints:      1,
		Blockers:   []purge.Blocker{{Node: nodeID(3), Reason: "coordinator: peer unreachable"}},
	}

	c.missing = []ring.NodeID{nodeID(3)}
	r := c.reports[nodeID(1)]
	r.Pairs[0].Age = time.Minute
	r.Tombstones = 3
	r.Pairs[1] = apitest.Pair(0, 3, -1, false)
	c.reports[nodeID(1)] = r

	f.do("GET", "/v1/convergence?stale=true", "").want(200).wantBody(
		`{"node":"n1","converged":false,"oldest_proof_seconds":null,"partitions":1,"pairs_total":3,"stale":2,"unproven":2,"pairs":[` +
			`{"partition":0,"a":"n1","b":"n3","proven_seconds_ago":null,"holds":false},` +
			`{"partition":0,"a":"n2","b":"n3","proven_seconds_ago":null,"holds":false}],` +
			`"unreachable":["n3"],"filling":0,"hints":1,"tombstones":7,"purge_blockers":[{"node":"n3","reason":"peer unreachable"}],"verified_seconds_ago":null}`)
}

// Pairs are sorted by partition and name, regardless of the order of the IDs.
func TestConvergenceOrder(t *testing.T) {
	f := serve(t, func(o *Options) { o.Admin.Convergence = &fakeConvergence{t: t} })
	m := testMap()
	for n := byte(1); n <= 5; n++ {
		mem, _ := m.Member(nodeID(n))
		mem.Name = string(rune('f' - n)) // e, d, c, b, a
		m = m.With(mem)
	}

	f.cluster.set(t, m)
	var doc admin.Convergence
	f.do("GET", "/v1/convergence", "").want(200).decode(&doc)
	if len(doc.Pairs) != 3*testPartitions || doc.Unproven != len(doc.Pairs) ||
		doc.Stale != len(doc.Pairs) || len(doc.Unreachable) != 5 {
		t.Fatalf("the convergence is %+v, want 3 unproven, stale pairs per partition and 5 unreachable nodes", doc)
	}

	sorted := slices.IsSortedFunc(doc.Pairs, func(x, y admin.ConvergencePair) int {
		if x.Partition != y.Partition {
			return x.Partition - y.Partition
		}
		return strings.Compare(x.A+x.B, y.A+y.B)
	})
	if !sorted || slices.ContainsFunc(doc.Pairs, func(p admin.ConvergencePair) bool { return p.A >= p.B }) {
		t.Errorf("the pairs are %+v, want them sorted by partition and name, with A before B", doc.Pairs)
	}
	if !slices.IsSorted(doc.Unreachable) {
		t.Errorf("the unreachable nodes are %v, want them sorted", doc.Unreachable)
	}
}

// The request fails with an invalid parameter, before the node has joined, and with too many
// concurrent requests.
func TestConvergenceErrors(t *testing.T) {
	c := &fakeConvergence{t: t}
	f := serve(t, func(o *Options) { o.Admin.Convergence = c })
	for query, want := range map[string]struct{ parameter, says string }{
		"pairs=yes":              {"pairs", `"yes"`},
		"pairs=":                 {"pairs", "true or false"},
		"stale=1":                {"stale", `"1"`},
		"node=n1":                {"node", "accepts pairs, stale"},
		"stale=true&stale=false": {"stale", "more than once"},
	} {
		doc := f.do("GET", "/v1/convergence?"+query, "").wantProblem(400, "bad-parameter", want.says)
		if doc["parameter"] != want.parameter {
			t.Errorf("%s: the problem names %v", query, doc["parameter"])
		}
	}

	f.do("POST", "/v1/convergence", "").wantProblem(405, "method-not-allowed", "GET, HEAD")
	release := f.holdFanOuts()

	for method, path := range map[string]string{
		"GET":  "/v1/convergence",
		"HEAD": "/v1/convergence",
		"POST": "/v1/repair",
	} {
		a := f.do(method, path, "").want(503).wantHeader("Retry-After", "1")
		if method != "HEAD" {
			a.wantProblem(503, "overloaded", "limit of 64 ")
		}
	}

	f.do("GET", "/v1/repair", "").wantProblem(503, "overloaded", "limit of 64 ")
	release()

	for range maxFanOuts + 1 { // Each request releases its slot.
		f.do("GET", "/v1/convergence", "").want(200)
	}

	f.cluster.m = state.Map{}
	f.cluster.view = nil
	f.do("GET", "/v1/convergence", "").wantProblem(503, "not-ready", "not serving clients yet")
}

func TestRepairStatus(t *testing.T) {
	c := &fakeConvergence{t: t}
	f := serve(t, func(o *Options) { o.Admin.Convergence = c })
	const nobody = `{"node":"n1","running":false,"pairs_done":0,"pairs_total":0,"keys_shipped":0,"bytes_shipped":0,` +
		`"members":[],"unreachable":["n1","n2","n3","n4","n5"]}`
	f.do("GET", "/v1/repair", "").want(200).wantHeader("Cache-Control", "no-store").wantBody(nobody)
	f.do("HEAD", "/v1/repair", "").want(200)

	c.statuses = map[ring.NodeID]antientropy.RepairStatus{
		nodeID(1): {},
		nodeID(2): {ID: 7, Started: f.now.Now(), PairsDone: 40, PairsTotal: 40, KeysShipped: 3, BytesShipped: 300},
		nodeID(3): {
			ID:           1,
			Running:      true,
			Started:      f.now.Now().Add(time.Second),
			PairsDone:    5,
			PairsTotal:   30,
			KeysShipped:  1,
			BytesShipped: 100,
			Unreachable:  []ring.NodeID{nodeID(9), nodeID(4)},
		},
		nodeID(9): {ID: 1, Running: true}, // an unrequested report
	}

	gone, _ := f.cluster.Map().Member(nodeID(5))
	gone.State = state.Removed
	f.cluster.set(t, f.cluster.Map().With(gone))
	var doc admin.RepairStatus
	f.do("GET", "/v1/repair", "").want(200).decode(&doc)

	none := []string{}
	want := admin.RepairStatus{
		Node:        "n1",
		Running:     true,
		RepairCount: admin.RepairCount{PairsDone: 45, PairsTotal: 70, KeysShipped: 4, BytesShipped: 400},
		Unreachable: []string{"n4"},
		Members: []admin.MemberRepair{
			{Node: "n1", Unreachable: none},
			{
				Node:        "n2",
				ID:          7,
				Started:     client.Time{Time: f.now.Now().UTC()},
				RepairCount: admin.RepairCount{PairsDone: 40, PairsTotal: 40, KeysShipped: 3, BytesShipped: 300},
				Unreachable: none,
			},
			{
				Node:        "n3",
				ID:          1,
				Running:     true,
				Started:     client.Time{Time: f.now.Now().UTC().Add(time.Second)},
				RepairCount: admin.RepairCount{PairsDone: 5, PairsTotal: 30, KeysShipped: 1, BytesShipped: 100},
				Unreachable: []string{nodeID(9).String(), "n4"},
			},
		},
	}
	if !reflect.DeepEqual(doc, want) {
		t.Errorf("got\n%+v\nwant\n%+v", doc, want)
	}
	f.do("GET", "/v1/repair?node=n1", "").wantProblem(400, "bad-parameter", "accepts no parameters")
}

func TestRepairStart(t *testing.T) {
	c := &fakeConvergence{
		t: t,
		statuses: map[ring.NodeID]antientropy.RepairStatus{
			nodeID(1): {ID: 1, Running: true, PairsTotal: 10}, nodeID(2): {ID: 4, Running: true, PairsTotal: 5},
		},
	}

	f := serve(t, func(o *Options) { o.Admin.Convergence = c })
	all := antientropy.RepairRequest{}
	number := func(n uint32) *uint32 { return &n }
	for query, want := range map[string]struct {
		req   antientropy.RepairRequest
		local bool
	}{
		"":                            {all, false},
		"?local=false":                {all, false},
		"?local=true":                 {all, true},
		"?partition=0":                {antientropy.RepairRequest{Partition: number(0)}, false},
		"?partition=15":               {antientropy.RepairRequest{Partition: number(15)}, false},
		"?bucket=carts":               {antientropy.RepairRequest{Bucket: "carts"}, false},
		"?node=n3":                    {antientropy.RepairRequest{Node: nodeID(3)}, false},
		"?node=" + nodeID(2).String(): {antientropy.RepairRequest{Node: nodeID(2)}, false},
		"?node=n2&partition=1&bucket=b": {
			antientropy.RepairRequest{Partition: number(1), Bucket: "b", Node: nodeID(2)}, false,
		},
	} {
		c.asked, c.local = nil, nil
		var doc admin.RepairStatus
		f.do("POST", "/v1/repair"+query, "").want(202).wantHeader("Cache-Control", "no-store").decode(&doc)
		if !reflect.DeepEqual(c.asked, []antientropy.RepairRequest{want.req}) || c.local[0] != want.local {
			t.Errorf("%q asked for %+v, local %v", query, c.asked, c.local)
		}

		members, silent := 2, 3
		if want.local {
			members, silent = 1, 0
		}
		if len(doc.Members) != members || len(doc.Unreachable) != silent || !doc.Running {
			t.Errorf("the repair with %q is %+v, want it running with %d members and %d unreachable",
				query, doc, members, silent)
		}
	}
}

func TestRepairErrors(t *testing.T) {
	c := &fakeConvergence{t: t}
	f := serve(t, func(o *Options) { o.Admin.Convergence = c })
	gone, _ := f.cluster.Map().Member(nodeID(5))
	gone.State = state.Removed
	f.cluster.set(t, f.cluster.Map().With(gone))

	for query, want := range map[string]struct{ parameter, says string }{
		"partition=16":            {"partition", `"16": must be an integer from 0 to 15`},
		"partition=-1":            {"partition", "0 to 15"},
		"partition=":              {"partition", "0 to 15"},
		"partition=1.0":           {"partition", "0 to 15"},
		"partition=4294967296":    {"partition", "0 to 15"},
		"bucket=":                 {"bucket", "A-Z a-z"},
		"bucket=a%2Fb":            {"bucket", `"a/b"`},
		"local=yes":               {"local", "true or false"},
		"target=n1":               {"target", "accepts partition, bucket, node, local"},
		"partition=1&partition=1": {"partition", "more than once"},
	} {
		doc := f.do("POST", "/v1/repair?"+query, "").wantProblem(400, "bad-parameter", want.says)
		if doc["parameter"] != want.parameter {
			t.Errorf("%s: the problem names %v", query, doc["parameter"])
		}
	}

	f.do("POST", "/v1/repair?node=n7", "").wantProblem(404, "no-such-node", `"n7"`)
	f.do("POST", "/v1/repair?node=", "").wantProblem(404, "no-such-node", `""`)
	f.do("POST", "/v1/repair?node=n5", "").wantProblem(404, "no-such-node", `"n5"`)
	f.do("PUT", "/v1/repair", "").wantProblem(405, "method-not-allowed", "GET, HEAD, OPTIONS, POST")
	if c.asked != nil {
		t.Errorf("a refused request asked for %v", c.asked)
	}

	for _, tc := range []struct {
		err    error
		status int
		slug   string
		says   string
	}{
		{antientropy.ErrNotRunning, 503, "not-ready", "Try another node"},
		{fmt.Errorf("node: %w", antientropy.ErrRepairRunning), 409, "repair-running", "Wait for it"},
		{
			fmt.Errorf("%w: 15 of 8", antientropy.ErrNoPartition),
			400,
			"invalid-request",
			"Cause: no such partition: 15 of 8.",
		},
		{context.DeadlineExceeded, 504, "deadline-exceeded", "timed out"},
		{errors.New("secret"), 500, "internal", "log"},
	} {
		c.err = tc.err
		f.do("POST", "/v1/repair", "").wantProblem(tc.status, tc.slug, tc.says)
	}

	f.cluster.m = state.Map{}
	f.cluster.view = nil
	f.do("GET", "/v1/repair", "").wantProblem(503, "not-ready", "not serving clients yet")
	f.do("POST", "/v1/repair", "").wantProblem(503, "not-ready", "not serving clients yet")
}
