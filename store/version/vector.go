package version

import (
	"cmp"
	"fmt"
	"math"
	"slices"
)

// MaxEntries is the most dots, exceptions included, that a put may bring a
// vector to, and the most that a context token carries. A key collects one for
// every actor that ever wrote it: one for each replica, and one more after each
// restart that had to give up its actor.
const MaxEntries = 2048

// Actor names one tenancy of one partition in one store: 64 random bits that
// are never used again once the tenancy has ended.
type Actor uint64

// String is the actor as 16 hexadecimal digits.
func (a Actor) String() string { return fmt.Sprintf("%016x", uint64(a)) }

// Dot names one write: the Seq-th event of an actor, counting from 1. The
// zero Dot names no write.
type Dot struct {
	Actor Actor
	Seq   uint64
}

// SeqStep is the distance between the sequences of an actor's writes. Stores
// mint only its multiples, which lets a vector record a gap at the end of an
// actor's entry; see [Vector.Gaps].
const SeqStep = 2

// Compare orders dots by actor, then by sequence. The order says nothing
// about which write came first.
func (d Dot) Compare(o Dot) int {
	if c := cmp.Compare(d.Actor, o.Actor); c != 0 {
		return c
	}
	return cmp.Compare(d.Seq, o.Seq)
}

// String is the actor and the sequence joined by a colon.
func (d Dot) String() string { return fmt.Sprintf("%s:%d", d.Actor, d.Seq) }

// Vector is a version vector with exceptions: a set of dots, exactly. It is
// sorted and has no dot twice. For each actor the last dot says that this write
// and all earlier ones were seen; the dots before it, if any, are the exceptions
// among these. So {A:3, A:7, B:2} has seen the writes of A up to 7 but for the
// third, and two of B. Equal sets have equal vectors. No sequence is 0, and the
// nil Vector has seen nothing.
//
// It is what a replica knows of a key, and what a client has seen of one. A
// Vector is never changed once it has been handed out: every method returns
// either its receiver or a new one.
type Vector []Dot

// top reports whether v[i] ends its actor's part of v. Any other dot there is an
// exception.
func (v Vector) top(i int) bool { return i+1 == len(v) || v[i+1].Actor != v[i].Actor }

// after is how many dots of v come before the next actor's.
func (v Vector) after(a Actor) int {
	i, found := slices.BinarySearchFunc(v, Dot{a, math.MaxUint64}, Dot.Compare)
	if found {
		i++
	}
	return i
}

// Max is the highest sequence of a that v covers, 0 when there is none.
func (v Vector) Max(a Actor) uint64 {
	if i := v.after(a); i > 0 && v[i-1].Actor == a {
		return v[i-1].Seq
	}
	return 0
}

// Of is the part of v that is about one actor.
func (v Vector) Of(a Actor) Vector {
	start, _ := slices.BinarySearchFunc(v, Dot{Actor: a}, Dot.Compare)
	end := v.after(a)
	return v[start:end:end]
}

// Covers reports whether v has seen d. No vector covers a dot whose sequence
// is 0.
func (v Vector) Covers(d Dot) bool {
	i, found := slices.BinarySearchFunc(v, d, Dot.Compare)
	return d.Seq != 0 && i < len(v) && v[i].Actor == d.Actor && (!found || v.top(i))
}

// Descends reports whether v covers all that o covers. Every vector descends
// itself and the empty one.
func (v Vector) Descends(o Vector) bool {
	i := 0
	for j, d := range o {
		if !o.top(j) {
			continue
		}
		for i < len(v) && v[i].Actor < d.Actor {
			i++
		}
		for ; i < len(v) && v[i].Actor == d.Actor && !v.top(i); i++ {
			if o.Covers(v[i]) {
				return false
			}
		}
		if i == len(v) || v[i].Actor != d.Actor || v[i].Seq < d.Seq {
			return false
		}
	}
	return true
}

// Equal reports whether v and o cover the same dots.
func (v Vector) Equal(o Vector) bool { return slices.Equal(v, o) }

// With is v after the write d, by an actor that knows all its earlier writes: it
// covers d, and what lies between the actor's entry and d. Exceptions below that
// entry stay, but for d itself.
func (v Vector) With(d Dot) Vector {
	if d.Seq == 0 || v.Covers(d) {
		return v
	}
	i, exception := slices.BinarySearchFunc(v, d, Dot.Compare)
	out := make(Vector, 0, len(v)+1)
	switch {
	case exception:
		return append(append(out, v[:i]...), v[i+1:]...)
	case i > 0 && v[i-1].Actor == d.Actor:
		out = append(out, v[:i-1]...) // the entry that d replaces
	default:
		out = append(out, v[:i]...)
	}
	return append(append(out, d), v[i:]...)
}

