package topology

import (
	"fmt"
	"maps"
	"slices"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
)

// SafeToStop reports whether the given members can be stopped together for a while. This is safe if
// their partitions keep a quorum among the remaining members, the remaining members do not need
// their hints, and no running transfer depends on them. ids must not have duplicates.
func SafeToStop(m state.Map, ids []ring.NodeID, f Facts) Safety {
	v, err := m.View()
	if err != nil {
		return unsafeResult(KindUnknown, 0, fmt.Sprintf("Cannot compute the ring: %v.", err))
	}

	s := stopCheck{m: m, v: v, f: f, stopping: map[ring.NodeID]bool{}, remaining: map[ring.NodeID]bool{}}
	for _, r := range currentMembers(m) {
		s.remaining[r.ID] = f.alive(r.ID) && !slices.Contains(f.Impaired, r.ID) && !slices.Contains(ids, r.ID)
	}

	var reasons []Reason
	for _, id := range ids {
		switch r, ok := m.Member(id); {
		case !ok:
			return unsafeResult(KindUnknown, 0, fmt.Sprintf("No member has the ID %v.", id))
		case r.State == state.Removed:
			detail := displayName(r) + " has been removed and no longer serves any partition."
			reasons = append(reasons, Reason{KindDown, 0, detail})
		case !f.alive(id):
			reasons = append(reasons, s.alreadyDownReason(r))
		default:
			s.stopping[id] = true
			reasons = slices.Concat(reasons, s.hintReasons(r), s.transferReasons(r))
		}
	}

	reasons = append(s.quorumReasons(), reasons...)
	isObstacle := func(r Reason) bool { return r.Kind != KindDown }
	return Safety{Safe: !slices.ContainsFunc(reasons, isObstacle), Reasons: reasons}
}

func unsafeResult(kind string, partitions int, detail string) Safety {
	return Safety{Reasons: []Reason{{kind, partitions, detail}}}
}

// stopCheck evaluates whether a set of members can be stopped.
type stopCheck struct {
	m state.Map
	v *ring.View
	f Facts
	// stopping holds the members of the set that are up. remaining has an entry for every current
	// member, which is true if a quorum can rely on the member after the stop.
	stopping, remaining map[ring.NodeID]bool
}

func (s *stopCheck) isStopping(id ring.NodeID) bool { return s.stopping[id] }
func (s *stopCheck) remains(id ring.NodeID) bool    { return s.remaining[id] }

// alreadyDownReason returns the note for a member that is already down. If the member may be
// serving clients on the other side of a network partition, the result is unknown instead.
func (s *stopCheck) alreadyDownReason(r state.Member) Reason {
	noQuorum := 0
	for pl := range s.v.Placements() {
		if pl.IsWriter(r.ID) && !pl.MajorityWrite().IsMetBy(s.f.alive) {
			noQuorum++
		}
	}

	if noQuorum > 0 && slices.Contains(s.f.MayBeRunning, r.ID) {
		detail := displayName(r) + " does not respond, but may be running, and partitions have no quorum without it."
		return Reason{KindUnknown, noQuorum, detail}
	}

	detail := displayName(r) + " is down already: stopping it changes nothing."
	if noQuorum > 0 {
		detail += fmt.Sprintf(" %s that it serves currently %s no quorum.",
			words.Count(noQuorum, "partition"), words.ChooseForm(noQuorum, "has", "have"))
	}
	return Reason{KindDown, noQuorum, detail}
}

// quorumReasons returns a reason if the stop would leave any partition without a quorum.
func (s *stopCheck) quorumReasons() []Reason {
	if len(currentMembers(s.m)) == 1 && len(s.stopping) == 1 {
		detail := s.sortedNames(s.stopping)[0] + " is the only member: without it nothing can be read or written."
		return []Reason{{KindQuorum, s.v.Ring().Config().Partitions, detail}}
	}

	var total, affected, alreadyDegraded, noOtherOwner int
	missing := map[ring.NodeID]bool{}
	for pl := range s.v.Placements() {
		if !slices.ContainsFunc(pl.Writers(), s.isStopping) {
			continue
		}

		total++
		if pl.MajorityWrite().IsMetBy(s.remains) {
			continue
		}

		affected++
		if !pl.MajorityWrite().IsMetBy(s.f.alive) {
			alreadyDegraded++
		}
		if !slices.ContainsFunc(pl.Owners, func(id ring.NodeID) bool { return !s.isStopping(id) && s.f.alive(id) }) {
			noOtherOwner++
		}

		for _, id := range pl.Writers() {
			if !s.remains(id) && !s.isStopping(id) {
				missing[id] = true
			}
		}
	}

	if affected == 0 {
		return nil
	}
	return []Reason{{KindQuorum, affected, s.quorumDetail(total, affected, alreadyDegraded, noOtherOwner, missing)}}
}

