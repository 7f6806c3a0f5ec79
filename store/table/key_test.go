package table

import (
	"cmp"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"
)

// schemaWith returns a table with the partition key p, the sort key s, and an index on g.
func schemaWith(t testing.TB, partition, sort Type) *Schema {
	t.Helper()
	d := Definition{
		AttributeDefinitions:   []AttributeDefinition{{"p", partition}, {"s", sort}, {"g", String}},
		KeySchema:              keyOn("p", "s"),
		GlobalSecondaryIndexes: []IndexDefinition{indexOn("byG", "g", "")},
	}
	return schemaOf(t, &d)
}

func TestKeyEncodingsAreFrozen(t *testing.T) {
	for _, c := range []struct{ partition, sort, want string }{
		{`{"S":"ada"}`, `{"S":"2026/03"}`, "ada/2026/03"},
		{`{"S":"a/b%"}`, `{"B":"AP8="}`, "a%2Fb%25/\x00\xff"},
		{`{"N":"1.50"}`, `{"N":"120"}`, "1.5/p50312"},
		{`{"B":"//8="}`, `{"N":"-0.012"}`, "__8/n50087~"},
		{
			`{"S":"` + strings.Repeat("x", 201) + `"}`, `{"N":"0"}`,
			strings.Repeat("x", 155) + "%#hKBnjJCTf13PmZTVhmZo2muZUQnIrYRUEFWbSKTsr-0/o",
		},
	} {
		key := itemOf(t, `{"p":`+c.partition+`,"s":`+c.sort+`}`)
		if got, err := schemaWith(t, key["p"].Type, key["s"].Type).KeyOf(key); got != c.want {
			t.Errorf("the key of %s is %q with the error %v, want %q", key.JSON(), got, err, c.want)
		}
	}
}

// checkKeys checks invariant 2 for two keys, and that the keys are distinct if the items are.
func checkKeys(t *testing.T, s *Schema, a, b Item) {
	t.Helper()
	keyA, errA := s.KeyOf(a)
	keyB, errB := s.KeyOf(b)
	if err := cmp.Or(errA, errB); err != nil {
		t.Fatalf("%s or %s is rejected: %v", a.JSON(), b.JSON(), err)
	}

	prefixA, _, _ := strings.Cut(keyA, Delimiter)
	prefixB, _, _ := strings.Cut(keyB, Delimiter)
	order, _ := a["s"].Compare(b["s"])

	switch {
	case len(keyA) > MaxKeyBytes, len(prefixA) > maxPlainBytes, !utf8.ValidString(prefixA):
		t.Fatalf("the key %q is too long, or its prefix is not UTF-8", keyA)
	case prefixA != EncodePartitionKey(a["p"]), (prefixA == prefixB) != a["p"].Equal(b["p"]):
		t.Fatalf("%s and %s have the prefixes %q and %q", a.JSON(), b.JSON(), prefixA, prefixB)
	case prefixA == prefixB && cmp.Compare(keyA, keyB) != order, cmp.Compare(a["s"].Term(), b["s"].Term()) != order:
		t.Fatalf("the keys or the terms of %s and %s do not have the order %d", a.JSON(), b.JSON(), order)
	}
}

func TestKeysAreDistinctAndSortLikeTheirValues(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	random := func(kind Type, maxBytes int) Value {
		if kind == Number {
			return randomNumber(r)
		}

		pieces := []string{"/", "%", "%2F", "%25", "%#", "\x00", "a", "é", "\uffff", "😀"}
		if kind == Binary {
			pieces = append(pieces, "\xff", "\x80")
		}

		text := strings.Repeat("x", []int{0, 0, 147, 153, 198, maxBytes - 8}[r.IntN(6)])
		for range 1 + r.IntN(2) {
			text += pieces[r.IntN(len(pieces))]
		}
		return Value{Type: kind, Text: text}
	}

	for _, partition := range []Type{String, Number, Binary} {
		for _, sort := range []Type{String, Number, Binary} {
			s := schemaWith(t, partition, sort)
			for range 2000 {
				a := Item{"p": random(partition, MaxPartitionKeyBytes), "s": random(sort, MaxSortKeyBytes)}
				b := Item{"p": random(partition, MaxPartitionKeyBytes), "s": random(sort, MaxSortKeyBytes)}
				checkKeys(t, s, a, b)
				checkKeys(t, s, a, Item{"p": a["p"], "s": b["s"]})
			}
		}
	}
}

