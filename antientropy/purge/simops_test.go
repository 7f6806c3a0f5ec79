package purge

import (
	"slices"

	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// action is a possible next event, with its weights during the fault phase and during a purge.
type action struct {
	disorder, purging int
	do                func(w *world, x *member)
}

const numActions = 12

var actions [numActions]action

func init() {
	actions = [numActions]action{
		{60, 90, func(w *world, _ *member) { w.deliver() }},
		{30, 40, func(_ *world, x *member) { x.runTask() }},
		{4, 1, func(w *world, x *member) { x.put(w.ref()) }},
		{6, 8, func(w *world, x *member) { x.read(w.ref()) }},
		{8, 8, func(w *world, x *member) { x.exchange(w.ref()) }},
		{5, 8, func(w *world, _ *member) { w.deliverHint() }},
		{1, 1, func(_ *world, x *member) { x.abandon() }},
		{6, 4, func(_ *world, x *member) { x.gossip() }},
		{6, 12, func(_ *world, x *member) { x.settle() }},
		{2, 15, func(w *world, _ *member) { w.startRound() }},
		{1, 1, func(w *world, x *member) { w.crashOne(x) }},
		{1, 1, func(w *world, x *member) { w.changeRing(x) }},
	}
}

// step performs one random action.
func (w *world) step() {
	w.stats.steps++
	if w.crashAt == w.stats.steps {
		w.crash(w.members[w.rng.IntN(simMembers)])
	}

	sum := 0
	for _, n := range w.weights {
		sum += n
	}

	n := w.rng.IntN(sum)
	for i, weight := range w.weights {
		n -= weight
		if n >= 0 {
			continue
		}

		x := w.members[w.rng.IntN(simMembers)]
		if !x.up {
			x.start()
		}

		actions[i].do(w, x)
		return
	}
}

// mood sets the frequencies of events, which vary between runs.
func (w *world) mood(purging bool) {
	w.rate = 30
	if purging {
		w.rate = 5
	}

	for i := range w.weights {
		weight := actions[i].disorder
		if purging {
			weight = actions[i].purging
		}
		w.weights[i] = weight * w.taste[i]
	}
}

// startRound starts a round on a member that considers itself the first owner. Several leaders may
// run concurrent rounds for the same keys.
func (w *world) startRound() {
	owners := w.members[w.rng.IntN(simMembers)].pl.Owners
	id := owners[0]
	if w.chance(30) {
		id = owners[w.rng.IntN(len(owners))]
	}
	w.members[simIndex(id)].startRound()
}

func (w *world) crashOne(x *member) {
	if w.chance(w.rate) {
		w.crash(x)
	}
}

func (w *world) crash(x *member) {
	w.stats.crashes++
	x.crash()
	w.oracle.checkAll()
}

// scheduleCrash schedules a member's crash at a critical moment.
func (w *world) scheduleCrash(percent int) {
	if w.chance(percent) {
		w.crashAt = w.stats.steps + 1 + w.rng.IntN(30)
	}
}

func (w *world) changeRing(x *member) {
	if x.saved.order+1 < simOrders && w.chance(w.rate/2) {
		w.stats.rings++
		m := x.saved
		m.order++
		x.adopt(m)
	}
}

// context returns a context that some client holds for a key.
func (w *world) context(ref object.Ref) version.Vector {
	if seen := w.contexts[ref]; len(seen) > 0 {
		return seen[len(seen)-1-w.rng.IntN(min(3, len(seen)))]
	}
	return nil
}

// putOp is a put in flight.
type putOp struct {
	x     *member
	ref   object.Ref
	pl    ring.Placement
	seen  version.Vector // the client's context
	o     object.Object
	dot   version.Dot
	acked map[ring.NodeID]bool // includes replicas whose hint is on a distinct fallback
}

// put coordinates a put or a delete, at an owner or, now and then, as a
// fallback.
func (x *member) put(ref object.Ref) {
	s := object.Sibling{Tombstone: x.w.chance(55)}
	if x.w.chance(40) {
		x.w.nextOp++
		s.Op = object.OpID{byte(x.w.nextOp >> 8), byte(x.w.nextOp)}
		s.Attempt = object.AttemptFirst
	}

	var c version.Vector
	if s.Tombstone || x.w.chance(50) {
		c = x.w.context(ref)
	}
	if p := x.putWith(ref, c, s); p != nil && !s.Op.IsZero() {
		p.again(s)
	}
}

// again retries the put on another member, which may assign it a new dot. A retry after a purge
// would be a new put. In a real node, retries end before a tombstone is old enough to purge. Here a
// newer epoch ends them.
func (p *putOp) again(s object.Sibling) {
	s.Attempt = object.AttemptRetry
	p.x.w.call(p.x, p.x.w.rng.IntN(simMembers), func(y *member) func() {
		if y.pl.Hash == p.pl.Hash && y.putWith(p.ref, p.seen, s) != nil {
			y.w.stats.twins++
		}
		return nil
	})
}

// putWith returns nil if this member cannot coordinate the put, or has already applied it.
func (x *member) putWith(ref object.Ref, c version.Vector, s object.Sibling) *putOp {
	p := &putOp{x: x, ref: ref, pl: x.pl, seen: c, acked: map[ring.NodeID]bool{}}
	switch {
	case x.owns():
		if _, known := x.rows[ref].FindOp(s.Op); known {
			return nil
		}
		s.Dot = x.mint(x.actor)
		p.o = x.update(x.rows[ref], ref, c, s)
		x.setRow(ref, p.o)
		x.later(func() { x.sync(); p.ack(x.self()) })
	case !holds(x.pl, x.self()) && x.w.chance(30):
		target := x.pl.Owners[x.w.rng.IntN(len(x.pl.Owners))]
		k := hintKey{simIndex(target), ref}
		if _, known := x.hints[k].FindOp(s.Op); known {
			return nil
		}

		s.Dot = x.mint(x.w.newActor())
		p.o = x.update(x.hints[k], ref, c, s)
		x.setHint(k, p.o)
		x.hintWrites[ref]++
		x.later(func() { x.sync(); p.ack(target) })
	default:
		return nil
	}

	x.w.stats.puts++
	p.dot = s.Dot
	for _, id := range p.pl.Replicas() {
		if id != x.self() {
			p.replicate(id)
		}
	}

	return p
}

func (x *member) update(old object.Object, ref object.Ref, c version.Vector, s object.Sibling) object.Object {
	o, err := old.Update(c, s, object.Limits{})
	if err != nil {
		x.w.oracle.fail("put of %v on %v: %v", s.Dot, old, err)
		return old
	}

	x.w.oracle.minted(ref, s, c)
	if slices.ContainsFunc(o.Vector, func(d version.Dot) bool { return d.Seq < o.Vector.Max(d.Actor) }) {
		x.w.stats.gaps++
	}
	return o
}

func (p *putOp) ack(id ring.NodeID) {
	p.acked[id] = true
	if len(p.acked) == p.pl.WriteQuorum(ring.Demand{Size: 2}).Needed {
		p.x.w.oracle.acked(p.dot)
		p.x.w.contexts[p.ref] = append(p.x.w.contexts[p.ref], p.o.ReplyContext(p.seen, p.dot))
	}
}

func (p *putOp) replicate(id ring.NodeID) {
	p.x.send(id, p.ref, p.pl.Hash, p.o, func(ok bool) {
		if ok {
			p.ack(id)
		} else {
			p.x.later(func() { p.keepHint(id) })
		}
	})

	if p.x.w.chance(10) {
		p.x.later(func() { p.hintAtFallback(id) })
	}
}

// hintAtFallback stores the hint for a replica on another node.
func (p *putOp) hintAtFallback(id ring.NodeID) {
	other := p.x.w.members[p.x.w.rng.IntN(simMembers)]
	if p.acked[id] || holds(p.pl, other.self()) || other == p.x {
		if id != p.x.self() {
			p.keepHint(id)
		}
		return
	}

	p.x.w.callSurely(p.x, other.id, 150, func(y *member) func() {
		if y.pl.Hash != p.pl.Hash {
			return nil
		}
		y.keep(hintKey{simIndex(id), p.ref}, p.o)
		y.sync()
		return func() { p.ack(id) }
	})
}

// keepHint keeps the hint for a replica at the coordinator.
func (p *putOp) keepHint(id ring.NodeID) {
	if !p.acked[id] && (p.x.pl.Hash == p.pl.Hash || p.x.w.flaw == ungatedHint) {
		p.x.keep(hintKey{simIndex(id), p.ref}, p.o)
	}
}

// readOp is a read in flight.
type readOp struct {
	x      *member
	ref    object.Ref
	pl     ring.Placement
	merged object.Object
	copies map[ring.NodeID]object.Object
}

func (x *member) read(ref object.Ref) {
	r := &readOp{x: x, ref: ref, pl: x.pl, copies: map[ring.NodeID]object.Object{}}
	for _, y := range x.w.members {
		if holds(r.pl, y.self()) && x.w.chance(70) || x.w.chance(15) {
			x.w.call(x, y.id, func(y *member) func() { return r.serve(y) })
		}
	}
}

func (r *readOp) serve(y *member) func() {
	if y.pl.Hash != r.pl.Hash {
		return nil
	}

	var o object.Object
	if holds(y.pl, y.self()) {
		o = y.rows[r.ref]
	}

	for k, h := range y.hints {
		if k.ref == r.ref {
			o = object.Merge(o, h)
		}
	}

	return func() {
		r.merged = object.Merge(r.merged, o)
		r.copies[y.self()] = o
		if r.x.w.chance(60) {
			r.x.later(r.finish)
		}
	}
}

// finish responds to the client and repairs owners.
func (r *readOp) finish() {
	if !r.merged.Absent() {
		r.x.w.contexts[r.ref] = append(r.x.w.contexts[r.ref], r.merged.Vector)
	}

	for _, id := range r.pl.Owners {
		if o, heard := r.copies[id]; heard && !o.Equal(r.merged) {
			r.x.send(id, r.ref, r.x.stampOf(r.pl), r.merged, ignore)
		}
	}
}

// stampOf returns the placement hash to send with data that was read after pl.
func (x *member) stampOf(pl ring.Placement) uint64 {
	if x.w.flaw == lateStamp {
		return x.pl.Hash
	}
	return pl.Hash
}

// exchange fetches a key from another owner, or pushes it there.
func (x *member) exchange(ref object.Ref) {
	if !x.owns() {
		return
	}

	pl := x.pl
	id := pl.Owners[x.w.rng.IntN(len(pl.Owners))]
	if x.w.chance(50) {
		o := x.rows[ref]
		x.later(func() {
			if x.w.flaw != lateStamp {
				o = x.rows[ref] // read after the placement hash
			}
			if !o.Absent() {
				x.send(id, ref, x.stampOf(pl), o, ignore)
			}
		})

		return
	}

	x.w.call(x, simIndex(id), func(y *member) func() {
		if y.pl.Hash != pl.Hash || !y.owns() {
			return nil
		}
		o := y.rows[ref]
		return func() { x.apply(ref, pl.Hash, o) }
	})
}
