package datatype

import (
	"cmp"
	"fmt"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// A client may have read one run of an operation, while settling chooses another. Its context then
// covers only the loser, so a removal with that context would succeed and leave the winner's data.
// The key has forgotten which data that is, but remembers enough to reject the removal.

// A defeat summarizes the verdicts in which runs of one actor have lost to runs of another. A key
// has at most one defeat for each pair of actors.
type defeat struct {
	firstLoser, lastWinner version.Dot
}

func compareDefeats(a, b defeat) int {
	return cmp.Or(
		cmp.Compare(a.firstLoser.Actor, b.firstLoser.Actor),
		cmp.Compare(a.lastWinner.Actor, b.lastWinner.Actor),
	)
}

// joinDefeats returns a copy of the sorted list that also includes others. It is idempotent,
// commutative and associative.
func joinDefeats(list []defeat, others ...defeat) []defeat {
	list = slices.Clone(list)

	for _, d := range others {
		i, found := slices.BinarySearchFunc(list, d, compareDefeats)
		if !found {
			list = slices.Insert(list, i, d)
		}

		list[i].firstLoser.Seq = min(list[i].firstLoser.Seq, d.firstLoser.Seq)
		list[i].lastWinner.Seq = max(list[i].lastWinner.Seq, d.lastWinner.Seq)
	}

	return list
}

// hasLost reports whether n is a run that has lost under the verdict v, which may be nil.
func (s *mapState) hasLost(n *note, v *verdict) bool {
	return v != nil && n.isRun() && n.dot != v.winner && s.seen.Covers(v.winner)
}

// defeatsWith returns the defeats of s, and adds a defeat for each noted run that has lost
// according to records.
func (s *mapState) defeatsWith(records map[Tag]Record) []defeat {
	if len(records) == 0 {
		return s.defeats
	}

	var found []defeat
	for i := range s.log {
		n := &s.log[i]
		if v := records[n.tag].find(n.request); s.hasLost(n, v) {
			found = append(found, defeat{n.dot, v.winner})
		}
	}
	return joinDefeats(s.defeats, found...)
}

// outlivedWinners returns a defeat with reversed roles for each member of a loser that stays
// although its operation has been overwritten. After the fold, nothing else connects that member
// with the context of a client that has read only the winner.
func (f *folder) outlivedWinners(root *mapField) (found []defeat) {
	if len(f.losers) == 0 {
		return nil
	}

	root.walk(func(field *mapField) {
		for i := range field.entries {
			e := &field.entries[i]
			_, hasLost := f.losers[losingRun{e.op, e.time}]
			if v := f.verdicts[e.op]; hasLost && e.dot != v.winner && e.isMember() && field.isOverwritten(e.op) {
				found = append(found, defeat{v.winner, e.dot})
			}
		}
	})
	return found
}

// ContestedTags returns the distinct tags of the site's noted runs in o that a client's context
// covers, and that may have lost to a run that the context does not cover. Until such a verdict is
// folded, only the owners' records show it; see [Target.Verdicts]. The result is usually empty.
func ContestedTags(o object.Object, context version.Vector, site Site) []Tag {
	if len(context) == 0 || context.Descends(readVectors(o).seen) {
		return nil
	}

	s := readHeaders(o)
	hasUnseenRun := map[opKey]bool{}
	for i := range s.log {
		if n := &s.log[i]; n.isRun() && !context.Covers(n.dot) {
			hasUnseenRun[n.op] = true
		}
	}

	hasUnseenFold := !context.Descends(s.forgotten)
	contested := slices.DeleteFunc(s.log, func(n note) bool {
		return !n.isRun() || n.site != site || !context.Covers(n.dot) || !hasUnseenFold && !hasUnseenRun[n.op]
	})
	return Log{notes: contested}.TagsSince(nil)
}

// unseenWinners returns a vector that covers every run that context lacks, and that has won against
// a run in context. It may cover other runs too.
func unseenWinners(defeats []defeat, context version.Vector) (winners version.Vector) {
	for _, d := range defeats {
		if context.Max(d.firstLoser.Actor) >= d.firstLoser.Seq && !context.Descends(version.Vector{d.lastWinner}) {
			winners = winners.With(d.lastWinner)
		}
	}
	return winners
}

// mayHaveRead reports whether the client's document may have had the given element at c.
func (m *mapEditor) mayHaveRead(c *mapCursor, kind entryKind, text string) bool {
	return len(m.shown) == 0 || m.shown.isSummary() || m.shown.has(c.pathHash(), kind, text)
}

// checkEntriesLeft fails the write if a removal has left an entry that matches, although the client
// may have read that entry from a losing run. hasTaken is true if the removal has taken any entry,
// which may have overwritten the loser's value.
func (m *mapEditor) checkEntriesLeft(c *mapCursor, matches func(*mapEntry) bool, hasTaken bool) {
	if m.winners == nil {
		return
	}

	for i := range c.entries {
		e := &c.entries[i]

		// A cancelled entry stands only for earlier additions, whose dots are no longer known.
		mayHaveWon := e.op != 0 && m.winners.Covers(e.dot) || e.isCancelled
		if !mayHaveWon || e.isVoid() || e.isExpired || e.kind == entryOverwritten || !matches(e) {
			continue
		}

		var wasRead bool
		switch {
		case e.isMarker():
			wasRead = e.isAddition() && m.mayHaveRead(c, e.kind, "")
		case e.kind == entryMember:
			wasRead = m.mayHaveRead(c, e.kind, e.text)
		default:
			wasRead = hasTaken || m.mayHaveRead(c, entryPlain, e.text) || m.shown.typeAt(c.pathHash()) != entryNone
		}

		if wasRead {
			m.failFolded(c)
		}
	}
}

// checkIncrementsLeft is like checkEntriesLeft for the increments of the share s.
func (m *mapEditor) checkIncrementsLeft(c *mapCursor, s *share) {
	lastWinner, lastRemoved := m.winners.Max(s.dot.Actor), s.cancelled().lastSeq()
	if lastWinner < s.dot.Seq || lastWinner <= lastRemoved || !m.mayHaveRead(c, entryCounter, "") {
		return
	}

	mayHaveWon := func(inc increment) bool { return !inc.isLost && inc.seq <= lastWinner }
	if s.hasFoldedIncrements() || slices.ContainsFunc(s.added.after(lastRemoved), mayHaveWon) {
		m.failFolded(c)
	}
}

// failFolded fails the write with [ErrFolded] for the field c, unless it has failed already.
func (m *mapEditor) failFolded(c *mapCursor) {
	switch {
	case m.err != nil:
	case c.parent == nil:
		m.err = ErrFolded
	default:
		m.err = fmt.Errorf("%w, at %.80q", ErrFolded, c.pointer())
	}
}
