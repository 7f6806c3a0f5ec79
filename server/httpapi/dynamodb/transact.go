package dynamodb

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/store/object"
	"starling/store/table"
	"starling/store/table/expression"
)

// Limits on a transaction.
const (
	maxTransactionItems = 100
	maxTransactionBytes = 4 << 20
	maxTokenBytes       = 36
)

var (
	errRepeatedItem  = table.Invalidf("Transaction request cannot include multiple operations on one item")
	errItemsTooLarge = table.Invalidf("The items of the transaction exceed the limit of 4 MB")
)

// canceled returns the error of a transaction, given the error of each operation.
func (c *call) canceled(errs []error) error {
	e := newError("TransactionCanceledException", "")
	var codes []string

	for _, err := range errs {
		r := reason{Code: "None"}
		if err != nil {
			own := c.convert(err)
			r = own.reason()
			if !slices.Contains([]string{validationError, conditionFailed, duplicateItem}, own.code()) {
				return own
			}
		}
		e.CancellationReasons, codes = append(e.CancellationReasons, r), append(codes, r.Code)
	}

	e.Message = "Transaction cancelled, please refer cancellation reasons for specific reasons [" +
		strings.Join(codes, ", ") + "]"
	return e
}

// cancelsTransaction reports whether DynamoDB finds an error only while it executes a transaction.
func cancelsTransaction(err error) bool {
	invalid, ok := errors.AsType[*table.InvalidError](err)
	return ok && invalid.IsKeyMismatch
}

type transactGetRequest struct {
	TransactItems []struct {
		Get *struct {
			TableName                *string
			Key                      table.Item
			ProjectionExpression     *string
			ExpressionAttributeNames map[string]string
		}
	}
	capacityRequest
}

type itemResponse struct {
	Item rawItem `json:",omitzero"`
}

type transactionResponse struct {
	Responses             []itemResponse                  `json:",omitempty"`
	ConsumedCapacity      []*consumedCapacity             `json:",omitempty"`
	ItemCollectionMetrics map[string][]*collectionMetrics `json:",omitempty"`
}

func (c *call) transactGetItems(r *transactGetRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	count(&v, "transactItems", r.TransactItems, maxTransactionItems)
	for i, item := range r.TransactItems {
		v.require("transactItems."+strconv.Itoa(i+1)+".member.get", item.Get != nil)
	}
	if err := v.err(); err != nil {
		return nil, err
	}

	gets, errs := make([]get, len(r.TransactItems)), make([]error, len(r.TransactItems))
	for i, item := range r.TransactItems {
		s := selection{nil, item.Get.ProjectionExpression, item.Get.ExpressionAttributeNames}
		projection, err := s.compile()
		if err = cmp.Or(checkTableName(item.Get.TableName), err); err != nil {
			return nil, err
		}

		t, err := c.findTable(*item.Get.TableName)
		if err != nil {
			return nil, err
		}
		gets[i], errs[i] = c.newGet(t, item.Get.Key, projection, true)
		if errs[i] != nil && !cancelsTransaction(errs[i]) {
			return nil, errs[i]
		}
	}

	if errors.Join(errs...) != nil {
		return nil, c.canceled(errs)
	}
	return c.readAtOnce(gets)
}

// readAtOnce executes gets as a transaction.
func (c *call) readAtOnce(gets []get) (any, error) {
	if c.capacity.isTransaction = true; c.hasRepeatedKey() {
		return nil, errRepeatedItem
	}

	var size atomic.Int64
	t := coordinator.Transaction{Hold: func(bytes int) error {
		if size.Add(int64(bytes)) > maxBodyBytes { // The JSON of an item is larger than the item.
			return errItemsTooLarge
		}
		return nil
	}}
	for _, g := range gets {
		t.Operations = append(t.Operations, coordinator.Operation{Bucket: g.table.Stored, Key: g.key, IsGet: true})
	}

	ctx, cancel, err := c.admit(admit.Work{Keys: len(gets), Bytes: min(c.rowBytes(len(gets)), maxBodyBytes)})
	if err != nil {
		return nil, err
	}
	defer cancel()

	res, err := c.api.Groups.Transact(ctx, t)
	if err == nil && exceedsTransactionBytes(res.Results) {
		err = errItemsTooLarge
	}

	response := transactionResponse{Responses: make([]itemResponse, len(gets))}
	for i := 0; i < len(gets) && err == nil; i++ {
		var item rawItem
		if item, err = c.finishGet(&gets[i], res.Results[i].Get); string(item) != "{}" {
			response.Responses[i].Item = item
		}
	}

	response.ConsumedCapacity = c.capacity.byTable
	return response, err
}

// exceedsTransactionBytes parses the items only if their JSON, which is larger, exceeds the limit.
func exceedsTransactionBytes(results []coordinator.BatchResult) bool {
	size := 0
	for _, r := range results {
		size += len(storedIn(r.Get.Object))
	}

	for i := 0; i < len(results) && size > maxTransactionBytes; i++ {
		stored := storedIn(results[i].Get.Object)
		item, _ := table.ParseItem(stored) // A stored item is valid.
		size += item.Size() - len(stored)
	}
	return size > maxTransactionBytes
}

type transactWriteRequest struct {
	TransactItems []transactWriteItem
	tokenRequest
	capacityRequest
	metricsRequest
}

// A tokenRequest is the part of a request that makes its transaction idempotent.
type tokenRequest struct{ ClientRequestToken *string }

func (r tokenRequest) checkToken(v *constraints) {
	if token := r.ClientRequestToken; token != nil {
		v.length("clientRequestToken", quoted(*token), len(*token), 1, maxTokenBytes)
	}
}

