package object

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"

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
	v := version.Merge(o.Vector, seen)
	if s.Dot.Seq == 0 || v.Covers(s.Dot) {
		return Object{}, fmt.Errorf("%w: %s", ErrDotReused, s.Dot)
	}
	if len(s.Meta) > MaxFields {
		return Object{}, fmt.Errorf("%w: %d metadata fields exceed the limit of %d",
			ErrTooLarge, len(s.Meta), MaxFields)
	}

	s.Meta = sortedMeta(s.Meta)
	p := o.withSibling(v.With(s.Dot), s, func(t *Sibling) bool { return seen.Covers(t.Dot) })
	err := o.checkLimits(p, l, s.ModifiedMS)
	if err == nil {
		return p, nil
	}

	p = o.withSibling(p.Vector, s, func(t *Sibling) bool {
		return seen.Covers(t.Dot) || t.Tombstone || t.Expired(s.ModifiedMS)
	})

	return p, o.checkLimits(p, l, s.ModifiedMS)
}

// withSibling returns a copy of o that has vector v, includes s, and omits the siblings for which
// supersedes returns true.
func (o Object) withSibling(v version.Vector, s Sibling, supersedes func(*Sibling) bool) Object {
	p := Object{Vector: v, Siblings: make([]Sibling, 0, len(o.Siblings)+1), Replaced: slices.Clip(o.Replaced)}
	for i := range o.Siblings {
		if t := &o.Siblings[i]; supersedes(t) {
			p.Replaced = AppendReplaced(p.Replaced, t, &s)
		} else {
			p.Siblings = append(p.Siblings, *t)
		}
	}

	if len(p.Replaced) > len(o.Replaced) { // The list was clipped, so it has been copied.
		p.dropReplaced(false)
	}

	at, _ := p.find(s.Dot)
	p.Siblings = slices.Insert(p.Siblings, at, s)
	return p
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
	return version.Merge(seen, o.Vector.Without(unseen...))
}

// Merge returns the combined state of a and b. It keeps a sibling if both objects have it or if the
// other object's vector does not cover it. A sibling that the other object covers but no longer has
// was superseded there. Merge is idempotent and commutative, and is associative as long as no
// Replaced list is full and no two puts have replaced each other.
func Merge(a, b Object) Object {
	m := Object{Vector: version.Merge(a.Vector, b.Vector)}
	m.Siblings = make([]Sibling, 0, max(len(a.Siblings), len(b.Siblings)))
	if len(a.Replaced)+len(b.Replaced) > 0 {
		m.Replaced = slices.Concat(a.Replaced, b.Replaced)
	}

	keepIfUnseen := func(s Sibling, other version.Vector) {
		if !other.Covers(s.Dot) {
			m.Siblings = append(m.Siblings, s)
		} else {
			m.Replaced = AppendReplaced(m.Replaced, &s, &Sibling{})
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
		s.ModifiedMS == t.ModifiedMS && s.ExpiresMS == t.ExpiresMS && s.SinceMS == t.SinceMS &&
		s.IsExpiryDefault == t.IsExpiryDefault && s.ContentType == t.ContentType &&
		slices.Equal(s.Meta, t.Meta) && bytes.Equal(s.Value, t.Value)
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
	// Retried is true if the superseded attempt may have been a retry.
	Retried bool
	// By is a hash of the ID of the put that superseded the value, or bySeveral. It is 0 if that
	// put is unknown, or if the two puts cannot have overlapped. See [Object.IsOnCycle].
	By uint32
}

const (
	bySeveral = math.MaxUint32
	// maxOverlapMS is the largest difference between the timestamps of two puts that may overlap.
	maxOverlapMS = 60_000
)

// AppendReplaced appends the record that by has superseded s, if the put of s may have other
// attempts. The list is unsorted until an object with it has passed through [Merge].
func AppendReplaced(list []Replaced, s, by *Sibling) []Replaced {
	if s.Attempt == AttemptOnly || s.Op.IsZero() {
		return list
	}

	r := Replaced{Op: s.Op, ModifiedMS: s.ModifiedMS, Retried: s.Attempt == AttemptRetry}
	if !by.Op.IsZero() && by.Op != s.Op && by.ModifiedMS-s.ModifiedMS <= maxOverlapMS {
		r.By = by.Op.hash()
	}
	return append(list, r)
}

// hash returns the form of id in [Replaced.By]. It is neither 0 nor bySeveral.
func (id OpID) hash() uint32 { return 1 + uint32(xxhash.Sum64(id[:])%(bySeveral-1)) }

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
// o.Replaced. It modifies that list in place, so the list must not be shared. If
// keepsOne is true, it does not remove the last put.
func (o *Object) dropReplaced(keepsOne bool) {
	if len(o.Replaced) == 0 {
		return
	}

	o.Replaced = combineReplaced(o.Replaced)
	survives := func(s Sibling) bool { return !o.isReplaced(s.Op) || o.IsOnCycle(s.Op) }

	// If nothing survives, the records form a cycle whose order they no longer show.
	if keepsOne && len(o.Siblings) > 0 && !slices.ContainsFunc(o.Siblings, survives) {
		newest := slices.MaxFunc(o.Siblings, func(s, t Sibling) int { return cmp.Compare(s.ModifiedMS, t.ModifiedMS) })
		o.Replaced = slices.DeleteFunc(o.Replaced, func(r Replaced) bool { return r.Op == newest.Op })
	}

	// DeleteFunc moves the siblings while survives still reads them, so it must work on a copy.
	if isDropped := func(s Sibling) bool { return !survives(s) }; slices.ContainsFunc(o.Siblings, isDropped) {
		o.Siblings = slices.DeleteFunc(slices.Clone(o.Siblings), isDropped)
	}

	o.Replaced = trimReplaced(o.Replaced)
}

// IsOnCycle reports whether the put op was replaced only by a put that it has itself replaced,
// directly or through others. That happens if overlapping blind writes are retried, and two owners
// apply them in opposite orders. Such puts remain as siblings, because all would be lost otherwise.
// The cycle ends when a later write supersedes one of them.
func (o Object) IsOnCycle(op OpID) bool {
	next := op.hash()
	for range o.Replaced {
		i := slices.IndexFunc(o.Replaced, func(r Replaced) bool { return r.Op.hash() == next })
		if i < 0 || !slices.ContainsFunc(o.Siblings, func(s Sibling) bool { return s.Op == o.Replaced[i].Op }) {
			return false
		}

		if next = o.Replaced[i].By; next == op.hash() {
			return true
		}
	}

	return false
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
			list[n-1].By = combineBy(list[n-1].By, r.By)
			continue
		}
		list[n] = r
		n++
	}

	return list[:n]
}

func combineBy(a, b uint32) uint32 {
	if a != 0 && b != 0 && a != b {
		return bySeveral
	}
	return max(a, b)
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
