package datatype

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"starling/store/datatype/jsontree"
)

// A put carries a whole document, but should apply only what its client changed. Otherwise it would
// restore everything that others have changed or removed since the client's read. The map keeps no
// history, so the owner cannot look up the document that the client read. Instead, the context
// carries a fingerprint of that document. The owner uses it as the base of a three-way merge.

// MaxFingerprint is the maximum number of hashes in the context of a map. It keeps the context
// token below 2.5 KiB, which fits the default header buffers of common proxies.
const MaxFingerprint = 256

// A fingerprint describes a document by a sorted list of distinct 48-bit hashes: one for each
// value, one for each element of an array, and one for the type of each set and counter.
type fingerprint []uint64

const (
	hashBits = 48
	// summaryFlag is set in a hash that summarizes a whole fingerprint. See [fingerprint.summary].
	summaryFlag = 1 << hashBits
)

// A pathHash identifies the path of a field. The hash of the root is zero.
type pathHash uint64

func (p pathHash) extend(kind entryKind, text string) uint64 {
	var d xxhash.Digest
	d.ResetWithSeed(uint64(p) + uint64(kind))
	_, _ = d.WriteString(text) // It cannot fail.
	return d.Sum64()
}

func (p pathHash) child(name string) pathHash { return pathHash(p.extend(entryNone, name)) }

// element returns the hash under which a fingerprint lists an entry at this path. It is never zero.
func (p pathHash) element(kind entryKind, text string) uint64 {
	return max(1, p.extend(kind, text)>>(64-hashBits))
}

func (c *mapCursor) pathHash() pathHash {
	if c.parent == nil {
		return 0
	}
	return c.parent.pathHash().child(c.name)
}

func (f fingerprint) has(p pathHash, kind entryKind, text string) bool {
	if len(f) == 0 { // Patches have no base, and should not pay for the hash.
		return false
	}
	_, found := slices.BinarySearch(f, p.element(kind, text))
	return found
}

// typeAt returns entrySet or entryCounter if the field has that type, and entryNone otherwise.
func (f fingerprint) typeAt(p pathHash) entryKind {
	for _, kind := range [...]entryKind{entrySet, entryCounter} {
		if f.has(p, kind, "") {
			return kind
		}
	}
	return entryNone
}

// describesCounter reports whether the field at p is a counter whose value the document includes.
func (f fingerprint) describesCounter(p pathHash, field *mapField) bool {
	return len(f) > 0 && field.kind() == entryCounter && f.has(p, entryPlain, string(field.appendJSON(nil)))
}

// summary returns the single hash that replaces a fingerprint of more than [MaxFingerprint] hashes.
func (f fingerprint) summary() (sum uint64) {
	for _, h := range f {
		sum += h
	}
	return sum%summaryFlag | summaryFlag
}

func (f fingerprint) isSummary() bool { return len(f) == 1 && f[0] >= summaryFlag }

func (f fingerprint) sorted() fingerprint {
	slices.Sort(f)
	return slices.Compact(f)
}

// fingerprint returns the fingerprint of the document whose root is f.
func (f *mapField) fingerprint() fingerprint {
	return make(fingerprint, 0, 1+2*len(f.children)).appendField(0, f).sorted()
}

func (f fingerprint) appendField(p pathHash, field *mapField) fingerprint {
	switch kind := field.kind(); kind {
	case entryPlain:
		e := field.newest()
		return append(f.appendMembers(p, e.text), p.element(kind, e.text))
	case entryCounter:
		var digits [20]byte
		return append(f, p.element(kind, ""), p.element(entryPlain, string(field.count().append(digits[:0]))))
	case entrySet:
		for e := range field.members {
			f = append(f, p.element(e.kind, e.text))
		}
		return append(f, p.element(kind, ""))
	case entryObject:
		for _, child := range field.children {
			f = f.appendField(p.child(child.name), child)
		}
		return append(f, p.element(kind, ""))
	}

	return f
}

// appendMembers appends a hash for each element of text, if that canonical JSON text is an array.
// The elements of a plain array are needed too, because another client may convert the array to a
// set and then remove one of them.
func (f fingerprint) appendMembers(p pathHash, text string) fingerprint {
	for element := range jsontree.Elements(text) {
		f = append(f, p.element(entryMember, element))
	}
	return f
}

// fingerprintOf returns the fingerprint of the document that the editor puts, with the types that
// the put gives to its fields.
func (m *mapEditor) fingerprintOf(doc mapDocument) (f fingerprint) {
	m.types = doc.types
	var visit func(c *mapCursor, v jsontree.Value)
	visit = func(c *mapCursor, v jsontree.Value) {
		p := c.pathHash()
		if v.Kind == jsontree.Object {
			f = append(f, p.element(entryObject, ""))
			for _, field := range v.Items {
				visit(c.at(field.Name), field)
			}
			return
		}

		text := textOf(v).text
		f = f.appendMembers(p, text)
		kind := m.wantedType(c)
		if canHaveKind(v, kind) {
			f = append(f, p.element(kind, ""))
		}
		if kind != entrySet || !canHaveKind(v, kind) {
			f = append(f, p.element(entryPlain, text))
		}
	}

	visit(m.root(), doc.value)
	return f.sorted()
}

// findBase sets m.base to the fingerprint of the document that the client read before it wrote doc.
//
// If the context has only a summary, findBase must reconstruct the fingerprint. That is possible if
// the client has changed nothing, or if no other write has changed or removed any value that the
// client read. Otherwise findBase returns [ErrMapChanged].
func (m *mapEditor) findBase(doc mapDocument) error {
	if !m.shown.isSummary() {
		m.base = m.shown
		return nil
	}

	for _, candidate := range [...]fingerprint{m.observedPart(&m.state.root).fingerprint(), m.fingerprintOf(doc)} {
		if candidate.summary() == m.shown[0] {
			m.base = candidate
			return nil
		}
	}
	return ErrMapChanged
}

// observedPart returns a copy of f with only the data that the write has seen.
func (m *mapEditor) observedPart(f *mapField) *mapField {
	part := &mapField{name: f.name}
	for _, e := range f.entries {
		if m.hasObserved(&e) {
			part.entries = append(part.entries, e)
		}
	}

	for _, s := range f.shares {
		if seen, ok := s.seenBy(m.context); ok && s.created >= m.since {
			s.added = seen
			part.shares = append(part.shares, s)
		}
	}

	for _, child := range f.children {
		part.children = append(part.children, m.observedPart(child))
	}
	return part
}
