package dynamodb

import (
	"cmp"
	"math"

	"starling/coordinator/listing"
	"starling/store/table"
	"starling/store/table/expression"
)

// This file serves Query and Scan.

// A pageRequest holds the parameters that both have.
type pageRequest struct {
	TableName, IndexName *string
	ConsistentRead       bool
	ExclusiveStartKey    table.Item
	Limit                *int

	Select               string
	AttributesToGet      []string
	ProjectionExpression *string
	FilterExpression     *string
	ConditionalOperator  string
	expression.Scope
	capacityRequest
}

// The values of the parameter Select.
const (
	selectsListed    = "SPECIFIC_ATTRIBUTES"
	selectsCount     = "COUNT"
	selectsAll       = "ALL_ATTRIBUTES"
	selectsProjected = "ALL_PROJECTED_ATTRIBUTES"
)

type queryRequest struct {
	pageRequest
	KeyConditionExpression     *string
	KeyConditions, QueryFilter map[string]expression.Comparison
	ScanIndexForward           *bool
}

type scanRequest struct {
	pageRequest
	ScanFilter             map[string]expression.Comparison
	Segment, TotalSegments *int
}

// check applies the rules that need no parser. older and expressions list the further parameters of
// each style.
func (r *pageRequest) check(c *call, v *constraints, older, expressions []parameter) error {
	r.begin(c, v)
	enum(v, "select", r.Select, selectsListed, selectsCount, selectsAll, selectsProjected)
	enum(v, "conditionalOperator", r.ConditionalOperator, "AND", "OR")
	if r.IndexName != nil {
		v.name("indexName", *r.IndexName, 3)
	}

	older = append(older,
		parameter{"AttributesToGet", r.AttributesToGet != nil},
		parameter{"ConditionalOperator", r.ConditionalOperator != ""})
	expressions = append(expressions,
		parameter{"ProjectionExpression", r.ProjectionExpression != nil},
		parameter{"FilterExpression", r.FilterExpression != nil})
	return cmp.Or(checkTableName(r.TableName), v.err(),
		checkStyles(r.Names != nil, r.Values != nil, older, expressions))
}

// compile returns the filter and the projection. It must follow the request's other expressions.
func (r *pageRequest) compile(olderFilter map[string]expression.Comparison) (
	filter *expression.Node, projection expression.Projection, err error,
) {
	if filter, err = r.Condition("FilterExpression", r.FilterExpression); filter == nil && err == nil {
		filter, err = expression.CompileComparisons(olderFilter, r.ConditionalOperator)
	}
	if err != nil {
		return nil, nil, err
	}

	if projection, err = r.Projection(r.ProjectionExpression); projection == nil && err == nil {
		projection, err = expression.CompileAttributes(r.AttributesToGet)
	}
	if err = cmp.Or(err, r.CheckUsed()); err != nil {
		return nil, nil, err
	}

	switch {
	case r.Select == selectsListed && projection == nil:
		err = table.Invalidf(
			"Must specify the AttributesToGet or ProjectionExpression when choosing to get %s", r.Select)
	case r.Select != "" && r.Select != selectsListed && projection != nil:
		err = table.Invalidf(
			"Cannot specify the AttributesToGet or ProjectionExpression when choosing to get %s", r.Select)
	case r.Select == selectsProjected && r.IndexName == nil:
		err = table.Invalidf("%s can be used only when Querying using an IndexName", r.Select)
	}
	return filter, projection, err
}

// newRead returns a scan of a table, or of its index if indexName is not empty.
func (c *call) newRead(tableName, indexName string, isConsistent bool) (*read, error) {
	t, err := c.findTable(tableName)
	if err != nil {
		return nil, err
	}

	r := &read{table: t, index: t.Index(indexName), isConsistent: isConsistent}
	switch {
	case indexName != "" && r.index == nil:
		return nil, table.Invalidf("The table does not have the specified index: %s", indexName)
	case isConsistent && r.index != nil && !r.index.IsLocal:
		return nil, table.Invalidf("Consistent reads are not supported on global secondary indexes")
	}
	return r, nil
}

// checkProjected rejects paths that a global index does not hold.
func (r *read) checkProjected(paths []expression.Path) error {
	for _, p := range paths {
		if r.index != nil && !r.index.IsLocal && !r.index.Projects(p[0].Name) {
			return table.BadParameterf("Global secondary index %s does not project [%s]", r.index.Name, p[0].Name)
		}
	}
	return nil
}

// checkFilterProjected rejects a filter on an attribute that the index of r does not hold.
func (r *read) checkFilterProjected(filter *expression.Node) error {
	for n := range filter.All() {
		if n.Path != nil && r.index != nil && !r.index.Projects(n.Path[0].Name) {
			return table.BadParameterf("Secondary index %s does not project one or more filter attributes: [%s]",
				r.index.Name, n.Path[0].Name)
		}
	}
	return nil
}

