package server

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/skiptest"
	"starling/internal/waittest"
)

// These tests follow docs/operate/membership.md.

func (p *proc) recordOf(other *proc) state.Member {
	r, _ := p.knownMap().Member(other.id)
	return r
}

func (p *proc) wantPost(path, body string, status int, parts ...string) {
	p.t.Helper()
	code, reply := p.request("POST", path, body)
	for _, part := range parts {
		if code != status || !strings.Contains(reply, part) {
			p.t.Fatalf("%s %s: got %d %s, want %d and %q", path, body, code, reply, status, part)
		}
	}
}

func TestOmittedZoneAndWeightAreInherited(t *testing.T) {
	t.Parallel()
	n1 := form(t, 2, "STARLING_PARTITIONS=4", "STARLING_ZONE=a")[0]
	join := "STARLING_JOIN=" + n1.RPCAddr()
	checkAndStop := func(what string, p *proc) {
		t.Helper()
		p.knownBy(n1)
		if r := n1.recordOf(p); r.Zone != "b" || r.Weight != 50 {
			t.Fatalf("%s has zone %q and weight %d, want b and 50", what, r.Zone, r.Weight)
		}
		p.shut()
	}

	n3 := launch(t, t.TempDir(), "n3", join, "STARLING_ZONE=b", "STARLING_WEIGHT=50")
	checkAndStop("a new node", n3)
	checkAndStop("a restarted node", n3.again(n3.cfg.DataDir))

	n4 := launch(t, t.TempDir(), "n4", join, "STARLING_REPLACE=n3")
	checkAndStop("a replacement", n4)
	checkAndStop("a node that lost its disk", launch(t, t.TempDir(), "n4", join, "STARLING_RPC="+n4.RPCAddr()))

	wantAll(t, launch(t, t.TempDir(), "n5", join).ended(), "the zones a and b", "--zone")
}

// sizedDisk is a file system that reports the free space that a test sets.
type sizedDisk struct {
	vfs.FS
	free atomic.Uint64
}

// These are amounts of free space. A tight disk has more than the floor, but less than the reserve.
const (
	tightDisk = 16 << 20
	smallDisk = 40 << 20
	largeDisk = 512 << 20
)

func newSizedDisk(free uint64) *sizedDisk {
	d := &sizedDisk{FS: vfs.Default}
	d.free.Store(free)
	return d
}

func (d *sizedDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{TotalBytes: 1 << 30, AvailBytes: d.free.Load()}, nil
}

func TestLeaveThatDoesNotFitNeedsForceAndPauses(t *testing.T) {
	t.Parallel()
	disk := newSizedDisk(tightDisk)
	n1 := launchOn(t, Machine{FS: disk},
		configure(t, t.TempDir(), "n1", "STARLING_PARTITIONS=4", "STARLING_REPLICAS=1"))

	// A node that lacks space still hands its partitions over.
	n2 := launch(t, t.TempDir(), "n2", "STARLING_JOIN="+n1.RPCAddr())
	waittest.Eventually(t, "n1 to release partitions", func() bool {
		return n1.ready() && n1.recordOf(n2).State == state.Active && n1.local.View().OwnedBy(n2.id) == 2 &&
			len(n1.local.View().Outgoing(n1.id)) == 0
	})

	n1.wantPost("/v1/cluster/leave", `{"node":"n2"}`, http.StatusConflict, "does not fit", "n1 needs")
	n1.wantPost("/v1/cluster/leave", `{"node":"n2","force":true}`, http.StatusAccepted, "missing_bytes")
	waittest.Eventually(t, "the finding", func() bool {
		_, health := n1.request("GET", "/v1/health", "")
		return strings.Contains(health, "TransferLacksSpace")
	})

	n1.mustPut("/v1/buckets/b/keys/k", "v")
	_, metrics := n1.request("GET", "/metrics", "")
	if !strings.Contains(metrics, "starling_transfer_pace_bytes_per_second 0\n") || n1.Pending() != 2 {
		t.Fatalf("transfers are not paused: %d partitions are pending", n1.Pending())
	}

	disk.free.Store(largeDisk)
	waittest.Eventually(t, "transfers to resume", func() bool { return n1.Pending() == 0 })
}

func TestJoinAndReplacementThatDoNotFitChangeNothing(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	nodes := form(t, 2, "STARLING_PARTITIONS=16", "STARLING_REPLICAS=2")
	n1 := nodes[0]
	start := func(name string, settings ...string) *proc {
		settings = append(settings, "STARLING_JOIN="+n1.RPCAddr())
		return launchOn(t, Machine{FS: newSizedDisk(smallDisk)}, configure(t, t.TempDir(), name, settings...))
	}

	value := make([]byte, 256<<10)
	for i := range 120 {
		_, _ = rand.Read(value) // Read never fails.
		n1.mustPut(fmt.Sprintf("/v1/buckets/b/keys/k%d?consistency=all", i), string(value))
	}
	wantAll(t, start("n3").ended(), "cannot join", "n3 needs", "--force")

	nodes[1].shut()
	wantAll(t, start("n3", "STARLING_REPLACE=n2").ended(), "cannot replace n2", "n3 needs")
	if m := n1.knownMap(); len(m.Members) != 2 || n1.recordOf(nodes[1]).State == state.Removed {
		t.Fatalf("a rejected start changed the members: %v", m.Members)
	}

	// The same disk suffices for a small share, and force overrides the check.
	for _, p := range []*proc{start("n3", "STARLING_WEIGHT=1"), start("n4", "STARLING_FORCE=true")} {
		waittest.Eventually(t, p.cfg.Name+" to join", func() bool { return n1.recordOf(p).ID == p.id })
	}
}

