package topology

import (
	"cmp"
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/internal/words"
	"starling/ring"
)

// NewPlan computes the data movement between two maps of one cluster, where after is the result of
// calling [Apply] on before. If the maps are the same, the plan describes the transfers still
// outstanding from earlier changes. NewPlan returns [ErrChange] if the maps belong to different
// clusters, or the error from building the ring if a map is invalid.
func NewPlan(before, after state.Map, f Facts) (Plan, error) {
	if before.Settings != after.Settings {
		return Plan{}, fmt.Errorf("%w: the old and new maps belong to different clusters", ErrChange)
	}

	p := planner{
		facts:   f,
		before:  withoutBootstrapping(before),
		after:   withoutBootstrapping(after),
		entries: map[ring.NodeID]*entry{},
	}

	if err := p.buildViews(); err != nil {
		return Plan{}, err
	}

	p.initEntries()
	for part := range p.viewAfter.Ring().Config().Partitions {
		p.countTransfers(part)
	}

	p.countDroppedReplicas()
	if err := p.computeFaultTolerance(); err != nil {
		return Plan{}, err
	}

	v := removalImpact(before, after, p.isAlive)
	p.plan.Lost = v.Lost
	p.plan.AtRisk = v.AtRisk
	p.plan.Unreachable = v.Unreachable
	p.findPartitionsInDoubt()
	p.planDisks()
	p.collect()
	p.plan.Shortage = p.describeShortage(func(e *entry) bool { return e.isBurdened })
	p.plan.Objections = p.objections()
	p.plan.Warnings = p.warnings()
	return p.plan, nil
}

// withoutBootstrapping returns m without bootstrap announcements, so that only targets are pending.
// A member that the change displaces will withdraw its announcement and copy nothing.
func withoutBootstrapping(m state.Map) state.Map {
	m.Members = slices.Clone(m.Members)
	for i := range m.Members {
		m.Members[i].Bootstrapping = nil
	}
	return m
}

// planner holds the intermediate state of NewPlan.
type planner struct {
	facts                 Facts
	before, after         state.Map
	viewBefore, viewAfter *ring.View
	// viewFinal is the view once all possible transfers have finished.
	viewFinal *ring.View
	entries   map[ring.NodeID]*entry
	plan      Plan

	// toleranceDuring applies while the new replicas are learners, which count in no quorum.
	// toleranceInHandover applies to the few partitions that are in their final handover.
	toleranceDuring, toleranceInHandover FaultTolerance

	outstanding int // transfers still outstanding from earlier changes
	// transfers that cannot start; blocked holds the down members that they wait for
	numBlocked int
	blocked    map[ring.NodeID]bool
}

// entry accumulates one member's part of the plan.
type entry struct {
	NodePlan
	ready      []int // partitions that the member can bootstrap now
	readyBytes int64 // total size of the partitions that it can copy now
	deferred   int   // partitions that the member cannot hand over because it is down
	// isBurdened is true if the member receives a replica that it would not receive without the
	// change.
	isBurdened bool
}

func (p *planner) buildViews() (err error) {
	if p.viewBefore, err = p.before.View(); err != nil {
		return err
	}
	p.viewAfter, err = p.after.ViewFrom(p.viewBefore)
	return err
}

// isAlive reports whether a member is alive. Members that the change adds are assumed to be alive.
func (p *planner) isAlive(id ring.NodeID) bool {
	if _, known := p.before.Member(id); !known {
		return true
	}
	return p.facts.alive(id)
}

