package store

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
	"starling/store/version"
)

// ledger records the dots issued by all stores of a test, and checks that they are unique.
type ledger map[version.Dot]bool

func (l ledger) put(t testing.TB, s *Store, ref object.Ref, c version.Vector) object.WriteResult {
	t.Helper()
	w := mustPut(t, s, ref, c, "v")
	if l[w.Dot] {
		t.Errorf("dot %v was issued twice", w.Dot)
	}
	l[w.Dot] = true
	return w
}

// fill writes to several partitions and returns the actor of each.
func (l ledger) fill(t testing.TB, s *Store) [4]version.Actor {
	t.Helper()
	var actors [4]version.Actor
	for p := range actors {
		for i := range 3 {
			w := l.put(t, s, testRef(uint32(p), key(i)), nil)
			if i > 0 && w.Dot.Actor != actors[p] {
				t.Errorf("partition %d changed its actor while it was open", p)
			}
			actors[p] = w.Dot.Actor
		}
	}

	return actors
}

// wantNew fails if an actor of one list is in the other.
func wantNew(t testing.TB, now, before [4]version.Actor) {
	t.Helper()
	for _, a := range now {
		for _, b := range before {
			if a == b {
				t.Errorf("actor %v was used again", a)
			}
		}
	}
}

func TestActorsOverCleanStops(t *testing.T) {
	fs := vfs.NewMem()
	rand := newRand(1)
	o := small(fs)
	o.Rand = rand

	l := ledger{}
	boot := func(confirmIdentity bool) [4]version.Actor {
		s := mustOpen(t, o)
		defer mustClose(t, s)
		if confirmIdentity {
			s.ConfirmIdentity()
		}
		return l.fill(t, s)
	}

	first := boot(false)
	for p, a := range first {
		for q, b := range first {
			if p != q && a == b {
				t.Error("two partitions share an actor")
			}
		}
	}

	if kept := boot(true); kept != first {
		t.Error("actors were not kept across a clean shutdown")
	}

	second := boot(false)
	wantNew(t, second, first)
	if boot(true) != second {
		t.Error("actors created before the identity was confirmed were not kept")
	}

	// Inherited actors are discarded at the next boot unless the store's identity was confirmed,
	// even if they were never used. Another copy of the directory may be using them.
	s := mustOpen(t, o)
	one := l.put(t, s, testRef(0, "k"), nil)
	mustClose(t, s)
	s = openFor(t, o)
	s.ConfirmIdentity()

	third := l.fill(t, s)
	wantNew(t, [4]version.Actor(append([]version.Actor{one.Dot.Actor}, third[1:]...)), second)
	if third[0] != one.Dot.Actor {
		t.Error("the only reusable actor was not kept")
	}
}

// The identity is confirmed after the store has already issued dots.
func TestLateIdentityConfirmation(t *testing.T) {
	o := small(vfs.NewMem())
	o.Rand = newRand(2)
	l := ledger{}
	s := mustOpen(t, o)
	first := l.fill(t, s)
	mustClose(t, s)
	s = openFor(t, o)
	early := l.put(t, s, testRef(0, "k"), nil)
	s.ConfirmIdentity()

	now := l.fill(t, s)
	if early.Dot.Actor == first[0] || now[0] != early.Dot.Actor {
		t.Error("partition 0 must keep the actor that it chose before the identity was confirmed")
	}

	for p := 1; p < 4; p++ {
		if now[p] != first[p] {
			t.Errorf("partition %d did not reuse its actor after the identity was confirmed", p)
		}
	}
}

func TestActorsAfterCrash(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := small(fs)
	o.Rand = newRand(3)
	l := ledger{}
	s := mustOpen(t, o)
	first := l.fill(t, s)
	o.FS = copyFS(fs) // Nothing is lost, but the store cannot know that.
	mustClose(t, s)

	s = openFor(t, o)
	if s.meta.Identity().Clean {
		t.Fatal("a crash looks like a clean stop")
	}

	s.ConfirmIdentity()
	wantNew(t, l.fill(t, s), first)
}

