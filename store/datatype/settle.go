package datatype

import (
	"slices"

	"starling/internal/invariant"
	"starling/store/object"
	"starling/store/version"
)

// A key cannot note every ID forever. Before it forgets an ID, a majority of the owners agrees on
// which run of the operation counts, and stores that verdict in a [Record]. This file has the pure
// steps of that protocol, and package coordinator sends its messages. "Settling" in
// docs/design/maps.md has the safety argument.

// A Log is the part of a map's or counter's log that one site must settle.
type Log struct {
	notes []note
	// Backlog is the number of writes that have notes in the log.
	Backlog int
}

// ReadLog returns the notes in o of the operations that the site received. It does not decode the
// fields of a map.
func ReadLog(o object.Object, site Site) Log {
	s := readHeaders(o)
	l := Log{Backlog: s.backlog(site)}
	l.notes = slices.DeleteFunc(s.log, func(n note) bool { return n.op == 0 || n.site != site })
	return l
}

// NotedTags returns the distinct tags, from any site, that a map or counter in o has yet to forget.
// The records of these tags must not be deleted.
func NotedTags(o object.Object) []Tag { return Log{notes: readHeaders(o).log}.TagsSince(nil) }

// TagsSince returns the distinct tags of the notes that checked does not cover, in ascending order.
func (l Log) TagsSince(checked version.Vector) (tags []Tag) {
	for i := range l.notes {
		if n := &l.notes[i]; n.op != 0 && !checked.Covers(n.dot) {
			tags = append(tags, n.tag)
		}
	}

	slices.Sort(tags)
	return slices.Compact(tags)
}

// Oldest returns up to limit distinct tags, oldest first. Settling all such tags leaves at most
// keep writes in the log.
func (l Log) Oldest(keep, limit int) (tags []Tag) {
	notesLeft := map[version.Dot]int{}
	for i := range l.notes {
		notesLeft[l.notes[i].dot]++
	}

	isListed := map[Tag]bool{}
	for _, n := range slices.SortedFunc(slices.Values(l.notes), compareRuns) {
		if len(notesLeft) <= keep || len(tags) == limit {
			break
		}

		if notesLeft[n.dot]--; notesLeft[n.dot] == 0 {
			delete(notesLeft, n.dot)
		}
		if !isListed[n.tag] {
			isListed[n.tag] = true
			tags = append(tags, n.tag)
		}
	}

	return tags
}

// Contradicts reports whether the key's value may be wrong until tag is settled again, given an
// owner's record of tag. That is the case if the log has a run that lost, or a reference, which may
// be to such a run.
func (l Log) Contradicts(tag Tag, r Record) bool {
	for i := range l.notes {
		if n := &l.notes[i]; n.tag == tag {
			if v := r.find(n.request); v != nil && n.dot != v.winner {
				return true
			}
		}
	}

	return false
}

// Propose returns the records that the ballot must ask the owners to accept. o and found must be
// the merged objects and records of a majority of owners that have promised the ballot, and found
// must have a key for each tag to settle. The result omits the tags that o no longer notes.
//
// This is phase 2a of Paxos, with one instance for each operation. See Lamport, "Paxos Made Simple"
// (2001), section 2.2.
func Propose(o object.Object, found map[Tag]Record, ballot Ballot) map[Tag]Record {
	contentType, ok := stateTypeOf(o)
	if !ok {
		return nil
	}

	s := readPackedState(o, contentType, 0)
	slices.SortFunc(s.log, compareRuns)

	runs := map[opKey][]note{}
	for _, n := range s.log {
		if n.isRun() {
			runs[n.op] = append(runs[n.op], n)
		}
	}
	removed := s.removedRuns()

	proposal := map[Tag]Record{}
	for _, n := range s.log {
		record, ok := found[n.tag]
		if !ok || n.op == 0 || proposal[n.tag].find(n.request) != nil {
			continue
		}

		// An owner stores a run before its record. If no owner of a majority has the run, the
		// verdict was never chosen, or the key has been purged since.
		v := chooseWinner(runs[n.op], removed[n.op])
		if accepted := record.find(n.request); accepted != nil && s.seen.Covers(accepted.winner) {
			invariant.Rare("settle: a ballot adopts an earlier verdict")
			v = *accepted
		}

		v.request, v.ballot = n.request, ballot
		proposal[n.tag] = proposal[n.tag].Merge(Record{Ballot: ballot, verdicts: []verdict{v}})
	}

	return proposal
}

