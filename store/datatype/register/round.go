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
	return next, next.Epoch() == epoch
}

// Epoch is the epoch that b belongs to.
func (b Ballot) Epoch() uint64 { return uint64(b >> epochShift) }

// NextStep is the ballot after b. It reports false if b is the last of its term.
func (b Ballot) NextStep() (Ballot, bool) { return b + 1, b&lastStep != lastStep }

// String is epoch.term.step.
func (b Ballot) String() string {
	return fmt.Sprintf("%d.%d.%d", b.Epoch(), uint32(b)/(lastStep+1), uint64(b&lastStep))
}

// Ballots are what a replica has promised and accepted.
type Ballots struct{ Promised, Accepted Ballot }

// BallotsOf reads the vector of a register.
func BallotsOf(v version.Vector) Ballots {
	return Ballots{Promised: Ballot(v.Max(object.PromisedActor)), Accepted: Ballot(v.Max(object.AcceptedActor))}
}

// Backs reports whether the replica holds the proposal of b and has promised nothing higher.
func (r Ballots) Backs(b Ballot) bool { return r.Accepted == b && r.Promised == b }

// Request is what a [Round] asks of each replica.
type Request struct {
	// Merge is to be merged into the replica's object.
	Merge object.Object
	// Fetch asks for the result, if its proposal is later than Have.
	Fetch bool
	// Have is the ballot of the latest proposal that the proposer has.
	Have Ballot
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
func (q Request) Reply(w object.WriteResult) Reply {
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
	// Base is, in a Prepare, the latest proposal among the voters and the proposer.
	Base   object.Object
	ballot Ballot
	latest Ballot // of the voters' proposals
}

// Prepare asks for the promise of b. own is the proposer's copy, whose ballots are below b, or
// absent. It spares voters sending what the proposer has.
func Prepare(b Ballot, own object.Object) *Round {
	return &Round{ballot: b, Base: own, Request: Request{Merge: promiseOf(b), Fetch: true, Have: BallotsOf(own.Vector).Accepted}}
}

func promiseOf(b Ballot) object.Object {
	return object.Object{Vector: version.Vector{{Actor: object.PromisedActor, Seq: uint64(b)}}}
}

// Accept asks for votes for a proposal.
func Accept(p Proposal) *Round {
	return &Round{ballot: p.Ballot, Request: Request{Merge: p.state.object(p.Ballot), Have: p.Ballot}}
}

// Repeat is the Accept of a proposal that the proposer's replica has on disk, for those that lack it.
func Repeat(own object.Object) *Round {
	return &Round{ballot: BallotsOf(own.Vector).Accepted, Request: Request{Merge: own}}
}

// Confirm asks for votes for a proposal that the replicas should have already. It writes nothing.
// The ballot 0 stands for a key that nobody has heard of.
func Confirm(b Ballot) *Round { return &Round{ballot: b, Request: Request{Have: b}} }

// Take takes in a reply, and reports whether it is a vote.
func (r *Round) Take(reply Reply) bool {
	r.Highest = max(r.Highest, reply.Promised)
	if !r.Request.Fetch {
		return reply.Backs(r.ballot)
	}
	if !reply.Changed || reply.Promised != r.ballot {
		return false
	}
	if reply.Accepted > BallotsOf(r.Base.Vector).Accepted {
		r.Base = reply.Object
	}
	r.latest = max(r.latest, reply.Accepted)
	return true
}

// Founded reports whether a voter of a Prepare holds its base. If not, the base is the proposer's
// copy, which may not be on disk yet and must not be built on.
func (r *Round) Founded() bool { return r.latest == BallotsOf(r.Base.Vector).Accepted }
