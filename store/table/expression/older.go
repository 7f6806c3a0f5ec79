package expression

import (
	"maps"
	"slices"

	"starling/store/table"
)

// This file compiles the parameters that preceded expressions, such as Expected and ScanFilter.

// maxOlderOperands limits the names and values of one condition or projection, because a scan
// evaluates all of them for each item. No expression is long enough to have as many.
const maxOlderOperands = maxExpressionBytes

// A Comparison is an element of the parameters Expected, KeyConditions, QueryFilter and ScanFilter.
// Only Expected may have Value and Exists.
type Comparison struct {
	ComparisonOperator string
	AttributeValueList []table.Value
	Value              table.Value
	Exists             *bool
}

// comparisonOperators holds the operator and the number of values for each ComparisonOperator.
var comparisonOperators = map[string]struct {
	op        Op
	numValues int
}{
	"EQ": {Equal, 1}, "NE": {NotEqual, 1}, "LT": {Less, 1}, "LE": {LessOrEqual, 1}, "GT": {Greater, 1},
	"GE": {GreaterOrEqual, 1}, "BETWEEN": {Between, 2}, "IN": {In, 1}, "NULL": {NotExists, 0},
	"NOT_NULL": {Exists, 0}, "BEGINS_WITH": {BeginsWith, 1}, "CONTAINS": {Contains, 1}, "NOT_CONTAINS": {Contains, 1},
}

// CompileComparisons joins the comparisons of attributes by operator, which is "AND", "OR" or "".
// It returns nil if there are none.
func CompileComparisons(comparisons map[string]Comparison, operator string) (*Node, error) {
	if operator != "" && len(comparisons) == 0 {
		return nil, table.Invalidf(
			"ConditionalOperator can only be used when Filter or Expected has two or more elements")
	}
	if len(comparisons) == 0 {
		return nil, nil
	}

	numOperands := len(comparisons)
	for _, c := range comparisons {
		numOperands += len(c.AttributeValueList)
	}
	if numOperands > maxOlderOperands {
		return nil, table.BadParameterf("The conditions have %d attributes and values, but the limit is %d",
			numOperands, maxOlderOperands)
	}

	joined := Apply(And)
	if Op(operator) == Or {
		joined.Op = Or
	}

	for _, name := range slices.Sorted(maps.Keys(comparisons)) {
		n, err := comparisons[name].compile(name)
		if err != nil {
			return nil, err
		}
		joined.Args = append(joined.Args, n)
	}
	return joined, nil
}

func (c Comparison) compile(name string) (*Node, error) {
	if err := table.CheckAttributeName(name); err != nil {
		return nil, err
	}

	wantsAbsence := c.Exists != nil && !*c.Exists
	switch {
	case c.Value.Exists() && c.AttributeValueList != nil:
		return nil, table.BadParameterf("Value and AttributeValueList cannot be used together for Attribute: %s", name)
	case c.ComparisonOperator != "" && c.Exists != nil:
		return nil, table.BadParameterf("Exists and ComparisonOperator cannot be used together for Attribute: %s", name)
	case c.ComparisonOperator != "":
		return c.compileOperator(name)
	case c.AttributeValueList != nil:
		return nil, table.BadParameterf(
			"AttributeValueList can only be used with a ComparisonOperator for Attribute: %s", name)
	case wantsAbsence && c.Value.Exists():
		return nil, table.BadParameterf("Value cannot be used when Exists is false for Attribute: %s", name)
	case wantsAbsence:
		return Apply(NotExists, Named(name)), nil
	case !c.Value.Exists():
		return nil, table.BadParameterf("Value must be provided when Exists is true for Attribute: %s", name)
	}
	return Apply(Equal, Named(name), Literal(c.Value)), nil
}

