package object

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"starling/internal/invariant"
	"starling/store/version"
)

// Errors returned by [Object.Update]. They are wrapped with the offending values.
var (
	// ErrTooManySiblings means that a put would exceed the sibling limit. To resolve the siblings,
	// read the key and write it with the returned context.
	ErrTooManySiblings = errors.New("object: too many siblings")
	// ErrTooLarge means that the object, its vector or the put's metadata would exceed a size
	// limit.
	ErrTooLarge = errors.New("object: too large")
	// ErrDotReused means that a put's dot has been used before. The actor has lost some of its own
	// writes and must be replaced.
	ErrDotReused = errors.New("object: dot was already used")
)

// ErrLateAttempt means that an attempt at a write was delayed beyond its window, and might undo a
// later write. The attempt has changed nothing, and may be repeated with a new window.
var ErrLateAttempt = errors.New("object: the attempt has missed its window")

// Limits restricts how large a put may make an object. Zero means unlimited. Limits do not apply to
// merges, which must never reject or drop a write that another replica has acknowledged.
type Limits struct {
	// Siblings is the maximum number of live siblings.
	Siblings int
	// Bytes is the maximum encoded size of the whole object.
	Bytes int
}

// Update returns the result of writing s to o on behalf of a client whose context is seen. It
// supersedes the siblings that seen covers.
//
// s.Dot must be newly assigned by an actor that has all of its own earlier writes to this key. If
// the dot is already covered, Update returns [ErrDotReused]. The caller must first check that the
// put has not already been applied ([Object.FindOp]).
//
// If the result would exceed a limit, Update also supersedes tombstones and values that have
// expired by s.ModifiedMS. This is safe because they cannot be read, and the values that they
// superseded stay superseded.
//
// If the result still exceeds a limit, Update returns [ErrTooManySiblings] or [ErrTooLarge], unless
// the result is no larger than o. This exception lets clients resolve an object that merges have
// pushed over a limit.
func (o Object) Update(seen version.Vector, s Sibling, l Limits) (Object, error) {
	v := version.Merge(o.Vector, seen.WithDigests(nil))
	if s.Dot.Seq == 0 || v.Covers(s.Dot) {
		return Object{}, fmt.Errorf("%w: %s", ErrDotReused, s.Dot)
	}
	if len(s.Meta) > MaxFields {
		return Object{}, fmt.Errorf("%w: %d metadata fields exceed the limit of %d",
			ErrTooLarge, len(s.Meta), MaxFields)
	}

	records := o.ReplacedElsewhere(seen, &s)
	s.Meta = sortedMeta(s.Meta)

	p := o.withSibling(v.With(s.Dot), s, records, func(t *Sibling) bool { return seen.Covers(t.Dot) })
	if invariant.Enabled {
		p.assertUpdateOf(o, seen)
	}

	err := o.checkLimits(p, l, s.ModifiedMS)
	if err == nil {
		return p, nil
	}

	p = o.withSibling(p.Vector, s, records, func(t *Sibling) bool {
		return seen.Covers(t.Dot) || t.Tombstone || t.Expired(s.ModifiedMS)
	})

	return p, o.checkLimits(p, l, s.ModifiedMS)
}

// withSibling returns a copy of o that has vector v, includes s and records, and omits the siblings
// for which supersedes returns true.
func (o Object) withSibling(v version.Vector, s Sibling, records []Replaced, supersedes func(*Sibling) bool) Object {
	p := Object{Vector: v, Siblings: make([]Sibling, 0, len(o.Siblings)+1)}
	p.Replaced = append(slices.Clip(o.Replaced), records...)
	for i := range o.Siblings {
		if t := &o.Siblings[i]; supersedes(t) {
			p.Replaced = s.AppendSuperseded(p.Replaced, *t)
		} else {
			p.Siblings = append(p.Siblings, *t)
		}
	}

	if len(p.Replaced) > len(o.Replaced) { // The list was clipped, so it has been copied.
		protectFromTrimming(p.Replaced[len(o.Replaced):])
		p.dropReplaced(false)
	}

	at, _ := p.find(s.Dot)
	p.Siblings = slices.Insert(p.Siblings, at, o.withRank(s))
	return p
}

