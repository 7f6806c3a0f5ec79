package resp

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"starling/coordinator"
	"starling/gossip/state"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/datatype/register"
)

// This file makes commands on several linearizable keys atomic, in one of three ways:
//
//   - A command that only reads runs on a snapshot of its keys.
//   - If the change of each key depends only on that key, the key's owner evaluates it as one
//     operation of a transaction. MSET, DEL and most uses of MULTI run like that.
//   - Otherwise this node holds all keys, and evaluates the commands on their drafts.

// maxAtomicKeys is the number of distinct keys up to which a command can be atomic.
const maxAtomicKeys = coordinator.MaxTransactionKeys

// distinct returns the sorted keys without repetitions.
func distinct(keys [][]byte) [][]byte {
	return slices.CompactFunc(slices.SortedFunc(slices.Values(keys), bytes.Compare), bytes.Equal)
}

func (c *conn) hasTransactions() bool {
	return c.opts.Cluster.Map().CheckFeatures(state.Transactions) == nil
}

// canBeAtomic reports whether distinct keys fit into one transaction.
func (db *database) canBeAtomic(keys [][]byte) bool {
	return len(keys) <= maxAtomicKeys &&
		!slices.ContainsFunc(keys, func(key []byte) bool { return !db.bucket(key).IsLinearizable() }) &&
		db.c.hasTransactions()
}

// isAtomicByDefault reports whether a command that could also run key by key must be atomic.
func (db *database) isAtomicByDefault(keys [][]byte) bool {
	return db.evaluation == nil && len(keys) > 1 &&
		slices.ContainsFunc(keys, func(key []byte) bool { return !db.bucket(key).MultiBatch }) && db.canBeAtomic(keys)
}

// requireAtomic rejects a command unless its distinct keys fit into one transaction.
func (db *database) requireAtomic(command string, keys [][]byte) error {
	for _, key := range keys {
		if err := db.requireLinearizable(command, noAtomicity, key); err != nil {
			return err
		}
	}

	switch {
	case len(keys) > maxAtomicKeys:
		return refuse("%s can be atomic for at most %d keys, but has %d; nothing was written",
			command, maxAtomicKeys, len(keys)).refusing(command, largeTransactionRemedy)
	case !db.c.hasTransactions():
		return refuse("%s needs transactions, which some members do not support yet; nothing was written", command).
			refusing(command, "Upgrade all members. starling cluster features lists those that are behind.")
	}
	return nil
}

func (db *database) registerKeys(keys [][]byte) []register.Key {
	named := make([]register.Key, len(keys))
	for i, key := range keys {
		named[i] = register.Key{Bucket: db.bucket(key).Stored, Name: string(key)}
	}
	return named
}

// transactionContext returns the context for a request on several keys.
func (db *database) transactionContext() context.Context {
	return writeContext{context.WithValue(db.ctx, originKey{}, db.c.root()), db.deadline}
}

// transactionError converts the error of a request on several keys, which may be nil.
func (db *database) transactionError(err error) error {
	if reply, ok := errors.AsType[*errorReply](err); ok {
		return reply
	} else if err != nil {
		return db.c.coordinatorError(err, db.c.cmd.isWrite())
	}
	return nil
}

// A snapshot holds the values that some keys had at one instant.
type snapshot map[string]*register.Draft

// readSnapshot reads distinct keys, and charges their values to the current command.
func (db *database) readSnapshot(keys [][]byte, req coordinator.Snapshot) (snapshot, error) {
	req.Keys, req.Hold = db.registerKeys(keys), db.c.hold
	drafts, err := db.c.opts.Transactions.ReadSnapshot(db.transactionContext(), req)
	if err != nil {
		return nil, db.transactionError(err)
	}

	s, documents := make(snapshot, len(keys)), new(redisvalue.Cache)
	for i, key := range req.Keys {
		s[key.Name], drafts[i].Documents = drafts[i], documents
	}
	return s, nil
}

// freeze makes the current command read its keys at one instant, if it must be atomic.
func (db *database) freeze(keys [][]byte, req coordinator.Snapshot) (err error) {
	if len(keys) < 2 {
		return nil
	}
	if keys = distinct(keys); db.isAtomicByDefault(keys) {
		db.snapshot, err = db.readSnapshot(keys, req)
	}
	return err
}

// transact applies one operation to each of the distinct keys. It returns the coordinator's errors.
func (db *database) transact(keys [][]byte, opFor func(i int) datatype.Op) ([]coordinator.BatchResult, error) {
	t := coordinator.Transaction{Operations: make([]coordinator.Operation, len(keys))}
	for i, key := range db.registerKeys(keys) {
		t.Operations[i] = coordinator.Operation{Bucket: key.Bucket, Key: key.Name, Op: opFor(i)}
	}

	res, err := db.c.opts.Transactions.Transact(db.transactionContext(), t)
	if err == coordinator.ErrRefused {
		err = firstError(res.Results)
	}
	return res.Results, err
}

func firstError(results []coordinator.BatchResult) error {
	if i := slices.IndexFunc(results, func(r coordinator.BatchResult) bool { return r.Err != nil }); i >= 0 {
		return results[i].Err
	}
	return nil
}

