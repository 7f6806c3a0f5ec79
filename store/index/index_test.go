package index

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"starling/store/document"
	"starling/store/object"
)

func mustTerm(t testing.TB, text string) document.Term {
	t.Helper()
	term, err := document.ParseTerm([]byte(text))
	if err != nil {
		t.Fatalf("parsing %s: %v", text, err)
	}
	return term
}

func mustFields(t testing.TB, pointers ...string) Fields {
	t.Helper()
	fields, err := ParseFields(pointers)
	if err != nil {
		t.Fatal(err)
	}
	return fields
}

func entriesOf(l Layout, key string, texts ...string) (terms []string) {
	var values [][]byte
	for _, text := range texts {
		values = append(values, []byte(text))
	}
	for _, e := range l.Entries(key, NewValues(values...)) {
		terms = append(terms, e.Terms)
	}
	return terms
}

// numbers returns a JSON array of the numbers in [from, to).
func numbers(from, to int) string {
	var members []string
	for i := from; i < to; i++ {
		members = append(members, strconv.Itoa(i))
	}
	return "[" + strings.Join(members, ",") + "]"
}

func valuesOf(texts ...string) (live []object.Sibling) {
	for _, text := range texts {
		live = append(live, object.Sibling{Value: []byte(text)})
	}
	return live
}

func TestEntries(t *testing.T) {
	fields := mustFields(t, "/a", "/b/c~1d")

	// In want, entries are separated by spaces, and their terms by commas. "-" is a missing field,
	// and "?" is Skipped. The entries of the legacy layout follow a "|" if they differ.
	for value, want := range map[string]string{
		`{"a":1,"b":{"c/d":"x"}}`:               `1,"x"`,
		` { "b" : {"c\/d":2} , "\u0061" : 1 } `: `1,2`,
		`{"a":null}`:                            `null,-`,
		`{"a":"","b":{"c/d":{}}}`:               `"",-`,
		`{"a":1,"b":{"c/d":[]}}`:                `1,-`,
		`{"a":[2,1,2.0,[3],{}],"b":{"c/d":0}}`:  `1,0 2,0 ?|1,0 2,0`,
		`{"a":1,"b":{"c/d":["x","y"]}}`:         `1,"x" 1,"y"`,
		`{"a":[1,2],"b":{"c/d":[3,4]}}`:         `1,3 1,4 2,3 2,4|1,- 2,-`,
		`{"a":1,"b":[{"c/d":3},{"c/d":4}]}`:     `1,3 1,4|1,-`,
		`{"a":1,"a":2}`:                         `2,-`,
		// JSON.stringify writes such a surrogate if a text was cut within an emoji.
		`{"text":"\ud83d","a":1}`: `1,-`,

		`{"b":{"c/d":1}}`: ``, `{"a":[]}`: ``, `{"a":{}}`: `?|`, `{"a":NaN}`: `?|`,
		`[{"a":1}]`: `?|`, `{"a":1`: `?|`, `{"a":1}{}`: `?|`, `{"a":1,}`: `?|`, `{"a"}`: `?|`, `"a"`: `?|`, ``: `?|`,
	} {
		byLayout := strings.Split(want+"|"+want, "|")
		for i, l := range []Layout{{fields, false}, {fields, true}} {
			var entries []string
			for entry := range strings.FieldsSeq(byLayout[i]) {
				switch first, second, _ := strings.Cut(entry, ","); second {
				case "":
					entries = append(entries, Skipped)
				case "-":
					entries = append(entries, string(mustTerm(t, first)+document.Missing))
				default:
					entries = append(entries, string(mustTerm(t, first)+mustTerm(t, second)))
				}
			}

			if got := entriesOf(l, "k", value); !slices.Equal(got, entries) {
				t.Errorf("%s has the entries %q, want %s", value, got, byLayout[i])
			}
		}
	}
}

