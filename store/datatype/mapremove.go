package datatype

import (
	"cmp"
	"slices"
)

// remove removes everything at or below the field that the write has seen.
func (m *mapEditor) remove(c *mapCursor) {
	all := func(*mapEntry) bool { return true }
	taken := m.takeEntries(c, all)
	m.checkEntriesLeft(c, all, len(taken) > 0)

	for i := range taken {
		m.retract(&taken[i], uint64(c.pathHash()))
		m.recordReplaced(c, taken[i].time)
	}

	m.removeIncrements(c)
	m.removeChildren(c)
}

func (m *mapEditor) removeChildren(c *mapCursor) {
	for _, child := range c.children {
		m.remove(&mapCursor{child, c})
	}
}

// removeHidden applies the removal op at path below c, which is not an object. The value of c may
// hide a concurrent object, which a later write can reveal. removeHidden adds no markers, because
// they would make that object win.
func (m *mapEditor) removeHidden(c *mapCursor, path []string, op mapOp) {
	for _, name := range path {
		c = c.at(name)
	}

	if op.verb == opRemove {
		m.remove(c)
		return
	}

	if c.kind() == entryPlain && c.newest().isArray() {
		m.convertNewestArray(c)
	}
	if c.kind() == entrySet {
		c.adoptArrays()
	}

	m.removeMembers(c, op.members.keeps)
}

// replace is like overwrite for a new value that is not a set.
func (m *mapEditor) replace(c *mapCursor, kept entryKind) {
	m.removeMembers(c, func(jsonText) bool { return false })
	m.overwrite(c, kept)
}

// overwrite is like remove, but for a field to which the write is about to give a new value. It
// leaves the data of the type kept, which is entrySet, entryObject or entryNone.
func (m *mapEditor) overwrite(c *mapCursor, kept entryKind) {
	m.recordWritten(c)
	m.removeIncrements(c)
	m.overwriteEntries(c, func(e *mapEntry) bool { return e.kind.fieldKind() != kept })
	if kept != entryObject {
		m.removeChildren(c)
	}
}

// recordWritten notes that the write has not skipped the field.
func (m *mapEditor) recordWritten(c *mapCursor) {
	if len(m.skips.written) < maxWritten {
		m.skips.written = append(m.skips.written, uint64(c.pathHash()))
	}
}

// sparingExpired calls remove, and keeps it from removing expired data unless the client has read
// that data. A write without a context removes expired data only from the fields that it names. A
// client that finds a cart expired and puts a new cart has not asked to remove the old items.
func (m *mapEditor) sparingExpired(remove func()) {
	since := m.since
	if len(m.base) == 0 {
		m.since = max(since, m.state.life.from)
	}

	remove()
	m.since = since
}

// requireFound fails the write if it has not found the data that it must remove, and that data may
// be on the owners, which it could not reach.
func (m *mapEditor) requireFound(found bool) {
	if m.isBlind && !found {
		m.err = cmp.Or(m.err, ErrNoCopy)
	}
}

// takeEntries removes the entries of the field that match and that the write has seen. It returns
// the entries of other writes.
func (m *mapEditor) takeEntries(c *mapCursor, matches func(*mapEntry) bool) (taken []mapEntry) {
	// A write that has seen one run of an operation also removes the other runs.
	isSeen := map[opKey]bool{}
	for i := range c.entries {
		if e := &c.entries[i]; e.op != 0 && matches(e) && m.hasObserved(e) {
			isSeen[e.op] = true
		}
	}

	c.removeEntries(func(e *mapEntry) bool {
		if !matches(e) || !isSeen[e.op] && !m.hasObserved(e) {
			return false
		}

		if e.mapWrite == m.write {
			e.kind = entryNone // No other node has the entry, so it need not stay as cancelled.
		} else {
			taken = append(taken, *e)
		}

		e.hasAbsorbed = e.hasAbsorbed && !m.hasObservedUpTo(e)
		return true
	})

	return taken
}

// hasObservedUpTo reports whether the write has seen e and all earlier writes of its actor. The
// context from the response to a put has gaps for the writes that were concurrent with that put.
func (m *mapEditor) hasObservedUpTo(e *mapEntry) bool {
	dots := m.context.ForActor(e.dot.Actor)
	for _, gap := range dots[:max(1, len(dots))-1] {
		if gap.Seq < e.dot.Seq && m.state.seen.Covers(gap) {
			return false
		}
	}

	return m.hasObserved(e)
}

