package table

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// keyOn returns a key. Each argument has one letter for each attribute.
func keyOn(partition, sort string) (key []KeyElement) {
	for _, name := range partition {
		key = append(key, KeyElement{string(name), Hash})
	}
	for _, name := range sort {
		key = append(key, KeyElement{string(name), Range})
	}
	return key
}

// indexOn returns an index that projects the given attributes, or all if there are none.
func indexOn(name, partition, sort string, projected ...string) IndexDefinition {
	ix := IndexDefinition{IndexName: name, KeySchema: keyOn(partition, sort)}
	if ix.Projection.ProjectionType = ProjectsAll; projected != nil {
		ix.Projection = Projection{ProjectsListed, projected}
	}
	return ix
}

func schemaOf(t testing.TB, d *Definition) *Schema {
	t.Helper()
	text, err := d.Encode()
	if err != nil {
		t.Fatalf("encoding the definition failed: %v", err)
	}

	s, err := NewSchema(text)
	if err != nil {
		t.Fatalf("parsing %s failed: %v", text, err)
	}
	return s
}

func exampleDefinition() *Definition {
	return &Definition{
		TableID:                "id",
		AttributeDefinitions:   []AttributeDefinition{{"p", String}, {"s", Number}, {"l", Binary}, {"g", String}},
		KeySchema:              keyOn("p", "s"),
		LocalSecondaryIndexes:  []IndexDefinition{indexOn("local", "p", "l", "x")},
		GlobalSecondaryIndexes: []IndexDefinition{indexOn("global", "gl", "s")},
		TimeToLiveAttribute:    "due",
		Tags:                   map[string]string{"b": "2", "a": "1"},
		Capacity:               Capacity{ProvisionedThroughput: &ProvisionedThroughput{1, 2}},
	}
}

const exampleEncoding = `{"TableId":"id","AttributeDefinitions":[{"AttributeName":"p","AttributeType":"S"},` +
	`{"AttributeName":"s","AttributeType":"N"},{"AttributeName":"l","AttributeType":"B"},` +
	`{"AttributeName":"g","AttributeType":"S"}],` +
	`"KeySchema":[{"AttributeName":"p","KeyType":"HASH"},{"AttributeName":"s","KeyType":"RANGE"}],` +
	`"LocalSecondaryIndexes":[{"IndexName":"local","KeySchema":[{"AttributeName":"p","KeyType":"HASH"},` +
	`{"AttributeName":"l","KeyType":"RANGE"}],"Projection":{"ProjectionType":"INCLUDE","NonKeyAttributes":["x"]}}],` +
	`"GlobalSecondaryIndexes":[{"IndexName":"global","KeySchema":[{"AttributeName":"g","KeyType":"HASH"},` +
	`{"AttributeName":"l","KeyType":"HASH"},{"AttributeName":"s","KeyType":"RANGE"}],` +
	`"Projection":{"ProjectionType":"ALL"}}],"TimeToLiveAttribute":"due","Tags":{"a":"1","b":"2"},` +
	`"ProvisionedThroughput":{"ReadCapacityUnits":1,"WriteCapacityUnits":2}}`

func TestDefinitionEncodingIsFrozen(t *testing.T) {
	if got, err := exampleDefinition().Encode(); got != exampleEncoding {
		t.Errorf("the encoding is %s with the error %v, want %s", got, err, exampleEncoding)
	}
	if got, err := ParseDefinition(exampleEncoding); !reflect.DeepEqual(got, exampleDefinition()) {
		t.Errorf("the parsed definition is %+v with the error %v", got, err)
	}
	if _, err := NewSchema(`{"Streams":true,` + exampleEncoding[1:]); err == nil {
		t.Error("a definition with an unknown setting is accepted")
	}
}

