package scenario

import "math/rand/v2"

// The buckets that are written during the backups of [Scenario.Backups]. Each transaction has its
// anchor in Anchors, and its other keys in Pairs. Both are linearizable, and Notes is not.
const Anchors, Pairs, Notes = "anchors", "pairs", "notes"

// generateBackups gives backups to half of the scenarios in which they must be complete.
func (s *Scenario) generateBackups() {
	if rng := rand.New(rand.NewPCG(s.Seed, 0xbac)); rng.IntN(2) == 0 && !s.MayLoseOnlyCopy() {
		s.Backups = 3
	}
}
