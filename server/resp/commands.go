package resp

import (
	"iter"
	"math"
	"strings"

	"starling/client"
	"starling/store/datatype/redisvalue"
)

// handler executes a command. args excludes the command name. A handler either writes exactly one
// reply or returns an [*errorReply].
type handler func(c *conn, args [][]byte) error

// command is an entry in the command table.
type command struct {
	name string
	// minArgs and maxArgs bound the number of arguments.
	minArgs, maxArgs int
	// rights is the set of rights that the command requires on the keys in its scope.
	rights rights
	scope  scope
	run    handler
	// mayWrite marks a command whose writes are authorized separately, such as EVAL.
	mayWrite bool
	// inMulti makes the command run immediately after MULTI, instead of being queued.
	inMulti bool
	// isStateless allows a command without keys in scripts and transactions.
	isStateless bool
	// isUnsupported marks a command that is always refused.
	isUnsupported bool
	// public allows the command to run without authentication.
	public bool
	// worksWhileLoading allows the command before the node can serve keys.
	worksWhileLoading bool
	// action is the command's name in the audit log.
	action string
}

// unlimited is the value of maxArgs for a variadic command.
const unlimited = math.MaxInt

// rights is a bit set of the operations that a command performs on keys. A write whose reply
// reveals stored content also counts as a read. The values are part of the wire format.
type rights uint8

const (
	reads rights = 1 << iota
	writes
	deletes
	lists
	scripts
)

// scope identifies the keys that a command accesses.
type scope uint8

const (
	noKeys      scope = iota
	firstKey          // the first argument
	everyKey          // every argument
	pairedKeys        // every other argument
	scriptKeys        // the keys that EVAL declares
	listedKeys        // the keys of the selected database that the caller may list
	oneDatabase       // all keys of the selected database
	allDatabases
)

