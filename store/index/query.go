package index

import (
	"errors"
	"fmt"
	"slices"

	"starling/store/object"
)

// MaxValues is the maximum number of values for the first field of a [Query].
const MaxValues = 200

// A Bound is one end of a range. The zero Bound is no bound.
type Bound struct {
	Term        Term
	IsInclusive bool
}

// A Range selects either numbers or strings between two bounds. A missing bound is the end of the
// other bound's type. The zero Range selects everything, including a missing field.
type Range struct{ Low, High Bound }

// bounds returns both ends of a range that is not zero. A bare type byte sorts before all terms of
// that type.
func (r Range) bounds() (low, high Bound) {
	switch {
	case r.Low.Term == "":
		r.Low.Term = r.High.Term[:1]
	case r.High.Term == "":
		r.High.Term = Term(r.Low.Term[0] + 1)
	}
	return r.Low, r.High
}

func (r Range) contains(t Term) bool {
	if r == (Range{}) {
		return true
	}

	low, high := r.bounds()
	return (t > low.Term || t == low.Term && low.IsInclusive) && (t < high.Term || t == high.Term && high.IsInclusive)
}

func (r Range) validate() error {
	low, high := r.Low.Term, r.High.Term
	if low != "" && !low.isOrdered() || high != "" && !high.isOrdered() {
		return errors.New("a bound must be a number or a string")
	}
	if low != "" && high != "" && low[0] != high[0] {
		return errors.New("the bounds must both be numbers, or both be strings")
	}
	return nil
}

// A Query selects documents by the entries of one index, and orders them.
//
// A position is a place in that order. It consists of the terms of an entry that Equal does not
// fix, followed by the key. For example, if a query on "/author" and "/created" has 200 authors,
// each position is a time and a key, so the articles of all authors are merged by time.
type Query struct {
	Fields Fields
	// Equal holds the allowed values of each leading field, in ascending order. Only the first
	// field may have several.
	Equal [][]Term
	// Range applies to the first field that Equal does not cover.
	Range   Range
	Reverse bool
	Filter  Filter
}

// Validate returns an error for users if the parts of q do not fit its index.
func (q *Query) Validate() error {
	switch {
	case len(q.Equal) > len(q.Fields):
		return fmt.Errorf("equal has %d values, but the index has only the fields %s", len(q.Equal), q.Fields)
	case len(q.Equal) == len(q.Fields) && q.Range != (Range{}):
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

	return q.Range.validate()
}

// Fingerprint returns a text that is equal for two queries only if they have the same results in
// the same order.
func (q *Query) Fingerprint() string {
	b := fmt.Appendf(nil, "%s %q %s %t", q.Fields, q.Equal, q.Range.fingerprint(), q.Reverse)
	for _, c := range q.Filter {
		b = fmt.Appendf(b, " %q %s %t", c.field, c.values.fingerprint(), c.isNegated)
	}
	return string(b)
}

func (r Range) fingerprint() string {
	return fmt.Sprintf("%q %t %q %t", r.Low.Term, r.Low.IsInclusive, r.High.Term, r.High.IsInclusive)
}

// Prefixes returns the beginnings of the entries that q can select, in ascending order.
func (q *Query) Prefixes() []string {
	if len(q.Equal) == 0 {
		return []string{""}
	}

	rest := joinTerms(slices.Concat(q.Equal[1:]...))
	prefixes := make([]string, len(q.Equal[0]))
	for i, first := range q.Equal[0] {
		prefixes[i] = first.cut() + rest
	}
	return slices.Compact(prefixes)
}

// Span returns the positions that q can select.
func (q *Query) Span() object.Span {
	span := object.Span{Reverse: q.Reverse}
	if q.Range == (Range{}) {
		return span
	}

	// A position is longer than its first term, and so sorts after that term. A bound that is cut
	// cannot exclude the entries with its term, because some of them may lie within the range.
	low, high := q.Range.bounds()
	span.After, span.Before = low.Term.cut(), high.Term.cut()

	if q.Range.Low.Term != "" && !low.IsInclusive && len(low.Term) <= MaxTermBytes {
		span.After = object.PrefixEnd(span.After)
	}
	if high.IsInclusive || len(high.Term) > MaxTermBytes {
		span.Before = object.PrefixEnd(span.Before)
	}
	return span
}

// KeyOf returns the key at the end of a position, or "" if the position is malformed.
func (q *Query) KeyOf(position string) string {
	for range len(q.Fields) - len(q.Equal) {
		position = skipTerm(position)
	}
	return position
}

// FirstPosition returns the position at which q returns a key with the given live values. That is
// the first position of a value that both matches q and passes its filter. FirstPosition returns
// false if there is no such value.
func (q *Query) FirstPosition(key string, live []object.Sibling) (first string, ok bool) {
	order := object.Span{Reverse: q.Reverse}

	for i := range live {
		doc, isDocument := ParseDocument(live[i].Value)
		if !isDocument || !q.Filter.passes(doc) {
			continue
		}

		for t := range q.Fields.tuples(doc, q.Reverse) {
			if !q.matches(t) {
				continue
			}
			if position := joinTerms(t[len(q.Equal):len(q.Fields)]) + key; !ok || order.Compare(position, first) < 0 {
				first, ok = position, true
			}
			break
		}
	}

	return first, ok
}

func (q *Query) matches(t tuple) bool {
	for i, values := range q.Equal {
		if _, found := slices.BinarySearch(values, t[i]); !found {
			return false
		}
	}
	return len(q.Equal) == len(q.Fields) || q.Range.contains(t[len(q.Equal)])
}

// MaxConditions is the maximum number of conditions in a [Filter].
const MaxConditions = 8

// A Filter selects the documents that satisfy all of its conditions.
type Filter []Condition

// A Condition compares a field with a value. An array satisfies it if one of its elements does.
// The operator != is the negation of =, so it holds for a missing field too.
type Condition struct {
	field Pointer
	// values holds the terms that satisfy the condition, or that fail it if isNegated is true.
	values    Range
	isNegated bool
}

// NewCondition returns the condition that a field compares to a value as the operator says, which
// is one of =, !=, <, <=, > and >=. Its error is for users.
func NewCondition(field, operator string, value Term) (c Condition, err error) {
	if c.field, err = ParsePointer(field); err != nil {
		return c, err
	}

	switch operator {
	case "=", "!=":
		c.values = Range{Bound{value, true}, Bound{value, true}}
		c.isNegated = operator == "!="
		return c, nil
	case "<", "<=":
		c.values.High = Bound{value, operator == "<="}
	case ">", ">=":
		c.values.Low = Bound{value, operator == ">="}
	default:
		return c, fmt.Errorf("the operator %.16q must be one of =, !=, <, <=, > and >=", operator)
	}

	if !value.isOrdered() {
		return c, fmt.Errorf("the operator %s needs a number or a string", operator)
	}
	return c, nil
}

func (f Filter) passes(doc Document) bool {
	for _, c := range f {
		if terms, _ := doc.terms(c.field); slices.ContainsFunc(terms, c.values.contains) == c.isNegated {
			return false
		}
	}
	return true
}

// PassesAny reports whether one of the values is a document that satisfies all conditions.
func (f Filter) PassesAny(live []object.Sibling) bool {
	return slices.ContainsFunc(live, func(s object.Sibling) bool {
		doc, isDocument := ParseDocument(s.Value)
		return isDocument && f.passes(doc)
	})
}
