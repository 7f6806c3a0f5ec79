package peers

import (
	"maps"
	"sync"
	"sync/atomic"

	"starling/ring"
)

// quorumState records whether this node can accept writes at the default consistency.
type quorumState struct {
	isLacking atomic.Bool

	// view and down are the inputs from which isLacking was computed. mu guards them.
	mu   sync.Mutex
	view *ring.View
	down map[ring.NodeID]bool
}

// LacksWriteQuorum reports whether so many members are down that this node cannot accept a write
// at the default consistency for any key. Such a node has none of the writes that clients have made
// since, so they should read elsewhere. The result is at most one [TickInterval] old.
func (t *Tracker) LacksWriteQuorum() bool { return t.quorum.isLacking.Load() }

// updateWriteQuorum recomputes the result of [Tracker.LacksWriteQuorum], if the ring or the set of
// members that are down has changed.
func (t *Tracker) updateWriteQuorum() {
	q := &t.quorum
	q.mu.Lock()
	defer q.mu.Unlock()

	var down map[ring.NodeID]bool
	for key := range t.suspects.Range {
		if id := key.(ring.NodeID); t.IsDown(id) {
			if down == nil {
				down = map[ring.NodeID]bool{}
			}
			down[id] = true
		}
	}

	view := t.opts.Replica.View()
	if view == q.view && maps.Equal(down, q.down) {
		return
	}
	q.view, q.down = view, down
	q.isLacking.Store(view != nil && len(down) > 0 && !t.hasWritablePartition(view, down))
}

func (t *Tracker) hasWritablePartition(view *ring.View, down map[ring.NodeID]bool) bool {
	isUp := func(id ring.NodeID) bool { return !down[id] }
	for pl := range view.Placements() {
		if pl.MajorityWrite().IsMetBy(isUp) || t.opts.Hints && view.HasSloppyQuorum(pl, isUp) {
			return true
		}
	}
	return false
}
