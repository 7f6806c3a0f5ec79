package purge

import (
	"maps"
	"slices"

	"starling/ring"
	"starling/store/object"
)

// deliverHint makes a random hint holder deliver one hint.
func (w *world) deliverHint() {
	var keep []*member
	for _, x := range w.members {
		if x.up && len(x.hints) > 0 {
			keep = append(keep, x)
		}
	}

	if len(keep) > 0 {
		keep[w.rng.IntN(len(keep))].deliverHint()
	}
}

// deliverHint delivers a hint to its target, or to all replicas if the target is no longer a
// replica. It may instead move the hint, as a leaving node does. The placement hash is read after
// the hint, whose row still exists then because only one attempt runs at a time.
func (x *member) deliverHint() {
	keys := slices.SortedFunc(maps.Keys(x.hints), compareHintKeys)
	if len(keys) == 0 {
		return
	}

	k := keys[x.w.rng.IntN(len(keys))]
	if x.delivering[k] != nil {
		return
	}

	o := x.hints[k]
	missing := new(int)
	x.delivering[k] = missing
	soon := x.later
	if x.w.chance(50) {
		soon = func(task func()) { task() }
	}

	hintAtFallback := func() {
		if x.delivering[k] == missing {
			delete(x.delivering, k)
		}
	}

	soon(func() {
		if x.delivering[k] != missing && x.w.flaw != lateDelivery {
			return // its row may be gone by now
		}

		to := []ring.NodeID{simID(k.target)}
		if !holds(x.pl, to[0]) {
			to = x.pl.Replicas()
		}

		if y := x.w.rng.IntN(simMembers); holds(x.pl, to[0]) && y != x.id && y != k.target && x.w.chance(30) {
			*missing = 1
			x.moveHint(k, o, y, func(ok bool) {
				if x.delivering[k] == missing {
					hintAtFallback()
					if ok {
						x.drop(k, o)
					}
				}
			})

			return
		}

		*missing = len(to)
		for _, id := range to {
			x.sendBy(x.w.postTwice, id, k.ref, x.pl.Hash, o, func(ok bool) {
				*missing--
				if !ok || x.delivering[k] != missing {
					*missing = -1
					hintAtFallback()
				} else if *missing == 0 {
					hintAtFallback()
					x.drop(k, o)
				}
			})
		}
	})
}

// moveHint moves a hint to another member.
func (x *member) moveHint(k hintKey, o object.Object, to int, done func(ok bool)) {
	stamp := x.pl.Hash
	x.w.callBy(x.w.postTwice, x, to, func(y *member) func() {
		ok := y.pl.Hash == stamp || x.w.flaw == ungatedMove
		if ok {
			y.keep(k, o)
			y.sync()
		}
		return func() { done(ok) }
	})
}

// abandon cancels the deliveries in flight, which are retried later.
func (x *member) abandon() { clear(x.delivering) }

// drop deletes a hint that has not changed, without a sync.
func (x *member) drop(k hintKey, o object.Object) {
	if x.hints[k].Equal(o) {
		x.setHint(k, object.Object{})
	}
}

func compareHintKeys(a, b hintKey) int {
	if a.target != b.target {
		return a.target - b.target
	}
	return a.ref.Compare(b.ref)
}

func (x *member) gossip() {
	m := x.saved
	x.w.call(x, x.w.rng.IntN(simMembers), func(y *member) func() {
		y.adopt(m)
		theirs := y.saved
		return func() { x.adopt(theirs) }
	})
}

// settle releases a partition that other members own, or continues a bootstrap. A partition is
// released only when all members agree, because ring changes are not under test here.
func (x *member) settle() {
	switch {
	case slices.Contains(x.pl.Outgoing, x.self()) && x.w.oneMap():
		x.write(func(r *record) { r.settled = false })
	case slices.Contains(x.pl.Pending, x.self()) && !x.bootstrapping:
		x.bootstrapping = true
		x.bootstrap()
	}
}

func (w *world) oneMap() bool {
	return !slices.ContainsFunc(w.members, func(x *member) bool { return x.saved != w.members[0].saved })
}

// bootstrap pulls all keys from all owners and then marks the member as in sync.
func (x *member) bootstrap() {
	pl := x.pl
	heard := map[ring.NodeID]bool{}
	x.later(func() { x.bootstrapping = false })

	for _, id := range pl.Owners {
		x.w.call(x, simIndex(id), func(y *member) func() {
			if y.pl.Hash != pl.Hash {
				return nil
			}
			page := maps.Clone(y.rows)
			return func() { x.later(func() { x.takePage(pl, heard, id, page) }) }
		})
	}
}

func (x *member) takePage(
	pl ring.Placement, heard map[ring.NodeID]bool, id ring.NodeID, page map[object.Ref]object.Object,
) {
	for _, ref := range x.w.refs {
		o := page[ref]
		if x.w.flaw == ungatedPull {
			x.setRow(ref, object.Merge(x.rows[ref], o))
		} else if !x.apply(ref, pl.Hash, o) {
			return
		}
	}

	heard[id] = true
	if len(heard) == len(pl.Owners) && x.pl.Hash == pl.Hash {
		x.sync()
		x.write(func(r *record) { r.settled = true })
	}
}
