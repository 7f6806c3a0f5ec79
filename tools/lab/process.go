package lab

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"starling/client"
)

const (
	pollInterval = 100 * time.Millisecond
	// commandTimeout bounds a command of a scratch cluster. A leave may have to wait for faults to
	// end.
	commandTimeout, leaveTimeout = 2 * time.Minute, 10 * time.Minute
)

// process is one run of a node.
type process struct {
	*os.Process
	exited chan struct{} // closed after err is set
	err    error
}

// call runs a command of cluster.sh on a scratch cluster. It supports the commands that change
// nodes, and "endpoints".
func (s *scratch) call(ctx context.Context, settings []string, args ...string) (string, error) {
	verb := args[0]
	i := 0
	limit := commandTimeout
	if verb == "leave" {
		limit = leaveTimeout
	}

	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	if verb != "add" && verb != "endpoints" {
		i, _ = strconv.Atoi(args[len(args)-1])
		if i < 1 || i > MaxNodes {
			return "", fmt.Errorf("%s needs a number from 1 to %d", verb, MaxNodes)
		}
	}

	switch verb {
	case "up":
		err := s.up(ctx, i, settings)
		return strings.Join(s.endpoints(), "\n") + "\n", err
	case "endpoints":
		return strings.Join(s.endpoints(), "\n") + "\n", nil
	case "add":
		i = slices.Max(append(s.members(), 0)) + 1
		if i > MaxNodes {
			return "", fmt.Errorf("there are %d nodes already", MaxNodes)
		}
		return s.endpoint(i) + "\n", s.start(ctx, i, settings)
	case "start":
		return "", s.start(ctx, i, settings)
	case "replace":
		return "", s.start(ctx, i, append(slices.Clip(settings), fmt.Sprint("STARLING_REPLACE=n", i)))
	case "kill":
		return "", s.end(ctx, i, os.Kill)
	case "stop":
		return "", s.end(ctx, i, syscall.SIGTERM)
	case "pause":
		return "", s.signal(i, pauseSignal)
	case "resume":
		return "", s.signal(i, resumeSignal)
	case "leave":
		return "", s.leave(ctx, i)
	case "wipe":
		if s.running(i) != nil {
			return "", fmt.Errorf("n%d is running: stop it before removing its data", i)
		}
		return "", os.RemoveAll(s.dataDir(i))
	}

	return "", fmt.Errorf("a scratch cluster has no command %q", verb)
}

// address returns the address of node i's HTTP port, or of the port at an offset from it. The
// ports must be numbered as in cluster.sh, because "starling lab-node" relies on that numbering.
func (s *scratch) address(i, offset int) string { return fmt.Sprint("127.0.0.1:", s.base+10*i+offset) }

func (s *scratch) endpoint(i int) string { return "http://" + s.address(i, 0) }
func (s *scratch) nodeDir(i int) string  { return filepath.Join(s.dir, fmt.Sprint("n", i)) }
func (s *scratch) dataDir(i int) string  { return filepath.Join(s.nodeDir(i), "data") }

// members returns the numbers of the nodes that have data.
func (s *scratch) members() (numbers []int) {
	for i := 1; i <= MaxNodes; i++ {
		if _, err := os.Stat(s.dataDir(i)); err == nil {
			numbers = append(numbers, i)
		}
	}
	return numbers
}

func (s *scratch) endpoints() (urls []string) {
	for _, i := range s.members() {
		urls = append(urls, s.endpoint(i))
	}
	return urls
}

// running returns the process of node i, or nil if the node is not running.
func (s *scratch) running(i int) *process {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.processes[i]; p.isRunning() {
		return p
	}
	return nil
}

