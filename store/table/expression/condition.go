package expression

import (
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"

	"starling/store/table"
)

// Holds reports whether item satisfies the condition n. A nil condition always holds, and a nil
// item has no attribute.
func (n *Node) Holds(item table.Item) bool {
	if n == nil {
		return true
	}

	switch n.Op {
	case And:
		return !slices.ContainsFunc(n.Args, func(arg *Node) bool { return !arg.Holds(item) })
	case Or:
		return slices.ContainsFunc(n.Args, func(arg *Node) bool { return arg.Holds(item) })
	case Not:
		return !n.Args[0].Holds(item)
	}

	v := n.Args[0].operandIn(item)
	switch n.Op {
	case Exists:
		return v.Exists()
	case NotExists:
		return !v.Exists()
	case In:
		return slices.ContainsFunc(n.Args[1:], func(arg *Node) bool { return relates(v, Equal, arg.operandIn(item)) })
	case Between:
		low, high := n.Args[1].operandIn(item), n.Args[2].operandIn(item)
		return relates(v, GreaterOrEqual, low) && relates(v, LessOrEqual, high)
	}
	return relates(v, n.Op, n.Args[1].operandIn(item))
}

// operandIn returns the value of an operand of a condition, which is zero if it has none.
func (n *Node) operandIn(item table.Item) table.Value {
	switch {
	case n.Value != nil:
		return *n.Value
	case n.Op == Size:
		return sizeOf(n.Args[0].operandIn(item))
	}
	return n.Path.In(item)
}

func sizeOf(v table.Value) table.Value {
	n := len(v.Set) + len(v.List) + len(v.Map)
	switch v.Type {
	case "", table.Number, table.Bool, table.Null:
		return table.Value{}
	case table.Binary:
		n = len(v.Text)
	case table.String:
		for _, r := range v.Text {
			n += utf16.RuneLen(r)
		}
	}
	return table.Value{Type: table.Number, Text: strconv.Itoa(n)}
}

// relates evaluates an operator with two operands. Only <> holds if an operand is missing, or if
// their types differ.
func relates(v table.Value, op Op, w table.Value) bool {
	switch op {
	case Equal:
		return v.Exists() && v.Equal(w)
	case NotEqual:
		return !v.Exists() || !v.Equal(w)
	case HasType:
		return v.Exists() && w.Type == table.String && string(v.Type) == w.Text
	case BeginsWith:
		return areTexts(v, w) && strings.HasPrefix(v.Text, w.Text)
	case Contains:
		return contains(v, w)
	}

	order, ok := v.Compare(w)
	return ok && (order < 0 && op[0] == '<' || order > 0 && op[0] == '>' || order == 0 && len(op) > 1)
}

// areTexts reports whether v and w are both strings, or both binary.
func areTexts(v, w table.Value) bool {
	return v.Type == w.Type && (v.Type == table.String || v.Type == table.Binary)
}

func contains(v, w table.Value) bool {
	switch {
	case v.Type == table.List:
		for i := range v.List { // A list can be long, and Equal copies both values.
			if e := &v.List[i]; e.Type == w.Type && e.Text == w.Text && e.Equal(w) {
				return true
			}
		}
		return false
	case v.Type.IsSet():
		_, isMember := slices.BinarySearch(v.Set, w.Text)
		return isMember && w.Type == v.Type.Member()
	}
	return areTexts(v, w) && strings.Contains(v.Text, w.Text)
}
