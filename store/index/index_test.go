package index

import (
	"encoding/json"
	"fmt"
	"math/big"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"starling/store/object"
)

func mustTerm(t testing.TB, text string) Term {
	t.Helper()
	term, err := ParseTerm([]byte(text))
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

func valuesOf(texts ...string) (live []object.Sibling) {
	for _, text := range texts {
		live = append(live, object.Sibling{Value: []byte(text)})
	}
	return live
}

// PouchDB 9.0.0 returns the view key -11 as -10.999999999999996, and lets negated timestamps
// collide. Here, neighbors of both signs keep their order, beyond the precision of a float64.
func TestTermsSortByValue(t *testing.T) {
	ascending := [][]string{
		{`null`}, {`false`}, {`true`},
		{`-1e400`}, {`-9007199254740993`}, {`-9007199254740992`}, {`-1700000000001`}, {`-1700000000000`},
		{`-11`, `-1.1e1`}, {`-10.999999999999996`}, {`-10`}, {`-1`}, {`-0.11`}, {`-0.1`}, {`-1e-400`},
		{`0`, `-0`, `0.0`, `0e5`},
		{`1e-400`}, {`0.1`}, {`0.11`}, {`2`}, {`10`}, {`20`, `20.0`, `2e1`, `200E-1`, ` 20 `},
		{`18446744073709551614`}, {`18446744073709551615`}, {`1e400`},
		{`""`}, {`"\u0000"`}, {`"\u0000\u0000"`}, {`"\u0001"`}, {`"10"`}, {`"2"`}, {`"a"`, `"\u0061"`}, {`"a\u0000"`},
		{`"ab"`}, {`"é"`}, {`"\uffff"`}, {`"😀"`, `"\ud83d\ude00"`},
	}

	previous := missing
	for _, spellings := range ascending {
		term := mustTerm(t, spellings[0])
		if term <= previous || strings.HasPrefix(string(term), string(previous)) {
			t.Errorf("the term %q of %s does not sort after %q, or starts with it", term, spellings[0], previous)
		}
		if rest := skipTerm(term.cut() + "\x00\xffkey"); rest != "\x00\xffkey" {
			t.Errorf("after the term of %s follows %q", spellings[0], rest)
		}

		for _, other := range spellings[1:] {
			if mustTerm(t, other) != term {
				t.Errorf("%s and %s have different terms", spellings[0], other)
			}
		}
		previous = term
	}
}

func TestRandomNumbersSortLikeRationals(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	random := func() (Term, *big.Rat) {
		text := fmt.Sprintf("%d.%0*de%d", rng.IntN(41)-20, 1+rng.IntN(3), rng.IntN(12), rng.IntN(7)-3)
		n, _ := new(big.Rat).SetString(text)
		return mustTerm(t, text), n
	}

	for range 20_000 {
		a, x := random()
		b, y := random()
		if strings.Compare(string(a), string(b)) != x.Cmp(y) {
			t.Fatalf("the terms %q and %q do not compare like %v and %v", a, b, x, y)
		}
	}
}

func TestCutTermsDelimitThemselves(t *testing.T) {
	for n := MaxTermBytes - 12; n < MaxTermBytes+3; n++ {
		digits := strings.Repeat("7", n)
		for _, text := range []string{digits, "-" + digits, `"` + digits + `"`, `"` + digits + `\u0000\u0000"`} {
			if rest := skipTerm(mustTerm(t, text).cut() + "\x01\x00\x01key"); rest != "\x01\x00\x01key" {
				t.Errorf("after a term of %d bytes follows %q", len(text), rest)
			}
		}
	}
}

func TestValuesWithoutTerms(t *testing.T) {
	for _, text := range []string{``, `{}`, `[1]`, `1 2`, `abc`, `1e1000000001`} {
		if term, err := ParseTerm([]byte(text)); err == nil {
			t.Errorf("%s has the term %q", text, term)
		}
	}
}

func TestEntries(t *testing.T) {
	fields := mustFields(t, "/a", "/b/c~1d")

	// In want, entries are separated by spaces, their terms by commas, and "-" is a missing field.
	for value, want := range map[string]string{
		`{"a":1,"b":{"c/d":"x"}}`:               `1,"x"`,
		` { "b" : {"c\/d":2} , "\u0061" : 1 } `: `1,2`,
		`{"a":null}`:                            `null,-`,
		`{"a":"","b":{"c/d":{}}}`:               `"",-`,
		`{"a":1,"b":{"c/d":[]}}`:                `1,-`,
		`{"a":[2,1,2.0,[3],{}],"b":{"c/d":0}}`:  `1,0 2,0`,
		`{"a":1,"b":{"c/d":["x","y"]}}`:         `1,"x" 1,"y"`,
		`{"a":[1,2],"b":{"c/d":[3,4]}}`:         `1,- 2,-`,
		`{"a":1,"a":2}`:                         `2,-`,
		// JSON.stringify writes such a surrogate if a text was cut within an emoji.
		`{"text":"\ud83d","a":1}`: `1,-`,

		`{"b":{"c/d":1}}`: ``, `{"a":{}}`: ``, `{"a":[]}`: ``,
		`[{"a":1}]`: ``, `{"a":1`: ``, `{"a":1}{}`: ``, `{"a":1,}`: ``, `{"a"}`: ``, `"a"`: ``, ``: ``,
	} {
		var entries []string
		for entry := range strings.FieldsSeq(want) {
			first, second, _ := strings.Cut(entry, ",")
			terms := []Term{mustTerm(t, first), missing}
			if second != "-" {
				terms[1] = mustTerm(t, second)
			}
			entries = append(entries, joinTerms(terms))
		}

		if got := fields.Entries("k", ParseDocuments([][]byte{[]byte(value)})); !slices.Equal(got, entries) {
			t.Errorf("%s has the entries %q, want %s", value, got, want)
		}
	}
}

func TestRepeatedMembersCountOnce(t *testing.T) {
	fields, _ := ParseFields([]string{"/a"})
	docs := ParseDocuments([][]byte{[]byte(`{"a":[` + strings.Repeat("0,", 100_000) + `0]}`)})

	if entries := fields.Entries("k", docs); len(entries) != 1 || entries[0] == Oversized {
		t.Errorf("the entries are %q, want one for the member 0", entries)
	}
}

func TestEntriesThatSiblingsShareCountOnce(t *testing.T) {
	withMembers := func(from, to int) []byte {
		var members []string
		for i := from; i < to; i++ {
			members = append(members, strconv.Itoa(i))
		}
		return []byte(`{"a":[` + strings.Join(members, ",") + `]}`)
	}

	// Under this key, 600 entries take over half of the limit.
	key := strings.Repeat("k", 1000)
	for from, want := range map[int]int{0: 600, 100: 700, 600: 1} {
		docs := ParseDocuments([][]byte{withMembers(0, 600), withMembers(from, from+600)})
		if got := len(mustFields(t, "/a").Entries(key, docs)); got != want {
			t.Errorf("with a sibling whose members begin at %d, there are %d entries, want %d", from, got, want)
		}
	}
}

func TestDepthOfAPointerIsLimited(t *testing.T) {
	_, deepest := ParsePointer(strings.Repeat("/a", MaxPointerDepth))
	_, tooDeep := ParsePointer(strings.Repeat("/a", MaxPointerDepth+1))
	if deepest != nil || tooDeep == nil {
		t.Errorf("the deepest pointer has the error %v, and a deeper one %v", deepest, tooDeep)
	}
}

func TestProjection(t *testing.T) {
	const value = `{"id":18446744073709551615, "author":{"name":"Ada","bio":"…"},"items":[{"n":1},{"n":2,"m":3}]}`

	for pointers, want := range map[string]string{
		"/id":                     `{"id":18446744073709551615}`,
		"/author/name /id":        `{"id":18446744073709551615,"author":{"name":"Ada"}}`,
		"/author/name /author":    `{"author":{"name":"Ada","bio":"…"}}`,
		"/items/1/n":              `{"items":[{"n":2}]}`,
		"/items/01 /items/2 /x/y": `{}`,
		"/id/x /author/x":         `{}`,
	} {
		p, err := ParseProjection(strings.Fields(pointers))
		if got := p.Apply([]byte(value)); err != nil || string(got) != want {
			t.Errorf("%s selects %s and %v, want %s", pointers, got, err, want)
		}
		if got := p.Apply([]byte("text")); string(got) != "{}" {
			t.Errorf("%s selects %s from a value that is no document", pointers, got)
		}
	}
}

func TestFilter(t *testing.T) {
	const value = `{"n":3,"s":"3","tags":["a","b"],"none":null}`

	for condition, want := range map[string]bool{
		`/n = 3.0`: true, `/n = "3"`: false, `/n != 3`: false,
		`/n < 3`: false, `/n <= 3`: true, `/n > 2.5`: true, `/n >= 3.5`: false,
		`/s > 0`: false, `/n < "a"`: false, `/none < 1`: false, `/s >= ""`: true,
		`/tags = "b"`: true, `/tags != "b"`: false, `/tags != "c"`: true, `/tags > "a"`: true,
		`/none = null`: true, `/other = null`: false, `/other != null`: true,
	} {
		parts := strings.Fields(condition)
		c, err := NewCondition(parts[0], parts[1], mustTerm(t, parts[2]))
		if got := (Filter{c}).PassesAny(valuesOf(value)); err != nil || got != want {
			t.Errorf("%s is %t and %v, want %t", condition, got, err, want)
		}
	}
}

func TestOneSiblingMustSatisfyAllConditions(t *testing.T) {
	hasB, _ := NewCondition("/b", "=", mustTerm(t, "1"))
	q := Query{Fields: mustFields(t, "/a"), Equal: [][]Term{{mustTerm(t, "1")}}, Filter: Filter{hasB}}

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

// Stored values are arbitrary bytes, and are parsed under a key's lock.
func FuzzDocument(f *testing.F) {
	f.Add([]byte(`{"a":[1,"x",{"b":null}],"c":{"0":-1.5e3}}`))
	f.Add([]byte(`{"a":"\ud83d","c":[0]} `))

	fields := mustFields(f, "/a", "/c/0")
	f.Fuzz(func(t *testing.T, value []byte) {
		original := string(value)
		doc, ok := ParseDocument(value)
		if isObject := json.Valid(value) && strings.HasPrefix(strings.TrimSpace(original), "{"); ok != isObject {
			t.Fatalf("ParseDocument returned %t", ok)
		}

		for _, terms := range fields.Entries("k", []Document{doc}) {
			if key := (&Query{Fields: fields}).KeyOf(terms + "key"); key != "key" {
				t.Errorf("the entry %q has the key %q", terms, key)
			}
		}
		if chosen := Projection(fields).Apply(value); !json.Valid(chosen) || string(value) != original {
			t.Errorf("the chosen fields are %s, and the value has become %s", chosen, value)
		}
	})
}
