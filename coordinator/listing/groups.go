package listing

import (
	"bytes"
	"slices"

	"starling/ring"
)

// A grouping collects the partitions of a view that need the same votes, because they have the same
// owners. A round over all partitions keeps one tally for each group. With three nodes, that is one
// tally instead of 1,024, which would cost a query more than all its reads.
type grouping struct {
	view *ring.View
	// groupOf holds the group of each partition, and firsts the first partition of each group.
	groupOf []int
	firsts  []int
}

// groupingOf returns the grouping of v, which must not be modified.
func (l *Lister) groupingOf(v *ring.View) *grouping {
	if g := l.grouping.Load(); g != nil && g.view == v {
		return g
	}

	g := &grouping{view: v}
	byOwners := map[string]int{}

	for pl := range v.Placements() {
		owners := joinSorted(pl.Owners)
		isSettled := !pl.IsMoving() && !v.ConsensusQuorum(pl).InDoubt

		group, exists := byOwners[owners]
		if !exists || !isSettled {
			group, g.firsts = len(g.firsts), append(g.firsts, pl.Partition)
		}
		if isSettled {
			byOwners[owners] = group
		}
		g.groupOf = append(g.groupOf, group)
	}

	l.grouping.Store(g)
	return g
}

func joinSorted(ids []ring.NodeID) string {
	var parts [][]byte
	for _, id := range ids {
		parts = append(parts, id[:])
	}

	slices.SortFunc(parts, bytes.Compare)
	return string(slices.Concat(parts...))
}

// ungroup gives each partition a tally of its own, with the votes that its group has received. That
// is necessary once a node has rejected only some partitions of a group.
func (rd *round) ungroup() {
	if rd.groupOf == nil {
		return
	}

	parts := make([]listPart, rd.size)
	for i := range parts {
		parts[i] = rd.parts[rd.groupOf[i]]
		parts[i].tally = parts[i].tally.Clone()
	}

	rd.parts, rd.groupOf = parts, nil
}
