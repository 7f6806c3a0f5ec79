package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"starling/tools/lab"
)

// A workload is one row of the bulk scenario. goal is the minimum ratio of throughputs.
type workload struct {
	name    string
	goal    float64
	measure func(*bench) (trialResult, error)
}

// bulk compares batches, pipelines and single requests with another build, in alternating trials.
func bulk(b *bench, f *flag.FlagSet) func(context.Context) error {
	with := f.String("with", "160a326a", "commit, or absolute path of a built checkout, to compare with; the goals are relative to the default")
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
		b.row("\tPER SECOND\tBASELINE\tRATIO (QUARTILES)\tGOAL\tCPU µs\tBASELINE\tP99 ms\tBASELINE\t")
		for _, w := range workloads(ctx, r.length) {
			if *only != "" && !slices.Contains(strings.Split(*only, ","), w.name) {
				continue
			}
			lab.Logf("measuring: %s", w.name)
			trials, err := r.alternate(2, func(i int) (trialResult, error) { return w.measure(clusters[i]) })
			if err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}
			ratio, text := speedup(trials[0], trials[1])
			own, base := medianOf(trials[0]), medianOf(trials[1])
			b.row("%s\t%.0f\t%.0f\t%s\t%.1f\t%.0f\t%.0f\t%.1f\t%.1f\t", w.name, own.perSecond, base.perSecond, text, w.goal, own.cpuMicros, base.cpuMicros, own.p99, base.p99)
			if ratio < w.goal {
				b.recordMiss("%s: %.2f times the baseline, goal %.1f", w.name, ratio, w.goal)
			}
		}
		return nil
	}
}

// workloads returns the rows of the bulk scenario, whose trials last about d. Batches follow the updates,
// because they invalidate the contexts that updates send.
func workloads(ctx context.Context, d time.Duration) []workload {
	overHTTP := func(op operation, connections int, rate float64) func(*bench) (trialResult, error) {
		t := standardTraffic(op)
		t.connections, t.rate = connections, rate
		return func(c *bench) (trialResult, error) { return c.drive(ctx, t, d) }
	}
	overRedis := func(command string, connections, pipeline int) func(*bench) (trialResult, error) {
		t := standardTraffic(opUpdate)
		t.connections, t.pipeline = connections, pipeline
		// redis-benchmark needs a number of commands, which is derived from the cluster's previous trial.
		perSecond := map[*bench]float64{}
		return func(c *bench) (trialResult, error) {
			perRound := connections * pipeline
			result, err := c.redisBenchmark(ctx, command, t, (int(max(perSecond[c], 1000)*d.Seconds())/perRound+1)*perRound)
			perSecond[c] = result.perSecond
			return result, err
		}
	}
	return []workload{
		{"put", 0.9, overHTTP(opUpdate, 32, 0)},
		{"get", 0.9, overHTTP(opGet, 32, 0)},
		{"put-2000/s", 0.9, overHTTP(opUpdate, 32, 2000)},
		{"get-6000/s", 0.9, overHTTP(opGet, 32, 6000)},
		{"batch", 1.7, overHTTP(opBatch, 8, 0)},
		{"set-c32-P16", 1.7, overRedis("set", 32, 16)},
		{"set-c1-P100", 4, overRedis("set", 1, 100)},
		{"get-c1-P100", 2.5, overRedis("get", 1, 100)},
		{"set-c32", 0.9, overRedis("set", 32, 1)},
		{"incr-c32", 1.2, overRedis("incr", 32, 1)},
	}
}

// join compares the CPU time that all nodes spend on an unthrottled join with that of another build. Every
// trial starts from a copy of the same three data directories.
func join(b *bench, f *flag.FlagSet) func(context.Context) error {
	with := f.String("with", "160a326a", "commit, or absolute path of a built checkout, to compare with; the goal is relative to the default")
	keys := f.Int("keys", 500_000, "number of keys of 1 KiB")
	var r rounds
	f.IntVar(&r.count, "rounds", 5, "number of joins with each build; the medians are printed")
	return func(ctx context.Context) error {
		scripts := []string{b.Script, ""}
		c := b.newSideCluster()
		if err := c.install(ctx, *with); err != nil {
			return fmt.Errorf("building %s: %w", *with, err)
		}
		scripts[1], c.Script = c.Script, b.Script
		t := standardTraffic(opUpdate)
		t.keys = *keys
		if err := c.startNodes(ctx, 3, "STARLING_DURABILITY=sync", "STARLING_TRANSFER_BYTES_PER_SECOND=64GiB"); err != nil {
			return err
		}
		if err := c.fill(ctx, t); err != nil {
			return err
		}
		if err := c.awaitCompactions(ctx); err != nil {
			return err
		}
		nodes, template := filepath.Dir(c.Dir(1)), filepath.Join(b.home, "template")
		if _, err := c.Call(ctx, nil, "down"); err != nil {
			return err
		}
		if err := os.Rename(nodes, template); err != nil {
			return err
		}
		trials, err := r.alternate(2, func(i int) (trialResult, error) {
			c.Script = scripts[i]
			return c.measureJoin(ctx, template, nodes)
		})
		if err != nil {
			return err
		}
		ratio, text := speedup(trials[1], trials[0])
		b.checkGoal(ratio <= 0.7, "CPU time of a join, relative to "+*with+" (quartiles)", "0.7", "%s", text)
		b.addMeasurement("CPU seconds of this tree and of "+*with, "%.1f, %.1f", medianOf(trials[0]).cpuMicros/1e6, medianOf(trials[1]).cpuMicros/1e6)
		return nil
	}
}

// measureJoin starts three nodes from a copy of the directory template, and adds a fourth. The result has
// the CPU time until the new node has all its partitions, and the number of joins per CPU second.
func (b *bench) measureJoin(ctx context.Context, template, nodes string) (result trialResult, err error) {
	if out, err := exec.CommandContext(ctx, "cp", "-R", template, nodes).CombinedOutput(); err != nil {
		return result, fmt.Errorf("copying the data directories: %w: %s", err, out)
	}
	if err := b.Up(ctx, 3); err != nil {
		return result, err
	}
	if err := b.awaitCompactions(ctx); err != nil {
		return result, err
	}
	before, err := b.read(ctx, 0)
	if err != nil {
		return result, err
	}
	if _, err := b.Call(ctx, nil, "add"); err != nil {
		return result, err
	}
	b.Endpoints = append(b.Endpoints, b.endpoint(4))
	err = lab.Until(ctx, 250*time.Millisecond, func(ctx context.Context) error {
		m, err := b.scrape(ctx, b.endpoint(4))
		if err == nil && (m.Sum("starling_pending_partitions") > 0 || m.Sum("starling_transfer_received_total") == 0) {
			err = fmt.Errorf("n4 has %.0f pending partitions", m.Sum("starling_pending_partitions"))
		}
		return err
	})
	if err != nil {
		return result, err
	}
	s, err := b.finishSpan(ctx, before, 0)
	if err != nil {
		return result, err
	}
	seconds := s.increase("process_cpu_seconds_total")
	lab.Logf("the join took %.1f s of CPU time, of which %.1f s on the new node", seconds, s.after[3].Sum("process_cpu_seconds_total"))
	if _, err := b.Call(ctx, nil, "down"); err != nil {
		return result, err
	}
	return trialResult{perSecond: 1 / seconds, cpuMicros: seconds * 1e6}, os.RemoveAll(nodes)
}
