package datatype

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"starling/internal/skiptest"
	"starling/store/object"
	"starling/store/version"
)

// A modelOp is a write in the naive model of a map, which keeps every write for ever. Sets of
// writes are bit masks of their positions in the history.
type modelOp struct {
	verb, path, operand string
	saw                 uint
}

var modelOps = []modelOp{
	{verb: opSet, path: "/o/a"}, {verb: opRemove, path: "/o/a"},
	{verb: opAddToSet, path: "/o/s", operand: "1"}, {verb: opAddToSet, path: "/o/s", operand: "2"},
	{verb: opRemoveFromSet, path: "/o/s", operand: "1"},
	{verb: opIncrement, path: "/n"}, {verb: opRemove, path: "/n"},
	{verb: opRemove, path: "/o"}, {verb: "DELETE"},
}

type modelHistory []modelOp

// isRemoved reports whether a write in view has seen write i and removed the given path or a
// parent.
func (h modelHistory) isRemoved(view uint, i int, path string) bool {
	for j, op := range h {
		removes := op.verb == opRemove || op.verb == "DELETE" || op.verb == opSet
		if view>>j&1 == 1 && op.saw>>i&1 == 1 &&
			(removes && strings.HasPrefix(path+"/", op.path+"/") ||
				op.verb == opRemoveFromSet && path == op.path+"/"+op.operand) {
			return true
		}
	}

	return false
}

// counted returns the increments in view that were not removed.
func (h modelHistory) counted(view uint) (increments uint) {
	for i, op := range h {
		if view>>i&1 == 1 && op.verb == opIncrement && !h.isRemoved(view, i, op.path) {
			increments |= 1 << i
		}
	}
	return increments
}

// read returns the document after all writes, or "" if there is none. Write i has the operand 2^i,
// unless it has one of its own.
func (h modelHistory) read() string {
	all := uint(1)<<len(h) - 1
	root := map[string]any{}
	o := map[string]any{}
	members := []json.Number{}
	exists := map[string]bool{}
	for i, op := range h {
		if op.verb != opSet && op.verb != opAddToSet && op.verb != opIncrement {
			continue
		}

		for _, path := range []string{"", "/o", op.path} {
			exists[path] = exists[path] || strings.HasPrefix(op.path, path) && !h.isRemoved(all, i, path)
		}

		if op.verb == opSet && !h.isRemoved(all, i, op.path) {
			o["a"] = 1 << i
		}
		if op.verb == opAddToSet && !h.isRemoved(all, i, op.path+"/"+op.operand) {
			members = append(members, json.Number(op.operand))
		}
	}

	slices.Sort(members)
	if exists["/o/s"] {
		o["s"] = slices.Compact(members)
	}
	if exists["/o"] {
		root["o"] = o
	}
	if exists["/n"] {
		root["n"] = h.counted(all)
	}
	if !exists[""] {
		return ""
	}

	text, _ := json.Marshal(root)
	return string(text)
}

// extend returns h with one more write, which has seen the writes in saw and all that they saw.
func (h modelHistory) extend(op modelOp, saw uint) modelHistory {
	for i := range h {
		if saw>>i&1 == 1 {
			op.saw |= 1<<i | h[i].saw
		}
	}
	return append(slices.Clip(h), op)
}

// run applies each write to the merge of the objects that it has seen, and returns the results. If
// reuse is true, a write continues as the actor of an earlier write wherever that is possible.
func (h modelHistory) run(t *testing.T, reuse bool) (objects []object.Object) {
	clock := newMapReplica(t)
	lastWrite := map[version.Actor]int{}
	for i, op := range h {
		r := clock.fork(version.Actor(100 - i))
		for j := range i {
			if op.saw>>j&1 == 1 {
				r.object = object.Merge(r.object, objects[j])
				if actor := objects[j].Siblings[0].Dot.Actor; reuse && lastWrite[actor] == j {
					r.actor = actor
				}
			}
		}

		lastWrite[r.actor] = i
		r.seq = uint64(i) * version.SeqStep
		if op.verb == opSet || op.verb == opIncrement {
			op.operand = fmt.Sprint(1 << i)
		}
		objects = append(objects, r.do(strings.TrimSpace(op.verb+" "+op.path+" "+op.operand)).object)
	}

	return objects
}

