package object_test

import (
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// runOf returns a put's sibling with the dot of one of its attempts.
func runOf(op byte, run object.Attempt, d version.Dot, ms int64) object.Sibling {
	return object.Sibling{Dot: d, Op: object.OpID{op}, Attempt: run, Value: []byte{'a' + op}, ModifiedMS: ms}
}

// A put reaches a replica that is then partitioned, and is retried at another. Once a client
// supersedes either attempt, the other attempt must not bring the value back.
func TestReplacedPutIsNotResurrectedByRetry(t *testing.T) {
	first := put(t, object.Object{}, nil, runOf(1, object.AttemptFirst, dot(1, 1), 1))
	again := put(t, object.Object{}, nil, runOf(1, object.AttemptRetry, dot(2, 1), 2))
	next := valued(dot(3, 1), "next")
	for name, o := range map[string][2]object.Object{"seen again": {again, first}, "seen first": {first, again}} {
		replaced := put(t, o[0], o[0].Vector, next)
		expect(t, name, object.Merge(replaced, o[1]), "next")
		expect(t, name+", in a read", object.Merge(object.Merge(o[1], o[0]), replaced), "next")
		if _, known := replaced.FindOp(object.OpID{1}); !known {
			t.Errorf("%s: a third attempt would not be recognized", name)
		}
	}

	// The writer read one attempt at one replica, and writes to a replica that has neither.
	elsewhere := put(t, object.Object{}, again.Vector, next)
	expect(t, "seen elsewhere", object.Merge(object.Merge(elsewhere, again), first), "next")
}

// Replaced first attempts are remembered only briefly, so that a frequently written key does not
// grow. Replaced retries are remembered longer.
func TestReplacedPutsAreBounded(t *testing.T) {
	o := put(t, object.Object{}, nil, runOf(255, object.AttemptRetry, dot(1, 1), 1))
	for n := range uint64(50) {
		o = put(t, o, o.Vector, runOf(byte(n+1), object.AttemptFirst, dot(1, n+2), int64(n+2)))
	}

	if _, known := o.FindOp(object.OpID{255}); !known || len(o.Replaced) != 3 {
		t.Errorf("%d replaced puts", len(o.Replaced))
	}

	for n := range uint64(200) {
		o = put(t, o, o.Vector, runOf(byte(n+51), object.AttemptRetry, dot(1, n+52), int64(n+52)))
	}

	if len(o.Replaced) != 66 {
		t.Errorf("%d replaced puts after many repetitions", len(o.Replaced))
	}
	if p, err := object.Decode(o.Append(nil)); err != nil || !identical(p, o) {
		t.Errorf("comes back as %v, error %v", dotsOf(p), err)
	}

	plain := put(t, object.Object{}, nil, object.Sibling{Dot: dot(1, 1), Op: object.OpID{1}})
	plain = put(t, plain, plain.Vector, valued(dot(1, 2), "v"))
	if len(plain.Replaced) != 0 {
		t.Errorf("a put that cannot be retried is remembered: %v", plain.Replaced)
	}
}

// replaceEachOther returns two owners that have applied two retried blind writes in opposite
// orders, at intervals of stepMS.
func replaceEachOther(t *testing.T, stepMS int64) (a, b object.Object) {
	a = put(t, a, nil, runOf(1, object.AttemptFirst, dot(1, 1), stepMS))
	a = put(t, a, a.Vector, runOf(2, object.AttemptFirst, dot(1, 2), 2*stepMS))
	b = put(t, b, nil, runOf(2, object.AttemptRetry, dot(2, 1), 3*stepMS))
	b = put(t, b, b.Vector, runOf(1, object.AttemptRetry, dot(2, 2), 4*stepMS))
	return a, b
}

func TestPutsThatReplacedEachOtherSurviveBesideAThird(t *testing.T) {
	a, b := replaceEachOther(t, 1)
	third := put(t, object.Object{}, nil, valued(dot(3, 1), "third"))
	first := put(t, object.Object{}, nil, runOf(1, object.AttemptFirst, dot(1, 1), 1))

	merged := object.Merge(object.Merge(a, third), b)
	for _, stale := range []object.Object{a, b, first} {
		expect(t, "merged again", object.Merge(stale, merged), "c", "b", "third")
	}

	// A write that replaces either put ends the cycle, at whichever replica it is applied.
	for _, replica := range []object.Object{a, merged, third} {
		next := put(t, replica, a.Vector, runOf(3, object.AttemptFirst, dot(4, 1), 5))
		expect(t, "after a later write", object.Merge(next, merged), "third", "d")
	}
}

// The records of these puts do not name each other, because the timestamps are an hour apart.
func TestPutsThatReplacedEachOtherLeaveOneValue(t *testing.T) {
	a, b := replaceEachOther(t, 3_600_000)

	merged := object.Merge(a, b)
	for _, stale := range []object.Object{a, b} {
		expect(t, "merged again", object.Merge(stale, merged), "b")
	}
}
