package purge

import (
	"fmt"

	"starling/store/object"
	"starling/store/version"
)

// write is the oracle's record of a put or delete.
type write struct {
	ref       object.Ref
	op        object.OpID
	tombstone bool
	// acked means that the client received an acknowledgment. superseded means that a later write
	// had seen this write. dead means that an owner has purged the evidence of that.
	acked, superseded, dead bool
}

// oracle observes the cluster from outside, and records every write.
type oracle struct {
	w       *world
	writes  map[version.Dot]*write
	failure string
}

func (o *oracle) fail(format string, args ...any) {
	if o.failure == "" {
		o.failure = fmt.Sprintf("step %d: ", o.w.stats.steps) + fmt.Sprintf(format, args...)
	}
}

func (o *oracle) minted(ref object.Ref, s object.Sibling, c version.Vector) {
	if o.writes[s.Dot] != nil {
		o.fail("the dot %v was used before", s.Dot)
	}

	for d, earlier := range o.writes {
		if earlier.ref == ref && c.Covers(d) {
			o.each(earlier, func(x *write) { x.superseded = true })
		}
	}

	next := &write{ref: ref, op: s.Op, tombstone: s.Tombstone}
	o.each(next, func(x *write) {
		next.superseded = next.superseded || x.superseded
		next.dead = next.dead || x.dead
	})
	o.writes[s.Dot] = next
}

// each visits a write and all other attempts of the same put.
func (o *oracle) each(x *write, visit func(x *write)) {
	visit(x)
	for _, y := range o.writes {
		if y != x && !x.op.IsZero() && y.op == x.op {
			visit(y)
		}
	}
}

func (o *oracle) acked(d version.Dot) { o.writes[d].acked = true }

// purged records that an owner replaced old with next. Writes that old superseded and next does not
// must never reappear. If next is absent, the same holds for writes that old superseded by
// operation ID instead of by dot.
func (o *oracle) purged(ref object.Ref, old, next object.Object) {
	for d, x := range o.writes {
		if x.ref == ref && old.Vector.Covers(d) && !next.Vector.Covers(d) {
			x.dead = true
			if next.Absent() {
				o.each(x, func(x *write) { x.dead = true })
			}
		}
	}
	o.checkAll()
}

// look checks that no dead write is resurrected.
func (o *oracle) look(x *member, at object.Object) {
	for _, s := range at.Siblings {
		if !s.Tombstone && o.writes[s.Dot].dead {
			o.fail("%v was superseded and purged, and member %d has it again", s.Dot, x.id)
		}
	}
}

// checkAll also checks that no live write is lost.
func (o *oracle) checkAll() {
	alive := map[version.Dot]bool{}
	see := func(x *member, at object.Object) {
		o.look(x, at)
		for _, s := range at.Siblings {
			alive[s.Dot] = true
		}
	}

	for _, x := range o.w.members {
		for _, at := range x.rows {
			see(x, at)
		}
		for _, at := range x.hints {
			see(x, at)
		}
	}

	for d, x := range o.writes {
		if x.acked && !x.superseded && !x.tombstone && !alive[d] {
			o.fail("%v was acknowledged, never superseded, and is lost", d)
		}
	}
}

// converged checks the final state. All owners must hold the same data, and each deleted key must
// be purged completely unless a blocker is reported.
func (o *oracle) converged(last Result) {
	o.checkAll()
	owners := o.w.members[0].pl.Owners
	for _, ref := range o.w.refs {
		first := o.w.members[simIndex(owners[0])].rows[ref]
		for _, id := range owners {
			at := o.w.members[simIndex(id)].rows[ref]
			if !at.Equal(first) {
				o.fail("in the end the owners of %v differ: %v, %v", ref, first, at)
			}
			for d, x := range o.writes {
				if x.ref == ref && x.acked && !x.superseded && !x.tombstone && !has(at, d) {
					o.fail("in the end %v is not at member %d", d, simIndex(id))
				}
			}
		}

		if !first.Absent() && len(first.Live(0)) == 0 && len(last.Blockers) == 0 {
			o.fail("the tombstone of %v remains at the end, and no blocker is reported", ref)
		}
	}
}

func has(o object.Object, d version.Dot) bool {
	for _, s := range o.Siblings {
		if s.Dot == d {
			return true
		}
	}
	return false
}
