package ring

import (
	"slices"

	"starling/internal/invariant"
)

// This file is the only place that decides which replicas are enough. Each purpose has a function
// that returns a [Quorum]. "Why read and write quorums overlap" in doc.go has the proof.
//
// The methods of [View] take a placement, which may be from an earlier view. Replicas vote only
// under the hash of that placement, so its lists define the voters. The view supplies the losses.

// A Quorum describes the sets of nodes whose responses are enough for one purpose in one partition.
type Quorum struct {
	// Voters are the nodes whose responses count. The slice must not be modified.
	Voters []NodeID
	// Needed is the number of votes that the quorum needs. It may exceed the number of voters.
	Needed int
	// The first Owners voters are owners, and OwnersNeeded of the votes must come from them.
	Owners, OwnersNeeded int
	// WaiverOwners, unless it is 0, is the number of owners whose votes waive one of the Needed
	// votes. See [Placement.WriteQuorum].
	WaiverOwners int
	// IsRaised is true if lost logs have made every voter necessary, whatever the request asked
	// for.
	IsRaised bool
	// InDoubt is true if an acknowledged write may be missing even from the responses of all
	// voters. The methods of Quorum ignore this field, because only some purposes must stop in that
	// case.
	InDoubt bool
}

// Spare returns how many of the voters in a set can fail, whichever they are, before the others are
// too few. The result is negative if the set is not a quorum. has reports membership in the set.
func (q Quorum) Spare(has func(NodeID) bool) int {
	votes, owners := q.count(has)

	spare := votes - q.Needed
	if q.WaiverOwners > 0 {
		spare = max(spare, min(spare+1, owners-q.WaiverOwners))
	}
	if q.OwnersNeeded > 0 {
		spare = min(spare, owners-q.OwnersNeeded)
	}
	return spare
}

// IsMetBy reports whether the nodes for which has returns true are enough.
func (q Quorum) IsMetBy(has func(NodeID) bool) bool { return q.Progress(has, 0).IsMet() }

// Progress compares a set of nodes with the quorum. hints is the number of fallbacks that vote in
// place of the voters outside that set. A fallback never counts as an owner.
func (q Quorum) Progress(has func(NodeID) bool, hints int) Progress {
	votes, owners := q.count(has)

	needed := q.Needed
	if q.WaiverOwners > 0 && owners >= q.WaiverOwners {
		needed--
	}

	if votes+hints >= needed && owners < q.OwnersNeeded {
		return Progress{Required: q.OwnersNeeded, Received: owners}
	}
	return Progress{Required: needed, Received: votes + hints}
}

// assertOverlap checks that any two sets which meet q have a voter in common.
func (q *Quorum) assertOverlap() {
	smallest := q.Needed
	if q.WaiverOwners > 0 {
		smallest--
	}

	if 2*smallest <= len(q.Voters) {
		invariant.Failf("ring: %d of %d voters count as a majority", smallest, len(q.Voters))
	}
}

func (q Quorum) count(has func(NodeID) bool) (votes, owners int) {
	for i, id := range q.Voters {
		if has(id) {
			votes++
			if i < q.Owners {
				owners++
			}
		}
	}
	return votes, owners
}

// Progress counts the votes towards a quorum. If only the owners among them are too few, both
// numbers refer to the owners.
type Progress struct{ Required, Received int }

// IsMet reports whether the votes are enough.
func (p Progress) IsMet() bool { return p.Received >= p.Required }

// In returns the membership function of a list of nodes, for use with the methods of [Quorum].
func In(nodes []NodeID) func(NodeID) bool {
	return func(id NodeID) bool { return slices.Contains(nodes, id) }
}

// A Size is a positive number of replicas, [Majority] or [All].
type Size int

// These sizes depend on the number of owners. Both are at least 1, because nothing can be read
// without an owner.
const (
	Majority Size = -1
	All      Size = -2
)

func (s Size) of(owners int) int {
	switch s {
	case Majority:
		return owners/2 + 1
	case All:
		return max(1, owners)
	}
	return int(s)
}

