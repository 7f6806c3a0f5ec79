package datatype

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"testing"
)

func runnerOf(node byte, life, try uint64) Claimant { return Claimant{[16]byte{node}, life, try} }

// A call as its owners see it: each is asked in turn, and says who has it.
func TestClaims(t *testing.T) {
	a1 := runnerOf(1, 1, 1)
	a2 := runnerOf(1, 1, 2)
	b1 := runnerOf(2, 1, 1)
	c1 := runnerOf(3, 1, 1)

	for _, tc := range []struct {
		name   string
		before []Claimant
		claim  Claim
		after  []Claimant
		others []Claimant
	}{
		{"new", nil, Claim{By: a1}, []Claimant{a1}, nil},
		{"again", []Claimant{a1}, Claim{By: a1}, []Claimant{a1}, nil},
		{"a later try of the same process", []Claimant{a1}, Claim{By: a2}, []Claimant{a2}, nil},
		{"one of another life", []Claimant{a1}, Claim{By: runnerOf(1, 2, 9)}, []Claimant{a1}, []Claimant{a1}},
		{"taken", []Claimant{b1}, Claim{By: a1}, []Claimant{b1}, []Claimant{b1}},
		{"given up", []Claimant{b1}, Claim{By: a1, Idle: []Claimant{runnerOf(2, 1, 7)}}, []Claimant{a1}, nil},
		{"given up before", []Claimant{a2}, Claim{By: b1, Idle: []Claimant{a1}}, []Claimant{a2}, []Claimant{a2}},
		{"in doubt", []Claimant{b1}, Claim{By: a1, InDoubt: []Claimant{b1}}, []Claimant{b1, a1}, nil},
		{"in doubt, not heard of here", nil, Claim{By: a1, InDoubt: []Claimant{b1}}, []Claimant{b1, a1}, nil},
		{
			"in doubt about one of two",
			[]Claimant{b1, c1},
			Claim{By: a1, InDoubt: []Claimant{b1}},
			[]Claimant{b1, c1},
			[]Claimant{c1},
		},
	} {
		next, others := Record{Claimants: tc.before}.Claim(tc.claim, 5)
		if !slices.Equal(next.Claimants, tc.after) || !slices.Equal(others, tc.others) {
			t.Errorf("%s: %v, others %v, want %v, %v", tc.name, next.Claimants, others, tc.after, tc.others)
		}
	}

	full := Record{}
	for i := range uint64(MaxClaimants) {
		full.Claimants = append(full.Claimants, runnerOf(9, i, 1))
	}

	next, others := full.Claim(Claim{By: a1, InDoubt: full.Claimants}, 5)
	if len(next.Claimants) > MaxClaimants || len(others) == 0 {
		t.Errorf("%d runners, %d others", len(next.Claimants), len(others))
	}
}

func TestRecordClose(t *testing.T) {
	a, b := runnerOf(1, 1, 1), runnerOf(2, 1, 1)
	for _, tc := range []struct {
		record Record
		nowMS  int64
		want   DedupStatus
	}{
		{Record{}, 5, AppliedOnce},
		{Record{Claimants: []Claimant{a}}, 5, AppliedOnce},
		{Record{Claimants: []Claimant{a, b}}, 5, Contested},
		{Record{Claimants: []Claimant{a, b}, ClosedMS: 5}, 5 + ApplyWithinMS - 1, Contested}, // one may be at it yet
		{Record{Claimants: []Claimant{a, b}, ClosedMS: 5}, 5 + ApplyWithinMS, Finished},
	} {
		next, got := tc.record.Close(tc.nowMS)
		if got != tc.want || next.ClosedMS != 5 {
			t.Errorf("%+v at %d: %v, closed %d, want %v", tc.record, tc.nowMS, got, next.ClosedMS, tc.want)
		}
	}

	for _, tc := range []struct {
		record     Record
		nowMS      int64
		remembered bool
		want       bool
	}{
		{Record{Claimants: []Claimant{a}, ChangedMS: 1}, DedupWindowMS, false, false},
		{Record{Claimants: []Claimant{a}, ChangedMS: 1}, 1 + DedupWindowMS, false, true},
		{Record{Claimants: []Claimant{a}, ChangedMS: 1}, 1 + DedupWindowMS, true, false},
		{Record{Claimants: []Claimant{a, b}, ChangedMS: 1}, 100 * DedupWindowMS, false, false},
		{Record{Claimants: []Claimant{a, b}, ChangedMS: 1, ClosedMS: 1}, 1 + DedupWindowMS, false, true},
	} {
		if got := tc.record.IsStale(tc.nowMS, tc.remembered); got != tc.want {
			t.Errorf("%+v at %d, remembered %v: stale %v", tc.record, tc.nowMS, tc.remembered, got)
		}
	}
}

