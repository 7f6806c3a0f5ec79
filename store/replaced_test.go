package store

import (
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
)

// startMS is just before the end of a period, so that a later attempt falls into the next period.
const startMS = 1000*attemptSpanMS - 1

// skewMS is the error of a wrong clock.
const skewMS = 14 * 24 * 60 * 60 * 1000

// overwrittenStore returns a restarted store in which 100 puts have replaced each other.
func overwrittenStore(t *testing.T, ref object.Ref, kind object.Attempt) *Store {
	fs := vfs.NewMem()
	s := mustOpen(t, small(fs))

	for n := range 100 {
		sib := object.Sibling{Op: op(n), Attempt: kind, ModifiedMS: startMS + int64(n), Value: fmt.Append(nil, n)}
		if _, err := s.Put(ref, mustGet(t, s, ref).Vector, sib); err != nil {
			t.Fatal(err)
		}
	}

	mustClose(t, s)
	return openFor(t, small(fs))
}

// lateAttempt returns the replica of a node that has seen only one attempt at a put.
func lateAttempt(id object.OpID, ms int64) object.Object {
	o := foreign(77, 1, "late")
	o.Siblings[0].Op, o.Siblings[0].Attempt, o.Siblings[0].ModifiedMS = id, object.AttemptRetry, ms
	return o
}

func TestLateAttemptLeavesNoSibling(t *testing.T) {
	ref := testRef(1, "k")
	rewrite := op(0).ForRewrite(object.OpID{15: 1})

	for name, test := range map[string]struct {
		late   object.Object
		isKept bool
	}{
		"hedge":                  {late: lateAttempt(op(0), startMS+50)},
		"retry after 30 minutes": {late: lateAttempt(op(0), startMS+30*60*1000)},
		"hedge by a fast clock":  {late: lateAttempt(op(0), startMS+skewMS)},
		"hedge by a slow clock":  {late: lateAttempt(op(0), startMS-skewMS)},
		"old rewrite":            {late: lateAttempt(rewrite, startMS+1)},
		"newest rewrite":         {late: lateAttempt(rewrite, startMS+500), isKept: true},
		"another put":            {late: lateAttempt(op(500), startMS), isKept: true},
	} {
		for _, kind := range []object.Attempt{object.AttemptFirst, object.AttemptRetry} {
			merged := mustMerge(t, overwrittenStore(t, ref, kind), ref, test.late).Object

			if got := values(object.Merge(merged, test.late)); len(got) == 2 != test.isKept {
				t.Errorf("%s after attempts of kind %d: the key has the values %v", name, kind, got)
			}
		}
	}
}

func TestLateAttemptLeavesNoSiblingBesidePostdatedPuts(t *testing.T) {
	ref := testRef(1, "k")
	s := openFor(t, small(vfs.NewMem()))
	nowMS := time.Now().UnixMilli()

	for n := range 10 {
		sib := object.Sibling{Op: op(n), Attempt: object.AttemptFirst, ModifiedMS: nowMS, Value: fmt.Append(nil, n)}
		if n > 1 {
			sib.ModifiedMS += skewMS + int64(n)
		}
		if _, err := s.Put(ref, mustGet(t, s, ref).Vector, sib); err != nil {
			t.Fatal(err)
		}
	}

	// A correct clock has stamped the hedges of the put 0 and of the postdated put 2.
	for _, n := range []int{0, 2} {
		late := lateAttempt(op(n), nowMS+50)
		late.Siblings[0].Dot.Seq += uint64(n)
		late.Vector = late.Vector.With(late.Siblings[0].Dot)

		wantValues(t, mustMerge(t, s, ref, late).Object, "9")
	}
}

func TestLateAttemptStaysIfItHasReplacedAValue(t *testing.T) {
	ref := testRef(1, "k")
	s := overwrittenStore(t, ref, object.AttemptFirst)
	late := lateAttempt(op(0), startMS+500)
	late.Vector = object.Merge(late, mustGet(t, s, ref)).Vector

	mustMerge(t, s, ref, foreign(78, 1, "concurrent"))
	if got := values(mustMerge(t, s, ref, late).Object); len(got) != 2 {
		t.Errorf("the key has the values %v, want two", got)
	}
}

// The separated node also knows that a later value was replaced, but not by the late attempt.
func TestLateAttemptIsDroppedAlongWithALaterValue(t *testing.T) {
	ref := testRef(1, "k")
	s := overwrittenStore(t, ref, object.AttemptFirst)
	later := foreign(78, 1, "later")
	later.Siblings[0].ModifiedMS = startMS + 60
	mustMerge(t, s, ref, later)

	late := lateAttempt(op(0), startMS+50)
	late.Vector = object.Merge(late, later).Vector
	wantValues(t, mustMerge(t, s, ref, late).Object, "99")
}

func TestReplacedPutIsRememberedForAnHour(t *testing.T) {
	ref := testRef(1, "k")
	s := overwrittenStore(t, ref, object.AttemptFirst)

	for _, minutes := range []int64{60, 100} {
		if err := s.ForgetReplaced(startMS + minutes*60*1000); err != nil {
			t.Fatal(err)
		}

		w, err := s.Put(ref, nil, lateAttempt(op(0), startMS).Siblings[0])
		if err != nil || w.Changed != (minutes > 60) {
			t.Errorf("after %d minutes, the retry changed the key: %v (error: %v)", minutes, w.Changed, err)
		}
	}
}

// No owner is reachable, so a fallback replaces the put in its hint, and then overwrites the key
// several times. An owner has applied a hedge of that put, and receives nothing but the hint.
func TestHintCarriesTheRecordsOfReplacedPuts(t *testing.T) {
	ref := testRef(1, "k")
	fallback := openFor(t, hinting(vfs.NewMem()))

	var hint object.Object
	for n := range 10 {
		sib := object.Sibling{Op: op(n), Attempt: object.AttemptFirst, ModifiedMS: startMS + int64(n)}
		sib.Value = fmt.Append(nil, n)
		hint = mustPutHint(t, fallback, hintName{testTarget(1), ref}, hint.Vector, sib).Object
	}

	owner := openFor(t, small(vfs.NewMem()))
	mustMerge(t, owner, ref, lateAttempt(op(0), startMS+1))
	wantValues(t, mustMerge(t, owner, ref, hint).Object, "9")
}
