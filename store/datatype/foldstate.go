package datatype

import (
	"cmp"
	"math"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// A maximum or minimum expires as a whole. Each put keeps the key alive until the put expires, or
// until it is replaced or deleted. The invariant is:
//
//	A put counts if no write has removed it, and the key has been alive without a break since.
//
// A put that arrives late can close any gap, so a write must not forget when the siblings that it
// supersedes were alive, or the values that have lapsed (expired before a gap). It records both in
// its history (foldhistory.go), and it never supersedes a sibling that it has not read. Only
// [DropGarbage] and the purge of the key remove that history.

// A part is a sibling that holds a number, together with its parsed form.
type part struct {
	object.Sibling
	parsed decimal
}

// span returns the lifetime of p, which includes the values that it renewed, without its value.
func (p *part) span() span {
	return span{dot: p.Dot, fromMS: cmp.Or(p.SinceMS, p.ModifiedMS), untilMS: cmp.Or(p.ExpiresMS, math.MaxInt64)}
}

// A foldState is the merged state of the siblings of a maximum or minimum.
type foldState struct {
	foldHistory
	object object.Object
	// parts holds the numbers that have not been removed, even if they have expired.
	parts []part
	// others holds the live values that do not fit the bucket's mode, because they predate it.
	others []object.Sibling
	// sinceMS is the start of the current lifetime. Values that had expired by then have lapsed. It
	// is [math.MaxInt64] if the key has no live number.
	sinceMS int64
}

// readFold returns the state of o at nowMS, in Unix milliseconds.
func readFold(o object.Object, nowMS int64) foldState {
	s := foldState{foldHistory: joinHistories(o), object: o, sinceMS: math.MaxInt64}
	for _, sib := range o.Siblings {
		if sib.Tombstone {
			continue
		}

		if parsed, err := (fold{}).parse(sib.Value); err == nil {
			s.parts = append(s.parts, part{sib, parsed})
		} else if !sib.Expired(nowMS) {
			s.others = append(s.others, sib)
		}
	}

	for _, r := range s.removals {
		s.remove(r)
	}

	if slices.ContainsFunc(s.parts, func(p part) bool { return !p.Expired(nowMS) }) {
		s.sinceMS = s.aliveSinceMS(nowMS)
	}
	return s
}

// aliveSinceMS returns the start of the lifetime that includes atMS, or atMS if there is none. It
// unpacks the history if that lifetime reaches into it.
func (s *foldState) aliveSinceMS(atMS int64) int64 {
	sinceMS := chainStartMS(s.allSpans(), atMS)
	if len(s.packed) > 0 && s.packedUntilMS > sinceMS {
		s.unpack()
		return s.aliveSinceMS(sinceMS)
	}
	return sinceMS
}

// allSpans returns a copy of the unpacked spans, together with the spans of the parts.
func (s *foldState) allSpans() []span {
	spans := slices.Clone(s.spans)
	for i := range s.parts {
		spans = append(spans, s.parts[i].span())
	}
	return spans
}

// chainStartMS returns how far overlapping spans reach back from atMS. It reorders spans.
func chainStartMS(spans []span, atMS int64) int64 {
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(b.untilMS, a.untilMS) })
	for i := 0; i < len(spans) && spans[i].untilMS > atMS; i++ {
		atMS = min(atMS, spans[i].fromMS)
	}
	return atMS
}

// visible returns the values that a read merges. Those from the history come last, and have no
// metadata.
func (s *foldState) visible() (visible []part) {
	for _, p := range s.parts {
		if !p.Expired(s.sinceMS) {
			visible = append(visible, p)
		}
	}

	for _, x := range s.spans {
		if x.untilMS <= s.sinceMS || x.value == "" {
			continue
		}
		if parsed, err := parseDecimal(x.value); err == nil {
			sib := object.Sibling{Dot: x.dot, Value: []byte(x.value), ModifiedMS: x.fromMS, ExpiresMS: x.untilMS}
			visible = append(visible, part{sib, parsed})
		}
	}
	return visible
}

