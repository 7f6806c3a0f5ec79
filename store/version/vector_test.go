package version

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// The reference model of a vector or context is the set of dots that it covers, with few actors and
// short sequences.
const (
	worldActors = 3
	worldSeqs   = 5
)

type dotSet map[Dot]bool

func world(yield func(Dot) bool) {
	for a := Actor(1); a <= worldActors; a++ {
		for seq := uint64(1); seq <= worldSeqs; seq++ {
			if !yield(Dot{a, seq}) {
				return
			}
		}
	}
}

func dotSetOf(covers func(Dot) bool) dotSet {
	t := dotSet{}
	for d := range world {
		if covers(d) {
			t[d] = true
		}
	}
	return t
}

func (t dotSet) union(o dotSet) dotSet {
	return dotSetOf(func(d Dot) bool { return t[d] || o[d] })
}

func (t dotSet) superset(o dotSet) bool {
	for d := range o {
		if !t[d] {
			return false
		}
	}
	return true
}

func (t dotSet) equal(o dotSet) bool { return t.superset(o) && o.superset(t) }

// randomVector returns a vector that has exceptions with probability 2/3.
func randomVector(r *rand.Rand) Vector {
	var v Vector
	for a := Actor(1); a <= worldActors; a++ {
		if seq := r.Uint64N(worldSeqs + 1); seq > 0 {
			v = append(v, Dot{a, seq})
		}
	}

	var unseen []Dot
	for d := range world {
		if r.IntN(4) == 0 {
			unseen = append(unseen, d)
		}
	}

	r.Shuffle(len(unseen), func(i, j int) { unseen[i], unseen[j] = unseen[j], unseen[i] })
	return v.Without(unseen[:r.IntN(3)*len(unseen)/2]...)
}

func checkVector(t *testing.T, v Vector) {
	t.Helper()
	for i, d := range v {
		if d.Seq == 0 || i > 0 && v[i-1].Compare(d) >= 0 {
			t.Fatalf("invalid vector %v", v)
		}
	}
}

func forSeeds(t *testing.T, check func(t *testing.T, r *rand.Rand)) {
	t.Helper()
	for seed := range uint64(1000) {
		check(t, rand.New(rand.NewPCG(seed, 0)))
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

func TestVectorMatchesSetModel(t *testing.T) {
	forSeeds(t, func(t *testing.T, r *rand.Rand) {
		a, b := randomVector(r), randomVector(r)
		before := slices.Clone(a)
		ta, tb := dotSetOf(a.Covers), dotSetOf(b.Covers)

		m := Merge(a, b)
		checkVector(t, m)
		if !dotSetOf(m.Covers).equal(ta.union(tb)) {
			t.Errorf("merge of %v and %v is %v", a, b, m)
		}
		if !m.Equal(Merge(b, a)) {
			t.Errorf("merge of %v and %v depends on the order", a, b)
		}
		if a.Descends(b) != ta.superset(tb) {
			t.Errorf("%v descends %v: %v", a, b, a.Descends(b))
		}
		if a.Equal(b) != ta.equal(tb) {
			t.Errorf("%v equals %v: %v", a, b, a.Equal(b))
		}

		d := Dot{Actor(1 + r.IntN(worldActors)), r.Uint64N(worldSeqs + 1)}
		w := a.With(d)
		checkVector(t, w)

		above := dotSetOf(func(e Dot) bool {
			return e == d || e.Actor == d.Actor && e.Seq < d.Seq && e.Seq > a.Max(d.Actor)
		})
		if !dotSetOf(w.Covers).equal(ta.union(above)) {
			t.Errorf("%v with %v is %v", a, d, w)
		}
		if !a.Equal(before) {
			t.Errorf("%v was changed to %v", before, a)
		}
	})
}

// Every set of dots has one vector, so equal sets have equal encodings and hashes.
func TestVectorIsCanonical(t *testing.T) {
	forSeeds(t, func(t *testing.T, r *rand.Rand) {
		a := randomVector(r)
		var all, parts Vector
		for d := range world {
			all = all.With(d)
		}

		for d := range world {
			if a.Covers(d) {
				parts = Merge(parts, Vector{d}.Without(before(d)...))
			}
		}

		if again := all.Without(uncovered(a)...); !again.Equal(a) || !parts.Equal(a) {
			t.Errorf("%v is %v when made of all dots, and %v when made of its own", a, again, parts)
		}

		for actor := Actor(0); actor <= worldActors+1; actor++ {
			of := dotSetOf(a.ForActor(actor).Covers)
			if !of.equal(dotSetOf(func(d Dot) bool { return d.Actor == actor && a.Covers(d) })) {
				t.Errorf("of %v the part of %v is %v", a, actor, a.ForActor(actor))
			}
		}
	})
}

func before(d Dot) (dots []Dot) {
	for seq := uint64(1); seq < d.Seq; seq++ {
		dots = append(dots, Dot{d.Actor, seq})
	}
	return dots
}

func uncovered(v Vector) (dots []Dot) {
	for d := range world {
		if !v.Covers(d) {
			dots = append(dots, d)
		}
	}
	return dots
}

func TestWithoutRemovesOnlyGivenDots(t *testing.T) {
	forSeeds(t, func(t *testing.T, r *rand.Rand) {
		v := randomVector(r)
		unseen := dotSetOf(func(Dot) bool { return r.IntN(3) == 0 })
		var list []Dot
		for d := range unseen {
			list = append(list, d, d)
		}

		c := v.Without(list...)
		checkVector(t, c)
		want := dotSetOf(func(d Dot) bool { return v.Covers(d) && !unseen[d] })
		if !dotSetOf(c.Covers).equal(want) {
			t.Errorf("%v without %v is %v", v, list, c)
		}
	})
}

func TestZeroValuesCoverNothing(t *testing.T) {
	for d := range world {
		if (Vector)(nil).Covers(d) {
			t.Errorf("empty covers %v", d)
		}
	}

	if (Vector{{1, 5}}).Covers(Dot{1, 0}) {
		t.Error("a dot without a sequence is covered")
	}
	if !(Vector{{1, 5}}).Descends(nil) || !(Vector)(nil).Descends(Vector{}) || (Vector)(nil).Descends(Vector{{1, 1}}) {
		t.Error("Descends is wrong for the empty vector")
	}
}

func TestDotString(t *testing.T) {
	if got := (Dot{0xa1, 7}).String(); got != "00000000000000a1:7" {
		t.Errorf("got %s", got)
	}
}

func TestGaps(t *testing.T) {
	whole := Vector{{1, 8}, {2, 6}, {3, 2}}
	for _, missing := range [][]Dot{nil, {{1, 4}}, {{1, 8}}, {{1, 6}, {1, 8}}, {{1, 4}, {2, 6}}, {{3, 2}}} {
		v := whole.Without(missing...)
		if got := v.Gaps(); !slices.Equal(got, missing) {
			t.Errorf("%v has the gaps %v, want %v", v, got, missing)
		}
		if got := v.WithGapsFilled(); !got.Equal(whole) {
			t.Errorf("%v with its gaps filled is %v, want %v", v, got, whole)
		}
		if got := v.Satisfies(Vector{{1, 2}}); got != (missing == nil) {
			t.Errorf("%v satisfies an older session: %v", v, got)
		}
		if !v.Satisfies(v) || !v.Satisfies(nil) || !whole.Satisfies(v) {
			t.Errorf("%v must satisfy itself and the empty session, and %v must satisfy it", v, whole)
		}
	}
}