func FuzzKeys(f *testing.F) {
	long := strings.Repeat("é", 150)
	f.Add("a/b", "c", "a", "b/c")
	f.Add("/", "a", "%2F", "a")
	f.Add("a", "a\x00", "a", "a")
	f.Add(long+"a", "a", long+"b", "a")
	f.Add(long, "a", EncodePartitionKey(stringOf(long)), "a")
	s := schemaWith(f, String, Binary)

	f.Fuzz(func(t *testing.T, partitionA, sortA, partitionB, sortB string) {
		a := Item{"p": stringOf(strings.ToValidUTF8(partitionA, "")), "s": {Type: Binary, Text: sortA}}
		b := Item{"p": stringOf(strings.ToValidUTF8(partitionB, "")), "s": {Type: Binary, Text: sortB}}
		if s.Key.Check(a) == nil && s.Key.Check(b) == nil {
			checkKeys(t, s, a, b)
		}
	})
}

func TestKeyAttributesAreChecked(t *testing.T) {
	s := schemaWith(t, String, Binary)
	text := func(kind Type, length int) Value { return Value{Type: kind, Text: strings.Repeat("1", length)} }
	p, sort := text(String, 1), text(Binary, 1)

	for _, c := range []struct {
		item          Item
		asItem, asKey string
	}{
		{Item{"p": text(String, 2048), "s": text(Binary, 1024)}, "", ""},
		{Item{"p": text(String, 2049), "s": sort}, "limit of 2048 bytes", "limit of 2048 bytes"},
		{Item{"p": p, "s": text(Binary, 1025)}, "limit of 1024 bytes", "limit of 1024 bytes"},
		{Item{"p": text(String, 0), "s": sort}, "empty string value. Key: p", "empty string value"},
		{Item{"p": p, "s": text(Binary, 0)}, "empty binary value. Key: s", "empty binary value"},
		{Item{"p": p}, "Missing the key s", "does not match the schema"},
		{Item{"p": p, "s": p}, "Type mismatch for key s expected: B actual: S", "does not match the schema"},
		{Item{"p": p, "s": sort, "g": p}, "", "does not match the schema"},
		{Item{"p": p, "s": sort, "g": sort}, "Type mismatch for Index Key g", "does not match the schema"},
		{Item{"p": p, "s": sort, "g": text(String, 0)}, "IndexName: byG, IndexKey: g", "does not match the schema"},
		{Item{"p": p, "s": sort, "x": text(String, MaxItemBytes)}, "Item size", "does not match the schema"},
	} {
		_, err := s.CheckItem(c.item)
		checkError(t, "the item "+string(c.item.JSON()), err, c.asItem)
		_, err = s.KeyOf(c.item)
		checkError(t, "the key "+string(c.item.JSON()), err, c.asKey)
	}
}

func TestOnlyItemsCanBeStored(t *testing.T) {
	const key = `"p":{"S":"a"},"s":{"N":"1.0"}`
	s := schemaWith(t, String, Number)

	for value, isItem := range map[string]bool{
		`{` + key + `}`:                         true,
		` {` + key + `, "g": {"N": "1"}} `:      true, // The item may be older than the index.
		``:                                      false,
		`null`:                                  false,
		`[]`:                                    false,
		`text`:                                  false,
		`{"p":"a","s":1}`:                       false,
		`{"p":{"S":"a"}}`:                       false,
		`{"p":{"S":"a"},"s":{"N":"2"}}`:         false,
		`{` + key:                               false,
		`{` + key + `}{}`:                       false,
		`{` + key + `,"":{"S":""}}`:             false,
		`{` + key + ",\"x\":{\"S\":\"\xff\"}}":  false,
		`{` + key + `,"g":{"S":"a","S":null}}`:  false,
		`{"p":{"S":"another key"},` + key + `}`: false,
		`{` + key + `,"x":{"S":"` + strings.Repeat("x", MaxItemBytes) + `"}}`: false,
	} {
		if err := s.CheckStored("a/p5011", []byte(value)); (err == nil) != isItem {
			t.Errorf("storing %.100s has the error %v", value, err)
		}
	}
}
