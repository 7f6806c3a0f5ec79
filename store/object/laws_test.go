package object_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"starling/internal/skiptest"
	"starling/store/object"
	"starling/store/version"
)

// These tests check "The laws of Merge" in the package comment, and the two arguments that follow
// from them, on histories in which each put may have any number of attempts.

// A retriedPut is a client's request. Only a put that is not blind has the object that was read.
type retriedPut struct {
	op      byte
	isBlind bool
	read    object.Object
}

// A retryWorld is the state of one key's replicas. Copying it forks the history.
type retryWorld struct {
	replicas [4]object.Object
	attempts uint64
	// applied is the set of puts that have a dot, any of which may have been acknowledged.
	applied events
	// saw holds, for each put, the puts whose values its client or its blind attempts have seen.
	saw [16]events
}

func putsOf(o object.Object) (puts events) {
	for _, s := range o.Siblings {
		puts |= one(int(s.Op[0]))
	}
	return puts
}

// attempt applies p at replica i. It returns false if that replica recognizes p as a duplicate.
func (w *retryWorld) attempt(t *testing.T, i int, p retriedPut, kind object.Attempt, ms int64) bool {
	o := w.replicas[i]
	if _, isKnown := o.FindOp(object.OpID{p.op}); isKnown {
		return false
	}

	w.attempts++
	s := runOf(p.op, kind, dot(version.Actor(i+1), w.attempts), ms)
	s.Basis = p.read.Basis(p.read.Vector)
	if p.isBlind {
		p.read, s.Basis = o, o.BlindBasis(o.Vector, kind)
	}

	w.replicas[i] = put(t, o, p.read.Vector, s)
	w.applied |= one(int(p.op))
	w.saw[p.op] |= putsOf(p.read)
	return true
}

// check lets the replicas converge, and checks that every put has survived or leads to a survivor.
func (w retryWorld) check(rng *rand.Rand) error {
	// Merge avoids dropping the last sibling, which could mask a loss. A concurrent value at every
	// replica disables that safeguard.
	bystander := object.Object{Vector: version.Vector{dot(9, 1)}, Siblings: []object.Sibling{{Dot: dot(9, 1)}}}
	for i, o := range w.replicas {
		w.replicas[i] = object.Merge(o, bystander)
	}
	if err := exchangeUntilEqual(rng, w.replicas[:]); err != nil {
		return err
	}

	explained := putsOf(w.replicas[0])
	for range w.saw {
		for p := range explained.each {
			explained |= w.saw[p]
		}
	}

	if lost := w.applied.minus(explained); lost != 0 {
		return fmt.Errorf("the puts %v are lost in %v", slices.Collect(lost.each), dotsOf(w.replicas[0]))
	}
	return nil
}

// exchangeUntilEqual passes objects one way around a random ring, and checks each merge. A fixed
// order cannot escape from a cycle by chance.
func exchangeUntilEqual(rng *rand.Rand, replicas []object.Object) error {
	n := len(replicas)
	order := rng.Perm(n)

	for step := range 10 * n {
		if !slices.ContainsFunc(replicas, func(o object.Object) bool { return !o.Equal(replicas[0]) }) {
			return nil
		}

		from, to := order[step%n], order[(step+1)%n]
		if err := checkLaws(replicas[from], replicas[to]); err != nil {
			return fmt.Errorf("merging %v and %v: %w", dotsOf(replicas[from]), dotsOf(replicas[to]), err)
		}
		replicas[to] = object.Merge(replicas[to], replicas[from])
	}

	return fmt.Errorf("the replicas do not converge: %+v", replicas)
}

// checkLaws checks the three laws and invariant 1 for the merge of a and b.
func checkLaws(a, b object.Object) error {
	m := object.Merge(a, b)
	switch {
	case !m.Equal(object.Merge(b, a)):
		return fmt.Errorf("not commutative")
	case !a.Equal(object.Merge(a, a)), !m.Equal(object.Merge(m, m)):
		return fmt.Errorf("not idempotent")
	case !m.Vector.Equal(version.Merge(a.Vector, b.Vector)):
		return fmt.Errorf("the vector is %v", m.Vector)
	}

	siblings, records := slices.Concat(a.Siblings, b.Siblings), slices.Concat(a.Replaced, b.Replaced)
	higherState := func(s object.Sibling) int { return max(stateOf(a, s.Dot), stateOf(b, s.Dot)) }
	for _, s := range siblings {
		if higherState(s) == superseded && s.Attempt != object.AttemptOnly {
			records = append(records, object.Replaced{Op: s.Op, Rank: s.Floor + 1})
		}
	}

	for _, s := range siblings {
		want := higherState(s)
		if slices.ContainsFunc(records, func(r object.Replaced) bool { return r.Op == s.Op && r.Rank > s.Floor }) {
			want = superseded
		}
		if got := stateOf(m, s.Dot); got != want {
			return fmt.Errorf("%v has the state %d, want %d", s.Dot, got, want)
		}
	}

	return nil
}

