package server

import (
	"errors"
	"strings"
	"testing"

	"starling/gossip/state"
	"starling/store/bucket"
)

// announce makes a node look like one of another release.
func (p *proc) announce(f state.Features) {
	p.t.Helper()
	if err := p.gossip.Load().Update(func(self *state.Member) { self.Features = f }); err != nil {
		p.t.Fatal(err)
	}
}

// The feature telepathy exists only in tests.
var _ = state.DefineFeature(state.Definition{
	Number:     64,
	Name:       "telepathy",
	Permanent:  true,
	IsNeededBy: func(r bucket.Record) bool { return r.Name == "thoughts" && r.Declared },
})

func TestFeaturesWaitForAllMembers(t *testing.T) {
	t.Parallel()
	p := form(t, 1, "STARLING_PARTITIONS=4")[0]
	want := func(part, method, path, body string) {
		t.Helper()
		_, text := p.request(method, path, body)
		wantAll(t, text, part)
	}

	p.announce(0)
	want("to use telepathy, first upgrade or remove n1", "PUT", "/v1/buckets/thoughts", `{"conflicts":"lww"}`)
	want(`"declared":true`, "PUT", "/v1/buckets/b", `{"conflicts":"lww"}`)
	want(`{"name":"telepathy","permanent":true,"required":false,"lacking":["n1"]}`, "GET", "/v1/cluster", "")

	p.announce(state.Supported())
	want(`"declared":true`, "PUT", "/v1/buckets/thoughts", `{"conflicts":"lww"}`)
	want(`{"name":"telepathy","permanent":true,"required":true}`, "GET", "/v1/cluster", "")

	// The feature stays required, because the store may still hold its data.
	p.insist("DELETE", "/v1/buckets/thoughts?confirm=thoughts", "")
	want(`{"name":"telepathy","permanent":true,"required":true}`, "GET", "/v1/cluster", "")
}

func TestLongNamesWaitForAllMembers(t *testing.T) {
	t.Parallel()
	p := form(t, 1, "STARLING_PARTITIONS=4")[0]
	put := func(want, bucketBytes, keyBytes int) {
		t.Helper()
		path := "/v1/buckets/" + strings.Repeat("b", bucketBytes) + "/keys/" + strings.Repeat("k", keyBytes)
		if status, text := p.request("PUT", path, "v"); status != want {
			t.Errorf("names of %d and %d bytes got %d %s, want %d", bucketBytes, keyBytes, status, text, want)
		}
	}

	p.announce(state.Supported() &^ state.Tables)
	put(204, 64, 1024)
	put(409, 65, 1)
	put(409, 1, 1025)

	p.announce(state.Supported())
	put(204, 65, 1025)
	if !p.knownMap().Required.Has(state.Tables) {
		t.Error("the cluster still allows a downgrade to a release that cannot address the key")
	}
}

func TestOlderReleaseCannotJoin(t *testing.T) {
	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=4")
	newer, running, stopped := nodes[0], nodes[1], nodes[2]
	stopped.shut()
	m := newer.knownMap()
	m.Required = 1 << 40
	if _, err := newer.gossip.Load().Merge(m); err != nil {
		t.Fatal(err)
	}

	_ = running.gossip.Load().Refresh(t.Context(), newer.id) // which it would soon do by itself
	for _, p := range []*proc{
		running,
		launch(t, stopped.cfg.DataDir, "n3"),
		launch(t, t.TempDir(), "n4", "STARLING_JOIN="+newer.RPCAddr()),
	} {
		wantAll(t, p.ended(), "needs a newer release", "feature 41")
	}

	newer.shut()
	if _, err := New(Options{Config: newer.cfg}); !errors.Is(err, state.ErrNewerRelease) {
		t.Errorf("opening the directory of a newer release: %v", err)
	}
}
