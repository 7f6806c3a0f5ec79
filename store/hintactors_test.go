package store

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
	"starling/store/version"
)

// This test shows the reason for invariant 7. A hint is written, delivered and deleted, and then
// the key is written again with an empty context. The owner must end up with both values.
func TestHintActorAfterDelivery(t *testing.T) {
	for _, late := range []bool{false, true} {
		t.Run(fmt.Sprintf("merged back %v", late), func(t *testing.T) {
			holder := openFor(t, hinting(vfs.NewMem()))
			owner := openFor(t, small(vfs.NewMem()))
			name := hintName{owner.meta.Identity().ID, testRef(1, "k")}
			deliver := func() {
				t.Helper()
				o := hintOf(t, holder, name)
				mustMerge(t, owner, name.ref, o)
				mustDropHint(t, holder, name, o)
			}

			var want []string
			for i := range 4 {
				if late && i == 3 {
					// The new hint starts without some of the dots that the actor has issued.
					first := mustGet(t, owner, name.ref).Siblings[0]
					mustMergeHint(t, holder, name, object.Object{
						Vector:   version.Vector{first.Dot},
						Siblings: []object.Sibling{first},
					})
				}

				for j := range 2 {
					value := fmt.Sprintf("value %d-%d", i, j)
					mustPutHint(t, holder, name, nil, object.Sibling{Value: []byte(value)})
					want = append(want, value)
				}

				deliver()
				wantValues(t, mustGet(t, owner, name.ref), want...)
			}
		})
	}
}

// TestHintActors checks which events change the actor of a hint.
func TestHintActors(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := hinting(fs)
	o.Rand = newRand(1)
	s := mustOpen(t, o)
	s.ConfirmIdentity()
	ref := testRef(1, "k")
	name := hintName{testTarget(1), ref}
	seen := make(map[version.Actor]string)
	put := func(name hintName, c version.Vector) version.Dot {
		t.Helper()
		return mustPutHint(t, s, name, c, object.Sibling{Value: []byte("v")}).Dot
	}

	last := version.Dot{}
	fresh := func(why string, d version.Dot) {
		t.Helper()
		if was, ok := seen[d.Actor]; ok {
			t.Errorf("%s: actor %v is already used by %q", why, d.Actor, was)
		}
		seen[d.Actor], last = why, d
	}

	goesOn := func(why string, d version.Dot) {
		t.Helper()
		if d.Actor != last.Actor || d.Seq <= last.Seq {
			t.Errorf("%s: dot %v after %v", why, d, last)
		}
		last = d
	}

	fresh("data", mustPut(t, s, ref, nil, "v").Dot)
	fresh("another target", put(hintName{testTarget(2), ref}, nil))
	fresh("another key", put(hintName{testTarget(1), testRef(1, "l")}, nil))
	fresh("a hint", put(name, nil))
	goesOn("again", put(name, nil))
	goesOn("a context of its own", put(name, hintOf(t, s, name).Vector))
	mustMergeHint(t, s, name, foreign(7, 1, "other"))
	mustMergeHint(t, s, name, hintOf(t, s, name))
	goesOn("another's object", put(name, nil))
	if dropped, err := s.hints.Drop(name.target, ref, 1); dropped || err != nil {
		t.Fatal(dropped, err)
	}

	goesOn("a drop that did nothing", put(name, nil))

	ahead := func() object.Object { return foreign(last.Actor, last.Seq+1, "lost") }
	mustMergeHint(t, s, name, ahead())
	fresh("an object that knows more", put(name, nil))
	fresh("a context that knows more", put(name, ahead().Vector))
	goesOn("again", put(name, nil))
	whole := hintOf(t, s, name)
	mustDropHint(t, s, name, whole)
	fresh("after the drop", put(name, nil))

	for range 2 {
		whole = hintOf(t, s, name)
		mustDropHint(t, s, name, whole)
		mustMergeHint(t, s, name, whole)
		fresh("the dropped object comes back", put(name, nil))
	}

	mustClose(t, s)
	s = mustOpen(t, o)
	s.ConfirmIdentity()
	fresh("a clean restart", put(name, nil))
	o.FS = copyFS(fs)
	mustClose(t, s)
	s = mustOpen(t, o)
	fresh("a crash", put(name, nil))
	goesOn("again", put(name, nil))
	mustClose(t, s)
}
