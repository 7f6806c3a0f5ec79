package datatype

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// MaxRecent is how many operations a counter remembers by their IDs.
const MaxRecent = 8192

// counter is the type of mode [Counter].
type counter struct{ Base }

func (counter) Check([]byte) error {
	return fmt.Errorf("%w: a counter takes increments, and deletes that reset it", ErrUnfit)
}

func (c counter) Plan(m Mutation) (Plan, error) {
	switch m.Op.(type) {
	case *Add:
		// Only an owner can count an increment, and only an ID makes a retry safe.
		return Plan{Claim: !m.ID.IsZero(), Repeatable: !m.ID.IsZero(), UsesClock: true}, nil
	case *Put:
		return Plan{}, c.Check(nil)
	}
	return c.Base.Plan(m)
}

// Apply does not limit the size of a counter, which is bounded by [MaxRecent].
func (c counter) Apply(m Mutation, at Target) (u Update, err error) {
	add, ok := m.Op.(*Add)
	if !ok {
		return c.Base.Apply(m, at)
	}
	u.Supersedes, u.Sibling, err = at.Claim.Add(at.Object, at.Dot, m.ID, add.Delta, at.NowMS)
	u.Sibling.ExpiresMS = add.ExpiresMS
	return u, err
}

// Read returns the count in decimal digits. The count is exact even if it exceeds 64 bits.
func (counter) Read(o object.Object, nowMS int64) View {
	t, newest, others, ok := tallyOf(o, nowMS)
	others = distinct(others)
	if !ok {
		return View{Live: others}
	}
	newest.Value = t.count().append(nil)
	return View{Live: append([]object.Sibling{newest}, others...)}
}

// Restore brings the counter to its saved count. The difference is
// added as the share of a new actor: the saved shares would lose to their own later states
// in any concurrent increment.
func (c counter) Restore(r Restoration) []object.Sibling {
	if len(r.Live) == 0 {
		return c.Base.Restore(r)
	}
	theirs, newest, others, ok := tallyOf(r.Saved, r.NowMS)
	if !ok {
		return others
	}
	t, _, _, _ := tallyOf(r.Stored, r.NowMS)
	want, wantFits := theirs.count().int64()
	have, haveFits := t.count().int64()
	delta, deltaFits := addInt64(want, -have)
	if wantFits && haveFits && deltaFits && have != math.MinInt64 {
		t = mergeTallies(t, tally{{actor: r.Actor, lane: 1, since: 1, seq: 1, direct: delta}})
	} else {
		t = theirs // no single share holds the difference
	}
	newest.Value = t.append(nil)
	return append(others, newest)
}

// Count is the value of a counter at nowMS, Unix milliseconds. ok is false if
// there is none, or if it has left the 64-bit integers.
func Count(o object.Object, nowMS int64) (n int64, ok bool) {
	t, _, _, found := tallyOf(o, nowMS)
	n, ok = t.count().int64()
	return n, ok && found
}

// Add is what an increment by delta becomes at a replica that holds o: the
// context to update o with, and the sibling to store. op is counted once among
// all that o knows: if it was counted already, the sibling adds nothing. The zero op
// counts each time, and is not remembered. The sibling bears dot, op and nowMS,
// Unix milliseconds; it lives for ever unless the caller sets an expiry.
//
// The errors are [ErrBusy], if there is no room for another operation, and
// [ErrRange].
func (r *Run) Add(o object.Object, dot version.Dot, op object.OpID, delta int64, nowMS int64) (version.Vector, object.Sibling, error) {
	o = r.forget(o, nowMS)
	t, _, others, ok := tallyOf(o, nowMS)
	inc := increment{op: TagOf(op), delta: delta, atMS: nowMS}
	if r.Counted != nil {
		inc = increment{} // a counter that was reset since is zero
	}
	if !ok || inc != (increment{}) && (op.IsZero() || !t.knows(inc.op)) {
		var err error
		if t, err = t.plus(dot, inc, r.Doubtful); err != nil {
			return nil, object.Sibling{}, err
		}
	}
	var kept []version.Dot
	for i := range others {
		kept = append(kept, others[i].Dot)
	}
	s := object.Sibling{Dot: dot, Op: op, ModifiedMS: nowMS, ContentType: jsonType, Value: t.append(make([]byte, 0, t.size()))}
	return superseding(o, nil, kept), s, nil
}