// context returns a reader's context. It omits the lapsed siblings, which the reader
// has not seen. It does cover the dots in the history, and so records which lifetime was read.
func (s *foldState) context() version.Vector {
	var lapsed []version.Dot
	for i := range s.parts {
		if s.parts[i].Expired(s.sinceMS) {
			lapsed = append(lapsed, s.parts[i].Dot)
		}
	}

	context := s.withRemoved(s.object.Vector).Without(lapsed...)
	if s.isEmpty() {
		return context
	}

	// The context of a removal may cover a history that this reader has not received.
	sinceMS := s.hiddenUntilMS()
	for _, r := range s.removals {
		if !s.object.Vector.Descends(r.context) {
			sinceMS = max(sinceMS, r.sinceMS)
		}
	}
	return withLifetime(context, sinceMS)
}

// hiddenUntilMS returns the end of the latest lifetime that a reader does not see. Unlike
// s.sinceMS, it changes only together with the result of a read, which matters because ETags
// include it.
func (s *foldState) hiddenUntilMS() int64 {
	untilMS := s.packedUntilMS
	for _, x := range s.allSpans() {
		if x.untilMS <= s.sinceMS {
			untilMS = max(untilMS, x.untilMS)
		}
	}
	return untilMS
}

// withLifetime returns a context that does not remove the values that had expired at sinceMS.
func withLifetime(context version.Vector, sinceMS int64) version.Vector {
	return reading{since: timestampAt(sinceMS)}.addTo(context)
}

// replace applies the context of m.
func (s *foldState) replace(m Mutation, nowMS int64) {
	if len(m.Context) == 0 {
		return
	}

	since := readingOf(m.Context).since
	r := removal{context: m.Context.WithDigests(nil), sinceMS: since.ms(), untilMS: nowMS}
	if !m.Deletes() {
		r.untilMS++ // The put must overlap the values that it replaces.
	}

	if !s.withRemoved(s.object.Vector).Descends(r.context) {
		s.removals = append(s.removals, r)
	}
	s.remove(r)
}

// remove removes the values that the client of r has seen, but keeps their lifetimes up to the time
// of r.
func (s *foldState) remove(r removal) {
	if s.packedUntilMS > r.sinceMS {
		s.unpack()
	}

	s.others = slices.DeleteFunc(s.others, func(sib object.Sibling) bool { return r.context.Covers(sib.Dot) })
	s.parts = slices.DeleteFunc(s.parts, func(p part) bool {
		if !r.covers(p.span()) {
			return false
		}

		s.add(p.span())
		return true
	})

	for i := range s.spans {
		if x := &s.spans[i]; r.covers(*x) {
			x.end(r.untilMS)
		}
	}
}

// moveLapsed moves the lapsed parts into the history.
//
// A renewal that reaches a value also reaches all values that expired later. A part therefore
// stands in for the less extreme values that had lapsed when it was written.
func (f fold) moveLapsed(s *foldState) {
	for _, p := range s.parts {
		if !p.Expired(s.sinceMS) {
			continue
		}

		s.unpack()
		seen := decodeHistory(&p.Sibling).seen
		for i, x := range s.spans {
			if x.value == "" || x.untilMS > p.ExpiresMS || !seen.Covers(x.dot) {
				continue
			}
			if old, err := parseDecimal(x.value); err == nil && f.join(p.parsed, old) == p.parsed {
				s.spans[i].value = ""
			}
		}

		x := p.span()
		x.value = string(p.parsed.append(nil))
		s.add(x)
	}
}

// valueDots returns the dots of the siblings whose values s still has.
func (s *foldState) valueDots() (dots []version.Dot) {
	for i := range s.parts {
		dots = append(dots, s.parts[i].Dot)
	}
	for i := range s.others {
		dots = append(dots, s.others[i].Dot)
	}
	return dots
}

// store returns an update in which sib has the history of s. supersedes must cover the siblings
// that s has removed.
func (s *foldState) store(sib object.Sibling, supersedes version.Vector) Update {
	o := s.object
	s.removals = slices.DeleteFunc(s.removals, func(r removal) bool { return o.Vector.Descends(r.context) })

	// Another replica may move an expiring sibling into its history. Even an empty history shows
	// that this write has replaced that sibling.
	mayLapse := func(old object.Sibling) bool { return old.ExpiresMS != 0 || old.History != "" }
	if !s.isEmpty() || slices.ContainsFunc(o.Siblings, mayLapse) {
		sib.History = s.encode(o.Vector, s.valueDots())
		sib.Attempt = object.AttemptOnly // Another attempt may have a different history.
	}

	return Update{Sibling: sib, Supersedes: supersedes}
}

