package resp

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
)

// database gives one command access to a Redis database. Its methods return errors that can be sent
// as replies.
type database struct {
	*layout
	c          *conn
	ctx        context.Context           // c.ctx, or the context of a batch
	handles    map[string]*bucket.Handle // the buckets of the layout, by name
	partitions int
	deadline   time.Time
	isListing  bool // the command lists keys
	// evaluation is set for a command in a program. The database then consists only of the drafts
	// of the program's keys, and has no layout or handles.
	evaluation *evaluation
	// snapshot, unless nil, has all keys that the command reads.
	snapshot snapshot
}

func (c *conn) database(number int) (database, error) {
	view := c.opts.Cluster.View()
	if view == nil {
		return database{}, unavailableError(notServingText)
	}

	return database{
		layout:     c.layouts[number],
		c:          c,
		ctx:        c.ctx,
		handles:    c.layouts[number].resolve(c.opts.Cluster.Map().Buckets),
		partitions: view.Ring().Config().Partitions,
		deadline:   c.commandDeadline(),
	}, nil
}

// commandDeadline returns the deadline of a command that starts now.
func (c *conn) commandDeadline() time.Time {
	if deadline, ok := c.ctx.Deadline(); ok { // The commands of a wave share a deadline.
		return deadline
	}
	return time.Now().Add(c.opts.Timeout - c.socket.ticket.Waited)
}

// checkBucketModes returns an error if any of the buckets has a conflict mode that Redis commands
// cannot use, or a partition delimiter. A command must call it before accessing any bucket.
func (db *database) checkBucketModes(buckets ...string) error {
	for _, name := range buckets {
		switch b := db.handles[name]; {
		case b.RefusesWrites:
			return reject("NODB %v and --conflicts linearizable or redis", b.CheckWritable()).
				refusing(strings.ToUpper(db.c.cmd.name), "Restore the dropped bucket "+name+", or create it again.")
		case b.PartitionDelimiter != "":
			// SCAN returns whole partitions (see [cursor]), and one of them may hold all keys.
			return reject(
				"NODB database %d uses bucket %s, which has a partition_delimiter and is available only over HTTP; "+
					"choose a bucket without one in redis_databases or redis_prefixes",
				db.number, name).
				refusing(strings.ToUpper(db.c.cmd.name),
					"Use a bucket without a partition_delimiter instead of "+name+".")
		case !b.Mode.ServesRedis():
			return reject(
				"NODB database %d uses bucket %s, which must have conflicts=redis or linearizable; "+
					"run starling bucket create %[2]s --conflicts linearizable",
				db.number, name).
				refusing(strings.ToUpper(db.c.cmd.name),
					"Create bucket "+name+" with --conflicts linearizable.")
		}
	}

	return nil
}

// requireLinearizable rejects a command for the given reason, unless the key is in a linearizable
// bucket.
func (db *database) requireLinearizable(command, reason string, key []byte) error {
	if db.bucket(key).IsLinearizable() {
		return nil
	}

	return unsupported(command,
		reason+", unless redis_prefixes routes the key to a bucket with conflicts=linearizable").
		refusing(command,
			"The keys are in bucket "+db.bucket(key).Name+
				". Map them to a bucket with conflicts=linearizable, with redis_databases or redis_prefixes.")
}

// bucket returns the bucket of a key.
func (db *database) bucket(key []byte) *bucket.Handle {
	if db.evaluation != nil {
		return &db.evaluation.find(key).bucket
	}
	return db.handles[db.bucketOf(string(key))]
}

// address returns the stored name and the consistency to use in coordinator requests for the named
// bucket.
func (db *database) address(name string) (stored string, _ coordinator.Consistency) {
	b := db.handles[name]
	return b.Stored, coordinator.Consistency{}.WithBucketDefaults(b.Properties)
}

// now returns the current time, which is constant during the evaluation of a program.
func (c *conn) now() time.Time {
	if e := c.db.evaluation; e != nil {
		return time.UnixMilli(e.nowMS)
	}
	return c.opts.Now()
}

func (c *conn) nowMS() int64 { return c.now().UnixMilli() }

// withDefaultExpiry gives an edit that has no expiry the default TTL of the key's bucket, if there
// is one.
func (db *database) withDefaultExpiry(key []byte, e redisvalue.Edit) redisvalue.Edit {
	if e.ExpiresMS == 0 {
		e.ExpiresMS, e.IsExpiryDefault = db.bucket(key).Expiry(time.UnixMilli(db.c.ttlStartMS), 0)
	}
	return e
}

// checkValueSize rejects a value that exceeds the size limit of the node or of the key's bucket.
func (db *database) checkValueSize(key, value []byte) error {
	if limit := db.bucket(key).ValueLimit(db.c.opts.MaxValueBytes); len(value) > limit {
		return refuse("the value is %d bytes long; max_value_bytes allows %d", len(value), limit).aborting().
			remediedBy(largeValueRemedy)
	}

	return nil
}

// peek reads a key without charging its size to the command. Use it only if the content is not
// retained.
func (db *database) peek(key []byte) (redisvalue.Value, error) {
	if db.evaluation != nil {
		return db.evaluation.read(key)
	}
	if db.snapshot != nil {
		return db.snapshot[string(key)].Redis(), nil
	}

	ctx, cancel := context.WithDeadline(db.ctx, db.deadline)
	defer cancel()

	// A listing reads keys to find their types, and must not omit a key that a quorum holds.
	req := coordinator.GetRequest{Key: string(key), AllowPartial: !db.isListing}
	req.Bucket, req.Consistency = db.address(db.bucketOf(req.Key))
	res, err := db.c.opts.KV.Get(ctx, req)
	if err != nil {
		return redisvalue.Value{}, db.c.coordinatorError(err, false)
	}

	// The key is a linearizable register, and its owners have already agreed that it has not
	// expired.
	if res.Fence != 0 {
		return redisvalue.ReadPlain(res.Object.Siblings[0]), nil
	}
	return redisvalue.Read(res.Object, db.c.nowMS()), nil
}

