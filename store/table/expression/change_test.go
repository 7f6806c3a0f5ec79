package expression_test

import (
	"bytes"
	"cmp"
	"strings"
	"testing"

	"starling/store/table"
	"starling/store/table/expression"
)

// transmit returns c as its item's owner decodes it.
func transmit(t testing.TB, c *expression.Change) *expression.Change {
	t.Helper()
	encoded := c.Encode()
	decoded, err := expression.DecodeChange(encoded)
	if err != nil {
		t.Fatalf("decoding %s failed: %v", encoded, err)
	}
	if again := decoded.Encode(); !bytes.Equal(again, encoded) {
		t.Fatalf("%s has changed to %s in a round trip", encoded, again)
	}
	return decoded
}

const frozenChange = `{"Kind":2,"Condition":{"Op":"OR","Args":[` +
	`{"Op":"attribute_not_exists","Args":[{"Path":[{"Name":"n"}]}]},` +
	`{"Op":"<","Args":[{"Path":[{"Name":"l"},{"IsIndex":true}]},{"Ref":1}]}]},"Update":[` +
	`{"Verb":"REMOVE","Path":[{"Name":"l"},{"Index":2,"IsIndex":true}]},` +
	`{"Verb":"ADD","Path":[{"Name":"n"}],"Operand":{"Ref":1}},` +
	`{"Verb":"SET","Path":[{"Name":"s"}],"Operand":{"Ref":2}}],` +
	`"IndexKeys":[{"Name":"s","Type":"S","MaxBytes":9,"Index":"byS"}],` +
	`"Returns":"ALL_NEW","ReturnsFailed":true,"ReportsItems":true,"Values":[{"N":"2"},{"S":"hello"}]}` +
	"\n" + `{"p":{"N":"1"}}`

// Nodes of different releases exchange these encodings.
func TestEncodingsAreFrozen(t *testing.T) {
	scope := newScope(t)
	condition, _ := scope.Condition("Condition", new("attribute_not_exists(n) OR l[0] < :2"))
	update, _ := scope.Update(new("SET s = :hello ADD n :2 REMOVE l[2]"))
	c := &expression.Change{
		Kind: expression.UpdateItem, Condition: condition, Update: update, Item: []byte(`{"p":{"N":"1"}}`),
		IndexKeys: []table.KeyAttribute{{Name: "s", Type: table.String, MaxBytes: 9, Index: "byS"}},
		Returns:   expression.ReturnsNew, ReturnsFailed: true, ReportsItems: true,
	}
	if got := string(transmit(t, c).Encode()); got != frozenChange || c.LiteralBytes() != 2+5 {
		t.Errorf("the change has %d bytes of literals, and the encoding\n%s\nwant\n%s",
			c.LiteralBytes(), got, frozenChange)
	}

	for want, o := range map[string]expression.Outcome{
		"\x01\x00":          {Status: expression.Applied},
		"\x01\x01t\x03oldn": {Status: expression.Applied, Text: []byte("t"), Old: []byte("old"), New: []byte("n")},
		"\x02\x00\x00n":     {Status: expression.AppliedEarlier, New: []byte("n")},
		"\x03\x00\x01o":     {Status: expression.ConditionFailed, Old: []byte("o")},
		"\x04\x02no":        {Status: expression.Invalid, Text: []byte("no")},
	} {
		if got := o.Append(nil); string(got) != want || string(expression.DecodeOutcome(got).Append(nil)) != want {
			t.Errorf("%+v has the encoding %q or changes in a round trip, want %q", o, got, want)
		}
	}
}

const pathA = `"Path":[{"Name":"a"}]`

