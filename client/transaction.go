package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"
)

// MaxTransaction is the maximum number of operations in one call to [Client.Transact].
const MaxTransaction = 100

// TransactOptions configures [Client.Transact]. It may be nil.
type TransactOptions struct {
	// Timeout is the server-side timeout, which includes the wait for other transactions.
	Timeout time.Duration
	// IdempotencyKey, if set, makes the transaction take effect once for 30 minutes, however often
	// and from wherever it is sent. Other operations under the same key are an error. Without a
	// key, the client's own retries still count once.
	IdempotencyKey string
	// Minimal applies [PatchOptions.Minimal] to all patches.
	Minimal bool
}

// TransactResult is the result of a transaction that has taken effect.
type TransactResult struct {
	// Results are in the order of the operations, and a check has a zero result. The Err of a get
	// is a [*NotFoundError] if the key has no value. The Err of a write is set only if an earlier
	// attempt has applied it, and its result is no longer known.
	Results []Result
	// Repeated is true if an earlier attempt, or an earlier call with the same idempotency key, has
	// applied the transaction.
	Repeated bool
}

// Transact applies up to [MaxTransaction] operations on distinct keys at one instant, or applies
// none. All keys must be in linearizable buckets. An operation is in bucket, unless it sets
// [Op.Bucket]. A transaction that writes may have checks, but no gets. One that has only gets and
// checks reads its keys at one instant.
//
// If a condition does not hold, the error wraps [ErrConditionFailed], and [Failures] lists each
// operation that has failed. Transactions that meet wait for each other, so the call needs no retry
// loop. If one key is much busier than the others, write it first.
func (c *Client) Transact(ctx context.Context, bucket string, ops []Op, o *TransactOptions) (*TransactResult, error) {
	encoded, err := encodeTransaction(bucket, ops)
	if err != nil {
		return nil, err
	}

	doc, k, a, err := c.sendTransaction(ctx, bucket, ops, encoded, o)
	if err != nil {
		return nil, err
	}

	b := batch{c: c, call: k, ops: ops, results: make([]Result, len(ops)), maybeApplied: make([]bool, len(ops))}
	for i := range ops {
		if ops[i].Kind != OpCheck {
			b.bucket = cmp.Or(ops[i].Bucket, bucket)
			b.recordResult(i, &doc.Results[i], a, 1)
		}
	}
	return &TransactResult{Results: b.results, Repeated: doc.Repeated}, nil
}

// TransactJSON is like [Client.Transact] for operations and results in the form of the HTTP API.
// Each operation is the JSON of a [TransactionOpDocument].
func (c *Client) TransactJSON(
	ctx context.Context, bucket string, encoded []json.RawMessage, o *TransactOptions,
) (*TransactionResultsDocument, error) {
	ops := make([]Op, len(encoded))
	for i, text := range encoded {
		var doc struct {
			Op          OpKind
			Bucket, Key string
		}
		_ = json.Unmarshal(text, &doc) // The node reports an invalid operation.
		ops[i] = Op{Kind: doc.Op, Bucket: doc.Bucket, Key: doc.Key}
	}

	doc, _, _, err := c.sendTransaction(ctx, bucket, ops, encoded, o)
	return doc, err
}

// sendTransaction sends the encoded operations. ops needs only their kinds and keys.
func (c *Client) sendTransaction(
	ctx context.Context, bucket string, ops []Op, encoded []json.RawMessage, o *TransactOptions,
) (*TransactionResultsDocument, *call, *response, error) {
	k, err := c.newTransactionCall(bucket, ops, cmp.Or(o, &TransactOptions{}))
	if err != nil {
		return nil, nil, nil, err
	}
	if k.body, err = marshalUnescaped(BatchDocument[json.RawMessage]{encoded}); err != nil {
		return nil, nil, nil, err
	}

	a, err := c.do(ctx, k)
	if e, ok := errors.AsType[*Error](err); ok {
		e.Bucket, e.Key = bucket, "" // The call has a key only to choose a node.
	}
	if err != nil {
		return nil, nil, nil, err
	}

	var doc TransactionResultsDocument
	if err := json.Unmarshal(a.body, &doc); err != nil || len(doc.Results) != len(ops) {
		err = fmt.Errorf("expected results for %d operations: %w", len(ops), errors.Join(err, errMalformedResponse))
		return nil, nil, nil, &Error{Op: k.op, Bucket: bucket, Attempts: 1, MaybeApplied: k.write, Err: err}
	}
	return &doc, k, a, nil
}

// Failures returns the operations for which [Client.Transact] was refused, or nil if err has
// another cause.
func Failures(err error) []FailedOperation {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p.Failures
	}
	return nil
}

func (c *Client) newTransactionCall(bucket string, ops []Op, o *TransactOptions) (*call, error) {
	if err := checkBucket(bucket); err != nil {
		return nil, err
	}
	if len(ops) == 0 || len(ops) > MaxTransaction {
		return nil, fmt.Errorf("%w: transaction has %d operations; it needs 1 to %d",
			ErrInvalid, len(ops), MaxTransaction)
	}

	firstWrite := slices.IndexFunc(ops, func(op Op) bool { return op.Kind != OpGet && op.Kind != OpCheck })
	anchor, path := &ops[max(firstWrite, 0)], "/v1/buckets/"+bucket+"/transaction"
	k := &call{
		op:           "transact",
		method:       http.MethodPost,
		bucket:       cmp.Or(anchor.Bucket, bucket),
		key:          anchor.Key,
		path:         path,
		rawPath:      path,
		header:       http.Header{"Content-Type": {"application/json"}},
		accessesKeys: true,
		operations:   1,
		wasOffered:   true, // A transaction cannot be a part of a shared batch.
		write:        firstWrite >= 0,
		hasEdits:     firstWrite >= 0,
		isQuery:      firstWrite < 0,
	}

	timeout := o.Timeout
	if k.write {
		timeout, k.retryUntil = c.addTimeouts(o.Timeout)
		k.setIdempotencyKey(o.IdempotencyKey)
	}
	if o.Minimal {
		k.header.Set("Prefer", "return=minimal")
	}
	return k, k.setParams(Consistency{}, timeout, 0)
}

func encodeTransaction(bucket string, ops []Op) (encoded []json.RawMessage, err error) {
	encoded = make([]json.RawMessage, len(ops))
	for i, op := range ops {
		var doc TransactionOpDocument
		if op.IdempotencyKey != "" {
			return nil, fmt.Errorf("operation %d: %w: set IdempotencyKey in TransactOptions", i, ErrInvalid)
		}

		// A check has the fields of a patch, or of a delete if it has no tests.
		kind := op.Kind
		if kind == OpCheck {
			if op.Kind = OpDelete; op.Data != nil {
				op.Kind = OpPatch
			}
		}
		if err := doc.set(cmp.Or(op.Bucket, bucket), &op); err != nil {
			return nil, fmt.Errorf("operation %d: %w", i, err)
		}
		doc.Op, doc.Bucket, doc.IdempotencyKey = kind, orNull(op.Bucket), nil
		if encoded[i], err = marshalUnescaped(&doc); err != nil {
			return nil, fmt.Errorf("operation %d: %w", i, err)
		}
	}
	return encoded, nil
}
