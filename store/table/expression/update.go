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
			return nil, table.Invalidf("Incorrect operand type for operator or function; operator: %s, operand type: %s",
				a.Verb, t)
		}
	}

	u := Update(slices.SortedFunc(slices.Values(actions), func(a, b Action) int { return comparePaths(a.Path, b.Path) }))
	_, err := NewProjection(u.Paths(true))
	return u, err
}

// Paths returns the paths that u changes. The result is not nil.
func (u Update) Paths(includesRemoved bool) Projection {
	paths := Projection{}
	for _, a := range u {
		if includesRemoved || a.Verb != Remove {
			paths = append(paths, a.Path)
		}
	}
	return paths
}

var (
	errOperandType    = table.Invalidf("An operand in the update expression has an incorrect data type")
	errMissingOperand = table.Invalidf("The provided expression refers to an attribute that does not exist in the item")
	errInvalidPath    = table.Invalidf("The document path provided in the update expression is invalid for update")
	errGrownTooLarge  = table.Invalidf("Item size to update has exceeded the maximum allowed size")
)

// An updater evaluates the actions of one update.
type updater struct {
	old table.Item
	// numCopied counts the elements of the lists and sets that the actions have built, which bounds
	// their memory.
	numCopied int
}

// Apply returns the item that u makes of old. All operands and list indexes refer to old.
func (u Update) Apply(old table.Item) (table.Item, error) {
	e := updater{old: old}
	root := table.Value{Type: table.Map, Map: old.Clone()}

	var removed []Path
	for _, a := range u {
		v, err := e.resultOf(a)
		if err != nil {
			return nil, err
		}

		parent, last := a.Path[:len(a.Path)-1].In(old), a.Path[len(a.Path)-1]
		switch {
		case last.IsIndex && parent.Type != table.List, !last.IsIndex && parent.Type != table.Map:
			return nil, errInvalidPath
		case v.Exists():
			root = with(root, a.Path, v)
		case last.in(parent).Exists():
			removed = append(removed, a.Path)
		}
	}

	for _, p := range slices.Backward(removed) { // A removal moves the later elements of its list.
		root = with(root, p, table.Value{})
	}

	if err := root.Map.CheckLimits(); err == table.ErrTooLarge {
		return nil, errGrownTooLarge
	} else if err != nil {
		return nil, err
	}
	return root.Map, nil
}

// with modifies parent so that it has v at p, and returns it. A zero v removes the value. An index
// beyond the end of a list appends to it.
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
	case v.Exists():
		parent.List[step.Index] = v
	default:
		parent.List = slices.Delete(parent.List, step.Index, step.Index+1)
	}
	return parent
}

// resultOf returns the value that an action leaves at its path, which may be zero.
func (e *updater) resultOf(a Action) (table.Value, error) {
	if a.Verb == Remove {
		return table.Value{}, nil
	}

	v, err := e.evaluate(a.Operand)
	if err != nil || a.Verb == Set {
		return v, err
	}

	current := a.Path.In(e.old)
	switch {
	case !current.Exists() && a.Verb == Add:
		return v, nil
	case !current.Exists():
		return current, nil
	case current.Type != v.Type:
		return v, errOperandType
	case v.Type == table.Number:
		return table.Sum(current, v, false)
	case !e.mayCopy(len(current.Set) + len(v.Set)):
		return v, errGrownTooLarge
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

func (e *updater) mayCopy(elements int) bool {
	e.numCopied += elements
	return e.numCopied <= 2*table.MaxItemBytes
}

func (e *updater) evaluate(n *Node) (table.Value, error) {
	switch n.Op {
	case "":
		if v := n.operandIn(e.old); v.Exists() {
			return v, nil
		}
		return table.Value{}, errMissingOperand
	case IfNotExists:
		if v := n.Args[0].Path.In(e.old); v.Exists() {
			return v, nil
		}
		return e.evaluate(n.Args[1])
	}

	a, err := e.evaluate(n.Args[0])
	if err != nil {
		return a, err
	}

	b, err := e.evaluate(n.Args[1])
	switch want := operandTypes[n.Op][0]; {
	case err != nil:
		return b, err
	case a.Type != want || b.Type != want:
		return b, errOperandType
	case n.Op != ListAppend:
		return table.Sum(a, b, n.Op == Minus)
	case !e.mayCopy(len(a.List) + len(b.List)):
		return b, errGrownTooLarge
	}
	return table.Value{Type: table.List, List: slices.Concat(a.List, b.List)}, nil
}
