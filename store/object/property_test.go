package object_test

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"starling/internal/skiptest"
	"starling/store/object"
	"starling/store/version"
)

var (
	seedFlag = flag.Uint64("seed", 0, "first seed of the random tests; 0 draws one")
	runsFlag = flag.Uint64("runs", 500, "number of schedules to run; tests of single operations run four times as many")
)

// forSeeds calls check with the given number of seeds, and reports how to reproduce a failure.
func forSeeds(t *testing.T, runs uint64, check func(seed uint64) error) {
	t.Helper()
	first := *seedFlag
	if first == 0 {
		first = rand.Uint64()>>1 + 1
	}

	t.Logf("first seed %d", first)
	for seed := first; seed < first+runs; seed++ {
		if err := check(seed); err != nil {
			t.Fatalf("replay with -run '^%s$' -seed=%d -runs=1\n%v", t.Name(), seed, err)
		}
	}
}

// The siblings of every replica at every step match the naive model of causal histories; see
// model_test.go.
func TestSiblingsFollowCausalHistories(t *testing.T) {
	exceptions, twice := 0, 0
	forSeeds(t, *runsFlag, func(seed uint64) error {
		r, err := playSeed(seed)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(r.replicas, func(s state) bool { return len(s.object.Vector) > len(r.replicas) }) {
			exceptions++
		}
		if slices.ContainsFunc(r.puts, func(p events) bool { return p&(p-1) != 0 }) {
			twice++
		}

		return r.converge()
	})

	t.Logf("%d runs ended with an exception in a vector, %d had a put that was applied twice", exceptions, twice)
	if *runsFlag >= 400 && (exceptions < 20 || twice < 20) {
		t.Errorf("poor coverage: %d runs with exceptions, %d with a put that was applied twice", exceptions, twice)
	}
}

// converge delivers everything to every replica, in different orders. The replicas must then be
// equal and hold every write that was not superseded, even by the strict model. A single put must
// resolve their siblings.
func (r *run) converge() error {
	all := r.replicas
	var merged []state
	for range all {
		var s state
		for _, i := range r.rand.Perm(len(all)) {
			s = s.merge(all[i])
		}
		merged = append(merged, s)
	}

	for _, s := range merged {
		if !s.object.Equal(merged[0].object) || s.object.Hash("b", "k") != merged[0].object.Hash("b", "k") {
			return fmt.Errorf("replicas differ: %v and %v", dotsOf(s.object), dotsOf(merged[0].object))
		}
	}

	s := merged[0]
	if err := r.compare(s, r.strict.alive(s.heard, r.puts), func(int) bool { return false }); err != nil {
		return fmt.Errorf("in the end: %w", err)
	}

	decoded, err := object.Decode(s.object.Append(nil))
	if err != nil || !identical(decoded, s.object) {
		return fmt.Errorf("%v comes back from its encoding as %v, error %v", dotsOf(s.object), dotsOf(decoded), err)
	}

	d := version.Dot{Actor: 1, Seq: r.counters[0] + 1}
	o, err := s.object.Update(s.object.Vector, object.Sibling{Dot: d}, object.Limits{})
	if err != nil || len(o.Siblings) != 1 || o.Siblings[0].Dot != d {
		return fmt.Errorf("a put with the context of a read leaves %v, error %v", dotsOf(o), err)
	}
	return nil
}

// randomObject returns a valid object from a domain so small that the same dot often occurs in
// different states. Sometimes one dot has different contents. That should never happen, but
// replicas must converge even then. Half of the values expire, and may have been dropped.
func randomObject(r *rand.Rand) object.Object {
	var o object.Object
	for a := version.Actor(1); a <= 3; a++ {
		top := r.Uint64N(4)
		if top > 0 {
			o.Vector = append(o.Vector, version.Dot{Actor: a, Seq: top})
		}

		for seq := uint64(1); seq <= top; seq++ {
			if r.IntN(2) == 0 {
				d := version.Dot{Actor: a, Seq: seq}
				s := object.Sibling{Dot: d, Value: []byte(d.String())}
				switch r.IntN(8) {
				case 0:
					s.Value = []byte("other")
				case 1:
					s.Value = []byte("third")
				case 2:
					s.ModifiedMS = 1
				}

				if seq%2 == 1 {
					s.ExpiresMS = int64(10 * a)
				}
				o.Siblings = append(o.Siblings, s)
			}
		}
	}

	return o.DropExpired(r.Int64N(40))
}

// identical reports whether two objects are equal, including their contents.
func identical(a, b object.Object) bool { return bytes.Equal(a.Append(nil), b.Append(nil)) }

func TestMergeLaws(t *testing.T) {
	forSeeds(t, 4**runsFlag, func(seed uint64) error {
		r := rand.New(rand.NewPCG(seed, 0))
		a, b, c := randomObject(r), randomObject(r), randomObject(r)
		before := [][]byte{a.Append(nil), b.Append(nil)}
		ab := object.Merge(a, b)
		switch {
		case !identical(object.Merge(a, a), a):
			return fmt.Errorf("not idempotent: %v", dotsOf(a))
		case !identical(object.Merge(a, object.Object{}), a):
			return fmt.Errorf("merging the absent object changes %v", dotsOf(a))
		case !identical(ab, object.Merge(b, a)):
			return fmt.Errorf("not commutative: %v and %v", dotsOf(a), dotsOf(b))
		case !identical(object.Merge(ab, b), ab) || !identical(object.Merge(a, ab), ab):
			return fmt.Errorf("no upper bound: %v and %v", dotsOf(a), dotsOf(b))
		case !identical(object.Merge(ab, c), object.Merge(a, object.Merge(b, c))):
			return fmt.Errorf("not associative: %v, %v and %v", dotsOf(a), dotsOf(b), dotsOf(c))
		case !bytes.Equal(a.Append(nil), before[0]) || !bytes.Equal(b.Append(nil), before[1]):
			return fmt.Errorf("merge changed its arguments: %v and %v", dotsOf(a), dotsOf(b))
		}

		return checkStates(a, b, ab)
	})
}

