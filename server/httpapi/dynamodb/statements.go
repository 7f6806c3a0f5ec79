package dynamodb

import (
	"cmp"
	"math"
	"slices"

	"starling/coordinator"
	"starling/store/table"
	"starling/store/table/expression"
	"starling/store/table/partiql"
)

// This file serves the three operations of PartiQL.

// A statementRequest holds one statement.
type statementRequest struct {
	Statement                           string
	Parameters                          []table.Value
	ReturnValuesOnConditionCheckFailure string
}

func (r *statementRequest) parse() (*partiql.Statement, error) {
	var v constraints
	returnsFailed(&v, r.ReturnValuesOnConditionCheckFailure)

	s, err := partiql.Parse(r.Statement, r.Parameters)
	if err == nil {
		err = checkTableName(&s.Table)
	}
	return s, cmp.Or(v.err(), err)
}

// keyIn returns the key of the one item that a condition can hold for.
func keyIn(where *expression.Node, t *target) (table.Item, error) {
	key := table.Item{}
	for _, a := range t.Key.Attributes {
		values := valuesOf(where, a.Name)
		if len(values) != 1 {
			return nil, table.Invalidf("Where clause does not contain a mandatory equality on all key attributes")
		}
		key[a.Name] = values[0]
	}
	return key, nil
}

// newStatementWrite returns the write for any statement but a SELECT.
func (c *call) newStatementWrite(r *statementRequest, s *partiql.Statement) (*write, error) {
	if s.Index != "" {
		return nil, table.Invalidf("This operation is not supported on an index")
	}

	t, err := c.findTable(s.Table)
	if err != nil {
		return nil, err
	}

	item, isAbsent := s.Item, expression.Apply(expression.NotExists, expression.Named(t.Key.Attributes[0].Name))
	if s.Verb != partiql.Insert {
		if item, err = keyIn(s.Where, t); err != nil {
			return nil, err
		}
	}

	// The condition includes the key, so it fails for an absent item.
	change := expression.Change{Condition: s.Where, Update: s.Update, Returns: s.Returns}
	change.ReturnsFailed = r.ReturnValuesOnConditionCheckFailure == "ALL_OLD"
	switch s.Verb {
	case partiql.Insert:
		change.Kind, change.Condition = expression.PutItem, isAbsent
	case partiql.Update:
		change.Kind = expression.UpdateItem
	case partiql.Delete:
		change.Kind, change.Condition = expression.DeleteItem, expression.Apply(expression.Or, isAbsent, s.Where)
	}

	w, err := c.newWrite(t, change, item)
	if err == nil {
		w.isInsert = s.Verb == partiql.Insert
	}
	return w, err
}

// newStatementGet returns the get for a SELECT in a batch or a transaction.
func (c *call) newStatementGet(s *partiql.Statement, isConsistent bool) (get, error) {
	t, err := c.findTable(s.Table)
	if err != nil {
		return get{}, err
	}

	key, err := keyIn(s.Where, t)
	if err != nil || s.Index != "" {
		return get{}, table.Invalidf("Select statements within %s must specify the primary key in the where clause, "+
			"and cannot read an index.", c.name)
	}

	g, err := c.newGet(t, key, nil, isConsistent)
	columns := columnsOf(s)
	g.project = func(item table.Item) table.Item {
		switch {
		case !s.Where.Holds(item):
			return nil
		case columns != nil:
			return columns(item)
		}
		return item
	}
	return g, err
}

var errExistsAlone = table.Invalidf("EXISTS can only be used in ExecuteTransaction write requests.")

type executeRequest struct {
	statementRequest
	ConsistentRead bool
	Limit          *int
	NextToken      string
	capacityRequest
}

type statementResponse struct {
	Items            []rawItem
	NextToken        string            `json:",omitempty"`
	LastEvaluatedKey table.Item        `json:",omitzero"`
	ConsumedCapacity *consumedCapacity `json:",omitempty"`
}

func (c *call) executeStatement(r *executeRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	v.within("limit", r.Limit, 1, math.MaxInt32)

	s, err := r.parse()
	if err = cmp.Or(v.err(), err); err != nil {
		return nil, err
	}

	var response statementResponse
	switch s.Verb {
	case partiql.Exists:
		err = errExistsAlone
	case partiql.Select:
		response, err = c.runSelect(r, s)
	default:
		response.Items, err = c.runWriteStatement(&r.statementRequest, s)
	}

	response.ConsumedCapacity = c.capacity.only()
	return response, err
}

