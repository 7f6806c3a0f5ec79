package datatype

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"starling/store/datatype/jsontree"
	"starling/store/object"
	"starling/store/version"
)

// A mapEditor applies one write to a state. It modifies the state in place, so the caller must
// discard the state after an error.
type mapEditor struct {
	state *mapState
	write mapWrite
	site  Site

	// The write has seen, and so may remove, only the data that context covers and that was not
	// created before since.
	context version.Vector
	since   timestamp
	// shown describes the document that came with the client's context, and winners is the result
	// of [unseenWinners] for that context.
	shown   fingerprint
	winners version.Vector
	// read is the object that context was taken from, unless the client supplied the context.
	// readState caches its decoded form.
	read      object.Object
	readState *mapState
	// isBlind is true if the write has no context, and the state is partial.
	isBlind bool
	// mayBeLate is true if the write has an ID that could not be looked up at a majority. It may
	// then repeat an operation that the state has forgotten.
	mayBeLate bool

	// types lists the sets and counters of a put in the typed form. See [mapDocument.types].
	types map[string]entryKind
	// base describes the document that the client of a put had read. The put skips the values that
	// are unchanged from that document. base is empty for other writes.
	base fingerprint

	// noted, foreignNotes and skipping index the log. See [mapEditor.indexLog].
	noted        map[opKey]*note
	foreignNotes map[opKey]int
	skipping     []*note
	// references holds the notes that the write adds for the operations whose data it has removed.
	references          map[opKey]*note
	indirectRetractions int
	// replaced holds the value of [mapEntry.replaced] for each field.
	replaced map[*mapField]timestamp
	// incremented lists the counters that the write has incremented.
	incremented []*mapCursor
	// skips is the value of [note.skips].
	skips skips
	// err is the first error of a removal.
	err error
}

// A mapCursor is a field together with its position in the tree.
type mapCursor struct {
	*mapField
	parent *mapCursor // nil for the root
}

func (c *mapCursor) at(name string) *mapCursor { return &mapCursor{c.child(name), c} }

// pointer returns the JSON Pointer of the field.
func (c *mapCursor) pointer() string {
	if c.parent == nil {
		return ""
	}
	return jsontree.ChildPointer(c.parent.pointer(), c.name)
}

// newMapEditor starts a write with the given context, and records its dot and time in s.
func newMapEditor(s *mapState, w mapWrite, context version.Vector) *mapEditor {
	s.seen = s.seen.With(w.dot)
	s.clock = max(s.clock, w.time)

	return &mapEditor{
		state:      s,
		write:      w,
		context:    context,
		references: map[opKey]*note{},
		replaced:   map[*mapField]timestamp{},
	}
}

// nextWrite returns a write that is ordered after everything in s, even if this node's clock is
// behind.
func (s *mapState) nextWrite(dot version.Dot, nowMS int64) mapWrite {
	return mapWrite{dot: dot, time: max(timestampAt(nowMS), s.clock+1)}
}

func (m *mapEditor) root() *mapCursor { return &mapCursor{mapField: &m.state.root} }

func (m *mapEditor) hasObserved(e *mapEntry) bool {
	return e.dot == m.write.dot || e.time >= m.since && m.context.Covers(e.dot)
}

// hasObservedValue reports whether the write has seen the newest entry and all increments of f.
func (m *mapEditor) hasObservedValue(f *mapField) bool {
	for i := range f.shares {
		s := &f.shares[i]
		if !s.isExpired && !s.isRemoved() && (s.created < m.since || s.lastSeen(m.context) < s.added.lastSeq()) {
			return false
		}
	}

	if newest := f.newest(); newest != &noEntry {
		return m.hasObserved(newest)
	}
	return len(f.shares) > 0
}

// newEntry returns an entry of this write for the field c.
func (m *mapEditor) newEntry(c *mapCursor, kind entryKind, text jsonText) mapEntry {
	return mapEntry{mapWrite: m.write, kind: kind, jsonText: text, replaced: m.replaced[c.mapField]}
}

