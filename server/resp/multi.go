package resp

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"starling/store/datatype/redisvalue"
)

// transaction is the state of a connection from MULTI until EXEC or DISCARD.
type transaction struct {
	// isAccepted is false if MULTI itself was rejected.
	isAccepted bool
	// isAborted is true after an error for which Redis, too, replies to EXEC with EXECABORT.
	isAborted bool
	// isRunning is true once EXEC has been accepted.
	isRunning bool
	// failure is the first error of a command that Redis would have queued. Nothing runs then.
	failure *errorReply
	// dropped counts the commands that had such an error. They are not in commands.
	dropped  int
	commands []*queued
	// bytes is the memory that the commands use, and heldBytes is the part charged to the node's
	// budget.
	bytes, heldBytes int64
}

// queued is one command of a transaction.
type queued struct {
	cmd  *command
	args [][]byte
	// replies has one element for each part of the command; see [conn.splitByKey].
	replies [][]byte
}

// queuedBytes is the memory overhead charged for each command and each key of a transaction. It
// includes smallReplyBytes for the reply.
const queuedBytes = 384

const largeTransactionRemedy = "No setting allows a transaction of this size. Split it into smaller ones."

var errNestedMulti = reject("ERR MULTI calls can not be nested")

// multi implements MULTI. dispatch has already created the transaction.
func multi(c *conn, _ [][]byte) error {
	if c.tx.isAccepted {
		return errNestedMulti
	}
	c.tx.isAccepted = true
	c.out.ok()
	return nil
}

func discard(c *conn, _ [][]byte) error {
	if c.tx == nil {
		return reject("ERR DISCARD without MULTI")
	}
	c.out.ok()
	return nil
}

// replyError replies to a command that has failed. tx is the command's transaction, or nil.
//
// Wherever Redis would reply to EXEC with an array, clients expect one element for each command. An
// error that Redis does not have is therefore deferred until EXEC, which repeats it for each
// command.
func (c *conn) replyError(tx *transaction, err *errorReply) {
	if tx == nil || err == errNestedMulti || err == errWatchInMulti {
		c.out.error(err)
		return
	}

	switch isDeferrable := tx.isAccepted && c.cmd != nil && !err.preventsQueuing(); {
	case tx.isRunning, isDeferrable && c.cmd.name == "exec" && !tx.isAborted:
		count := len(tx.commands) + tx.dropped
		c.out.array(count)
		for range count {
			c.out.error(err)
		}
	case isDeferrable && !c.cmd.inMulti:
		if tx.failure == nil { // The copy omits the refusal, which EXEC must not count again.
			tx.failure = &errorReply{outcome: err.outcome, text: err.text}
		}
		tx.dropped++
		c.out.status("QUEUED")
	default:
		tx.isAborted = true
		c.out.error(err)
	}
}

// endTransaction discards the open transaction, if there is one.
func (c *conn) endTransaction() {
	if c.tx == nil {
		return
	}
	c.refund(c.tx.heldBytes)
	c.tx = nil
	c.endWatch()
}

// enqueue checks the current command and adds it to the transaction.
func (c *conn) enqueue(args [][]byte) error {
	switch name := strings.ToUpper(c.cmd.name); {
	case c.cmd.isUnsupported:
		return c.cmd.run(c, args)
	case c.cmd.scope == noKeys && !c.cmd.isStateless, c.cmd.rights&lists != 0:
		return refuse("Starling does not support %s inside MULTI; send it separately", name).
			refusing(name, "Send the command outside MULTI.")
	case c.selected == noDatabase:
		return errNoDatabase
	}

	if err := c.checkKeys(args); err != nil {
		return err
	}
	if err := c.authorize(args); err != nil {
		return err
	}

	size := c.used.Load() + queuedBytes
	for range c.cmd.keys(args) {
		size += queuedBytes
	}

	if err := c.holdQueued(size); err != nil {
		return err
	}

	c.tx.commands = append(c.tx.commands, &queued{cmd: c.cmd, args: slices.Clone(args)})
	c.out.status("QUEUED")
	return nil
}

// holdQueued charges n bytes until the transaction ends.
func (c *conn) holdQueued(n int64) error {
	c.tx.bytes += n
	switch {
	case c.tx.bytes > maxCommandBytes:
		return refuse("a transaction may use at most %d bytes; split it into smaller ones",
			maxCommandBytes).
			refusing("MULTI", largeTransactionRemedy)
	case c.tx.bytes <= unchargedBytes:
		return nil
	}

	if err := c.requireAny(c.layouts[c.selected].buckets); err != nil {
		return err
	}

	c.releaseBytes() // The command's bytes move to the transaction.
	if err := c.charge(n); err != nil {
		return err
	}

	c.tx.heldBytes += n
	return nil
}

