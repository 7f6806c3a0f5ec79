package state

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"starling/ring"
)

// replacedBy returns the record of a removed member with a successor. A successor of 0 means none.
func replacedBy(n, successor byte) Member {
	r := member(n)
	r.State, r.Successor = Removed, id(successor)
	return r
}

func TestSlots(t *testing.T) {
	for _, tc := range []struct {
		what string
		gone [][2]byte // member and successor
		want map[byte]byte
	}{
		{"no replacement", nil, map[byte]byte{1: 0, 2: 0}},
		{"removed without a successor", [][2]byte{{3, 0}}, map[byte]byte{1: 0, 2: 0}},
		{"one replaced", [][2]byte{{3, 1}}, map[byte]byte{1: 3, 2: 0}},
		{"two replaced", [][2]byte{{3, 2}, {4, 1}}, map[byte]byte{1: 4, 2: 3}},
		{"the successor is replaced too", [][2]byte{{5, 3}, {3, 4}, {4, 1}}, map[byte]byte{1: 5, 2: 0}},
		{"two with one successor", [][2]byte{{4, 1}, {3, 1}}, map[byte]byte{1: 3, 2: 0}},
		{
			"two with one successor, one of them a successor",
			[][2]byte{{4, 1}, {3, 1}, {5, 3}},
			map[byte]byte{1: 5, 2: 0},
		},
		{"in a circle", [][2]byte{{3, 4}, {4, 5}, {5, 3}}, map[byte]byte{1: 0, 2: 0}},
		{"into a circle", [][2]byte{{3, 4}, {4, 3}, {5, 3}}, map[byte]byte{1: 0, 2: 0}},
		{"a successor unknown here", [][2]byte{{3, 9}}, map[byte]byte{1: 0, 2: 0}},
	} {
		m := Map{Settings: settings()}.With(member(1)).With(member(2))
		for _, g := range tc.gone {
			m = m.With(replacedBy(g[0], g[1]))
		}

		got := map[byte]byte{}
		for _, r := range m.ringMembers() {
			got[r.ID[15]] = r.Slot[15]
		}

		for n, slot := range tc.want {
			if s, ok := got[n]; !ok || s != slot || len(got) != len(tc.want) {
				t.Errorf("%s: slots %v, want %v", tc.what, got, tc.want)
				break
			}
		}
	}
}

// After any replacements and merges, every map still yields a valid ring.
func TestSlotsAreUnique(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	shared := 0
	for range 3000 {
		m := Map{Settings: settings()}
		for n := range byte(7) {
			x := member(n + 1)
			if successor := byte(1 + r.IntN(7)); r.IntN(3) > 0 && successor != n+1 {
				x = replacedBy(n+1, successor)
			}
			m = m.With(x)
		}

		v, err := m.View()
		if err != nil {
			t.Fatalf("building the view of %+v: %v", m, err)
		}
		if slices.ContainsFunc(v.Ring().Members(), func(r ring.Member) bool { return !r.Slot.IsZero() }) {
			shared++
		}
	}

	if shared < 1000 {
		t.Errorf("only %d maps have slots", shared)
	}
}

// The successor becomes a target of exactly the dead member's partitions, and nothing else moves.
func TestReplaceMovesOnlyReplacedMembersPartitions(t *testing.T) {
	m := Map{Settings: settings()}
	for n := range byte(5) {
		m = m.With(member(n + 1))
	}

	fresh := member(9)
	fresh.State = Joining
	after, err := m.With(fresh).Replace(id(3), id(9))
	if err != nil {
		t.Fatal(err)
	}

	from, to := mustView(t, m).Ring(), mustView(t, after).Ring()
	for p := range 16 {
		want := slices.Clone(from.Targets(p))
		if at := slices.Index(want, id(3)); at >= 0 {
			want[at] = id(9)
		}
		if !slices.Equal(to.Targets(p), want) {
			t.Errorf("partition %d: targets %v, want %v", p, to.Targets(p), want)
		}
	}

	if from.Load(id(3)) == 0 || to.Load(id(9)) != from.Load(id(3)) {
		t.Errorf("the successor has %d partitions, the dead member had %d", to.Load(id(9)), from.Load(id(3)))
	}
	if again, err := after.Replace(id(3), id(9)); err != nil || again.Hash() != after.Hash() {
		t.Errorf("again: %v", err)
	}
}

