package partiql

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"starling/store/table"
	"starling/store/table/expression"
)

func itemOf(t testing.TB, text string) table.Item {
	t.Helper()
	item, err := table.ParseItem([]byte(text))
	if err != nil {
		t.Fatalf("parsing %s failed: %v", text, err)
	}
	return item
}

func mustParse(t *testing.T, text string, parameters ...table.Value) *Statement {
	t.Helper()
	s, err := Parse(text, parameters)
	if err != nil {
		t.Fatalf("parsing %s failed: %v", text, err)
	}
	return s
}

// newScope writes its strings with JSON escapes. The decoder sets a private flag on any other
// string, so reflect.DeepEqual would find it different from the same literal in a statement.
func newScope(t *testing.T) *expression.Scope {
	return &expression.Scope{Names: map[string]string{"#odd": `a."b`}, Values: itemOf(t, `{":1":{"N":"1"},
		":2":{"N":"2"},":a":{"S":"\u0061"},":N":{"S":"\u004e"},":null":{"NULL":true},
		":set":{"SS":["a"]},":list":{"L":[]}}`)}
}

var statements = map[string]Statement{
	`select * from t;`: {Verb: Select, Table: "t"},
	"SELECT a, m.k[0] -- why\nFROM /* where */ \"t.1\".\"by-a\" ORDER BY a DESC, b ASC, c --": {
		Verb: Select, Table: "t.1", Index: "by-a",
		Columns: []expression.Path{{{Name: "a"}}, {{Name: "m"}, {Name: "k"}, {IsIndex: true}}},
		OrderBy: []Order{{"a", true}, {"b", false}, {"c", false}},
	},
	`EXISTS(SELECT * FROM t WHERE a = b)`:                 {Verb: Exists, Table: "t"},
	`DELETE FROM t WHERE a = b`:                           {Verb: Delete, Table: "t"},
	`DELETE FROM t WHERE a = b RETURNING ALL OLD *`:       {Verb: Delete, Table: "t", Returns: "ALL_OLD"},
	`UPDATE t REMOVE a WHERE a = b returning all new *`:   {Verb: Update, Table: "t", Returns: "ALL_NEW"},
	`UPDATE t SET a=1 WHERE a=b RETURNING MODIFIED OLD *`: {Verb: Update, Table: "t", Returns: "UPDATED_OLD"},
	`UPDATE t SET a=1 WHERE a=b RETURNING MODIFIED NEW *`: {Verb: Update, Table: "t", Returns: "UPDATED_NEW"},
}

func TestStatements(t *testing.T) {
	for text, want := range statements {
		got := mustParse(t, text)
		if (got.Where != nil) != strings.Contains(text, "WHERE") {
			t.Errorf("%s has the condition %v", text, got.Where)
		}
		if got.Where, got.Update = nil, nil; !reflect.DeepEqual(*got, want) {
			t.Errorf("%s is parsed as %+v, want %+v", text, *got, want)
		}
	}
}

var literals = map[string]string{
	`''`:                 `{"S":""}`,
	`'it''s "?" -- é'`:   `{"S":"it's \"?\" -- é"}`,
	`-1.50e1`:            `{"N":"-15"}`,
	`+.5`:                `{"N":"0.5"}`,
	`TRUE`:               `{"BOOL":true}`,
	`false`:              `{"BOOL":false}`,
	`Null`:               `{"NULL":true}`,
	`<<'b', 'a'>>`:       `{"SS":["a","b"]}`,
	`<<2, 1.0>>`:         `{"NS":["1","2"]}`,
	`[[], {}, 1]`:        `{"L":[{"L":[]},{"M":{}},{"N":"1"}]}`,
	`{'k': {'j': null}}`: `{"M":{"k":{"M":{"j":{"NULL":true}}}}}`,
	`[?, <<?>>]`:         `{"L":[{"B":"AA=="},{"BS":["AQ=="]}]}`,
}

// parametersFor returns a different binary value for each question mark outside a string.
func parametersFor(text string) (parameters []table.Value) {
	for s := (scanner{token: " ", rest: text}); s.token != ""; {
		if s.next() == "?" {
			parameters = append(parameters, table.Value{Type: table.Binary, Text: string(rune(len(parameters)))})
		}
	}
	return parameters
}

func TestLiterals(t *testing.T) {
	for text, want := range literals {
		got := mustParse(t, "INSERT INTO t VALUE {'a': "+text+"}", parametersFor(text)...).Item
		if !got.Equal(itemOf(t, `{"a":`+want+`}`)) {
			t.Errorf("%s is parsed as %s, want %s", text, got.JSON(), want)
		}
	}
}

