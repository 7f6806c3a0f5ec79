package topology

import (
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
)

// SafeToStop says whether the member may be stopped for a while: whether every partition then still has a quorum, every
// acknowledged write is elsewhere too, and nothing moves that needs the member. A member that is down or removed may be,
// as that changes nothing.
func SafeToStop(m state.Map, id ring.NodeID, f Facts) Safety {
	r, ok := m.Member(id)
	switch {
	case !ok:
		return because(KindUnknown, 0, fmt.Sprintf("No member has the ID %v.", id))
	case r.State == state.Removed:
		return Safety{Safe: true, Reasons: []Reason{{KindDown, 0, label(r) + " is removed: it has no part in anything."}}}
	}
	v, err := m.View()
	if err != nil {
		return because(KindUnknown, 0, fmt.Sprintf("There is no ring to judge by: %v.", err))
	}
	s := stop{m: m, r: r, v: v, f: f}
	if !f.alive(id) {
		return Safety{Safe: true, Reasons: []Reason{s.isDown()}}
	}
	reasons := slices.Concat(s.quorum(), s.hints(), s.transfers())
	return Safety{Safe: len(reasons) == 0, Reasons: reasons}
}

func because(kind string, partitions int, detail string) Safety {
	return Safety{Reasons: []Reason{{kind, partitions, detail}}}
}

// stop is the question whether member r may be stopped.
type stop struct {
	m state.Map
	r state.Member
	v *ring.View
	f Facts
}

func (s *stop) name() string { return label(s.r) }

func (s *stop) dependable(id ring.NodeID) bool {
	return s.f.alive(id) && !slices.Contains(s.f.Impaired, id)
}

// each calls do for every partition that the member is in, as owner, pending or outgoing.
func (s *stop) each(do func(pl ring.Placement)) {
	for p := range s.v.Ring().Config().Partitions {
		pl := s.v.Placement(p)
		if slices.Contains(pl.Owners, s.r.ID) || slices.Contains(pl.Pending, s.r.ID) || slices.Contains(pl.Outgoing, s.r.ID) {
			do(pl)
		}
	}
}

// isDown is the note about a member that is down.
func (s *stop) isDown() Reason {
	without := 0
	s.each(func(pl ring.Placement) {
		if spare(pl, s.f.alive) < 0 {
			without++
		}
	})
	detail := s.name() + " is down already: stopping it changes nothing."
	if without > 0 {
		detail += fmt.Sprintf(" %s of those it is needed for %s no quorum now.", words.Count(without, "partition"), words.Form(without, "has", "have"))
	}
	return Reason{KindDown, without, detail}
}

// quorum is the reason that partitions would be without one.
func (s *stop) quorum() []Reason {
	if len(present(s.m)) == 1 {
		q := s.v.Ring().Config().Partitions
		return []Reason{{KindQuorum, q, s.name() + " is the only member: without it nothing can be read or written."}}
	}
	total, hit, already, silent := 0, 0, 0, 0
	missing := map[ring.NodeID]bool{}
	s.each(func(pl ring.Placement) {
		total++
		if spare(pl, s.dependable) > 0 {
			return
		}
		hit++
		if spare(pl, s.f.alive) < 0 {
			already++
		}
		if !slices.ContainsFunc(pl.Owners, func(id ring.NodeID) bool { return id != s.r.ID && s.f.alive(id) }) {
			silent++
		}
		eachWriter(pl, func(id ring.NodeID) {
			if !s.dependable(id) {
				missing[id] = true
			}
		})
	})
	if hit == 0 {
		return nil
	}
	return []Reason{{KindQuorum, hit, s.quorumDetail(total, hit, already, silent, missing)}}
}

