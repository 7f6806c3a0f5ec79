package state

import (
	"slices"
	"testing"

	"starling/ring"
)

func TestPartitionsInDoubt(t *testing.T) {
	whole := Map{Settings: settings()}
	for n := range byte(3) {
		r := member(n + 1)
		r.InSync = FullBits(16)
		whole = whole.With(r)
	}

	var view *ring.View
	want := func(what string, m Map, partitions ...int) {
		t.Helper()
		m, err := Decode(m.Append(nil))
		if err == nil {
			view, err = m.ViewFrom(view)
		}
		if err != nil || !slices.Equal(view.PartitionsInDoubt(), partitions) {
			t.Fatalf("%s: %v are in doubt, want %v; %v", what, view.PartitionsInDoubt(), partitions, err)
		}
	}

	change := func(m Map, n byte, do func(*Member)) Map {
		r, _ := m.Member(id(n))
		do(&r)
		r.Version++
		return m.With(r)
	}

	damage := func(m Map, n byte, p int) Map {
		return change(m, n, func(r *Member) { r.InSync = r.InSync.Without(p); r.RecordDataLoss() })
	}

	refill := func(m Map, n byte, p int) Map { return change(m, n, func(r *Member) { r.MarkInSync(view, p) }) }

	want("two have left", remove(whole, 2, 3))
	removed := change(whole, 3, func(r *Member) { r.State = Removed; r.RecordDataLoss() })
	want("one is removed", removed)

	damaged := damage(whole, 2, 5)
	want("one is damaged", damaged)
	want("one after the other", mustMerge(t, refill(damaged, 2, 5), removed))

	both := mustMerge(t, damaged, removed)
	want("both at once", both, 5)
	refilled := refill(both, 2, 5)
	want("filled from the last owner", refilled, 5)

	accepted := mustMerge(t, refilled, refilled.AcceptLosses())
	want("accepted", accepted)
	again := mustMerge(t, accepted, damage(refilled, 2, 7))
	want("a loss that the administrator did not know of", again, 7)
	want("filled once more", refill(again, 2, 7), 7)
}
