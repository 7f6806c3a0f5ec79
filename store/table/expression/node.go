// Package expression evaluates the conditions, updates and projections of the DynamoDB API. Its
// parser, the older parameters and package partiql all produce the same trees, so there is one
// evaluator. The package is pure, and its errors are of the type [*table.InvalidError].
package expression

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"starling/store/table"
)

// A Step leads into a map by Name or, if IsIndex is true, into a list by Index.
type Step struct {
	Name    string `json:",omitempty"`
	Index   int    `json:",omitzero"`
	IsIndex bool   `json:",omitzero"`
}

// A Path names a value in an item. Its first step is a name.
type Path []Step

// Attribute returns the path of a top-level attribute.
func Attribute(name string) Path { return Path{{Name: name}} }

// String formats p for messages, as in [pictures, [0], url].
func (p Path) String() string {
	steps := make([]string, len(p))
	for i, s := range p {
		if steps[i] = s.Name; s.IsIndex {
			steps[i] = "[" + strconv.Itoa(s.Index) + "]"
		}
	}
	return "[" + strings.Join(steps, ", ") + "]"
}

// In returns the value that p names, which is zero if item lacks it.
func (p Path) In(item table.Item) table.Value {
	v := table.Value{Type: table.Map, Map: item}
	for _, s := range p {
		v = s.in(v)
	}
	return v
}

func (s Step) in(v table.Value) table.Value {
	switch {
	case !s.IsIndex:
		return v.Map[s.Name]
	case s.Index < len(v.List):
		return v.List[s.Index]
	}
	return table.Value{}
}

// An Op is the operator or function of a [Node]. The values are part of the wire format.
type Op string

// The operators. A node without one is a path or a value.
const (
	Equal          Op = "="
	NotEqual       Op = "<>"
	Less           Op = "<"
	LessOrEqual    Op = "<="
	Greater        Op = ">"
	GreaterOrEqual Op = ">="
	Between        Op = "BETWEEN"
	In             Op = "IN"
	And            Op = "AND"
	Or             Op = "OR"
	Not            Op = "NOT"
	Exists         Op = "attribute_exists"
	NotExists      Op = "attribute_not_exists"
	HasType        Op = "attribute_type"
	BeginsWith     Op = "begins_with"
	Contains       Op = "contains"

	Size        Op = "size"
	Plus        Op = "+"
	Minus       Op = "-"
	IfNotExists Op = "if_not_exists"
	ListAppend  Op = "list_append"
)

// Comparators lists the operators that stand between two operands of a condition.
var Comparators = []Op{Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual}

// arity holds the number of operands of each function.
var arity = map[Op]int{
	Exists: 1, NotExists: 1, HasType: 2, BeginsWith: 2, Contains: 2, Size: 1, IfNotExists: 2, ListAppend: 2,
}

// A Node is a condition or an operand.
type Node struct {
	Op    Op           `json:",omitempty"`
	Args  []*Node      `json:",omitempty"`
	Path  Path         `json:",omitempty"`
	Value *table.Value `json:"-"`
	// Ref stands for Value in an encoded [Change], which holds each value once. It counts from 1.
	Ref int `json:",omitzero"`
}

// Apply returns the node of an operator with its operands.
func Apply(op Op, args ...*Node) *Node { return &Node{Op: op, Args: args} }

// Named returns the operand that is a top-level attribute.
func Named(name string) *Node { return &Node{Path: Attribute(name)} }

// Literal returns the operand that is v.
func Literal(v table.Value) *Node { return &Node{Value: &v} }

// All iterates over n and the nodes below it. n may be nil.
func (n *Node) All() iter.Seq[*Node] {
	return func(yield func(*Node) bool) { n.walk(yield) }
}

func (n *Node) walk(yield func(*Node) bool) bool {
	return n == nil || yield(n) && !slices.ContainsFunc(n.Args, func(arg *Node) bool { return !arg.walk(yield) })
}

// Conjuncts returns the conditions that AND joins in n, which may be nil.
func (n *Node) Conjuncts() (conditions []*Node) {
	switch {
	case n == nil:
		return nil
	case n.Op != And:
		return []*Node{n}
	}

	for _, arg := range n.Args {
		conditions = append(conditions, arg.Conjuncts()...)
	}
	return conditions
}

// operandTypes lists the types of the literals that an operator accepts, if it is not all of them.
var operandTypes = map[Op][]table.Type{
	Less: scalars, LessOrEqual: scalars, Greater: scalars, GreaterOrEqual: scalars, Between: scalars,
	BeginsWith: {table.String, table.Binary},
	Size:       {table.String, table.Binary, table.StringSet, table.NumberSet, table.BinarySet, table.List, table.Map},
	Plus:       {table.Number},
	Minus:      {table.Number},
	ListAppend: {table.List},
}

var scalars = []table.Type{table.String, table.Number, table.Binary}

// maxInOperands limits the list of an IN.
const maxInOperands = 100

// Check returns an error if the operands of n can never suit its operator. It does not check the
// nodes below n.
func (n *Node) Check() error {
	if want, isFunction := arity[n.Op]; isFunction && len(n.Args) != want {
		return table.Invalidf("Incorrect number of operands for operator or function; operator or function: %s, "+
			"number of operands: %d", n.Op, len(n.Args))
	}

	allowed := operandTypes[n.Op]
	for _, arg := range n.Args {
		if t := arg.knownType(); allowed != nil && t != "" && !slices.Contains(allowed, t) {
			return table.Invalidf("Incorrect operand type for operator or function; operator or function: %s, "+
				"operand type: %s", n.Op, t)
		}
	}

	switch n.Op {
	case Exists, NotExists, IfNotExists:
		if n.Args[0].Path == nil {
			return table.Invalidf("Operator or function requires a document path; operator or function: %s", n.Op)
		}
	case HasType:
		return checkTypeName(n.Args[1].Value)
	case Between:
		return checkBounds(n.Args[1].Value, n.Args[2].Value)
	case In:
		if len(n.Args)-1 > maxInOperands {
			return table.Invalidf("The IN operator is provided with too many operands; number of operands: %d",
				len(n.Args)-1)
		}
	}
	return nil
}

// knownType returns the type of an operand, or "" if it depends on the item.
func (n *Node) knownType() table.Type {
	switch {
	case n.Value != nil:
		return n.Value.Type
	case n.Op == Size:
		return table.Number
	}
	return ""
}

// checkTypeName checks the second operand of attribute_type, which is nil unless it is a literal.
func checkTypeName(name *table.Value) error {
	switch {
	case name == nil || name.Type != table.String:
		return table.Invalidf("Incorrect operand type for operator or function; operator or function: %s, "+
			"whose second operand must be a string value", HasType)
	case !slices.Contains(table.Types, table.Type(name.Text)):
		return table.Invalidf("Invalid attribute type name found; type: %.64s, valid types: %s", name.Text, table.Types)
	}
	return nil
}

func checkBounds(low, high *table.Value) error {
	if low == nil || high == nil {
		return nil
	}

	switch order, ok := low.Compare(*high); {
	case !ok:
		return table.Invalidf("The BETWEEN operator requires same data type for lower and upper bounds")
	case order > 0:
		return table.Invalidf("The BETWEEN operator requires upper bound to be greater than or equal to lower bound")
	}
	return nil
}
