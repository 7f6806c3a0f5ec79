package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"github.com/spf13/cobra"

	"starling/internal/words"
	"starling/tools/lab/chaos"
)

// newLabCommand groups the commands that break a cluster on purpose.
func newLabCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab",
		Short: "Break a cluster on this machine, and see what happens",
		Long: `The lab runs real nodes on loopback, and kills, pauses and partitions them. It
needs bash, but no privileges. It always starts a cluster of its own, and cannot
touch any other. Ctrl-C leaves no process and no data behind.`,
		Example: "  starling lab tour\n  starling lab chaos --duration 10m",
	}
	cmd.AddCommand(newTourCommand(a), newChaosCommand(a), newCheckCommand(a))
	return cmd
}

func newChaosCommand(a *app) *cobra.Command {
	var o chaos.Options
	var dir string
	cmd := &cobra.Command{
		Use:   "chaos",
		Short: "Strike a busy cluster with random faults, and check every answer",
		Long: `Start a cluster, keep twelve clients busy with it, and strike every few seconds:

  kill    SIGKILL one or two nodes, and start them again
  pause   SIGSTOP a node
  cut     split the cluster, cut one link, or cut all links into a node
  slow    delay a node's links, or drop some of their packets
  disk    have a disk report that it is full, or sync slowly
  clock   make a clock jump ahead or back

Calls may fail meanwhile, but no answer may be wrong. In the end the cluster must
heal, and the whole history is checked. A violation is printed with the calls that
show it, and the exit code is 1. The history and the nodes' logs are kept.

Ctrl-C judges the calls so far, also with exit code 1. They are kept only if they
show a violation, or if the faults were already over.`,
		Example: "  starling lab chaos\n  starling lab chaos --duration 10m --faults kill,pause,cut,slow,disk,clock",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Seed = cmp.Or(o.Seed, 1+rand.Uint64N(1e6))
			s, err := chaos.Plan(o)
			if err != nil {
				return usageError{err}
			}
			ctx := endAtSignal(cmd.Context(), func() {})
			dir = cmp.Or(dir, fmt.Sprint(time.Now().Format("chaos-20060102-150405-"), os.Getpid()))
			// Find out now, not in ten minutes, if the history cannot be kept.
			if err := os.Mkdir(dir, 0o755); err != nil {
				return usagef("%v: name a new directory with --keep", err)
			}
			if err := os.Remove(dir); err != nil {
				return err
			}
			timeline := a.out
			if a.output == outputJSON {
				timeline = a.err
			}
			report, err := chaos.Run(ctx, s, timeline)
			if report == nil {
				return cmp.Or(context.Cause(ctx), err)
			}
			v := report.Judge()
			if ctx.Err() != nil && time.Since(report.Began) < o.Duration && (len(v.Violations) == 0 || v.Writes == 0) {
				fmt.Fprintln(timeline) // nothing is worth keeping
			} else if unsaved := report.Save(dir); unsaved != nil {
				err = errors.Join(err, unsaved)
			} else {
				fmt.Fprintf(timeline, "\nThe history and the logs are kept. To check again: starling lab check %s\n\n", words.Shell(dir))
			}
			return errors.Join(err, a.printVerdict(v))
		},
	}
	f := cmd.Flags()
	f.DurationVar(&o.Duration, "duration", time.Minute, "how long clients work and faults strike")
	f.StringSliceVar(&o.Faults, "faults", chaos.Faults(), "the faults to make, comma-separated")
	f.IntVar(&o.Nodes, "nodes", 5, "number of nodes, 3 to 9")
	f.IntVar(&o.Rate, "rate", 100, "calls a second at most, 1 to 1000")
	f.Uint64Var(&o.Seed, "seed", 0, "repeat the faults of an earlier run (default random)")
	f.StringVar(&dir, "keep", "", "new `directory` for the history and the logs (default chaos-DATE-TIME-PID)")
	complete(cmd, "faults", chaos.Faults()...)
	return cmd
}

func newCheckCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:     "check DIR",
		Short:   "Check the history that a run of chaos has kept",
		Example: "  starling lab check chaos-20270102-150405-4711",
		Args:    exactly("DIR"),
		RunE: func(_ *cobra.Command, args []string) error {
			report, err := chaos.Load(args[0])
			if err != nil {
				return err
			}
			return a.printVerdict(report.Judge())
		},
	}
}

func (a *app) printVerdict(v chaos.Verdict) (err error) {
	if a.output == outputJSON {
		err = a.printJSON(v)
	} else {
		_, err = fmt.Fprintln(a.out, v)
	}
	switch {
	case len(v.Violations) > 0:
		return errors.New("the cluster broke a promise")
	case v.Unread > 0:
		return errors.New("the run is incomplete")
	}
	return err
}
