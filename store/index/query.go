package index

import (
	"fmt"
	"slices"
	"strings"

	"starling/store/document"
	"starling/store/object"
)

// MaxValues is the maximum number of values for the first field of a [Query], and MaxPrefixes is
// the maximum number of its prefixes.
const (
	MaxValues   = 200
	MaxPrefixes = MaxValues << (MaxFields - 1)
)

// A Query selects documents by the entries of one index, and orders them.
//
// A position is a place in that order. It consists of the terms of an entry that Equal does not
// fix, followed by the key. For example, if a query on "/author" and "/created" has 200 authors,
// each position is a time and a key, so the articles of all authors are merged by time.
type Query struct {
	Layout
	// Equal holds the allowed values of each leading field, in ascending order. Only the first
	// field may have several.
	Equal [][]document.Term
	// Range applies to the first field that Equal does not cover.
	Range   document.Range
	Reverse bool
	Filter  document.Filter
}

func (q *Query) hasRange() bool { return q.Range != document.Range{} }

// Validate returns an error for users if the parts of q do not fit its index.
func (q *Query) Validate() error {
	switch {
	case len(q.Equal) > len(q.Fields):
		return fmt.Errorf("equal has %d values, but the index has only the fields %s", len(q.Equal), q.Fields)
	case len(q.Equal) == len(q.Fields) && q.hasRange():
		return fmt.Errorf("a range applies to the field after those in equal, but the index has only the fields %s",
			q.Fields)
	}

	for i, values := range q.Equal {
		if i == 0 && (len(values) == 0 || len(values) > MaxValues) {
			return fmt.Errorf("the first field must have 1 to %d values, but it has %d", MaxValues, len(values))
		}
		if i > 0 && len(values) != 1 {
			return fmt.Errorf("only the first field can have several values, so %s must have one", q.Fields[i])
		}
	}

	return q.Range.Validate()
}

// Fingerprint returns a text that is equal for two queries only if they have the same results in
// the same order.
func (q *Query) Fingerprint() string {
	b := fmt.Appendf(nil, "%s %q %s %t", q.Fields, q.Equal, q.Range.Fingerprint(), q.Reverse)
	for _, c := range q.Filter {
		b = fmt.Appendf(b, " %q %s %t", c.Field, c.Values.Fingerprint(), c.IsNegated)
	}
	return string(b)
}

// hasAny reports whether an entry can have [Any] in place of a term.
func (l Layout) hasAny() bool { return !l.IsLegacy && !l.Fields.areAttributes() }

// Prefixes returns the beginnings of the entries that q can select.
func (q *Query) Prefixes() []string {
	prefixes := []string{""}
	for i, values := range q.Equal {
		var longer []string
		for _, prefix := range prefixes {
			if i > 0 && q.hasAny() {
				longer = append(longer, prefix+Any)
			}
			for _, t := range values {
				longer = append(longer, prefix+q.cut(t))
			}
		}
		prefixes = slices.Compact(longer)
	}
	return prefixes
}

// Span returns the positions that q can select. floor, unless empty, excludes the positions up to
// it, other than those that begin with [Any].
func (q *Query) Span() (span object.Span, floor string) {
	if span.Reverse = q.Reverse; !q.hasRange() {
		return span, ""
	}

	// A position is longer than its first term, and so sorts after that term. A bound that is cut
	// cannot exclude the entries with its term, because some of them may lie within the range.
	low, high := q.Range.Bounds()
	span.After, span.Before = q.cut(low.Term), q.cut(high.Term)

	if q.Range.Low.Term != "" && !low.IsInclusive && len(low.Term) <= q.termBytes() {
		span.After = object.PrefixEnd(span.After)
	}
	if high.IsInclusive || len(high.Term) > q.termBytes() {
		span.Before = object.PrefixEnd(span.Before)
	}
	if len(q.Equal) > 0 && q.hasAny() {
		floor, span.After = span.After, ""
	}
	return span, floor
}

// SkipTerms returns what follows the first n terms of an entry or a position. It returns "" if text
// is malformed.
func (l Layout) SkipTerms(text string, n int) string {
	for range n {
		text = document.SkipTerm(text, l.termBytes())
	}
	return text
}

// KeyOf returns the key at the end of a position, or "" if the position is malformed.
func (q *Query) KeyOf(position string) string {
	return q.SkipTerms(position, len(q.Fields)-len(q.Equal))
}

// HasEarlierPosition reports whether the links of an entry prove that q selects an earlier entry of
// the same document.
func (q *Query) HasEarlierPosition(position, links string) bool {
	for links = strings.TrimPrefix(links, Inexact); links != ""; {
		field := int(links[0])
		term := q.SkipTerms(position, field-len(q.Equal))

		var before, after string
		before, links = cutLink(links[1:], term)
		after, links = cutLink(links, term)

		neighbor := before
		if q.Reverse {
			neighbor = after
		}
		if field >= len(q.Equal) && neighbor != "" && (field > len(q.Equal) || q.selectsAllWith(neighbor)) {
			return true
		}
	}
	return false
}

// selectsAllWith reports whether the range contains every term with the given beginning.
func (q *Query) selectsAllWith(start string) bool {
	high := string(q.Range.High.Term)
	return q.Range.Contains(document.Term(start)) && (start == high || !strings.HasPrefix(high, start))
}

// FirstPosition returns the position at which q returns a key with the given live values. That is
// the first position of a value that both matches q and passes its filter. FirstPosition returns
// false if there is no such value.
func (q *Query) FirstPosition(key string, live []object.Sibling) (first string, ok bool) {
	order := object.Span{Reverse: q.Reverse}

	for i := range live {
		doc, isDocument := document.Parse(live[i].Value)
		if !isDocument || !q.Filter.Passes(doc) {
			continue
		}
		if position, matches := q.positionOf(key, doc); matches && (!ok || order.Compare(position, first) < 0) {
			first, ok = position, true
		}
	}

	return first, ok
}

func (q *Query) positionOf(key string, doc document.Document) (position string, matches bool) {
	var best [MaxAttributes]document.Term
	s := q.scan(key, doc, func(i int, t document.Term) {
		if (best[i] == "" || t < best[i] != q.Reverse) && q.allows(i, t) {
			best[i] = t
		}
	})

	for i := range q.Fields {
		placeholder := q.placeholder(&s, i)
		if placeholder == string(document.Missing) {
			if best[i] = ""; i > 0 && q.allows(i, document.Missing) {
				best[i] = document.Missing
			}
		}

		switch {
		case best[i] == "":
			return "", false
		case i < len(q.Equal):
		case placeholder == Any:
			position += Any
		default:
			position += q.cut(best[i])
		}
	}
	return position + key, true
}

// allows reports whether q selects the term t of a field.
func (q *Query) allows(field int, t document.Term) bool {
	if field < len(q.Equal) {
		_, isFound := slices.BinarySearch(q.Equal[field], t)
		return isFound
	}
	return field > len(q.Equal) || q.Range.Contains(t)
}