// plus is t with an increment by the actor of a new dot.
func (t tally) plus(dot version.Dot, inc increment, doubtful bool) (tally, error) {
	own, others := t.own(dot, doubtful)
	own.seq = dot.Seq
	switch direct, ok := addInt64(own.direct, inc.delta); {
	case inc.op != 0:
		if n := t.remembered(); n >= MaxRecent {
			return nil, fmt.Errorf("%w: %d, at most %d", ErrBusy, n, MaxRecent)
		}
		own.recent = append(own.recent[:len(own.recent):len(own.recent)], inc)
	case !ok:
		return nil, fmt.Errorf("%w: %d and %d more at one replica", ErrRange, own.direct, inc.delta)
	default:
		own.direct = direct
	}
	next := mergeTallies(others, tally{own})
	if _, ok := next.count().int64(); !ok {
		return nil, fmt.Errorf("%w: it would be %s", ErrRange, next.count().append(nil))
	}
	return next, nil
}

// addInt64 is a + b, if 64 bits hold it.
func addInt64(a, b int64) (int64, bool) {
	if b > 0 && a > math.MaxInt64-b || b < 0 && a < math.MinInt64-b {
		return 0, false
	}
	return a + b, true
}

// tally is the state of a counter: what each actor has added to it, sorted by
// actor and lane, each once. It is never changed once it was made.
type tally []share

// share is what one actor has added in one of its lanes.
//
// Its operations form one list, which only the actor itself makes longer; first
// of them are forgotten by now, by whomever, and recent are the rest. What is
// forgotten is always a beginning of the list, and folded is a function of first
// alone (see the package's documentation). So of two copies of a share the
// greater seq tells direct and the list's end, and the greater first tells
// folded and its beginning.
type share struct {
	actor version.Actor
	// lane tells the lists of an actor apart. One that holds an operation which
	// cannot be forgotten is left alone after a while, or all that came behind it
	// would have to stay too. The first is for operations in doubt.
	lane uint64
	// since and seq are the sequences of the first and the last dot under which
	// the actor added anything. An actor whose share was reset begins anew, with a
	// greater since.
	since, seq uint64
	direct     int64 // the sum of what was added without an operation
	folded     int64 // the sum of what counts of the first operations
	first      uint64
	recent     []increment
}

// Tag is what a counter and its owners remember of an operation's ID, which is
// drawn at random or is a digest: both halves in one. That two of a million
// operations of a counter have one tag, so that one of them is not counted, happens
// once in 10^7 such counters.
type Tag uint64

// TagOf is not zero for an ID that is not.
func TagOf(op object.OpID) Tag {
	if op.IsZero() {
		return 0
	}
	return Tag(max(1, binary.BigEndian.Uint64(op[:8])^binary.BigEndian.Uint64(op[8:])))
}

// increment is one operation of a share.
type increment struct {
	op    Tag // 0: none
	delta int64
	atMS  int64 // when it was added, by the clock of who added it
}

func byActor(a, b share) int {
	return cmp.Or(cmp.Compare(a.actor, b.actor), cmp.Compare(a.lane, b.lane))
}

// mergeTallies is all that a or b holds.
func mergeTallies(a, b tally) tally { return merge(a, b, byActor, mergeShares) }

func mergeShares(a, b share) share {
	if a.since != b.since {
		if a.since < b.since {
			a = b
		}
		return a
	}
	if a.seq < b.seq {
		a, b = b, a
	}
	if b.first > a.first {
		gone := min(b.first-a.first, uint64(len(a.recent)))
		a.recent, a.first, a.folded = a.recent[gone:], b.first, b.folded
	}
	return a
}

