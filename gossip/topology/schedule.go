package topology

import (
	"slices"

	"starling/gossip/state"
	"starling/ring"
	"starling/store/capacity"
)

// A schedule plays through the transfers of a plan, to find out how much space they need on the
// way. It follows the rules under "Running out of space" in package antientropy:
//
//   - Each member copies its partitions in the order of [ring.View.CompareCopyOrder], and waits
//     while the next one does not fit.
//   - The old replicas of a partition are dropped once all of its new replicas are complete.
//
// A copy never takes space from another member, so if the transfers finish in this schedule, they
// finish however fast each member is. Members that are down are assumed to return.
type schedule struct {
	members map[ring.NodeID]*scheduledMember
	// moves lists the partitions that have pending members, in the order in which they are copied.
	moves []*move
}

// A move is the transfer of one partition. Its sizes are measured like Facts.Bytes.
type move struct {
	// receivers lists the members that have yet to copy the partition.
	receivers []*scheduledMember
	size      int64
	// held has the bytes that the receivers already hold, and old has the sizes of the replicas
	// that are dropped afterwards.
	held, old map[*scheduledMember]int64
}

// A scheduledMember is the state of one member in a schedule.
type scheduledMember struct {
	// space is nil if the member departs or has not reported its disk. Everything fits then.
	space *capacity.Space
	ratio float64 // see planner.storageRatio
	// queue lists the moves that the member has yet to copy.
	queue []*move
	// growth is the change in the size of the member's replicas so far, and final is the change at
	// the end. peak is the highest growth that a copy has caused, and at least final.
	growth, final, peak int64
}

func (p *planner) newSchedule() *schedule {
	s := &schedule{members: map[ring.NodeID]*scheduledMember{}}
	ratio := p.storageRatio()
	for id, e := range p.entries {
		s.members[id] = &scheduledMember{ratio: ratio}
		if d, ok := p.facts.Disks[id]; ok && d.IsKnown() && e.State < state.Leaving {
			s.members[id].space = &d.Space
		}
	}

	partitions := make([]int, p.config().Partitions)
	for part := range partitions {
		partitions[part] = part
	}
	slices.SortFunc(partitions, func(a, b int) int { return p.viewAfter.CompareCopyOrder(a, b, p.isAlive) })

	for _, part := range partitions {
		s.add(p.newMove(part, s.members))
	}
	for _, m := range s.members {
		m.peak = m.final
	}
	return s
}

// newMove returns the move of a partition, which may have no receivers.
func (p *planner) newMove(part int, members map[ring.NodeID]*scheduledMember) *move {
	pl, targets := p.viewAfter.Placement(part), p.viewAfter.Ring().Targets(part)
	mv := &move{size: p.bytes(part), held: map[*scheduledMember]int64{}, old: map[*scheduledMember]int64{}}

	for id, d := range p.facts.Disks {
		if m := members[id]; m != nil && d.Partial[part] > 0 && !pl.IsReplica(id) {
			mv.old[m] = d.Partial[part]
		}
	}

	for _, id := range pl.Replicas() {
		switch m := members[id]; {
		case slices.Contains(pl.Pending, id):
			mv.receivers = append(mv.receivers, m)
			mv.held[m] = p.facts.Disks[id].Partial[part]
		case !slices.Contains(targets, id):
			mv.old[m] = mv.size
		}
	}
	return mv
}

// add appends a move to the schedule.
func (s *schedule) add(mv *move) {
	for m, bytes := range mv.old {
		m.final -= bytes
	}
	if len(mv.receivers) == 0 {
		mv.dropOldReplicas()
		return
	}

	s.moves = append(s.moves, mv)
	for _, m := range mv.receivers {
		m.queue = append(m.queue, mv)
		m.final += mv.size - mv.held[m]
	}
}

// run finishes the moves one after another. If a receiver lacks space, the other members copy ahead
// to relieve it. If that is not enough, the receiver exceeds its space, which its peak then shows.
func (s *schedule) run() {
	for _, mv := range s.moves {
		for len(mv.receivers) > 0 {
			m := mv.receivers[0]
			if m.canCopyNext() || !s.copyAhead() {
				m.copyNext()
			}
		}
	}
}

// copyAhead lets each member that has the space copy its next partition. It reports whether there
// was such a member.
func (s *schedule) copyAhead() bool {
	// Choose the members first, so that the result does not depend on the order of the map.
	var ready []*scheduledMember
	for _, m := range s.members {
		if len(m.queue) > 0 && m.canCopyNext() {
			ready = append(ready, m)
		}
	}

	var copied []*move
	for _, m := range ready {
		copied = append(copied, m.receiveNext())
	}
	for _, mv := range copied {
		mv.dropOldReplicas()
	}
	return len(ready) > 0
}

// canCopyNext reports whether the member's next partition fits on its disk, or in the space that
// the member is already known to need.
func (m *scheduledMember) canCopyNext() bool {
	mv := m.queue[0]
	growth := m.growth + mv.size - mv.held[m]
	return !m.needsRoomFor(mv) || growth <= m.peak || m.grownBy(growth).RoomForPlans() >= 0
}

// needsRoomFor reports whether the member can receive a partition only if it has room for it.
func (m *scheduledMember) needsRoomFor(mv *move) bool {
	if m.space == nil {
		return false
	}
	return !capacity.IsNearlyCopied(mv.held[m], mv.size) || m.grownBy(m.growth).IsNearlyFull()
}

// copyNext copies the member's next partition, and finishes the move if no other receiver remains.
func (m *scheduledMember) copyNext() { m.receiveNext().dropOldReplicas() }

// receiveNext copies the member's next partition, and returns its move.
func (m *scheduledMember) receiveNext() *move {
	mv := m.queue[0]
	m.queue = m.queue[1:]
	mv.receivers = slices.DeleteFunc(mv.receivers, func(other *scheduledMember) bool { return other == m })

	growth := m.growth + mv.size - mv.held[m]
	if m.needsRoomFor(mv) {
		m.peak = max(m.peak, growth)
	}

	m.growth = growth
	return mv
}

// grownBy returns the member's space after its replicas have grown by the given bytes.
func (m *scheduledMember) grownBy(bytes int64) capacity.Space {
	return m.space.Grow(int64(float64(bytes) * m.ratio))
}

// dropOldReplicas frees the space of the old replicas, once, if no receiver remains.
func (mv *move) dropOldReplicas() {
	if len(mv.receivers) > 0 {
		return
	}

	for m, bytes := range mv.old {
		m.growth -= bytes
	}
	mv.old = nil
}