// A Demand is the consistency that a request asks for (Dynamo, section 4.5).
type Demand struct {
	// Size is R or W. AtMost, unless it is 0, limits Size.
	Size, AtMost Size
	// Owners is PR or PW, the number of votes that must come from owners. It may be 0.
	Owners int
	// IsSloppy is true for a request that accepts the responses of fallbacks.
	IsSloppy bool
}

// of returns the number of votes that d needs from the given number of owners.
func (d Demand) of(owners int) int {
	needed := d.Size.of(owners)
	if d.AtMost != 0 {
		needed = min(needed, d.AtMost.of(owners))
	}
	return max(needed, d.Owners)
}

// among returns the quorum of d if only the given owners vote.
func (d Demand) among(owners []NodeID) Quorum {
	return Quorum{Voters: owners, Needed: d.of(len(owners)), Owners: len(owners), OwnersNeeded: d.Owners}
}

// WriteQuorum returns the quorum of a strict write. It needs one more vote than d for each writer
// that is not an owner, from any of the writers.
//
// One of those votes is waived if the owners alone satisfy d, there is room for another owner, and
// d would need no more votes with that owner. For example, two owners are a majority both before
// and after a third node is in sync, so they do not need its vote.
func (p Placement) WriteQuorum(d Demand) Quorum {
	q := d.among(p.Owners)
	if !p.IsInHandover() {
		return q
	}

	if p.isUnderReplicated && d.of(q.Owners+1) == q.Needed {
		q.WaiverOwners = q.Needed
	}

	q.Voters = p.Writers()
	q.Needed += len(q.Voters) - q.Owners
	return q
}

// LiveWriteQuorum returns the quorum of a write, given the nodes that are up. isUp must return
// false only for the nodes that are known to be down.
//
// The result equals [Placement.WriteQuorum], unless the write is sloppy and the writers that are up
// cannot meet that quorum. The write then needs as many votes as there are such writers, but at
// least as many as outside a handover, and reads can miss it until it is repaired. A demand for
// [All], or for votes from owners, is never lowered.
func (p Placement) LiveWriteQuorum(d Demand, isUp func(NodeID) bool) (q Quorum) {
	if invariant.Enabled && d == (Demand{Size: Majority}) {
		defer q.assertOverlap()
	}

	q = p.WriteQuorum(d)
	mayBeLowered := d.IsSloppy && d.Size != All && d.Owners == 0
	if !mayBeLowered || !p.IsInHandover() || q.IsMetBy(isUp) {
		return q
	}

	if floor := d.of(q.Owners); floor <= q.Owners {
		invariant.Rare("ring: a sloppy write lowers its quorum in a handover")
		up, _ := q.count(isUp)
		q.Needed, q.WaiverOwners = max(floor, up), 0
	}
	return q
}

// MajorityWrite returns the quorum of a write at the default consistency. Any two such quorums
// overlap. Links and restores write to it, and health checks and plans measure availability by it.
func (p Placement) MajorityWrite() Quorum { return p.WriteQuorum(Demand{Size: Majority}) }

// WriteBackQuorum returns the replicas that must store the result of a read with the given quorum
// before a watch or feed delivers it. As many writers may lack the result as the read could omit.
func (p Placement) WriteBackQuorum(read Quorum) Quorum {
	q := p.MajorityWrite()
	q.Needed = len(q.Voters) - (len(read.Voters) - read.Needed)
	if read.IsRaised {
		q.WaiverOwners = 0
	}
	return q
}

// OwnerMajority returns a majority of the owners. No [Placement.MajorityWrite] under this placement
// can bypass it, so it is enough to fence writes, as the drop of a bucket does.
func (p Placement) OwnerMajority() Quorum { return Demand{Size: Majority}.among(p.Owners) }

