package datatype

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"starling/store/object"
)

// heard pairs an object with the operations in its causal history, each of which it must count
// once.
type heard struct {
	object object.Object
	ops    map[int]bool
}

func (h heard) plus(o heard) heard {
	ops := maps.Clone(h.ops)
	if ops == nil {
		ops = make(map[int]bool)
	}
	maps.Copy(ops, o.ops)
	return heard{object.Merge(h.object, o.object), ops}
}

// A countNode is an owner of the counter. Its object and records survive a restart, but its
// attempts do not.
type countNode struct {
	*replica
	id      [16]byte
	held    heard
	records map[int]Record
	life    uint64
	last    uint64
	tries   map[int]*countTry
	away    bool
}

// A countTry is one node's attempt to claim and apply an operation.
type countTry struct {
	op      int
	claim   Claim
	answers []ClaimReply
	closed  map[int][2]int // for each operation, the number of AppliedOnce and of Finished replies
	counted *heard
	begunMS int64
	yielded bool
}

// countRun is one schedule of increments.
type countRun struct {
	*cluster
	nodes    []*countNode
	need     int
	messages []heard // objects in transit or in hints, which may arrive at any time
	deltas   []int64
	firstMS  []int64 // when each operation was tried first
	counted  map[int]bool
	tags     map[Tag]int
	stats    countStats
}

// countStats counts the events that the schedules must produce for the test to be meaningful.
type countStats struct{ twice, sole, compacted, retries, doubtful, yielded int }

func newCountRun(seed uint64) *countRun {
	r := &countRun{cluster: newCluster(seed), counted: map[int]bool{}, tags: map[Tag]int{}}
	for i := range 3 + r.rand.IntN(3) {
		n := &countNode{replica: &replica{actor: r.newActor()}, id: [16]byte{byte(i + 1)}, records: map[int]Record{}}
		r.start(n)
		r.nodes = append(r.nodes, n)
	}

	r.need = len(r.nodes)/2 + 1
	return r
}

// start simulates a start or restart of n, which aborts its attempts.
func (r *countRun) start(n *countNode) {
	n.life = r.rand.Uint64()
	n.tries = map[int]*countTry{}
	n.away = false
}

func (r *countRun) step() error {
	r.nowMS += r.rand.Int64N(ApplyWithinMS / 200)
	if r.rand.IntN(400) == 0 {
		r.nowMS += r.rand.Int64N(3 * DedupWindowMS) // Let the deduplication window pass.
	}

	n := r.nodes[r.rand.IntN(len(r.nodes))]
	switch i := r.rand.IntN(40); {
	case i == 0:
		n.away = r.rand.IntN(3) == 0 // The node is paused, partitioned or down.
	case i == 1:
		n.away = false
	case i == 2:
		r.start(n)
		if r.rand.IntN(2) == 0 {
			// After a crash, the node keeps its data but uses a new actor.
			n.actor = r.newActor()
			n.seq = 0
		}
	case i == 3:
		r.prune(n)
	case i < 7:
		r.messages = append(r.messages, n.held)
		if i := r.rand.IntN(len(r.messages)); len(r.messages) > 8 {
			r.messages = slices.Delete(r.messages, i, i+1)
		}
	case i < 10:
		if len(r.messages) > 0 && !n.away {
			n.held = n.held.plus(r.messages[r.rand.IntN(len(r.messages))])
		}
	case i < 13:
		r.try(n)
	default:
		for _, op := range slices.Sorted(maps.Keys(n.tries)) {
			if r.rand.IntN(3) > 0 {
				if err := r.goOn(n, n.tries[op]); err != nil {
					return err
				}
			}
		}
	}

	return r.check(n.held)
}

// try starts an attempt at n, either for a new operation or as a retry of a recent operation.
func (r *countRun) try(n *countNode) {
	op := len(r.deltas) - 1 - r.rand.IntN(4)
	if op < 0 || r.nowMS-r.firstMS[op] >= DedupWindowMS || r.rand.IntN(2) == 0 {
		op = len(r.deltas)
		r.deltas = append(r.deltas, r.rand.Int64N(21)-10)
		r.firstMS = append(r.firstMS, r.nowMS)
		r.tags[TagOf(opOf(op))] = op
	} else {
		r.stats.retries++
	}

	if n.tries[op] == nil {
		n.last++
		n.tries[op] = &countTry{
			op:      op,
			begunMS: r.nowMS,
			closed:  map[int][2]int{},
			claim:   Claim{By: Claimant{n.id, n.life, n.last}},
		}
	}
}

