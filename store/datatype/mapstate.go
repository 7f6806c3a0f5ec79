package datatype

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"starling/store/datatype/crdt"
	"starling/store/datatype/jsontree"
	"starling/store/version"
)

// A mapState is the CRDT state of a map: an observed-remove set of entries, arranged in a tree by
// their paths. docs/design/maps.md explains the design.
type mapState struct {
	// seen covers the dots of all entries, including removed ones.
	seen version.Vector
	root mapField
	// log holds the entries of kind entryApplied and entryRetracted, sorted by compareEntries.
	log []mapEntry
}

// A mapField holds everything that has been written at one path and not removed. Concurrent writes
// may leave entries of several types. [mapField.kind] selects the type that readers see.
type mapField struct {
	name     string
	entries  []mapEntry  // sorted by compareEntries
	children []*mapField // sorted by name
}

// entryKind is the meaning of a [mapEntry]. The numbers are part of the storage format.
type entryKind uint8

const (
	entryNone      entryKind = iota
	entryPlain               // text is a JSON value other than an object
	entryCounter             // counter is the whole counter, as its writer knew it
	entrySet                 // the field is a set, even if it has no members
	entryObject              // the field is an object, even if it has no children
	entryMember              // text is a member of the set
	entryWriter              // the entry's actor may extend its share of the counter; see mapEditor.shareActor
	entryApplied             // the operation op has been applied; text is the digest of its request
	entryRetracted           // an entry of the operation op has been removed; text is that entry's identity
)

// fieldKind returns the type that an entry gives to its field.
func (k entryKind) fieldKind() entryKind {
	switch k {
	case entryMember:
		return entrySet
	case entryWriter:
		return entryNone
	}
	return k
}

// A mapWrite identifies the write that created an entry.
type mapWrite struct {
	dot version.Dot
	// ms orders concurrent writes of one field, in Unix milliseconds. It is negative for the
	// entries that come from another bucket's backup.
	ms int64
	// op is zero unless the write may have been attempted at several nodes.
	op Tag
}

// A mapEntry is one element of the observed-remove set.
type mapEntry struct {
	mapWrite
	kind    entryKind
	text    string
	counter *mapCounter // immutable; set only for entryCounter
}

func compareEntries(a, b mapEntry) int {
	return cmp.Or(cmp.Compare(a.kind, b.kind), strings.Compare(a.text, b.text),
		a.dot.Compare(b.dot), cmp.Compare(a.op, b.op))
}

// insertEntry adds e to a sorted list, unless the list already contains it.
func insertEntry(entries []mapEntry, e mapEntry) []mapEntry {
	i, found := slices.BinarySearchFunc(entries, e, compareEntries)
	if found {
		return entries
	}
	return slices.Insert(entries, i, e)
}

// A mapCounter is the number that a counter started from, and its increments since then.
type mapCounter struct {
	// baseMS is when base was written. Of two concurrent bases, the later one applies.
	base, baseMS int64
	increments   tally
}

func (c mapCounter) count() sum { return c.increments.count().plus(c.base) }

// restoreSeq returns the version of the correction that a restore wrote together with the base, or
// 0 if there is none. It makes a merge take the base and the correction from the same restore.
func (c mapCounter) restoreSeq() uint64 {
	if correction := c.increments.correction(); correction != nil && correction.since == uint64(c.baseMS) {
		return correction.seq
	}
	return 0
}

// compareBase orders two counters by their bases. A merge keeps the greater base.
func (c mapCounter) compareBase(d mapCounter) int {
	return cmp.Or(
		cmp.Compare(c.baseMS, d.baseMS),
		cmp.Compare(c.restoreSeq(), d.restoreSeq()),
		cmp.Compare(c.base, d.base),
	)
}

func (c mapCounter) merge(d mapCounter) mapCounter {
	increments := mergeTallies(c.increments, d.increments)
	// A counter that was created by an increment has no base.
	if c.baseMS == 0 || d.baseMS != 0 && d.compareBase(c) > 0 {
		c = d
	}

	c.increments = increments
	return c
}

// joinMaps returns the least upper bound of a and b. The result shares nothing mutable with them.
func joinMaps(a, b mapState) mapState {
	return mapState{
		seen: version.Merge(a.seen, b.seen),
		root: *joinFields(&a.root, &b.root, a.seen, b.seen),
		log:  joinEntries(a.log, b.log, a.seen, b.seen),
	}
}

