package bucket

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

// forgetting is a cluster whose members drop, declare and purge buckets. Gossip is delayed and
// duplicated, so any earlier registry of a member may still arrive.
type forgetting struct {
	rand    *rand.Rand
	members []Registry
	late    []Registry
	// last holds each bucket's latest change, or the zero record if the bucket was purged since.
	last      map[string]Record
	forgotten int
	opened    int
}

func (f *forgetting) set(i int, g Registry) error {
	if err := g.Validate(); err != nil {
		return err
	}
	f.members[i] = g
	f.late = append(f.late, g)
	return nil
}

// change makes a member drop or declare a bucket, after it has received all earlier changes of the
// bucket. Concurrent changes are tested separately.
func (f *forgetting) change(i int) error {
	name := fmt.Sprint("b", f.rand.IntN(6))
	g := f.members[i]
	if g.Find(name) != f.last[name] && (f.last[name] != Record{} || g.Find(name).Version != 0) {
		return nil
	}

	r := g.Drop(name, writer(byte(i+1)))
	if f.rand.IntN(4) == 0 {
		r = g.Declare(name, Properties{}, writer(byte(i+1)))
	}

	next, err := g.With(r)
	if errors.Is(err, ErrClosing) {
		return nil
	}
	if err == nil {
		err = CheckTransition(g, next)
	}
	if err != nil {
		return err
	}

	f.last[name] = r
	return f.set(i, next)
}

// forget runs one member's purge round. Other members may act between any two of its messages.
func (f *forgetting) forget(i int) error {
	due := map[string]bool{}
	for _, r := range f.members[i] {
		due[r.Name] = f.rand.IntN(3) > 0
	}

	closed := f.members[i].Close(due, writer(byte(i+1)))
	if err := errors.Join(CheckTransition(f.members[i], closed), f.set(i, closed)); err != nil {
		return err
	}

	for _, j := range f.rand.Perm(len(f.members)) {
		if err := f.others(i); err != nil {
			return err
		}
		both := Merge(f.members[i], f.members[j])
		if err := errors.Join(f.set(j, both), f.set(i, both)); err != nil {
			return err
		}
	}

	before := f.members[i]
	after := before.Purge(writer(byte(i+1)), closed.LastChange(), func(string) bool { return f.rand.IntN(4) == 0 })
	for _, was := range before.Buckets() {
		switch is := after.Find(was.Name); {
		case is.Version == 0:
			f.last[was.Name] = Record{}
			f.forgotten++
		case is != was:
			f.last[was.Name] = is
			f.opened++
		}
	}

	return errors.Join(CheckTransition(before, after), f.set(i, after))
}

// others performs random actions on the members that are not running a purge round.
func (f *forgetting) others(but int) error {
	for range f.rand.IntN(4) {
		i := f.rand.IntN(len(f.members))
		if err := f.set(i, Merge(f.members[i], f.late[f.rand.IntN(len(f.late))])); err != nil {
			return err
		}
		if i != but {
			if err := f.change(i); err != nil {
				return err
			}
		}
	}

	return nil
}

// No delayed gossip can bring back a purged record, or remove a record that was not purged.
func TestPurge(t *testing.T) {
	forgotten, opened := 0, 0
	for seed := range uint64(300) {
		f := &forgetting{
			rand:    rand.New(rand.NewPCG(seed, 0)),
			members: make([]Registry, 3),
			late:    []Registry{nil},
			last:    map[string]Record{},
		}

		for range 20 {
			err := f.others(-1)
			if err == nil && f.rand.IntN(3) == 0 {
				err = f.forget(f.rand.IntN(3))
			}
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}

		var all Registry
		for _, i := range f.rand.Perm(3) {
			all = Merge(all, f.members[i])
		}

		var other Registry
		for _, g := range slices.Backward(slices.Concat(f.late, f.members)) {
			other = Merge(g, other)
		}

		if !reflect.DeepEqual(all, other) {
			t.Fatalf("seed %d: in another order, and with all that was sent:\n%+v\n%+v", seed, all, other)
		}

		for name, want := range f.last {
			got := all.Find(name)
			got.ClosedBy = [16]byte{}
			if want == (Record{}) {
				want.Name = name
			}
			if got != want {
				t.Fatalf("seed %d: %+v, want %+v", seed, got, want)
			}
		}
		forgotten, opened = forgotten+f.forgotten, opened+f.opened
	}

	if forgotten < 300 || opened < 100 {
		t.Errorf("%d buckets were purged and %d reopened", forgotten, opened)
	}
}

func TestClosedBuckets(t *testing.T) {
	g, err := Registry{}.With(Registry{}.Drop("b", writer(1)))
	if err != nil {
		t.Fatal(err)
	}

	g, err = g.With(g.Drop("c", writer(1)))
	if err != nil || g.Find("c").Incarnation != 2 {
		t.Fatalf("dropping a second bucket returned %+v, %v, want incarnation 2 for it", g, err)
	}

	g = g.Close(map[string]bool{"b": true}, writer(2))
	if _, err := g.With(g.Drop("b", writer(1))); !errors.Is(err, ErrClosing) {
		t.Errorf("dropped while closed: %v", err)
	}

	for stored, want := range map[string][2]bool{
		"b":   {true, false},
		"b~1": {true, false},
		"c":   {false, true},
		"c~2": {},
		"d":   {},
	} {
		if got := [2]bool{g.IsClosed(stored), g.IsDropped(stored)}; got != want {
			t.Errorf("%s: closed, gone %v, want %v", stored, got, want)
		}
	}

	g = g.Purge(writer(2), g.LastChange(), func(string) bool { return false })
	for stored, want := range map[string]bool{
		"b":   false,
		"b~1": true,
		"b~2": true,
		"b~3": false,
		"c":   true,
		"c~2": false,
	} {
		if g.IsDropped(stored) != want || g.IsClosed(stored) {
			t.Errorf("%s after that: gone %v, closed %v", stored, g.IsDropped(stored), g.IsClosed(stored))
		}
	}

	if r := g.Drop("b", writer(1)); r.Incarnation != 3 || len(g.Buckets()) != 1 {
		t.Errorf("dropped again as %+v in %+v", r, g)
	}
	if got, err := Decode(g.Append(nil)); err != nil || !reflect.DeepEqual(got, g) {
		t.Errorf("decoded %+v, %v", got, err)
	}
}