var commandTable = []command{
	{name: "get", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: readHandler(redisvalue.String, get)},
	{
		name: "strlen", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey,
		run: readHandler(redisvalue.String, strlen),
	},
	{name: "getrange", minArgs: 3, maxArgs: 3, rights: reads, scope: firstKey, run: getrange},
	{name: "mget", minArgs: 1, maxArgs: unlimited, rights: reads, scope: everyKey, run: mget},
	{name: "set", minArgs: 2, maxArgs: unlimited, rights: writes, scope: firstKey, run: set}, // see rightsFor
	{name: "setnx", minArgs: 2, maxArgs: 2, rights: writes, scope: firstKey, run: setnx},
	{name: "setex", minArgs: 3, maxArgs: 3, rights: writes, scope: firstKey, run: setex(inSeconds)},
	{name: "psetex", minArgs: 3, maxArgs: 3, rights: writes, scope: firstKey, run: setex(inMillis)},
	{name: "mset", minArgs: 2, maxArgs: unlimited, rights: writes, scope: pairedKeys, run: mset},
	{name: "msetnx", minArgs: 2, maxArgs: unlimited, rights: writes, scope: pairedKeys, run: msetnx},
	{name: "getset", minArgs: 2, maxArgs: 2, rights: reads | writes, scope: firstKey, run: getset},
	{name: "getex", minArgs: 1, maxArgs: unlimited, rights: reads | writes, scope: firstKey, run: getex},
	{name: "getdel", minArgs: 1, maxArgs: 1, rights: reads | deletes, scope: firstKey, run: getdel},
	{name: "incr", minArgs: 1, maxArgs: 1, rights: reads | writes, scope: firstKey, run: incr(+1)},
	{name: "decr", minArgs: 1, maxArgs: 1, rights: reads | writes, scope: firstKey, run: incr(-1)},
	{name: "incrby", minArgs: 2, maxArgs: 2, rights: reads | writes, scope: firstKey, run: incr(+1)},
	{name: "decrby", minArgs: 2, maxArgs: 2, rights: reads | writes, scope: firstKey, run: incr(-1)},

	{name: "del", minArgs: 1, maxArgs: unlimited, rights: deletes, scope: everyKey, run: del},
	{name: "unlink", minArgs: 1, maxArgs: unlimited, rights: deletes, scope: everyKey, run: del},
	{
		name: "rename", minArgs: 2, maxArgs: 2, rights: reads | writes | deletes, scope: everyKey,
		run: acrossKeys(rename),
	},
	{
		name: "renamenx", minArgs: 2, maxArgs: 2, rights: reads | writes | deletes, scope: everyKey,
		run: acrossKeys(rename),
	},
	{name: "exists", minArgs: 1, maxArgs: unlimited, rights: reads, scope: everyKey, run: exists},
	{name: "touch", minArgs: 1, maxArgs: unlimited, rights: reads, scope: everyKey, run: exists},
	{name: "type", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: typeOf},
	{name: "expire", minArgs: 2, maxArgs: unlimited, rights: writes, scope: firstKey, run: expire(inSeconds)},
	{name: "pexpire", minArgs: 2, maxArgs: unlimited, rights: writes, scope: firstKey, run: expire(inMillis)},
	{name: "expireat", minArgs: 2, maxArgs: unlimited, rights: writes, scope: firstKey, run: expire(atSeconds)},
	{name: "pexpireat", minArgs: 2, maxArgs: unlimited, rights: writes, scope: firstKey, run: expire(atMillis)},
	{name: "persist", minArgs: 1, maxArgs: 1, rights: writes, scope: firstKey, run: persist},
	{name: "ttl", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: ttl(inSeconds)},
	{name: "pttl", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: ttl(inMillis)},
	{name: "expiretime", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: ttl(atSeconds)},
	{name: "pexpiretime", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: ttl(atMillis)},

	{
		name:    "sadd",
		minArgs: 2,
		maxArgs: unlimited,
		rights:  reads | writes,
		scope:   firstKey,
		run:     editFields(redisvalue.Add, redisvalue.Set),
	},
	{
		name:    "srem",
		minArgs: 2,
		maxArgs: unlimited,
		rights:  reads | writes,
		scope:   firstKey,
		run:     editFields(redisvalue.Remove, redisvalue.Set),
	},
	{
		name:    "smembers",
		minArgs: 1,
		maxArgs: 1,
		rights:  reads,
		scope:   firstKey,
		run:     readHandler(redisvalue.Set, smembers),
	},
	{
		name:    "sismember",
		minArgs: 2,
		maxArgs: 2,
		rights:  reads,
		scope:   firstKey,
		run:     readHandler(redisvalue.Set, hasField),
	},
	{
		name:    "smismember",
		minArgs: 2,
		maxArgs: unlimited,
		rights:  reads,
		scope:   firstKey,
		run:     readHandler(redisvalue.Set, forEach(hasField)),
	},
	{
		name:    "scard",
		minArgs: 1,
		maxArgs: 1,
		rights:  reads,
		scope:   firstKey,
		run:     readHandler(redisvalue.Set, countFields),
	},
	{name: "sscan", minArgs: 2, maxArgs: unlimited, rights: reads, scope: firstKey, run: scanFields(redisvalue.Set)},

	{name: "hset", minArgs: 3, maxArgs: unlimited, rights: reads | writes, scope: firstKey, run: hset},
	{name: "hmset", minArgs: 3, maxArgs: unlimited, rights: writes, scope: firstKey, run: hset},
	{
		name:    "hdel",
		minArgs: 2,
		maxArgs: unlimited,
		rights:  reads | writes,
		scope:   firstKey,
		run:     editFields(redisvalue.Remove, redisvalue.Hash),
	},
	{name: "hincrby", minArgs: 3, maxArgs: 3, rights: reads | writes, scope: firstKey, run: hincrby},
	{name: "hget", minArgs: 2, maxArgs: 2, rights: reads, scope: firstKey, run: readHandler(redisvalue.Hash, hget)},
	{
		name:    "hmget",
		minArgs: 2,
		maxArgs: unlimited,
		rights:  reads,
		scope:   firstKey,
		run:     readHandler(redisvalue.Hash, forEach(hget)),
	},
	{
		name: "hgetall", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey,
		run: readHandler(redisvalue.Hash, hgetall),
	},
	{name: "hkeys", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: readHandler(redisvalue.Hash, hkeys)},
	{name: "hvals", minArgs: 1, maxArgs: 1, rights: reads, scope: firstKey, run: readHandler(redisvalue.Hash, hvals)},
	{
		name:    "hexists",
		minArgs: 2,
		maxArgs: 2,
		rights:  reads,
		scope:   firstKey,
		run:     readHandler(redisvalue.Hash, hasField),
	},
	{
		name:    "hlen",
		minArgs: 1,
		maxArgs: 1,
		rights:  reads,
		scope:   firstKey,
		run:     readHandler(redisvalue.Hash, countFields),
	},
	{
		name: "hstrlen", minArgs: 2, maxArgs: 2, rights: reads, scope: firstKey,
		run: readHandler(redisvalue.Hash, hstrlen),
	},
	{name: "hscan", minArgs: 2, maxArgs: unlimited, rights: reads, scope: firstKey, run: scanFields(redisvalue.Hash)},

	{name: "scan", minArgs: 1, maxArgs: unlimited, rights: lists, scope: listedKeys, run: scan},
	{name: "keys", minArgs: 1, maxArgs: 1, rights: lists, scope: listedKeys, run: keys},
	{name: "dbsize", rights: lists, scope: listedKeys, run: dbsize},
	{name: "flushdb", maxArgs: 1, rights: lists | deletes, scope: oneDatabase, run: flush},
	{name: "flushall", maxArgs: 1, rights: lists | deletes, scope: allDatabases, run: flush},

	{name: "eval", minArgs: 2, maxArgs: unlimited, rights: scripts, mayWrite: true, scope: scriptKeys, run: eval},
	{
		name:     "evalsha",
		minArgs:  2,
		maxArgs:  unlimited,
		rights:   scripts,
		mayWrite: true,
		scope:    scriptKeys,
		run:      eval,
	},
	{name: "eval_ro", minArgs: 2, maxArgs: unlimited, rights: scripts, scope: scriptKeys, run: eval},
	{name: "evalsha_ro", minArgs: 2, maxArgs: unlimited, rights: scripts, scope: scriptKeys, run: eval},
	{name: "script", minArgs: 1, maxArgs: unlimited, run: scriptCommand},

	{name: "hello", maxArgs: unlimited, public: true, worksWhileLoading: true, run: hello},
	{name: "auth", minArgs: 1, maxArgs: 2, public: true, worksWhileLoading: true, run: authCommand},
	{name: "select", minArgs: 1, maxArgs: 1, worksWhileLoading: true, run: selectDatabase},
	{name: "ping", maxArgs: 1, isStateless: true, run: ping},
	{name: "echo", minArgs: 1, maxArgs: 1, isStateless: true, run: ping},
	{name: "time", isStateless: true, run: serverTime},
	{name: "info", maxArgs: unlimited, worksWhileLoading: true, run: info},
	{name: "client", minArgs: 1, maxArgs: unlimited, worksWhileLoading: true, run: clientCommand},
	{name: "quit", maxArgs: unlimited, inMulti: true, public: true, worksWhileLoading: true, run: quit},
	{name: "multi", inMulti: true, run: multi},
	{name: "exec", inMulti: true, run: exec},
	{name: "discard", inMulti: true, run: discard},
	{name: "watch", minArgs: 1, maxArgs: unlimited, rights: reads, scope: everyKey, inMulti: true, run: watch},
	{name: "unwatch", run: unwatch},
	{name: "cluster", maxArgs: unlimited, run: noCluster},
}

