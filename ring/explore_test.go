package ring

import (
	"math/bits"
	"slices"
	"testing"

	"starling/internal/skiptest"
)

// maxNodes bounds the nodes of an explorer.
const maxNodes = 5

// explorer enumerates all interleavings for one key during membership changes: when each node
// learns of each change, confirms, copies data and becomes in sync. One write goes to a majority of
// the owners in its coordinator's view, and one read starts after the write is acknowledged. That
// read stands for every purpose in readPurposes.
// Any message may be delayed, and any node may never respond.
type explorer struct {
	replicas, nodes int
	facts           []fact
	views           []outlook // by set of facts
	seen            map[scene]bool
	next            []scene

	// Each flag disables one of the rules in doc.go for partitions with fewer than N owners.
	outOfTurn, unheard, keepsToItself bool
	// settlesUnannounced lets a node become in sync without having announced its bootstrap.
	settlesUnannounced bool
	// mergesSingleRecords lets a node learn of a release without the rest of the map that had it.
	// The other facts always spread singly, because no rule depends on their order.
	mergesSingleRecords bool
}

// fact is a change of one node's record.
type fact struct {
	kind factKind
	node int
}

type factKind int

const (
	// A node publishes the first six kinds itself, and each of them implies the earlier ones.
	losesLog factKind = iota
	joins
	announces // if a case does not list this fact, the node announces as it joins
	withdraws // a case lists either this fact or the next for a node
	settles
	clears
	// Any node may publish these kinds. A removed node never responds again.
	drains
	isRemoved
)

// outlook is the placement that results from a set of facts, as sets of nodes.
type outlook struct {
	owners, pending, outgoing uint8
	turn                      uint8 // the pending nodes that may become owners next
	bootstrapping             uint8 // the pending nodes that have announced their bootstrap
	short                     bool
	stamp                     uint64

	// Bit s of these fields is set if the set of nodes s is a quorum for the purpose.
	writes, bootstraps, releases, reads, repairs uint32
}

func (o outlook) replicas() uint8 { return o.owners | o.pending | o.outgoing }

// announced returns the pending nodes that are not learners.
func (o outlook) announced() uint8 { return o.pending & o.bootstrapping }

func (o outlook) writers() uint8 { return o.owners | o.announced() | o.outgoing }

// readPurposes returns the quorums that must find every acknowledged write, unless they are in
// doubt.
func readPurposes(v *View) []Quorum {
	pl := v.Placement(0)
	return []Quorum{
		v.ReadQuorum(pl, Demand{Size: Majority}), v.ConsensusQuorum(pl), v.SettleQuorum(pl), v.BackupQuorum(pl),
	}
}

// setsThatMeet returns the sets of nodes that meet q, given the bit of each node.
func setsThatMeet(q Quorum, bit map[NodeID]uint8) (sets uint32) {
	for set := range uint8(1 << maxNodes) {
		if !q.InDoubt && q.IsMetBy(func(id NodeID) bool { return set&bit[id] != 0 }) {
			sets |= 1 << set
		}
	}
	return sets
}

// scene is one state of the world.
type scene struct {
	known          [maxNodes]uint8 // the facts that each node has learned
	knownAtRelease [maxNodes]uint8 // the facts that each node had learned when it cleared its bit
	ways           [maxNodes]way
	holders        uint8 // the nodes that have the write
	dead           uint8 // the nodes that have been removed
	write          operation
	read           operation
}

// way is a node's progress towards changing its in-sync bit under its current placement hash.
type way struct {
	confirmed uint8
	copied    bool // The node has copied the others' data, or listed the data that they lack.
	listed    bool // That list included the write.
}

type operation struct {
	begun, done bool
	view        uint8 // the facts that its coordinator knew
	answers     uint8 // the nodes that acknowledged the write, or whose read found nothing
}

func newExplorer(t *testing.T, replicas int, members []Member, settled uint8, facts ...fact) *explorer {
	e := &explorer{replicas: replicas, nodes: len(members), facts: facts, seen: map[scene]bool{}}
	for set := range uint8(1 << len(facts)) {
		e.views = append(e.views, e.outlook(t, members, settled, set))
	}
	return e
}

