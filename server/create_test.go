package server

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/rpc"
	"starling/internal/waittest"
	"starling/ring"
)

// launchWith is like launch, but modifies the node before it runs.
func launchWith(t *testing.T, dir, name string, change func(*Node), env ...string) *proc {
	t.Helper()
	n, err := New(Options{
		Config:  configure(t, dir, name, env...),
		Version: "test",
		Logger:  slog.New(slog.NewTextHandler(testWriter{t}, nil)),
	})
	if err != nil {
		t.Fatalf("creating the node %s: %v", name, err)
	}

	change(n)
	ctx, stop := context.WithCancel(context.Background())
	p := &proc{Node: n, t: t, stop: stop, done: make(chan error, 1)}
	go func() { p.done <- n.Run(ctx) }()
	t.Cleanup(p.shut)
	return p
}

// why returns the reason why a node is not ready.
func (p *proc) why() string {
	if err := p.Ready(); err != nil {
		return err.Error()
	}
	return ""
}

func (p *proc) says(parts ...string) func() bool {
	return func() bool {
		for _, part := range parts {
			if !strings.Contains(p.why(), part) {
				return false
			}
		}
		return true
	}
}

// portsTried counts the ports that freeAddrs has considered.
var portsTried atomic.Int64

// freeAddrs returns n loopback addresses that are free, and that no recent test has used. The
// kernel's choice for port 0 can be the RPC port of a node that another test has stopped. That
// node's cluster still calls the port, so a new node there would conclude that it has lost its
// disk.
func freeAddrs(t testing.TB, n int) (addrs []string) {
	t.Helper()
	// The range is below the ports of the end-to-end tests. No two ports are adjacent, because a
	// joining node also tries the ports next to its join address.
	const first, count, step = 6000, 2000, 2
	for range count {
		addr := fmt.Sprint("127.0.0.1:", first+(os.Getpid()*997+int(portsTried.Add(1)))%count*step)
		l, err := net.Listen("tcp", addr)
		if err != nil {
			continue
		}

		_ = l.Close()
		addrs = append(addrs, addr)
		if len(addrs) == n {
			return addrs
		}
	}

	t.Fatalf("found %d free ports, want %d", len(addrs), n)
	return nil
}

// The node that created the cluster restarts with its usual command but an empty directory, because
// its disk is lost or not mounted.
func TestFirstNodeWithLostDiskAbandonsNewCluster(t *testing.T) {
	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=16")
	const key = "/v1/buckets/b/keys/k"
	if code, body := nodes[0].request("PUT", key+"?consistency=all", "precious"); code != 204 {
		t.Fatalf("PUT: %d %s", code, body)
	}

	addr := "STARLING_RPC=" + nodes[0].RPCAddr()
	cluster := nodes[0].gossip.Load().Map().Settings.Cluster
	nodes[0].shut()

	dir := t.TempDir()
	empty := launch(t, dir, "n1", addr)
	waittest.Eventually(t, "a call from the old cluster",
		empty.says("address belongs to member", nodes[0].id.String(), "mount it", "--join", dir))

	for method, path := range map[string]string{"GET": key, "PUT": key, "POST": "/v1/buckets/b/batch"} {
		code, body := empty.request(method, path, "x")
		if code != 503 || !strings.Contains(body, "/problems/not-ready") ||
			!strings.Contains(body, nodes[0].id.String()) {
			t.Errorf("%s returned %d %s, want 503 not-ready with the ID of the old member", method, code, body)
		}
	}

	code, body := empty.request("GET", "/v1/cluster", "")
	if code != 200 || !strings.Contains(body, `"cluster_id":""`) || !strings.Contains(body, nodes[0].id.String()) {
		t.Errorf("the cluster: %d %s", code, body)
	}

	// A restarted member that originally joined through that address stays in the old cluster.
	empty.shut()
	again := launchWith(t, dir, "n1", func(n *Node) { n.quietTime = time.Hour }, addr)
	waittest.Eventually(t, "a call from the old cluster after the restart", again.says("address belongs to member"))
	if again.gossip.Load() != nil {
		t.Error("the next start serves")
	}

	n4 := launch(t, t.TempDir(), "n4", "STARLING_JOIN="+again.RPCAddr()+","+nodes[1].RPCAddr())
	waittest.Eventually(t, "a new node to find the old cluster", func() bool { return n4.gossip.Load() != nil })
	if got := n4.gossip.Load().Map().Settings.Cluster; got != cluster {
		t.Errorf("it joined %x, want %x", got, cluster)
	}

	// With a join list the node becomes a new member, like any node that has lost its disk.
	again.shut()
	back := launch(t, t.TempDir(), "n1", addr, "STARLING_JOIN="+nodes[1].RPCAddr())
	waittest.Eventually(t, "the value to be read there", func() bool {
		code, body := back.request("GET", key, "")
		return code == 200 && body == "precious"
	})
}