func (c Comparison) compileOperator(name string) (*Node, error) {
	values := c.AttributeValueList
	if c.Value.Exists() {
		values = []table.Value{c.Value}
	}

	operator, isKnown := comparisonOperators[c.ComparisonOperator]
	switch {
	case !isKnown:
		return nil, table.BadParameterf("The ComparisonOperator %.64q must be one of %s",
			c.ComparisonOperator, slices.Sorted(maps.Keys(comparisonOperators)))
	case len(values) < operator.numValues, len(values) > operator.numValues && operator.op != In:
		return nil, table.BadParameterf("Invalid number of argument(s) for the %s ComparisonOperator",
			c.ComparisonOperator)
	}

	n := Apply(operator.op, Named(name))
	for _, v := range values {
		if !acceptsType(n.Op, v.Type) {
			return nil, table.BadParameterf("ComparisonOperator %s is not valid for %s AttributeValue type",
				c.ComparisonOperator, v.Type)
		}
		if n.Op == In && v.Type != values[0].Type {
			return nil, table.BadParameterf("AttributeValues inside AttributeValueList must be of same type")
		}
		n.Args = append(n.Args, Literal(v))
	}

	if err := n.Check(); err != nil {
		return nil, table.BadParameterf("%v", err)
	}
	if c.ComparisonOperator == "NOT_CONTAINS" {
		return Apply(And, Apply(Exists, Named(name)), Apply(Not, n)), nil
	}
	return n, nil
}

// acceptsType reports whether a [Comparison] with the operator op may have a value of type t.
func acceptsType(op Op, t table.Type) bool {
	switch op {
	case Equal, NotEqual:
		return t != ""
	case Contains:
		return t.IsScalar() || t == table.Bool || t == table.Null
	}
	return t.IsScalar()
}

// An AttributeUpdate is an element of the parameter AttributeUpdates.
type AttributeUpdate struct {
	Action string
	Value  table.Value
}

// CompileUpdates returns the update for the parameter AttributeUpdates.
func CompileUpdates(updates map[string]AttributeUpdate) (Update, error) {
	var actions []Action
	for _, name := range slices.Sorted(maps.Keys(updates)) {
		if err := table.CheckAttributeName(name); err != nil {
			return nil, err
		}

		u := updates[name]
		a := Action{Verb: Verb(u.Action), Path: Attribute(name), Operand: Literal(u.Value)}

		switch {
		case !slices.Contains([]string{"", "PUT", "ADD", "DELETE"}, u.Action):
			return nil, table.BadParameterf("The Action %.64q must be one of [ADD, PUT, DELETE]", u.Action)
		case a.Verb == Delete && !u.Value.Exists():
			a.Verb, a.Operand = Remove, nil
		case !u.Value.Exists():
			return nil, table.BadParameterf("Only DELETE action is allowed when no attribute value is specified")
		case a.Verb == Add && u.Value.Type == table.List:
			current := Apply(IfNotExists, Named(name), Literal(table.Value{Type: table.List}))
			a.Verb, a.Operand = Set, Apply(ListAppend, current, a.Operand)
		case a.Verb != Add && a.Verb != Delete:
			a.Verb = Set
		}
		actions = append(actions, a)
	}

	u, err := NewUpdate(actions)
	if err != nil {
		return nil, table.BadParameterf("%v", err)
	}
	return u, nil
}

// CompileAttributes returns the projection for the parameter AttributesToGet, which may be nil.
func CompileAttributes(names []string) (Projection, error) {
	if names == nil {
		return nil, nil
	}
	if len(names) > maxOlderOperands {
		return nil, table.BadParameterf("AttributesToGet has %d names, but the limit is %d",
			len(names), maxOlderOperands)
	}

	var paths []Path
	for _, name := range names {
		if err := table.CheckAttributeName(name); err != nil {
			return nil, err
		}
		paths = append(paths, Attribute(name))
	}

	p, err := NewProjection(paths)
	if err != nil || len(p) == 0 {
		return nil, table.BadParameterf("AttributesToGet must have at least one name, and no duplicate value")
	}
	return p, nil
}
