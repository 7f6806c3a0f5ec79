package resp

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/server/health/traffic"
	"starling/store/datatype"
)

// A pipeline is a sequence of commands that a client has sent without waiting for their replies,
// and that each access one key. It runs in waves. A wave consists of the first unfinished command
// of each key, and is one batch of the coordinator. Any other command is a barrier: it ends the
// pipeline, and runs alone after it.
//
// Invariants:
//
//  1. A command starts only after all earlier commands on its key have finished.
//  2. Replies are written in the order of the commands.
//  3. A command is authorized immediately before its wave.
//  4. The commands and the replies that wait for their turn are charged to the node's budget, and
//     are limited to maxPipelineBytes each. Reaching a limit never fails a command. The pipeline
//     ends early, or a read is repeated alone when its reply can be written directly to the
//     connection.
//  5. A command that a node rejects as overloaded is repeated alone, because its wave may be the
//     cause.
//  6. Commands that are sent between taking and releasing a lock run inside the lock; see
//     [ordering].
//  7. In a linearizable bucket without multi=batch, commands take effect in their order. Each write
//     is a barrier, and consecutive reads see their keys at one instant.

const (
	// maxPipeline and maxPipelineBytes limit the size of a pipeline. Further commands form the next
	// one.
	maxPipeline      = 128
	maxPipelineBytes = 1 << 20
	// firstMaxWave limits the first wave of a connection, while the size of its values is unknown.
	firstMaxWave = 16
	// pipelinedBytes is the memory overhead charged for each command. It includes smallReplyBytes
	// for the reply.
	pipelinedBytes  = 1024
	smallReplyBytes = 256
	// gatherTime is how long a pipeline waits for commands of which only a part has arrived.
	gatherTime = time.Millisecond
)

// pipeline holds the commands of a pipeline whose replies have not been written yet.
type pipeline struct {
	c        *conn
	commands []*pipelined
	// isInOrder is true if all commands are reads that must not overtake each other.
	isInOrder bool
	// commandBytes and replyBytes are the amounts charged to the node's budget.
	commandBytes int64
	replyBytes   atomic.Int64
}

// pipelined is one command of a pipeline. It implements replySink for its own reply.
type pipelined struct {
	pipeline *pipeline
	cmd      *command
	args     [][]byte // including the command's name
	key      string
	ordering ordering

	// isDone is true once the command has its reply, which is err if that is not nil. mustRunAlone
	// is true if the command had no effect, because its value or its reply did not fit in memory.
	isDone, mustRunAlone bool
	err                  error
	reply                []byte
	replyBytes           int64 // the part of pipeline.replyBytes that is for reply
	valueBytes           int64 // the size of the value that the command has read
	elapsed              time.Duration
}

// readPipeline reads the pipeline that starts with the next command. It reads nothing and returns
// nil if that command must run alone, or no other follows it. It does not block for longer than
// gatherTime.
func (c *conn) readPipeline(argBuf [][]byte) *pipeline {
	args, size, _ := c.peekCommand(argBuf)
	if size == 0 || size == c.in.Buffered() || !c.mayPipeline() {
		return nil
	}
	defer func(deadline time.Time) { c.socket.readDeadline = deadline }(c.socket.readDeadline)

	c.socket.readDeadline = time.Now().Add(gatherTime)
	p := &pipeline{c: c}
	for size > 0 && p.add(args, size) {
		_, _ = c.in.Discard(size) // The bytes are buffered.
		args, size = c.awaitBufferedCommand(argBuf)
	}

	if len(p.commands) == 0 {
		return nil
	}
	return p
}

// peekCommand parses the next command in the input buffer without consuming it.
func (c *conn) peekCommand(argBuf [][]byte) (args [][]byte, size int, isPartial bool) {
	buffered, _ := c.in.Peek(c.in.Buffered()) // The bytes are buffered.
	return peekCommand(argBuf, buffered)
}

// awaitBufferedCommand is like peekCommand, but reads the rest of a command that has begun to
// arrive. A read error only ends the pipeline. Unless it is a timeout, the next read returns it
// again.
func (c *conn) awaitBufferedCommand(argBuf [][]byte) (args [][]byte, size int) {
	for {
		args, size, isPartial := c.peekCommand(argBuf)
		if !isPartial || c.in.Buffered() == 0 {
			return args, size
		}
		if _, err := c.in.Peek(c.in.Buffered() + 1); err != nil {
			return nil, 0
		}
	}
}

