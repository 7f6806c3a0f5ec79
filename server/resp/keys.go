package resp

import (
	"cmp"
	"math"
	"sync/atomic"

	"starling/coordinator"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/object"
)

func del(c *conn, keys [][]byte) error {
	if unique := distinct(keys); c.db.isAtomicByDefault(unique) {
		// A full disk has no room for a transaction, but DEL must still be able to free space.
		if n, err := c.db.deleteAtomically(unique); err == nil {
			c.out.int(n)
			return nil
		} else if !coordinator.IsDiskFull(err) {
			return c.db.transactionError(err)
		}
	}

	return c.count(keys, func(db *database, key []byte) (bool, error) {
		res, err := db.edit(key, redisvalue.Edit{Verb: redisvalue.Delete})
		return res.Existed, err
	})
}

// deleteAtomically deletes distinct keys, and returns how many of them had a value.
func (db *database) deleteAtomically(keys [][]byte) (n int64, _ error) {
	results, err := db.transact(keys, func(int) datatype.Op { return &datatype.Edit{Verb: redisvalue.Delete} })
	for _, r := range results {
		if r.Put.Edited.Existed {
			n++
		}
	}
	return n, cmp.Or(err, firstError(results))
}

// rename implements RENAME and RENAMENX on drafts. The value keeps its type and its expiry.
func rename(c *conn, args [][]byte) error {
	from, to := c.db.evaluation.find(args[0]).draft, c.db.evaluation.find(args[1]).draft
	value, mustBeNew := from.Sibling(), c.cmd.name == "renamenx"

	switch {
	case value.Tombstone:
		return reject("ERR no such key")
	case mustBeNew && !to.Sibling().Tombstone:
		c.out.int(0)
		return nil
	case to.MaxBytes > 0 && len(value.Value) > to.MaxBytes:
		return errorReplyFor(object.ErrTooLarge, false)
	case from != to:
		from.Replace(object.Sibling{Tombstone: true})
		to.Replace(value)
	}

	if mustBeNew {
		c.out.int(1)
		return nil
	}
	return c.replyOK(nil)
}

func exists(c *conn, keys [][]byte) error {
	if err := c.db.freeze(keys, coordinator.Snapshot{OmitsValues: true}); err != nil {
		return err
	}

	return c.count(keys, func(db *database, key []byte) (bool, error) {
		v, err := db.peek(key)
		return v.Kind != redisvalue.None, err
	})
}

// count replies with the number of keys for which do returns true.
func (c *conn) count(keys [][]byte, do func(db *database, key []byte) (bool, error)) error {
	var n atomic.Int64
	err := c.db.each(len(keys), func(db *database, i int) error {
		counts, err := do(db, keys[i])
		if counts {
			n.Add(1)
		}
		return err
	})
	if err == nil {
		c.out.int(n.Load())
	}

	return err
}

func typeOf(c *conn, args [][]byte) error {
	v, err := c.db.peek(args[0])
	if err == nil {
		c.out.status(v.Kind.String())
	}
	return err
}

// timeForm describes how a command expresses an expiry time.
type timeForm struct {
	unitMS   int64
	relative bool // Relative to the current time instead of the Unix epoch.
}

var (
	inSeconds, inMillis = timeForm{1000, true}, timeForm{1, true}
	atSeconds, atMillis = timeForm{1000, false}, timeForm{1, false}

	timeOptions = map[string]timeForm{"EX": inSeconds, "PX": inMillis, "EXAT": atSeconds, "PXAT": atMillis}
)

func (f timeForm) originMS(nowMS int64) int64 {
	if f.relative {
		return nowMS
	}
	return 0
}

// pastExpiryMS replaces every expiry time in the past, so that nodes with slower clocks also treat
// the key as expired.
const pastExpiryMS = 1

// expiry parses an expiry argument in form f and converts it to Unix milliseconds. It rejects
// arguments below minValue.
func (c *conn) expiry(f timeForm, arg []byte, minValue int64) (int64, error) {
	n, ok := redisvalue.ParseInt(arg)
	if !ok {
		return 0, errNotInteger
	}

	originMS := f.originMS(c.ttlStartMS)
	if n < minValue || n > (math.MaxInt64-originMS)/f.unitMS {
		return 0, reject("ERR invalid expire time in '%s' command", c.cmd.name)
	}
	if ms := originMS + n*f.unitMS; f.relative && n > 0 || !f.relative && ms > c.nowMS() {
		return ms, nil
	}
	return pastExpiryMS, nil
}

func (c *conn) positiveExpiry(f timeForm, arg []byte) (int64, error) { return c.expiry(f, arg, 1) }

var expireOptions = map[string]redisvalue.Condition{
	"NX": redisvalue.IfPersistent,
	"XX": redisvalue.IfExpiring,
	"GT": redisvalue.IfLater,
	"LT": redisvalue.IfEarlier,
}

// expire returns the handler for EXPIRE key n [NX | XX | GT | LT] and its variants.
func expire(f timeForm) handler {
	return func(c *conn, args [][]byte) (err error) {
		e := redisvalue.Edit{Verb: redisvalue.Expire}
		for _, arg := range args[2:] {
			condition, ok := expireOptions[keyword(arg)]
			if !ok {
				return reject("ERR Unsupported option %.64s", arg)
			}
			e.If |= condition
		}

		switch {
		case e.If&redisvalue.IfPersistent != 0 && e.If != redisvalue.IfPersistent:
			return reject("ERR NX and XX, GT or LT options at the same time are not compatible")
		case e.If&redisvalue.IfLater != 0 && e.If&redisvalue.IfEarlier != 0:
			return reject("ERR GT and LT options at the same time are not compatible")
		}

		if e.ExpiresMS, err = c.expiry(f, args[1], math.MinInt64/f.unitMS); err != nil {
			return err
		}
		return c.setExpiry(args[0], e)
	}
}

// setExpiry applies e, which must have the verb Expire. As in Redis, an expiry time in the past
// deletes the key. That case must write a tombstone, because an expiry applies only to the value
// that it finds. An earlier SET that has not reached the replica yet would otherwise survive.
func (c *conn) setExpiry(key []byte, e redisvalue.Edit) error {
	if e.ExpiresMS == pastExpiryMS {
		e.Verb = redisvalue.Delete
	}
	return c.edit(key, e)
}

func persist(c *conn, args [][]byte) error {
	return c.edit(args[0], redisvalue.Edit{Verb: redisvalue.Expire, If: redisvalue.IfExpiring})
}

// ttl returns the handler for TTL, PTTL, EXPIRETIME and PEXPIRETIME.
func ttl(f timeForm) handler {
	return func(c *conn, args [][]byte) error {
		switch v, err := c.db.peek(args[0]); {
		case err != nil:
			return err
		case v.Kind == redisvalue.None:
			c.out.int(-2)
		case v.RequestedExpiryMS() == 0:
			c.out.int(-1)
		default:
			ms := max(0, v.ExpiresMS-f.originMS(c.nowMS()))
			c.out.int(ms/f.unitMS + ms%f.unitMS*2/f.unitMS) // Round to the nearest unit without overflowing.
		}

		return nil
	}
}
