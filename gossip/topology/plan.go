package topology

import (
	"cmp"
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
)

// PlanOf says what moves between two maps of one cluster, the second being what [Apply] makes of the first. It is
// [ErrChange] if they are of different clusters, and whatever makes a map unfit for a ring. Both maps may be the same:
// then the plan is what earlier changes still owe.
func PlanOf(before, after state.Map, f Facts) (Plan, error) {
	if before.Settings != after.Settings {
		return Plan{}, fmt.Errorf("%w: the maps before and after it are of different clusters", ErrChange)
	}
	p := planner{facts: f, before: withoutFilling(before), after: withoutFilling(after), entries: map[ring.NodeID]*entry{}}
	if err := p.view(); err != nil {
		return Plan{}, err
	}
	p.enter()
	for part := range p.viewAfter.Ring().Config().Partitions {
		p.move(part)
	}
	p.leaveCopies()
	if err := p.finish(); err != nil {
		return Plan{}, err
	}
	v := losses(before, after, p.alive)
	p.plan.Lost, p.plan.AtRisk, p.plan.Unreachable = v.Lost, v.AtRisk, v.Unreachable
	p.collect()
	p.plan.Warnings = p.warnings()
	return p.plan, nil
}

// withoutFilling returns the map without announcements, so that only targets are pending. A member that a change
// displaces withdraws its announcement and makes no copy.
func withoutFilling(m state.Map) state.Map {
	m.Members = slices.Clone(m.Members)
	for i := range m.Members {
		m.Members[i].Filling = nil
	}
	return m
}

// planner works a plan out.
type planner struct {
	facts                 Facts
	before, after         state.Map
	viewBefore, viewAfter *ring.View
	entries               map[ring.NodeID]*entry
	plan                  Plan

	during  Failures // what the cluster bears as soon as the change is made
	owed    int      // copies that an earlier change owes
	stuck   int      // copies that wait for owners, and who of these is down
	blocked map[ring.NodeID]bool
}

// entry is a member's part so far.
type entry struct {
	NodePlan
	fills  []int // partitions that it can fill now
	coming int64 // bytes of these
}

func (p *planner) view() (err error) {
	if p.viewBefore, err = p.before.View(); err != nil {
		return err
	}
	p.viewAfter, err = p.after.ViewFrom(p.viewBefore)
	return err
}

// alive is the opinion of a member; those that come will be alive.
func (p *planner) alive(id ring.NodeID) bool {
	if _, known := p.before.Member(id); !known {
		return true
	}
	return p.facts.alive(id)
}

// enter makes an entry for each member of either map that was not removed before.
func (p *planner) enter() {
	for _, r := range p.after.Members {
		if was, ok := p.before.Member(r.ID); ok && was.State == state.Removed {
			continue
		}
		p.entries[r.ID] = &entry{NodePlan: NodePlan{
			ID: r.ID, Name: r.Name, State: r.State, Down: !p.alive(r.ID),
			PartitionsBefore: p.viewBefore.Ring().Load(r.ID),
			PartitionsAfter:  p.viewAfter.Ring().Load(r.ID),
		}}
	}
}

func (p *planner) bytes(part int) int64 {
	if p.facts.Bytes == nil {
		return 0
	}
	return p.facts.Bytes(part)
}

// move counts the copies of one partition that are to be made.
func (p *planner) move(part int) {
	pl, size := p.viewAfter.Placement(part), p.bytes(part)
	if len(pl.Pending) == 0 {
		return
	}
	p.plan.Partitions++
	p.plan.Replicas += len(pl.Pending)
	p.plan.Bytes += size * int64(len(pl.Pending))
	sources := slices.DeleteFunc(slices.Clone(pl.Owners), func(id ring.NodeID) bool { return p.entries[id].Down })
	can := len(sources) >= majority(len(pl.Owners)) || p.beginsAgain(pl)
	made := 0
	for _, id := range pl.Pending {
		e := p.entries[id]
		e.In++
		e.BytesIn += size
		if slices.Contains(p.viewBefore.Placement(part).Pending, id) {
			p.owed++
		}
		switch {
		case e.Down:
		case !can:
			p.block(pl)
		default:
			made++
			e.coming += size
			e.fills = append(e.fills, part)
		}
	}
	p.send(sources, size*int64(made))
}

// beginsAgain says whether a partition without an owner is given up, and all that are to keep it are there to compare what
// they have left.
func (p *planner) beginsAgain(pl ring.Placement) bool {
	return len(pl.Owners) == 0 && p.after.GivenUp() &&
		!slices.ContainsFunc(pl.Pending, func(id ring.NodeID) bool { return p.entries[id].Down })
}

