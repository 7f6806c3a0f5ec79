package cores

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"starling/gossip/state"
	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// node models a data directory and the process, if any, that runs on it.
type node struct {
	w      *world
	number int
	id     ring.NodeID

	up, removed bool
	boot        uint64
	pausedUntil time.Duration
	clock       time.Duration // offset from the true time
	slow, full  int           // numbers of active disk faults

	cluster state.Map
	view    *ring.View
	hints   []*hint
	// unsynced lists the latest writes, which a crash may undo. synced is the number of writes
	// before them.
	unsynced []undo
	synced   int
	memory
}

// memory is the state that a node loses when its process exits.
type memory struct {
	actors     [partitions]version.Actor
	hintWrites [partitions]uint64
	moving     [partitions]bool
	purging    bool
}

// hint is an object stored on behalf of another node. The object is cleared once it has been
// delivered.
type hint struct {
	key           *key
	target        ring.NodeID
	row           object.Object
	deliveringRun uint64 // ID of the process run that is delivering the hint, or 0
}

type undo struct {
	row      *object.Object
	previous object.Object
}

// install creates the node with the given number, with a new ID and an empty disk.
func (w *world) install(number int) *node {
	n := &node{w: w, number: number, id: ring.NodeID{15: byte(number)}}
	binary.BigEndian.PutUint64(n.id[:], w.rng.Uint64())
	w.nodes[number] = n
	for p := range partitions {
		n.drop(p)
	}
	return n
}

func numberOf(id ring.NodeID) int { return int(id[15]) }

func (n *node) String() string { return fmt.Sprint("n", n.number) }

func (n *node) newRecord() state.Member {
	return state.Member{
		ID:      n.id,
		Name:    n.String(),
		Weight:  100,
		State:   state.Active,
		Version: n.w.next(),
	}
}

func (n *node) nowMS() int64 { return (24*time.Hour + n.w.now + n.clock).Milliseconds() }

// after schedules do to run after d. It does not run if the node's current process has exited by
// then.
func (n *node) after(d time.Duration, do func()) {
	boot := n.boot
	n.w.after(d, func() {
		switch {
		case !n.up || n.boot != boot:
		case n.pausedUntil > n.w.now:
			n.after(n.pausedUntil-n.w.now+n.w.randomDuration(ms), do)
		default:
			do()
		}
	})
}

func (n *node) start() {
	n.up = !n.removed
	n.memory = memory{}
	n.boot++
	n.tick()
}

// crash stops the process and undoes a random number of the latest unsynced writes.
func (n *node) crash() {
	for _, u := range slices.Backward(n.unsynced[n.w.rng.IntN(len(n.unsynced)+1):]) {
		*u.row = u.previous
	}
	n.up, n.unsynced = false, nil
}

// write sets a row. The write is visible immediately and durable after the next sync.
func (n *node) write(row *object.Object, o object.Object) {
	n.unsynced = append(n.unsynced, undo{row, *row})
	*row = o
}

func (n *node) merge(row *object.Object, o object.Object) {
	if !o.Equal(*row) {
		n.write(row, object.Merge(*row, o))
	}
}

func (n *node) sync(done func()) {
	upTo, duration := n.synced+len(n.unsynced), 2*ms
	if n.slow > 0 {
		duration = 300 * ms
	}

	n.after(n.w.randomDuration(duration), func() {
		if upTo > n.synced {
			n.unsynced = n.unsynced[upTo-n.synced:]
			n.synced = upTo
		}
		done()
	})
}

// flush makes all writes durable without advancing time.
func (n *node) flush() { n.unsynced, n.synced = nil, n.synced+len(n.unsynced) }

// drop deletes the node's replica of partition p and discards the actor ID that the node used for
// writes to it.
func (n *node) drop(p int) {
	n.flush()
	for _, k := range n.w.keys[p] {
		k.rows[n.number] = object.Object{}
	}
	n.actors[p] = 0
}

// rowFor returns the row to which the node writes k on behalf of target: its own replica if it is
// the target, and otherwise a hint.
func (n *node) rowFor(target ring.NodeID, k *key) *object.Object {
	if target == n.id {
		return &k.rows[n.number]
	}

	n.hintWrites[k.ref.Partition]++
	i := slices.IndexFunc(n.hints, func(h *hint) bool { return h.key == k && h.target == target })
	if i < 0 {
		i = len(n.hints)
		n.hints = append(n.hints, &hint{key: k, target: target})
	}
	return &n.hints[i].row
}

