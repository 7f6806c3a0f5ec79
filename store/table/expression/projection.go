package expression

import (
	"cmp"
	"slices"

	"starling/store/table"
)

// A Projection lists the paths that a read returns, as [NewProjection] sorts them. A nil Projection
// returns the whole item.
type Projection []Path

// NewProjection returns the projection on paths, which must not overlap.
func NewProjection(paths []Path) (Projection, error) {
	sorted := slices.SortedFunc(slices.Values(paths), comparePaths)

	// Paths that overlap or conflict have such a pair among their neighbors.
	for i := 1; i < len(sorted); i++ {
		a, b, shared := sorted[i-1], sorted[i], 0
		for shared < len(a) && a[shared] == b[shared] {
			shared++
		}

		fault := "overlap"
		if shared < len(a) {
			if fault = "conflict"; a[shared].IsIndex == b[shared].IsIndex {
				continue
			}
		}
		return nil, table.Invalidf("Two document paths %s with each other; must remove or rewrite one of these paths; "+
			"path one: %v, path two: %v", fault, a, b)
	}
	return sorted, nil
}

// comparePaths sorts the steps into a map before those into a list.
func comparePaths(a, b Path) int {
	return slices.CompareFunc(a, b, func(s, t Step) int {
		position := func(s Step) int {
			if s.IsIndex {
				return s.Index
			}
			return -1
		}
		return cmp.Or(cmp.Compare(position(s), position(t)), cmp.Compare(s.Name, t.Name))
	})
}

// Of returns the parts of item that p selects. The selected elements of a list move together.
func (p Projection) Of(item table.Item) table.Item {
	if p == nil {
		return item
	}
	return p.below(table.Value{Type: table.Map, Map: item}, 0).Map
}

// below projects v, to which the first depth steps of all paths lead. The result is zero if v has
// none of the paths.
func (p Projection) below(v table.Value, depth int) (selected table.Value) {
	if len(p) == 1 && len(p[0]) == depth {
		return v
	}

	for len(p) > 0 {
		step, n := p[0][depth], 1
		for n < len(p) && p[n][depth] == step {
			n++
		}

		switch child := p[:n].below(step.in(v), depth+1); {
		case !child.Exists():
		case step.IsIndex:
			selected.Type, selected.List = table.List, append(selected.List, child)
		case selected.Map == nil:
			selected.Type, selected.Map = table.Map, table.Item{step.Name: child}
		default:
			selected.Map[step.Name] = child
		}
		p = p[n:]
	}
	return selected
}
