package quorum

import (
	"slices"

	"starling/ring"
)

// Status is the overall state of a request to several replicas.
type Status uint8

// The possible statuses. Impossible means that the remaining replicas cannot complete the quorum.
// NotVisible means that every node has responded or failed, and the session context is still not
// covered.
const (
	Waiting Status = iota
	Done
	Impossible
	NotVisible
)

// String returns the name of the status.
func (s Status) String() string {
	return [...]string{"waiting", "done", "impossible", "not visible"}[s]
}

// replicaState is the state of the request to one replica. The states are ordered by how likely
// the replica is to vote.
type replicaState int8

const (
	failed replicaState = iota - 1
	notSent
	overdue
	inFlight
	acked
)

// progress compares q with the voters whose state is at least floor, plus a number of hints. states
// begins with the states of q.Voters.
func progress(q *ring.Quorum, states []replicaState, floor replicaState, hints int) ring.Progress {
	return q.Progress(func(id ring.NodeID) bool { return states[slices.Index(q.Voters, id)] >= floor }, hints)
}

// A Tally counts the responses to a request that needs nothing but a quorum: a round of Paxos, a
// write-back, or the scan of one partition. Create one with [NewTally]. A later report about a
// voter replaces the earlier report.
type Tally struct {
	quorum ring.Quorum
	states []replicaState
	hints  int
	// hasProvisional is true if a voter may have forgotten its earlier votes.
	hasProvisional bool
}

// NewTally returns a tally in which no voter has been queried.
func NewTally(q ring.Quorum) Tally {
	return Tally{quorum: q, states: make([]replicaState, len(q.Voters))}
}

// Clone returns a copy of t that shares no state with it.
func (t *Tally) Clone() Tally {
	clone := *t
	clone.states = slices.Clone(t.states)
	return clone
}

func (t *Tally) set(id ring.NodeID, s replicaState) {
	if i := slices.Index(t.quorum.Voters, id); i >= 0 {
		t.states[i] = s
	} else if s == acked {
		t.hints++
	}
}

// Ack records the vote of a node. A node that is not a voter counts as a fallback with a hint, and
// must be reported only once.
func (t *Tally) Ack(id ring.NodeID) { t.set(id, acked) }

// Vote records a vote in a round of Paxos. It is provisional if the voter may have been rolled
// back.
func (t *Tally) Vote(id ring.NodeID, isProvisional bool) {
	t.set(id, acked)
	t.hasProvisional = t.hasProvisional || isProvisional
}

// Fail records that a node will not vote.
func (t *Tally) Fail(id ring.NodeID) { t.set(id, failed) }

// Hedge records that a voter is slow, so that [Tally.Next] no longer relies on it.
func (t *Tally) Hedge(id ring.NodeID) { t.set(id, overdue) }

// Retry lets [Tally.Next] return a voter again, if that voter has failed.
func (t *Tally) Retry(id ring.NodeID) {
	if t.state(id) == failed {
		t.set(id, notSent)
	}
}

// Next returns the voter with the lowest rank that has not been queried, and records that it is
// being queried. It returns false if none is left, or if the timely requests can meet the quorum.
func (t *Tally) Next(rank map[ring.NodeID]int) (best ring.NodeID, ok bool) {
	if progress(&t.quorum, t.states, inFlight, t.hints).IsMet() {
		return best, false
	}

	for i, id := range t.quorum.Voters {
		if t.states[i] == notSent && (!ok || rank[id] < rank[best]) {
			best, ok = id, true
		}
	}

	if ok {
		t.set(best, inFlight)
	}
	return best, ok
}

// Unqueried returns the voters that [Tally.Next] can still return.
func (t *Tally) Unqueried() []ring.NodeID {
	return slices.DeleteFunc(slices.Clone(t.quorum.Voters), func(id ring.NodeID) bool { return t.state(id) != notSent })
}

// Progress returns the votes that are required, and the votes that have been received.
func (t *Tally) Progress() ring.Progress { return progress(&t.quorum, t.states, acked, t.hints) }

// Status returns Done if the votes meet the quorum, Impossible if they cannot without further
// hints, and Waiting otherwise.
func (t *Tally) Status() Status {
	switch {
	case t.Progress().IsMet():
		return Done
	case progress(&t.quorum, t.states, notSent, t.hints).IsMet():
		return Waiting
	}
	return Impossible
}

// CanHintsHelp reports whether the quorum could be met if every failed voter had a hint.
func (t *Tally) CanHintsHelp() bool {
	return progress(&t.quorum, t.states, notSent, len(t.states)).IsMet()
}

// IsPossibleWithout reports whether the quorum can still be met if the given nodes do not vote.
func (t *Tally) IsPossibleWithout(nodes []ring.NodeID) bool {
	return t.quorum.IsMetBy(func(id ring.NodeID) bool { return t.state(id) != failed && !slices.Contains(nodes, id) })
}

// NeedsExtraVote reports whether the votes include a provisional vote, and have no vote to spare.
// The provisional voter may have lost an earlier vote, of which only the other replicas know. The
// caller decides how long to wait for them.
func (t *Tally) NeedsExtraVote() bool { return t.hasProvisional && t.quorum.Spare(t.HasVoted) < 1 }

// HasVoted reports whether a voter has voted. It is false for any other node.
func (t *Tally) HasVoted(id ring.NodeID) bool { return t.state(id) == acked }

// HaveAllVoted reports whether every voter has voted.
func (t *Tally) HaveAllVoted() bool {
	return !slices.ContainsFunc(t.states, func(s replicaState) bool { return s != acked })
}

// IsAwaited reports whether id is a voter that has neither voted nor failed.
func (t *Tally) IsAwaited(id ring.NodeID) bool { return t.state(id) != acked && t.state(id) != failed }

// HasAwaited reports whether any voter has neither voted nor failed.
func (t *Tally) HasAwaited() bool { return slices.ContainsFunc(t.quorum.Voters, t.IsAwaited) }

func (t *Tally) state(id ring.NodeID) replicaState {
	if i := slices.Index(t.quorum.Voters, id); i >= 0 {
		return t.states[i]
	}
	return failed
}
