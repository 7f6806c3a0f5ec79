package resp

import (
	"context"

	"starling/coordinator"
	"starling/store/datatype/register"
)

// WATCH remembers the mark of each key. The program that EXEC runs on a key compares the marks, so
// no node but this one knows of a watch.

// watchSet is the state of a connection from WATCH until the end of the next transaction.
type watchSet struct {
	marks map[string]register.Mark
	// database is the number of the database that has the keys.
	database int
	// hasFailed is true after a WATCH that was rejected. The next transaction then does not run.
	hasFailed bool
	// bytes is the memory that marks uses, and heldBytes is the part charged to the node's budget.
	bytes, heldBytes int64
}

var (
	errWatchInMulti = reject("ERR WATCH inside MULTI is not allowed")
	// errStaleWatch is never sent. EXEC replies with null instead.
	errStaleWatch = reject("ERR a watched key has changed")
)

// isUnchanged reports whether a key has not been written since it had the mark watched. The purge
// of its tombstone is no change.
func isUnchanged(watched, now register.Mark) bool {
	return watched == now || !watched.HasValue && now == register.Mark{}
}

// watch implements WATCH. dispatch marks the set as failed unless watch succeeds.
func watch(c *conn, args [][]byte) error {
	w, keys := &c.watched, distinct(args)
	if err := c.db.requireAtomic("WATCH", keys); err != nil {
		return err
	}
	if len(w.marks) > 0 && w.database != c.selected {
		return errWatchElsewhere
	}

	marks := make([]register.Mark, len(keys))
	err := c.db.each(len(keys), func(db *database, i int) (err error) {
		marks[i], err = db.readMark(keys[i])
		return err
	})
	if err != nil {
		return err
	}

	if w.marks == nil {
		w.marks = map[string]register.Mark{}
	}
	w.database = c.selected

	for i, key := range keys {
		if _, isWatched := w.marks[string(key)]; !isWatched { // As in Redis, the first WATCH counts.
			if err := c.holdWatched(key); err != nil {
				return err
			}
			w.marks[string(key)] = marks[i]
		}
	}

	c.out.ok()
	return nil
}

var errWatchElsewhere = refuse("a transaction can watch keys only in its own database; send UNWATCH").
	refusing("WATCH", "Watch the keys of the database in which the transaction runs.")

func (db *database) readMark(key []byte) (register.Mark, error) {
	ctx, cancel := context.WithDeadline(db.ctx, db.deadline)
	defer cancel()

	req := coordinator.GetRequest{Key: string(key)}
	req.Bucket, req.Consistency = db.address(db.bucketOf(req.Key))
	res, err := db.c.opts.KV.Get(ctx, req)
	if err != nil {
		return register.Mark{}, db.c.coordinatorError(err, false)
	}
	return register.Mark{LastWrite: res.LastWrite, HasValue: res.Fence != 0}, nil
}

// holdWatched accounts for one more watched key.
func (c *conn) holdWatched(key []byte) error {
	w, size := &c.watched, int64(len(key)+argBytes)
	if len(w.marks) == maxAtomicKeys {
		return refuse("a connection can watch at most %d keys", maxAtomicKeys).
			refusing("WATCH", largeTransactionRemedy)
	}

	if w.bytes += size; w.bytes > unchargedBytes {
		if err := c.charge(size); err != nil {
			return err
		}
		w.heldBytes += size
	}
	return nil
}

func unwatch(c *conn, _ [][]byte) error {
	c.endWatch()
	c.out.ok()
	return nil
}

func (c *conn) endWatch() {
	c.refund(c.watched.heldBytes)
	c.watched = watchSet{}
}