// equivalentConditions has the conditions of statements, with their expressions.
var equivalentConditions = map[string]string{
	`a = 1`: "a = :1", `a <> 1`: "a <> :1", `a != 1`: "a <> :1", `a<1`: "a < :1", `a <= 1`: "a <= :1",
	`1 > a`: ":1 > a", `a >= b`: "a >= b",
	`"a.""b".k[1]['j'] = 'a'`:           "#odd.k[1].j = :a",
	`a BETWEEN 1 AND 2`:                 "a BETWEEN :1 AND :2",
	`a NOT BETWEEN 1 AND 2`:             "NOT a BETWEEN :1 AND :2",
	`a IN [1, 'a']`:                     "a IN (:1, :a)",
	`a not in (1)`:                      "NOT a IN (:1)",
	`a IS MISSING`:                      "attribute_not_exists(a)",
	`a IS NOT MISSING`:                  "NOT attribute_not_exists(a)",
	`a IS NULL`:                         "a = :null",
	`BEGINS_WITH("a", 'a')`:             "begins_with(a, :a)",
	`contains(a, 1)`:                    "contains(a, :1)",
	`attribute_type(a, 'N')`:            "attribute_type(a, :N)",
	`attribute_exists(a)`:               "attribute_exists(a)",
	`SIZE(a) > 1`:                       "size(a) > :1",
	`a = 1 OR NOT b = 1 AND c = 2`:      "a = :1 OR ((NOT b = :1) AND c = :2)",
	`((a = 1 OR b = 1)) AND NOT(c = 2)`: "(a = :1 OR b = :1) AND NOT c = :2",
}

func TestConditionsHaveTheTreesOfTheirExpressions(t *testing.T) {
	for text, equivalent := range equivalentConditions {
		want, err := newScope(t).Condition("Filter", &equivalent)
		if got := mustParse(t, "SELECT * FROM t WHERE "+text).Where; err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s differs from %s, or the latter has the error %v", text, equivalent, err)
		}
	}
}

// equivalentUpdates has the actions of statements, with their expressions.
var equivalentUpdates = map[string]string{
	`SET b = 1, a = b SET m.k = null`:     "SET b = :1, a = b, m.k = :null",
	`REMOVE l[1], a SET b = 'a' REMOVE c`: "SET b = :a REMOVE l[1], a, c",
	`SET a = a + 1 - 2`:                   "SET a = (a + :1) - :2",
	`SET a = if_not_exists(a, 1)-1`:       "SET a = if_not_exists(a, :1) - :1",
	`SET l = LIST_APPEND(l, [])`:          "SET l = list_append(l, :list)",
	`SET s = set_add(s, <<'a'>>)`:         "ADD s :set",
	`SET m.s = set_delete(m.s, <<'a'>>)`:  "DELETE m.s :set",
}

func TestUpdatesHaveTheActionsOfTheirExpressions(t *testing.T) {
	for text, equivalent := range equivalentUpdates {
		want, err := newScope(t).Update(&equivalent)
		if got := mustParse(t, "UPDATE t "+text+" WHERE p = 1").Update; err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s differs from %s, or the latter has the error %v", text, equivalent, err)
		}
	}
}

const where, insert = "SELECT * FROM t WHERE ", "INSERT INTO t VALUE "

func setting(value string) string { return "UPDATE t SET a = " + value + " WHERE p = 1" }

// invalidStatements has statements with a part of their error messages.
var invalidStatements = map[string]string{
	``:                     "must have 1 to 8192",
	`DROP TABLE t`:         "Statement wasn't well formed, can't be processed: Expected SELECT",
	`SELECT * FROM`:        "Expected a name, but found the end",
	`SELECT * FROM ""`:     "Expected a name",
	`SELECT * FROM t; x`:   "Expected the end, but found x",
	`SELECT * FROM t /* x`: "Expected the end",
	`DELETE FROM t`:        "mandatory equality",
	`UPDATE t WHERE a = 1`: "Expected SET or REMOVE",
	`DELETE FROM t WHERE a = 1 RETURNING ALL NEW *`: "Invalid returning clause",
	where + `a`:                  "Expected a comparison",
	where + `a IS NOT 1`:         "Expected a comparison",
	where + `a = 'open`:          "Expected a value",
	where + `a = ?`:              "Number of parameters",
	where + `a < true`:           "operand type: BOOL",
	where + `a[-1] = 1`:          "A subscript must be",
	where + `a[''] = 1`:          "Empty attribute name",
	where + `upper(a) = 1`:       "Unsupported function",
	where + `contains()`:         "number of operands: 0",
	where + `size(size(a)) = 1`:  "operand type: N",
	insert + `[]`:                "must be a map",
	insert + `{a: 1}`:            "Expected a value",
	insert + `{1: 1}`:            "distinct strings",
	insert + `{'a': 1, 'a': 2}`:  "distinct strings",
	setting(`1e126`):             "Number overflow",
	setting(`<<>>`):              "may not be empty",
	setting(`<<1, 1.0>>`):        "duplicates",
	setting(`<<1, 'a'>>`):        "members of a set",
	setting(`<<true>>`):          "members of a set",
	setting(`1, a.b = 1`):        "overlap",
	setting(`set_add(b, <<1>>)`): "takes the attribute that it sets",
	setting(`set_add(a, 1)`):     "takes the attribute that it sets",
}

