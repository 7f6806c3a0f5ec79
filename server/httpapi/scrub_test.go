package httpapi

import (
	"context"
	"slices"
	"testing"
	"time"

	"starling/antientropy"
	"starling/client/admin"
	"starling/ring"
	"starling/server/httpapi/adminapi"
	"starling/server/httpapi/internal/apitest"
)

// fakeScrubs records whether each call asked for a pass.
type fakeScrubs struct{ starts []bool }

func (f *fakeScrubs) Scrub(_ context.Context, start bool) map[ring.NodeID]adminapi.ScrubStatus {
	f.starts = append(f.starts, start)
	return map[ring.NodeID]adminapi.ScrubStatus{
		nodeID(1): {Pass: 1, Running: true, BytesDone: 2, BytesTotal: 3},
		nodeID(3): {Pass: 4, DamagedFiles: 1, Error: "denied", Age: time.Minute, Repairing: true, KeysLost: true},
	}
}

func TestScrub(t *testing.T) {
	scrubs := &fakeScrubs{}
	f := serve(t, func(o *Options) { o.Admin.Scrubs = scrubs })
	f.cluster.set(t, apitest.Map(3, 1))
	const body = `{"node":"n1","members":[` +
		`{"node":"n1","pass":1,"running":true,"bytes_done":2,"bytes_total":3,"damaged_files":0,"repairing":false,"keys_lost":false,"verified_seconds_ago":null},` +
		`{"node":"n3","pass":4,"running":false,"bytes_done":0,"bytes_total":0,"damaged_files":1,"error":"denied","repairing":true,"keys_lost":true,"verified_seconds_ago":60}],` +
		`"unreachable":["n2"]}`

	f.do("GET", "/v1/scrub", "").want(200).wantBody(body)
	f.do("HEAD", "/v1/scrub", "").want(200)
	f.do("POST", "/v1/scrub", "").want(202).wantBody(body)
	if !slices.Equal(scrubs.starts, []bool{false, false, true}) {
		t.Errorf("passes were requested: %v", scrubs.starts)
	}
}

func TestConvergenceReportsTheOldestScrub(t *testing.T) {
	c := &fakeConvergence{
		t: t,
		reports: map[ring.NodeID]antientropy.Report{
			nodeID(1): {ScrubAge: time.Hour},
			nodeID(2): {ScrubAge: time.Minute},
		},
	}

	f := serve(t, func(o *Options) { o.Admin.Convergence = c })
	f.cluster.set(t, apitest.Map(3, 1))
	var doc admin.Convergence
	f.do("GET", "/v1/convergence", "").want(200).decode(&doc)
	if doc.VerifiedSecondsAgo == nil || *doc.VerifiedSecondsAgo != 3600 {
		t.Errorf("got %+v, want an hour", doc)
	}

	c.reports[nodeID(3)] = antientropy.Report{}
	f.do("GET", "/v1/convergence", "").want(200).decode(&doc)
	if doc.VerifiedSecondsAgo != nil {
		t.Errorf("got %v, although a member has never scrubbed", *doc.VerifiedSecondsAgo)
	}
}