// Reasons why commands are unsupported, for use in error replies.
const (
	noAtomicity      = "its commands must run atomically, but replicas accept writes independently"
	noAdministration = "nodes, settings and users are managed with the starling command"
	notImplemented   = "it is not implemented"
	tooRecent        = "it is not part of Redis 7.0"
	noLocks          = "it guarantees a single winner, but two clients could both succeed during a network partition"
)

// unsupportedCommands maps a reason to the space-separated commands that are refused for that
// reason. Listing a command here lets the operator see its name; see [refusal]. Every command that
// a standalone Redis 7.0 runs must be here or in commandTable, because an unknown name gets ERR.
var unsupportedCommands = map[string]string{
	"functions are not implemented; use EVAL":  "function fcall fcall_ro",
	"it is not implemented; use SET or INCRBY": "append setrange setbit bitfield incrbyfloat hincrbyfloat",
	"nodes do not pass messages between clients": "publish spublish " +
		"subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe pubsub",
	noAdministration: "config acl command debug monitor slowlog latency memory save bgsave shutdown replicaof " +
		"slaveof bgrewriteaof failover lastsave migrate module psync sync replconf role pfdebug pfselftest",
	"sorted sets are not implemented": "zadd zrem zcard zcount zscore zmscore zincrby zrank zrevrank zrange " +
		"zrevrange zrangebyscore zrevrangebyscore " +
		"zrangebylex zremrangebyscore zremrangebyrank zremrangebylex zscan zunionstore zinterstore zdiff " +
		"zdiffstore zinter zintercard zlexcount zrandmember zrangestore zrevrangebylex zunion geoadd geosearch " +
		"geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearchstore",
	tooRecent: "hexpire hpexpire httl hgetex hsetex hgetdel delex delifeq msetex increx",
	notImplemented: "getbit bitcount bitpos bitop pfadd pfcount pfmerge sinter sunion sdiff srandmember hrandfield " +
		"bitfield_ro lcs lolwut sintercard substr dump restore restore-asking object sort sort_ro randomkey wait reset " +
		"copy move swapdb smove sinterstore sunionstore sdiffstore hsetnx spop",
	"lists, streams and queues are not implemented": "lpush rpush lpushx rpushx " +
		"lpop rpop lmpop llen lrange lindex linsert lpos lrem lset ltrim lmove rpoplpush blpop brpop " +
		"blmpop blmove brpoplpush " +
		"xadd xread xreadgroup xgroup xack xautoclaim xclaim xdel xinfo xlen xpending xrange xrevrange " +
		"xsetid xtrim zmpop bzmpop zpopmin zpopmax bzpopmin bzpopmax",
}

