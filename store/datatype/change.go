package datatype

import (
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
)

// This file lists the kinds of change to a linearizable register. Each has a [register.Evaluator].

// Change returns the mutation as a conditional change of a linearizable register.
func (m Mutation) Change(condition register.Condition) register.Change {
	change := register.Change{Value: m.Sibling(), If: condition}
	switch op := m.Op.(type) {
	case *Add:
		change.Value.Value = op.asPatch()
		change.Value.Meta = patchMeta(op.IsExpiryInitial)
		change.Evaluator = patchEvaluator{}
	case *Patch:
		change.Value.Meta = patchMeta(op.IsExpiryInitial, anyNumber)
		change.Evaluator = patchEvaluator{}
	case *ItemChange:
		change.Evaluator = itemEvaluator{}
	case *Edit:
		change.Evaluator = (*register.Edit)(op)
	case *Program:
		change.Evaluator = &register.Program{Code: op.Code}
	}

	return change
}

// A ChangeKind is the form in which a node sends a [register.Evaluator] to another. An owner of an
// earlier release skips a field that it does not know, and would store the change as a put. A new
// kind therefore needs a feature of package state.
type ChangeKind struct {
	Edit *redisvalue.Edit
	// Code is either the code of a program, or a zero byte and the name of an evaluator.
	Code []byte
}

const patchCode, itemCode = "\x00patch", "\x00item"

// KindOf returns the kind of an evaluator, which is zero for nil.
func KindOf(e register.Evaluator) ChangeKind {
	switch e := e.(type) {
	case nil:
		return ChangeKind{}
	case *register.Edit:
		return ChangeKind{Edit: (*redisvalue.Edit)(e)}
	case *register.Program:
		return ChangeKind{Code: e.Code}
	case patchEvaluator:
		return ChangeKind{Code: []byte(patchCode)}
	case itemEvaluator:
		return ChangeKind{Code: []byte(itemCode)}
	}
	panic("datatype: an evaluator has no kind")
}

// Evaluator is the inverse of [KindOf].
func (k ChangeKind) Evaluator() register.Evaluator {
	switch {
	case string(k.Code) == patchCode:
		return patchEvaluator{}
	case string(k.Code) == itemCode:
		return itemEvaluator{}
	case k.Code != nil:
		return &register.Program{Code: k.Code}
	case k.Edit != nil:
		return (*register.Edit)(k.Edit)
	}
	return nil
}
