package index

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"starling/store/datatype"
	"starling/store/document"
	"starling/store/object"
)

// A Layout determines the entries of an index.
type Layout struct {
	Fields Fields
	// IsLegacy selects the entries that releases without the feature of full indexes store. They
	// keep less of a term, expand only the first array, and have no [Entry.Links].
	IsLegacy bool
}

// The lengths to which a term is cut in an entry. A string of 2,048 or of 253 bytes fits.
const MaxTermBytes, legacyTermBytes = 2051, 256

func (l Layout) termBytes() int {
	if l.IsLegacy {
		return legacyTermBytes
	}
	return MaxTermBytes
}

// cut returns the form of t in an entry. Cutting never reverses the order of two terms, but it can
// make them equal.
func (l Layout) cut(t document.Term) string { return string(t[:min(len(t), l.termBytes())]) }

// Any takes the place of a list's terms if the combinations of several lists would exceed
// maxProductBytes. The entry is then a candidate for any value of that field. Any sorts first.
const Any = "\x00"

const maxProductBytes = 1 << 20

// These markers take the place of all terms in an entry, and sort after them.
const (
	// Skipped marks a key with a value that is no document, or whose first field holds something
	// without a term. No query reads this entry. It exists to be counted.
	Skipped = "\xfe"
	// Oversized is the only entry of a key whose entries would exceed [Layout.MaxBytes]. Such a key
	// is a candidate of every query. A build can find such a value, siblings can add up to one,
	// and a client can write one that fits the legacy layout.
	Oversized = "\xff"
)

// MaxOversized returns the number of [Oversized] keys up to which a replica serves an index. Each
// page of a query must read them all.
func (l Layout) MaxOversized() int {
	if l.IsLegacy {
		return 32
	}
	return 256
}

// ErrTooManyEntries means that a write would exceed [Layout.MaxBytes], and nothing was written.
// From a query, it means that an index has more than [Layout.MaxOversized] such keys.
var ErrTooManyEntries = errors.New("index: too many entries")

// MaxBytes limits the entries to which a client's write may bring one value, in all indexes
// together. A replica holds the entries of a write in memory, and commits them in one batch. The
// higher limit has room for any value within the lower one, whose terms may be eight times as long.
func (l Layout) MaxBytes() int64 {
	if l.IsLegacy {
		return 1 << 20
	}
	return 10 << 20
}

// entryOverhead is the approximate number of bytes that an entry takes besides its terms and key.
const entryOverhead = 16

// A shape says how the fields of one document enter its entries.
type shape struct {
	// count is the number of terms of each field, with repetitions.
	count [MaxAttributes]int
	// isCollapsed is true for a list that is not expanded.
	isCollapsed [MaxAttributes]bool
	// isSkipped is true if the first field holds something without a term.
	isSkipped bool
}

// scan calls visit for each term of each field of doc.
func (l Layout) scan(key string, doc document.Document, visit func(field int, t document.Term)) (s shape) {
	if l.Fields.areAttributes() {
		return l.scanAttributes(doc, visit)
	}

	var isList [MaxAttributes]bool
	entryBytes, numEntries := float64(len(key)+entryOverhead), 1.0

	for i, p := range l.Fields {
		if l.IsLegacy {
			p = p.Plain()
		}

		bytes := 0
		isList[i] = doc.VisitTerms(p, func(t document.Term) bool {
			if t == "" {
				s.isSkipped = s.isSkipped || i == 0
			} else {
				s.count[i]++
				bytes += len(l.cut(t))
				visit(i, t)
			}
			return true
		}) && s.count[i] > 0

		if s.count[0] == 0 {
			return s
		}
		numEntries *= float64(max(s.count[i], 1))
		entryBytes += float64(bytes / max(s.count[i], 1))
	}

	if first := slices.Index(isList[:], true); first >= 0 && (l.IsLegacy || numEntries*entryBytes > maxProductBytes) {
		s.isCollapsed = isList
		s.isCollapsed[first] = false
	}
	return s
}

func (l Layout) scanAttributes(doc document.Document, visit func(field int, t document.Term)) (s shape) {
	var terms [MaxAttributes]document.Term
	for i, p := range l.Fields {
		if terms[i] = doc.AttributeTerm(p); terms[i] == "" {
			return s
		}
	}

	for i := range l.Fields {
		s.count[i] = 1
		visit(i, terms[i])
	}
	return s
}

// placeholder returns what an entry has for a field in place of its terms, or "".
func (l Layout) placeholder(s *shape, field int) string {
	switch {
	case s.count[field] == 0, s.isCollapsed[field] && l.IsLegacy:
		return string(document.Missing)
	case s.isCollapsed[field]:
		return Any
	}
	return ""
}

// columns holds the distinct cut terms of each field of a document, in ascending order. The entries
// are all of their combinations.
type columns [][]string

func (l Layout) columnsOf(key string, doc document.Document) (cols columns, s shape) {
	cols = make(columns, len(l.Fields))
	s = l.scan(key, doc, func(i int, t document.Term) {
		if n := len(cols[i]); n >= 1024 && n == cap(cols[i]) { // Repetitions must not take memory.
			slices.Sort(cols[i])
			cols[i] = slices.Compact(cols[i])
			cols[i] = slices.Grow(cols[i], len(cols[i]))
		}
		cols[i] = append(cols[i], l.cut(t))
	})

	for i := range cols {
		if placeholder := l.placeholder(&s, i); placeholder != "" && i > 0 {
			cols[i] = []string{placeholder}
		}
		slices.Sort(cols[i])
		cols[i] = slices.Compact(cols[i])
	}
	return cols, s
}

