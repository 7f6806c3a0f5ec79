package datatype

import (
	"encoding/binary"
	"slices"

	"starling/store/datatype/crdt"
	"starling/store/object"
	"starling/store/varint"
	"starling/store/version"
)

// A foldHistory is the decoded [object.Sibling.History] of a maximum or minimum. Its spans and
// removals are observed-remove sets.
type foldHistory struct {
	seen     version.Vector
	removals []removal
	spans    []span // sorted by compareSpans

	// packed holds further spans, none of which ends after packedUntilMS. Reads skip them and puts
	// copy them, unless a renewal has reached them or a new lifetime starts.
	packed        []byte
	packedUntilMS int64
	// actors lists the actors of all spans that were unpacked, including those removed since.
	actors []version.Actor
}

// A span is the lifetime of a superseded sibling, in Unix milliseconds.
type span struct {
	dot             version.Dot
	fromMS, untilMS int64
	// value is the lapsed number. It is empty if the number can no longer be the result of a read.
	value string
	// isCutShort is true if the sibling was removed before it expired.
	isCutShort bool
}

// end removes the value of x at atMS.
func (x *span) end(atMS int64) {
	x.value = ""
	if atMS < x.untilMS {
		x.untilMS, x.isCutShort = atMS, true
	}
}

func compareSpans(a, b span) int { return a.dot.Compare(b.dot) }

func joinSpans(a, b span) span {
	if b.value == "" {
		a.end(b.untilMS)
	}
	return a
}

// A removal is the context of a put or delete. It is stored if the write could not read all that
// the context covers, and then hides those siblings until a write has read and superseded them.
type removal struct {
	// dot is the dot of the write. In that write's own sibling it is stored as zero.
	dot     version.Dot
	context version.Vector
	// The client has not seen the values that had expired at sinceMS. untilMS is when the lifetimes
	// of the removed values end.
	sinceMS, untilMS int64
}

func (r *removal) covers(x span) bool { return x.untilMS > r.sinceMS && r.context.Covers(x.dot) }

func compareRemovals(a, b removal) int { return a.dot.Compare(b.dot) }

func (h *foldHistory) isEmpty() bool { return len(h.removals)+len(h.spans)+len(h.packed) == 0 }

// withRemoved returns a vector that covers v and the contexts of all removals.
func (h *foldHistory) withRemoved(v version.Vector) version.Vector {
	for i := range h.removals {
		v = version.Merge(v, h.removals[i].context)
	}
	return v
}

// Reflected returns a vector that covers the writes that o includes or has replaced. It differs
// from o.Vector only if a write to a maximum or minimum could not read the values that it replaced.
func Reflected(o object.Object) version.Vector {
	v := o.Vector
	for i := range o.Siblings {
		if sib := &o.Siblings[i]; sib.History != "" && sib.History[0]&historyHasRemovals != 0 {
			h := decodeHistory(sib)
			v = h.withRemoved(v)
		}
	}
	return v
}

func (h *foldHistory) add(x span) {
	if i, found := slices.BinarySearchFunc(h.spans, x, compareSpans); found {
		h.spans[i] = joinSpans(h.spans[i], x)
	} else {
		h.spans = slices.Insert(h.spans, i, x)
	}
}

// joinHistories returns the join of the histories of all siblings of o.
func joinHistories(o object.Object) (h foldHistory) {
	isFirst := true
	for i := range o.Siblings {
		switch sib := &o.Siblings[i]; {
		case sib.History == "":
		case isFirst:
			h, isFirst = decodeHistory(sib), false
		default:
			h.join(decodeHistory(sib))
		}
	}
	return h
}

func (h *foldHistory) join(other foldHistory) {
	h.unpack()
	other.unpack()

	h.spans = crdt.JoinObserved(
		crdt.Observed[span]{Entries: h.spans, Seen: h.seen},
		crdt.Observed[span]{Entries: other.spans, Seen: other.seen},
		compareSpans, func(x span) version.Dot { return x.dot }, joinSpans)

	h.removals = crdt.JoinObserved(
		crdt.Observed[removal]{Entries: h.removals, Seen: h.seen},
		crdt.Observed[removal]{Entries: other.removals, Seen: other.seen},
		compareRemovals, func(r removal) version.Dot { return r.dot }, func(r, _ removal) removal { return r })

	h.seen = version.Merge(h.seen, other.seen)
	h.actors = append(h.actors, other.actors...)
}