// add adds an entry for each of the sorted texts, and marks the field's ancestors as objects. The
// markers have the dot of this write, so that they survive a concurrent removal together with the
// entry.
func (m *mapEditor) add(c *mapCursor, kind entryKind, texts ...jsonText) {
	added := make([]mapEntry, 0, 1) // A single entry stays on the stack.
	for _, text := range texts {
		added = append(added, m.newEntry(c, kind, text))
	}

	c.insertEntries(added)
	m.mark(c.parent, entryObject)
}

// repeat adds markers or members that the field may already have, and removes the equal entries
// that the write has seen. The texts must be sorted. The entries of unsettled operations stay, so
// that a removal retracts them.
//
// The entry of a write with an ID is dropped if another run of the write is removed or wins. Such a
// write therefore leaves all equal members in place, and one marker. [Fold] removes the surplus.
func (m *mapEditor) repeat(c *mapCursor, kind entryKind, texts ...jsonText) {
	mustKeep := m.write.op != 0

	c.entries = slices.DeleteFunc(c.entries, func(e mapEntry) bool {
		isFoldedLater := m.write.op != 0 && (e.text != "" || e.dot.Actor == m.write.dot.Actor)
		switch {
		case isFoldedLater || e.kind != kind || !containsText(texts, e.jsonText) || !m.hasObserved(&e):
			return false
		case e.op != 0 && m.state.hasNote(e.dot, e.op):
			return false
		case mustKeep && !e.isExpired:
			mustKeep = false
			return false
		}
		return true
	})

	m.add(c, kind, texts...)
}

// mark makes the field a set or an object. It does nothing if c is nil.
func (m *mapEditor) mark(c *mapCursor, kind entryKind) {
	if c == nil {
		return
	}

	if _, done := slices.BinarySearchFunc(c.entries, mapEntry{mapWrite: m.write, kind: kind}, compareEntries); !done {
		m.repeat(c, kind, jsonText{})
	}
}

// markAssigned is like mark for a write that assigns a set or object with n elements.
func (m *mapEditor) markAssigned(c *mapCursor, kind entryKind, n int) {
	m.mark(c, kind)
	if n == 0 {
		m.repeat(c, kind, emptyMarker)
	}
}

// wantedType returns the type that a write should give to the field, if the new value is valid for
// that type. A document in the typed form specifies the type. Otherwise the field keeps the type
// that the client read or, if the client read no set or counter, its current type.
func (m *mapEditor) wantedType(c *mapCursor) entryKind {
	if m.types != nil {
		return m.types[c.pointer()]
	}
	return cmp.Or(m.base.typeAt(c.pathHash()), c.kind())
}

// assign gives the field the value v. If keepEqual is true, it skips the parts of v that the client
// has not changed or that are already stored. Rewriting those parts would make them win over
// concurrent writes.
func (m *mapEditor) assign(c *mapCursor, v jsontree.Value, keepEqual bool) {
	if v.Kind == jsontree.Object {
		m.assignObject(c, v, keepEqual)
		return
	}

	path := c.pathHash()
	have := c.kind()
	read := m.base.typeAt(path)
	want := m.wantedType(c)
	value := textOf(v)

	// A stored value that is equal to v must still be rewritten if this write has not seen it.
	// Otherwise a removal that has seen only the stored value would also undo this write.
	maySkip := keepEqual && m.hasObservedValue(c.mapField)

	switch {
	case (m.types == nil || want == read) && m.base.has(path, entryPlain, value.text):
		// The client has changed neither the value nor its type.
	case want == entrySet && canHaveKind(v, want):
		m.assignSet(c, membersOf(v), keepEqual && (read == want || have == want && (maySkip || len(v.Items) > 0)))
	case want == entryCounter && have == want && maySkip && value.text == string(c.appendJSON(nil)):
		// This comparison also works for a count that merges have pushed beyond 64 bits.
		m.skips.any = true
	case want == entryCounter && canHaveKind(v, want):
		m.replace(c, entryNone)
		m.add(c, entryCounter, jsonText{text: value.text})
	case have == entryPlain && maySkip && c.newest().text == value.text:
		m.skips.any = true
	case m.mayBeLate && m.hasOnlySettledValue(c, value):
		// The stored entry may be from this operation's winner. If this run replaced it, settling
		// would have to keep this run, even after a concurrent removal of the winner's entry.
		m.recordWritten(c)
		m.add(c, entryPlain, value)
	default:
		m.replace(c, entryNone)
		m.add(c, entryPlain, value)
	}
}

