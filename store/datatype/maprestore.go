package datatype

import (
	"encoding/binary"
	"slices"

	"starling/store/object"
	"starling/store/version"
)

// restoredOffset backdates the entries that come from another bucket's backup, so that they lose to
// every write that a client made in this bucket.
const restoredOffset timestamp = 1 << 58

// Restore is an assignment: it removes all stored data, and writes the backed-up fields with their
// types. A concurrent increment therefore adds only its own delta to a restored counter.
func (t mapType) Restore(r Restoration) []object.Sibling {
	saved := readState(r.Saved, t.contentType, r.NowMS)
	if len(r.Live) > 0 && !saved.exists() {
		return t.Base.Restore(r)
	}

	s := readState(r.Stored, t.contentType, r.NowMS)
	if saved.exists() && !r.Origin.IsForeign() {
		// The backup may include writes that the stored state has yet to receive. Remove them too,
		// or an increment would count a second time when it arrives.
		s.mapState = joinMaps(s.mapState, saved.mapState)
		s.markExpired(r.NowMS, false)
	}

	editor := newMapEditor(&s.mapState, s.nextWrite(r.Dot, r.NowMS), s.seen)
	editor.remove(editor.root())
	s.newest.ModifiedMS = r.NowMS

	if saved.exists() {
		c := mapCopier{write: editor.write, origin: r.Origin, overwrites: true}
		c.copy(&s.root, &saved.root)

		s.renew(saved.life.copiedBy(editor.write), s.seen)
		s.newest.Meta, s.metaTime = saved.newest.Meta, editor.write.time
		s.newest.ModifiedMS = max(saved.newest.ModifiedMS, r.EarliestMS)
	}

	editor.finish(object.OpID{})
	return append([]object.Sibling{s.store(r.Dot)}, saved.visibleOthers()...)
}

// visibleOthers returns the values that a read shows next to an existing map or counter.
func (s *storedMap) visibleOthers() []object.Sibling {
	if s.isCounter() {
		return s.others
	}
	return nil
}

// Contribute returns the backed-up fields as a single write with the backup's dot. That write has
// seen only the earlier backups of the same bucket, so it does not remove any field that a client
// wrote.
func (t mapType) Contribute(r Restoration) []object.Sibling {
	saved := readState(r.Saved, t.contentType, r.Origin.BeganMS)
	if r.isDeleted(t) && !isNeverCreated(r.Stored) || !saved.exists() {
		return nil
	}

	s := storedMap{contentType: t.contentType, newest: saved.newest}
	write := s.nextWrite(r.Origin.Dot, r.Origin.BeganMS)
	s.seen, s.clock, s.metaTime = version.Vector{write.dot}, write.time, write.time
	s.renew(saved.life.copiedBy(write), s.seen)

	c := mapCopier{write: write, origin: r.Origin}
	c.copy(&s.root, &saved.root)
	s.root.prune()
	if s.root.isEmpty() {
		return nil
	}

	return append(saved.visibleOthers(), s.store(write.dot))
}

// Contribute returns nil if a client has reset the counter since an earlier backup of the same
// bucket was restored. A later backup includes the earlier count, and would undo the reset.
func (c counter) Contribute(r Restoration) []object.Sibling {
	source := r.Origin.Dot.Actor
	stored := readState(r.Stored, c.contentType, r.NowMS)
	isFromSource := func(n restoredCount) bool { return n.source.Actor == source }

	if r.Stored.Vector.Max(source) > 0 && !slices.ContainsFunc(stored.root.restoredCounts(), isFromSource) {
		return nil
	}
	return c.mapType.Contribute(r)
}

// reconcile removes the data that had expired before the contribution was merged. The contribution
// has been alive since its backup began, so it would otherwise act as a renewal of that data.
func (t mapType) reconcile(merged object.Object, dot version.Dot, nowMS int64) (object.Sibling, bool) {
	isContributed := func(d version.Dot) bool { return d.Seq >= version.MinBackupSeq }
	stored := merged
	stored.Siblings = slices.DeleteFunc(slices.Clone(merged.Siblings), func(s object.Sibling) bool {
		return isContributed(s.Dot)
	})

	before := readState(stored, t.contentType, nowMS)
	if !before.hasExpired || len(before.others) > 0 {
		return object.Sibling{}, false
	}

	s := readState(merged, t.contentType, 0)
	editor := newMapEditor(&s.mapState, s.nextWrite(dot, nowMS), s.seen)
	s.root.walk(func(f *mapField) {
		f.entries = slices.DeleteFunc(f.entries, func(e mapEntry) bool {
			return e.time < before.life.from && !isContributed(e.dot)
		})

		for i := range f.shares {
			if sh := &f.shares[i]; sh.created < before.life.from {
				editor.removeTally(sh, sh.added)
			}
		}
	})

	editor.finish(object.OpID{})
	return s.store(dot), true
}