// ReplaceUnmerged returns the update for a write to the maximum or minimum o that leaves concurrent
// values as siblings: a delete, or a put at a fallback node. sib is the client's value or tombstone
// with its timestamp, and may lack a dot. See [Plan.ContinuesLifetime].
func ReplaceUnmerged(m Mutation, o object.Object, sib object.Sibling) Update {
	nowMS := sib.ModifiedMS
	s := readFold(o, nowMS)
	s.replace(m, nowMS)

	if !sib.Tombstone {
		isReplaced := func(x span) bool { return x.value == "" && m.Context.Covers(x.dot) }
		replaced := slices.DeleteFunc(slices.Clone(s.spans), func(x span) bool { return !isReplaced(x) })

		sib.SinceMS = chainStartMS(replaced, nowMS)
		s.spans = slices.DeleteFunc(s.spans, func(x span) bool { return isReplaced(x) && x.untilMS > sib.SinceMS })
	} else if sib.Dot.Seq != 0 {
		s.combineDeleted(sib.Dot, nowMS)
	}

	if len(s.valueDots()) == 0 {
		return s.store(sib, o.Vector)
	}

	// This node may not store the concurrent values, so it must keep the values that they replaced.
	return s.store(sib, intersect(o.Vector, s.withRemoved(m.Context.WithDigests(nil))).Without(s.valueDots()...))
}

// combineDeleted combines the lifetimes of a key that is deleted very often, on behalf of the
// delete with the given dot and time. See [maxDeletedGapMS].
func (s *foldState) combineDeleted(dot version.Dot, nowMS int64) {
	if s.unpack(); len(s.spans) < manyLifetimes {
		return
	}

	combined := span{dot: dot, fromMS: nowMS, isCutShort: true}
	s.spans = slices.DeleteFunc(s.spans, func(x span) bool {
		if !x.isCutShort || x.untilMS < nowMS-maxDeletedGapMS {
			return false
		}

		combined.fromMS, combined.untilMS = min(combined.fromMS, x.fromMS), max(combined.untilMS, x.untilMS)
		return true
	})

	if combined.untilMS != 0 {
		s.add(combined)
	}
}

// intersect returns a vector that covers the dots that both a and b cover.
func intersect(a, b version.Vector) (both version.Vector) {
	for _, d := range a {
		both = both.With(version.Dot{Actor: d.Actor, Seq: min(d.Seq, b.Max(d.Actor))})
	}
	return both.Without(append(a.Gaps(), b.Gaps()...)...)
}

// dropFoldGarbage implements [DropGarbage] for a maximum or minimum. It adds a tombstone with the
// remaining history, and the next put frees the space. Rewriting the value instead would give it a
// dot that the contexts of clients do not cover.
func dropFoldGarbage(o, proven object.Object, dot version.Dot, beforeMS int64) (Update, bool) {
	s := readFold(o, beforeMS)
	s.unpack()
	n := len(s.spans) + len(s.removals)

	horizonMS := s.aliveSinceMS(beforeMS)
	isProven := version.Merge(proven.Vector, joinHistories(proven).seen).Without(s.valueDots()...).Covers

	// The span of a removed sibling is derived from the removal, so both stay until the next write.
	tombstone := object.Sibling{Dot: dot, Tombstone: true, ModifiedMS: beforeMS}
	for _, sib := range o.Siblings {
		if slices.ContainsFunc(s.removals, func(r removal) bool { return r.context.Covers(sib.Dot) }) {
			return Update{}, false
		}
		tombstone.ModifiedMS = min(tombstone.ModifiedMS, sib.ModifiedMS-1)
	}

	s.spans = slices.DeleteFunc(s.spans, func(x span) bool { return x.untilMS <= horizonMS && isProven(x.dot) })
	s.removals = slices.DeleteFunc(s.removals, func(r removal) bool { return isProven(r.dot) })
	if len(s.spans)+len(s.removals) == n {
		return Update{}, false
	}
	return s.store(tombstone, nil), true
}
