package dynamodb

import (
	"encoding/base64"
	"encoding/json/v2"
	"slices"
	"strconv"
	"strings"

	"starling/store/table"
	"starling/store/table/expression"
	"starling/store/table/partiql"
)

// This file turns a SELECT into queries of the partition keys that it names, or else into a scan.
// Its whole condition is their filter, so a plan can only be slow, and never wrong.

// valuesOf returns the values to which a condition limits an attribute, or nil if it does not.
func valuesOf(n *expression.Node, name string) (values []table.Value) {
	if n == nil {
		return nil
	}
	if c, err := n.AsKeyComparison(); err == nil && c.Name == name && c.Op == expression.Equal {
		return c.Values
	}

	switch n.Op {
	case expression.And:
		for _, arg := range n.Args {
			if values = valuesOf(arg, name); values != nil {
				break
			}
		}
	case expression.In, expression.Or:
		alternatives := n.Args
		if n.Op == expression.In {
			alternatives = nil
			for _, arg := range n.Args[1:] {
				alternatives = append(alternatives, expression.Apply(expression.Equal, n.Args[0], arg))
			}
		}

		for _, alternative := range alternatives {
			own := valuesOf(alternative, name)
			if values = append(values, own...); own == nil {
				return nil
			}
		}
	}
	return values
}

// planKeys returns the key conditions that cover a condition, in ascending order. It returns one
// empty condition if that takes a scan.
func planKeys(where *expression.Node, key table.Key) (plans []expression.KeyCondition, _ error) {
	values := valuesOf(where, key.Attributes[0].Name)
	if slices.ContainsFunc(values, func(v table.Value) bool { return v.Type != key.Attributes[0].Type }) {
		return nil, table.Invalidf("Key attribute's data type should match its data type in table's schema: Key %s",
			key.Attributes[0].Name)
	}

	slices.SortFunc(values, func(a, b table.Value) int {
		order, _ := a.Compare(b)
		return order
	})

	for _, v := range slices.CompactFunc(values, table.Value.Equal) {
		var k expression.KeyCondition
		first := expression.KeyComparison{Op: expression.Equal, Values: []table.Value{v}}
		if err := k.Narrow(key.Attributes[0], first); err != nil {
			return nil, err
		}
		if narrowFurther(&k, where, key); len(k.Equal) < key.NumPartition {
			return []expression.KeyCondition{{}}, nil
		}
		plans = append(plans, k)
	}

	if plans == nil {
		plans = []expression.KeyCondition{{}}
	}
	return plans, nil
}

// narrowFurther adds to k a comparison for each further attribute of the key, as far as it can.
func narrowFurther(k *expression.KeyCondition, where *expression.Node, key table.Key) {
	for i := 1; i < len(key.Attributes) && len(k.Equal) == i && k.Op == ""; i++ {
		for _, n := range where.Conjuncts() {
			if c, err := n.AsKeyComparison(); err == nil && c.Name == key.Attributes[i].Name &&
				k.Narrow(key.Attributes[i], c) == nil {
				break
			}
		}
	}
}

// applyOrder sets the direction of r, and sorts the plans.
func applyOrder(orders []partiql.Order, r *read, plans []expression.KeyCondition) error {
	for _, o := range orders {
		switch key := r.key(); {
		case len(plans[0].Equal) == 0:
			return table.Invalidf("Must have at least one non-optional hash key condition in WHERE clause when " +
				"using ORDER BY clause.")
		case !key.Has(o.Name):
			return table.Invalidf("Variable reference %s in ORDER BY clause must be part of the primary key", o.Name)
		case o.Name != key.Attributes[0].Name && len(plans) > 1 && orders[0].Name != key.Attributes[0].Name:
			return table.Invalidf("Must have hash key in ORDER BY clause when more than one hash key condition " +
				"specified in WHERE clause.")
		case o.Name != key.Attributes[0].Name:
			r.isReverse = o.IsDescending
		case o.IsDescending:
			slices.Reverse(plans)
		}
	}
	return nil
}

// columnsOf returns the projection of a SELECT, in which a nested value is named by the end of its
// path. It returns nil for all attributes.
func columnsOf(s *partiql.Statement) func(table.Item) table.Item {
	if s.Columns == nil {
		return nil
	}

	return func(item table.Item) table.Item {
		selected := table.Item{}
		for _, path := range s.Columns {
			name := ""
			for _, step := range path {
				if step.IsIndex {
					name += "[" + strconv.Itoa(step.Index) + "]"
				} else {
					name = step.Name
				}
			}

			if v := path.In(item); v.Exists() {
				selected[name] = v
			}
		}
		return selected
	}
}

// A nextToken is the place at which a SELECT continues.
type nextToken struct {
	Index string `json:",omitempty"`
	Plan  int
	After table.Item `json:",omitzero"`
}

func (t nextToken) encode() string {
	text, _ := json.Marshal(t) // An item always has an encoding.
	return base64.StdEncoding.EncodeToString(text)
}

func parseNextToken(text, index string, numPlans int) (t nextToken, _ error) {
	if text == "" {
		return nextToken{Index: index}, nil
	}

	decoded := base64.NewDecoder(base64.StdEncoding, strings.NewReader(text))
	if json.UnmarshalRead(decoded, &t) != nil || t.Index != index || t.Plan < 0 || t.Plan >= numPlans {
		return t, table.Invalidf("Invalid NextToken: It does not belong to this statement")
	}
	return t, nil
}

func (c *call) runSelect(r *executeRequest, s *partiql.Statement) (response statementResponse, _ error) {
	rd, err := c.newRead(s.Table, s.Index, r.ConsistentRead)
	if err != nil {
		return response, err
	}

	plans, err := planKeys(s.Where, rd.key())
	if err == nil {
		err = applyOrder(s.OrderBy, rd, plans)
	}
	if err == nil {
		err = rd.checkProjected(s.Columns)
	}
	if err == nil && len(plans[0].Equal) > 0 && s.Where.Op != expression.Or { // DynamoDB scans for an OR.
		err = rd.checkFilterProjected(s.Where)
	}
	if err != nil {
		return response, err
	}

	at, err := parseNextToken(r.NextToken, s.Index, len(plans))
	p := &page{filter: s.Where, project: columnsOf(s)}
	if r.Limit != nil {
		p.limit = *r.Limit
	}

	for ; err == nil && at.Plan < len(plans); at = (nextToken{Index: s.Index, Plan: at.Plan + 1}) {
		rd.keys, rd.after = plans[at.Plan], at.After
		if err = c.fill(p, rd); p.last != nil {
			at.After = p.lastKey(rd)
			response.NextToken, response.LastEvaluatedKey = at.encode(), at.After
			break
		}
	}

	response.Items = p.items
	return response, err
}
