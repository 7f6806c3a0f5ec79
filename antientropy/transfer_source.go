package antientropy

import (
	"maps"
	"time"

	"starling/ring"
)

const (
	// sourceAttempts is the number of consecutive rounds in which an owner must fail before other
	// owners send its snapshots. A single failure does not justify the traffic between zones.
	sourceAttempts = 3
	// sourceBackoff is how long after its last failure an owner counts as healthy again. It is much
	// longer than the call timeouts that the next attempts may take.
	sourceBackoff = 2 * time.Minute
)

// sourceFailures records the owners that have failed to send snapshots recently.
type sourceFailures map[ring.NodeID]sourceFailure

type sourceFailure struct {
	rounds int // consecutive rounds in which the owner was a source and failed
	last   time.Time
}

// record updates the failures with the outcome of a finished round.
func (s sourceFailures) record(c *round, now time.Time) {
	for _, id := range c.queue.sources {
		if c.isUnreachable(id) {
			s[id] = sourceFailure{rounds: s[id].rounds + 1, last: now}
		} else {
			delete(s, id)
		}
	}
}

// expire forgets the failures whose sourceBackoff has ended.
func (s sourceFailures) expire(now time.Time) {
	maps.DeleteFunc(s, func(_ ring.NodeID, f sourceFailure) bool { return now.Sub(f.last) >= sourceBackoff })
}

// rank orders the owners as sources for the node self. Lower is better. An owner in the same zone
// comes first unless it keeps failing, and owners that all keep failing take turns.
func (s sourceFailures) rank(v *ring.View, self, owner ring.NodeID) int {
	rank := 2 * (s[owner].rounds / sourceAttempts)
	if !v.SharesZone(self, owner) {
		rank++
	}
	return rank
}