// prepare returns the empty page and the read of a request.
func (r *pageRequest) prepare(c *call, olderFilter map[string]expression.Comparison) (*page, *read, error) {
	filter, projection, err := r.compile(olderFilter)
	if err != nil {
		return nil, nil, err
	}

	rd, err := c.newRead(*r.TableName, *cmp.Or(r.IndexName, new("")), r.ConsistentRead)
	if err != nil {
		return nil, nil, err
	}

	rd.after = r.ExclusiveStartKey
	p := &page{limit: *cmp.Or(r.Limit, new(0)), filter: filter, onlyCounts: r.Select == selectsCount}

	switch ix := rd.index; {
	case projection != nil:
		p.project = func(item table.Item) table.Item { return projection.Of(item) }
	case r.Select != selectsAll || ix == nil || ix.Projected == nil:
	case ix.IsLocal:
		p.project = func(item table.Item) table.Item { return item }
	default:
		return nil, nil, table.BadParameterf("Select type ALL_ATTRIBUTES is not supported for global secondary "+
			"index %s because its projection type is not ALL", ix.Name)
	}
	return p, rd, rd.checkProjected(projection)
}

func (c *call) respondWithPage(p *page, r *read) (any, error) {
	if err := c.fill(p, r); err != nil {
		return nil, err
	}
	if p.items == nil && !p.onlyCounts {
		p.items = []rawItem{}
	}

	lastKey := p.lastKey(r)
	if r.endsAt(lastKey) {
		lastKey = nil
	}

	return struct {
		Items               []rawItem `json:",omitzero"`
		Count, ScannedCount int
		LastEvaluatedKey    table.Item        `json:",omitzero"`
		ConsumedCapacity    *consumedCapacity `json:",omitempty"`
	}{p.items, p.numMatched, p.numScanned, lastKey, c.capacity.only()}, nil
}

func (c *call) query(r *queryRequest) (any, error) {
	var v constraints
	if r.Limit != nil && *r.Limit < 1 {
		v.add("", "Limit", "have value greater than or equal to 1")
	}

	// KeyConditions conflicts only with its own successor. Vault combines it with a projection.
	hasExpression := r.KeyConditionExpression != nil
	err := r.check(c, &v,
		[]parameter{{"QueryFilter", r.QueryFilter != nil}, {"KeyConditions", r.KeyConditions != nil && hasExpression}},
		[]parameter{{"KeyConditionExpression", hasExpression}})
	if err != nil {
		return nil, err
	}

	condition, err := r.Condition("KeyConditionExpression", r.KeyConditionExpression)
	if condition == nil && err == nil {
		condition, err = expression.CompileComparisons(r.KeyConditions, "")
	}
	if condition == nil && err == nil {
		err = table.Invalidf(
			"Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.")
	}
	if err != nil {
		return nil, err
	}

	p, rd, err := r.prepare(c, r.QueryFilter)
	if err != nil {
		return nil, err
	}
	if rd.keys, err = expression.NewKeyCondition(condition, rd.key()); err != nil {
		return nil, err
	}

	for n := range p.filter.All() {
		if n.Path != nil && rd.key().Has(n.Path[0].Name) {
			return nil, table.Invalidf("Filter Expression can only contain non-primary key attributes: "+
				"Primary key attribute: %s", n.Path[0].Name)
		}
	}

	if rd.index != nil && !rd.index.IsLocal {
		if err := rd.checkFilterProjected(p.filter); err != nil {
			return nil, err
		}
	}

	rd.isReverse = r.ScanIndexForward != nil && !*r.ScanIndexForward
	return c.respondWithPage(p, rd)
}

const maxSegments = 1_000_000

func (c *call) scan(r *scanRequest) (any, error) {
	var v constraints
	v.within("limit", r.Limit, 1, math.MaxInt32)
	v.within("segment", r.Segment, 0, maxSegments-1)
	v.within("totalSegments", r.TotalSegments, 1, maxSegments)

	switch err := r.check(c, &v, []parameter{{"ScanFilter", r.ScanFilter != nil}}, nil); {
	case err != nil:
		return nil, err
	case r.Segment != nil && r.TotalSegments == nil:
		return nil, table.Invalidf(
			"The TotalSegments parameter is required but was not present in the request " +
				"when Segment parameter is present")
	case r.Segment == nil && r.TotalSegments != nil:
		return nil, table.Invalidf(
			"The Segment parameter is required but was not present in the request " +
				"when parameter TotalSegments is present")
	case r.Segment != nil && *r.Segment >= *r.TotalSegments:
		return nil, table.Invalidf(
			"The Segment parameter is zero-based and must be less than parameter TotalSegments: "+
				"Segment: %d is not less than TotalSegments: %d", *r.Segment, *r.TotalSegments)
	}

	p, rd, err := r.prepare(c, r.ScanFilter)
	if err != nil {
		return nil, err
	}
	if r.Segment != nil {
		rd.segment = listing.Segment{Index: *r.Segment, Count: *r.TotalSegments}
	}
	return c.respondWithPage(p, rd)
}
