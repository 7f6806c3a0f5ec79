package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"starling/internal/sleep"
	"starling/tools/lab"
	"starling/tools/load"
)

// joinRates are the client loads of the join scenario, in requests per second.
var joinRates = []float64{0, 50, 500}

// join measures how a fourth node joins a cluster. Its trials alternate between this build and
// another.
func join(b *bench, f *flag.FlagSet) func(context.Context) error {
	with := f.String("with", "HEAD", "commit, or absolute path of a built checkout, to compare with")
	keys := f.Int("keys", 200_000, "number of keys of 1 KiB")
	unthrottled := f.Bool("unthrottled", false,
		"lift the rate limit and send no requests, in order to compare CPU time")
	var r rounds
	f.IntVar(&r.count, "rounds", 5, "number of joins with each build and load; the medians are printed")

	return func(ctx context.Context) error {
		other := b.newSideCluster()
		if err := other.install(ctx, *with); err != nil {
			return fmt.Errorf("building %s: %w", *with, err)
		}

		rates := joinRates
		settings := []string{"STARLING_DURABILITY=sync"}
		if *unthrottled {
			rates = rates[:1]
			settings = append(settings, "STARLING_TRANSFER_BYTES_PER_SECOND=64GiB")
		}

		t := standardTraffic(opMixed)
		t.keys = *keys
		builds := []*joinTemplate{{bench: b, traffic: t}, {bench: other, traffic: t}}
		for _, j := range builds {
			if err := j.create(ctx, settings); err != nil {
				return err
			}
		}

		// To save time, the other build runs only at the highest rate.
		rates = append(slices.Clone(rates), rates[len(rates)-1])
		buildOf := func(i int) int { return (i + 1) / len(rates) }
		trials, err := alternate(&r, len(rates), func(i int) (joinResult, error) {
			return builds[buildOf(i)].measure(ctx, rates[i], *unthrottled)
		})
		if err != nil {
			return err
		}

		b.row("REQUESTS/s\tBUILD\tSECONDS (QUARTILES)\tCPU SECONDS\tP99 ms\t")
		medians := make([]joinResult, len(trials))
		for i, joins := range trials {
			var seconds, cpu, p99 []float64
			for _, j := range joins {
				seconds = append(seconds, j.seconds)
				cpu = append(cpu, j.cpuSeconds)
				p99 = append(p99, j.p99)
			}

			medians[i] = joinResult{load.Median(seconds), load.Median(cpu), load.Median(p99)}
			b.row("%.0f\t%s\t%s\t%s\t%s\t",
				rates[i], []string{"this tree", *with}[buildOf(i)],
				formatQuartiles(seconds, 1), formatQuartiles(cpu, 1), formatQuartiles(p99, 0))
		}

		atMost := func(what string, measured, goal float64) {
			if measured > goal {
				b.recordMiss("%s: %.2f, wanted at most %g", what, measured, goal)
			}
		}

		if *unthrottled {
			return nil
		}

		idle, light, heavy := medians[0], medians[1], medians[2]
		atMost("time at 50 requests/s relative to an idle join", light.seconds/idle.seconds, 2)
		atMost("p99 in ms at 500 requests/s", heavy.p99, 100)
		return nil
	}
}

// joinResult describes one join. cpuSeconds is the sum over all nodes, and p99 is the 99th
// percentile of the clients' latency in milliseconds.
type joinResult struct{ seconds, cpuSeconds, p99 float64 }

// A joinTemplate is a stopped three-node cluster. Every trial starts from a copy of its data.
type joinTemplate struct {
	*bench
	traffic      traffic
	fillContexts [][]byte // the causal contexts of the keys in the template
}

func (j *joinTemplate) nodesDir() string    { return filepath.Dir(j.Dir(1)) }
func (j *joinTemplate) templateDir() string { return filepath.Join(j.home, "template") }