// removeMembers removes the members that the write has seen, except for those that keep accepts.
func (m *mapEditor) removeMembers(c *mapCursor, keep func(jsonText) bool) {
	matches := func(e *mapEntry) bool { return e.kind == entryMember && !keep(e.jsonText) }
	taken := m.takeEntries(c, matches)
	m.checkEntriesLeft(c, matches, len(taken) > 0)
	if len(taken) == 0 {
		return
	}

	path, overwritten := c.pathHash(), c.overwrittenEntries()
	for i := range taken {
		member := identity(path, &taken[i])
		m.retract(&taken[i], member)

		// An assignment of the set may have taken the member over from an earlier operation.
		for _, e := range slices.Backward(overwritten) {
			if m.hasObserved(&e) {
				m.retractIfRoom(e.op, member)
			}
		}
	}

	m.removeOtherRuns(c, taken, overwritten)
	m.retractOverwritten(c)
}

// removeOtherRuns removes the copies of the taken members whose operation the write has seen as
// overwritten. A retraction would remove them only in a join, which may not come before settling.
func (m *mapEditor) removeOtherRuns(c *mapCursor, taken, overwritten []mapEntry) {
	isSeen := map[opKey]bool{}
	for i := range overwritten {
		if e := &overwritten[i]; m.hasObserved(e) {
			isSeen[e.op] = true
		}
	}
	if len(isSeen) == 0 {
		return
	}

	isTaken := map[string]bool{}
	for i := range taken {
		isTaken[taken[i].text] = true
	}
	c.removeEntries(func(e *mapEntry) bool { return e.kind == entryMember && isSeen[e.op] && isTaken[e.text] })
}

// retractOverwritten retracts the whole set at c from the overwritten operations that another site
// is slow to settle. They would otherwise gain a reference for every member that passes through the
// set.
func (m *mapEditor) retractOverwritten(c *mapCursor) {
	isDue := func(e *mapEntry) bool {
		hasData := func(x mapEntry) bool { return x.op == e.op && x.kind != entryOverwritten }
		return e.kind == entryOverwritten && m.foreignNotes[e.op] >= SettleAt &&
			!slices.ContainsFunc(c.entries, hasData)
	}

	for _, e := range m.takeEntries(c, isDue) {
		m.retract(&e, uint64(c.pathHash()))
	}
}

// retract records that the write has removed e, which is part of the field or member with the given
// [identity]. Another run of an unsettled operation would otherwise bring the data back. See
// [mapState.resolveDuplicates].
func (m *mapEditor) retract(e *mapEntry, identity uint64) {
	if n := m.refer(e.op); n != nil {
		n.retracted = append(n.retracted, identity)
	}

	// A put that found this entry did not write the value, but another run of that put may have.
	for _, put := range m.skipping {
		if put.time > e.time {
			m.retractIfRoom(put.op, identity)
		}
	}
}

// maxIndirectRetractions limits one write's retractions of operations that only may have written
// the removed data. Without a limit, their number is the product of the fields and the notes.
const maxIndirectRetractions = 1024

func (m *mapEditor) retractIfRoom(op opKey, identity uint64) {
	if m.indirectRetractions == maxIndirectRetractions {
		return
	}

	if n := m.refer(op); n != nil {
		n.retracted = append(n.retracted, identity)
		m.indirectRetractions++
	}
}

// overwriteEntries removes the entries that match and that the write has seen. It leaves an entry
// of kind entryOverwritten instead of a retraction. Two sides may apply two overwrites in opposite
// orders, and if each retracted the other, the field would be left without a value. Another run of
// an overwritten operation is hidden anyway, because it is ordered like the earliest run.
func (m *mapEditor) overwriteEntries(c *mapCursor, matches func(*mapEntry) bool) {
	taken := m.takeEntries(c, func(e *mapEntry) bool { return e.kind != entryOverwritten && matches(e) })
	slices.SortStableFunc(taken, func(a, b mapEntry) int { return cmp.Compare(a.time, b.time) })

	for _, e := range taken {
		if m.refer(e.op) != nil {
			c.entries = insertSorted(c.entries, mapEntry{
				mapWrite:  mapWrite{dot: m.write.dot, time: e.time, op: e.op},
				kind:      entryOverwritten,
				replaced:  c.replacedThrough(&e, m.replaced[c.mapField]),
				isExpired: e.isExpired,
			}, compareEntries)
		}

		m.recordReplaced(c, e.time)
	}
}

