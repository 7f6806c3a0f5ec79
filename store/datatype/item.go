package datatype

import (
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/table"
	"starling/store/table/expression"
)

// An ItemChange writes an item of a table. The reply to it is an encoded [expression.Outcome], also
// if it is rejected.
type ItemChange struct {
	// Encoded is the result of [expression.Change.Encode].
	Encoded []byte
}

func (c *ItemChange) sibling() object.Sibling { return object.Sibling{Value: c.Encoded} }
func (*ItemChange) defaultMode() Mode         { return Linearizable }

// PutItem returns the operation that stores the JSON of a valid item.
func PutItem(item []byte) *Put { return &Put{Value: item, ContentType: jsonType, IsItem: true} }

// KeepsItemsValid reports whether e leaves only valid items in a table.
func KeepsItemsValid(e register.Evaluator) bool { return e == itemEvaluator{} }

// An itemEvaluator applies the [ItemChange] that is the value of its input.
type itemEvaluator struct{}

func (itemEvaluator) Evaluate(input object.Sibling, d register.Draft) (object.Sibling, register.Report, error) {
	change, err := expression.DecodeChange(input.Value)
	if err != nil {
		return input, register.Report{}, modeMismatchf("the change of the item is malformed: %w", err)
	}

	next, outcome, err := change.Apply(d.Sibling().Value)
	if tooLarge := table.CheckJSONSize(next, d.MaxBytes); tooLarge != nil && len(next) > len(d.Sibling().Value) {
		outcome = expression.Outcome{Status: expression.Invalid, Text: []byte(tooLarge.Error())}
	}
	report := register.Report{Reply: outcome.Append(nil)}

	switch {
	case err != nil:
		return input, register.Report{}, modeMismatchf("the key does not hold an item: %w", err)
	case outcome.Status != expression.Applied:
		return input, report, register.ErrRejected
	case len(next) == 0:
		return object.Sibling{Tombstone: true}, report, nil
	}
	return PutItem(next).sibling(), report, nil
}

// Keep omits the items, which only serve to compute the consumed capacity.
func (itemEvaluator) Keep(r register.Report) []byte {
	o := expression.DecodeOutcome(r.Reply)
	return expression.Outcome{Status: o.Status, Text: o.Text}.Append(nil)
}

func (itemEvaluator) Recall(kept, written []byte) (register.Report, error) {
	switch {
	case len(kept) > 0:
		return register.Report{Reply: kept}, nil
	case len(written) > 0:
		outcome := expression.Outcome{Status: expression.AppliedEarlier, Text: written}
		return register.Report{Reply: outcome.Append(nil)}, nil
	}
	return register.Report{}, register.ErrResultLost
}
