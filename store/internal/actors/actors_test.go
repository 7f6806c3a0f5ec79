package actors

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"testing"

	"starling/store/version"
)

// The random source returns zero, which is not a valid actor, and an actor that the key already
// has.
func TestActorWithRepeatingRandomSource(t *testing.T) {
	source := bytes.NewReader([]byte{7: 0, 15: 9, 23: 10})
	a := Set{rand: source, byPartition: map[uint32]partitionActor{}, next: 1, limit: 2}
	d, err := a.NextDot(nil, 1, version.Vector{{Actor: 9, Seq: 3}}, nil, 0)
	if err != nil || d.Actor != 10 {
		t.Errorf("minted %v, %v, want actor 10", d, err)
	}
	if _, err := a.NextDot(nil, 2, nil, nil, 0); err == nil {
		t.Error("an actor was created from an exhausted random source")
	}
}

// For a hint, the random source returns the partition's actor and an actor that the key already
// has.
func TestHintActorWithRepeatingRandomSource(t *testing.T) {
	source := bytes.NewReader([]byte{7: 9, 15: 5, 23: 10})
	a := Set{
		rand:        source,
		byPartition: map[uint32]partitionActor{1: {actor: 5}},
		next:        1,
		limit:       2,
		hintDots:    make(map[uint64]version.Dot),
		seed:        maphash.MakeSeed(),
	}

	d, err := a.NextHintDot([]byte("row"), 1, version.Vector{{Actor: 9, Seq: 3}}, nil)
	if err != nil || d.Actor != 10 {
		t.Errorf("minted %v, %v, want actor 10", d, err)
	}
	if _, err := a.NextHintDot([]byte("row"), 1, nil, nil); err == nil {
		t.Error("an actor was created from an exhausted random source")
	}
}

// The test writes more hints than the store can remember actors for.
func TestHintActorsAreBounded(t *testing.T) {
	a := New(rand.NewChaCha8([32]byte{1}), func(uint64) {})
	a.StartAt(1)

	mint := func(n int, held version.Vector) version.Dot {
		t.Helper()
		row := fmt.Append(nil, n)
		d, err := a.NextHintDot(row, 1, held, nil)
		if err != nil {
			t.Fatal(err)
		}
		a.RecordHintDot(row, d)
		return d
	}

	const more = 1000
	dots := make([]version.Dot, maxHintActors+more)
	for n := range dots {
		dots[n] = mint(n, nil)
	}

	if len(a.hintDots) != maxHintActors {
		t.Errorf("%d hints are remembered, want %d", len(a.hintDots), maxHintActors)
	}

	kept := 0
	for n, d := range dots {
		if a.hintDots[a.rowID(fmt.Append(nil, n))] == d {
			kept++
		}
	}

	if kept != maxHintActors {
		t.Errorf("%d hints are remembered rightly, want %d", kept, maxHintActors)
	}

	d := mint(len(dots)-1, version.Vector{dots[len(dots)-1]}) // The newest actor is probably cached, but need not be.
	if again := mint(len(dots)-1, version.Vector{d}); again.Actor != d.Actor {
		t.Error("the last hint is forgotten")
	}
}

// Two hint rows of one key have the same ID. The actor is reused only for a row that covers every
// dot that it has issued.
func TestHintIDsThatCollide(t *testing.T) {
	a := New(rand.NewChaCha8([32]byte{2}), func(uint64) {})
	a.StartAt(1)

	row := []byte("both")
	var one, two version.Vector
	mint := func(v *version.Vector) version.Actor {
		t.Helper()
		d, err := a.NextHintDot(row, 1, *v, nil)
		if err != nil {
			t.Fatal(err)
		}
		a.RecordHintDot(row, d)
		*v = v.With(d)
		return d.Actor
	}

	first := mint(&one)
	if mint(&one) != first {
		t.Error("a row lost its actor")
	}
	if mint(&two) == first {
		t.Error("two rows share an actor")
	}
	if mint(&one) == first {
		t.Error("a row reused an actor that it had lost")
	}
}

// The test purges more keys than the store can remember, some of them twice.
func TestPurgeRequestsAreBounded(t *testing.T) {
	a := Set{
		byPartition: map[uint32]partitionActor{1: {actor: 5}},
		purgedDots:  map[uint64]version.Dot{},
		seed:        maphash.MakeSeed(),
	}

	for i := range maxPurged - 100 {
		a.purgedDots[uint64(i)] = version.Dot{Actor: 5, Seq: 3}
	}

	for i := range 200 {
		a.RecordPurge(fmt.Append(nil, i), 1, version.Vector{{Actor: 5, Seq: 3}})
		a.RecordPurge(fmt.Append(nil, i), 1, version.Vector{{Actor: 5, Seq: 2}}) // an older object came back
	}

	a.RecordPurge([]byte("foreign"), 1, version.Vector{{Actor: 6, Seq: 3}})
	a.RecordPurge([]byte("nobody's"), 2, version.Vector{{Actor: 5, Seq: 3}})
	if len(a.purgedDots) != maxPurged {
		t.Errorf("%d purged keys are remembered, want %d", len(a.purgedDots), maxPurged)
	}

	for _, d := range a.purgedDots {
		if d != (version.Dot{Actor: 5, Seq: 3}) {
			t.Fatalf("the last dot is %v", d)
		}
	}
}