// A directory is copied after a clean shutdown. The copy is opened after the original has accepted
// more writes.
func TestRestoredCopy(t *testing.T) {
	fs := vfs.NewCrashableMem()
	rand := newRand(4)
	l := ledger{}

	open := func(fs *vfs.MemFS) *Store {
		o := small(fs)
		o.Rand = rand
		return mustOpen(t, o)
	}

	s := open(fs)
	l.fill(t, s)
	mustClose(t, s)
	backup := copyFS(fs)

	s = open(fs)
	s.ConfirmIdentity()
	l.fill(t, s)
	mustClose(t, s)

	// The copy first serves without identity confirmation. Then it restarts and is confirmed.
	s = open(backup)
	if got := s.meta.Identity(); !got.Clean || got.Boot != 2 {
		t.Fatalf("the copy is %+v", got)
	}

	l.fill(t, s)
	mustClose(t, s)
	s = open(backup)
	s.ConfirmIdentity()
	l.fill(t, s)
	mustClose(t, s)

	// A checkpoint of a running store does not count as a clean shutdown either.
	s = open(fs)
	s.ConfirmIdentity()
	before := l.fill(t, s)
	if err := s.Checkpoint("checkpoint"); err != nil {
		t.Fatal(err)
	}

	l.fill(t, s)
	o := small(fs)
	o.Dir, o.Rand = "checkpoint", rand
	c := mustOpen(t, o)
	if a, b := c.meta.Identity(), s.meta.Identity(); a.ID != b.ID || a.Clean {
		t.Errorf("the checkpoint is %+v of %+v", a, b)
	}

	c.ConfirmIdentity()
	wantNew(t, l.fill(t, c), before)
	for p := range uint32(4) {
		checkPartition(t, c, p)
	}

	mustClose(t, c)
	mustClose(t, s)
}

// TestSequenceNumbersAreMonotonic checks invariant 5 over blocks, clean stops and crashes.
func TestSequenceNumbersAreMonotonic(t *testing.T) {
	fs := vfs.NewCrashableMem()
	last := uint64(0)
	for i := range 6 {
		s := mustOpen(t, small(fs))
		put := func() {
			t.Helper()
			w := mustPut(t, s, testRef(1, "k"), mustGet(t, s, testRef(1, "k")).Vector, "v")
			if w.Dot.Seq <= last {
				t.Errorf("boot %d: sequence %d after %d", i+1, w.Dot.Seq, last)
			}
			if gaps := w.Object.Vector.Gaps(); len(gaps) > 0 {
				t.Errorf("boot %d: a put left the gaps %v", i+1, gaps)
			}
			last = w.Dot.Seq
		}

		put()

		// Use all but the last number of the block.
		left := int(s.actors.ReservedLimit() - last/version.SeqStep - 1)
		_, err := s.actors.NextDot(nil, 2, nil, nil, left-2)
		mustSucceed(t, err)

		put()
		put()
		if i%2 == 0 {
			mustClose(t, s)
			continue
		}

		after := crash(fs, 0, uint64(i))
		mustClose(t, s)
		fs = after
	}
}

// A store that receives one of its own writes that it has lost must retire the actor. Otherwise the
// actor's new dots would be mistaken for superseded dots.
func TestLostWriteRetiresActor(t *testing.T) {
	ref := testRef(1, "k")
	claim := func(a version.Actor, seq uint64) object.Object { return foreign(a, seq, "lost") }
	show := map[string]func(s *Store, o object.Object) object.WriteResult{
		"merge": func(s *Store, o object.Object) object.WriteResult {
			mustMerge(t, s, ref, o)
			return mustPut(t, s, ref, nil, "new")
		},
		"context": func(s *Store, o object.Object) object.WriteResult {
			return mustPut(t, s, ref, o.Vector, "new")
		},
	}

	for name, f := range show {
		t.Run(name, func(t *testing.T) {
			s := openFor(t, small(vfs.NewMem()))
			first := mustPut(t, s, ref, nil, "old")

			// Receiving an object that the store still holds does not retire the actor.
			a := first.Dot.Actor
			if w := f(s, first.Object); w.Dot.Actor != a {
				t.Fatal("the actor was retired although no write was lost")
			}

			for _, ahead := range []uint64{1, 1 << 40} {
				lost := claim(a, mustGet(t, s, ref).Vector.Max(a)+ahead)
				w := f(s, lost)
				if w.Dot.Actor == a {
					t.Error("an actor that lost a write is still in use")
				}

				// A replica that holds the lost write also keeps the new write.
				if o := object.Merge(lost, w.Object); !hasDot(o, w.Dot) {
					t.Error("the new write is lost in a merge")
				}
				a = w.Dot.Actor
			}
		})
	}
}

func hasDot(o object.Object, d version.Dot) bool {
	for _, s := range o.Siblings {
		if s.Dot == d {
			return true
		}
	}
	return false
}

// A lost write also retires an inherited actor.
func TestLostWriteBeforeIdentityConfirmation(t *testing.T) {
	fs := vfs.NewMem()
	s := mustOpen(t, small(fs))
	first := mustPut(t, s, testRef(1, "k"), nil, "v")
	mustClose(t, s)
	s = openFor(t, small(fs))
	mustMerge(t, s, testRef(1, "k"), foreign(first.Dot.Actor, first.Dot.Seq+5, "lost"))
	s.ConfirmIdentity()
	if w := mustPut(t, s, testRef(1, "other"), nil, "v"); w.Dot.Actor == first.Dot.Actor {
		t.Error("an inherited actor that lost a write is still in use")
	}
}
