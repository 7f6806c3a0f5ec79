package datatype

import (
	"cmp"
	"encoding/binary"
	"slices"

	"starling/store/object"
)

// A write to a map may be attempted at several nodes if the client retries it. This file ensures
// that the write still takes effect only once. Each attempt first claims the operation, using the
// protocol for counters in the package documentation. The map records the operation ID in its log
// until no further attempt is possible. The ID of an increment is also recorded in the counter's
// tally.

// KeyedID returns the operation ID for a request that has an idempotency key. request is a digest
// of the request. The [Tag] of the ID depends only on the idempotency key, and the second half of
// the ID depends only on the request. An owner can therefore detect that a key was reused for a
// different request. See [ErrKeyReused].
func KeyedID(idempotencyKey string, request object.OpID) object.OpID {
	id := request
	binary.BigEndian.PutUint64(id[:8], uint64(actorOf([]byte(idempotencyKey)))^RequestOf(request))
	return id
}

// RequestOf returns the part of an operation ID that identifies the content of the request.
func RequestOf(id object.OpID) uint64 { return binary.BigEndian.Uint64(id[8:]) }

// recordApplied adds the editor's write to the log.
func (m *mapEditor) recordApplied(id object.OpID) {
	m.state.log = append(m.state.log, mapEntry{mapWrite: m.write, kind: entryApplied, text: string(id[8:])})
}

// retract logs the removal of e if the write that created e may also have been applied at another
// node. That attempt created an equal entry with a different dot, which would survive the join and
// undo the removal. See [mapState.dropRetracted].
func (m *mapEditor) retract(c *mapCursor, e mapEntry) {
	ops := []Tag{e.op}
	if e.counter != nil {
		ops = e.counter.increments.appendOps(ops)
	}

	for _, op := range ops {
		if m.tracked[op] {
			w := m.write
			w.op = op
			m.state.log = append(m.state.log, mapEntry{
				mapWrite: w,
				kind:     entryRetracted,
				text:     c.identity(e),
			})
		}
	}
}

// mayReplace reports whether this write, which adds a member to a set, may remove e, the entry from
// an earlier addition of the same member.
//
// Suppose that this write is applied at two nodes, and only this node has e. A client may see the
// other attempt and remove the member, which retracts this attempt too. The client has not seen e,
// so e must survive. Removing e is therefore safe in only two cases: this write is never retried,
// or every attempt at it must have seen e. The latter is true if this is the first attempt and a
// quorum has already closed the operation that created e. In a linked bucket, that quorum may have
// been at the other site, unless e is from this write's own actor.
func (m *mapEditor) mayReplace(e mapEntry) bool {
	isFromThisSite := !m.isLinked || e.dot.Actor == m.write.dot.Actor
	return m.write.op == 0 || !m.inDoubt && e.op != 0 && !m.tracked[e.op] && isFromThisSite
}

// finish restores the invariants of the state after the last change.
func (m *mapEditor) finish() {
	if m.hasUnseen { // Another attempt at a write that was just retracted may be in the state already.
		m.state.dropRetracted()
	}
	m.state.root.prune()
	m.state.root.walk(m.pruneWriters)
	slices.SortFunc(m.state.log, compareEntries)
	m.state.log = slices.CompactFunc(m.state.log, func(a, b mapEntry) bool { return compareEntries(a, b) == 0 })
}

// pruneWriters removes the entryWriter entries of f that are no longer needed. Each increment
// leaves such an entry as evidence that no removal has seen the increment. The entry can be removed
// once the same share has a later entry that can no longer be retracted. See
// [mapField.holdsUnremovedIncrement].
func (m *mapEditor) pruneWriters(f *mapField) {
	var finalShare string // the share whose older entries are not needed
	for i := len(f.entries) - 1; i >= 0 && f.entries[i].kind == entryWriter; i-- {
		switch e := f.entries[i]; {
		case e.text == finalShare:
			f.entries = slices.Delete(f.entries, i, i+1)
		case e.op == 0 || e.op != m.write.op && !m.tracked[e.op]:
			finalShare = e.text
		}
	}
}

// holdsUnremovedIncrement reports whether the counter includes an increment whose entry of kind
// entryWriter is still in f, which means that no removal has seen that increment.
func (f *mapField) holdsUnremovedIncrement(counter *mapCounter) bool {
	return slices.ContainsFunc(f.entries, func(e mapEntry) bool {
		return e.kind == entryWriter && slices.ContainsFunc(counter.increments, func(s share) bool {
			return s.since <= e.dot.Seq && e.dot.Seq <= s.seq && s.actor == actorOf([]byte(e.text))
		})
	})
}