// outlook returns the placement that results from a set of facts.
func (e *explorer) outlook(t *testing.T, members []Member, settled, set uint8) outlook {
	var away, draining, behind, removed uint8
	var epoch uint64
	idle := settled // the nodes that are not bootstrapping
	for i, f := range e.facts {
		known, node := set>>i&1 != 0, uint8(1)<<f.node
		switch {
		case f.kind == joins && !known:
			away |= node
		case f.kind == announces && !known, f.kind == withdraws && known:
			idle |= node
		case f.kind == settles && known:
			settled, idle, behind = settled|node, idle|node, behind&^node
		case f.kind == losesLog && known:
			settled, idle, behind, epoch = settled&^node, idle&^node, behind|node, epoch+1
		case f.kind == isRemoved && known:
			away, removed, epoch = away|node, removed|node, epoch+1
		case f.kind == clears && known:
			settled &^= node
		case f.kind == drains && known:
			draining |= node
		}
	}

	var present []Member
	node := map[NodeID]uint8{}
	for i, m := range members {
		node[m.ID] = 1 << i
		m.Draining = draining&node[m.ID] != 0
		if away&node[m.ID] == 0 {
			present = append(present, m)
		}
	}

	v := NextView(nil, mustNew(t, Config{1, e.replicas}, present), epoch, func(id NodeID) MemberPartitions {
		bitmap := func(set uint8) []byte { return []byte{min(set&node[id], 1)} }
		return MemberPartitions{InSync: bitmap(settled), Bootstrapping: bitmap(^idle), Behind: bitmap(behind)}
	}).WithLostData(removed != 0)

	pl := v.Placement(0)
	o := outlook{bootstrapping: ^idle, short: v.IsUnderReplicated(0), stamp: pl.Hash}
	o.writes, o.bootstraps = setsThatMeet(pl.MajorityWrite(), node), setsThatMeet(v.BootstrapQuorum(pl), node)
	o.releases = setsThatMeet(v.ReleaseQuorum(pl), node)
	o.repairs = setsThatMeet(v.RepairQuorum(pl), node)
	for _, q := range readPurposes(v) {
		o.reads |= setsThatMeet(q, node)
	}

	for i, list := range [][]NodeID{pl.Owners, pl.Pending, pl.Outgoing} {
		for _, id := range list {
			*[]*uint8{&o.owners, &o.pending, &o.outgoing}[i] |= node[id]
			if v.CanMarkInSync(id, 0) {
				o.turn |= node[id]
			}
		}
	}

	return o
}

// misses searches for a state in which a quorum read misses the write.
func (e *explorer) misses() bool {
	e.add(scene{})
	for len(e.next) > 0 {
		s := e.next[len(e.next)-1]
		e.next = e.next[:len(e.next)-1]
		if s.read.begun && e.views[s.read.view].reads>>s.read.answers&1 != 0 {
			return true
		}

		for node := range e.nodes {
			if s.dead>>node&1 != 0 {
				continue
			}
			if s.write.done && !s.read.begun && e.repairMisses(&s, node) {
				return true
			}

			e.hear(s, node)
			e.change(s, node)
			e.coordinate(s, node)
			e.answer(s, node)
		}
	}

	return false
}

// repairMisses reports whether the other replicas could confirm the repair of a damaged replica,
// although they lack the write.
func (e *explorer) repairMisses(s *scene, damaged int) bool {
	o := e.of(s, damaged)

	var peers uint8
	for node := range e.nodes {
		if node != damaged && e.of(s, node).stamp == o.stamp {
			peers |= 1 << node
		}
	}

	return o.replicas()>>damaged&1 != 0 && o.repairs>>(peers&^s.holders&^s.dead)&1 != 0
}

func (e *explorer) add(s scene) {
	if !e.seen[s] {
		e.seen[s] = true
		e.next = append(e.next, s)
	}
}

func (e *explorer) of(s *scene, node int) outlook { return e.views[s.known[node]] }

// hear lets a node learn a new fact, or a fact that another node knows.
func (e *explorer) hear(s scene, node int) {
	var spread uint8
	for _, known := range s.known {
		spread |= known
	}

	for i, f := range e.facts {
		comesUp := f.kind >= drains || f.kind <= withdraws && f.node == node
		if s.known[node]>>i&1 == 0 && (comesUp || spread>>i&1 != 0) {
			e.add(e.learn(s, node, i))
		}
	}
}

