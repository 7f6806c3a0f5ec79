package httpapi

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/antientropy"
	"starling/antientropy/purge"
	"starling/client"
	"starling/gossip/state"
	"starling/ring"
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
	f := serve(t, func(o *Options) { o.Convergence = c })
	members, view := trio(t)
	f.cluster.m, f.cluster.view = members, view

	for n, r := range convergedReports() {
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
		Pairs:      []antientropy.Pair{said(0, 1, 5250*time.Millisecond, true), said(0, 3, -1, false)},
		Tombstones: 4,
		Hints:      1,
		Blockers:   []purge.Blocker{{Node: nodeID(3), Reason: "coordinator: peer unreachable"}},
	}

	c.missing = []ring.NodeID{nodeID(3)}
	r := c.reports[nodeID(1)]
	r.Pairs[0].Age = time.Minute
	r.Tombstones = 3
	r.Pairs[1] = said(0, 3, -1, false)
	c.reports[nodeID(1)] = r

	f.do("GET", "/v1/convergence?stale=true", "").want(200).wantBody(
		`{"node":"n1","converged":false,"oldest_proof_seconds":null,"partitions":1,"pairs_total":3,"stale":2,"unproven":2,"pairs":[` +
			`{"partition":0,"a":"n1","b":"n3","proven_seconds_ago":null,"holds":false},` +
			`{"partition":0,"a":"n2","b":"n3","proven_seconds_ago":null,"holds":false}],` +
			`"unreachable":["n3"],"filling":0,"hints":1,"tombstones":7,"purge_blockers":[{"node":"n3","reason":"peer unreachable"}],"verified_seconds_ago":null}`)
}

// Pairs are sorted by partition and name, regardless of the order of the IDs.
func TestConvergenceOrder(t *testing.T) {
	f := serve(t, func(o *Options) { o.Convergence = &fakeConvergence{t: t} })
	m := testMap()
	for n := byte(1); n <= 5; n++ {
		mem, _ := m.Member(nodeID(n))
		mem.Name = string(rune('f' - n)) // e, d, c, b, a
		m = m.With(mem)
	}

	f.cluster.set(t, m)
	var doc client.Convergence
	f.do("GET", "/v1/convergence", "").want(200).decode(&doc)
	if len(doc.Pairs) != 3*testPartitions || doc.Unproven != len(doc.Pairs) ||
		doc.Stale != len(doc.Pairs) || len(doc.Unreachable) != 5 {
		t.Fatalf("%+v", doc)
	}

	sorted := slices.IsSortedFunc(doc.Pairs, func(x, y client.ConvergencePair) int {
		if x.Partition != y.Partition {
			return x.Partition - y.Partition
		}
		return strings.Compare(x.A+x.B, y.A+y.B)
	})
	if !sorted || slices.ContainsFunc(doc.Pairs, func(p client.ConvergencePair) bool { return p.A >= p.B }) {
		t.Errorf("%+v", doc.Pairs)
	}
	if !slices.IsSorted(doc.Unreachable) {
		t.Errorf("%v", doc.Unreachable)
	}
}

// The request fails with an invalid parameter, before the node has joined, and with too many
// concurrent requests.
func TestConvergenceErrors(t *testing.T) {
	c := &fakeConvergence{t: t}
	f := serve(t, func(o *Options) { o.Convergence = c })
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
	for range maxFanOuts {
		f.server.fanOuts <- struct{}{}
	}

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
	for range maxFanOuts {
		<-f.server.fanOuts
	}

	for range maxFanOuts + 1 { // Each request releases its slot.
		f.do("GET", "/v1/convergence", "").want(200)
	}

	f.cluster.m = state.Map{}
	f.cluster.view = nil
	f.do("GET", "/v1/convergence", "").wantProblem(503, "not-ready", "not serving clients yet")
}

// said returns a member's report for a pair. A negative age means that the pair is not proven
// equal.
func said(partition uint32, peer byte, age time.Duration, holds bool) antientropy.Pair {
	return antientropy.Pair{
		Partition:  partition,
		Peer:       nodeID(peer),
		Proven:     age >= 0,
		Age:        max(0, age),
		StillEqual: holds,
	}
}

// trio returns a cluster of three members that all own its one partition.
func trio(t *testing.T) (state.Map, *ring.View) {
	t.Helper()
	m := state.Map{
		Settings: state.Settings{Cluster: [16]byte{0xc1}, Partitions: 1, Replicas: 3, HashVersion: state.HashVersion},
	}

	for n := byte(1); n <= 3; n++ {
		mem, _ := testMap().Member(nodeID(n))
		mem.InSync = state.FullBits(1)
		m = m.With(mem)
	}

	view, err := m.View()
	if err != nil {
		t.Fatal(err)
	}
	return m, view
}

