package register

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"starling/store/varint"
)

func TestWriteListMatchesASlice(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var list writeList
	var want []entry

	for i := range uint64(2000) {
		e := entry{op: rng.Uint64(), stampMS: rng.Int64N(1e6), version: Ballot(3*i + 2), fence: Ballot(i), ms: int64(i)}
		if rng.IntN(2) == 0 {
			e.result, e.isEstimated = []byte("result"), true
		}

		list.push(e)
		if want = append(want, e); len(want) > MaxHistory {
			if got := list.removeFirst(); !reflect.DeepEqual(got, want[0]) || list.find(got.op) != nil {
				t.Fatalf("the list removes %+v, want it to forget %+v", got, want[0])
			}
			want = want[1:]
		}

		encoded := list.appendTo(nil)
		if !bytes.Equal(encoded, appendEntries(nil, want)) || !reflect.DeepEqual(slices.Collect(list.all()), want) {
			t.Fatalf("the list differs from the slice after %d writes", i+1)
		}
		if e := want[rng.IntN(len(want))]; !reflect.DeepEqual(list.find(e.op), &e) {
			t.Fatalf("the list finds %+v, want %+v", list.find(e.op), e)
		}

		if rng.IntN(3) == 0 { // The next write belongs to another proposal.
			d := varint.NewReader(encoded)
			if list = (writeList{}); list.decode(&d) != nil || !reflect.DeepEqual(list.last, e) {
				t.Fatalf("the decoded list ends with %+v, want %+v", list.last, e)
			}
		}
	}
}

// The base of a proposal may share its memory with a cached row, and with the result of a read.
func TestWriteListDoesNotModifyItsInput(t *testing.T) {
	input := append(appendEntries(nil, []entry{{op: 1, version: 1}}), make([]byte, 100)...)
	original := slices.Clone(input)

	var list writeList
	d := varint.NewReader(input)
	if err := list.decode(&d); err != nil {
		t.Fatal(err)
	}

	if list.push(entry{op: 2, version: 2}); !bytes.Equal(input, original) {
		t.Errorf("a new entry changes the input to %x", input)
	}
}

func TestWriteListDoesNotMistakeAResultForATag(t *testing.T) {
	var list writeList
	list.push(entry{op: 1, version: 1, result: []byte{0, 0, 0, 0, 0, 0, 0, 2}})

	if e := list.find(2); e != nil {
		t.Errorf("the list finds %+v for a call that it does not hold", e)
	}
}
