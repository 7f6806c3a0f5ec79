package purge

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// answer returns a reply that depends only on the request.
func answer(q Request) (v Verification) {
	v.Boot, v.Epoch = 7, q.Epoch+1
	for _, p := range q.Partitions {
		v.Presence = append(v.Presence, Presence(p.Number%3))
		v.HintWrites = append(v.HintWrites, uint64(p.Number)*10)
	}

	for _, k := range q.Keys {
		v.States = append(v.States, State(k.Hash%5))
		v.Actors = append(v.Actors, version.Actor(k.Hash))
	}
	return v
}

// A request is split into bounded parts, whose joined replies equal the reply to the whole request.
func TestSplitAndJoin(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 1))
		q := Request{Epoch: 4}
		for p := range uint32(r.IntN(12)) {
			q.Partitions = append(q.Partitions, Partition{Number: p * 2})
			for k := range r.IntN(5) * r.IntN(5) {
				q.Keys = append(q.Keys, Key{
					Ref:  object.Ref{Partition: p * 2, Bucket: "b", Key: fmt.Sprint(k)},
					Hash: r.Uint64(),
				})
			}
		}

		most, bytes := 1+r.IntN(9), 40*r.IntN(20)
		parts := q.Split(most, bytes)
		var answers []Verification
		var keys []Key

		for _, part := range parts {
			size := 0
			for _, k := range part.Keys {
				size += Size(k.Ref, k.Vector)
				if !slices.ContainsFunc(part.Partitions, func(p Partition) bool {
					return p.Number == k.Ref.Partition
				}) {
					t.Fatalf("seed %d: a part lacks the partition of %v", seed, k.Ref)
				}
			}

			if len(part.Keys) > most || len(part.Partitions) > most ||
				size > bytes+Size(object.Ref{Bucket: "b", Key: "00"}, nil) {
				t.Fatalf("seed %d: %d keys, %d partitions, %d bytes in a part, at most %d and %d",
					seed, len(part.Keys), len(part.Partitions), size, most, bytes)
			}

			keys = append(keys, part.Keys...)
			answers = append(answers, answer(part))
		}

		got, ok := Join(parts, answers)
		want := answer(q)
		if !ok || !reflect.DeepEqual(got, want) ||
			!slices.EqualFunc(keys, q.Keys, func(a, b Key) bool { return a.Ref == b.Ref }) {
			t.Fatalf("seed %d: in %d parts %+v, whole %+v", seed, len(parts), got, want)
		}
	}
}

func TestJoinKeepsTheLaterReply(t *testing.T) {
	p := []Partition{{Number: 3}}
	parts := []Request{{Partitions: p}, {Partitions: p}, {Partitions: p}}
	answers := []Verification{
		{Boot: 1, Presence: []Presence{HasData}, HintWrites: []uint64{1}},
		{Boot: 1, Presence: []Presence{Unknown}, HintWrites: []uint64{2}},
		{Boot: 1, Presence: []Presence{NoData}, HintWrites: []uint64{3}},
	}

	if v, ok := Join(parts, answers); !ok || len(v.Presence) != 1 || v.Presence[0] != Unknown || v.HintWrites[0] != 3 {
		t.Errorf("joined to %+v, %v", v, ok)
	}

	answers[2].Boot = 2
	if v, ok := Join(parts, answers); ok {
		t.Errorf("replies from two different boots were joined to %+v", v)
	}
}
