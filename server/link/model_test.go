package link_test

// This file checks the proofs in docs/design/links.md and in "Why trimming is safe" of
// docs/design/deletes.md. It explores every interleaving of the steps in model_rules_test.go, for
// one key and up to four sites. It models the design, and uses none of the package's code.
//
// The invariants are:
//
//  1. A site that has purged a tombstone never holds the deleted value again.
//  2. A leader that has dropped garbage never receives a write that renews it.
//  3. After a trim of the object P, no site of the round accepts an object that has not seen P.
//     The proof for idempotency records rests on this.
//
// The model relies on the proof for a single cluster, and so treats a site as one row and one
// list. It has one round at a time, and delays at most one fetch and one list. It leaves out
// restores, credentials and settling. Pruning a vector entry is the same as purging a tombstone.
//
// To print the counterexamples, run:
//
//	go test ./server/link -run TestModelShortcuts -v

import (
	"slices"
	"strings"
	"testing"

	"starling/internal/skiptest"
)

// A variant is the design, or the design with one of its rules left out. The tests below describe
// each of these shortcuts.
type variant uint8

const (
	asDesigned variant = iota
	oneSiteChecked
	absentKeyConfirms
	checkIgnoresList
	roundIgnoresListChange
	removedSiteAccepted
	listBeforeEpoch
	unlistedSiteServed
	lateListMerged
	secondInviter
	epochRaisedInCheck
	leaderSkipsFinish
	finishIgnoresList
)

// A change is the addition or removal of a site by another site.
type change struct {
	by   siteID
	site siteID
}

// A scenario bounds what may happen. Each of its changes happens at any time, or never.
type scenario struct {
	founders  siteID // The number of sites that are linked at the start.
	additions []change
	removals  []change
	leaders   siteSet // The sites that may lead a round.

	trims         bool // Rounds trim a map instead of purging a tombstone.
	repeatsRounds bool // A new round may replace one that has been proven. Only for purging.
	delaysFetch   bool
	delaysList    bool
}

func (s scenario) withTrimming() scenario {
	s.trims = true
	s.repeatsRounds = false
	return s
}

var (
	threeSites = scenario{
		founders:      3,
		leaders:       setOf(east, west),
		repeatsRounds: true,
		delaysFetch:   true,
	}

	oneAddition = scenario{
		founders:    2,
		additions:   []change{{by: east, site: north}},
		leaders:     setOf(east, west, north),
		delaysFetch: true,
	}

	// North may follow either of the other two sites, or learn of both removals.
	mutualRemoval = scenario{
		founders:    3,
		removals:    []change{{by: east, site: west}, {by: west, site: east}},
		leaders:     setOf(east, north),
		delaysFetch: true,
	}

	// North may start with a list that still has west.
	replacement = scenario{
		founders:    2,
		additions:   []change{{by: east, site: north}},
		removals:    []change{{by: east, site: west}},
		leaders:     setOf(east, north),
		delaysFetch: true,
	}

	additionAtRemovedSite = scenario{
		founders:    2,
		additions:   []change{{by: west, site: north}},
		removals:    []change{{by: east, site: west}},
		leaders:     setOf(east),
		delaysFetch: true,
		delaysList:  true,
	}

	fourthSite = scenario{
		founders:    3,
		additions:   []change{{by: north, site: south}},
		leaders:     setOf(east, north),
		delaysFetch: true,
	}

	twoAdditions = scenario{
		founders:    2,
		additions:   []change{{by: east, site: north}, {by: west, site: south}},
		leaders:     setOf(east),
		delaysFetch: true,
	}

	// The link may split into two pairs, each with one founder and one newcomer.
	twoAdditionsAndMutualRemoval = scenario{
		founders:  2,
		additions: []change{{by: east, site: north}, {by: west, site: south}},
		removals:  []change{{by: east, site: west}, {by: west, site: east}},
		leaders:   setOf(east),
	}

	// North may pass a list that still has west on to south.
	additionAtNewcomer = scenario{
		founders:  2,
		additions: []change{{by: east, site: north}, {by: north, site: south}},
		removals:  []change{{by: east, site: west}},
		leaders:   setOf(east),
	}
)

func TestModelIsSafe(t *testing.T) {
	tests := []struct {
		name     string
		scenario scenario
		isSlow   bool
	}{
		{name: "three sites", scenario: threeSites},
		{name: "one addition", scenario: oneAddition},
		{name: "mutual removal", scenario: mutualRemoval},
		{name: "replacement", scenario: replacement},
		{name: "addition at a removed site", scenario: additionAtRemovedSite},
		{name: "fourth site", scenario: fourthSite, isSlow: true},
		{name: "two additions", scenario: twoAdditions, isSlow: true},
		{name: "two additions and mutual removal", scenario: twoAdditionsAndMutualRemoval},
		{name: "addition at a newcomer", scenario: additionAtNewcomer},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if test.isSlow {
				skiptest.Slow(t)
			}

			t.Run("purge", func(t *testing.T) { requireSafe(t, test.scenario, asDesigned) })
			t.Run("trim", func(t *testing.T) { requireSafe(t, test.scenario.withTrimming(), asDesigned) })
		})
	}
}