// What a runner does next, by what three owners say, of which two must grant it.
func TestClaimNext(t *testing.T) {
	me, other := runnerOf(1, 1, 9), runnerOf(2, 1, 4)
	answer := func(from byte, idle Claimant, others ...Claimant) ClaimReply {
		return ClaimReply{[16]byte{from}, others, idle}
	}

	busy := Claimant{Generation: 1}
	for _, tc := range []struct {
		name    string
		answers []ClaimReply
		away    bool
		want    Claim
		step    Step
	}{
		{
			"granted",
			[]ClaimReply{answer(1, busy), answer(3, busy), answer(2, busy, other)},
			false,
			Claim{By: me},
			Proceed,
		},
		{"too few", []ClaimReply{answer(1, busy)}, false, Claim{By: me}, Wait},
		{
			"the other is at it",
			[]ClaimReply{answer(1, busy), answer(2, busy, other), answer(3, busy, other)},
			false,
			Claim{By: me},
			Wait,
		},
		{
			"the other gave it up",
			[]ClaimReply{answer(1, busy), answer(2, runnerOf(2, 1, 5)), answer(3, busy, other)},
			false,
			Claim{By: me},
			Proceed,
		},
		{
			"the other gave it up, which not all know",
			[]ClaimReply{answer(2, runnerOf(2, 1, 5), other), answer(3, busy, other)},
			false,
			Claim{By: me, Idle: []Claimant{runnerOf(2, 1, 5)}},
			Retry,
		},
		{
			"the other was started anew",
			[]ClaimReply{answer(2, runnerOf(2, 7, 1), other), answer(3, busy, other)},
			false,
			Claim{By: me, InDoubt: []Claimant{other}},
			Retry,
		},
		{
			"the other is away",
			[]ClaimReply{answer(1, busy), answer(3, busy, other)},
			true,
			Claim{By: me, InDoubt: []Claimant{other}},
			Retry,
		},
		{
			"the other has not answered yet",
			[]ClaimReply{answer(1, busy), answer(3, busy, other)},
			false,
			Claim{By: me},
			Wait,
		},
	} {
		got, step := Claim{By: me}.Next(tc.answers, 2, func([16]byte) bool { return tc.away })
		if !reflect.DeepEqual(got, tc.want) || step != tc.step {
			t.Errorf("%s: %+v, %v, want %+v, %v", tc.name, got, step, tc.want, tc.step)
		}
	}
}

func TestMergeRecords(t *testing.T) {
	a, b := runnerOf(1, 1, 1), runnerOf(2, 1, 1)
	r := Record{Claimants: []Claimant{b}, ClosedMS: 3, ChangedMS: 3}
	s := Record{Claimants: []Claimant{a, b}, ChangedMS: 4}
	want := Record{Claimants: []Claimant{a, b}, ClosedMS: 3, ChangedMS: 4}

	got := r.Merge(s)
	if !reflect.DeepEqual(got, want) || !reflect.DeepEqual(s.Merge(r), want) || !reflect.DeepEqual(got.Merge(s), want) {
		t.Errorf("%+v, %+v, want %+v", got, s.Merge(r), want)
	}
}

func FuzzRecord(f *testing.F) {
	f.Add(Record{
		Claimants: []Claimant{runnerOf(1, 1<<63, 300), runnerOf(2, 1, 1)},
		ClosedMS:  1_700_000_000_000,
		ChangedMS: -1,
	}.Append(nil))

	f.Add([]byte{})
	f.Add([]byte{0, 0, 0xff, 0xff, 0xff, 0xff, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := DecodeRecord(b)
		if err != nil {
			if !errors.Is(err, errRecord) {
				t.Fatal(err)
			}
			return
		}
		if got := r.Append(nil); len(b) > 0 && !bytes.Equal(got, b) {
			t.Fatalf("%x is encoded again as %x", b, got)
		}
	})
}
