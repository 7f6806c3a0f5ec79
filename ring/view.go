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

// Placement is who keeps one partition now, while data moves. Its three lists are disjoint; they belong to the View and
// must not be modified.
//
// A read needs R replies from Owners. A write goes to all three lists and needs W+Extra() acknowledgements from any of
// them; the package's documentation says why that is enough.
type Placement struct {
	Partition int
	// Owners are the first settled nodes in Order: they vote in reads and writes. There are N of them, or all settled ones
	// if these are fewer. Where the ring has fewer than N targets, they are all settled, and draining nodes are settled
	// as well, the owners are one fewer, but never fewer than the targets: so the draining nodes go one by one.
	Owners []NodeID
	// Pending are the nodes that are not settled yet, but are targets or have announced that they are filling the
	// partition (see [Holdings]), in Order.
	Pending []NodeID
	// Outgoing are the settled nodes that are not among Owners, in Order, draining ones included. A node is outgoing until
	// it clears its settled bit: up to then another ring could make it an owner again.
	Outgoing []NodeID
	// Stamp is a hash of the three lists, the announcements of the pending nodes and the view's epoch. It is never 0.
	// Every replica request carries it, and a replica rejects a request whose stamp differs from its own.
	Stamp uint64
}

// Extra is the number of acknowledgements that a write needs on top of W.
func (p Placement) Extra() int { return len(p.Pending) + len(p.Outgoing) }

// AppendWriters appends the nodes that a write goes to: owners, pending and outgoing nodes.
func (p Placement) AppendWriters(dst []NodeID) []NodeID {
	return append(append(append(dst, p.Owners...), p.Pending...), p.Outgoing...)
}

// Layout is a hash of only the three lists. Unlike Stamp, it does not change with the epoch or with announcements.
func (p Placement) Layout() uint64 { return stamp(0, p.Owners, p.Pending, p.Outgoing) }

// Keeps says whether writes of the partition go to a node.
func (p Placement) Keeps(id NodeID) bool {
	return slices.Contains(p.Owners, id) || slices.Contains(p.Pending, id) || slices.Contains(p.Outgoing, id)
}

// Claim names a partition and the placement stamp under which a node sees it. Who is asked under another stamp refuses.
type Claim struct {
	Partition uint32
	Stamp     uint64
}

// Claim is the claim of a partition that is placed so.
func (p Placement) Claim() Claim { return Claim{Partition: uint32(p.Partition), Stamp: p.Stamp} }

// Holdings is what a member publishes about its partitions. Each set has one bit for each partition, starting with the
// lowest bit of the first byte, and missing bytes count as zero. A [View] keeps the slices, which must not be modified.
type Holdings struct {
	// Settled are the partitions that the member holds completely.
	Settled []byte
	// Filling are the partitions that the member has announced it may settle. The member stays pending in them under
	// every ring, until it settles them or withdraws the announcement.
	Filling []byte
	// Announcement identifies the change that last added to Filling. A member never uses a value twice, so an
	// announcement that was withdrawn cannot be mistaken for a later one.
	Announcement uint64
}

func (h *Holdings) isSettled(p int) bool { return bitset(h.Settled).get(p) }
func (h *Holdings) isFilling(p int) bool { return bitset(h.Filling).get(p) && !h.isSettled(p) }

// View is a ring with the settled bits of its members: what a coordinator routes by. It is immutable and safe for
// concurrent use.
type View struct {
	ring       *Ring
	epoch      uint64
	holdings   []Holdings // by member
	placements []Placement
	doubts     []int
	logLosses  map[int]LogLoss
}

// NewView is NewViewIn without an epoch.
func NewView(r *Ring, settled func(id NodeID, p int) bool) *View { return NewViewIn(r, 0, settled) }

// NewViewIn asks settled once for every member of r and every partition, and works all placements out. Views with
// different epochs have different stamps everywhere: bumping the epoch makes replicas refuse what set out before.
func NewViewIn(r *Ring, epoch uint64, settled func(id NodeID, p int) bool) *View {
	return NextView(nil, r, epoch, func(id NodeID) Holdings {
		b := make(bitset, (r.cfg.Partitions+7)/8)
		for p := range r.cfg.Partitions {
			if settled(id, p) {
				b.set(p)
			}
		}
		return Holdings{Settled: b}
	})
}

