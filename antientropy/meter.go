package antientropy

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/antientropy/purge"
	"starling/ring"
)

// Pair is what a node knows of a partition that it shares with another owner.
type Pair struct {
	Partition uint32
	Peer      ring.NodeID
	// Proven: the two were found equal. Age is the time since then.
	Proven bool
	Age    time.Duration
	// Holds: nothing is known to have happened since that could have made
	// them differ unseen: the last exchange ended well, and neither side was
	// down or restarted after it.
	Holds bool
}

// Report is what a node says about the convergence of what it owns.
type Report struct {
	Pairs []Pair
	// Tombstones counts the keys that are deleted here and not purged.
	Tombstones int64
	// Hints are those that the node keeps for others.
	Hints int64
	// Blockers say what keeps keys from being purged, of the partitions whose
	// purge the node leads.
	Blockers []purge.Blocker
	// Filling counts the partitions that the node is to own and lacks.
	Filling int
	// ScrubAge is the time since the node's last complete scrub began, or 0 if there was none.
	ScrubAge time.Duration
}

// ledger is what this node knows of the pairs it belongs to: when each was last
// proven equal, and when it is to be compared next. It is pure; times are
// counted from the start of the [Exchanger].
type ledger struct {
	self ring.NodeID
	// interval is the time in which every pair is to be compared once.
	// always: pairs become due by themselves, not for repairs alone.
	interval time.Duration
	always   bool

	view *ring.View
	// peers are those with which partitions are shared now, by ID.
	peers []*peerLedger
	// busy are the peers with which a pass is under way, at most [MaxPeers].
	busy []ring.NodeID
	// parts is about each partition.
	parts  []partLedger
	repair repairLedger
}

// partLedger is about one partition.
type partLedger struct {
	// heldUntil is until when it is left alone.
	heldUntil time.Duration
	// with is the owner that it is exchanged with, until a time.
	with  ring.NodeID
	until time.Duration
	// verifiedAt is the stamp of the latest placement that was found verified.
	verifiedAt uint64
}

// peerLedger is about one other member.
type peerLedger struct {
	id ring.NodeID
	// alive and boot are as last seen. generation counts the times that what was
	// proven became void: an answer to a question of an earlier one is none.
	alive            bool
	boot, generation uint64
	// served is when the last pass ended.
	served time.Duration
	// failures are those in a row; the peer is left alone until restUntil.
	failures  int
	restUntil time.Duration
	pairs     []pair // by partition
}

// pair is a partition that is shared with a peer.
type pair struct {
	partition uint32
	// begins: this node begins the exchanges of the pair.
	begins bool
	// proven is when equality was last proven, if it ever was (known); holds:
	// nothing has happened since.
	known, holds bool
	proven       time.Duration
	// due is when it is to be compared next, if begins.
	due time.Duration
	// tries counts the exchanges in a row that ended without a proof. Only the
	// first that repaired something is followed by the next at once.
	tries int
	// wanted: a repair is for this pair; missed counts its failures.
	wanted bool
	missed int
	// behind is set if the peer may lack many writes, because it was away or
	// hints for it were dropped. Such a peer is served before the others.
	// droppedHints counts those hints.
	behind       bool
	droppedHints int64
}

// caughtUp records that the peer has everything that it was known to lack.
func (p *pair) caughtUp() { p.behind, p.droppedHints = false, 0 }

// beginsExchange says which of two owners begins: the lower ID where the
// partition's number is even, else the other.
func beginsExchange(partition uint32, self, peer ring.NodeID) bool {
	return (self.Compare(peer) < 0) == (partition%2 == 0)
}

// update takes the pairs from a view, and keeps what is known of those that
// were there before. What is new is due now.
func (l *ledger) update(v *ring.View, now time.Duration) {
	if v == nil || v == l.view {
		return
	}
	l.view = v
	before := l.peers
	l.peers = nil
	partitions := v.Ring().Config().Partitions
	if len(l.parts) != partitions { // the first view; the number never changes
		l.parts = make([]partLedger, partitions)
	}
	index := make(map[ring.NodeID]*peerLedger)
	for p := range partitions {
		owners := v.Placement(p).Owners
		if !contains(owners, l.self) {
			continue
		}
		for _, id := range owners {
			if id == l.self {
				continue
			}
			peer, ok := index[id]
			if !ok {
				peer = inherit(before, id)
				index[id] = peer
				l.peers = append(l.peers, peer)
			}
			partition := uint32(p)
			peer.pairs = append(peer.pairs, pair{partition: partition, begins: beginsExchange(partition, l.self, id), due: now})
		}
	}
	slices.SortFunc(l.peers, func(a, b *peerLedger) int { return a.id.Compare(b.id) })
	for _, old := range before {
		l.carryOver(old, index[old.id])
	}
}

