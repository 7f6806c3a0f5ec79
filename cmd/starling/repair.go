package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/sleep"
	"starling/internal/words"
)

// newRepairCommand is about comparing replicas now.
func newRepairCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "repair",
		Short: "Compare replicas and make them equal now",
	}
	cmd.AddCommand(newRepairStartCommand(a), newRepairStatusCommand(a))
	return cmd
}

func newRepairStartCommand(a *app) *cobra.Command {
	var bucket, node string
	var partition int
	var wait bool
	cmd := &cobra.Command{
		Use:   "start",
		Short: "Have the members compare their replicas now",
		Long: `Have every member compare its replicas with those of the other owners now, and
ship what one of them lacks. Replicas are compared unaided all the time; this
does not wait for their turn. A node repairs one thing at a time: while it is at
an earlier repair it refuses, and the exit code is 5.

--partition, --bucket and --node narrow down which pairs of owners are meant.
The keys of a bucket are in all partitions, so that all are compared.

With --wait the command ends when all of them have been compared, or after
--timeout where that is given; the repair goes on without it. The exit code is
then 1 where a member could not be asked or compared with.`,
		Example: `  starling repair start
  starling repair start --wait
  starling repair start --node n3 --wait --timeout 5m
  starling repair start --partition 417 -o json`,
		Args: exactly(),
	}
	f := cmd.Flags()
	f.StringVar(&bucket, "bucket", "", "only what concerns this `bucket`")
	f.IntVar(&partition, "partition", 0, "only this partition, by its `number` (0 is the first)")
	f.StringVar(&node, "node", "", "only pairs that this `node` is one of")
	f.BoolVar(&wait, "wait", false, "wait until all has been compared")
	a.completeMembers(cmd, "node")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		o := client.RepairOptions{Bucket: bucket, Node: node}
		if f.Changed("partition") {
			if partition < 0 {
				return usagef("--partition %d: 0 or more is allowed", partition)
			}
			o.Partition = &partition
		}
		for name, value := range map[string]string{"bucket": bucket, "node": node} {
			if f.Changed(name) && value == "" {
				return usagef("--%s is empty: leave it out for all", name)
			}
		}
		return a.startRepair(cmd.Context(), &o, wait)
	}
	return cmd
}

func newRepairStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show how far the last repair of every member is",
		Long: `Show one line for each member: whether the repair that was last asked of it
runs (incomplete: it has given pairs up), when it began, how many pairs of owners
it has compared, the objects that it shipped, and the members that it could not
reach. Of two owners one compares, so that each pair is counted once. A node
forgets its repairs when it restarts.`,
		Example: `  starling repair status
  starling repair status -o json | jq .running`,
		Args: exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := ask(cmd.Context(), a, (*client.Client).RepairStatus)
			if err != nil {
				return err
			}
			a.noteSilent(r.Unreachable)
			return a.printRepair(r)
		},
	}
}

func (a *app) noteSilent(names []string) {
	for _, name := range names {
		a.note("%s did not answer and was passed over", name)
	}
}

func (a *app) startRepair(ctx context.Context, o *client.RepairOptions, wait bool) error {
	r, err := ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.RepairStatus, error) { return c.Repair(ctx, o) })
	if err != nil {
		return err
	}
	a.noteSilent(r.Unreachable)
	if !wait {
		return a.printRepair(r)
	}
	r, failed := a.awaitRepair(ctx, r, repairPoll)
	return errors.Join(a.printRepair(r), failed)
}

const (
	// repairPoll is the pause between two looks at a repair.
	repairPoll = 500 * time.Millisecond
	// maxSilentPolls is how often in a row a member may leave the question
	// unanswered before it is not waited for any more.
	maxSilentPolls = 20
)

// awaitRepair looks until the repair that began is over, and answers what was
// seen last.
func (a *app) awaitRepair(ctx context.Context, begun *client.RepairStatus, pause time.Duration) (*client.RepairStatus, error) {
	w, last := watchRepair(begun), begun
	progress := func() (string, bool) { return repairLine(w.count()), w.over() }
	err := a.pollWithBar(ctx, pause, progress, func(ctx context.Context, c *client.Client) {
		r, err := c.RepairStatus(ctx)
		if err != nil { // as if no member had answered
			w.see(&client.RepairStatus{}, message(err))
			return
		}
		last = r
		w.see(r, "it did not answer")
	})
	if err != nil {
		return last, fmt.Errorf("the repair goes on, it was not waited for: %w", err)
	}
	return last, w.verdict()
}

