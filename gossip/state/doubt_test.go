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

	bootstrap := func(m Map, n byte, p int) Map { return change(m, n, func(r *Member) { r.MarkInSync(view, p) }) }

	want("two have left", remove(whole, 2, 3))
	removed := change(whole, 3, func(r *Member) { r.State = Removed; r.RecordDataLoss() })
	want("one is removed", removed)

	damaged := damage(whole, 2, 5)
	want("one is damaged", damaged)
	want("one after the other", mustMerge(t, bootstrap(damaged, 2, 5), removed))

	both := mustMerge(t, damaged, removed)
	want("both at once", both, 5)
	bootstrapped := bootstrap(both, 2, 5)
	want("bootstrapped from the last owner", bootstrapped, 5)

	accepted := mustMerge(t, bootstrapped, bootstrapped.AcceptLosses())
	want("accepted", accepted)
	again := mustMerge(t, accepted, damage(bootstrapped, 2, 7))
	want("a loss that the administrator did not know of", again, 7)
	want("bootstrapped once more", bootstrap(again, 2, 7), 7)
}

// clusterAfterRemovals returns a map with members that are in sync, followed by lost members.
func clusterAfterRemovals(inSync, lost byte) Map {
	m := Map{Settings: settings()}
	for n := range inSync + lost {
		r := member(n + 1)
		r.InSync = FullBits(16)
		if n >= inSync {
			r.State = Removed
			r.RecordDataLoss()
		}
		m = m.With(r)
	}
	return m
}

// Source: "Losing owners" in docs/design/linearizable.md.
func TestDoubtAfterShrinkingToOneNode(t *testing.T) {
	handingOver := clusterAfterRemovals(2, 1)
	leaver, _ := handingOver.Member(id(2))
	leaver.State = Leaving

	for name, c := range map[string]struct {
		m         Map
		isInDoubt bool
	}{
		"one of two is removed":          {clusterAfterRemovals(1, 1), false},
		"one is removed, one has left":   {remove(clusterAfterRemovals(2, 1), 2), false},
		"one is removed, one is leaving": {handingOver.With(leaver), true},
		"two of three are removed":       {clusterAfterRemovals(1, 2).DismissRepairedLosses(), true},
		"the removals were repaired":     {remove(clusterAfterRemovals(3, 2).DismissRepairedLosses(), 2, 3), false},
		"the removals were not repaired": {remove(clusterAfterRemovals(2, 2).DismissRepairedLosses(), 2), true},
	} {
		v, err := c.m.View()
		if err != nil {
			t.Fatal(err)
		}
		if got := v.PartitionsInDoubt(); len(got) > 0 != c.isInDoubt {
			t.Errorf("%s: the partitions in doubt are %v", name, got)
		}
	}
}

// Backups and repairs must not trust one of the two remaining members.
func TestLostLogIsRememberedAfterItsMemberHasLeft(t *testing.T) {
	left, err := Decode(remove(clusterAfterRemovals(3, 0).WithLogLoss(id(3)), 3).Append(nil))
	if err != nil || !left.HasUnreplacedLogLoss() {
		t.Fatalf("the map does not report the lost log; the error is %v", err)
	}

	for name, m := range map[string]Map{
		"a leave without a loss": remove(clusterAfterRemovals(3, 0), 3),
		"a join":                 left.With(member(4)),
		"accept-loss":            left.AcceptLogLosses(),
	} {
		if m.HasUnreplacedLogLoss() {
			t.Errorf("the map reports a lost log after %s", name)
		}
	}
}

// The placement does not list a leaving member that has lost its log, but its writes still matter.
func TestViewCountsMembersThatAreBehind(t *testing.T) {
	m := clusterAfterRemovals(3, 0).WithLogLoss(id(3))
	r, _ := m.Member(id(3))
	r.State = Leaving
	m = m.With(r)

	v, err := m.View()
	if err != nil || v.RepairQuorum(v.Placement(0)).Needed != 2 {
		t.Fatalf("the view does not count the lost log; the error is %v", err)
	}

	r.Losses.Behind = nil
	if v, err = m.With(r).ViewFrom(v); err != nil || v.RepairQuorum(v.Placement(0)).Needed != 1 {
		t.Errorf("the view still counts the lost log; the error is %v", err)
	}
}

// An administrator who accepts the loss of one damaged key must still be told of the next.
func TestAcceptLossesKeepsARemovalThatCausedNoDoubt(t *testing.T) {
	if !clusterAfterRemovals(2, 1).AcceptLosses().HasUnacceptedLoss() {
		t.Error("the removal was accepted")
	}
}
