package expression

import (
	"slices"

	"starling/store/table"
)

// A KeyCondition selects a range of a table or an index.
type KeyCondition struct {
	// Equal holds the values of the leading attributes of the key. It covers the partition key,
	// unless the condition selects everything.
	Equal []table.Value
	// Op, unless empty, compares the next attribute with Bounds.
	Op     Op
	Bounds []table.Value
}

// mirrored holds each operator of a key condition, with the one that swaps its operands.
var mirrored = map[Op]Op{
	Equal: Equal, Less: Greater, LessOrEqual: GreaterOrEqual, Greater: Less, GreaterOrEqual: LessOrEqual,
	Between: "", BeginsWith: "",
}

// A KeyComparison compares a top-level attribute with literals.
type KeyComparison struct {
	Name   string
	Op     Op
	Values []table.Value
}

// AsKeyComparison returns n in the form that a key condition needs, or an error if it has none.
func (n *Node) AsKeyComparison() (c KeyComparison, _ error) {
	mirror, isAllowed := mirrored[n.Op]
	if !isAllowed {
		return c, table.Invalidf("Invalid operator used in KeyConditionExpression: %s", n.Op)
	}

	args := n.Args
	if c.Op = n.Op; mirror != "" && args[0].Value != nil {
		c.Op, args = mirror, []*Node{args[1], args[0]}
	}

	for _, arg := range args[1:] {
		if arg.Value != nil {
			c.Values = append(c.Values, *arg.Value)
		}
	}

	switch {
	case len(args[0].Path) > 1:
		return c, table.Invalidf("KeyConditionExpressions cannot have conditions on nested attributes")
	case args[0].Path == nil, len(c.Values) < len(args)-1:
		return c, table.Invalidf("Invalid condition in KeyConditionExpression: " +
			"Each condition must compare one key attribute with values")
	}

	c.Name = args[0].Path[0].Name
	return c, nil
}

var errUnsupportedKeyCondition = table.Invalidf("Query key condition not supported")

// NewKeyCondition returns the range of a key that a condition selects.
func NewKeyCondition(condition *Node, key table.Key) (k KeyCondition, _ error) {
	byName := map[string]KeyComparison{}
	for _, n := range condition.Conjuncts() {
		c, err := n.AsKeyComparison()
		if err != nil {
			return k, err
		}
		if _, isRepeated := byName[c.Name]; isRepeated {
			return k, table.Invalidf("KeyConditionExpressions must only contain one condition per key")
		}
		byName[c.Name] = c
	}

	for i, a := range key.Attributes {
		c, isGiven := byName[a.Name]
		switch isPartition := i < key.NumPartition; {
		case len(byName) == 0 && !isPartition:
			return k, nil
		case !isGiven:
			return k, table.Invalidf("Query condition missed key schema element: %s", a.Name)
		case k.Op != "", isPartition && c.Op != Equal:
			return k, errUnsupportedKeyCondition
		}

		if err := k.Narrow(a, c); err != nil {
			return k, err
		}
		delete(byName, a.Name)
	}

	if len(byName) > 0 {
		return k, errUnsupportedKeyCondition
	}
	return k, nil
}

// Narrow adds the comparison of the next attribute of the key.
func (k *KeyCondition) Narrow(a table.KeyAttribute, c KeyComparison) error {
	if slices.ContainsFunc(c.Values, func(v table.Value) bool { return v.Type != a.Type }) {
		return table.BadParameterf("Condition parameter type does not match schema type")
	}

	a.Index = ""
	for _, v := range c.Values {
		if err := a.Check(v); err != nil {
			return err
		}
	}

	if c.Op == Equal {
		k.Equal = append(k.Equal, c.Values[0])
	} else {
		k.Op, k.Bounds = c.Op, c.Values
	}
	return nil
}

// Ends returns the ends of the range for any Op but [BeginsWith]. An open end is zero.
func (k *KeyCondition) Ends() (low, high table.Value, isInclusive bool) {
	switch k.Op {
	case Between:
		return k.Bounds[0], k.Bounds[1], true
	case Less, LessOrEqual:
		high = k.Bounds[0]
	case Greater, GreaterOrEqual:
		low = k.Bounds[0]
	}
	return low, high, k.Op == LessOrEqual || k.Op == GreaterOrEqual
}
