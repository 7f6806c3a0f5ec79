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

// MaxRecent is the maximum number of operation IDs that a counter remembers.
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

// Restore sets the counter to its saved count by adding the difference as the share of a new actor.
// Restoring the saved shares would not work, because any concurrent increment would bring back
// their later states.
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
		t = theirs // The difference does not fit in one share.
	}
	newest.Value = t.append(nil)
	return append(others, newest)
}

// Count returns the value of a counter at nowMS, in Unix milliseconds. ok is false if o holds no
// counter or the value overflows int64.
func Count(o object.Object, nowMS int64) (n int64, ok bool) {
	t, _, _, found := tallyOf(o, nowMS)
	n, ok = t.count().int64()
	return n, ok && found
}

// Add applies an increment by delta to o. It returns the context to update o with and the sibling
// to store. If o has already counted op, the sibling adds nothing. A zero op counts every time and
// is not remembered. The sibling carries dot, op and nowMS (Unix milliseconds), and never expires
// unless the caller sets an expiry.
//
// Add returns [ErrBusy] if the counter cannot remember another operation, and [ErrRange] on
// overflow.
func (r *ClaimOutcome) Add(o object.Object, dot version.Dot, op object.OpID, delta int64, nowMS int64) (version.Vector, object.Sibling, error) {
	o = r.forget(o, nowMS)
	t, _, others, ok := tallyOf(o, nowMS)
	inc := increment{op: TagOf(op), delta: delta, atMS: nowMS}
	if r.Counted != nil {
		inc = increment{} // If the counter has been reset since, it stays at zero.
	}
	if !ok || inc != (increment{}) && (op.IsZero() || !t.remembers(inc.op)) {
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

// plus returns t with an increment added by the actor of dot.
func (t tally) plus(dot version.Dot, inc increment, doubtful bool) (tally, error) {
	own, others := t.own(dot, doubtful)
	own.seq = dot.Seq
	switch direct, ok := addInt64(own.direct, inc.delta); {
	case inc.op != 0:
		if n := t.remembered(); n >= MaxRecent {
			return nil, fmt.Errorf("%w: %d, the limit is %d", ErrBusy, n, MaxRecent)
		}
		own.recent = append(own.recent[:len(own.recent):len(own.recent)], inc)
	case !ok:
		return nil, fmt.Errorf("%w: adding %[3]d to one replica's share of %[2]d would overflow", ErrRange, own.direct, inc.delta)
	default:
		own.direct = direct
	}
	next := mergeTallies(others, tally{own})
	if _, ok := next.count().int64(); !ok {
		return nil, fmt.Errorf("%w: it would be %s", ErrRange, next.count().append(nil))
	}
	return next, nil
}

// addInt64 returns a + b, and false if the sum overflows.
func addInt64(a, b int64) (int64, bool) {
	if b > 0 && a > math.MaxInt64-b || b < 0 && a < math.MinInt64-b {
		return 0, false
	}
	return a + b, true
}

// A tally is the immutable state of a counter: the amount that each actor has added. It is sorted
// by actor and lane, without duplicates.
type tally []share

// A share is the amount that one actor has added in one of its lanes.
//
// Its operations form a list to which only that actor appends. Any node may forget a prefix of the
// list: first is the length of that prefix, and recent holds the rest. folded depends only on first
// (see the package comment). So when two versions of a share are merged, the one with the greater
// seq determines direct and the end of the list, and the one with the greater first determines
// folded and the start of the list.
type share struct {
	actor version.Actor
	// lane distinguishes an actor's lists. An operation that cannot be forgotten also pins all
	// later operations in its list, so the actor eventually moves to a new lane. Lane 0 is for
	// operations in doubt.
	lane uint64
	// since and seq are the sequence numbers of the first and last dots under which the actor added
	// to the share. After a reset, the actor starts a new share with a greater since.
	since, seq uint64
	direct     int64 // sum of the increments without an operation ID
	folded     int64 // sum of the forgotten operations that count in this share
	first      uint64
	recent     []increment
}

// A Tag is the 64-bit form of an operation ID that counters and their owners store. It is the XOR
// of the halves of the ID, which is random or a digest. If two operations have the same tag, one is
// not counted. That happens in about one of 10^7 counters with a million operations each.
type Tag uint64

// TagOf returns the tag of op. The tag is zero only if op is zero.
func TagOf(op object.OpID) Tag {
	if op.IsZero() {
		return 0
	}
	return Tag(max(1, binary.BigEndian.Uint64(op[:8])^binary.BigEndian.Uint64(op[8:])))
}

// increment is one operation of a share.
type increment struct {
	op    Tag // 0 if the operation has no ID
	delta int64
	atMS  int64 // when it was added, by the clock of the node that added it
}

func byActor(a, b share) int {
	return cmp.Or(cmp.Compare(a.actor, b.actor), cmp.Compare(a.lane, b.lane))
}

// mergeTallies returns the merge of a and b, share by share.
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

// tallyOf merges the counter siblings of o that count at nowMS (see [partsOf]). It also returns the
// newest of them, and the live siblings that are not counters. ok is false if there is no counter.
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

// remembers reports whether t remembers an operation.
func (t tally) remembers(op Tag) bool {
	for i := range t {
		if slices.ContainsFunc(t[i].recent, func(inc increment) bool { return inc.op == op }) {
			return true
		}
	}
	return false
}

// remembered returns the number of operations that t remembers, including duplicates.
func (t tally) remembered() int {
	n := 0
	for i := range t {
		n += len(t[i].recent)
	}
	return n
}

// count returns the value of the counter. An operation that several actors added counts once, with
// the delta of the smallest actor.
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

// laneLength is the number of remembered operations at which an actor starts a new lane.
const laneLength = 128

// own returns the share that receives the next increment of dot's actor, and t without that share.
// If there is no such share, it returns a new one that starts at dot.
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
	// ApplyWithinMS is the time within which a claimant must count an operation, measured from the
	// start of its claim.
	ApplyWithinMS = 15_000
	// KnownForMS is the minimum time for which a counted operation is recognized as a duplicate.
	KnownForMS = 30 * 60_000
	// CompactAt is the number of forgettable operations that justifies reading the counter from all
	// members.
	CompactAt = 16
)

// A ClaimOutcome tells an owner how to count an operation that it has claimed, and which operations
// the counter may forget in the same write. The zero value is for increments without an ID.
type ClaimOutcome struct {
	// Counted, if not nil, is a replica's object that already counts the operation.
	Counted *object.Object
	// Doubtful is true if another claimant may have counted the operation.
	Doubtful bool
	// Sole lists operations that exactly one claimant has counted, and no other ever will.
	Sole []Tag
	// Quiet lists operations that several claimants may have counted, but none will count again.
	Quiet []Tag
	// Copies holds every member's object, and is needed to forget the Quiet operations. Each must
	// be read from that member only, including its hints, after Quiet was determined. Owners must
	// be read last, because the other members hand their data to the owners.
	Copies []object.Object
}

// Remembers returns a function that reports whether a counter remembers an operation. It decodes
// the counter only once, because decoding costs far more than a lookup.
func Remembers(o object.Object, nowMS int64) func(Tag) bool {
	t, _, _, _ := tallyOf(o, nowMS)
	return t.remembers
}

// Remembered returns up to limit distinct operations that a counter remembers. Operations near the
// start of their lists come first, because they can be forgotten first.
func Remembered(o object.Object, limit int, nowMS int64) (ops []Tag) {
	t, _, _, _ := tallyOf(o, nowMS)
	for at, more := 0, true; more && len(ops) < limit; at++ {
		more = false
		for i := range t {
			if at >= len(t[i].recent) || len(ops) == limit {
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

// forget returns o with the forgettable operations removed from its counter.
func (r *ClaimOutcome) forget(o object.Object, nowMS int64) object.Object {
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

func (r *ClaimOutcome) sole(op Tag, runs int) bool { return runs == 1 && slices.Contains(r.Sole, op) }

// compact merges o with the objects of all members, and forgets the quiet operations and the sole
// operations around them. The count equals the count of the merge. The result must be stored only
// as part of an increment in the same step. compact returns o if nothing can be forgotten. See the
// package comment for the proof.
func (r *ClaimOutcome) compact(o object.Object, nowMS int64) object.Object {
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

// withTally returns o with the value of its newest counter sibling replaced by t. t must include
// the state of all the other counter siblings.
func withTally(o object.Object, newest object.Sibling, t tally) object.Object {
	o.Siblings = slices.Clone(o.Siblings)
	at := slices.IndexFunc(o.Siblings, func(s object.Sibling) bool { return s.Dot == newest.Dot })
	o.Siblings[at].Value = t.append(nil)
	return o
}

// reset reports whether old has a share that is missing from t or has been restarted in t.
func (t tally) reset(old tally) bool {
	return slices.ContainsFunc(old, func(s share) bool {
		i, ok := slices.BinarySearchFunc(t, s, byActor)
		return !ok || t[i].since != s.since
	})
}

// place locates an operation by the index of its share and its position in that share's list.
type place struct{ share, at int }

// forget returns t without the leading operations of each list for which may returns true. An
// operation is removed either from all lists or from none. may receives the number of lists that
// contain the operation. ok is false if nothing can be removed or a sum would overflow.
func (t tally) forget(may func(op Tag, runs int) bool) (next tally, ok bool) {
	places := make(map[Tag][]place)
	for i := range t {
		for j, inc := range t[i].recent {
			places[inc.op] = append(places[inc.op], place{i, j})
		}
	}
	ends := make([]int, len(t)) // number of operations to remove from each list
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
				continue // The operation counts in the share of a smaller actor.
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

// shorten reduces each entry of ends so that it stops before the first operation that must stay in
// another list. It reports whether it changed any entry.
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