// inherit makes the record of a peer that was or was not there before, with no
// pairs.
func inherit(before []*peerLedger, id ring.NodeID) *peerLedger {
	for _, old := range before {
		if old.id == id {
			next := *old
			next.pairs = make([]pair, 0, len(old.pairs))
			return &next
		}
	}
	return &peerLedger{id: id}
}

// carryOver keeps what is known of the pairs that are still there. next may be
// nil.
func (l *ledger) carryOver(old, next *peerLedger) {
	for _, was := range old.pairs {
		if p := next.find(was.partition); p != nil {
			*p = was
		} else if was.wanted {
			l.repair.total-- // it is a pair no more
		}
	}
}

// find gives a pair, or nil.
func (p *peerLedger) find(partition uint32) *pair {
	if p == nil {
		return nil
	}
	i, ok := slices.BinarySearchFunc(p.pairs, partition, func(p pair, n uint32) int { return int(int64(p.partition) - int64(n)) })
	if !ok {
		return nil
	}
	return &p.pairs[i]
}

// peer gives a peer's record, or nil.
func (l *ledger) peer(id ring.NodeID) *peerLedger {
	i, ok := slices.BinarySearchFunc(l.peers, id, func(p *peerLedger, id ring.NodeID) int { return p.id.Compare(id) })
	if !ok {
		return nil
	}
	return l.peers[i]
}

// see takes the failure detector's opinion of a peer, and its boot. While it is
// down, and when it was restarted, nothing that was proven holds. All pairs of
// a peer that came back are due.
func (l *ledger) see(now time.Duration, id ring.NodeID, alive bool, boot uint64) {
	p := l.peer(id)
	if p == nil {
		return
	}
	came := alive && (!p.alive || boot != p.boot)
	if !alive || came {
		p.void()
	}
	p.alive, p.boot = alive, boot
	switch {
	case came:
		p.failures, p.restUntil = 0, 0
		for i := range p.pairs {
			p.pairs[i].due, p.pairs[i].tries, p.pairs[i].behind = now, 0, true
		}
	case !alive:
		l.giveUp(p)
	}
}

func (p *peerLedger) void() {
	p.generation++
	for i := range p.pairs {
		p.pairs[i].holds = false
	}
}

// compared notes what the answer to a peer's comparison proved.
func (l *ledger) compared(now time.Duration, id ring.NodeID, partition uint32, equal bool) {
	peer := l.peer(id)
	p := peer.find(partition)
	if p == nil {
		return
	}
	p.holds = equal && peer.alive
	if equal {
		p.known, p.proven = true, now
		p.caughtUp()
		l.release(now, partition, id)
	}
}

// hintDropped records that a peer has missed a write for which there is no hint.
func (l *ledger) hintDropped(id ring.NodeID, partition uint32) {
	if p := l.peer(id).find(partition); p != nil {
		p.holds, p.behind = false, true
		p.droppedHints++
	}
}

// droppedHints counts the dropped hints of all pairs that have not caught up.
func (l *ledger) droppedHints() (n int64) {
	for _, peer := range l.peers {
		for i := range peer.pairs {
			n += peer.pairs[i].droppedHints
		}
	}
	return n
}

// verified reports whether a partition was ever proven equal with each other owner. Every vote
// on a register asks, so a yes is remembered.
func (l *ledger) verified(pl ring.Placement) bool {
	if pl.Partition >= len(l.parts) { // there has been no view yet
		return false
	}
	part := &l.parts[pl.Partition]
	if part.verifiedAt == pl.Hash {
		return true
	}
	for _, id := range pl.Owners {
		if p := l.peer(id).find(uint32(pl.Partition)); id != l.self && (p == nil || !p.known) {
			return false
		}
	}
	part.verifiedAt = pl.Hash
	return true
}

// report lists all pairs.
func (l *ledger) report(now time.Duration) []Pair {
	var pairs []Pair
	for _, peer := range l.peers {
		for i := range peer.pairs {
			p := &peer.pairs[i]
			said := Pair{Partition: p.partition, Peer: peer.id, Proven: p.known, Holds: p.holds}
			if p.known {
				said.Age = now - p.proven
			}
			pairs = append(pairs, said)
		}
	}
	return pairs
}

// oldest is the age of the oldest proof; a pair that was never proven is as
// old as the ledger. open counts the pairs that do not hold.
func (l *ledger) oldest(now time.Duration) (oldest time.Duration, open int) {
	for _, peer := range l.peers {
		for i := range peer.pairs {
			p := &peer.pairs[i]
			age := now
			if p.known {
				age = now - p.proven
			}
			oldest = max(oldest, age)
			if !p.holds {
				open++
			}
		}
	}
	return oldest, open
}

