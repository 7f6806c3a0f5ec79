package purge

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"

	"github.com/cespare/xxhash/v2"

	"starling/ring"
	"starling/store/object"
	"starling/store/version"
)

// The simulated cluster consists of members that store objects in maps, and a pool of messages that
// arrive late, twice or never. A crash discards a member's pending tasks and some of its latest
// unsynced writes.

const (
	simMembers  = 4
	simReplicas = 2
	simOrders   = 8
)

func simID(i int) ring.NodeID { return ring.NodeID{0: byte(i), 15: 1} }

func simIndex(id ring.NodeID) int { return int(id[0]) }

// message is a message in transit to a member.
type message struct {
	to  int
	run func(x *member)
	// notBefore is the first step at which the message may arrive. If late is set, the message also
	// waits for the next deletion. deletions is the number of deletions when it was sent.
	notBefore int
	late      bool
	deletions int
	sure      bool // The message is never lost.
}

// world is a cluster and its oracle.
type world struct {
	rng      *rand.Rand
	flaw     flaw
	refs     []object.Ref
	members  []*member
	bag      []*message
	orders   [simOrders][]int // the members' ranking in each ring order
	contexts map[object.Ref][]version.Vector
	oracle   oracle
	weights  [numActions]int
	taste    [numActions]int
	rate     int // the rate of crashes and ring changes, in percent of the maximum
	// nextActor and nextSeq only increase, so no value is reused.
	nextActor version.Actor
	nextSeq   uint64
	nextOp    uint16
	deletions int
	twice     int  // the percentage of messages that are duplicated
	flood     bool // Late messages are delivered too.
	crashAt   int  // the step of the next scheduled crash
	stats     simStats
}

// simStats counts the situations that a run has covered.
type simStats struct {
	steps, puts, crashes, rings, rounds, bumped, purged, pruned, refused, late int
	// twins counts puts that received a second dot, gaps counts writes that left exceptions in a
	// vector, and replaced counts deletions of objects that recorded replaced puts.
	twins, gaps, replaced int
}

func newWorld(seed uint64, f flaw) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 1)), flaw: f, contexts: map[object.Ref][]version.Vector{}, nextActor: 1}
	w.oracle = oracle{w: w, writes: map[version.Dot]*write{}}
	for k := range 1 + w.rng.IntN(2) {
		w.refs = append(w.refs, object.Ref{Partition: uint32(k), Bucket: "b", Key: "k"})
	}

	for e := range w.orders {
		w.orders[e] = w.rng.Perm(simMembers)
	}

	var first clusterMap
	for _, i := range w.orders[0][:simReplicas] {
		first.records[i].settled = true
	}

	for i := range simMembers {
		x := &member{
			w:     w,
			id:    i,
			up:    true,
			rows:  map[object.Ref]object.Object{},
			hints: map[hintKey]object.Object{},
			saved: first,
		}

		x.start()
		w.members = append(w.members, x)
	}

	w.twice = []int{5, 15, 30}[w.rng.IntN(3)]
	for i := range w.taste {
		w.taste[i] = []int{1, 2, 4}[w.rng.IntN(3)]
	}

	return w
}

func (w *world) chance(percent int) bool { return w.rng.IntN(100) < percent }

func (w *world) ref() object.Ref { return w.refs[w.rng.IntN(len(w.refs))] }

// post sends a message that may arrive very late or never.
func (w *world) post(to int, run func(x *member)) {
	m := &message{to: to, run: run, late: w.chance(15), deletions: w.deletions}
	if w.chance(25) {
		m.notBefore = w.stats.steps + w.rng.IntN(200)
	}
	w.bag = append(w.bag, m)
}

// call runs a function on another member. Its reply is handled only if the caller has not restarted
// since.
func (w *world) call(from *member, to int, do func(x *member) (answer func())) {
	w.callBy(w.post, from, to, do)
}

// postTwice sends a message that arrives soon, and often again much later. This models a hint,
// which is redelivered until it is acknowledged.
func (w *world) postTwice(to int, run func(x *member)) {
	w.bag = append(w.bag, &message{to: to, run: run})
	if w.chance(30) {
		w.bag = append(w.bag, &message{to: to, run: run, late: true, deletions: w.deletions})
	}
}

// callSurely is like call, but loses no messages, because a purge would otherwise rarely finish.
// Each message takes at most the given number of steps.
func (w *world) callSurely(from *member, to, steps int, do func(x *member) (answer func())) {
	w.callBy(func(to int, run func(x *member)) {
		at := w.stats.steps + w.rng.IntN(steps+1)
		w.bag = append(w.bag, &message{to: to, run: run, sure: true, notBefore: at, deletions: w.deletions})
	}, from, to, do)
}

func (w *world) callBy(post func(int, func(x *member)), from *member, to int, do func(x *member) (answer func())) {
	boot := from.boot
	post(to, func(x *member) {
		if answer := do(x); answer != nil {
			post(from.id, func(*member) {
				if from.boot == boot {
					answer()
				}
			})
		}
	})
}

func (w *world) mayCome(m *message) bool {
	return w.flood || w.stats.steps >= m.notBefore && (!m.late || m.deletions < w.deletions)
}

// deliver delivers a message, and may leave it in the pool as a duplicate. It returns false if no
// message is due.
func (w *world) deliver() bool {
	may := 0
	for _, m := range w.bag {
		if w.mayCome(m) {
			may++
		}
	}

	if may == 0 {
		return false
	}

	n := 0
	skip := w.rng.IntN(may)
	for ; skip > 0 || !w.mayCome(w.bag[n]); n++ {
		if w.mayCome(w.bag[n]) {
			skip--
		}
	}

	m := w.bag[n]
	x, came := w.members[m.to], m.deletions < w.deletions
	if w.flood || !x.up || !w.chance(w.twice) {
		w.bag = slices.Delete(w.bag, n, n+1)
	} else {
		// The message is duplicated.
		m.late = m.late || w.chance(70)
		m.deletions = w.deletions
	}

	if !x.up || !w.flood && !m.sure && w.chance(4) {
		return true // The message is lost.
	}
	if came {
		w.stats.late++
	}

	m.run(x)
	return true
}

// record is one member's entry in the cluster map.
type record struct {
	version uint64
	settled bool
	epoch   uint64
}

// clusterMap determines ownership. The latest version of each record wins.
type clusterMap struct {
	order   int
	records [simMembers]record
}

func (m clusterMap) merge(o clusterMap) clusterMap {
	m.order = max(m.order, o.order)
	for i, r := range o.records {
		if r.version > m.records[i].version {
			m.records[i] = r
		}
	}
	return m
}

func (m clusterMap) epoch() (epoch uint64) {
	for _, r := range m.records {
		epoch = max(epoch, r.epoch)
	}
	return epoch
}

// place is a simplified ring.View in which all partitions have the same placement.
func (w *world) place(m clusterMap) (pl ring.Placement) {
	for at, i := range w.orders[m.order] {
		switch settled := m.records[i].settled; {
		case settled && len(pl.Owners) < simReplicas:
			pl.Owners = append(pl.Owners, simID(i))
		case settled:
			pl.Outgoing = append(pl.Outgoing, simID(i))
		case at < simReplicas:
			pl.Pending = append(pl.Pending, simID(i))
		}
	}

	b := binary.BigEndian.AppendUint64(nil, m.epoch())
	for _, list := range [][]ring.NodeID{pl.Owners, pl.Pending, pl.Outgoing} {
		b = append(b, byte(len(list)))
		for _, id := range list {
			b = append(b, id[0])
		}
	}

	pl.Hash = xxhash.Sum64(b)
	return pl
}