// bytes returns the size of all combinations, as [Layout.MaxBytes] counts it.
func (cols columns) bytes(key string) int64 {
	size, numEntries := int64(len(key)+entryOverhead), int64(1)
	for _, terms := range cols {
		termBytes := 0
		for _, t := range terms {
			termBytes += len(t)
		}
		size, numEntries = size*int64(len(terms))+int64(termBytes)*numEntries, numEntries*int64(len(terms))
	}
	return size
}

// An Entry is one entry of a key.
type Entry struct {
	Terms string
	// Links is empty if this is the key's only entry. It begins with [Inexact] if the key may not
	// match a query that selects the entry. It then describes the neighbors of each term in its
	// list, so that a query can tell whether the key has an earlier position.
	Links string
}

// Inexact marks the entries of a key with siblings, a cut term, or [Any]. In the first two cases,
// nothing follows it.
const Inexact = "\xff"

// CompareEntries orders entries by their terms.
func CompareEntries(a, b Entry) int { return strings.Compare(a.Terms, b.Terms) }

// Bytes returns the uncompressed size of a key's entries.
func Bytes(key string, entries []Entry) (size int64) {
	for _, e := range entries {
		size += int64(len(e.Terms) + len(e.Links) + len(key) + entryOverhead)
	}
	return size
}

// appendEntries appends the combinations of the columns from field on to the entry e.
func (cols columns) appendEntries(entries []Entry, e Entry, field int, hasLinks bool) []Entry {
	if field == len(cols) {
		return append(entries, e)
	}

	terms := cols[field]
	for i, t := range terms {
		next := Entry{e.Terms + t, e.Links}
		if hasLinks && len(terms) > 1 {
			var buf [1 + 2*maxLinkBytes]byte
			link := appendLink(append(buf[:0], byte(field)), t, terms[max(i-1, 0)])
			next.Links += string(appendLink(link, t, terms[min(i+1, len(terms)-1)]))
		}
		entries = cols.appendEntries(entries, next, field+1, hasLinks)
	}
	return entries
}

// A link holds the beginning of a term's neighbor: the length of the prefix that they share, and up
// to linkSuffix further bytes with their length. It has no such byte if there is no neighbor.
const (
	linkSuffix   = 8
	maxLinkBytes = binary.MaxVarintLen16 + 1 + linkSuffix
)

func appendLink(dst []byte, term, neighbor string) []byte {
	shared := 0
	for shared < min(len(term), len(neighbor)) && term[shared] == neighbor[shared] {
		shared++
	}

	suffix := neighbor[shared:min(len(neighbor), shared+linkSuffix)]
	return append(append(binary.AppendUvarint(dst, uint64(shared)), byte(len(suffix))), suffix...)
}

// cutLink returns the beginning of the neighbor of term, or "" if it has none or links is
// malformed. It also returns what follows the link.
func cutLink(links, term string) (neighbor, rest string) {
	shared, n := binary.Uvarint([]byte(links[:min(len(links), binary.MaxVarintLen16)]))
	if n <= 0 || n == len(links) || n+1+int(links[n]) > len(links) {
		return "", ""
	}

	suffix, rest := links[n+1:][:links[n]], links[n+1+int(links[n]):]
	if suffix == "" || int(shared) > len(term) {
		return "", rest
	}
	return term[:shared] + suffix, rest
}

// Values holds the stored values of a key.
type Values struct {
	docs []document.Document
	// hasOthers is true if a value is no document, and hasRivals if a read may not return each one.
	hasOthers, hasRivals bool
}

// ValuesOf returns the values from which the entries of o are computed.
func ValuesOf(mode datatype.Mode, o object.Object) Values {
	texts := datatype.StoredValues(mode, o)
	v := NewValues(texts...)
	v.hasRivals = v.hasRivals || mode != datatype.Map && len(o.Siblings) > 1
	return v
}

// NewValues returns the values with the given texts.
func NewValues(texts ...[]byte) Values {
	v := Values{hasRivals: len(texts) > 1}
	for _, text := range texts {
		if doc, ok := document.Parse(text); ok {
			v.docs = append(v.docs, doc)
		} else {
			v.hasOthers = true
		}
	}
	return v
}

// HasDocuments reports whether any value is a document.
func (v Values) HasDocuments() bool { return len(v.docs) > 0 }

// UnlimitedBytes returns the size that [Layout.MaxBytes] limits.
func (l Layout) UnlimitedBytes(key string, v Values) (size int64) {
	for _, doc := range v.docs {
		cols, _ := l.columnsOf(key, doc)
		size += cols.bytes(key)
	}
	return size
}

// Entries returns the entries of a key, in order.
func (l Layout) Entries(key string, v Values) (entries []Entry) {
	isSkipped := v.hasOthers
	for _, doc := range v.docs {
		cols, s := l.columnsOf(key, doc)
		if isSkipped = isSkipped || s.isSkipped; cols.bytes(key) > l.MaxBytes() {
			return []Entry{{Terms: Oversized}}
		}

		var e Entry
		hasLinks := !l.IsLegacy && !v.hasRivals && !slices.ContainsFunc(cols, hasCutTerm)
		if !l.IsLegacy && (!hasLinks || slices.Contains(s.isCollapsed[:], true)) {
			e.Links = Inexact
		}

		earlier := len(entries)
		if entries = cols.appendEntries(entries, e, 0, hasLinks); earlier > 0 {
			slices.SortFunc(entries, CompareEntries)
			entries = slices.Compact(entries) // Siblings are often alike.
			if Bytes(key, entries) > l.MaxBytes() {
				return []Entry{{Terms: Oversized}}
			}
		}
	}

	if isSkipped && !l.IsLegacy {
		entries = append(entries, Entry{Terms: Skipped})
	}
	return entries
}

func hasCutTerm(terms []string) bool {
	return slices.ContainsFunc(terms, func(t string) bool { return len(t) == MaxTermBytes })
}