// The errors of [Exchanger.Repair].
var (
	// ErrRepairRunning: an earlier repair has not ended.
	ErrRepairRunning = errors.New("antientropy: a repair is running")
	// ErrNoPartition: the cluster has no partition of that number.
	ErrNoPartition = errors.New("antientropy: no such partition")
	// ErrNotRunning: there is no view of the cluster yet, or [Exchanger.Run]
	// is not running.
	ErrNotRunning = errors.New("antientropy: not running")
)

// RepairRequest says which pairs a repair is for: those whose exchanges this
// node begins, and of these the ones that match. A cluster is repaired by
// asking each of its members.
type RepairRequest struct {
	// Partition is the only one; nil: all.
	Partition *uint32
	// Bucket is in all partitions, and these are compared as a whole: it
	// narrows nothing down.
	Bucket string
	// Node is one of the two owners of a pair; zero: any.
	Node ring.NodeID
}

// RepairStatus is how far the last repair is.
type RepairStatus struct {
	// ID counts the repairs since the start; 0: there was none.
	ID      uint64
	Running bool
	Started time.Time
	// PairsDone counts the pairs that were found equal or whose differences
	// were all shipped; PairsTotal those that the repair is for.
	PairsDone, PairsTotal int
	// KeysShipped and BytesShipped count the objects fetched and pushed for
	// these pairs.
	KeysShipped, BytesShipped uint64
	// Unreachable are the peers for which the repair gave pairs up: they were
	// down, or failed or refused again and again. Pairs that are given up are
	// in PairsTotal and not in PairsDone.
	Unreachable []ring.NodeID
}

// repairMisses is how often a pair's exchange may fail before a repair gives
// it up.
const repairMisses = 5

// repairLedger is the state of the last repair.
type repairLedger struct {
	id          uint64
	started     time.Time
	total       int // the pairs that it is for
	done        int // those of them that are done
	givenUp     int // those that were given up
	keys, bytes uint64
	unreachable []ring.NodeID // bounded by the peers
}

func (r *repairLedger) running() bool { return r.done+r.givenUp < r.total }

func (r *repairLedger) status() RepairStatus {
	return RepairStatus{
		ID: r.id, Running: r.running(), Started: r.started, PairsDone: r.done, PairsTotal: r.total,
		KeysShipped: r.keys, BytesShipped: r.bytes, Unreachable: slices.Clone(r.unreachable),
	}
}

// startRepair makes all pairs that match due now.
func (l *ledger) startRepair(now time.Duration, started time.Time, req RepairRequest) error {
	switch {
	case l.view == nil:
		return ErrNotRunning
	case l.repair.running():
		return ErrRepairRunning
	case req.Partition != nil && int64(*req.Partition) >= int64(len(l.parts)):
		return fmt.Errorf("%w: %d of %d", ErrNoPartition, *req.Partition, len(l.parts))
	}
	l.repair = repairLedger{id: l.repair.id + 1, started: started}
	for _, peer := range l.peers {
		if !req.Node.IsZero() && req.Node != l.self && req.Node != peer.id {
			continue
		}
		for i := range peer.pairs {
			p := &peer.pairs[i]
			if p.begins && (req.Partition == nil || *req.Partition == p.partition) {
				p.wanted, p.missed, p.due, p.tries = true, 0, now, 0
				l.repair.total++
			}
		}
		peer.failures, peer.restUntil = 0, 0
		if !peer.alive {
			l.giveUp(peer)
		}
	}
	return nil
}

// repaired counts an exchange of a pair that the repair is for.
func (l *ledger) repaired(peer *peerLedger, p *pair, o outcome) {
	switch o {
	case outcomeEqual, outcomeRepaired, outcomeVanished:
		p.wanted = false
		l.repair.done++
	case outcomeFailed, outcomeRefused:
		if p.missed++; p.missed >= repairMisses {
			l.giveUpPair(peer, p)
		}
	}
}

// giveUp gives up all pairs of a peer that the repair still waits for.
func (l *ledger) giveUp(peer *peerLedger) {
	for i := range peer.pairs {
		if p := &peer.pairs[i]; p.wanted {
			l.giveUpPair(peer, p)
		}
	}
}

func (l *ledger) giveUpPair(peer *peerLedger, p *pair) {
	p.wanted = false
	l.repair.givenUp++
	if !slices.Contains(l.repair.unreachable, peer.id) {
		l.repair.unreachable = append(l.repair.unreachable, peer.id)
	}
}

// shipped counts objects that were fetched or pushed for a pair.
func (l *ledger) shipped(id ring.NodeID, partition uint32, keys, bytes int) {
	if p := l.peer(id).find(partition); p != nil && p.wanted {
		l.repair.keys += uint64(keys)
		l.repair.bytes += uint64(bytes)
	}
}
