package diagnosis

// This file contains the checks of zones.

import (
	"maps"
	"slices"

	"starling/internal/words"
	"starling/ring"
)

// nodesByZone groups the nodes by zone. The nodes without a zone are under "".
func (ev *evaluation) nodesByZone() map[string][]*node {
	zones := map[string][]*node{}
	for _, n := range ev.nodes {
		zones[n.Zone] = append(zones[n.Zone], n)
	}
	return zones
}

// checkZonesDown adds one finding for each zone whose nodes are all down or stopped. A zone of one
// node is left to the finding about that node, which has more specific advice.
func (ev *evaluation) checkZonesDown() {
	isStopped := func(n *node) bool { return n.link == Stopped }
	isDown := func(n *node) bool { return n.link == Unresponsive || n.link == Refused || isStopped(n) }

	zones := ev.nodesByZone()
	for _, zone := range slices.Sorted(maps.Keys(zones)) {
		down := names(zones[zone], isDown)
		if zone == "" || len(down) < max(2, len(zones[zone])) {
			continue
		}

		var f *finding
		if len(names(zones[zone], isStopped)) == len(down) {
			f = ev.addFinding(nodeStopped, "zone "+zone, "Zone %s was stopped: %s.", zone, words.List(down)).
				withStep("Restart its nodes before you stop another node. To watch them rejoin:",
					"starling status --watch")
		} else {
			f = ev.addFinding(zoneDown, "zone "+zone, "Zone %s is down: no member reaches %s.", zone, words.List(down)).
				withStep("Check the zone's power and network, and restart its nodes. To watch them rejoin:",
					"starling status --watch")
		}

		f.Nodes = down
		f.withImpact(ev.unlessCritical("Quorum reads and writes continue in the other zones."),
			"Clients of these nodes must use another zone.", ev.hintSummary())

		for _, n := range zones[zone] {
			if !isStopped(n) {
				ev.adviseOnPermanentLoss(f, n)
			}
		}
	}
}

// checkZoneLayout reports the zones without which some partitions would have no quorum. It reports
// nothing if the cluster does not use zones, or is so small that it has another finding.
func (ev *evaluation) checkZoneLayout() {
	cfg := ev.View.Ring().Config()
	zones := ev.nodesByZone()
	if len(zones[""]) == len(ev.nodes) || len(ev.nodes) < cfg.Replicas {
		return
	}

	exposed := ev.countExposedPartitions()
	if len(exposed) == 0 {
		return
	}

	var losses []string
	for _, zone := range slices.Sorted(maps.Keys(exposed)) {
		name := "zone " + zone
		if zone == "" {
			name = "the nodes that have no zone"
		}
		losses = append(losses, percent(exposed[zone], cfg.Partitions)+" of the keys need "+name)
	}

	advice := "Spread the nodes evenly over at least three zones, and let the transfers finish."
	if !cfg.KeepsMajority(cfg.Replicas - 1) {
		advice = "Only a cluster that was created with at least three replicas can do without a zone."
	} else if unzoned := names(ev.nodes, func(n *node) bool { return n.Zone == "" }); len(unzoned) > 0 {
		advice = "Set the zone of " + words.List(unzoned) + ". " + advice
	}

	ev.addFinding(zoneLayoutUnsafe, "", "The cluster would not survive the loss of a zone: %s.", words.List(losses)).
		withImpact("While such a zone is down, strict and linearizable requests for these keys fail.").
		withStep(advice, "")
}

// countExposedPartitions returns, for each zone, the number of partitions that have no majority of
// their owners outside it. Zones without such partitions are omitted.
func (ev *evaluation) countExposedPartitions() map[string]int {
	zoneOf := map[ring.NodeID]string{}
	for _, m := range ev.View.Ring().Members() {
		zoneOf[m.ID] = m.Zone
	}

	exposed := map[string]int{}
	for pl := range ev.View.Placements() {
		if ev.View.IsUnderReplicated(pl.Partition) { // A replica that is being rebuilt is not a fault of the layout.
			pl.Owners = ev.View.Ring().Targets(pl.Partition)
		}

		for i, owner := range pl.Owners {
			isInside := func(id ring.NodeID) bool { return zoneOf[id] == zoneOf[owner] }
			isOutside := func(id ring.NodeID) bool { return !isInside(id) }

			if slices.IndexFunc(pl.Owners, isInside) == i && !pl.OwnerMajority().IsMetBy(isOutside) {
				exposed[zoneOf[owner]]++
			}
		}
	}

	return exposed
}
