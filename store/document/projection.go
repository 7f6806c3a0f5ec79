package document

import "starling/store/datatype/jsontree"

// MaxChosenFields is the maximum number of fields in a [Projection].
const MaxChosenFields = 32

// A Projection lists the fields to return from each document.
type Projection []Pointer

// ParseProjection parses 1 to [MaxChosenFields] pointers. Its error is for users.
func ParseProjection(pointers []string) (Projection, error) {
	return ParsePointers(pointers, MaxChosenFields)
}

// Apply returns a JSON object that has only the chosen fields of value, in their original order
// and nesting. An array that a pointer leads through keeps only the chosen elements. The result is
// {} if value has none of the fields, or is not a document.
func (p Projection) Apply(value []byte) []byte {
	paths := make([][]string, len(p))
	for i := range p {
		paths[i] = p[i].names
	}

	if doc, ok := Parse(value); ok {
		if chosen := project(doc, paths); chosen != nil {
			return chosen
		}
	}
	return []byte("{}")
}

// project returns the parts of text that the paths select, or nil if they select none.
func project(text []byte, paths [][]string) (out []byte) {
	// selected has the only member that each path selects, unless it selects all elements.
	selected := make([][]byte, len(paths))
	for i, path := range paths {
		if len(path) == 0 {
			return text
		}
		selected[i] = child(text, path[0])
	}

	visitMembers(text, func(name, value []byte) bool {
		var below [][]string
		for i, path := range paths {
			switch {
			case selected[i] != nil && &selected[i][0] == &value[0], name == nil && path[0] == "*":
				below = append(below, path[1:])
			case name == nil && value[0] == '{' && elementIndex(path[0]) < 0:
				below = append(below, path)
			}
		}

		if below == nil {
			return true
		}
		if value = project(value, below); value != nil {
			if out = append(out, ','); name != nil {
				out = append(jsontree.AppendString(out, string(unquote(name))), ':')
			}
			out = append(out, value...)
		}
		return true
	})

	if out == nil {
		return nil
	}

	out[0] = text[0] // This replaces the first comma.
	return append(out, text[0]+'}'-'{')
}
