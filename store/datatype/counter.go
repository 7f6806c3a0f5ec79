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

// MaxRecent is the maximum number of operation IDs that a counter stores for deduplication.
const MaxRecent = 8192

// counter implements [Type] for mode [Counter].
type counter struct{ Base }

func (counter) Check([]byte) error {
	return fmt.Errorf("%w: a counter takes increments, and deletes that reset it", ErrModeMismatch)
}

func (c counter) Plan(m Mutation) (Plan, error) {
	switch m.Op.(type) {
	case *Add:
		// Fallback nodes cannot apply increments, and retries are safe only with an operation ID.
		return Plan{
			Read:       ReadAtMostW,
			MergeRead:  true,
			Claim:      !m.ID.IsZero(),
			Repeatable: !m.ID.IsZero(),
			UsesClock:  true,
		}, nil
	case *Put:
		return Plan{}, c.Check(nil)
	}

	return c.Base.Plan(m)
}

// Apply applies an increment or a delete. It skips the value size check, because [MaxRecent]
// already bounds the size of a counter.
func (c counter) Apply(m Mutation, at Target) (u Update, err error) {
	add, ok := m.Op.(*Add)
	if !ok {
		u, err = c.Base.Apply(m, at)
		u.Sibling.Meta = previousWriteMeta(at)
		return u, err
	}

	u.Supersedes, u.Sibling, err = at.Claim.Add(at.Object, at.Dot, m.ID, add.Delta, at.NowMS)
	u.Sibling.ExpiresMS = add.ExpiresMS
	return u, err
}

// Read returns the counter's value as a decimal string. The value is exact even if it exceeds 64
// bits.
func (counter) Read(o object.Object, nowMS int64) View {
	t, newest, others, ok := tallyOf(o, nowMS)
	others = distinct(others)
	if !ok {
		return View{Live: others}
	}
	newest.Value = t.count().append(nil)
	return View{Live: append([]object.Sibling{newest}, others...)}
}

// Count returns the value of a counter at nowMS, in Unix milliseconds. ok is false if o holds no
// counter or the value overflows int64.
func Count(o object.Object, nowMS int64) (n int64, ok bool) {
	t, _, _, found := tallyOf(o, nowMS)
	n, ok = t.count().int64()
	return n, ok && found
}

// Add increments the counter in o by delta. It returns the context to update o with and the sibling
// to store. If op has already been applied to o, the counter's value does not change. A zero op
// disables deduplication. The sibling carries dot, op and nowMS (Unix milliseconds), and never
// expires unless the caller sets an expiry.
//
// Add returns [ErrBusy] if the counter cannot store another operation ID, and [ErrRange] on
// overflow.
func (r *ClaimOutcome) Add(
	o object.Object, dot version.Dot, op object.OpID, delta int64, nowMS int64,
) (version.Vector, object.Sibling, error) {
	o = r.forget(o, nowMS)
	t, _, others, ok := tallyOf(o, nowMS)
	t = t.withOpenSharesAt(o, dot)
	inc := increment{op: TagOf(op), delta: delta, atMS: nowMS}
	if r.Counted != nil {
		// The increment was already applied. Do not apply it again, even after a reset.
		inc = increment{}
	}
	if !ok || inc != (increment{}) && (op.IsZero() || !t.tracks(inc.op)) {
		var err error
		if t, err = t.plus(dot, dot.Seq, inc, r.InDoubt); err != nil {
			return nil, object.Sibling{}, err
		}
	}

	if r.IsLinked {
		t = t.withResetMark(o, nowMS)
	}

	var kept []version.Dot
	for i := range others {
		kept = append(kept, others[i].Dot)
	}

	s := object.Sibling{
		Dot:         dot,
		Op:          op,
		ModifiedMS:  nowMS,
		ContentType: jsonType,
		Value:       t.append(make([]byte, 0, t.size())),
	}

	return supersedingVector(o, nil, kept), s, nil
}