// learn gives a node a fact, and the facts that the same record implies. A new placement hash
// resets the node's progress.
func (e *explorer) learn(s scene, node, at int) scene {
	before := e.of(&s, node).stamp
	news := e.facts[at]
	switch {
	case news.kind == isRemoved:
		s.dead |= 1 << news.node
	case news == fact{losesLog, node}:
		s.holders &^= 1 << node
	case news == fact{clears, node}:
		s.knownAtRelease[node] = s.known[node]
	case news.kind == clears && !e.mergesSingleRecords:
		s.known[node] |= s.knownAtRelease[news.node]
	}

	for i, f := range e.facts {
		if i == at || f.node == news.node && news.kind <= clears && f.kind < news.kind {
			s.known[node] |= 1 << i
		}
	}

	if e.of(&s, node).stamp != before {
		s.ways[node] = way{}
	}
	return s
}

// change advances a node one step towards setting or clearing its bit.
func (e *explorer) change(s scene, node int) {
	o := e.of(&s, node)
	me := uint8(1) << node
	kind := clears
	if o.pending&me != 0 && (e.outOfTurn || o.turn&me != 0) && (e.settlesUnannounced || o.bootstrapping&me != 0) {
		kind = settles
	} else if o.outgoing&me == 0 {
		return
	}

	for at, f := range e.facts {
		if f != (fact{kind, node}) || s.known[node]>>at&1 != 0 {
			continue
		}

		e.confirm(s, node, kind)
		switch my := s.ways[node]; {
		case !e.confirmed(o, my, kind, me):
		case !my.copied:
			e.add(e.copied(s, node, kind))
		default:
			mustPush := Config{Replicas: e.replicas}.MustPushBeforeRelease(bits.OnesCount8(my.confirmed))
			if my.listed && mustPush && !e.keepsToItself {
				s.holders |= my.confirmed // The owners have received the listed data.
			}
			e.add(e.learn(s, node, at))
		}
	}
}

// confirm lets one more node confirm that it has the same placement hash.
func (e *explorer) confirm(s scene, node int, kind factKind) {
	o := e.of(&s, node)
	for other := range e.nodes {
		asked := o.owners
		if kind == settles && o.short && !e.unheard {
			asked |= o.announced() &^ (1 << node)
		}
		if !s.ways[node].copied && asked&^s.dead>>other&1 != 0 && e.of(&s, other).stamp == o.stamp {
			more := s
			more.ways[node].confirmed |= 1 << other
			e.add(more)
		}
	}
}

func (e *explorer) confirmed(o outlook, my way, kind factKind, me uint8) bool {
	hasQuorum := o.bootstraps>>my.confirmed&1 != 0
	switch {
	case o.owners == 0:
		return false
	case kind == clears:
		return o.releases>>my.confirmed&1 != 0
	case o.short && !e.unheard:
		return hasQuorum && my.confirmed&o.announced() == o.announced()&^me
	default:
		return hasQuorum
	}
}

// copied makes a pending node copy from the nodes that confirmed, and an outgoing node list its
// data.
func (e *explorer) copied(s scene, node int, kind factKind) scene {
	my := &s.ways[node]
	my.copied = true
	switch {
	case kind == clears:
		my.listed = s.holders>>node&1 != 0
	case s.holders&my.confirmed != 0:
		s.holders |= 1 << node
	}

	return s
}

// coordinate starts the write on a node, or the read if the write has finished.
func (e *explorer) coordinate(s scene, node int) {
	switch {
	case !s.write.begun && e.of(&s, node).owners != 0:
		s.write = operation{begun: true, view: s.known[node]}
	case s.write.done && !s.read.begun:
		s.read = operation{begun: true, view: s.known[node]}
	default:
		return
	}
	e.add(s)
}

// answer makes a node acknowledge the write, or return an empty result to the read.
func (e *explorer) answer(s scene, node int) {
	me := uint8(1) << node
	if s.read.begun {
		o := e.views[s.read.view]
		if o.writers()&^s.holders&me != 0 && e.of(&s, node).stamp == o.stamp {
			s.read.answers |= me
			e.add(s)
		}
		return
	}

	o := e.views[s.write.view]
	if !s.write.begun || s.write.done || o.writers()&me == 0 || e.of(&s, node).stamp != o.stamp {
		return
	}

	s.holders |= me
	s.write.answers |= me
	if o.writes>>s.write.answers&1 != 0 {
		s.write = operation{begun: true, done: true} // The write's details no longer matter.
	}
	e.add(s)
}

