// Command bench measures local clusters of real processes. Each scenario starts its own cluster,
// prints measurements next to their goals, and then stops and removes the cluster. The exit code is
// 1 if a goal is missed. "make check" runs the scenarios that judge correctness, and "make bench"
// runs the others.
//
// Run it from the repository root after building bin/starling. It reads the environment variables
// STARLING_PORT_BASE, STARLING_DURABILITY and KEEP_LOGS. KEEP_LOGS names a directory in which to
// save the nodes' logs if the run fails.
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
	"time"

	"starling/config"
	"starling/tools/lab"
)

type scenario struct {
	name, description string
	// define registers the scenario's flags and returns the function that runs it. That function is
	// called after the cluster's directory has been created.
	define func(*bench, *flag.FlagSet) func(context.Context) error
}

var scenarios = []scenario{
	{"overview", "throughput, latency, memory and disk writes of the common requests; needs Linux", overview},
	{"versus", "this tree against another commit, in alternating trials; needs redis-benchmark", versus},
	{"scale", "more connections, larger values", scale},
	{"maps", "patches of maps against plain puts of the same size, in alternating trials", mapCost},
	{
		"changes",
		"puts with a change feed against puts without one, and the delay until a change is delivered",
		feedCost,
	},
	{"mirror", "a mirror behind nginx stays exact while nodes are killed, join, leave and restart", mirrorScenario},
	{
		"links",
		"two linked sites 80 ms apart: latency, lag, traffic, and carts that are edited while the link is cut",
		links,
	},
	{"zones", "three zones 80 ms apart: the round trips, bytes and hedges of each kind of request", zoneCost},
	{"tls", "a secure cluster against an insecure one, in alternating trials", tlsCost},
	{"etcd", "a linearizable bucket against strict quorums and etcd, in alternating trials", compareEtcd},
	{"linearizable", "histories of a linearizable bucket under faults and membership changes", linearizable},
	{"faults", "the effect on clients of faults in one of five nodes", faults},
	{"carts", "the share of writable carts and the 99.9th percentile while nodes fail", cartAvailability},
	{"tail-latency", "the 99.9th percentile of each client while one of five nodes misbehaves", tailLatency},
	{"client-cost", "the rate and the CPU time of calls through each library, beside Redis clients", clientCost},
	{"membership", "carts and locks stay writable if a node or zone fails during a change", membershipFaults},
	{"grow", "members join, leave, are replaced and removed under a load that is checked", grow},
	{"converge", "the time and cost of anti-entropy after a node was down", converge},
	{"scrub", "how long a requested scrub takes under full load, and what it costs the clients", scrub},
	{"bulk", "the rates of requests, and of jobs such as import, export and restore, in a large bucket", bulk},
	{"backup", "a full and an incremental backup under load, and a restore into a different cluster layout", backup},
	{"backup-faults", "backups to SeaweedFS while their node, an owner or the storage is killed", backupFaults},
	{
		"disaster",
		"a secure cluster and a file of its newest backup are lost, and the how-to page recovers it",
		disaster,
	},
	{"memory", "overload over HTTP and Redis under a real memory limit, with a join and a backup; needs root", memory},
	{"large-partition", "one partition key through a repair, a join, backups and restores", largePartition},
	{"soak", "an hour of a shop on six secure nodes in three zones, through maintenance and faults", soak},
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
			fmt.Fprintf(os.Stderr, "  %-13s %s\n", s.name, s.description)
		}
		os.Exit(2)
	}

	flags := flag.NewFlagSet(name, flag.ExitOnError)
	var b bench
	measure := scenarios[i].define(&b, flags)
	_ = flags.Parse(args) // exits on an error
	if flags.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "bench %s: unexpected argument %q\n", name, flags.Arg(0))
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	if err := b.run(ctx, measure); err != nil {
		fmt.Fprintf(os.Stderr, "bench %s: %v\n", name, err)
		os.Exit(1)
	}
}

// durationVar is like [flag.FlagSet.DurationVar], but the flag also accepts days. It returns p.
func durationVar(f *flag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) *time.Duration {
	*p = value
	f.Var((*config.DurationFlag)(p), name, usage+" (a `duration`, such as 90s or 2d)")
	return p
}

// run calls measure and prints the report. It always stops and removes the clusters.
func (b *bench) run(ctx context.Context, measure func(context.Context) error) (err error) {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	if b.base, err = strconv.Atoi(cmp.Or(os.Getenv("STARLING_PORT_BASE"), "14800")); err != nil {
		return fmt.Errorf("STARLING_PORT_BASE: %w", err)
	}

	// Keep the data in the checkout, because temporary directories are often in memory, where syncs
	// are free.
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
	return errors.Join(err, b.print(os.Stdout, err == nil)) // print partial results even after an error
}