func (n *node) mergedHints(k *key) (o object.Object) {
	for _, h := range n.hints {
		if h.key == k {
			o = object.Merge(o, h.row)
		}
	}
	return o
}

func (n *node) hasHints() bool {
	return slices.ContainsFunc(n.hints, func(h *hint) bool { return !h.row.Absent() })
}

func (n *node) owns(p int) bool { return slices.Contains(n.view.Placement(p).Owners, n.id) }

// usesPlacement reports whether pl is the node's current placement.
func (n *node) usesPlacement(pl ring.Placement) bool {
	return n.view.Placement(pl.Partition).Hash == pl.Hash
}

// adopt saves the cluster map m and starts routing by it.
func (n *node) adopt(m state.Map) {
	view := must(m.ViewFrom(n.view))
	if view != n.view {
		n.flush()
	}
	n.cluster, n.view = m, view
}

// change updates a member's record in this node's cluster map.
func (n *node) change(id ring.NodeID, change func(*state.Member)) {
	r, _ := n.cluster.Member(id)
	change(&r)
	if id == n.id {
		r.Version = n.w.next()
	}
	n.adopt(n.cluster.With(r))
}

// advance moves a member to the leaving or removed state, in a new epoch.
func (n *node) advance(id ring.NodeID, to state.Lifecycle) {
	n.change(id, func(r *state.Member) { r.State, r.Epoch = max(r.State, to), n.cluster.Epoch()+1 })
}

// gossip exchanges cluster maps with member id.
func (n *node) gossip(id ring.NodeID, done func(bool)) {
	local := n.cluster
	call(n, id, func(peer *node, reply func(state.Map, bool)) {
		peer.adopt(must(state.Merge(peer.cluster, local)))
		reply(peer.cluster, true)
	}, func(remote state.Map, ok bool) {
		if ok {
			n.adopt(must(state.Merge(n.cluster, remote)))
		}
		done(ok)
	})
}

func ignoreResult(bool) {}

// callWithPlacement is like call, but the receiver rejects the request unless it uses the placement
// pl. After a rejection the receiver sometimes exchanges cluster maps with the caller.
func callWithPlacement[T any](
	from *node, id ring.NodeID, pl ring.Placement, serve func(*node, func(T, bool)), done func(T, bool),
) {
	call(from, id, func(n *node, reply func(T, bool)) {
		if n.usesPlacement(pl) {
			serve(n, reply)
			return
		}
		reply(*new(T), false)
		if n.w.oneIn(4) {
			n.gossip(from.id, ignoreResult)
		}
	}, done)
}

// entry is an object in a message, together with its key.
type entry struct {
	key *key
	object.Object
}

// push sends entries to member id, which merges and syncs them. The member stores them as hints if
// target is another node.
func (n *node) push(id, target ring.NodeID, pl ring.Placement, entries []entry, done func(bool)) {
	callWithPlacement(n, id, pl, func(peer *node, reply func(struct{}, bool)) {
		if peer.full > 0 || target != id && peer.view.IsDraining(id) && !pl.IsReplica(id) {
			reply(struct{}{}, false)
			return
		}
		for _, e := range entries {
			peer.merge(peer.rowFor(target, e.key), e.Object)
		}
		peer.sync(func() { reply(struct{}{}, true) })
	}, func(_ struct{}, ok bool) { done(ok) })
}

// partitionEntries returns the objects in the node's replica of partition p.
func (n *node) partitionEntries(p int) (entries []entry) {
	for _, k := range n.w.keys[p] {
		if o := k.rows[n.number]; !o.Absent() {
			entries = append(entries, entry{k, o})
		}
	}
	return entries
}

// fetch reads a partition from the replica of member id.
func (n *node) fetch(id ring.NodeID, pl ring.Placement, done func([]entry, bool)) {
	callWithPlacement(n, id, pl, func(peer *node, reply func([]entry, bool)) {
		reply(peer.partitionEntries(pl.Partition), true)
	}, done)
}
