package document

import (
	"encoding/json"
	"fmt"
	"math/big"
	"math/rand/v2"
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

	previous := Missing
	for _, spellings := range ascending {
		term := mustTerm(t, spellings[0])
		if term <= previous || strings.HasPrefix(string(term), string(previous)) {
			t.Errorf("the term %q of %s does not sort after %q, or starts with it", term, spellings[0], previous)
		}
		if rest := SkipTerm(string(term)+"\x00\xffkey", 256); rest != "\x00\xffkey" {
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
	const limit = 256
	for n := limit - 12; n < limit+3; n++ {
		digits := strings.Repeat("7", n)
		for _, text := range []string{digits, "-" + digits, `"` + digits + `"`, `"` + digits + `\u0000\u0000"`} {
			term := string(mustTerm(t, text))
			if rest := SkipTerm(term[:min(len(term), limit)]+"\x01\x00\x01key", limit); rest != "\x01\x00\x01key" {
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
		"/items/m /items/*/x":     `{"items":[{"m":3}]}`,
		"/items/*/n":              `{"items":[{"n":1},{"n":2}]}`,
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
	const value = `{"n":3,"s":"3","tags":["a","b"],"none":null,"items":[{"sku":"tea"},{"sku":["jam"]},{}]}`

	var earlier Filter
	for condition, want := range map[string]bool{
		`/n = 3.0`: true, `/n = "3"`: false, `/n != 3`: false,
		`/n < 3`: false, `/n <= 3`: true, `/n > 2.5`: true, `/n >= 3.5`: false,
		`/s > 0`: false, `/n < "a"`: false, `/none < 1`: false, `/s >= ""`: true,
		`/tags = "b"`: true, `/tags != "b"`: false, `/tags != "c"`: true, `/tags > "a"`: true,
		`/none = null`: true, `/other = null`: false, `/other != null`: true,
		`/none exists true`: true, `/items exists true`: true, `/other exists true`: false, `/other exists false`: true,
		`/s prefix "3"`: true, `/s prefix ""`: true, `/s prefix "33"`: false, `/n prefix ""`: false,
		`/items/sku = "jam"`: true, `/items/*/sku = "tea"`: true, `/items/0/sku = "jam"`: false,
		`/items/sku exists false`: false, `/items/price exists false`: true,
	} {
		parts := strings.Fields(condition)
		field, _ := ParsePointer(parts[0])
		c, err := NewCondition(field, parts[1], mustTerm(t, parts[2]))
		if got := (Filter{c}).PassesAny(valuesOf(value)); err != nil || got != want {
			t.Errorf("%s is %t and %v, want %t", condition, got, err, want)
		}

		// Conditions on the same field share their pass over its values.
		for _, other := range earlier {
			doc := Document(value)
			both := want && other.Holds(doc)
			if (Filter{c, other}).Passes(doc) != both || (Filter{other, c}).Passes(doc) != both {
				t.Errorf("%s together with %+v is not %t", condition, other, both)
			}
		}
		earlier = append(earlier, c)
	}
}

func TestNoOtherPartHidesAField(t *testing.T) {
	field, _ := ParsePointer("/a")
	isOne, _ := NewCondition(field, "=", mustTerm(t, "1"))
	deep := strings.Repeat("[", 20_000) + strings.Repeat("]", 20_000)

	for _, value := range []string{
		"\ufeff" + `{"a":1}`, `{"b":NaN,"a":1}`, `{"a":1,"b":` + deep + `}`, `{"b":"\\","c":"\"}]","a":1}`,
	} {
		if !(Filter{isOne}).PassesAny(valuesOf(value)) {
			t.Errorf("the filter misses %.40q", value)
		}
	}
}

// Stored values are arbitrary bytes, and are parsed under a key's lock.
func FuzzDocument(f *testing.F) {
	f.Add([]byte(`{"a":[1,"x",{"b":null}],"c":{"0":-1.5e3}}`))
	f.Add([]byte(`{"a":"\ud83d","c":[0]} `))
	f.Add([]byte(`{"a":[x{],"c":[1}}`))

	fields, _ := ParseProjection([]string{"/a/b", "/c/0", "/a/*", "/d"})
	f.Fuzz(func(t *testing.T, value []byte) {
		original := string(value)
		doc, ok := Parse(value)
		isObject := json.Valid(value) && strings.HasPrefix(strings.TrimSpace(original), "{")
		if isObject && !ok {
			t.Fatal("the object is no document")
		}

		for _, field := range fields {
			doc.VisitTerms(field, func(term Term) bool {
				if term != "" && len(term) <= 64 && SkipTerm(string(term)+"key", 64) != "key" {
					t.Errorf("the term %q does not delimit itself", term)
				}
				return true
			})
		}
		if chosen := fields.Apply(value); isObject && !json.Valid(chosen) || string(value) != original {
			t.Errorf("the chosen fields are %s, and the value has become %s", chosen, value)
		}
	})
}
