package server

import (
	"errors"
	"slices"
	"testing"

	"starling/gossip/state"
	"starling/store/datatype"
)

// announce makes a node look like one of another release.
func (p *proc) announce(f state.Features) {
	p.t.Helper()
	if err := p.gossip.Load().Update(func(self *state.Member) { self.Features = f }); err != nil {
		p.t.Fatal(err)
	}
}

func TestFeaturesWaitForAllMembers(t *testing.T) {
	t.Parallel()
	target := t.TempDir()
	p := form(t, 1, "STARLING_PARTITIONS=4", "STARLING_BACKUP_TARGETS="+target)[0]
	want := func(part, method, path, body string) {
		t.Helper()
		_, text := p.request(method, path, body)
		wantAll(t, text, part)
	}
	p.announce(0)
	want("to use redis-buckets, first upgrade or remove n1", "PUT", "/v1/buckets/r", `{"conflicts":"redis"}`)
	want("to use map-buckets, first upgrade or remove n1", "PUT", "/v1/buckets/m", `{"conflicts":"map"}`)
	want("to use linearizable-buckets, first upgrade or remove n1", "PUT", "/v1/buckets/l", `{"conflicts":"linearizable"}`)
	want("to use change-feeds, first upgrade or remove n1", "PUT", "/v1/buckets/f", `{"changes":"1h"}`)
	want("links, first upgrade or remove n1", "POST", "/v1/links/f/invite", "")
	want("to use backups, first upgrade or remove n1", "POST", "/v1/backup-jobs", `{"kind":"create","target":"`+target+`"}`)
	want(`"declared":true`, "PUT", "/v1/buckets/b", `{"conflicts":"lww"}`)
	want(`{"name":"redis-buckets","permanent":true,"required":false,"lacking":["n1"]}`, "GET", "/v1/cluster", "")

	p.announce(state.Supported)
	want(`"declared":true`, "PUT", "/v1/buckets/r", `{"conflicts":"redis"}`)
	want(`{"name":"redis-buckets","permanent":true,"required":true}`, "GET", "/v1/cluster", "")
	want(`"declared":true`, "PUT", "/v1/buckets/l", `{"conflicts":"linearizable"}`)
	want(`{"name":"linearizable-buckets","permanent":true,"required":true}`, "GET", "/v1/cluster", "")
	want(`"declared":true`, "PUT", "/v1/buckets/f", `{"changes":"1h"}`)
	want(`"declared":true`, "PUT", "/v1/buckets/f?confirm=f", `{}`) // The store may still hold rows of the journal.
	want(`{"name":"change-feeds","permanent":true,"required":true}`, "GET", "/v1/cluster", "")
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
	for _, p := range []*proc{running, launch(t, stopped.cfg.DataDir, "n3"), launch(t, t.TempDir(), "n4", "STARLING_JOIN="+newer.RPCAddr())} {
		wantAll(t, p.ended(), "needs a newer release", "feature 41")
	}

	newer.shut()
	if _, err := New(Options{Config: newer.cfg}); !errors.Is(err, state.ErrNewerRelease) {
		t.Errorf("opening the directory of a newer release: %v", err)
	}
}

func TestNodeWithARemovedModeRefusesToStart(t *testing.T) {
	t.Parallel()
	p := form(t, 1, "STARLING_PARTITIONS=4")[0]
	p.request("PUT", "/v1/buckets/tags", `{"conflicts":"max"}`)
	m := p.knownMap()
	p.shut()
	m.Buckets = slices.Clone(m.Buckets)
	m.Buckets[0].Properties.Mode = datatype.Mode(4) // The number of the mode union.
	stopped, err := New(Options{Config: p.cfg})
	if err == nil {
		err = errors.Join(stopped.saveMap(m), stopped.close())
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err = New(Options{Config: p.cfg}); err == nil {
		t.Fatal("the node opened a data directory that has a union bucket")
	}
	wantAll(t, err.Error(), "bucket tags has conflicts=union", "previous build", "starling export tags", "conflicts=map")
}
