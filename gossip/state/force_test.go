package state

import (
	"reflect"
	"testing"
)

// held returns a map of three members. The first holds the first eight partitions, and the second
// holds the other eight.
func held() Map {
	m := Map{Settings: settings()}
	for n := range byte(3) {
		r := member(n + 1)
		switch n {
		case 0:
			r.InSync = FullBits(8)
		case 1:
			r.InSync = FullBits(16).Without(0, 1, 2, 3, 4, 5, 6, 7)
		}
		m = m.With(r)
	}

	return m
}

// remove marks members as removed.
func remove(m Map, members ...byte) Map {
	for _, n := range members {
		r, _ := m.Member(id(n))
		r.State = Removed
		m = m.With(r)
	}
	return m
}

func TestMarkForcedRequiresLostPartitions(t *testing.T) {
	for _, tc := range []struct {
		what   string
		m      Map
		force  byte
		lost   []int
		marked bool
	}{
		{"all members present", held(), 1, nil, false},
		{"not removed", remove(held(), 2), 1, []int{8, 9, 10, 11, 12, 13, 14, 15}, false},
		{"removed with the last copies", remove(held(), 1), 1, []int{0, 1, 2, 3, 4, 5, 6, 7}, true},
		{"removed with nothing", remove(held(), 3), 3, nil, false},
		{
			"removed with nothing after the last copies went",
			remove(held(), 1, 3),
			3,
			[]int{0, 1, 2, 3, 4, 5, 6, 7},
			true,
		},
		{"an unknown member", remove(held(), 1), 9, []int{0, 1, 2, 3, 4, 5, 6, 7}, false},
	} {
		if got := tc.m.LostPartitions(); !reflect.DeepEqual(got, tc.lost) {
			t.Errorf("%s: lost %v, want %v", tc.what, got, tc.lost)
		}

		after := tc.m.MarkForced(id(tc.force))
		if after.HasForcedRemoval() != tc.marked || tc.m.HasForcedRemoval() {
			t.Errorf("%s: forced removal is %v, want %v", tc.what, after.HasForcedRemoval(), tc.marked)
		}
		if !tc.marked && after.Hash() != tc.m.Hash() {
			t.Errorf("%s: the map changed", tc.what)
		}
		if again := after.MarkForced(id(tc.force)); again.Hash() != after.Hash() {
			t.Errorf("%s: a second time changes the map again", tc.what)
		}
	}
}

// The flag survives a merge with an older record, a removal without force, or a replacement.
func TestForcedFlagSurvivesMerges(t *testing.T) {
	marked := remove(held(), 1).MarkForced(id(1))
	replaced, err := held().Replace(id(1), id(3))
	if err != nil {
		t.Fatal(err)
	}

	newer, _ := held().Member(id(1))
	newer.Version++
	for what, other := range map[string]Map{
		"the member as it was":    held(),
		"a removal without force": remove(held(), 1),
		"a replacement":           replaced,
		"a record that is newer":  held().With(newer),
	} {
		if m := mustMerge(t, marked, other); !m.HasForcedRemoval() || m.Hash() != mustMerge(t, other, marked).Hash() {
			t.Errorf("%s: the mark is gone, or depends on the order", what)
		}
	}
}