func TestDefinitionsAreValidated(t *testing.T) {
	type change = func(*Definition)
	names := func(n int) (list []string) {
		for i := range n {
			list = append(list, fmt.Sprint("name", i))
		}
		return list
	}

	key := func(elements ...KeyElement) change { return func(d *Definition) { d.KeySchema = elements } }
	attribute := func(name string, kind Type) change {
		return func(d *Definition) {
			d.AttributeDefinitions = append(d.AttributeDefinitions, AttributeDefinition{name, kind})
		}
	}
	local := func(ix IndexDefinition) change {
		return func(d *Definition) { d.LocalSecondaryIndexes = append(d.LocalSecondaryIndexes, ix) }
	}
	global := func(ix IndexDefinition) change {
		return func(d *Definition) { d.GlobalSecondaryIndexes = append(d.GlobalSecondaryIndexes, ix) }
	}
	several := func(n int, add func(IndexDefinition) change, projected ...string) change {
		return func(d *Definition) {
			for _, name := range names(n) {
				add(indexOn(name, "p", "l", projected...))(d)
			}
		}
	}
	projection := func(kind string, names ...string) change {
		return global(IndexDefinition{IndexName: "new", KeySchema: keyOn("g", ""), Projection: Projection{kind, names}})
	}
	tags := func(n, length int) change {
		return func(d *Definition) {
			for _, name := range names(n) {
				d.Tags[name] = strings.Repeat("x", length)
			}
		}
	}

	for i, c := range []struct {
		change change
		want   string
	}{
		{key(), "first KeySchemaElement is not a HASH"},
		{key(keyOn("", "s")...), "first KeySchemaElement is not a HASH"},
		{key(keyOn("ps", "")...), "second KeySchemaElement is not a RANGE"},
		{key(keyOn("p", "sl")...), "at most 1 HASH and 1 RANGE"},
		{key(keyOn("p", "p")...), "have the same name"},
		{key(keyOn("p", "z")...), "not defined in AttributeDefinitions. Keys: [p, z]"},
		{key(keyOn("p", "")...), "Table KeySchema does not have a range key"},
		{func(d *Definition) { d.AttributeDefinitions = nil }, "Some index key attribute have no definition"},
		{attribute("z", String), "does not exactly match"},
		{attribute("p", Number), "two attributes with the same name"},
		{attribute("z", Bool), "the type B, N or S"},
		{attribute("", String), "a name of 1 to 255 bytes"},
		{attribute(strings.Repeat("z", 256), String), "a name of 1 to 255 bytes"},
		{local(indexOn("new", "p", "")), "Index KeySchema does not have a range key"},
		{local(indexOn("new", "g", "s")), "same leading hash key"},
		{local(indexOn("new", "p", "sl")), "at most 1 HASH"},
		{global(indexOn("new", "pslg", "")), ""},
		{global(indexOn("new", "pslgp", "")), "at most 4 HASH"},
		{global(indexOn("local", "g", "")), "Duplicate index name: local"},
		{global(indexOn("ab", "g", "")), "must be 3 to 255 characters"},
		{global(indexOn("a b", "g", "")), "must be 3 to 255 characters"},
		{global(indexOn(ExpiryIndex, "g", "")), "must be 3 to 255 characters"},
		{global(indexOn(strings.Repeat("n", 255), "g", "")), ""},
		{global(indexOn(strings.Repeat("n", 256), "g", "")), "must be 3 to 255 characters"},
		{several(4, local), ""},
		{several(5, local), "limit of 5"},
		{several(19, global), ""},
		{several(20, global), "limit of 20"},
		{several(9, global, names(11)...), ""},
		{several(5, global, names(20)...), "exceeds limit of 100"},
		{projection(ProjectsKeys), ""},
		{projection("SOME"), "Unknown ProjectionType"},
		{projection(ProjectsKeys, "x"), "NonKeyAttributes is specified"},
		{projection(ProjectsListed), "NonKeyAttributes is not specified"},
		{projection(ProjectsListed, names(21)...), "at most 20 distinct names"},
		{projection(ProjectsListed, "x", "x"), "at most 20 distinct names"},
		{projection(ProjectsListed, ""), "at most 20 distinct names"},
		{func(d *Definition) { d.TimeToLiveAttribute = strings.Repeat("t", 256) }, "TimeToLive"},
		{tags(48, 1), ""},
		{tags(49, 1), "at most 50 tags"},
		{tags(1, MaxDefinitionBytes), "but the limit is 65536"},
	} {
		d := exampleDefinition()
		c.change(d)
		_, err := d.Encode()
		checkError(t, fmt.Sprint("case ", i), err, c.want)
	}
}

func TestSchemaDescribesItsIndexes(t *testing.T) {
	s := schemaOf(t, exampleDefinition())
	local, global := s.Index("local"), s.Index("global")
	item := itemOf(t, `{"p":{"S":"a"},"s":{"N":"1"},"l":{"B":"AA=="},"g":{"N":"1"},"x":{"S":""},"y":{"S":""}}`)

	if !local.IsLocal || global.IsLocal || global.Key.NumPartition != 2 || s.Index("absent") != nil {
		t.Errorf("the indexes are %+v", s.Indexes)
	}
	if got := s.KeyNames(global); !slices.Equal(got, []string{"p", "s", "g", "l"}) {
		t.Errorf("the names in a key of the global index are %v", got)
	}
	if got := local.Project(item); !got.Equal(item.Select("p", "s", "l", "x")) || len(got) != 4 || local.Projects("y") {
		t.Errorf("the local index returns %s", got.JSON())
	}
	if got := global.Project(item); !got.Equal(item) || !global.Projects("y") {
		t.Errorf("the global index returns %s", got.JSON())
	}
	if !local.Key.Covers(item) || global.Key.Covers(item) {
		t.Error("the item must be in the local index only, because g has another type than the global index needs")
	}
	if key, isEnabled := s.ExpiryKey(); !isEnabled || fmt.Sprint(key.Fields()) != "[N:due]" {
		t.Errorf("the index for time to live has the fields %v", key.Fields())
	}
}

func TestCacheKeepsOnlyValidSchemas(t *testing.T) {
	var c Cache
	first, _ := c.Schema(exampleEncoding)
	if second, err := c.Schema(exampleEncoding); err != nil || first != second {
		t.Errorf("the second call has returned another schema, or the error %v", err)
	}
	if _, err := c.Schema("{}"); err == nil || len(c.schemas) != 1 {
		t.Errorf("an invalid definition has the error %v, and leaves %d schemas", err, len(c.schemas))
	}
}

func FuzzNewSchema(f *testing.F) {
	f.Add(exampleEncoding)
	f.Add(`{"AttributeDefinitions":[{"AttributeName":"p","AttributeType":"B"}],` +
		`"KeySchema":[{"AttributeName":"p","KeyType":"HASH"}]}`)
	f.Add("null")

	f.Fuzz(func(t *testing.T, text string) {
		s, err := NewSchema(text)
		if err != nil || len(text) > MaxDefinitionBytes/8 {
			return
		}

		item := Item{}
		for _, a := range s.AttributeDefinitions {
			item[a.AttributeName] = Value{Type: a.AttributeType, Text: "1"}
		}

		key, err := s.CheckItem(item)
		if again := schemaOf(t, &s.Definition); err != nil || again.CheckStored(key, item.JSON()) != nil {
			t.Errorf("the table does not accept %s: %v", item.JSON(), err)
		}
	})
}
