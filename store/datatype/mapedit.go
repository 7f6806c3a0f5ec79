package datatype

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"starling/store/datatype/jsontree"
	"starling/store/version"
)

// A mapEditor applies one write to a state. It modifies the state in place, so the caller must
// discard the state after an error.
type mapEditor struct {
	state *mapState
	write mapWrite
	// context covers the entries that the write has seen. The write may remove only these entries.
	context version.Vector
	// hasUnseen is true if the state has entries that context does not cover.
	hasUnseen bool
	// inDoubt is true if another node may also have applied this write.
	inDoubt bool
	// isLinked is the value of [ClaimOutcome.IsLinked].
	isLinked bool
	// types lists the sets and counters of a put in the typed form. See [mapDocument.types].
	types map[string]entryKind
	// base describes the document that the client of a put had read. The put skips the values that
	// are unchanged from that document. base is empty for other writes.
	base fingerprint
	// tracked holds the operations that the state still tracks, because another node may have
	// applied them too, or may yet do so.
	tracked map[Tag]bool
	// deltas holds the sum of this write's increments of each counter. A tally stores only one
	// delta per operation ID, so several increments of one counter in a patch must be combined.
	deltas map[*mapField]counterDelta
}

type counterDelta struct {
	pointer string
	delta   int64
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

// newMapEditor starts a write with the given context, and records its dot in s.
func newMapEditor(s *mapState, w mapWrite, context version.Vector) *mapEditor {
	hasUnseen := false
	// Order the write after the entries that it cannot remove, so that it takes effect even if this
	// node's clock is behind.
	s.root.walk(func(f *mapField) {
		for _, e := range f.entries {
			if !context.Covers(e.dot) {
				w.ms = max(w.ms, e.ms+1)
				hasUnseen = true
			}
		}
	})

	s.seen = s.seen.With(w.dot)
	return &mapEditor{
		state:     s,
		write:     w,
		context:   context,
		hasUnseen: hasUnseen,
		tracked:   s.trackedSet(),
		deltas:    map[*mapField]counterDelta{},
	}
}

func (m *mapEditor) root() *mapCursor { return &mapCursor{mapField: &m.state.root} }

func (m *mapEditor) hasObserved(e mapEntry) bool {
	return e.dot == m.write.dot || m.context.Covers(e.dot)
}

// add adds an entry, and marks the field's ancestors as objects. The marks have the dot of this
// write, so that they survive a concurrent removal together with the entry.
func (m *mapEditor) add(c *mapCursor, e mapEntry) {
	e.mapWrite = m.write
	c.entries = insertEntry(c.entries, e)
	if c.parent != nil {
		m.mark(c.parent, entryObject)
	}
}

// mark makes the field a set or an object, and removes any contents of a different type.
func (m *mapEditor) mark(c *mapCursor, kind entryKind) {
	if _, done := slices.BinarySearchFunc(c.entries, mapEntry{mapWrite: m.write, kind: kind}, compareEntries); done {
		return
	}

	delete(m.deltas, c.mapField) // The same patch may have incremented the field.
	m.removeIf(c, func(e mapEntry) bool { return kind != entrySet || e.kind != entryMember })
	if kind != entryObject {
		m.removeChildren(c)
	}
	m.add(c, mapEntry{kind: kind})
}

// removeIf removes the entries of the field that match and that the write has seen.
func (m *mapEditor) removeIf(c *mapCursor, matches func(mapEntry) bool) {
	c.entries = slices.DeleteFunc(c.entries, func(e mapEntry) bool {
		if !matches(e) || !m.hasObserved(e) {
			return false
		}
		m.retract(c, e)
		return true
	})
}

func (m *mapEditor) removeChildren(c *mapCursor) {
	for _, child := range c.children {
		m.remove(&mapCursor{child, c})
	}
}

// remove removes everything at or below the field that the write has seen.
func (m *mapEditor) remove(c *mapCursor) {
	delete(m.deltas, c.mapField)
	m.removeIf(c, func(mapEntry) bool { return true })
	m.removeChildren(c)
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
	path := c.pathHash()
	have := c.kind()
	read := m.base.typeAt(path)
	want := m.wantedType(c)

	// A stored value that is equal to v must still be rewritten if this write has not seen it.
	// Otherwise a removal that has seen only the stored value would also undo this write.
	isSeen := m.hasObserved(c.newest())
	switch {
	case v.Kind == jsontree.Object:
		for _, child := range c.children {
			if _, kept := v.Field(child.name); !kept {
				m.remove(&mapCursor{child, c})
			}
		}

		if !keepEqual || (have != entryObject || !isSeen) && !m.base.has(path, entryObject, "") {
			m.mark(c, entryObject)
		}

		for _, field := range v.Items {
			m.assign(c.at(field.Name), field, keepEqual)
		}
	case len(m.base) > 0 && (m.types == nil || want == read) && m.base.has(path, entryPlain, string(v.Append(nil))):
		// The client has changed neither the value nor its type.
	case want == entrySet && canHaveKind(v, want):
		m.assignSet(c, membersOf(v), keepEqual && (read == want || have == want && (isSeen || len(v.Items) > 0)))
	case want == entryCounter && have == want && keepEqual && isSeen &&
		v.Kind == jsontree.Literal && v.Text == string(c.appendJSON(nil)):
		// This comparison also works for a count that merges have pushed beyond 64 bits.
	case want == entryCounter && canHaveKind(v, want):
		m.assignCounter(c, v)
	default:
		text := string(v.Append(nil))
		if keepEqual && isSeen && have == entryPlain && c.newest().text == text {
			return
		}
		m.remove(c)
		m.add(c, mapEntry{kind: entryPlain, text: text})
	}
}

func (m *mapEditor) assignSet(c *mapCursor, members []string, keepEqual bool) {
	kept := map[string]bool{}
	path := c.pathHash()
	for _, member := range members {
		if keepEqual && m.base.has(path, entryMember, member) {
			kept[member] = true
		}
	}

	m.removeIf(c, func(e mapEntry) bool {
		if e.kind != entryMember {
			return false
		}
		if _, wanted := slices.BinarySearch(members, e.text); wanted && keepEqual && m.hasObserved(e) {
			kept[e.text] = true
			return false
		}
		return true
	})

	if keepEqual && len(kept) == len(members) {
		return
	}

	m.mark(c, entrySet)
	for _, member := range members {
		if !kept[member] {
			c.entries = append(c.entries, mapEntry{mapWrite: m.write, kind: entryMember, text: member})
		}
	}
	slices.SortFunc(c.entries, compareEntries)
}

// assignCounter restarts a counter at the integer v, unless it has an increment that the write has
// not seen.
func (m *mapEditor) assignCounter(c *mapCursor, v jsontree.Value) {
	m.remove(c)
	if c.kind() != entryCounter || len(c.counter().increments) == 0 {
		base, _ := v.Int()
		m.add(c, mapEntry{kind: entryCounter, counter: &mapCounter{base: base, baseMS: m.write.ms}})
	}
}

// mergePatch applies an object as a JSON Merge Patch (RFC 7396).
func (m *mapEditor) mergePatch(c *mapCursor, patch jsontree.Value) {
	if c.kind() != entryObject {
		m.remove(c)
		// A patch that only removes fields does not create the key.
		if c.parent != nil || len(patch.Items) == 0 {
			m.mark(c, entryObject)
		}
	}

	for _, v := range patch.Items {
		switch field := c.at(v.Name); {
		case v.IsNull():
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

	for _, op := range p.ops {
		if err := m.applyOp(op); err != nil {
			return err
		}
	}

	for f, d := range m.deltas {
		if err := m.addToTally(f, d.delta); err != nil {
			return fmt.Errorf("%w, at %.80q", err, d.pointer)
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

func (m *mapEditor) applyOp(op mapOp) error {
	c := m.root()
	for _, name := range op.path {
		if kind := c.kind(); kind != entryObject && kind != entryNone {
			// The client probably means an element that exists, so a removal must not report
			// success.
			if kind == entrySet || c.newest().isArray() {
				return modeMismatchf(
					"a path cannot lead into the array at %.80q; use add-to-set or remove-from-set, "+
						"or set the whole array",
					c.pointer())
			}
			if op.verb == opRemove || op.verb == opRemoveFromSet {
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
		m.remove(c)
	case opIncrement:
		return m.increment(c, op.operand)
	default:
		return m.changeSet(c, op)
	}

	return nil
}

// changeSet adds or removes one member. It first converts a plain array to a set.
func (m *mapEditor) changeSet(c *mapCursor, op mapOp) error {
	switch kind, newest := c.kind(), c.newest(); {
	case newest.isArray():
		m.removeIf(c, func(e mapEntry) bool { return compareEntries(e, newest) != 0 })
		c.entries = convertArray(c.entries, newest)
		m.retract(c, newest)
		m.mark(c, entrySet)
	case kind != entrySet && kind != entryNone:
		return modeMismatchf("%s needs a set or an array at %.80q, but it holds %s",
			op.verb, c.pointer(), kindNames[kind])
	}

	member := string(op.operand.Append(nil))
	m.removeIf(c, func(e mapEntry) bool {
		return e.kind == entryMember && e.text == member && (op.verb != opAddToSet || m.mayReplace(e))
	})

	if op.verb == opAddToSet {
		m.mark(c, entrySet)
		m.add(c, mapEntry{kind: entryMember, text: member})
	}
	return nil
}

// increment replaces the field's counter entries with one that includes them all, and records the
// delta for [mapEditor.addToTally]. It first converts a plain integer to a counter.
func (m *mapEditor) increment(c *mapCursor, operand jsontree.Value) error {
	counter := c.counter()
	newest := c.newest()
	if kind := c.kind(); kind != entryCounter && kind != entryNone {
		base, isInt := jsontree.Value{Text: newest.text}.Int()
		if kind != entryPlain || !isInt {
			return modeMismatchf("increment needs a counter or a 64-bit integer at %.80q, but it holds %s",
				c.pointer(), kindNames[kind])
		}
		// The number hides any concurrent counter, but must not discard its increments.
		counter.base, counter.baseMS = base, newest.ms
		c.entries = slices.DeleteFunc(c.entries, func(e mapEntry) bool {
			return compareEntries(e, newest) == 0
		})
		m.retract(c, newest)
	}

	delta, _ := operand.Int()
	total, ok := addInt64(m.deltas[c.mapField].delta, delta)
	if !ok {
		return fmt.Errorf("%w: the deltas for %.80q add up to more than 64 bits", ErrRange, c.pointer())
	}

	m.deltas[c.mapField] = counterDelta{c.pointer(), total}
	c.entries = slices.DeleteFunc(c.entries, func(e mapEntry) bool { return e.kind == entryCounter })
	m.removeIf(c, func(e mapEntry) bool { return e.kind != entryWriter })
	m.removeChildren(c)
	m.add(c, mapEntry{kind: entryCounter, counter: &counter})
	return nil
}

// addToTally adds delta to the counter entry that [mapEditor.increment] has written.
func (m *mapEditor) addToTally(f *mapField, delta int64) (err error) {
	dot := version.Dot{Actor: m.shareActor(f), Seq: m.write.dot.Seq}
	e := &f.entries[slices.IndexFunc(f.entries, func(e mapEntry) bool { return e.kind == entryCounter })]
	counter := *e.counter

	// minSeq is 0 because a map need not close shares. After a removal, shareActor returns a new
	// ID, so the actor never extends a removed share.
	counter.increments, err = counter.increments.plus(dot, 0, increment{
		op:    m.write.op,
		delta: delta,
		atMS:  m.write.ms,
	}, m.inDoubt)
	if err != nil {
		return err
	}

	if _, ok := counter.count().int64(); !ok {
		return fmt.Errorf("%w: it would be %s", ErrRange, counter.count().append(nil))
	}

	e.counter = &counter
	return nil
}

// shareActor returns the ID of the share to which this write's actor adds its increments. It also
// adds an entryWriter entry that records the name of the share. [mapEditor.pruneWriters] removes
// the actor's older entries of that kind.
//
// An actor must start a new share after the counter was removed, because a concurrent increment may
// bring back the old share, and the increments in both shares must then count. An actor's last
// entryWriter entry is deleted only by a removal, so the actor starts a new share if it finds no
// such entry.
func (m *mapEditor) shareActor(f *mapField) version.Actor {
	name := string(version.AppendDot(nil, m.write.dot))
	for _, e := range f.entries {
		if e.kind == entryWriter && e.dot.Actor == m.write.dot.Actor {
			name = e.text
		}
	}

	f.entries = insertEntry(f.entries, mapEntry{mapWrite: m.write, kind: entryWriter, text: name})
	return actorOf([]byte(name))
}

// identity returns a digest of an entry's path and content that is the same in all attempts at a
// write. It is a digest so that removed data does not remain in the log.
func (c *mapCursor) identity(e mapEntry) string {
	path := binary.AppendUvarint(nil, uint64(len(c.pointer())))
	if e.kind == entryWriter {
		e.text = ""
	}
	return string(digest(path, []byte(c.pointer()), []byte{byte(e.kind)}, []byte(e.text))[:8])
}