func mustView(t *testing.T, m Map) *ring.View {
	t.Helper()
	v, err := m.View()
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestReplaceRejectsInvalidMembers(t *testing.T) {
	leaving := member(3)
	leaving.State = Leaving
	m := Map{Settings: settings()}.With(member(1)).With(member(2)).With(leaving).With(replacedBy(4, 1)).
		With(replacedBy(5, 0))
	for _, tc := range []struct {
		what            string
		dead, successor byte
		want            error
	}{
		{"an active member", 1, 2, nil},
		{"a leaving member", 3, 2, nil},
		{"a removed member without a successor", 5, 2, nil},
		{"a member that has this successor", 4, 1, nil},
		{"a member that has another successor", 4, 2, ErrInvalid},
		{"by a successor", 2, 1, ErrInvalid},
		{"by a leaving member", 1, 3, ErrInvalid},
		{"by a removed member", 1, 5, ErrInvalid},
		{"by itself", 2, 2, ErrInvalid},
		{"an unknown member", 9, 2, ErrUnknownMember},
		{"by an unknown member", 2, 9, ErrUnknownMember},
	} {
		after, err := m.Replace(id(tc.dead), id(tc.successor))
		if !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", tc.what, err, tc.want)
		}
		if r, _ := after.Member(id(tc.dead)); err == nil && (r.State != Removed || r.Successor != id(tc.successor)) {
			t.Errorf("%s: the replaced member is %+v, want it removed, with its successor recorded", tc.what, r)
		}
	}
}

func TestFind(t *testing.T) {
	named := func(n byte, name string, s Lifecycle) Member {
		r := member(n)
		r.Name, r.State = name, s
		return r
	}

	m := Map{Settings: settings()}.With(named(1, "n1", Active)).With(named(2, "n2", Leaving)).
		With(named(3, "n1", Removed)).
		With(named(4, "old", Removed)).With(named(5, "old2", Removed)).With(named(6, "old2", Removed)).
		With(named(7, "twin", Active)).With(named(8, "twin", Joining)).With(named(9, id(2).String(), Active))

	for text, want := range map[string]byte{
		"n1": 1, "n2": 2, "old": 4, id(3).String(): 3,
		strings.ToUpper(id(10).String()): 0, id(2).String(): 2, id(9).String(): 9,
		"": 0, "n7": 0, "twin": 0, "old2": 0,
	} {
		r, err := m.Find(text)
		if (err == nil) != (want > 0) || want > 0 && r.ID != id(want) ||
			want == 0 && !errors.Is(err, ErrUnknownMember) {
			t.Errorf("%q: %v (%v), want member %d", text, r.ID, err, want)
		}
	}

	_, err := m.Find("n7")
	for _, says := range []string{
		`"n7"`, "n1 (" + id(1).String() + ", active)", "n2 (" + id(2).String() + ", leaving)",
	} {
		if !strings.Contains(err.Error(), says) {
			t.Errorf("%q does not say %q", err, says)
		}
	}

	if strings.Contains(err.Error(), "old") {
		t.Errorf("%q lists removed members", err)
	}

	_, err = m.Find("twin")
	for _, says := range []string{id(7).String(), id(8).String(), "specify the member by ID"} {
		if !strings.Contains(err.Error(), says) {
			t.Errorf("%q does not say %q", err, says)
		}
	}

	if _, err := (Map{}).Find("n1"); !errors.Is(err, ErrUnknownMember) || !strings.Contains(err.Error(), "none") {
		t.Errorf("an empty map: %v", err)
	}

	var many Map
	for n := range byte(maxListed + 5) {
		many = many.With(member(n + 1))
	}

	if _, err := many.Find("x"); !strings.Contains(err.Error(), "and 5 more") {
		t.Errorf(`Find returned %q, want a list of members that ends with "and 5 more"`, err)
	}
}