// ReadQuorum returns the quorum of a get or a listing.
//
// If the cluster is shrinking to an odd number of owners below N-1, a strict read still counts the
// first outgoing node as an owner; see "Clusters with fewer than N nodes" in the package
// documentation.
func (v *View) ReadQuorum(pl Placement, d Demand) Quorum {
	if d.IsSloppy {
		return v.afterLogLoss(pl, d.among(pl.Owners))
	}
	return v.afterLogLoss(pl, d.among(v.strictReaders(pl)))
}

func (v *View) strictReaders(pl Placement) []NodeID {
	if n := len(pl.Owners); len(pl.Outgoing) > 0 && n%2 == 1 && n < v.ring.cfg.Replicas-1 {
		invariant.Rare("ring: a strict read counts an outgoing node")
		return slices.Concat(pl.Owners, pl.Outgoing[:1])
	}
	return pl.Owners
}

// afterLogLoss adjusts a quorum that must find every acknowledged write to the partition's
// [LogLoss].
func (v *View) afterLogLoss(pl Placement, q Quorum) Quorum {
	switch v.LogLoss(pl.Partition) {
	case MinorityLost: // An acknowledged write may survive on only one owner.
		q.Needed, q.IsRaised = max(q.Needed, len(q.Voters)), true
		q.WaiverOwners = 0
	case MajorityLost:
		q.InDoubt = true
	}
	return q
}

// ConsensusQuorum returns the quorum of every round of a linearizable register. A register cannot
// tolerate a forgotten promise, so any loss beyond a single owner puts it in doubt.
func (v *View) ConsensusQuorum(pl Placement) (q Quorum) {
	if invariant.Enabled {
		defer q.assertOverlap()
	}

	q = pl.MajorityWrite()
	q.InDoubt = v.MayHaveLostWrites(pl.Partition) || v.LogLoss(pl.Partition) != QuorumIntact
	return q
}

// SettleQuorum returns the quorum of both phases of a ballot that settles a map or counter. Unlike
// a register, such a key continues with the remaining data after owners have been removed.
func (v *View) SettleQuorum(pl Placement) (q Quorum) {
	if invariant.Enabled {
		defer q.assertOverlap()
	}

	return v.afterLogLoss(pl, pl.MajorityWrite())
}

// BootstrapQuorum returns the owners that must confirm a pending node, and supply their data to it.
func (v *View) BootstrapQuorum(pl Placement) Quorum { return v.afterLogLoss(pl, pl.OwnerMajority()) }

// ReleaseQuorum returns the owners that must confirm before an outgoing node clears its in-sync
// bit. One of N owners may be missing, if the others are a majority.
func (v *View) ReleaseQuorum(pl Placement) Quorum {
	q := Demand{Size: All}.among(pl.Owners)
	if !pl.isUnderReplicated && v.ring.cfg.KeepsMajority(q.Needed-1) {
		q.Needed--
	}
	return q
}

// MustPushBeforeRelease reports whether an outgoing node must send its data to the owners that have
// confirmed its release, given their number. It must if they may be left as fewer than N owners.
func (c Config) MustPushBeforeRelease(confirmed int) bool { return confirmed < c.Replicas }

// RepairQuorum returns the replicas that can confirm the repair of a damaged key. The damaged
// replica cannot vote, so the quorum has the smallest size that intersects every majority.
//
// Two kinds of node are not owners, but may have been part of the majority that acknowledged a
// write: a member that has lost its write-ahead log, and a node that is leaving a cluster with
// fewer than N remaining members. The leaving node still has its data, and so can confirm.
func (v *View) RepairQuorum(pl Placement) Quorum {
	q := pl.OwnerMajority()
	if v.IsUnderReplicated(pl.Partition) {
		q.Voters = slices.Concat(pl.Owners, pl.Outgoing)
		q.InDoubt = v.hasLostData // The damaged replica and a lost member may have been a majority.
	}

	formerOwners := len(q.Voters) + v.countBehind(pl.Partition)
	q.Needed = halfOf(max(min(formerOwners, v.ring.cfg.Replicas), v.ring.width))
	return q
}

