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

// maxPartitionsShown is the maximum number of partition numbers to list on one line.
const maxPartitionsShown = 10

func (a *app) fetchPlan(ctx context.Context, p client.Proposal) (*client.Plan, error) {
	return callNode(ctx, a, func(c *client.Client, ctx context.Context) (*client.Plan, error) { return c.Plan(ctx, p) })
}

func (a *app) showPlan(ctx context.Context, p client.Proposal) error {
	plan, err := a.fetchPlan(ctx, p)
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
		color, state := plain, n.State
		if state == stateRemoved || n.Down {
			color = amber
		}
		if n.Down {
			state += ",down"
		}
		t.add(color, n.Node, state, strconv.Itoa(n.PartitionsBefore), strconv.Itoa(n.PartitionsAfter),
			strconv.Itoa(n.In), strconv.Itoa(n.Out), words.Bytes(n.BytesIn), words.Bytes(n.BytesSent))
	}

	if err := a.printTable(t); err != nil {
		return err
	}
	if err := a.printLine(plain, "%s", formatTransfers(p)); err != nil {
		return err
	}

	toleranceColor := plain
	if p.SurvivesAfter.Nodes < p.SurvivesBefore.Nodes || p.SurvivesAfter.Zones < p.SurvivesBefore.Zones {
		toleranceColor = amber
	}

	err := a.printLine(toleranceColor, "failures tolerated: %s now, %s after the change",
		formatTolerance(p.SurvivesBefore), formatTolerance(p.SurvivesAfter))
	if err != nil {
		return err
	}

	warningColor := amber
	if len(p.LostPartitions) > 0 {
		warningColor = red
	}

	for _, w := range p.Warnings {
		if err := a.printLine(warningColor, "warning: %s", w); err != nil {
			return err
		}
	}

	return nil
}

// formatTransfers returns a one-line summary of the data that a plan transfers and the estimated
// time.
func formatTransfers(p *client.Plan) string {
	if p.Replicas == 0 {
		return "no data needs to be transferred"
	}

	text := fmt.Sprintf("transfers %s of %s, %s in total", words.Count(p.Replicas, "replica"),
		words.Count(p.Partitions, "partition"), words.Bytes(p.Bytes))
	if p.Seconds > 0 {
		text += ", in about " + formatDuration(p.Seconds)
	}
	if p.BusySeconds > 0 {
		text += ", or " + formatDuration(p.BusySeconds) + " under heavy load"
	}

	return text
}

// formatTolerance formats the number of nodes or zones that may fail at once in the worst case.
func formatTolerance(f client.FaultTolerance) string {
	if f.Nodes < 0 {
		return "none (a partition has no quorum)"
	}
	return words.Count(f.Nodes, "node") + " or " + words.Count(f.Zones, "zone")
}

// describeLoss returns one line for the partitions that a change would lose and one for those that
// it would put at risk. It omits the line for an empty list.
func describeLoss(lost, atRisk []int) []string {
	var lines []string
	if len(lost) > 0 {
		lines = append(lines, "would be lost (no complete replica left): "+formatPartitions(lost))
	}
	if len(atRisk) > 0 {
		lines = append(lines,
			"would be at risk (less than a quorum of complete replicas left): "+formatPartitions(atRisk))
	}

	return lines
}

func formatPartitions(partitions []int) string {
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

// formatDuration formats a number of seconds for display, with a precision of one second, or of one
// minute for an hour or more.
func formatDuration(seconds float64) string {
	return words.Duration(time.Duration(min(max(1, math.Ceil(seconds)), math.MaxInt32)) * time.Second)
}