// initEntries creates an entry for each member, except members that were removed before this
// change.
func (p *planner) initEntries() {
	for _, r := range p.after.Members {
		if old, ok := p.before.Member(r.ID); ok && old.State == state.Removed {
			continue
		}

		p.entries[r.ID] = &entry{NodePlan: NodePlan{
			ID:               r.ID,
			Name:             r.Name,
			State:            r.State,
			Down:             !p.isAlive(r.ID),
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

// countTransfers adds one partition's transfers to the plan.
func (p *planner) countTransfers(part int) {
	pl := p.viewAfter.Placement(part)
	size := p.bytes(part)
	if len(pl.Pending) == 0 {
		return
	}

	p.plan.Partitions++
	p.plan.Replicas += len(pl.Pending)
	p.plan.Bytes += size * int64(len(pl.Pending))
	sources := slices.DeleteFunc(slices.Clone(pl.Owners), func(id ring.NodeID) bool { return p.entries[id].Down })

	canStart := p.viewAfter.BootstrapQuorum(pl).IsMetBy(ring.In(sources)) || p.canRebuild(pl)
	isDeferred := pl.IsHandoverDeferred(p.isAlive)
	if id, _ := pl.Displaced(); isDeferred {
		p.entries[id].deferred++
	}

	for _, id := range pl.Pending {
		e := p.entries[id]
		e.ReplicasIn++
		e.BytesIn += size
		if slices.Contains(p.viewBefore.Placement(part).Pending, id) {
			p.outstanding++
		} else {
			e.isBurdened = true
		}

		switch {
		case e.Down:
		case !canStart:
			p.recordBlocked(pl)
		default:
			p.addBytesSent(sources, id, size)
			e.readyBytes += size
			if !isDeferred {
				e.ready = append(e.ready, part)
			}
		}
	}
}

// canRebuild reports whether a partition without owners can be rebuilt from the remaining data.
// This requires a forced removal to have accepted the loss, and all of the partition's pending
// nodes to be alive.
func (p *planner) canRebuild(pl ring.Placement) bool {
	return len(pl.Owners) == 0 && p.after.HasForcedRemoval() &&
		!slices.ContainsFunc(pl.Pending, func(id ring.NodeID) bool { return p.entries[id].Down })
}

// recordBlocked counts a transfer that cannot start, and records the down members that it waits
// for. These are the partition's owners or, if it has none and is being rebuilt, its pending nodes.
func (p *planner) recordBlocked(pl ring.Placement) {
	p.numBlocked++
	if p.blocked == nil {
		p.blocked = map[ring.NodeID]bool{}
	}

	needed := pl.Owners
	if len(needed) == 0 && p.after.HasForcedRemoval() {
		needed = pl.Pending
	}

	for _, id := range needed {
		if p.entries[id].Down {
			p.blocked[id] = true
		}
	}
}

// addBytesSent divides the bytes of one new replica evenly among its sources. If some of them are
// in the receiver's zone, the others send nothing.
func (p *planner) addBytesSent(sources []ring.NodeID, receiver ring.NodeID, bytes int64) {
	isRemote := func(id ring.NodeID) bool { return !p.viewAfter.SharesZone(id, receiver) }
	if near := slices.DeleteFunc(slices.Clone(sources), isRemote); len(near) > 0 {
		sources = near
	}

	for i, id := range sources {
		remaining := int64(len(sources) - i)
		share := (bytes + remaining - 1) / remaining
		p.entries[id].BytesSent += share
		bytes -= share
	}
}

// countDroppedReplicas counts the in-sync replicas that each member will no longer hold.
func (p *planner) countDroppedReplicas() {
	r := p.viewAfter.Ring()
	for _, old := range currentMembers(p.before) {
		e := p.entries[old.ID]
		for part := range r.Config().Partitions {
			if old.InSync.Get(part) && !slices.Contains(r.Targets(part), old.ID) {
				e.ReplicasOut++
				e.BytesOut += p.bytes(part)
			}
		}
	}
}

// computeFaultTolerance computes the cluster's fault tolerance before the change, during the
// transfers, and after all possible transfers have finished.
func (p *planner) computeFaultTolerance() error {
	p.plan.ToleranceBefore = faultTolerance(p.viewBefore, p.isAlive)
	p.toleranceDuring = faultTolerance(p.viewAfter, p.isAlive)
	m, announced := p.after, p.after
	for _, r := range p.after.Members {
		if e := p.entries[r.ID]; e != nil && len(e.ready) > 0 {
			voter := r
			voter.Bootstrapping = state.Bits{}.With(e.ready...)
			announced = announced.With(voter)

			r.MarkInSync(p.viewAfter, e.ready...)
			m = m.With(r)
		}
	}

	handoverView, err := announced.ViewFrom(p.viewAfter)
	if err != nil {
		return err
	}
	p.toleranceInHandover = faultTolerance(handoverView, p.isAlive)

	finalView, err := m.ViewFrom(p.viewAfter)
	if err != nil {
		return err
	}

	if p.viewFinal, err = p.releaseOutgoing(m, finalView); err != nil {
		return err
	}

	p.plan.ToleranceAfter = faultTolerance(p.viewFinal, p.isAlive)
	return nil
}

// findPartitionsInDoubt finds the partitions that the change puts in doubt. It uses the final view,
// because a doubt that ends with the transfers needs no administrator.
func (p *planner) findPartitionsInDoubt() {
	for part := range p.config().Partitions {
		if p.viewFinal.MayHaveLostWrites(part) && !p.viewBefore.MayHaveLostWrites(part) {
			p.plan.InDoubt = append(p.plan.InDoubt, part)
		}
	}

	if len(p.plan.InDoubt) > 0 {
		p.plan.BlockedBuckets = len(p.after.Buckets.Linearizable())
	}
}

// releaseOutgoing simulates outgoing members clearing their in-sync bits, and returns the final
// view. It repeats until nothing changes, because in a small cluster owners leave one at a time.
func (p *planner) releaseOutgoing(m state.Map, v *ring.View) (*ring.View, error) {
	for {
		released := p.releasable(v)
		if len(released) == 0 {
			return v, nil
		}

		for id, parts := range released {
			r, _ := m.Member(id)
			r.InSync = r.InSync.Without(parts...)
			m = m.With(r)
		}

		var err error
		if v, err = m.ViewFrom(v); err != nil {
			return nil, err
		}
	}
}

// releasable returns, for each live member, the partitions in which it is outgoing and can clear
// its in-sync bit. Enough owners must be alive to confirm this.
func (p *planner) releasable(v *ring.View) map[ring.NodeID][]int {
	parts := map[ring.NodeID][]int{}
	for part := range v.Ring().Config().Partitions {
		pl := v.Placement(part)
		if v.ReleaseQuorum(pl).IsMetBy(p.isAlive) {
			for _, id := range pl.Outgoing {
				if !p.entries[id].Down {
					parts[id] = append(parts[id], part)
				}
			}
		}
	}

	return parts
}

// collect copies the entries into the plan and estimates its duration.
func (p *planner) collect() {
	var busiest int64
	for _, e := range p.entries {
		busiest = max(busiest, e.readyBytes, e.BytesSent)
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

// displayName returns the member's name, or its ID if it has no name.
func displayName(r state.Member) string {
	if r.Name == "" {
		return r.ID.String()
	}
	return r.Name
}

// displayNameOf returns the display name of the member with the given ID.
func displayNameOf(m state.Map, id ring.NodeID) string {
	r, ok := m.Member(id)
	if !ok {
		return id.String()
	}
	return displayName(r)
}

// formatCount is like [words.Count], but writes "no" instead of 0.
func formatCount(n int, noun string) string {
	if n == 0 {
		return "no " + noun
	}
	return words.Count(n, noun)
}

// listWithIs joins names and appends "is" or "are", as in "n4 is" or "n4 and n5 are".
func listWithIs(names []string) string {
	return words.List(names) + words.ChooseForm(len(names), " is", " are")
}

// listWithHas joins names and appends "has" or "have".
func listWithHas(names []string) string {
	return words.List(names) + words.ChooseForm(len(names), " has", " have")
}

// objections returns the reasons to reject the change.
func (p *planner) objections() (reasons []string) {
	if p.plan.Shortage != "" {
		reasons = append(reasons, p.plan.Shortage+". Free up space or add a node first")
	}

	// Only a member itself can write its zone, so an existing member cannot inherit one.
	for _, dead := range removedMembers(p.before, p.after) {
		current, _ := p.after.Member(dead.ID)
		if successor, ok := p.after.Member(current.Successor); ok && successor.Zone == "" && dead.Zone != "" {
			reasons = append(reasons, fmt.Sprintf(
				"%[1]s has no zone, but %[2]s is in zone %[3]s. Restart %[1]s with --zone %[3]s first",
				displayName(successor), displayName(dead), dead.Zone))
		}
	}
	return reasons
}

// warnings returns the plan's warnings, most severe first.
func (p *planner) warnings() []string {
	return slices.Concat(p.warnDataLoss(), p.warnDoubt(), p.warnDisks(), p.warnDepartures(),
		p.warnWaiting(), p.warnFailures(), p.warnMembers(), p.warnNumbers())
}

// warnDataLoss returns warnings about data that may be lost.
func (p *planner) warnDataLoss() (w []string) {
	removedNames := words.List(displayNames(removedMembers(p.before, p.after), func(state.Member) bool { return true }))
	if n := len(p.plan.Lost); n > 0 {
		w = append(w, fmt.Sprintf(
			"The last in-sync %s of %s %s removed with %s: the data is lost, except for anything in hints and "+
				"partial replicas (partitions %s).",
			words.ChooseForm(n, "replica", "replicas"), words.Count(n, "partition"),
			words.ChooseForm(n, "is", "are"), removedNames, words.List(p.plan.Lost)))
	}

	if n := len(p.plan.AtRisk); n > 0 {
		w = append(w, fmt.Sprintf(
			"%s %s no majority of in-sync replicas until re-replicated: writes acknowledged only by %s "+
				"are lost, and one more failure may lose the remaining data.",
			words.Count(n, "partition"), words.ChooseForm(n, "keeps", "keep"), removedNames))
	}

	if n := len(p.plan.Unreachable); n > 0 {
		down := p.downNames(func(r state.Member) bool {
			return slices.ContainsFunc(p.plan.Unreachable, r.InSync.Get)
		})
		w = append(w, fmt.Sprintf(
			"%s %s in-sync replicas only on members that are down (%s) and cannot be read until one of them is back.",
			words.Count(n, "partition"), words.ChooseForm(n, "has", "have"), words.List(down)))
	}

	if n := len(ownerlessPartitions(p.viewBefore)); n > 0 {
		w = append(w, fmt.Sprintf("%s %s no in-sync replica on any member, even before this change.",
			words.Count(n, "partition"), words.ChooseForm(n, "has", "have")))
	}
	return w
}

// warnDoubt warns about the partitions that the change puts in doubt.
func (p *planner) warnDoubt() []string {
	if len(p.plan.InDoubt) == 0 {
		return nil
	}

	text := fmt.Sprintf("%d of %d partitions will be in doubt, because they may have lost their latest writes. ",
		len(p.plan.InDoubt), p.config().Partitions)
	if p.plan.BlockedBuckets == 0 {
		return []string{text + "The cluster reports this until you run `starling cluster accept-loss`. " +
			"It has no linearizable bucket, whose keys in these partitions would be blocked until then."}
	}

	return []string{text + fmt.Sprintf(
		"Their keys in %s are unavailable, even after the transfers, until you run `starling cluster accept-loss`.",
		words.Count(p.plan.BlockedBuckets, "linearizable bucket"))}
}

// warnDepartures warns about removing a member that is up, and about a leave by a member that is
// down.
func (p *planner) warnDepartures() (w []string) {
	up := displayNames(removedMembers(p.before, p.after), func(r state.Member) bool { return p.isAlive(r.ID) })
	if len(up) > 0 {
		w = append(w, fmt.Sprintf(
			"%s up: let %s leave instead, so that %s can hand off data that no other member has.",
			listWithIs(up), words.ChooseForm(len(up), "it", "them"), words.ChooseForm(len(up), "it", "they")))
	}

	if down := p.downNames(func(r state.Member) bool { return r.State == state.Leaving }); len(down) > 0 {
		w = append(w, fmt.Sprintf(
			"%s down and cannot hand off data: the leave waits until %s back. "+
				"Remove or replace a member that is permanently gone.",
			listWithIs(down), words.ChooseForm(len(down), "it is", "they are")))
	}
	return w
}

// warnWaiting returns warnings about transfers that cannot start now.
func (p *planner) warnWaiting() (w []string) {
	for _, n := range p.plan.Nodes {
		if n.Down && n.ReplicasIn > 0 {
			w = append(w, fmt.Sprintf("%s is down: %s to it %s until it is back.",
				displayNameOf(p.after, n.ID), words.Count(n.ReplicasIn, "transfer"),
				words.ChooseForm(n.ReplicasIn, "waits", "wait")))
		}
		if deferred := p.entries[n.ID].deferred; deferred > 0 && n.State != state.Leaving {
			w = append(w, fmt.Sprintf("%s is down: it cannot hand over %s until it is back or removed.",
				displayNameOf(p.after, n.ID), words.Count(deferred, "partition")))
		}
	}

	if p.numBlocked > 0 {
		w = append(w, fmt.Sprintf(
			"%s cannot start now, because too few members are available to confirm and send the data: %s.",
			words.Count(p.numBlocked, "transfer"), p.blockedReason()))
	}
	return w
}

// blockedReason explains why the blocked transfers cannot start.
func (p *planner) blockedReason() string {
	if len(p.blocked) == 0 {
		return "there is no in-sync replica, and no forced removal has accepted the loss"
	}
	return listWithIs(p.downNames(func(r state.Member) bool { return p.blocked[r.ID] })) + " down"
}

// warnFailures returns warnings about reduced fault tolerance.
func (p *planner) warnFailures() (w []string) {
	before, after := p.plan.ToleranceBefore, p.plan.ToleranceAfter
	if n := countPlaced(p.after); n < p.config().Replicas {
		w = append(w, fmt.Sprintf(
			"%s %s for a replication factor of %d: partitions have only %s until more members join.",
			words.Count(n, "member"), words.ChooseForm(n, "remains", "remain"),
			p.config().Replicas, words.Count(n, "replica")))
	}
	if otherDown := p.otherDownMembers(); len(otherDown) > 0 {
		w = append(w,
			fmt.Sprintf("%s down and counted as failed when computing fault tolerance.",
				listWithIs(otherDown)))
	}

	switch {
	case p.toleranceDuring.Nodes < 0 && before.Nodes >= 0:
		w = append(w, "During the transfers, some partitions cannot be read and written at quorum.")
	case p.toleranceDuring.Nodes < min(before.Nodes, after.Nodes):
		w = append(w, fmt.Sprintf(
			"During the transfers, the cluster tolerates the failure of %s; it currently tolerates %d.",
			formatCount(p.toleranceDuring.Nodes, "member"), before.Nodes))
	case p.toleranceInHandover.Zones < min(before.Zones, after.Zones):
		w = append(w,
			"If a zone fails during the transfers, strict requests may fail for the few partitions "+
				"that are in their final handover.")
	}

	switch {
	case after.Nodes < 0:
		w = append(w,
			"Afterwards some partitions still cannot be read and written at quorum: "+
				"members that are down must come back, or be removed or replaced. Plan those removals first, "+
				"because they can leave linearizable keys unavailable until `starling cluster accept-loss`.")
	case after.Nodes < before.Nodes:
		w = append(w, fmt.Sprintf(
			"Afterwards the cluster tolerates the failure of %s; it currently tolerates %d.",
			formatCount(after.Nodes, "member"), before.Nodes))
	}

	if after.Nodes >= 0 && after.Zones < before.Zones {
		w = append(w, fmt.Sprintf(
			"Afterwards the cluster tolerates the failure of %s; it currently tolerates %d.",
			formatCount(after.Zones, "zone"), before.Zones))
	}
	return w
}

// otherDownMembers returns the names of the down members that no other warning mentions.
func (p *planner) otherDownMembers() []string {
	return p.downNames(func(r state.Member) bool {
		e := p.entries[r.ID]
		return e != nil && e.ReplicasIn == 0 && r.State != state.Leaving && !p.blocked[r.ID]
	})
}

// warnMembers returns warnings about zones, weights and cluster sizes that are probably unintended.
func (p *planner) warnMembers() (w []string) {
	unzoned := displayNames(p.newMembers(), func(r state.Member) bool { return r.Zone == "" })
	hasZone := func(r state.Member) bool { return r.Zone != "" }
	if len(unzoned) > 0 && slices.ContainsFunc(currentMembers(p.before), hasZone) {
		w = append(w, fmt.Sprintf(
			"%s no zone, but other members do: one failure domain may hold several replicas of a key.",
			listWithHas(unzoned)))
	}

	for _, dead := range removedMembers(p.before, p.after) {
		current, _ := p.after.Member(dead.ID)
		successor, ok := p.after.Member(current.Successor)
		if ok && (successor.Zone != dead.Zone || successor.Weight != dead.Weight) {
			w = append(w, fmt.Sprintf(
				"%s (zone %q, weight %d) differs from %s (zone %q, weight %d): more data will move than %s held.",
				displayName(successor), successor.Zone, successor.Weight,
				displayName(dead), dead.Zone, dead.Weight, displayName(dead)))
		}
		if e := p.entries[current.Successor]; e != nil && e.PartitionsBefore > 0 {
			w = append(w, fmt.Sprintf(
				"%s is already a target of %s: replacing %s moves those partitions to other members.",
				displayName(successor), words.Count(e.PartitionsBefore, "partition"), displayName(dead)))
		}
	}

	q := p.config().Partitions
	n := countPlaced(p.after)
	if n > countPlaced(p.before) && n > p.config().MaxBalancedMembers() {
		w = append(w, fmt.Sprintf(
			"%d partitions are too few for %s: load will be less even than usual (even load needs "+
				"12 partitions per member).",
			q, words.Count(n, "member")))
	}

	return w
}

// warnNumbers returns caveats about the accuracy and scope of the plan's numbers.
func (p *planner) warnNumbers() (w []string) {
	successors := map[ring.NodeID]bool{} // a successor's placement depends on its slot, not its ID
	for _, r := range p.after.Members {
		successors[r.Successor] = true
	}

	unknown := displayNames(p.newMembers(), func(r state.Member) bool {
		return r.ID == PlaceholderID(r.Name) && !successors[r.ID]
	})

	if n := len(unknown); n > 0 {
		w = append(w, fmt.Sprintf(
			"The numbers are an estimate: which partitions %s %s depends on %s that %s will generate.",
			words.List(unknown), words.ChooseForm(n, "gets", "get"),
			words.ChooseForm(n, "the ID", "the IDs"), words.ChooseForm(n, "its store", "their stores")))
	}
	if p.outstanding > 0 {
		w = append(w, fmt.Sprintf("%s still outstanding from earlier changes %s included.",
			words.Count(p.outstanding, "transfer"), words.ChooseForm(p.outstanding, "is", "are")))
	}

	return w
}

func (p *planner) config() ring.Config { return p.viewAfter.Ring().Config() }

// newMembers returns the members that the change adds.
func (p *planner) newMembers() []state.Member {
	return slices.DeleteFunc(currentMembers(p.after), func(r state.Member) bool {
		_, known := p.before.Member(r.ID)
		return known
	})
}

// downNames returns the sorted names of the members that remain after the change, are down and
// satisfy match.
func (p *planner) downNames(match func(state.Member) bool) []string {
	return displayNames(currentMembers(p.after), func(r state.Member) bool { return match(r) && !p.isAlive(r.ID) })
}

// displayNames returns the sorted display names of the members that satisfy match.
func displayNames(all []state.Member, match func(state.Member) bool) (names []string) {
	for _, r := range all {
		if match(r) {
			names = append(names, displayName(r))
		}
	}
	slices.Sort(names)
	return names
}