// tallyOf merges the counters among the siblings of an object that count at nowMS
// ([partsOf]), and lists the other living siblings. newest is the newest of the
// counters; ok is false if there is none.
func tallyOf(o object.Object, nowMS int64) (t tally, newest object.Sibling, others []object.Sibling, ok bool) {
	parts, others := partsOf(o, nowMS, decodeTally)
	for i, p := range parts {
		if i == 0 {
			t, newest = p.parsed, p.Sibling
			continue
		}
		t, newest = mergeTallies(t, p.parsed), newer(newest, p.Sibling)
	}
	return t, newest, others, len(parts) > 0
}

// knows reports whether an operation is among those that t remembers.
func (t tally) knows(op Tag) bool {
	for i := range t {
		if slices.ContainsFunc(t[i].recent, func(inc increment) bool { return inc.op == op }) {
			return true
		}
	}
	return false
}

// remembered is how many operations t remembers, each as often as it was added.
func (t tally) remembered() int {
	n := 0
	for i := range t {
		n += len(t[i].recent)
	}
	return n
}

// count is the value of the counter. An operation that several actors added
// counts once, with the delta of the smallest of them.
func (t tally) count() sum {
	var n sum
	var seen map[Tag]bool
	if len(t) > 1 {
		seen = make(map[Tag]bool, t.remembered())
	}
	for i := range t {
		n = n.plus(t[i].direct).plus(t[i].folded)
		for _, inc := range t[i].recent {
			if !seen[inc.op] {
				n = n.plus(inc.delta)
			}
			if seen != nil {
				seen[inc.op] = true
			}
		}
	}
	return n
}

// laneLength is how many operations a lane may remember before the next one is
// begun.
const laneLength = 128

// own is the share of an actor that the next increment goes to, and t without it;
// one that begins at the dot if there is none.
func (t tally) own(dot version.Dot, doubtful bool) (share, tally) {
	s := share{actor: dot.Actor, since: dot.Seq}
	if !doubtful {
		s.lane = 1
	}
	for {
		i, ok := slices.BinarySearchFunc(t, s, byActor)
		switch {
		case !ok:
			return s, t
		case doubtful || len(t[i].recent) < laneLength:
			return t[i], slices.Delete(slices.Clone(t), i, i+1)
		}
		s.lane++
	}
}

const (
	// RunForMS is how long a runner has, from when it began to claim an operation,
	// to count it.
	RunForMS = 15_000
	// KnownForMS is how long at least an operation is known once it was counted.
	KnownForMS = 30 * 60_000
	// CompactAt is how many operations a counter must be able to forget to make it worth
	// reading the copies of all members.
	CompactAt = 16
)

// Run says how an owner counts an operation that it has claimed, and what the
// counter may forget along with it. The zero Run is for increments without an ID.
type Run struct {
	// Counted is a copy that counts the operation already, if there is one.
	Counted *object.Object
	// Doubtful: another runner may have counted it.
	Doubtful bool
	// Sole are operations that one runner has counted, and no other has or will.
	Sole []Tag
	// Quiet are operations that several may have counted, and none will any more.
	Quiet []Tag
	// Copies are those of all members, if Quiet is to be forgotten. Each was read from
	// that member alone, hints included, after Quiet was known, and those of the owners
	// after the others, because what the others hold goes there.
	Copies []object.Object
}

// Remembers returns a function that reports whether a counter remembers an operation.
// The counter is decoded once, which costs far more than a question.
func Remembers(o object.Object, nowMS int64) func(Tag) bool {
	t, _, _, _ := tallyOf(o, nowMS)
	return t.knows
}

// Remembered lists operations that a counter remembers, each once, most of them at
// most. Those that stand first in their lists, and can be forgotten first, come first.
func Remembered(o object.Object, most int, nowMS int64) (ops []Tag) {
	t, _, _, _ := tallyOf(o, nowMS)
	for at, more := 0, true; more && len(ops) < most; at++ {
		more = false
		for i := range t {
			if at >= len(t[i].recent) || len(ops) == most {
				continue
			}
			more = true
			if op := t[i].recent[at].op; !slices.Contains(ops, op) {
				ops = append(ops, op)
			}
		}
	}
	return ops
}

