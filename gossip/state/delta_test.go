package state

import (
	"math/rand/v2"
	"slices"
	"testing"

	"starling/ring"
)

func TestDeltaExpandsExactlyOrFails(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 9))
	random := func() Map {
		m := randomMap(r).With(member(200))
		m.Buckets = randomBuckets(r)
		return m
	}

	refused := 0
	for range 500 {
		receiver, stranger := random(), random()
		sender := mustMerge(t, receiver, random())
		a := sender.Summarize().DeltaFor(receiver.Summarize().Summary)
		got, ok := receiver.Summarize().Expand(a)
		if !ok {
			t.Fatalf("%+v does not expand %+v", receiver, a)
		}
		wantEqual(t, "at the receiver", got, sender)

		if got, ok := stranger.Summarize().Expand(a); ok {
			wantEqual(t, "at another node", got, sender)
		} else {
			refused++
		}
	}

	if refused == 0 {
		t.Error("no map lacked a part")
	}
}

func TestDeltaContainsOnlyChanges(t *testing.T) {
	before := Map{Settings: settings(), Buckets: goldenBuckets().Buckets}.With(member(1)).With(member(2))
	after := before.WithSavedEpoch(7, []ring.NodeID{id(1), id(2)}).With(member(3))
	a := after.Summarize().DeltaFor(before.Summarize().Summary)
	wantEqual(t, "the rest", a.Rest, Map{Settings: settings()}.With(member(3)))
}

func TestExpandRejectsInvalidMaps(t *testing.T) {
	own := Map{Settings: settings()}.With(member(1)).With(member(2)).Summarize()
	for name, members := range map[string][]Member{
		"unsorted": {member(2), member(1)},
		"twice":    {member(1), member(1)},
	} {
		if _, ok := own.Expand(Map{Settings: settings(), Members: members}.Summarize().DeltaFor(own.Summary)); ok {
			t.Errorf("%s: expanded", name)
		}
	}

	a := own.Map.With(member(3)).Summarize().DeltaFor(own.Summary)
	a.SavedEpochs = slices.Delete(a.SavedEpochs, 0, 1)
	if _, ok := own.Expand(a); ok {
		t.Error("lists of different lengths: expanded")
	}
}