const (
	// historyHasRemovals is a flag of an encoded history, next to [object.GarbageFlag].
	historyHasRemovals = 2
	// minGarbageBytes is the size of the encoded spans from which they are worth a proof.
	minGarbageBytes = 64
)

// encode returns the history for a write that has read an object with the given vector, and leaves
// the siblings in kept. Times and dots are encoded with [crdt.Deltas]:
//
//	history  flags, seen, number of removals, removals, packedUntilMS, spans
//	removal  dot, context, sinceMS, untilMS
//	span     dot, fromMS, untilMS, twice the value's length plus isCutShort, value
func (h *foldHistory) encode(vector version.Vector, kept []version.Dot) string {
	if len(h.spans) > 0 {
		h.unpack()
	}

	// An actor that was pruned from the object's vector is needed only for its spans and removals.
	seen := vector
	for _, actor := range h.actors {
		seen = version.Merge(seen, h.seen.ForActor(actor))
	}
	if len(h.packed) > 0 {
		seen = version.Merge(seen, h.seen)
	}
	h.pack()

	var d crdt.Deltas
	flags := flagIf(len(h.packed) >= minGarbageBytes, object.GarbageFlag) |
		flagIf(len(h.removals) > 0, historyHasRemovals|object.GarbageFlag)
	b := d.AppendVector(append(make([]byte, 0, 64), byte(flags)), seen.Without(kept...))

	b = binary.AppendUvarint(b, uint64(len(h.removals)))
	for _, r := range h.removals {
		b = d.AppendVector(d.AppendDot(b, r.dot), r.context)
		b = d.AppendTime(d.AppendTime(b, r.sinceMS), r.untilMS)
	}

	return string(d.AppendTime(b, h.packedUntilMS)) + string(h.packed)
}

// decodeHistory returns the history of sib with its spans packed. It ignores a malformed history.
func decodeHistory(sib *object.Sibling) (h foldHistory) {
	var d crdt.Deltas
	r := varint.NewReader([]byte(sib.History))
	r.Uvarint() // the flags
	h.seen = d.Vector(&r)

	const minRemovalBytes = 4
	for range r.Length(minRemovalBytes) {
		x := removal{dot: d.Dot(&r), context: d.Vector(&r), sinceMS: d.Time(&r), untilMS: d.Time(&r)}
		if x.dot.Seq == 0 {
			x.dot = sib.Dot
		}
		h.removals, h.actors = append(h.removals, x), append(h.actors, x.dot.Actor)
	}
	slices.SortFunc(h.removals, compareRemovals)

	h.packedUntilMS, h.packed = d.Time(&r), r.Rest()
	if r.Err() != nil {
		return foldHistory{}
	}
	return h
}

// pack encodes h.spans. If there are any, h.packed must be empty.
func (h *foldHistory) pack() {
	var d crdt.Deltas
	for _, x := range h.spans {
		b := d.AppendTime(d.AppendTime(d.AppendDot(h.packed, x.dot), x.fromMS), x.untilMS)
		b = binary.AppendUvarint(b, uint64(2*len(x.value))+flagIf(x.isCutShort, 1))
		h.packed, h.packedUntilMS = append(b, x.value...), max(h.packedUntilMS, x.untilMS)
	}
	h.spans = nil
}

// unpack moves the packed spans to h.spans.
func (h *foldHistory) unpack() {
	if len(h.packed) == 0 {
		return
	}

	const typicalSpanBytes = 6
	added := h.spans
	h.spans = make([]span, 0, len(h.packed)/typicalSpanBytes+len(added)+1)

	var d crdt.Deltas
	for r := varint.NewReader(h.packed); len(r.Rest()) > 0; {
		x := span{dot: d.Dot(&r), fromMS: d.Time(&r), untilMS: d.Time(&r)}
		n := r.Uvarint()
		x.isCutShort, x.value = n%2 != 0, string(r.Bytes(int(min(n/2, uint64(len(r.Rest()))))))
		if r.Err() != nil {
			break
		}

		h.spans = append(h.spans, x)
		if !slices.Contains(h.actors, x.dot.Actor) {
			h.actors = append(h.actors, x.dot.Actor)
		}
	}

	h.packed, h.packedUntilMS = nil, 0
	for _, x := range added {
		h.add(x)
	}
}
