// Package starlingtest starts temporary Starling nodes for the tests of an application.
//
// Each node is an empty cluster without declared buckets, in a "starling test-node" process. It
// keeps its data in memory, and exits with the test process even if that is killed. The binary is
// $STARLING_BIN, or else starling on the PATH.
package starlingtest

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"starling/client"
)

// New starts a node as [Start] does, and returns a client for it. The client is closed when the
// test ends.
func New(t testing.TB) *client.Client {
	t.Helper()
	return connect(t, Start(t))
}

// NewShared is like [New], but uses the node of [StartShared].
func NewShared(t testing.TB) *client.Client {
	t.Helper()
	return connect(t, StartShared(t))
}

func connect(t testing.TB, endpoint string) *client.Client {
	t.Helper()
	c, err := client.New(client.Options{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatalf("starlingtest: %v", err)
	}

	t.Cleanup(c.Close)
	return c
}

// Start starts a node that runs until the test ends, and returns its address as "127.0.0.1:port".
// It fails the test if the binary is missing or the node does not start.
func Start(t testing.TB) (endpoint string) {
	t.Helper()
	n, err := startNode(t.Output())
	if err != nil {
		t.Fatalf("starlingtest: %v", err)
	}

	t.Cleanup(n.stop)
	return n.endpoint
}

// StartShared is like [Start], but all tests of the process get the same node, which keeps its data
// between them. The first call starts the node, and it exits with the process.
func StartShared(t testing.TB) (endpoint string) {
	t.Helper()
	n, err := sharedNode()
	if err != nil {
		t.Fatalf("starlingtest: %v", err)
	}
	return n.endpoint
}

var sharedNode = sync.OnceValues(func() (*node, error) { return startNode(os.Stderr) })

type node struct {
	cmd      *exec.Cmd
	endpoint string
}

func startNode(log io.Writer) (*node, error) {
	binary := cmp.Or(os.Getenv("STARLING_BIN"), "starling")
	n := &node{cmd: exec.Command(binary, "test-node")}
	n.cmd.Stderr = log

	// The node exits when this pipe closes. It stays open until Wait returns or this process ends.
	if _, err := n.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	stdout, err := n.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}

	if err := n.cmd.Start(); err != nil {
		return nil, fmt.Errorf("cannot run %s: %w. Build it with \"make build\" in Starling's repository, "+
			"and put bin/starling on the PATH or set STARLING_BIN to its absolute path", binary, err)
	}

	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		n.stop()
		return nil, fmt.Errorf("%s test-node exited before it was ready; see its output", binary)
	}
	n.endpoint = strings.TrimSpace(line)
	return n, nil
}

func (n *node) stop() {
	_ = n.cmd.Process.Kill() // It fails only if the node has already exited.
	_ = n.cmd.Wait()
}
