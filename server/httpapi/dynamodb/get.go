package dynamodb

import (
	"cmp"
	"slices"

	"starling/client/admin"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/store/object"
	"starling/store/table"
	"starling/store/table/expression"
)

// A selection holds the parameters that choose the attributes of a get.
type selection struct {
	AttributesToGet          []string
	ProjectionExpression     *string
	ExpressionAttributeNames map[string]string
}

func (s *selection) compile() (expression.Projection, error) {
	err := checkStyles(s.ExpressionAttributeNames != nil, false,
		[]parameter{{"AttributesToGet", s.AttributesToGet != nil}},
		[]parameter{{"ProjectionExpression", s.ProjectionExpression != nil}})
	if err != nil {
		return nil, err
	}
	if s.ProjectionExpression == nil {
		return expression.CompileAttributes(s.AttributesToGet)
	}

	scope := expression.Scope{Names: s.ExpressionAttributeNames}
	projection, err := scope.Projection(s.ProjectionExpression)
	return projection, cmp.Or(err, scope.CheckUsed())
}

// A get is the read of one item, on its own or as a part of a batch or a transaction.
type get struct {
	table *target
	key   string
	// project returns the attributes to send, or nil if the item counts as absent. If project is
	// nil, the whole item is sent.
	project func(table.Item) table.Item
	// isConsistent affects only the consumed capacity.
	isConsistent bool
}

// newGet authorizes the read of the item with the given key attributes.
func (c *call) newGet(t *target, key table.Item, p expression.Projection, isConsistent bool) (g get, err error) {
	g = get{table: t, isConsistent: isConsistent}
	if p != nil {
		g.project = func(item table.Item) table.Item { return orEmpty(p.Of(item)) }
	}
	if g.key, err = t.KeyOf(key); err != nil {
		return g, err
	}
	return g, c.authorize(t, g.key, admin.RightRead)
}

func orEmpty(item table.Item) table.Item {
	if item == nil {
		return table.Item{}
	}
	return item
}

func (g *get) request() *coordinator.GetRequest {
	return &coordinator.GetRequest{Bucket: g.table.Stored, Key: g.key, Consistency: g.table.consistency()}
}

// storedIn returns the JSON of the item that a read has returned, or nil.
func storedIn(o object.Object) rawItem {
	if len(o.Siblings) == 0 {
		return nil
	}
	return o.Siblings[0].Value
}

// finishGet charges a get, and returns the item to send, which may be nil.
func (c *call) finishGet(g *get, res coordinator.GetResult) (rawItem, error) {
	stored := storedIn(res.Object)
	if g.project == nil && !c.capacity.isWanted {
		return stored, nil
	}

	item, err := table.ParseItem(stored)
	if c.capacity.addRead(g.table, nil, item.Size(), g.isConsistent); g.project == nil || item == nil {
		return stored, err
	}
	if item = g.project(item); item == nil {
		return nil, nil
	}
	return item.JSON(), nil
}

type getItemRequest struct {
	TableName      *string
	Key            table.Item
	ConsistentRead bool
	selection
	capacityRequest
}

func (c *call) getItem(r *getItemRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	v.require("key", r.Key != nil)

	projection, err := r.compile()
	if err = cmp.Or(checkTableName(r.TableName), v.err(), err); err != nil {
		return nil, err
	}

	t, err := c.findTable(*r.TableName)
	if err != nil {
		return nil, err
	}

	g, err := c.newGet(t, r.Key, projection, r.ConsistentRead)
	if err != nil {
		return nil, err
	}

	item, err := c.readItem(&g)
	if item != nil && !c.capacity.isWanted { // Encoding would check the syntax of the item again.
		return slices.Concat(rawItem(`{"Item":`), item, rawItem("}")), err
	}
	return struct {
		Item             rawItem           `json:",omitzero"`
		ConsumedCapacity *consumedCapacity `json:",omitempty"`
	}{item, c.capacity.only()}, err
}

// readItem executes a get on its own.
func (c *call) readItem(g *get) (rawItem, error) {
	ctx, cancel, err := c.admit(admit.Work{Bytes: c.rowBytes(1), SerialKey: g.key})
	if err != nil {
		return nil, err
	}
	defer cancel()

	res, err := c.api.Items.Get(ctx, *g.request())
	if err != nil {
		return nil, err
	}
	return c.finishGet(g, res)
}