// hasOnlySettledValue reports whether the field holds the given plain value and nothing else, and
// the log does not note the operation that wrote it.
func (m *mapEditor) hasOnlySettledValue(c *mapCursor, value jsonText) bool {
	if len(c.entries) != 1 || len(c.shares)+len(c.children) > 0 {
		return false
	}

	e := &c.entries[0]
	isSettled := e.op == 0 || !m.state.hasNote(e.dot, e.op)
	return e.kind == entryPlain && e.text == value.text && !e.isExpired && isSettled
}

func (m *mapEditor) assignObject(c *mapCursor, v jsontree.Value, keepEqual bool) {
	isStored := c.kind() == entryObject && m.hasObserved(c.newest())

	m.sparingExpired(func() {
		for _, child := range c.children {
			if _, kept := v.Field(child.name); !kept {
				m.remove(&mapCursor{child, c})
			}
		}
	})

	switch {
	case keepEqual && m.base.has(c.pathHash(), entryObject, ""):
	case keepEqual && isStored:
		m.skips.any = m.skips.any || len(v.Items) == 0
	default:
		m.replace(c, entryObject)
		m.markAssigned(c, entryObject, len(v.Items))
	}

	for _, field := range v.Items {
		m.assign(c.at(field.Name), field, keepEqual)
	}
}

// adoptArraysOfSet converts the plain arrays that supply members of the set at c, so that the write
// can remove those members. A concurrent value may have hidden the set since the client read it.
func (m *mapEditor) adoptArraysOfSet(c *mapCursor) {
	switch {
	case c.kind() == entrySet:
		c.adoptArrays()
	case m.base.typeAt(c.pathHash()) == entrySet:
		for _, e := range c.entries {
			if e.isArray() && m.hasObserved(&e) {
				c.entries = convertArray(c.entries, e)
			}
		}
	}
}

func (m *mapEditor) assignSet(c *mapCursor, members []jsonText, keepEqual bool) {
	m.adoptArraysOfSet(c)
	m.removeMembers(c, func(member jsonText) bool { return containsText(members, member) })

	keptType := entryNone
	if keepEqual {
		keptType = entrySet
		if members = m.withoutEqualMembers(c, members); len(members) == 0 {
			return
		}
	}

	m.overwrite(c, keptType)
	m.markAssigned(c, entrySet, len(members))
	m.add(c, entryMember, members...)
}

// withoutEqualMembers filters out the members that the client has read, or that are already stored.
func (m *mapEditor) withoutEqualMembers(c *mapCursor, members []jsonText) []jsonText {
	path := c.pathHash()
	isStored := map[string]bool{}
	for _, e := range c.entries {
		if e.isMember() && m.hasObserved(&e) {
			isStored[e.text] = true
		}
	}

	return slices.DeleteFunc(members, func(member jsonText) bool {
		if m.base.has(path, entryMember, member.text) {
			return true
		}

		m.skips.any = m.skips.any || isStored[member.text]
		return isStored[member.text]
	})
}

