package object_test

import (
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// runOf is a put's value under the dot that one of its runs got.
func runOf(op byte, run object.Attempt, d version.Dot, ms int64) object.Sibling {
	return object.Sibling{Dot: d, Op: object.OpID{op}, Attempt: run, Value: []byte{'a' + op}, ModifiedMS: ms}
}

// A put reached a replica that then was cut off, and was repeated at another.
// Somebody replaces what one of the two shows: the other must not bring it back.
func TestReplacedPutIsNotResurrectedByRetry(t *testing.T) {
	first := put(t, object.Object{}, nil, runOf(1, object.AttemptFirst, dot(1, 1), 1))
	again := put(t, object.Object{}, nil, runOf(1, object.AttemptRetry, dot(2, 1), 2))
	next := valued(dot(3, 1), "next")
	for name, o := range map[string][2]object.Object{"seen again": {again, first}, "seen first": {first, again}} {
		replaced := put(t, o[0], o[0].Vector, next)
		expect(t, name, object.Merge(replaced, o[1]), "next")
		expect(t, name+", in a read", object.Merge(object.Merge(o[1], o[0]), replaced), "next")
		if _, known := replaced.FindOp(object.OpID{1}); !known {
			t.Errorf("%s: a third run would not be known", name)
		}
	}
	// The writer had seen one of them at a replica that the next one never met.
	elsewhere := put(t, object.Object{}, again.Vector, next)
	expect(t, "seen elsewhere", object.Merge(object.Merge(elsewhere, again), first), "next")
}

// What is remembered of puts that have no other run is a moment's worth, so that
// a key that is always written does not grow. Repetitions are kept for long.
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
	if plain = put(t, plain, plain.Vector, valued(dot(1, 2), "v")); len(plain.Replaced) != 0 {
		t.Errorf("a put that nobody repeats is remembered: %v", plain.Replaced)
	}
}
