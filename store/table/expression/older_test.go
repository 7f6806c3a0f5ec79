package expression_test

import (
	"encoding/json/v2"
	"fmt"
	"maps"
	"strings"
	"testing"

	"starling/store/table"
	"starling/store/table/expression"
)

func TestComparisonOperatorsAgreeWithExpressions(t *testing.T) {
	values, item := newScope(t).Values, exampleItem(t)

	// :v takes each value that the operator accepts.
	for operator, equivalent := range map[string]string{
		"EQ": "x = :v", "NE": "x <> :v", "LT": "x < :v", "LE": "x <= :v", "GT": "x > :v", "GE": "x >= :v",
		"BETWEEN": "x BETWEEN :v AND :w", "IN": "x IN (:v, :w)", "BEGINS_WITH": "begins_with(x, :v)",
		"NULL": "attribute_not_exists(x)", "NOT_NULL": "attribute_exists(x)",
		"CONTAINS": "contains(x, :v)", "NOT_CONTAINS": "attribute_exists(x) AND NOT contains(x, :v)",
	} {
		results := map[bool]bool{}
		for _, v := range values {
			list := []table.Value{v, values[":10"]}[:strings.Count(equivalent, ":")]
			older, err := expression.CompileComparisons(
				map[string]expression.Comparison{"x": {ComparisonOperator: operator, AttributeValueList: list}}, "")
			if err != nil {
				continue
			}

			scope := expression.Scope{Values: table.Item{":v": v, ":w": values[":10"]}}
			n, err := scope.Condition("Filter", &equivalent)
			checkError(t, equivalent, err, "")
			older = transmit(t, &expression.Change{Condition: older}).Condition

			for _, x := range []table.Item{nil, {"x": item["n"]}, {"x": item["s"]}, {"x": item["l"]}, {"x": v}} {
				if results[n.Holds(x)] = true; older.Holds(x) != n.Holds(x) {
					t.Errorf("%s with %v differs from %s for %s", operator, list, equivalent, x.JSON())
				}
			}
		}

		if len(results) != 2 {
			t.Errorf("%s has had only the results %v", operator, results)
		}
	}
}

// olderParameters has the parameters that the functions in older.go compile.
type olderParameters struct {
	Expected            map[string]expression.Comparison
	ConditionalOperator string
	AttributeUpdates    map[string]expression.AttributeUpdate
	AttributesToGet     []string
}

func (p olderParameters) compile() (c *expression.Change, projection expression.Projection, err error) {
	c = &expression.Change{Kind: expression.UpdateItem}
	if c.Condition, err = expression.CompileComparisons(p.Expected, p.ConditionalOperator); err == nil {
		c.Update, err = expression.CompileUpdates(p.AttributeUpdates)
	}
	if err == nil {
		projection, err = expression.CompileAttributes(p.AttributesToGet)
	}
	return c, projection, err
}

func olderParametersOf(t *testing.T, members string) (p olderParameters) {
	t.Helper()
	if err := json.Unmarshal([]byte("{"+members+"}"), &p); err != nil {
		t.Fatalf("parsing %s failed: %v", members, err)
	}
	return p
}

var olderConditions = map[string]bool{
	`"Expected":{"n":{"Value":{"N":"10"}},"x":{"Exists":false}}`:                            true,
	`"Expected":{"a.b":{"Exists":true,"Value":{"N":"1"}}}`:                                  true,
	`"Expected":{"n":{"ComparisonOperator":"GT","Value":{"N":"9"}}}`:                        true,
	`"Expected":{"n":{"Value":{"N":"10"}},"s":{"Exists":false}}`:                            false,
	`"Expected":{"n":{"Value":{"N":"10"}},"s":{"Exists":false}},"ConditionalOperator":"OR"`: true,
	`"Expected":{"n":{"Value":{"N":"1"}},"s":{"Exists":false}},"ConditionalOperator":"OR"`:  false,
	`"Expected":{}`: true,
}

func TestExpected(t *testing.T) {
	for members, want := range olderConditions {
		c, _, err := olderParametersOf(t, members).compile()
		if err != nil || c.Condition.Holds(exampleItem(t)) != want {
			t.Errorf("%s is not %t, or has the error %v", members, want, err)
		}
	}
}

var olderUpdates = map[string]string{
	`"a.b":{"Value":{"N":"2"}},"s":{"Action":"PUT","Value":{"S":"a"}}`: "SET #dot = :2, s = :a",
	`"n":{"Action":"ADD","Value":{"N":"1"}}`:                           "ADD n :1",
	`"ss":{"Action":"ADD","Value":{"SS":["b","c"]}}`:                   "ADD ss :bc",
	`"l":{"Action":"ADD","Value":{"L":[{"N":"9"}]}}`:                   "SET l = list_append(l, :list)",
	`"x":{"Action":"ADD","Value":{"L":[{"N":"9"}]}}`:                   "SET x = :list",
	`"ss":{"Action":"DELETE","Value":{"SS":["b","c"]}}`:                "DELETE ss :bc",
	`"n":{"Action":"DELETE"}`:                                          "REMOVE n",
}

