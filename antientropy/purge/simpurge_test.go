package purge

import (
	"slices"

	"starling/ring"
	"starling/store/object"
)

// simRound drives a round of the core for one member.
type simRound struct {
	x    *member
	core *Round
	sent Step
	kept []Call // calls that the flaw ownersFirst has deferred
}

func (x *member) purgeView() View {
	v := View{Epoch: x.saved.epoch()}
	pl := x.pl
	v.Place = func(uint32) (ring.Placement, bool) { return pl, true }
	for i := range simMembers {
		v.Members = append(v.Members, simID(i))
	}
	return v
}

func (x *member) startRound() {
	if x.round != nil && x.round.core.Step() != Done {
		if x.w.rng.IntN(500) == 0 {
			x.round.timeout()
		}
		return
	}
	if !x.up {
		return
	}

	x.w.stats.rounds++
	x.round = &simRound{x: x, core: New(x.purgeView(), x.candidates()), sent: numSteps}
	x.round.sendCalls()
}

// timeout fails the pending calls.
func (r *simRound) timeout() {
	for _, a := range slices.Clone(r.core.Calls()) {
		r.core.BumpFailed(nil)
		r.core.Failed(a.Step, a.To, "timeout")
	}
	r.sendCalls()
}

// sendCalls sends the requests of a new step.
func (r *simRound) sendCalls() {
	if r.core.Step() == r.sent {
		return
	}

	r.sent = r.core.Step()
	if r.sent == Done {
		r.over()
		return
	}

	for _, a := range slices.Clone(r.core.Calls()) {
		if a.Step == Bumping {
			r.bump(a.Epoch)
		} else {
			r.carryOut(a)
		}
	}
}

func (r *simRound) over() {
	w, res := r.x.w, r.core.Result()
	if res.Bumped {
		w.stats.bumped++
	}

	w.stats.purged += res.Purged
	w.stats.pruned += res.Pruned
	for _, a := range r.kept {
		w.callSurely(r.x, simIndex(a.To), 0, func(y *member) func() { y.purge(a.Request); return nil })
	}
}

func (r *simRound) carryOut(a Call) {
	switch flaw := r.x.w.flaw; {
	case flaw == noFirst && a.Step < Bumping:
		r.core.Verified(a.Step, a.To, agreeingReply(a.Request))
		r.sendCalls()
		return
	case flaw == ownersFirst && a.Step == Clearing:
		r.kept = append(r.kept, a)
		r.core.Purged(Clearing, a.To, len(a.Keys))
		r.sendCalls()
		return
	case flaw == noEpoch:
		a.Epoch = 0
	}

	r.x.w.callSurely(r.x, simIndex(a.To), 0, func(y *member) func() {
		report := r.ask(a, y)
		return func() { report(); r.sendCalls() }
	})
}

// agreeingReply returns the reply that lets a purge proceed.
func agreeingReply(q Request) Verification {
	v := Verification{
		Presence:   make([]Presence, len(q.Partitions)),
		HintWrites: make([]uint64, len(q.Partitions)),
		States:     make([]State, len(q.Keys)),
	}

	for i := range v.Presence {
		v.Presence[i] = HasData
	}

	for i := range v.States {
		v.States[i] = Agreed
	}
	return v
}

// ask handles a request at a member, and returns a function that reports the reply.
func (r *simRound) ask(a Call, y *member) (report func()) {
	if a.Step > Proving {
		n := y.purge(a.Request)
		return func() { r.core.Purged(a.Step, a.To, n) }
	}

	v := y.verify(a.Request)
	if a.Step == Proving && y.w.flaw != lazyProof {
		y.sync()
	}
	return func() { r.core.Verified(a.Step, a.To, r.weaken(a, v)) }
}

// weaken hides from the core the information that a flaw ignores.
func (r *simRound) weaken(a Call, v Verification) Verification {
	switch flaw := r.x.w.flaw; {
	case flaw == noEpoch:
		v.Epoch = r.core.view.Epoch
	case flaw == oldEpoch && a.Step < Bumping:
		v.Epoch = 0
	case flaw == noFirst:
		v.Boot = 0
		v.HintWrites = make([]uint64, len(a.Partitions))
	case flaw == noBoots:
		v.Boot = 0
	case flaw == noWrites:
		v.HintWrites = make([]uint64, len(a.Partitions))
	}

	return v
}

