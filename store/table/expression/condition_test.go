package expression_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"starling/store/table"
	"starling/store/table/expression"
	"starling/store/table/partiql"
)

// itemOf returns the item with the given attributes, which have the short notation of PartiQL.
func itemOf(t testing.TB, attributes string) table.Item {
	t.Helper()
	s, err := partiql.Parse("INSERT INTO t VALUE {"+attributes+"}", nil)
	if err != nil {
		t.Fatalf("parsing {%s} failed: %v", attributes, err)
	}
	return s.Item
}

func binaryOf(text string) table.Value { return table.Value{Type: table.Binary, Text: text} }

// newScope returns the placeholders that all tests use.
func newScope(t testing.TB) *expression.Scope {
	values := itemOf(t, `':0': 0, ':1': 1, ':2': 2, ':3': 3, ':9': 9, ':10': 10.0, ':max': 9e125, ':tiny': 1e-100,
		':empty': '', ':a': 'a', ':he': 'he', ':ell': 'ell', ':hello': 'hello', ':ten': '10', ':N': 'N', ':SS': 'SS',
		':true': true, ':null': null, ':ab': <<'b', 'a'>>, ':bc': <<'b', 'c'>>, ':ns': <<2, 10>>,
		':list': [9], ':none': [], ':map': {'k': 1}`)
	values[":b"], values[":high"] = binaryOf("he"), binaryOf("\xff")
	return &expression.Scope{Names: map[string]string{"#dot": "a.b", "#size": "size", "#empty": ""}, Values: values}
}

func exampleItem(t testing.TB) table.Item {
	item := itemOf(t, `'n': 10, 's': 'hello', 'yes': true, 'nothing': null, 'ss': <<'a', 'b'>>, 'ns': <<10, 2>>,
		'l': [1, 'a', {'k': 1}], 'm': {'k': 1}, 'a.b': 1, 'size': 2, 'wide': 'é😀'`)
	item["b"] = binaryOf("hello")
	return item
}

// checkError checks that err is an InvalidError that contains want, or is nil if want is empty.
func checkError(t *testing.T, input string, err error, want string) {
	t.Helper()
	invalid, isInvalid := errors.AsType[*table.InvalidError](err)
	if want == "" && err != nil || want != "" && (!isInvalid || !strings.Contains(invalid.Message, want)) {
		t.Errorf("%.200s: the error is %.300v, want %q", input, err, want)
	}
}

func conditionOf(t testing.TB, text string) *expression.Node {
	t.Helper()
	n, err := newScope(t).Condition("ConditionExpression", &text)
	if err != nil {
		t.Fatalf("parsing %s failed: %v", text, err)
	}
	return n
}

