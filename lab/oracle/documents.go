package oracle

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// This file is the reference implementation of an index query, for the documents that the clients
// write. queries.go has the rules.

// A Document is a value in the bucket with indexes. All its numbers are positive, and a zero stands
// for a missing field.
type Document struct {
	// ID is the ID of the call that has written the document.
	ID     int     `json:"id"`
	Group  int     `json:"group,omitzero"`
	Rank   int     `json:"rank"`
	Color  int     `json:"color"`
	Tags   []int   `json:"tags"`
	Labels []Label `json:"labels"`
}

// A Label stands for a term from 1 to 9. A list of them is a list of objects whose strings differ
// only after a long beginning.
type Label struct {
	Name string `json:"name"`
}

// NewLabel returns the label of a term.
func NewLabel(term int) Label { return Label{strings.Repeat("x", 300) + strconv.Itoa(term)} }

// String returns the term of l.
func (l Label) String() string { return strings.TrimLeft(l.Name, "x") }

// A Field is the JSON Pointer of a field of a [Document].
type Field string

// The fields of a document.
const (
	ID     Field = "/id"
	Group  Field = "/group"
	Rank   Field = "/rank"
	Color  Field = "/color"
	Tags   Field = "/tags"
	Labels Field = "/labels/name"
)

// terms returns the value of a field, or the members of an array.
func (d Document) terms(f Field) (terms []int) {
	switch {
	case f == Tags:
		return d.Tags
	case f == Labels:
		for _, l := range d.Labels {
			term, _ := strconv.Atoi(l.String())
			terms = append(terms, term)
		}
		return terms
	case f == Group && d.Group == 0:
		return nil
	}
	return []int{map[Field]int{ID: d.ID, Group: d.Group, Rank: d.Rank, Color: d.Color}[f]}
}

// A Row is a key with the values that a query or a scan has returned for it.
type Row struct {
	Key    string
	Values []Document
}

// A Condition compares a field with a number. Operator is one of =, !=, <, <=, > and >=, or
// prefix for [Labels]. With the operator exists, Value is 1 for true and 0 for false.
type Condition struct {
	Field    Field
	Operator string
	Value    int
}

func (c Condition) accepts(term int) bool {
	switch c.Operator {
	case "!=":
		return term != c.Value
	case "prefix":
		return term == c.Value
	case "exists":
		return min(term, 1) == c.Value
	}
	return term != 0 && strings.Contains(c.Operator, []string{"<", "=", ">"}[1+cmp.Compare(term, c.Value)])
}

// An Index is the definition of a secondary index on two fields.
type Index struct {
	Name   string
	Fields [2]Field
}

// A Query selects documents by an index.
type Query struct {
	Index Index
	// Equal holds the allowed values of each leading field.
	Equal [][]int
	// Bounds holds the conditions on the first field that Equal leaves open. Where is the filter,
	// whose fields must not be arrays.
	Bounds, Where []Condition
	Reverse       bool
	Limit         int
	AllowsPartial bool
}

// String formats the query for a report.
func (q Query) String() string {
	return fmt.Sprintf("%s{equal %v, bounds %v, where %v, reverse %t, limit %d, partial %t}",
		q.Index.Name, q.Equal, q.Bounds, q.Where, q.Reverse, q.Limit, q.AllowsPartial)
}

// A position is a place in the order of a query. The terms that the query fixes are zero.
type position struct {
	terms [2]int
	key   string
}

// compare returns a negative number if q returns a before b.
func (q Query) compare(a, b position) int {
	if q.Reverse {
		a, b = b, a
	}
	return cmp.Or(slices.Compare(a.terms[:], b.terms[:]), cmp.Compare(a.key, b.key))
}

// positions returns the distinct positions at which the values of a row match q, in q's order.
func (q Query) positions(row Row) (list []position) {
	for _, d := range row.Values {
		if slices.ContainsFunc(q.Where, func(c Condition) bool { return !c.accepts(cmp.Or(d.terms(c.Field)...)) }) {
			continue
		}

		// Only the first field is required. A missing second field sorts before all numbers.
		seconds := d.terms(q.Index.Fields[1])
		if len(seconds) == 0 {
			seconds = []int{0}
		}

		for _, first := range d.terms(q.Index.Fields[0]) {
			for _, second := range seconds {
				if p := (position{[2]int{first, second}, row.Key}); q.selects(p.terms) {
					clear(p.terms[:len(q.Equal)])
					list = append(list, p)
				}
			}
		}
	}

	slices.SortFunc(list, q.compare)
	return slices.Compact(list)
}

func (q Query) selects(terms [2]int) bool {
	for i, values := range q.Equal {
		if !slices.Contains(values, terms[i]) {
			return false
		}
	}
	return !slices.ContainsFunc(q.Bounds, func(c Condition) bool { return !c.accepts(terms[len(q.Equal)]) })
}

// firstPosition returns the position at which q returns a row, or false if the row does not match.
func (q Query) firstPosition(row Row) (_ position, ok bool) {
	if list := q.positions(row); len(list) > 0 {
		return list[0], true
	}
	return position{}, false
}

// Select returns the rows that match q, in q's order.
func (q Query) Select(rows []Row) []Row {
	rows = slices.DeleteFunc(slices.Clone(rows), func(row Row) bool { return len(q.positions(row)) == 0 })
	slices.SortFunc(rows, func(a, b Row) int { return q.compare(q.positions(a)[0], q.positions(b)[0]) })
	return rows
}
