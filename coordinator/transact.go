package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/coordinator/transaction"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/store"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// This file translates the requests on several linearizable keys for package transaction.

// A Transaction changes distinct keys of linearizable buckets at one instant, or changes none.
type Transaction struct {
	// Operations has 1 to [transaction.MaxKeys] elements. The transaction is decided at the first
	// key that it writes, so a busy key should come first.
	Operations []Operation
	// Attempt, WindowEnd and HasNewStamp are as in [Write], and apply to the whole transaction.
	datatype.Attempt
	WindowEnd   time.Time
	HasNewStamp bool
	// Token is as in [Write].
	Token object.OpID
	// Hold, unless nil, is called as the results grow, and can fail the transaction. It must be
	// safe for concurrent use.
	Hold func(bytes int) error
}

// An Operation is the part of a [Transaction] that concerns one key.
type Operation struct {
	Bucket, Key string
	// Op is nil if the operation only checks If, or only reads.
	Op datatype.Op
	If register.Condition
	// IsCheck evaluates Op with its conditions, but does not apply it.
	IsCheck bool
	// IsGet returns the key's value. It requires a transaction that writes nothing.
	IsGet bool
}

func (o *Operation) writes() bool { return o.Op != nil && !o.IsCheck }

// ErrRefused means that an operation of a transaction has failed, so that nothing was written.
var ErrRefused = errors.New("coordinator: an operation of the transaction has failed")

// ErrUnresolved is [transaction.ErrUnresolved].
var ErrUnresolved = transaction.ErrUnresolved

// MaxTransactionKeys is the largest number of keys in a transaction or a snapshot.
const MaxTransactionKeys = transaction.MaxKeys

// TransactionResult is the result of a [Transaction].
type TransactionResult struct {
	// Results has one element for each operation. If the transaction has succeeded, the only
	// possible error is [register.ErrResultLost].
	Results []BatchResult
	// IsRepeated is true if an earlier attempt has applied the transaction.
	IsRepeated bool
}

// Transact executes a transaction. With [ErrRefused], the results hold the error of each operation
// that has failed. It can also return the errors of [Coordinator.Put] and
// [transaction.Service.Commit], and [state.ErrFeatureOff]. ctx is as for Put.
func (c *Coordinator) Transact(ctx context.Context, t Transaction) (res TransactionResult, err error) {
	ctx, cancel := detach(ctx)
	defer cancel()

	op := "put"
	if slices.ContainsFunc(t.Operations, func(o Operation) bool { return o.writes() }) {
		res, err = c.commit(ctx, t)
	} else {
		op = "get"
		res, err = c.readAndCheck(ctx, t)
	}

	if err == nil || err == ErrRefused {
		return res, err
	}
	return res, c.RecordFailure(ctx, op, err)
}

// checkOperations rejects a transaction whose keys are not valid.
func (c *Coordinator) checkOperations(ops []Operation) error {
	if len(ops) == 0 || len(ops) > transaction.MaxKeys {
		return fmt.Errorf("%w: the transaction has %d keys, want 1 to %d",
			rpc.ErrInvalid, len(ops), transaction.MaxKeys)
	}

	seen := make(map[register.Key]bool, len(ops))
	for _, o := range ops {
		key := register.Key{Bucket: o.Bucket, Name: o.Key}
		if err := c.Replica.CheckBucket(o.Bucket); err != nil {
			return err
		}
		if seen[key] {
			return fmt.Errorf("%w: a key appears twice in the transaction", rpc.ErrInvalid)
		}
		seen[key] = true
	}
	return nil
}

// write returns the write that carries out an operation of t.
func (t *Transaction) write(o Operation) *Write {
	return &Write{
		Bucket:      o.Bucket,
		Key:         o.Key,
		Mutation:    datatype.Mutation{Op: cmp.Or[datatype.Op](o.Op, &datatype.Delete{}), Attempt: t.Attempt},
		If:          o.If,
		WindowEnd:   t.WindowEnd,
		HasNewStamp: t.HasNewStamp,
	}
}