// TestModelShortcuts shows that each rule is needed, and that the model can find violations.
func TestModelShortcuts(t *testing.T) {
	tests := []struct {
		name     string
		variant  variant
		scenario scenario
		want     violation
	}{
		{"a round checks only one other site", oneSiteChecked, threeSites, valueReturned},
		{"a site without the key confirms", absentKeyConfirms, oneAddition, valueReturned},
		{"Check does not compare the lists", checkIgnoresList, fourthSite, valueReturned},
		{"a round survives a change of its list", roundIgnoresListChange, oneAddition, valueReturned},
		{"a site accepts objects from a removed site", removedSiteAccepted, mutualRemoval, valueReturned},
		{"a puller checks its list before it notes its epoch", listBeforeEpoch, mutualRemoval, valueReturned},
		{"a site serves a site that it does not list", unlistedSiteServed, replacement, valueReturned},
		{"a site merges a late list of a removed site", lateListMerged, additionAtRemovedSite, valueReturned},
		{"a second site adds the same newcomer", secondInviter, additionAtRemovedSite, valueReturned},
		{"a site raises its epoch before all confirm", epochRaisedInCheck, threeSites.withTrimming(), staleAccepted},
		{"the leader trims before all have finished", leaderSkipsFinish, threeSites.withTrimming(), renewalLost},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			result := explore(test.scenario, test.variant, func(v violation) bool { return v == test.want })
			if result.counterexample == "" {
				t.Fatalf("found no state among %d in which %v", result.states, test.want)
			}

			t.Log(result.counterexample)
		})
	}
}

// TestModelCheckSuffices covers two shortcuts that are safe. Once all sites have confirmed the
// Check under the same list, they can learn only of sites that never hold the old value. It
// therefore does not matter whether a list changes before Finish arrives, or whether the leader of
// a purge waits for the responses to Finish.
func TestModelCheckSuffices(t *testing.T) {
	skiptest.Slow(t)

	for _, s := range []scenario{replacement, mutualRemoval, additionAtNewcomer} {
		requireSafe(t, s, finishIgnoresList)
		requireSafe(t, s.withTrimming(), finishIgnoresList)
		requireSafe(t, s, leaderSkipsFinish)
	}
}

func requireSafe(t *testing.T, s scenario, v variant) {
	t.Helper()

	result := explore(s, v, func(v violation) bool { return v != noViolation })
	if result.counterexample != "" {
		t.Fatal(result.counterexample)
	}
	if !result.hasCollected {
		t.Fatal("no round purges or trims the key, so the scenario proves nothing")
	}

	t.Logf("explored %d states", result.states)
}

type exploration struct {
	states         int
	hasCollected   bool   // A site has purged or trimmed the key in some state.
	counterexample string // A shortest path to a violation, or empty if there is none.
}

// explore visits all reachable states breadth first, until it finds a violation that isWanted
// accepts.
func explore(s scenario, v variant, isWanted func(violation) bool) exploration {
	m := model{scenario: s, variant: v}
	queue := []world{m.initialWorld()}
	parents := map[world]int{queue[0]: 0} // The index in queue of the state before each state.

	var current int
	m.emit = func(next world, _ string, _, _ siteID) {
		if next == queue[current] {
			return
		}
		if _, ok := parents[next]; !ok {
			parents[next] = current
			queue = append(queue, next)
		}
	}

	var result exploration
	for ; current < len(queue); current++ {
		w := queue[current]
		if isWanted(w.violation) {
			path := []world{w}
			for w != queue[0] {
				w = queue[parents[w]]
				path = append(path, w)
			}

			slices.Reverse(path)
			result.counterexample = describePath(m, path)
			break
		}

		if w.round.phase == trimmed || w.sites[w.round.leader].hasPurged {
			result.hasCollected = true
		}
		m.emitSteps(w)
	}

	result.states = len(queue)
	return result
}

// describePath names the violation at the end of a path, and the steps that lead to it.
func describePath(m model, path []world) string {
	lines := []string{path[len(path)-1].violation.String() + ":"}
	for i, w := range path[1:] {
		var line string
		m.emit = func(next world, description string, a, b siteID) {
			if next == w && line == "" {
				line = strings.NewReplacer("$1", a.String(), "$2", b.String()).Replace(description)
			}
		}

		m.emitSteps(path[i])
		lines = append(lines, line)
	}

	return strings.Join(lines, "\n\t")
}
