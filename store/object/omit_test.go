package object

import (
	"math/rand/v2"
	"slices"
	"testing"

	"starling/store/version"
)

// Whatever happens to the local object between the comparison and the merge, no sibling loses its
// value.
func TestOmittedValuesAreRestored(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		sites := make([]Object, 2)
		var have version.Vector
		for seq := uint64(1); seq < 30; seq++ {
			i := rng.IntN(2)
			switch dot := (version.Dot{Actor: version.Actor(1 + i), Seq: seq}); rng.IntN(8) {
			case 0, 1:
				sites[i] = Merge(sites[i], sites[1-i])
			case 2:
				have = sites[0].Vector
			case 3:
				sites[i], _ = sites[i].Update(sites[i].Vector, Sibling{Dot: dot, Value: []byte(dot.String())}, Limits{})
			default:
				sites[i], _ = sites[i].Update(nil, Sibling{Dot: dot, Value: []byte(dot.String())}, Limits{})
			}

			sent := sites[1].OmitValues(have)
			got, ok := MergeOmitted(sites[0], sent, have)
			if want := Merge(sites[0], sites[1]); !ok || !slices.Equal(got.Append(nil), want.Append(nil)) {
				t.Fatalf("got %+v, want %+v", got, want)
			}

			isOmitted := func(s Sibling) bool { return s.Value == nil }
			if _, ok := MergeOmitted(Object{}, sent, have); ok == slices.ContainsFunc(sent.Siblings, isOmitted) {
				t.Fatalf("after a purge, restoring %+v reported %v", sent, ok)
			}
		}
	}
}