// Merge covers exactly what a or b covers. It is idempotent, commutative and
// associative, and returns an argument unchanged where that is the answer.
func Merge(a, b Vector) Vector {
	switch {
	case a.Descends(b):
		return a
	case b.Descends(a):
		return b
	}
	out := make(Vector, 0, len(a)+len(b))
	for i, j := 0, 0; i < len(a) || j < len(b); {
		var d Dot
		var seen bool
		switch c := order(a[i:], b[j:]); {
		case c < 0:
			d, seen = a[i], a.top(i) || b.Covers(a[i])
			i++
		case c > 0:
			d, seen = b[j], b.top(j) || a.Covers(b[j])
			j++
		default:
			d, seen = a[i], a.top(i) || b.top(j)
			i, j = i+1, j+1
		}
		// What was seen stands for itself only as the last of its actor.
		more := i < len(a) && a[i].Actor == d.Actor || j < len(b) && b[j].Actor == d.Actor
		if !seen || !more {
			out = append(out, d)
		}
	}
	return out
}

// order tells which list has the smaller dot in front.
func order(a, b []Dot) int {
	switch {
	case len(a) == 0:
		return +1
	case len(b) == 0:
		return -1
	}
	return a[0].Compare(b[0])
}

// Without covers what v covers but for the dots in unseen, which may be in any
// order and may hold dots that v does not cover.
func (v Vector) Without(unseen ...Dot) Vector {
	except := make(Vector, 0, len(unseen))
	for _, d := range unseen {
		if v.Covers(d) {
			except = append(except, d)
		}
	}
	if len(except) == 0 {
		return v
	}
	slices.SortFunc(except, Dot.Compare)
	except = slices.Compact(except)
	out := make(Vector, 0, len(v)+len(except))
	for i, d := range v {
		for len(except) > 0 && except[0].Compare(d) < 0 {
			out, except = append(out, except[0]), except[1:]
		}
		if !v.top(i) {
			out = append(out, d)
			continue
		}
		if len(except) > 0 && except[0] == d { // it ends lower
			except = except[1:]
			d.Seq--
			for n := len(out); n > 0 && out[n-1] == d; n-- {
				out = out[:n-1]
				d.Seq--
			}
		}
		if d.Seq > 0 {
			out = append(out, d)
		}
	}
	return out
}

// Gaps returns, in order, the writes that v knows to exist but does not cover.
// These are the dots that [Vector.Without] took out and no merge has put back.
//
// A gap inside an actor's entry is an exception. A gap at the end leaves the entry
// one below the missing write, at a sequence that is never minted. So with
// [SeqStep] 2, the gaps of {A:4, A:8, B:5} are A:4 and B:6.
func (v Vector) Gaps() (gaps []Dot) {
	for i, d := range v {
		switch {
		case !v.top(i):
			gaps = append(gaps, d)
		case d.Seq%SeqStep != 0:
			gaps = append(gaps, Dot{d.Actor, d.Seq + 1})
		}
	}
	return gaps
}

// WithGapsFilled returns a vector that covers everything that v covers, and its gaps.
func (v Vector) WithGapsFilled() Vector {
	for _, d := range v.Gaps() {
		v = v.With(d)
	}
	return v
}

// Satisfies reports whether an object with the vector v may answer a read by a
// client whose context is session. Every vector satisfies an empty session.
//
// Covering the session is not enough. The context of a put covers the values that
// its replica knew to be superseded, but has gaps for the siblings that superseded
// them. The writer's next put can carry that context to a replica that lacks those
// siblings, and that replica then holds neither a value nor its replacement. So v
// must not have gaps either. A gap that the session has too is harmless: that write
// existed before the client last saw its values, and did not supersede them.
func (v Vector) Satisfies(session Vector) bool {
	if len(session) == 0 {
		return true
	}
	if !v.Descends(session) {
		return false
	}
	known := session.Gaps()
	return !slices.ContainsFunc(v.Gaps(), func(d Dot) bool {
		_, found := slices.BinarySearchFunc(known, d, Dot.Compare)
		return !found
	})
}

// narrowed is v, or a vector that covers less of it when v is too large for a
// token. To have seen less is always safe: at worst a sibling stays.
func (v Vector) narrowed() Vector {
	if len(v) <= MaxEntries {
		return v
	}
	var out Vector // up to the first exception of each actor
	for i := 0; i < len(v) && len(out) < MaxEntries; i = v.after(v[i].Actor) {
		d := v[i]
		if !v.top(i) {
			d.Seq--
		}
		if d.Seq > 0 {
			out = append(out, d)
		}
	}
	return out
}