// create loads the keys into a new cluster, stops it and moves its data to the template directory.
func (j *joinTemplate) create(ctx context.Context, settings []string) error {
	if err := j.startNodes(ctx, 3, settings...); err != nil {
		return err
	}
	if err := j.fill(ctx, j.traffic); err != nil {
		return err
	}

	j.fillContexts = j.contexts[j.traffic.bucket()]
	if err := j.awaitCompactions(ctx); err != nil {
		return err
	}
	if _, err := j.Call(ctx, nil, "down"); err != nil {
		return err
	}
	return os.Rename(j.nodesDir(), j.templateDir())
}

// startCopy starts three nodes on a copy of the template, and waits until they are idle.
func (j *joinTemplate) startCopy(ctx context.Context) error {
	// Without the sync, the kernel would write the copy to disk during the trial.
	out, err := exec.CommandContext(
		ctx, "sh", "-c", `cp -R "$1" "$2" && sync`, "sh", j.templateDir(), j.nodesDir(),
	).CombinedOutput()
	if err != nil {
		return fmt.Errorf("copying the data directories: %w: %s", err, out)
	}

	contexts := make([][]byte, len(j.fillContexts))
	for i, c := range j.fillContexts {
		contexts[i] = bytes.Clone(c)
	}

	j.contexts[j.traffic.bucket()] = contexts
	if err := j.Up(ctx, 3); err != nil {
		return err
	}
	return j.awaitCompactions(ctx)
}

// measure adds a fourth node to a copy of the template, while clients send rate requests per second
// to the other three. If withCleanup is true, it also logs the CPU time until the old replicas are
// gone.
func (j *joinTemplate) measure(ctx context.Context, rate float64, withCleanup bool) (joinResult, error) {
	if err := j.startCopy(ctx); err != nil {
		return joinResult{}, err
	}

	before, err := j.read(ctx, 0)
	if err != nil {
		return joinResult{}, err
	}

	joining, joined := context.WithCancel(ctx)
	var clients trialResult
	clientErr := make(chan error, 1)
	go func() {
		var err error
		if t := j.traffic; rate > 0 {
			t.rate = rate
			clients, err = j.driveWhile(ctx, joining, t, time.Hour)
		}
		clientErr <- err
	}()

	began := time.Now()
	err = j.addFourthNode(ctx)
	took := time.Since(began)
	joined()
	if err = errors.Join(err, <-clientErr); err != nil {
		return joinResult{}, err
	}

	j.Endpoints = append(j.Endpoints, j.endpoint(4))
	s, err := j.finishSpan(ctx, before, 0)
	if err != nil {
		return joinResult{}, err
	}

	const cpu = "process_cpu_seconds_total"
	lab.Logf("at %.0f requests/s, the join took %.1f s and %.1f CPU seconds (%.1f on the new node); p99 was %.0f ms",
		rate, took.Seconds(), s.increase(cpu), s.after[3].Sum(cpu), clients.p99)

	if withCleanup {
		// A node drops its old replicas within ten seconds, and starts to compact them within ten
		// more.
		if err := errors.Join(sleep.For(ctx, 20*time.Second), j.awaitCompactions(ctx)); err != nil {
			return joinResult{}, err
		}

		total, err := j.finishSpan(ctx, before, 0)
		if err != nil {
			return joinResult{}, err
		}
		lab.Logf("including the removal of old replicas, it took %.1f CPU seconds", total.increase(cpu))
	}

	if _, err := j.Call(ctx, nil, "down"); err != nil {
		return joinResult{}, err
	}
	return joinResult{took.Seconds(), s.increase(cpu), clients.p99}, os.RemoveAll(j.nodesDir())
}

// addFourthNode starts n4, and waits until it has all its partitions.
func (j *joinTemplate) addFourthNode(ctx context.Context) error {
	if _, err := j.Call(ctx, nil, "add"); err != nil {
		return err
	}

	return lab.Until(ctx, 250*time.Millisecond, func(ctx context.Context) error {
		m, err := j.scrape(ctx, j.endpoint(4))
		if err == nil && (m.Sum("starling_pending_partitions") > 0 || m.Sum("starling_transfer_received_total") == 0) {
			err = fmt.Errorf("n4 has %.0f pending partitions", m.Sum("starling_pending_partitions"))
		}
		return err
	})
}
