package topology

import (
	"fmt"
	"maps"
	"slices"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
)

// SafeToStop reports whether a member can be stopped temporarily. This is safe if every partition
// keeps a quorum without the member, the member holds no undelivered hints, and no transfer depends
// on it. Stopping a member that is already down or removed is always safe.
func SafeToStop(m state.Map, id ring.NodeID, f Facts) Safety {
	r, ok := m.Member(id)
	switch {
	case !ok:
		return unsafeResult(KindUnknown, 0, fmt.Sprintf("No member has the ID %v.", id))
	case r.State == state.Removed:
		return Safety{
			Safe:    true,
			Reasons: []Reason{{KindDown, 0, displayName(r) + " has been removed and no longer serves any partition."}},
		}
	}

	v, err := m.View()
	if err != nil {
		return unsafeResult(KindUnknown, 0, fmt.Sprintf("Cannot compute the ring: %v.", err))
	}

	s := stopCheck{m: m, r: r, v: v, f: f}
	if !f.alive(id) {
		return Safety{Safe: true, Reasons: []Reason{s.alreadyDownReason()}}
	}

	reasons := slices.Concat(s.quorumReasons(), s.hintReasons(), s.transferReasons())
	return Safety{Safe: len(reasons) == 0, Reasons: reasons}
}

func unsafeResult(kind string, partitions int, detail string) Safety {
	return Safety{Reasons: []Reason{{kind, partitions, detail}}}
}

// stopCheck evaluates whether member r can be stopped.
type stopCheck struct {
	m state.Map
	r state.Member
	v *ring.View
	f Facts
}

func (s *stopCheck) name() string { return displayName(s.r) }

func (s *stopCheck) isHealthy(id ring.NodeID) bool {
	return s.f.alive(id) && !slices.Contains(s.f.Impaired, id)
}

// eachPartition calls do for every partition in which the member is an owner, pending or outgoing.
func (s *stopCheck) eachPartition(do func(pl ring.Placement)) {
	for p := range s.v.Ring().Config().Partitions {
		if pl := s.v.Placement(p); pl.IsReplica(s.r.ID) {
			do(pl)
		}
	}
}

// alreadyDownReason returns the note for a member that is already down.
func (s *stopCheck) alreadyDownReason() Reason {
	noQuorum := 0
	s.eachPartition(func(pl ring.Placement) {
		if !pl.MajorityWrite().IsMetBy(s.f.alive) {
			noQuorum++
		}
	})

	detail := s.name() + " is down already: stopping it changes nothing."
	if noQuorum > 0 {
		detail += fmt.Sprintf(" %s that it serves currently %s no quorum.",
			words.Count(noQuorum, "partition"), words.ChooseForm(noQuorum, "has", "have"))
	}
	return Reason{KindDown, noQuorum, detail}
}

// quorumReasons returns a reason if stopping the member would leave any partition without a quorum.
func (s *stopCheck) quorumReasons() []Reason {
	if len(currentMembers(s.m)) == 1 {
		q := s.v.Ring().Config().Partitions
		return []Reason{{KindQuorum, q, s.name() + " is the only member: without it nothing can be read or written."}}
	}

	var total, affected, alreadyDegraded, noOtherOwner int
	missing := map[ring.NodeID]bool{}
	s.eachPartition(func(pl ring.Placement) {
		total++
		if pl.MajorityWrite().IsMetBy(func(id ring.NodeID) bool { return id != s.r.ID && s.isHealthy(id) }) {
			return
		}

		affected++
		if !pl.MajorityWrite().IsMetBy(s.f.alive) {
			alreadyDegraded++
		}
		if !slices.ContainsFunc(pl.Owners, func(id ring.NodeID) bool { return id != s.r.ID && s.f.alive(id) }) {
			noOtherOwner++
		}

		for _, id := range pl.Writers() {
			if !s.isHealthy(id) {
				missing[id] = true
			}
		}
	})

	if affected == 0 {
		return nil
	}
	return []Reason{{KindQuorum, affected, s.quorumDetail(total, affected, alreadyDegraded, noOtherOwner, missing)}}
}

func (s *stopCheck) quorumDetail(
	total, affected, alreadyDegraded, noOtherOwner int, missing map[ring.NodeID]bool,
) string {
	detail := fmt.Sprintf("%d of the %s that need %s could not be read and written at quorum without it",
		affected, words.Count(total, "partition"), s.name())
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

// hintReasons returns a reason if the member holds undelivered hints or its hint count is unknown.
func (s *stopCheck) hintReasons() []Reason {
	if s.f.Hints == nil {
		return s.hintsUnknown()
	}

	switch n, ok := s.f.Hints(s.r.ID); {
	case !ok:
		return s.hintsUnknown()
	case n > 0:
		return []Reason{{
			KindHints,
			0,
			fmt.Sprintf("%s holds %s that %s not been delivered: those writes are unavailable while it is down.",
				s.name(), words.Count(n, "hint"), words.ChooseForm(n, "has", "have")),
		}}
	default:
		return nil
	}
}

func (s *stopCheck) hintsUnknown() []Reason {
	return []Reason{{
		KindUnknown,
		0,
		fmt.Sprintf("It is not known whether %s holds hints for other members: it did not report a count.",
			s.name()),
	}}
}

// transferReasons returns a reason for each way in which the member is involved in moving data.
func (s *stopCheck) transferReasons() (reasons []Reason) {
	var receiving, sending, outgoing int
	receivers := map[ring.NodeID]bool{}
	s.eachPartition(func(pl ring.Placement) {
		switch {
		case slices.Contains(pl.Pending, s.r.ID):
			receiving++
		case len(pl.Pending) > 0:
			sending++
			for _, id := range pl.Pending {
				receivers[id] = true
			}
		case slices.Contains(pl.Outgoing, s.r.ID):
			outgoing++
		}
	})

	add := func(partitions int, format string, args ...any) {
		reasons = append(reasons, Reason{KindTransfer, partitions, fmt.Sprintf(format, args...)})
	}

	if receiving > 0 {
		add(receiving, "%s has %s still to bootstrap.", s.name(), words.Count(receiving, "partition"))
	}
	if sending > 0 {
		add(sending, "%s of %s %s being copied to %s.",
			words.Count(sending, "partition"), s.name(),
			words.ChooseForm(sending, "is", "are"), s.describeReceivers(receivers))
	}
	if outgoing > 0 {
		add(outgoing, "%s is handing off %s and is waiting for all owners to confirm.",
			s.name(), words.Count(outgoing, "partition"))
	}

	switch s.r.State {
	case state.Joining:
		add(0, "%s is joining: it becomes active when it has bootstrapped its partitions.", s.name())
	case state.Leaving:
		add(0, "%s is leaving: it stops by itself when it has handed off all of its data.", s.name())
	}

	return reasons
}

// describeReceivers lists the members that are receiving data, with advice for any that are down.
// It modifies receivers.
func (s *stopCheck) describeReceivers(receivers map[ring.NodeID]bool) string {
	text := words.List(s.sortedNames(receivers))
	maps.DeleteFunc(receivers, func(id ring.NodeID, _ bool) bool { return s.f.alive(id) })

	if len(receivers) > 0 {
		down := s.sortedNames(receivers)
		text += fmt.Sprintf(" (%s down: bring %s back, or remove %s if permanently lost)",
			listWithIs(down), words.ChooseForm(len(down), "it", "them"), words.ChooseForm(len(down), "it", "them"))
	}
	return text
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