// removedRuns returns, for each operation, a removed run in each counter that has such a run.
func (s *mapState) removedRuns() map[opKey][]exception {
	removed := map[opKey][]exception{}

	s.root.walkPaths(0, func(p pathHash, f *mapField) {
		for i := range f.shares {
			for _, inc := range f.shares[i].removed.recent {
				if list := removed[inc.op]; len(list) == 0 || list[len(list)-1].path != p {
					removed[inc.op] = append(list, exception{p, f.shares[i].dotOf(inc.seq)})
				}
			}
		}
	})

	return removed
}

// chooseWinner returns a verdict for the earliest of an operation's runs, which are sorted by age.
// In a counter from which a run was removed, that run wins instead, so that the increment stays
// removed.
func chooseWinner(runs []note, removed []exception) (v verdict) {
	if len(runs) == 0 {
		return v
	}

	v = verdict{winner: runs[0].dot, time: runs[0].time, skips: runs[0].skips}
	for _, e := range removed {
		if e.winner != v.winner {
			invariant.Rare("settle: a removed run wins over the earliest run")
			v.exceptions = append(v.exceptions, e)
		}
	}

	return v
}

// Folded is the result of [Fold].
type Folded struct {
	Update
	// Winners and Losers are the numbers of forgotten runs that count and that were duplicates.
	Winners, Losers int
}

// Fold returns an update with the given dot that cancels the losing runs of the decided operations,
// and forgets their IDs. It renews nothing, and does not win over a concurrent removal. A majority
// of the owners must have accepted the records, and o must include the object that they were
// proposed for. Fold returns false if o notes none of the operations.
func Fold(o object.Object, decided map[Tag]Record, dot version.Dot) (folded Folded, ok bool) {
	s, _ := readAnyState(o)
	f := folder{verdicts: map[opKey]*verdict{}, losers: map[losingRun]loser{}, isNoted: map[opKey]bool{}}

	for _, n := range s.log {
		v := decided[n.tag].find(n.request)
		if v == nil {
			f.isNoted[n.op] = n.op != 0
			continue
		}

		f.verdicts[n.op] = v
		if n.isRun() {
			s.forgotten = s.forgotten.With(n.dot)
		}

		if s.hasLost(&n, v) {
			f.losers[losingRun{n.op, n.time}] = loser{dot: n.dot, isLate: !s.hasNote(v.winner, n.op)}
			folded.Losers++
		} else if n.isRun() {
			folded.Winners++
		}
	}
	if len(f.verdicts) == 0 {
		return folded, false
	}

	s.defeats = s.defeatsWith(decided)
	s.log = slices.DeleteFunc(s.log, func(n note) bool { return f.verdicts[n.op] != nil })
	f.dropLosers(0, &s.root, nil)
	s.defeats = joinDefeats(s.defeats, f.outlivedWinners(&s.root)...)
	s.root.walkPaths(0, f.forget)

	folded.Update = s.rewrite(o, dot)
	return folded, true
}

// A folder applies verdicts to the fields of a map.
type folder struct {
	verdicts map[opKey]*verdict
	losers   map[losingRun]loser
	// isNoted holds the operations that remain in the log.
	isNoted map[opKey]bool
}

type losingRun struct {
	op   opKey
	time timestamp
}

type loser struct {
	dot version.Dot
	// isLate is true if the run's winner has already been forgotten. The entries of the other
	// losers may stay, because [mapState.resolveDuplicates] has made them behave like the winner's.
	isLate bool
}

// isSurplus reports whether e, an entry of field, belongs to a loser that is late, or that is
// hidden because its operation has been overwritten.
func (f *folder) isSurplus(field *mapField, e *mapEntry) bool {
	run, hasLost := f.losers[losingRun{e.op, e.time}]
	if !hasLost || e.dot == f.verdicts[e.op].winner {
		return false
	}
	return run.isLate || e.kind != entryMember && field.isOverwritten(e.op) && e.dot != field.newest().dot
}