func unsupportedHandler(reason string) handler {
	return func(c *conn, args [][]byte) error {
		name := strings.ToUpper(c.cmd.name)
		inspectsServer := name == "COMMAND" || name == "CONFIG" && len(args) > 0 && keyword(args[0]) == "GET"
		if reason == tooRecent || inspectsServer && c.tx == nil {
			return unsupportedProbe("unknown command '"+name+"'", name, reason)
		}
		return unsupported(name, reason)
	}
}

// unsupportedProbe is like unsupported for a command with which clients detect a feature. They fall
// back only if the reply begins with ERR and redisText, like the reply of a Redis without it.
func unsupportedProbe(redisText, name, reason string) *errorReply {
	reply := unsupported(name, reason)
	reply.text = "ERR " + redisText + ": " + strings.TrimPrefix(reply.text, "REFUSED ")
	return reply
}

func unsupported(name, reason string) *errorReply {
	remedy := "No setting allows this, because " + reason + "."
	if reason == noAdministration { // Tools such as redis-cli try these commands, and work without them.
		remedy = ""
	}
	return refuse("Starling does not support %s: %s", name, reason).refusing(name, remedy)
}

// commands indexes every command by its lower-case and upper-case names. It is filled by init,
// because the handler of EVAL refers to it.
var commands = map[string]*command{}

