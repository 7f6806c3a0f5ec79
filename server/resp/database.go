package resp

import (
	"context"
	"crypto/rand"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/crdt"
	"starling/store/datatype/register"
)

// database is a database as one command sees it. Its methods' errors are replies.
type database struct {
	*layout
	c          *conn
	registry   bucket.Registry
	partitions int
	deadline   time.Time
}

func (c *conn) database(number int) (database, error) {
	view := c.opts.Cluster.View()
	if view == nil {
		return database{}, tryAgain("this node has not joined its cluster yet")
	}
	return database{
		layout: c.layouts[number], c: c, registry: c.opts.Cluster.Map().Buckets,
		partitions: view.Ring().Config().Partitions, deadline: time.Now().Add(c.opts.Timeout - c.socket.ticket.Waited),
	}, nil
}

// declared refuses buckets of another mode. A command asks before it touches any.
func (db *database) declared(buckets ...string) error {
	for _, name := range buckets {
		if m := db.registry.Find(name).Properties.Mode; m != datatype.Redis && m != datatype.Linearizable {
			return reject("NODB database %d uses the bucket %s, which needs conflicts=redis: starling bucket create %[2]s --conflicts redis, or --conflicts linearizable if SET NX is to work", db.number, name)
		}
	}
	return nil
}

// decides refuses a command that promises a single winner, unless the key's owners agree on one.
func (db *database) decides(command string, key []byte) error {
	if db.properties(key).Mode == datatype.Linearizable {
		return nil
	}
	return unsupported(command, noLocks+", unless redis_prefixes sends the key to a bucket with conflicts=linearizable")
}

// address is how a request to the coordinator names a bucket, and the consistency that it asks for.
func (db *database) address(name string) (stored string, _ coordinator.Consistency) {
	r := db.registry.Find(name)
	return r.StoredName(), coordinator.Consistency{}.In(r.Properties)
}

func (db *database) properties(key []byte) bucket.Properties {
	return db.registry.Find(db.bucketOf(string(key))).Properties
}

func (c *conn) nowMS() int64 { return c.opts.Now().UnixMilli() }

// defaultExpiry is that of a key which is written now without one of its own.
func (db *database) defaultExpiry(key []byte) int64 {
	ttl := db.properties(key).TTL
	if ttl == 0 {
		return 0
	}
	return db.c.ttlStartMS + ttl.Milliseconds()
}

// fits refuses a value that is too large for the node or the key's bucket.
func (db *database) fits(key, value []byte) error {
	limit := db.c.opts.MaxValueBytes
	if own := int(db.properties(key).MaxValueBytes); own > 0 {
		limit = min(limit, own)
	}
	if len(value) > limit {
		return reject("ERR the value has %d bytes; max_value_bytes allows %d", len(value), limit)
	}
	return nil
}

// peek reads a key whose content the command does not keep.
func (db *database) peek(key []byte) (crdt.Value, error) {
	ctx, cancel := context.WithDeadline(db.c.ctx, db.deadline)
	defer cancel()
	req := coordinator.GetRequest{Key: string(key)}
	req.Bucket, req.Consistency = db.address(db.bucketOf(req.Key))
	res, err := db.c.opts.KV.Get(ctx, req)
	if err != nil {
		return crdt.Value{}, db.c.failed(err, false)
	}
	if res.Fence != 0 { // a register, whose owners have decided that it has not expired
		return crdt.Read(register.Cell(res.Object), 0), nil
	}
	return crdt.Read(res.Object, db.c.nowMS()), nil
}

// get reads a key that must be absent or of the given kind.
func (db *database) get(key []byte, kind crdt.Kind) (crdt.Value, error) {
	v, err := db.peek(key)
	if err != nil || v.Kind == crdt.None {
		return v, err
	}
	if v.Kind != kind {
		return crdt.Value{}, errWrongType
	}
	size := len(v.Bytes)
	for _, f := range v.Fields {
		size += len(f.Name) + len(f.Value) + argBytes
	}
	return v, db.c.hold(size)
}

// replace applies a put or a delete, whatever the key holds.
func (db *database) replace(key []byte, op datatype.Op) error {
	m := datatype.Mutation{Op: op}
	_, _ = rand.Read(m.ID[:]) // it never fails
	_, err := db.put(key, m)
	return err
}

func (db *database) edit(key []byte, e crdt.Edit) (crdt.Result, error) {
	return db.put(key, datatype.Mutation{Op: (*datatype.Edit)(&e)})
}

// impatient is the context of a caller who has left. A put runs to its deadline regardless,
// but it fails instead of waiting out a standstill. That is what we want, since nobody
// watches meanwhile whether the client is still there; see [conn.abandoned].
var impatient = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

func (db *database) put(key []byte, m datatype.Mutation) (crdt.Result, error) {
	ctx, cancel := context.WithDeadline(impatient, db.deadline)
	defer cancel()
	req := coordinator.Write{Key: string(key), Mutation: m}
	req.Bucket, req.Consistency = db.address(db.bucketOf(req.Key))
	res, err := db.c.opts.KV.Put(ctx, req)
	if err != nil {
		return crdt.Result{}, db.c.failed(err, true)
	}
	return res.Edited, nil
}

// failed turns an error of the coordinator into a reply.
func (c *conn) failed(err error, write bool) error {
	c.opts.Logger.Debug("resp: command failed", "command", c.cmd.name, "err", err)
	return failureOf(err, write)
}

// fanOut is how many keys of one command are worked on at once.
const fanOut = 32

// each calls do for 0 to n-1, concurrently, and stops at the first error.
func (c *conn) each(n int, do func(i int) error) error {
	if n == 1 {
		return do(0)
	}
	var next atomic.Int64
	var wrote atomic.Bool
	var workers errgroup.Group
	for range min(n, c.opts.Queue.Parallelism(fanOut)) {
		workers.Go(func() (err error) {
			defer func() {
				if v := recover(); v != nil {
					c.reportPanic(v)
					err = failureOf(rpc.ErrUnknown, c.cmd.writes())
				}
			}()
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				err := do(i)
				if err == nil || outcomeOf(err) == uncertain {
					wrote.Store(c.cmd.writes())
				}
				if err != nil {
					next.Store(int64(n))
					return err
				}
			}
			return nil
		})
	}
	err := workers.Wait()
	return partly(err, wrote.Load())
}

// partly keeps an error from claiming that nothing was written, if other keys were.
func partly(err error, wrote bool) error {
	if err == nil || !wrote || outcomeOf(err) == uncertain {
		return err
	}
	return maybeApplied("it failed for some of the keys (" + err.Error() + ")")
}
