// Package starlingtest starts temporary Starling nodes for the tests of an application.
//
// Each node is an empty cluster without declared buckets, in a "starling test-node" process. It
// keeps its data in memory, and exits with the test process even if that is killed. The binary is
// $STARLING_BIN, or else starling on the PATH.
package starlingtest

import (
	"bufio"
	"cmp"
	"os"
	"os/exec"
	"strings"
	"testing"

	"starling/client"
)

// New starts a node as [Start] does, and returns a client for it. The client is closed when the
// test ends.
func New(t testing.TB) *client.Client {
	t.Helper()
	c, err := client.New(client.Options{Endpoints: []string{Start(t)}})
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
	binary := cmp.Or(os.Getenv("STARLING_BIN"), "starling")
	node := exec.Command(binary, "test-node")
	node.Stderr = t.Output()

	// The node exits when this pipe closes. It stays open until Wait returns or this process ends.
	if _, err := node.StdinPipe(); err != nil {
		t.Fatalf("starlingtest: %v", err)
	}
	stdout, err := node.StdoutPipe()
	if err != nil {
		t.Fatalf("starlingtest: %v", err)
	}

	if err := node.Start(); err != nil {
		t.Fatalf("starlingtest: cannot run %s: %v. Build it with \"make build\" in Starling's repository, "+
			"and put bin/starling on the PATH or set STARLING_BIN to its absolute path", binary, err)
	}
	t.Cleanup(func() {
		_ = node.Process.Kill() // It fails only if the node has already exited.
		_ = node.Wait()
	})

	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		t.Fatalf("starlingtest: %s test-node exited before it was ready; see its output", binary)
	}
	return strings.TrimSpace(line)
}