// conditions has conditions by their result for exampleItem.
var conditions = map[bool][]string{
	true: {
		"n = :10", ":10 = n", "n <> :ten", "n > :9", "n >= :10", "n <= :10", ":9 < n", "s > :he", "b < :high",
		"ss = :ab", "ns = :ns", "m = :map", "l[2] = m", "yes = :true", "nothing = :null", "absent <> :1",
		"absent <> gone", "m.k = :1", "l[2].k = :1", "l [ 1 ] = :a", "#dot = :1", "#size = :2",
		"n BETWEEN :9 AND :10", "n between :10 and :10", ":2 BETWEEN m.k AND n", "n IN (:a, :10)", "m IN (l[2])",
		"attribute_exists(nothing)", "attribute_not_exists(l[3])", "attribute_not_exists(s.k[0])",
		"attribute_type(n, :N)", "attribute_type(ss, :SS)", "begins_with(s, :he)", "begins_with(s, :empty)",
		"begins_with(b, :b)", "contains(s, :ell)", "contains(b, :b)", "contains(ss, :a)", "contains(ns, :10)",
		"contains(l, :1)", "contains(l, :map)", "contains(ss, l[1])", "attribute_type(:1, :N)",
		"size(l) = :3", "size(m) = :1", "size(ss) = :2", "size(b) = size(s)", "size(wide) = :3", "size(n) <> :2",
		"n = :10 OR n = :1 AND n = :2", "NOT n = :10 OR n = :10", "not NOT n = :10", "NOT absent < :1",
		"(n) = (:10)", "(size(l)) in (:3)", "((n) BETWEEN :9 AND :10)", "((n = :1 OR n = :10) AND (s = :hello))",
	},
	false: {
		"n = :ten", "n <> :10", "n < :10", "n > :10", "n <= :9", ":9 >= n", "n < :a", "n >= :a", "s >= :b",
		"ss = :bc", "l = :list", "absent = :null", "absent = gone", "absent <= :1",
		"m <= l[2]", "m[0] = :1", "l.k = :1",
		"n BETWEEN :1 AND :9", "m.k BETWEEN :2 AND :9", "s BETWEEN :1 AND :9", "n IN (:1, :ten)", "absent IN (gone)",
		"attribute_exists(a.b)", "attribute_not_exists(n)", "attribute_type(ns, :N)", "attribute_type(absent, :N)",
		"begins_with(s, :ell)", "begins_with(s, :b)", "begins_with(n, m.k)", "contains(s, :b)", "contains(ns, :ten)",
		"contains(ss, :ab)", "contains(l, :2)", "contains(l, absent)", "contains(m, :1)", "contains(n, :1)",
		"size(n) >= :0", "size(yes) >= :0", "size(absent) = :0",
		"(n = :10 OR n = :1) AND n = :2", "NOT n = :1 AND n = :1", "NOT (n = :1 OR n = :10)",
	},
}

func TestConditions(t *testing.T) {
	for want, texts := range conditions {
		for _, text := range texts {
			if got := conditionOf(t, text).Holds(exampleItem(t)); got != want {
				t.Errorf("%s is %t, want %t", text, got, want)
			}
		}
	}
}

// invalidConditions has conditions with a part of their error messages.
var invalidConditions = map[string]string{
	" ":                         "Invalid Filter: The expression can not be empty;",
	"n":                         `Syntax error; token: "<EOF>", near: "n"`,
	"(n)":                       `Syntax error; token: ")", near: "n)"`,
	"n == :1":                   `Syntax error; token: "=", near: "== :1"`,
	"n != :1":                   `token: "!"`,
	"n = 1":                     `token: "1"`,
	"_n = :1":                   `token: "_n"`,
	"é = :1":                    `token: "é"`,
	"n = :1)":                   `token: ")"`,
	"(n = :1":                   `token: "<EOF>"`,
	"(n = :1) = :1":             `Syntax error; token: "=", near: "n = :1"`,
	"n + :1 = :2":               `token: "+"`,
	"n IN ()":                   `token: ")"`,
	"l[-1] = :1":                `token: "-"`,
	"l[99999999999] = :1":       `token: "99999999999"`,
	"name = :undefined AND":     "Syntax error",
	"name = :1":                 "reserved keyword: name",
	"m.Zone = :1":               "reserved keyword: Zone",
	"n = :x":                    "not defined; attribute value: :x",
	"#x = :1":                   "not defined; attribute name: #x",
	"#empty = :1":               "Empty attribute name for key #empty",
	"((n = :1))":                "redundant parentheses",
	"((n)) = :1":                "redundant parentheses",
	"n = n":                     "first operand must be distinct",
	"n < :true":                 "operator or function: <, operand type: BOOL",
	"n BETWEEN :2 AND :1":       "upper bound to be greater",
	"n BETWEEN :1 AND :a":       "same data type",
	"begins_with(s, :1)":        "operand type: N",
	"begins_with(s)":            "number of operands: 1",
	"Contains(s, :a)":           "Invalid function name; function: Contains",
	"attribute_exists(:1)":      "requires a document path",
	"attribute_type(n, s)":      "second operand must be a string value",
	"attribute_type(n, :a)":     "Invalid attribute type name",
	"size(s)":                   "not allowed to be used this way",
	"size(size(s)) = :1":        "operator or function: size, operand type: N",
	"contains(s, :a) = :true":   "not allowed to be used this way",
	"if_not_exists(n, :1) = :1": "not allowed in a condition expression",
}