// block notes a copy that cannot be made because too few owners would confirm it, or where there are none, too few of those
// that are to keep the partition.
func (p *planner) block(pl ring.Placement) {
	p.stuck++
	if p.blocked == nil {
		p.blocked = map[ring.NodeID]bool{}
	}
	who := pl.Owners
	if len(who) == 0 && p.after.GivenUp() {
		who = pl.Pending
	}
	for _, id := range who {
		if p.entries[id].Down {
			p.blocked[id] = true
		}
	}
}

// send divides what is read of one partition evenly among its sources.
func (p *planner) send(sources []ring.NodeID, bytes int64) {
	for i, id := range sources {
		left := int64(len(sources) - i)
		share := (bytes + left - 1) / left
		p.entries[id].BytesSent += share
		bytes -= share
	}
}

// leaveCopies counts the complete copies that members give up.
func (p *planner) leaveCopies() {
	r := p.viewAfter.Ring()
	for _, was := range present(p.before) {
		e := p.entries[was.ID]
		for part := range r.Config().Partitions {
			if was.Settled.Get(part) && !slices.Contains(r.Targets(part), was.ID) {
				e.Out++
				e.BytesOut += p.bytes(part)
			}
		}
	}
}

// finish works out what the cluster bears now, while the copies are made, and when all are made that can be.
func (p *planner) finish() error {
	p.plan.SurvivesBefore = survives(p.viewBefore, p.alive)
	p.during = survives(p.viewAfter, p.alive)
	m := p.after
	for _, r := range p.after.Members {
		if e := p.entries[r.ID]; e != nil && len(e.fills) > 0 {
			r.Settled = r.Settled.With(e.fills...)
			m = m.With(r)
		}
	}
	filled, err := m.ViewFrom(p.viewAfter)
	if err != nil {
		return err
	}
	final, err := p.release(m, filled)
	if err != nil {
		return err
	}
	p.plan.SurvivesAfter = survives(final, p.alive)
	return nil
}

// release clears settled bits until no outgoing member may clear one: where few are left, owners go one at a time.
func (p *planner) release(m state.Map, v *ring.View) (*ring.View, error) {
	for {
		released := p.released(v)
		if len(released) == 0 {
			return v, nil
		}
		for id, parts := range released {
			r, _ := m.Member(id)
			r.Settled = r.Settled.Without(parts...)
			m = m.With(r)
		}
		var err error
		if v, err = m.ViewFrom(v); err != nil {
			return nil, err
		}
	}
}

// released lists by member the partitions that it is outgoing in and hands over for good: all owners must confirm
// that.
func (p *planner) released(v *ring.View) map[ring.NodeID][]int {
	parts := map[ring.NodeID][]int{}
	for part := range v.Ring().Config().Partitions {
		pl := v.Placement(part)
		if !slices.ContainsFunc(pl.Owners, func(id ring.NodeID) bool { return p.entries[id].Down }) {
			for _, id := range pl.Outgoing {
				if !p.entries[id].Down {
					parts[id] = append(parts[id], part)
				}
			}
		}
	}
	return parts
}

// collect sums the entries up.
func (p *planner) collect() {
	var busiest int64
	for _, e := range p.entries {
		busiest = max(busiest, e.coming, e.BytesSent)
		p.plan.Nodes = append(p.plan.Nodes, e.NodePlan)
	}
	slices.SortFunc(p.plan.Nodes, func(a, b NodePlan) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), a.ID.Compare(b.ID))
	})
	if p.facts.BytesPerSecond > 0 {
		p.plan.Seconds = float64(busiest) / float64(p.facts.BytesPerSecond)
	}
	if p.facts.BusyBytesPerSecond > 0 {
		p.plan.BusySeconds = float64(busiest) / float64(p.facts.BusyBytesPerSecond)
	}
}

// label is what people call the member.
func label(r state.Member) string {
	if r.Name == "" {
		return r.ID.String()
	}
	return r.Name
}

// labelOf is the label of the ID's record.
func labelOf(m state.Map, id ring.NodeID) string {
	r, ok := m.Member(id)
	if !ok {
		return id.String()
	}
	return label(r)
}

// none is [words.Count] with a word for zero.
func none(n int, noun string) string {
	if n == 0 {
		return "no " + noun
	}
	return words.Count(n, noun)
}

// are is the list of names and the verb that goes with it: "n4 is", "n4 and n5 are".
func are(names []string) string { return words.List(names) + words.Form(len(names), " is", " are") }