// goOn advances the attempt y by one step. Either another owner replies, or n acts on the replies
// so far.
func (r *countRun) goOn(n *countNode, y *countTry) error {
	if r.nowMS-y.begunMS > ApplyWithinMS {
		delete(n.tries, y.op) // The attempt has missed its deadline.
		return nil
	}
	if len(y.answers) == 0 {
		// Like the coordinator, n starts each round with its own reply. The other owners cannot
		// tell whether an earlier attempt by n has applied the operation.
		r.answer(n, n, y)
		return nil
	}

	m := r.nodes[r.rand.IntN(len(r.nodes))]
	if y.counted == nil && len(y.answers) < r.need && r.rand.IntN(20) > 0 || r.rand.IntN(4) == 0 {
		cut := m != n && (m.away || n.away)
		if !cut && !slices.ContainsFunc(y.answers, func(a ClaimReply) bool { return a.From == m.id }) {
			r.answer(m, n, y)
		}
		return nil
	}

	if y.counted != nil {
		delete(n.tries, y.op)
		r.write(n, ClaimOutcome{Counted: &y.counted.object}, y.op, *y.counted)
		return r.check(n.held)
	}

	away := func(id [16]byte) bool {
		return r.nodes[id[0]-1].away
	}

	next, step := y.claim.Next(y.answers, r.need, away)
	if step == Proceed && !y.yielded {
		delete(n.tries, y.op)
		return r.count(n, y)
	}

	if y.yielded {
		r.stats.yielded++
		n.last++
		next.By.Attempt, y.yielded = n.last, false
	}

	y.claim = next
	y.answers = nil
	y.closed = map[int][2]int{}
	return nil
}

// answer processes the claim of n's attempt y at the owner m. The reply may be lost.
func (r *countRun) answer(m, n *countNode, y *countTry) {
	idle := Claimant{m.id, m.life, m.last}
	if other := m.tries[y.op]; other != nil && other != y {
		if y.claim.By.Before(idle) {
			other.yielded = true
		} else {
			idle = Claimant{Generation: m.life}
		}
	}

	rec := m.records[y.op]
	_, known := OperationLookup(m.held.object, r.nowMS)(TagOf(opOf(y.op)))
	known = known || rec.ClosedMS != 0
	var others []Claimant
	if !known {
		m.records[y.op], others = rec.Claim(y.claim, r.nowMS)
	}

	closed := maps.Clone(y.closed)
	here := TrackedOperations(m.held.object, MaxRecent, r.nowMS)
	for _, tag := range TrackedOperations(n.held.object, MaxRecent, r.nowMS) {
		if op := r.tags[tag]; op != y.op && slices.Contains(here, tag) {
			next, c := m.records[op].Close(r.nowMS)
			m.records[op] = next
			votes := closed[op]
			if c != Contested {
				votes[c-AppliedOnce]++
			}
			closed[op] = votes
		}
	}

	if r.rand.IntN(8) == 0 {
		return // The reply is lost.
	}
	if known {
		held := m.held
		y.counted = &held
	}

	y.answers = append(y.answers, ClaimReply{m.id, others, idle})
	y.closed = closed
}

// count applies the operation that n has claimed, and compacts the operations that a quorum has
// closed.
func (r *countRun) count(n *countNode, y *countTry) error {
	run := ClaimOutcome{InDoubt: len(y.claim.InDoubt) > 0}
	merged := heard{}
	for op, votes := range y.closed {
		switch tag := TagOf(opOf(op)); {
		case votes[0] >= r.need:
			run.AppliedOnce = append(run.AppliedOnce, tag)
			r.stats.sole++
		case votes[0]+votes[1] >= r.need:
			run.Finished = append(run.Finished, tag)
		}
	}

	if run.InDoubt {
		r.stats.doubtful++
	}

	if len(run.Finished) > 0 && !slices.ContainsFunc(r.nodes, func(n *countNode) bool { return n.away }) {
		for _, m := range r.nodes {
			run.Replicas = append(run.Replicas, m.held.object)
			merged = merged.plus(m.held)
		}
		if run.compact(n.held.object, r.nowMS).Equal(n.held.object) {
			merged = heard{}
		} else {
			r.stats.compacted++
		}
	}

	r.counted[y.op] = true
	r.write(n, run, y.op, merged.plus(heard{ops: map[int]bool{y.op: true}}))
	return r.check(n.held)
}