func TestInvalidConditionsAreRejected(t *testing.T) {
	for text, want := range invalidConditions {
		_, err := newScope(t).Condition("Filter", &text)
		checkError(t, text, err, want)
	}
}

func TestLimitsOfAnExpression(t *testing.T) {
	repeat := strings.Repeat
	for _, c := range []struct{ text, want string }{
		{"n = :1" + repeat(" ", 4090), ""},
		{"n = :1" + repeat(" ", 4091), "expression size: 4097"},
		{repeat("(", 1<<20), "Expression size has exceeded"},
		{repeat("(", 4096), "Syntax error"},
		{repeat("(", 2040) + "n = :1" + repeat(")", 2040), "redundant parentheses"},
		{repeat("NOT ", 299) + "n = :1", ""},
		{repeat("NOT ", 300) + "n = :1", "too many operators"},
		{repeat("size(", 680) + "n" + repeat(")", 680) + " = :1", "too many operators"},
		{repeat("((n)=(:1))OR", 110) + "(((n = :1) OR n = :2) OR n = :3)", ""},
		{"n IN (" + repeat(":1,", 99) + ":1)", ""},
		{"n IN (" + repeat(":1,", 100) + ":1)", "too many operands"},
		{"m" + repeat(".k", 31) + " = :1", ""},
		{"m" + repeat("[0]", 32) + " = :1", "too many nesting levels"},
		{"#longest.#longest = #longest", ""},
		{"#tooLong = :1", "less than 65536 bytes"},
		{"n IN (" + repeat("#longest,", 99) + "#longest)", "names in the expression exceed"},
	} {
		s := newScope(t)
		s.Names["#longest"], s.Names["#tooLong"] = repeat("x", 65535), repeat("x", 65536)
		_, err := s.Condition("Filter", &c.text)
		checkError(t, c.text, err, c.want)
	}
}

func TestScopeRejectsUnusedAndOversizedPlaceholders(t *testing.T) {
	type names = map[string]string
	v, long := binaryOf("v"), ":"+strings.Repeat("v", 255)

	for i, c := range []struct {
		text   string
		names  names
		values table.Item
		want   string
	}{
		{"#n = :v", names{"#n": "n"}, table.Item{":v": v}, ""},
		{"n = m", nil, nil, ""},
		{"n = m", names{}, nil, "ExpressionAttributeNames must not be empty"},
		{"n = m", nil, table.Item{}, "ExpressionAttributeValues must not be empty"},
		{"n = m", names{"#b": "b", "#a": "a"}, nil, "Names unused in expressions: keys: {#a, #b}"},
		{"n = :v", nil, table.Item{":v": v, ":w": v}, "Values unused in expressions: keys: {:w}"},
		{"n = :v", names{":v": "n"}, table.Item{":v": v}, "Names unused in expressions: keys: {:v}"},
		{"n = " + long[:255], nil, table.Item{long[:255]: v}, ""},
		{"n = " + long, nil, table.Item{long: v}, "at most 255 bytes"},
		{"n = :v", nil, table.Item{":v": binaryOf(strings.Repeat("v", 2<<20))}, "the limit is 2097152"},
	} {
		s := expression.Scope{Names: c.names, Values: c.values}
		_, err := s.Condition("Filter", &c.text)
		checkError(t, fmt.Sprint("case ", i), errors.Join(err, s.CheckUsed()), c.want)
	}
}