// checkError checks that err is an InvalidError that contains want, or is nil if want is empty.
func checkError(t *testing.T, input string, err error, want string) {
	t.Helper()
	invalid, isInvalid := errors.AsType[*table.InvalidError](err)
	if want == "" && err != nil || want != "" && (!isInvalid || !strings.Contains(invalid.Message, want)) {
		t.Errorf("%.200s: the error is %.300v, want %q", input, err, want)
	}
}

func TestInvalidStatementsAreRejected(t *testing.T) {
	for text, want := range invalidStatements {
		_, err := Parse(text, nil)
		checkError(t, text, err, want)
	}

	for _, parameters := range [][]table.Value{{null, null}, {{}}} {
		_, err := Parse(where+"a = ?", parameters)
		checkError(t, fmt.Sprint(parameters), err, "Number of parameters")
	}
}

// checkTransmission checks that the owner of an item can decode and apply the change of s.
func checkTransmission(t *testing.T, s *Statement) {
	t.Helper()
	encoded := (&expression.Change{Kind: expression.UpdateItem, Condition: s.Where, Update: s.Update}).Encode()
	c, err := expression.DecodeChange(encoded)
	if err == nil {
		_, _, err = c.Apply([]byte(`{"p":{"N":"1"},"a":{"N":"1"},"l":{"L":[{"S":"a"}]},"s":{"SS":["a"]}}`))
	}
	if err != nil {
		t.Errorf("the owner cannot evaluate %.300s: %.300v", encoded, err)
	}
}

func TestLimitsOfAStatement(t *testing.T) {
	repeat := strings.Repeat
	lists := func(depth int) string { return repeat("[", depth) + repeat("]", depth) }

	for _, c := range []struct{ text, want string }{
		{"SELECT * FROM t" + repeat(" ", 8192-15), ""},
		{"SELECT * FROM t" + repeat(" ", 8193-15), "has 8193 bytes"},
		{where + repeat("(", 8000), "nested more than 100 levels"},
		{where + repeat("NOT ", 2000), "nested more than 100 levels"},
		{where + repeat("size(", 1600), "nested more than 100 levels"},
		{insert + repeat("{'a':", 1600), "nested more than 100 levels"},
		{where + "a" + repeat(".a", 31) + " = 1", ""},
		{where + "a" + repeat(".a", 32) + " = 1", "more than 32 levels"},
		{setting("a" + repeat("+1", 99)), ""},
		{setting("a" + repeat("+1", 100)), "at most 100 terms"},
		{setting(repeat("if_not_exists(b,", 37) + "a" + repeat(repeat("+1", 99)+")", 37)), ""},
		{setting(lists(31)), ""},
		{setting(lists(32)), "Nesting Levels"},
		{where + "a = " + lists(32), "Nesting Levels"},
	} {
		s, err := Parse(c.text, nil)
		if checkError(t, c.text, err, c.want); err == nil {
			checkTransmission(t, s)
		}
	}
}

func FuzzParse(f *testing.F) {
	for text := range statements {
		f.Add(text)
	}
	for text := range invalidStatements {
		f.Add(text)
	}
	for text := range literals {
		f.Add(setting(text))
	}
	for text := range equivalentConditions {
		f.Add(where + text)
	}
	for text := range equivalentUpdates {
		f.Add("UPDATE t " + text + " WHERE p = 1")
	}

	f.Fuzz(func(t *testing.T, text string) {
		s, err := Parse(text, parametersFor(text[:min(len(text), MaxStatementBytes)]))
		switch {
		case err != nil:
			checkError(t, text, err, " ")
		case utf8.ValidString(text): // The JSON of a request has only such strings.
			checkTransmission(t, s)
			if s.Item.CheckLimits() == nil && !itemOf(t, string(s.Item.JSON())).Equal(s.Item) {
				t.Errorf("the item of %s changes in a round trip", text)
			}
		}
	})
}
