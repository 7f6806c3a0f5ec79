package datatype

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"strings"

	"starling/store/datatype/jsontree"
)

// The children of a large object are encoded in blocks. A patch decodes (unpacks) the blocks on its
// paths, and copies the others. The same code edits a state whether or not it has packed blocks, so
// a step that could depend on a packed field must unpack it first, or use the block's summary.

// MaxBlockFields is the maximum number of children that are encoded together. Only tests may
// change it, to split small maps.
var MaxBlockFields = 32

// A block holds consecutive children of a field in encoded form.
type block struct {
	first string // the name of the first child
	summary
	encoded string
	depth   int // of the parent; it is not stored
}

// A summary describes some fields and their descendants.
type summary struct {
	// oldest is the earliest time at which an entry or share was created.
	oldest timestamp
	// maxSize is an upper bound for what the fields add to the size of the map.
	maxSize mapSize
	// needsUpkeep is true if [mapState.needsUpkeep] is true for any of the fields.
	needsUpkeep bool
}

// summarize returns the summary of fields whose parent has a path of at most pathBytes.
func (s *mapState) summarize(fields []*mapField, pathBytes int) summary {
	all := summary{oldest: math.MaxInt64}
	visit := func(f *mapField) {
		all.needsUpkeep = all.needsUpkeep || s.needsUpkeep(f)

		for i := range f.entries {
			all.oldest = min(all.oldest, f.entries[i].time)
		}
		for i := range f.shares {
			all.oldest = min(all.oldest, f.shares[i].created)
		}
		for i := range f.packed {
			all.oldest = min(all.oldest, f.packed[i].oldest)
		}
	}

	for _, f := range fields {
		f.walk(visit)
		all.maxSize.addUpperBound(f, pathBytes)
	}
	return all
}

// needsUpkeep reports whether f may matter to [mapState.compact], [mapState.hasGarbage] or
// [mapState.removedRuns]. Such a field never stays packed.
func (s *mapState) needsUpkeep(f *mapField) bool {
	for i := range f.shares {
		sh := &f.shares[i]
		added := sh.added.recent
		canFold := len(added) > 0 && added[0].op == 0 && !s.isRecent(sh, added[0].seq)

		if canFold || sh.isSpent() || len(sh.removed.recent) > 0 {
			return true
		}
	}

	return f.isEmpty() || f.hasVoidEntry()
}

// maxSegmentBytes returns an upper bound for [jsontree.SegmentBytes].
func maxSegmentBytes(name string) int { return 1 + 2*len(name) }

// addUpperBound adds at least the size of f, whose parent has a path of at most pathBytes. It
// counts hidden data too, and so need not determine any field's type or value.
func (size *mapSize) addUpperBound(f *mapField, pathBytes int) {
	const maxCountBytes = 40 // for 128 bits; it also covers the brackets of a set or object

	var quoted [64]byte
	pathBytes += maxSegmentBytes(f.name)
	size[measureElements]++
	size[measureBytes] += len(jsontree.AppendString(quoted[:0], f.name)) + len(":,") + maxCountBytes
	size[measureValues] += 2 // The typed form may list the field's path.
	size[measurePaths] += pathBytes

	for i := range f.entries {
		e := &f.entries[i]
		if e.text == "" {
			continue
		}

		values := 1
		if e.text[0] == '[' || e.text[0] == '{' {
			values += strings.Count(e.text, ",") + strings.Count(e.text, "[") + strings.Count(e.text, "{")
		}
		size[measureValues] += values
		size[measureBytes] += len(e.json()) + len(",")

		if e.kind == entryMember {
			size[measureElements]++
		} else if len(f.entries) > 1 && e.isArray() { // A set may adopt the array's elements.
			size[measureElements] += values
		}
	}

	for _, c := range f.children {
		size.addUpperBound(c, pathBytes)
	}
	for i := range f.packed {
		for measure, n := range f.packed[i].maxSize {
			size[measure] += n
		}
	}
}

// maxSize returns an upper bound for [mapField.size] that includes the packed fields.
func (f *mapField) maxSize() mapSize {
	size := mapSize{measureValues: wrapperValues}
	size.addUpperBound(f, 0)
	return size
}

// unpack decodes the block f.packed[i] into children of f. If it fails, it sets s.unpackErr.
func (s *mapState) unpack(f *mapField, i int) {
	s.unpackErr = cmp.Or(s.unpackErr, decodeBlock(f, &f.packed[i], s.packedSeen))
	f.packed = slices.Delete(f.packed, i, i+1)
}

// unpackIf unpacks the blocks at and below f that match.
func (s *mapState) unpackIf(f *mapField, matches func(*block) bool) {
	if s.packedSeen == nil {
		return
	}

	f.walk(func(f *mapField) {
		for i := 0; i < len(f.packed); {
			if matches(&f.packed[i]) {
				s.unpack(f, i)
			} else {
				i++
			}
		}
	})
}

// unpackTree unpacks all descendants of f, which may be nil.
func (s *mapState) unpackTree(f *mapField) {
	if f != nil {
		s.unpackIf(f, func(*block) bool { return true })
	}
}

func (s *mapState) unpackAll() {
	s.unpackTree(&s.root)
	s.packedSeen = nil
}

// unpackUnlessObject unpacks the descendants of f unless a marker makes f an object. Without such a
// marker, they may determine the type of f, and a patch may remove them.
func (s *mapState) unpackUnlessObject(f *mapField) {
	if s.packedSeen != nil && (len(f.shares) > 0 || f.newest().kind != entryObject) {
		s.unpackTree(f)
	}
}

// unpackChild unpacks the block in which a child of f is or would be. It returns nil if f is nil or
// has no such child.
func (s *mapState) unpackChild(f *mapField, name string) *mapField {
	if f == nil {
		return nil
	}

	i, found := f.search(name)
	if !found && len(f.packed) > 0 {
		next := sort.Search(len(f.packed), func(i int) bool { return f.packed[i].first > name })
		s.unpack(f, max(0, next-1))
		i, found = f.search(name)
	}
	if !found {
		return nil
	}

	s.unpackUnlessObject(f.children[i])
	return f.children[i]
}

// unpackFor unpacks the fields that a patch may read or write.
func (s *mapState) unpackFor(p mapPatch) {
	if p.merge != nil {
		s.unpackForMerge(&s.root, *p.merge)
	}

	for _, op := range p.ops {
		f := &s.root
		for _, name := range op.path {
			f = s.unpackChild(f, name)
		}
		s.unpackTree(f)
	}
}

func (s *mapState) unpackForMerge(f *mapField, patch jsontree.Value) {
	if patch.Kind != jsontree.Object {
		s.unpackTree(f)
		return
	}

	for _, v := range patch.Items {
		s.unpackForMerge(s.unpackChild(f, v.Name), v)
	}
}
