package resp

import (
	"iter"
	"math"
	"strings"

	"starling/client"
	"starling/store/datatype/crdt"
)

// handler runs a command, given its arguments without the name. It either writes one reply or
// returns a [*failure].
type handler func(c *conn, args [][]byte) error

// command is a row of the table of commands.
type command struct {
	name string
	// least and most bound the number of arguments.
	least, most int
	// does is what the command does to the keys that it is on.
	does rights
	on   scope
	run  handler
	// inMulti: it runs even behind a refused MULTI.
	inMulti bool
	// public: it runs without authentication.
	public bool
	// action is its name in the audit log.
	action string
}

// many is the most arguments of a command that takes a list.
const many = math.MaxInt

// rights is a set of things done to keys. A write whose reply reveals content also reads.
type rights uint8

const (
	reads rights = 1 << iota
	writes
	deletes
	lists
)

// scope says which keys a command is on.
type scope uint8

const (
	noKeys      scope = iota
	firstKey          // the first argument
	everyKey          // every argument
	pairedKeys        // every other argument
	listedKeys        // those of the selected database that the caller may list
	oneDatabase       // all of the selected database
	allDatabases
)

var table = []command{
	{name: "get", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.String, get)},
	{name: "strlen", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.String, strlen)},
	{name: "mget", least: 1, most: many, does: reads, on: everyKey, run: mget},
	{name: "set", least: 2, most: many, does: writes, on: firstKey, run: set}, // see rightsFor
	{name: "setnx", least: 2, most: 2, does: writes, on: firstKey, run: setnx},
	{name: "setex", least: 3, most: 3, does: writes, on: firstKey, run: setex(inSeconds)},
	{name: "psetex", least: 3, most: 3, does: writes, on: firstKey, run: setex(inMillis)},
	{name: "mset", least: 2, most: many, does: writes, on: pairedKeys, run: mset},
	{name: "getset", least: 2, most: 2, does: reads | writes, on: firstKey, run: getset},
	{name: "getex", least: 1, most: many, does: reads | writes, on: firstKey, run: getex},
	{name: "getdel", least: 1, most: 1, does: reads | deletes, on: firstKey, run: getdel},
	{name: "incr", least: 1, most: 1, does: reads | writes, on: firstKey, run: incr(+1)},
	{name: "decr", least: 1, most: 1, does: reads | writes, on: firstKey, run: incr(-1)},
	{name: "incrby", least: 2, most: 2, does: reads | writes, on: firstKey, run: incr(+1)},
	{name: "decrby", least: 2, most: 2, does: reads | writes, on: firstKey, run: incr(-1)},

	{name: "del", least: 1, most: many, does: deletes, on: everyKey, run: del},
	{name: "unlink", least: 1, most: many, does: deletes, on: everyKey, run: del},
	{name: "exists", least: 1, most: many, does: reads, on: everyKey, run: exists},
	{name: "touch", least: 1, most: many, does: reads, on: everyKey, run: exists},
	{name: "type", least: 1, most: 1, does: reads, on: firstKey, run: typeOf},
	{name: "expire", least: 2, most: many, does: writes, on: firstKey, run: expire(inSeconds)},
	{name: "pexpire", least: 2, most: many, does: writes, on: firstKey, run: expire(inMillis)},
	{name: "expireat", least: 2, most: many, does: writes, on: firstKey, run: expire(atSeconds)},
	{name: "pexpireat", least: 2, most: many, does: writes, on: firstKey, run: expire(atMillis)},
	{name: "persist", least: 1, most: 1, does: writes, on: firstKey, run: persist},
	{name: "ttl", least: 1, most: 1, does: reads, on: firstKey, run: ttl(inSeconds)},
	{name: "pttl", least: 1, most: 1, does: reads, on: firstKey, run: ttl(inMillis)},
	{name: "expiretime", least: 1, most: 1, does: reads, on: firstKey, run: ttl(atSeconds)},
	{name: "pexpiretime", least: 1, most: 1, does: reads, on: firstKey, run: ttl(atMillis)},

	{name: "sadd", least: 2, most: many, does: reads | writes, on: firstKey, run: byName(crdt.Add, crdt.Set)},
	{name: "srem", least: 2, most: many, does: reads | writes, on: firstKey, run: byName(crdt.Remove, crdt.Set)},
	{name: "smembers", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.Set, smembers)},
	{name: "sismember", least: 2, most: 2, does: reads, on: firstKey, run: reading(crdt.Set, hasField)},
	{name: "smismember", least: 2, most: many, does: reads, on: firstKey, run: reading(crdt.Set, forEach(hasField))},
	{name: "scard", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.Set, countFields)},
	{name: "sscan", least: 2, most: many, does: reads, on: firstKey, run: scanFields(crdt.Set)},

	{name: "hset", least: 3, most: many, does: reads | writes, on: firstKey, run: hset},
	{name: "hmset", least: 3, most: many, does: writes, on: firstKey, run: hset},
	{name: "hdel", least: 2, most: many, does: reads | writes, on: firstKey, run: byName(crdt.Remove, crdt.Hash)},
	{name: "hincrby", least: 3, most: 3, does: reads | writes, on: firstKey, run: hincrby},
	{name: "hget", least: 2, most: 2, does: reads, on: firstKey, run: reading(crdt.Hash, hget)},
	{name: "hmget", least: 2, most: many, does: reads, on: firstKey, run: reading(crdt.Hash, forEach(hget))},
	{name: "hgetall", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.Hash, hgetall)},
	{name: "hkeys", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.Hash, hkeys)},
	{name: "hvals", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.Hash, hvals)},
	{name: "hexists", least: 2, most: 2, does: reads, on: firstKey, run: reading(crdt.Hash, hasField)},
	{name: "hlen", least: 1, most: 1, does: reads, on: firstKey, run: reading(crdt.Hash, countFields)},
	{name: "hstrlen", least: 2, most: 2, does: reads, on: firstKey, run: reading(crdt.Hash, hstrlen)},
	{name: "hscan", least: 2, most: many, does: reads, on: firstKey, run: scanFields(crdt.Hash)},

	{name: "scan", least: 1, most: many, does: lists, on: listedKeys, run: scan},
	{name: "keys", least: 1, most: 1, does: lists, on: listedKeys, run: keys},
	{name: "dbsize", does: lists, on: listedKeys, run: dbsize},
	{name: "flushdb", most: 1, does: lists | deletes, on: oneDatabase, run: flush},
	{name: "flushall", most: 1, does: lists | deletes, on: allDatabases, run: flush},

	{name: "hello", most: many, public: true, run: hello},
	{name: "auth", least: 1, most: 2, public: true, run: authCommand},
	{name: "select", least: 1, most: 1, run: selectDatabase},
	{name: "ping", most: 1, run: ping},
	{name: "echo", least: 1, most: 1, run: ping},
	{name: "time", run: serverTime},
	{name: "info", most: many, run: info},
	{name: "client", least: 1, most: many, run: clientCommand},
	{name: "quit", most: many, inMulti: true, public: true, run: quit},
	{name: "multi", inMulti: true, run: refuse(noTransactions)},
	{name: "exec", inMulti: true, run: endMulti},
	{name: "discard", inMulti: true, run: endMulti},
	{name: "cluster", most: many, run: noCluster},
}

