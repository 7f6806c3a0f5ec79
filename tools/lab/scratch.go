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

// MaxNodes is the maximum number of nodes that the script can run.
const MaxNodes = 9

// Options describes a scratch cluster.
type Options struct {
	// Binary is the absolute path of the starling executable. It defaults to the current program.
	Binary string
	// Nodes is the number of nodes to start, from 1 to [MaxNodes].
	Nodes int
	// Settings are applied to all nodes. Each has the form name=value.
	Settings []string
}

// scratchSettings are node settings for running many small nodes on one machine.
var scratchSettings = []string{"partitions=32", "cache_bytes=16MiB", "huge_pages=false", "antientropy_interval=2s"}

// Start starts a scratch cluster of [RigEnv] nodes on free loopback ports, in a temporary
// directory. The cluster is removed by [Cluster.Close], or when this process exits for any reason.
//
// STARLING_PORT_BASE sets the first port to try. No other STARLING_ variable is passed to the
// nodes, because it might point them at a real cluster or its backups.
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
	c.Env = []string{RigEnv, "REDIS=", "MONITORING=", "STARLING_HOME=" + dir, fmt.Sprint("STARLING_PORT_BASE=", base)}
	for _, setting := range slices.Concat(scratchSettings, o.Settings) {
		name, value, _ := strings.Cut(setting, "=")
		c.Env = append(c.Env, "STARLING_"+strings.ToUpper(name)+"="+value)
	}
	if err := c.startJanitor(dir); err != nil {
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

// scratch holds the resources of a cluster created by [Start], until the cluster is closed.
type scratch struct {
	ports        io.Closer
	janitor      *exec.Cmd
	janitorStdin io.Closer
}

// reservePorts finds a block of 100 free ports. It keeps listening on the first port, which no node
// uses, so that other labs skip the block. The default blocks are below the ephemeral port range,
// because an outgoing connection could otherwise take the port of a stopped node.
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
	return 0, fmt.Errorf("no free ports starting at %d (set STARLING_PORT_BASE to try others): %w", first, err)
}

// startJanitor starts a process that removes the cluster when its standard input is closed. The
// kernel closes the pipe even if this process is killed. A node that is still starting and has no
// pid file yet stops itself once the fault file is gone.
func (c *Cluster) startJanitor(dir string) error {
	const script = `trap '' HUP INT TERM; read -r _; rm -f "$1/bin/starling"
		for node in "$1"/.starling/n?; do bash "$0" kill "${node##*/}" & done; wait
		rm -rf "$1" || { sleep 2; rm -rf "$1"; }`
	cmd := c.bash(context.Background(), "-c", script, c.Script, dir)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	c.janitor, c.janitorStdin = cmd, stdin
	return nil
}

// bash returns a bash command with the cluster's environment.
func (c *Cluster) bash(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", args...)
	cmd.Env = os.Environ()
	if c.ports != nil { // a scratch cluster
		cmd.Env = slices.DeleteFunc(cmd.Env, func(v string) bool { return strings.HasPrefix(v, "STARLING_") })
		cmd.SysProcAttr = detached // only this process should receive Ctrl-C
	}
	cmd.Env = append(cmd.Env, c.Env...)
	return cmd
}

// Close kills the nodes of a scratch cluster and deletes their data. It does nothing for other
// clusters.
func (c *Cluster) Close() (err error) {
	if c.janitor != nil {
		err = errors.Join(c.janitorStdin.Close(), c.janitor.Wait())
	}
	if c.ports != nil {
		err = errors.Join(err, c.ports.Close())
	}
	return err
}
