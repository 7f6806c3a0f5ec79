package ring

import (
	"bytes"
	"encoding/binary"
	"iter"
	"maps"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// Placement lists the nodes that currently store one partition, including nodes that data is moving
// to or from. Owners, Pending and Outgoing are disjoint. The lists are shared with the View and
// must not be modified.
//
// A read queries Owners, and a write is sent to [Placement.Writers]. A [Quorum] says which of their
// responses are enough.
type Placement struct {
	Partition int
	// Owners are the first N in-sync nodes in preference order, or all in-sync nodes if there are
	// fewer. They form the read and write quorums.
	//
	// There is one exception, which makes draining nodes leave a small cluster one at a time. If
	// the ring has fewer than N targets, and all targets and some draining nodes are in sync, the
	// number of owners is reduced by one. It never falls below the number of targets.
	Owners []NodeID
	// Pending are the nodes that are not yet in sync but are targets or have announced that they
	// are bootstrapping the partition (see [MemberPartitions]), in preference order.
	Pending []NodeID
	// Learners are the pending nodes that have made no announcement. They copy the partition, but
	// receive no writes and count in no quorum. A partition without an owner has no learners.
	Learners []NodeID
	// Outgoing are the in-sync nodes that are not owners, including draining nodes, in preference
	// order. A node stays outgoing until it clears its in-sync bit, because until then a ring
	// change could make it an owner again.
	Outgoing []NodeID
	// Hash is the placement hash. It covers the three lists, the pending nodes' announcements and
	// the view's epoch, and is never 0. Every replica request carries it, and a replica rejects a
	// request whose placement hash differs from its own.
	Hash uint64
	// isUnderReplicated is true if there are fewer than N owners.
	isUnderReplicated bool
}

// IsMoving reports whether the partition has pending or outgoing nodes.
func (p Placement) IsMoving() bool { return len(p.Pending)+len(p.Outgoing) > 0 }

// IsInHandover reports whether the partition is in its final handover, during which other nodes
// than the owners vote on writes.
func (p Placement) IsInHandover() bool {
	return len(p.Pending) > len(p.Learners) || len(p.Outgoing) > 0
}

// Replicas returns the owners, the pending nodes and the outgoing nodes, in a new slice.
func (p Placement) Replicas() []NodeID { return slices.Concat(p.Owners, p.Pending, p.Outgoing) }

// Writers returns the nodes that receive writes, which are the replicas other than the learners.
// The owners come first. The slice must not be modified.
func (p Placement) Writers() []NodeID {
	if p.IsInHandover() {
		return slices.DeleteFunc(p.Replicas(), p.IsLearner)
	}
	return p.Owners
}

// LayoutHash returns a hash of only the three lists. Unlike Hash, it does not change with the epoch
// or with announcements.
func (p Placement) LayoutHash() uint64 { return placementHash(0, p.Owners, p.Pending, p.Outgoing) }

// IsLearner reports whether id is one of the learners.
func (p Placement) IsLearner(id NodeID) bool { return slices.Contains(p.Learners, id) }

// IsWriter reports whether id is one of [Placement.Writers].
func (p Placement) IsWriter(id NodeID) bool { return p.IsReplica(id) && !p.IsLearner(id) }

// IsReplica reports whether id stores the partition as an owner, pending node or outgoing node.
func (p Placement) IsReplica(id NodeID) bool {
	return slices.Contains(p.Owners, id) || slices.Contains(p.Pending, id) || slices.Contains(p.Outgoing, id)
}

// PartitionVersion identifies a partition and the placement that the sender of a request used for
// it. The receiver rejects the request if its own placement hash differs.
type PartitionVersion struct {
	Partition     uint32
	PlacementHash uint64
}

// PartitionVersion returns the partition number and placement hash of p.
func (p Placement) PartitionVersion() PartitionVersion {
	return PartitionVersion{Partition: uint32(p.Partition), PlacementHash: p.Hash}
}

// MemberPartitions describes which partitions a member holds and which it is bootstrapping. Each
// bitmap has one bit per partition, starting with the lowest bit of the first byte, and missing
// bytes count as zero. A [View] retains the slices, so they must not be modified.
type MemberPartitions struct {
	// InSync is the set of partitions that the member holds completely.
	InSync []byte
	// Bootstrapping is the set of partitions whose final handover the member has announced. The
	// member is pending and receives writes in these partitions under every ring, until it marks
	// them in sync or withdraws the announcement.
	Bootstrapping []byte
	// Announcement identifies the last change that added a partition to Bootstrapping. A member
	// never reuses a value, so a withdrawn announcement cannot be mistaken for a later one.
	Announcement uint64
	// Behind is the set of partitions that the member held when it lost its write-ahead log, and
	// has not bootstrapped since. It does not affect placements.
	Behind []byte
}

func (m *MemberPartitions) isInSync(p int) bool { return bitset(m.InSync).get(p) }

func (m *MemberPartitions) isBootstrapping(p int) bool {
	return bitset(m.Bootstrapping).get(p) && !m.isInSync(p)
}

func isEquallyBehind(a, b MemberPartitions) bool { return bytes.Equal(a.Behind, b.Behind) }

// View combines a ring with its members' in-sync bits. Coordinators use it to route requests. It is
// immutable and safe for concurrent use.
type View struct {
	ring       *Ring
	epoch      uint64
	members    []MemberPartitions // indexed by member
	placements []Placement
	inDoubt    []int
	logLosses  map[int]LogLoss
	// hasLostData is set by [View.WithLostData].
	hasLostData bool
}

// NextView returns the view of ring r, calling partitionsOf to get the state of each member. It
// recomputes only the placements that differ from prev, which may be nil. If nothing has changed,
// it returns prev.
func NextView(prev *View, r *Ring, epoch uint64, partitionsOf func(NodeID) MemberPartitions) *View {
	q := r.cfg.Partitions
	v := &View{ring: r, epoch: epoch, members: make([]MemberPartitions, len(r.ids))}
	for i, id := range r.ids {
		v.members[i] = partitionsOf(id)
	}

	var changed []bool // nil means that all partitions changed
	if prev != nil && prev.ring == r {
		changed = v.changedSince(prev)
		if prev.epoch == epoch && !slices.Contains(changed, true) &&
			slices.EqualFunc(v.members, prev.members, isEquallyBehind) {
			return prev
		}
	}

	numInSync, numBootstrapping := make([]int, q), make([]int, q)
	for i := range v.members {
		h := &v.members[i]
		for p := range bitset(h.InSync).elementsBelow(q) {
			numInSync[p]++
		}
		for p := range bitset(h.Bootstrapping).elementsBelow(q) {
			if h.isBootstrapping(p) {
				numBootstrapping[p]++
			}
		}
	}

	v.placements = make([]Placement, q)
	for p := range q {
		pl := &v.placements[p]
		if changed == nil || changed[p] {
			*pl = v.place(p, numInSync[p], numBootstrapping[p])
		} else if *pl = prev.placements[p]; prev.epoch == epoch {
			continue
		}

		pl.Hash = placementHash(epoch, pl.Owners, pl.Pending, pl.Outgoing)
		for _, id := range pl.Pending {
			if h := v.partitionsOf(id); h.isBootstrapping(p) {
				pl.Hash = hashAnnouncement(pl.Hash, id, h.Announcement)
			}
		}
	}

	return v
}

// changedSince reports, for each partition, whether any member's state differs from prev, which
// must be a view of the same ring.
func (v *View) changedSince(prev *View) []bool {
	changed := make([]bool, v.ring.cfg.Partitions)
	for i := range v.members {
		cur, old := &v.members[i], &prev.members[i]
		announced := cur.Announcement != old.Announcement
		if !announced && bytes.Equal(cur.InSync, old.InSync) && bytes.Equal(cur.Bootstrapping, old.Bootstrapping) {
			continue
		}

		for p := range changed {
			if cur.isInSync(p) != old.isInSync(p) || cur.isBootstrapping(p) != old.isBootstrapping(p) ||
				announced && cur.isBootstrapping(p) {
				changed[p] = true
			}
		}
	}

	return changed
}

// place computes the placement of partition p. numInSync is the number of members that are in sync
// for p, and numBootstrapping is the number that are bootstrapping it. The scan of the preference
// list stops once it has found all of these members and all targets. They are almost always near
// the start of the list, so the cost does not depend on the cluster size.
func (v *View) place(p, numInSync, numBootstrapping int) Placement {
	r := v.ring
	inSync := make([]NodeID, 0, numInSync)
	pending := []NodeID{}
	var learners []NodeID
	inSyncTargets := 0

	for place, i := range r.row(p) {
		target := place < r.width
		if !target && len(inSync) == numInSync && numBootstrapping == 0 {
			break
		}

		switch h := &v.members[i]; {
		case h.isInSync(p):
			inSync = append(inSync, r.ids[i])
			if target {
				inSyncTargets++
			}
		case h.isBootstrapping(p):
			pending = append(pending, r.ids[i])
			numBootstrapping = numBootstrapping - 1
		case target:
			pending = append(pending, r.ids[i])
			if numInSync > 0 {
				learners = append(learners, r.ids[i])
			}
		}
	}

	owners := min(numInSync, r.maxOwners(numInSync, inSyncTargets))
	// Clip the slices so that a caller's append cannot overwrite shared memory.
	return Placement{
		Partition: p,
		Owners:    inSync[:owners:owners],
		Pending:   slices.Clip(pending),
		Learners:  slices.Clip(learners),
		Outgoing:  inSync[owners:],

		isUnderReplicated: owners < r.cfg.Replicas,
	}
}

// maxOwners returns the maximum number of owners of a partition. If the ring has fewer than N
// targets, draining owners leave one at a time: if two left at once, a majority of the remaining
// owners could miss a write that an earlier majority acknowledged.
func (r *Ring) maxOwners(inSync, inSyncTargets int) int {
	if r.width == 0 || inSyncTargets < r.width {
		return r.cfg.Replicas
	}
	return max(r.width, min(inSync, r.cfg.Replicas)-1)
}

// partitionsOf returns the partitions of member id. The result is empty if id is not in the ring.
func (v *View) partitionsOf(id NodeID) *MemberPartitions {
	if i, ok := v.ring.index(id); ok {
		return &v.members[i]
	}
	return &MemberPartitions{}
}

// WithPartitionsInDoubt returns a view in which the given partitions, sorted in ascending order,
// are in doubt. It returns v if nothing changes.
func (v *View) WithPartitionsInDoubt(partitions []int) *View {
	if slices.Equal(v.inDoubt, partitions) {
		return v
	}
	next := *v
	next.inDoubt = partitions
	return &next
}

// PartitionsInDoubt returns the partitions that have lost so many owners that a write acknowledged
// by a majority may be lost. The caller must not modify the slice.
func (v *View) PartitionsInDoubt() []int { return v.inDoubt }

// MayHaveLostWrites reports whether partition p is in [View.PartitionsInDoubt], or a majority of
// its owners has lost its log.
func (v *View) MayHaveLostWrites(p int) bool {
	_, found := slices.BinarySearch(v.inDoubt, p)
	return found || v.LogLoss(p) == MajorityLost
}

// WithLostData returns a view that records whether a member has lost writes without handing them
// over, and no administrator has accepted that loss. It returns v if nothing changes.
func (v *View) WithLostData(hasLostData bool) *View {
	if v.hasLostData == hasLostData {
		return v
	}
	next := *v
	next.hasLostData = hasLostData
	return &next
}

// LogLoss classifies a partition by how many of its owners have lost their write-ahead log and have
// not yet caught up.
type LogLoss uint8

const (
	// QuorumIntact means that a majority of the remaining owners has every acknowledged write.
	QuorumIntact LogLoss = iota
	// MinorityLost means that every acknowledged write is still on some owner, but a majority of
	// the remaining owners may not include that owner. A node must therefore bootstrap from all of
	// them.
	MinorityLost
	// MajorityLost means that acknowledged writes may be lost. No node bootstraps the partition
	// until an administrator accepts the loss.
	MajorityLost
)

// WithLogLosses returns a view with the given log losses, keyed by partition. It returns v if
// nothing changes.
func (v *View) WithLogLosses(losses map[int]LogLoss) *View {
	if maps.Equal(v.logLosses, losses) {
		return v
	}
	next := *v
	next.logLosses = losses
	return &next
}

// LogLoss returns the state of partition p. Quorum reads are safe only if it is [QuorumIntact].
func (v *View) LogLoss(p int) LogLoss { return v.logLosses[p] }

// CountLogLosses returns the number of partitions whose loss is at least as severe as minLoss,
// which must not be [QuorumIntact].
func (v *View) CountLogLosses(minLoss LogLoss) (n int) {
	for _, loss := range v.logLosses {
		if loss >= minLoss {
			n++
		}
	}
	return n
}

// countBehind returns the number of members that stopped being in sync for partition p because they
// lost their write-ahead log. If such a member is leaving, the placement does not list it at all.
func (v *View) countBehind(p int) (n int) {
	for i := range v.members {
		if bitset(v.members[i].Behind).get(p) {
			n++
		}
	}
	return n
}

// Ring returns the view's ring.
func (v *View) Ring() *Ring { return v.ring }

// Epoch returns the view's epoch. The epoch is part of every placement hash, so raising it makes
// replicas reject requests that were routed under an earlier epoch.
func (v *View) Epoch() uint64 { return v.epoch }

// Placement returns the placement of partition p. It does not allocate.
func (v *View) Placement(p int) Placement { return v.placements[p] }

// Placements iterates over the placements of all partitions, in ascending order.
func (v *View) Placements() iter.Seq[Placement] { return slices.Values(v.placements) }

// Fallbacks iterates over the nodes that can substitute for unavailable replicas of partition p:
// the preference list without the writers. A learner remains a fallback, so that a sloppy write has
// as many nodes as before the ring changed.
func (v *View) Fallbacks(p int) iter.Seq[NodeID] {
	return func(yield func(NodeID) bool) {
		for _, i := range v.ring.row(p) {
			if id := v.ring.ids[i]; !v.placements[p].IsWriter(id) && !yield(id) {
				return
			}
		}
	}
}

// IsUnderReplicated reports whether partition p has fewer than N owners. In that case, setting or
// clearing an in-sync bit changes the number of owners and the quorum size, so stricter rules
// apply. See "Requirements" in the package documentation.
func (v *View) IsUnderReplicated(p int) bool { return v.placements[p].isUnderReplicated }

// CanMarkInSync reports whether id may be the next node to mark partition p in sync. The node must
// be a pending target. If the partition is under-replicated, only learners may precede the node
// among the pending nodes.
func (v *View) CanMarkInSync(id NodeID, p int) bool {
	pl := &v.placements[p]
	if !v.mustBootstrap(id, pl) {
		return false
	}

	earlier := pl.Pending[:slices.Index(pl.Pending, id)]
	return !pl.isUnderReplicated || !slices.ContainsFunc(earlier, pl.IsWriter)
}

// IsBootstrapping reports whether id has announced that it is bootstrapping partition p. A node
// must make this announcement before it requests confirmations from the owners.
func (v *View) IsBootstrapping(id NodeID, p int) bool { return v.partitionsOf(id).isBootstrapping(p) }

// PartitionsToBootstrap returns, in ascending order, the partitions for which id is a target but is
// not yet in sync.
func (v *View) PartitionsToBootstrap(id NodeID) []int {
	return v.partitions(func(pl *Placement) bool { return v.mustBootstrap(id, pl) })
}

func (v *View) mustBootstrap(id NodeID, pl *Placement) bool {
	return slices.Contains(pl.Pending, id) && slices.Contains(v.ring.Targets(pl.Partition), id)
}

// IsDraining reports whether id is a draining member. Writes do not store hints on a draining node
// because it is about to leave, but reads can still find data that it stored earlier.
func (v *View) IsDraining(id NodeID) bool {
	i, ok := v.ring.index(id)
	return ok && v.ring.members[i].Draining
}

// ZoneOf returns the zone of a member. It returns "" if id has no zone, or is not a member.
func (v *View) ZoneOf(id NodeID) string {
	if i, ok := v.ring.index(id); ok {
		return v.ring.members[i].Zone
	}
	return ""
}

// SharesZone reports whether two members are in the same zone. A member without a zone shares none.
func (v *View) SharesZone(a, b NodeID) bool {
	zone := v.ZoneOf(a)
	return zone != "" && zone == v.ZoneOf(b)
}

// PendingFor returns, in ascending order, the partitions in which id is pending.
func (v *View) PendingFor(id NodeID) []int {
	return v.partitions(func(p *Placement) bool { return slices.Contains(p.Pending, id) })
}

// LookupPlacement is like Placement, but accepts an unvalidated partition number. It returns false
// if v is nil or the partition is out of range.
func (v *View) LookupPlacement(partition uint32) (Placement, bool) {
	if v == nil || int64(partition) >= int64(len(v.placements)) {
		return Placement{}, false
	}
	return v.placements[partition], true
}

// Outgoing returns, in ascending order, the partitions in which id is outgoing. The node should
// clear its in-sync bit for them, and may drop its replica once all pending nodes are in sync and
// have its data.
func (v *View) Outgoing(id NodeID) []int {
	return v.partitions(func(p *Placement) bool { return slices.Contains(p.Outgoing, id) })
}

// OwnedBy returns the number of partitions that id owns.
func (v *View) OwnedBy(id NodeID) int {
	return len(v.partitions(func(p *Placement) bool { return slices.Contains(p.Owners, id) }))
}

func (v *View) partitions(match func(*Placement) bool) []int {
	var matching []int
	for p := range v.placements {
		if match(&v.placements[p]) {
			matching = append(matching, p)
		}
	}
	return matching
}

// placementHash returns the XXH64 of the lists, each encoded as a 4-byte big-endian length and its
// IDs, followed by the 8-byte epoch unless the epoch is 0. A hash of 0 is mapped to 1. The result
// is part of the wire format, and testdata/stamp.golden pins it.
func placementHash(epoch uint64, lists ...[]NodeID) uint64 {
	var d xxhash.Digest
	d.Reset()
	for _, list := range lists {
		var length [4]byte
		binary.BigEndian.PutUint32(length[:], uint32(len(list)))
		_, _ = d.Write(length[:])
		for i := range list {
			_, _ = d.Write(list[i][:])
		}
	}

	if epoch > 0 {
		var b [8]byte
		binary.BigEndian.PutUint64(b[:], epoch)
		_, _ = d.Write(b[:])
	}

	return max(1, d.Sum64())
}

// hashAnnouncement mixes a pending node's announcement into a placement hash. It returns the XXH64
// of hash, id and announcement, with each number encoded as 8 big-endian bytes. A result of 0 is
// mapped to 1. Like [placementHash], it is part of the wire format.
func hashAnnouncement(hash uint64, id NodeID, announcement uint64) uint64 {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 16+len(id)), hash)
	b = binary.BigEndian.AppendUint64(append(b, id[:]...), announcement)
	return max(1, xxhash.Sum64(b))
}

// bitset is a set of small integers.
type bitset []byte

func (b bitset) get(i int) bool { return i/8 < len(b) && b[i/8]>>(i%8)&1 != 0 }

// elementsBelow iterates over the elements of the set that are less than end.
func (b bitset) elementsBelow(end int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for at, x := range b {
			for ; x != 0; x &= x - 1 {
				if i := 8*at + bits.TrailingZeros8(x); i >= end || !yield(i) {
					return
				}
			}
		}
	}
}