// The new cluster is served again once the old cluster stops calling. A cluster that is in use is
// never abandoned because of such calls.
func TestClusterInUseIsNotAbandoned(t *testing.T) {
	dir := t.TempDir()
	mistake := rpc.MisdirectedCall{
		Cluster: [16]byte{1},
		Member:  ring.NodeID{2},
		Caller:  ring.NodeID{3},
		From:    &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 9},
	}

	n := launch(t, dir, "n1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "ready", n.ready)
	if code, body := n.request("PUT", "/v1/buckets/b/keys/k", "v"); code != 204 {
		t.Fatalf("PUT: %d %s", code, body)
	}

	n.onMisdirectedCall(mistake)
	if n.ready() {
		t.Fatal("a new cluster is kept although another cluster's members call this address")
	}

	n.shut()
	n = launchWith(t, dir, "n1", func(n *Node) { n.quietTime = 10 * time.Millisecond })
	waittest.Eventually(t, "the node to be ready once the calls stop", n.ready)
	if code, body := n.request("GET", "/v1/buckets/b/keys/k", ""); code != 200 || body != "v" {
		t.Errorf("GET: %d %s", code, body)
	}

	n.onMisdirectedCall(mistake)
	if !n.ready() {
		t.Errorf("an established cluster with a key was abandoned: %s", n.why())
	}
}

// On a non-loopback address, an empty directory may mean a lost disk.
func TestNonLoopbackNodeRequiresBootstrapFlag(t *testing.T) {
	dir := t.TempDir()
	env := []string{
		"STARLING_PARTITIONS=16", "STARLING_ADVERTISE_RPC=192.0.2.1:0", "STARLING_ADVERTISE_GOSSIP=192.0.2.1:0",
	}

	n := launchWith(t, dir, "n1", func(n *Node) { n.quietTime = 0 }, env...)
	waittest.Eventually(t, "the node to report what it is waiting for", n.says(dir, "--join", "--bootstrap"))
	code, body := n.request("PUT", "/v1/buckets/b/keys/k", "v")
	if code != 503 || !strings.Contains(body, "--bootstrap") {
		t.Errorf("PUT: %d %s", code, body)
	}

	n.shut()
	env = append(env, "STARLING_BOOTSTRAP=true")
	n = launchWith(t, dir, "n1", func(n *Node) { n.quietTime = time.Hour }, env...)
	waittest.Eventually(t, "the node to listen for an older cluster", n.says("for calls from an existing cluster"))

	n.shut()
	n = launchWith(t, dir, "n1", func(n *Node) { n.quietTime = 10 * time.Millisecond }, env...)
	waittest.Eventually(t, "ready", n.ready)

	cluster := n.gossip.Load().Map().Settings.Cluster
	n.shut()
	n = launch(t, dir, "n1", env...) // The bootstrap setting is still present.
	waittest.Eventually(t, "ready", n.ready)
	if got := n.gossip.Load().Map().Settings.Cluster; got != cluster {
		t.Errorf("cluster %x became %x", cluster, got)
	}
}

func TestNodesWithOneJoinListFormOneCluster(t *testing.T) {
	t.Parallel()
	addrs := freeAddrs(t, 3)
	start := func(i int, dir string) *proc {
		return launch(t, dir, "n"+string(rune('1'+i)), "STARLING_PARTITIONS=16",
			"STARLING_RPC="+addrs[i], "STARLING_JOIN="+strings.Join(addrs, ","))
	}

	dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
	nodes := []*proc{start(0, dirs[0]), start(1, dirs[1])}
	waittest.Eventually(t, "two nodes to wait for the third", func() bool {
		return nodes[0].says(addrs[2])() && nodes[1].says(addrs[2])()
	})

	nodes = append(nodes, start(2, dirs[2]))
	one := func() bool {
		for _, n := range nodes {
			if !n.ready() || len(n.gossip.Load().Map().Members) != 3 {
				return false
			}
		}
		return true
	}
	waittest.Eventually(t, "one cluster of three", one)

	cluster := nodes[0].gossip.Load().Map().Settings.Cluster
	for _, n := range nodes {
		n.shut()
	}

	// The first node loses its disk while all nodes are down. It then waits for the others.
	nodes[0] = start(0, t.TempDir())
	waittest.Eventually(t, "the node to wait", nodes[0].says(addrs[1], addrs[2]))

	nodes[1], nodes[2] = start(1, dirs[1]), start(2, dirs[2])
	waittest.Eventually(t, "the node to join the others", func() bool {
		return nodes[0].gossip.Load() != nil && nodes[0].ready()
	})

	if got := nodes[0].gossip.Load().Map().Settings.Cluster; got != cluster {
		t.Errorf("cluster %x, want %x", got, cluster)
	}
}