func (s *stop) quorumDetail(total, hit, already, silent int, missing map[ring.NodeID]bool) string {
	detail := fmt.Sprintf("%d of the %s that need %s could not be read and written at quorum without it", hit, words.Count(total, "partition"), s.name())
	switch copies := s.copies(); {
	case slices.ContainsFunc(s.f.Impaired, func(id ring.NodeID) bool { return missing[id] }):
		detail += fmt.Sprintf(", since %s cannot be relied on", words.List(s.labels(missing)))
	case len(missing) > 0:
		detail += fmt.Sprintf(", since %s down", are(s.labels(missing)))
	case copies == 1:
		detail += ", since each has 1 copy"
	case copies == 2:
		detail += ", since each has 2 copies and a majority of 2 is both"
	}
	if already > 0 {
		detail += fmt.Sprintf("; %d %s no quorum as it is", already, words.Form(already, "has", "have"))
	}
	if silent > 0 {
		detail += fmt.Sprintf("; for %d no other owner would answer", silent)
	}
	return detail + "."
}

// copies is how many copies of a partition at rest there are.
func (s *stop) copies() int { return min(s.v.Ring().Config().Replicas, countPlaced(s.m)) }

// hints is the reason that the member keeps writes for others.
func (s *stop) hints() []Reason {
	if s.f.Hints == nil {
		return s.hintsUnknown()
	}
	switch n, ok := s.f.Hints(s.r.ID); {
	case !ok:
		return s.hintsUnknown()
	case n > 0:
		return []Reason{{KindHints, 0, fmt.Sprintf("%s keeps %s that %s not been delivered: the writes are out of reach while it is down.",
			s.name(), words.Count(n, "hint"), words.Form(n, "has", "have"))}}
	default:
		return nil
	}
}

func (s *stop) hintsUnknown() []Reason {
	return []Reason{{KindUnknown, 0, fmt.Sprintf("It is not known whether %s keeps hints for other members: it did not say.", s.name())}}
}

// transfers are the reasons that data moves to, from or by the member.
func (s *stop) transfers() (reasons []Reason) {
	takes, gives, relieved := 0, 0, 0
	takers := map[ring.NodeID]bool{}
	s.each(func(pl ring.Placement) {
		switch {
		case slices.Contains(pl.Pending, s.r.ID):
			takes++
		case len(pl.Pending) > 0:
			gives++
			for _, id := range pl.Pending {
				takers[id] = true
			}
		case slices.Contains(pl.Outgoing, s.r.ID):
			relieved++
		}
	})
	add := func(partitions int, format string, args ...any) {
		reasons = append(reasons, Reason{KindTransfer, partitions, fmt.Sprintf(format, args...)})
	}
	if takes > 0 {
		add(takes, "%s has %s still to fill.", s.name(), words.Count(takes, "partition"))
	}
	if gives > 0 {
		add(gives, "%s of %s %s being copied to %s.", words.Count(gives, "partition"), s.name(), words.Form(gives, "is", "are"), s.takers(takers))
	}
	if relieved > 0 {
		add(relieved, "%s is to give up its vote in %s, as soon as all owners confirm it.", s.name(), words.Count(relieved, "partition"))
	}
	switch s.r.State {
	case state.Joining:
		add(0, "%s is joining: it becomes active when it has filled its partitions.", s.name())
	case state.Leaving:
		add(0, "%s is leaving: it stops by itself when it has handed over all that it has.", s.name())
	}
	return reasons
}

// takers lists who fills, and says of those that are down what to do.
func (s *stop) takers(takers map[ring.NodeID]bool) string {
	text := words.List(s.labels(takers))
	for id := range takers {
		if s.f.alive(id) {
			delete(takers, id)
		}
	}
	if len(takers) > 0 {
		down := s.labels(takers)
		text += fmt.Sprintf(" (%s down: bring %s back or remove %s)", are(down), words.Form(len(down), "it", "them"), words.Form(len(down), "it", "them"))
	}
	return text
}

// labels are the sorted labels of a set.
func (s *stop) labels(set map[ring.NodeID]bool) []string {
	names := make([]string, 0, len(set))
	for id := range set {
		names = append(names, labelOf(s.m, id))
	}
	slices.Sort(names)
	return names
}

// spare is how many more writers of a partition may fail before it has no quorum, negative if it has none now; see the
// package's documentation.
func spare(pl ring.Placement, alive func(ring.NodeID) bool) int {
	n := len(pl.Owners) - majority(len(pl.Owners))
	eachWriter(pl, func(id ring.NodeID) {
		if !alive(id) {
			n--
		}
	})
	return n
}

