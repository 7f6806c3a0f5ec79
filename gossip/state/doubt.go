package state

import (
	"math"
	"slices"

	"starling/ring"
)

// A majority outlives the loss of one owner, but not always that of two. Other buckets go on with
// what is left. Linearizable ones must not, so the map keeps track of the partitions that are in doubt:
//
//   - while they have N-2 owners or fewer, or none, and some member has lost copies. Nobody has to
//     notice this, so it holds even where two nodes each knew of only one of the losses;
//   - ever after, if a node was filled in that state. It says so in the same change that makes it an owner.
//
// Both last until an administrator accepts the loss.

// Losses is what a member's record says of lost data. Its numbers are versions of that record.
type Losses struct {
	// Lost is when the member last gave up copies without handing them over, and Accepted up to
	// when an administrator has accepted the consequences. Anyone raises them.
	Lost, Accepted uint64
	// Doubted are partitions that were in doubt when the member was filled with them, last at
	// DoubtedAt. The member alone writes these two.
	Doubted   Bits
	DoubtedAt uint64
	// Behind are the partitions that the member held when it lost its write-ahead log, last at
	// BehindAt, and has not caught up with since. Only the member writes these two fields.
	Behind   Bits
	BehindAt uint64
	// BehindAccepted is the latest BehindAt whose consequences an administrator has accepted.
	// Any member raises it.
	BehindAccepted uint64
}

// LoseCopies notes that the member's copies may be gone: some of them in the change that it is
// making to its record, or all of them if it is removed.
func (r *Member) LoseCopies() {
	if r.Losses.Lost = r.Version + 1; r.State == Removed {
		r.Losses.Lost = math.MaxUint64
	}
}

// Settle adds partitions that the member was filled with under a view, in a change to its own record.
func (r *Member) Settle(v *ring.View, partitions ...int) {
	r.Settled, r.Losses.Behind = r.Settled.With(partitions...), r.Losses.Behind.Without(partitions...)
	r.Filling = r.Filling.Without(partitions...)
	for _, p := range partitions {
		if _, doubted := slices.BinarySearch(v.Doubts(), p); doubted {
			r.Losses.Doubted, r.Losses.DoubtedAt = r.Losses.doubted().With(p), r.Version+1
		}
	}
}

func (l Losses) doubted() Bits {
	if l.DoubtedAt <= l.Accepted {
		return nil
	}
	return l.Doubted
}

// inDoubt lists, ascending, the partitions of the map's view that are in doubt.
func (m Map) inDoubt(v *ring.View) (partitions []int) {
	lost := false
	var doubted []Bits
	for i := range m.Members {
		l := &m.Members[i].Losses
		if lost = lost || l.Lost > l.Accepted; l.doubted() != nil {
			doubted = append(doubted, l.Doubted)
		}
	}
	if !lost && doubted == nil {
		return nil
	}
	for p := range int(m.Settings.Partitions) {
		few := len(v.Placement(p).Owners) < max(1, int(m.Settings.Replicas)-1)
		if lost && few || slices.ContainsFunc(doubted, func(b Bits) bool { return b.Get(p) }) {
			partitions = append(partitions, p)
		}
	}
	return partitions
}

// AcceptLosses is the map in which all losses that it knows of are accepted.
func (m Map) AcceptLosses() Map {
	m.Members = slices.Clone(m.Members)
	for i := range m.Members {
		l := &m.Members[i].Losses
		l.Accepted = max(l.Accepted, l.Lost, l.DoubtedAt)
	}
	return m
}

// RaiseEpoch is the map after a member has raised the epoch by so much.
func (m Map) RaiseEpoch(id ring.NodeID, by uint64) Map {
	r, _ := m.Member(id)
	r.Epoch = m.Epoch() + by
	return m.With(r)
}
