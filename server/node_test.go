package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/antientropy"
	"starling/config"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/ring"
)

// proc is a node that runs in this process.
type proc struct {
	*Node
	t    testing.TB
	stop context.CancelFunc
	done chan error
}

// launch makes and runs a node on free loopback ports.
func launch(t testing.TB, dir, name string, env ...string) *proc {
	t.Helper()
	return launchOn(t, Machine{}, configure(t, dir, name, env...))
}

func launchOn(t testing.TB, machine Machine, cfg config.Config) *proc {
	t.Helper()

	// Under the race detector, the nodes of all parallel tests share one thread. On a busy machine
	// a node may then not run for a second, which must not count as a failure of that node.
	machine.PeerSilence = 10 * time.Second

	n, err := New(Options{
		Config:  cfg,
		Machine: machine,
		Version: "test",
		Logger:  slog.New(slog.NewTextHandler(testWriter{t}, nil)),
	})
	if err != nil {
		t.Fatalf("creating the node %s: %v", cfg.Name, err)
	}

	ctx, stop := context.WithCancel(context.Background())
	p := &proc{Node: n, t: t, stop: stop, done: make(chan error, 1)}
	go func() { p.done <- n.Run(ctx) }()
	t.Cleanup(p.shut)
	return p
}

func configure(t testing.TB, dir, name string, env ...string) config.Config {
	t.Helper()
	cfg, err := config.Load(nil, append([]string{
		"STARLING_NAME=" + name, "STARLING_DATA_DIR=" + dir,
		"STARLING_HTTP=127.0.0.1:0", "STARLING_RPC=" + freeAddrs(t, 1)[0],
		"STARLING_GOSSIP=127.0.0.1:0", "STARLING_CACHE_BYTES=8MiB", "STARLING_FREE_FLOOR_BYTES=1MiB"}, env...))
	if err != nil {
		t.Fatal(err)
	}

	return cfg
}

type testWriter struct{ t testing.TB }

func (w testWriter) Write(b []byte) (int, error) {
	if _, bench := w.t.(*testing.B); !bench { // A benchmark would always print the log.
		w.t.Logf("%s", b)
	}
	return len(b), nil
}

// shut stops the node and checks that it exits cleanly. The node may have stopped already.
func (p *proc) shut() {
	p.stop()
	if p.done == nil {
		return
	}
	if err := <-p.done; err != nil {
		p.t.Errorf("%s ended with %v", p.cfg.Name, err)
	}
	p.done = nil
}

// ended waits for a node that stops by itself and returns its error.
func (p *proc) ended() string {
	p.t.Helper()
	select {
	case err := <-p.done:
		p.done = nil
		if err == nil {
			p.t.Fatalf("%s ended without an error", p.cfg.Name)
		}
		return err.Error()
	case <-time.After(time.Minute):
		p.t.Fatalf("%s is still running", p.cfg.Name)
		return ""
	}
}

func (p *proc) ready() bool { return p.Ready() == nil }

func wantAll(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("message %q lacks %q", text, part)
		}
	}
}

func (p *proc) request(method, path, body string) (int, string) {
	p.t.Helper()
	req, err := http.NewRequest(method, "http://"+p.HTTPAddr()+path, strings.NewReader(body))
	if err != nil {
		p.t.Fatal(err)
	}

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		p.t.Fatal(err)
	}
	defer resp.Body.Close()

	b, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(b)
}

// form launches n nodes at once, and waits until no partition is pending and all nodes have the
// same placement.
func form(t testing.TB, n int, env ...string) []*proc {
	t.Helper()
	nodes := []*proc{launch(t, t.TempDir(), "n1", env...)}
	for i := 2; i <= n; i++ {
		nodes = append(nodes,
			launch(t, t.TempDir(), fmt.Sprint("n", i), append(env, "STARLING_JOIN="+nodes[0].RPCAddr())...))
	}

	waittest.Eventually(t, "all active and nothing pending in one map", func() bool {
		for _, p := range nodes {
			if !p.ready() || p.Pending() > 0 ||
				cluster.Map(cluster{p.Node}).Hash() != cluster.Map(cluster{nodes[0].Node}).Hash() {
				return false
			}
		}
		return len(cluster.Map(cluster{nodes[0].Node}).Members) == n
	})

	waittest.Eventually(t, "all nodes to have the same placement, with no transfers", func() bool {
		_, moving := countPartitions(nodes[0].local.View(), func(ring.NodeID) bool { return true })
		return moving == 0 && !slices.ContainsFunc(nodes[1:], func(p *proc) bool { return !samePlacement(p, nodes[0]) })
	})

	return nodes
}

