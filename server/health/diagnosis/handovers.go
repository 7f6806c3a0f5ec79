package diagnosis

// This file contains the checks of membership changes that wait for members that are down.

import (
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/gossip/topology"
	"starling/internal/words"
	"starling/ring"
)

// isUp reports whether a member is up. The view may briefly lag behind the map and contain a node
// that was removed. Such a node counts as up, so that it causes no finding.
func (ev *evaluation) isUp(id ring.NodeID) bool { return ev.byID[id] == nil || ev.byID[id].isUp() }

// A blockage is a number of partitions that wait for members that are down.
type blockage struct {
	partitions int
	// down lists those members, sorted by name.
	down []*node
}

func (b blockage) names() string { return words.List(names(b.down, func(*node) bool { return true })) }

// findBlockage collects the partitions for which awaited returns a member that is down.
func (ev *evaluation) findBlockage(awaited func(ring.Placement) []ring.NodeID) (b blockage) {
	isDown := func(id ring.NodeID) bool { return !ev.isUp(id) }
	isAwaited := map[ring.NodeID]bool{}

	for pl := range ev.View.Placements() {
		if ids := awaited(pl); slices.ContainsFunc(ids, isDown) {
			b.partitions++
			for _, id := range ids {
				isAwaited[id] = true
			}
		}
	}

	b.down = slices.DeleteFunc(slices.Clone(ev.nodes), func(n *node) bool { return n.isUp() || !isAwaited[n.ID] })
	return b
}

// isStuck reports whether a partition lacks a quorum only because it is in its final handover.
func (ev *evaluation) isStuck(pl ring.Placement) bool {
	return pl.OwnerMajority().IsMetBy(ev.isUp) && !pl.MajorityWrite().IsMetBy(ev.isUp)
}

// checkHandovers reports the partitions that are stuck in their final handover, and returns their
// number.
func (ev *evaluation) checkHandovers() int {
	stuck := ev.findBlockage(func(pl ring.Placement) []ring.NodeID {
		if ev.isStuck(pl) {
			return pl.Writers()
		}
		return nil
	})
	if stuck.partitions == 0 {
		return 0
	}

	f := ev.addFinding(handoverStuck, "", "The final handover of %d of the %d partitions is stuck, because %s %s down.",
		stuck.partitions, ev.View.Ring().Config().Partitions,
		stuck.names(), words.ChooseForm(len(stuck.down), "is", "are")).
		withImpact("For their keys, writes with sloppy=false and linearizable requests fail, "+
			"and watches and change feeds wait.", ev.failureSummary()).
		withStep("Start "+stuck.names()+". To watch the handover end:", "starling status --watch")

	if command := ev.findRemovalCommand(stuck.down); command != "" {
		f.withStep("If that is not possible, this removal restores the quorum. "+
			"A removed node can return only with an empty data directory:", command)
	}
	return stuck.partitions
}

// findRemovalCommand returns a command that ends all stuck handovers by removing some of the given
// nodes, or "" if it finds no such removal that is safe. It prefers the nodes that are joining or
// leaving anyway.
func (ev *evaluation) findRemovalCommand(down []*node) string {
	var extraVoters []ring.NodeID
	for pl := range ev.View.Placements() {
		if ev.isStuck(pl) {
			extraVoters = append(extraVoters, pl.Writers()[len(pl.Owners):]...)
		}
	}

	for _, isChosen := range []func(*node) bool{
		func(n *node) bool { return n.State != state.Active },
		func(n *node) bool { return slices.Contains(extraVoters, n.ID) },
		func(*node) bool { return true },
	} {
		var ids []ring.NodeID
		command := "starling cluster remove"
		for _, n := range down {
			if isChosen(n) && !n.showsLife {
				ids = append(ids, n.ID)
				command += " " + words.ShellQuote(n.Name)
			}
		}

		if len(ids) > 0 && ev.isRemovalARemedy(ids) {
			return command
		}
	}

	return ""
}

// isRemovalARemedy reports whether removing the given members endangers no acknowledged write, and
// leaves a quorum in every partition that now has a majority of its owners.
func (ev *evaluation) isRemovalARemedy(ids []ring.NodeID) bool {
	after, err := topology.Apply(ev.Map, topology.Change{Remove: ids})
	if err != nil {
		return false
	}

	v, err := after.View()
	if err != nil {
		return false
	}

	for pl := range ev.View.Placements() {
		next := v.Placement(pl.Partition)
		if len(next.Owners) < len(pl.Owners) && !v.Ring().Config().KeepsMajority(len(next.Owners)) {
			return false
		}
		if pl.OwnerMajority().IsMetBy(ev.isUp) && !next.MajorityWrite().IsMetBy(ev.isUp) {
			return false
		}
	}

	return true
}

// describeWaits returns one sentence for each way in which the current moves wait for members that
// are down.
func (ev *evaluation) describeWaits() (waits []string) {
	add := func(reason string, awaited func(ring.Placement) []ring.NodeID) {
		if b := ev.findBlockage(awaited); b.partitions > 0 {
			waits = append(waits, fmt.Sprintf("The move of %s waits for %s, because %s.",
				words.Count(b.partitions, "partition"), b.names(), reason))
		}
	}

	add("a new owner is down and cannot copy its data", func(pl ring.Placement) []ring.NodeID { return pl.Pending })
	add("the old owner is down and cannot release its vote", func(pl ring.Placement) []ring.NodeID {
		if id, ok := pl.Displaced(); ok {
			return append([]ring.NodeID{id}, pl.Outgoing...)
		}
		return pl.Outgoing
	})
	add("too few owners are up to confirm the handover", func(pl ring.Placement) []ring.NodeID {
		if len(pl.Pending) > 0 && !ev.View.BootstrapQuorum(pl).IsMetBy(ev.isUp) ||
			len(pl.Outgoing) > 0 && !ev.View.ReleaseQuorum(pl).IsMetBy(ev.isUp) {
			return pl.Owners
		}
		return nil
	})

	// The view does not show which partitions a leaving node has released, or which hints it holds.
	down := names(ev.nodes, func(n *node) bool { return !n.isUp() })
	for _, n := range ev.nodes {
		switch {
		case n.State != state.Active && !n.isUp():
			waits = append(waits, fmt.Sprintf("%s cannot finish %v while it is down.", n.Name, n.State))
		case n.State == state.Leaving && len(down) > 0:
			waits = append(waits, fmt.Sprintf("%s leaves only after it has compared its data with every owner "+
				"and handed over its hints, but %s %s down.",
				n.Name, words.List(down), words.ChooseForm(len(down), "is", "are")))
		}
	}

	return waits
}
