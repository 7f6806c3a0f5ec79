package main

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/tools/lab"
)

// A workload is one row of a table of results.
type workload struct {
	name    string
	measure func(*bench) (trialResult, error)
}

// bulk compares batches, pipelines and single requests with another build, in alternating trials.
func bulk(b *bench, f *flag.FlagSet) func(context.Context) error {
	with := f.String("with", "HEAD", "commit, or absolute path of a built checkout, to compare with")
	only := f.String("only", "", "comma-separated names of the rows to measure; the default is all")
	r := defineRounds(f, 9)
	return func(ctx context.Context) error {
		other := b.newSideCluster()
		if err := other.install(ctx, *with); err != nil {
			return fmt.Errorf("building %s: %w", *with, err)
		}

		clusters := []*bench{b, other}
		b.Env, other.Env = append(b.Env, "REDIS=1"), append(other.Env, "REDIS=1")
		if err := r.prepare(ctx, standardTraffic(opUpdate), clusters...); err != nil {
			return err
		}

		for _, c := range clusters {
			if _, err := c.fillRedis(ctx, standardTraffic(opUpdate)); err != nil {
				return err
			}
		}

		b.row("\tPER SECOND\tBASELINE\tRATIO (QUARTILES)\tCPU µs\tBASELINE\tP99 ms\tBASELINE\t")
		for _, w := range workloads(ctx, r.length) {
			if *only != "" && !slices.Contains(strings.Split(*only, ","), w.name) {
				continue
			}

			lab.Logf("measuring: %s", w.name)
			trials, err := alternate(r, 2, func(i int) (trialResult, error) {
				return w.measure(clusters[i])
			})
			if err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}

			_, text := speedup(trials[0], trials[1])
			own, base := medianOf(trials[0]), medianOf(trials[1])
			b.row("%s\t%.0f\t%.0f\t%s\t%.0f\t%.0f\t%.1f\t%.1f\t",
				w.name, own.perSecond, base.perSecond, text, own.cpuMicros, base.cpuMicros, own.p99, base.p99)
		}

		return nil
	}
}

// workloads returns the rows of the bulk scenario, whose trials last about d. Batches follow the
// updates, because they invalidate the contexts that updates send.
func workloads(ctx context.Context, d time.Duration) []workload {
	return []workload{
		{"put", overHTTP(ctx, d, opUpdate, 32, 0)},
		{"get", overHTTP(ctx, d, opGet, 32, 0)},
		{"put-2000/s", overHTTP(ctx, d, opUpdate, 32, 2000)},
		{"get-6000/s", overHTTP(ctx, d, opGet, 32, 6000)},
		{"batch", overHTTP(ctx, d, opBatch, 8, 0)},
		{"set-c32-P16", overRedis(ctx, d, "set", 32, 16)},
		{"set-c1-P100", overRedis(ctx, d, "set", 1, 100)},
		{"get-c1-P100", overRedis(ctx, d, "get", 1, 100)},
		{"set-c32", overRedis(ctx, d, "set", 32, 1)},
		{"incr-c32", overRedis(ctx, d, "incr", 32, 1)},
	}
}

// overHTTP returns a function that runs a trial of length d over HTTP. A rate of 0 means unlimited.
func overHTTP(
	ctx context.Context, d time.Duration, op operation, connections int, rate float64,
) func(*bench) (trialResult, error) {
	t := standardTraffic(op)
	t.connections, t.rate = connections, rate
	return func(c *bench) (trialResult, error) { return c.drive(ctx, t, d) }
}

// overRedis returns a function that runs redis-benchmark for about d.
func overRedis(
	ctx context.Context, d time.Duration, command string, connections, pipeline int,
) func(*bench) (trialResult, error) {
	t := standardTraffic(opUpdate)
	t.connections, t.pipeline = connections, pipeline

	// redis-benchmark needs a number of commands, which is derived from the cluster's previous
	// trial.
	perSecond := map[*bench]float64{}
	return func(c *bench) (trialResult, error) {
		perRound := connections * pipeline
		result, err := c.redisBenchmark(ctx, command, t, (int(max(perSecond[c], 1000)*d.Seconds())/perRound+1)*perRound)
		perSecond[c] = result.perSecond
		return result, err
	}
}
