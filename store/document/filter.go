package document

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"starling/store/object"
)

// A Bound is one end of a range. The zero Bound is no bound.
type Bound struct {
	Term        Term
	IsInclusive bool
}

// A Range selects either numbers or strings between two bounds. A missing bound is the end of the
// other bound's type. The zero Range selects everything, including a missing field.
type Range struct{ Low, High Bound }

// PrefixRange returns the range of the strings that begin with a string. Its error is for users.
func PrefixRange(prefix Term) (r Range, _ error) {
	if prefix[0] != typeString {
		return r, errors.New("a prefix must be a string")
	}

	start := strings.TrimSuffix(string(prefix), stringEnd)
	if r.Low = (Bound{Term(start), true}); len(start) > 1 {
		r.High.Term = Term(object.PrefixEnd(start))
	}
	return r, nil
}

// Bounds returns both ends of a range that is not zero. A bare type byte sorts before all terms of
// that type.
func (r Range) Bounds() (low, high Bound) {
	switch {
	case r.Low.Term == "":
		r.Low.Term = r.High.Term[:1]
	case r.High.Term == "":
		r.High.Term = Term(r.Low.Term[0] + 1)
	}
	return r.Low, r.High
}

// Contains reports whether r selects t.
func (r Range) Contains(t Term) bool {
	if r == (Range{}) {
		return true
	}

	low, high := r.Bounds()
	return (t > low.Term || t == low.Term && low.IsInclusive) && (t < high.Term || t == high.Term && high.IsInclusive)
}

// Validate returns an error for users unless the bounds are both numbers or both strings.
func (r Range) Validate() error {
	low, high := r.Low.Term, r.High.Term
	if low != "" && !low.isOrdered() || high != "" && !high.isOrdered() {
		return errors.New("a bound must be a number or a string")
	}
	if low != "" && high != "" && low[0] != high[0] {
		return errors.New("the bounds must both be numbers, or both be strings")
	}
	return nil
}

// Fingerprint returns a text that is equal only for equal ranges.
func (r Range) Fingerprint() string {
	return fmt.Sprintf("%q %t %q %t", r.Low.Term, r.Low.IsInclusive, r.High.Term, r.High.IsInclusive)
}

// MaxConditions is the maximum number of conditions in a [Filter].
const MaxConditions = 8

// A Filter selects the documents that satisfy all of its conditions, of which it has at most
// [MaxConditions].
type Filter []Condition

// A Condition compares a field with a value. A list satisfies it if one of its elements does. The
// operator != is the negation of =, so it holds for a missing field too.
type Condition struct {
	Field Pointer
	// Values holds the terms that satisfy the condition, or that fail it if IsNegated is true. With
	// the zero Range, the condition is that the field exists.
	Values    Range
	IsNegated bool
}

// Operators lists the operators of conditions, for messages.
const Operators = "=, !=, <, <=, >, >=, prefix and exists"

// NewCondition returns the condition that a field compares to a value as the operator says. Its
// error is for users.
func NewCondition(field Pointer, operator string, value Term) (c Condition, err error) {
	switch c.Field = field; operator {
	case "=", "!=":
		c.Values, c.IsNegated = Range{Bound{value, true}, Bound{value, true}}, operator == "!="
		return c, nil
	case "prefix":
		c.Values, err = PrefixRange(value)
		return c, err
	case "exists":
		if c.IsNegated = value[0] == typeFalse; !c.IsNegated && value[0] != typeTrue {
			err = errors.New("the operator exists needs true or false")
		}
		return c, err
	case "<", "<=":
		c.Values.High = Bound{value, operator == "<="}
	case ">", ">=":
		c.Values.Low = Bound{value, operator == ">="}
	default:
		return c, fmt.Errorf("the operator %.16q must be one of %s", operator, Operators)
	}

	if !value.isOrdered() {
		return c, fmt.Errorf("the operator %s needs a number or a string", operator)
	}
	return c, nil
}

// Holds reports whether doc satisfies c. A nil doc has no field.
func (c Condition) Holds(doc Document) bool { return Filter{c}.Passes(doc) }

// Passes reports whether doc satisfies all conditions. It reads the values of a field once, however
// many conditions compare them.
func (f Filter) Passes(doc Document) bool {
	var isRead, isFound [MaxConditions]bool
	for i, c := range f {
		if c.Values == (Range{}) {
			isFound[i] = doc.Has(c.Field)
		} else if !isRead[i] {
			f.searchField(doc, c.Field, &isRead, &isFound)
		}

		if isFound[i] == c.IsNegated {
			return false
		}
	}
	return true
}

// searchField sets isRead for each condition that compares the field. It sets isFound for those
// whose range contains one of the field's values.
func (f Filter) searchField(doc Document, field Pointer, isRead, isFound *[MaxConditions]bool) {
	unmatched := make([]int, 0, MaxConditions)
	for i, c := range f {
		if c.Values != (Range{}) && c.Field.text == field.text {
			isRead[i], unmatched = true, append(unmatched, i)
		}
	}

	doc.VisitTerms(field, func(t Term) bool {
		unmatched = slices.DeleteFunc(unmatched, func(i int) bool {
			isFound[i] = f[i].Values.Contains(t)
			return isFound[i]
		})
		return len(unmatched) > 0
	})
}

// PassesAny reports whether one of the values is a document that satisfies all conditions.
func (f Filter) PassesAny(live []object.Sibling) bool {
	return slices.ContainsFunc(live, func(s object.Sibling) bool {
		doc, isDocument := Parse(s.Value)
		return isDocument && f.Passes(doc)
	})
}