// protectFromTrimming counts the records that one write has added as retries, if they would not all
// fit as first attempts. A record that is trimmed at once never reaches another node, and would be
// lost with this replica.
func protectFromTrimming(added []Replaced) {
	first := 0
	for i := range added {
		if !added[i].Retried {
			first++
		}
	}

	if first > maxReplacedFirst {
		invariant.Rare("object: one write replaces more puts than the key records")
		for i := range added {
			added[i].Retried = true
		}
	}
}

// RetainReplaced returns o with the further records, and with all its records counted as retries,
// so that the newest 64 survive instead of the newest 2. It modifies neither list.
func (o Object) RetainReplaced(further []Replaced) Object {
	all := slices.Concat(o.Replaced, further)
	for i := range all {
		all[i].Retried = true
	}

	o.Replaced = trimReplaced(combineReplaced(all))
	return o
}

// checkLimits returns an error if a put that changes o to p violates the limits.
func (o Object) checkLimits(p Object, l Limits, nowMS int64) error {
	if n := len(p.Vector); n > version.MaxEntries && n > len(o.Vector) {
		return fmt.Errorf(
			"%w: the key's version vector would have %d entries (limit %d); "+
				"read the key and write it with the returned context",
			ErrTooLarge, n, version.MaxEntries)
	}
	if l.Siblings > 0 && len(p.Siblings) > l.Siblings {
		if n := len(p.Live(nowMS)); n > l.Siblings && n > len(o.Live(nowMS)) {
			return fmt.Errorf("%w: the key would have %d (limit %d)", ErrTooManySiblings, n, l.Siblings)
		}
	}
	if l.Bytes <= 0 {
		return nil
	}
	if n := p.Size(); n > l.Bytes && n > o.Size() {
		return fmt.Errorf("%w: %d bytes including all siblings (limit %d)", ErrTooLarge, n, l.Bytes)
	}

	return nil
}

// sortedMeta returns meta sorted by name. Fields with the same name keep their order.
func sortedMeta(meta []Field) []Field {
	byName := func(a, b Field) int { return cmp.Compare(a.Name, b.Name) }
	if slices.IsSortedFunc(meta, byName) {
		return meta
	}
	meta = slices.Clone(meta)
	slices.SortStableFunc(meta, byName)
	return meta
}

// ReplyContext returns the context to send to the client that wrote dot d with the context seen. It
// covers seen, d, any other dots of the same put, and all dots that are superseded in o. It
// excludes the other siblings of o, because the client has not seen their values.
func (o Object) ReplyContext(seen version.Vector, d version.Dot) version.Vector {
	var op OpID
	if i, ok := o.find(d); ok {
		op = o.Siblings[i].Op
	}

	var unseen []version.Dot
	for i := range o.Siblings {
		s := &o.Siblings[i]
		if s.Dot != d && (op.IsZero() || s.Op != op) {
			unseen = append(unseen, s.Dot)
		}
	}

	reply := version.Merge(seen, o.Vector.Without(unseen...))
	if invariant.Enabled {
		o.assertReplyContext(reply, seen, d, op)
	}
	return reply
}