// An object's values are dropped once all have expired, and a merge with another replica does not
// restore them.
func TestExpiredValuesStayDropped(t *testing.T) {
	forSeeds(t, 4**runsFlag, func(seed uint64) error {
		r := rand.New(rand.NewPCG(seed, 0))
		a := randomObject(r)
		b := randomObject(r)
		ms := r.Int64N(40)

		for _, o := range []object.Object{a, b} { // The remaining fields are the same in all replicas.
			for i := range o.Siblings {
				o.Siblings[i].ModifiedMS = 0
			}
		}

		dropped := a.DropExpired(ms)
		both := object.Merge(a, b)
		switch {
		case both.DeadAtMS() < ms &&
			!identical(object.Merge(dropped, b.DropExpired(ms)).DropExpired(ms), both.DropExpired(ms)):
			return fmt.Errorf("before %d, for %v and %v: the result depends on which replica drops first",
				ms, dotsOf(a), dotsOf(b))
		case !identical(object.Merge(dropped, a), dropped):
			return fmt.Errorf("before %d: a value of %v is back", ms, dotsOf(a))
		case !dropped.Equal(a) || dropped.Hash("b", "k") != a.Hash("b", "k"):
			return fmt.Errorf("before %d: dropping the values changes the identity of %v", ms, dotsOf(a))
		}

		lives := func(s object.Sibling) bool { return s.DeadAtMS() >= ms }
		ended := !slices.ContainsFunc(a.Siblings, lives)
		for i, s := range dropped.Siblings {
			gone := a.Siblings[i].Tombstone || ended
			if s.Tombstone != gone || gone && len(s.Value) > 0 || s.DeadAtMS() != a.Siblings[i].DeadAtMS() {
				return fmt.Errorf("before %d: %+v became %+v", ms, a.Siblings[i], s)
			}
		}

		return nil
	})
}

// Merge is associative if all attempts at a put have the same context and no record is trimmed.
func TestMergeIsAssociativeWithoutBlindPuts(t *testing.T) {
	skiptest.Slow(t)

	forSeeds(t, *runsFlag, func(seed uint64) error {
		r, err := playSeed(seed)
		if err != nil {
			return err
		}

		states := append(r.replicas, r.inFlight...)
		any := func() object.Object { return states[r.rand.IntN(len(states))].object }
		for range 20 {
			a, b, c := any(), any(), any()
			ab := object.Merge(a, b)
			switch {
			case !identical(object.Merge(a, a), a):
				return fmt.Errorf("not idempotent: %v", dotsOf(a))
			case !identical(ab, object.Merge(b, a)):
				return fmt.Errorf("not commutative: %v and %v", dotsOf(a), dotsOf(b))
			case !identical(object.Merge(ab, c), object.Merge(a, object.Merge(b, c))):
				return fmt.Errorf("not associative: %v, %v and %v", dotsOf(a), dotsOf(b), dotsOf(c))
			}
		}

		return nil
	})
}

// checkStates compares a merge with the table in the package's documentation.
func checkStates(a, b, ab object.Object) error {
	for actor := version.Actor(1); actor <= 3; actor++ {
		for seq := uint64(1); seq <= 3; seq++ {
			d := version.Dot{Actor: actor, Seq: seq}
			if got, want := stateOf(ab, d), max(stateOf(a, d), stateOf(b, d)); got != want {
				return fmt.Errorf("%v is %d after the merge, want %d", d, got, want)
			}
		}
	}

	return nil
}

const (
	unknown = iota
	alive
	superseded
)

func stateOf(o object.Object, d version.Dot) int {
	switch {
	case slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.Dot == d }):
		return alive
	case o.Vector.Covers(d):
		return superseded
	}
	return unknown
}

// A put only advances the states of dots, supersedes exactly the dots that its context covers, and
// never makes the object cover an exception that it had not seen.
func TestUpdateSupersedesOnlyCoveredDots(t *testing.T) {
	forSeeds(t, 4**runsFlag, func(seed uint64) error {
		r := rand.New(rand.NewPCG(seed, 0))
		o, other := randomObject(r), randomObject(r)
		var unseen []version.Dot
		for _, s := range other.Siblings {
			unseen = append(unseen, s.Dot)
		}

		c := other.Vector.Without(unseen...)
		if r.IntN(3) == 0 {
			c = version.Merge(c, randomObject(r).Vector)
		}

		d := version.Dot{Actor: version.Actor(3 + r.IntN(2)), Seq: 5}
		before := o.Append(nil)
		p, err := o.Update(c, object.Sibling{Dot: d}, object.Limits{})
		if err != nil {
			return err
		}
		if !bytes.Equal(o.Append(nil), before) {
			return fmt.Errorf("put changed %v", dotsOf(o))
		}
		if stateOf(p, d) != alive {
			return fmt.Errorf("%v is not in %v", d, dotsOf(p))
		}

		for actor := version.Actor(1); actor < d.Actor; actor++ {
			for seq := uint64(1); seq <= 3; seq++ {
				e := version.Dot{Actor: actor, Seq: seq}
				got, was := stateOf(p, e), stateOf(o, e)
				switch {
				case was == alive && c.Covers(e) && got != superseded,
					!c.Covers(e) && got != was,
					got < was:
					return fmt.Errorf("put with %v: %v went from %d to %d", c, e, was, got)
				}
			}
		}

		return nil
	})
}
