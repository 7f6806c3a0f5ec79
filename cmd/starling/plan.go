package main

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"starling/client"
	"starling/internal/words"
)

// maxPartitionsShown is how many partitions a line names.
const maxPartitionsShown = 10

func (a *app) plan(ctx context.Context, p client.Proposal) (*client.Plan, error) {
	return ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.Plan, error) { return c.Plan(ctx, p) })
}

func (a *app) showPlan(ctx context.Context, p client.Proposal) error {
	plan, err := a.plan(ctx, p)
	if err != nil {
		return err
	}
	if a.output == outputJSON {
		return a.printJSON(plan)
	}
	return a.printPlan(plan)
}

func (a *app) printPlan(p *client.Plan) error {
	t := newTable("NODE", "STATE", "BEFORE", "AFTER", "IN", "OUT", "RECEIVES", "SENDS")
	for _, n := range p.Nodes {
		line, state := plain, n.State
		if state == stateRemoved || n.Down {
			line = amber
		}
		if n.Down {
			state += ",down"
		}
		t.add(line, n.Node, state, strconv.Itoa(n.PartitionsBefore), strconv.Itoa(n.PartitionsAfter),
			strconv.Itoa(n.In), strconv.Itoa(n.Out), words.Bytes(n.BytesIn), words.Bytes(n.BytesSent))
	}
	if err := a.printTable(t); err != nil {
		return err
	}
	if err := a.printLine(plain, "%s", movesText(p)); err != nil {
		return err
	}
	survives := plain
	if p.SurvivesAfter.Nodes < p.SurvivesBefore.Nodes || p.SurvivesAfter.Zones < p.SurvivesBefore.Zones {
		survives = amber
	}
	if err := a.printLine(survives, "may fail at once: %s now, %s after", failuresText(p.SurvivesBefore), failuresText(p.SurvivesAfter)); err != nil {
		return err
	}
	warned := amber
	if len(p.LostPartitions) > 0 {
		warned = red
	}
	for _, w := range p.Warnings {
		if err := a.printLine(warned, "warning: %s", w); err != nil {
			return err
		}
	}
	return nil
}

// movesText is one line: what is to be copied, and how long that takes.
func movesText(p *client.Plan) string {
	if p.Replicas == 0 {
		return "nothing is to be copied"
	}
	text := fmt.Sprintf("%s to make, of %s, %s together", words.Count(p.Replicas, "copy"),
		words.Count(p.Partitions, "partition"), words.Bytes(p.Bytes))
	if p.Seconds > 0 {
		text += ", in about " + durationText(p.Seconds)
	}
	if p.BusySeconds > 0 {
		text += ", or " + durationText(p.BusySeconds) + " while clients are served"
	}
	return text
}

// failuresText says how many may fail, whichever they are.
func failuresText(f client.Failures) string {
	if f.Nodes < 0 {
		return "nothing, a partition is without a quorum"
	}
	return words.Count(f.Nodes, "node") + " or " + words.Count(f.Zones, "zone")
}

// verdict has a line for the partitions that a change would lose, and one for
// those that it would put at risk.
func verdict(lost, atRisk []int) []string {
	var lines []string
	if len(lost) > 0 {
		lines = append(lines, "lost, no complete copy is left: "+partitionsText(lost))
	}
	if len(atRisk) > 0 {
		lines = append(lines, "at risk, fewer complete copies than a quorum are left: "+partitionsText(atRisk))
	}
	return lines
}

func partitionsText(partitions []int) string {
	shown := make([]string, 0, maxPartitionsShown)
	for _, p := range partitions[:min(len(partitions), maxPartitionsShown)] {
		shown = append(shown, strconv.Itoa(p))
	}
	text := words.Count(len(partitions), "partition") + " (" + strings.Join(shown, ", ")
	if len(partitions) > maxPartitionsShown {
		text += ", …"
	}
	return text + ")"
}

// durationText is a time as people read it, to the second or, from an hour on,
// to the minute.
func durationText(seconds float64) string {
	return words.Duration(time.Duration(min(max(1, math.Ceil(seconds)), math.MaxInt32)) * time.Second)
}
