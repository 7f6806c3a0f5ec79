package dynamodb

import (
	"cmp"
	"slices"

	"starling/store/table"
	"starling/store/table/expression"
)

// This file serves PutItem, UpdateItem and DeleteItem.

// A conditionalWrite holds the parameters that all writes have, also within a transaction.
type conditionalWrite struct {
	TableName                           *string
	ConditionExpression                 *string
	ReturnValuesOnConditionCheckFailure string
	expression.Scope
}

// compile returns the change with its expressions. update may be nil.
func (r *conditionalWrite) compile(kind expression.Kind, update *string) (change expression.Change, err error) {
	var v constraints
	change.Kind = kind
	change.ReturnsFailed = returnsFailed(&v, r.ReturnValuesOnConditionCheckFailure)

	if change.Update, err = r.Update(update); err != nil {
		return change, err
	}

	change.Condition, err = r.Condition("ConditionExpression", r.ConditionExpression)
	return change, cmp.Or(v.err(), err, r.CheckUsed())
}

// returnsFailed checks the parameter ReturnValuesOnConditionCheckFailure.
func returnsFailed(v *constraints, value string) bool {
	enum(v, "returnValuesOnConditionCheckFailure", value, "ALL_OLD", "NONE")
	return value == "ALL_OLD"
}

// A singleWrite holds the parameters of a write that is a request of its own.
type singleWrite struct {
	conditionalWrite
	Expected            map[string]expression.Comparison
	ConditionalOperator string
	ReturnValues        expression.Returns
	capacityRequest
	metricsRequest
}

// An updateParameters holds the two ways to describe an update.
type updateParameters struct {
	UpdateExpression *string
	AttributeUpdates map[string]expression.AttributeUpdate
}

type putItemRequest struct {
	singleWrite
	Item table.Item
}

type deleteItemRequest struct {
	singleWrite
	Key table.Item
}

type updateItemRequest struct {
	singleWrite
	updateParameters
	Key table.Item
}

func (c *call) putItem(r *putItemRequest) (any, error) {
	return c.serveWrite(&r.singleWrite, expression.PutItem, r.Item, updateParameters{})
}

func (c *call) deleteItem(r *deleteItemRequest) (any, error) {
	return c.serveWrite(&r.singleWrite, expression.DeleteItem, r.Key, updateParameters{})
}

func (c *call) updateItem(r *updateItemRequest) (any, error) {
	return c.serveWrite(&r.singleWrite, expression.UpdateItem, r.Key, r.updateParameters)
}

// check applies the rules that need no parser.
func (r *singleWrite) check(c *call, kind expression.Kind, item table.Item, u updateParameters) error {
	var v constraints
	r.begin(c, &v)
	r.metricsRequest.check(&v)
	enum(&v, "returnValues", r.ReturnValues, "ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW")
	enum(&v, "conditionalOperator", r.ConditionalOperator, "AND", "OR")

	if kind == expression.PutItem {
		v.require("item", item != nil)
	} else {
		v.require("key", item != nil)
	}
	if err := cmp.Or(checkTableName(r.TableName), v.err()); err != nil {
		return err
	}

	older := []parameter{
		{"AttributeUpdates", u.AttributeUpdates != nil},
		{"Expected", r.Expected != nil},
		{"ConditionalOperator", r.ConditionalOperator != ""},
	}
	expressions := []parameter{
		{"UpdateExpression", u.UpdateExpression != nil},
		{"ConditionExpression", r.ConditionExpression != nil},
	}

	if kind != expression.UpdateItem {
		expressions = expressions[1:]
		if !slices.Contains([]expression.Returns{"", expression.ReturnsNone, expression.ReturnsOld}, r.ReturnValues) {
			return table.Invalidf("ReturnValues can only be ALL_OLD or NONE")
		}
	}
	return checkStyles(r.Names != nil, r.Values != nil, older, expressions)
}

func (c *call) serveWrite(r *singleWrite, kind expression.Kind, item table.Item, u updateParameters) (any, error) {
	if err := r.check(c, kind, item, u); err != nil {
		return nil, err
	}

	change, err := r.compile(kind, u.UpdateExpression)
	if err == nil && change.Condition == nil {
		change.Condition, err = expression.CompileComparisons(r.Expected, r.ConditionalOperator)
	}
	if err == nil && u.AttributeUpdates != nil {
		change.Update, err = expression.CompileUpdates(u.AttributeUpdates)
	}
	if change.Returns = r.ReturnValues; err != nil {
		return nil, err
	}

	t, err := c.findTable(*r.TableName)
	if err != nil {
		return nil, err
	}

	w, err := c.newWrite(t, change, item)
	if err != nil {
		return nil, err
	}

	attributes, err := c.writeItem(w)
	return struct {
		Attributes            rawItem            `json:",omitzero"`
		ConsumedCapacity      *consumedCapacity  `json:",omitempty"`
		ItemCollectionMetrics *collectionMetrics `json:",omitempty"`
	}{attributes, c.capacity.only(), r.of(w)}, err
}
