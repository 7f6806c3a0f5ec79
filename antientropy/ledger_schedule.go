package antientropy

import (
	"cmp"
	"slices"
	"time"

	"starling/internal/backoff"
	"starling/ring"
)

// outcome is the result of one exchange.
type outcome uint8

// The possible outcomes of an exchange.
const (
	// outcomeEqual means that the roots were equal.
	outcomeEqual outcome = iota
	// outcomeRepaired means that all detected differences were repaired. Another comparison is
	// needed to confirm that the replicas are now equal.
	outcomeRepaired
	// outcomeUnfinished means that the time slice ended before the exchange finished.
	outcomeUnfinished
	// outcomeVanished means that the roots differed, but no key differed by the time the keys were
	// compared.
	outcomeVanished
	// outcomeRejected means that the two nodes have different placements.
	outcomeRejected
	// outcomeBusy means that exchanges of the partition are suspended, or that it is being
	// exchanged with another peer.
	outcomeBusy
	// outcomeFailed means that an error occurred at the peer or at this node.
	outcomeFailed
	numOutcomes
)

var outcomeNames = [numOutcomes]string{"equal", "repaired", "unfinished", "vanished", "refused", "busy", "failed"}

const (
	// retryPause is the initial backoff after a failed or inconclusive exchange. It doubles with
	// each retry.
	retryPause = 200 * time.Millisecond
	// maxPause is the maximum backoff for a failing peer.
	maxPause = 10 * time.Second
	// toleratedRejections is the number of consecutive placement mismatches that are considered
	// normal while a new epoch propagates.
	toleratedRejections = 2
)

// pauseAfter returns the exponential backoff after the given number of attempts, up to limit.
func pauseAfter(attempts int, limit time.Duration) time.Duration {
	return backoff.Exponential{First: retryPause, Max: max(limit, retryPause)}.Delay(attempts)
}

// nextScheduled returns the time of a partition's next periodic comparison. Each partition has its
// own offset within the interval, which spreads the comparisons evenly.
func nextScheduled(now time.Duration, partition uint32, interval time.Duration) time.Duration {
	const goldenRatio = 0x9e3779b9 // 2^32 over the golden ratio spreads numbers evenly
	phase := time.Duration(float64(partition*goldenRatio) / (1 << 32) * float64(interval))
	return now - (now-phase+interval)%interval + interval
}

// isDue reports whether this node should start an exchange of the pair now.
func (l *ledger) isDue(now time.Duration, p *pair) bool {
	return p.initiator && (l.periodic || p.inRepair) && p.due <= now && l.parts[p.partition].heldUntil <= now
}

// begin selects the peers with which to start a pass now, and marks them as busy. One peer that has
// missed writes gets priority. The remaining slots go to the peers that have waited longest.
func (l *ledger) begin(now time.Duration) []ring.NodeID {
	var ready []*peerLedger
	for _, p := range l.peers {
		if p.alive && p.pausedUntil <= now && !slices.Contains(l.busy, p.id) && l.hasDue(now, p) {
			ready = append(ready, p)
		}
	}

	slices.SortStableFunc(ready, func(a, b *peerLedger) int { return cmp.Compare(a.lastPassAt, b.lastPassAt) })
	// Prioritize only one lagging peer at a time, so that long repairs do not starve the other
	// peers.
	isBehind := func(p *peerLedger) bool {
		return p != nil && slices.ContainsFunc(p.pairs, func(pr pair) bool {
			return pr.behind && l.isDue(now, &pr)
		})
	}

	isCatchingUp := slices.ContainsFunc(l.busy, func(id ring.NodeID) bool { return isBehind(l.peer(id)) })
	if i := slices.IndexFunc(ready, isBehind); i > 0 && !isCatchingUp {
		ready = slices.Concat(ready[i:i+1], ready[:i], ready[i+1:])
	}

	freeSlots := MaxPeers - len(l.busy)
	for _, p := range ready[:min(len(ready), freeSlots)] {
		l.busy = append(l.busy, p.id)
	}

	return l.busy[len(l.busy)-min(len(ready), freeSlots):]
}

func (l *ledger) hasDue(now time.Duration, p *peerLedger) bool {
	for i := range p.pairs {
		if l.isDue(now, &p.pairs[i]) {
			return true
		}
	}
	return false
}

// end records that the pass with a peer has finished.
func (l *ledger) end(now time.Duration, id ring.NodeID) {
	l.busy = slices.DeleteFunc(slices.Clone(l.busy), func(b ring.NodeID) bool { return b == id })
	if p := l.peer(id); p != nil {
		p.lastPassAt = now
	}
}