// isRunning reports whether p, which may be nil, has not exited.
func (p *process) isRunning() bool {
	if p == nil {
		return false
	}

	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

// wait waits until p has exited.
func (p *process) wait(ctx context.Context) error {
	select {
	case <-p.exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the node is still running: %w", context.Cause(ctx))
	}
}

// up starts nodes 1 to n, and waits until no data moves between them.
func (s *scratch) up(ctx context.Context, n int, settings []string) error {
	if err := s.start(ctx, 1, settings); err != nil { // n1 creates the cluster that the others join
		return err
	}

	for i := 2; i <= n; i++ {
		if _, err := s.launch(i, settings); err != nil {
			return err
		}
	}

	for i := 2; i <= n; i++ {
		if err := s.awaitReady(ctx, i); err != nil {
			return err
		}
	}

	return Until(ctx, pollInterval, func(ctx context.Context) error {
		for _, endpoint := range s.endpoints() {
			doc, err := View(ctx, endpoint)
			if err != nil {
				return err
			}

			inSync := 0
			for _, m := range doc.Members {
				inSync += m.InSync
			}

			allInSync := inSync == doc.Partitions*min(n, doc.Replicas)
			isInactive := func(m client.Member) bool { return m.State != "active" }
			if len(doc.Members) < n || !allInSync || slices.ContainsFunc(doc.Members, isInactive) {
				return fmt.Errorf("%s reports that nodes are still joining", doc.Node)
			}
		}

		return Healthy(ctx, s.endpoints())
	})
}

// start starts or resumes node i, and waits until it is ready.
func (s *scratch) start(ctx context.Context, i int, settings []string) error {
	if _, err := s.launch(i, settings); err != nil {
		return err
	}
	return s.awaitReady(ctx, i)
}

// launch starts node i, or resumes it if it is running. A node without data joins the other
// members.
func (s *scratch) launch(i int, settings []string) (*process, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.processes == nil {
		return nil, errors.New("the cluster is closed")
	}
	if p := s.processes[i]; p.isRunning() {
		_ = p.Signal(resumeSignal) // The caller notices if it has just exited.
		return p, nil
	}

	cmd := exec.Command(s.binary, "lab-node", filepath.Join(s.dir, faultFileName),
		"--name", fmt.Sprint("n", i), "--data-dir", s.dataDir(i),
		"--http", s.address(i, 0), "--rpc", s.address(i, 1), "--gossip", s.address(i, 2))

	for _, other := range s.members() {
		if other != i {
			cmd.Args = append(cmd.Args, "--join", s.address(other, 1))
		}
	}

	if err := os.MkdirAll(s.dataDir(i), 0o700); err != nil {
		return nil, err
	}

	log, err := os.OpenFile(filepath.Join(s.nodeDir(i), "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	cmd.Env = slices.Concat(s.env, settings)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = detached
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	p := &process{Process: cmd.Process, exited: make(chan struct{})}
	s.processes[i] = p

	// These writes fail only if the janitor was killed. Close kills the nodes without it.
	_, _ = fmt.Fprintln(s.janitorStdin, p.Pid)
	s.reapers.Go(func() {
		defer close(p.exited)
		p.err = cmd.Wait()
		_, _ = fmt.Fprintln(s.janitorStdin, -p.Pid)
	})

	return p, nil
}

// awaitReady waits until node i is ready. A leaving node never becomes ready, so it only has to
// respond.
func (s *scratch) awaitReady(ctx context.Context, i int) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	return Until(ctx, pollInterval, func(ctx context.Context) error {
		if s.running(i) == nil {
			fail(s.exitError(i))
		}
		response, err := Do(ctx, http.MethodGet, s.endpoint(i)+"/readyz", "")
		if strings.Contains(string(response), "the node is leaving the cluster") {
			return nil
		}
		return err
	})
}

// exitError returns an error with the end of the log of node i.
func (s *scratch) exitError(i int) error {
	log, _ := os.ReadFile(filepath.Join(s.nodeDir(i), "log")) // The error is useful without it.
	return fmt.Errorf("n%d has exited; its log ends:\n%s", i, log[max(0, len(log)-2048):])
}

func (s *scratch) signal(i int, signal os.Signal) error {
	p := s.running(i)
	if p == nil {
		return fmt.Errorf("n%d is not running", i)
	}
	return p.Signal(signal)
}

// end sends a signal to node i, if it is running, and waits until it has exited.
func (s *scratch) end(ctx context.Context, i int, signal os.Signal) error {
	p := s.running(i)
	if p == nil {
		return nil
	}
	// The process may exit at any moment. A paused one handles SIGTERM only after it resumes.
	_, _ = p.Signal(signal), p.Signal(resumeSignal)
	return p.wait(ctx)
}

// leave decommissions node i, and deletes its data once it has exited.
func (s *scratch) leave(ctx context.Context, i int) error {
	if !slices.Contains(s.members(), i) {
		return nil
	}
	if s.running(i) == nil { // The node has to hand over its data.
		if err := s.start(ctx, i, nil); err != nil {
			return err
		}
	}

	p, err := s.launch(i, nil)
	if err != nil {
		return err
	}
	if _, err := Do(ctx, http.MethodPost, s.endpoint(i)+"/v1/cluster/leave", ""); err != nil {
		return err
	}
	if err := p.wait(ctx); err != nil {
		return err
	}
	if p.err != nil {
		return s.exitError(i)
	}

	return os.RemoveAll(s.dataDir(i))
}