func joinEntries(a, b []mapEntry, seenA, seenB version.Vector) []mapEntry {
	return crdt.JoinObserved(crdt.Observed[mapEntry]{Entries: a, Seen: seenA},
		crdt.Observed[mapEntry]{Entries: b, Seen: seenB},
		compareEntries, func(e mapEntry) version.Dot { return e.dot },
		func(x, y mapEntry) mapEntry {
			if x.counter != nil { // One version may have forgotten more operation IDs than the other.
				merged := x.counter.merge(*y.counter)
				x.counter = &merged
			}
			return x
		})
}

func joinFields(a, b *mapField, seenA, seenB version.Vector) *mapField {
	f := &mapField{name: a.name, entries: joinEntries(a.withConversionsOf(b), b.withConversionsOf(a), seenA, seenB)}
	as, bs := a.children, b.children
	for len(as) > 0 || len(bs) > 0 {
		var child *mapField
		switch {
		case len(bs) == 0 || len(as) > 0 && as[0].name < bs[0].name:
			child = joinFields(as[0], &mapField{name: as[0].name}, seenA, seenB)
			as = as[1:]
		case len(as) == 0 || as[0].name > bs[0].name:
			child = joinFields(&mapField{name: bs[0].name}, bs[0], seenA, seenB)
			bs = bs[1:]
		default:
			child = joinFields(as[0], bs[0], seenA, seenB)
			as = as[1:]
			bs = bs[1:]
		}

		if !child.isEmpty() {
			f.children = append(f.children, child)
		}
	}

	return f
}

// withConversionsOf returns the entries of f, prepared for a join with other. If other has
// converted a plain array to a set, the same array is converted in the result. The members of a
// converted array keep the array's dot, so the join would otherwise conclude that f had removed
// them.
func (f *mapField) withConversionsOf(other *mapField) []mapEntry {
	entries := f.entries
	for _, e := range f.entries {
		isConvertedMember := func(m mapEntry) bool { return m.kind == entryMember && m.dot == e.dot }
		if e.isArray() && slices.ContainsFunc(other.entries, isConvertedMember) {
			entries = convertArray(entries, e)
		}
	}
	return entries
}

func (e mapEntry) isArray() bool { return e.kind == entryPlain && strings.HasPrefix(e.text, "[") }

// convertArray returns a copy of entries in which the plain array is replaced by its members.
func convertArray(entries []mapEntry, array mapEntry) []mapEntry {
	entries = slices.DeleteFunc(slices.Clone(entries), func(e mapEntry) bool {
		return compareEntries(e, array) == 0
	})
	v, _ := jsontree.Parse([]byte(array.text), MaxMapDepth) // It was validated when it was written.
	for _, member := range membersOf(v) {
		entries = append(entries, mapEntry{mapWrite: array.mapWrite, kind: entryMember, text: member})
	}
	slices.SortFunc(entries, compareEntries)
	return slices.CompactFunc(entries, func(a, b mapEntry) bool { return compareEntries(a, b) == 0 })
}

// membersOf returns the canonical texts of an array's elements, sorted and without duplicates.
func membersOf(array jsontree.Value) []string {
	members := make([]string, len(array.Items))
	for i, item := range array.Items {
		members[i] = string(item.Append(nil))
	}
	slices.Sort(members)
	return slices.Compact(members)
}

func (f *mapField) isEmpty() bool { return len(f.entries) == 0 && len(f.children) == 0 }

func (f *mapField) search(name string) (int, bool) {
	return slices.BinarySearchFunc(f.children, name, func(c *mapField, name string) int {
		return strings.Compare(c.name, name)
	})
}

// child returns the child with the given name, which it creates if necessary. Empty fields are
// ignored by reads, and removed by [mapField.prune].
func (f *mapField) child(name string) *mapField {
	i, found := f.search(name)
	if !found {
		f.children = slices.Insert(f.children, i, &mapField{name: name})
	}
	return f.children[i]
}

// prune removes the empty descendants of f.
func (f *mapField) prune() {
	f.children = slices.DeleteFunc(f.children, func(c *mapField) bool {
		c.prune()
		return c.isEmpty()
	})
}

// walk calls visit for f and then for its descendants.
func (f *mapField) walk(visit func(*mapField)) {
	visit(f)
	for _, c := range f.children {
		c.walk(visit)
	}
}