// samePlacement compares the views that two nodes route by.
func samePlacement(a, b *proc) bool {
	va, vb := a.local.View(), b.local.View()
	for p := range va.Ring().Config().Partitions {
		if va.Placement(p).Hash != vb.Placement(p).Hash {
			return false
		}
	}
	return true
}

func TestFreshNodesFormOneCluster(t *testing.T) {
	t.Parallel()
	nodes := form(t, 5, "STARLING_PARTITIONS=64")
	v := nodes[0].local.View()
	for p := range 64 {
		if pl := v.Placement(p); len(pl.Owners) != 3 || len(pl.Pending) != 0 {
			t.Errorf("partition %d: %d owners, %d pending", p, len(pl.Owners), len(pl.Pending))
		}
	}

	for i, n := range nodes {
		if code, body := n.request("PUT", "/v1/buckets/b/keys/k"+fmt.Sprint(i), "v"); code != 204 {
			t.Errorf("PUT at %s: %d %s", n.cfg.Name, code, body)
		}
		if code, _ := n.request("GET", "/readyz", ""); code != 200 {
			t.Errorf("readyz of %s: %d", n.cfg.Name, code)
		}
	}
}

// A node that restarts on new ports keeps its identity and its data.
func TestRestartKeepsIdentityUnderANewAddress(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	nodes := form(t, 3, "STARLING_PARTITIONS=16")
	moved := launch(t, dir, "n4", "STARLING_JOIN="+nodes[0].RPCAddr())
	waittest.Eventually(t, "n4 to be active", moved.ready)

	id, owned := moved.id, moved.local.View().OwnedBy(moved.id)
	// The former owners release their partitions one after another. A put that coincides with each
	// of these changes may be rejected, so retry it.
	waittest.Eventually(t, "a put at all through n4", func() bool {
		code, _ := moved.request("PUT", "/v1/buckets/b/keys/k?consistency=all", "v")
		return code == 204
	})

	moved.shut()
	back := launch(t, dir, "n4", "STARLING_JOIN="+nodes[0].RPCAddr())
	waittest.Eventually(t, "n4 to be ready again", back.ready)
	if back.id != id || back.local.View().OwnedBy(id) != owned {
		t.Fatalf("identity %v with %d partitions became %v with %d",
			id, owned, back.id, back.local.View().OwnedBy(back.id))
	}

	waittest.Eventually(t, "n1 to know the new address", func() bool {
		m, _ := nodes[0].gossip.Load().Map().Member(id)
		return m.RPC == back.RPCAddr() && members.Alive(members{nodes[0].Node}, id)
	})

	waittest.Eventually(t, "a put at all through n1", func() bool {
		code, _ := nodes[0].request("PUT", "/v1/buckets/b/keys/k2?consistency=all", "v")
		return code == 204
	})

	if n := len(nodes[0].gossip.Load().Map().Members); n != 4 {
		t.Fatalf("%d members, want 4", n)
	}
}

