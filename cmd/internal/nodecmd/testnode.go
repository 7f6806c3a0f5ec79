package nodecmd

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/spf13/cobra"

	"starling/cmd/internal/cli"
	"starling/config"
	"starling/server"
)

// testNodeSettings replace the environment of a test node, so that the variables with which a
// developer configures real nodes have no effect on it.
var testNodeSettings = []string{
	"STARLING_NAME=test",
	"STARLING_DATA_DIR=/in-memory",
	"STARLING_HTTP=127.0.0.1:0",
	"STARLING_RPC=127.0.0.1:0",
	"STARLING_GOSSIP=127.0.0.1:0",
	"STARLING_REPLICAS=1",
	"STARLING_PARTITIONS=8",
	"STARLING_CACHE_BYTES=16MiB",
	"STARLING_MEMORY_LIMIT=0",
	"STARLING_LOG_LEVEL=warn",
}

// newTestNodeCommand returns the "test-node" command, which the test fixtures of the client
// libraries run.
func newTestNodeCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "test-node",
		Short: "Run an empty node in memory for an application's tests",
		Long: `Run an empty cluster of one node for an application's tests. The node listens on free
loopback ports, and prints one line with its HTTP address, such as 127.0.0.1:41873,
when it is ready. It ignores the settings in STARLING_* environment variables.

The node keeps its data in memory, and exits when its standard input ends. If a test
starts it with a pipe as standard input, nothing is left behind, even if the test is
killed. The fixtures for Go, Python and TypeScript do this; see docs/build/testing.md.`,
		Example: "  starling test-node",
		Args:    cli.ExactArgs(),
		RunE:    func(cmd *cobra.Command, _ []string) error { return runTestNode(cmd.Context(), a) },
	}
}

// runTestNode runs a node until standard input ends. It does not wait for the node to shut down,
// because the node has nothing to save and the process is about to exit.
func runTestNode(ctx context.Context, a *cli.App) error {
	cfg, err := config.Load(nil, testNodeSettings)
	if err != nil {
		return err
	}

	// A temporary directory would remain if this process were killed together with the test, which
	// is how CI systems end a job that has timed out.
	machine := server.Machine{FS: vfs.NewMem()}
	n, err := server.New(server.Options{
		Config:  cfg,
		Machine: machine,
		Version: cli.Version(),
		Logger:  NewLogger(a.Err, cfg),
	})
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	ended := make(chan error, 2)
	go func() { ended <- n.Run(ctx) }()
	go func() {
		_, _ = io.Copy(io.Discard, a.In) // An error also means that the test has ended.
		ended <- nil
	}()

	for n.Ready() != nil {
		select {
		case err := <-ended:
			return err
		case <-time.After(time.Millisecond):
		}
	}

	fmt.Fprintln(a.Out, n.HTTPAddr())
	return <-ended
}
