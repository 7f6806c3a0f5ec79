package datatype

import (
	"slices"

	"starling/internal/invariant"
	"starling/store/object"
	"starling/store/version"
)

// A storedMap is the merged state of an object's siblings, as of the time passed to [readState].
type storedMap struct {
	mapState
	contentType string
	// newest has the dot and timestamp of the newest sibling, and the key's metadata.
	newest object.Sibling
	// others holds the live values that do not fit the bucket's mode, because they predate it.
	others []object.Sibling
}

func (s *storedMap) exists() bool    { return s.root.kind() != entryNone }
func (s *storedMap) isCounter() bool { return s.contentType == object.CounterStateType }

// readState joins the siblings of o that have the given content type. If nowMS is zero, the key's
// latest lifetime is visible even if it has ended. Only the values in others share memory with o.
func readState(o object.Object, contentType string, nowMS int64) storedMap {
	return readStateWith(decodeMap, o, contentType, nowMS)
}

// readPackedState is like readState, but may leave blocks packed if their fields have no expired
// data and need no upkeep. See mapblock.go.
func readPackedState(o object.Object, contentType string, nowMS int64) storedMap {
	if len(o.Siblings) != 1 { // A join needs all fields.
		return readState(o, contentType, nowMS)
	}
	return readStateWith(decodePackedMap, o, contentType, nowMS)
}

func readStateWith(decode func([]byte) (mapState, error), o object.Object, contentType string, nowMS int64) storedMap {
	s := storedMap{contentType: contentType, newest: object.Sibling{Tombstone: true}}

	for i := range o.Siblings {
		if sib := &o.Siblings[i]; sib.ContentType == contentType {
			if state, err := decode(sib.Value); err == nil {
				s.join(state, sib)
			}
		}
	}

	for i := range o.Siblings {
		if sib := &o.Siblings[i]; sib.ContentType != contentType && !s.include(sib) && !isDead(sib, nowMS) {
			s.others = append(s.others, *sib)
		}
	}
	s.seen = version.Merge(s.seen, o.Vector)

	if len(o.Siblings) > 1 {
		s.inheritExpiry()
		s.resolveDuplicates()
	}

	// The purge removes a key whose siblings are all dead, so such a key must read as absent.
	isLive, _ := Base{}.Visible(o, nowMS)
	s.markExpired(nowMS, !isLive)
	s.unpackUnlessObject(&s.root)

	if len(s.newest.Meta) > 0 && (s.metaTime < s.life.from || !s.exists()) {
		s.newest.Meta, s.metaTime = nil, 0
	}
	return s
}

// join merges the state of a sibling into s. A tombstone supplies the key's metadata and
// modification time only if all siblings are tombstones.
func (s *storedMap) join(state mapState, sib *object.Sibling) {
	metaTime := s.metaTime
	isFirstValue := s.newest.Tombstone && !sib.Tombstone
	isComparable := s.newest.Tombstone == sib.Tombstone

	if isFirstValue || isComparable && state.metaTime > metaTime {
		s.newest.Meta, metaTime = slices.Clone(sib.Meta), state.metaTime
	}
	if isFirstValue || isComparable && byAge(sib, &s.newest) > 0 {
		s.newest.Dot, s.newest.ModifiedMS, s.newest.Tombstone = sib.Dot, sib.ModifiedMS, sib.Tombstone
	}

	if len(s.seen) > 0 || s.clock > 0 {
		state = joinMaps(s.mapState, state)
	}
	s.mapState = state
	s.metaTime = metaTime
}

// include merges a JSON object that was stored before the bucket became a map bucket, as if it were
// a put with an empty context. It returns false for any other sibling.
func (s *storedMap) include(sib *object.Sibling) bool {
	if sib.Tombstone || s.isCounter() {
		return false
	}

	doc, err := parseMapDocument(sib.ContentType, sib.Value)
	if err != nil {
		return false
	}

	var state mapState
	m := newMapEditor(&state, state.nextWrite(sib.Dot, sib.ModifiedMS), nil)
	m.types = doc.types
	m.assign(m.root(), doc.value, false)
	state.metaTime = m.write.time
	state.periods = []period{periodOf(sib, m.write.time)}

	// The put has seen nothing, not even the earlier writes of its actor.
	state.seen = nil
	s.join(state, sib)
	return true
}

