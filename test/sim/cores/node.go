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

// node is a data directory, and the process that may run on it.
type node struct {
	w      *world
	number int
	id     ring.NodeID

	up, gone    bool
	boot        uint64
	pausedUntil time.Duration
	clock       time.Duration // how wrong it is
	slow, full  int           // faults of the disk

	cluster state.Map
	view    *ring.View
	hints   []*hint
	// unsynced are the last writes, which a crash may undo; synced counts those before them.
	unsynced []undo
	synced   int
	memory
}

// memory is what a node forgets when it ends.
type memory struct {
	actors     [partitions]version.Actor
	hintWrites [partitions]uint64
	moving     [partitions]bool
	purging    bool
}

// hint is a copy for another node. It is absent once it was delivered.
type hint struct {
	key    *key
	target ring.NodeID
	row    object.Object
	sentIn uint64 // the boot in which a delivery is under way
}

type undo struct {
	row *object.Object
	was object.Object
}

// install gives a machine an empty disk.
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
	return state.Member{ID: n.id, Name: n.String(), Weight: 100, State: state.Active, Version: n.w.next()}
}

func (n *node) nowMS() int64 { return (24*time.Hour + n.w.now + n.clock).Milliseconds() }

// after does something in the process that runs now, unless that has ended by then.
func (n *node) after(d time.Duration, do func()) {
	boot := n.boot
	n.w.after(d, func() {
		switch {
		case !n.up || n.boot != boot:
		case n.pausedUntil > n.w.now:
			n.after(n.pausedUntil-n.w.now+n.w.upTo(ms), do)
		default:
			do()
		}
	})
}

func (n *node) start() {
	n.up, n.memory = !n.gone, memory{}
	n.boot++
	n.tick()
}

// crash ends the process, and undoes some of the last writes.
func (n *node) crash() {
	for _, u := range slices.Backward(n.unsynced[n.w.rng.IntN(len(n.unsynced)+1):]) {
		*u.row = u.was
	}
	n.up, n.unsynced = false, nil
}

// write changes a row. That is visible at once, and durable after a sync.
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
	upTo, takes := n.synced+len(n.unsynced), 2*ms
	if n.slow > 0 {
		takes = 300 * ms
	}
	n.after(n.w.upTo(takes), func() {
		if upTo > n.synced {
			n.unsynced, n.synced = n.unsynced[upTo-n.synced:], upTo
		}
		done()
	})
}

// flush is a sync that takes no time.
func (n *node) flush() { n.unsynced, n.synced = nil, n.synced+len(n.unsynced) }

// drop deletes the copy of a partition, and retires the actor that knew it.
func (n *node) drop(p int) {
	n.flush()
	for _, k := range n.w.keys[p] {
		k.rows[n.number] = object.Object{}
	}
	n.actors[p] = 0
}

// rowFor is where the node is about to write a key for a member: itself, or another.
func (n *node) rowFor(target ring.NodeID, k *key) *object.Object {
	if target == n.id {
		return &k.rows[n.number]
	}
	n.hintWrites[k.ref.Partition]++
	i := slices.IndexFunc(n.hints, func(h *hint) bool { return h.key == k && h.target == target })
	if i < 0 {
		i, n.hints = len(n.hints), append(n.hints, &hint{key: k, target: target})
	}
	return &n.hints[i].row
}

func (n *node) hinted(k *key) (o object.Object) {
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

// goesBy reports whether a placement is the one in force here.
func (n *node) goesBy(pl ring.Placement) bool {
	return n.view.Placement(pl.Partition).Hash == pl.Hash
}

// adopt saves a map and routes by it.
func (n *node) adopt(m state.Map) {
	view := must(m.ViewFrom(n.view))
	if view != n.view {
		n.flush()
	}
	n.cluster, n.view = m, view
}

// change changes a member's record in this node's map.
func (n *node) change(id ring.NodeID, change func(*state.Member)) {
	r, _ := n.cluster.Member(id)
	if change(&r); id == n.id {
		r.Version = n.w.next()
	}
	n.adopt(n.cluster.With(r))
}

// advance has a member leave, or removes it, in a new epoch.
func (n *node) advance(id ring.NodeID, to state.Lifecycle) {
	n.change(id, func(r *state.Member) { r.State, r.Epoch = max(r.State, to), n.cluster.Epoch()+1 })
}

// gossip exchanges maps with a member.
func (n *node) gossip(id ring.NodeID, done func(bool)) {
	mine := n.cluster
	call(n, id, func(peer *node, reply func(state.Map, bool)) {
		peer.adopt(must(state.Merge(peer.cluster, mine)))
		reply(peer.cluster, true)
	}, func(theirs state.Map, ok bool) {
		if ok {
			n.adopt(must(state.Merge(n.cluster, theirs)))
		}
		done(ok)
	})
}

func ignore(bool) {}

// placed is call under a placement. A member that goes by another refuses, and may exchange maps.
func placed[T any](from *node, id ring.NodeID, pl ring.Placement, serve func(*node, func(T, bool)), done func(T, bool)) {
	call(from, id, func(n *node, reply func(T, bool)) {
		if n.goesBy(pl) {
			serve(n, reply)
			return
		}
		reply(*new(T), false)
		if n.w.oneIn(4) {
			n.gossip(from.id, ignore)
		}
	}, done)
}

// entry is an object on its way.
type entry struct {
	key *key
	object.Object
}

// push has a member merge objects durably: into its copies, or its hints for another target.
func (n *node) push(id, target ring.NodeID, pl ring.Placement, entries []entry, done func(bool)) {
	placed(n, id, pl, func(peer *node, reply func(struct{}, bool)) {
		if peer.full > 0 || target != id && peer.view.IsDraining(id) && !pl.IsWriter(id) {
			reply(struct{}{}, false)
			return
		}
		for _, e := range entries {
			peer.merge(peer.rowFor(target, e.key), e.Object)
		}
		peer.sync(func() { reply(struct{}{}, true) })
	}, func(_ struct{}, ok bool) { done(ok) })
}

// copyOf is what the node holds of a partition.
func (n *node) copyOf(p int) (entries []entry) {
	for _, k := range n.w.keys[p] {
		if o := k.rows[n.number]; !o.Absent() {
			entries = append(entries, entry{k, o})
		}
	}
	return entries
}

// fetch reads a member's copy of a partition.
func (n *node) fetch(id ring.NodeID, pl ring.Placement, done func([]entry, bool)) {
	placed(n, id, pl, func(peer *node, reply func([]entry, bool)) { reply(peer.copyOf(pl.Partition), true) }, done)
}
