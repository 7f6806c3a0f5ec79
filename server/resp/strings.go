package resp

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"strings"

	"starling/coordinator"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
)

func get(out writer, v redisvalue.Value, _ [][]byte) {
	out.bulkOrNull(v.Bytes, v.Kind == redisvalue.String)
}
func strlen(out writer, v redisvalue.Value, _ [][]byte) { out.int(int64(len(v.Bytes))) }

// getrange implements GETRANGE key first last. Negative offsets count from the end.
func getrange(c *conn, args [][]byte) error {
	first, isFirstValid := redisvalue.ParseInt(args[1])
	last, isLastValid := redisvalue.ParseInt(args[2])
	if !isFirstValid || !isLastValid {
		return errNotInteger
	}

	v, err := c.db.get(args[0], redisvalue.String)
	if err != nil {
		return err
	}

	length := int64(len(v.Bytes))
	fromStart := func(offset int64) int64 {
		if offset < 0 {
			return max(0, length+offset)
		}
		return offset
	}

	if from, to := fromStart(first), min(fromStart(last), length-1); from > to || last < first && first < 0 {
		c.out.bulk(nil)
	} else {
		c.out.bulk(v.Bytes[from : to+1])
	}

	return nil
}

func mget(c *conn, keys [][]byte) error {
	if err := c.db.freeze(keys, coordinator.Snapshot{}); err != nil {
		return err
	}

	values := make([]redisvalue.Value, len(keys))
	err := c.db.each(len(keys), func(db *database, i int) (err error) {
		if values[i], err = db.get(keys[i], redisvalue.String); errors.Is(err, errWrongType) {
			return nil // MGET returns null for a key of another type.
		}
		return err
	})
	if err != nil {
		return err
	}

	c.out.array(len(values))
	for _, v := range values {
		get(c.out, v, nil)
	}

	return nil
}

// set implements SET key value [NX | XX] [GET] [KEEPTTL | EX n | PX n | EXAT n | PXAT n].
func set(c *conn, args [][]byte) (err error) {
	e := redisvalue.Edit{Verb: redisvalue.Assign, Value: args[1]}
	for rest := args[2:]; len(rest) > 0; rest = rest[1:] {
		option := keyword(rest[0])
		hasExpiry := e.ExpiresMS != 0 || e.KeepExpiry
		switch form, isTime := timeOptions[option]; {
		case option == "NX" && e.If != redisvalue.IfExists:
			if err := c.db.requireLinearizable("SET NX", noLocks, args[0]); err != nil {
				return err
			}
			e.If = redisvalue.IfAbsent
		case option == "XX" && e.If != redisvalue.IfAbsent:
			e.If = redisvalue.IfExists
		case option == "GET":
			e.Fetch, e.Kind = true, redisvalue.String
		case option == "KEEPTTL" && !hasExpiry:
			e.KeepExpiry = true
		case isTime && !hasExpiry && len(rest) > 1:
			rest = rest[1:]
			if e.ExpiresMS, err = c.positiveExpiry(form, rest[0]); err != nil {
				return err
			}
		case slices.Contains([]string{"IFEQ", "IFNE", "IFDEQ", "IFDNE"}, option):
			return unsupportedProbe("syntax error", "SET "+option, tooRecent)
		default:
			return errSyntax
		}
	}

	return c.assign(args[0], e)
}

// msetnx implements MSETNX.
func msetnx(c *conn, args [][]byte) error {
	if len(args) == 2 {
		return setnx(c, args)
	}

	return acrossKeys(func(c *conn, args [][]byte) error {
		for pair := range slices.Chunk(args, 2) {
			if v, err := c.db.peek(pair[0]); err != nil {
				return err
			} else if v.Kind != redisvalue.None {
				c.out.int(0)
				return nil
			}
		}

		err := c.db.overwriteAll(args)
		if err == nil {
			c.out.int(1)
		}
		return err
	})(c, args)
}

func setnx(c *conn, args [][]byte) error {
	err := cmp.Or(
		c.db.requireLinearizable(strings.ToUpper(c.cmd.name), noLocks, args[0]),
		c.db.checkValueSize(args[0], args[1]),
	)
	if err != nil {
		return err
	}

	return c.edit(args[0], c.db.withDefaultExpiry(args[0], redisvalue.Edit{
		Verb:  redisvalue.Assign,
		If:    redisvalue.IfAbsent,
		Value: args[1],
	}))
}

