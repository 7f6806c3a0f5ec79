package object_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// These tests cover the known ways in which Dynamo-style stores lose writes or accumulate siblings.

func put(t *testing.T, o object.Object, c version.Vector, s object.Sibling) object.Object {
	t.Helper()
	p, err := o.Update(c, s, object.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func dot(actor version.Actor, seq uint64) version.Dot { return version.Dot{Actor: actor, Seq: seq} }

func valued(d version.Dot, value string) object.Sibling {
	return object.Sibling{Dot: d, Value: []byte(value)}
}

func values(o object.Object) []string {
	var out []string
	for _, s := range o.Live(0) {
		out = append(out, string(s.Value))
	}
	return out
}

func expect(t *testing.T, what string, o object.Object, want ...string) {
	t.Helper()
	if got := values(o); !slices.Equal(got, want) {
		t.Errorf("%s: %q, want %q", what, got, want)
	}
}

// writer puts again and again with the context of its own last reply.
type writer struct {
	name  string
	reply version.Vector
}

func (w *writer) put(t *testing.T, o object.Object, d version.Dot) object.Object {
	o = put(t, o, w.reply, valued(d, w.name))
	w.reply = o.ReplyContext(w.reply, d)
	return o
}

// Plain version vectors with one entry per replica either lose one writer's value here or add a
// sibling in every round.
func TestInterleavedWritersCauseNoSiblingExplosion(t *testing.T) {
	const rounds = 1000

	t.Run("one replica", func(t *testing.T) {
		var o object.Object
		writers := []*writer{{name: "left"}, {name: "right"}}
		for round := range uint64(rounds) {
			for i, w := range writers {
				o = w.put(t, o, dot(1, 2*round+uint64(i)+1))
				if round > 0 {
					names := values(o)
					slices.Sort(names)
					if !slices.Equal(names, []string{"left", "right"}) {
						t.Fatalf("round %d: siblings %q", round, names)
					}
				}
			}
		}
	})

	// Each put goes to a random replica, which may not have received the versions that the writer
	// has seen.
	t.Run("three replicas that lag", func(t *testing.T) {
		interleave(t, rounds, func(round uint64, o object.Object) {
			if n := len(o.Siblings); n > 2 {
				t.Fatalf("round %d: %d siblings, the writers have 2", round, n)
			}
		})
	})
}

// interleave alternates two writers' puts among three replicas that synchronize at random, and then
// lets the replicas converge.
func interleave(t *testing.T, rounds uint64, check func(round uint64, o object.Object)) {
	t.Helper()
	seed := rand.Uint64()
	if *seedFlag != 0 {
		seed = *seedFlag
	}

	t.Logf("replay with -seed=%d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	var replicas [3]object.Object
	var counters [3]uint64
	stamp := func(w *writer, i int) {
		counters[i]++
		replicas[i] = w.put(t, replicas[i], dot(version.Actor(i+1), counters[i]))
	}

	writers := [2]writer{{name: "left"}, {name: "right"}}
	for round := range rounds {
		for w := range writers {
			i := r.IntN(3)
			stamp(&writers[w], i)
			check(round, replicas[i])
			to, from := r.IntN(3), r.IntN(3)
			replicas[to] = object.Merge(replicas[to], replicas[from])
			check(round, replicas[to])
		}
	}

	replicas[0] = object.Merge(object.Merge(replicas[0], replicas[1]), replicas[2])
	check(rounds, replicas[0])
	stamp(&writers[0], 0)
	stamp(&writers[1], 0)
	expect(t, "after one more put of each", replicas[0], "left", "right")
}

// A replica that has lost its own writes through a wipe, a restore or a crash must use a new actor.
// Each case runs with both actors, to show that the old actor destroys values that the new actor
// preserves.
func TestLostWritesRequireNewActor(t *testing.T) {
	const forgetful, other, fresh = 1, 2, 3
	// Before its loss, the replica acknowledged three writes with empty contexts. The other replica
	// has them.
	var full [4]object.Object
	for n := uint64(1); n <= 3; n++ {
		full[n] = put(t, full[n-1], nil, valued(dot(forgetful, n), string(rune('a'+n-1))))
	}

	peer := put(t, full[3], nil, valued(dot(other, 1), "peer"))

	cases := []struct {
		name   string
		kept   object.Object
		next   uint64 // the old actor's next sequence number
		losses int    // acknowledged values that are lost if the old actor is reused
	}{
		{"wiped, counter too", full[0], 1, 1},
		{"wiped, counter kept", full[0], 4, 3},
		{"restored from an old copy", full[1], 2, 1},
		{"unclean restart, counter in reserved blocks", full[2], 100, 1},
	}

	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			write := func(d version.Dot) []string {
				back := put(t, tt.kept, nil, valued(d, "new"))
				return values(object.Merge(back, peer))
			}

			acknowledged := []string{"a", "b", "c", "peer", "new"}
			lost := func(have []string) int {
				n := 0
				for _, v := range acknowledged {
					if !slices.Contains(have, v) {
						n++
					}
				}
				return n
			}

			if have := write(dot(fresh, 1)); lost(have) != 0 {
				t.Errorf("with a fresh actor only %q are left of %q", have, acknowledged)
			}
			if have := write(dot(forgetful, tt.next)); lost(have) != tt.losses {
				t.Errorf("with the old actor %q are left, so the test does not reproduce the loss", have)
			}
		})
	}

	t.Run("known to the replica", func(t *testing.T) {
		_, err := peer.Update(nil, valued(dot(forgetful, 3), "new"), object.Limits{})
		expectError(t, err, object.ErrDotReused)
	})

	t.Run("known to the client", func(t *testing.T) {
		_, err := full[1].Update(peer.Vector, valued(dot(forgetful, 2), "new"), object.Limits{})
		expectError(t, err, object.ErrDotReused)
	})
}