type keyedWrite struct {
	conditionalWrite
	Key table.Item
}

type transactWriteItem struct {
	ConditionCheck, Delete *keyedWrite
	Put                    *struct {
		conditionalWrite
		Item table.Item
	}
	Update *struct {
		keyedWrite
		UpdateExpression *string
	}
}

// newWrite returns the write of the one action that item must have.
func (item *transactWriteItem) newWrite(c *call) (*write, error) {
	var v constraints
	var r *keyedWrite
	var kind expression.Kind
	var update *string

	given := []parameter{
		{"ConditionCheck", item.ConditionCheck != nil}, {"Put", item.Put != nil},
		{"Update", item.Update != nil}, {"Delete", item.Delete != nil},
	}
	switch {
	case len(givenNames(given)) != 1:
		return nil, table.Invalidf("TransactItems can only contain one of Check, Put, Update or Delete")
	case item.Put != nil:
		r, kind = &keyedWrite{item.Put.conditionalWrite, item.Put.Item}, expression.PutItem
	case item.Delete != nil:
		r, kind = item.Delete, expression.DeleteItem
	case item.Update != nil:
		r, kind, update = &item.Update.keyedWrite, expression.UpdateItem, item.Update.UpdateExpression
		v.require("transactItems.member.update.updateExpression", update != nil)
	default:
		r, kind = item.ConditionCheck, expression.CheckItem
		v.require("transactItems.member.conditionCheck.conditionExpression", r.ConditionExpression != nil)
	}

	change, err := r.compile(kind, update)
	if err = cmp.Or(checkTableName(r.TableName), v.err(), err); err != nil {
		return nil, err
	}

	t, err := c.findTable(*r.TableName)
	if err != nil {
		return nil, err
	}
	return c.newWrite(t, change, r.Key)
}

func (c *call) transactWriteItems(r *transactWriteRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	r.check(&v)
	r.checkToken(&v)
	count(&v, "transactItems", r.TransactItems, maxTransactionItems)
	if err := v.err(); err != nil {
		return nil, err
	}

	writes, errs := make([]*write, len(r.TransactItems)), make([]error, len(r.TransactItems))
	for i := range r.TransactItems {
		if writes[i], errs[i] = r.TransactItems[i].newWrite(c); errs[i] != nil && !cancelsTransaction(errs[i]) {
			return nil, errs[i]
		}
	}
	if errors.Join(errs...) != nil {
		return nil, c.canceled(errs)
	}

	err := c.writeAtOnce(writes, r.ClientRequestToken)
	return transactionResponse{ConsumedCapacity: c.capacity.byTable, ItemCollectionMetrics: r.ofAll(writes)}, err
}

// writeAtOnce executes writes as a transaction. token may be nil.
func (c *call) writeAtOnce(writes []*write, token *string) error {
	t, err := c.newTransaction(writes, token)
	if err != nil {
		return err
	}

	// Each key takes about two writes.
	work := admit.Work{Kind: admit.Write, Keys: 2 * len(writes), SerialKey: writes[0].key}
	work.Bytes = int64(len(c.body)) + min(c.rowBytes(len(writes)), maxBodyBytes)
	ctx, cancel, err := c.admit(work)
	if err != nil {
		return err
	}
	defer cancel()

	res, err := c.api.Groups.Transact(ctx, t)
	if err != nil && err != coordinator.ErrRefused {
		return err
	}

	errs := make([]error, len(writes))
	for i, w := range writes {
		switch r := res.Results[i]; {
		case err != nil:
			errs[i] = w.rejection(r.Put, r.Err)
		case res.IsRepeated:
			c.capacity.addRead(w.table, nil, w.item.Size(), true)
		default:
			_, _ = c.finishWrite(w, r.Put, r.Err) // A transaction returns no attributes that could be lost.
		}
	}

	if err != nil {
		return c.canceled(errs)
	}
	return nil
}

func (c *call) newTransaction(writes []*write, token *string) (t coordinator.Transaction, _ error) {
	if c.capacity.isTransaction = true; c.hasRepeatedKey() {
		return t, errRepeatedItem
	}

	size := 0
	for _, w := range writes {
		size += w.LiteralBytes() + w.item.Size()
		t.Operations = append(t.Operations, coordinator.Operation{
			Bucket:  w.table.Stored,
			Key:     w.key,
			Op:      w.operation(),
			IsCheck: w.Kind == expression.CheckItem,
		})
	}
	if size > maxTransactionBytes {
		return t, table.Invalidf("Transaction request cannot be larger than 4 MB")
	}

	if t.Attempt = c.attempt(0); token != nil {
		c.bindToken(&t, writes, *token)
	}
	return t, nil
}

// bindToken gives t the token of its caller, and an ID that covers its operations. A token ends
// with a rewind of its keys.
func (c *call) bindToken(t *coordinator.Transaction, writes []*write, token string) {
	var salts []string
	for _, w := range writes {
		if salt := c.cluster.RewindSalt(w.table.Name, w.key, math.MaxInt64); salt != 0 {
			salts = append(salts, strconv.FormatUint(salt, 16))
		}
	}

	slices.Sort(salts)
	parts := append([]string{"dynamodb", c.caller.User, token}, slices.Compact(salts)...)
	t.Token = hashOf(parts...)

	for _, w := range writes {
		// These fields follow from the other parameters, and from indexes that may have been added.
		same := w.Change
		same.ReportsItems, same.IndexKeys = false, nil
		parts = append(parts, w.table.Stored, w.key, string(same.Encode()))
	}

	t.ID = hashOf(parts...)
	t.Kind = max(t.Kind, object.AttemptFirst)
}
