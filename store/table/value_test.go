package table

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"strings"
	"testing"
)

func itemOf(t testing.TB, text string) Item {
	t.Helper()
	item, err := ParseItem([]byte(text))
	if err != nil {
		t.Fatalf("parsing %.200s failed: %v", text, err)
	}
	return item
}

func stringOf(text string) Value { return Value{Type: String, Text: text} }

// checkError checks that err is an InvalidError that contains want, or is nil if want is empty.
func checkError(t *testing.T, input string, err error, want string) {
	t.Helper()
	invalid, isInvalid := errors.AsType[*InvalidError](err)
	if want == "" && err != nil || want != "" && (!isInvalid || !strings.Contains(invalid.Message, want)) {
		t.Errorf("%.200s: the error is %.300v, want %q", input, err, want)
	}
}

// valueCases has values as a client may send them, their canonical form if it differs, and their
// sizes.
var valueCases = []struct {
	sent, canonical string
	size            int
}{
	{`{"S":""}`, "", 0},
	{`{"S":"é\"\n\u0000<"}`, "", 6},
	{`{"S":"\ud83d\ude00"}`, `{"S":"😀"}`, 4},
	{`{"N":"0"}`, "", 1},
	{`{"N":"+0012.3400e1"}`, `{"N":"123.4"}`, 4},
	{`{"N":"-1000"}`, "", 3},
	{`{"N":"0.00101"}`, "", 3},
	{`{"B":""}`, "", 0},
	{`{"B":"AP8="}`, "", 2},
	{`{"BOOL":true}`, "", 1},
	{`{"BOOL":false}`, "", 1},
	{`{"NULL":true}`, "", 1},
	{`{"SS":["bc","","a"]}`, `{"SS":["","a","bc"]}`, 3},
	{`{"NS":["2.0","1e1"]}`, `{"NS":["10","2"]}`, 4},
	{`{"BS":["/w==","AA=="]}`, `{"BS":["AA==","/w=="]}`, 2},
	{`{"L":[]}`, "", 3},
	{`{"L":[{"S":"b"},{"L":[{"S":"a"}]}]}`, "", 11},
	{`{"M":{}}`, "", 3},
	{`{"M":{"z":{"S":","},"ab":{"NULL":true}}}`, `{"M":{"ab":{"NULL":true},"z":{"S":","}}}`, 10},
	{`{"M":{"a":{"S":"first"},"a":{"S":"last"}}}`, `{"M":{"a":{"S":"last"}}}`, 9},
	{` { "N" : null, "S" : "a", "L" : null } `, `{"S":"a"}`, 1},
}

func TestValuesHaveOneEncodingAndASize(t *testing.T) {
	for i, c := range valueCases {
		if c.canonical == "" {
			c.canonical = c.sent
		}

		item, want := itemOf(t, `{"a":`+c.sent+`}`), `{"a":`+c.canonical+`}`
		if got := string(item.JSON()); got != want || !item.Equal(itemOf(t, want)) || item.Size() != 1+c.size {
			t.Errorf("%s becomes %s of size %d, want %s of size %d", c.sent, got, item.Size(), want, 1+c.size)
		}

		var v Value
		err := json.Unmarshal([]byte(c.sent), &v, JSONOptions)
		if got, _ := json.Marshal(v); err != nil || string(got) != c.canonical {
			t.Errorf("%s outside an item becomes %s with the error %v", c.sent, got, err)
		}

		for _, other := range valueCases[:i] {
			if item.Equal(itemOf(t, `{"a":`+other.sent+`}`)) {
				t.Errorf("%s is equal to %s", c.sent, other.sent)
			}
		}
	}
}

// nested returns the JSON of a string in the given number of lists.
func nested(lists int) string {
	return strings.Repeat(`{"L":[`, lists) + `{"S":""}` + strings.Repeat(`]}`, lists)
}

var malformedValues = map[string]string{
	`{}`:                     "is empty",
	`{"S":null}`:             "is empty",
	`{"S":"a","N":"1"}`:      "more than one datatypes",
	`{"s":"a"}`:              "unknown datatype",
	`{"":"a"}`:               "unknown datatype",
	`null`:                   "malformed at /a",
	`"a"`:                    "malformed at /a",
	`{"N":1}`:                "malformed at /a/N",
	`{"BOOL":"true"}`:        "malformed",
	`{"L":{}}`:               "malformed",
	`{"M":[]}`:               "malformed",
	`{"SS":[null]}`:          "malformed",
	`{"N":"x"}`:              "cannot be converted to a numeric value",
	`{"B":"A"}`:              "binary value that is not valid",
	`{"NULL":false}`:         "must have the value of true",
	`{"SS":[]}`:              "string set  may not be empty",
	`{"NS":[]}`:              "number set  may not be empty",
	`{"BS":[]}`:              "Binary sets should not be empty",
	`{"SS":["a","b","a"]}`:   "Input collection [a, b, a] contains duplicates",
	`{"NS":["1","1.0"]}`:     "contains duplicates",
	`{"BS":["AA==","AA=="]}`: "contains duplicates",
	nested(MaxDepth):         "Nesting Levels",
}

