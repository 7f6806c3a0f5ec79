package ring

import (
	"cmp"
	"slices"

	"starling/internal/invariant"
)

// HandoverLimit returns the number of partitions that the learners of a cluster together keep in
// their final handover: 1% of the partitions, but at least one. Each learner may begin one handover
// without knowing of the others, so more learners than this can exceed it.
func (c Config) HandoverLimit() int { return max(1, c.Partitions/100) }

// NextHandovers returns the partitions that node id should have announced, in ascending order. The
// node must withdraw all its other announcements. The result affects only availability: the quorums
// overlap whatever a node announces. See "Learners" in the package documentation.
//
// copied lists the partitions that the node has copied as a learner, in the order in which it
// prefers them, and empty lists those that had no keys. finished lists the partitions that it has
// marked in sync, and whose handover may not have ended. isUp must return false only for the nodes
// that are known to be down.
func (v *View) NextHandovers(id NodeID, copied, empty, finished []int, isUp func(NodeID) bool) (next []int) {
	// A partition that awaits an administrator after lost logs serves no reads, and cannot be
	// copied. The announcement keeps its writes from depending on a single disk in the meantime.
	next = v.partitions(func(pl *Placement) bool { return v.mustBootstrap(id, pl) && v.BootstrapQuorum(*pl).InDoubt })

	room := v.handoverRoom(id, finished, isUp)
	for _, p := range copied {
		_, mustWait := v.predecessor(id, p)

		switch pl := &v.placements[p]; {
		case mustWait, pl.IsHandoverDeferred(isUp), !v.canFinishHandover(id, pl, isUp):
		case !pl.IsLearner(id):
			next = append(next, p)
		case v.isHandoverAdvancing(pl, isUp):
			// A second handover would raise the partition's quorum again.
		case pl.isUnderReplicated:
			// The node's vote is either waived, or is needed after the handover too, so the limit
			// does not apply.
			next = append(next, p)
		case v.ring.cfg.HandoverLimit() > 1 && slices.Contains(empty, p):
			// The snapshot had no keys, so a fault would affect only keys created since then. A new
			// cluster would otherwise need hundreds of map changes to form. A ring of fewer than
			// 200 partitions forms quickly without this exemption.
			next = append(next, p)
		case room > 0:
			room--
			next = append(next, p)
		}
	}

	slices.Sort(next)
	return next
}

// handoverRoom returns the number of further handovers that node id may begin. Learners announce
// without consulting each other, so each keeps to an equal share of the limit.
func (v *View) handoverRoom(id NodeID, finished []int, isUp func(NodeID) bool) int {
	all, own := 0, 0
	receivers := map[NodeID]bool{id: true}

	for p := range v.placements {
		pl := &v.placements[p]
		if pl.isUnderReplicated {
			continue
		}

		for _, pending := range pl.Pending {
			if !receivers[pending] && isUp(pending) {
				receivers[pending] = true
			}
		}

		if v.isHandoverAdvancing(pl, isUp) {
			all++
			if v.IsBootstrapping(id, p) || slices.Contains(finished, p) {
				own++
			}
		}
	}

	limit := v.ring.cfg.HandoverLimit()
	return min(limit-all, max(1, limit/len(receivers))-own)
}

// canFinishHandover reports whether the nodes that are up can confirm id as the next owner.
func (v *View) canFinishHandover(id NodeID, pl *Placement, isUp func(NodeID) bool) bool {
	q := v.BootstrapQuorum(*pl)
	if !v.CanMarkInSync(id, pl.Partition) || q.InDoubt || q.Owners > 0 && !q.IsMetBy(isUp) {
		return false
	}
	return !slices.ContainsFunc(pl.Competitors(id), func(other NodeID) bool { return !isUp(other) })
}

// isHandoverAdvancing reports whether a partition is in a final handover that does not only wait
// for nodes that are down.
func (v *View) isHandoverAdvancing(pl *Placement, isUp func(NodeID) bool) bool {
	isFinishing := func(id NodeID) bool { return !pl.IsLearner(id) && isUp(id) }

	return slices.ContainsFunc(pl.Pending, isFinishing) ||
		slices.ContainsFunc(pl.Outgoing, isUp) && v.ReleaseQuorum(*pl).IsMetBy(isUp)
}

// predecessor returns another target that must become an owner of partition p before id does. When
// changes overlap, the next owner to be displaced may be the only one in its zone. The target that
// keeps the owners in as many zones goes first.
func (v *View) predecessor(id NodeID, p int) (NodeID, bool) {
	pl := &v.placements[p]
	displaced, ok := pl.Displaced()
	if !ok {
		return NodeID{}, false
	}

	addsZone := func(candidate NodeID) bool {
		sharesZone := func(owner NodeID) bool { return owner != displaced && v.ZoneOf(owner) == v.ZoneOf(candidate) }
		return !slices.ContainsFunc(pl.Owners, sharesZone)
	}
	if addsZone(id) || !addsZone(displaced) {
		return NodeID{}, false
	}

	for _, other := range pl.Pending {
		if addsZone(other) && v.mustBootstrap(other, pl) {
			invariant.Rare("ring: a learner waits for a target in another zone")
			return other, true
		}
	}
	return NodeID{}, false
}

// AwaitsDownMember reports whether learner id must postpone the handover of partition p until a
// member returns or is removed. That member is the displaced owner, or a learner that goes first.
func (v *View) AwaitsDownMember(id NodeID, p int, isUp func(NodeID) bool) bool {
	first, mustWait := v.predecessor(id, p)
	return mustWait && !isUp(first) || v.placements[p].IsHandoverDeferred(isUp)
}

// Displaced returns the owner that becomes outgoing when the next pending target is in sync. It
// returns false if no node is pending, or if the partition has room for another owner.
func (p Placement) Displaced() (NodeID, bool) {
	if len(p.Pending) == 0 || p.isUnderReplicated {
		return NodeID{}, false
	}
	return p.Owners[len(p.Owners)-1], true
}

// IsHandoverDeferred reports whether the partition's learners must stay learners, because the owner
// that they would displace is down. That owner could not end the handover, so strict writes would
// depend on the new node for the rest of the outage.
func (p Placement) IsHandoverDeferred(isUp func(NodeID) bool) bool {
	id, ok := p.Displaced()
	return ok && !isUp(id)
}

// Competitors returns the other pending nodes that must agree before id becomes an owner. They
// matter only in an under-replicated partition, where each new owner enlarges the quorums.
func (p Placement) Competitors(id NodeID) []NodeID {
	if !p.isUnderReplicated {
		return nil
	}

	isExempt := func(other NodeID) bool { return other == id || p.IsLearner(other) }
	return slices.DeleteFunc(slices.Clone(p.Pending), isExempt)
}

// CompareCopyOrder orders partitions as their learners should copy them: those with the fewest
// owners that are up come first, and then those with the lowest numbers.
//
// All learners use the same order, because an old replica is dropped only when every learner of its
// partition has finished. They could otherwise fill their disks with partitions that wait for each
// other.
func (v *View) CompareCopyOrder(a, b int, isUp func(NodeID) bool) int {
	countOwnersUp := func(p int) (n int) {
		for _, id := range v.placements[p].Owners {
			if isUp(id) {
				n++
			}
		}
		return n
	}

	return cmp.Or(countOwnersUp(a)-countOwnersUp(b), a-b)
}