func TestWeightThatFillsAnotherDiskNeedsForce(t *testing.T) {
	t.Parallel()
	n1 := launchOn(t, Machine{FS: newSizedDisk(tightDisk)},
		configure(t, t.TempDir(), "n1", "STARLING_PARTITIONS=16", "STARLING_REPLICAS=1"))
	n2 := launch(t, t.TempDir(), "n2", "STARLING_JOIN="+n1.RPCAddr())
	restart := func(settings ...string) *proc {
		return launch(t, n2.cfg.DataDir, "n2", append(settings, "STARLING_RPC="+n2.RPCAddr())...)
	}

	n2.knownBy(n1)
	waittest.Eventually(t, "n1 to release partitions", func() bool { return n1.Moving() == 0 })
	n2.shut()
	wantAll(t, restart("STARLING_WEIGHT=10").ended(), "weight 100", "weight 10.", "n1 needs")

	// A full disk never prevents an ordinary restart.
	n2 = restart()
	n2.knownBy(n1)
	n2.shut()

	n2 = restart("STARLING_WEIGHT=10", "STARLING_FORCE=true")
	waittest.Eventually(t, "the new weight", func() bool { return n1.recordOf(n2).Weight == 10 })
}

func TestSeveralMembersAreRemovedTogetherOrNotAtAll(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=64", "STARLING_REPLICAS=2")
	n1 := nodes[0]
	awaitRejection := func(reason string) {
		t.Helper()
		waittest.Eventually(t, reason, func() bool {
			_, reply := n1.request("POST", "/v1/cluster/remove", `{"nodes":["n2","n3"]}`)
			return strings.Contains(reply, reason)
		})
		if n1.recordOf(nodes[1]).State == state.Removed {
			t.Fatal("a rejected change removed n2")
		}
	}

	nodes[1].shut()
	awaitRejection("n3 is alive")
	nodes[2].shut()
	awaitRejection("n2 and n3 have the last complete copy")

	for range 2 {
		n1.wantPost("/v1/cluster/remove", `{"nodes":["n2","n3"],"force":true}`, http.StatusAccepted, `["n2","n3"]`)
	}
	for _, p := range nodes[1:] {
		if r := n1.recordOf(p); r.State != state.Removed || !r.Forced {
			t.Errorf("%s is %v, forced %v", r.Name, r.State, r.Forced)
		}
	}
}

// The plan's prediction agrees with what the removal does to linearizable keys.
func TestPlanOfRemovalThatBlocksLinearizableKeys(t *testing.T) {
	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=4")
	n1 := nodes[0]
	if code, reply := n1.request("PUT", "/v1/buckets/locks", `{"conflicts":"linearizable"}`); code >= 300 {
		t.Fatalf("declaring the bucket: %d %s", code, reply)
	}
	n1.mustPut("/v1/buckets/locks/keys/k", "v")
	nodes[1].shut()
	nodes[2].shut()

	_, plan := n1.request("GET", "/v1/cluster/plan?remove=n3", "")
	wantAll(t, plan, `"in_doubt_partitions":[]`, `"blocked_buckets":0`)
	_, plan = n1.request("GET", "/v1/cluster/plan?remove=n2&remove=n3", "")
	wantAll(t, plan, `"in_doubt_partitions":[0,1,2,3]`, `"blocked_buckets":1`, "accept-loss")

	n1.wantPost("/v1/cluster/remove", `{"nodes":["n2","n3"],"force":true}`, http.StatusAccepted, "accept-loss")
	_, reply := n1.request("GET", "/v1/buckets/locks/keys/k", "")
	wantAll(t, reply, "in-doubt")

	n1.wantPost("/v1/cluster/accept-loss", "", http.StatusOK, `"partitions":4`)
	n1.mustPut("/v1/buckets/locks/keys/k", "w")
}

func TestPlanCountsUnreachableMemberAsDown(t *testing.T) {
	t.Parallel()
	nodes := form(t, 2, "STARLING_PARTITIONS=4")
	n1, n2 := nodes[0], nodes[1]

	n1.transport.Close() // The nodes keep gossiping, but n1 can no longer call n2.
	plan, err := membership{n1.Node}.Plan(t.Context(), topology.Change{})
	if err != nil {
		t.Fatal(err)
	}

	if !(cluster{n1.Node}).Alive(n2.id) {
		t.Fatal("vacuous test: gossip no longer lists n2")
	}
	if plan.Nodes[0].Down || !plan.Nodes[1].Down || plan.ToleranceBefore.Nodes >= 0 {
		t.Errorf("got %+v, want only n2 to be down, and no quorum", plan)
	}
}

// The health findings say when no backup can be taken (docs/operate/backup.md).
func TestHealthSaysWhyNoBackupCanBeTaken(t *testing.T) {
	t.Parallel()
	for reason, setting := range map[string]string{
		"backup_targets is not set": "STARLING_PARTITIONS=4",
		"no such file or directory": "STARLING_BACKUP_TARGETS=" + filepath.Join(t.TempDir(), "unmounted"),
	} {
		n1 := launch(t, t.TempDir(), "n1", setting)
		waittest.Eventually(t, reason, func() bool {
			_, health := n1.request("GET", "/v1/health", "")
			return strings.Contains(health, "No backup can be taken") && strings.Contains(health, reason)
		})
	}
}