// Why commands are refused.
const (
	noTransactions = "keys live on different nodes, so commands cannot run as one atomic step; send them one by one or in a pipeline"
	noLocks        = "it promises a single winner, and during a network partition two clients could both win"
)

// refused lists, by the reason, commands that an eventually consistent store cannot honour.
var refused = map[string]string{
	noTransactions: "watch unwatch",
	noLocks:        "msetnx hsetnx spop",
	"a script must run atomically, and replicas accept writes independently": "eval evalsha eval_ro evalsha_ro script function fcall fcall_ro",
	"keys live on different nodes, so two cannot change in one step":         "rename renamenx copy move swapdb smove sinterstore sunionstore sdiffstore",
	"concurrent changes of this kind cannot be merged; use SET or INCRBY":    "append setrange setbit bitfield incrbyfloat hincrbyfloat",
	"nodes do not pass messages between clients":                             "publish spublish subscribe psubscribe ssubscribe",
	"settings and users are managed with the starling command":               "config acl",
	"lists, streams and queues need one order of changes, and replicas accept writes independently": "lpush rpush lpushx rpushx " +
		"lpop rpop lmpop llen lrange lindex linsert lpos lrem lset ltrim lmove rpoplpush blpop brpop blmpop blmove brpoplpush " +
		"xadd xread xreadgroup xgroup zpopmin zpopmax bzpopmin bzpopmax",
}

