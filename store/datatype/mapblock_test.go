package datatype

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"starling/internal/skiptest"
	"starling/store/object"
	"starling/store/version"
)

// withoutBlocks returns siblings with the same states, encoded so that a patch decodes all fields.
func withoutBlocks(siblings ...object.Sibling) []object.Sibling {
	defer func(n int) { MaxBlockFields = n }(MaxBlockFields)
	MaxBlockFields = MaxMapElements

	siblings = slices.Clone(siblings)
	for i, sib := range siblings {
		if sib.HoldsState() {
			s, err := decodeMap(sib.Value)
			must(err)
			s.hasExpired = sib.HasGarbage()
			siblings[i].Value = s.encode()
			siblings[i].Value[0] = sib.Value[0] // Keep the flags as they were stored.
		}
	}
	return siblings
}

func randomMapWrite(rng *rand.Rand) string {
	name := func() string { return string(rune('a' + rng.IntN(7))) }
	value := func() string {
		values := []string{`1`, `2e1`, `"\n"`, `null`, `[1,[2,3],{"a":4}]`, `{}`, `{"a":1,"c":[1],"e":{"a":1},"g":2}`}
		return values[rng.IntN(len(values))]
	}
	op := func() string {
		path := "/" + name()
		for rng.IntN(5) < 2 {
			path += "/" + name()
		}

		ops := []string{
			"increment @ 1", "increment @n 1", "increment @n 1", "remove @n", "remove @", "set @ " + value(),
			"add-to-set @ " + value(), "add-to-set @s 1", "remove-from-set @s 1",
		}
		return strings.Replace(ops[rng.IntN(len(ops))], "@", path, 1)
	}

	switch n := rng.IntN(100); {
	case n == 0:
		return "DELETE"
	case n == 1:
		return "PUT " + value()
	case n < 15:
		return fmt.Sprintf(`{%q:{%q:%s}}`, name(), name(), value())
	case n < 40:
		return op() + "; " + op()
	}
	return op()
}

// outcomeOf returns everything that a write and a ballot compute from at.Object.
func outcomeOf(m Mutation, at Target) []any {
	found := map[Tag]Record{}
	for _, tag := range NotedTags(at.Object) {
		found[tag] = Record{}
	}

	u, err := Map.Type().Apply(m, at)
	outcome := []any{
		fmt.Sprint(err), withoutBlocks(u.Sibling), u.Supersedes, u.Backlog, Propose(at.Object, found, Ballot{}),
	}
	if u.Result != nil {
		outcome = append(outcome, u.Result())
	}
	return outcome
}

func TestBlocksDoNotAffectWrites(t *testing.T) {
	skiptest.Slow(t)

	defer func(n int) { MaxBlockFields = n }(MaxBlockFields)
	MaxBlockFields = 2

	forSeeds(t, *runsFlag/4+1, func(seed uint64) error {
		rng := rand.New(rand.NewPCG(seed, 0))
		base := newMapReplica(t)
		replicas := []*mapReplica{base.fork(1000), base.fork(2000)}
		history := []Mutation{keyed(-1, `[]`)}
		contexts := []version.Vector{nil}

		for i := range 200 {
			r := replicas[rng.IntN(2)]
			switch rng.IntN(24) {
			case 0, 1, 2:
				r.merge(replicas[0]).merge(replicas[1])
			case 3:
				r.settle()
			case 4:
				r.actor--
			case 5, 6:
				contexts = append(contexts, r.read().Context)
			}

			m := keyed(i, randomMapWrite(rng))
			if rng.Uint64N(3) < seed%4 {
				m.Attempt = Attempt{}
			}
			if rng.IntN(4) == 0 {
				m.Scope, m.Context = SupersedeSeen, contexts[len(contexts)-1]
			}
			if patch, ok := m.Op.(*Patch); ok && seed%3 == 0 {
				patch.ExpiresMS = *r.nowMS + rng.Int64N(40)
			}
			if history = append(history, m); rng.IntN(5) == 0 {
				m = history[max(0, i-rng.IntN(5))]
			}

			at := Target{Object: r.object, Dot: r.mint(), NowMS: *r.nowMS}
			if rng.IntN(8) == 0 {
				at.MaxValueBytes = rng.Uint64N(600)
			}

			got := outcomeOf(m, at)
			at.Object.Siblings = withoutBlocks(at.Object.Siblings...)
			if want := outcomeOf(m, at); !reflect.DeepEqual(got, want) {
				return fmt.Errorf("write %d, %s, gives\n%v, want\n%v", i, m.Sibling().Value, got, want)
			}

			_ = r.try(m) // A write may not fit the field's type.
			packed := readPackedState(r.object, object.MapStateType, 0)
			if size, bound := stateOf(r.object).root.size(), packed.root.maxSize(); !size.fitsIn(bound) {
				return fmt.Errorf("after write %d, the size %v exceeds its upper bound %v", i, size, bound)
			}
		}

		return nil
	})
}

// newLargeMap returns a map with the counters /items/0 to /items/999.
func newLargeMap(t testing.TB) *mapReplica {
	increments := make([]string, 1000)
	for i := range increments {
		increments[i] = fmt.Sprintf("increment /items/%d 1", i)
	}
	return newMapReplica(t).do(strings.Join(increments, "; "))
}

func TestMinimalPatchDecodesLittleOfALargeMap(t *testing.T) {
	r := newLargeMap(t)
	m := keyed(1, `increment /items/500 1`)
	m.Op.(*Patch).Minimal = true

	allocations := testing.AllocsPerRun(5, func() {
		u, err := Map.Type().Apply(m, Target{Object: r.object, Dot: r.mint(), NowMS: *r.nowMS})
		must(err)
		if got := u.Result(); got.Document != nil || got.Context != nil {
			t.Errorf("the result is %+v, want neither a document nor a context", got)
		}
	})
	if allocations > 200 {
		t.Errorf("the patch made %.0f allocations, want at most 200", allocations)
	}
}

func TestPatchOfAMalformedBlockFails(t *testing.T) {
	r := newLargeMap(t)
	value := r.object.Siblings[0].Value
	value[len(value)-1] = 0xff

	if err := r.try(mutationOf(`increment /items/999 1`)); !errors.Is(err, errMalformedMap) {
		t.Errorf("the patch returned %v, want %v", err, errMalformedMap)
	}
}
