package version

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
)

// MaxEntries is the maximum number of dots, including exceptions, that a put may grow a vector to
// and that a context token can carry. A key's vector gains one entry for every actor that writes
// the key: one per replica, plus one for each restart that forced a replica to retire its actor.
const MaxEntries = 2048

// Actor identifies the source of a sequence of dots: one store during one continuous period of
// holding one partition. It is 64 random bits, and is never reused after that period ends.
type Actor uint64

// String returns the actor as 16 hexadecimal digits.
func (a Actor) String() string { return fmt.Sprintf("%016x", uint64(a)) }

// Dot identifies a write by its actor and a sequence number, which is at least 1. The zero Dot does
// not identify any write.
type Dot struct {
	Actor Actor
	Seq   uint64
}

// SeqStep is the increment between an actor's sequence numbers. Stores assign only multiples of
// SeqStep, which lets a vector record a gap at the end of an actor's entry. See [Vector.Gaps].
const SeqStep = 2

// MinBackupSeq is the first of the sequence numbers that are reserved for restores. A dot in this
// range records that a backup has been merged into the key, so it is never pruned from a vector.
const MinBackupSeq = 1 << 62

// Compare orders dots by actor and then by sequence number. This is not a causal order.
func (d Dot) Compare(o Dot) int {
	if c := cmp.Compare(d.Actor, o.Actor); c != 0 {
		return c
	}
	return cmp.Compare(d.Seq, o.Seq)
}

// String formats the dot as "actor:sequence".
func (d Dot) String() string {
	// A scan formats millions of dots, for which package fmt is too slow.
	var actor [8]byte
	binary.BigEndian.PutUint64(actor[:], uint64(d.Actor))

	text := append(hex.AppendEncode(make([]byte, 0, 40), actor[:]), ':')
	return string(strconv.AppendUint(text, d.Seq, 10))
}

// Vector is a version vector with exceptions. It represents the exact set of writes to a key that a
// replica or client has seen.
//
// The dots are sorted and distinct. An actor's last dot means that this write and all of the
// actor's earlier writes have been seen, except for the actor's other listed dots, which are the
// exceptions. For example, {A:3, A:7, B:2} covers A's writes up to 7 except A:3, and B's writes up
// to 2. Equal sets have equal vectors, no sequence number is 0, and the nil Vector is the empty
// set.
//
// A Vector is immutable once shared. Methods never modify their receiver.
type Vector []Dot

// isMax reports whether v[i] is the last dot of its actor. The actor's other dots are exceptions.
func (v Vector) isMax(i int) bool { return i+1 == len(v) || v[i+1].Actor != v[i].Actor }

// endOf returns the index just past the last dot whose actor is a or lower.
func (v Vector) endOf(a Actor) int {
	i, found := slices.BinarySearchFunc(v, Dot{a, math.MaxUint64}, Dot.Compare)
	if found {
		i++
	}
	return i
}

// Max returns the highest sequence number of actor a that v covers, or 0 if v covers no dot of a.
func (v Vector) Max(a Actor) uint64 {
	if i := v.endOf(a); i > 0 && v[i-1].Actor == a {
		return v[i-1].Seq
	}
	return 0
}

// ForActor returns the dots of v that belong to actor a, including its exceptions.
func (v Vector) ForActor(a Actor) Vector {
	start, _ := slices.BinarySearchFunc(v, Dot{Actor: a}, Dot.Compare)
	end := v.endOf(a)
	return v[start:end:end]
}

// Covers reports whether d is in the set that v represents. A dot with sequence number 0 is never
// covered.
func (v Vector) Covers(d Dot) bool {
	i, found := slices.BinarySearchFunc(v, d, Dot.Compare)
	return d.Seq != 0 && i < len(v) && v[i].Actor == d.Actor && (!found || v.isMax(i))
}

// Descends reports whether v covers every dot that o covers. Every vector descends from itself and
// from the empty vector.
func (v Vector) Descends(o Vector) bool {
	i := 0
	for j, d := range o {
		if !o.isMax(j) {
			continue
		}

		for i < len(v) && v[i].Actor < d.Actor {
			i++
		}

		for ; i < len(v) && v[i].Actor == d.Actor && !v.isMax(i); i++ {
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

// With returns a vector that also covers d and all sequence numbers between the actor's previous
// maximum and d. This assumes that the actor has seen all of its own earlier writes. Existing
// exceptions other than d are kept.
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

// Merge returns a vector that covers exactly the dots that a or b covers. It is idempotent,
// commutative and associative. If one argument already covers the other, Merge returns that
// argument.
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
		switch c := compareHeads(a[i:], b[j:]); {
		case c < 0:
			d, seen = a[i], a.isMax(i) || b.Covers(a[i])
			i++
		case c > 0:
			d, seen = b[j], b.isMax(j) || a.Covers(b[j])
			j++
		default:
			d, seen = a[i], a.isMax(i) || b.isMax(j)
			i, j = i+1, j+1
		}

		// Exceptions are always listed. A covered dot is listed only if it is the last dot of its
		// actor.
		hasMore := i < len(a) && a[i].Actor == d.Actor || j < len(b) && b[j].Actor == d.Actor
		if !seen || !hasMore {
			out = append(out, d)
		}
	}

	return out
}

// compareHeads compares the first dots of two lists. An empty list sorts last.
func compareHeads(a, b []Dot) int {
	switch {
	case len(a) == 0:
		return +1
	case len(b) == 0:
		return -1
	}
	return a[0].Compare(b[0])
}

// Without returns a vector that covers the same dots as v, except for the dots in unseen. unseen
// may be in any order and may include dots that v does not cover.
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
			out = append(out, except[0])
			except = except[1:]
		}

		if !v.isMax(i) {
			out = append(out, d)
			continue
		}

		if len(except) > 0 && except[0] == d { // removing the actor's last dot lowers its maximum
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

// Gaps returns, in order, the writes that v shows to exist but does not cover. These are the dots
// that [Vector.Without] removed and that no merge has restored.
//
// A gap below an actor's maximum is an exception. A gap at the end leaves the maximum one below the
// missing write, at a sequence number that is never assigned. For example, with a [SeqStep] of 2,
// the gaps of {A:4, A:8, B:5} are A:4 and B:6.
func (v Vector) Gaps() (gaps []Dot) {
	for i, d := range v {
		switch {
		case !v.isMax(i):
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

// Satisfies reports whether an object with vector v may be returned to a client whose context is
// session. Every vector satisfies an empty session.
//
// Covering the session is not enough. The context returned by a put covers the values that were
// superseded on its replica, but has gaps for the siblings that superseded them. The client's next
// put can carry that context to a replica that lacks those siblings, leaving that replica with
// neither the old value nor its replacement. v must therefore have no gaps either. A gap that the
// session also has is harmless: that write existed before the client last saw its values, and did
// not supersede them.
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

// truncated returns v if it fits in a token, and otherwise a vector that covers a subset of v.
// Covering fewer dots is always safe: at worst, a put leaves an extra sibling.
func (v Vector) truncated() Vector {
	if len(v) <= MaxEntries {
		return v
	}

	// Digests are not writes. They restrict what a put changes, so dropping them is not safe.
	digests := v.Digests()
	v = v.WithDigests(nil)

	var out Vector // covers each actor's dots below its first exception
	for i := 0; i < len(v) && len(out)+len(digests) < MaxEntries; i = v.endOf(v[i].Actor) {
		d := v[i]
		if !v.isMax(i) {
			d.Seq--
		}
		if d.Seq > 0 {
			out = append(out, d)
		}
	}

	return out.WithDigests(digests)
}