func eachWriter(pl ring.Placement, do func(ring.NodeID)) {
	for _, list := range [][]ring.NodeID{pl.Owners, pl.Pending, pl.Outgoing} {
		for _, id := range list {
			do(id)
		}
	}
}

// survives counts the failures that the cluster can bear.
func survives(v *ring.View, alive func(ring.NodeID) bool) Failures {
	zones := map[ring.NodeID]string{}
	up := map[ring.NodeID]bool{}
	for _, m := range v.Ring().Members() {
		zones[m.ID], up[m.ID] = m.Zone, alive(m.ID)
	}
	isUp := func(id ring.NodeID) bool { return up[id] }
	least := Failures{Nodes: len(zones), Zones: len(zones)}
	for p := range v.Ring().Config().Partitions {
		pl := v.Placement(p)
		n := spare(pl, isUp)
		if n < 0 {
			return Failures{Nodes: -1, Zones: -1}
		}
		least.Nodes = min(least.Nodes, n)
		least.Zones = min(least.Zones, spareZones(pl, n, isUp, zones))
	}
	return least
}

// spareZones is how many zones may fail, whichever, if so many writers may.
func spareZones(pl ring.Placement, writers int, up func(ring.NodeID) bool, zones map[ring.NodeID]string) int {
	inZone := map[string]int{}
	eachWriter(pl, func(id ring.NodeID) {
		if up(id) {
			inZone[zones[id]]++
		}
	})
	sizes := make([]int, 0, len(inZone))
	for _, n := range inZone {
		sizes = append(sizes, n)
	}
	slices.Sort(sizes)
	for n := range sizes {
		if writers -= sizes[len(sizes)-1-n]; writers < 0 {
			return n
		}
	}
	return len(sizes)
}

// majority is the smallest number of n owners that any two such choices share one of; it is 1 of none, which cannot be
// had.
func majority(n int) int { return n/2 + 1 }

// Removal is what becomes of complete copies if the member dead goes for good, by a removal or a replacement. alive may
// be nil: all are. It is [ErrChange] if dead is unknown or removed already.
func Removal(m state.Map, dead ring.NodeID, alive func(ring.NodeID) bool) (Verdict, error) {
	e := edit{m: m, fate: map[ring.NodeID]string{}}
	if err := e.end(dead, state.Removed, "removed"); err != nil {
		return Verdict{}, fmt.Errorf("%w: %w", ErrChange, err)
	}
	return losses(m, e.m, Facts{Alive: alive}.alive), nil
}

func (f Facts) alive(id ring.NodeID) bool { return f.Alive == nil || f.Alive(id) }

// losses compares the complete copies of two maps.
func losses(before, after state.Map, alive func(ring.NodeID) bool) (v Verdict) {
	q := int(before.Settings.Partitions)
	hit := make([]bool, q)
	for _, r := range gone(before, after) {
		for p := range q {
			hit[p] = hit[p] || r.Settled.Get(p)
		}
	}
	need := majority(int(before.Settings.Replicas))
	staying := present(after)
	up := make([]bool, len(staying))
	for i, r := range staying {
		up[i] = alive(r.ID)
	}
	for p := range q {
		if !hit[p] {
			continue
		}
		copies, reachable := 0, 0
		for i, r := range staying {
			if r.Settled.Get(p) {
				copies++
				if up[i] {
					reachable++
				}
			}
		}
		switch {
		case copies == 0:
			v.Lost = append(v.Lost, p)
		case copies < need:
			v.AtRisk = append(v.AtRisk, p)
		case reachable == 0:
			v.Unreachable = append(v.Unreachable, p)
		}
	}
	return v
}

// gone are the records, as they were before, of members that are removed after.
func gone(before, after state.Map) []state.Member {
	return slices.DeleteFunc(present(before), func(r state.Member) bool {
		now, ok := after.Member(r.ID)
		return ok && now.State != state.Removed
	})
}

// empty lists the partitions without any complete copy.
func empty(v *ring.View) (partitions []int) {
	for p := range v.Ring().Config().Partitions {
		if len(v.Placement(p).Owners) == 0 {
			partitions = append(partitions, p)
		}
	}
	return partitions
}
