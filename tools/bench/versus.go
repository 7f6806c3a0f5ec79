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
)

// rounds says how long to measure.
type rounds struct {
	count          int
	length, warmUp time.Duration
}

func defineRounds(f *flag.FlagSet, count int) *rounds {
	var r rounds
	f.IntVar(&r.count, "rounds", count, "turns of each kind; the medians are printed")
	f.DurationVar(&r.length, "turn", time.Second, "length of a turn")
	f.DurationVar(&r.warmUp, "warm-up", 30*time.Second, "how long a new cluster is written to first; its memtables and logs start small")
	return &r
}

// ready starts clusters of three nodes that sync every write, and gives them the keys of t.
// They are warmed up in turns, because an idle node gives its log files back.
func (r *rounds) ready(ctx context.Context, t traffic, clusters ...*bench) error {
	t.op = opUpdate
	var all []contender
	for _, b := range clusters {
		if err := b.up(ctx, 3, "STARLING_DURABILITY=sync"); err != nil {
			return err
		}
		if err := b.fill(ctx, t); err != nil {
			return err
		}
		all = append(all, contender{b, t})
	}
	warmUp := rounds{count: max(1, int(r.warmUp/time.Second)), length: time.Second}
	_, err := warmUp.inTurns(ctx, all...)
	return err
}

// contender is a cluster under some traffic.
type contender struct {
	*bench
	traffic
}

// inTurns drives the contenders alternately, and returns the turns of each.
func (r *rounds) inTurns(ctx context.Context, all ...contender) ([][]turn, error) {
	return r.alternate(len(all), func(i int) (turn, error) { return all[i].drive(ctx, all[i].traffic, r.length) })
}

// alternate takes n measurements one after the other, again and again, so that whatever
// else the machine does affects all alike.
func (r *rounds) alternate(n int, measure func(i int) (turn, error)) ([][]turn, error) {
	if r.count < 1 {
		return nil, errors.New("-rounds must be at least 1")
	}
	turns := make([][]turn, n)
	for round := range r.count {
		for k := range n {
			i := (round + k) % n
			t, err := measure(i)
			if err != nil {
				return nil, err
			}
			turns[i] = append(turns[i], t)
		}
	}
	return turns, nil
}

// speedup compares the throughput of turns of the same round. The text has the median and
// the quartiles.
func speedup(of, over []turn) (ratio float64, text string) {
	ratios := make([]float64, len(of))
	for i := range of {
		ratios[i] = of[i].perSecond / over[i].perSecond
	}
	slices.Sort(ratios)
	quarter := len(ratios) / 4
	return median(ratios), fmt.Sprintf("%.2f (%.2f to %.2f)", median(ratios), ratios[quarter], ratios[len(ratios)-1-quarter])
}

// versus measures this tree and other builds in turns.
func versus(b *bench, f *flag.FlagSet) func(context.Context) error {
	others := f.String("with", "HEAD", "commits, or absolute paths of checkouts that are built, separated by commas")
	rate := f.Float64("rate", 0, "requests a second, to compare latencies; 0 is as many as are answered")
	r := defineRounds(f, 15)
	return func(ctx context.Context) error {
		names, clusters := strings.Split("this tree,"+*others, ","), []*bench{b}
		for _, name := range names[1:] {
			other := b.another()
			if err := other.install(ctx, name); err != nil {
				return fmt.Errorf("building %s: %w", name, err)
			}
			clusters = append(clusters, other)
		}
		if err := r.ready(ctx, standard(opUpdate), clusters...); err != nil {
			return err
		}
		b.row("\tBUILD\t%sTHIS TREE OVER IT (QUARTILES)\t", turnHeadings)
		for _, op := range operations {
			lab.Logf("measuring: %s", op)
			t := standard(op)
			t.rate = *rate
			var all []contender
			for _, c := range clusters {
				all = append(all, contender{c, t})
			}
			turns, err := r.inTurns(ctx, all...)
			if err != nil {
				return err
			}
			for i, name := range names {
				ratio := ""
				if i > 0 {
					_, ratio = speedup(turns[0], turns[i])
				}
				b.row("%s\t%s\t%v%s\t", op, name, medianOf(turns[i]), ratio)
			}
		}
		return nil
	}
}

// install makes the cluster run the build of a checkout, or that of a commit, which it builds.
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