// Merge returns the combined state of a and b. It keeps a sibling if both objects have it or if the
// other object's vector does not cover it. A sibling that the other object covers but no longer has
// was superseded there. It also drops the other attempts of replaced puts.
//
// Merge is idempotent and commutative, but not associative. The package comment states its laws.
func Merge(a, b Object) Object {
	m := Object{Vector: version.Merge(a.Vector, b.Vector)}
	m.Siblings = make([]Sibling, 0, max(len(a.Siblings), len(b.Siblings)))
	if len(a.Replaced)+len(b.Replaced) > 0 {
		m.Replaced = make([]Replaced, 0, len(a.Replaced)+len(b.Replaced)+1) // Most merges add one record.
		m.Replaced = append(append(m.Replaced, a.Replaced...), b.Replaced...)
	}

	keepIfUnseen := func(s Sibling, other version.Vector) {
		if !other.Covers(s.Dot) {
			m.Siblings = append(m.Siblings, s)
		} else {
			s.Rank = s.RankIfRemoved()
			m.Replaced = AppendReplaced(m.Replaced, &s)
		}
	}

	as, bs := a.Siblings, b.Siblings
	for len(as) > 0 || len(bs) > 0 {
		switch compareHeads(as, bs) {
		case -1:
			keepIfUnseen(as[0], b.Vector)
			as = as[1:]
		case +1:
			keepIfUnseen(bs[0], a.Vector)
			bs = bs[1:]
		default:
			m.Siblings = append(m.Siblings, chooseSibling(as[0], bs[0]))
			as, bs = as[1:], bs[1:]
		}
	}

	m.dropReplaced(len(a.Siblings) > 0 && len(b.Siblings) > 0)
	if len(m.Siblings) == 0 {
		m.Siblings = nil
	}
	return m
}

// compareHeads compares the first dots of two sibling lists. An empty list sorts last.
func compareHeads(as, bs []Sibling) int {
	switch {
	case len(as) == 0:
		return +1
	case len(bs) == 0:
		return -1
	}
	return as[0].Dot.Compare(bs[0].Dot)
}

// chooseSibling chooses between two siblings with the same dot. They come from the same write, so
// their content should be identical, unless the value has expired and one replica has dropped it.
// In that case the tombstone wins. If they differ in any other way, every replica picks the sibling
// whose encoding sorts last.
func chooseSibling(s, t Sibling) Sibling {
	if s.Tombstone != t.Tombstone {
		if s.Tombstone {
			return s
		}
		return t
	}
	if sameSibling(&s, &t) || bytes.Compare(s.append(nil), t.append(nil)) > 0 {
		return s
	}

	return t
}

func sameSibling(s, t *Sibling) bool {
	return s.Dot == t.Dot && s.Op == t.Op && s.Attempt == t.Attempt && s.Tombstone == t.Tombstone &&
		s.ModifiedMS == t.ModifiedMS && s.ExpiresMS == t.ExpiresMS &&
		s.IsExpiryDefault == t.IsExpiryDefault && s.Rank == t.Rank && s.Floor == t.Floor &&
		s.ContentType == t.ContentType && slices.Equal(s.Meta, t.Meta) && bytes.Equal(s.Value, t.Value)
}

// PruneVector returns o without the vector entries that exactly match an entry in dead, including
// its exceptions. An entry that covers more or less has changed since dead was computed, and is
// kept. If pruning would leave a sibling uncovered, o has also changed and is returned as is. The
// Replaced list is not affected.
//
// The caller must have established that no replica holds a value that an entry in dead covers.
func (o Object) PruneVector(dead version.Vector) Object {
	kept := make(version.Vector, 0, len(o.Vector))
	for v := o.Vector; len(v) > 0; {
		entry := v.ForActor(v[0].Actor)
		if !entry.Equal(dead.ForActor(v[0].Actor)) {
			kept = append(kept, entry...)
		}
		v = v[len(entry):]
	}

	uncovered := func(s Sibling) bool { return !kept.Covers(s.Dot) }
	if len(kept) == 0 || slices.ContainsFunc(o.Siblings, uncovered) {
		return o
	}

	o.Vector = kept
	return o
}

// Replaced identifies a put whose value was superseded. An unreachable replica may have accepted
// another attempt of the same put under a dot that the vector does not cover. This record prevents
// that attempt from resurrecting the value when it arrives.
type Replaced struct {
	Op OpID
	// ModifiedMS is the write time of the superseded value, in Unix milliseconds.
	ModifiedMS int64
	// Retried is true if the superseded attempt may have been a retry, or must be kept as long.
	Retried bool
	// Rank is the rank of a superseded attempt, or a lower bound on it.
	Rank uint64
}