func (s *stopCheck) quorumDetail(
	total, affected, alreadyDegraded, noOtherOwner int, missing map[ring.NodeID]bool,
) string {
	detail := fmt.Sprintf("%d of the %s that need %s could not be read and written at quorum without %s",
		affected, words.Count(total, "partition"), words.List(s.sortedNames(s.stopping)),
		words.ChooseForm(len(s.stopping), "it", "them"))

	switch replicas := s.replicaCount(); {
	case slices.ContainsFunc(s.f.Impaired, func(id ring.NodeID) bool { return missing[id] }):
		detail += fmt.Sprintf(", since %s cannot be relied on", words.List(s.sortedNames(missing)))
	case len(missing) > 0:
		detail += fmt.Sprintf(", since %s down", listWithIs(s.sortedNames(missing)))
	case replicas == 1:
		detail += ", since each has 1 replica"
	case replicas == 2:
		detail += ", since each has 2 replicas and a majority requires both"
	}

	if alreadyDegraded > 0 {
		detail += fmt.Sprintf("; %d already %s no quorum",
			alreadyDegraded, words.ChooseForm(alreadyDegraded, "has", "have"))
	}
	if noOtherOwner > 0 {
		detail += fmt.Sprintf("; for %d, no other owner is available", noOtherOwner)
	}
	return detail + "."
}

// replicaCount returns the number of replicas of a partition when no data is moving.
func (s *stopCheck) replicaCount() int { return min(s.v.Ring().Config().Replicas, countPlaced(s.m)) }

// hintReasons returns a reason if the remaining members need the hints of r, or if its hints are
// unknown.
//
// A hint stands in for its target. If the target is unavailable anyway, stopping r takes away only
// the replica that the quorum check already counts as missing. That check does not cover the
// partitions for which r is only a fallback, so their owners are checked here.
func (s *stopCheck) hintReasons(r state.Member) []Reason {
	targets, isKnown := s.f.HintTargets[r.ID]
	if !isKnown {
		detail := fmt.Sprintf("It is not known whether %s holds hints for other members: it did not respond.",
			displayName(r))
		return []Reason{{KindUnknown, 0, detail}}
	}
	if len(targets) == 0 {
		return nil
	}

	deliverable := map[ring.NodeID]bool{}
	for _, id := range targets {
		// The hints for a removed member are delivered to the current owners.
		if remains, isMember := s.remaining[id]; remains || !isMember {
			deliverable[id] = true
		}
	}

	if len(deliverable) > 0 {
		detail := fmt.Sprintf("%s has yet to deliver its hints for %s: reads could miss those writes while it is down.",
			displayName(r), words.List(s.sortedNames(deliverable)))
		return []Reason{{KindHints, 0, detail}}
	}

	exposed := 0
	for pl := range s.v.Placements() {
		if !pl.OwnerMajority().IsMetBy(s.remains) {
			exposed++
		}
	}

	if exposed == 0 {
		return nil
	}

	detail := fmt.Sprintf("%s holds hints, which may be the only available copies of writes to %s with too few owners.",
		displayName(r), words.Count(exposed, "partition"))
	return []Reason{{KindHints, exposed, detail}}
}

// transferReasons returns a reason for each way in which r is involved in moving data. A transfer
// to a member that is down is not running, so the stop cannot interrupt it.
func (s *stopCheck) transferReasons(r state.Member) (reasons []Reason) {
	var receiving, sending, outgoing int
	receivers := map[ring.NodeID]bool{}
	for pl := range s.v.Placements() {
		switch {
		case !pl.IsReplica(r.ID), pl.IsHandoverDeferred(s.f.alive):
		case slices.Contains(pl.Pending, r.ID):
			receiving++
		case slices.ContainsFunc(pl.Pending, s.f.alive):
			sending++
			for _, id := range pl.Pending {
				if s.f.alive(id) {
					receivers[id] = true
				}
			}
		case slices.Contains(pl.Outgoing, r.ID):
			outgoing++
		}
	}

	name := displayName(r)
	add := func(partitions int, format string, args ...any) {
		reasons = append(reasons, Reason{KindTransfer, partitions, fmt.Sprintf(format, args...)})
	}

	if receiving > 0 {
		add(receiving, "%s has %s still to bootstrap.", name, words.Count(receiving, "partition"))
	}
	if sending > 0 {
		add(sending, "%s of %s %s being copied to %s.",
			words.Count(sending, "partition"), name,
			words.ChooseForm(sending, "is", "are"), words.List(s.sortedNames(receivers)))
	}
	if outgoing > 0 {
		add(outgoing, "%s is handing off %s and is waiting for the owners to confirm.",
			name, words.Count(outgoing, "partition"))
	}

	switch r.State {
	case state.Joining:
		add(0, "%s is joining: it becomes active when it has bootstrapped its partitions.", name)
	case state.Leaving:
		add(0, "%s is leaving: it stops by itself when it has handed off all of its data.", name)
	}

	return reasons
}

