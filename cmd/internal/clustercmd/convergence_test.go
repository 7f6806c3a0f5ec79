package clustercmd

import (
	"fmt"
	"testing"

	"starling/client/admin"
)

func TestFormatConvergence(t *testing.T) {
	age := func(seconds float64) *float64 { return &seconds }
	for want, doc := range map[string]admin.Convergence{
		"converged, oldest proof 0.0 s ago": {
			Converged:          true,
			PairsTotal:         1,
			OldestProofSeconds: age(0),
		},
		"converged, oldest proof 9.9 s ago": {
			Converged:          true,
			PairsTotal:         1,
			OldestProofSeconds: age(9.949),
		},
		"converged, oldest proof 10 s ago": {
			Converged:          true,
			PairsTotal:         1,
			OldestProofSeconds: age(10),
		},
		"converged, oldest proof 2m0s ago": {
			Converged:          true,
			PairsTotal:         1,
			OldestProofSeconds: age(120.9),
		},
		"converged, no partition has two owners": {Converged: true, OldestProofSeconds: age(0)},
		"not converged: 34 unverified replica pairs, " +
			"n4 unreachable": {Stale: 34, Unreachable: []string{"n4"}, PairsTotal: 40},
		"not converged: 1 unverified replica pair":                       {Stale: 1},
		"not converged: n4, n5 unreachable, 1 undelivered hint":          {Unreachable: []string{"n4", "n5"}, Hints: 1},
		"not converged: 2 undelivered hints, 3 partitions bootstrapping": {Hints: 2, Bootstrapping: 3},
		"not converged: 1 partition bootstrapping":                       {Bootstrapping: 1},
		"not converged: no reason reported":                              {},
	} {
		if got := formatConvergence(&doc); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// Groups are sorted by how many pairs they have, then by name.
func TestStaleGroups(t *testing.T) {
	var pairs []admin.ConvergencePair
	for i, names := range []string{"ac", "ab", "bc", "bc"} {
		pairs = append(pairs, admin.ConvergencePair{Partition: i, A: names[:1], B: names[1:]})
	}

	var got []string
	for _, g := range staleGroups(pairs) {
		got = append(got, fmt.Sprint(g.a, g.b, g.pairs))
	}

	if fmt.Sprint(got) != "[bc2 ab1 ac1]" {
		t.Errorf("staleGroups returned %v, want [bc2 ab1 ac1]", got)
	}
}