// exec implements EXEC. It runs the transaction like one command that has all of its keys as
// arguments.
func exec(c *conn, _ [][]byte) error {
	switch {
	case c.tx == nil:
		return reject("ERR EXEC without MULTI")
	case c.tx.isAborted:
		return reject("EXECABORT Transaction discarded because of previous errors.")
	case c.tx.failure != nil:
		return c.tx.failure
	case c.watched.hasFailed:
		return refuse("the transaction depends on a WATCH that was rejected; nothing was written")
	case len(c.watched.marks) > 0 && c.watched.database != c.selected:
		return errWatchElsewhere
	}

	c.tx.isRunning = true
	combined := &command{name: c.cmd.name, action: c.cmd.action, scope: everyKey, run: runTransaction}
	var keys [][]byte
	for _, q := range c.tx.commands {
		keys = slices.AppendSeq(keys, q.cmd.keys(q.args))
		combined.mayWrite = combined.mayWrite || q.cmd.isWrite()
	}

	for key := range c.watched.marks {
		keys = append(keys, []byte(key))
	}

	c.cmd = combined
	return c.runOnKeys(distinct(keys))
}

// keyPlan holds the commands of a transaction for one key, and the destination of each reply.
type keyPlan struct {
	*program
	replies  []*[]byte
	mayWrite bool
}

func (p *keyPlan) store(replies [][]byte) {
	for i, reply := range replies {
		*p.replies[i] = reply
	}
}

// runTransaction runs the open transaction, whose distinct keys are given.
func runTransaction(c *conn, keys [][]byte) error {
	err := c.runQueued(keys)
	if err == errStaleWatch {
		c.out.nullArray()
		return nil
	} else if err != nil {
		return err
	}

	c.out.array(len(c.tx.commands))
	for _, q := range c.tx.commands {
		q.writeReply(c.out)
	}

	return nil
}

// runQueued runs the commands of the open transaction, and stores their replies.
func (c *conn) runQueued(keys [][]byte) error {
	spansKeys := slices.ContainsFunc(c.tx.commands, func(q *queued) bool { return q.cmd.spansKeys(q.args) })
	isAtomic := c.db.isAtomicByDefault(keys)
	if !isAtomic && (spansKeys || len(c.watched.marks) > 0) {
		if err := c.db.requireAtomic("MULTI", keys); err != nil {
			return err
		}
		isAtomic = len(keys) > 1
	}

	isWhole := spansKeys || isAtomic && !c.cmd.isWrite()
	plans, err := c.planTransaction(isWhole)
	if err != nil {
		return err
	}
	if isWhole {
		replies, err := c.db.runAcross(plans[0].program, keys)
		plans[0].store(replies)
		return err
	}

	for _, plan := range plans[1:] {
		if err := plan.check(&c.db, keys); err != nil && !isAtomic {
			return err
		}
	}

	// Commands without a key write nothing, so they run first. Their failure then leaves no doubt.
	if len(plans[0].Commands) > 0 {
		if err := plans[0].run(&c.db); err != nil {
			return err
		}
	}

	// A script that was not found may have been the only writer.
	if plans = plans[1:]; isAtomic && len(plans) > 1 {
		if !slices.ContainsFunc(plans, func(p *keyPlan) bool { return p.mayWrite }) {
			plans[0].mayWrite = true
		}
		return c.db.commitPlans(plans)
	}
	return c.db.each(len(plans), func(db *database, i int) error { return plans[i].run(db) })
}