// Outranks reports whether s, another attempt at the same put, can be dropped without losing the
// values that s has superseded.
func (r Replaced) Outranks(s *Sibling) bool { return s.Floor == 0 || s.Floor < r.Rank }

// AppendReplaced appends the record that s is superseded, if its put may have other attempts. The
// list is unsorted until an object with it has passed through [Merge].
func AppendReplaced(list []Replaced, s *Sibling) []Replaced {
	if s.Attempt == AttemptOnly || s.Op.IsZero() {
		return list
	}
	return append(list, Replaced{Op: s.Op, ModifiedMS: s.ModifiedMS, Retried: s.Attempt == AttemptRetry, Rank: s.Rank})
}

// Limits on the Replaced list, which keeps the newest entries. Retries are rare, and their
// duplicates can be delayed for as long as a node is down, so many are kept. First attempts are
// common and often have no duplicate, so they are kept only for the short time in which a retry may
// be in flight.
const (
	maxReplacedRetries = 64
	maxReplacedFirst   = 2
)

// MayHaveEvicted reports whether o.Replaced is long enough to have lost an entry.
func (o Object) MayHaveEvicted() bool { return len(o.Replaced) >= maxReplacedFirst }

// byNewest orders replaced puts from newest to oldest.
func byNewest(r, s Replaced) int {
	return cmp.Or(cmp.Compare(s.ModifiedMS, r.ModifiedMS), bytes.Compare(r.Op[:], s.Op[:]))
}

// isReplaced reports whether op is in o.Replaced.
func (o Object) isReplaced(op OpID) bool {
	return slices.ContainsFunc(o.Replaced, func(r Replaced) bool { return r.Op == op })
}

// dropReplaced removes the siblings from other attempts of replaced puts, and sorts and trims
// o.Replaced. It modifies both lists in place, so they must not be shared. If
// keepsOne is true, it does not remove the last put.
func (o *Object) dropReplaced(keepsOne bool) {
	if len(o.Replaced) == 0 {
		return
	}

	o.Replaced = combineReplaced(o.Replaced)
	survives := func(s Sibling) bool {
		return !slices.ContainsFunc(o.Replaced, func(r Replaced) bool { return r.Op == s.Op && r.Outranks(&s) })
	}

	// Nothing survives only if clients have sent the same puts with different contexts.
	if keepsOne && len(o.Siblings) > 0 && !slices.ContainsFunc(o.Siblings, survives) {
		invariant.Rare("object: a merge would drop every sibling")
		newest := slices.MaxFunc(o.Siblings, func(s, t Sibling) int { return cmp.Compare(s.ModifiedMS, t.ModifiedMS) })
		o.Replaced = slices.DeleteFunc(o.Replaced, func(r Replaced) bool { return r.Op == newest.Op })
	}

	o.Siblings = slices.DeleteFunc(o.Siblings, func(s Sibling) bool { return !survives(s) })
	o.Replaced = trimReplaced(o.Replaced)
}

// combineReplaced merges the entries with the same OpID, in place.
func combineReplaced(list []Replaced) []Replaced {
	slices.SortFunc(list, func(r, s Replaced) int {
		return cmp.Or(bytes.Compare(r.Op[:], s.Op[:]), byNewest(r, s))
	})
	n := 0
	for _, r := range list {
		if n > 0 && list[n-1].Op == r.Op {
			list[n-1].Retried = list[n-1].Retried || r.Retried
			list[n-1].Rank = max(list[n-1].Rank, r.Rank)
			continue
		}
		list[n] = r
		n++
	}

	return list[:n]
}

// trimReplaced sorts list in place, and drops the oldest entries that exceed the limits.
func trimReplaced(list []Replaced) []Replaced {
	slices.SortFunc(list, byNewest)
	retries, first := 0, 0
	return slices.DeleteFunc(list, func(r Replaced) bool {
		if r.Retried {
			retries++
			return retries > maxReplacedRetries
		}
		first++
		return first > maxReplacedFirst
	})
}
