package admin

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"starling/client"
)

func TestClusterDocument(t *testing.T) {
	d := &documentServer{
		responses: map[string]string{
			"GET /v1/cluster": `{"cluster_id":"c1","map_hash":"ab","partitions":8,"replicas":2,"node":"n1","members":[
		{"name":"n1","id":"01","state":"active","alive":true,"http":"h:1","rpc":"h:2","gossip":"h:3","zone":"z","weight":100,"boot":3,"version":"3.1",
		 "settled":5,"pending":1,"answered":true,"hints":7,"hint_bytes":700,"draining":true},
		{"name":"n2","id":"02","state":"joining","answered":false,"hints":0,"usable":true,"breaker":"half_open","in_flight":4,"read_p95_ms":1.5,"write_p95_ms":2}]}`,
		},
	}

	c, _ := documentsClient(t, d)
	got, err := c.Cluster(context.Background())
	if err != nil {
		t.Fatal(err)
	}

	want := &Cluster{
		ID:         "c1",
		MapHash:    "ab",
		Partitions: 8,
		Replicas:   2,
		Node:       "n1",
		Members: []Member{
			{
				Name:      "n1",
				ID:        "01",
				State:     "active",
				Alive:     true,
				HTTP:      "h:1",
				RPC:       "h:2",
				Gossip:    "h:3",
				Zone:      "z",
				Weight:    100,
				Boot:      3,
				Version:   "3.1",
				InSync:    5,
				Pending:   1,
				Responded: true,
				Hints:     7,
				HintBytes: new(int64(700)),
				Draining:  new(true),
			},
			{
				Name:  "n2",
				ID:    "02",
				State: "joining",
				Peer:  &Peer{Usable: true, Breaker: "half_open", InFlight: 4, ReadP95MS: 1.5, WriteP95MS: 2},
			},
		},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
}

func TestExplain(t *testing.T) {
	d := &documentServer{
		responses: map[string]string{
			"GET /v1/explain/b/a%2F%2E%2E": `{"bucket":"b","key":"a/..","partition":9,"agree":true,"verdict":"well","replicas":[
		{"node":"n1","role":"owner","hash":"22","hinted":false,"vector":{"feed":2},"siblings":[
		 {"dot":"feed:2","bytes":12,"modified":"2026-03-01T12:00:00.125Z","expires":"2026-03-01T13:00:00Z","deleted":true}],
		 "hints":1,"held_for":[{"node":"n4","hash":"11"}],"leaf":{"number":7,"keys":3,"sum":"ab"},"error":""},
		{"node":"n4","role":"fallback","hash":"","hinted":true,"vector":{},"siblings":[],"hints":0,"held_for":[],"error":"peer unreachable"}]}`,
		},
	}

	c, _ := documentsClient(t, d)
	got, err := c.Explain(context.Background(), "b", "a/..")
	if err != nil {
		t.Fatal(err)
	}

	at := time.Date(2026, 3, 1, 12, 0, 0, 125e6, time.UTC)
	want := &Explanation{
		KeyName:   client.KeyName{Bucket: "b", Key: "a/.."},
		Partition: 9,
		Agree:     true,
		Summary:   "well",
		Replicas: []ExplainedReplica{
			{
				Node:   "n1",
				Role:   "owner",
				Hash:   "22",
				Vector: map[string]uint64{"feed": 2},
				Siblings: []ExplainedSibling{{
					Dot:      "feed:2",
					Bytes:    12,
					Modified: client.Time{Time: at},
					Expires:  client.Time{Time: time.Date(2026, 3, 1, 13, 0, 0, 0, time.UTC)},
					Deleted:  true,
				}},
				Hints:   1,
				HeldFor: []HeldFor{{"n4", "11"}},
				Leaf:    &Leaf{Number: 7, Keys: 3, Sum: "ab"},
			},
			{
				Node:     "n4",
				Role:     "fallback",
				Hinted:   true,
				Vector:   map[string]uint64{},
				Siblings: []ExplainedSibling{},
				HeldFor:  []HeldFor{},
				Error:    "peer unreachable",
			},
		},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}

	if _, err := c.Explain(context.Background(), "b", ""); !errors.Is(err, client.ErrInvalid) || len(d.requests) != 1 {
		t.Errorf("an empty key: %v, %v", err, d.requests)
	}
}

// Hints are requested only from the named node.
func TestHintsOfANode(t *testing.T) {
	one := &documentServer{}
	other := &documentServer{
		responses: map[string]string{
			"GET /v1/hints": `{"node":"n2","hints":3,"bytes":30,"targets":[{"target":"n4","id":"04",` +
				`"hints":3,"bytes":30,"state":"waiting","delivered":2,"last_error":"refused"}]}`,
			"POST /v1/hints/replay": `{"pending":3}`,
		},
	}

	c, _ := documentsClient(t, one)
	_, address := documentsClient(t, other)
	ctx := context.Background()
	got, err := c.Hints(ctx, address)

	want := &Hints{Node: "n2", Hints: 3, Bytes: 30, Targets: []HintTarget{{"n4", "04", 3, 30, "waiting", 2, "refused"}}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Hints returned %+v, %v, want %+v", got, err, want)
	}

	for _, target := range []string{"", "n 4"} {
		if n, err := c.ReplayHints(ctx, address, target); n != 3 || err != nil {
			t.Errorf("replay of %q: %d, %v", target, n, err)
		}
	}

	if got := strings.Join(other.requests, " "); got !=
		"GET /v1/hints? POST /v1/hints/replay? POST /v1/hints/replay?target=n+4" {
		t.Errorf("asked %s", got)
	}
	if len(one.requests) != 0 {
		t.Errorf("another node was asked %v", one.requests)
	}

	delete(other.responses, "POST /v1/hints/replay")
	var p *client.Problem
	if _, err := c.ReplayHints(ctx, address, "n7"); !errors.As(err, &p) ||
		p.Type != "/problems/no-such-node" || client.MaybeApplied(err) ||
		!strings.HasPrefix(err.Error(), "client: replay: D no-such-node (HTTP 404)") {
		t.Errorf("an unknown target: %v", err)
	}
	if _, err := c.Hints(ctx, "ftp://x"); !errors.Is(err, client.ErrInvalid) {
		t.Errorf("no address: %v", err)
	}
}

// A cluster request that fails on one node is retried on another.
func TestClusterFailsOver(t *testing.T) {
	s := &scriptedTransport{
		outcomes: []any{
			errDial, plain503, func() *http.Response { return reply(200, "application/json", `{"node":"n3"}`) },
		},
	}

	c := s.client(t, client.Options{Endpoints: []string{"a:1", "b:1", "c:1"}})
	got, err := c.Cluster(context.Background())
	if err != nil || got.Node != "n3" || len(s.sent) != 3 ||
		s.sent[0].host == s.sent[1].host || s.sent[1].host == s.sent[2].host {
		t.Errorf("%+v, %v, after %v", got, err, s.sent)
	}

	s.outcomes = []any{func() *http.Response { return reply(200, "text/html", "<html>") }}
	if got, err := c.Cluster(context.Background()); err == nil || got != nil ||
		!strings.HasPrefix(err.Error(), "client: cluster: ") {
		t.Errorf("no document: %+v, %v", got, err)
	}
}
