package register

import (
	"fmt"

	"starling/store/object"
	"starling/store/version"
)

// A Ballot orders the proposals for one key. From the most significant bit, it holds the epoch of
// the cluster map (32 bits), a term (24 bits) and a step (8 bits). The proposer that wins the
// Prepare of a term may use all its steps. The epoch keeps ballots increasing after a key has been
// purged or lost.
type Ballot uint64

const (
	epochShift = 32
	lastStep   = 1<<8 - 1
)

// NextTerm returns the first ballot of the next term after b in the given epoch. It returns false
// if the epoch has no terms left.
func (b Ballot) NextTerm(epoch uint64) (Ballot, bool) {
	next := (max(b, Ballot(epoch<<epochShift)) | lastStep) + 1
	return next, next.Epoch() == epoch
}

// Epoch returns the epoch that b belongs to.
func (b Ballot) Epoch() uint64 { return uint64(b >> epochShift) }

// NextStep returns the ballot after b. It returns false if b is the last step of its term.
func (b Ballot) NextStep() (Ballot, bool) { return b + 1, b&lastStep != lastStep }

// String formats b as epoch.term.step.
func (b Ballot) String() string {
	return fmt.Sprintf("%d.%d.%d", b.Epoch(), uint32(b)/(lastStep+1), uint64(b&lastStep))
}

// Ballots holds a replica's promised and accepted ballots.
type Ballots struct{ Promised, Accepted Ballot }

// BallotsOf extracts the ballots from a register's version vector.
func BallotsOf(v version.Vector) Ballots {
	return Ballots{Promised: Ballot(v.Max(object.PromisedActor)), Accepted: Ballot(v.Max(object.AcceptedActor))}
}

// Backs reports whether the replica holds the proposal of b and has promised nothing higher.
func (r Ballots) Backs(b Ballot) bool { return r.Accepted == b && r.Promised == b }

// Request is the message that a [Round] sends to each replica.
type Request struct {
	// Merge is to be merged into the replica's object.
	Merge object.Object
	// Fetch requests the merged object if its proposal is later than Have.
	Fetch bool
	// Have is the ballot of the latest proposal that the proposer has.
	Have Ballot
}

// Reply is a replica's response to a [Request].
type Reply struct {
	Ballots
	// Changed is true if the request changed the replica's object.
	Changed bool
	// Provisional is true if the replica may have lost earlier votes without detecting it.
	Provisional bool
	// Object is absent unless it was fetched.
	Object object.Object
}

// Reply builds a replica's response from the result of the merge. It must not be sent until w is on
// disk.
func (q Request) Reply(w object.WriteResult) Reply {
	r := Reply{Ballots: BallotsOf(w.Object.Vector), Changed: w.Changed}
	if q.Fetch && r.Accepted > q.Have {
		r.Object = w.Object
	}
	return r
}

// A Round holds one request to the replicas of a key, and accumulates their replies.
type Round struct {
	Request Request
	// Highest is the highest promised ballot in any reply.
	Highest Ballot
	// Base is, in a Prepare, the latest proposal among the voters and the proposer.
	Base   object.Object
	ballot Ballot
	latest Ballot // the highest ballot that any voter has accepted
}

// Prepare returns a round that requests promises for b. own is the proposer's object, which is
// absent or has ballots below b. Voters send their proposal only if it is later than own.
func Prepare(b Ballot, own object.Object) *Round {
	return &Round{ballot: b, Base: own, Request: Request{Merge: promiseOf(b), Fetch: true, Have: BallotsOf(own.Vector).Accepted}}
}

func promiseOf(b Ballot) object.Object {
	return object.Object{Vector: version.Vector{{Actor: object.PromisedActor, Seq: uint64(b)}}}
}

// Accept returns a round that requests votes for a proposal.
func Accept(p Proposal) *Round {
	return &Round{ballot: p.Ballot, Request: Request{Merge: p.state.object(p.Ballot), Have: p.Ballot}}
}

// Repeat returns an Accept round that resends a proposal to the replicas that lack it. The proposal
// must be on disk at the proposer's replica.
func Repeat(own object.Object) *Round {
	return &Round{ballot: BallotsOf(own.Vector).Accepted, Request: Request{Merge: own}}
}

// Confirm returns a round that requests votes for a proposal that the replicas should already have.
// It writes nothing. Ballot 0 denotes a key for which no replica has any state.
func Confirm(b Ballot) *Round { return &Round{ballot: b, Request: Request{Have: b}} }

// AddReply records a reply and reports whether it counts as a vote.
func (r *Round) AddReply(reply Reply) bool {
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

// VoterHasBase reports whether any voter of a Prepare holds its base. If not, the base is the
// proposer's own object, which may not be on disk yet and must not be used for a proposal.
func (r *Round) VoterHasBase() bool { return r.latest == BallotsOf(r.Base.Vector).Accepted }