// readAnyState is like readState for whichever type of state o holds, and does not depend on the
// time. It returns false if o holds no state.
func readAnyState(o object.Object) (storedMap, bool) {
	contentType, ok := stateTypeOf(o)
	if !ok {
		return storedMap{}, false
	}
	return readState(o, contentType, 0), true
}

// IsFragment reports whether o is a map or counter that was created without a majority of its
// owners, and so may lack older data.
func (mapType) IsFragment(o object.Object) bool { return readHeaders(o).isPartial }

// stateTypeOf returns the content type of the state in o. It returns false if o holds no state.
func stateTypeOf(o object.Object) (string, bool) {
	i := slices.IndexFunc(o.Siblings, object.Sibling.HoldsState)
	if i < 0 {
		return "", false
	}
	return o.Siblings[i].ContentType, true
}

// store returns a sibling with the given dot that holds the state. If the key is absent, the
// sibling is a tombstone, which keeps the state until the key is purged. A tombstone without the
// state would let a concurrent write bring back everything that was removed.
func (s *storedMap) store(dot version.Dot) object.Sibling {
	sib := object.Sibling{Dot: dot, ModifiedMS: s.newest.ModifiedMS, ContentType: s.contentType}

	if s.exists() {
		sib.Meta, sib.ExpiresMS = s.newest.Meta, s.life.untilMS
	} else {
		sib.Tombstone = true
		if s.endLife() {
			s.metaTime = s.clock
			s.recordDeletedLife(dot)
		}
	}

	sib.Value = s.encode()
	if invariant.Enabled {
		s.assertEncodedAs(sib.Value)
	}
	return sib
}

// assertEncodedAs checks that other nodes can read a state that is about to be stored, and that it
// still records all writes that s has seen.
func (s *storedMap) assertEncodedAs(value []byte) {
	if decoded, err := decodePackedMap(value); err != nil {
		invariant.Failf("datatype: a write has produced an invalid state: %v", err)
	} else if !decoded.seen.Descends(s.seen) {
		invariant.Failf("datatype: the stored state has seen %v instead of %v", decoded.seen, s.seen)
	}
}

// supersedes returns a vector that covers all siblings of o except s.others.
func (s *storedMap) supersedes(o object.Object) version.Vector {
	var kept []version.Dot
	for i := range s.others {
		kept = append(kept, s.others[i].Dot)
	}
	return o.Vector.Without(kept...)
}

// rewrite returns an update that replaces the siblings of o with s on behalf of no client. It keeps
// the key's modification time and expiry.
func (s *storedMap) rewrite(o object.Object, dot version.Dot) Update {
	s.seen = s.seen.With(dot)
	s.compact(dot.Actor)
	return Update{Sibling: s.store(dot), Supersedes: s.supersedes(o)}
}

// context returns a vector that covers the object's vector and all data in s. The object's vector
// is not enough, because retired actors may have been pruned from it while their data is still in
// the state.
func (s *mapState) context(vector version.Vector) version.Vector {
	if vector.Descends(s.seen) {
		return vector
	}

	cover := func(dot version.Dot) {
		if !vector.Covers(dot) {
			vector = version.Merge(vector, s.seen.ForActor(dot.Actor))
		}
	}

	for _, p := range s.periods {
		if p.from >= s.life.from {
			cover(p.dot)
		}
	}

	s.root.walk(func(f *mapField) {
		for i := range f.entries {
			cover(f.entries[i].dot)
		}
		for i := range f.shares {
			if sh := &f.shares[i]; !sh.isRemoved() {
				cover(sh.dotOf(sh.added.lastSeq()))
			}
		}
	})

	return vector
}

// visibleSince returns the time before which a reader sees none of the data in s, or 0 if the
// reader sees all of it.
func (s *mapState) visibleSince() timestamp {
	if s.hasExpired {
		return s.life.from
	}
	return 0
}

