package expression_test

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"starling/store/table"
	"starling/store/table/expression"
)

func updateOf(t testing.TB, text string) expression.Update {
	t.Helper()
	u, err := newScope(t).Update(&text)
	if err != nil {
		t.Fatalf("parsing %s failed: %v", text, err)
	}
	return u
}

var updates = []struct{ old, text, want string }{
	{`'a': 1`, "SET a = :a, b = :map, #dot = :null", `'a': 'a', 'b': {'k': 1}, 'a.b': null`},
	{`'a': 1, 'b': 2`, "set a = b, b = a", `'a': 2, 'b': 1`},
	{`'a': 0.1`, "SET b = a + :1, c = a - :1, d = (a - a)", `'a': 0.1, 'b': 1.1, 'c': -0.9, 'd': 0`},
	{`'a': 5`, "SET a = if_not_exists(a, gone) + if_not_exists(b, if_not_exists(c, :1))", `'a': 6`},
	{`'l': [1]`, "SET l = list_append(l, :list), k = list_append(:list, l)", `'l': [1, 9], 'k': [9, 1]`},
	{`'l': [1]`, "SET l = list_append(list_append(l, l), if_not_exists(k, :list))", `'l': [1, 1, 9]`},
	{``, "SET l = list_append(if_not_exists(l, :none), :none)", `'l': []`},
	{`'m': {'l': [{'k': 0}]}`, "SET m.l[0].k = :1, m.j = :2", `'m': {'l': [{'k': 1}], 'j': 2}`},
	{`'m': {'k': 0}`, "SET c = m, m.k = :1", `'m': {'k': 1}, 'c': {'k': 0}`},
	{`'l': [0]`, "SET l[10] = :3, l[1] = :1, l[9] = :2", `'l': [0, 1, 2, 3]`},
	{`'a': 1, 'm': {'k': 1}`, "REMOVE a, absent, m.k, m.absent", `'m': {}`},
	{`'l': [0, 1, 2, 3]`, "REMOVE l[2], l[0], l[7]", `'l': [1, 3]`},
	{`'l': [0, 1]`, "REMOVE l[0], l[2] SET l[1] = :a, l[5] = :9", `'l': ['a', 9]`},
	{`'l': [0, [1, 2], 3, [4, [5, 6]]]`, "REMOVE l[0], l[1][0], l[2], l[3][0], l[3][1][1]", `'l': [[2], [[5]]]`},
	{`'a': 1, 'm': {'k': 2}`, "ADD a :2, b :3, m.k :1", `'a': 3, 'b': 3, 'm': {'k': 3}`},
	{`'a': <<'a', 'b'>>`, "ADD a :bc, b :ns", `'a': <<'a', 'b', 'c'>>, 'b': <<2, 10>>`},
	{`'a': <<'a', 'b'>>, 'b': <<'b'>>`, "DELETE a :bc, b :bc, absent :bc", `'a': <<'a'>>`},
	{`'l': [<<'b'>>, 1]`, "DELETE l[0] :bc ADD l[1] :1", `'l': [2]`},
	{`'a': 1, 'b': 1`, "ADD b :1 REMOVE a SET c = a + b", `'b': 2, 'c': 2`},
}

func TestUpdates(t *testing.T) {
	for _, c := range updates {
		old := itemOf(t, c.old)
		got, err := updateOf(t, c.text).Apply(old)
		if err != nil || !got.Equal(itemOf(t, c.want)) {
			t.Errorf("%s changes {%s} to %s with the error %v, want {%s}", c.text, c.old, got.JSON(), err, c.want)
		}
		if !old.Equal(itemOf(t, c.old)) {
			t.Errorf("%s has modified the old item", c.text)
		}
	}
}

// invalidUpdates has updates of exampleItem with a part of their error messages.
var invalidUpdates = map[string]string{
	"":                             "Invalid UpdateExpression: The expression can not be empty;",
	"PUT a = :1":                   `Syntax error; token: "PUT", near: "PUT a"`,
	"SET a":                        "Syntax error",
	"SET a = :1,":                  "Syntax error",
	"SET a = :1 + :1 + :1":         "Syntax error",
	"ADD a n":                      "Syntax error",
	"SET a = :1 SET b = :1":        `The "SET" section can only be used once`,
	"SET a = :1 REMOVE a":          "Two document paths overlap",
	"REMOVE m.k, n, m":             "path one: [m], path two: [m, k]",
	"REMOVE m[0], m.k":             "Two document paths conflict",
	"SET a = size(s)":              "not allowed in an update expression",
	"SET a = n + :a":               "operator or function: +, operand type: S",
	"SET a = list_append(l, :1)":   "operator or function: list_append, operand type: N",
	"SET a = list_append(l)":       "number of operands: 1",
	"SET a = if_not_exists(:1, n)": "requires a document path",
	"ADD a :list":                  "operator: ADD, operand type: L",
	"DELETE a :1":                  "operator: DELETE, operand type: N",
	"SET a = absent":               "attribute that does not exist",
	"SET a = n + absent":           "attribute that does not exist",
	"SET a = list_append(l, x)":    "attribute that does not exist",
	"SET a = n - s":                "incorrect data type",
	"SET a = list_append(ss, l)":   "incorrect data type",
	"ADD s :1":                     "incorrect data type",
	"ADD ns :ab":                   "incorrect data type",
	"DELETE ns :ab":                "incorrect data type",
	"SET absent.k = :1":            "invalid for update",
	"SET m[0] = :1":                "invalid for update",
	"REMOVE l.k":                   "invalid for update",
	"SET a = :max + :max":          "Number overflow",
	"ADD n :tiny":                  "38 significant digits",
}