func TestKeyConditions(t *testing.T) {
	attribute := func(name string, kind table.Type) table.KeyAttribute {
		return table.KeyAttribute{Name: name, Type: kind, MaxBytes: 4, Index: "index"}
	}
	key := table.Key{NumPartition: 2, Attributes: []table.KeyAttribute{
		attribute("p", table.String), attribute("q", table.Number),
		attribute("n", table.Number), attribute("s", table.String),
	}}
	const partition = "q = :1 AND :a = p"

	for rest, want := range map[string]string{
		"":                                    "a 1 (,)",
		" AND n = :2 AND s = :he":             "a 1 2 he (,)",
		" AND n < :2":                         "a 1 <(,2)",
		" AND (:2 >= n)":                      "a 1 <=[,2]",
		" AND :2 < n":                         "a 1 >(2,)",
		" AND n >= :2":                        "a 1 >=[2,]",
		" AND n BETWEEN :2 AND :10":           "a 1 BETWEEN[2,10]",
		" AND begins_with(s, :he) AND n = :2": "a 1 2 begins_with(,)",
	} {
		k, err := expression.NewKeyCondition(conditionOf(t, partition+rest), key)
		got := ""
		for _, v := range k.Equal {
			got += v.Text + " "
		}

		low, high, isInclusive := k.Ends()
		format := "%s(%s,%s)"
		if isInclusive {
			format = "%s[%s,%s]"
		}
		if got += fmt.Sprintf(format, k.Op, low.Text, high.Text); err != nil || got != want {
			t.Errorf("%s selects %s with the error %v, want %s", partition+rest, got, err, want)
		}
	}

	for text, want := range map[string]string{
		"p = :a":                                        "missed key schema element: q",
		"p = :a AND q > :1":                             "not supported",
		"p = :a AND q = :a":                             "does not match schema type",
		"p = :empty AND q = :1":                         "empty string value. Key: p",
		"p = :hello AND q = :1":                         "maximum size limit",
		"p = :a OR q = :1":                              "Invalid operator used in KeyConditionExpression: OR",
		partition + " AND n <> :1":                      "Invalid operator",
		partition + " AND s = :a":                       "missed key schema element: n",
		partition + " AND n > :1 AND n < :2":            "one condition per key",
		partition + " AND n > :1 AND s = :a":            "not supported",
		partition + " AND n = :1 AND s = :a AND x = :1": "not supported",
		partition + " AND n.k = :1":                     "nested attributes",
		partition + " AND n = q":                        "one key attribute with values",
		partition + " AND size(s) = :1":                 "one key attribute with values",
		partition + " AND :1 BETWEEN n AND :2":          "one key attribute with values",
	} {
		_, err := expression.NewKeyCondition(conditionOf(t, text), key)
		checkError(t, text, err, want)
	}
}

func FuzzCondition(f *testing.F) {
	for _, text := range slices.Concat(conditions[true], conditions[false]) {
		f.Add(text)
	}
	for text := range invalidConditions {
		f.Add(text)
	}
	scope, item := newScope(f), exampleItem(f)
	key := table.Key{NumPartition: 1, Attributes: []table.KeyAttribute{
		{Name: "n", Type: table.Number, MaxBytes: 9}, {Name: "s", Type: table.String, MaxBytes: 9},
	}}

	f.Fuzz(func(t *testing.T, text string) {
		n, err := (&expression.Scope{Names: scope.Names, Values: scope.Values}).Condition("Filter", &text)
		if err != nil {
			checkError(t, text, err, "Invalid Filter: ")
			return
		}

		if sent := transmit(t, &expression.Change{Condition: n}); sent.Condition.Holds(item) != n.Holds(item) {
			t.Errorf("%s has another result after it has been encoded", text)
		}
		if k, err := expression.NewKeyCondition(n, key); err == nil && len(k.Equal) == 0 {
			t.Errorf("the key condition %s has no partition key", text)
		}
	})
}
