package dynamodb

import (
	"cmp"
	"errors"
	"slices"

	"starling/client/admin"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/table"
	"starling/store/table/expression"
)

// A write is the change or the check of one item, on its own or as a part of a batch or a
// transaction.
type write struct {
	expression.Change
	table *target
	key   string
	// item is the item to put, or the key of any other write.
	item table.Item
	// isInsert is true for PartiQL's INSERT, which has its own error for an existing item.
	isInsert bool
}

// writeRights holds the right that each kind of change needs. One that depends on the item also
// needs the right to read it.
var writeRights = [...]admin.Right{
	expression.CheckItem:  admin.RightRead,
	expression.PutItem:    admin.RightWrite,
	expression.UpdateItem: admin.RightWrite,
	expression.DeleteItem: admin.RightDelete,
}

// newWrite checks a change against its table, and authorizes it. item is as in [write].
func (c *call) newWrite(t *target, change expression.Change, item table.Item) (w *write, err error) {
	w = &write{Change: change, table: t, item: item}
	w.ReportsItems, c.isWrite = c.capacity.isWanted, true

	if w.Kind == expression.PutItem {
		w.key, err = t.CheckItem(item)
	} else {
		w.key, err = t.KeyOf(item)
	}
	if err != nil {
		return nil, err
	}

	if w.Kind == expression.PutItem || w.Kind == expression.UpdateItem && !w.Update.OnlyRemoves() {
		w.Item = item.JSON()
	}
	if err := cmp.Or(table.CheckJSONSize(w.Item, int(t.MaxValueBytes)), w.checkUpdate()); err != nil {
		return nil, err
	}

	if w.ReadsItem() {
		return w, c.authorize(t, w.key, writeRights[w.Kind], admin.RightRead)
	}
	return w, c.authorize(t, w.key, writeRights[w.Kind])
}

// checkUpdate rejects an update of the table's key, or one that sets the key of an index to an
// empty or oversized literal. It sets w.IndexKeys.
func (w *write) checkUpdate() error {
	for _, action := range w.Update {
		if name := action.Path[0].Name; w.table.Key.Has(name) {
			return table.BadParameterf("Cannot update attribute %s. This attribute is part of the key", name)
		}
	}

	for _, ix := range w.table.Schema.Indexes {
		for _, a := range ix.Key.Attributes {
			changesKey := func(action expression.Action) bool { return action.Path[0].Name == a.Name }
			i := slices.IndexFunc(w.Update, changesKey)
			if i < 0 {
				continue
			}

			w.IndexKeys = append(w.IndexKeys, a)
			if set := w.Update[i]; set.Verb == expression.Set && len(set.Path) == 1 && set.Operand.Value != nil {
				if err := a.Check(*set.Operand.Value); err != nil && !cancelsTransaction(err) {
					return err
				}
			}
		}
	}
	return nil
}

// operation returns the operation that executes w. A plain put or delete needs no evaluation.
func (w *write) operation() datatype.Op {
	switch {
	case w.ReadsItem() || w.ReportsItems:
		return &datatype.ItemChange{Encoded: w.Encode()}
	case w.Kind == expression.PutItem:
		return datatype.PutItem(w.Item)
	}
	return &datatype.Delete{}
}

// request returns the request for w, which is the write with the given number in its call.
func (c *call) request(w *write, number int) *coordinator.Write {
	return &coordinator.Write{
		Bucket:      w.table.Stored,
		Key:         w.key,
		Consistency: w.table.consistency(),
		Mutation:    datatype.Mutation{Op: w.operation(), Attempt: c.attempt(number)},
	}
}

// rejection returns the error for a write whose condition or update does not suit its item. It
// returns any other error as it is.
func (w *write) rejection(res coordinator.PutResult, err error) error {
	if _, isRejected := errors.AsType[*coordinator.ConditionError](err); !isRejected {
		return err
	}

	outcome := expression.DecodeOutcome(res.Reply)
	if outcome.Status == expression.Invalid {
		return newError(validationError, "%s", outcome.Text)
	}

	e := newError(conditionFailed, "The conditional request failed")
	if w.isInsert {
		e = newError(duplicateItem, "Duplicate primary key exists in table")
	}
	if outcome.Status == expression.ConditionFailed && len(outcome.Text) > 0 {
		e.Item = outcome.Text
	}
	return e
}

// finishWrite charges a write that has ended with res and err, and returns the attributes to send.
func (c *call) finishWrite(w *write, res coordinator.PutResult, err error) (rawItem, error) {
	if err != nil && !errors.Is(err, register.ErrResultLost) {
		return nil, w.rejection(res, err)
	}

	outcome := expression.DecodeOutcome(res.Reply)
	if c.capacity.isWanted {
		old, _ := table.ParseItem(outcome.Old) // The owner has encoded both.
		next, _ := table.ParseItem(outcome.New)
		c.capacity.addWrite(w.table, old, next)
	}

	switch attributes, isKnown := w.Attributes(outcome); {
	case !isKnown:
		return nil, errResultLost
	case len(attributes) > 0:
		return attributes, nil
	}
	return nil, nil
}

// writeItem executes a write on its own.
func (c *call) writeItem(w *write) (attributes rawItem, _ error) {
	work := admit.Work{Kind: admit.Write, Bytes: int64(len(c.body)) + c.rowBytes(1), SerialKey: w.key}
	ctx, cancel, err := c.admit(work)
	if err != nil {
		return nil, err
	}
	defer cancel()

	res, err := c.api.Items.Put(ctx, *c.request(w, 0))
	return c.finishWrite(w, res, err)
}

// A metricsRequest is the part of a request that asks for the sizes of its item collections.
type metricsRequest struct{ ReturnItemCollectionMetrics string }

func (r metricsRequest) check(v *constraints) {
	enum(v, "returnItemCollectionMetrics", r.ReturnItemCollectionMetrics, "SIZE", "NONE")
}

// collectionMetrics exists to warn of DynamoDB's limit of 10 GB for one partition key. Starling has
// no such limit and measures nothing, so it reports the lowest range.
type collectionMetrics struct {
	ItemCollectionKey   table.Item
	SizeEstimateRangeGB [2]float64
}

// of returns the metrics for a write, or nil if they are unwanted or its table has no local index.
func (r metricsRequest) of(w *write) *collectionMetrics {
	if r.ReturnItemCollectionMetrics != "SIZE" || len(w.table.LocalSecondaryIndexes) == 0 {
		return nil
	}
	return &collectionMetrics{w.item.Select(w.table.Key.Attributes[0].Name), [2]float64{0, 1}}
}

// ofAll returns the metrics for several writes, by table.
func (r metricsRequest) ofAll(writes []*write) map[string][]*collectionMetrics {
	byTable := map[string][]*collectionMetrics{}
	for _, w := range writes {
		m := r.of(w)
		isSame := func(other *collectionMetrics) bool { return other.ItemCollectionKey.Equal(m.ItemCollectionKey) }
		if m != nil && !slices.ContainsFunc(byTable[w.table.Name], isSame) {
			byTable[w.table.Name] = append(byTable[w.table.Name], m)
		}
	}
	return byTable
}