// sortedNames returns the sorted display names of the members in set.
func (s *stopCheck) sortedNames(set map[ring.NodeID]bool) []string {
	names := make([]string, 0, len(set))
	for id := range set {
		names = append(names, displayNameOf(s.m, id))
	}
	slices.Sort(names)
	return names
}

// faultTolerance returns how many more nodes and zones can fail before some partition loses its
// quorum.
func faultTolerance(v *ring.View, alive func(ring.NodeID) bool) FaultTolerance {
	zones := map[ring.NodeID]string{}
	up := map[ring.NodeID]bool{}
	for _, m := range v.Ring().Members() {
		zones[m.ID], up[m.ID] = m.Zone, alive(m.ID)
	}

	isUp := func(id ring.NodeID) bool { return up[id] }
	tolerance := FaultTolerance{Nodes: len(zones), Zones: len(zones)}
	for p := range v.Ring().Config().Partitions {
		pl := v.Placement(p)
		n := pl.MajorityWrite().Spare(isUp)
		if n < 0 {
			return FaultTolerance{Nodes: -1, Zones: -1}
		}
		tolerance.Nodes = min(tolerance.Nodes, n)
		tolerance.Zones = min(tolerance.Zones, spareZones(pl, n, isUp, zones))
	}

	return tolerance
}

// spareZones returns how many zones can fail in the worst case, given the number of the partition's
// writers that can fail.
func spareZones(pl ring.Placement, writers int, up func(ring.NodeID) bool, zones map[ring.NodeID]string) int {
	inZone := map[string]int{}
	for _, id := range pl.Writers() {
		if up(id) {
			inZone[zones[id]]++
		}
	}

	sizes := slices.Sorted(maps.Values(inZone))
	for n := range sizes {
		writers -= sizes[len(sizes)-1-n]
		if writers < 0 {
			return n
		}
	}

	return len(sizes)
}

// AssessRemoval reports which partitions lose in-sync replicas if the dead members are removed or
// replaced together. If alive is nil, all members are assumed to be alive. It returns [ErrChange]
// if one of the members is unknown or already removed.
func AssessRemoval(m state.Map, dead []ring.NodeID, alive func(ring.NodeID) bool) (RemovalImpact, error) {
	e := edit{m: m, departures: map[ring.NodeID]string{}}
	if err := e.remove(Change{Remove: dead}); err != nil {
		return RemovalImpact{}, fmt.Errorf("%w: %w", ErrChange, err)
	}
	return removalImpact(m, e.m, Facts{Alive: alive}.alive), nil
}

func (f Facts) alive(id ring.NodeID) bool { return f.Alive == nil || f.Alive(id) }

// removalImpact classifies the partitions that lose in-sync replicas between two maps.
func removalImpact(before, after state.Map, alive func(ring.NodeID) bool) (v RemovalImpact) {
	q := int(before.Settings.Partitions)
	affected := make([]bool, q)
	for _, r := range removedMembers(before, after) {
		for p := range q {
			affected[p] = affected[p] || r.InSync.Get(p)
		}
	}

	remaining := currentMembers(after)
	up := make([]bool, len(remaining))
	for i, r := range remaining {
		up[i] = alive(r.ID)
	}

	for p := range q {
		if !affected[p] {
			continue
		}

		replicas, reachable := 0, 0
		for i, r := range remaining {
			if r.InSync.Get(p) {
				replicas++
				if up[i] {
					reachable++
				}
			}
		}

		switch {
		case replicas == 0:
			v.Lost = append(v.Lost, p)
		case !before.Settings.Ring().KeepsMajority(replicas):
			v.AtRisk = append(v.AtRisk, p)
		case reachable == 0:
			v.Unreachable = append(v.Unreachable, p)
		}
	}

	return v
}

// removedMembers returns the old records of the members that the change removes.
func removedMembers(before, after state.Map) []state.Member {
	return slices.DeleteFunc(currentMembers(before), func(r state.Member) bool {
		current, ok := after.Member(r.ID)
		return ok && current.State != state.Removed
	})
}

// ownerlessPartitions returns the partitions that have no in-sync replica.
func ownerlessPartitions(v *ring.View) (partitions []int) {
	for p := range v.Ring().Config().Partitions {
		if len(v.Placement(p).Owners) == 0 {
			partitions = append(partitions, p)
		}
	}
	return partitions
}
