package main

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"starling/internal/words"
	"starling/tools/load"
)

// The performance goals for a release: the throughput of a single-machine cluster at quorum
// consistency, as a fraction of the throughput of a bare HTTP echo server.
const (
	defaultPutGoal = 0.07
	defaultGetGoal = 0.16
)

// errGoalMissed is returned, after the results have been printed, if a comparison does not pass.
var errGoalMissed = errors.New("the performance goals were not met")

func newCompareCommand(a *app) *cobra.Command {
	var b benchFlags
	var echo string
	o := load.CompareOptions{}

	cmd := &cobra.Command{
		Use:   "compare --echo URL",
		Short: "Compare a cluster's throughput with a bare echo server",
		Long: `Measure PUT and GET throughput against a cluster and a bare HTTP echo server. Each
round runs four phases of --round-duration: echo PUT, store PUT, echo GET and store
GET. The output shows the store-to-echo ratio for each round and the medians.
Unlike absolute throughput, these ratios are comparable across machines.

Keys are chosen uniformly, and requests are spread over the endpoints regardless of
which nodes own the keys. The exit code is 1 if a median ratio is below its goal or
a measured request failed.`,
		Example: `  starling bench-echo --listen 127.0.0.1:4699 &
  starling bench compare --echo http://127.0.0.1:4699 --endpoint http://127.0.0.1:4710,http://127.0.0.1:4720`,
		Args: exactArgs(),
	}

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := b.validate(); err != nil {
			return err
		}

		switch {
		case echo == "":
			return usagef("--echo is required: specify the URL of a running bench-echo")
		case o.Rounds < 1:
			return usagef("invalid --rounds %d: must be at least 1", o.Rounds)
		case o.RoundDuration <= 0:
			return usagef("invalid --round-duration %v: must be positive", o.RoundDuration)
		}

		target, err := b.target(a)
		if err != nil {
			return err
		}

		bar := a.newProgressBar()
		defer bar.clear()

		o.Store = target
		o.Echo = load.Target{Name: "echo", Endpoints: []string{echo}, Bucket: b.bucket}
		o.Connections = b.connections
		o.Records = b.records
		o.ValueBytes = b.valueBytes
		o.Seed = b.seed
		o.WarmUp = b.warmUp
		o.Progress = bar.show

		c, err := load.Compare(cancelOnSignal(cmd.Context(), func() {}), o)
		if err != nil {
			return err
		}

		bar.clear()
		if err := a.printComparison(&c); err != nil {
			return err
		}
		if !c.Pass {
			return errGoalMissed
		}
		return nil
	}

	f := cmd.Flags()
	f.StringVar(&echo, "echo", "", "`URL` of a running starling bench-echo")
	f.IntVar(&o.Rounds, "rounds", 5, "number of rounds; the result is their median")
	durationVar(f, &o.RoundDuration, "round-duration", 6*time.Second, "duration of each of the four phases of a round")
	f.Float64Var(&o.PutGoal, "put-goal", defaultPutGoal, "minimum median ratio for PUT")
	f.Float64Var(&o.GetGoal, "get-goal", defaultGetGoal, "minimum median ratio for GET")
	b.add(cmd, 500*time.Millisecond)
	return cmd
}

func (a *app) printComparison(c *load.Comparison) error {
	if a.output == outputJSON {
		return a.printJSON(c)
	}

	err := a.printLine(bold, "%s, %s of %s; throughput in ops/s:",
		words.Count(c.Connections, "connection"), words.Count(c.Records, "record"), words.Count(c.ValueBytes, "byte"))
	if err != nil {
		return err
	}

	t := newTable("ROUND", "ECHO PUT", "STORE PUT", "RATIO", "ECHO GET", "STORE GET", "RATIO")
	addRow := func(name string, s style, r load.Round) {
		n := func(f float64) string { return strconv.FormatFloat(f, 'f', 0, 64) }
		t.add(s, name, n(r.EchoPut), n(r.StorePut), fmt.Sprintf("%.3f", r.PutRatio),
			n(r.EchoGet), n(r.StoreGet), fmt.Sprintf("%.3f", r.GetRatio))
	}

	for i, r := range c.Rounds {
		addRow(strconv.Itoa(i+1), plain, r)
	}

	addRow("median", bold, c.Median)
	if err := a.printTable(t); err != nil {
		return err
	}

	if c.Errors > 0 {
		err := a.printLine(red, "%s failed, so the results are unreliable; first error: %s",
			words.Count(c.Errors, "request"), orDash(c.FirstError))
		if err != nil {
			return err
		}
	}

	result, s := "PASS", green
	if !c.Pass {
		result, s = "FAIL", red
	}

	return a.printLine(s, "%s: PUT %.3f (goal %.3f), GET %.3f (goal %.3f)",
		result, c.Median.PutRatio, c.PutGoal, c.Median.GetRatio, c.GetGoal)
}