func (h modelHistory) check(t *testing.T) error {
	for _, reuse := range []bool{false, true} {
		var merged object.Object
		for _, o := range h.run(t, reuse) {
			merged = object.Merge(merged, o)
		}
		if got, want := strings.Join(shown(Read(Map, merged, 0)), " and "), h.read(); got != want {
			return fmt.Errorf("history %+v (reusing actors: %t) reads %s, want %s", h, reuse, got, want)
		}
	}

	return nil
}

// Every history of three writes is checked, in every causal order, after a write of each type.
func TestMapMatchesModelInAllSmallHistories(t *testing.T) {
	skiptest.Slow(t)

	base := modelHistory{}.extend(modelOps[0], 0).extend(modelOps[2], 1).extend(modelOps[5], 3)
	var explore func(h modelHistory)
	explore = func(h modelHistory) {
		if len(h) == len(base)+3 {
			if err := h.check(t); err != nil {
				t.Fatal(err)
			}
			return
		}

		for _, op := range modelOps {
			for extra := range uint(1) << (len(h) - len(base)) {
				saw := extra<<len(base) | 7
				if next := h.extend(op, saw); next[len(h)].saw == saw {
					explore(next)
				}
			}
		}
	}
	explore(base)
}

func TestMapMatchesModelInRandomHistories(t *testing.T) {
	forSeeds(t, *runsFlag*10, func(seed uint64) error {
		rng := rand.New(rand.NewPCG(seed, 0))
		ops := modelOps
		if seed%2 == 0 { // Counters have the most intricate cases, so half of the histories have only those.
			ops = []modelOp{modelOps[5], modelOps[5], modelOps[6]}
		}

		var h modelHistory
		for range 10 {
			saw := rng.Uint() & rng.Uint()
			h = h.extend(ops[rng.IntN(len(ops))], saw>>(bits.UintSize-len(h)-1)>>1)
		}
		return h.check(t)
	})
}

func TestMapJoinLaws(t *testing.T) {
	writes := []string{
		`PUT {"f":[1,2],"o":{"f":3}}`, `set /f [2,3]`, `set /f 5`, `{"f":{"g":1}}`, `remove /f`, `remove /o`, `DELETE`,
		`add-to-set /f 1`, `remove-from-set /f 2`, `increment /f 1`, `increment /o/f 1`,
	}

	forSeeds(t, *runsFlag*3, func(seed uint64) error {
		rng := rand.New(rand.NewPCG(seed, 0))
		base := newMapReplica(t).do(writes[0])
		replicas := []*mapReplica{base.fork(1), base.fork(2), base.fork(3)}
		var states []mapState
		for i := range 16 {
			r := replicas[rng.IntN(3)]
			if rng.IntN(3) == 0 {
				r.merge(replicas[rng.IntN(3)])
			}
			r.object = r.records.settle(r.object, r.mint(), []Tag{TagOf(keyed(rng.IntN(16), `[]`).ID)})
			_ = r.try(keyed(i, writes[rng.IntN(len(writes))])) // A write may not fit the field's type.

			s := stateOf(r.object).mapState
			s.metaTime, s.hasExpired = 0, false // A read sets these fields after the join.
			states = append(states, s)
		}

		same := func(a, b mapState) bool { return bytes.Equal(a.encode(), b.encode()) }
		for range 16 {
			switch a, b, c := states[rng.IntN(16)], states[rng.IntN(16)], states[rng.IntN(16)]; {
			case !same(joinMaps(a, a), a):
				return fmt.Errorf("the join is not idempotent for %s", a.root.appendJSON(nil))
			case !same(joinMaps(a, b), joinMaps(b, a)):
				return fmt.Errorf("the join is not commutative for %s and %s",
					a.root.appendJSON(nil), b.root.appendJSON(nil))
			case !same(joinMaps(joinMaps(a, b), c), joinMaps(a, joinMaps(b, c))):
				return fmt.Errorf("the join is not associative for %s, %s and %s",
					a.root.appendJSON(nil), b.root.appendJSON(nil), c.root.appendJSON(nil))
			}
		}

		return nil
	})
}
