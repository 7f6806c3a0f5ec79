package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"starling/tools/lab"
	"starling/tools/load"
)

// rounds configures the number and length of trials.
type rounds struct {
	count          int
	length, warmUp time.Duration
}

func defineRounds(f *flag.FlagSet, count int) *rounds {
	var r rounds
	f.IntVar(&r.count, "rounds", count, "number of trials of each kind; the medians are printed")
	durationVar(f, &r.length, "turn", time.Second, "length of a trial")
	durationVar(f, &r.warmUp, "warm-up", 30*time.Second,
		"how long to write to a new cluster before measuring, so that its memtables and logs reach full size")
	return &r
}

// prepare starts three-node clusters that sync every write, and calls loadAndWarmUp.
func (r *rounds) prepare(ctx context.Context, t traffic, clusters ...*bench) error {
	for _, b := range clusters {
		if err := b.startNodes(ctx, 3, "STARLING_DURABILITY=sync"); err != nil {
			return err
		}
	}
	return r.loadAndWarmUp(ctx, t, clusters...)
}

// loadAndWarmUp writes the keys of t. It then warms the clusters up alternately, because an idle
// node releases its log files.
func (r *rounds) loadAndWarmUp(ctx context.Context, t traffic, clusters ...*bench) error {
	t.op = opUpdate
	var all []contender
	for _, b := range clusters {
		if err := b.fill(ctx, t); err != nil {
			return err
		}
		all = append(all, contender{b, t})
	}

	warmUp := rounds{count: max(1, int(r.warmUp/time.Second)), length: time.Second}
	_, err := warmUp.driveAlternately(ctx, all...)
	return err
}

// contender is a cluster and the traffic to send to it.
type contender struct {
	*bench
	traffic
}

// driveAlternately drives the contenders alternately, and returns the trial results of each.
func (r *rounds) driveAlternately(ctx context.Context, all ...contender) ([][]trialResult, error) {
	return alternate(r, len(all), func(i int) (trialResult, error) {
		return all[i].drive(ctx, all[i].traffic, r.length)
	})
}

// alternate runs n measurements in rotation for r.count rounds, so that other activity on the
// machine affects them equally.
func alternate[T any](r *rounds, n int, measure func(i int) (T, error)) ([][]T, error) {
	if r.count < 1 {
		return nil, errors.New("-rounds must be at least 1")
	}

	trials := make([][]T, n)
	for round := range r.count {
		for k := range n {
			i := (round + k) % n
			t, err := measure(i)
			if err != nil {
				return nil, err
			}
			trials[i] = append(trials[i], t)
		}
	}

	return trials, nil
}

// speedup divides the throughput of each trial in the first slice by the throughput of the
// corresponding trial in the second. It returns the median ratio, and a string that shows the
// median and the quartiles.
func speedup(of, over []trialResult) (ratio float64, text string) {
	ratios := make([]float64, len(of))
	for i := range of {
		ratios[i] = of[i].perSecond / over[i].perSecond
	}
	return load.Median(ratios), formatQuartiles(ratios, 2)
}

// formatQuartiles formats the median of values, followed by the quartiles in parentheses.
func formatQuartiles(values []float64, decimals int) string {
	values = slices.Sorted(slices.Values(values))
	quarter := len(values) / 4
	return fmt.Sprintf("%.*f (%.*f to %.*f)",
		decimals, load.Median(values), decimals, values[quarter], decimals, values[len(values)-1-quarter])
}

// versus compares the performance of the current checkout with other builds, in alternating trials.
func versus(b *bench, f *flag.FlagSet) func(context.Context) error {
	others := f.String("with", "HEAD", "comma-separated commits, or absolute paths of built checkouts")
	rate := f.Float64("rate", 0, "requests per second, for comparing latencies; 0 means unlimited")
	r := defineRounds(f, 15)
	return func(ctx context.Context) error {
		names := strings.Split("this tree,"+*others, ",")
		clusters := []*bench{b}
		for _, name := range names[1:] {
			other := b.newSideCluster()
			if err := other.install(ctx, name); err != nil {
				return fmt.Errorf("building %s: %w", name, err)
			}
			clusters = append(clusters, other)
		}

		if err := r.prepare(ctx, standardTraffic(opUpdate), clusters...); err != nil {
			return err
		}

		b.row("\tBUILD\t%sTHIS TREE OVER IT (QUARTILES)\t", trialHeadings)
		for _, op := range operations {
			lab.Logf("measuring: %s", op)
			t := standardTraffic(op)
			t.rate = *rate

			var all []contender
			for _, c := range clusters {
				all = append(all, contender{c, t})
			}

			trials, err := r.driveAlternately(ctx, all...)
			if err != nil {
				return err
			}

			for i, name := range names {
				ratio := ""
				if i > 0 {
					_, ratio = speedup(trials[0], trials[i])
				}
				b.row("%s\t%s\t%v%s\t", op, name, medianOf(trials[i]), ratio)
			}
		}

		return nil
	}
}

// install selects the build that the cluster runs. build is the absolute path of a built checkout,
// or a commit, which install then builds.
func (b *bench) install(ctx context.Context, build string) error {
	const script = "deploy/local/cluster.sh"
	if filepath.IsAbs(build) {
		b.Script = filepath.Join(build, script)
		return nil
	}

	b.Script = filepath.Join(b.home, script)
	const steps = `mkdir "$1"; git archive -o "$1/tree.tar" "$2"; cd "$1"; tar -xf tree.tar; make build`
	cmd := exec.CommandContext(ctx, "sh", "-ec", steps, "sh", b.home, build)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	return cmd.Run()
}
