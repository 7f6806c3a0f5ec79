package quorum

import (
	"slices"
)

// PutConfig describes one put.
type PutConfig struct {
	// Owners and Extra are the numbers of replicas that receive the put. Extra counts the pending
	// and outgoing replicas during a ring change.
	Owners, Extra int
	// The put needs W + Extra acknowledgements in total, of which PW must come from owners. PW may
	// be zero.
	W, PW int
	// Hints is true if a failed replica needs a hint. Sloppy is true if a hint on a fallback counts
	// towards W.
	Hints, Sloppy bool
	// Self is the index of the coordinator's own replica. If Fallback is true, the coordinator is
	// not a replica, and Self is the replica for which it stores a hint.
	Self     int
	Fallback bool
}

// Put decides when a put can be acknowledged. Create one with [NewPut].
type Put struct {
	cfg          PutConfig
	state        []replicaState
	hints        []hintState
	acks         int // acknowledgements from all replicas
	hinted       int // replicas that did not acknowledge and have a hint that counts
	ownersFailed int // owners that failed
	ownersAcked  int
	hintSkipped  []bool
	skipsSelf    bool
	status       Status
}

// hintState is the state of the hint for one replica.
type hintState uint8

const (
	hintPending     hintState = iota // no outcome has been reported
	hintCounted                      // stored on a node that holds no other copy of the put
	hintWithoutVote                  // stored on a node that has already voted
	hintFailed                       // no node accepted it
)

// NewPut returns the state machine for a put that is sent to all its replicas at once.
func NewPut(cfg PutConfig) *Put {
	n := cfg.Owners + cfg.Extra
	p := &Put{cfg: cfg, state: make([]replicaState, n), hints: make([]hintState, n), hintSkipped: make([]bool, n)}
	for i := range p.state {
		p.state[i] = inFlight
	}
	p.decide()
	return p
}

// Required returns the number of votes that the put needs: W, plus one for each extra replica.
func (p *Put) Required() int { return p.cfg.W + p.cfg.Extra }

// Received returns the number of votes so far. These are the acknowledgements and, in a sloppy put,
// the hints on fallbacks.
func (p *Put) Received() int {
	if p.cfg.Sloppy {
		return p.acks + p.hinted
	}
	return p.acks
}

// Shortfall returns the votes that an unfinished put required and received. If it has enough votes
// but too few from owners, the counts refer to PW.
func (p *Put) Shortfall() (required, received int) {
	if p.Received() >= p.Required() && p.ownersAcked < p.cfg.PW {
		return p.cfg.PW, p.ownersAcked
	}
	return p.Required(), p.Received()
}

// Acked reports whether replica i has acknowledged the write.
func (p *Put) Acked(i int) bool { return p.state[i] == acked }

// Failed reports whether replica i was reported as failed.
func (p *Put) Failed(i int) bool { return p.state[i] == failed }

// Hinted reports whether a hint is kept for replica i, which has not
// acknowledged.
func (p *Put) Hinted(i int) bool {
	return p.state[i] != acked && (p.hints[i] == hintCounted || p.hints[i] == hintWithoutVote)
}

// Ack records that replica i has stored the write durably.
func (p *Put) Ack(i int) {
	if p.state[i] != inFlight {
		return
	}

	p.state[i] = acked
	p.acks++
	if p.hints[i] == hintCounted {
		p.hinted--
	}
	if p.isOwner(i) {
		p.ownersAcked++
	}
	p.decide()
}

// Fail records that replica i will not acknowledge the write.
func (p *Put) Fail(i int) {
	if p.state[i] != inFlight {
		return
	}

	p.state[i] = failed
	if p.isOwner(i) {
		p.ownersFailed++
	}
	p.decide()
}

// SkipHint records that replica i failed because it uses a different ring, so no hint will be
// stored for it and the put need not wait for one.
func (p *Put) SkipHint(i int) {
	p.hintSkipped[i] = true
	p.decide()
}