// However few the owners are, no quorum of any purpose misses a write during membership changes or
// after the loss of one replica. A read does miss one if any rule for partitions with few owners is
// disabled.
func TestMajoritiesOverlap(t *testing.T) {
	whole := func(*explorer) {}
	for _, c := range []struct {
		what            string
		replicas, nodes int
		settled         uint8
		facts           []fact
		without         func(*explorer)
		misses          bool
	}{
		{
			"from 3 nodes to 1 at once", 3, 3, 0b111,
			[]fact{{drains, 1}, {drains, 2}, {clears, 1}, {clears, 2}}, whole, false,
		},
		{
			"from 1 node to 3 at once", 3, 3, 0b001,
			[]fact{{joins, 1}, {joins, 2}, {settles, 1}, {settles, 2}}, whole, false,
		},
		{
			"one of 2 leaves, another joins", 3, 3, 0b011,
			[]fact{{joins, 2}, {settles, 2}, {drains, 1}, {clears, 1}}, whole, false,
		},
		{"2 of 4 leave", 4, 4, 0b1111, []fact{{drains, 1}, {drains, 2}, {clears, 1}, {clears, 2}}, whole, false},
		{
			"4 settled, 3 leave one by one", 3, 4, 0b1111,
			[]fact{{drains, 1}, {drains, 2}, {clears, 1}, {clears, 2}, {clears, 3}}, whole, false,
		},
		{
			"from 2 nodes to 4 at once", 4, 4, 0b0011,
			[]fact{{joins, 2}, {joins, 3}, {settles, 2}, {settles, 3}}, whole, false,
		},
		{"one of 3 loses its log and recovers", 3, 3, 0b111, []fact{{losesLog, 2}, {settles, 2}}, whole, false},
		{
			"one of 3 loses its log while another leaves", 3, 3, 0b111,
			[]fact{{losesLog, 2}, {settles, 2}, {drains, 1}, {clears, 1}}, whole, false,
		},
		{
			"one of 3 is removed while another leaves", 3, 3, 0b111,
			[]fact{{isRemoved, 2}, {drains, 1}, {clears, 1}}, whole, false,
		},
		{
			"one of 3 is removed while another joins", 3, 4, 0b0111,
			[]fact{{isRemoved, 2}, {joins, 3}, {settles, 3}}, whole, false,
		},

		{"the leavers keep what they have", 3, 3, 0b111, []fact{{drains, 1}, {drains, 2}, {clears, 1}, {clears, 2}},
			func(e *explorer) { e.keepsToItself = true }, true},
		{"two settle at once", 3, 3, 0b001, []fact{{joins, 1}, {joins, 2}, {settles, 1}, {settles, 2}},
			func(e *explorer) { e.outOfTurn = true }, true},
		{
			"two settle without knowing of each other",
			3,
			3,
			0b001,
			[]fact{{joins, 1}, {joins, 2}, {settles, 1}, {settles, 2}},
			func(e *explorer) { e.unheard = true },
			true,
		},
	} {
		e := newExplorer(t, c.replicas, equals(1, c.nodes), c.settled, c.facts...)
		c.without(e)
		if got := e.misses(); got != c.misses {
			t.Errorf("%s: a read misses a write: %v, want %v", c.what, got, c.misses)
		}
		if !c.misses && len(e.seen) < 300 {
			t.Errorf("%s: explored %d scenes only", c.what, len(e.seen))
		}
	}
}

// TestOverlappingJoins explores two joins in which the second node displaces the first from the
// targets while the first is bootstrapping. The first node still becomes an owner if it finishes,
// so it must receive every write until then.
func TestOverlappingJoins(t *testing.T) {
	skiptest.Slow(t)

	// In the order of preference, the nodes are: the second to join, two owners, the first to join,
	// the third owner.
	const second, first, owners = 0, 3, 0b10110

	members := inOrderOfPreference(t, 5)
	facts := []fact{{joins, first}, {announces, first}, {settles, first}, {joins, second}}
	if e := newExplorer(t, 3, members, owners, facts...); e.misses() {
		t.Error("a read misses a write")
	}

	e := newExplorer(t, 3, members, owners, facts...)
	e.settlesUnannounced = true
	if !e.misses() {
		t.Error("no read misses a write although a node may settle without an announcement")
	}
}

