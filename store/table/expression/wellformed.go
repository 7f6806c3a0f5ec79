package expression

import (
	"errors"
	"slices"

	"starling/store/table"
)

// This file checks that a decoded change has a shape that the parsers can produce. The evaluator
// relies on that shape, and would panic or compute a wrong result for any other.

var errMalformedChange = errors.New("it has an unknown kind, action or operator, or invalid operands")

func (c *Change) isWellFormed() bool {
	returns := []Returns{"", ReturnsNone, ReturnsOld, ReturnsUpdatedOld, ReturnsNew, ReturnsUpdatedNew}
	if c.Kind > DeleteItem || c.Kind == PutItem && len(c.Item) == 0 || !slices.Contains(returns, c.Returns) ||
		c.Condition != nil && !c.Condition.isCondition() || !all(c.Update, Action.isWellFormed) {
		return false
	}

	_, err := NewUpdate(c.Update)
	return err == nil && slices.IsSortedFunc(c.Update.Paths(), comparePaths)
}

func all[T any](elements []T, holds func(T) bool) bool {
	return !slices.ContainsFunc(elements, func(element T) bool { return !holds(element) })
}

func (a Action) isWellFormed() bool {
	switch a.Verb {
	case Set:
		return a.Path.isWellFormed() && a.Operand.isUpdateOperand()
	case Add, Delete:
		return a.Path.isWellFormed() && a.Operand.isLeaf() && a.Operand.Value != nil
	}
	return a.Path.isWellFormed() && a.Verb == Remove && a.Operand == nil
}

func (p Path) isWellFormed() bool {
	isStep := func(s Step) bool { return s.IsIndex && s.Index >= 0 && s.Name == "" || !s.IsIndex && s.Index == 0 }
	return len(p) > 0 && len(p) <= table.MaxDepth && !p[0].IsIndex && all(p, isStep)
}

// isLeaf reports whether n is either a path or a value.
func (n *Node) isLeaf() bool {
	return n != nil && n.Op == "" && len(n.Args) == 0 &&
		(n.Value == nil && n.Path.isWellFormed() || n.Value != nil && n.Path == nil)
}

// hasArgs reports whether n has count operands, for all of which isOperand holds and which suit its
// operator.
func (n *Node) hasArgs(count int, isOperand func(*Node) bool) bool {
	return count > 0 && len(n.Args) == count && n.Value == nil && n.Path == nil &&
		all(n.Args, isOperand) && n.Check() == nil
}

func (n *Node) isCondition() bool {
	switch {
	case n == nil:
		return false
	case n.Op == And, n.Op == Or:
		return n.hasArgs(len(n.Args), (*Node).isCondition)
	case n.Op == Not:
		return n.hasArgs(1, (*Node).isCondition)
	case n.Op == In:
		return n.hasArgs(len(n.Args), (*Node).isConditionOperand)
	case n.Op == Between:
		return n.hasArgs(3, (*Node).isConditionOperand)
	case slices.Contains(Comparators, n.Op):
		return n.hasArgs(2, (*Node).isConditionOperand)
	}
	return isPredicate(n.Op) && n.hasArgs(arity[n.Op], (*Node).isConditionOperand)
}

func (n *Node) isConditionOperand() bool {
	return n.isLeaf() || n != nil && n.Op == Size && n.hasArgs(1, (*Node).isLeaf)
}

func (n *Node) isUpdateOperand() bool {
	return n.isLeaf() ||
		n != nil && (n.Op == Plus || n.Op == Minus || isUpdateFunction(n.Op)) && n.hasArgs(2, (*Node).isUpdateOperand)
}