var malformedChanges = []string{
	``, `null`, `{"Kind":4}`, `{"Kind":1}`, `{"Returns":"SOME"}`, `{"Later":true}`,
	`{"Condition":{}}`,
	`{"Condition":{` + pathA + `}}`,
	`{"Condition":{"Op":"NOT"}}`,
	`{"Condition":{"Op":"AND","Args":[null]}}`,
	`{"Condition":{"Op":"BETWEEN","Args":[{` + pathA + `}]}}`,
	`{"Condition":{"Op":"<=>","Args":[{` + pathA + `},{` + pathA + `}]}}`,
	`{"Condition":{"Op":"=","Args":[{` + pathA + `},{"Ref":1}]}}`,
	`{"Condition":{"Op":"=","Args":[{` + pathA + `},{"Ref":1}]},"Values":[null]}`,
	`{"Condition":{"Op":"=","Args":[{` + pathA + `},{"Op":"size"}]}}`,
	`{"Update":[{"Verb":"REMOVE"}]}`,
	`{"Update":[{"Verb":"MOVE",` + pathA + `}]}`,
	`{"Update":[{"Verb":"SET",` + pathA + `}]}`,
	`{"Update":[{"Verb":"SET",` + pathA + `,"Operand":{"Op":"+"}}]}`,
	`{"Update":[{"Verb":"ADD",` + pathA + `,"Operand":{` + pathA + `}}]}`,
	`{"Update":[{"Verb":"REMOVE","Path":[{"Name":"l"},{"Index":-1,"IsIndex":true}]}]}`,
	`{"Update":[{"Verb":"REMOVE",` + pathA + `},{"Verb":"REMOVE",` + pathA + `}]}`,
	`{"Update":[{"Verb":"REMOVE","Path":[{"Name":"b"}]},{"Verb":"REMOVE",` + pathA + `}]}`,
}

func TestMalformedEncodingsAreRejected(t *testing.T) {
	for _, text := range append(malformedChanges, `{"Condition":`+strings.Repeat(`{"Op":"NOT","Args":[`, 1<<16)) {
		if _, err := expression.DecodeChange([]byte(text)); err == nil {
			t.Errorf("the change %.200s is accepted", text)
		}
	}

	for _, text := range []string{"", "\x01", "\x01\x02t", "\x01\x00\x02o", "\x01\xff\xff\xff\xff\x7f"} {
		if got := expression.DecodeOutcome([]byte(text)); got.Status != 0 {
			t.Errorf("the outcome %q is decoded as %+v", text, got)
		}
	}
}

func TestChangesApplyAndReturnAttributes(t *testing.T) {
	type change = expression.Change
	jsonOf := func(attributes string) []byte {
		if attributes == "" {
			return nil
		}
		return itemOf(t, attributes).JSON()
	}

	const old, updated = `'p': 1, 'n': 1, 'gone': 1`, `'p': 1, 'n': 2, 's': 'a'`
	isTrue, isFalse := conditionOf(t, "n = :1"), conditionOf(t, "n = :2")
	update := func(key string, returns expression.Returns) change {
		u := updateOf(t, "ADD n :1 SET s = :a REMOVE gone")
		return change{Kind: expression.UpdateItem, Item: jsonOf(key), Update: u, Returns: returns}
	}

	for i, c := range []struct {
		change                 change
		stored, next, returned string
		status                 expression.Status
	}{
		{change{Kind: expression.CheckItem, Condition: isTrue}, old, old, "", 0},
		{change{Kind: expression.PutItem, Item: jsonOf(updated)}, old, updated, "", 0},
		{change{Kind: expression.DeleteItem, Condition: isTrue, Returns: expression.ReturnsOld}, old, "", old, 0},
		{change{Kind: expression.DeleteItem, Condition: isTrue}, "", "", "", expression.ConditionFailed},
		{change{Condition: isFalse, Returns: expression.ReturnsOld}, old, "", "", expression.ConditionFailed},
		{change{Condition: isFalse, ReturnsFailed: true}, old, "", old, expression.ConditionFailed},
		{update("", expression.ReturnsNone), old, updated, "", 0},
		{update("", expression.ReturnsOld), old, updated, old, 0},
		{update("", expression.ReturnsNew), old, updated, updated, 0},
		{update("", expression.ReturnsUpdatedOld), old, updated, `'n': 1, 'gone': 1`, 0},
		{update("", expression.ReturnsUpdatedNew), old, updated, `'n': 2, 's': 'a'`, 0},
		{update(`'p': 2`, expression.ReturnsUpdatedOld), "", `'p': 2, 'n': 1, 's': 'a'`, "", 0},
		{update("", expression.ReturnsNew), "", "", "", 0},
	} {
		c.change.ReportsItems = true
		next, o, err := transmit(t, &c.change).Apply(jsonOf(c.stored))
		if err != nil || o.Status != cmp.Or(c.status, expression.Applied) ||
			!bytes.Equal(next, jsonOf(c.next)) || !bytes.Equal(o.Text, jsonOf(c.returned)) {
			t.Errorf("case %d leaves %s and returns %s, with the status %d and the error %v",
				i, next, o.Text, o.Status, err)
		}
		if o.Status != expression.Applied {
			continue
		}
		if !bytes.Equal(o.Old, jsonOf(c.stored)) || !bytes.Equal(o.New, next) {
			t.Errorf("case %d reports the items %s and %s", i, o.Old, o.New)
		}

		// A retry knows only the new item.
		needsOld := c.change.Returns == expression.ReturnsOld || c.change.Returns == expression.ReturnsUpdatedOld
		got, isKnown := c.change.Attributes(expression.Outcome{Status: expression.AppliedEarlier, Text: next})
		if isKnown == needsOld || isKnown && !bytes.Equal(got, o.Text) {
			t.Errorf("a retry of case %d returns %s and %t", i, got, isKnown)
		}
	}
}