func TestAttributeUpdatesAgreeWithExpressions(t *testing.T) {
	for members, equivalent := range olderUpdates {
		c, _, err := olderParametersOf(t, `"AttributeUpdates":{`+members+`}`).compile()
		checkError(t, members, err, "")

		got, err := transmit(t, c).Update.Apply(exampleItem(t))
		if want, _ := updateOf(t, equivalent).Apply(exampleItem(t)); err != nil || !got.Equal(want) {
			t.Errorf("%s leaves %s with the error %v, want %s", members, got.JSON(), err, want.JSON())
		}
	}
}

func TestAttributesToGetAreNamesAndNotPaths(t *testing.T) {
	p, err := expression.CompileAttributes([]string{"n", "a.b", "m.k"})
	if got := p.Of(exampleItem(t)); err != nil || !got.Equal(itemOf(t, `'n': 10, 'a.b': 1`)) {
		t.Errorf("the names select %s with the error %v", got.JSON(), err)
	}
}

func comparing(operator, values string) string {
	return fmt.Sprintf(`"Expected":{"n":{"ComparisonOperator":%q,"AttributeValueList":[%s]}}`, operator, values)
}

var invalidOlderParameters = map[string]string{
	`"ConditionalOperator":"OR"`:                                   "ConditionalOperator can only be used",
	`"Expected":{"n":{}}`:                                          "Value must be provided",
	`"Expected":{"":{"Exists":false}}`:                             "Empty attribute name",
	`"Expected":{"n":{"Exists":false,"Value":{"N":"1"}}}`:          "Value cannot be used when Exists is false",
	`"Expected":{"n":{"Exists":true,"ComparisonOperator":"NULL"}}`: "cannot be used together",
	`"Expected":{"n":{"Value":{"N":"1"},"AttributeValueList":[]}}`: "cannot be used together",
	`"Expected":{"n":{"AttributeValueList":[]}}`:                   "only be used with a ComparisonOperator",
	comparing("LIKE", ``):                                          "must be one of",
	comparing("EQ", ``):                                            "Invalid number of argument(s)",
	comparing("NULL", `{"N":"1"}`):                                 "Invalid number of argument(s)",
	comparing("EQ", `null`):                                        "is not valid for",
	comparing("LT", `{"BOOL":true}`):                               "is not valid for BOOL",
	comparing("CONTAINS", `{"SS":["a"]}`):                          "is not valid for SS",
	comparing("NOT_CONTAINS", `{"L":[]}`):                          "is not valid for L",
	comparing("BEGINS_WITH", `{"N":"1"}`):                          "operand type: N",
	comparing("BETWEEN", `{"N":"2"},{"N":"1"}`):                    "upper bound",
	comparing("IN", `{"N":"1"},{"S":"1"}`):                         "must be of same type",
	`"AttributeUpdates":{"n":{}}`:                                  "Only DELETE action is allowed",
	`"AttributeUpdates":{"":{"Action":"DELETE"}}`:                  "Empty attribute name",
	`"AttributeUpdates":{"n":{"Action":"SET"}}`:                    "must be one of",
	`"AttributeUpdates":{"n":{"Action":"ADD","Value":{"S":""}}}`:   "operand type: S",
	`"AttributesToGet":[]`:                                         "at least one name",
	`"AttributesToGet":["n","n"]`:                                  "no duplicate",
	`"AttributesToGet":[""]`:                                       "Empty attribute name",
}

func TestInvalidOlderParametersAreRejected(t *testing.T) {
	cases := maps.Clone(invalidOlderParameters)
	cases[comparing("IN", strings.Repeat(`{"N":"1"},`, 4096)+`{"N":"1"}`)] = "the limit is 4096"
	cases[`"AttributesToGet":[`+strings.Repeat(`"n",`, 4096)+`"n"]`] = "the limit is 4096"

	for members, want := range cases {
		_, _, err := olderParametersOf(t, members).compile()
		checkError(t, members, err, want)
	}
}

func FuzzOlderParameters(f *testing.F) {
	for members := range olderConditions {
		f.Add(members)
	}
	for members := range olderUpdates {
		f.Add(`"AttributeUpdates":{` + members + `}`)
	}
	for members := range invalidOlderParameters {
		f.Add(members)
	}
	item := exampleItem(f)

	f.Fuzz(func(t *testing.T, members string) {
		var p olderParameters
		if json.Unmarshal([]byte("{"+members+"}"), &p, table.JSONOptions) != nil {
			return
		}

		c, projection, err := p.compile()
		if err != nil {
			checkError(t, members, err, " ")
			return
		}
		if _, _, err := transmit(t, c).Apply(projection.Of(item).JSON()); err != nil {
			t.Errorf("applying %s failed: %v", members, err)
		}
	})
}