// view returns the result of reading s, given the vector of its object. A counter is followed by
// the values that do not fit. A map hides them, and never has more than one value.
func (s *storedMap) view(vector version.Vector, typed bool) (v View) {
	read := reading{since: s.visibleSince()}

	if s.exists() {
		visible := s.newest
		visible.ExpiresMS, visible.IsExpiryDefault = s.life.untilMS, s.life.isDefault
		if typed {
			visible.ContentType, visible.Value = TypedMapType, s.root.appendTypedJSON(nil)
		} else {
			visible.ContentType, visible.Value = jsonType, s.root.appendJSON(make([]byte, 0, 16*len(s.root.children)))
		}
		v.Live = []object.Sibling{visible}
	}

	switch {
	case s.isCounter():
		v.Live = append(v.Live, distinct(s.others)...)
	case len(v.Live) > 0:
		read.base, read.clock = s.root.fingerprint(), s.clock
	case len(s.others) > 0:
		v.Live = []object.Sibling{s.others[indexOfNewest(s.others)]}
	}

	v.Context = read.addTo(s.context(vector))
	return v
}

// result returns the response to m, which s includes. vector is the vector of the object, and seen
// covers what the write has seen. dot is the dot of the write, or zero if it was a retry.
func (s *storedMap) result(m Mutation, vector, seen version.Vector, dot version.Dot) Result {
	for i := range s.others { // No response to a write shows these values.
		vector = vector.Without(s.others[i].Dot)
	}
	s.others = nil

	switch op := m.Op.(type) {
	case *Add:
		n, _ := s.root.count().int64() // It was in range when it was written.
		return Result{Context: reading{since: s.visibleSince()}.addTo(s.context(vector)), Count: n}

	case *Patch:
		if op.Minimal {
			return Result{}
		}

		s.unpackAll()
		switch v := s.view(vector, op.Typed); {
		case len(v.Live) > 0:
			return Result{Context: v.Context, Document: v.Live[0].Value}
		case op.Typed:
			return Result{Context: v.Context, Document: new(mapField).appendTypedJSON(nil)}
		default:
			return Result{Context: v.Context, Document: []byte("{}")}
		}
	}

	return Result{Context: s.writerContext(m, vector, seen, dot)}
}

// writerContext returns the context for the response to a put or delete. That response contains no
// document, so the client has not seen concurrent writes. The context must not cover their data, or
// the client's next write would remove it.
func (s *storedMap) writerContext(m Mutation, vector, seen version.Vector, dot version.Dot) version.Vector {
	read := readingOf(m.Context)
	op := opKeyOf(TagOf(m.ID), RequestOf(m.ID))

	// The client's next put is based on the written document.
	written := reading{since: read.since}
	if put, ok := m.Op.(*Put); ok {
		doc, _ := parseMapDocument(put.ContentType, put.Value) // Apply has validated it.
		editor := mapEditor{state: &s.mapState, base: read.base}
		written.base, written.clock = editor.fingerprintOf(doc), s.timeOfRun(op)
	}

	// A put without a context does not rewrite values that are already equal. They keep the dots of
	// earlier writes, but are part of the client's document, so its next put must be able to remove
	// them.
	var kept fingerprint
	if m.Scope != SupersedeSeen {
		kept, written.since = written.base, s.visibleSince()
	}

	var unseen []version.Dot
	for _, p := range s.unseenRenewals(period{untilMS: m.Op.sibling().ExpiresMS}, seen) {
		if isOwnRun := op != 0 && s.hasNote(p.dot, op); !isOwnRun {
			unseen = append(unseen, p.dot)
		}
	}

	s.root.walkPaths(0, func(p pathHash, f *mapField) {
		if kept.describesCounter(p, f) {
			return
		}

		// A busy key has a marker from every unsettled write, and one of them keeps an object
		// alive.
		hasMarker := false
		for _, e := range slices.Backward(f.entries) {
			if e.isMarker() {
				e.text = "" // A fingerprint does not distinguish [emptyMarker].
			}

			switch {
			case e.dot == dot || e.op != 0 && e.op == op || seen.Covers(e.dot) || kept.has(p, e.kind, e.text):
			case e.kind == entryOverwritten || e.kind == entryObject && hasMarker:
			default:
				unseen = append(unseen, e.dot)
				hasMarker = hasMarker || e.kind == entryObject && !e.isVoid()
			}
		}

		for i := range f.shares {
			if gap, ok := f.shares[i].firstUnseen(seen); ok {
				unseen = append(unseen, gap)
			}
		}
	})

	return written.addTo(s.context(vector).Without(unseen...))
}
