package cores

import (
	"slices"
	"time"

	"starling/gossip/state"
	"starling/tools/check/scenario"
	"starling/tools/fault"
)

// strike begins a fault, and ends it in time.
func (w *world) strike(f scenario.Fault) {
	w.Notef("%v", f)
	f.For = min(f.For, longestFault)
	for _, l := range f.Links() {
		switch link := &w.links[l[0]][l[1]]; f.Kind {
		case fault.Lossy:
			raise(w, &link.lossy, 1, f.For)
		case fault.Slow:
			raise(w, &link.slow, 1, f.For)
		case fault.Cut, fault.Deaf, fault.Mute, fault.Split:
			raise(w, &link.cut, 1, f.For)
		default:
			panic("cores: no implementation of the network fault " + f.Kind)
		}
	}
	if f.Kind == fault.Join {
		member := w.reliable()
		w.size++
		n := w.install(w.size)
		member.admit(n, member.cluster.With(n.newRecord()))
	}
	for _, number := range f.Nodes {
		if n := w.nodes[number]; n != nil && n.up && !f.Kind.AffectsLinks() {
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
	case fault.Restart:
		n.flush()
		fallthrough
	case fault.Crash:
		n.crash()
		w.after(f.For, n.start)
	case fault.Pause:
		n.pausedUntil = w.now + f.For
	case fault.Ahead:
		raise(w, &n.clock, w.s.CorrectedSkew(), f.For)
	case fault.Behind:
		raise(w, &n.clock, -w.s.CorrectedSkew(), f.For)
	case fault.SlowDisk:
		raise(w, &n.slow, 1, f.For)
	case fault.Full:
		raise(w, &n.full, 1, f.For)
	case fault.Leave:
		n.advance(n.id, state.Leaving)
	case fault.Flip, fault.LoseLog, fault.CutLog:
		for p := range partitions {
			if n.owns(p) && w.oneIn(2) {
				n.unsettle(p)
				n.drop(p)
			}
		}
	case fault.Remove:
		n.up, n.gone = false, true
		w.after(f.For, func() { w.reliable().advance(n.id, state.Removed) })
	case fault.Wipe, fault.Replace:
		n.up, n.gone = false, true
		w.after(f.For, func() {
			member := w.reliable()
			successor := w.install(n.number)
			member.admit(successor, must(member.cluster.With(successor.newRecord()).Replace(n.id, successor.id)))
		})
	case fault.Starve, fault.Rot, fault.Restore, fault.Rollback, fault.Drop:
		// These faults concern only the shells, which the cores do not have.
	default:
		panic("cores: no implementation of the fault " + f.Kind)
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
	ends := []fault.Kind{fault.Leave, fault.Remove, fault.Replace, fault.Wipe}
	for {
		number := 1 + w.rng.IntN(w.s.Nodes)
		if !slices.ContainsFunc(w.s.Faults, func(f scenario.Fault) bool { return slices.Contains(ends, f.Kind) && f.Nodes[0] == number }) {
			return w.nodes[number]
		}
	}
}