func setex(form timeForm) handler {
	return func(c *conn, args [][]byte) error {
		ms, err := c.positiveExpiry(form, args[1])
		if err != nil {
			return err
		}
		return c.assign(args[0], redisvalue.Edit{Verb: redisvalue.Assign, Value: args[2], ExpiresMS: ms})
	}
}

func getset(c *conn, args [][]byte) error {
	edit := redisvalue.Edit{Verb: redisvalue.Assign, Kind: redisvalue.String, Value: args[1], Fetch: true}
	return c.assign(args[0], edit)
}

// assign executes all variants of SET. It uses a blind write, which is cheaper than an edit, unless
// the command depends on the key's current value.
func (c *conn) assign(key []byte, e redisvalue.Edit) error {
	if err := c.db.checkValueSize(key, e.Value); err != nil {
		return err
	}

	e = c.db.withDefaultExpiry(key, e)
	switch {
	case e.Fetch:
		return c.edit(key, e)
	case e.If == 0 && !e.KeepExpiry:
		return c.replyOK(c.db.overwrite(key, e))
	}

	res, err := c.db.edit(key, e)
	if err == nil && res.N == 0 {
		c.out.null()
		return nil
	}
	return c.replyOK(err)
}

func mset(c *conn, args [][]byte) error { return c.replyOK(c.db.overwriteAll(args)) }

// overwriteAll stores pairs of a key and a value. If a key is repeated, its last value wins.
func (db *database) overwriteAll(args [][]byte) error {
	var keys [][]byte
	values := make(map[string][]byte, len(args)/2)
	for pair := range slices.Chunk(args, 2) {
		if err := db.checkValueSize(pair[0], pair[1]); err != nil {
			return err
		}
		if _, isRepeated := values[string(pair[0])]; !isRepeated {
			keys = append(keys, pair[0])
		}
		values[string(pair[0])] = pair[1]
	}

	editOf := func(i int) redisvalue.Edit {
		return db.withDefaultExpiry(keys[i], redisvalue.Edit{Value: values[string(keys[i])]})
	}
	if db.isAtomicByDefault(keys) {
		_, err := db.transact(keys, func(i int) datatype.Op { return putOf(editOf(i)) })
		return db.transactionError(err)
	}
	return db.each(len(keys), func(db *database, i int) error { return db.overwrite(keys[i], editOf(i)) })
}

func getdel(c *conn, args [][]byte) error {
	return c.edit(args[0], redisvalue.Edit{Verb: redisvalue.Delete, Kind: redisvalue.String, Fetch: true})
}

// getex implements GETEX key [PERSIST | EX n | PX n | EXAT n | PXAT n].
func getex(c *conn, args [][]byte) (err error) {
	if len(args) == 1 {
		return readHandler(redisvalue.String, get)(c, args)
	}

	e := redisvalue.Edit{Verb: redisvalue.Expire, Kind: redisvalue.String, Fetch: true}
	option := keyword(args[1])
	switch form, isTime := timeOptions[option]; {
	case option == "PERSIST" && len(args) == 2:
		e.If = redisvalue.IfExpiring
	case isTime && len(args) == 3:
		if e.ExpiresMS, err = c.positiveExpiry(form, args[2]); err != nil {
			return err
		}
	default:
		return errSyntax
	}

	return c.setExpiry(args[0], e)
}

// incr returns the handler for INCR and INCRBY if sign is +1, and for DECR and DECRBY if sign is
// -1.
func incr(sign int64) handler {
	return func(c *conn, args [][]byte) error {
		by := int64(1)
		ok := true
		if len(args) > 1 {
			by, ok = redisvalue.ParseInt(args[1])
		}

		switch {
		case !ok:
			return errNotInteger
		case sign < 0 && by == math.MinInt64:
			return errOverflow
		}

		return c.edit(args[0], c.db.withDefaultExpiry(args[0], redisvalue.Edit{
			Verb:  redisvalue.Increment,
			Kind:  redisvalue.String,
			Delta: sign * by,
		}))
	}
}