// transactionRequest converts t, and also returns the write of each operation.
func (c *Coordinator) transactionRequest(t *Transaction) (req transaction.Request, writes []*Write, _ error) {
	if err := c.checkOperations(t.Operations); err != nil {
		return req, nil, err
	}
	if t.ID.IsZero() {
		t.ID = newOperationID()
	}

	req = transaction.Request{Token: t.Token, Hold: holdOnce(len(t.Operations), t.Hold)}
	for i, o := range t.Operations {
		w := t.write(o)
		step := transaction.Operation{Request: c.registerRequest(w), IsCheck: !o.writes()}
		if i > 0 { // An estimated stamp depends on the time of the call above.
			step.Change.StampMS = req.Operations[0].Change.StampMS
		}
		req.Operations, writes = append(req.Operations, step), append(writes, w)
	}
	return req, writes, nil
}

// holdOnce returns a function that calls hold for the growth of each of n results. A transaction
// that starts again replaces its results, and must not be charged twice.
func holdOnce(n int, hold func(int) error) func(i, bytes int) error {
	if hold == nil {
		return nil
	}

	held := make([]int, n)
	return func(i, bytes int) error {
		if i >= n || bytes <= held[i] { // The token is not charged.
			return nil
		}

		growth := bytes - held[i]
		held[i] = bytes
		return hold(growth)
	}
}

// commit executes a transaction that writes.
func (c *Coordinator) commit(ctx context.Context, t Transaction) (res TransactionResult, _ error) {
	req, writes, err := c.transactionRequest(&t)
	if err != nil {
		return res, err
	}

	res.Results = make([]BatchResult, len(writes))
	for i, w := range writes {
		if res.Results[i].Err = c.checkWrite(w); res.Results[i].Err != nil {
			return res, ErrRefused
		}
	}

	out, err := c.Transactions.Commit(ctx, req)
	if err != nil {
		return TransactionResult{}, err
	}

	for i, d := range out.Results {
		r, w := &res.Results[i], writes[i]
		isEmpty := !t.Operations[i].writes() || w.Deletes()
		switch {
		case out.IsApplied && isEmpty: // Such an operation has no result that could be lost.
			r.Put, _ = putResultOf(&Write{Mutation: datatype.Mutation{Op: &datatype.Delete{}}}, d)
		case d.Err != nil:
			r.Err = d.Err
		case out.IsApplied || d.Rejected:
			r.Put, r.Err = putResultOf(w, d)
		}
	}

	if res.IsRepeated = out.IsRepeated; !out.IsApplied {
		return res, ErrRefused
	}
	return res, nil
}

// putWithToken executes a linearizable write that has a token. ok is false if the write has not
// been attempted, and must do without the token.
func (c *Coordinator) putWithToken(ctx context.Context, w Write) (_ PutResult, ok bool, _ error) {
	res, err := c.commit(ctx, Transaction{
		Operations:  []Operation{{Bucket: w.Bucket, Key: w.Key, Op: w.Op, If: w.If}},
		Attempt:     w.Attempt,
		WindowEnd:   w.WindowEnd,
		HasNewStamp: w.HasNewStamp,
		Token:       w.Token,
	})

	switch {
	case err == nil || err == ErrRefused:
		return res.Results[0].Put, true, res.Results[0].Err
	case errors.Is(err, state.ErrFeatureOff), w.Deletes() && IsDiskFull(err): // A delete must free space.
		return PutResult{}, false, nil
	}
	return PutResult{}, true, err
}

// readAndCheck executes a transaction that writes nothing.
func (c *Coordinator) readAndCheck(ctx context.Context, t Transaction) (res TransactionResult, refusal error) {
	if err := c.checkOperations(t.Operations); err != nil {
		return res, err
	}

	req := transaction.ReadRequest{Hold: holdOnce(len(t.Operations), t.Hold), OmitsValues: true}
	for _, o := range t.Operations {
		req.Keys = append(req.Keys, register.Key{Bucket: o.Bucket, Name: o.Key})
		req.OmitsValues = req.OmitsValues && !o.IsGet && o.Op == nil
	}

	values, err := c.Transactions.Read(ctx, req)
	if err != nil {
		return res, err
	}

	res.Results = make([]BatchResult, len(values))
	for i, d := range values {
		r, w := &res.Results[i], t.write(t.Operations[i])
		r.Get = getResultOf(d)

		if d.Rejected = !w.If.Holds(d.Version); !d.Rejected {
			draft := register.NewDraft(&d.Outcome, c.NowMS(), c.maxValueBytes(w.Bucket))
			d.Report, r.Err = draft.Apply(w.Change(register.Condition{}))
			d.Rejected = r.Err == register.ErrRejected
		}
		if d.Rejected {
			r.Put, r.Err = putResultOf(w, d)
		}
		if r.Err != nil {
			refusal = ErrRefused
		}
	}
	return res, refusal
}