// mayPipeline reports whether the state of the connection allows a pipeline.
func (c *conn) mayPipeline() bool {
	if c.tx != nil || c.selected == noDatabase || c.isLoading() {
		return false
	}
	_, ok := c.chargeableUser()
	return ok
}

// chargeableUser returns the caller's name, and reports whether the connection may use the node's
// budget. Only callers with rights on the database may.
func (c *conn) chargeableUser() (user string, ok bool) {
	if c.isUnauthenticated() {
		return "", false
	}
	grants, err := c.opts.Guard.Grants(&c.caller)
	return c.caller.User, err == nil && slices.ContainsFunc(c.layouts[max(c.selected, 0)].buckets, grants.AllowsAny)
}

// add appends a copy of a command of size bytes. It returns false if the command is a barrier or
// does not fit.
func (p *pipeline) add(args [][]byte, size int) bool {
	c := p.c
	cmd := lookupCommand(args[0])
	key, ok := cmd.soleKey(args[1:])
	if !ok {
		return false
	}

	b := c.opts.Cluster.Map().Buckets.Find(c.tenant(key).Bucket).Properties
	isLinearizable := b.Mode == datatype.Linearizable
	isInOrder := isLinearizable && !b.MultiBatch
	if isInOrder && cmd.isWrite() || len(p.commands) > 0 && isInOrder != p.isInOrder {
		return false
	}

	p.isInOrder = isInOrder
	order := cmd.ordering(args[1:], isLinearizable)
	cost := int64(size + len(args)*argBytes + pipelinedBytes)
	if order == barrier ||
		len(p.commands) == maxPipeline || p.commandBytes+cost > maxPipelineBytes || !c.buffers.ReserveSpare(cost) {
		return false
	}

	p.commandBytes += cost
	copied := make([][]byte, len(args))
	for i, arg := range args {
		copied[i] = bytes.Clone(arg)
	}

	p.commands = append(p.commands, &pipelined{pipeline: p, cmd: cmd, args: copied, key: key, ordering: order})
	return true
}

// soleKey returns the key of a command that accesses exactly one. It returns false for any other
// command, and for one that dispatch would reject because of its key or its number of arguments.
func (cmd *command) soleKey(args [][]byte) (key string, ok bool) {
	hasOneKey := cmd.scope == firstKey || cmd.scope == everyKey && len(args) == 1 ||
		cmd.scope == pairedKeys && len(args) == 2
	if !hasOneKey || cmd.inMulti || !cmd.acceptsArgCount(len(args)) || checkKey(args[0]) != nil {
		return "", false
	}
	return string(args[0]), true
}

// ordering is the relation of a pipelined command to the commands on other keys.
type ordering uint8

const (
	unordered ordering = iota
	// afterEarlier waits for all earlier commands, but does not hold back later ones.
	afterEarlier
	// barrier waits for all earlier commands, and holds back all later ones.
	barrier
)

// ordering classifies a command on one key. A key in a linearizable bucket may be a lock. A command
// that could take it is a barrier, and a command that could release it waits for the earlier ones.
//
// A write that returns a whole value is never unordered, because its reply cannot be discarded. As
// the first command of a pipeline, it has the only reply that does not wait for another.
func (cmd *command) ordering(args [][]byte, mayBeLock bool) ordering {
	switch cmd.name {
	case "getset", "setnx", "msetnx":
		return barrier
	case "getdel", "getex":
		return afterEarlier
	case "set":
		for _, arg := range args[2:] {
			if option := keyword(arg); option == "GET" || mayBeLock && (option == "NX" || option == "XX") {
				return barrier
			}
		}
	case "del", "unlink", "expire", "pexpire", "expireat", "pexpireat", "persist":
		if mayBeLock {
			return afterEarlier
		}
	}

	return unordered
}

// isLinearizable reports whether a key of the selected database is in a linearizable bucket.
func (c *conn) isLinearizable(key string) bool {
	return c.opts.Cluster.Map().Buckets.Find(c.tenant(key).Bucket).Properties.Mode == datatype.Linearizable
}

// run runs the commands and writes their replies.
func (p *pipeline) run() {
	c := p.c
	defer func() { c.buffers.Release(p.commandBytes + p.replyBytes.Load()) }()

	for len(p.commands) > 0 && !c.closing {
		if wave := p.nextWave(); len(wave) == 1 {
			p.runFirstAlone()
		} else {
			p.runWave(wave)
		}
		p.writeReplies()
		if len(p.commands) > 0 && time.Since(c.socket.lastWrite) > flushInterval && c.out.Flush() != nil {
			c.closing = true
		}
	}
}