// have is are for the other verb.
func have(names []string) string { return words.List(names) + words.Form(len(names), " has", " have") }

// warnings are the sentences of the plan, what is worst first.
func (p *planner) warnings() []string {
	return slices.Concat(p.warnCopies(), p.warnLeavers(), p.warnWaiting(), p.warnFailures(), p.warnMembers(), p.warnNumbers())
}

// warnCopies is about data that may be lost.
func (p *planner) warnCopies() (w []string) {
	who := words.List(labels(gone(p.before, p.after), func(state.Member) bool { return true }))
	if n := len(p.plan.Lost); n > 0 {
		w = append(w, fmt.Sprintf("The last complete %s of %s %s with %s: the data is lost but for what hints and partial copies have (partitions %s).",
			words.Form(n, "copy", "copies"), words.Count(n, "partition"), words.Form(n, "goes", "go"), who, words.List(p.plan.Lost)))
	}
	if n := len(p.plan.AtRisk); n > 0 {
		need := words.Count(majority(p.config().Replicas), "complete copy")
		w = append(w, fmt.Sprintf("%s %s fewer than %s until filled again: writes that %s alone acknowledged are lost, and one more loss may take the rest.",
			words.Count(n, "partition"), words.Form(n, "keeps", "keep"), need, who))
	}
	if n := len(p.plan.Unreachable); n > 0 {
		down := p.down(func(r state.Member) bool {
			return slices.ContainsFunc(p.plan.Unreachable, r.Settled.Get)
		})
		w = append(w, fmt.Sprintf("%s %s complete copies only on members that are down (%s) and cannot be read until one of them is back.",
			words.Count(n, "partition"), words.Form(n, "has", "have"), words.List(down)))
	}
	if n := len(empty(p.viewBefore)); n > 0 {
		w = append(w, fmt.Sprintf("%s %s no complete copy on any member now, before this change.",
			words.Count(n, "partition"), words.Form(n, "has", "have")))
	}
	return w
}

// warnLeavers is about members that go the wrong way.
func (p *planner) warnLeavers() (w []string) {
	up := labels(gone(p.before, p.after), func(r state.Member) bool { return p.alive(r.ID) })
	if len(up) > 0 {
		w = append(w, fmt.Sprintf("%s up: let %s leave instead, to hand over what only %s may have.",
			are(up), words.Form(len(up), "it", "them"), words.Form(len(up), "it", "they")))
	}
	if down := p.down(func(r state.Member) bool { return r.State == state.Leaving }); len(down) > 0 {
		w = append(w, fmt.Sprintf("%s down and cannot hand over anything: the leave waits until %s back. A member that is gone for good must be removed or replaced.",
			are(down), words.Form(len(down), "it is", "they are")))
	}
	return w
}

// warnWaiting is about copies that cannot be made now.
func (p *planner) warnWaiting() (w []string) {
	for _, n := range p.plan.Nodes {
		if n.Down && n.In > 0 {
			w = append(w, fmt.Sprintf("%s is down: the %s that it has to get %s for it.",
				labelOf(p.after, n.ID), words.Count(n.In, "copy"), words.Form(n.In, "waits", "wait")))
		}
	}
	if p.stuck > 0 {
		w = append(w, fmt.Sprintf("%s cannot be made now, since too few members answer to confirm and give the data: %s.",
			words.Count(p.stuck, "copy"), p.whyStuck()))
	}
	return w
}

// whyStuck names the owners that copies wait for.
func (p *planner) whyStuck() string {
	if len(p.blocked) == 0 {
		return "there is no complete copy, and none was given up by a removal by force"
	}
	return are(p.down(func(r state.Member) bool { return p.blocked[r.ID] })) + " down"
}