// A replacement says that a write has replaced the data of a field up to the given time.
type replacement struct {
	by   version.Dot
	time timestamp
}

// A replacementChain maps each replacement of a surplus run to that run's dot, and to the latest
// time that counts as replaced in its place.
type replacementChain map[replacement]replacement

func (f *folder) overwrittenLosers(field *mapField) replacementChain {
	chain := replacementChain{}
	for _, e := range field.overwrittenEntries() {
		if f.isSurplus(field, &e) && e.time != f.verdicts[e.op].time && e.replaced < e.time {
			chain[replacement{e.dot, e.time}] = replacement{f.losers[losingRun{e.op, e.time}].dot, e.replaced}
		}
	}
	return chain
}

// destroyedBy returns the latest time of the data that the write of e has destroyed. Overwriting a
// surplus run destroys only what that run had overwritten. The placeholders of unrelated writes say
// nothing about this, because those writes may have overwritten less.
func (c replacementChain) destroyedBy(e *mapEntry) timestamp {
	for at := (replacement{e.dot, e.replaced}); ; {
		next, ok := c[at]
		if !ok {
			return at.time
		}

		// The same write may have overwritten several surplus runs.
		if _, ok := c[replacement{at.by, next.time}]; ok {
			next.by = at.by
		}
		at = next
	}
}

// dropLosers removes the surplus entries at and below field. If a run has overwritten something
// that the winner does not replace, its entries stay, because the field would otherwise be left
// without a value. kept lists the runs that stay in an ancestor of the field.
func (f *folder) dropLosers(p pathHash, field *mapField, kept []version.Dot) {
	if len(f.losers) == 0 {
		return
	}

	skipped := f.overwrittenLosers(field)
	for i := range field.entries {
		e := &field.entries[i]
		if e.kind == entryOverwritten || !f.isSurplus(field, e) {
			continue
		}

		replaced := skipped.destroyedBy(e)
		v := f.verdicts[e.op]
		e.backdate(v.time)
		if (replaced >= v.time || replaced != 0 && v.skips.mayInclude(p)) && !slices.Contains(kept, e.dot) {
			kept = append(slices.Clip(kept), e.dot)
		}
	}

	before := &mapField{entries: slices.Clone(field.entries)}
	field.removeEntries(func(e *mapEntry) bool { return f.isSurplus(before, e) && !slices.Contains(kept, e.dot) })

	for _, child := range field.children {
		f.dropLosers(p.child(child.name), child, kept)
	}
}

// forget settles the increments of a field, and removes the entries that were kept only because
// their operations were unsettled.
func (f *folder) forget(p pathHash, field *mapField) {
	for i := range field.shares {
		s := &field.shares[i]
		s.added.recent = f.settle(s.added.recent, s, p)
		s.removed.recent = f.settle(s.removed.recent, s, p)
	}

	// A removal may still retract an actor's newest copy of an entry through a duplicate, without
	// having seen the others. A member therefore keeps its two newest copies, and a marker its
	// oldest and newest. Expired copies are kept apart, because a removal may not cover them.
	older, previous := &noEntry, &noEntry
	for i := range field.entries {
		switch e := &field.entries[i]; {
		case f.isNoted[e.op]:
		case e.kind == entryOverwritten:
			e.kind = entryNone
		case !e.repeats(previous) || e.isExpired != previous.isExpired:
			if !e.isVoid() {
				older, previous = &noEntry, e
			}
		case older == &noEntry:
			older, previous = previous, e
		case e.isAddition():
			previous.absorb(older)
			older, previous = previous, e
		default:
			previous.kind, previous = entryNone, e
		}
	}

	field.entries = slices.DeleteFunc(field.entries, func(e mapEntry) bool { return e.kind == entryNone })
}

// settle returns a copy of increments, which belong to the share s of the counter at p, with the
// verdicts applied.
func (f *folder) settle(increments []increment, s *share, p pathHash) []increment {
	increments = slices.Clone(increments)

	for i, inc := range increments {
		switch v := f.verdicts[inc.op]; {
		case v == nil:
		case v.wins(s.dotOf(inc.seq), p):
			increments[i].op = 0
		default:
			increments[i] = increment{seq: inc.seq, isLost: true}
		}
	}

	return increments
}
