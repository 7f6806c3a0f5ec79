package admin

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"starling/client"
)

// A request about one node is sent only to that node.
func TestNodeCallsGoToNamedNode(t *testing.T) {
	const limit = `{"node":"n2","bytes_per_second":0,"held":true,"setting":67108864,"until":"2026-03-01T21:00:00.000Z"}`
	one := &documentServer{}
	other := &documentServer{
		responses: map[string]string{
			"GET /v1/node": `{"node":"n2","id":"02","cluster_id":"c1","version":"v1","revision":"abc","go":"go1","os":"linux","arch":"amd64","cpus":2,
			"started":"2026-03-01T12:00:00.125Z","now":"2026-03-01T13:00:00.000Z","settings":[{"name":"zone","value":"z","source":"file"}]}`,
			"GET /v1/node/peers": `{"node":"n2","peers":[{"name":"n1","id":"01","alive":true,"udp":{"ok":false,` +
				`"round_trip_ms":0,"error":"no answer"},"rpc":{"ok":true,"round_trip_ms":0.42,"error":""}}]}`,
			"GET /readyz":          `{"status":"ready","node":"n2","version":"v1"}`,
			"GET /v1/node/pace":    limit,
			"PUT /v1/node/pace":    limit,
			"DELETE /v1/node/pace": limit,
			"GET /metrics":         "up 1\n",
		},
	}

	c, _ := documentsClient(t, one)
	_, address := documentsClient(t, other)
	ctx := context.Background()
	at := func(hour, ms int) client.Time {
		return client.Time{Time: time.Date(2026, 3, 1, hour, 0, 0, ms*1e6, time.UTC)}
	}

	held := &TransferLimit{Node: "n2", Paused: true, Setting: 64 << 20, Until: at(21, 0)}
	for _, tc := range []struct {
		requests string
		request  func() (any, error)
		want     any
	}{
		{"GET /v1/node?", func() (any, error) { return c.Node(ctx, address) }, &Node{
			Name:      "n2",
			ID:        "02",
			ClusterID: "c1",
			Version:   "v1",
			Revision:  "abc",
			Go:        "go1",
			OS:        "linux",
			Arch:      "amd64",
			CPUs:      2,
			Started:   at(12, 125),
			Now:       at(13, 0),
			Settings:  []Setting{{"zone", "z", "file"}},
		}},
		{"GET /v1/node/peers?", func() (any, error) { return c.CheckConnectivity(ctx, address) },
			&Connectivity{
				Node: "n2",
				Peers: []PeerConnectivity{{
					Name:  "n1",
					ID:    "01",
					Alive: true,
					UDP:   PingResult{Error: "no answer"},
					RPC:   PingResult{OK: true, RoundTripMS: 0.42},
				}},
			}},
		{"GET /readyz?", func() (any, error) { return c.Ready(ctx, address) }, &Probe{"ready", "n2", "v1"}},
		{"GET /v1/node/pace?", func() (any, error) { return c.TransferLimit(ctx, address) }, held},
		{"PUT /v1/node/pace?", func() (any, error) { return c.SetTransferLimit(ctx, address, 0, time.Hour) }, held},
		{"DELETE /v1/node/pace?", func() (any, error) { return c.ResetTransferLimit(ctx, address) }, held},
		{"GET /metrics?x=1", func() (any, error) { return c.Fetch(ctx, address, "/metrics?x=1") }, []byte("up 1\n")},
	} {
		got, err := tc.request()
		if err != nil || !reflect.DeepEqual(got, tc.want) || other.requests[len(other.requests)-1] != tc.requests {
			t.Errorf("%s: %+v, %v, asked %v", tc.requests, got, err, other.requests)
		}
	}

	if len(one.requests) != 0 {
		t.Errorf("another node was asked %v", one.requests)
	}

	for _, rate := range []int64{-1, 1, MinTransferRate - 1, MaxTransferRate + 1} {
		if _, err := c.SetTransferLimit(ctx, address, rate, time.Hour); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a limit of %d: %v", rate, err)
		}
	}

	_, err := c.SetTransferLimit(ctx, address, MinTransferRate, MaxTransferLimitDuration+1)
	if !errors.Is(err, client.ErrInvalid) {
		t.Errorf("a limit for more than a day: %v", err)
	}
	if _, err := c.Fetch(ctx, "ftp://x", "/metrics"); !errors.Is(err, client.ErrInvalid) {
		t.Errorf("no address: %v", err)
	}
}

func TestRingAndWhere(t *testing.T) {
	d := &documentServer{
		responses: map[string]string{
			"GET /v1/ring": `{"partitions":2,"replicas":1,"hash":"xxh64","map_hash":"ab","members":[{"name":"n1","id":"01","http":"h:1","zone":"z","weight":100,"state":"active","alive":true,"owns":2}],
			"owners":[[0],[0]],"pending":[[],[]]}`,
			"GET /v1/ring/b/a%2F%2E%2E": `{"partition":1,"owners":["n1"],"pending":[],"fallbacks":["n2"]}`,
		},
	}

	c, _ := documentsClient(t, d)
	ring, err := c.Ring(context.Background())
	want := &Ring{
		Partitions: 2,
		Replicas:   1,
		Hash:       "xxh64",
		MapHash:    "ab",
		Owners:     [][]uint16{{0}, {0}},
		Pending:    [][]uint16{{}, {}},
		Members: []RingMember{{
			Name:   "n1",
			ID:     "01",
			HTTP:   "h:1",
			Zone:   "z",
			Weight: 100,
			State:  "active",
			Alive:  true,
			Owns:   2,
		}},
	}
	if err != nil || !reflect.DeepEqual(ring, want) {
		t.Errorf("Ring returned %+v, %v, want %+v", ring, err, want)
	}

	place, err := c.Where(context.Background(), "b", "a/..")
	if err != nil || !reflect.DeepEqual(place, &Placement{
		Partition: 1,
		Owners:    []string{"n1"},
		Pending:   []string{},
		Fallbacks: []string{"n2"},
	}) {
		t.Errorf("Where returned %+v, %v, want partition 1 with the owner n1 and the fallback n2", place, err)
	}
}
