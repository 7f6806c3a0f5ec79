package datatype

import (
	"errors"
	"reflect"
	"testing"

	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/table/expression"
)

func TestItemChangeWritesOnlyIfItIsApplied(t *testing.T) {
	const first, second = `{"a":{"N":"1"}}`, `{"b":{"N":"1"}}`
	put := expression.Change{Kind: expression.PutItem, Item: []byte(second)}
	remove := expression.Change{Kind: expression.DeleteItem}
	removeIfB := expression.Change{
		Kind: expression.DeleteItem, Condition: expression.Apply(expression.Exists, expression.Named("b")),
	}
	copyB := expression.Change{Kind: expression.UpdateItem, Update: expression.Update{
		{Verb: expression.Set, Path: expression.Attribute("c"), Operand: expression.Named("b")},
	}}

	for name, c := range map[string]struct {
		stored  string
		encoded []byte
		want    string
		status  expression.Status
		err     error
	}{
		"a put":              {first, put.Encode(), second, expression.Applied, nil},
		"a delete":           {first, remove.Encode(), "", expression.Applied, nil},
		"an update":          {second, copyB.Encode(), `{"b":{"N":"1"},"c":{"N":"1"}}`, expression.Applied, nil},
		"a false condition":  {first, removeIfB.Encode(), first, expression.ConditionFailed, register.ErrRejected},
		"a missing operand":  {first, copyB.Encode(), first, expression.Invalid, register.ErrRejected},
		"a malformed change": {first, []byte(`{"Condition":{"Op":"NOT"}}`), first, 0, ErrModeMismatch},
		"a malformed item":   {"text", copyB.Encode(), "text", 0, ErrModeMismatch},
	} {
		var d register.Draft
		d.Replace(PutItem([]byte(c.stored)).sibling())

		change := Mutation{Op: &ItemChange{Encoded: c.encoded}}.Change(register.Condition{})
		if !KeepsItemsValid(change.Evaluator) || KeepsItemsValid(patchEvaluator{}) {
			t.Fatal("KeepsItemsValid must hold for the evaluator of items only")
		}

		report, err := d.Apply(change)
		got, status := d.Sibling(), expression.DecodeOutcome(report.Reply).Status
		want := object.Sibling{Tombstone: true}
		if c.want != "" {
			want = PutItem([]byte(c.want)).sibling()
		}
		if !errors.Is(err, c.err) || status != c.status || !reflect.DeepEqual(got, want) {
			t.Errorf("%s leaves %q with the status %d and the error %v, want %q, %d and %v",
				name, got.Value, status, err, c.want, c.status, c.err)
		}
	}
}

func TestRetryOfItemChangeRecallsWhatIsStillKnown(t *testing.T) {
	var e itemEvaluator
	outcome := expression.Outcome{Status: expression.Applied, Text: []byte("text"), Old: []byte("old")}
	kept := e.Keep(register.Report{Reply: outcome.Append(nil)})

	for _, c := range []struct {
		kept, written []byte
		status        expression.Status
		text          string
		err           error
	}{
		{kept, []byte("item"), expression.Applied, "text", nil},
		{nil, []byte("item"), expression.AppliedEarlier, "item", nil},
		{nil, nil, 0, "", register.ErrResultLost},
	} {
		report, err := e.Recall(c.kept, c.written)
		got := expression.DecodeOutcome(report.Reply)
		if err != c.err || got.Status != c.status || string(got.Text) != c.text || got.Old != nil {
			t.Errorf("Recall(%q, %q) returns %+v and the error %v", c.kept, c.written, got, err)
		}
	}
}
