package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"starling/deploy/local"
)

// MaxNodes is how many nodes the script can run.
const MaxNodes = 9

// Options describe a scratch cluster.
type Options struct {
	// Binary is the absolute path of starling; by default, this program.
	Binary string
	// Nodes is how many to start, 1 to [MaxNodes].
	Nodes int
	// Settings are those of all nodes, each name=value.
	Settings []string
}

// modest settings suit many nodes on one machine, with little data.
var modest = []string{"partitions=32", "cache_bytes=16MiB", "huge_pages=false", "antientropy_interval=2s"}

// Start starts a scratch cluster: [Rigged] nodes on free loopback ports, in a temporary directory.
// [Cluster.Close] removes it. So does the end of this process, however that comes about.
//
// STARLING_PORT_BASE says where to begin looking for ports. No other STARLING_ variable reaches
// the nodes: it might point them at a real cluster, or at its backups.
func Start(ctx context.Context, o Options) (_ *Cluster, err error) {
	if o.Binary == "" {
		if o.Binary, err = os.Executable(); err != nil {
			return nil, err
		}
	}
	c := &Cluster{}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Close())
		}
	}()
	base, err := c.reservePorts()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "starling-lab-")
	if err != nil {
		return nil, err
	}
	c.Script = filepath.Join(dir, "deploy", "local", "cluster.sh")
	c.Env = []string{Rigged, "REDIS=", "MONITORING=", "STARLING_HOME=" + dir, fmt.Sprint("STARLING_PORT_BASE=", base)}
	for _, setting := range slices.Concat(modest, o.Settings) {
		name, value, _ := strings.Cut(setting, "=")
		c.Env = append(c.Env, "STARLING_"+strings.ToUpper(name)+"="+value)
	}
	if err := c.hireJanitor(dir); err != nil {
		return nil, errors.Join(fmt.Errorf("a local cluster needs bash: %w", err), os.Remove(dir))
	}
	err = errors.Join(
		os.MkdirAll(filepath.Dir(c.Script), 0o700), os.WriteFile(c.Script, local.Script, 0o600),
		os.Mkdir(filepath.Join(dir, "bin"), 0o700), os.Symlink(o.Binary, filepath.Join(dir, "bin", "starling")),
	)
	if err == nil {
		err = c.Up(ctx, o.Nodes)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// scratch is what a cluster of [Start] holds until it is closed.
type scratch struct {
	ports    io.Closer
	janitor  *exec.Cmd
	lifeline io.Closer
}

// reservePorts finds a hundred free ports, and holds the first, which no node uses, to keep other labs
// away. Its own choice lies below the ports of outgoing connections, which could take that of a dead node.
func (c *Cluster) reservePorts() (base int, err error) {
	first, err := strconv.Atoi(os.Getenv("STARLING_PORT_BASE"))
	if err != nil {
		first = 20_000 + 100*rand.N(100)
	}
	listen := func(port int) (net.Listener, error) { return net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)) }
	for base = first; base < first+2000; base += 100 {
		var held, probe net.Listener
		if held, err = listen(base); err != nil {
			continue
		}
		for port := base + 10; port < base+100 && err == nil; port++ {
			if probe, err = listen(port); err == nil {
				err = probe.Close()
			}
		}
		if err == nil {
			c.ports = held
			return base, nil
		}
		_ = held.Close()
	}
	return 0, fmt.Errorf("no free ports from %d on, choose others with STARLING_PORT_BASE: %w", first, err)
}

// hireJanitor starts the process that removes the cluster when its input ends. The kernel sees to
// that even if this process is killed. A node that is just starting, and has no recorded ID yet,
// stops by itself once the list of faults is gone.
func (c *Cluster) hireJanitor(dir string) error {
	const chores = `trap '' HUP INT TERM; read -r _; rm -f "$1/bin/starling"
		for node in "$1"/.starling/n?; do bash "$0" kill "${node##*/}" & done; wait
		rm -rf "$1" || { sleep 2; rm -rf "$1"; }`
	cmd := c.bash(context.Background(), "-c", chores, c.Script, dir)
	lifeline, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	c.janitor, c.lifeline = cmd, lifeline
	return nil
}

// bash prepares a shell with the cluster's environment.
func (c *Cluster) bash(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", args...)
	cmd.Env = os.Environ()
	if c.ports != nil { // a scratch cluster
		cmd.Env = slices.DeleteFunc(cmd.Env, func(v string) bool { return strings.HasPrefix(v, "STARLING_") })
		cmd.SysProcAttr = detached // Ctrl-C is for this process to handle
	}
	cmd.Env = append(cmd.Env, c.Env...)
	return cmd
}

// Close kills the nodes of a scratch cluster and deletes their data. It leaves other clusters alone.
func (c *Cluster) Close() (err error) {
	if c.janitor != nil {
		err = errors.Join(c.lifeline.Close(), c.janitor.Wait())
	}
	if c.ports != nil {
		err = errors.Join(err, c.ports.Close())
	}
	return err
}
