package cores

import (
	"slices"
	"time"

	"starling/gossip/state"
	"starling/tools/check/scenario"
)

// strike begins a fault, and ends it in time.
func (w *world) strike(f scenario.Fault) {
	w.Notef("%v", f)
	f.For = min(f.For, longestFault)
	for _, l := range f.Links() {
		switch link := &w.links[l[0]][l[1]]; f.Kind {
		case scenario.Lossy:
			raise(w, &link.lossy, 1, f.For)
		case scenario.Slow:
			raise(w, &link.slow, 1, f.For)
		default:
			raise(w, &link.cut, 1, f.For)
		}
	}
	if f.Kind == scenario.Join {
		member := w.reliable()
		w.size++
		n := w.install(w.size)
		member.admit(n, member.cluster.With(n.newRecord()))
	}
	for _, number := range f.Nodes {
		if n := w.nodes[number]; n != nil && n.up {
			n.suffer(f)
		}
	}
	w.after(f.For, func() {
		w.Notef("over: %v", f)
		w.busy--
	})
}

// raise adds to something for a while.
func raise[T ~int | ~int64](w *world, x *T, by T, d time.Duration) {
	*x += by
	w.after(d, func() { *x -= by })
}

func (n *node) suffer(f scenario.Fault) {
	switch w := n.w; f.Kind {
	case scenario.Restart:
		n.flush()
		fallthrough
	case scenario.Crash:
		n.crash()
		w.after(f.For, n.start)
	case scenario.Pause:
		n.pausedUntil = w.now + f.For
	case scenario.Ahead:
		raise(w, &n.clock, w.s.CorrectedSkew(), f.For)
	case scenario.Behind:
		raise(w, &n.clock, -w.s.CorrectedSkew(), f.For)
	case scenario.SlowDisk:
		raise(w, &n.slow, 1, f.For)
	case scenario.Full:
		raise(w, &n.full, 1, f.For)
	case scenario.Leave:
		n.advance(n.id, state.Leaving)
	case scenario.Flip, scenario.LoseLog, scenario.CutLog:
		for p := range partitions {
			if n.owns(p) && w.oneIn(2) {
				n.unsettle(p)
				n.drop(p)
			}
		}
	case scenario.Remove:
		n.up, n.gone = false, true
		w.after(f.For, func() { w.reliable().advance(n.id, state.Removed) })
	case scenario.Wipe, scenario.Replace:
		n.up, n.gone = false, true
		w.after(f.For, func() {
			member := w.reliable()
			successor := w.install(n.number)
			member.admit(successor, must(member.cluster.With(successor.newRecord()).Replace(n.id, successor.id)))
		})
	}
}

// admit saves a map that lists a new node, and then starts that node. See [gossip.Gossip.Admitted].
func (n *node) admit(newcomer *node, m state.Map) {
	n.adopt(m)
	newcomer.adopt(m)
	newcomer.start()
}

// reliable is a node to tell things to: one of the first, which the scenario lets stay and keep its disk.
func (w *world) reliable() *node {
	ends := []scenario.Kind{scenario.Leave, scenario.Remove, scenario.Replace, scenario.Wipe}
	for {
		number := 1 + w.rng.IntN(w.s.Nodes)
		if !slices.ContainsFunc(w.s.Faults, func(f scenario.Fault) bool { return slices.Contains(ends, f.Kind) && f.Nodes[0] == number }) {
			return w.nodes[number]
		}
	}
}