func refuse(why string) handler {
	return func(c *conn, _ [][]byte) error { return unsupported(strings.ToUpper(c.cmd.name), why) }
}

func unsupported(what, why string) error {
	return reject("ERR Starling does not support %s: %s", what, why)
}

// commands has every command under its name in lower and in upper case.
var commands = func() map[string]*command {
	all := map[string]*command{}
	add := func(cmd command) {
		cmd.action = "redis " + cmd.name
		all[cmd.name], all[strings.ToUpper(cmd.name)] = &cmd, &cmd
	}
	for _, cmd := range table {
		add(cmd)
	}
	for why, names := range refused {
		for name := range strings.FieldsSeq(names) {
			add(command{name: name, most: many, run: refuse(why)})
		}
	}
	return all
}()

// lookUp finds a command, or makes one that says it is unknown.
func lookUp(name []byte) *command {
	if cmd, ok := commands[string(name)]; ok {
		return cmd
	}
	if cmd, ok := commands[keyword(name)]; ok {
		return cmd
	}
	return &command{action: "redis unknown command", most: many, run: func(*conn, [][]byte) error {
		return reject("ERR unknown command '%.64s'", name)
	}}
}

// keyword is an argument in upper case, cut off beyond the length of any keyword.
func keyword(arg []byte) string { return strings.ToUpper(string(arg[:min(len(arg), 32)])) }

func (cmd *command) takes(args int) bool {
	return cmd.least <= args && args <= cmd.most && (cmd.on != pairedKeys || args%2 == 0)
}

func (cmd *command) writes() bool { return cmd.does&(writes|deletes) != 0 }

func (cmd *command) class() class {
	switch {
	case cmd.on == noKeys:
		return classOther
	case cmd.does&lists != 0:
		return classList
	case cmd.writes():
		return classWrite
	}
	return classRead
}

// keys yields the arguments that are keys.
func (cmd *command) keys(args [][]byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for i, arg := range args {
			isKey := cmd.on == everyKey || cmd.on == firstKey && i == 0 || cmd.on == pairedKeys && i%2 == 0
			if isKey && !yield(arg) {
				return
			}
		}
	}
}

// databases is the range of databases that the current command is on.
func (c *conn) databases() (from, to int) {
	if c.cmd.on == allDatabases {
		return 0, len(c.opts.Databases)
	}
	return c.selected, c.selected + 1
}

// check refuses the current command unless all its keys are valid.
func (c *conn) check(args [][]byte) error {
	for key := range c.cmd.keys(args) {
		if len(key) == 0 || len(key) > client.MaxKeyBytes {
			return reject("ERR the key has %d bytes; 1 to %d are allowed", len(key), client.MaxKeyBytes)
		}
	}
	return nil
}

// view replies with some part of a value, given the arguments that follow the key.
type view func(out writer, v crdt.Value, args [][]byte)

// reading is the handler of a command that shows a key of one kind.
func reading(kind crdt.Kind, show view) handler {
	return func(c *conn, args [][]byte) error {
		v, err := c.db.get(args[0], kind)
		if err == nil {
			show(c.out, v, args[1:])
		}
		return err
	}
}

// edit carries out an edit, and replies with what it fetched or else with its number.
func (c *conn) edit(key []byte, e crdt.Edit) error {
	switch res, err := c.db.edit(key, e); {
	case err != nil:
		return err
	case e.Fetch:
		c.out.bulkOrNull(res.Old, res.Existed)
	default:
		c.out.int(res.N)
	}
	return nil
}

// okUnless replies OK if err is nil, and returns err.
func (c *conn) okUnless(err error) error {
	if err == nil {
		c.out.ok()
	}
	return err
}
