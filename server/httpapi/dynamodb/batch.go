package dynamodb

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/store/table"
	"starling/store/table/expression"
)

// The numbers of items that a batch can have.
const maxBatchGets, maxBatchWrites = 100, 25

var errDuplicateKeys = table.Invalidf("Provided list of item keys contains duplicates")

// hasRepeatedKey reports whether the call accesses an item twice.
func (c *call) hasRepeatedKey() bool {
	seen := make(map[access]bool, len(c.accesses))
	for _, a := range c.accesses {
		seen[a] = true
	}
	return len(seen) < len(c.accesses)
}

// runBatch executes independent reads or writes.
func (c *call) runBatch(ops []coordinator.BatchOp) ([]coordinator.BatchResult, error) {
	work := admit.Work{Keys: len(ops), Bytes: int64(len(c.body)) + min(c.rowBytes(len(ops)), maxBodyBytes)}
	if c.isWrite {
		work.Kind = admit.Write
	}

	ctx, cancel, err := c.admit(work)
	if err != nil {
		return nil, err
	}
	defer cancel()

	return c.api.Groups.Batch(ctx, ops), nil
}

// checkBatch returns the error of the whole batch, given the errors of its items. Any other error
// leaves its item unprocessed. A write whose outcome is unknown is not called unprocessed, because
// only a retry of the same call has the same IDs.
func (c *call) checkBatch(results []coordinator.BatchResult) error {
	var first error
	numFailed := 0

	for _, res := range results {
		if res.Err == nil {
			continue
		}
		if numFailed++; errors.Is(res.Err, coordinator.ErrBatchFull) {
			continue
		}

		e := c.convert(res.Err)
		if first = cmp.Or[error](first, e); !e.isRetryable() || c.isWrite && e.code() == internalError {
			return e
		}
	}

	if numFailed == len(results) {
		return first
	}
	return nil
}

type batchGetRequest struct {
	RequestItems map[string]*keysAndAttributes
	capacityRequest
}

type keysAndAttributes struct {
	Keys                     []table.Item
	ConsistentRead           bool              `json:",omitzero"`
	AttributesToGet          []string          `json:",omitempty"`
	ProjectionExpression     *string           `json:",omitempty"`
	ExpressionAttributeNames map[string]string `json:",omitempty"`
}

// checkBatchSize checks the tables of a batch. sizeOf checks one of them, and counts its items.
func checkBatchSize[T any](c *call, v *constraints, byTable map[string]T, limit int, sizeOf func(string, T) int) error {
	if len(byTable) == 0 {
		return table.Invalidf("The requestItems parameter is required for %s", c.name)
	}

	total := 0
	for name, items := range byTable {
		v.name("requestItems", nameIn(name), 1)
		total += sizeOf(name, items)
	}

	if err := v.err(); err != nil || total <= limit {
		return err
	}
	return table.Invalidf("Too many items requested for the %s call", c.name)
}

func (c *call) batchGetItem(r *batchGetRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	err := checkBatchSize(c, &v, r.RequestItems, maxBatchGets, func(name string, k *keysAndAttributes) int {
		path := "RequestItems." + name + ".member.Keys"
		if !v.require(path, k != nil && k.Keys != nil) {
			return 0
		}
		v.length(path, "", len(k.Keys), 1, maxBatchGets)
		return len(k.Keys)
	})
	if err != nil {
		return nil, err
	}

	names := slices.Sorted(maps.Keys(r.RequestItems))
	gets, err := c.newBatchGets(names, r.RequestItems)
	if err != nil {
		return nil, err
	}

	results, err := c.readBatch(gets)
	if err = cmp.Or(err, c.checkBatch(results)); err != nil {
		return nil, err
	}

	responses, unprocessed := map[string][]rawItem{}, map[string]*keysAndAttributes{}
	i, size := 0, 0
	for _, name := range names {
		k, left := r.RequestItems[name], []table.Item(nil)
		responses[name] = nil

		for _, key := range k.Keys {
			if size += len(storedIn(results[i].Get.Object)); results[i].Err != nil || size > maxBodyBytes {
				left = append(left, key)
			} else if item, err := c.finishGet(&gets[i], results[i].Get); err != nil {
				return nil, err
			} else if item != nil {
				responses[name] = append(responses[name], item)
			}
			i++
		}

		if k.Keys = left; left != nil {
			unprocessed[name] = k
		}
	}

	return struct {
		Responses        map[string][]rawItem
		UnprocessedKeys  map[string]*keysAndAttributes
		ConsumedCapacity []*consumedCapacity `json:",omitempty"`
	}{responses, unprocessed, c.capacity.byTable}, nil
}