func TestSingleNodeServesAndRestartsAlone(t *testing.T) {
	dir := t.TempDir()
	n := launch(t, dir, "n1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "ready", n.ready)
	if code, body := n.request("PUT", "/v1/buckets/b/keys/k", "v"); code != 204 {
		t.Fatalf("PUT: %d %s", code, body)
	}

	cluster := n.gossip.Load().Map().Settings.Cluster
	n.shut()
	n = launch(t, dir, "n1")
	waittest.Eventually(t, "ready", n.ready)
	if got := n.gossip.Load().Map().Settings.Cluster; got != cluster {
		t.Fatalf("cluster %x became %x", cluster, got)
	}
	if code, body := n.request("GET", "/v1/buckets/b/keys/k", ""); code != 200 || body != "v" {
		t.Fatalf("GET: %d %s", code, body)
	}
}

// A node with a join address waits for its peer instead of creating a cluster.
func TestJoiningNodeWaitsForPeer(t *testing.T) {
	first := launch(t, t.TempDir(), "n1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "n1 ready", first.ready)
	addr := first.RPCAddr()
	dir := first.cfg.DataDir
	first.shut()

	joiner := launch(t, t.TempDir(), "n2", "STARLING_JOIN="+addr)
	waittest.Eventually(t, "the joiner to answer HTTP", func() bool {
		code, _ := joiner.request("GET", "/healthz", "")
		return code == 200
	})

	if code, _ := joiner.request("GET", "/readyz", ""); code != 503 {
		t.Fatalf("readyz of a node without a cluster: %d", code)
	}
	if code, body := joiner.request("PUT", "/v1/buckets/b/keys/k", "v"); code != 503 {
		t.Fatalf("PUT at a node without a cluster: %d %s", code, body)
	}

	first = launch(t, dir, "n1", "STARLING_RPC="+addr)
	waittest.Eventually(t, "the joiner to be ready", joiner.ready)
	if a, b := first.gossip.Load().Map().Settings.Cluster, joiner.gossip.Load().Map().Settings.Cluster; a != b {
		t.Fatalf("two clusters: %x and %x", a, b)
	}
}

func TestInvalidStartupErrorsSuggestFix(t *testing.T) {
	first := launch(t, t.TempDir(), "n1", "STARLING_PARTITIONS=16")
	other := launch(t, t.TempDir(), "m1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "both ready", func() bool { return first.ready() && other.ready() })

	dir := t.TempDir()
	second := launch(t, dir, "n2", "STARLING_JOIN="+first.RPCAddr())
	waittest.Eventually(t, "n2 ready", second.ready)

	second.shut()

	t.Run("changed N", func(t *testing.T) {
		wantAll(t, launch(t, dir, "n2", "STARLING_REPLICAS=5").ended(), "replicas", "3", "5", dir)
	})

	t.Run("changed Q", func(t *testing.T) {
		wantAll(t, launch(t, dir, "n2", "STARLING_PARTITIONS=32").ended(), "partitions", "16", "32", dir)
	})

	t.Run("wrong cluster", func(t *testing.T) {
		wantAll(t, launch(t, dir, "n2", "STARLING_JOIN="+other.RPCAddr()).ended(),
			"another cluster", other.RPCAddr(), "empty data directory")
	})

	t.Run("join with another N", func(t *testing.T) {
		wantAll(t, launch(t, t.TempDir(), "n3", "STARLING_REPLICAS=5", "STARLING_JOIN="+first.RPCAddr()).ended(),
			"replicas")
	})

	t.Run("name taken", func(t *testing.T) {
		wantAll(t, launch(t, t.TempDir(), "n2", "STARLING_JOIN="+first.RPCAddr()).ended(), "n2", "name")
	})

	t.Run("directory in use", func(t *testing.T) {
		_, err := New(Options{Config: configure(t, first.cfg.DataDir, "n9")})
		if err == nil || !strings.Contains(err.Error(), first.cfg.DataDir) {
			t.Fatalf("error %v, want one that names %s", err, first.cfg.DataDir)
		}
	})

	t.Run("port in use", func(t *testing.T) {
		_, err := New(Options{Config: configure(t, t.TempDir(), "n9", "STARLING_HTTP="+first.HTTPAddr())})
		if err == nil || !strings.Contains(err.Error(), first.HTTPAddr()) {
			t.Fatalf("error %v, want one that names %s", err, first.HTTPAddr())
		}
	})
}

// copyOf copies the directory of a node that has stopped.
func copyOf(t *testing.T, dir string) string {
	t.Helper()
	copied := filepath.Join(t.TempDir(), "copy")
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	return copied
}

// again relaunches a stopped node at the same address, on the given directory.
func (p *proc) again(dir string) *proc {
	p.t.Helper()
	return launch(p.t, dir, p.cfg.Name, "STARLING_RPC="+p.RPCAddr())
}

// knownBy waits until another node knows of this start.
func (p *proc) knownBy(other *proc) {
	p.t.Helper()
	waittest.Eventually(p.t, p.cfg.Name+" ready, and "+other.cfg.Name+" aware of this start", func() bool {
		m, _ := other.gossip.Load().Map().Member(p.id)
		return p.ready() && m.Boot == p.store.Meta().Identity().Boot && m.State == state.Active
	})
}

// A stale copy of a data directory must not serve requests, because it lacks acknowledged writes.
// Typically it was taken after a clean shutdown, and restored after the node had run again. A
// service manager keeps restarting it, and each start raises the boot counter.
func TestStaleDataDirIsRejected(t *testing.T) {
	t.Parallel()
	first := launch(t, t.TempDir(), "n1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "n1 ready", first.ready)

	dir := t.TempDir()
	join := "STARLING_JOIN=" + first.RPCAddr()
	var backups []string
	for range 3 {
		second := launch(t, dir, "n2", join)
		second.knownBy(first)
		second.shut()
		backups = append(backups, copyOf(t, dir))
	}

	for _, backup := range backups[:2] {
		for range 4 {
			wantAll(t, launch(t, backup, "n2", join).ended(), "stale data directory", "empty data directory")
		}
	}

	back := launch(t, dir, "n2", join) // The original directory is accepted.
	back.knownBy(first)
	back.shut()
	wantAll(t, launch(t, backups[2], "n2", join).ended(), "stale data directory")
}

// An isolated stale copy serves requests. Once it reaches a member that detects the staleness, it
// hands over the writes that it has accepted and stops.
func TestStaleDataDirHandsOverItsWrites(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	t.Run("while it runs", func(t *testing.T) { testCopyAlone(t, false) })
	t.Run("at its next start", func(t *testing.T) { testCopyAlone(t, true) })
}

func testCopyAlone(t *testing.T, stops bool) {
	nodes := form(t, 3, "STARLING_PARTITIONS=16")
	nodes[1].shut()
	copied := copyOf(t, nodes[1].cfg.DataDir)
	nodes[1] = nodes[1].again(nodes[1].cfg.DataDir)
	nodes[1].knownBy(nodes[0])

	for _, n := range nodes {
		n.shut()
	}

	alone := nodes[1]
	for range 4 { // each start raises the boot counter
		alone.shut()
		alone = alone.again(copied)
		waittest.Eventually(t, "the copy to serve", alone.ready)
	}

	if code, body := alone.request("PUT", "/v1/buckets/b/keys/k?consistency=one", "v"); code != 204 {
		t.Fatalf("PUT: %d %s", code, body)
	}

	_, err := antientropy.ReportMethod.Call(t.Context(), alone.transport, nodes[0].id, struct{}{})
	if err == nil || !strings.Contains(err.Error(), "exchanged cluster maps") {
		t.Errorf("the node sends requests before its peers know of its start: %v", err)
	}
	if stops {
		alone.shut()
	}

	first := nodes[0].again(nodes[0].cfg.DataDir)
	third := nodes[2].again(nodes[2].cfg.DataDir)
	if stops {
		waittest.Eventually(t, "the others to serve each other", func() bool {
			return first.ready() && third.ready() && first.participating.Load() && third.participating.Load()
		})
		alone = alone.again(copied)
	}
	wantAll(t, alone.ended(), "stale data directory")
	if code, body := first.request("GET", "/v1/buckets/b/keys/k?consistency=quorum", ""); code != 200 || body != "v" {
		t.Errorf("the write that the copy accepted: %d %s", code, body)
	}
}

func TestRestartedNodeIsKnownToAPeerBeforeItServes(t *testing.T) {
	t.Parallel()
	nodes := form(t, 2, "STARLING_PARTITIONS=16")
	nodes[1].shut()
	back := nodes[1].again(nodes[1].cfg.DataDir)
	<-back.placed
	participating := back.participating.Load()
	if saved, _ := nodes[0].gossip.Load().Map().Member(back.id); saved.Boot != 2 || !participating {
		t.Errorf("the peer knows start %d, and participating is %v; want 2 and true", saved.Boot, participating)
	}
}

// A join list that is shared by all nodes has each node's own address, often under a host name. If
// a node exchanged maps with itself, any stale copy of its data directory would pass verification.
func TestNodeDoesNotVerifyItself(t *testing.T) {
	t.Parallel()
	nodes := form(t, 2, "STARLING_PARTITIONS=16")
	for _, n := range nodes {
		n.shut()
	}

	alone := nodes[1].again(nodes[1].cfg.DataDir)
	waittest.Eventually(t, "the node to serve", alone.ready)
	g := alone.gossip.Load()
	_, err := alone.maps.Exchange(t.Context(), ring.NodeID{},
		strings.Replace(alone.RPCAddr(), "127.0.0.1", "localhost", 1), g.Map())
	if !errors.Is(err, rpc.ErrWrongNode) || g.DataDirVerified() {
		t.Errorf("the exchange returned %v, and verified is %v; want ErrWrongNode and false", err, g.DataDirVerified())
	}
}

// A fresh copy of a directory is not stale, but it is rejected while the original node runs.
func TestCopyOfRunningNodeIsRejected(t *testing.T) {
	dir := t.TempDir()
	first := launch(t, dir, "n1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "n1 ready", first.ready)

	first.shut()
	copied := copyOf(t, dir)
	first = first.again(dir)
	waittest.Eventually(t, "n1 ready", first.ready)

	for range 3 {
		wantAll(t, launch(t, copied, "n1").ended(), "is already running", first.RPCAddr(), copied)
	}

	if !first.ready() {
		t.Error("the node itself stopped")
	}

	first.shut()
	_, port, _ := net.SplitHostPort(first.RPCAddr())
	first = launch(t, dir, "n1", "STARLING_RPC="+first.RPCAddr(), "STARLING_ADVERTISE_RPC=localhost:"+port)
	waittest.Eventually(t, "n1 ready, though it reaches itself at its former address", first.ready)
}

// A machine image may contain a data directory that has not joined a cluster yet. Only one machine
// from that image can become a member.
func TestCopiesOfUnjoinedDataDir(t *testing.T) {
	first := launch(t, t.TempDir(), "n1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "n1 ready", first.ready)
	join := "STARLING_JOIN=" + first.RPCAddr()
	image, err := New(Options{Config: configure(t, t.TempDir(), "n2", join)})
	if err != nil {
		t.Fatal(err)
	}
	if err := image.close(); err != nil {
		t.Fatal(err)
	}

	second := launch(t, copyOf(t, image.cfg.DataDir), "n2", join)
	second.knownBy(first)
	for range 3 {
		wantAll(t, launch(t, image.cfg.DataDir, "n3", join).ended(), "stale data directory", "empty data directory")
	}

	if !second.ready() {
		t.Error("the member stopped")
	}
}

// Before a purge, every member knows that all members have saved the new epoch. An older copy of
// any directory is then recognized by its epoch.
func TestAllMembersRecordSavedEpoch(t *testing.T) {
	nodes := form(t, 3, "STARLING_PARTITIONS=16")
	bumped, err := epoch{nodes[1].Node}.Bump(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	for _, n := range nodes {
		m, err := n.loadMap()
		if err != nil {
			t.Fatal(err)
		}

		for _, r := range m.Members {
			if r.SavedEpoch != bumped || m.Epoch() < bumped {
				t.Errorf("%s has epoch %d and knows that %s has %d, want %d",
					n.cfg.Name, m.Epoch(), r.Name, r.SavedEpoch, bumped)
			}
		}
	}
}

// After a clean restart that every member confirms, a node reuses its actors, so that vectors do
// not grow. If a member does not respond, the node uses new actors.
func TestActorsAreReusedOnlyIfAllMembersRespond(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	nodes := form(t, 2, "STARLING_PARTITIONS=16")
	dir := t.TempDir()
	join := "STARLING_JOIN=" + nodes[0].RPCAddr()
	third := launch(t, dir, "n3", join)
	waittest.Eventually(t, "n3 ready and nothing pending", func() bool { return third.ready() && third.Pending() == 0 })

	minted := func(p *proc) int {
		for k := range 200 { // some for every partition
			code, body := p.request("PUT", fmt.Sprint("/v1/buckets/b/keys/k", k, "?consistency=one"), "v")
			if code != 204 {
				t.Fatalf("PUT: %d %s", code, body)
			}
		}

		_, text := p.request("GET", "/metrics", "")
		const name = "starling_store_actors_minted_total "
		_, rest, found := strings.Cut(text, "\n"+name)
		if !found {
			t.Fatalf("no metric %s", name)
		}

		var n int
		if _, err := fmt.Sscan(rest, &n); err != nil {
			t.Fatal(err)
		}
		return n
	}

	if n := minted(third); n != 16 {
		t.Fatalf("a new node created %d actors for 16 partitions", n)
	}

	third.shut()

	third = launch(t, dir, "n3", join)
	waittest.Eventually(t, "n3's identity to be confirmed", func() bool {
		return third.ready() && third.actorsConfirmed.Load()
	})

	if n := minted(third); n != 0 {
		t.Fatalf("a confirmed restart created %d actors", n)
	}

	third.shut()

	nodes[1].shut()
	third = launch(t, dir, "n3", join)
	waittest.Eventually(t, "n3 ready", third.ready)
	if n := minted(third); n != 16 {
		t.Fatalf("a restart that one member missed created %d actors, want 16", n)
	}
}

// A node may reuse its actors only if every member has confirmed that no copy of its data directory
// was in use. A response from another node at a member's address is not such a confirmation.
func TestStartupCheckCountsMembersAndNotAddresses(t *testing.T) {
	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=64")
	saved := nodes[0].gossip.Load().Map()

	allRespond := func(saved state.Map) bool {
		check, err := nodes[0].checkPeers(t.Context(), saved)
		if err != nil {
			t.Fatal(err)
		}
		return check.allResponded
	}
	waittest.Eventually(t, "all members respond", func() bool { return allRespond(saved) })

	absent, _ := saved.Member(nodes[1].id)
	absent.RPC = nodes[2].RPCAddr()
	if allRespond(saved.With(absent)) {
		t.Error("one member's response was counted for two members")
	}
}