// pollWithBar calls poll after every pause and draws the line that progress returns, until progress
// reports that the work is over. It returns an error after a signal or --timeout.
func (a *app) pollWithBar(ctx context.Context, pause time.Duration, progress func() (line string, over bool), poll func(context.Context, *client.Client)) error {
	c, err := a.dial(client.Options{Attempts: len(a.endpoints())}) // the next poll is a retry anyway
	if err != nil {
		return err
	}
	defer c.Close()
	ctx = endAtSignal(ctx, func() {})
	if a.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.timeout)
		defer cancel()
	}
	bar := a.newBar()
	defer bar.clear()
	for line, over := progress(); !over; line, over = progress() {
		bar.draw(line)
		if sleep.For(ctx, pause) != nil {
			// The cause is not wrapped, because its exit code would blame the cluster.
			return errors.New(context.Cause(ctx).Error())
		}
		poll(ctx, c)
	}
	return nil
}

func repairLine(c client.RepairCount) string {
	share := 1.0
	if c.PairsTotal > 0 {
		share = float64(c.PairsDone) / float64(c.PairsTotal)
	}
	return fmt.Sprintf("%s: %d of %s, %s shipped", gauge("repairing", share),
		c.PairsDone, words.Count(c.PairsTotal, "pair"), words.Count(c.KeysShipped, "key"))
}

// repairWatch follows the repairs that members began together.
type repairWatch struct {
	runs []repairRun
	// silent are the members that did not begin.
	silent []string
}

type repairRun struct {
	last client.MemberRepair
	// unanswered counts the polls in a row that it left unanswered; lost is
	// why it is not followed any more.
	unanswered int
	lost       string
}

func watchRepair(begun *client.RepairStatus) *repairWatch {
	w := &repairWatch{silent: begun.Unreachable}
	for _, m := range begun.Members {
		w.runs = append(w.runs, repairRun{last: m})
	}
	return w
}

// see takes in an answer; silence is why a member is not in it.
func (w *repairWatch) see(doc *client.RepairStatus, silence string) {
	for i := range w.runs {
		r := &w.runs[i]
		if r.lost != "" || !r.last.Running {
			continue
		}
		at := slices.IndexFunc(doc.Members, func(m client.MemberRepair) bool { return m.Node == r.last.Node })
		switch {
		case at < 0:
			if r.unanswered++; r.unanswered >= maxSilentPolls {
				r.lost = silence
			}
		case doc.Members[at].ID != r.last.ID:
			r.lost = "it restarted or began another repair"
		default:
			r.last, r.unanswered = doc.Members[at], 0
		}
	}
}

// over: no repair that is followed still runs.
func (w *repairWatch) over() bool {
	return !slices.ContainsFunc(w.runs, func(r repairRun) bool { return r.last.Running && r.lost == "" })
}

// count sums up how far the repairs are.
func (w *repairWatch) count() (sum client.RepairCount) {
	for i := range w.runs {
		m := &w.runs[i].last
		sum.PairsDone += m.PairsDone
		sum.PairsTotal += m.PairsTotal
		sum.KeysShipped += m.KeysShipped
		sum.BytesShipped += m.BytesShipped
	}
	return sum
}

// verdict is an error where something was not compared.
func (w *repairWatch) verdict() error {
	var failed []string
	for _, name := range w.silent {
		failed = append(failed, name+" did not begin")
	}
	for i := range w.runs {
		r := &w.runs[i]
		switch {
		case r.lost != "":
			failed = append(failed, r.last.Node+": "+r.lost)
		case len(r.last.Unreachable) > 0:
			failed = append(failed, r.last.Node+" could not reach "+strings.Join(r.last.Unreachable, ", "))
		case r.last.PairsDone < r.last.PairsTotal:
			failed = append(failed, fmt.Sprintf("%s gave up %d pairs", r.last.Node, r.last.PairsTotal-r.last.PairsDone))
		}
	}
	if failed == nil {
		return nil
	}
	return fmt.Errorf("not all was compared: %s", strings.Join(failed, "; "))
}

func (a *app) printRepair(r *client.RepairStatus) error {
	if a.output == outputJSON {
		return a.printJSON(r)
	}
	t := newTable("NODE", "STATE", "BEGAN", "PAIRS", "KEYS", "BYTES", "UNREACHABLE")
	for _, m := range r.Members {
		line, state := plain, "done"
		switch {
		case m.Running:
			state = "running"
		case m.ID == 0:
			state = "none"
		case m.PairsDone < m.PairsTotal:
			state = "incomplete"
		}
		if len(m.Unreachable) > 0 || state == "incomplete" {
			line = amber
		}
		t.add(line, m.Node, state, dash(formatTime(m.Started.Time)), fmt.Sprintf("%d/%d", m.PairsDone, m.PairsTotal),
			strconv.FormatUint(m.KeysShipped, 10), strconv.FormatUint(m.BytesShipped, 10), dash(strings.Join(m.Unreachable, ",")))
	}
	if err := a.printTable(t); err != nil {
		return err
	}
	state := "not running"
	if r.Running {
		state = "running"
	}
	return a.printLine(plain, "%s: %d of %s compared, %s of %s shipped", state, r.PairsDone,
		words.Count(r.PairsTotal, "pair"), words.Count(r.KeysShipped, "key"), words.Count(r.BytesShipped, "byte"))
}