// mergePatch applies an object as a JSON Merge Patch (RFC 7396).
func (m *mapEditor) mergePatch(c *mapCursor, patch jsontree.Value) {
	if kind := c.kind(); kind != entryObject {
		if kind != entryNone {
			m.replace(c, entryNone)
		}

		// A patch that only removes fields does not create the key.
		if c.parent != nil || len(patch.Items) == 0 {
			m.markAssigned(c, entryObject, len(patch.Items))
		}
	}

	for _, v := range patch.Items {
		switch field := c.at(v.Name); {
		case v.IsNull():
			m.requireFound(field.kind() != entryNone)
			m.remove(field)
		case v.Kind == jsontree.Object:
			m.mergePatch(field, v)
		default:
			m.assign(field, v, false)
		}
	}
}

// applyPatch applies a merge patch or a list of operations.
func (m *mapEditor) applyPatch(p mapPatch) error {
	if p.merge != nil {
		m.mergePatch(m.root(), *p.merge)
	}

	for _, op := range groupSetOps(p.ops) {
		if err := m.applyOp(op); err != nil {
			return err
		}
	}
	return nil
}

var kindNames = [...]string{
	entryPlain:   "a plain value of another type",
	entryCounter: "a counter",
	entrySet:     "a set",
	entryObject:  "an object",
}

func errPathIntoArray(pointer string) error {
	return modeMismatchf(
		"a path cannot lead into the array at %.80q; use add-to-set or remove-from-set, or set the whole array",
		pointer)
}

func (m *mapEditor) applyOp(op mapOp) error {
	c := m.root()
	for i, name := range op.path {
		if kind := c.kind(); kind != entryObject && kind != entryNone {
			// The client probably means an element that exists, so a removal must not report
			// success.
			if kind == entrySet || c.newest().isArray() {
				return errPathIntoArray(c.pointer())
			}
			if op.verb == opRemove || op.verb == opRemoveFromSet {
				m.removeHidden(c, op.path[i:], op)
				return nil
			}

			return modeMismatchf("%s needs an object at %.80q, but it holds %s; remove it first",
				op.verb, c.pointer(), kindNames[kind])
		}
		c = c.at(name)
	}

	switch op.verb {
	case opSet:
		m.assign(c, op.operand, false)
	case opRemove:
		m.requireFound(c.kind() != entryNone)
		m.remove(c)
	case opIncrement:
		delta, _ := intOf(op.operand)
		return m.increment(c, delta)
	default:
		return m.changeSet(c, op)
	}

	return nil
}

// changeSet adds and removes members. It first converts a plain array to a set.
func (m *mapEditor) changeSet(c *mapCursor, op mapOp) error {
	switch kind := c.kind(); {
	case kind == entryPlain && c.newest().isArray():
		m.convertNewestArray(c)
		m.mark(c, entrySet)
	case kind != entrySet && kind != entryNone:
		return modeMismatchf("%s needs a set or an array at %.80q, but it holds %s",
			op.verb, c.pointer(), kindNames[kind])
	}

	c.adoptArrays()

	for _, text := range op.members.expected {
		m.requireFound(slices.ContainsFunc(c.copiesOf(entryMember, text), func(e mapEntry) bool {
			return m.hasObserved(&e)
		}))
	}
	if len(op.members.removed) > 0 {
		m.removeMembers(c, op.members.keeps)
	}

	if op.verb == opAddToSet {
		m.mark(c, entrySet)
		m.repeat(c, entryMember, slices.SortedFunc(maps.Values(op.members.added), compareTexts)...)
	}
	return nil
}

// convertNewestArray converts the plain array that the field shows to a set, and overwrites the
// values that the array hides.
func (m *mapEditor) convertNewestArray(c *mapCursor) {
	newest := *c.newest()
	m.overwriteEntries(c, func(e *mapEntry) bool { return e.dot != newest.dot && (e.op == 0 || e.op != newest.op) })
	c.entries = convertArray(c.entries, newest)
}

