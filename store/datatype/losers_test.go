package datatype

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// lookUpVerdicts prepares a write to o as a coordinator does that reaches a majority.
func (r *mapReplica) lookUpVerdicts(o object.Object, context version.Vector) {
	r.target.Verdicts = map[Tag]Record{}
	for _, tag := range ContestedTags(o, context, r.target.Site) {
		r.target.Verdicts[tag] = r.records[tag]
	}
}

func (r *mapReplica) removeStrictly(m Mutation) error {
	r.lookUpVerdicts(r.object, m.Context)
	return r.try(m)
}

// "The delete removes exactly the quantities that were read" (docs/recipes/cart.md), or it fails.
func TestRemovalOfALostRunSucceedsOrFails(t *testing.T) {
	// Each history leaves the result in winner.
	histories := map[string]func(winner, loser *mapReplica){
		"settled together":        func(w, l *mapReplica) { w.merge(l).settle() },
		"decided, but not folded": func(w, l *mapReplica) { w.merge(l).fork(3).settle() },
		"late":                    func(w, l *mapReplica) { w.settle().merge(l) },
		"late and settled":        func(w, l *mapReplica) { w.settle().merge(l).settle() },
	}

	for _, tc := range []struct{ edits, removal, want string }{
		{`increment /milk 1`, `remove /milk`, `{"jam":1,"s":[]}`},
		{`increment /milk 1`, `set /milk 5`, `{"jam":1,"milk":5,"s":[]}`},
		{`increment /milk 1`, `PUT {}`, `{"jam":1}`},
		{`increment /milk 1`, `DELETE`, `{"jam":1}`},
		{`set /x 1`, `DELETE`, `{"jam":1}`},
		{`set /x {}`, `DELETE`, `{"jam":1}`},
		{`add-to-set /s 1`, `remove-from-set /s 1`, `{"jam":1,"s":[]}`},
		{`add-to-set /s 1|add-to-set /s 1.0|add-to-set /s 1.00`, `remove-from-set /s 1`, `{"jam":1,"s":[]}`},
	} {
		for name, history := range histories {
			t.Run(fmt.Sprint(tc.edits, ", ", tc.removal, ", ", name), func(t *testing.T) {
				base := newMapReplica(t).do(`TYPED {"value":{"s":[]},"sets":["/s"]}`)
				winner, loser := base.fork(1).call(tc.edits), base.fork(2).call(tc.edits)
				context := loser.read().Context
				history(winner, loser)

				err := winner.do(`increment /jam 1`).removeStrictly(withContext(context, tc.removal))
				if !errors.Is(err, ErrFolded) {
					must(err)
					winner.settle().want(tc.want)
				}
			})
		}
	}
}

func TestDuplicatesDoNotFailOtherRemovals(t *testing.T) {
	r := newMapReplica(t).call(`increment /tea 1`)
	beforeBoth := r.read().Context

	other := r.fork(1)
	ofWinner := r.call(`increment /milk 1`).read().Context
	ofLoser := other.call(`increment /milk 1`).read().Context
	r.merge(other)

	// Before the verdict, the run that a client has removed wins.
	early := r.fork(2)
	early.records = records{}
	must(early.removeStrictly(withContext(ofLoser, `remove /milk`)))
	early.settle().want(`{"tea":1}`)

	r.settle()
	r.fork(3).apply(withContext(beforeBoth, `DELETE`)).want(`{"milk":1}`)
	r.fork(3).apply(withContext(ofWinner, `remove /milk`)).want(`{"tea":1}`)
	r.fork(3).apply(withContext(ofLoser, `remove /tea`)).want(`{"milk":1}`)

	// The same two actors apply another edit, which the client has not read at all.
	afterBoth := r.read().Context
	r.call(`increment /jam 1`).merge(other.call(`increment /jam 1`)).settle()
	r.apply(withContext(afterBoth, `DELETE`)).want(`{"jam":1}`)

	if defeats := stateOf(r.object).defeats; len(defeats) != 1 {
		t.Errorf("the key has the defeats %v, want one for its pair of actors", defeats)
	}
}

// A lookup costs a round trip, which a checkout beside a few other edits must not pay.
func TestOnlyPossibleLosersAreContested(t *testing.T) {
	r := newMapReplica(t).call(`set /a 1`).settle()
	other := r.fork(1)
	milk := keyed(1, `increment /milk 1`)
	context := r.call(`set /b 1`).apply(milk).read().Context

	if tags := ContestedTags(r.call(`set /c 1`).object, context, 0); len(tags) > 0 {
		t.Errorf("without a duplicate, the tags %x are contested", tags)
	}

	r.merge(other.apply(milk))
	if tags := ContestedTags(r.object, context, 0); !slices.Equal(tags, []Tag{TagOf(milk.ID)}) {
		t.Errorf("with one duplicate, the tags %x are contested", tags)
	}
}

// A second assignment of a set takes its members over from the run that the client has read. The
// other run must not keep them from being removed (docs/reference/guarantees.md).
func TestRemovalFromAReassignedSetSucceedsOrFails(t *testing.T) {
	for removal, want := range map[string]string{
		`remove-from-set /s 1`: `{"s":[2]}`,
		`set /s []`:            `{"s":[]}`,
		`DELETE`:               ``,
	} {
		for read := range 2 {
			for _, isSettled := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s, run %d, settled %t", removal, read, isSettled), func(t *testing.T) {
					base := newMapReplica(t).do(`TYPED {"value":{"s":[]},"sets":["/s"]}`)
					runs := []*mapReplica{base.fork(1).call(`set /s [1]`), base.fork(2).call(`set /s [1]`)}
					context := runs[read].call(`set /s [1,2]`).read().Context

					r := runs[0].merge(runs[1])
					if isSettled {
						r.settle()
					}

					if err := r.removeStrictly(withContext(context, removal)); !errors.Is(err, ErrFolded) {
						must(err)
						r.want(want).settle().want(want)
					}
				})
			}
		}
	}
}