// write applies an operation at n, and adds merged.ops to the operations that n is expected to
// count.
func (r *countRun) write(n *countNode, run ClaimOutcome, op int, merged heard) {
	n.replica.object = n.held.object
	c, s, err := run.Add(n.held.object, n.mint(), opOf(op), r.deltas[op], r.nowMS)
	if err == nil {
		err = n.update(c, s)
	}
	must(err)
	n.held = heard{n.replica.object, n.held.plus(merged).ops}
}

// prune deletes the stale records of n.
func (r *countRun) prune(n *countNode) {
	maps.DeleteFunc(n.records, func(op int, rec Record) bool {
		_, remembered := OperationLookup(n.held.object, r.nowMS)(TagOf(opOf(op)))
		return rec.IsStale(r.nowMS, remembered)
	})
}

// check verifies that the count of h.object is the sum of the operations in h.ops.
func (r *countRun) check(h heard) error {
	want := int64(0)
	for i := range h.ops {
		want += r.deltas[i]
	}

	got, ok := Count(h.object, r.nowMS)
	if got != want || ok != (len(h.ops) > 0) {
		return fmt.Errorf("count is %d, %v, want %d", got, ok, want)
	}

	t, _, _, _ := tallyOf(h.object, r.nowMS)
	runs := map[Tag]int{}
	for i := range t {
		for _, inc := range t[i].recent {
			runs[inc.op]++
			if runs[inc.op] == 2 {
				r.stats.twice++
			}
		}
	}

	return nil
}

// converge merges the objects of all nodes in two random orders, and checks both results.
func (r *countRun) converge() error {
	for range 2 {
		var all heard
		for _, i := range r.rand.Perm(len(r.nodes)) {
			all = all.plus(r.nodes[i].held)
		}

		if len(all.ops) != len(r.counted) {
			return fmt.Errorf("%d operations were heard of, %d were counted", len(all.ops), len(r.counted))
		}
		if err := r.check(all); err != nil {
			return fmt.Errorf("in the end: %w", err)
		}
	}

	return nil
}

// Every replica, and every merge of replicas and messages, must count each operation in its history
// exactly once. The schedules include concurrent retries at any node, lost replies, delayed and
// duplicated messages, restarts, long outages of nodes that hold unreplicated increments, and
// compaction.
func TestCounterCountsEachOperationOnce(t *testing.T) {
	var all countStats
	lopsided := func() bool {
		return all.twice < 20 || all.sole < 100 || all.compacted < 20 ||
			all.retries < 100 || all.doubtful < 20 || all.yielded < 20
	}

	check := func(seed uint64) error {
		r := newCountRun(seed)
		for range 1500 {
			if err := r.step(); err != nil {
				return err
			}
			if r.rand.IntN(8) == 0 && len(r.messages) > 0 { // A read merges two replicas and a message.
				a, b := r.nodes[r.rand.IntN(len(r.nodes))], r.nodes[r.rand.IntN(len(r.nodes))]
				if err := r.check(a.held.plus(b.held).plus(r.messages[r.rand.IntN(len(r.messages))])); err != nil {
					return fmt.Errorf("a read: %w", err)
				}
			}
		}

		all.twice += r.stats.twice
		all.sole += r.stats.sole
		all.compacted += r.stats.compacted
		all.retries += r.stats.retries
		all.doubtful += r.stats.doubtful
		all.yielded += r.stats.yielded
		return r.converge()
	}

	forSeeds(t, *runsFlag, check)
	for range 9 { // Some events occur in only a few schedules, so run more schedules if necessary.
		if *runsFlag >= 60 && lopsided() {
			forSeeds(t, *runsFlag, check)
		}
	}

	t.Logf("%+v", all)
	if *runsFlag >= 60 && lopsided() {
		t.Errorf("the schedules are lopsided: %+v", all)
	}
}