// commitPlans runs the programs of several keys as one transaction, and stores their replies.
func (db *database) commitPlans(plans []*keyPlan) error {
	t := coordinator.Transaction{Hold: db.c.hold}
	for _, p := range plans {
		t.Operations = append(t.Operations, coordinator.Operation{
			Bucket:  db.bucket([]byte(p.Key)).Stored,
			Key:     p.Key,
			Op:      &datatype.Program{Code: programEncoding.Append(nil, *p.program)},
			IsCheck: !p.mayWrite,
		})
	}

	res, err := db.c.opts.Transactions.Transact(db.transactionContext(), t)
	if err != nil && err != coordinator.ErrRefused {
		return db.transactionError(err)
	}

	results := make([]programResult, len(plans))
	for i, r := range res.Results {
		results[i], _ = resultEncoding.Decode(r.Put.Reply) // A missing reply is reported below.
	}

	if err != nil {
		return db.refusalOfPlans(plans, results, firstError(res.Results))
	}

	for i, p := range plans {
		if len(results[i].Replies) != len(p.Commands) {
			return errReplyLost
		}
		if err := db.report(p.Key, &results[i]); err != nil {
			return err
		}
		p.store(results[i].Replies)
	}
	return nil
}

// refusalOfPlans returns the reply to a transaction that has written nothing. cause is the error of
// its first failed operation.
func (db *database) refusalOfPlans(plans []*keyPlan, results []programResult, cause error) error {
	if slices.ContainsFunc(results, func(r programResult) bool { return r.IsStale }) {
		return errStaleWatch
	}
	if i := slices.IndexFunc(results, func(r programResult) bool { return r.Failure != "" }); i >= 0 {
		return db.report(plans[i].Key, &results[i])
	}
	if errors.As(cause, new(*coordinator.ConditionError)) { // An earlier attempt has failed.
		cause = register.ErrCallEnded
	}
	return db.transactionError(cause)
}

// runAcross runs the commands of p atomically on the sorted and distinct keys, which must have
// passed [database.requireAtomic]. It returns the reply to each command.
func (db *database) runAcross(p *program, keys [][]byte) (_ [][]byte, err error) {
	c := db.c
	owners := make([]*program, len(keys))
	for i, key := range keys {
		if owners[i], err = c.newProgram(key); err != nil {
			return nil, err
		}
	}

	var result programResult
	evaluate := func(drafts []*register.Draft) bool {
		own := &conn{Server: c.Server, ctx: db.ctx, origin: c.root()}
		defer own.releaseBytes()

		result = own.evaluate(p, owners, drafts)
		return result.succeeded()
	}

	ctx, named := db.transactionContext(), db.registerKeys(keys)
	if c.cmd.isWrite() {
		err = c.opts.Transactions.Rewrite(ctx, named, c.hold, evaluate)
	} else {
		var drafts []*register.Draft
		drafts, err = c.opts.Transactions.ReadSnapshot(ctx, coordinator.Snapshot{Keys: named, Hold: c.hold})
		if err == nil {
			evaluate(drafts)
		}
	}

	if err != nil {
		return nil, db.transactionError(err)
	}
	if err := db.report(result.deniedKey, &result); err != nil {
		return nil, err
	}
	return result.Replies, c.holdReplies(result.Replies...)
}

// runAsProgram runs one command atomically on the given keys, and writes its reply.
func (c *conn) runAsProgram(command [][]byte, keys [][]byte) error {
	var sole []byte
	if keys = distinct(keys); len(keys) == 1 {
		sole = keys[0]
	}

	p, err := c.newProgram(sole)
	if err != nil {
		return err
	}

	var replies [][]byte
	if p.Commands = [][][]byte{command}; len(keys) > 1 {
		replies, err = c.db.runAcross(p, keys)
	} else {
		replies, err = c.db.runProgram(p)
	}
	if err != nil {
		return err
	}
	if text, isError := bytes.CutPrefix(replies[0], []byte("-")); isError {
		return reject("%s", bytes.TrimSuffix(text, []byte("\r\n")))
	}

	_, _ = c.out.Write(replies[0]) // Flush returns the error.
	return nil
}

// acrossKeys returns the handler of a command whose keys depend on each other. run only ever
// accesses drafts.
func acrossKeys(run handler) handler {
	return func(c *conn, args [][]byte) error {
		if c.db.evaluation != nil {
			return run(c, args)
		}

		keys := slices.Collect(c.cmd.keys(args))
		if err := c.db.requireAtomic(keyword([]byte(c.cmd.name)), distinct(keys)); err != nil {
			return err
		}
		return c.runAsProgram(withName(c.cmd.name, args...), keys)
	}
}

// spansKeys reports whether the change of one key of a command can depend on another key.
func (cmd *command) spansKeys(args [][]byte) bool {
	switch {
	case cmd.name == "rename", cmd.name == "renamenx", cmd.name == "msetnx" && len(args) > 2:
		return true
	case cmd.scope == scriptKeys:
		return len(distinct(slices.Collect(cmd.keys(args)))) > 1
	}
	return false
}
