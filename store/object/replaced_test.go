package object_test

import (
	"math/rand/v2"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// runOf returns a put's sibling with the dot of one of its attempts.
func runOf(op byte, run object.Attempt, d version.Dot, ms int64) object.Sibling {
	return object.Sibling{Dot: d, Op: object.OpID{op}, Attempt: run, Value: []byte{'a' + op}, ModifiedMS: ms}
}

// A put reaches a replica that is then partitioned, and is retried at another. Once a client
// supersedes either attempt, the other attempt must not bring the value back.
func TestReplacedPutIsNotResurrectedByRetry(t *testing.T) {
	first := put(t, object.Object{}, nil, runOf(1, object.AttemptFirst, dot(1, 1), 1))
	again := put(t, object.Object{}, nil, runOf(1, object.AttemptRetry, dot(2, 1), 2))
	next := valued(dot(3, 1), "next")
	for name, o := range map[string][2]object.Object{"seen again": {again, first}, "seen first": {first, again}} {
		replaced := put(t, o[0], o[0].Vector, next)
		expect(t, name, object.Merge(replaced, o[1]), "next")
		expect(t, name+", in a read", object.Merge(object.Merge(o[1], o[0]), replaced), "next")
		if _, known := replaced.FindOp(object.OpID{1}); !known {
			t.Errorf("%s: a third attempt would not be recognized", name)
		}
	}

	// The writer read one attempt at one replica, and writes to a replica that has neither.
	elsewhere := put(t, object.Object{}, again.Vector, next)
	expect(t, "seen elsewhere", object.Merge(object.Merge(elsewhere, again), first), "next")
}

// Replaced first attempts are remembered only briefly, so that a frequently written key does not
// grow. Replaced retries are remembered longer.
func TestReplacedPutsAreBounded(t *testing.T) {
	o := put(t, object.Object{}, nil, runOf(255, object.AttemptRetry, dot(1, 1), 1))
	for n := range uint64(50) {
		o = put(t, o, o.Vector, runOf(byte(n+1), object.AttemptFirst, dot(1, n+2), int64(n+2)))
	}

	if _, known := o.FindOp(object.OpID{255}); !known || len(o.Replaced) != 3 {
		t.Errorf("%d replaced puts", len(o.Replaced))
	}

	for n := range uint64(200) {
		o = put(t, o, o.Vector, runOf(byte(n+51), object.AttemptRetry, dot(1, n+52), int64(n+52)))
	}

	if len(o.Replaced) != 66 {
		t.Errorf("%d replaced puts after many repetitions", len(o.Replaced))
	}
	if p, err := object.Decode(o.Append(nil)); err != nil || !identical(p, o) {
		t.Errorf("comes back as %v, error %v", dotsOf(p), err)
	}

	plain := put(t, object.Object{}, nil, object.Sibling{Dot: dot(1, 1), Op: object.OpID{1}})
	plain = put(t, plain, plain.Vector, valued(dot(1, 2), "v"))
	if len(plain.Replaced) != 0 {
		t.Errorf("a put that cannot be retried is remembered: %v", plain.Replaced)
	}
}

// putBlind applies an attempt at a blind write.
func putBlind(t *testing.T, o object.Object, s object.Sibling) object.Object {
	s.Basis = o.BlindBasis(o.Vector, s.Attempt)
	return put(t, o, o.Vector, s)
}

// Blind writes are applied several times, in any order and with any timestamps. At least one of
// them must survive, although a concurrent value keeps the key from becoming empty.
func TestRetriedBlindWritesNeverEraseOneAnother(t *testing.T) {
	bystander := put(t, object.Object{}, nil, valued(dot(9, 1), "bystander"))

	for seed := range uint64(5000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var replicas [4]object.Object
		puts := 2 + rng.IntN(4)

		for step := range uint64(12) {
			i, op := rng.IntN(len(replicas)), byte(1+rng.IntN(puts))
			kind := object.AttemptFirst + object.Attempt(rng.IntN(2))

			if _, isKnown := replicas[i].FindOp(object.OpID{op}); !isKnown {
				d := version.Dot{Actor: version.Actor(i + 1), Seq: step + 1}
				replicas[i] = putBlind(t, replicas[i], runOf(op, kind, d, rng.Int64N(20)))
			} else if rng.IntN(2) == 0 {
				replicas[i] = object.Merge(replicas[i], replicas[rng.IntN(len(replicas))])
			}
		}

		// Each pair of replicas decides what to drop without knowledge of the other pairs.
		merged := bystander
		for i, o := range replicas {
			pair := object.Merge(object.Merge(bystander, o), replicas[(i+1)%len(replicas)])
			merged = object.Merge(merged, pair)
		}

		if len(merged.Siblings) < 2 {
			t.Fatalf("seed %d: all blind writes are lost", seed)
		}
	}
}

func TestLosingBlindAttemptIsDroppedDespiteWrongClocks(t *testing.T) {
	base := putBlind(t, object.Object{}, runOf(1, object.AttemptFirst, dot(1, 1), 9000))
	loser := putBlind(t, base, runOf(2, object.AttemptFirst, dot(1, 2), 9001))
	winner := putBlind(t, base, runOf(2, object.AttemptRetry, dot(2, 1), 50))
	next := putBlind(t, winner, runOf(3, object.AttemptFirst, dot(3, 1), 10))

	expect(t, "merged", object.Merge(next, loser), "d")
}

// The only replica with the attempt that the client has read loses its disk.
func TestContextIdentifiesThePutsThatItCovers(t *testing.T) {
	lost := put(t, object.Object{}, nil, runOf(1, object.AttemptRetry, dot(1, 1), 1))
	other := put(t, object.Object{}, nil, runOf(1, object.AttemptFirst, dot(2, 1), 2))

	next := valued(dot(3, 1), "next")
	next.Basis = object.DecodeBasis(lost.Basis(lost.Vector).Encode())

	expect(t, "beside the other attempt", put(t, other, lost.Vector, next), "next")
	expect(t, "before the other attempt", object.Merge(put(t, object.Object{}, lost.Vector, next), other), "next")
}

// These attempts have no floors, because their clients have chosen a new context for each attempt.
func TestPutsThatReplacedEachOtherLeaveOneValue(t *testing.T) {
	var a, b object.Object
	a = put(t, a, nil, runOf(1, object.AttemptFirst, dot(1, 1), 1))
	a = put(t, a, a.Vector, runOf(2, object.AttemptFirst, dot(1, 2), 2))
	b = put(t, b, nil, runOf(2, object.AttemptRetry, dot(2, 1), 3))
	b = put(t, b, b.Vector, runOf(1, object.AttemptRetry, dot(2, 2), 4))

	merged := object.Merge(a, b)
	for _, stale := range []object.Object{a, b} {
		expect(t, "merged again", object.Merge(stale, merged), "b")
	}
}

// A blind write that is never retried has no rank. Its second round supersedes one attempt at a
// put, while the other attempt supersedes that write.
func TestRetriedAndUnrankedBlindWritesDoNotEraseEachOther(t *testing.T) {
	bystander := put(t, object.Object{}, nil, runOf(9, object.AttemptOnly, dot(9, 1), 1))
	retry := putBlind(t, object.Object{}, runOf(1, object.AttemptRetry, dot(1, 1), 1))
	unranked := putBlind(t, object.Object{}, runOf(2, object.AttemptOnly, dot(2, 1), 2))
	late := putBlind(t, unranked, runOf(1, object.AttemptFirst, dot(3, 1), 3))

	secondRound := object.Object{Vector: retry.Vector, Replaced: object.AppendReplaced(nil, &retry.Siblings[0])}
	merged := object.Merge(object.Merge(unranked, secondRound), object.Merge(late, bystander))
	if len(merged.Siblings) != 2 {
		t.Errorf("the key has the siblings %v, want the late attempt and the bystander", dotsOf(merged))
	}
}