func TestInvalidUpdatesAreRejected(t *testing.T) {
	for text, want := range invalidUpdates {
		u, err := newScope(t).Update(&text)
		if err == nil {
			_, err = u.Apply(exampleItem(t))
		}
		checkError(t, text, err, want)
	}
}

func listOf(length int) table.Value {
	return table.Value{Type: table.List, List: slices.Repeat([]table.Value{binaryOf("")}, length)}
}

func TestUpdatesRespectTheLimitsOfAnItem(t *testing.T) {
	deep := itemOf(t, `'m': {}, 'deep': `+strings.Repeat("[", 31)+strings.Repeat("]", 31))
	full := table.Item{"a": binaryOf(strings.Repeat("x", table.MaxItemBytes-1))}
	const tooLarge = "Item size to update has exceeded"

	for _, c := range []struct {
		old        table.Item
		text, want string
	}{
		{deep, "SET k = deep", ""},
		{deep, "SET m.k = deep", "Nesting Levels"},
		{full, "SET b = a REMOVE a", ""},
		{full, "SET b = :empty", tooLarge},
		{full, "SET b = a, c = a, d = absent", tooLarge}, // The update stops before its last action.
	} {
		_, err := updateOf(t, c.text).Apply(c.old)
		checkError(t, c.text, err, c.want)
	}
}

func TestNestedAppendsDoNotCopyEachOthersResults(t *testing.T) {
	old := table.Item{"l": listOf(10_000), "big": listOf(100_000)}
	nest := func(operand string) expression.Update {
		return updateOf(t, "SET l = "+strings.Repeat("list_append(if_not_exists(x,", 100)+"l"+
			strings.Repeat("),"+operand+")", 100))
	}

	for operand, want := range map[string]string{":list": "", "big": "Item size to update has exceeded"} {
		var before, after runtime.MemStats
		u := nest(operand)
		runtime.ReadMemStats(&before)
		_, err := u.Apply(old)
		runtime.ReadMemStats(&after)

		checkError(t, operand, err, want)
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 200<<20 {
			t.Errorf("appending %s has allocated %d bytes", operand, allocated)
		}
	}
}

func FuzzUpdate(f *testing.F) {
	for _, c := range updates {
		f.Add(c.text, itemOf(f, c.old).JSON())
	}
	for text := range invalidUpdates {
		f.Add(text, exampleItem(f).JSON())
	}
	scope := newScope(f)

	f.Fuzz(func(t *testing.T, text string, stored []byte) {
		u, err := (&expression.Scope{Names: scope.Names, Values: scope.Values}).Update(&text)
		if err != nil {
			checkError(t, text, err, "Invalid UpdateExpression: ")
			return
		}

		sent := transmit(t, &expression.Change{Kind: expression.UpdateItem, Update: u})
		old, err := table.ParseItem(stored)
		if err != nil {
			return
		}

		want, err := u.Apply(old)
		got, sentErr := sent.Update.Apply(old)
		if !got.Equal(want) || (err == nil) != (sentErr == nil) {
			t.Errorf("%s has another result after it has been encoded", text)
		}
		if again, err := table.ParseItem(want.JSON()); err != nil || !again.Equal(want) {
			t.Errorf("%s leaves the malformed item %s: %v", text, want.JSON(), err)
		}
		if again, _ := table.ParseItem(stored); !again.Equal(old) {
			t.Errorf("%s has modified the old item", text)
		}
	})
}

var projections = map[string]string{
	"n, absent, #dot":            `'n': 10, 'a.b': 1`,
	"m.k, m.absent":              `'m': {'k': 1}`,
	"l[2].k, l[0], l[9]":         `'l': [1, {'k': 1}]`,
	"m.absent, l[9], s.k, ss[0]": ``,
}

func TestProjections(t *testing.T) {
	for text, want := range projections {
		p, err := newScope(t).Projection(&text)
		if got := p.Of(exampleItem(t)); err != nil || !got.Equal(itemOf(t, want)) {
			t.Errorf("%s selects %s with the error %v, want {%s}", text, got.JSON(), err, want)
		}
	}

	if p, err := newScope(t).Projection(nil); err != nil || !p.Of(exampleItem(t)).Equal(exampleItem(t)) {
		t.Errorf("a missing projection does not select everything, or has the error %v", err)
	}

	for text, want := range map[string]string{
		"n, n": "overlap", "l[1].k, n, l": "overlap", "l.k, l[0]": "conflict",
		"n,": "Syntax error", ":1": "Syntax error",
	} {
		_, err := newScope(t).Projection(&text)
		checkError(t, text, err, want)
	}
}

func FuzzProjection(f *testing.F) {
	for text := range projections {
		f.Add(text)
	}
	scope, item := newScope(f), exampleItem(f)

	f.Fuzz(func(t *testing.T, text string) {
		p, err := (&expression.Scope{Names: scope.Names}).Projection(&text)
		if err != nil {
			checkError(t, text, err, "Invalid ProjectionExpression: ")
			return
		}

		selected := p.Of(item)
		for _, path := range p {
			hasIndex := slices.ContainsFunc(path, func(s expression.Step) bool { return s.IsIndex })
			if !hasIndex && !path.In(selected).Equal(path.In(item)) || selected.Size() > item.Size() {
				t.Errorf("%s selects %s, which is wrong at %v", text, selected.JSON(), path)
			}
		}
	})
}

func ExampleUpdate_Apply() {
	scope := expression.Scope{Values: table.Item{":n": {Type: table.Number, Text: "0.2"}}}
	update, _ := scope.Update(new("ADD price :n"))
	item, _ := update.Apply(table.Item{"price": {Type: table.Number, Text: "0.1"}})
	fmt.Printf("%s\n", item.JSON())
	// Output: {"price":{"N":"0.3"}}
}
