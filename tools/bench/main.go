// Command bench measures local clusters of real processes. Each of its scenarios starts a
// cluster of its own, prints figures beside their goals, and ends and removes all that it
// started. The exit code is 1 where a goal is missed.
//
// It runs at the top of the repository, with the nodes of bin/starling. These settings of
// the environment count: STARLING_PORT_BASE, STARLING_DURABILITY, and KEEP_LOGS, a directory
// for the nodes' logs of a run that fails.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"starling/tools/lab"
)

type scenario struct {
	name, about string
	// define defines flags, and gives what measures once there is a place for a cluster.
	define func(*bench, *flag.FlagSet) func(context.Context) error
}

var scenarios = []scenario{
	{"compare", "three nodes beside a bare echo server; the cost of a request, and its latency at fixed rates", compare},
	{"versus", "this tree and other commits, in turns", versus},
	{"layers", "CPU time and allocations of a request, layer by layer", layers},
	{"scale", "more keys, more connections, larger values", scale},
	{"redis", "redis-benchmark beside HTTP, and beside three stores without a network", redis},
	{"tls", "a secure cluster and a plain one, in turns", tlsCost},
	{"etcd", "a linearizable bucket, strict quorums and etcd, in turns", agreement},
	{"linearizable", "histories of a linearizable bucket under faults and changes of the members", linearizable},
	{"faults", "what clients of the other nodes notice while one node of five fails", faults},
	{"grow", "members join, leave, are replaced and removed under a load that is checked", grow},
	{"converge", "how replicas become equal after a node was away, and at what cost", converge},
	{"scrub", "how long a requested scrub takes under full load, and what it costs the clients", scrub},
	{"import", "starling import beside one put a request", importing},
	{"list", "pages of keys where most keys were deleted", list},
	{"backup", "a full and an incremental backup under load, restored into another shape", backup},
	{"backup-faults", "backups to SeaweedFS while their node, an owner or the storage is killed", backupFaults},
	{"memory", "overload over HTTP and Redis under a real memory limit, with a join and a backup; needs root", memory},
	{"soak", "a long mixed load while nodes come and go, and what it takes of the machine", soak},
	{"quiet-day", "hours of ordinary load and maintenance under Prometheus, which must raise no alarm", quiet},
}

func main() {
	name, args := "", os.Args[1:]
	if len(args) > 0 {
		name, args = args[0], args[1:]
	}
	i := slices.IndexFunc(scenarios, func(s scenario) bool { return s.name == name })
	if i < 0 {
		fmt.Fprintln(os.Stderr, "usage: bench SCENARIO [FLAG...]; bench SCENARIO -help lists its flags")
		for _, s := range scenarios {
			fmt.Fprintf(os.Stderr, "  %-13s %s\n", s.name, s.about)
		}
		os.Exit(2)
	}
	flags := flag.NewFlagSet(name, flag.ExitOnError)
	var b bench
	measure := scenarios[i].define(&b, flags)
	_ = flags.Parse(args) // it exits
	if flags.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "bench %s: %q is no flag\n", name, flags.Arg(0))
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	if err := b.run(ctx, measure); err != nil {
		fmt.Fprintf(os.Stderr, "bench %s: %v\n", name, err)
		os.Exit(1)
	}
}

// run measures, and leaves nothing behind.
func (b *bench) run(ctx context.Context, measure func(context.Context) error) (err error) {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	if b.base, err = strconv.Atoi(cmp.Or(os.Getenv("STARLING_PORT_BASE"), "14800")); err != nil {
		return fmt.Errorf("STARLING_PORT_BASE: %w", err)
	}
	// Beside the checkout, for temporary directories are often in memory, where a sync
	// costs nothing.
	if b.home, err = os.MkdirTemp(root, ".bench."); err != nil {
		return err
	}
	b.Cluster = &lab.Cluster{
		Script: filepath.Join(root, "deploy", "local", "cluster.sh"),
		Env:    []string{"STARLING_HOME=" + b.home, fmt.Sprint("STARLING_PORT_BASE=", b.base)},
	}
	defer func() {
		_, downErr := b.Call(context.WithoutCancel(ctx), nil, "down")
		for _, other := range b.others {
			_, otherErr := other.Call(context.WithoutCancel(ctx), nil, "down")
			downErr = errors.Join(downErr, otherErr)
		}
		if logs := os.Getenv("KEEP_LOGS"); logs != "" && err != nil {
			downErr = errors.Join(downErr, b.keepLogs(logs))
		}
		err = errors.Join(err, downErr, os.RemoveAll(b.home))
	}()
	if err = measure(ctx); errors.Is(err, context.Canceled) {
		err = cmp.Or(context.Cause(ctx), err) // the cause names the signal
	}
	return errors.Join(err, b.print(os.Stdout, err == nil)) // what was measured before an error, too
}