// forget is o with a counter that remembers less.
func (r *Run) forget(o object.Object, nowMS int64) object.Object {
	if r.Counted != nil {
		o = object.Merge(o, *r.Counted)
	}
	if len(r.Copies) > 0 {
		o = r.compact(o, nowMS)
	}
	t, newest, _, _ := tallyOf(o, nowMS)
	t, changed := t.forget(r.sole)
	if !changed {
		return o
	}
	return withTally(o, newest, t)
}

func (r *Run) sole(op Tag, runs int) bool { return runs == 1 && slices.Contains(r.Sole, op) }

// compact is o merged with the copies of all members, where the counter has
// forgotten the quiet operations, and the sole ones before and behind them; the count
// is that of the merge. It is for an increment in the same step alone, and is never
// stored itself. If nothing can be forgotten it is o. The package's documentation has
// the proof.
func (r *Run) compact(o object.Object, nowMS int64) object.Object {
	held, _, _, _ := tallyOf(o, nowMS)
	tallies := []tally{held}
	merged := o
	for _, c := range r.Copies {
		t, _, _, _ := tallyOf(c, nowMS)
		tallies = append(tallies, t)
		merged = object.Merge(merged, c)
	}
	t, newest, _, _ := tallyOf(merged, nowMS)
	if slices.ContainsFunc(tallies, t.reset) {
		return o
	}
	t, changed := t.forget(func(op Tag, runs int) bool { return r.sole(op, runs) || slices.Contains(r.Quiet, op) })
	if !changed {
		return o
	}
	return withTally(merged, newest, t)
}

// withTally is o where the newest of its counters, which all that the others know
// is in too, is t.
func withTally(o object.Object, newest object.Sibling, t tally) object.Object {
	o.Siblings = slices.Clone(o.Siblings)
	at := slices.IndexFunc(o.Siblings, func(s object.Sibling) bool { return s.Dot == newest.Dot })
	o.Siblings[at].Value = t.append(nil)
	return o
}

// reset reports whether old holds shares that t has not, or that have begun anew.
func (t tally) reset(old tally) bool {
	return slices.ContainsFunc(old, func(s share) bool {
		i, ok := slices.BinarySearchFunc(t, s, byActor)
		return !ok || t[i].since != s.since
	})
}

// place is where an operation stands: in which share, and where in its list.
type place struct{ share, at int }

// forget is t without those operations at the beginnings of its lists that may
// go, each either in all lists or in none. may is told how many lists an operation
// stands in. ok is false if there are none, or if a sum would leave the 64-bit
// integers.
func (t tally) forget(may func(op Tag, runs int) bool) (next tally, ok bool) {
	places := make(map[Tag][]place)
	for i := range t {
		for j, inc := range t[i].recent {
			places[inc.op] = append(places[inc.op], place{i, j})
		}
	}
	ends := make([]int, len(t)) // how many of each list go
	for i := range t {
		for ends[i] < len(t[i].recent) && may(t[i].recent[ends[i]].op, len(places[t[i].recent[ends[i]].op])) {
			ends[i]++
		}
	}
	for t.shorten(ends, places) {
	}
	next = slices.Clone(t)
	for i := range next {
		s := &next[i]
		for _, inc := range s.recent[:ends[i]] {
			if places[inc.op][0].share != i {
				continue // it counts with the smaller actor
			}
			var fits bool
			if s.folded, fits = addInt64(s.folded, inc.delta); !fits {
				return t, false
			}
		}
		ok = ok || ends[i] > 0
		s.first += uint64(ends[i])
		s.recent = s.recent[ends[i]:]
	}
	return next, ok
}

// shorten ends each list before the first operation that stays in another one,
// and reports whether it had to.
func (t tally) shorten(ends []int, places map[Tag][]place) bool {
	changed := false
	for i := range t {
		for j := range t[i].recent[:ends[i]] {
			stays := func(p place) bool { return p.at >= ends[p.share] }
			if slices.ContainsFunc(places[t[i].recent[j].op], stays) {
				ends[i], changed = j, true
				break
			}
		}
	}
	return changed
}