// Hint records that a hint for replica i is durable on a node that holds no other copy of this put.
// In a sloppy put it counts as a vote.
func (p *Put) Hint(i int) {
	if p.hints[i] != hintPending {
		return
	}

	p.hints[i] = hintCounted
	if p.state[i] != acked {
		p.hinted++
	}
	p.decide()
}

// HintWithoutVote records that a hint for replica i is durable on a node that has already voted, as
// a replica or with another hint.
func (p *Put) HintWithoutVote(i int) {
	if p.hints[i] == hintPending {
		p.hints[i] = hintWithoutVote
	}
	p.decide()
}

// NoHint records that no node stored a hint for replica i. The put can still succeed if it has
// enough other votes.
func (p *Put) NoHint(i int) {
	if p.hints[i] == hintPending {
		p.hints[i] = hintFailed
	}
	p.decide()
}

// HasQuorumWithoutSelf reports whether the other replicas have acknowledged the put in sufficient
// numbers, while the coordinator's own replica has not synced it yet.
func (p *Put) HasQuorumWithoutSelf() bool {
	return !p.cfg.Fallback && p.state[p.cfg.Self] == inFlight && p.Received() >= p.Required()
}

// SkipSelf lets the put complete without the coordinator's own replica, whose disk is slow. If that
// replica loses the write in a crash, it also gets a new actor, and so never reuses the dot.
func (p *Put) SkipSelf() {
	p.skipsSelf = true
	p.decide()
}

// Status returns Done or Impossible once the put is decided, and Waiting until then.
func (p *Put) Status() Status { return p.status }

// HasOutstanding reports whether the outcome of any replica, or of the hint for a failed replica,
// has yet to be reported.
func (p *Put) HasOutstanding() bool {
	return slices.Contains(p.state, inFlight) || p.awaitsHint()
}

// decide updates the status, unless the put is already decided. Later reports are recorded but do
// not change it.
func (p *Put) decide() {
	switch {
	case p.status != Waiting:
	case p.selfFailed(), p.possibleVotes() < p.Required(), p.cfg.Owners-p.ownersFailed < p.cfg.PW:
		p.status = Impossible
	case p.selfDone() && p.Received() >= p.Required() && p.ownersAcked >= p.cfg.PW && !p.awaitsHint():
		p.status = Done
	}
}

// possibleVotes returns the number of votes that have arrived or may still arrive.
func (p *Put) possibleVotes() int {
	n := 0
	for i, s := range p.state {
		mayHint := p.cfg.Hints && p.cfg.Sloppy && !p.hintSkipped[i] && p.hints[i] <= hintCounted
		if s == acked || s == inFlight || mayHint {
			n++
		}
	}
	return n
}

// awaitsHint reports whether the outcome of the hint for any failed replica has yet to be reported.
func (p *Put) awaitsHint() bool {
	if !p.cfg.Hints {
		return false
	}

	for i, s := range p.state {
		if s == failed && p.hints[i] == hintPending && !p.hintSkipped[i] {
			return true
		}
	}
	return false
}

func (p *Put) selfDone() bool {
	if p.cfg.Fallback {
		return p.hints[p.cfg.Self] == hintCounted
	}
	return p.state[p.cfg.Self] == acked || p.skipsSelf
}

func (p *Put) selfFailed() bool {
	if p.cfg.Fallback {
		return p.hints[p.cfg.Self] == hintFailed
	}
	return p.state[p.cfg.Self] == failed
}

func (p *Put) isOwner(i int) bool { return i < p.cfg.Owners }

// Status is the overall state of a put or get.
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
func (v Status) String() string {
	return [...]string{"waiting", "done", "impossible", "not visible"}[v]
}

// replicaState is the state of the request to one replica.
type replicaState uint8

const (
	notSent replicaState = iota
	inFlight
	acked
	failed
)