func init() {
	add := func(cmd command) {
		cmd.action = "redis " + cmd.name
		commands[cmd.name], commands[strings.ToUpper(cmd.name)] = &cmd, &cmd
	}

	for _, cmd := range commandTable {
		add(cmd)
	}

	for reason, names := range unsupportedCommands {
		for name := range strings.FieldsSeq(names) {
			add(command{
				name:          name,
				maxArgs:       unlimited,
				isUnsupported: true,
				run:           unsupportedHandler(reason),
			})
		}
	}
}

// lookupCommand returns the named command. For an unknown name, it returns a command that replies
// with an error.
func lookupCommand(name []byte) *command {
	if cmd, ok := commands[string(name)]; ok {
		return cmd
	}
	if cmd, ok := commands[keyword(name)]; ok {
		return cmd
	}

	return &command{
		action:        "redis unknown command",
		maxArgs:       unlimited,
		isUnsupported: true,
		run: func(*conn, [][]byte) error {
			return reject("ERR unknown command '%.64s'", name).
				refusing(unknownCommand,
					"Compare the commands that the application sends with those in docs/build/redis.md.")
		},
	}
}

// keyword returns arg in upper case, truncated to 32 bytes, which is longer than any keyword.
func keyword(arg []byte) string { return strings.ToUpper(string(arg[:min(len(arg), 32)])) }

func (cmd *command) acceptsArgCount(args int) bool {
	return cmd.minArgs <= args && args <= cmd.maxArgs && (cmd.scope != pairedKeys || args%2 == 0)
}

func (cmd *command) isWrite() bool { return cmd.mayWrite || cmd.rights&(writes|deletes) != 0 }

func (cmd *command) class() class {
	switch {
	case cmd.scope == noKeys:
		return classOther
	case cmd.rights&lists != 0:
		return classList
	case cmd.isWrite():
		return classWrite
	}

	return classRead
}

// keys yields the arguments that are keys.
func (cmd *command) keys(args [][]byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		args := args
		if cmd.scope == scriptKeys {
			args, _, _ = splitScriptArgs(args) // The handler reports the error.
		}

		for i, arg := range args {
			isKey := cmd.scope == everyKey || cmd.scope == scriptKeys ||
				cmd.scope == firstKey && i == 0 || cmd.scope == pairedKeys && i%2 == 0
			if isKey && !yield(arg) {
				return
			}
		}
	}
}

// databases returns the half-open range of databases that the current command accesses.
func (c *conn) databases() (from, to int) {
	if c.cmd.scope == allDatabases {
		return 0, len(c.opts.Databases)
	}
	return c.selected, c.selected + 1
}

// checkKeys rejects the current command if any of its keys is empty or too long.
func (c *conn) checkKeys(args [][]byte) error {
	for key := range c.cmd.keys(args) {
		if err := checkKey(key); err != nil {
			return err
		}
	}
	return nil
}

func checkKey(key []byte) error {
	if len(key) == 0 || len(key) > client.MaxKeyBytes {
		return refuse("the key is %d bytes long; must be 1 to %d", len(key), client.MaxKeyBytes).
			remediedBy("No setting allows a key that is empty or longer than 1,280 bytes.")
	}
	return nil
}

// view writes some part of a value as a reply. args holds the arguments after the key.
type view func(out writer, v redisvalue.Value, args [][]byte)

// readHandler returns a handler that reads a key of the given kind and replies using show.
func readHandler(kind redisvalue.Kind, show view) handler {
	return func(c *conn, args [][]byte) error {
		v, err := c.db.get(args[0], kind)
		if err == nil {
			show(c.out, v, args[1:])
		}
		return err
	}
}

// edit applies e to a key. It replies with the old value if e.Fetch is set, and with the edit's
// integer result otherwise.
func (c *conn) edit(key []byte, e redisvalue.Edit) error {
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

// replyOK replies OK if err is nil, and returns err.
func (c *conn) replyOK(err error) error {
	if err == nil {
		c.out.ok()
	}
	return err
}