func TestMalformedValuesAreRejected(t *testing.T) {
	for text, want := range malformedValues {
		_, err := ParseItem([]byte(`{"a":` + text + `}`))
		checkError(t, text, err, want)
	}

	_, err := ParseItem([]byte(`{"a":` + nested(1<<18) + `}`))
	checkError(t, "a very deep list", err, "Nesting Levels")
}

func TestItemLimits(t *testing.T) {
	deepest := itemOf(t, `{"a":`+nested(MaxDepth-1)+`}`)
	longest := strings.Repeat("n", 65535)

	for name, c := range map[string]struct {
		item Item
		want string
	}{
		"the largest item":    {Item{"a": stringOf(strings.Repeat("x", MaxItemBytes-1))}, ""},
		"one more byte":       {Item{"ab": stringOf(strings.Repeat("x", MaxItemBytes-1))}, "Item size has exceeded"},
		"the deepest item":    {deepest, ""},
		"one more level":      {Item{"a": {Type: Map, Map: deepest}}, "Nesting Levels"},
		"an empty name":       {Item{"": stringOf("")}, "Empty attribute name"},
		"an empty inner name": {itemOf(t, `{"a":{"L":[{"M":{"":{"S":""}}}]}}`), ""},
		"the longest name":    {Item{longest: stringOf("")}, ""},
		"a longer name":       {Item{longest + "n": stringOf("")}, "less than 65536 bytes"},
	} {
		checkError(t, name, c.item.CheckLimits(), c.want)
	}
}

// An update can build this item. If the parser rejected it, every later read and update would fail.
func TestItemWithTheMostElementsCanBeParsed(t *testing.T) {
	item := itemOf(t, `{"a":{"L":[`+strings.Repeat(`{"S":""},`, MaxItemBytes-5)+`{"SS":[""]}]}}`)
	if err := item.CheckLimits(); err != nil || item.Size() != MaxItemBytes {
		t.Errorf("the item has the size %d and the error %v, want the maximum size", item.Size(), err)
	}
}

// Each input is cut off, so a parser that reaches its end returns a syntax error instead.
func TestParserStopsAtTooManyElements(t *testing.T) {
	shortList := `{"L":[` + strings.Repeat(`{"S":""},`, 999) + `{"S":""}]},`
	for _, text := range []string{
		`{"a":{"L":[` + strings.Repeat(shortList, MaxItemBytes/1000+1),
		`{"a":{"NS":[` + strings.Repeat(`"1",`, MaxItemBytes+2),
		`{` + strings.Repeat(`"a":{"S":""},`, MaxItemBytes+1),
	} {
		_, err := ParseItem([]byte(text))
		checkError(t, text, err, "Item size has exceeded")
	}
}

func TestCloneSharesNoMapOrList(t *testing.T) {
	const text = `{"a":{"L":[{"M":{"b":{"L":[{"S":"old"}]}}}]}}`
	item := itemOf(t, text)
	item.Clone()["a"].List[0].Map["b"].List[0] = stringOf("new")

	if got := string(item.JSON()); got != text {
		t.Errorf("a change of the clone has changed the item to %s", got)
	}
}

func FuzzParseItem(f *testing.F) {
	for _, c := range valueCases {
		f.Add(fmt.Appendf(nil, `{"a":%s}`, c.sent))
	}
	for text := range malformedValues {
		f.Add(fmt.Appendf(nil, `{"a":%s}`, text))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		item, err := ParseItem(text)
		if err != nil {
			return
		}

		again := itemOf(t, string(item.JSON()))
		if !again.Equal(item) || again.Size() != item.Size() || !item.Clone().Equal(item) {
			t.Errorf("%s has changed to %s in a round trip", item.JSON(), again.JSON())
		}
		if item.CheckLimits() == errTooDeep {
			t.Errorf("the parser has accepted %s, which is too deep", text)
		}
	})
}