// warnFailures is about what the cluster bears.
func (p *planner) warnFailures() (w []string) {
	was, will := p.plan.SurvivesBefore, p.plan.SurvivesAfter
	if n := countPlaced(p.after); n < p.config().Replicas {
		w = append(w, fmt.Sprintf("%s %s for %d replicas: partitions have %s until more join.",
			words.Count(n, "member"), words.Form(n, "stays", "stay"), p.config().Replicas, words.Count(n, "copy")))
	}
	if idle := p.idle(); len(idle) > 0 {
		w = append(w, fmt.Sprintf("%s down and counted as failed in what the cluster bears.", are(idle)))
	}
	switch {
	case p.during.Nodes < 0 && was.Nodes >= 0:
		w = append(w, "While the copies are made, some partitions cannot be read and written at quorum.")
	case p.during.Nodes < min(was.Nodes, will.Nodes):
		w = append(w, fmt.Sprintf("While the copies are made, the cluster bears the failure of %s; now it bears %d.",
			none(p.during.Nodes, "member"), was.Nodes))
	}
	switch {
	case will.Nodes < 0:
		w = append(w, "Afterwards some partitions still cannot be read and written at quorum: members that are down must come back, or be removed or replaced.")
	case will.Nodes < was.Nodes:
		w = append(w, fmt.Sprintf("Afterwards the cluster bears the failure of %s; now it bears %d.", none(will.Nodes, "member"), was.Nodes))
	}
	if will.Nodes >= 0 && will.Zones < was.Zones {
		w = append(w, fmt.Sprintf("Afterwards the cluster bears the failure of %s; now it bears %d.", none(will.Zones, "zone"), was.Zones))
	}
	return w
}

// idle are the members that are down and in no other sentence.
func (p *planner) idle() []string {
	return p.down(func(r state.Member) bool {
		e := p.entries[r.ID]
		return e != nil && e.In == 0 && r.State != state.Leaving && !p.blocked[r.ID]
	})
}

// warnMembers is about labels that are likely not meant so.
func (p *planner) warnMembers() (w []string) {
	unzoned := labels(p.newcomers(), func(r state.Member) bool { return r.Zone == "" })
	if len(unzoned) > 0 && slices.ContainsFunc(present(p.before), func(r state.Member) bool { return r.Zone != "" }) {
		w = append(w, fmt.Sprintf("%s no zone, while others have one: members without a zone are taken to fail together.", have(unzoned)))
	}
	for _, dead := range gone(p.before, p.after) {
		now, _ := p.after.Member(dead.ID)
		successor, ok := p.after.Member(now.Successor)
		if ok && (successor.Zone != dead.Zone || successor.Weight != dead.Weight) {
			w = append(w, fmt.Sprintf("%s (zone %q, weight %d) differs from %s (zone %q, weight %d): more moves than what %s had.",
				label(successor), successor.Zone, successor.Weight, label(dead), dead.Zone, dead.Weight, label(dead)))
		}
		if e := p.entries[now.Successor]; e != nil && e.PartitionsBefore > 0 {
			w = append(w, fmt.Sprintf("%s is a target of %s already: with the place of %s it gives up its own.",
				label(successor), words.Count(e.PartitionsBefore, "partition"), label(dead)))
		}
	}
	if q, n := p.config().Partitions, countPlaced(p.after); n > countPlaced(p.before) && n > p.config().EvenUpTo() {
		w = append(w, fmt.Sprintf("%d partitions are few for %s: loads will differ more than usual (12 partitions a member keep them even).",
			q, words.Count(n, "member")))
	}
	return w
}

// warnNumbers says what the plan's numbers are not.
func (p *planner) warnNumbers() (w []string) {
	successors := map[ring.NodeID]bool{} // their places do not depend on their IDs
	for _, r := range p.after.Members {
		successors[r.Successor] = true
	}
	unknown := labels(p.newcomers(), func(r state.Member) bool { return r.ID == NewID(r.Name) && !successors[r.ID] })
	if n := len(unknown); n > 0 {
		w = append(w, fmt.Sprintf("The numbers are an estimate: which partitions %s %s depends on %s that %s will mint.",
			words.List(unknown), words.Form(n, "gets", "get"), words.Form(n, "the ID", "the IDs"), words.Form(n, "its store", "their stores")))
	}
	if p.owed > 0 {
		w = append(w, fmt.Sprintf("%s that earlier changes still owe %s counted in.", words.Count(p.owed, "copy"), words.Form(p.owed, "is", "are")))
	}
	return w
}

func (p *planner) config() ring.Config { return p.viewAfter.Ring().Config() }

// newcomers are the members that were not there before.
func (p *planner) newcomers() []state.Member {
	return slices.DeleteFunc(present(p.after), func(r state.Member) bool {
		_, known := p.before.Member(r.ID)
		return known
	})
}

// down are the labels, sorted, of the members after the change that match and are down.
func (p *planner) down(match func(state.Member) bool) []string {
	return labels(present(p.after), func(r state.Member) bool { return match(r) && !p.alive(r.ID) })
}

// labels are the labels, sorted, of the members that match.
func labels(all []state.Member, match func(state.Member) bool) (names []string) {
	for _, r := range all {
		if match(r) {
			names = append(names, label(r))
		}
	}
	slices.Sort(names)
	return names
}