// convergedReports returns the reports of the three members when they have converged.
func convergedReports() map[byte]*antientropy.Report {
	return map[byte]*antientropy.Report{
		1: {Pairs: []antientropy.Pair{said(0, 2, 4*time.Second, true), said(0, 3, 9*time.Second, true)}},
		2: {Pairs: []antientropy.Pair{said(0, 1, 5*time.Second, true), said(0, 3, 7*time.Second, true)}},
		3: {Pairs: []antientropy.Pair{said(0, 1, 8*time.Second, true), said(0, 2, 6*time.Second, true)}},
	}
}

// pairText summarizes the listed pairs by names and age. A "!" marks a pair that is not proven
// equal.
func pairText(pairs []client.ConvergencePair) (text []string) {
	for _, p := range pairs {
		s := p.A + p.B
		if p.ProvenSecondsAgo != nil {
			s += " " + time.Duration(*p.ProvenSecondsAgo*float64(time.Second)).String()
		}
		if !p.Valid {
			s += " !"
		}
		text = append(text, s)
	}

	return text
}

func TestConvergenceTable(t *testing.T) {
	const second = time.Second
	well := []string{"n1n2 4s", "n1n3 8s", "n2n3 6s"}
	type reports = map[byte]*antientropy.Report

	for name, tc := range map[string]struct {
		change  func(r reports)
		missing []ring.NodeID
		pairs   []string
		want    client.Convergence // without the fields that all cases share
	}{
		"fully converged": {func(reports) {}, nil, well, client.Convergence{Converged: true}},
		"the newer proof counts": {func(r reports) { r[1].Pairs[0].Age = time.Hour }, nil,
			[]string{"n1n2 5s", "n1n3 8s", "n2n3 6s"}, client.Convergence{Converged: true}},
		"one side does not confirm": {func(r reports) { r[1].Pairs[0].StillEqual = false }, nil,
			[]string{"n1n2 4s !", "n1n3 8s", "n2n3 6s"}, client.Convergence{Stale: 1}},
		"one side has no proof": {func(r reports) { r[1].Pairs[0] = said(0, 2, -1, true) }, nil,
			[]string{"n1n2 5s !", "n1n3 8s", "n2n3 6s"}, client.Convergence{Stale: 1}},
		"neither side has a proof": {
			func(r reports) { r[1].Pairs[0], r[2].Pairs[0] = said(0, 2, -1, false), said(0, 1, -1, false) },
			nil,
			[]string{"n1n2 !", "n1n3 8s", "n2n3 6s"},
			client.Convergence{Stale: 1, Unproven: 1},
		},
		"one side does not know the pair": {func(r reports) { r[1].Pairs = r[1].Pairs[1:] }, nil,
			[]string{"n1n2 5s !", "n1n3 8s", "n2n3 6s"}, client.Convergence{Stale: 1}},
		"a member does not respond": {func(r reports) { delete(r, 3) }, []ring.NodeID{nodeID(3)},
			[]string{"n1n2 4s", "n1n3 9s !", "n2n3 7s !"}, client.Convergence{Stale: 2, Unreachable: []string{"n3"}}},
		"a member's report is missing without an error": {func(r reports) { delete(r, 3) }, nil,
			[]string{"n1n2 4s", "n1n3 9s !", "n2n3 7s !"}, client.Convergence{Stale: 2, Unreachable: []string{"n3"}}},
		"an unknown member does not respond": {
			func(reports) {},
			[]ring.NodeID{nodeID(9)},
			well,
			client.Convergence{Unreachable: []string{nodeID(9).String()}},
		},
		"hints wait": {
			func(r reports) { r[1].Hints, r[2].Hints = 2, 3 }, nil, well, client.Convergence{Hints: 5},
		},
		"partitions are bootstrapping": {
			func(r reports) { r[1].Bootstrapping, r[3].Bootstrapping = 1, 1 },
			nil,
			well,
			client.Convergence{Bootstrapping: 2},
		},
		"deletes are no obstacle": {func(r reports) {
			for _, report := range r {
				report.Tombstones = 7
			}
			r[2].Blockers = []purge.Blocker{
				{Node: nodeID(3), Reason: "y"},
				{Node: nodeID(3), Reason: "rpc: peer unreachable: " + nodeID(1).String()},
				{Node: nodeID(1), Reason: "z"},
			}
			r[3].Blockers = []purge.Blocker{{Node: nodeID(3), Reason: "y"}}
		}, nil, well,
			client.Convergence{
				Converged:  true,
				Tombstones: 21,
				PurgeBlockers: []client.PurgeBlocker{
					{Node: "n1", Reason: "z"},
					{Node: "n3", Reason: "peer unreachable: n1"},
				},
			}},
		"pairs that are not in this view": {func(r reports) {
			r[1].Pairs = append(r[1].Pairs, said(1, 2, -1, false),
				said(1<<32-1, 2, -1, false), said(0, 9, -1, false), said(0, 1, -1, false))
			r[9] = &antientropy.Report{Pairs: []antientropy.Pair{said(0, 1, second, false)}}
		}, nil, well, client.Convergence{Converged: true}},
		"a clock that went back": {func(r reports) { r[1].Pairs[0].Age = -second }, nil,
			[]string{"n1n2 0s", "n1n3 8s", "n2n3 6s"}, client.Convergence{Converged: true}},
	} {
		members, view := trio(t)
		r := convergedReports()
		tc.change(r)

		m := newConvergenceTable(view)
		for n, report := range r {
			m.add(nodeID(n), report)
		}

		got := newConvergenceDoc(m, members, tc.missing, pairFilter{})
		if text := pairText(got.Pairs); !slices.Equal(text, tc.pairs) {
			t.Errorf("%s: pairs %q, want %q", name, text, tc.pairs)
		}

		oldest := time.Duration(0)
		for _, p := range got.Pairs {
			if p.ProvenSecondsAgo != nil {
				oldest = max(oldest, time.Duration(*p.ProvenSecondsAgo*float64(second)))
			}
		}

		if (got.OldestProofSeconds == nil) != (tc.want.Unproven > 0) ||
			got.OldestProofSeconds != nil && *got.OldestProofSeconds != oldest.Seconds() {
			t.Errorf("%s: oldest proof %v, want %v", name, got.OldestProofSeconds, oldest)
		}

		want := tc.want
		want.Partitions = 1
		want.PairsTotal = 3
		want.Pairs = got.Pairs
		want.OldestProofSeconds = got.OldestProofSeconds
		if want.Unreachable == nil {
			want.Unreachable = []string{}
		}
		if want.PurgeBlockers == nil {
			want.PurgeBlockers = []client.PurgeBlocker{}
		}
		if !reflect.DeepEqual(*got, want) {
			t.Errorf("%s: got\n%+v\nwant\n%+v", name, *got, want)
		}
	}
}