func TestRetryIsNotASecondSibling(t *testing.T) {
	op := object.OpID{1}
	stamp := func(d version.Dot, op object.OpID) object.Sibling {
		return object.Sibling{Dot: d, Op: op, Value: []byte("value"), ModifiedMS: int64(d.Actor)}
	}

	x := put(t, object.Object{}, nil, stamp(dot(1, 1), op))
	y := put(t, object.Object{}, nil, stamp(dot(2, 1), op))
	both := object.Merge(x, y)

	t.Run("one is shown, both are kept and covered", func(t *testing.T) {
		if len(both.Siblings) != 2 {
			t.Fatalf("%d siblings kept, want both attempts", len(both.Siblings))
		}
		if live := both.Live(0); len(live) != 1 || live[0].Dot != dot(1, 1) {
			t.Errorf("shown: %v", live)
		}
		next := put(t, both, both.Vector, valued(dot(1, 2), "next"))
		expect(t, "put with the context of a read", next, "next")
	})

	t.Run("the reply to one covers the other", func(t *testing.T) {
		reply := both.ReplyContext(nil, dot(2, 1))
		expect(t, "next put of the same client", put(t, both, reply, valued(dot(1, 2), "next")), "next")
	})

	t.Run("other puts stay siblings", func(t *testing.T) {
		z := put(t, both, nil, stamp(dot(1, 2), object.OpID{2}))
		expect(t, "another operation", z, "value", "value")
		reply := z.ReplyContext(nil, dot(1, 2))
		if reply.Covers(dot(1, 1)) || reply.Covers(dot(2, 1)) {
			t.Errorf("the reply %v covers another put", reply)
		}

		var anonymous object.Object
		for n := uint64(1); n <= 2; n++ {
			anonymous = put(t, anonymous, nil, stamp(dot(1, n), object.OpID{}))
		}
		expect(t, "two puts without an operation", anonymous, "value", "value")
		if reply := anonymous.ReplyContext(nil, dot(1, 2)); reply.Covers(dot(1, 1)) {
			t.Errorf("the reply %v covers another put", reply)
		}
	})

	// A third write has seen only x. If merging x and y dropped either, the survival of y would
	// depend on the order of merges.
	t.Run("a third write that supersedes one of them", func(t *testing.T) {
		z := put(t, x, x.Vector, valued(dot(3, 1), "third"))
		left := object.Merge(object.Merge(x, y), z)
		right := object.Merge(x, object.Merge(y, z))
		if !left.Equal(right) {
			t.Errorf("the order of merges matters: %v and %v", dotsOf(left), dotsOf(right))
		}
		expect(t, "all three", left, "value", "third")
	})

	t.Run("an expired or deleted attempt hides no other", func(t *testing.T) {
		early := stamp(dot(1, 1), op)
		early.ExpiresMS = 10
		o := object.Merge(put(t, object.Object{}, nil, early), y)
		if live := o.Live(10); len(live) != 1 || live[0].Dot != dot(2, 1) {
			t.Errorf("shown: %v", live)
		}
	})
}

// Two clients put with empty contexts through one actor. If a put returned the object's whole
// vector, the second client's next put would supersede the first client's value without having seen
// it.
func TestBlindWriteContextExcludesOtherSiblings(t *testing.T) {
	o := put(t, object.Object{}, nil, valued(dot(1, 1), "first"))
	first := o.ReplyContext(nil, dot(1, 1))
	o = put(t, o, nil, valued(dot(1, 2), "second"))
	second := o.ReplyContext(nil, dot(1, 2))

	if second.Covers(dot(1, 1)) || !second.Covers(dot(1, 2)) {
		t.Errorf("the second client has seen %v", second)
	}
	expect(t, "put of the second client", put(t, o, second, valued(dot(1, 3), "third")), "first", "third")
	expect(t, "put of the first client", put(t, o, first, valued(dot(1, 3), "third")), "second", "third")
	expect(t, "the trap", put(t, o, o.Vector, valued(dot(1, 3), "third")), "third")

	// The same holds at a replica that has received neither put. Its vector must cover the second
	// client's earlier write, but not the first client's value, which a merge would then remove.
	elsewhere := put(t, object.Object{}, second, valued(dot(2, 1), "third"))
	if elsewhere.Vector.Covers(dot(1, 1)) || !elsewhere.Vector.Covers(dot(1, 2)) {
		t.Errorf("the other replica covers %v", elsewhere.Vector)
	}
	expect(t, "after the merge", object.Merge(elsewhere, o), "first", "third")
}
