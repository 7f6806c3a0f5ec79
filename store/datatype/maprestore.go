package datatype

import (
	"slices"

	"starling/store/datatype/jsontree"
	"starling/store/object"
	"starling/store/version"
)

// restoredOffsetMS is subtracted from the timestamps of entries that come from another bucket's
// backup. They become negative, and so lose to every write that a client made in this bucket.
const restoredOffsetMS = 1 << 48

// Restore removes every stored entry, and writes the backed-up fields with their types.
func (t mapType) Restore(r Restoration) []object.Sibling {
	saved, s := readMap(r.Saved, r.NowMS), readMap(r.Stored, r.NowMS)
	if len(r.Live) > 0 && !saved.exists() {
		return t.Base.Restore(r)
	}

	s.seen = version.Merge(s.seen, r.Stored.Vector)
	editor := newMapEditor(&s.mapState, mapWrite{dot: r.Dot, ms: r.NowMS}, s.seen)
	editor.remove(editor.root())
	editor.finish()

	if saved.exists() {
		c := mapCopier{write: editor.write, origin: r.Origin}
		if r.Origin.IsForeign() {
			c.write.ms = r.Origin.BeganMS - restoredOffsetMS
		}
		s.root = *c.copy(&saved.root)
		s.root.prune()
		stored := readMap(r.Stored, r.NowMS)
		s.root.keepIncrementsOf(&stored.root, &saved.root, r)
	}

	sib := saved.newest
	sib.ModifiedMS = max(sib.ModifiedMS, r.EarliestMS)
	if !saved.exists() {
		sib.ModifiedMS = r.NowMS
	}
	return []object.Sibling{s.store(sib)}
}

// keepIncrementsOf prepares the restored counters in f for a merge with a concurrent increment.
// Such an increment carries the stored counter's base and all of its increments, and none of those
// may change the restored count. Each restored counter therefore gets the count as a newer base,
// and takes over the stored and backed-up increments with a correction that cancels them out.
func (f *mapField) keepIncrementsOf(stored, saved *mapField, r Restoration) {
	old, backedUp := stored.counter(), saved.counter()
	for _, e := range f.entries {
		if e.counter == nil || r.Origin.IsForeign() && len(stored.entries) == 0 {
			continue // There is nothing to cancel out.
		}

		// A concurrent increment of a plain integer uses the integer's timestamp for its base.
		baseMS := max(r.NowMS, old.baseMS+1, backedUp.baseMS+1, stored.newest().ms+1)
		increments := mergeTallies(e.counter.increments, old.increments.withoutEmptyShares())
		increments, isCancelled := increments.correctedTo(sum{},
			r.revivable(backedUp.increments.withoutEmptyShares()), baseMS)
		if base, fits := e.counter.count().int64(); fits && isCancelled {
			*e.counter = mapCounter{base: base, baseMS: baseMS, increments: increments}
		}
	}

	for _, child := range f.children {
		child.keepIncrementsOf(stored.child(child.name), saved.child(child.name), r)
	}
}

// withoutEmptyShares returns t without the shares to which nothing has ever been added. Every
// restore creates such a share in [mapCopier.copy], and they would otherwise accumulate.
func (t tally) withoutEmptyShares() tally {
	return slices.DeleteFunc(slices.Clone(t), func(s share) bool {
		return s.seq == s.since && s.direct == 0 && s.first == 0 && len(s.recent) == 0
	})
}

// Contribute returns the backed-up fields as a single write with the backup's dot. That write has
// seen only the earlier backups of the same bucket, so it does not remove any field that a client
// wrote.
func (mapType) Contribute(r Restoration) []object.Sibling {
	saved := readMap(r.Saved, r.Origin.BeganMS)
	if r.isDeleted() && !isNeverCreated(r.Stored) || !saved.exists() {
		return nil
	}

	c := mapCopier{
		write:   mapWrite{dot: r.Origin.Dot, ms: r.Origin.BeganMS - restoredOffsetMS},
		origin:  r.Origin,
		omitted: r.Origin.Destination,
	}

	s := mapState{seen: version.Vector{r.Origin.Dot}, root: *c.copy(&saved.root)}
	s.root.prune()
	if s.root.isEmpty() {
		return nil
	}
	return []object.Sibling{s.store(saved.newest)}
}

// neverCreated marks the tombstone of a patch that only removed fields from a map that did not
// exist. The patch needs the tombstone to recognize its retries, but a restore must not take it for
// a delete of the whole map.
var neverCreated = object.Field{Name: "never-created", Value: "true"}