// dropRetracted applies the retractions in the log. If a client has removed an entry that one
// attempt at a write created, it removes the equal entries from all other attempts.
func (s *mapState) dropRetracted() {
	retracted := map[Tag]map[string]bool{}
	for _, e := range s.log {
		if e.kind != entryRetracted {
			continue
		}
		if retracted[e.op] == nil {
			retracted[e.op] = map[string]bool{}
		}
		retracted[e.op][e.text] = true
	}

	var drop func(c *mapCursor)
	drop = func(c *mapCursor) {
		isRetracted := func(e mapEntry) bool { return retracted[e.op] != nil && retracted[e.op][c.identity(e)] }
		c.entries = slices.DeleteFunc(c.entries, func(e mapEntry) bool {
			if e.kind == entryWriter && isRetracted(mapEntry{mapWrite: e.mapWrite, kind: entryCounter}) {
				return true
			}
			return e.kind != entryCounter && isRetracted(e)
		})

		// The entry of a counter also includes all earlier increments. If the removal has not seen
		// one of those increments, the two were concurrent, so keep the entry and with it the whole
		// count.
		for i := len(c.entries) - 1; i >= 0; i-- {
			if e := c.entries[i]; e.kind == entryCounter && isRetracted(e) && !c.holdsUnremovedIncrement(e.counter) {
				c.entries = slices.Delete(c.entries, i, i+1)
			}
		}

		for _, child := range c.children {
			drop(&mapCursor{child, c})
		}
	}

	drop(&mapCursor{mapField: &s.root})
	s.root.prune()
}

func (t tally) appendOps(ops []Tag) []Tag {
	for i := range t {
		for _, inc := range t[i].recent {
			ops = append(ops, inc.op)
		}
	}
	return ops
}

// trackedOperations returns the distinct operations that s remembers, roughly from oldest to
// newest.
func (s *mapState) trackedOperations() []Tag {
	log := slices.Clone(s.log)
	// A tally forgets its operations only in the order of their dots, so keep that order within a
	// millisecond.
	slices.SortStableFunc(log, func(a, b mapEntry) int {
		return cmp.Or(cmp.Compare(a.ms, b.ms), a.dot.Compare(b.dot))
	})

	var ops []Tag
	for _, e := range log {
		ops = append(ops, e.op)
	}

	s.root.walk(func(f *mapField) {
		for _, e := range f.entries {
			if e.counter != nil {
				ops = e.counter.increments.appendOps(ops)
			}
		}
	})

	listed := make(map[Tag]bool, len(ops))
	return slices.DeleteFunc(ops, func(op Tag) bool {
		duplicate := listed[op]
		listed[op] = true
		return duplicate
	})
}

func (s *mapState) trackedSet() map[Tag]bool {
	set := map[Tag]bool{}
	for _, op := range s.trackedOperations() {
		set[op] = true
	}
	return set
}

// requestDigest returns the request digest (see [RequestOf]) of the operation op, or 0 if op is not
// in the log.
func (s *mapState) requestDigest(op Tag) uint64 {
	for _, e := range s.log {
		if e.kind == entryApplied && e.op == op && len(e.text) == 8 {
			return binary.BigEndian.Uint64([]byte(e.text))
		}
	}
	return 0
}

// forget discards the IDs of the operations that, according to the claim, can never be applied
// again. The caller must have merged claim.Replicas into s. The entries of the affected counters
// keep their dots. With a new dot, an entry would count as a new write and would survive a
// concurrent removal.
func (s *mapState) forget(claim *ClaimOutcome, nowMS int64) {
	var replicas []*mapField
	for _, o := range claim.Replicas {
		state := readMap(o, nowMS).mapState
		replicas = append(replicas, &state.root)
		if len(o.Siblings) == 1 && !o.Siblings[0].Expired(nowMS) {
			continue
		}

		// readMap omits expired and replaced shares, but a later merge can make them count again.
		for _, sib := range o.Siblings {
			if sib.ContentType != mapStateType {
				continue
			}
			if stored, err := decodeMap(sib.Value); err == nil {
				replicas = append(replicas, &stored.root)
			}
		}
	}

	s.log = slices.DeleteFunc(s.log, func(e mapEntry) bool {
		return slices.Contains(claim.AppliedOnce, e.op) || len(replicas) > 0 && slices.Contains(claim.Finished, e.op)
	})
	s.root.forget(claim, replicas)
}

// forget compacts the tallies at and below f. replicas holds every member's versions of f, or is
// empty if the members were not read.
func (f *mapField) forget(claim *ClaimOutcome, replicas []*mapField) {
	for i, e := range f.entries {
		if e.counter == nil {
			continue
		}

		// An operation that several nodes have applied may be forgotten only if this tally includes
		// all of its runs, and no removal of the counter is still propagating. See conditions (0)
		// and (1) under "Forgetting operations" in the package documentation.
		hasAllOccurrences := len(replicas) > 0 &&
			!slices.ContainsFunc(replicas, func(c *mapField) bool {
				return e.counter.increments.reset(c.counter().increments)
			}) &&
			!slices.ContainsFunc(f.entries, func(other mapEntry) bool {
				return other.counter != nil && other.dot != e.dot
			})

		counter := *e.counter
		counter.increments, _ = counter.increments.forget(func(op Tag, occurrences int) bool {
			return claim.isAppliedOnce(op, occurrences) || hasAllOccurrences && slices.Contains(claim.Finished, op)
		})
		f.entries[i].counter = &counter
	}

	for _, child := range f.children {
		var versions []*mapField
		for _, c := range replicas {
			versions = append(versions, c.child(child.name))
		}
		child.forget(claim, versions)
	}
}