// NextView returns the view of a ring whose members have the given holdings. It only computes the placements that differ
// from those of prev, which may be nil. If nothing has changed, it returns prev.
func NextView(prev *View, r *Ring, epoch uint64, holdings func(NodeID) Holdings) *View {
	q := r.cfg.Partitions
	v := &View{ring: r, epoch: epoch, holdings: make([]Holdings, len(r.ids))}
	for i, id := range r.ids {
		v.holdings[i] = holdings(id)
	}
	var changed []bool // nil: all partitions
	if prev != nil && prev.ring == r {
		if changed = v.changedSince(prev); prev.epoch == epoch && !slices.Contains(changed, true) {
			return prev
		}
	}
	holders, fillers := make([]int, q), make([]int, q)
	for i := range v.holdings {
		h := &v.holdings[i]
		for p := range bitset(h.Settled).below(q) {
			holders[p]++
		}
		for p := range bitset(h.Filling).below(q) {
			if h.isFilling(p) {
				fillers[p]++
			}
		}
	}
	v.placements = make([]Placement, q)
	for p := range q {
		pl := &v.placements[p]
		if changed == nil || changed[p] {
			*pl = v.place(p, holders[p], fillers[p])
		} else if *pl = prev.placements[p]; prev.epoch == epoch {
			continue
		}
		pl.Stamp = stamp(epoch, pl.Owners, pl.Pending, pl.Outgoing)
		for _, id := range pl.Pending {
			if h := v.holdingsOf(id); h.isFilling(p) {
				pl.Stamp = stampAnnouncement(pl.Stamp, id, h.Announcement)
			}
		}
	}
	return v
}

// changedSince marks the partitions whose holdings differ from those of another view of the same ring.
func (v *View) changedSince(prev *View) []bool {
	changed := make([]bool, v.ring.cfg.Partitions)
	for i := range v.holdings {
		now, was := &v.holdings[i], &prev.holdings[i]
		announced := now.Announcement != was.Announcement
		if !announced && bytes.Equal(now.Settled, was.Settled) && bytes.Equal(now.Filling, was.Filling) {
			continue
		}
		for p := range changed {
			if now.isSettled(p) != was.isSettled(p) || now.isFilling(p) != was.isFilling(p) || announced && now.isFilling(p) {
				changed[p] = true
			}
		}
	}
	return changed
}

// place computes the lists of a partition, given how many members have settled it and how many are filling it. These
// members are nearly always among the first of the order, so the size of the cluster does not matter.
func (v *View) place(p, holders, fillers int) Placement {
	r := v.ring
	settled, pending, settledTargets := make([]NodeID, 0, holders), []NodeID{}, 0
	for place, i := range r.row(p) {
		target := place < r.width
		if !target && len(settled) == holders && fillers == 0 {
			break
		}
		switch h := &v.holdings[i]; {
		case h.isSettled(p):
			if settled = append(settled, r.ids[i]); target {
				settledTargets++
			}
		case h.isFilling(p):
			pending, fillers = append(pending, r.ids[i]), fillers-1
		case target:
			pending = append(pending, r.ids[i])
		}
	}
	owners := min(holders, r.voters(holders, settledTargets))
	// No list has room to append to.
	return Placement{Partition: p, Owners: settled[:owners:owners], Pending: slices.Clip(pending), Outgoing: settled[owners:]}
}

// voters is how many of the settled nodes own a partition at most. Owners that are to go where the ring has fewer than N
// targets leave one at a time: a quorum of two fewer could miss what a quorum of the others has.
func (r *Ring) voters(settled, settledTargets int) int {
	if r.width == 0 || settledTargets < r.width {
		return r.cfg.Replicas
	}
	return max(r.width, min(settled, r.cfg.Replicas)-1)
}

// holdingsOf returns the holdings of a member, which are empty if the ring does not have it.
func (v *View) holdingsOf(id NodeID) *Holdings {
	if i, ok := v.ring.index(id); ok {
		return &v.holdings[i]
	}
	return &Holdings{}
}

// WithDoubts is the view with these partitions, ascending, in doubt; v itself if they are already.
func (v *View) WithDoubts(partitions []int) *View {
	if slices.Equal(v.doubts, partitions) {
		return v
	}
	next := *v
	next.doubts = partitions
	return &next
}

// Doubts lists the partitions that have lost so many owners that a write to a majority may be gone. It must not be modified.
func (v *View) Doubts() []int { return v.doubts }

// InDoubt reports whether partition p is among [View.Doubts], or has a [View.LogLoss].
func (v *View) InDoubt(p int) bool {
	_, found := slices.BinarySearch(v.doubts, p)
	return found || v.LogLoss(p) != QuorumIntact
}

// LogLoss says how many owners of a partition have lost their write-ahead log and not caught up yet.
type LogLoss uint8

const (
	// QuorumIntact means that a majority of the remaining owners has every acknowledged write.
	QuorumIntact LogLoss = iota
	// MinorityLost means that every acknowledged write is still on some owner, but that a majority
	// of the remaining owners may miss it. A node must be filled from all of them.
	MinorityLost
	// MajorityLost means that acknowledged writes may be gone. No node is filled until an
	// administrator accepts the loss.
	MajorityLost
)

// WithLogLosses returns the view with these losses, by partition, or v itself if it already has them.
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

// CountLogLosses returns the number of partitions whose loss is at least as bad as the given one,
// which must not be [QuorumIntact].
func (v *View) CountLogLosses(least LogLoss) (n int) {
	for _, loss := range v.logLosses {
		if loss >= least {
			n++
		}
	}
	return n
}