// nextWave returns the commands that can run now. They always include the first one.
func (p *pipeline) nextWave() []*pipelined {
	if p.commands[0].mustRunAlone {
		return p.commands[:1]
	}

	limit := min(len(p.commands), p.c.opts.Admission.Parallelism(p.c.maxWave))
	if p.isInOrder {
		return slices.DeleteFunc(slices.Clone(p.commands[:limit]), func(q *pipelined) bool { return q.isDone })
	}

	wave := make([]*pipelined, 0, limit)
	busyKeys := make(map[string]bool, limit)
	for i, q := range p.commands {
		if q.isDone || busyKeys[q.key] {
			continue
		}

		busyKeys[q.key] = true
		if q.mustRunAlone || q.ordering == afterEarlier && i > 0 {
			continue
		}

		wave = append(wave, q)
		if len(wave) == limit {
			break
		}
	}

	return wave
}

// runFirstAlone runs the first command like one outside a pipeline.
func (p *pipeline) runFirstAlone() {
	c := p.c
	defer c.release()
	c.socket.ticket = c.opts.Admission.Ticket(c.tenant(""))
	c.execute(p.commands[0].args, nil)
	c.adjustMaxWave(c.used.Load())
	p.commands = p.commands[1:]
}

// adjustMaxWave sets the limit of the next wave, so that its replies fit in memory if its values
// are no larger than valueBytes. The limit grows gradually, because the next values may be larger.
func (c *conn) adjustMaxWave(valueBytes int64) {
	c.maxWave = max(1, min(int(maxPipelineBytes/(valueBytes+smallReplyBytes)), 2*c.maxWave, maxPipeline))
}

// runWave runs commands on distinct keys concurrently. It performs the checks of dispatch in the
// same order, but the whole wave counts as one request.
func (p *pipeline) runWave(wave []*pipelined) {
	c := p.c
	defer c.release()

	tenant := c.tenant(wave[0].key)
	work := admit.Work{Keys: len(wave), Bytes: c.opts.Admission.BucketRowBytes(tenant.Bucket, len(wave))}
	if slices.ContainsFunc(wave, func(q *pipelined) bool { return q.cmd.isWrite() }) {
		work.Kind = admit.Write
	}
	if len(wave) == 1 && c.isLinearizable(wave[0].key) {
		work.SerialKey = wave[0].key
	}

	c.socket.ticket = c.opts.Admission.Ticket(tenant)
	if err := c.queue(work); err != nil {
		wave[0].elapsed = c.socket.ticket.Waited
		wave[0].finish(err)
		return
	}
	if work.Kind == admit.Write && c.isAbandoned() {
		c.closing = true
		return
	}

	wave = slices.DeleteFunc(wave, func(q *pipelined) bool { return !p.authorize(q) })
	if len(wave) == 0 {
		return
	}

	requests := make([]traffic.Request, 0, len(wave))
	defer func() { c.opts.Traffic.Count(requests...) }()

	ctx, cancel := context.WithDeadline(c.ctx, c.commandDeadline())
	defer cancel()

	if p.isInOrder {
		p.readInOrder(ctx, wave)
	} else {
		c.opts.KV.RunBatch(ctx, len(wave), len(wave), func(ctx context.Context, i int, startErr error) {
			wave[i].run(ctx, nil, startErr)
		})
	}

	var largest int64
	for _, q := range wave {
		largest = max(largest, q.valueBytes)
		if q.isDone {
			requests = append(requests, q.cmd.trafficRequest(q.err, q.elapsed))
		}
	}
	c.adjustMaxWave(largest)
}

// readInOrder runs a wave of reads on a snapshot of their keys. If the keys keep changing, or
// anything else fails, the reads run one at a time instead.
func (p *pipeline) readInOrder(ctx context.Context, wave []*pipelined) {
	keys := make([][]byte, len(wave))
	for i, q := range wave {
		keys[i] = q.args[1]
	}

	var values snapshot
	db, err := p.c.database(p.c.selected)
	if err == nil {
		values, err = db.readSnapshot(distinct(keys), coordinator.Snapshot{NeverBlocks: true})
	}

	for _, q := range wave {
		if q.mustRunAlone = err != nil; q.mustRunAlone {
			continue
		}
		if q.run(ctx, values, nil); q.mustRunAlone {
			return // The later reads must not see an earlier state than this one.
		}
		q.valueBytes = int64(len(values[q.key].Sibling().Value))
	}
}