// plus returns t with an increment added by the actor of dot. Shares whose seq is less than minSeq
// are closed (see counterdelete.go), so the increment goes to another share.
func (t tally) plus(dot version.Dot, minSeq uint64, inc increment, inDoubt bool) (tally, error) {
	own, others := t.splitOwnShare(dot, minSeq, inDoubt)
	own.seq = dot.Seq
	switch direct, ok := addInt64(own.direct, inc.delta); {
	case inc.op != 0:
		if n := t.numTracked(); n >= MaxRecent {
			return nil, fmt.Errorf("%w: %d, the limit is %d", ErrBusy, n, MaxRecent)
		}
		own.recent = append(own.recent[:len(own.recent):len(own.recent)], inc)
	case !ok:
		return nil, fmt.Errorf("%w: adding %[3]d to one replica's share of %[2]d would overflow",
			ErrRange, own.direct, inc.delta)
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

// A share is one actor's contribution to a counter. An actor may have several shares, distinguished
// by lane.
//
// A share has a log of increments to which only its actor appends. Any node may compact a prefix of
// the log: first is the length of that prefix, folded is its sum, and recent holds the remaining
// entries. folded depends only on first (see the package comment). So when two versions of a share
// are merged, direct and the end of the log come from the version with the greater seq, and folded
// and the start of the log come from the version with the greater first.
type share struct {
	actor version.Actor
	// lane distinguishes the shares of one actor. An increment that cannot be compacted blocks the
	// compaction of all later increments in its share, so the actor eventually starts a new lane.
	// Even lanes hold the increments that another node may also have applied.
	lane uint64
	// since is the sequence number of the write that created the share. seq is the sequence number
	// of the actor's last write that changed the share or kept it open; see counterdelete.go. After
	// the counter is reset, the actor starts a new share with a greater since.
	since, seq uint64
	direct     int64 // sum of the increments without an operation ID
	folded     int64 // sum of the compacted increments, excluding duplicates
	first      uint64
	recent     []increment
}

// A Tag is an operation ID shortened to 64 bits for storage. It is the XOR of the two halves of the
// ID, which is random or a digest. If two increments have the same tag, one is dropped as a
// duplicate. That happens in about one of 10^7 counters with a million increments each.
type Tag uint64

// TagOf returns the tag of op. The tag is zero only if op is zero.
func TagOf(op object.OpID) Tag {
	if op.IsZero() {
		return 0
	}
	return Tag(max(1, binary.BigEndian.Uint64(op[:8])^binary.BigEndian.Uint64(op[8:])))
}

// increment is one entry in a share's log.
type increment struct {
	op    Tag // 0 if the operation has no ID
	delta int64
	atMS  int64 // Unix milliseconds, by the clock of the node that applied it
}

func byActor(a, b share) int {
	return cmp.Or(cmp.Compare(a.actor, b.actor), cmp.Compare(a.lane, b.lane))
}

// mergeTallies returns the merge of a and b, share by share.
func mergeTallies(a, b tally) tally {
	out := make(tally, 0, max(len(a), len(b)))
	for len(a) > 0 && len(b) > 0 {
		switch c := byActor(a[0], b[0]); {
		case c < 0:
			out = append(out, a[0])
			a = a[1:]
		case c > 0:
			out = append(out, b[0])
			b = b[1:]
		default:
			out = append(out, mergeShares(a[0], b[0]))
			a = a[1:]
			b = b[1:]
		}
	}

	return append(append(out, a...), b...)
}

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
		compacted := min(b.first-a.first, uint64(len(a.recent)))
		a.recent = a.recent[compacted:]
		a.first = b.first
		a.folded = b.folded
	}

	return a
}

// tallyOf merges the counter siblings of o that are in effect at nowMS (see [partsOf]). It also
// returns the newest of them, and the live siblings that are not counters. ok is false if there is
// no counter.
func tallyOf(o object.Object, nowMS int64) (t tally, newest object.Sibling, others []object.Sibling, ok bool) {
	parts, others := partsOf(o, nowMS, decodeTally)
	for i, p := range parts {
		if i == 0 {
			t, newest = p.parsed, p.Sibling
			continue
		}
		t = mergeTallies(t, p.parsed)
		newest = newerSibling(newest, p.Sibling)
	}

	if len(parts) > 1 && slices.ContainsFunc(parts, func(p part[tally]) bool { return p.parsed.hasDependentShare() }) {
		for _, p := range parts {
			t = t.withReplacedShares(p.parsed)
		}
	}
	return t, newest, others, len(parts) > 0
}

// tracks reports whether op is among the uncompacted increments of t.
func (t tally) tracks(op Tag) bool {
	for i := range t {
		if slices.ContainsFunc(t[i].recent, func(inc increment) bool { return inc.op == op }) {
			return true
		}
	}
	return false
}

