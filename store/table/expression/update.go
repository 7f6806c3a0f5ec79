package expression

import (
	"slices"

	"starling/store/table"
)

// A Verb is the kind of an [Action]. The values are part of the wire format.
type Verb string

// The verbs.
const (
	Set    Verb = "SET"
	Remove Verb = "REMOVE"
	Add    Verb = "ADD"
	Delete Verb = "DELETE"
)

// An Action changes one value of an item. Remove has no operand.
type Action struct {
	Verb    Verb
	Path    Path
	Operand *Node `json:",omitempty"`
}

// An Update holds actions whose paths do not overlap, as [NewUpdate] sorts them.
type Update []Action

// NewUpdate checks the actions, and sorts them by their paths.
func NewUpdate(actions []Action) (Update, error) {
	for _, a := range actions {
		if a.Verb != Add && a.Verb != Delete {
			continue
		}
		if t := a.Operand.Value.Type; !t.IsSet() && (a.Verb == Delete || t != table.Number) {
			return nil, table.Invalidf(
				"Incorrect operand type for operator or function; operator: %s, operand type: %s", a.Verb, t)
		}
	}

	u := Update(slices.Clone(actions))
	slices.SortFunc(u, func(a, b Action) int { return comparePaths(a.Path, b.Path) })
	_, err := NewProjection(u.Paths())
	return u, err
}

// Paths returns the paths that u changes. The result is not nil.
func (u Update) Paths() Projection {
	paths := Projection{}
	for _, a := range u {
		paths = append(paths, a.Path)
	}
	return paths
}

// OnlyRemoves reports whether u has actions, none of which adds anything. Such an update creates no
// item.
func (u Update) OnlyRemoves() bool {
	return len(u) > 0 && all(u, func(a Action) bool { return a.Verb == Remove || a.Verb == Delete })
}

var (
	errOperandType    = table.Invalidf("An operand in the update expression has an incorrect data type")
	errMissingOperand = table.Invalidf("The provided expression refers to an attribute that does not exist in the item")
	errInvalidPath    = table.Invalidf("The document path provided in the update expression is invalid for update")
	errGrownTooLarge  = table.Invalidf("Item size to update has exceeded the maximum allowed size")
)

// Apply returns the item that u makes of old. All operands and list indexes refer to old.
func (u Update) Apply(old table.Item) (table.Item, error) {
	root := table.Value{Type: table.Map, Map: old.Clone()}
	var shortened []Path
	size := 0

	for _, a := range u {
		v, err := a.resultIn(old)
		if err != nil {
			return nil, err
		}

		parentPath, last := a.Path[:len(a.Path)-1], a.Path[len(a.Path)-1]
		parent := parentPath.In(old)

		// The new item has every result. Without this check, an update that copies a large
		// attribute hundreds of times would first build and measure all the copies.
		switch size += v.Size(); {
		case last.IsIndex && parent.Type != table.List, !last.IsIndex && parent.Type != table.Map:
			return nil, errInvalidPath
		case size > table.MaxItemBytes:
			return nil, errGrownTooLarge
		case !v.Exists() && !last.in(parent).Exists():
			continue
		case !v.Exists() && last.IsIndex:
			shortened = append(shortened, parentPath)
		}
		root = with(root, a.Path, v)
	}
	closeGaps(root, shortened)

	if err := root.Map.CheckLimits(); err == table.ErrTooLarge {
		return nil, errGrownTooLarge
	} else if err != nil {
		return nil, err
	}
	return root.Map, nil
}

// with modifies parent so that it has v at p, and returns it. A zero v removes an attribute, and
// leaves a gap in a list. An index beyond the end of a list appends to it.
func with(parent table.Value, p Path, v table.Value) table.Value {
	step := p[0]
	if len(p) > 1 {
		v = with(step.in(parent), p[1:], v)
	}

	switch {
	case !step.IsIndex && v.Exists():
		parent.Map[step.Name] = v
	case !step.IsIndex:
		delete(parent.Map, step.Name)
	case step.Index >= len(parent.List):
		parent.List = append(parent.List, v)
	default:
		parent.List[step.Index] = v
	}
	return parent
}

// closeGaps removes the zero values from the given lists in root. Inner lists come first, because
// the path of an inner list no longer leads to it once the elements of the outer list have moved.
func closeGaps(root table.Value, lists []Path) {
	slices.SortFunc(lists, comparePaths)
	for _, p := range slices.Backward(slices.CompactFunc(lists, slices.Equal)) {
		v := p.In(root.Map)
		v.List = slices.DeleteFunc(v.List, func(element table.Value) bool { return !element.Exists() })
		with(root, p, v)
	}
}

// resultIn returns the value that a leaves at its path in old, which may be zero.
func (a Action) resultIn(old table.Item) (table.Value, error) {
	if a.Verb == Remove {
		return table.Value{}, nil
	}

	v, err := a.Operand.evaluate(old)
	if err != nil || a.Verb == Set {
		return v, err
	}

	current := a.Path.In(old)
	switch {
	case !current.Exists() && a.Verb == Add:
		return v, nil
	case !current.Exists():
		return current, nil
	case current.Type != v.Type:
		return v, errOperandType
	case v.Type == table.Number:
		return table.Sum(current, v, false)
	case a.Verb == Add:
		v.Set = slices.Concat(current.Set, v.Set)
		slices.Sort(v.Set)
		v.Set = slices.Compact(v.Set)
		return v, nil
	}
	return without(current, v.Set), nil
}

// without returns a set without the given members. A set that becomes empty no longer exists.
func without(set table.Value, members []string) table.Value {
	set.Set = slices.DeleteFunc(slices.Clone(set.Set), func(member string) bool {
		_, isDeleted := slices.BinarySearch(members, member)
		return isDeleted
	})

	if len(set.Set) == 0 {
		return table.Value{}
	}
	return set
}

// resolve returns the operand that n stands for in old, which is not a call of if_not_exists.
func (n *Node) resolve(old table.Item) *Node {
	for n.Op == IfNotExists {
		if n.Args[0].Path.In(old).Exists() {
			return n.Args[0]
		}
		n = n.Args[1]
	}
	return n
}

// evaluate returns the value of an operand of an update.
func (n *Node) evaluate(old table.Item) (table.Value, error) {
	switch n = n.resolve(old); n.Op {
	case "":
		if v := n.operandIn(old); v.Exists() {
			return v, nil
		}
		return table.Value{}, errMissingOperand
	case ListAppend:
		list, err := n.appendElements(nil, old)
		return table.Value{Type: table.List, List: list}, err
	}

	a, err := n.Args[0].evaluate(old)
	if err != nil {
		return a, err
	}

	switch b, err := n.Args[1].evaluate(old); {
	case err != nil:
		return b, err
	case a.Type != table.Number || b.Type != table.Number:
		return b, errOperandType
	default:
		return table.Sum(a, b, n.Op == Minus)
	}
}

// appendElements appends the elements of the operand n, which must be a list. Nested calls of
// list_append share dst, so that none of them copies the result of another.
func (n *Node) appendElements(dst []table.Value, old table.Item) (_ []table.Value, err error) {
	if n = n.resolve(old); n.Op == ListAppend {
		if dst, err = n.Args[0].appendElements(dst, old); err != nil {
			return nil, err
		}
		return n.Args[1].appendElements(dst, old)
	}

	switch v, err := n.evaluate(old); {
	case err != nil:
		return nil, err
	case v.Type != table.List:
		return nil, errOperandType
	case len(dst)+len(v.List) > table.MaxItemBytes:
		return nil, errGrownTooLarge
	default:
		return append(dst, v.List...), nil
	}
}