// bump bumps the epoch and exchanges maps with all other members. It often reuses another leader's
// recent bump instead, however far that has spread.
func (r *simRound) bump(above uint64) {
	x := r.x
	if (x.saved.epoch() > above || x.w.flaw == oldEpoch && x.saved.epoch() > r.core.view.Epoch) && x.w.chance(70) {
		r.core.Bumped(x.purgeView())
		r.sendCalls()
		return
	}

	if x.w.flaw == noEpoch {
		v := x.purgeView()
		v.Epoch++
		r.core.Bumped(v)
		r.sendCalls()
		return
	}

	x.w.scheduleCrash(25)
	epoch := x.saved.epoch() + 1
	x.write(func(r *record) { r.epoch = epoch })

	m := x.saved
	missing := map[int]bool{}
	slowness := x.w.rng.IntN([]int{10, 60, 150}[x.w.rng.IntN(3)]) // leaves time for faults between the verifications
	for _, y := range x.w.members {
		if y == x {
			continue
		}

		missing[y.id] = true
		x.w.callSurely(x, y.id, slowness, func(y *member) func() {
			y.adopt(m)
			theirs := y.saved
			return func() {
				x.adopt(theirs)
				delete(missing, y.id)
				if len(missing) == 0 {
					r.core.Bumped(x.purgeView())
					r.sendCalls()
				}
			}
		})
	}
}

// candidates returns the keys whose purge a member leads. It selects most keys, because members may
// disagree about the leader.
func (x *member) candidates() (keys []Key) {
	for _, ref := range x.w.refs {
		o := x.rows[ref]
		c := Key{Ref: ref, Hash: o.Hash(ref.Bucket, ref.Key), Vector: o.Vector, Action: Delete}
		if o.Absent() || !x.owns() || !x.w.flood && x.w.chance(15) {
			continue
		}
		if slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return !s.Tombstone }) {
			c.Action = Prune
			if len(o.Vector) < 3 {
				continue
			}
		}
		keys = append(keys, c)
	}

	return keys
}

// matchesPlacement reports whether the member has the same placement for a partition as the
// request.
func (x *member) matchesPlacement(q Request, partition uint32) bool {
	return x.saved.epoch() >= q.Epoch && slices.ContainsFunc(q.Partitions, func(p Partition) bool {
		return p.Number == partition && p.Layout == x.pl.LayoutHash()
	})
}

func (x *member) verify(q Request) Verification {
	v := Verification{Epoch: x.saved.epoch(), Boot: x.boot}
	for _, k := range q.Keys {
		v.States = append(v.States, x.state(q, k))
		if k.Action == Prune && x.owns() {
			for _, s := range x.rows[k.Ref].Siblings {
				v.Actors = append(v.Actors, s.Dot.Actor)
			}
		}
	}

	for _, p := range q.Partitions {
		v.Presence = append(v.Presence, x.holding(q, p.Number))
		v.HintWrites = append(v.HintWrites, x.hintWrites[x.w.refs[p.Number]])
		if p.Actors {
			v.Actors = append(v.Actors, x.actor)
		}
	}

	return v
}

func (x *member) hinted(ref object.Ref) bool {
	for h := range x.hints {
		if h.ref == ref {
			return true
		}
	}
	return false
}

func (x *member) holding(q Request, partition uint32) Presence {
	ref := x.w.refs[partition]
	switch {
	case !x.matchesPlacement(q, partition):
		return Unknown
	case x.hinted(ref) || !x.rows[ref].Absent():
		return HasData
	default:
		return NoData
	}
}

func (x *member) state(q Request, k Key) State {
	o := x.rows[k.Ref]
	switch {
	case !x.matchesPlacement(q, k.Ref.Partition):
		return Rejected
	case x.hinted(k.Ref):
		return Hinted
	case x.owns() && k.Action == Prune && o.Vector.Descends(k.Vector),
		x.owns() && k.Action == Delete && o.Hash(k.Ref.Bucket, k.Ref.Key) == k.Hash,
		!x.owns() && k.Vector.Descends(o.Vector):
		return Agreed
	default:
		return Differs
	}
}

func (x *member) purge(q Request) (done int) {
	for _, k := range q.Keys {
		if !x.matchesPlacement(q, k.Ref.Partition) {
			continue
		}

		o := x.rows[k.Ref]
		switch same := o.Hash(k.Ref.Bucket, k.Ref.Key) == k.Hash; {
		case o.Absent():
		case !x.owns() && k.Vector.Descends(o.Vector):
			x.setRow(k.Ref, object.Object{})
		case x.owns() && k.Action == Prune:
			x.deleteRow(k.Ref, o, o.PruneVector(k.Vector))
		case x.owns() && same:
			x.deleteRow(k.Ref, o, object.Object{})
		default:
			continue
		}
		done++
	}

	x.sync()
	return done
}

// deleteRow performs the final step of a purge, which deletes the row.
func (x *member) deleteRow(ref object.Ref, old, next object.Object) {
	x.w.deletions++
	if len(old.Replaced) > 0 {
		x.w.stats.replaced++
	}
	x.setRow(ref, next)
	x.w.oracle.purged(ref, old, next)
	x.w.scheduleCrash(10)
}
