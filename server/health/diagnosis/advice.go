package diagnosis

// This file contains the checks that produce findings of severity note.

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"starling/internal/words"
)

// safetySettings lists the settings that weaken the store's guarantees unless they have their safe
// value.
var safetySettings = []struct{ name, safe, impact string }{
	{"durability", "sync", "Acknowledged writes are lost if their owners lose power together."},
	{"hints_enabled", "true", "Writes fail sooner while owners are down."},
	{"antientropy_enabled", "true", "Replicas may stay different, and deleted keys are never purged."},
	{"read_repair_enabled", "true", "Reads do not repair the stale replicas that they find."},
	{"test_clock_offset", "0s", "The clock is deliberately offset."},
	{"test_replica_delay", "0s", "Responses are deliberately delayed."},
}

// setting returns the value of a setting, or "" if the node did not report it.
func (r *Report) setting(name string) string {
	for line := range strings.SplitSeq(r.Settings, "\n") {
		if rest, ok := strings.CutPrefix(line, name); ok && strings.HasPrefix(rest, "=") {
			return rest[1:]
		}
	}
	return ""
}

// groupByValue groups nodes by a value from their reports. It returns one "VALUE at NODES" string
// per value, most common first.
func groupByValue(reporters []*node, value func(*Report) string) (texts []string) {
	nodesByValue := map[string][]string{}
	for _, n := range reporters {
		v := value(n.report)
		if nodesByValue[v] == nil {
			texts = append(texts, v)
		}
		nodesByValue[v] = append(nodesByValue[v], n.Name)
	}

	slices.SortStableFunc(texts, func(a, b string) int { return len(nodesByValue[b]) - len(nodesByValue[a]) })
	for i, v := range texts {
		texts[i] = cmp.Or(v, "unset") + " at " + words.List(nodesByValue[v])
	}
	return texts
}

func (ev *evaluation) checkConfiguration() {
	if have, want := len(ev.nodes), ev.View.Ring().Config().Replicas; have < want {
		ev.addFinding(fewReplicas, "", "With %s, every value has %s instead of %d.",
			words.Count(have, "node"), words.Count(have, "copy"), want).
			withImpact("The cluster tolerates fewer failures than it was configured for.").
			withStep("Add nodes before you store important data.", "")
	}
	if versions := groupByValue(ev.reporters, func(r *Report) string { return r.Version }); len(versions) > 1 {
		ev.addFinding(versionsDiffer, "", "The nodes run different versions: %s.", strings.Join(versions, "; ")).
			withImpact("New features may not work until all nodes have them.").
			withStep("Finish the upgrade one node at a time, and run starling safe-to-stop before each restart.", "")
	}

	ev.checkSettingsMatch(ev.checkUnsafeSettings())
	ev.checkConnectionLimits()

	throttled := slices.DeleteFunc(slices.Clone(ev.reporters), func(n *node) bool {
		return n.report.TransferLimitRemaining <= 0
	})
	if len(throttled) > 0 {
		longest := slices.MaxFunc(throttled, func(a, b *node) int {
			return cmp.Compare(a.report.TransferLimitRemaining, b.report.TransferLimitRemaining)
		})

		limits := groupByValue(throttled, func(r *Report) string {
			if r.TransferLimit == 0 {
				return "paused"
			}
			return "limited to " + words.Bytes(r.TransferLimit) + "/s"
		})

		ev.addFinding(transfersThrottled, "", "Transfers are %s, for another %s.",
			strings.Join(limits, "; "), words.Duration(longest.report.TransferLimitRemaining)).
			withImpact("This determines how long joins, leaves and replacements take.").
			withStep("The limit expires automatically. To remove it now:", "starling cluster throttle default")
	}
}

// checkConnectionLimits reports the nodes that have too few file descriptors for max_connections.
// The nodes share one finding, because they usually share their limits.
func (ev *evaluation) checkConnectionLimits() {
	limited := slices.DeleteFunc(slices.Clone(ev.reporters), func(n *node) bool {
		wanted, _ := strconv.Atoi(n.report.setting("max_connections"))
		return n.report.ConnectionLimit >= wanted || ev.has(n, fileDescriptorsLow)
	})
	if len(limited) == 0 {
		return
	}

	limits := groupByValue(limited, func(r *Report) string {
		return fmt.Sprintf("%d of %s", r.ConnectionLimit, r.setting("max_connections"))
	})

	ev.addFinding(connectionsLimited, "", "File descriptors allow fewer connections than max_connections: %s.",
		strings.Join(limits, "; ")).
		withImpact("Above that limit, a node closes idle client connections or rejects new ones.").
		withStep("Raise the limit of these nodes (ulimit -n, LimitNOFILE), or lower max_connections.", "")
}

// checkUnsafeSettings reports settings that have unsafe values, and returns their names.
func (ev *evaluation) checkUnsafeSettings() (named []string) {
	var facts, impacts, fixes []string
	for _, u := range safetySettings {
		value := func(r *Report) string { return cmp.Or(r.setting(u.name), u.safe) }
		at := slices.DeleteFunc(slices.Clone(ev.reporters), func(n *node) bool {
			return value(n.report) == u.safe
		})
		if len(at) > 0 {
			named, impacts = append(named, u.name), append(impacts, u.impact)
			facts = append(facts, u.name+" is "+strings.Join(groupByValue(at, value), ", "))
			fixes = append(fixes, u.name+" to "+u.safe)
		}
	}

	var inMemory []string
	for _, n := range ev.reporters {
		if n.report.InMemory {
			inMemory = append(inMemory, n.Name)
		}
	}

	if len(inMemory) > 0 {
		facts = append(facts, "data_dir is in memory (tmpfs or ramfs) at "+words.List(inMemory))
		impacts = append(impacts, "A reboot erases a data directory that is in memory.")
		fixes = append(fixes, "data_dir to a directory on a disk")
	}

	if len(facts) > 0 {
		ev.addFinding(unsafeSettings, "", "Not for production: %s.", strings.Join(facts, "; ")).
			withImpact(impacts...).
			withStep(fmt.Sprintf("Unless that is intended, set %s.", words.List(fixes)), "")
	}
	return named
}

func (ev *evaluation) checkSettingsMatch(except []string) {
	differs := func(n *node) bool { return n.report.Settings != ev.reporters[0].report.Settings }
	if !slices.ContainsFunc(ev.reporters, differs) {
		return
	}

	var facts []string
	for line := range strings.Lines(ev.reporters[0].report.Settings) {
		name, _, _ := strings.Cut(line, "=")
		values := groupByValue(ev.reporters, func(r *Report) string { return r.setting(name) })
		if len(values) > 1 && !slices.Contains(except, name) {
			facts = append(facts, name+" is "+strings.Join(values, ", "))
		}
	}

	if len(facts) > 0 {
		ev.addFinding(settingsDiffer, "", "Settings differ: %s.", strings.Join(facts, "; ")).
			withImpact("A request may behave differently depending on which node receives it.").
			withStep("Use the same values on all nodes, unless their hardware differs.", "")
	}
}