// Each step names a put and a replica. Merging 2 with 3 trims the record of b before it has met the
// duplicate at replica 1.
func TestMergeIsNotAssociativeWithRetriedBlindPuts(t *testing.T) {
	var w retryWorld
	for ms, step := range []string{"b3", "b1", "c3", "d2", "c2", "d3"} {
		p, kind := retriedPut{op: step[0] - 'a', isBlind: true}, object.AttemptFirst
		if w.applied.has(int(p.op)) {
			kind = object.AttemptRetry
		}
		w.attempt(t, int(step[1]-'0'), p, kind, int64(ms+1))
	}

	r := w.replicas
	left := object.Merge(object.Merge(r[1], r[2]), r[3])
	right := object.Merge(r[1], object.Merge(r[2], r[3]))
	expect(t, "(1, 2) with 3", left, "c")
	expect(t, "1 with (2, 3)", right, "b", "c")
	expect(t, "both results", object.Merge(left, right), "c")
}

// The puts are blind or have a context, and their timestamps are arbitrary.
func TestMergeLawsWithRetriedPuts(t *testing.T) {
	forSeeds(t, 4**runsFlag, func(seed uint64) error {
		rng := rand.New(rand.NewPCG(seed, 0))
		var w retryWorld
		puts := make([]retriedPut, 2+rng.IntN(6))
		sent := []object.Object{{}}

		for range 5 + rng.IntN(25) {
			i, old := rng.IntN(len(w.replicas)), sent[rng.IntN(len(sent))]
			if rng.IntN(4) == 0 {
				w.replicas[i] = object.Merge(w.replicas[i], old)
			} else {
				n := rng.IntN(len(puts))
				if puts[n].op == 0 {
					read := object.Merge(old, sent[len(sent)-1])
					puts[n] = retriedPut{op: byte(n + 1), isBlind: rng.IntN(2) == 0, read: read}
				}
				w.attempt(t, i, puts[n], object.AttemptFirst+object.Attempt(rng.IntN(2)), rng.Int64N(20))
			}
			sent = append(sent, w.replicas[i])
		}

		return w.check(rng)
	})
}

// This test visits every history of up to six blind attempts and merges, with three puts and three
// replicas, apart from those that only rename the puts or the replicas.
func TestMergeLawsInAllSmallHistories(t *testing.T) {
	skiptest.Slow(t)

	const size, steps = 3, 6
	rng := rand.New(rand.NewPCG(1, 2))

	for name, tickMS := range map[string]int64{"clocks advance": 1, "clocks run backwards": -1} {
		var visit func(w retryWorld, history []string, usedReplicas, usedPuts int)
		visit = func(w retryWorld, history []string, usedReplicas, usedPuts int) {
			if err := w.check(rng); err != nil {
				t.Fatalf("%s, after %q: %v", name, history, err)
			}
			if len(history) == steps {
				return
			}

			ms := 100 + tickMS*int64(len(history))
			for i := range min(size, usedReplicas+1) {
				used := max(usedReplicas, i+1)

				for n := range min(size, usedPuts+1) {
					next, p := w, retriedPut{op: byte(n + 1), isBlind: true}
					if next.attempt(t, i, p, object.AttemptFirst, ms) {
						visit(next, append(history, fmt.Sprint("put ", p.op, " at ", i)), used, max(usedPuts, n+1))
					}
				}

				for from := range usedReplicas {
					next := w
					next.replicas[i] = object.Merge(w.replicas[i], w.replicas[from])
					if !next.replicas[i].Equal(w.replicas[i]) {
						visit(next, append(history, fmt.Sprint("merge ", from, " into ", i)), used, usedPuts)
					}
				}
			}
		}

		visit(retryWorld{}, nil, 0, 0)
	}
}

// The lists overflow, and disagree on the timestamp, the rank and the kind of each record.
func TestFullReplacedListsConverge(t *testing.T) {
	forSeeds(t, *runsFlag/5+1, func(seed uint64) error {
		rng := rand.New(rand.NewPCG(seed, 0))
		replicas := make([]object.Object, 2+rng.IntN(4))

		for i := range replicas {
			var o object.Object
			for range rng.IntN(200) {
				o.Replaced = append(o.Replaced, object.Replaced{
					Op:         object.OpID{byte(1 + rng.IntN(90))},
					ModifiedMS: rng.Int64N(50),
					Retried:    rng.IntN(4) > 0,
					Rank:       rng.Uint64N(9),
				})
			}
			replicas[i] = object.Merge(o, object.Object{})
		}

		return exchangeUntilEqual(rng, replicas)
	})
}

// A client's context covers an attempt that its read has dropped, and whose clock was ahead. If the
// client's put recorded that attempt's rank, the three puts would erase one another.
func TestContextDoesNotAdoptTheRankOfADroppedAttempt(t *testing.T) {
	var w retryWorld
	attempt := func(i int, p retriedPut, ms int64) { w.attempt(t, i, p, object.AttemptRetry, ms) }
	blind := retriedPut{op: 1, isBlind: true}

	attempt(0, blind, 1)
	attempt(1, blind, 100)
	attempt(0, retriedPut{op: 2, isBlind: true}, 2)

	update := retriedPut{op: 3, read: object.Merge(w.replicas[0], w.replicas[1])}
	attempt(1, update, 3)
	attempt(2, update, 3)
	attempt(2, blind, 4)

	if err := w.check(rand.New(rand.NewPCG(1, 2))); err != nil {
		t.Error(err)
	}
}