// inOrderOfPreference returns n members in the order of their preference list.
func inOrderOfPreference(t *testing.T, n int) []Member {
	members := equals(1, n)
	for i, id := range slices.Collect(mustNew(t, Config{1, 3}, equals(1, n)).Order(0)) {
		members[i].ID = id
	}
	return members
}

// No quorum misses a write although learners do not vote, two owners need no third vote, and a
// release may omit one owner. A read does miss a write if one of those rules is relaxed further.
// The nodes of each case are numbered in order of preference.
func TestHandoversKeepQuorumsOverlapping(t *testing.T) {
	skiptest.Slow(t)

	// jointQuorum lets nodes 1 and 2 acknowledge alone. They are a majority both of the old and of
	// the new owners.
	jointQuorum := func(e *explorer) {
		for i := range e.views {
			e.views[i].writes |= 1 << 0b0110
		}
	}

	// waiverWithoutOwners lets an owner and a pending node acknowledge without the second owner.
	waiverWithoutOwners := func(e *explorer) {
		for i := range e.views {
			e.views[i].writes |= 1 << 0b0101
		}
	}

	for name, c := range map[string]struct {
		replicas, nodes int
		settled         uint8
		facts           []fact
		// mistake, unless it is nil, must make a read miss the write.
		mistake func(*explorer)
	}{
		"an owner leaves during a join": {
			3, 4, 0b1110, []fact{{announces, 0}, {settles, 0}, {clears, 3}, {drains, 2}}, jointQuorum,
		},
		"an owner is removed during a join": {
			3, 4, 0b1110, []fact{{announces, 0}, {settles, 0}, {clears, 3}, {isRemoved, 2}},
			func(e *explorer) { e.mergesSingleRecords = true },
		},
		"one learner withdraws while another finishes": {
			3, 5, 0b11100, []fact{{announces, 0}, {withdraws, 0}, {announces, 1}, {settles, 1}}, nil,
		},
		"an owner is replaced": {
			3, 4, 0b0111, []fact{{isRemoved, 2}, {announces, 3}, {settles, 3}}, nil,
		},
		"a third node withdraws": {
			3, 3, 0b011, []fact{{announces, 2}, {withdraws, 2}, {drains, 2}}, waiverWithoutOwners,
		},
		"a third node finishes while an owner leaves": {
			3, 3, 0b011, []fact{{announces, 2}, {settles, 2}, {drains, 1}, {clears, 1}}, nil,
		},
		"two learners join one owner": {
			3, 3, 0b100, []fact{{announces, 0}, {settles, 0}, {announces, 1}, {settles, 1}},
			func(e *explorer) { e.unheard = true },
		},
		"two learners join two of four owners": {
			4, 4, 0b1100, []fact{{announces, 0}, {settles, 0}, {announces, 1}, {settles, 1}}, nil,
		},
		"a fifth owner joins": {5, 5, 0b01111, []fact{{announces, 4}, {settles, 4}}, nil},
		"an owner relearns after a lost log while another leaves": {
			3, 3, 0b111, []fact{{losesLog, 2}, {announces, 2}, {settles, 2}, {drains, 1}, {clears, 1}}, nil,
		},
		"two nodes release without each other, and an owner is removed": {
			3, 4, 0b1111, []fact{{drains, 2}, {clears, 2}, {clears, 3}, {isRemoved, 1}},
			func(e *explorer) { e.keepsToItself = true },
		},
	} {
		t.Run(name, func(t *testing.T) {
			members := inOrderOfPreference(t, c.nodes)
			if e := newExplorer(t, c.replicas, members, c.settled, c.facts...); e.misses() {
				t.Error("a read misses a write")
			}
			if c.mistake == nil {
				return
			}

			e := newExplorer(t, c.replicas, members, c.settled, c.facts...)
			c.mistake(e)
			if !e.misses() {
				t.Error("no read misses a write despite the mistake")
			}
		})
	}
}