// numTracked returns the number of uncompacted increments in t, including duplicates.
func (t tally) numTracked() int {
	n := 0
	for i := range t {
		n += len(t[i].recent)
	}
	return n
}

// count returns the value of the counter. If several actors applied the same operation, only the
// delta recorded by the lowest actor ID is included.
func (t tally) count() sum {
	var n sum
	var seen map[Tag]bool
	if len(t) > 1 {
		seen = make(map[Tag]bool, t.numTracked())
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

// laneLength is the number of uncompacted increments in a share at which its actor starts a new
// share.
const laneLength = 128

// splitOwnShare returns the share to which dot's actor should append its next increment. It also
// returns the remaining shares of t. It skips the shares whose seq is less than minSeq, and creates
// a share if necessary.
func (t tally) splitOwnShare(dot version.Dot, minSeq uint64, inDoubt bool) (share, tally) {
	s := share{actor: dot.Actor, since: dot.Seq}
	if !inDoubt {
		s.lane = 1
	}

	for ; ; s.lane += 2 {
		i, ok := slices.BinarySearchFunc(t, s, byActor)
		if !ok {
			return s, t
		}
		if t[i].seq >= minSeq && (inDoubt || len(t[i].recent) < laneLength) {
			return t[i], slices.Delete(slices.Clone(t), i, i+1)
		}
	}
}

const (
	// ApplyWithinMS is the deadline for applying an increment, in milliseconds from the start of
	// its [Claim].
	ApplyWithinMS = 15_000
	// DedupWindowMS is the deduplication window in milliseconds. A retried increment is recognized
	// for at least this long.
	DedupWindowMS = 30 * 60_000
	// CompactAt is the number of compactable increments that triggers a full compaction, which
	// reads the counter from all members.
	CompactAt = 16
)

// A ClaimOutcome is the result of a successful [Claim]. It determines how the increment is applied,
// and which older operation IDs can be discarded in the same write. The zero value is for
// increments without an ID.
type ClaimOutcome struct {
	// Counted, if not nil, is an object from a replica that has already applied the increment.
	Counted *object.Object
	// InDoubt is true if another node may also have applied the increment.
	InDoubt bool
	// AppliedOnce lists increments that were applied exactly once and can never be applied again.
	AppliedOnce []Tag
	// Finished lists increments that may have been applied by several nodes, but can never be
	// applied again.
	Finished []Tag
	// Replicas holds every member's version of the counter, which is needed to compact the
	// increments in Finished. Each must be a local read on that member, including its hints, made
	// after Finished was determined. Owners must be read last, because the other members transfer
	// their data to the owners.
	Replicas []object.Object
	// IsLinked is true if the bucket is or was linked with another cluster, whose members are not
	// in Replicas. It is set for writes without an ID too.
	IsLinked bool
}

// OperationLookup returns a function that reports whether the counter or map in o still stores an
// operation ID. For a map, the function also returns the [RequestOf] the operation, or 0 if that is
// unknown. OperationLookup decodes the value only once, because decoding costs far more than a
// lookup.
func OperationLookup(o object.Object, nowMS int64) func(Tag) (request uint64, ok bool) {
	if holdsMap(o) {
		s := readMap(o, nowMS)
		tracked := s.trackedSet()
		return func(op Tag) (uint64, bool) { return s.requestDigest(op), tracked[op] }
	}
	t, _, _, _ := tallyOf(o, nowMS)
	return func(op Tag) (uint64, bool) { return 0, t.tracks(op) }
}

// TrackedOperations returns up to limit distinct operation IDs that are stored in a counter or map.
// The oldest IDs of each share come first, because they must be compacted first.
func TrackedOperations(o object.Object, limit int, nowMS int64) (ops []Tag) {
	if holdsMap(o) {
		s := readMap(o, nowMS)
		// Include the newest operations, because the oldest may be in doubt for as long as a member
		// is down.
		ops = s.trackedOperations()
		if len(ops) > limit {
			ops = slices.Delete(ops, limit/2, len(ops)-(limit-limit/2))
		}
		return ops
	}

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

// forget returns o without the operation IDs that are no longer needed for deduplication.
func (r *ClaimOutcome) forget(o object.Object, nowMS int64) object.Object {
	if r.Counted != nil {
		o = object.Merge(o, *r.Counted)
	}
	if len(r.Replicas) > 0 {
		o = r.compact(o, nowMS)
	}

	t, newest, _, _ := tallyOf(o, nowMS)
	t, changed := t.forget(r.isAppliedOnce)
	if !changed {
		return o
	}
	return withTally(o, newest, t)
}

func (r *ClaimOutcome) isAppliedOnce(op Tag, occurrences int) bool {
	return occurrences == 1 && slices.Contains(r.AppliedOnce, op)
}

// compact merges o with r.Replicas and discards the operation IDs in r.Finished and r.AppliedOnce
// where possible, which does not change the merged counter's value. It returns o if no ID can be
// discarded. The result must be stored only as part of the same write as an increment. See the
// package comment for the proof.
func (r *ClaimOutcome) compact(o object.Object, nowMS int64) object.Object {
	merged := o
	for _, c := range r.Replicas {
		merged = object.Merge(merged, c)
	}

	t, newest, _, _ := tallyOf(merged, nowMS)
	if t.lacksShareOf(o) || slices.ContainsFunc(r.Replicas, t.lacksShareOf) {
		return o
	}

	finished := r.Finished
	if r.IsLinked {
		finished = t.withResetMark(merged, nowMS).withAllRuns(finished)
	}

	t, changed := t.forget(func(op Tag, occurrences int) bool {
		return r.isAppliedOnce(op, occurrences) || slices.Contains(finished, op)
	})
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

// lacksShareOf reports whether t lacks all or part of a share that a sibling of o stores. It checks
// each sibling separately, because [tallyOf] omits replaced and expired shares, and a later merge
// can make those shares count again.
func (t tally) lacksShareOf(o object.Object) bool {
	return slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool {
		old, err := decodeTally(s.Value)
		return err == nil && t.reset(old)
	})
}

// reset reports whether the counter was reset between old and t, that is, whether a share of old is
// missing from t, was recreated, or has a shorter log in t. A log is shorter if a delete has
// removed the share and a concurrent increment has brought back an older version of it.
func (t tally) reset(old tally) bool {
	return slices.ContainsFunc(old, func(s share) bool {
		i, ok := slices.BinarySearchFunc(t, s, byActor)
		return !ok || t[i].since != s.since || t[i].logLength() < s.logLength()
	})
}

// logLength returns the number of increments in the log of s, including the compacted increments.
func (s *share) logLength() uint64 { return s.first + uint64(len(s.recent)) }

// logPosition is the position of an increment in a tally: t[share].recent[at].
type logPosition struct{ share, at int }

// forget compacts the longest possible prefix of each share's log. The predicate canForget reports
// whether an operation can be forgotten, given the number of shares that contain it. An operation
// is removed either from all shares or from none. ok is false if nothing can be removed or a sum
// would overflow.
func (t tally) forget(canForget func(op Tag, occurrences int) bool) (next tally, ok bool) {
	positions := make(map[Tag][]logPosition)
	for i := range t {
		for j, inc := range t[i].recent {
			positions[inc.op] = append(positions[inc.op], logPosition{i, j})
		}
	}

	ends := make([]int, len(t)) // number of operations to remove from each list
	for i := range t {
		for ends[i] < len(t[i].recent) && canForget(t[i].recent[ends[i]].op, len(positions[t[i].recent[ends[i]].op])) {
			ends[i]++
		}
	}

	for t.shorten(ends, positions) {
	}
	next = slices.Clone(t)
	for i := range next {
		s := &next[i]
		for _, inc := range s.recent[:ends[i]] {
			if positions[inc.op][0].share != i {
				continue // This is a duplicate of an increment in an earlier share.
			}
			var fits bool
			s.folded, fits = addInt64(s.folded, inc.delta)
			if !fits {
				return t, false
			}
		}

		ok = ok || ends[i] > 0
		s.first += uint64(ends[i])
		s.recent = s.recent[ends[i]:]
	}

	return next, ok
}

// shorten lowers each ends[i] so that the prefix to compact excludes every operation that remains
// in another share. It reports whether it changed ends.
func (t tally) shorten(ends []int, positions map[Tag][]logPosition) bool {
	changed := false
	for i := range t {
		for j := range t[i].recent[:ends[i]] {
			isKept := func(p logPosition) bool { return p.at >= ends[p.share] }
			if slices.ContainsFunc(positions[t[i].recent[j].op], isKept) {
				ends[i], changed = j, true
				break
			}
		}
	}

	return changed
}