func TestUpdateMustSuitTheKeysOfIndexes(t *testing.T) {
	for text, want := range map[string]string{
		"SET s = :a": "", "REMOVE s": "",
		"SET s = n": "Type mismatch for Index Key s", "SET s = :empty": "empty string",
	} {
		c := expression.Change{Kind: expression.UpdateItem, Update: updateOf(t, text)}
		c.IndexKeys = []table.KeyAttribute{{Name: "s", Type: table.String, MaxBytes: 9, Index: "byS"}}

		_, o, err := c.Apply(exampleItem(t).JSON())
		if err != nil || (o.Status == expression.Invalid) != (want != "") || !strings.Contains(string(o.Text), want) {
			t.Errorf("%s has the status %d, the text %q and the error %v, want %q", text, o.Status, o.Text, err, want)
		}
	}
}

func FuzzDecodeChange(f *testing.F) {
	f.Add([]byte(frozenChange))
	for _, text := range malformedChanges {
		f.Add([]byte(text))
	}
	for _, c := range updates {
		f.Add((&expression.Change{Kind: expression.UpdateItem, Update: updateOf(f, c.text)}).Encode())
	}
	for _, text := range conditions[true] {
		f.Add((&expression.Change{Condition: conditionOf(f, text)}).Encode())
	}
	stored := exampleItem(f).JSON()

	f.Fuzz(func(t *testing.T, encoded []byte) {
		c, err := expression.DecodeChange(encoded)
		if err != nil {
			return
		}

		next, _, err := transmit(t, c).Apply(stored)
		if _, parseErr := table.ParseItem(next); err != nil || parseErr != nil && c.Kind != expression.PutItem {
			t.Errorf("%s leaves %s with the error %v", encoded, next, err)
		}
	})
}

func FuzzDecodeOutcome(f *testing.F) {
	f.Add([]byte("\x01\x01t\x03oldnew"))
	f.Add([]byte("\x04\x7ftoo short"))

	f.Fuzz(func(t *testing.T, encoded []byte) {
		if o := expression.DecodeOutcome(encoded); o.Status != 0 && !bytes.HasPrefix(encoded, o.Append(nil)) {
			t.Errorf("%q is decoded as %+v", encoded, o)
		}
	})
}