// Ring is the ring of the view.
func (v *View) Ring() *Ring { return v.ring }

// Epoch is the epoch of the view; see [NewViewIn].
func (v *View) Epoch() uint64 { return v.epoch }

// Placement is who keeps partition p. It does not allocate.
func (v *View) Placement(p int) Placement { return v.placements[p] }

// Fallbacks walks the nodes that may stand in for partition p when others are down: Order without the owners and the
// pending nodes. The outgoing ones are among them, by rank: a reader may well ask them, a writer has them already.
func (v *View) Fallbacks(p int) iter.Seq[NodeID] {
	return func(yield func(NodeID) bool) {
		r, settled, owners := v.ring, 0, len(v.placements[p].Owners)
		for place, i := range r.row(p) {
			if h := &v.holdings[i]; h.isSettled(p) {
				settled++
				if settled <= owners {
					continue // an owner
				}
			} else if place < r.width || h.isFilling(p) {
				continue // pending
			}
			if !yield(r.ids[i]) {
				return
			}
		}
	}
}

// Short says whether partition p has fewer owners than N, so that its owners, and with them its quorums, become more or
// fewer when a node sets or clears its bit. More is asked of such a node then; see the duties in the documentation of
// the package.
func (v *View) Short(p int) bool { return len(v.placements[p].Owners) < v.ring.cfg.Replicas }

// Turn reports whether id may settle partition p next. It must be a pending target, and if the partition is
// [View.Short], the first of the pending nodes.
func (v *View) Turn(id NodeID, p int) bool {
	pl := &v.placements[p]
	return v.mustFill(id, pl) && (!v.Short(p) || pl.Pending[0] == id)
}

// Filling reports whether id has announced that it is filling partition p. It must do so before the owners confirm it.
func (v *View) Filling(id NodeID, p int) bool { return v.holdingsOf(id).isFilling(p) }

// ToFill lists the partitions, ascending, that id should announce: it is a target of each, and has not settled it.
func (v *View) ToFill(id NodeID) []int {
	return v.partitions(func(pl *Placement) bool { return v.mustFill(id, pl) })
}

func (v *View) mustFill(id NodeID, pl *Placement) bool {
	return slices.Contains(pl.Pending, id) && slices.Contains(v.ring.Targets(pl.Partition), id)
}

// Draining says whether id is a draining member. A writer leaves no hint with such a node, which is about to go; a
// reader still finds there what it kept before.
func (v *View) Draining(id NodeID) bool {
	i, ok := v.ring.index(id)
	return ok && v.ring.members[i].Draining
}

// PendingFor lists the partitions, ascending, that id is pending for.
func (v *View) PendingFor(id NodeID) []int {
	return v.partitions(func(p *Placement) bool { return slices.Contains(p.Pending, id) })
}

// At is the placement of a partition that somebody named; false if v is nil or there is none of that number.
func (v *View) At(partition uint32) (Placement, bool) {
	if v == nil || int64(partition) >= int64(len(v.placements)) {
		return Placement{}, false
	}
	return v.placements[partition], true
}

// Outgoing lists the partitions, ascending, that id is outgoing in: it should clear its settled bit there, and may
// drop its copy when all of Pending are settled and hold what it holds.
func (v *View) Outgoing(id NodeID) []int {
	return v.partitions(func(p *Placement) bool { return slices.Contains(p.Outgoing, id) })
}

// OwnedBy is the number of partitions that id owns.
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

// stamp is XXH64 of the lists, each as its length in four bytes (big endian) and its IDs, and of the epoch in eight
// bytes unless it is 0; 1 stands for 0. It is a wire format, frozen by testdata/stamp.golden.
func stamp(epoch uint64, lists ...[]NodeID) uint64 {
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

// stampAnnouncement adds the announcement of a pending node to a stamp. The result is the XXH64 of the stamp, the ID and
// the announcement, with numbers in eight bytes (big endian); 1 stands for 0. It is a wire format like [stamp].
func stampAnnouncement(stamp uint64, id NodeID, announcement uint64) uint64 {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 16+len(id)), stamp)
	b = binary.BigEndian.AppendUint64(append(b, id[:]...), announcement)
	return max(1, xxhash.Sum64(b))
}

// bitset is a set of small integers.
type bitset []byte

func (b bitset) set(i int)      { b[i/8] |= 1 << (i % 8) }
func (b bitset) get(i int) bool { return i/8 < len(b) && b[i/8]>>(i%8)&1 != 0 }

// below walks the integers of the set that are less than end.
func (b bitset) below(end int) iter.Seq[int] {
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

// Majority returns the smallest number of n replicas such that any two sets of that size overlap.
// Majority(0) is 1, because nothing can be read without an owner.
func Majority(n int) int { return n/2 + 1 }
