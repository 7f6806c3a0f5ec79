package peers

import (
	"cmp"
	"slices"
	"time"

	"starling/coordinator/breaker"
	"starling/ring"
)

// A tier is a group of nodes that are all tried before the next group, whatever they cost.
type tier uint8

const (
	// tierNear holds the responsive nodes of this node's zone.
	tierNear tier = iota
	tierUsable
	tierUnusable
)

// A choice is a node that could serve a request.
type choice struct {
	index         int
	tier          tier
	latency, cost time.Duration
}

// RankNodes returns the indexes of nodes in the order in which to try them: this node, the healthy
// peers of its zone, the other usable peers, and then the unusable peers. Each group is ordered by
// cost, and peers of equal cost rotate between calls. numUsable is the number of usable nodes.
func (t *Tracker) RankNodes(nodes []ring.NodeID, class breaker.Class) (order []int, numUsable int) {
	choices := make([]choice, 0, 8) // on the stack
	fastestRemote := time.Duration(-1)

	offset := int(t.rotation.Add(1))
	for k := range nodes {
		i := (offset + k) % len(nodes)
		ch := t.evaluate(nodes[i], class)
		ch.index = i

		if ch.tier != tierUnusable {
			numUsable++
		}
		if ch.tier == tierNear && !t.IsNear(nodes[i]) {
			ch.tier = tierUsable
			if fastestRemote < 0 || ch.latency < fastestRemote {
				fastestRemote = ch.latency
			}
		}
		choices = append(choices, ch)
	}

	// A near peer is preferred only to another zone, and only while it is not much slower.
	for i, ch := range choices {
		if ch.tier == tierNear && (fastestRemote < 0 || ch.latency >= MinPatience+SlowFactor*fastestRemote) {
			choices[i].tier = tierUsable
		}
	}

	slices.SortStableFunc(choices, func(a, b choice) int {
		return cmp.Or(cmp.Compare(a.tier, b.tier), cmp.Compare(a.cost, b.cost))
	})

	order = make([]int, len(nodes))
	for k, ch := range choices {
		order[k] = ch.index
	}
	return order, numUsable
}

// evaluate returns the cost of a request to a node, and the tier that the node would have in this
// node's zone. This node is cheapest, unless its disk hangs.
func (t *Tracker) evaluate(id ring.NodeID, class breaker.Class) choice {
	// An unresponsive node must cost more than a node that is only distant.
	penalty := SlowFactor * t.RoundTime()

	switch {
	case id == t.self && t.DiskHasHung(DiskPatience):
		return choice{tier: tierUsable, cost: DiskPatience + penalty}
	case id == t.self:
		return choice{tier: tierNear, cost: -1}
	case !t.IsUsable(id):
		return choice{tier: tierUnusable}
	}

	p, now := t.peer(id), time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	ch := choice{tier: tierNear, latency: p.health.Latency(now, class), cost: p.health.Cost(now, class)}
	if silence := p.health.Silence(now); silence >= MinPatience {
		ch.tier = tierUsable
		ch.cost += silence + penalty
	}
	return ch
}

// InRingOrder returns the indexes of nodes with the usable ones first. Unlike RankNodes it ignores
// latency, so all coordinators choose the same order.
func (t *Tracker) InRingOrder(nodes []ring.NodeID) (order []int, numUsable int) {
	order = make([]int, 0, len(nodes))
	var down []int
	for i, id := range nodes {
		if t.IsUsable(id) {
			order = append(order, i)
		} else {
			down = append(down, i)
		}
	}

	return append(order, down...), len(order)
}