// replacedThrough returns [mapEntry.replaced] for the placeholder of e. If e loses in settling, the
// write has still destroyed what e had replaced, and the older entries of f up to the time older.
//
// The later of those two times normally stands for both. But if it belongs to a run that loses too,
// [folder.dropLosers] would skip it and overlook the other time. The result is then the time of e,
// which makes e count as destroyed.
func (f *mapField) replacedThrough(e *mapEntry, older timestamp) timestamp {
	earlier, later := min(e.replaced, older), max(e.replaced, older)
	skipsEarlier := func(x mapEntry) bool { return x.time == later && x.replaced != earlier }

	if earlier != 0 && earlier != later && slices.ContainsFunc(f.overwrittenEntries(), skipsEarlier) {
		return e.time
	}
	return later
}

func (m *mapEditor) recordReplaced(c *mapCursor, t timestamp) {
	if m.write.op != 0 {
		m.replaced[c.mapField] = max(m.replaced[c.mapField], t)
	}
}

// removeIncrements removes the increments of the field that the write has seen.
func (m *mapEditor) removeIncrements(c *mapCursor) {
	m.takeOwnIncrement(c.mapField)

	for i := range c.shares {
		s := &c.shares[i]
		if s.created < m.since {
			continue
		}

		seen, ok := s.seenBy(m.context)
		if !ok {
			seen, ok = m.readTally(c, s)
		}

		switch {
		case !ok:
			m.failFolded(c)
		case seen.lastSeq() > s.removed.lastSeq():
			m.recordReplaced(c, s.changed)
			m.removeTally(s, seen)
		}

		m.checkIncrementsLeft(c, s)
	}
}

// removeTally marks seen, a prefix of the increments of s, as removed.
func (m *mapEditor) removeTally(s *share, seen tally) {
	for _, inc := range seen.after(s.removed.lastSeq()) {
		m.refer(inc.op)
	}
	s.removed = joinTallies(s.removed, seen)
}

// readTally returns the increments that s had when this node read the key for a write without a
// context. A busy counter may have been folded since. It returns false for a write with a context.
func (m *mapEditor) readTally(c *mapCursor, s *share) (tally, bool) {
	if m.readState == nil {
		read, _ := readAnyState(m.read)
		m.readState = &read.mapState

		// The write must refer to the operations that were still unsettled when it read them.
		m.indexLog()
		for i := range read.log {
			m.noted[read.log[i].op] = &read.log[i]
		}
	}

	if old := c.in(&m.readState.root).findShare(s.dot); old != nil {
		return old.added, true
	}
	return tally{}, false
}

// in returns the field that has the path of c in another tree.
func (c *mapCursor) in(root *mapField) *mapField {
	if c.parent == nil {
		return root
	}
	return c.parent.in(root).child(c.name)
}

// refer returns this write's reference to op, which it creates if necessary. It returns nil if op
// has been settled. See [note.isReference].
func (m *mapEditor) refer(op opKey) *note {
	m.indexLog()

	if n := m.noted[op]; n != nil && op != 0 && op != m.write.op && m.references[op] == nil {
		m.references[op] = &note{
			mapWrite:    mapWrite{dot: m.write.dot, time: n.time, op: op},
			tag:         n.tag,
			request:     n.request,
			site:        n.site,
			isReference: true,
		}
	}

	return m.references[op]
}

// indexLog builds the indexes of the log when it is first called. Most writes need none.
func (m *mapEditor) indexLog() {
	if m.noted != nil {
		return
	}

	m.noted = make(map[opKey]*note, len(m.state.log))
	m.foreignNotes = map[opKey]int{}

	for i := range m.state.log {
		n := &m.state.log[i]
		m.noted[n.op] = n
		if n.site != m.site {
			m.foreignNotes[n.op]++
		}
		if n.skips.any && m.context.Covers(n.dot) {
			m.skipping = append(m.skipping, n)
		}
	}
}