// A Snapshot asks for the values that distinct linearizable keys have at one instant.
type Snapshot struct {
	Keys []register.Key
	// OmitsValues and NeverBlocks are as in [transaction.ReadRequest], and Hold as in
	// [Transaction].
	OmitsValues, NeverBlocks bool
	Hold                     func(bytes int) error
}

// ReadSnapshot returns a draft of each key. Changes to the drafts are not stored. ctx must have a
// deadline. It returns the errors of [transaction.Service.Read].
func (c *Coordinator) ReadSnapshot(ctx context.Context, s Snapshot) ([]*register.Draft, error) {
	ctx, cancel := detach(ctx)
	defer cancel()

	values, err := c.Transactions.Read(ctx, transaction.ReadRequest{
		Keys:        s.Keys,
		OmitsValues: s.OmitsValues,
		NeverBlocks: s.NeverBlocks,
		Hold:        holdOnce(len(s.Keys), s.Hold),
	})
	if err != nil {
		return nil, c.RecordFailure(ctx, "get", err)
	}
	return c.draftsOf(s.Keys, values), nil
}

func (c *Coordinator) draftsOf(keys []register.Key, values []paxos.Decision) []*register.Draft {
	drafts, nowMS := make([]*register.Draft, len(keys)), c.NowMS()
	for i, key := range keys {
		drafts[i] = register.NewDraft(&values[i].Outcome, nowMS, c.maxValueBytes(key.Bucket))
	}
	return drafts
}

// Rewrite holds distinct linearizable keys, and passes their drafts to edit. Unless edit returns
// false, it stores all changes to the drafts at one instant. edit may be called again if the
// transaction starts over, and only the last call counts. hold, ctx and the errors are as for
// [Coordinator.Transact], except that Rewrite returns an operation's own error. It returns
// [register.ErrResultLost] if it cannot tell which call of edit has taken effect.
func (c *Coordinator) Rewrite(
	ctx context.Context, keys []register.Key, hold func(int) error, edit func([]*register.Draft) bool,
) error {
	ctx, cancel := detach(ctx)
	defer cancel()

	t := Transaction{Hold: hold}
	for _, key := range keys {
		t.Operations = append(t.Operations, Operation{Bucket: key.Bucket, Key: key.Name})
	}

	req, _, err := c.transactionRequest(&t)
	if err != nil {
		return err
	}

	for i := range req.Operations {
		req.Operations[i].WantsValue = true
	}
	req.Compute = func(values []paxos.Decision) ([]*object.Sibling, error) {
		drafts, writes := c.draftsOf(keys, values), make([]*object.Sibling, len(keys))
		if !edit(drafts) {
			return writes, nil
		}

		for i, d := range drafts {
			if !d.IsChanged() {
				continue
			}

			writes[i] = new(d.Sibling())
			w := Write{Bucket: keys[i].Bucket, Key: keys[i].Name}
			w.Op = datatype.Store(*writes[i])
			if err := c.checkValueOfPut(&w); err != nil {
				return nil, err
			}
		}
		return writes, nil
	}

	out, err := c.Transactions.Commit(ctx, req)
	switch {
	case err != nil:
		return c.RecordFailure(ctx, "put", err)
	case out.IsRepeated:
		return register.ErrResultLost
	case out.IsApplied:
		return nil
	}

	for _, d := range out.Results {
		if d.Rejected { // Only an earlier attempt can have ended the call.
			return register.ErrCallEnded
		}
		err = cmp.Or(err, d.Err)
	}
	return err
}

// IsDiskFull reports whether a write has had no effect because a disk is full.
func IsDiskFull(err error) bool {
	return errors.Is(err, store.ErrDiskFull) && !route.MayHaveApplied(err)
}