func TestRepeatedMembersCountOnce(t *testing.T) {
	entries := entriesOf(Layout{Fields: mustFields(t, "/a")}, "k", `{"a":[`+strings.Repeat("0,", 100_000)+`0]}`)
	if len(entries) != 1 || entries[0] == Oversized {
		t.Errorf("the entries are %q, want one for the member 0", entries)
	}
}

func TestEntriesThatSiblingsShareCountOnce(t *testing.T) {
	// Under this key, 600 entries take over half of the limit.
	key, l := strings.Repeat("k", 10_000), Layout{Fields: mustFields(t, "/a")}
	for from, want := range map[int]int{0: 600, 100: 700, 600: 1} {
		got := len(entriesOf(l, key, `{"a":`+numbers(0, 600)+`}`, `{"a":`+numbers(from, from+600)+`}`))
		if got != want {
			t.Errorf("with a sibling whose members begin at %d, there are %d entries, want %d", from, got, want)
		}
	}
}

func TestValuesWithinTheLegacyLimitStayWithinTheLimit(t *testing.T) {
	fields := mustFields(t, "/a", "/b")
	for _, value := range []string{
		`{"a":` + numbers(0, 3000) + `,"b":"` + strings.Repeat("x", 5000) + `"}`,
		`{"a":` + numbers(0, 3000) + `,"b":` + numbers(0, 3000) + `}`,
		`{"a":[1],"b":` + numbers(0, 500_000) + `}`,
	} {
		for _, l := range []Layout{{fields, true}, {fields, false}} {
			if size := l.UnlimitedBytes("k", NewValues([]byte(value))); size > l.MaxBytes() {
				t.Errorf("the entries of %.20s take %d bytes, but the limit is %d", value, size, l.MaxBytes())
			}
		}
	}
}

// However much its members have in common, all entries but the first must show an earlier one.
func TestLinksShowEarlierPositions(t *testing.T) {
	var members []string
	for i := range 20 {
		members = append(members, fmt.Sprintf(`"https://example.com/pictures/%02d"`, i))
	}

	q := Query{Fields: mustFields(t, "/a")}
	q.Range.Low.Term, q.Range.High.Term = mustTerm(t, members[4]), mustTerm(t, members[15])
	entries := q.Entries("k", NewValues([]byte(`{"a":[`+strings.Join(members, ",")+`]}`)))

	for first, isReverse := range map[int]bool{5: false, 14: true} {
		q.Reverse = isReverse
		for i := 5; i < 15; i++ {
			if got := q.HasEarlierPosition(entries[i].Terms+"k", entries[i].Links); got != (i != first) {
				t.Errorf("if the entry %d is the first, the links of %d say %t", first, i, got)
			}
		}
	}
}

func TestOneSiblingMustSatisfyAllConditions(t *testing.T) {
	hasB, _ := document.NewCondition(mustFields(t, "/b")[0], "=", mustTerm(t, "1"))
	q := Query{Fields: mustFields(t, "/a"), Equal: [][]document.Term{{mustTerm(t, "1")}}}
	q.Filter = document.Filter{hasB}

	if _, ok := q.FirstPosition("k", valuesOf(`{"a":1,"b":2}`, `{"a":2,"b":1}`)); ok {
		t.Error("the query matches one sibling, and its filter another")
	}
	if _, ok := q.FirstPosition("k", valuesOf(`{"a":1,"b":2}`, `text`, `{"a":1,"b":1}`)); !ok {
		t.Error("the query misses the last sibling")
	}
}

func TestSets(t *testing.T) {
	s, err := NewSet(map[string]Fields{"b": mustFields(t, "/x", `/"y"`), "a": mustFields(t, "/x")})
	if err != nil || s != `{"a":["/x"],"b":["/x","/\"y\""]}` || s.Validate() != nil {
		t.Errorf("the set is %s, with the errors %v and %v", s, err, s.Validate())
	}

	for _, malformed := range []Set{`{}`, `{"a":[]}`, `{"a": ["/x"]}`, `{"a":["x"]}`, `{"a":["/x","/x"]}`, `[`} {
		if malformed.Validate() == nil {
			t.Errorf("%s is accepted", malformed)
		}
	}
}
