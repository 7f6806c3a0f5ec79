package diagnosis

// This file has the checks that end in notes.

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"starling/internal/words"
)

// unsafe are the settings that take away something that the store promises.
var unsafe = []struct{ name, safe, impact string }{
	{"durability", "sync", "Acknowledged writes are lost if their owners lose power together."},
	{"hints_enabled", "true", "Writes fail sooner while owners are down."},
	{"antientropy_enabled", "true", "Replicas may stay different, and deleted keys are never purged."},
	{"read_repair_enabled", "true", "Reads do not repair the old copies that they find."},
	{"test_clock_offset", "0s", "The clock is wrong on purpose."},
	{"test_replica_delay", "0s", "Answers are delayed on purpose."},
}

// setting returns the value of a setting; empty if the node does not know it.
func (r *Report) setting(name string) string {
	for line := range strings.SplitSeq(r.Settings, "\n") {
		if rest, ok := strings.CutPrefix(line, name); ok && strings.HasPrefix(rest, "=") {
			return rest[1:]
		}
	}
	return ""
}

// groups says which nodes have which value, as "VALUE at NODES", the most common first.
func groups(reporters []*node, value func(*Report) string) (texts []string) {
	who := map[string][]string{}
	for _, n := range reporters {
		v := value(n.report)
		if who[v] == nil {
			texts = append(texts, v)
		}
		who[v] = append(who[v], n.Name)
	}
	slices.SortStableFunc(texts, func(a, b string) int { return len(who[b]) - len(who[a]) })
	for i, v := range texts {
		texts[i] = cmp.Or(v, "unset") + " at " + words.List(who[v])
	}
	return texts
}

func (j *judge) advice() {
	if have, want := len(j.nodes), j.View.Ring().Config().Replicas; have < want {
		j.find(fewCopies, "", "With %s, every value has %s instead of %d.", words.Count(have, "node"), words.Count(have, "copy"), want).
			means("The cluster survives fewer failures than it was set up for.").
			do("Add nodes before it holds anything that must not be lost.", "")
	}
	if versions := groups(j.reporters, func(r *Report) string { return r.Version }); len(versions) > 1 {
		j.find(versionsDiffer, "", "The nodes run different versions: %s.", strings.Join(versions, "; ")).
			means("New features may not work until all nodes have them.").
			do("Finish the upgrade one node at a time, with starling safe-to-stop before each.", "")
	}
	j.settingsDiffer(j.unsafeSettings())
	for _, n := range j.reporters {
		r := n.report
		if wanted, _ := strconv.Atoi(r.setting("max_connections")); r.ConnectionLimit < wanted && !j.has(n, fileDescriptorsLow) {
			j.find(connectionsLimited, n.Name, "%s has file descriptors for %d client connections, but max_connections is %d.", n.Name, r.ConnectionLimit, wanted).
				means("Beyond that it closes idle connections, or refuses new ones.").
				do("Raise its limit (ulimit -n, LimitNOFILE), or lower max_connections.", "")
		}
	}
	paced := slices.DeleteFunc(slices.Clone(j.reporters), func(n *node) bool { return n.report.PacedFor <= 0 })
	if len(paced) > 0 {
		longest := slices.MaxFunc(paced, func(a, b *node) int { return cmp.Compare(a.report.PacedFor, b.report.PacedFor) })
		paces := groups(paced, func(r *Report) string {
			if r.Pace == 0 {
				return "paused"
			}
			return "limited to " + words.Bytes(r.Pace) + "/s"
		})
		j.find(transfersPaced, "", "Transfers are %s, for another %s.", strings.Join(paces, "; "), words.Duration(longest.report.PacedFor)).
			means("This decides how long joins, leaves and replacements take.").
			do("It ends by itself. To end it now:", "starling cluster pace default")
	}
}

// unsafeSettings returns the names of those that it has found.
func (j *judge) unsafeSettings() (named []string) {
	var facts, impacts, fixes []string
	for _, u := range unsafe {
		value := func(r *Report) string { return cmp.Or(r.setting(u.name), u.safe) }
		if at := slices.DeleteFunc(slices.Clone(j.reporters), func(n *node) bool { return value(n.report) == u.safe }); len(at) > 0 {
			named, impacts = append(named, u.name), append(impacts, u.impact)
			facts = append(facts, u.name+" is "+strings.Join(groups(at, value), ", "))
			fixes = append(fixes, u.name+" to "+u.safe)
		}
	}
	if len(named) > 0 {
		j.find(unsafeSettings, "", "Not for production: %s.", strings.Join(facts, "; ")).
			means(impacts...).
			do(fmt.Sprintf("Unless that is intended, set %s.", words.List(fixes)), "")
	}
	return named
}

func (j *judge) settingsDiffer(except []string) {
	if !slices.ContainsFunc(j.reporters, func(n *node) bool { return n.report.Settings != j.reporters[0].report.Settings }) {
		return
	}
	var facts []string
	for line := range strings.Lines(j.reporters[0].report.Settings) {
		name, _, _ := strings.Cut(line, "=")
		if values := groups(j.reporters, func(r *Report) string { return r.setting(name) }); len(values) > 1 && !slices.Contains(except, name) {
			facts = append(facts, name+" is "+strings.Join(values, ", "))
		}
	}
	if len(facts) > 0 {
		j.find(settingsDiffer, "", "Settings differ: %s.", strings.Join(facts, "; ")).
			means("A request may fare differently depending on the node that gets it.").
			do("Give all nodes the same values, unless their machines differ.", "")
	}
}
