package diagnosis

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"starling/internal/words"
)

// MaxRefusals bounds [Sample].Refusals.
const MaxRefusals = 16

// Refusal counts the Redis commands of one name that a node has recently refused for one reason.
type Refusal struct {
	// Remedy says what would allow the command, in complete sentences.
	Command, Remedy string
	Count           uint64
	// Age is the time since the latest refusal.
	Age time.Duration
}

// checkRefusals reports the refusals of all nodes as one finding, with one step for each remedy.
func (ev *evaluation) checkRefusals() {
	counts := map[string]uint64{}
	commandsByRemedy := map[string][]string{}
	var ages []time.Duration
	for _, n := range ev.reporters {
		for _, r := range n.report.Refusals {
			counts[r.Command] += r.Count
			commandsByRemedy[r.Remedy] = append(commandsByRemedy[r.Remedy], r.Command)
			ages = append(ages, r.Age)
		}
	}

	if len(counts) == 0 {
		return
	}

	var facts []string
	for _, command := range slices.Sorted(maps.Keys(counts)) {
		facts = append(facts, fmt.Sprintf("%s (%d)", command, counts[command]))
	}

	f := ev.addFinding(redisCommandsRefused, "", "Redis commands were refused, most recently %s ago: %s.",
		words.Duration(slices.Min(ages)), strings.Join(facts, ", ")).
		withImpact(
			"Many libraries hide these errors, so an application may serve stale values, miscount or keep locks.",
			"This note clears an hour after the last refusal.")

	for _, remedy := range slices.Sorted(maps.Keys(commandsByRemedy)) {
		commands := slices.Compact(slices.Sorted(slices.Values(commandsByRemedy[remedy])))
		f.withStep(strings.Join(commands, ", ")+": "+remedy, "")
	}
}
