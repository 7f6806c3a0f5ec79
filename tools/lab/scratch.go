package lab

import (
	"bufio"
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
	"sync"
	"time"

	"starling/internal/safefile"
)

// MaxNodes is the maximum number of nodes in a local cluster.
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

// scratchPrefix starts the name of a scratch cluster's directory.
const scratchPrefix = "starling-lab-"

// scratchSettings are node settings for running many small nodes on one machine.
var scratchSettings = []string{"partitions=32", "cache_bytes=16MiB", "huge_pages=false", "antientropy_interval=2s"}

// Start starts a scratch cluster of [RigEnv] nodes on free loopback ports, in a temporary
// directory. The cluster is removed by [Cluster.Close], or when this process exits for any reason.
// It needs no program other than the binary, so it also runs in the container image.
//
// STARLING_PORT_BASE sets the first port to try. No other STARLING_ variable is passed to the
// nodes, because it might point them at a real cluster or its backups.
func Start(ctx context.Context, o Options) (_ *Cluster, err error) {
	if o.Binary == "" {
		if o.Binary, err = os.Executable(); err != nil {
			return nil, err
		}
	}

	s := &scratch{binary: o.Binary, processes: map[int]*process{}}
	c := &Cluster{scratch: s}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Close())
		}
	}()

	s.env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "STARLING_") })
	for _, setting := range slices.Concat(scratchSettings, o.Settings) {
		name, value, _ := strings.Cut(setting, "=")
		s.env = append(s.env, "STARLING_"+strings.ToUpper(name)+"="+value)
	}

	if s.base, err = s.reservePorts(); err != nil {
		return nil, err
	}

	s.dir, err = safefile.InTempDir(func(dir string) (string, error) { return os.MkdirTemp(dir, scratchPrefix) })
	if err != nil {
		return nil, err
	}
	if err := s.startJanitor(); err != nil {
		return nil, errors.Join(err, os.Remove(s.dir))
	}
	if err := os.WriteFile(c.faultFile(), nil, 0o600); err != nil {
		return nil, err
	}
	if err := c.Up(ctx, o.Nodes); err != nil {
		return nil, err
	}

	return c, nil
}

// scratch is a cluster created by [Start]. Its nodes are child processes.
type scratch struct {
	binary, dir string
	env         []string
	// base is the first of the cluster's ports, and ports keeps other labs from using them.
	base         int
	ports        io.Closer
	janitor      *exec.Cmd
	janitorStdin io.WriteCloser

	mu        sync.Mutex
	processes map[int]*process // the latest process of each node that was ever started
	reapers   sync.WaitGroup
}

// reservePorts finds a block of 100 free ports. It keeps listening on the first port, which no node
// uses, so that other labs skip the block. The default blocks are below the ephemeral port range,
// because an outgoing connection could otherwise take the port of a stopped node.
func (s *scratch) reservePorts() (base int, err error) {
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
			s.ports = held
			return base, nil
		}
		_ = held.Close()
	}

	return 0, fmt.Errorf("no free ports starting at %d (set STARLING_PORT_BASE to try others): %w", first, err)
}

// startJanitor starts a process that runs [RunJanitor]. The kernel closes its standard input even
// if this process is killed.
func (s *scratch) startJanitor() error {
	cmd := exec.Command(s.binary, "lab-janitor", s.dir)
	cmd.SysProcAttr = detached
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}

	s.janitor, s.janitorStdin = cmd, stdin
	return nil
}

// RunJanitor removes a scratch cluster once in has ended. Each line of in is the ID of a node's
// process that has started, or the negated ID of one that has exited. A node that is missing from
// the list stops itself once the fault file is gone.
func RunJanitor(in io.Reader, dir string) error {
	if !strings.HasPrefix(filepath.Base(dir), scratchPrefix) {
		return fmt.Errorf("%s is not the directory of a lab", dir)
	}

	running := map[int]*os.Process{}
	for lines := bufio.NewScanner(in); lines.Scan(); {
		if pid, _ := strconv.Atoi(lines.Text()); pid <= 0 {
			delete(running, -pid)
		} else if p, err := os.FindProcess(pid); err == nil {
			running[pid] = p
		}
	}

	for _, p := range running {
		_ = p.Kill() // It may have just exited.
	}

	// A node may create one more file before the signal takes effect.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return Until(ctx, pollInterval, func(context.Context) error { return os.RemoveAll(dir) })
}

// Close kills the nodes of a scratch cluster and deletes their data. It does nothing for other
// clusters.
func (c *Cluster) Close() (err error) {
	s := c.scratch
	if s == nil {
		return nil
	}

	s.mu.Lock()
	for _, p := range s.processes {
		_ = p.Kill() // It may have exited.
	}

	s.processes = nil
	s.mu.Unlock()

	s.reapers.Wait()
	if s.janitor != nil {
		err = errors.Join(s.janitorStdin.Close(), s.janitor.Wait())
	}
	if s.ports != nil {
		err = errors.Join(err, s.ports.Close())
	}
	return err
}
