package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/lab"
	"starling/tools/load"
)

// processCounts lists the sizes of the clusters that the scenario "processes" measures.
var processCounts = []int{3, 12, 24}

// writeMethods lists the requests between nodes that puts and batches of puts can cause.
var writeMethods = []string{"forward", "read", "replicate", "forward_batch", "read_batch", "replicate_batch"}

// scriptVariables lists the environment variables that look like settings of a node, but are not.
var scriptVariables = []string{"STARLING_HOME", "STARLING_PORT_BASE", "STARLING_ENDPOINT"}

// processes measures how the costs of a node and of a request grow with a cluster in three zones.
func processes(b *bench, f *flag.FlagSet) func(context.Context) error {
	length := durationVar(f, new(time.Duration), "length", 30*time.Second, "length of each idle measurement")
	return func(ctx context.Context) error {
		binary, err := filepath.Abs("bin/starling")
		if err != nil {
			return err
		}

		b.row("NODES\tIDLE CPU MS/S\tIDLE KB/S\tHEALTH KB/S\tFINDINGS\tCALLS PER PUT\tPER BATCH OF 50\t")
		b.note("the idle figures are for each node, and exclude the packets of the failure detector")

		// Each size gets a new cluster, because nodes join an empty cluster much faster.
		for _, n := range processCounts {
			// cluster.sh is limited to nine nodes, but its launcher is not.
			l := lab.Launcher{
				Binary: binary,
				Dir:    filepath.Dir(b.Dir(1)),
				Base:   b.base,
				First:  1,
				Last:   n,
				Stdout: io.Discard,
				Stderr: os.Stderr,
			}

			err := b.launchInZones(ctx, l)
			if err == nil {
				err = b.measureProcesses(ctx, *length)
			}
			if err = errors.Join(err, l.Run(context.WithoutCancel(ctx), "down")); err != nil {
				return err
			}
			if err := os.RemoveAll(l.Dir); err != nil {
				return err
			}
		}

		return nil
	}
}

// launchInZones starts all nodes of l in three zones, and waits until no partition moves.
func (b *bench) launchInZones(ctx context.Context, l lab.Launcher) error {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		return slices.Contains(scriptVariables, name)
	})

	b.Endpoints = nil
	for i := 1; i <= l.Last; i++ {
		command := []string{"add"}
		if i == 1 || i == l.Last { // Only "up" creates a cluster and waits for transfers.
			command = []string{"up", fmt.Sprint(i)}
		}

		lab.Logf("starting n%d", i)
		l.Env = slices.Concat(env, []string{zoneSetting(i), durability("sync"), "STARLING_CACHE_BYTES=32MiB"})
		if err := l.Run(ctx, command...); err != nil {
			return err
		}
		b.Endpoints = append(b.Endpoints, b.endpoint(i))
	}

	return nil
}

// measureProcesses adds the row for the running cluster.
func (b *bench) measureProcesses(ctx context.Context, length time.Duration) error {
	n := len(b.Endpoints)
	lab.Logf("measuring %d nodes", n)

	perPut, err := b.countCalls(ctx, 300, func(c *client.Client, key string) error {
		_, err := c.Put(ctx, "puts", key, []byte("value"), nil)
		return err
	})
	if err != nil {
		return err
	}

	perBatch, err := b.countCalls(ctx, 24, func(c *client.Client, key string) error {
		return inBatches(ctx, c, "batches", 50, func(i int) client.Op {
			return client.Op{Kind: client.OpPut, Key: fmt.Sprint(key, "-", i), Data: []byte("value")}
		})
	})
	if err != nil {
		return err
	}

	// Health reports are larger for 20 s after a request.
	if err := sleep.For(ctx, 25*time.Second); err != nil {
		return err
	}

	idle, err := b.measureSpan(ctx, length)
	if err != nil {
		return err
	}

	nodeSeconds := float64(n) * idle.took.Seconds()
	b.row("%d\t%.0f\t%.1f\t%.1f\t%.0f\t%.1f\t%.0f\t", n,
		idle.increase(cpuSeconds)*1e3/nodeSeconds,
		idle.increase(sentBytes, outgoingLabel)/1e3/nodeSeconds,
		idle.increase("starling_rpc_message_bytes_total", outgoingLabel, `method="health"`)/1e3/nodeSeconds,
		idle.after[0].Sum("starling_findings"), // Every health report lists the findings.
		perPut, perBatch)
	return nil
}

// countCalls calls write with n new keys, through each node in turn. It returns the mean number of
// calls between nodes.
func (b *bench) countCalls(
	ctx context.Context, n int, write func(c *client.Client, key string) error,
) (calls float64, _ error) {
	s, err := b.measureRequests(ctx, func() error {
		return load.ForEach(ctx, n, 1, func(_ context.Context, i int) error {
			c, err := b.dialNode(1 + i%len(b.Endpoints))
			if err != nil {
				return err
			}
			defer c.Close()

			return write(c, fmt.Sprint("k", i))
		})
	})

	for _, method := range writeMethods {
		calls += s.increase(rpcRequests, `side="client"`, fmt.Sprintf("method=%q", method))
	}
	return calls / float64(n), err
}
