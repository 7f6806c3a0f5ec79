package clock

import (
	"slices"
	"time"
)

const (
	// tolerance is the largest difference between two clocks that agree.
	tolerance = time.Second
	// maxRange is the widest range of disagreeing clocks that is still usable. It bounds how much
	// longer than its TTL a value lives when there is no agreed time.
	maxRange = time.Minute
)

// An origin describes a clock by the Unix time that it would have shown when this node started.
// Adding the node's monotonic uptime gives the clock's current reading, so origins that were
// sampled at different moments can be compared directly.
type origin = time.Duration

// A sample is one member's response to a poll.
type sample struct {
	wall origin
	// agreed is the member's agreed time. It is valid only if hasAgreed is set.
	agreed    origin
	hasAgreed bool
}

// basis describes how an estimate was obtained.
type basis uint8

const (
	unknown    basis = iota // no other member has responded
	singleNode              // the cluster has no other member
	disputed                // the reachable clocks have no majority
	agreed
)

// An estimate is a node's current bounds on the time. The true time is expected between earliest
// and latest, which are equal unless the basis is disputed.
type estimate struct {
	basis            basis
	earliest, latest origin
}

// isKnown reports whether the estimate is good enough to expire values and assign timestamps.
func (e estimate) isKnown() bool { return e.basis != unknown && e.latest-e.earliest <= maxRange }

// A poll holds the responses that one round of requests has received so far.
type poll struct {
	members int    // including this node
	local   origin // this node's wall clock
	peers   []sample
	// complete is set when no request is outstanding. Until then a majority of the responses says
	// nothing about a majority of the reachable members.
	complete bool
}

// next returns the estimate that follows e after poll p, by the rules in the package comment.
func (e estimate) next(p poll) estimate {
	if p.members == 1 {
		return estimate{singleNode, p.local, p.local}
	}

	clocks := []origin{p.local}
	for _, s := range p.peers {
		clocks = append(clocks, s.wall)
	}

	slices.Sort(clocks)
	group := largestGroup(clocks)
	if 2*len(group) > p.members {
		return agreedEstimate(median(group, p.local))
	}
	if e.basis == agreed {
		return e
	}
	if i := slices.IndexFunc(p.peers, func(s sample) bool { return s.hasAgreed }); i >= 0 {
		return agreedEstimate(p.peers[i].agreed)
	}
	if !p.complete || len(p.peers) == 0 {
		return e
	}

	if 2*len(group) > len(clocks) {
		return agreedEstimate(median(group, p.local))
	}

	next := estimate{disputed, clocks[0], clocks[len(clocks)-1]}
	if e.basis == disputed {
		// The member with the correct clock may be the one that has stopped responding.
		next.earliest = min(next.earliest, e.earliest)
		next.latest = max(next.latest, e.latest)
	}
	return next
}

func agreedEstimate(o origin) estimate { return estimate{agreed, o, o} }

// largestGroup returns the longest run of sorted clocks that all agree with each other.
func largestGroup(sorted []origin) (group []origin) {
	first := 0
	for last, o := range sorted {
		for o-sorted[first] > tolerance {
			first++
		}
		if last-first >= len(group) {
			group = sorted[first : last+1]
		}
	}

	return group
}

// median returns the middle of the sorted clocks. Any value between the two middle clocks of an
// even number is a median, and the one nearest to local is chosen.
func median(sorted []origin, local origin) origin {
	return min(max(local, sorted[(len(sorted)-1)/2]), sorted[len(sorted)/2])
}