// planTransaction authorizes the queued commands again, and groups them by key. The first plan has
// the commands without a key, or all commands if isWhole is true.
func (c *conn) planTransaction(isWhole bool) (plans []*keyPlan, _ error) {
	defer func(combined *command) { c.cmd = combined }(c.cmd)

	planByKey := map[string]*keyPlan{}
	planOf := func(key []byte) (plan *keyPlan, err error) {
		if plan = planByKey[string(key)]; plan == nil {
			plan = &keyPlan{}
			plan.program, err = c.newProgram(key)
			planByKey[string(key)], plans = plan, append(plans, plan)
		}
		return plan, err
	}
	if _, err := planOf(nil); err != nil {
		return nil, err
	}

	for _, q := range c.tx.commands {
		c.cmd = q.cmd
		if err := c.authorize(q.args); err != nil {
			return nil, err
		}

		parts, err := c.splitByKey(q.args, isWhole)
		if time.Until(c.db.deadline) <= 0 { // Each script may have to be compiled, or requested from all members.
			return nil, unavailableError("the transaction timed out before it could start")
		}

		reply, ok := errors.AsType[*errorReply](err)
		if ok && reply.outcome == rejected && reply.refusal == (refusal{}) {
			q.replies = [][]byte{encodeError(err)} // As in Redis, an error such as NOSCRIPT stops no other command.
			continue
		} else if err != nil {
			return nil, err
		}

		q.replies = make([][]byte, len(parts))
		for i, part := range parts {
			plan, err := planOf(part.key)
			if err != nil {
				return nil, err
			}

			plan.mayWrite = plan.mayWrite || q.cmd.isWrite()
			plan.Commands = append(plan.Commands, part.command)
			plan.replies = append(plan.replies, &q.replies[i])
		}

		if c.used.Load() > maxCommandBytes {
			return nil, refuse(
				"the scripts of a transaction may have at most %d bytes in total; split it into smaller ones",
				maxCommandBytes).refusing("MULTI", largeTransactionRemedy)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(c.watched.marks)) {
		if _, err := planOf([]byte(key)); err != nil {
			return nil, err
		}
	}

	return plans, nil
}

// commandPart is a command with at most one key, in the form of [program].Commands.
type commandPart struct {
	key     []byte
	command [][]byte
}

// splitByKey converts the current command into commands that each access at most one key. If
// isWhole is true, it returns the command as one part without a key.
func (c *conn) splitByKey(args [][]byte, isWhole bool) (parts []commandPart, _ error) {
	argsPerPart := len(args)
	switch cmd := c.cmd; {
	case cmd.scope == scriptKeys:
		keys, resolved, err := c.resolveScript(cmd, args)
		if len(keys) == 0 || isWhole {
			return []commandPart{{nil, resolved}}, err
		}
		return []commandPart{{keys[0], resolved}}, err
	case cmd.scope == noKeys, isWhole:
		return []commandPart{{nil, withName(cmd.name, args...)}}, nil
	case cmd.scope == everyKey:
		argsPerPart = 1
	case cmd.scope == pairedKeys:
		argsPerPart = 2
	}

	for part := range slices.Chunk(args, argsPerPart) {
		parts = append(parts, commandPart{part[0], withName(c.cmd.name, part...)})
	}

	return parts, nil
}

// writeReply writes the reply that the command would have had if it had not been split.
func (q *queued) writeReply(out writer) {
	failed := slices.IndexFunc(q.replies, func(reply []byte) bool { return reply[0] == '-' })
	switch kind := q.replies[0][0]; {
	case failed >= 0 || len(q.replies) == 1 || kind == '+':
		_, _ = out.Write(q.replies[max(failed, 0)]) // Flush returns the error.
	case kind == '*':
		out.array(len(q.replies))
		for _, reply := range q.replies {
			_, _ = out.Write(reply[len("*1\r\n"):])
		}
	default:
		var sum int64
		for _, reply := range q.replies {
			n, _ := redisvalue.ParseInt(bytes.TrimSpace(reply[1:]))
			sum += n
		}
		out.int(sum)
	}
}

// check refuses a transaction on the given keys unless the plan's bucket allows it to run key by
// key.
func (p *keyPlan) check(db *database, keys [][]byte) error {
	key := []byte(p.Key)
	switch b := db.bucket(key); {
	case !b.IsLinearizable() && len(p.Commands) > 1:
		return db.requireLinearizable("MULTI", noAtomicity, key)
	case len(keys) == 1 || b.MultiBatch:
	case b.IsLinearizable():
		return db.requireAtomic("MULTI", keys)
	default:
		return refuse(
			"a transaction over several keys can be atomic only in linearizable buckets; "+
				"to run it as a batch that is atomic for each key, give bucket %s the property multi=batch",
			b.Name).
			refusing("MULTI", fmt.Sprintf(
				"If transactions need to be atomic only for each key, run starling bucket update %s --multi batch.",
				b.Name))
	}

	return nil
}

// run runs the commands and stores their replies.
func (p *keyPlan) run(db *database) (err error) {
	if p.Key == "" || db.bucket([]byte(p.Key)).IsLinearizable() {
		replies, err := db.runProgram(p.program)
		p.store(replies)
		return err
	}

	// The check method has ensured that there is only one command.
	cmd := lookupCommand(p.Commands[0][0])
	args := p.Commands[0][1:]

	var refused refusal
	*p.replies[0], err = db.capture(db.c, cmd, p.RESP3, func(c *conn) error {
		err := cmd.run(c, args)
		refused = refusalOf(cmd, err)
		return err
	})
	if err != nil { // The refusal, if there is one, is counted with the reply to EXEC.
		return err
	}

	db.c.refusals.count(refused)
	return db.c.holdReplies(*p.replies[0])
}