// get reads a key that must be absent or of the given kind.
func (db *database) get(key []byte, kind redisvalue.Kind) (redisvalue.Value, error) {
	v, err := db.peek(key)
	if err != nil || v.Kind == redisvalue.None {
		return v, err
	}
	if v.Kind != kind {
		return redisvalue.Value{}, errWrongType
	}
	if db.snapshot != nil { // Its values have been charged.
		return v, nil
	}

	size := len(v.Bytes)
	for _, f := range v.Fields {
		size += len(f.Name) + len(f.Value) + argBytes
	}
	return v, db.c.hold(size)
}

// overwrite applies an unconditional edit with the verb Assign as a blind write.
func (db *database) overwrite(key []byte, e redisvalue.Edit) error {
	return db.replace(key, putOf(e))
}

func putOf(e redisvalue.Edit) *datatype.Put {
	return &datatype.Put{Value: e.Value, ExpiresMS: e.ExpiresMS, IsExpiryDefault: e.IsExpiryDefault}
}

// replace applies a put or delete, regardless of the key's current value.
func (db *database) replace(key []byte, op datatype.Op) error {
	m := datatype.Mutation{Op: op}
	_, _ = rand.Read(m.ID[:]) // crypto/rand.Read never fails.
	_, err := db.put(key, m)
	return err
}

func (db *database) edit(key []byte, e redisvalue.Edit) (redisvalue.Result, error) {
	return db.put(key, datatype.Mutation{Op: (*datatype.Edit)(&e)})
}

// writeContext is the context of a put. It has the values of its parent and a deadline, but is
// already canceled. A put runs until its deadline regardless of cancellation, but with a canceled
// context it fails instead of waiting for recovery from a process pause. This is intended, because
// nothing checks during that wait whether the client is still connected. See [conn.isAbandoned].
type writeContext struct {
	context.Context
	deadline time.Time
}

var closedChan = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

func (c writeContext) Deadline() (time.Time, bool) { return c.deadline, true }
func (writeContext) Done() <-chan struct{}         { return closedChan }
func (writeContext) Err() error                    { return context.Canceled }

func (db *database) put(key []byte, m datatype.Mutation) (redisvalue.Result, error) {
	if db.evaluation != nil {
		return db.evaluation.write(key, m)
	}

	ctx := writeContext{db.ctx, db.deadline}
	req := coordinator.Write{Key: string(key), Mutation: m}
	req.Bucket, req.Consistency = db.address(db.bucketOf(req.Key))
	res, err := db.c.opts.KV.Put(ctx, req)
	if err != nil {
		return redisvalue.Result{}, db.c.coordinatorError(err, true)
	}
	return res.Edited, nil
}

// coordinatorError logs an error from the coordinator and converts it into an error reply.
func (c *conn) coordinatorError(err error, write bool) error {
	c.opts.Logger.Debug("Redis command failed", "command", c.cmd.name, "err", err)
	return errorReplyFor(err, write)
}

// fanOut is the maximum number of keys that one command processes concurrently.
const fanOut = 64

// each calls do for every index in [0, n) as one batch of the coordinator, and stops at the first
// error. do must access keys through the database that it receives.
func (db *database) each(n int, do func(db *database, i int) error) error {
	if n <= 1 || db.evaluation != nil || db.snapshot != nil {
		for i := range n {
			if err := do(db, i); err != nil {
				return err
			}
		}
		return nil
	}

	c := db.c
	ctx, cancel := context.WithDeadline(db.ctx, db.deadline)
	defer cancel()

	var failure atomic.Pointer[error]
	var wrote atomic.Bool
	c.opts.KV.RunBatch(ctx, n, fanOut, func(ctx context.Context, i int, startErr error) {
		if i >= fanOut && failure.Load() != nil { // The first calls all start at once.
			return
		}

		batched := *db
		batched.ctx = ctx
		err := c.runBatched(startErr, func() error { return do(&batched, i) })
		if err == nil || outcomeOf(err) == uncertain {
			wrote.Store(c.cmd.isWrite())
		}
		if err != nil {
			failure.CompareAndSwap(nil, &err)
		}
	})

	if err := failure.Load(); err != nil {
		return partialWriteError(*err, wrote.Load())
	}
	return nil
}

// runBatched calls do as an operation of a batch, unless the batch could not start it because of
// startErr. It converts a panic into an error reply, because do runs on a goroutine of the
// coordinator.
func (c *conn) runBatched(startErr error, do func() error) (err error) {
	if startErr != nil {
		return c.coordinatorError(startErr, false)
	}

	defer func() {
		if v := recover(); v != nil {
			c.reportPanic(v)
			err = errorReplyFor(rpc.ErrUnknown, c.cmd.isWrite())
		}
	}()
	return do()
}

// partialWriteError converts err into an UNCERTAIN reply if other keys were written, so that the
// reply does not claim that nothing was written.
func partialWriteError(err error, wrote bool) error {
	if err == nil || !wrote || outcomeOf(err) == uncertain {
		return err
	}

	reply := maybeApplied("the command failed for some keys (" + err.Error() + ")")
	if cause, ok := errors.AsType[*errorReply](err); ok {
		reply.refusal = cause.refusal
	}
	return reply
}