// isNeverCreated reports whether o has no record of a value or of a delete.
func isNeverCreated(o object.Object) bool {
	return !slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool {
		return !s.Tombstone || !slices.Contains(s.Meta, neverCreated)
	})
}

func (mapType) overflows(merged object.Object, nowMS int64) (found bool) {
	s := readMap(merged, nowMS)
	s.root.walk(func(f *mapField) {
		if _, fits := f.counter().count().int64(); !fits && f.kind() == entryCounter {
			found = true
		}
	})
	return found
}

// A mapCopier turns the visible fields of a backed-up map into the entries of one write.
type mapCopier struct {
	write  mapWrite
	origin Origin
	// omitted, if not zero, is the actor that represents a bucket. Entries and shares that were
	// once restored from that bucket are not copied.
	omitted version.Actor
}

func (c *mapCopier) copy(f *mapField) *mapField {
	copied := &mapField{name: f.name}
	add := func(e mapEntry) {
		if e.dot.Actor != c.omitted || c.omitted == 0 {
			copied.entries = insertEntry(copied.entries, mapEntry{
				mapWrite: c.write,
				kind:     e.kind,
				text:     e.text,
				counter:  e.counter,
			})
		}
	}

	switch kind := f.kind(); kind {
	case entryPlain:
		add(f.newest())
	case entryCounter:
		// The next increment moves the restored count into its own entry. If two nodes apply that
		// increment and a client deletes the other attempt, [mapState.dropRetracted] drops the
		// entry, unless it includes an increment that no removal has seen. The restore therefore
		// records itself as an increment by 0, which consists of an empty share and an entryWriter
		// entry.
		counter := c.copyCounter(f.counter())
		dot := c.write.dot

		// The name omits the sequence number, so that a later backup of the same bucket replaces
		// the share.
		name := version.AppendDot(nil, version.Dot{Actor: dot.Actor})
		counter.increments = mergeTallies(counter.increments, tally{{
			actor: actorOf(name),
			lane:  1,
			since: dot.Seq,
			seq:   dot.Seq,
		}})

		add(mapEntry{kind: kind, counter: counter})
		add(mapEntry{kind: entryWriter, text: string(name)})
	case entrySet:
		add(mapEntry{kind: kind})
		for _, e := range f.entries {
			if e.kind == entryMember {
				add(e)
			}
		}
	case entryObject:
		add(mapEntry{kind: kind})
		for _, child := range f.children {
			copied.children = append(copied.children, c.copy(child))
		}
	}

	return copied
}

// copyCounter returns the restored form of a counter. If the backup is restored into its original
// bucket, the counter restarts at the saved count. Otherwise the counter gets one share for each
// bucket in which it was incremented, so that the increments of each bucket count only once. See
// [restoredShares].
func (c *mapCopier) copyCounter(saved mapCounter) *mapCounter {
	source := c.origin.Dot
	own := saved
	inherited := tally(nil)
	own.increments = slices.DeleteFunc(slices.Clone(saved.increments), func(s share) bool {
		isInherited := c.origin.IsForeign() && s.lane == restoredLane && s.actor != source.Actor
		if isInherited && s.actor != c.omitted {
			inherited = append(inherited, s)
		}
		return isInherited
	})

	n, fits := own.count().int64()
	switch {
	case !fits:
		return &saved
	case !c.origin.IsForeign():
		return &mapCounter{base: n, baseMS: c.write.ms}
	}

	return &mapCounter{
		increments: mergeTallies(inherited, tally{{
			actor:  source.Actor,
			lane:   restoredLane,
			since:  1,
			seq:    source.Seq,
			direct: n,
		}}),
	}
}

// adoptRestored converts a restored plain array or integer if a client has since used the field as
// a set or counter. The client would have converted the value if the restore had come first.
func (f *mapField) adoptRestored() {
	kind := f.kind()
	for _, e := range f.entries {
		if e.kind != entryPlain || e.ms >= 0 {
			continue
		}
		if kind == entrySet && e.isArray() {
			f.entries = convertArray(f.entries, e)
		}

		base, isInt := jsontree.Value{Text: e.text}.Int()
		for i, other := range f.entries {
			if isInt && other.counter != nil {
				counter := other.counter.merge(mapCounter{base: base, baseMS: e.ms})
				f.entries[i].counter = &counter
			}
		}
	}
}