// increment adds delta to a share of this write's actor. A plain integer in the field becomes the
// counter's base.
func (m *mapEditor) increment(c *mapCursor, delta int64) error {
	if kind := c.kind(); kind != entryCounter && kind != entryNone && !c.newest().isBase() {
		return modeMismatchf("increment needs a counter or a 64-bit integer at %.80q, but it holds %s",
			c.pointer(), kindNames[kind])
	}

	// A tally has one increment for each write, so the deltas of a patch are combined.
	delta, ok := sum{}.plus(m.takeOwnIncrement(c.mapField)).plus(delta).int64()
	if !ok {
		return fmt.Errorf("%w: the deltas for %.80q add up to more than 64 bits", ErrRange, c.pointer())
	}

	s := m.openShare(c.mapField)
	s.changed = m.write.time
	s.added.recent = append(slices.Clip(s.added.recent), increment{seq: m.write.dot.Seq, delta: delta, op: m.write.op})

	m.incremented = append(m.incremented, c)
	m.mark(c.parent, entryObject)
	return nil
}

// openShare returns the share of f to which this write appends, and creates it if necessary.
// Increments with and without an ID use different shares, so that an increment that cannot be
// settled does not keep those without an ID from being folded.
func (m *mapEditor) openShare(f *mapField) *share {
	for i := range f.shares {
		s := &f.shares[i]
		if s.dot.Actor != m.write.dot.Actor || s.isExpired || s.isRemoved() || s.isSpent() {
			continue
		}

		if recent := s.added.recent; len(recent) == 0 || (recent[0].op == 0) == (m.write.op == 0) {
			return s
		}
	}

	f.shares = insertSorted(f.shares, share{dot: m.write.dot, created: m.write.time}, compareShares)
	return f.findShare(m.write.dot)
}

// takeOwnIncrement undoes this write's earlier increment of f, and returns its delta or 0.
func (m *mapEditor) takeOwnIncrement(f *mapField) (delta int64) {
	for i := range f.shares {
		s := &f.shares[i]
		if s.dotOf(s.added.lastSeq()) != m.write.dot {
			continue
		}

		last := len(s.added.recent) - 1
		delta, s.added.recent = s.added.recent[last].delta, s.added.recent[:last]
		if s.dot == m.write.dot {
			f.shares = slices.Delete(f.shares, i, i+1)
		}
		break
	}

	return delta
}

// checkCounts returns [ErrRange] if a counter that the write has incremented exceeds 64 bits.
func (m *mapEditor) checkCounts() error {
	for _, c := range m.incremented {
		n := c.count()
		if _, ok := n.int64(); ok {
			continue
		}

		if c.parent == nil {
			return fmt.Errorf("%w: it would be %s", ErrRange, n.append(nil))
		}
		return fmt.Errorf("%w: it would be %s, at %.80q", ErrRange, n.append(nil), c.pointer())
	}

	return nil
}

// finish adds the write's notes to the log, and restores the invariants of the state. id is ignored
// unless the write may have other runs.
func (m *mapEditor) finish(id object.OpID) {
	s := m.state
	if len(m.references) > 0 {
		for _, n := range m.references {
			slices.Sort(n.retracted)
			n.retracted = slices.Compact(n.retracted)
			s.log = append(s.log, *n)
		}

		slices.SortFunc(s.log, compareNotes)
	}

	// Another run of a retracted operation may be in the state already.
	if len(m.skipping) > 0 || len(m.references) > 0 && !m.context.With(m.write.dot).Descends(s.seen) {
		s.resolveDuplicates()
	}

	run := note{mapWrite: m.write, site: m.site}
	switch {
	case m.write.op != 0:
		run.tag, run.request, run.skips = TagOf(id), RequestOf(id), m.skips
		s.log = insertSorted(s.log, run, compareNotes)
	case len(m.incremented) > 0:
		s.log = insertSorted(s.log, run, compareNotes)
		s.forgetUnkeyed()
	}

	s.compact(m.write.dot.Actor)
}