// BackupQuorum returns the replicas that a backup must read.
//
// Half of the owners overlap with each of their majorities, so a cluster of two can be backed up
// while one member is down. That is not enough if a writer may have seen one more owner: its quorum
// could consist of that node and the unavailable owners. An outgoing node is still in sync, and so
// counts towards the larger quorum.
func (v *View) BackupQuorum(pl Placement) Quorum {
	q := Demand{Size: 1, Owners: halfOf(len(pl.Owners))}.among(pl.Owners)
	q.InDoubt = v.MayHaveLostWrites(pl.Partition)

	mayHaveHadMore := pl.IsMoving() || v.hasLostData || v.countBehind(pl.Partition) > 0
	if v.IsUnderReplicated(pl.Partition) && mayHaveHadMore {
		q.Voters = slices.Concat(pl.Owners, pl.Outgoing)
		q.Needed = Majority.of(len(v.strictReaders(pl)))
	}
	return q
}

// halfOf returns the smallest number of n replicas that intersects each of their majorities.
func halfOf(n int) int { return max(1, n-Majority.of(n)+1) }

// HintQuorum returns the quorum of a leaving node that moves a hint to some of the given receivers.
//
// The hint may have counted towards a sloppy quorum, and the node does not know which members hold
// the other copies. If the only receiver held one of them, the write would be left on fewer disks
// than a quorum. The receivers must therefore form a majority on their own.
func (v *View) HintQuorum(pl Placement, receivers []NodeID) Quorum {
	return Quorum{Voters: receivers, Needed: Majority.of(max(len(pl.Owners), v.ring.width))}
}

// KeepsMajority reports whether the given number of a partition's replicas is a majority of N. If
// fewer remain, they can lack an acknowledged write, or can make an unacknowledged write visible.
func (c Config) KeepsMajority(remaining int) bool { return remaining >= Majority.of(c.Replicas) }

// HasSloppyQuorum reports whether a sloppy write at the default consistency can succeed on the
// members for which isUp returns true.
func (v *View) HasSloppyQuorum(pl Placement, isUp func(NodeID) bool) bool {
	hints := 0
	for id := range v.Fallbacks(pl.Partition) {
		if isUp(id) && !v.IsDraining(id) {
			hints++
		}
	}

	q := pl.LiveWriteQuorum(Demand{Size: Majority, IsSloppy: true}, isUp)
	return len(pl.Owners) > 0 && q.Progress(isUp, hints).IsMet()
}

// NeedsSecondZone reports whether a sloppy write that has met q should wait for a copy in another
// zone. holders lists the nodes that have stored the write. It should wait if they all share a
// zone, unless the voters among them meet q without hints, or q asks for a single copy.
func (v *View) NeedsSecondZone(q Quorum, holders []NodeID) bool {
	isElsewhere := func(id NodeID) bool { return !v.SharesZone(id, holders[0]) }
	return q.Needed > 1 && !q.IsMetBy(In(holders)) && !slices.ContainsFunc(holders, isElsewhere)
}

// CanServeFeed reports whether the members for which isUp returns true can serve a change feed of
// the partitions in [from, to). They must include a majority of each partition's owners, so that
// every key can be read, and every strict write reaches one of their journals.
func (v *View) CanServeFeed(from, to int, isUp func(NodeID) bool) bool {
	lacksOwners := func(pl Placement) bool { return !pl.OwnerMajority().IsMetBy(isUp) }
	return !slices.ContainsFunc(v.placements[from:to], lacksOwners)
}

// HasSpareOwner reports whether every partition has N owners, of which a majority remains if any
// one fails. Every acknowledged write is then in the journals of two members.
func (v *View) HasSpareOwner() bool {
	cfg := v.ring.cfg
	lacksOwners := func(pl Placement) bool { return len(pl.Owners) < cfg.Replicas }
	return cfg.KeepsMajority(cfg.Replicas-1) && !slices.ContainsFunc(v.placements, lacksOwners)
}