// newest returns the entry that determines the field's type and, for a plain field, its value. Ties
// are not broken by dot, because the result must not depend on which node applied a write.
func (f *mapField) newest() (newest mapEntry) {
	for _, e := range f.entries {
		order := cmp.Or(cmp.Compare(e.ms, newest.ms),
			cmp.Compare(e.kind.fieldKind(), newest.kind.fieldKind()), strings.Compare(e.text, newest.text))
		if e.kind != entryWriter && (newest.kind == entryNone || order > 0) {
			newest = e
		}
	}
	return newest
}

// kind returns the type of the field, or entryNone if the field is absent.
func (f *mapField) kind() entryKind {
	kind := f.newest().kind.fieldKind()
	if kind == entryNone && slices.ContainsFunc(f.children, func(c *mapField) bool { return c.kind() != entryNone }) {
		return entryObject
	}
	return kind
}

// counter merges the field's counter entries. If one write assigned a number to the counter while
// another incremented it, the increment wins and the assigned number is ignored.
func (f *mapField) counter() mapCounter {
	var assigned, incremented mapCounter
	for _, e := range f.entries {
		switch {
		case e.kind != entryCounter:
		case len(e.counter.increments) == 0:
			assigned = assigned.merge(*e.counter)
		default:
			incremented = incremented.merge(*e.counter)
		}
	}

	if len(incremented.increments) > 0 {
		return incremented
	}
	return assigned
}

// appendJSON appends the canonical JSON text of a field that is not absent.
func (f *mapField) appendJSON(dst []byte) []byte {
	switch f.kind() {
	case entryPlain:
		return append(dst, f.newest().text...)
	case entryCounter:
		return f.counter().count().append(dst)
	case entrySet:
		dst = append(dst, '[')
		last := ""
		for _, e := range f.entries {
			if e.kind == entryMember && e.text != last {
				dst = append(append(dst, e.text...), ',')
				last = e.text
			}
		}
		return append(bytes.TrimSuffix(dst, []byte(",")), ']')
	}

	dst = append(dst, '{')
	for _, c := range f.children {
		if c.kind() != entryNone {
			dst = append(c.appendJSON(append(jsontree.AppendString(dst, c.name), ':')), ',')
		}
	}

	return append(bytes.TrimSuffix(dst, []byte(",")), '}')
}

// appendTypedJSON appends the typed form of the document whose root is f. See [TypedMapType].
func (f *mapField) appendTypedJSON(dst []byte) []byte {
	dst = f.appendJSON(append(dst, `{"value":`...))
	dst = f.appendPointers(append(dst, `,"sets":[`...), "", entrySet)
	dst = f.appendPointers(append(bytes.TrimSuffix(dst, []byte(",")), `],"counters":[`...), "", entryCounter)
	return append(bytes.TrimSuffix(dst, []byte(",")), "]}"...)
}

// appendPointers appends the path of each visible field of the given kind, followed by a comma.
func (f *mapField) appendPointers(dst []byte, pointer string, kind entryKind) []byte {
	for _, c := range f.children {
		switch c.kind() {
		case kind:
			dst = append(jsontree.AppendString(dst, jsontree.ChildPointer(pointer, c.name)), ',')
		case entryObject:
			dst = c.appendPointers(dst, jsontree.ChildPointer(pointer, c.name), kind)
		}
	}

	return dst
}

// The ways in which a map's size is measured. Each has its own limit, and is an index into
// [mapSize].
const (
	measureElements = iota // including the fields and members that a concurrent write hides
	measureBytes
	measureValues // in the typed form
	measurePaths
)

var measureNames = [...]string{
	"fields and set members", "bytes of JSON", "JSON values", "bytes in the paths of its sets and counters",
}

// A mapSize is the size of a map by each measure.
type mapSize [len(measureNames)]int

// size returns the size of the document whose root is f.
func (f *mapField) size() (size mapSize) {
	const wrapperValues = 3 // The typed form has an outer object and two lists.
	text := f.appendJSON(make([]byte, 0, 1024))
	size[measureBytes] = len(text)
	size[measureValues] = jsontree.CountValues(text) + wrapperValues
	size.addField(f, 0)
	return size
}

func (size *mapSize) addField(f *mapField, pathBytes int) {
	if kind := f.kind(); kind == entrySet || kind == entryCounter {
		size[measureValues]++
		size[measurePaths] += pathBytes
	}

	for _, e := range f.entries {
		if e.kind == entryMember {
			size[measureElements]++
		}
	}

	for _, c := range f.children {
		size[measureElements]++
		size.addField(c, pathBytes+jsontree.SegmentBytes(c.name))
	}
}
