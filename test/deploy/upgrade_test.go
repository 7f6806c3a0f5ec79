//go:build deployment && linux

package deploy

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"starling/tools/workload"
)

// make check NAME=upgrade builds these two binaries.
const (
	current  = root + "/bin/starling"
	previous = root + "/bin/previous/starling"
)

// localCluster is five nodes on loopback.
type localCluster struct {
	t            *testing.T
	dir, backups string
	nodes        [5]*process
	// restarting is locked while a node restarts. Each open Redis connection holds a read lock.
	restarting [5]sync.RWMutex
}

// address returns a node's HTTP (0), RPC (1), gossip (2) or Redis (3) address.
func address(node, port int) string {
	base := must(strconv.Atoi(cmp.Or(os.Getenv("STARLING_PORT_BASE"), "15700")))
	return fmt.Sprint("127.0.0.1:", base+10*node+port)
}

func name(node int) string { return fmt.Sprint("n", node+1) }

func (f *localCluster) serve(program string, i int) []string {
	return []string{
		program, "serve", "--name", name(i), "--data-dir", filepath.Join(f.dir, name(i)),
		"--partitions", "64", "--cache-bytes", "16MiB",
		"--http", address(i, 0), "--rpc", address(i, 1), "--gossip", address(i, 2),
		"--join", address(0, 1) + "," + address(1, 1), "--drain-delay", "2500ms",
		"--backup-targets", f.backups,
		"--redis", address(i, 3), "--redis-databases", strings.Join(workload.RedisBuckets, ","),
	}
}

func (f *localCluster) start(program string, i int) {
	argv := f.serve(program, i)
	f.nodes[i] = start(f.t, name(i), exec.Command(argv[0], argv[1:]...))
}

// rollingRestart restarts some nodes with a program, as docs/operate/upgrades.md says.
func (f *localCluster) rollingRestart(program string, nodes ...int) {
	f.t.Helper()
	for _, i := range nodes {
		await(f.t, "may be stopped", cli("safe-to-stop", name(i))...)
		f.restart(program, i)
	}
}

func (f *localCluster) restart(program string, i int) {
	f.restarting[i].Lock()
	defer f.restarting[i].Unlock()

	if code := f.nodes[i].stop(waitTimeout); code != 0 {
		f.t.Fatalf("%s exited with %d", name(i), code)
	}
	f.start(program, i)
	run(f.t, current, "probe", "--http", address(i, 0), "--wait", waitTimeout.String())
}

// dialRedis connects to a random node that is not restarting, as a load balancer would.
func (f *localCluster) dialRedis() (net.Conn, error) {
	i := rand.N(len(f.nodes))
	for !f.restarting[i].TryRLock() {
		i = rand.N(len(f.nodes))
	}

	conn, err := net.Dial("tcp", address(i, 3))
	if err != nil {
		f.restarting[i].RUnlock()
		return nil, err
	}
	return redisConn{conn, sync.OnceFunc(f.restarting[i].RUnlock)}, nil
}

// A redisConn delays the restart of its node until it is closed.
type redisConn struct {
	net.Conn
	release func()
}

func (c redisConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// cli returns a CLI command that targets the first node.
func cli(args ...string) []string {
	return append([]string{current, "--endpoint", address(0, 0), "--timeout", "1m"}, args...)
}

// Every kind of write succeeds through the nodes of both releases, and none is lost. The features
// of this release stay off until the last node has been upgraded.
func TestUpgrade(t *testing.T) {
	f := &localCluster{t: t, dir: t.TempDir(), backups: t.TempDir()}
	var servers []string
	for i := range f.nodes {
		f.start(previous, i)
		servers = append(servers, address(i, 0))
	}

	await(t, `(?s)(active.*){5}`, cli("status")...)
	balancer := startHAProxy(t, address(len(f.nodes), 0), servers)
	finish := startLoad(t, newHTTPClient("", "", ""), func() string { return balancer }, workload.All(f.dialRedis)...)
	defer finish()

	backup := cli("backup", "create", f.backups)
	declare := cli("bucket", "create", "cache", "--conflicts", "redis")

	t.Log("upgrade")
	f.rollingRestart(current, 0, 1, 2, 3)
	await(t, "", backup...) // from nodes of both releases
	await(t, `scoped-idempotency-keys +off: .*n5`, cli("cluster", "features")...)
	f.rollingRestart(current, 4)
	await(t, `scoped-idempotency-keys +on `, cli("cluster", "features")...)

	t.Log("downgrade")
	f.rollingRestart(previous, 4, 3, 2, 1, 0)
	if testing.Short() {
		await(t, "may be stopped", cli("safe-to-stop", "n2")...)
		return
	}

	t.Log("second upgrade")
	f.rollingRestart(current, 0, 1, 2, 3, 4)
	t.Log("rolling restart")
	f.rollingRestart(current, 0, 1, 2, 3, 4)

	t.Log("the previous release reads a cluster map with a bucket that this release has declared")
	run(t, declare...)
	f.rollingRestart(previous, 4)
	await(t, "", cli("status")...)
	finish()
	await(t, "", cli("convergence")...)

	t.Log("a backup reads rows that both releases have written")
	run(t, backup...)
	run(t, cli("backup", "verify", f.backups)...)
}

// The previous release derives the ID of a write without its user.
func TestUpgradeRecognizesEarlierIdempotencyKeys(t *testing.T) {
	f := &localCluster{t: t, dir: t.TempDir(), backups: t.TempDir()}
	certs := filepath.Join(f.dir, "certs")
	run(t, current, "cert", "ca", "--dir", certs)
	run(t, current, "cert", "node", "n1=127.0.0.1", "--dir", certs)
	asAdmin := func(args ...string) []string {
		return append([]string{current, "--endpoint", address(0, 0), "--certs-dir", certs + "/admin"}, args...)
	}

	restart := func(program string) {
		if f.nodes[0] != nil {
			f.nodes[0].stop(waitTimeout)
		}
		f.nodes[0] = start(t, "n1", exec.Command(program, "serve", "--data-dir", filepath.Join(f.dir, "n1"),
			"--partitions", "16", "--certs-dir", filepath.Join(certs, "n1"), "--drain-delay", "0s",
			"--http", address(0, 0), "--rpc", address(0, 1), "--gossip", address(0, 2)))
		await(t, "active", asAdmin("status")...)
	}

	writes := map[string][]string{
		"counter":      {"add", "counter", "k", "1"},
		"linearizable": {"add", "linearizable", "k", "1"},
		"map":          {"patch", "map", "k", "increment", "/n", "1"},
	}
	write := func(key, want string) {
		t.Helper()
		for mode, args := range writes {
			run(t, asAdmin(append(args, "--idempotency-key", key)...)...)
			wantMatch(t, `^(\{"n":)?`+want+`\b`, run(t, asAdmin("get", mode, "k")...))
		}
	}
	put := asAdmin("put", "siblings", "k", "first", "--idempotency-key", "before")

	restart(previous)
	for mode := range writes {
		run(t, asAdmin("bucket", "create", mode, "--conflicts", mode)...)
	}
	write("before", "1")
	run(t, put...)
	run(t, asAdmin("put", "siblings", "k", "second")...)

	restart(current)
	restart(current)
	write("before", "1")
	write("after", "2")
	write("after", "2")
	run(t, put...)
	wantMatch(t, "^second", run(t, asAdmin("get", "siblings", "k")...))
}