// No report is expected from a removed member.
func TestConvergenceTableIgnoresRemovedMembers(t *testing.T) {
	members := testMap()
	gone, _ := members.Member(nodeID(5))
	gone.State = state.Removed
	members = members.With(gone)

	view, err := members.View()
	if err != nil {
		t.Fatal(err)
	}

	doc := newConvergenceDoc(newConvergenceTable(view), members, []ring.NodeID{nodeID(5)}, pairFilter{})
	if want := []string{"n1", "n2", "n3", "n4"}; !slices.Equal(doc.Unreachable, want) {
		t.Errorf("unreachable are %v, want %v", doc.Unreachable, want)
	}
}

// A single node has no pairs, so nothing can differ.
func TestConvergenceTableWithSingleNode(t *testing.T) {
	m := state.Map{
		Settings: state.Settings{Cluster: [16]byte{0xc1}, Partitions: 4, Replicas: 3, HashVersion: state.HashVersion},
	}

	mem, _ := testMap().Member(nodeID(1))
	mem.InSync = state.FullBits(4)
	m = m.With(mem)
	view, err := m.View()
	if err != nil {
		t.Fatal(err)
	}

	meter := newConvergenceTable(view)
	meter.add(nodeID(1), &antientropy.Report{})
	doc := newConvergenceDoc(meter, m, nil, pairFilter{})
	if !doc.Converged || doc.OldestProofSeconds == nil || *doc.OldestProofSeconds != 0 ||
		doc.Pairs == nil || len(doc.Pairs) != 0 || doc.Partitions != 4 {
		t.Errorf("%+v", doc)
	}
}

// randomReports returns reports of five members, which need not be consistent.
func randomReports(rng *rand.Rand) map[ring.NodeID]*antientropy.Report {
	reports := make(map[ring.NodeID]*antientropy.Report)
	for n := byte(1); n <= 5; n++ {
		if rng.IntN(8) == 0 {
			continue
		}

		r := &antientropy.Report{Tombstones: rng.Int64N(3), Hints: rng.Int64N(2), Bootstrapping: rng.IntN(2)}
		for p := range uint32(testPartitions + 1) {
			for peer := byte(1); peer <= 5; peer++ {
				if rng.IntN(8) > 0 {
					r.Pairs = append(r.Pairs, said(p, peer, time.Duration(rng.IntN(6)-1)*time.Second, rng.IntN(4) > 0))
				}
			}
		}

		for range rng.IntN(3) {
			r.Blockers = append(r.Blockers, purge.Blocker{
				Node:   nodeID(byte(1 + rng.IntN(5))),
				Reason: []string{"x", "y"}[rng.IntN(2)],
			})
		}
		reports[nodeID(n)] = r
	}

	return reports
}