func (c *call) runWriteStatement(r *statementRequest, s *partiql.Statement) ([]rawItem, error) {
	w, err := c.newStatementWrite(r, s)
	if err != nil {
		return nil, err
	}

	attributes, err := c.writeItem(w)
	if attributes == nil {
		return nil, err
	}
	return []rawItem{attributes}, err
}

type executeTransactionRequest struct {
	TransactStatements []statementRequest
	tokenRequest
	capacityRequest
}

func (c *call) executeTransaction(r *executeTransactionRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	r.checkToken(&v)
	count(&v, "transactStatements", r.TransactStatements, maxTransactionItems)
	if err := v.err(); err != nil {
		return nil, err
	}

	var gets []get
	var writes []*write
	for i := range r.TransactStatements {
		s, err := r.TransactStatements[i].parse()
		switch {
		case err != nil:
		case s.Returns != "":
			err = table.Invalidf("RETURNING clause is not supported in ExecuteTransaction.")
		case s.Verb == partiql.Select:
			gets = append(gets, get{})
			gets[len(gets)-1], err = c.newStatementGet(s, true)
		default:
			writes = append(writes, nil)
			writes[len(writes)-1], err = c.newStatementWrite(&r.TransactStatements[i], s)
		}
		if err != nil {
			return nil, err
		}
	}

	switch {
	case gets != nil && writes != nil:
		return nil, table.Invalidf(
			"ExecuteTransaction API does not support both read and write operations in the same request.")
	case gets != nil:
		return c.readAtOnce(gets)
	}

	err := c.writeAtOnce(writes, r.ClientRequestToken)
	return transactionResponse{ConsumedCapacity: c.capacity.byTable}, err
}

type batchExecuteRequest struct {
	Statements []batchStatementRequest
	capacityRequest
}

type batchStatementRequest struct {
	statementRequest
	ConsistentRead bool
}

// A batchStatement is one statement of a batch, and then its result.
type batchStatement struct {
	TableName string  `json:",omitempty"`
	Item      rawItem `json:",omitzero"`
	Error     *reason `json:",omitempty"`

	get   get
	write *write
	err   error
}

func (c *call) batchExecuteStatement(r *batchExecuteRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	count(&v, "statements", r.Statements, maxBatchWrites)
	if err := v.err(); err != nil {
		return nil, err
	}

	statements := make([]batchStatement, len(r.Statements))
	var ops []coordinator.BatchOp
	for i := range statements {
		if op := c.prepareStatement(&statements[i], &r.Statements[i], i); statements[i].err == nil {
			ops = append(ops, op)
		}
	}

	var results []coordinator.BatchResult
	var err error
	switch {
	case c.isWrite && slices.ContainsFunc(ops, func(op coordinator.BatchOp) bool { return op.Get != nil }):
		return nil, table.Invalidf("Read and write requests together in the same batch is not supported.")
	case c.hasRepeatedKey():
		return nil, errDuplicateKeys
	case ops != nil:
		if results, err = c.runBatch(ops); err != nil {
			return nil, err
		}
	}

	for i := range statements {
		s := &statements[i]
		if s.err == nil {
			s.finish(c, results[0])
			results = results[1:]
		}
		if s.err == nil {
			continue
		}

		// As in checkBatch, the SDK must repeat the call if a write may have been applied.
		e := c.convert(s.err)
		if s.Error = new(e.reason()); c.isWrite && e.code() == internalError {
			return nil, e
		}
	}

	return struct {
		Responses        []batchStatement
		ConsumedCapacity []*consumedCapacity `json:",omitempty"`
	}{statements, c.capacity.byTable}, nil
}

// prepareStatement fills in s, which has the given number in its batch, and returns its operation
// unless it sets s.err.
func (c *call) prepareStatement(s *batchStatement, r *batchStatementRequest, number int) (op coordinator.BatchOp) {
	parsed, err := r.parse()
	if s.err = err; err != nil {
		return op
	}

	switch s.TableName = parsed.Table; parsed.Verb {
	case partiql.Exists:
		s.err = errExistsAlone
	case partiql.Select:
		if s.get, s.err = c.newStatementGet(parsed, r.ConsistentRead); s.err == nil {
			op.Get = s.get.request()
		}
	default:
		if s.write, s.err = c.newStatementWrite(&r.statementRequest, parsed); s.err == nil {
			op.Put = c.request(s.write, number)
		}
	}
	return op
}

func (s *batchStatement) finish(c *call, res coordinator.BatchResult) {
	if s.write != nil {
		s.Item, s.err = c.finishWrite(s.write, res.Put, res.Err)
	} else if s.err = res.Err; s.err == nil {
		s.Item, s.err = c.finishGet(&s.get, res.Get)
	}
}
