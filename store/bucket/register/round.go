package register

import (
	"fmt"

	"starling/store/object"
	"starling/store/version"
)

// Ballot orders the proposals for one key. From the top it has the epoch of the cluster map
// (32 bits), a term (24) and a step (8). Whoever wins the Prepare of a term has all its steps.
// Thanks to the epoch, ballots go on growing when a key has been purged or lost.
type Ballot uint64

const (
	epochShift = 32
	lastStep   = 1<<8 - 1
)

// NextTerm is the first ballot of an epoch that begins a term after b. It reports false if the
// epoch has none left.
func (b Ballot) NextTerm(epoch uint64) (Ballot, bool) {
	next := (max(b, Ballot(epoch<<epochShift)) | lastStep) + 1
	return next, uint64(next>>epochShift) == epoch
}

// NextStep is the ballot after b. It reports false if b is the last of its term.
func (b Ballot) NextStep() (Ballot, bool) { return b + 1, b&lastStep != lastStep }

// String is epoch.term.step.
func (b Ballot) String() string {
	return fmt.Sprintf("%d.%d.%d", uint64(b>>epochShift), uint32(b)/(lastStep+1), uint64(b&lastStep))
}

// Ballots are what a replica has promised and accepted.
type Ballots struct{ Promised, Accepted Ballot }

// BallotsOf reads the vector of a register.
func BallotsOf(v version.Vector) Ballots {
	return Ballots{Promised: Ballot(v.Max(object.Promised)), Accepted: Ballot(v.Max(object.Accepted))}
}

// Backs reports whether the replica holds the proposal of b and has promised nothing higher.
func (r Ballots) Backs(b Ballot) bool { return r.Accepted == b && r.Promised == b }

// Request is what a [Round] asks of each replica.
type Request struct {
	// Merge is to be merged into the replica's object.
	Merge object.Object
	// Fetch asks for the result, if its proposal is later than Have.
	Fetch bool
	Have  Ballot
}

// Reply is a replica's answer to a [Request].
type Reply struct {
	Ballots
	// Changed reports that the request told the replica something new.
	Changed bool
	// Provisional reports that the replica may have forgotten earlier votes without knowing it.
	Provisional bool
	// Object is absent unless it was fetched.
	Object object.Object
}

// Reply is the answer of a replica that has done the merge. It may be given once w is on disk.
func (q Request) Reply(w object.Written) Reply {
	r := Reply{Ballots: BallotsOf(w.Object.Vector), Changed: w.Changed}
	if q.Fetch && r.Accepted > q.Have {
		r.Object = w.Object
	}
	return r
}

// Round is one request to the replicas of a key, and what their replies come to.
type Round struct {
	Request Request
	// Highest is the highest promise that was heard of.
	Highest Ballot
	// Base is, in a Prepare, the latest proposal among the voters.
	Base   object.Object
	ballot Ballot
}

// Prepare asks for the promise of b. own is the proposer's copy, whose ballots are below b.
func Prepare(b Ballot, own object.Object) *Round {
	promise := object.Object{Vector: version.Vector{{Actor: object.Promised, Seq: uint64(b)}}}
	return &Round{ballot: b, Base: own, Request: Request{Merge: promise, Fetch: true, Have: BallotsOf(own.Vector).Accepted}}
}

// Accept asks for votes for a proposal.
func Accept(p Proposal) *Round {
	return &Round{ballot: p.Ballot, Request: Request{Merge: p.state.object(p.Ballot)}}
}

// Confirm asks for votes for a proposal that the replicas should have already. It writes nothing.
// The ballot 0 stands for a key that nobody has heard of.
func Confirm(b Ballot) *Round { return &Round{ballot: b} }

// Take takes in a reply, and reports whether it is a vote.
func (r *Round) Take(reply Reply) bool {
	r.Highest = max(r.Highest, reply.Promised)
	if !r.Request.Fetch {
		return reply.Backs(r.ballot)
	}
	if !reply.Changed {
		return false
	}
	if reply.Accepted > BallotsOf(r.Base.Vector).Accepted {
		r.Base = reply.Object
	}
	return true
}