// takeDue appends to dst up to MaxRoots partitions that are due for comparison with a peer. It also
// returns the peer's generation. A partition remains due until its result is passed to
// recordResult.
func (l *ledger) takeDue(now time.Duration, id ring.NodeID, dst []uint32) (due []uint32, generation uint64) {
	peer := l.peer(id)
	if peer == nil || !peer.alive || peer.pausedUntil > now {
		return dst, 0
	}

	for i := range peer.pairs {
		if p := &peer.pairs[i]; l.isDue(now, p) {
			dst = append(dst, p.partition)
			if len(dst) == MaxRoots {
				break
			}
		}
	}

	return dst, peer.generation
}

// exchangeResult is the result of one exchange.
type exchangeResult struct {
	peer      ring.NodeID
	partition uint32
	// began is when the comparison started, and generation is peerLedger.generation at that time.
	generation uint64
	began      time.Duration
	outcome    outcome
	// differed is true if the roots were compared and were not equal.
	differed bool
}

// recordResult records the result of an exchange that this node initiated.
func (l *ledger) recordResult(now time.Duration, e exchangeResult) {
	peer := l.peer(e.peer)
	p := peer.find(e.partition)
	if p == nil {
		return
	}
	if e.outcome != outcomeFailed {
		peer.failures = 0
	}

	equal := e.outcome == outcomeEqual
	recheck := p.attempts == 0 && (e.outcome == outcomeRepaired || e.outcome == outcomeVanished)
	if equal || e.outcome == outcomeRepaired || e.outcome == outcomeVanished {
		p.caughtUp()
	}
	if p.inRepair && !recheck {
		l.recordRepairOutcome(peer, p, e.outcome)
	}

	// A tombstone purge briefly suspends exchanges and changes placement hashes. Keep treating the
	// replicas as in sync in that case, unless the peer keeps rejecting comparisons.
	postponed := !e.differed &&
		(e.outcome == outcomeBusy || e.outcome == outcomeRejected && p.attempts < toleratedRejections)
	proven := equal && e.generation == peer.generation
	p.stillEqual = proven || p.stillEqual && postponed

	switch {
	case recheck: // The replicas should be equal now, so compare them again immediately.
		p.attempts, p.due = 1, now
	case proven:
		p.known = true
		p.proven = e.began
		p.attempts = 0
		p.due = nextScheduled(now, p.partition, l.interval)
	case e.outcome == outcomeUnfinished, equal:
		p.due = now
	case e.outcome == outcomeBusy:
		p.due = now + retryPause
	default:
		p.attempts++
		p.due = now + pauseAfter(p.attempts, l.interval)
	}
}

// backOff records that a peer did not respond, and delays its next pass.
func (l *ledger) backOff(now time.Duration, id ring.NodeID) {
	if p := l.peer(id); p != nil {
		p.failures++
		p.pausedUntil = now + pauseAfter(p.failures, maxPause)
	}
}

// hold suspends exchanges of the partitions until the given time.
func (l *ledger) hold(partitions []uint32, until time.Duration) {
	for _, n := range partitions {
		if p := l.part(n); p != nil {
			p.heldUntil = max(p.heldUntil, until)
		}
	}
}

// part returns the state of partition n, or nil if it does not exist.
func (l *ledger) part(n uint32) *partLedger {
	if int64(n) >= int64(len(l.parts)) {
		return nil
	}
	return &l.parts[n]
}

func (l *ledger) isHeld(now time.Duration, partition uint32) bool {
	p := l.part(partition)
	return p != nil && p.heldUntil > now
}

// reserve reserves a partition for an exchange with one owner until the given time, and reports
// whether it succeeded. Two concurrent exchanges would transfer the same objects twice. A
// reservation for an owner that is down is ignored.
func (l *ledger) reserve(now time.Duration, partition uint32, id ring.NodeID, until time.Duration) bool {
	p := l.part(partition)
	if p == nil || p.heldUntil > now || p.reservedFor != id && p.until > now && l.isAlive(p.reservedFor) {
		return false
	}
	p.reservedFor, p.until = id, until
	return true
}

func (l *ledger) isAlive(id ring.NodeID) bool {
	p := l.peer(id)
	return p != nil && p.alive
}

// release ends the partition's reservation if the given owner holds it.
func (l *ledger) release(now time.Duration, partition uint32, id ring.NodeID) {
	if p := l.part(partition); p != nil && p.reservedFor == id {
		p.until = now
	}
}