// neverCreated marks the tombstone of a patch, or of a counter's reset, that found no key. The
// write needs the tombstone to recognize its retries, but a restore must not take the key for
// deleted.
var neverCreated = object.Field{Name: "never-created", Value: "true"}

// isNeverCreated reports whether o has no record of a value or of a delete.
func isNeverCreated(o object.Object) bool {
	return !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool {
		return !s.Tombstone || !slices.Contains(s.Meta, neverCreated)
	})
}

func (t mapType) overflows(merged object.Object, nowMS int64) (found bool) {
	s := readState(merged, t.contentType, nowMS)
	s.root.walk(func(f *mapField) {
		if _, fits := f.count().int64(); !fits && f.kind() == entryCounter {
			found = true
		}
	})
	return found
}

// A restoredCount is everything that one other bucket had counted in a counter when it was backed
// up. Keeping the buckets apart lets each count once, however many backups include it.
type restoredCount struct {
	source version.Dot // the [Origin.Dot] of the backup
	count  sum
}

// sourceBytes is the length of the source at the start of the text of an entryRestored. The count
// follows in decimal digits.
const sourceBytes = 16

func (r restoredCount) text() jsonText {
	b := binary.BigEndian.AppendUint64(nil, uint64(r.source.Actor))
	b = binary.BigEndian.AppendUint64(b, r.source.Seq)
	return jsonText{text: string(r.count.append(b))}
}

// restoredCounts returns the counts that are part of the field's value, which are those from the
// latest backup of each bucket.
func (f *mapField) restoredCounts() (counts []restoredCount) {
	base := f.newestOf((*mapEntry).isBase)

	for _, e := range f.entries { // The entries are sorted by source.
		if e.kind != entryRestored || e.isExpired {
			continue
		}

		// The counts of an overwriting restore are valid only together with its base. A merged
		// count loses to a plain value that a client wrote, like any other merged field.
		if e.order() > 0 && e.dot != base.dot || base.kind == entryPlain && base.order() > 0 {
			continue
		}

		source := []byte(e.text[:sourceBytes])
		r := restoredCount{count: parseSum(e.text[sourceBytes:])}
		r.source.Actor = version.Actor(binary.BigEndian.Uint64(source))
		r.source.Seq = binary.BigEndian.Uint64(source[8:])

		if n := len(counts); n > 0 && counts[n-1].source.Actor == r.source.Actor {
			counts = counts[:n-1]
		}
		counts = append(counts, r)
	}

	return counts
}

// A mapCopier turns the visible fields of a backed-up map into the entries of one write.
type mapCopier struct {
	write  mapWrite
	origin Origin
	// overwrites is false if the copy is merged with the stored fields. It then omits the data that
	// the backed-up bucket once received from the destination.
	overwrites bool
}

func (c *mapCopier) copy(to, from *mapField) {
	copyEntry := func(e *mapEntry) {
		if c.overwrites || e.dot.Actor != c.origin.Destination {
			c.add(to, e.kind, e.jsonText)
		}
	}

	switch kind := from.kind(); kind {
	case entryPlain:
		copyEntry(from.newest())
	case entryCounter:
		c.copyCounter(to, from)
	case entrySet:
		c.add(to, kind, jsonText{})
		from.adoptArrays()
		for i := range from.entries {
			if from.entries[i].isMember() {
				copyEntry(&from.entries[i])
			}
		}
	case entryObject:
		c.add(to, kind, jsonText{})
		for _, child := range from.children {
			c.copy(to.child(child.name), child)
		}
	}
}

func (c *mapCopier) add(to *mapField, kind entryKind, text jsonText) {
	e := mapEntry{mapWrite: c.write, kind: kind, jsonText: text}
	if isAssignedCount := c.overwrites && kind.fieldKind() == entryCounter; c.origin.IsForeign() && !isAssignedCount {
		e.backdate(timestampAt(c.origin.BeganMS) - restoredOffset)
	}

	to.entries = insertSorted(to.entries, e, compareEntries)
}

// copyCounter writes one count for each other bucket in which the counter was incremented. An
// overwrite assigns the rest, which was counted in the destination, as the base.
func (c *mapCopier) copyCounter(to, from *mapField) {
	own := restoredCount{source: c.origin.Dot, count: from.count()}
	inherited := from.restoredCounts()
	for _, r := range inherited {
		own.count = own.count.subtract(r.count)
	}

	var base sum
	for _, r := range append(inherited, own) {
		if r.source.Actor == c.origin.Destination {
			base = base.add(r.count)
		} else {
			c.add(to, entryRestored, r.text())
		}
	}

	if c.overwrites {
		c.add(to, entryCounter, jsonText{text: string(base.append(nil))})
	}
}
