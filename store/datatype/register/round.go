package register

import (
	"fmt"

	"starling/internal/invariant"
	"starling/store/object"
	"starling/store/version"
)

// A Ballot is a Paxos ballot number, which orders the proposals for one key. From the most
// significant bit, it holds the epoch of the cluster map (32 bits), a term (24 bits) and a step (8
// bits). A proposer that completes the Prepare phase for a term may use every step of that term.
// The epoch keeps ballots increasing after a key has been purged or lost.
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

// Backs reports whether the replica has accepted ballot b and has not promised a higher one.
func (r Ballots) Backs(b Ballot) bool { return r.Accepted == b && r.Promised == b }

// Request is the message that a [Round] sends to each replica.
type Request struct {
	// Merge is the object that the replica must merge into its stored object.
	Merge object.Object
	// Fetch requests the replica's object in the reply, if its accepted ballot is higher than Have.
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
	// Object is the replica's object. It is set only if the request had Fetch set.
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
	// Base is the proposal with the highest ballot seen so far, including the proposer's own. It is
	// used only in the Prepare phase.
	Base   object.Object
	ballot Ballot
	latest Ballot // the highest ballot that any voter has accepted
}

// Prepare returns a round for the Paxos Prepare phase of ballot b. own is the proposer's local
// object, which must be absent or have ballots below b. A replica includes its accepted proposal in
// the reply only if it is newer than own.
func Prepare(b Ballot, own object.Object) *Round {
	return &Round{
		ballot:  b,
		Base:    own,
		Request: Request{Merge: promiseOf(b), Fetch: true, Have: BallotsOf(own.Vector).Accepted},
	}
}

func promiseOf(b Ballot) object.Object {
	return object.Object{Vector: version.Vector{{Actor: object.PromisedActor, Seq: uint64(b)}}}
}

// Accept returns a round that requests votes for a proposal. No change may be applied to p
// afterwards.
func Accept(p *Proposal) *Round {
	b := p.Ballot()
	return &Round{ballot: b, Request: Request{Merge: p.finish().object(b), Have: b}}
}

// Repeat returns an Accept round that resends a proposal to the replicas that lack it. The proposal
// must be on disk at the proposer's replica.
func Repeat(own object.Object) *Round {
	return &Round{ballot: BallotsOf(own.Vector).Accepted, Request: Request{Merge: own}}
}

// Confirm returns a read-only round that checks whether the replicas have accepted ballot b. Ballot
// 0 checks that they have no state for the key.
func Confirm(b Ballot) *Round { return &Round{ballot: b, Request: Request{Have: b}} }

// AddReply records a reply and reports whether it counts as a vote.
func (r *Round) AddReply(reply Reply) (isVote bool) {
	if invariant.Enabled {
		defer func() { r.assertReply(reply, isVote) }()
	}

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

// assertReply checks the two premises of invariant 3 after a reply has been added.
func (r *Round) assertReply(reply Reply, isVote bool) {
	if isVote && reply.Promised != r.ballot {
		invariant.Failf("register: a replica that has promised %v votes for %v", reply.Promised, r.ballot)
	}
	if base := BallotsOf(r.Base.Vector).Accepted; isVote && r.Request.Fetch && base < reply.Accepted {
		invariant.Failf("register: the base %v is older than a voter's proposal %v", base, reply.Accepted)
	}
}

// VoterHasBase reports whether any replica that voted in this Prepare round has accepted r.Base. If
// none has, r.Base is the proposer's local object, which may not be on disk yet and must not be
// used for a proposal.
func (r *Round) VoterHasBase() bool { return r.latest == BallotsOf(r.Base.Vector).Accepted }
