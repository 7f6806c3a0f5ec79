package quorum

import (
	"slices"

	"starling/ring"
)

// PutConfig describes one put.
type PutConfig struct {
	// Quorum is the write quorum. The put is sent to all its voters.
	Quorum ring.Quorum
	// Hints is true if a failed replica needs a hint. Sloppy is true if a hint on a fallback counts
	// towards W, and requires Hints.
	Hints, Sloppy bool
	// Self is the index of the coordinator's own replica. If Fallback is true, the coordinator is
	// not a replica, and Self is the replica for which it stores a hint. Self is negative if the
	// coordinator has no vote.
	Self     int
	Fallback bool
}

// Put decides when a put can be acknowledged. Create one with [NewPut].
type Put struct {
	cfg       PutConfig
	state     []replicaState
	hints     []hintState
	skipsSelf bool
	status    Status
}

// hintState is the state of the hint for one replica.
type hintState uint8

const (
	hintPending     hintState = iota // no outcome has been reported
	hintCounted                      // stored on a node that holds no other copy of the put
	hintWithoutVote                  // stored on a node that has already voted
	hintFailed                       // no node accepted it
	hintSkipped                      // none will count, because the replica uses a different ring
)

// NewPut returns the state machine for a put that is sent to all its replicas at once.
func NewPut(cfg PutConfig) Put {
	n := len(cfg.Quorum.Voters)
	p := Put{cfg: cfg, state: make([]replicaState, n), hints: make([]hintState, n)}
	for i := range p.state {
		p.state[i] = inFlight
	}

	p.decide()
	return p
}

// SetQuorum replaces the quorum with one that has the same voters. It takes effect with the next
// report.
func (p *Put) SetQuorum(q ring.Quorum) { p.cfg.Quorum = q }

// Progress returns the votes that the put requires and has received. The votes are the
// acknowledgements and, in a sloppy put, the hints on fallbacks.
func (p *Put) Progress() ring.Progress {
	return p.progress(acked, func(h hintState) bool { return h == hintCounted })
}

// progress counts the replicas whose state is at least floor, and the hints for the other replicas
// that isVote accepts.
func (p *Put) progress(floor replicaState, isVote func(hintState) bool) ring.Progress {
	hints := 0
	for i, s := range p.state {
		if p.cfg.Sloppy && s < floor && isVote(p.hints[i]) {
			hints++
		}
	}
	return progress(&p.cfg.Quorum, p.state, floor, hints)
}

// Acked reports whether replica i has acknowledged the write.
func (p *Put) Acked(i int) bool { return p.state[i] == acked }

// Failed reports whether replica i was reported as failed.
func (p *Put) Failed(i int) bool { return p.state[i] == failed }

// Hinted reports whether a hint is kept for replica i, which has not acknowledged.
func (p *Put) Hinted(i int) bool {
	return p.state[i] != acked && (p.hints[i] == hintCounted || p.hints[i] == hintWithoutVote)
}

// IsAwaited reports whether a further report may show that replica i, or a hint for it, has stored
// the write.
func (p *Put) IsAwaited(i int) bool {
	return p.state[i] == inFlight || p.state[i] == failed && (p.hints[i] == hintPending || p.hints[i] == hintSkipped)
}

// HasHintedVote reports whether a hint has counted towards the quorum.
func (p *Put) HasHintedVote() bool { return p.cfg.Sloppy && slices.Contains(p.hints, hintCounted) }

// Ack records that replica i has stored the write durably.
func (p *Put) Ack(i int) { p.finishRequest(i, acked) }

// Fail records that replica i will not acknowledge the write.
func (p *Put) Fail(i int) { p.finishRequest(i, failed) }

func (p *Put) finishRequest(i int, s replicaState) {
	if p.state[i] == inFlight {
		p.state[i] = s
	}
	p.decide()
}

// SkipHint records that replica i failed because it uses a different ring, so the put need not
// wait for a hint.
func (p *Put) SkipHint(i int) { p.finishHint(i, hintSkipped) }

// Hint records that a hint for replica i is durable on a node that holds no other copy of this put.
// In a sloppy put it counts as a vote.
func (p *Put) Hint(i int) { p.finishHint(i, hintCounted) }

// HintWithoutVote records that a hint for replica i is durable on a node that has already voted, as
// a replica or with another hint.
func (p *Put) HintWithoutVote(i int) { p.finishHint(i, hintWithoutVote) }

// NoHint records that no node stored a hint for replica i. The put can still succeed if it has
// enough other votes.
func (p *Put) NoHint(i int) { p.finishHint(i, hintFailed) }

func (p *Put) finishHint(i int, h hintState) {
	if p.hints[i] == hintPending || p.hints[i] == hintSkipped {
		p.hints[i] = h
	}
	p.decide()
}

// HasQuorumWithoutSelf reports whether the other replicas have acknowledged the put in sufficient
// numbers, while the coordinator's own replica has not synced it yet.
func (p *Put) HasQuorumWithoutSelf() bool {
	return !p.cfg.Fallback && p.cfg.Self >= 0 && p.state[p.cfg.Self] == inFlight && p.Progress().IsMet()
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
	mayCount := func(h hintState) bool { return h == hintPending || h == hintCounted }

	switch {
	case p.status != Waiting:
	case p.selfFailed(), !p.progress(inFlight, mayCount).IsMet():
		p.status = Impossible
	case p.selfDone() && p.Progress().IsMet() && !p.awaitsHint():
		p.status = Done
	}
}

// awaitsHint reports whether the outcome of the hint for any failed replica has yet to be reported.
func (p *Put) awaitsHint() bool {
	if !p.cfg.Hints {
		return false
	}

	for i, s := range p.state {
		if s == failed && p.hints[i] == hintPending {
			return true
		}
	}
	return false
}

func (p *Put) selfDone() bool {
	if p.cfg.Fallback {
		return p.hints[p.cfg.Self] == hintCounted
	}
	return p.cfg.Self < 0 || p.state[p.cfg.Self] == acked || p.skipsSelf
}

func (p *Put) selfFailed() bool {
	if p.cfg.Fallback {
		return p.hints[p.cfg.Self] == hintFailed
	}
	return p.cfg.Self >= 0 && p.state[p.cfg.Self] == failed
}
