//go:build deployment && linux

package deployment

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
)

// The two programs, as make test-upgrade builds them.
const (
	current  = root + "/bin/starling"
	previous = root + "/bin/previous/starling"
)

// fleet is five nodes on loopback.
type fleet struct {
	t            *testing.T
	dir, backups string
	nodes        [5]*process
}

// address is that of a node's HTTP (0), RPC (1) or gossip (2) port.
func address(node, port int) string {
	base := must(strconv.Atoi(cmp.Or(os.Getenv("STARLING_PORT_BASE"), "15700")))
	return fmt.Sprint("127.0.0.1:", base+10*node+port)
}

func name(node int) string { return fmt.Sprint("n", node+1) }

func (f *fleet) serve(program string, i int) []string {
	argv := []string{program, "serve", "--name", name(i), "--data-dir", filepath.Join(f.dir, name(i)), "--partitions", "64", "--cache-bytes", "16MiB",
		"--http", address(i, 0), "--rpc", address(i, 1), "--gossip", address(i, 2), "--join", address(0, 1) + "," + address(1, 1), "--drain-delay", "2500ms"}
	if program == current {
		argv = append(argv, "--backup-targets", f.backups)
	}
	return argv
}

func (f *fleet) start(program string, i int) {
	argv := f.serve(program, i)
	f.nodes[i] = start(f.t, name(i), exec.Command(argv[0], argv[1:]...))
}

// roll restarts some nodes with a program, as docs/upgrades.md says.
func (f *fleet) roll(program string, nodes ...int) {
	f.t.Helper()
	for _, i := range nodes {
		await(f.t, "may be stopped", cli("safe-to-stop", name(i))...)
		if code := f.nodes[i].stop(patience); code != 0 {
			f.t.Fatalf("%s exited with %d", name(i), code)
		}
		f.start(program, i)
		run(f.t, current, "probe", "--http", address(i, 0), "--wait", patience.String())
	}
}

// cli is a command to the first node.
func cli(args ...string) []string {
	return append([]string{current, "--endpoint", address(0, 0), "--timeout", "1m"}, args...)
}

// Since the previous release, members' records and health reports have new fields, there are
// new requests between nodes, index rows on disk hold a hash, and logs are filled ahead with zeros.
func TestUpgrade(t *testing.T) {
	f := &fleet{t: t, dir: t.TempDir(), backups: t.TempDir()}
	var servers []string
	for i := range f.nodes {
		f.start(previous, i)
		servers = append(servers, address(i, 0))
	}
	await(t, `(?s)(active.*){5}`, cli("status")...)
	if *tries > 1 { // a put that is sent twice must not leave siblings
		await(t, "", cli("bucket", "create", "load", "--conflicts", "lww")...)
	}
	balancer := balance(t, address(len(f.nodes), 0), servers)
	finish := load(t, newWeb("", "", ""), func() string { return balancer })
	defer finish()
	backup, declare := cli("backup", "create", f.backups), cli("bucket", "create", "cache", "--conflicts", "redis")

	t.Log("upgrade")
	f.roll(current, 0, 1, 2, 3)
	await(t, `backups +off: waits for n5 `, cli("cluster", "features")...)
	refused(t, "first upgrade or remove n5", backup...)
	refused(t, "first upgrade or remove n5", declare...)
	refused(t, "first upgrade or remove n5", cli("bucket", "create", "locks", "--conflicts", "linearizable")...)
	f.roll(current, 4)
	await(t, `backups +on`, cli("cluster", "features")...)
	await(t, "", backup...)

	t.Log("downgrade")
	f.roll(previous, 4)
	await(t, `backups +off: waits for n5 `, cli("cluster", "features")...)
	f.roll(previous, 3, 2, 1, 0)
	if testing.Short() {
		await(t, "may be stopped", cli("safe-to-stop", "n2")...)
		return
	}

	t.Log("second upgrade")
	f.roll(current, 0, 1, 2, 3, 4)
	t.Log("rolling restart")
	f.roll(current, 0, 1, 2, 3, 4)

	t.Log("a permanent feature rules out going back")
	await(t, "may be stopped", cli("safe-to-stop", "n5")...)
	run(t, declare...)
	wantMatch(t, `redis-buckets +on +impossible`, run(t, cli("cluster", "features")...))
	f.nodes[4].stop(patience)
	refused(t, "the cluster map in", append([]string{"timeout", "60"}, f.serve(previous, 4)...)...)
	f.start(current, 4)
	await(t, "", cli("status")...)
	finish()
	await(t, "", cli("convergence")...)

	t.Log("a backup reads rows that both releases have written")
	run(t, backup...)
	run(t, cli("backup", "verify", f.backups)...)
}