// slowly is a reference implementation. It scans all reports to determine whether a pair is proven
// equal, and how long ago.
func slowly(
	reports map[ring.NodeID]*antientropy.Report, partition int, a, b ring.NodeID,
) (holds bool, age time.Duration, proven bool) {
	says := 0
	holds = true
	for node, r := range reports {
		for _, p := range r.Pairs {
			if int(p.Partition) != partition || (node != a || p.Peer != b) && (node != b || p.Peer != a) {
				continue
			}
			says++
			holds = holds && p.Proven && p.StillEqual
			if p.Proven && (!proven || p.Age < age) {
				age, proven = p.Age, true
			}
		}
	}

	return holds && says == 2, age, proven
}

// The table matches the reference implementation, regardless of the order of the reports and of
// their pairs and reasons.
func TestConvergenceTableOrder(t *testing.T) {
	members := testMap()
	view, err := members.View()
	if err != nil {
		t.Fatal(err)
	}

	held := 0
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 1))
		reports := randomReports(rng)
		nodes := slices.SortedFunc(func(yield func(ring.NodeID) bool) {
			for id := range reports {
				if !yield(id) {
					return
				}
			}
		}, ring.NodeID.Compare)

		var first *client.Convergence
		for range 3 {
			m := newConvergenceTable(view)
			for _, id := range nodes {
				m.add(id, reports[id])
			}

			doc := newConvergenceDoc(m, members, nil, pairFilter{})
			if first == nil {
				first = doc
			} else if !reflect.DeepEqual(first, doc) {
				t.Fatalf("seed %d: the result depends on the order:\n%+v\n%+v", seed, first, doc)
			}

			rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
			for _, r := range reports {
				rng.Shuffle(len(r.Pairs), func(i, j int) { r.Pairs[i], r.Pairs[j] = r.Pairs[j], r.Pairs[i] })
				rng.Shuffle(len(r.Blockers), func(i, j int) {
					r.Blockers[i], r.Blockers[j] = r.Blockers[j], r.Blockers[i]
				})
			}
		}

		if want := 3 * testPartitions; len(first.Pairs) != want {
			t.Fatalf("seed %d: %d pairs, want %d", seed, len(first.Pairs), want)
		}

		for _, p := range first.Pairs {
			holds, age, proven := slowly(reports, p.Partition, nodeID(p.A[1]-'0'), nodeID(p.B[1]-'0'))
			if holds {
				held++
			}
			if p.Valid != holds || (p.ProvenSecondsAgo != nil) != proven ||
				proven && *p.ProvenSecondsAgo != age.Seconds() {
				t.Fatalf("seed %d: %+v, want %v, %v, %v", seed, p, holds, age, proven)
			}
		}
	}

	if held == 0 {
		t.Error("no pair was proven equal in any run")
	}
}

func TestRepairStatus(t *testing.T) {
	c := &fakeConvergence{t: t}
	f := serve(t, func(o *Options) { o.Convergence = c })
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
	var doc client.RepairStatus
	f.do("GET", "/v1/repair", "").want(200).decode(&doc)

	none := []string{}
	want := client.RepairStatus{
		Node:        "n1",
		Running:     true,
		RepairCount: client.RepairCount{PairsDone: 45, PairsTotal: 70, KeysShipped: 4, BytesShipped: 400},
		Unreachable: []string{"n4"},
		Members: []client.MemberRepair{
			{Node: "n1", Unreachable: none},
			{
				Node:        "n2",
				ID:          7,
				Started:     client.Time{Time: f.now.Now().UTC()},
				RepairCount: client.RepairCount{PairsDone: 40, PairsTotal: 40, KeysShipped: 3, BytesShipped: 300},
				Unreachable: none,
			},
			{
				Node:        "n3",
				ID:          1,
				Running:     true,
				Started:     client.Time{Time: f.now.Now().UTC().Add(time.Second)},
				RepairCount: client.RepairCount{PairsDone: 5, PairsTotal: 30, KeysShipped: 1, BytesShipped: 100},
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

	f := serve(t, func(o *Options) { o.Convergence = c })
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
		var doc client.RepairStatus
		f.do("POST", "/v1/repair"+query, "").want(202).wantHeader("Cache-Control", "no-store").decode(&doc)
		if !reflect.DeepEqual(c.asked, []antientropy.RepairRequest{want.req}) || c.local[0] != want.local {
			t.Errorf("%q asked for %+v, local %v", query, c.asked, c.local)
		}

		members, silent := 2, 3
		if want.local {
			members, silent = 1, 0
		}
		if len(doc.Members) != members || len(doc.Unreachable) != silent || !doc.Running {
			t.Errorf("%q: %+v", query, doc)
		}
	}
}

func TestRepairErrors(t *testing.T) {
	c := &fakeConvergence{t: t}
	f := serve(t, func(o *Options) { o.Convergence = c })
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
