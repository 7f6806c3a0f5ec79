package storetest

import (
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// Value returns a sibling with the given dot and a short value.
func Value(actor version.Actor, seq uint64) object.Sibling {
	return object.Sibling{Dot: version.Dot{Actor: actor, Seq: seq}, Value: []byte("v"), ModifiedMS: 1}
}

// Tombstone returns a tombstone with the given dot.
func Tombstone(actor version.Actor, seq uint64) object.Sibling {
	return object.Sibling{Dot: version.Dot{Actor: actor, Seq: seq}, Tombstone: true, ModifiedMS: 1}
}

// Written returns the result of writing the siblings to a new key, each superseding the previous
// one.
func Written(t testing.TB, siblings ...object.Sibling) object.Object {
	t.Helper()
	return Overwrite(t, object.Object{}, siblings...)
}

// Overwrite is like [Written] for a key that holds o.
func Overwrite(t testing.TB, o object.Object, siblings ...object.Sibling) object.Object {
	t.Helper()
	for _, s := range siblings {
		next, err := o.Update(o.Vector, s, object.Limits{})
		if err != nil {
			t.Fatal(err)
		}
		o = next
	}

	return o
}
