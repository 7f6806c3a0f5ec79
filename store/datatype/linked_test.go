package datatype

import (
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// Two nodes apply one increment. One run reaches the other site, and is then deleted here.
func TestLinkedCounterKeepsAnOperationThatMayHaveLostARun(t *testing.T) {
	retried := object.OpID{1}
	seq := uint64(0)
	nowMS := int64(1000)
	write := func(o object.Object, actor version.Actor, m Mutation, claim ClaimOutcome) object.Object {
		seq, claim.IsLinked = seq+version.SeqStep, true
		u, err := Counter.Type().Apply(m, Target{
			Object: o,
			Dot:    version.Dot{Actor: actor, Seq: seq},
			NowMS:  nowMS,
			Claim:  claim,
		})
		if err == nil {
			o, err = o.Update(u.Supersedes, u.Sibling, object.Limits{})
		}
		if err != nil {
			t.Fatal(err)
		}

		return o
	}

	add := func(op object.OpID, delta int64) (m Mutation) {
		m.Op, m.ID = &Add{Delta: delta}, op
		return m
	}

	compact := func(o object.Object, op object.OpID) object.Object {
		return write(o, 2, add(object.OpID{}, 1), ClaimOutcome{
			Finished: []Tag{TagOf(op)},
			Replicas: []object.Object{o},
		})
	}

	first := write(object.Object{}, 1, add(retried, 100), ClaimOutcome{})
	second := write(object.Object{}, 2, add(retried, 100), ClaimOutcome{InDoubt: true})
	otherSite := write(second, 3, add(object.OpID{}, 10), ClaimOutcome{})
	here := write(second, 2, Mutation{Op: &Delete{}, Scope: SupersedeSeen, Context: second.Vector}, ClaimOutcome{})

	// The first compaction still sees the tombstone, and the second sees only its mark.
	here = compact(compact(object.Merge(here, first), retried), retried)
	if n, _ := Count(object.Merge(here, otherSite), nowMS); n != 112 {
		t.Errorf("the count is %d, want 112", n)
	}

	nowMS += 2 * resetMarginMS
	later := object.OpID{2}
	here = compact(write(here, 4, add(later, 1), ClaimOutcome{InDoubt: true}), later)
	if _, isTracked := OperationLookup(here, nowMS)(TagOf(later)); isTracked {
		t.Error("an operation from long after the reset was not forgotten")
	}
}

func TestLinkedMapKeepsAnOperationThatHasLostARun(t *testing.T) {
	retried := keyed(1, `increment /n 100`)
	compact := func(r *mapReplica) *mapReplica {
		return r.apply(mutationOf(`increment /n 1`), ClaimOutcome{
			IsLinked: true,
			Finished: []Tag{TagOf(retried.ID)},
			Replicas: []object.Object{r.object},
		})
	}

	base := newMapReplica(t)
	first := base.fork(1).apply(retried, ClaimOutcome{}).do(`increment /n 1000`)
	here := base.fork(2).apply(retried, ClaimOutcome{InDoubt: true})
	otherSite := here.fork(3).do(`increment /n 10`)
	undisturbed := compact(compact(here.fork(4).merge(first).do(`increment /n 0`)))
	if _, isTracked := OperationLookup(undisturbed.object, *base.nowMS)(TagOf(retried.ID)); isTracked {
		t.Error("an operation that has all its runs was not forgotten")
	}
	compact(here.do(`remove /n`).merge(first)).merge(otherSite).want(`{"n":1111}`)
}

// The other site has forgotten its addition, which has reached only one replica here. Another node
// applies a second attempt at this site's addition, and a client that has seen only that attempt
// removes the member.
func TestLinkedMapKeepsAnUnseenAdditionOfTheOtherSite(t *testing.T) {
	const add = `add-to-set /s 1`
	foreign, own := keyed(2, add), keyed(1, add)
	base := newMapReplica(t)
	otherSite := base.fork(3).apply(foreign, ClaimOutcome{}).
		apply(mutationOf(`[]`), ClaimOutcome{AppliedOnce: []Tag{TagOf(foreign.ID)}})
	late := otherSite.fork(1).apply(own, ClaimOutcome{IsLinked: true})
	remover := base.fork(2).apply(own, ClaimOutcome{IsLinked: true, InDoubt: true})
	remover.do(`remove-from-set /s 1`).merge(late).want(`{"s":[1]}`)

	// Repeated additions must still replace each other.
	r := base.fork(1)
	size := 0
	for n := 10; n < 60; n++ {
		r.apply(keyed(n, add), ClaimOutcome{IsLinked: true, AppliedOnce: []Tag{TagOf(keyed(n-1, add).ID)}})
		if n == 20 {
			size = r.object.Size()
		}
	}

	if r.object.Size() > size+16 {
		t.Errorf("the map has grown from %d to %d bytes", size, r.object.Size())
	}
}