// A node that creates a cluster for a join list must not acknowledge a write before another node
// has joined, because the write would have only one replica.
func TestFirstNodeOfJoinListWaitsForSecondMember(t *testing.T) {
	t.Parallel()
	addrs := freeAddrs(t, 2)
	dirs := []string{t.TempDir(), t.TempDir()}
	start := func(i int, env ...string) *proc {
		return launch(t, dirs[i], fmt.Sprint("n", i+1),
			append(env, "STARLING_RPC="+addrs[i], "STARLING_JOIN="+strings.Join(addrs, ","))...)
	}

	// The settings conflict, so one node creates the cluster and the other node fails to join it.
	nodes := []*proc{start(0, "STARLING_PARTITIONS=16"), start(1, "STARLING_PARTITIONS=32")}
	first, second := 0, 1
	if nodes[1].ID().Compare(nodes[0].ID()) < 0 {
		first, second = 1, 0
	}
	wantAll(t, nodes[second].ended(), "partitions")

	wantWaiting := func(n *proc) {
		t.Helper()
		waittest.Eventually(t, "the first node to load its cluster map", n.isPlaced)
		for _, r := range [][3]string{
			{"PUT", "/v1/buckets/b/keys/k", "v"},
			{"PUT", "/v1/buckets/b", `{"conflicts":"lww"}`}, {"GET", "/readyz", ""},
		} {
			status, body := n.request(r[0], r[1], r[2])
			if status != 503 || !strings.Contains(body, "waiting for a second node") {
				t.Fatalf("%s %s returned %d %s, want 503 with the reason", r[0], r[1], status, body)
			}
		}
	}

	wantWaiting(nodes[first])
	nodes[first].shut()
	n := start(first)
	wantWaiting(n)

	start(second)
	waittest.Eventually(t, "a write to succeed", func() bool {
		status, _ := n.request("PUT", "/v1/buckets/b/keys/k", "v")
		return status/100 == 2
	})
}

// A cluster that keeps one replica of each key needs no second member to acknowledge a write.
func TestFirstNodeWithOneReplicaDoesNotWait(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n := launch(t, dir, "n1", "STARLING_PARTITIONS=16", "STARLING_REPLICAS=1")
	waittest.Eventually(t, "the node to be ready", n.ready)
	n.shut()
	n = launch(t, dir, "n1", "STARLING_JOIN=127.0.0.1:2,127.0.0.1:3")
	waittest.Eventually(t, "the restarted node to be ready", n.ready)
}

// A single node that is in use keeps serving when its join list is extended before the other nodes
// are started.
func TestSingleNodeWithDataDoesNotWaitForJoinList(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n := launch(t, dir, "n1", "STARLING_PARTITIONS=16")
	waittest.Eventually(t, "the node to be ready", n.ready)
	if status, body := n.request("PUT", "/v1/buckets/b/keys/k", "v"); status/100 != 2 {
		t.Fatalf("the write returned %d %s", status, body)
	}

	n.shut()
	n = launch(t, dir, "n1", "STARLING_JOIN=127.0.0.1:2,127.0.0.1:3")
	waittest.Eventually(t, "the restarted node to be ready", n.ready)
}

func TestLoopbackIsNotAdvertisedToRemotePeers(t *testing.T) {
	n := launch(t, t.TempDir(), "n1", "STARLING_JOIN=192.0.2.7:4701")
	wantAll(t, n.ended(), "192.0.2.7:4701 is on another machine", "127.0.0.1", "--rpc", "--gossip")

	ctx := t.Context()
	machine := Machine{}.withDefaults()
	if routes := machine.routesTo(ctx, []string{"127.0.0.1:1", "localhost:1", "[::1]:1", "non:sense:"}); routes != nil {
		t.Errorf("%v is mistaken for another machine", routes)
	}

	own, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}

	for _, a := range own {
		addr := net.JoinHostPort(a.(*net.IPNet).IP.String(), "4701")
		if machine.routesTo(ctx, []string{addr}) != nil {
			t.Errorf("the local address %s is mistaken for another machine", addr)
		}
	}
}