func (c *call) newBatchGets(names []string, byTable map[string]*keysAndAttributes) (gets []get, _ error) {
	for _, name := range names {
		k := byTable[name]
		selected := selection{k.AttributesToGet, k.ProjectionExpression, k.ExpressionAttributeNames}
		projection, err := selected.compile()
		if err != nil {
			return nil, err
		}

		t, err := c.findTable(name)
		if err != nil {
			return nil, err
		}

		for _, key := range k.Keys {
			g, err := c.newGet(t, key, projection, k.ConsistentRead)
			if err != nil {
				return nil, err
			}
			gets = append(gets, g)
		}
	}

	if c.hasRepeatedKey() {
		return nil, errDuplicateKeys
	}
	return gets, nil
}

func (c *call) readBatch(gets []get) ([]coordinator.BatchResult, error) {
	ops := make([]coordinator.BatchOp, len(gets))
	for i := range gets {
		ops[i].Get = gets[i].request()
	}
	return c.runBatch(ops)
}

func (c *call) writeBatch(writes []*write) ([]coordinator.BatchResult, error) {
	ops := make([]coordinator.BatchOp, len(writes))
	for i, w := range writes {
		ops[i].Put = c.request(w, i)
	}
	return c.runBatch(ops)
}

type batchWriteRequest struct {
	RequestItems map[string][]writeRequest
	capacityRequest
	metricsRequest
}

type writeRequest struct {
	PutRequest    *struct{ Item table.Item } `json:",omitempty"`
	DeleteRequest *struct{ Key table.Item }  `json:",omitempty"`
}

func (c *call) batchWriteItem(r *batchWriteRequest) (any, error) {
	var v constraints
	r.begin(c, &v)
	r.check(&v)
	err := checkBatchSize(c, &v, r.RequestItems, maxBatchWrites, func(name string, requests []writeRequest) int {
		if len(requests) == 0 || len(requests) > maxBatchWrites {
			v = append(v, "Value '{"+name+"=[...]}' at 'requestItems' failed to satisfy constraint: Map value must "+
				"satisfy constraint: [Member must have length less than or equal to 25, Member must have length "+
				"greater than or equal to 1]")
		}
		return len(requests)
	})
	if err != nil {
		return nil, err
	}

	names := slices.Sorted(maps.Keys(r.RequestItems))
	writes, err := c.newBatchWrites(names, r.RequestItems)
	if err != nil {
		return nil, err
	}

	results, err := c.writeBatch(writes)
	for i := range results {
		_, results[i].Err = c.finishWrite(writes[i], results[i].Put, results[i].Err)
	}
	if err = cmp.Or(err, c.checkBatch(results)); err != nil {
		return nil, err
	}

	unprocessed := map[string][]writeRequest{}
	for _, name := range names {
		for _, request := range r.RequestItems[name] {
			if results[0].Err != nil {
				unprocessed[name] = append(unprocessed[name], request)
			}
			results = results[1:]
		}
	}

	return struct {
		UnprocessedItems      map[string][]writeRequest
		ConsumedCapacity      []*consumedCapacity             `json:",omitempty"`
		ItemCollectionMetrics map[string][]*collectionMetrics `json:",omitempty"`
	}{unprocessed, c.capacity.byTable, r.ofAll(writes)}, nil
}

func (c *call) newBatchWrites(names []string, byTable map[string][]writeRequest) (writes []*write, _ error) {
	for _, name := range names {
		t, err := c.findTable(name)
		if err != nil {
			return nil, err
		}

		for _, r := range byTable[name] {
			var w *write
			switch {
			case (r.PutRequest == nil) == (r.DeleteRequest == nil):
				err = table.Invalidf("Each WriteRequest must have either a PutRequest or a DeleteRequest")
			case r.PutRequest != nil:
				w, err = c.newWrite(t, expression.Change{Kind: expression.PutItem}, r.PutRequest.Item)
			default:
				w, err = c.newWrite(t, expression.Change{Kind: expression.DeleteItem}, r.DeleteRequest.Key)
			}
			if writes = append(writes, w); err != nil {
				return nil, err
			}
		}
	}

	if c.hasRepeatedKey() {
		return nil, errDuplicateKeys
	}
	return writes, nil
}