// authorize reports whether the caller may run q. If not, it gives q its reply.
func (p *pipeline) authorize(q *pipelined) bool {
	c := p.c
	c.cmd, c.caller.Action = q.cmd, q.cmd.action
	err := c.authenticate()
	if err == nil {
		err = c.authorize(q.args[1:])
	}
	if err != nil {
		q.finish(err)
	}

	return err == nil
}

// run runs an authorized command as a part of a wave. values may be nil.
func (q *pipelined) run(ctx context.Context, values snapshot, startErr error) {
	parent := q.pipeline.c
	start := time.Now().Add(-parent.socket.ticket.Waited)

	// The command gets its own copy of the state that commands on one key use.
	c := &conn{
		Server:   parent.Server,
		ctx:      ctx,
		socket:   parent.socket,
		buffers:  parent.buffers,
		out:      writer{q, parent.out.resp3},
		selected: parent.selected,
		cmd:      q.cmd,

		waveSnapshot: values,
	}
	defer c.releaseBytes()

	err := c.runBatched(startErr, func() error { return c.runInDatabase(q.args[1:]) })
	q.valueBytes = c.used.Load()
	q.elapsed = time.Since(start)

	q.mustRunAlone = q.mustRunAlone || isOverload(err)
	if q.mustRunAlone {
		q.discardReply()
	} else {
		q.finish(err)
	}
}

func (q *pipelined) finish(err error) { q.isDone, q.err = true, err }

// writeReplies writes the replies up to the first unfinished command.
func (p *pipeline) writeReplies() {
	c := p.c
	for ; len(p.commands) > 0 && p.commands[0].isDone; p.commands = p.commands[1:] {
		q := p.commands[0]
		if q.err != nil {
			c.out.error(q.err)
			c.refusals.count(refusalOf(q.cmd, q.err))
		} else {
			// A large write bypasses the buffer, but [socket.readUnlessPaused] must be able to
			// withhold the end of a reply. Flush returns any error.
			end := len(q.reply) - len("\r\n")
			_, _ = c.out.Write(q.reply[:end])
			_, _ = c.out.Write(q.reply[end:])
		}
		q.recordUsage()
		q.discardReply()
		c.metrics.observe(q.cmd.class(), outcomeOf(q.err), q.elapsed)
	}
}

// discardReply frees the memory of the command's reply.
func (q *pipelined) discardReply() {
	if q.replyBytes > 0 {
		q.pipeline.replyBytes.Add(-q.replyBytes)
		q.pipeline.c.buffers.Release(q.replyBytes)
	}
	q.reply, q.replyBytes = nil, 0
}

// grow makes room for n more bytes of the reply. It returns false if the command is a read whose
// reply does not fit in memory. The reply to a write is kept even then. It is small, except for at
// most one in each wave; see [command.ordering].
func (q *pipelined) grow(n int) bool {
	need := len(q.reply) + n
	if q.mustRunAlone || need <= cap(q.reply) {
		return !q.mustRunAlone
	}

	size := max(need+len("\r\n"), 2*cap(q.reply), 32)
	if more := int64(size-smallReplyBytes) - q.replyBytes; more > 0 && !q.charge(more) && !q.cmd.isWrite() {
		q.mustRunAlone = true
		return false
	}

	q.reply = append(make([]byte, 0, size), q.reply...)
	return true
}

// charge reserves n more bytes for the reply, and reports whether they were available.
func (q *pipelined) charge(n int64) (ok bool) {
	p := q.pipeline
	if total := p.replyBytes.Add(n); q.cmd.isWrite() {
		ok = p.c.buffers.Overdraw(n)
	} else {
		ok = total <= maxPipelineBytes && p.c.buffers.ReserveSpare(n)
	}

	if ok {
		q.replyBytes += n
	} else {
		p.replyBytes.Add(-n)
	}
	return ok
}

// Write implements replySink.
func (q *pipelined) Write(b []byte) (int, error) {
	if q.grow(len(b)) {
		q.reply = append(q.reply, b...)
	}
	return len(b), nil
}

// WriteString implements replySink.
func (q *pipelined) WriteString(s string) (int, error) { return q.Write([]byte(s)) }

// AvailableBuffer implements replySink.
func (q *pipelined) AvailableBuffer() []byte { return q.reply[len(q.reply):] }

// Flush implements replySink. It does nothing, because writeReplies sends the reply.
func (*pipelined) Flush() error { return nil }
